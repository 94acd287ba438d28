"""Runs `medlock fhir import` against a gateway."""

import asyncio
import gzip
import json
import math
import os
import pty
import sys
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from client.transport import Transport
from ledger.queries import record
from ledger.schema.record import RECORD
from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import save_wallets
from tests.support.waiting import TIMEOUT_S


class Importer:
    """Runs the command on a folder, as hospital A's service."""

    def __init__(self, harness: Harness, terminal: Terminal, folder: Path) -> None:
        self.harness, self.terminal, self.folder = harness, terminal, folder
        self.command = ("fhir", "import", folder, "--source", "old", "--as", "service", "--json")

    def write(self, name: str, lines: Iterable[Any]) -> None:
        raw = b"\n".join(it if isinstance(it, bytes) else json.dumps(it).encode() for it in lines)
        (self.folder / name).write_bytes(gzip.compress(raw) if name.endswith(".gz") else raw)

    def date(self, time: str = "2010-01-01T00:00:00Z") -> None:
        """Gives the files the `time` of an export, without which they could change nothing."""
        self.write("manifest.json", [{"transactionTime": time, "output": []}])

    async def run(self) -> Outcome:
        self.harness.clock.follow_real_time()
        return await asyncio.to_thread(self.terminal.run, *self.command)

    async def gives_up(self) -> None:
        """Imports until the node is first unavailable, and checks the advice to run it again."""
        # With a short `--timeout` instead, a slow machine would stop before it reaches the fault.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Transport, "_backoff_s", lambda *_: math.inf)
            assert "same command again" in (await self.run()).error["fix"]

    @asynccontextmanager
    async def on_a_terminal(self) -> AsyncIterator[asyncio.StreamReader]:
        """Runs the command as a process, yields what its terminal shows, and then kills it."""
        self.harness.clock.follow_real_time()
        (master, terminal), screen = pty.openpty(), asyncio.StreamReader()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "medlock", *self.command),
            stderr=terminal,
            env=os.environ | {"TERM": "xterm"},
        )
        os.close(terminal)
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(screen), os.fdopen(master, "rb")
        )
        try:
            async with asyncio.timeout(4 * TIMEOUT_S):
                yield screen
        finally:
            process.kill()
            await process.wait()
            pipe.close()

    async def counts(self, *rejected: str) -> dict[str, Any]:
        """Imports, checks the places and codes of the rejections, and returns what was counted."""
        outcome = await self.run()
        listed = [
            (it["place"], f"{it['code']} at {it['field']}".removesuffix(" at "))
            for it in map(json.loads, outcome.err.splitlines())
            if "error" not in it
        ]
        assert sorted(f"{place} {code.split()[0]}" for place, code in listed) == sorted(rejected)
        assert outcome.code == bool(rejected), outcome.err
        return {name: count for name, count in outcome.document.items() if count}

    def versions(self) -> dict[bytes, int]:
        found = self.harness.solo.store.state.scan(RECORD.prefix)
        records = [key.removeprefix(RECORD.prefix) for key, _ in found]
        return {it: record(self.harness.solo.store.state, it).version for it in records}

    async def stored(self, kind: str) -> list[Any]:
        reply = await self.harness.a.get(f"/{kind}?_count=500", who="service")
        assert reply.status == 200, reply.body
        return reply.resources


@pytest.fixture
def importer(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> Iterator[Importer]:
    for name in ("commands", "export"):
        (tmp_path / name).mkdir()
    service = Person("service", harness.a, harness.a.staff["service"])
    save_wallets(tmp_path / "commands", harness, [service])
    with settings(tmp_path / "commands", harness.a.runner.url):
        yield Importer(harness, Terminal(capsys), tmp_path / "export")
