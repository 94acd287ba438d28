"""Merging duplicate patients and separating mixed-up ones (invariant 17 of docs/ledger.md)."""

import pytest

from ledger.access.decision import Actor, Target, decide
from ledger.identity import persons
from ledger.ids import organization_owner
from ledger.records.scopes import is_record_erased
from ledger.schema.person import LINKS_MAX, PatientMerge, PatientSeparate, RecordMove
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.state import DecodedState
from tests.ledger.consent_harness import consent_of, grant, hold, rotation
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    person,
    put,
    record_of,
)

OK = "ok"
ANNA, BERT = person("anna"), person("bert")


@pytest.fixture
def harness() -> Harness:
    made = Harness()
    for patient in ("anna", "bert"):
        made.register(patient)
    return made


def merge(patient: str, into: str, actor: str = "doctor-a") -> PatientMerge:
    return PatientMerge(person(patient), person(into), person(actor))


def separate(patient: str, other: str, actor: str = "doctor-a") -> PatientSeparate:
    return PatientSeparate(person(patient), person(other), person(actor))


def ids(harness: Harness, patient: str) -> tuple[bytes, ...]:
    return persons.same_person(DecodedState(harness.state), person(patient))


def test_merge_sets_the_surviving_id(harness: Harness) -> None:
    assert ids(harness, "anna") == (ANNA,)
    assert harness.submit("doctor-a", merge("anna", "bert")).code == OK
    assert ids(harness, "anna") == ids(harness, "bert") == (BERT, ANNA)
    (link,) = persons.links_of(DecodedState(harness.state), ANNA)
    assert (link.kind, link.organization, link.actor) == (
        "replaced-by",
        "hospital-a",
        person("doctor-a"),
    )
    assert harness.submit("doctor-a", merge("anna", "bert")).code == "patient.merged_already"
    assert harness.submit("doctor-a", merge("bert", "anna")).code == "patient.merged_already"
    assert harness.submit("doctor-a", merge("bert", "bert")).code == "patient.same"
    assert harness.submit("doctor-a", separate("bert", "bert")).code == "patient.same"


def test_merge_includes_previously_merged_ids(harness: Harness) -> None:
    harness.register("carl")
    assert harness.submit("doctor-a", merge("anna", "bert")).code == OK
    assert harness.submit("doctor-a", merge("bert", "carl")).code == OK
    everybody = {ANNA, BERT, person("carl")}
    for patient in ("anna", "bert", "carl"):
        assert ids(harness, patient)[0] == person("carl")
        assert set(ids(harness, patient)) == everybody
    assert harness.submit("doctor-a", separate("anna", "bert")).code == "patient.merged_already"
    assert harness.submit("doctor-a", separate("anna", "carl")).code == OK
    assert ids(harness, "anna") == (ANNA,)
    assert ids(harness, "bert") == (person("carl"), BERT)


def test_separated_patients_cannot_be_merged_indirectly(harness: Harness) -> None:
    harness.register("carl")
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert harness.submit("doctor-a", separate("anna", "bert")).code == "patient.separated_already"
    assert harness.submit("doctor-a", merge("carl", "bert")).code == OK
    assert harness.submit("doctor-a", merge("carl", "anna")).code == "patient.merged_already"
    assert harness.submit("doctor-a", separate("carl", "bert")).code == OK
    assert harness.submit("doctor-a", merge("carl", "anna")).code == OK
    assert harness.submit("doctor-a", merge("bert", "carl")).code == "patient.merged_already"
    assert harness.submit("doctor-a", merge("bert", "anna")).code == "patient.separated_already"


def test_direct_merge_corrects_a_separation(harness: Harness) -> None:
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert harness.submit("doctor-a", merge("anna", "bert")).code == OK
    assert ids(harness, "anna") == (BERT, ANNA)


@pytest.mark.parametrize("made", [merge, separate])
def test_actor_must_be_hospital_staff_and_is_recorded(harness: Harness, made: type) -> None:
    def code(sender: str, actor: str) -> str:
        return str(harness.submit(sender, made("anna", "bert", actor)).code)

    assert code("doctor-b", "doctor-b") == "patient.other_hospital"
    assert code("auditor-a", "auditor-a") == "sender.wrong_kind"
    assert code("doctor-a", "nurse-a") == "patient.not_registrar"
    assert code("gateway-a", "doctor-b") == "patient.not_registrar"
    assert code("gateway-a", "nobody") == "patient.not_registrar"
    assert code("anna", "anna") == "sender.wrong_kind"
    assert code("gateway-a", "doctor-a") == OK


