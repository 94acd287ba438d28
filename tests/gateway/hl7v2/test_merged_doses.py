"""A merged patient can have two Immunizations for one vaccine and day, and loses no dose."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ledger.access.task_queries import identity_changes_open
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import ADT, Ward, ask, merge, message, open_ward, pid, with_keys
from tests.gateway.http.helpers import erase
from tests.gateway.http.patients import agree, approve


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        ward.intake.senders = {ADT.name: ADT}
        yield ward


def dose(minute: int, number: str, lot: str, order: str, action: str, *more: str) -> bytes:
    rxa = f"RXA|0|1|20230201||03^^CVX{'|' * 10}{lot}|||||CP|{action}"
    return message("VXU^V04", minute, pid(number), f"ORC|RE||{order}", rxa, *more)


async def merged(ward: Ward) -> bytes:
    """Gives the patient 1 the lots L1 and L2, under different numbers, and returns their ID."""
    patient = await with_keys(ward, "1")
    for data in (dose(2, "X", "L1", "1", "A"), dose(3, "1", "L2", "2", "A"), merge(4, pid(), "X")):
        assert (await ward.send(data)).startswith("AA")
    ((_, change, _),) = identity_changes_open(ward.state, "hospital-a", 9)
    await approve(ward.harness, change.hex())
    await agree(ward.harness, change.hex())
    await ward.harness.settled()
    return patient


async def lots(ward: Ward) -> list[Any]:
    stored = await ward.stored("Immunization")
    return sorted(lot for it in stored for lot in it["lotNumber"].split(", "))


@pytest.mark.parametrize(("order", "left"), [("1", "L2 L3"), ("2", "L1 L3"), ("3", "L1 L2 L3")])
async def test_a_remap_keeps_each_dose_where_it_is(ward: Ward, order: str, left: str) -> None:
    patient = await merged(ward)
    await ward.send(dose(5, "1", "L3", order, "U"))
    reply = await ask(ward, patient, verb="remap")
    assert (reply.status, len(reply.document["changed"])) == (200, 0)
    assert await lots(ward) == left.split()


@pytest.mark.parametrize("order", ["1", "2"])
async def test_a_reaction_belongs_to_its_own_dose(ward: Ward, order: str) -> None:
    await merged(ward)
    await ward.send(dose(5, "1", f"L{order}", order, "U", "OBX|1|ST|31044-1^^LN||Rash||||||F"))
    (reaction,) = await ward.stored("Observation")
    by_id = {f"Immunization/{it['id']}": it for it in await ward.stored("Immunization")}
    assert by_id[reaction["partOf"][0]["reference"]]["lotNumber"] == f"L{order}"


async def test_a_correction_of_an_erased_dose_replaces_no_other(ward: Ward) -> None:
    patient = await merged(ward)
    (own,) = (it for it in await ward.stored("Immunization") if it["lotNumber"] == "L2")
    await erase(ward.harness, patient, bytes.fromhex(own["id"]))
    await ward.harness.settled()
    assert await ward.send(dose(5, "1", "L3", "2", "U")) == "AA hl7v2.kept_both"
    assert await lots(ward) == ["L1", "L3"]
