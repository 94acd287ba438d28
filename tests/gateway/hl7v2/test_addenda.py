"""The addenda and replacements of a note become restricted with it, whoever restricts it."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.meta import RESTRICTED
from gateway.fhir.names import CATEGORY
from ledger import queries
from ledger.ids import owner_of, restricted_category
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import ADT, Ward, message, open_ward, pid, with_keys

LABELED = {"security": [RESTRICTED]}


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def document(trigger: str, numbers: str, minute: int = 1) -> bytes:
    txa = f"TXA|1|DS{'|' * 10}{numbers}"
    return message(f"MDM^{trigger}", minute, pid(), txa, f"OBX|1|TX|T||{numbers} {minute}")


async def read(ward: Ward, number: str) -> Any:
    reply = await ward.harness.a.get(f"/DocumentReference?identifier={number}")
    (entry,) = reply.document["entry"]
    return entry["resource"]


async def update(ward: Ward, note: Any, meta: Any = LABELED) -> None:
    reply = await ward.harness.a.put(f"/DocumentReference/{note['id']}", note | {"meta": meta})
    assert reply.status == 200, reply.body


async def tag(ward: Ward, note: Any) -> None:
    await update(ward, note, {"tag": [{"system": CATEGORY, "code": "restricted"}]})


async def patch(ward: Ward, note: Any) -> None:
    reply = await ward.harness.a.ask(
        "PATCH",
        f"/DocumentReference/{note['id']}",
        resource=[{"op": "add", "path": "/securityLabel", "value": [{"coding": [RESTRICTED]}]}],
        headers={"Content-Type": "application/json-patch+json"},
    )
    assert reply.status == 200, reply.body


async def update_with_addendum(ward: Ward, note: Any) -> None:
    addendum = await read(ward, "D2") | {"description": "Reviewed"}
    entries = [
        {
            "resource": resource,
            "request": {"method": "PUT", "url": f"DocumentReference/{resource['id']}"},
        }
        for resource in (addendum, note | {"meta": LABELED})
    ]
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
    reply = await ward.harness.a.post("", bundle)
    assert reply.status == 200, reply.body


async def readable(ward: Ward) -> tuple[list[str], int]:
    """Returns the numbers of the documents, and the count of the files, of which any version is
    outside the restricted category."""
    numbers, files = [], 0
    for resource in await ward.stored("DocumentReference", "Binary"):
        record = bytes.fromhex(resource["id"])
        versions = queries.record_versions(ward.state, record, ward.versions()[record])
        categories = {version.content.category for version in versions if version.content}
        if categories == {restricted_category(owner_of(record))}:
            continue
        if resource["resourceType"] == "Binary":
            files += 1
        else:
            numbers.append(resource["masterIdentifier"]["value"])
    return sorted(numbers), files


@pytest.mark.parametrize("restrict", [update, tag, patch, update_with_addendum])
async def test_restricting_a_note_through_fhir_restricts_its_addenda(
    ward: Ward, restrict: Any
) -> None:
    await ward.accept(document("T02", "D0"), document("T06", "D1|D0"), document("T06", "D2|D1"))
    await ward.accept(document("T10", "D3|D2", 2), document("T08", "D3|D2", 3))
    await restrict(ward, await read(ward, "D1"))
    assert await readable(ward) == (["D0"], 1)
    note, replacement = await read(ward, "D1"), await read(ward, "D3")
    assert replacement["meta"]["lastUpdated"] == note["meta"]["lastUpdated"]
    assert replacement["meta"]["security"] == [RESTRICTED]
    await ward.accept(document("T08", "D3|D2", 4))
    assert await readable(ward) == (["D0"], 1)


async def test_an_addendum_follows_a_note_that_a_fhir_client_wrote(ward: Ward) -> None:
    note = {
        "resourceType": "DocumentReference",
        "masterIdentifier": {"system": "urn:example:notes", "value": "D1"},
        "status": "current",
        "subject": {"reference": f"Patient/{(await with_keys(ward)).hex()}"},
        "content": [{"attachment": {"title": "Discharge letter"}}],
    }
    stored = (await ward.harness.a.post("/DocumentReference", note)).document
    await ward.accept(document("T06", "D2|D1"), document("T06", "D3|D2"))
    await update(ward, stored)
    assert await readable(ward) == ([], 0)


async def test_an_addendum_does_not_follow_another_senders_note_with_that_number(
    ward: Ward,
) -> None:
    await ward.accept(document("T02", "D1"))
    note = await read(ward, "D1")
    for sent in (document("T02", "D1"), document("T06", "D2|D1")):
        assert await ward.send(sent, replace(ADT, name="radiology")) == "AA"
    await update(ward, note)
    assert await readable(ward) == (["D1", "D2"], 2)


async def test_an_addendum_that_arrives_while_its_note_is_restricted_follows_it(ward: Ward) -> None:
    for turn in range(4):
        await ward.accept(document("T02", f"N{turn}"))
        note = await read(ward, f"N{turn}")
        await asyncio.gather(update(ward, note), ward.accept(document("T06", f"A{turn}|N{turn}")))
    assert await readable(ward) == ([], 0)
