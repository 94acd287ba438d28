"""People are served while large requests are at work."""

import asyncio
from pathlib import Path

import pytest

from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, Gateways
from tests.network.harness import running
from tests.support import zygote
from tests.support.waiting import async_until

pytestmark = pytest.mark.network
BUNDLES = 4
"""As many as an import sends at a time."""
SLOW_BUNDLES = """
import pathlib, threading, time
import gateway.http.fhir.bundles as bundles

def slowly(bundle, read=bundles.read_bundle, folder=pathlib.Path({folder!r})):
    (folder / str(threading.get_ident())).touch()
    while (folder.parent / "hold").exists():
        time.sleep(0.01)
    return read(bundle)

bundles.read_bundle = slowly
"""
"""Stands in for a size that keeps a thread busy for as long as the test needs."""


async def test_reads_and_writes_finish_while_bundles_are_being_parsed(tmp_path: Path) -> None:
    started, hold, script = tmp_path / "started", tmp_path / "hold", tmp_path / "slow.py"
    started.mkdir()
    hold.touch()
    script.write_text(SLOW_BUNDLES.format(folder=str(started)))
    options = "--launcher", zygote.launcher(script)
    with running(tmp_path / "testnet", *options, names=(A,)) as network:
        gateways = Gateways(network)
        liz = f"Patient/{(await gateways.create(A, patient('Liz'))).hex()}"
        bundle = transaction(observation(liz))
        loading = asyncio.gather(*(gateways.load(A, bundle) for _ in range(BUNDLES)))
        try:
            await async_until(lambda: len(list(started.iterdir())) == BUNDLES, "all have started")
            await gateways.create(A, observation(liz))
            assert (await gateways.get(A, f"/Observation?patient={liz}")).document["total"] == 1
        finally:
            hold.unlink()
            await loading