def test_rejects_merging_another_hospitals_patient(harness: Harness) -> None:
    harness.register("carl", "doctor-b")
    assert harness.submit("doctor-a", merge("anna", "carl")).code == "patient.other_hospital"
    assert harness.submit("doctor-a", merge("anna", "nobody")).code == "patient.unknown"


def test_links_are_limited(harness: Harness) -> None:
    for number in range(LINKS_MAX + 1):
        harness.register(f"patient {number}")
        outcome = harness.submit("doctor-a", merge(f"patient {number}", "anna"))
        expected = OK if number < LINKS_MAX else "patient.too_many_links"
        assert outcome.code == expected


def may_read(harness: Harness, patient: str) -> str:
    """Returns the decision for hospital B's doctor on the general category of `patient`."""
    target = Target(person(patient), GENERAL, organization_owner("hospital-a"), None, None)
    actor = Actor(person("doctor-b"), "hospital-b")
    state = DecodedState(harness.state)
    return decide(state, actor, target, "TREAT", harness.timestamp_ms).why


def test_after_a_merge_permissions_keep_their_scope_and_denials_spread(
    harness: Harness,
) -> None:
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))).code == OK
    assert harness.submit("doctor-a", merge("anna", "bert")).code == OK
    assert may_read(harness, "anna") == "consent.permits"
    assert may_read(harness, "bert") == "nothing_permits"
    assert harness.submit("nurse-a", rotation(1)).code == OK
    denial = grant(consent_of("bert", "doctor-b"), "deny")
    assert harness.submit("bert", denial).code == OK
    assert (
        harness.submit("nurse-a", put(record_of("anna", "new"))).code
        == "category.epoch_not_current"
    )
    assert may_read(harness, "anna") == "consent.denies"
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert may_read(harness, "anna") == "consent.permits"


def test_separation_ends_the_epochs_of_both(harness: Harness) -> None:
    assert harness.submit("doctor-a", merge("anna", "bert")).code == OK
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    for patient in ("anna", "bert"):
        record = record_of(patient, "later")
        assert harness.submit("nurse-a", put(record)).code == "category.epoch_not_current"
        assert harness.submit("nurse-a", rotation(1, person(patient))).code == OK


def moving(harness: Harness) -> RecordMove:
    """Sets up a two-version record of Anna's that was also written for Bert."""
    old, new = record_of("anna", "x-ray"), record_of("bert", "x-ray")
    for record, name in ((old, "old"), (new, "new")):
        assert harness.submit("nurse-a", put(record, name)).code == OK
        again = RecordAmend(record, 2, GENERAL, 0, digest(f"{name} 2"), digest("commitment"))
        assert harness.submit("nurse-a", again).code == OK
    return RecordMove(old, 2, new)


def test_move_copies_all_versions_and_erases_the_original(harness: Harness) -> None:
    move = moving(harness)
    assert harness.submit("nurse-a", move).code == "record.not_separated"
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert harness.submit("nurse-b", move).code == "record.not_author"
    assert harness.submit("auditor-a", move).code == "sender.wrong_kind"
    assert (
        harness.submit("nurse-a", RecordMove(move.record, 1, move.to)).code == "record.not_copied"
    )
    assert harness.submit("nurse-a", move).code == OK
    state = DecodedState(harness.state)
    assert is_record_erased(state, move.record)
    assert not is_record_erased(state, move.to)
    assert harness.submit("nurse-a", move).code == "scope.erased"
    assert harness.submit("nurse-a", RecordRetract(move.record, 3)).code == "scope.erased"
    back = RecordMove(move.to, 2, move.record)
    assert harness.submit("nurse-a", back).code == "scope.erased"


def test_one_copy_replaces_one_record(harness: Harness) -> None:
    move = moving(harness)
    other = record_of("anna", "another")
    assert harness.submit("nurse-a", put(other, "another")).code == OK
    again = RecordAmend(other, 2, GENERAL, 0, digest("another 2"), digest("commitment"))
    assert harness.submit("nurse-a", again).code == OK
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert harness.submit("nurse-a", move).code == OK
    assert harness.submit("nurse-a", RecordMove(other, 2, move.to)).code == "record.not_copied"


def test_legal_hold_blocks_a_move(harness: Harness) -> None:
    move = moving(harness)
    assert harness.submit("admin-a", hold()).code == OK
    assert harness.submit("doctor-a", separate("anna", "bert")).code == OK
    assert harness.submit("nurse-a", move).code == "erasure.on_hold"
