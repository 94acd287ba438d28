"""Merging duplicate patients and separating mixed-up ones (invariant 17 of
docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from ledger import queries
from ledger.access.consents import COPIED_CONSENTS_MAX
from ledger.access.decision import Actor, Target, decide
from ledger.identity.links import person_of
from ledger.ids import organization_owner, restricted_category
from ledger.records.scopes import is_record_erased
from ledger.schema.fields import Period
from ledger.schema.identity_change import (
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
)
from ledger.schema.person import LINKS_MAX, RecordMove
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.state import DecodedState
from tests.ledger.consent_harness import (
    HOSPITAL_B,
    IMAGING,
    access,
    consent_of,
    decision,
    grant,
    hold,
    logged,
    rotation,
)
from tests.ledger.harness import (
    BLOCK_MS,
    GENERAL,
    Harness,
    digest,
    first_keys,
    merger,
    opening,
    person,
    put,
    record_of,
    registration,
    separation,
)

OK = "ok"
ANNA, BERT = person("anna"), person("bert")


@pytest.fixture
def harness() -> Harness:
    made = Harness()
    for patient in ("anna", "bert"):
        made.register(patient)
    return made


def merge(harness: Harness, patient: str, into: str) -> str:
    """Merges two patients with everyone's agreement, and returns the result code."""
    proposal = merger(patient, into, name=str(harness.height))
    return harness.approved("doctor-a", proposal, *_patients(harness)).code


def separate(harness: Harness, patient: str, other: str) -> str:
    proposal = separation(patient, other, name=str(harness.height))
    return harness.approved("doctor-a", proposal, *_patients(harness)).code


def _patients(harness: Harness) -> list[str]:
    return [
        it for it in ("anna", "bert", "carl") if queries.sender_keys(harness.state, person(it), 0)
    ]


def ids(harness: Harness, patient: str) -> tuple[bytes, ...]:
    return person_of(DecodedState(harness.state), person(patient)).ids


def test_merge_sets_the_surviving_id(harness: Harness) -> None:
    assert ids(harness, "anna") == (ANNA,)
    assert merge(harness, "anna", "bert") == OK
    assert ids(harness, "anna") == ids(harness, "bert") == (BERT, ANNA)
    (link,) = person_of(DecodedState(harness.state), ANNA).links(ANNA, "replaced-by")
    assert (link.kind, link.organization) == ("replaced-by", "hospital-a")
    assert merge(harness, "anna", "bert") == "patient.merged_already"
    assert merge(harness, "bert", "anna") == "patient.merged_already"
    assert merge(harness, "bert", "bert") == "patient.same"
    assert separate(harness, "bert", "bert") == "patient.same"


def test_merge_includes_previously_merged_ids(harness: Harness) -> None:
    harness.register("carl")
    assert merge(harness, "anna", "bert") == OK
    assert merge(harness, "bert", "carl") == OK
    everybody = {ANNA, BERT, person("carl")}
    for patient in ("anna", "bert", "carl"):
        assert ids(harness, patient)[0] == person("carl")
        assert set(ids(harness, patient)) == everybody
    assert separate(harness, "anna", "bert") == "patient.merged_already"
    assert separate(harness, "anna", "carl") == OK
    assert ids(harness, "anna") == (ANNA,)
    assert ids(harness, "bert") == (person("carl"), BERT)


def test_separated_patients_cannot_be_merged_indirectly(harness: Harness) -> None:
    harness.register("carl")
    assert separate(harness, "anna", "bert") == OK
    assert separate(harness, "anna", "bert") == "patient.separated_already"
    assert merge(harness, "carl", "bert") == OK
    assert merge(harness, "carl", "anna") == "patient.merged_already"
    assert separate(harness, "carl", "bert") == OK
    assert merge(harness, "carl", "anna") == OK
    assert merge(harness, "bert", "carl") == "patient.merged_already"
    assert merge(harness, "bert", "anna") == "patient.separated_already"


def test_direct_merge_corrects_a_separation(harness: Harness) -> None:
    assert separate(harness, "anna", "bert") == OK
    assert merge(harness, "anna", "bert") == OK
    assert ids(harness, "anna") == (BERT, ANNA)


def test_rejects_merging_another_hospitals_patient(harness: Harness) -> None:
    harness.register("carl", "gateway-b")
    assert merge(harness, "anna", "carl") == "identity.not_hospital"
    assert merge(harness, "anna", "nobody") == "patient.unknown"


