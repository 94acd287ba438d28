"""Runs the trial consortium of the operator's guides on a machine without Medlock.

Requires access to the package indexes.
"""

import asyncio
import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from cli.connection import own_address
from client.errors import ApiError
from node.operator.directory import Directory
from testnet.ports import free_ports
from testnet.processes import stop
from testnet.transcript import Shell, console_blocks
from tests.network.tls import authority
from tests.network.transcript import NOT_IN_A_CLONE, ROOT, RunbookShell
from tests.support import zygote
from tests.support.git import commit_all
from tests.support.programs import UV
from tests.support.waiting import TIMEOUT_S, until

pytestmark = [pytest.mark.network, pytest.mark.long]
PAGES = ("install.md", "operating.md", "upgrades.md", "governance.md", "production.md")
GUIDE = "\n".join((ROOT / "docs" / page).read_text("utf-8") for page in PAGES)
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")


@dataclass
class OperatorShell(RunbookShell):
    """A shell that keeps its variables and working directory between commands."""

    def __post_init__(self) -> None:
        """Leaves the system's authorities to pip. Only `medlock` trusts the private one."""

    def run(self, command: str) -> str:
        until(self._has_settled)
        if command.startswith("pip install --require-hashes"):
            # pip is slow to search the index, so uv downloads and verifies the files first. pip
            # still reads the lock file, and fails if a dependency is missing from it.
            command += " --only-binary :all:"  # No compiler may be needed.
            command = f"{UV} {command} --quiet && {command}"
        kept = self.folder / "shell"
        keep = f"unset {' '.join(self.variables)}; {{ export -p; echo cd $PWD; }} > {kept}"
        return super().run(f"source {kept}\n{self._forking()}\n{command}\n{keep}")

    def _forking(self) -> str:
        """Returns a shell function that forks `medlock`, once the guide has put it on the PATH."""
        real = Shell.run(self, f"source {self.folder / 'shell'}; command -v medlock").strip()
        trusting = f"SSL_CERT_FILE={authority().root}"
        return real and f'medlock() {{ {trusting} {zygote.installed_program(Path(real))} "$@"; }}'

    def running(self) -> list[Directory]:
        return [each for each in self.nodes() if each.running() is not None]

    def _has_settled(self) -> bool:
        """Returns whether all nodes are connected and at the same height, as a reader finds
        them."""
        found = [status for each in self.running() if (status := asyncio.run(_status(each)))]
        return all(
            one["height"] == other["height"] and other["node"] in one["peers"]
            for one, other in permutations(found, 2)
        )


async def _status(directory: Directory) -> dict[str, Any] | None:
    """Returns the node's status, or None if it is starting or its organization is not a member."""
    config = directory.load_config({}, {}).config
    async with own_address(directory, config, 1).connect(directory.load_wallet(config)) as (api, _):
        try:
            return await api.get_json("/v1/status")
        except ApiError:
            return None


def with_free_ports(text: str) -> str:
    addresses = sorted(set(ADDRESS.findall(text)))
    ports = dict(zip(addresses, free_ports(len(addresses)), strict=True))
    return ADDRESS.sub(lambda found: f"127.0.0.1:{ports[found[0]]}", text)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[OperatorShell]:
    """A shell in a fresh clone, with Python but without Medlock on the PATH."""
    shutil.copytree(ROOT, tmp_path / "clone", ignore=shutil.ignore_patterns(*NOT_IN_A_CLONE))
    shutil.copy(ROOT / ".gitignore", tmp_path / "clone")
    commit_all(tmp_path / "clone")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python3").symlink_to(Path(sys.executable).resolve())
    for program in filter(None, map(shutil.which, ("cargo", "rustc"))):
        (tmp_path / "bin" / Path(program).name).symlink_to(program)
    # Python compiles the modules that it imports, so pip need not compile all of them.
    setup = "unset PYTHONPATH PYTHONDONTWRITEBYTECODE VIRTUAL_ENV; export PIP_COMPILE=0; cd clone"
    (tmp_path / "shell").write_text(setup, "utf-8")
    # Building a release downloads several tools.
    made = OperatorShell(tmp_path, f"{tmp_path / 'bin'}:{os.defpath}", timeout_s=5 * TIMEOUT_S)
    try:
        yield made
    finally:
        for directory in made.running():
            stop(directory)


def test_the_operators_guide_prints_the_documented_output(shell: OperatorShell) -> None:
    assert "not found" in shell.run("medlock --version")
    blocks = console_blocks(with_free_ports(GUIDE).replace("http://127.0.0.1", "https://localhost"))
    assert len(blocks) > 15
    for block in blocks:
        shell.check(block)
    assert shell.running() == []
    assert "no problems found" in blocks[-2][-1].output

    assert "FAILED" not in shell.run(
        "cd ../clone/dist && sha256sum --check SHA256SUMS || echo FAILED"
    )
    release = shell.folder / "clone" / "dist"
    locked = set(re.findall(r"(?m)^(\S+)==(\S+)", (release / "requirements.txt").read_text()))
    assert {"plyvel", "psycopg"} <= dict(locked).keys()
    assert not {"pytest", "smart-fetch"} & dict(locked).keys()
    assert locked <= set(re.findall(r"(?m)^(\S+)==(\S+)", (ROOT / "constraints.txt").read_text()))
    components = json.loads((release / "sbom.json").read_bytes())["components"]
    listed = {(each["name"], each["version"]) for each in components}
    assert locked < listed
    assert "preact" in dict(listed)
    licensed = {each["name"] for each in components if "BSD-3-Clause" in str(each.get("licenses"))}
    assert {"leveldb", "snappy"} <= licensed
    bundled = shell.run("python -m zipfile --list plyvel-*-manylinux_*.whl")
    assert all(name in bundled for name in ("libleveldb", "leveldb.txt", "snappy.txt"))

    has_rust = shutil.which("cargo") is not None
    assert ("ed25519-zebra" in dict(listed)) == has_rust
    assert any(release.glob("*-py3-none-manylinux_*.whl")) == has_rust
    log = (shell.folder / "consortium" / "hospital-a.log").read_text()
    assert ("verifying signatures in batches" in log) == has_rust
    pure = shell.run("python -m zipfile --list medlock-*-any.whl")
    assert "static/vendor/preact/" in pure
    assert "chain/native/" not in pure
    assert "chain/native/Cargo.lock" in shell.run("tar --list --file medlock-*.tar.gz")
