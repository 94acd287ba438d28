"""Erasing a document also erases the Binaries that hold its content."""

from pathlib import Path
from typing import Any

import pytest

from gateway.core.chain import NoQuorum
from ledger.schema.care import ERASURE, ErasureApprove, HoldLift, HoldPlace
from ledger.state import decoded
from tests.gateway.fhir.http.categorized import (
    begin_erasure,
    category_of,
    ciphertexts,
    liz_of,
    patch,
    record_of,
)
from tests.gateway.fhir.http.subjects import SENSITIVE, TAGGED, about, write
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import open_ward, oru, pid, with_keys
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import erase


def attaching(kind: str, *urls: str) -> dict[str, Any]:
    files = [{"url": each} for each in urls]
    if kind == "DocumentReference":
        return {"content": [{"attachment": each} for each in files]}
    return {"content": files[0]} if kind == "Media" else {"presentedForm": files}


async def binaries(harness: Harness, patient: Any, count: int) -> list[str]:
    binary = {"resourceType": "Binary", "contentType": "text/plain", "data": "SElW"}
    return list(await write(harness, *[binary | {"securityContext": patient}] * count))


async def approve_all(harness: Harness, patient: bytes) -> None:
    while waiting := [
        ErasureApprove(part)
        for part, entry in ERASURE.page(decoded(harness.solo.store.state), patient, 10)
        if entry.ended_ms is None
    ]:
        await harness.submit(harness.a.staff["administrator"], *waiting)


def erased(harness: Harness, *references: str) -> list[bool]:
    return [harness.solo.attachments.erased(each) for each in ciphertexts(harness, *references)]


@pytest.mark.parametrize("kind", ["DocumentReference", "DiagnosticReport", "Media"])
async def test_erases_the_binaries_of_every_version(harness: Harness, kind: str) -> None:
    patient, _, liz = await liz_of(harness)
    first, second, other = await binaries(harness, liz, 3)
    (document,) = await write(harness, about(kind, liz, meta=TAGGED, **attaching(kind, first)))
    await patch(harness, document, **attaching(kind, f"https://a.example/fhir/{second}/_history/1"))
    await erase(harness, patient, record_of(document))
    assert erased(harness, first, second, other) == [True, True, False]
    assert (await harness.a.get(f"/{first}")).status == 410


async def test_shared_binary_is_erased_with_its_last_document(harness: Harness) -> None:
    (patient, _, liz), kind = await liz_of(harness), "DocumentReference"
    shared, own = await binaries(harness, liz, 2)
    (first,) = await write(harness, about(kind, liz, **attaching(kind, shared, own)))
    (second,) = await write(harness, about(kind, liz, **attaching(kind, shared)))
    await erase(harness, patient, record_of(first))
    assert erased(harness, first, own, shared, second) == [True, True, False, False]
    assert (await harness.a.get(f"/{shared}")).status == 200
    await erase(harness, patient, record_of(second))
    assert erased(harness, shared, second) == [True, True]


@pytest.mark.parametrize("scope", ["record", "category"])
@pytest.mark.long
async def test_held_binaries_are_erased_once_the_hold_ends(harness: Harness, scope: str) -> None:
    (patient, _, liz), kind = await liz_of(harness), "DocumentReference"
    files = await binaries(harness, liz, 70)
    (document,) = await write(harness, about(kind, liz, meta=TAGGED, **attaching(kind, *files)))
    officer = harness.a.staff["administrator"]
    hold = harness.builder(officer).new_case(patient)
    await harness.submit(officer, HoldPlace(hold, category_of(harness, files[0]), None))
    if scope == "record":
        await erase(harness, patient, record_of(document))
    else:
        await begin_erasure(harness, patient, bytes.fromhex(SENSITIVE))
    assert not any(erased(harness, *files))
    await harness.submit(officer, HoldLift(hold))
    await approve_all(harness, patient)
    assert all(erased(harness, document, *files))


@pytest.mark.long
async def test_erases_the_file_of_a_report_from_a_feed(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        anna = await with_keys(ward)
        await ward.accept(oru(1, pid(), "O1") + b"\rOBX|1|ED|PDF^^L||^AP^PDF^Base64^SElW||||||F")
        assert len(await ward.stored("Binary")) == 1
        (report,) = await ward.stored("DiagnosticReport")
        await erase(ward.harness, anna, bytes.fromhex(report["id"]))
        assert await ward.stored("Binary") == []


async def test_drops_the_secrets_of_unfinished_writes(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(*_: object) -> None:
        raise NoQuorum(submitted=True)

    (patient, _, liz), store = await liz_of(harness), harness.a.gateway.resources
    key = {"Idempotency-Key": "1"}
    raw = key | {"Content-Type": "text/plain", "X-Security-Context": liz["reference"]}
    requests: dict[str, Any] = {
        "/Condition": {"resource": about("Condition", liz), "headers": key},
        "/Binary": {"data": b"letter", "headers": raw},
    }
    for path, request in requests.items():
        await store.fence.token()
        with monkeypatch.context() as outage:
            outage.setattr(store.chain, "send", time_out)
            await harness.a.ask("POST", path, **request)
    assert (len(store.retry_secrets._unfinished), len(store.uploads)) == (1, 1)
    await erase(harness, patient)
    await harness.settled()
    assert (len(store.retry_secrets._unfinished), len(store.uploads)) == (0, 0)


@pytest.mark.parametrize("base", ["", "https://elsewhere.example/"])
async def test_link_that_poses_as_a_binary_erases_no_other_record(
    harness: Harness, base: str
) -> None:
    (patient, _, liz), kind = await liz_of(harness), "DocumentReference"
    (allergy,) = await write(harness, about("AllergyIntolerance", liz))
    link = f"{base}Binary/{record_of(allergy).hex()}"
    (document,) = await write(harness, about(kind, liz, **attaching(kind, link)))
    await erase(harness, patient, record_of(document))
    assert erased(harness, document, allergy) == [True, False]