def test_links_are_limited(harness: Harness) -> None:
    for number in range(LINKS_MAX + 1):
        assert harness.submit("gateway-a", registration(f"patient {number}")).ok
        outcome = harness.approved("doctor-a", merger(f"patient {number}", "anna"), "anna")
        expected = OK if number < LINKS_MAX else "patient.too_many_links"
        assert outcome.code == expected


def may_read(harness: Harness, patient: str) -> str:
    """Returns the decision for hospital B's doctor on the general category of `patient`."""
    target = Target(person(patient), GENERAL, organization_owner("hospital-a"), None, None)
    actor = Actor(person("doctor-b"), "hospital-b")
    state = DecodedState(harness.state)
    return decide(state, actor, target, "TREAT", harness.timestamp_ms).why


def test_after_a_merge_permissions_and_denials_cover_both_ids(
    harness: Harness,
) -> None:
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))).code == OK
    assert merge(harness, "anna", "bert") == OK
    assert may_read(harness, "anna") == "consent.permits"
    assert may_read(harness, "bert") == "consent.permits"
    assert harness.submit("gateway-a", rotation(1)).code == OK
    denial = grant(consent_of("bert", "doctor-b"), "deny")
    assert harness.submit("bert", denial).code == OK
    assert (
        harness.submit("gateway-a", put(record_of("anna", "new"))).code
        == "category.epoch_not_current"
    )
    assert may_read(harness, "anna") == "consent.denies"
    assert separate(harness, "anna", "bert") == OK
    assert may_read(harness, "anna") == "consent.permits"


def test_separation_ends_the_epochs_of_both(harness: Harness) -> None:
    assert merge(harness, "anna", "bert") == OK
    assert separate(harness, "anna", "bert") == OK
    for patient in ("anna", "bert"):
        record = record_of(patient, "later")
        assert harness.submit("gateway-a", put(record)).code == "category.epoch_not_current"
        assert harness.submit("gateway-a", rotation(1, person(patient))).code == OK


def test_admission_feed_merges_only_ids_without_keys_and_an_officer_confirms_each(
    harness: Harness,
) -> None:
    def activate() -> str:
        harness.pass_time(harness.parameters.recovery_wait_ms - 2 * BLOCK_MS)
        return harness.give_keys("doctor-a", first_keys("eve"), "eve").code

    assert harness.submit("gateway-a", *map(registration, ("carl", "dora", "eve"))).ok
    merges = (merger("carl", "dora", None), merger("dora", "eve", None))
    assert harness.submit("doctor-a", merges[0]).code == "identity.not_proposer"
    assert harness.submit("gateway-a", *merges).ok
    assert len(ids(harness, "eve")) == 3
    assert (
        harness.give_keys("doctor-a", first_keys("carl"), "carl").code == "patient.merged_already"
    )
    for each in reversed(merges):
        assert activate() == activate() == "identity.unconfirmed"
        assert harness.submit("auditor-a", IdentityApprove(each.change, person("auditor-a"))).ok
    assert (activate(), activate()) == ("identity.unconfirmed", OK)
    read = access("read", actor="eve", patient="carl", basis="patient")
    assert not harness.submit("eve", read).ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("gateway-a", IdentityComplete(first_keys("eve").change)).ok
    assert harness.submit("eve", read).ok


def test_admission_feed_only_proposes_to_merge_an_id_with_keys(harness: Harness) -> None:
    proposal = merger("carl", "anna", None)
    assert harness.submit("gateway-a", registration("carl"), proposal).ok
    assert harness.submit("gateway-a", IdentityComplete(proposal.change)).code == "identity.not_due"
    assert harness.submit("auditor-a", IdentityApprove(proposal.change, person("auditor-a"))).ok
    assert len(ids(harness, "anna")) == 1
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("gateway-a", IdentityComplete(proposal.change)).ok
    assert len(ids(harness, "anna")) == 2


def test_admission_feed_cannot_merge_separated_patients(harness: Harness) -> None:
    assert separate(harness, "anna", "bert") == OK
    assert harness.submit("gateway-a", merger("anna", "bert", None)).code == "identity.needs_person"


@pytest.mark.guarantee("P55")
def test_merge_is_no_shortcut_to_other_authors_records(harness: Harness) -> None:
    carl = person("carl")
    assert harness.submit("gateway-a", registration("carl")).ok
    assert harness.submit("gateway-b", opening(carl)).ok
    assert harness.approved("doctor-a", merger("carl", "anna"), "anna").ok
    claim = access("read", actor="anna", patient="carl", author=HOSPITAL_B, basis="patient")
    assert harness.submit("anna", claim).code == "access.basis_not_active"
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("anna", claim).ok


