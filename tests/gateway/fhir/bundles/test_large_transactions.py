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
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, observation, patient, served, transaction

NO_WALLETS = {"Prefer": "no-demo-wallet"}
COUNTED = (
    "gateway.fhir.",
    "gateway.http.fhir.",
    "gateway.repository.",
    "gateway.patients.known_patients",
)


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
async def test_no_function_is_called_quadratically(hospitals: Hospitals, tmp_path: Path) -> None:
    calls: list[str] = []

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_globals.get("__name__", "").startswith(COUNTED):
            calls.append(frame.f_code.co_qualname)

    counts = {}
    threading.setprofile(note)
    try:
        async with served(hospitals, tmp_path) as harness:
            for count in (2, 20, 80):
                calls.clear()
                reply = await harness.a.post(
                    "", admissions(count), who="service", headers=NO_WALLETS
                )
                assert reply.status == 200, reply.body
                await harness.settled()
                counts[count] = Counter(calls)
    finally:
        threading.setprofile(None)
    assert counts[20]["PatientEntries.assign"] >= 20
    # Linear growth gives 4 times as many calls, and quadratic growth 16 times.
    assert not [name for name, many in counts[80].items() if many > 8 * counts[20][name] + 500]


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
