"""The erasure of a category removes what it had at that time, and never blocks new care."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ledger.ids import restricted_category
from ledger.records import erasures
from tests.gateway.fhir.http.categorized import (
    begin_erasure,
    category_of,
    ciphertexts,
    label,
    liz_of,
    patch,
)
from tests.gateway.fhir.http.subjects import TAGGED, about, write
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, open_ward, pid, with_keys
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import approve_parts, erase


async def finish(harness: Harness, erasure: bytes) -> None:
    await approve_parts(harness, erasure)
    await harness.settled()


@pytest.mark.parametrize(
    ("kind", "more"),
    [
        ("Condition", {}),
        ("Condition", {"meta": TAGGED}),
        ("Condition", {"meta": label("R")}),
        ("AllergyIntolerance", {}),
    ],
    ids=["general", "tagged", "restricted", "summary"],
)
@pytest.mark.long
async def test_new_care_is_stored_during_and_after_an_erasure_and_can_be_erased_again(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, kind: str, more: dict[str, object]
) -> None:
    monkeypatch.setattr(erasures, "STEP_HASHES_MAX", 2)
    patient, wallet, liz = await liz_of(harness)
    resource = about(kind, liz, **more)
    await write(harness, about("Procedure", liz, meta=TAGGED))
    kept, gone = list(await write(harness, resource)), []
    category = category_of(harness, kept[0])
    await harness.grant(wallet, categories=(category,))

    missing = 404 if category == restricted_category(patient) else 410

    async def check() -> None:
        assert {category_of(harness, each) for each in kept} == {category}
        for hospital in (harness.a, harness.b):
            for each in (*gone, *kept):
                assert (await hospital.get(f"/{each}")).status == (200 if each in kept else missing)
            for query in ("", f"?patient={patient.hex()}"):
                found = (await hospital.get(f"/{kind}{query}", who="service")).resources
                ids = {f"{kind}/{it['id']}" for it in found if it["resourceType"] == kind}
                assert ids == set(kept)

    await check()
    for _ in range(2):
        erasure = await begin_erasure(harness, patient, category)
        gone, kept = gone + kept, list(await write(harness, resource))
        if more or kind != "Condition":  # In the general category, new parts erase the records.
            await check()
        await finish(harness, erasure)
        kept += await write(harness, resource)
        await check()
        assert all(map(harness.solo.attachments.erased, ciphertexts(harness, *gone)))
        assert (await harness.a.delete(f"/{gone[0]}")).status == missing


@pytest.mark.long
async def test_history_survives_a_move_into_a_category_that_was_erased(harness: Harness) -> None:
    patient, _, liz = await liz_of(harness)
    old, _ = await write(harness, about("Condition", liz), about("Condition", liz, meta=label("R")))
    await finish(harness, await begin_erasure(harness, patient, restricted_category(patient)))
    await patch(harness, old, meta=label("R"))
    assert len((await harness.a.get(f"/{old}/_history")).resources) == 2


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as opened:
        yield opened


@pytest.mark.long
async def test_admission_is_stored_after_the_restricted_category_was_erased(ward: Ward) -> None:
    anna, secret = await with_keys(ward), f"DG1|1||B20^HIV^I10|||F{'|' * 12}Y"
    await ward.accept(adt("A01", 1, pid(), "V1", secret))
    await finish(ward.harness, await begin_erasure(ward.harness, anna, restricted_category(anna)))
    assert await ward.stored("Condition") == []
    await ward.accept(adt("A01", 2, pid(), "V2", "AL1|1|DA|PEN^Penicillin", secret))
    stored = await ward.stored("Condition", "AllergyIntolerance")
    assert sorted(each["restricted"] for each in stored) == [False, True]


@pytest.mark.long
async def test_late_message_stays_outdated_after_another_category_was_erased(ward: Ward) -> None:
    anna = await with_keys(ward)
    for minute in (1, 9):  # The second message changes nothing, so only the database has its time.
        await ward.accept(adt("A08", minute, pid(), "V1", ward="ICU"))
    before = await ward.stored("Encounter")
    await finish(ward.harness, await begin_erasure(ward.harness, anna, restricted_category(anna)))
    await ward.accept(adt("A08", 5, pid(), "V1", ward="ER"))
    assert await ward.stored("Encounter") == before


@pytest.mark.parametrize("extent", ["category", "record"])
async def test_admission_after_a_partial_erasure_finds_the_same_patient(
    ward: Ward, extent: str
) -> None:
    anna, harness = await with_keys(ward), ward.harness
    await ward.accept(adt("A01", 1, pid(), "V1", "AL1|1|DA|PEN^Penicillin"))
    [before] = await ward.stored("Patient")
    if extent == "record":
        await erase(harness, anna, bytes.fromhex(before["id"]))
    else:
        await erase(harness, anna, category=category_of(harness, f"Patient/{before['id']}"))
    await harness.settled()
    assert len(await ward.stored("Encounter")) == (extent == "record")
    await ward.accept(adt("A01", 2, pid(), "V2"))
    assert [each["id"] for each in await ward.stored("Patient")] == [before["id"]]
    assert {each["id"][:32] for each in await ward.stored("Encounter")} == {anna.hex()}
    assert len(await ward.stored("AllergyIntolerance")) == 1