def test_id_merged_late_in_the_wait_of_first_keys_has_its_own_wait(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("carl"), registration("dora")).ok
    assert harness.submit("gateway-b", opening(person("carl"))).ok
    keys = first_keys("dora")
    assert harness.give_keys("doctor-a", keys, "dora").ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.approved("doctor-a", merger("carl", "dora"), "dora").ok
    assert harness.submit("gateway-a", IdentityComplete(keys.change)).ok
    claim = access("read", actor="dora", patient="carl", author=HOSPITAL_B, basis="patient")
    assert harness.submit("dora", claim).code == "access.basis_not_active"
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("dora", claim).ok


def test_merge_gives_no_keys_to_an_unconfirmed_merge(harness: Harness) -> None:
    feed = (registration("carl"), registration("dora"), merger("carl", "dora", None))
    assert harness.submit("gateway-a", *feed).ok
    assert (
        harness.approved("doctor-a", merger("dora", "anna"), "anna").code == "identity.unconfirmed"
    )


OLD, NEW, OTHER = record_of("anna", "x-ray"), record_of("bert", "x-ray"), record_of("anna", "other")
SEPARATION = separation("anna", "bert", OLD)


def moving(harness: Harness) -> RecordMove:
    """Sets up two-version records of Anna's, a copy for Bert, and a logged read of the first."""
    for record in (OLD, NEW, OTHER):
        again = RecordAmend(
            record, 2, GENERAL, 0, digest(f"{record.hex()} 2"), digest("commitment")
        )
        assert harness.submit("gateway-a", put(record, record.hex()), again).code == OK
    return RecordMove(SEPARATION.change, read(harness, OLD), OLD, 2, NEW)


def read(harness: Harness, record: bytes, actor: str = "doctor-a") -> bytes:
    claim = access("move", record, actor=actor, basis="author")
    assert harness.submit(actor, claim).code == OK
    return logged(harness, claim)


@pytest.mark.guarantee("P51")
def test_move_copies_all_versions_and_erases_the_original(harness: Harness) -> None:
    move = moving(harness)
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    assert harness.bars(move, "doctor-a", "admin-a", "auditor-a")
    assert harness.submit("gateway-b", move).code == "record.not_author"
    assert harness.submit("gateway-a", replace(move, version=1)).code == "record.not_copied"
    assert harness.submit("gateway-a", move).code == OK
    state = DecodedState(harness.state)
    assert is_record_erased(state, move.record)
    assert not is_record_erased(state, move.to)
    assert harness.submit("gateway-a", move).code == "scope.erased"
    assert harness.submit("gateway-a", RecordRetract(move.record, 3)).code == "scope.erased"


def test_a_moved_record_is_not_new_data(harness):
    assert harness.submit("gateway-a", put(OLD, "old")).code == OK
    period = Period(harness.timestamp_ms + 1, 2**42)
    later = record_of("bert", "later")
    assert harness.submit("gateway-a", put(NEW, "new"), put(later, "later")).code == OK
    move = RecordMove(SEPARATION.change, read(harness, OLD), OLD, 1, NEW)
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    assert harness.submit("gateway-a", move).code == OK
    assert harness.submit("bert", grant(consent_of("bert", "hospital-b"), data_period=period)).ok
    assert decision(harness, "doctor-b", later).permit
    assert not decision(harness, "doctor-b", NEW).permit


@pytest.mark.guarantee("P56")
def test_move_needs_a_completed_separation_that_lists_the_record(harness: Harness) -> None:
    move, for_carl = moving(harness), record_of("carl", "x-ray")
    harness.register("carl")
    assert harness.submit("gateway-a", put(for_carl)).ok
    assert separate(harness, "anna", "bert") == separate(harness, "anna", "carl") == OK
    assert harness.submit("gateway-a", move).code == "record.not_separated"
    assert harness.approved("doctor-a", SEPARATION).code == OK
    assert harness.submit("gateway-a", move).code == "record.not_separated"
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("gateway-a", IdentityComplete(SEPARATION.change)).ok
    for wrong in (
        replace(move, record=OTHER, access=read(harness, OTHER)),
        replace(move, to=for_carl),
    ):
        assert harness.submit("gateway-a", wrong).code == "record.not_separated"


