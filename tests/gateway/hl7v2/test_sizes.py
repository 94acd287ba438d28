"""The sizes that every member sees do not tell one result from another."""

from pathlib import Path

import pytest

from ledger import queries
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import open_ward, oru, pid


@pytest.mark.guarantee("P3")
async def test_reactive_and_other_results_have_one_size(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        for minute, (value, flag) in enumerate([("Reactive", "A"), ("Non-reactive", "")] * 6):
            result = f"\rOBX|1|ST|75622-1^HIV 1 and 2 tests^LN||{value}|||{flag}|||F"
            message = oru(minute, pid(), f"O{minute}", secret=True) + result.encode()
            assert (await ward.deliver(message)).startswith("AA")
        for kind in ("Observation", "DiagnosticReport"):
            records = [bytes.fromhex(each["id"]) for each in await ward.stored(kind)]
            entries = [queries.record(ward.state, each) for each in records]
            sizes = [ward.harness.b.gateway.chain.content_size(each) for each in entries if each]
            assert (len(sizes), set(sizes)) == (12, {2_257})
