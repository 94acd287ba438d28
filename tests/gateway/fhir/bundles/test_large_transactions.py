"""A transaction's work is linear in its entries, and its number of blocks is constant."""

import threading
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest

from gateway.fhir.names import CATEGORY
from gateway.records import writing
from ledger.schema.custodians import Coverage
from node.operator.founding import NEW_NETWORK
from storage.attachments import PENDING_BYTES_MAX_DEFAULT
from tests.gateway.harness import FourNodes
from tests.gateway.hl7v2.feeds import adt, open_ward, pid
from tests.gateway.http.harness import Harness, observation, patient, served, transaction
from tests.node.api import solo

NO_WALLETS = {"Prefer": "no-demo-wallet"}
CLINICAL = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
ACTIVE = {"coding": [{"system": CLINICAL, "code": "active"}]}
COUNTED = (
    "gateway.fhir.",
    "gateway.http.fhir.",
    "gateway.repository.",
    "gateway.patients.known_patients",
)


@pytest.fixture(autouse=True)
def quota_of_a_real_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(solo, "QUOTA_BYTES", PENDING_BYTES_MAX_DEFAULT)


def admissions(count: int) -> Any:
    """Returns a bundle with a conditional Patient, an Observation and a Location per person."""
    bundle = transaction(
        *(patient(f"Of{count}", str(each)) for each in range(count)),
        *(observation(f"urn:uuid:00000000-0000-4000-8000-{each:012}") for each in range(count)),
        *({"resourceType": "Location", "name": f"Bed {each}"} for each in range(count)),
    )
    for each, entry in enumerate(bundle["entry"][:count]):
        entry["request"]["ifNoneExist"] = f"identifier=urn:hospital-a|Of{count}-{each}"
    return bundle


@pytest.mark.long
@pytest.mark.threads
async def test_no_function_is_called_quadratically(tmp_path: Path) -> None:
    calls: list[str] = []

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_globals.get("__name__", "").startswith(COUNTED):
            calls.append(frame.f_code.co_qualname)

    counts = {}
    threading.setprofile(note)
    try:
        async with served(FourNodes(NEW_NETWORK), tmp_path) as harness:
            # The compared bundles take the same path, because neither fits inline.
            for count in (2, 40, 160):
                calls.clear()
                reply = await harness.a.post(
                    "", admissions(count), who="service", headers=NO_WALLETS
                )
                assert reply.status == 200, reply.body
                await harness.settled()
                counts[count] = Counter(calls)
    finally:
        threading.setprofile(None)
    assert counts[40]["PatientEntries.assign"] >= 40
    # Linear growth gives 4 times as many calls, and quadratic growth 16 times.
    assert not [name for name, many in counts[160].items() if many > 8 * counts[40][name] + 500]


async def test_opens_categories_and_announces_attachments_in_batches(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writing, "OPENED_CATEGORIES_MAX", 15)
    reply = await harness.a.post(
        "", transaction(*(patient("Many", str(each)) for each in range(20)))
    )
    assert reply.status == 200, reply.body
    summary = {"tag": [{"system": CATEGORY, "code": "emergency-summary"}]}
    more = {"meta": summary, "note": [{"text": "x" * 14_000}]}
    places = [each["response"]["location"] for each in reply.document["entry"]]
    bundle = transaction(*(observation(each.partition("/_history")[0], **more) for each in places))
    await harness.settled()
    submit, announce = Mock(wraps=harness.a.solo.submit), Mock()
    monkeypatch.setattr(harness.a.solo, "submit", submit)
    monkeypatch.setattr(harness.a.solo, "announce", announce)
    reply = await harness.a.post("", bundle, who="service")
    assert reply.status == 200, reply.body
    assert (submit.call_count, announce.call_count) == (3, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("coverage", "has_allergy", "count", "fits"),
    [
        ("unrestricted", False, 500, True),
        ("summaries", False, 1_000, True),
        ("unrestricted", True, 275, True),
        ("summaries", True, 375, True),
        ("unrestricted", True, 310, False),
    ],
)
async def test_documented_numbers_of_new_patients_with_custodians(
    tmp_path: Path,
    coverage: Coverage,
    has_allergy: bool,
    count: int,
    fits: bool,
) -> None:
    patients = [patient("Many", str(each)) for each in range(count)]
    allergies = [
        {
            "resourceType": "AllergyIntolerance",
            "clinicalStatus": ACTIVE,
            "patient": {"reference": each["fullUrl"]},
        }
        for each in transaction(*patients)["entry"]
        if has_allergy
    ]
    async with served(FourNodes(NEW_NETWORK), tmp_path) as harness:
        await harness.name_custodians(coverage)
        reply = await harness.a.post("", transaction(*patients, *allergies), who="service")
        assert reply.status == (200 if fits else 413), reply.issue["details"]["text"]
        if not fits:
            assert "parameter transaction_" in reply.issue["details"]["text"]
            assert "fewer new patients" in reply.issue["diagnostics"]
            assert not (await harness.a.get("/Patient", who="service")).resources


@pytest.mark.slow
async def test_largest_hl7_message_fits_with_custodians(tmp_path: Path) -> None:
    async with open_ward(FourNodes(NEW_NETWORK), tmp_path) as ward:
        await ward.harness.name_custodians()
        allergies = (f"AL1|{each}|DA|D{each}^Drug" for each in range(998))
        await ward.accept(adt("A01", 1, pid(), "V1", *allergies))
