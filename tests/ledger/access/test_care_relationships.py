"""Anyone who could read something may know of the patient. Checking this must not take one decision
per category, because members can open any number of them."""

from collections.abc import Callable
from itertools import combinations, product

import pytest

from chain.block import OK
from ledger import queries
from ledger.access import care_relationships
from ledger.access.care_relationships import may_know_of
from ledger.access.decision import Target, decide
from ledger.actions import Action
from ledger.schema.care import EmergencyClose, EmergencyReview
from ledger.schema.fields import Period
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    IMAGING,
    SUMMARY,
    actor,
    consent_of,
    emergency,
    grant,
)
from tests.ledger.harness import GENERAL, START_MS, Harness, opening, person

READERS = ("doctor-a", "doctor-b", "nurse-b", "gateway-b")
PAST = Period(0, START_MS)
STEPS: tuple[tuple[str, Action], ...] = (
    ("anna", grant(consent_of("anna", "hospital-b"), categories=(IMAGING,))),
    ("anna", grant(consent_of("anna", "hospital-b", "no"), "deny", categories=(GENERAL,))),
    ("anna", grant(consent_of("anna", "doctor-b"), "deny")),
    ("anna", grant(consent_of("anna", "nurse-b"), categories=(SUMMARY,), data_period=PAST)),
    ("anna", grant(consent_of("anna", "doctor-a"), "deny", purposes=("TREAT",))),
    ("doctor-b", emergency("unconscious")),
    ("gateway-b", opening(ANNA)),
)


def anna() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", opening(ANNA, IMAGING), opening(ANNA, SUMMARY)) == OK
    return harness


def could_read(harness: Harness, reader: str, *, as_author: bool) -> bool:
    """Checks every category and purpose by brute force."""
    state, at_ms = decoded(harness.state), harness.next_block.timestamp_ms
    groups = {(SUMMARY, HOSPITAL_A), *(each[:2] for each in queries.categories_of(state, ANNA, 99))}
    bases = {
        decide(state, actor(harness, reader), Target(ANNA, *group, None, ms), purpose, at_ms).basis
        for group, ms, purpose in product(groups, (None, 0), care_relationships._PURPOSES)
    }
    return bool(bases - ({None} if as_author or reader.endswith("-a") else {None, "author"}))


@pytest.mark.parametrize("count", range(4))
def test_any_potential_reader_may_know_of_the_patient(count: int) -> None:
    answers = set()
    for steps in combinations(STEPS, count):
        harness = anna()
        for sender, action in steps:
            harness.submit(sender, action)
        for reader, own in product(READERS, (False, True)):
            known = may_know_of(
                harness.state, person(reader), ANNA, harness.next_block.timestamp_ms, as_author=own
            )
            assert known == could_read(harness, reader, as_author=own), (reader, steps)
            answers.add(known)
    assert answers == {True, False}


def test_decision_count_is_independent_of_category_count(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def counted(*arguments: object) -> object:
        asked.append(arguments)
        return judge(*arguments)

    judge: Callable[..., object] = decide
    monkeypatch.setattr(care_relationships, "decide", counted)
    harness, counts = anna(), []
    for number in range(2):
        for each in range(50 * number):
            assert harness.submit("gateway-a", opening(ANNA, b"%16d" % each)) == OK
        assert not may_know_of(harness.state, person("doctor-b"), ANNA, harness.timestamp_ms)
        counts.append(len(asked))
        asked.clear()
    assert counts[0] == counts[1] > 0


@pytest.mark.parametrize("period", [PAST, Period(START_MS, 2 * START_MS)])
def test_denial_of_one_period_does_not_hide_the_patient(period: Period) -> None:
    harness = anna()
    denial = grant(consent_of("anna", "hospital-b", "no"), "deny", data_period=period)
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b")), denial) == OK
    assert may_know_of(harness.state, person("doctor-b"), ANNA, harness.timestamp_ms)


def test_reviewed_emergencies_do_not_hide_the_patient_from_a_reviewer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Clinicians choose the ids of their emergencies, and so the order in which they are stored."""
    monkeypatch.setattr(care_relationships, "_PAGE", 1)
    harness = anna()
    first, last = sorted(map(emergency, ("fall", "crash")), key=lambda each: each.emergency)
    assert harness.submit("doctor-a", first, EmergencyClose(first.emergency)) == OK
    assert harness.submit("auditor-b", EmergencyReview(first.emergency, "justified", None)) == OK
    assert not may_know_of(harness.state, person("auditor-b"), ANNA, harness.timestamp_ms)
    assert harness.submit("doctor-a", last) == OK
    assert may_know_of(harness.state, person("auditor-b"), ANNA, harness.timestamp_ms)
