"""If a member starts its node with a different genesis file, both sides log a warning."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.text import fingerprint
from client.genesis_file import load_genesis, save_genesis
from tests.network.consortium.harness import A, B, Consortium
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]


async def test_both_sides_warn_with_both_fingerprints(tmp_path: Path) -> None:
    consortium = Consortium(tmp_path)
    ours = load_genesis(consortium.genesis)
    theirs = replace(ours, time_ms=ours.time_ms + 1)
    save_genesis(consortium.paths[B] / "genesis.json", theirs)
    fingerprints = fingerprint(ours.hash), fingerprint(theirs.hash)
    try:
        for name in (A, B):
            consortium.start(name)
        for name in (A, B):
            await async_until(lambda: asyncio.to_thread(has_logged, consortium, name, fingerprints))  # noqa: B023
            output = await consortium.medlock("status", "--dir", consortium.paths[name])
            (line,) = (each for each in output.out.decode().splitlines() if "other_genesis" in each)
            assert all(each in line for each in fingerprints)
    finally:
        consortium.kill()


def has_logged(consortium: Consortium, name: str, fingerprints: tuple[str, str]) -> bool:
    return any(
        all(each in line for each in fingerprints) for line in consortium.log(name).splitlines()
    )
