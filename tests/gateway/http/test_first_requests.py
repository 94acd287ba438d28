"""The first example request in each integrator guide works exactly as written."""

import asyncio
import os
import sys
from pathlib import Path

import aiohttp
import pytest

from client.wallets.wallet import save_wallet
from gateway.epcis.service.supply import DEFAULTS
from testnet.transcript import Shell, console_blocks
from tests.cli.member_commands import FAST, WallClock
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import hospital
from tests.network.transcript import ROOT
from tests.node.api.solo import Solo
from tests.support.randomness import random_bytes


@pytest.mark.long
@pytest.mark.parametrize(
    ("page", "member"), [("reference/epcis.md", "wholesaler"), ("fhir.md", "hospital-a")]
)
async def test_guide_starts_with_a_working_request(
    hospitals: Hospitals, tmp_path: Path, page: str, member: str
) -> None:
    first = console_blocks((ROOT / "docs" / page).read_text("utf-8"))[0]
    assert "medlock wallet token" in first[0].command
    save_wallet(
        tmp_path / member, hospitals.staff[member]["service"], b"secret", random_bytes, FAST
    )
    (tmp_path / "passphrase").write_bytes(b"secret")
    solo = Solo(hospitals, tmp_path, WallClock())  # type: ignore[arg-type]
    solo.autocommit = True
    try:
        async with (
            aiohttp.ClientSession() as session,
            hospital(hospitals, tmp_path / "nodes", solo, member, session, DEFAULTS) as site,
        ):
            settings = {
                "MEDLOCK_API": site.runner.url,
                "MEDLOCK_PASSPHRASE_FILE": str(tmp_path / "passphrase"),
            }
            programs = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
            reader = Shell(tmp_path, programs, settings)
            await asyncio.to_thread(reader.check, first)
    finally:
        solo.close()
