"""The test networks on which benchmarks run."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from testnet.creation import Settings, make_testnet
from testnet.network import await_ready, kill_started, start, stop_all
from testnet.state import Testnet

VALIDATORS: Final = 4
AUTHOR: Final = "hospital-a"
READER: Final = "hospital-b"


@asynccontextmanager
async def new_network(
    validators: int, settings: Mapping[str, object] | None = None
) -> AsyncIterator[Testnet]:
    """Yields a new network that is ready, and deletes it afterward. Each node gets `settings`."""
    overrides = {"": settings or {}}
    with TemporaryDirectory(prefix="medlock-bench-") as folder:
        testnet = make_testnet(Path(folder) / "testnet", Settings(validators, overrides=overrides))
        started = start(testnet, [node.name for node in testnet.nodes])
        try:
            await await_ready(testnet, started, lambda _: None)
            yield testnet
        finally:
            stop_all(testnet)
            kill_started(started)
