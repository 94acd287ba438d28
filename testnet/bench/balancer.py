"""Runs a shipped load balancer configuration in front of a test network's replicas."""

import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from node.operator.errors import NetworkNotReady
from testnet.network import READY_S
from testnet.ports import HOST
from testnet.processes import wait_until
from testnet.state import TestnetNode

type Program = Literal["haproxy", "nginx"]
_CONFIGS: Final = Path(__file__).resolve().parents[2] / "configs"
_FILES: Final = {"haproxy": "haproxy.cfg", "nginx": "nginx.conf"}
_SECOND_SERVER: Final = re.compile(r"^.*192\.0\.2\.11.*\n", re.MULTILINE)
WITHOUT_TLS: Final = {r" ssl crt \S+": "", r" *default-server ssl .*\n": ""}
"""The changes with which HAProxy's configuration suits nodes without certificates."""


@dataclass(frozen=True, slots=True)
class Balancer:
    """A load balancer on loopback. `changes` maps regular expressions to their replacements in its
    configuration, apart from the addresses."""

    program: Program
    api_port: int
    mllp_port: int
    changes: Mapping[str, str]

    @contextmanager
    def running(self, replicas: Sequence[TestnetNode], folder: Path) -> Iterator[None]:
        """Serves `replicas` during the block, with its files in `folder`. Raises `NetworkNotReady`
        if the program is missing or does not start."""
        executable = shutil.which(self.program)
        if executable is None:
            raise NetworkNotReady(
                f"{self.program} is not installed", fix=f"run apt-get install {self.program}"
            )
        path = folder / _FILES[self.program]
        path.write_text(self._configuration(replicas), "utf-8")
        options = ["-f", str(path)]
        if self.program == "nginx":
            options = ["-c", str(path), "-e", "stderr", "-g", "daemon off; master_process off;"]
        log_path = folder / f"{self.program}.log"
        with (
            log_path.open("wb") as log,
            subprocess.Popen([executable, *options], stderr=log) as process,  # noqa: S603 - our own
        ):
            try:
                wait_until(lambda: process.poll() is not None or self._is_listening(), READY_S)
                if not self._is_listening():
                    raise NetworkNotReady(f"{self.program} did not start: {log_path.read_text()}")
                yield
            finally:
                process.kill()

    def _configuration(self, replicas: Sequence[TestnetNode]) -> str:
        text = (_CONFIGS / _FILES[self.program]).read_text("utf-8")
        text = _SECOND_SERVER.sub(lambda line: _further_servers(line[0], len(replicas)), text)
        changes = {
            "(bind :|listen )443": rf"\g<1>{self.api_port}",
            "(bind :|listen )2575": rf"\g<1>{self.mllp_port}",
            "bind :": f"bind {HOST}:",
            r"listen (?=\d)": f"listen {HOST}:",
        }
        for number, node in enumerate(replicas):
            changes[f"192.0.2.1{number}:7070"] = node.api.partition("://")[2]
            changes[f"192.0.2.1{number}:2575"] = str(node.mllp)
        for pattern, replacement in (changes | dict(self.changes)).items():
            text = re.sub(pattern, replacement, text)
        return text

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self.api_port)) == 0


def _further_servers(line: str, count: int) -> str:
    """Returns the `line` about replica 1 once for each replica after the first."""
    return "".join(
        re.sub(r"(?<=192\.0\.2\.1)1|(?<=[a-z]-)1", str(number), line) for number in range(1, count)
    )
