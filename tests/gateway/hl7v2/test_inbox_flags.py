"""Whoever may read a patient's emergency summary is told of the author's open inbox entries."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from client.inbox import INBOX
from gateway.repository import flagging
from ledger.ids import emergency_summary
from tests.gateway.fhir.http.outcomes import causes
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, open_ward, oru, pid, with_keys
from tests.gateway.http.exports import allow, download, manifest
from tests.gateway.http.harness import observation, patient
from tests.gateway.http.helpers import erase
from tests.support.waiting import async_until

UNCHECKED = ["unchecked"]
LISTS = (
    "/Observation?patient={}",
    "/Flag?patient={}",
    "/Flag?patient={}&_summary=count",
    "/Patient/{}/$everything",
    "/Provenance?patient={}",
)


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


@pytest.fixture
async def anna(ward: Ward) -> bytes:
    """A patient of hospital A who has permitted B."""
    registered = await with_keys(ward)
    await ward.harness.grant(ward.harness.wallet(registered))
    return registered


def faulty(order: str = "O1", *, secret: bool = False) -> bytes:
    return oru(2, pid(), order, secret=secret, K="6.9").replace(b"||||||F", b"||||||?")


async def reject(ward: Ward, *messages: bytes) -> None:
    for data in messages:
        assert (await ward.deliver(data))[:2] in ("AE", "AR"), data


async def flags(ward: Ward) -> list[int]:
    """Waits until A has written what is due, and returns the version of each Flag."""
    for _ in range(2):  # The first write can lose against the gateway's own.
        await ward.harness.a.gateway.inbox_flags.update()
    await ward.harness.settled()
    return list(ward.flags().values())


async def entries(ward: Ward) -> list[Any]:
    a = ward.harness.a
    return list((await a.get(a.runner.url + INBOX.path)).document["items"])


async def dismiss(ward: Ward, *dismissed: Any) -> None:
    a = ward.harness.a
    for entry in dismissed:
        reply = await a.ask("POST", f"{a.runner.url}{INBOX.path}/{entry['id']}/dismiss")
        assert reply.status == 200, reply.body


async def at_b(ward: Ward, person: bytes) -> list[str]:
    return causes(await ward.harness.b.get(f"/Observation?patient={person.hex()}"))


async def test_the_other_hospital_is_warned_until_the_last_entry_ends(
    ward: Ward, anna: bytes
) -> None:
    a, b = ward.harness.a, ward.harness.b
    before = {path: await b.get(path.format(anna.hex())) for path in LISTS}
    await reject(ward, *(faulty(f"O{number}") for number in range(5)))
    await async_until(ward.flags, "the gateway's own Flag")
    assert await flags(ward) == [1]
    for path, earlier in before.items():
        for site in (a, b):
            reply = await site.get(path.format(anna.hex()))
            assert causes(reply) == UNCHECKED, path
            assert len(reply.resources) == len(earlier.resources), path
            assert reply.document["total"] == earlier.document["total"], path
    (issue,) = reply.document["entry"][-1]["resource"]["issue"]
    assert [named["valueIdentifier"]["value"] for named in issue["extension"]] == ["hospital-a"]
    summary = await b.get(f"/Patient/{anna.hex()}/$summary")
    assert b"awaits a check at hospital-a" in summary.body
    assert b'"Flag"' not in summary.body
    for path in ("/_history", "/Flag/_history", "/Flag"):
        assert b"Flag/" not in (await a.get(path, who="service")).body.replace(b"Flag/_h", b"")

    last, *others = await entries(ward)
    await dismiss(ward, *others)
    assert (await flags(ward), await at_b(ward, anna)) == ([1], UNCHECKED)
    await dismiss(ward, last)
    assert (await flags(ward), await at_b(ward, anna)) == ([2], [])
    await reject(ward, faulty())
    assert (await flags(ward), await at_b(ward, anna)) == ([3], UNCHECKED)


async def test_an_export_has_the_warning_and_not_the_flag(ward: Ward, anna: bytes) -> None:
    await reject(ward, faulty())
    await flags(ward)
    allow(ward.harness.a, "TREAT")
    listed = await manifest(ward.harness.a, "/Group/registered/$export")
    assert [file["type"] for file in listed["output"]] == ["Patient"]
    (outcome,) = await download(ward.harness.a, listed["error"])
    assert outcome["issue"][0]["details"]["coding"][1]["code"] == "unchecked"


async def test_no_client_can_change_the_flag(ward: Ward, anna: bytes) -> None:
    await reject(ward, faulty())
    await flags(ward)
    path = f"/Flag/{next(iter(ward.flags())).hex()}"
    flag = (await ward.harness.b.get(path)).document
    assert (flag["status"], "6.9" in str(flag)) == ("active", False)
    assert (await ward.harness.a.put(path, flag | {"status": "inactive"})).status == 405
    await ward.harness.a.delete(path)
    assert await flags(ward) == [1]


async def test_only_readers_of_the_summary_are_warned(ward: Ward) -> None:
    harness, anna = ward.harness, await with_keys(ward)
    await reject(ward, faulty())
    assert (await flags(ward), await at_b(ward, anna)) == ([1], [])
    await harness.grant(harness.wallet(anna))
    assert await at_b(ward, anna) == UNCHECKED
    builder = harness.builder(harness.wallet(anna))
    denial = Provision("deny", categories=(emergency_summary(anna),))
    builder.grant_consent(anna, harness.b.gateway.chain.owner, denial)
    await harness.finish(builder)
    assert await at_b(ward, anna) == []


@pytest.mark.parametrize(
    "data",
    [faulty(secret=True), faulty() + b"\r\xff\x00|not a segment"],
    ids=["restricted", "unparsable"],
)
async def test_a_message_that_may_be_restricted_gets_no_flag(
    ward: Ward, anna: bytes, data: bytes
) -> None:
    await reject(ward, data)
    assert causes(await ward.harness.a.get(f"/Observation?patient={anna.hex()}")) == UNCHECKED
    assert await flags(ward) == []


async def test_a_restricted_patient_gets_no_flag(ward: Ward) -> None:
    restricted = {"security": [{"code": "R"}]}
    resource = patient("Ames", identifier=[{"system": MRN, "value": "1"}], meta=restricted)
    assert (await ward.harness.a.post("/Patient", resource)).status == 201
    await reject(ward, faulty())
    assert await flags(ward) == []


@pytest.mark.parametrize("kind", ["transaction", "batch"])
async def test_a_restricted_bundle_gets_no_flag(ward: Ward, anna: bytes, kind: str) -> None:
    subject = {"reference": f"Patient/{anna.hex()}"}
    dose = {"resourceType": "Immunization", "patient": subject, "lotNumber": "AB1234"}
    bundle = {
        "resourceType": "Bundle",
        "meta": {"security": [{"code": "R"}]},
        "type": kind,
        "entry": [{"resource": dose, "request": {"method": "POST", "url": "Immunization"}}],
    }
    await ward.harness.a.post("", bundle, who="service")
    assert (len(await entries(ward)), await flags(ward)) == (1, [])


@pytest.mark.parametrize(("labels", "expected"), [([], [1]), ([{"code": "R"}], [])])
async def test_a_rejected_fhir_write_follows_the_same_rule(
    ward: Ward, anna: bytes, labels: list[Any], expected: list[int]
) -> None:
    dose = {
        "resourceType": "Immunization",
        "meta": {"security": labels},
        "patient": {"reference": f"Patient/{anna.hex()}"},
        "lotNumber": "AB1234",
    }
    assert (await ward.harness.a.post("/Immunization", dose, who="service")).status in (400, 422)
    assert (len(await entries(ward)), await flags(ward)) == (1, expected)


async def test_a_patient_who_is_registered_later_gets_the_flag(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(flagging, "CHECK_S", 0.01)
    await reject(ward, faulty())
    assert await flags(ward) == []
    await ward.accept(adt("A28", 1, pid()))
    await async_until(ward.flags, "the Flag")


async def test_an_erased_entry_ends_the_flag_and_an_erased_flag_is_replaced(
    ward: Ward, anna: bytes
) -> None:
    result = await ward.harness.a.post("/Observation", observation(f"Patient/{anna.hex()}"))
    await reject(ward, faulty())
    assert await flags(ward) == [1]
    await erase(ward.harness, anna, bytes.fromhex(result.document["id"]))
    await ward.harness.settled()
    assert await flags(ward) == [2]
    await erase(ward.harness, anna, next(iter(ward.flags())))
    await ward.harness.settled()
    await reject(ward, faulty("O2"))
    assert (await flags(ward), await at_b(ward, anna)) == ([1], UNCHECKED)


@pytest.mark.parametrize("event", ["restart", "expiry", "loss"])
async def test_the_flag_lasts_as_long_as_its_entry(ward: Ward, anna: bytes, event: str) -> None:
    await reject(ward, faulty())
    assert await flags(ward) == [1]
    if event == "expiry":
        ward.wait_a_month()
        assert [entry["content"] for entry in await entries(ward)] == ["expired"]
    await ward.restart(lose_database=event == "loss")
    assert await flags(ward) == [1]
    await dismiss(ward, *await entries(ward))
    assert await flags(ward) == [2]


async def test_a_flag_that_could_not_be_written_follows_later(
    ward: Ward, anna: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(flagging, "RETRY_S", 0.01)
    writer, attempts = ward.harness.a.gateway.writer, []

    async def without_quorum(*_: Any, **__: Any) -> None:
        attempts.append(None)
        raise ward.harness.a.gateway.chain.unanswered("commit")

    with monkeypatch.context() as outage:
        outage.setattr(writer, "write", without_quorum)
        await reject(ward, faulty())
        await async_until(lambda: len(attempts) > 1, "a second attempt")
    await async_until(ward.flags, "the Flag")