@pytest.mark.guarantee("P56")
def test_move_is_a_logged_read_by_the_proposer(harness: Harness) -> None:
    move = moving(harness)
    by_admin = separation("anna", "bert", OLD, actor="admin-a")
    assert harness.submit("admin-a", by_admin).code == "record.not_readable"
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    for cited in (bytes(40), read(harness, OTHER), read(harness, OLD, "nurse-a")):
        unlogged = harness.submit("gateway-a", replace(move, access=cited))
        assert unlogged.code == "record.move_not_logged"
    assert harness.submit("anna", grant(consent_of("anna", "doctor-a"), "deny")).code == OK
    assert harness.submit("gateway-a", move).code == "record.not_readable"


@pytest.mark.guarantee("P56")
def test_denials_follow_moved_records_and_permissions_do_not(harness: Harness) -> None:
    move = moving(harness)
    denial = grant(consent_of("anna", "nurse-a"), "deny", categories=[IMAGING])
    assert harness.submit("anna", denial, grant(consent_of("anna", "hospital-b"))).code == OK
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    assert harness.submit("gateway-a", move).code == OK
    claim = access("read", NEW, actor="nurse-a", patient="bert", basis="author")
    assert harness.submit("nurse-a", claim).code == "access.basis_not_active"
    assert may_read(harness, "bert") == "nothing_permits"


def test_separation_is_withdrawn_if_its_denials_cannot_be_copied(harness: Harness) -> None:
    moving(harness)
    for number in range(COPIED_CONSENTS_MAX + 1):
        grantee = ("doctor-b", "nurse-b")[number % 2]
        assert harness.submit("anna", grant(consent_of("anna", grantee, str(number)), "deny")).ok
    assert harness.approved("doctor-a", SEPARATION).code == OK
    harness.pass_time(harness.parameters.recovery_wait_ms)
    refused = harness.submit("gateway-a", IdentityComplete(SEPARATION.change))
    assert refused.code == "identity.too_many_consents"
    assert harness.submit("gateway-a", IdentityCancel(SEPARATION.change)).ok


def test_partial_copy_erases_nothing(harness: Harness) -> None:
    move = moving(harness)
    assert harness.approved("doctor-a", separation("anna", "bert", OLD, OTHER), "anna", "bert").ok
    erasing = replace(move, access=None)
    assert harness.submit("gateway-a", erasing).code == "record.not_copied"
    # A record from an earlier block cannot become an unfinished copy.
    assert harness.submit("gateway-a", RecordRetract(OLD, 3), move).code == "record.not_copied"
    copy = record_of("bert", "copy")
    move, erasing = replace(move, to=copy), replace(erasing, to=copy)
    written = (
        rotation(1, copy[:16]),
        replace(put(copy, "copy"), epoch=1),
        RecordAmend(copy, 2, GENERAL, 1, digest("copy 2"), digest("commitment")),
    )
    assert harness.submit("gateway-a", RecordRetract(OLD, 3), *written, move).code == OK
    assert not is_record_erased(DecodedState(harness.state), OLD)
    another = replace(move, record=OTHER, access=read(harness, OTHER))
    for wrong in (another, replace(move, version=3), replace(erasing, version=3)):
        assert harness.submit("gateway-a", wrong).code == "record.not_copied"
    assert harness.submit("gateway-a", RecordRetract(copy, 3), replace(move, version=3)).code == OK
    assert is_record_erased(DecodedState(harness.state), OLD)
    assert harness.submit("gateway-a", replace(erasing, version=3)).code == "record.not_copied"


def test_one_copy_replaces_one_record(harness: Harness) -> None:
    move = moving(harness)
    assert harness.approved("doctor-a", separation("anna", "bert", OLD, OTHER), "anna", "bert").ok
    assert harness.submit("gateway-a", move).code == OK
    again = replace(move, record=OTHER, access=read(harness, OTHER))
    assert harness.submit("gateway-a", again).code == "record.not_copied"


def test_move_does_not_lift_a_restriction(harness: Harness) -> None:
    restricted = restricted_category(ANNA)
    written = (opening(ANNA, restricted), put(OLD, "old", restricted), put(NEW, "new"))
    assert harness.submit("gateway-a", *written).code == OK
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    move = RecordMove(SEPARATION.change, read(harness, OLD), OLD, 1, NEW)
    assert harness.submit("gateway-a", move).code == "record.restricted"


def test_legal_hold_blocks_a_move(harness: Harness) -> None:
    move = moving(harness)
    assert harness.submit("admin-a", hold()).code == OK
    assert harness.approved("doctor-a", SEPARATION, "anna", "bert").code == OK
    assert harness.submit("gateway-a", move).code == "erasure.on_hold"
