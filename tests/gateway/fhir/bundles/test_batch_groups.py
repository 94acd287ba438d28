"""The creates of a batch share ledger transactions, and still succeed or fail alone."""

import json
from typing import Any

import pytest

from chain.exact_json import parse
from gateway.fhir.bundles import read_bundle
from gateway.fhir.planning import LOOKUPS_MAX
from gateway.http.fhir.batch_groups import independent_creates
from ledger.queries import record
from tests.gateway.fhir.bundles.repeats import time_out
from tests.gateway.http.harness import Harness, observation, patient, transaction

SUBJECT = f"Patient/{'1' * 64}"
FIRST = "urn:uuid:00000000-0000-4000-8000-000000000000"
LINK = f'<div xmlns="http://www.w3.org/1999/xhtml"><a href="{FIRST}">See</a></div>'


@pytest.mark.parametrize(
    ("second", "is_shared"),
    [
        (observation(SUBJECT), True),
        (observation(SUBJECT, id="own"), True),
        (observation(SUBJECT, hasMember=[{"reference": FIRST}]), False),
        (observation(SUBJECT, hasMember=[{"reference": "Observation/earlier/_history/1"}]), False),
        (observation(SUBJECT, text={"status": "generated", "div": LINK}), False),
        (observation(SUBJECT, implicitRules=FIRST), False),
        (observation("Patient?identifier=7"), False),
        (observation(SUBJECT, status="invalid"), False),
        (patient("Liz"), False),
    ],
)
def test_only_independent_creates_are_grouped(second: Any, *, is_shared: bool) -> None:
    bundle = transaction(observation(SUBJECT, id="earlier"), second, kind="batch")
    parsed: Any = parse(json.dumps(bundle).encode())
    (group,) = independent_creates(read_bundle(parsed).entries)
    assert (len(group) == 2) == is_shared


@pytest.mark.parametrize(("refused", "transactions"), [((), 1), ((0,), 5), ((7, 31), 8)])
async def test_a_batch_of_creates_takes_few_transactions(
    harness: Harness, refused: tuple[int, ...], transactions: int
) -> None:
    liz, _ = await harness.liz()
    subject = f"Patient/{liz.hex()}"
    sent = [observation(subject, identifier=[{"value": f"n{index}"}]) for index in range(32)]
    for index in refused:
        sent[index]["hasMember"] = [{"reference": f"Observation/{'2' * 64}"}]

    reply = await harness.a.post("", transaction(*sent, kind="batch"))

    used = set()
    for index, entry in enumerate(reply.document["entry"]):
        response = entry["response"]
        if index in refused:
            (issue,) = response["outcome"]["issue"]
            assert issue["expression"][0].startswith(f"Bundle.entry[{index}].")
            continue
        assert response["status"].startswith("201")
        stored = (await harness.a.get(f"/{response['location']}")).document
        assert stored["identifier"] == sent[index]["identifier"]
        version = record(harness.a.gateway.chain.state, bytes.fromhex(stored["id"]))
        assert version is not None
        used.add(version.transaction)
    assert len(used) <= transactions


async def test_creates_whose_outcome_is_unknown_are_not_written_again(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, _ = await harness.liz()
    sent = observation(f"Patient/{liz.hex()}", identifier=[{"value": "once"}])
    with monkeypatch.context() as patch:
        time_out(harness, patch)
        reply = await harness.a.post("", transaction(*[sent] * 4, kind="batch"))
    assert [entry["response"]["status"][:3] for entry in reply.document["entry"]] == ["503"] * 4
    found = await harness.a.get(f"/Observation?patient={liz.hex()}&identifier=once")
    assert found.document["total"] == 4


async def test_an_entry_with_too_many_conditions_fails_alone(harness: Harness) -> None:
    liz, _ = await harness.liz()
    subject = f"Patient/{liz.hex()}"
    numbers = range(LOOKUPS_MAX + 1)
    searched = [{"reference": f"Practitioner?identifier={number}"} for number in numbers]
    sent = observation(subject), observation(subject, performer=searched), observation(subject)
    reply = await harness.a.post("", transaction(*sent, kind="batch"))
    statuses = [entry["response"]["status"][:3] for entry in reply.document["entry"]]
    assert statuses == ["201", "413", "201"]
