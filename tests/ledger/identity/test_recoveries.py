"""First keys and recoveries (invariant 17 of docs/internals/ledger.md), and the effects of a new
key."""

import pytest
from msgspec.structs import replace

from chain.genesis import Parameters
from ledger import queries
from ledger.access import patient_queries
from ledger.access.decision import Actor, Target, decide
from ledger.ids import organization_owner
from ledger.schema.care import ErasureApprove
from ledger.schema.identity import KeyRotate
from ledger.schema.identity_change import IdentityApprove, IdentityCancel, IdentityComplete
from ledger.schema.recovery import HELD_PATIENTS_MAX, KeyReseal
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    HOSPITAL_B,
    access,
    appointment,
    consent_of,
    erasure,
    grant,
    key_grant,
    logged,
)
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    first_keys,
    key,
    merger,
    new_change,
    opening,
    person,
    put,
    record_of,
    recovery,
    registration,
)
from tests.support.encryption import hybrid_key

NEXT = hybrid_key(b"n" * 32)
FIRST, LOST = first_keys("anna"), recovery("anna", "phone")
COMPLETE, SIGNS = IdentityComplete(LOST.change), [("anna", key("anna"))]
WITHDRAW = IdentityCancel(FIRST.change)
OF_A, OF_B = record_of("anna", "a"), record_of("anna", "b")


@pytest.fixture
def waiting(harness: Harness) -> Harness:
    harness.register("anna")
    assert harness.give_keys("doctor-a", LOST, "phone").ok
    return harness


@pytest.fixture
def provisional(harness: Harness) -> Harness:
    """Anna has records at both hospitals, and has just got her first keys from hospital A."""
    assert harness.submit("gateway-a", registration("anna"), put(OF_A, "a")).ok
    assert harness.submit("gateway-b", opening(ANNA), put(OF_B, "b")).ok
    assert harness.give_keys("doctor-a", FIRST, "anna").ok
    return harness


def keys(harness: Harness) -> tuple[bytes, ...]:
    return queries.sender_keys(harness.state, ANNA, harness.next_block.timestamp_ms)


def epoch_ended(harness: Harness, patient: str = "anna") -> bool:
    code = harness.submit("gateway-a", put(record_of(patient, str(harness.height)))).code
    assert code in {"ok", "category.epoch_not_current"}
    return code != "ok"


def readable(harness: Harness, reader: str, member: str | None = None) -> list[bytes]:
    """Returns the authors whose records about Anna `reader` may read."""
    state, actor = decoded(harness.state), Actor(person(reader), member)
    targets = (Target(ANNA, GENERAL, each, None, None) for each in (HOSPITAL_A, HOSPITAL_B))
    return [
        it.author
        for it in targets
        if decide(state, actor, it, "TREAT", harness.timestamp_ms).permit
    ]


def share(harness: Harness) -> None:
    """Anna appoints Carol and permits the wholesaler."""
    assert harness.submit(
        "anna", appointment("carol", new=True), approvals=[("carol", key("carol"))]
    ).ok
    assert harness.submit("anna", grant(ANNA + organization_owner("wholesaler") + bytes(16))).ok


READERS = (("anna", None), ("carol", None), ("gateway-w", "wholesaler"))


def test_first_keys_need_an_officer_and_are_given_once(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("anna")).ok
    assert harness.give_keys("doctor-a", LOST, "phone").code == "patient.has_no_keys"
    rival = replace(FIRST, change=new_change("anna", "rival"))
    assert harness.submit("doctor-a", FIRST, rival, approvals=SIGNS).ok
    assert (keys(harness), epoch_ended(harness)) == ((), False)
    officer = person("auditor-a")
    assert harness.submit("auditor-a", IdentityApprove(FIRST.change, officer)).ok
    assert (keys(harness), epoch_ended(harness)) == ((key("anna").public,), True)
    late = harness.submit("auditor-a", IdentityApprove(rival.change, officer))
    assert late.code == "patient.has_keys"


@pytest.mark.guarantee("P55")
def test_first_keys_cover_only_the_hospitals_records_until_the_wait_ends(
    provisional: Harness,
) -> None:
    harness, complete = provisional, IdentityComplete(FIRST.change)
    share(harness)
    assert harness.submit("anna", KeyRotate(ANNA, None, NEXT, 0)).ok
    reseal = KeyReseal(ANNA, harness.timestamp_ms, GENERAL, 0, digest("resealed"))
    assert [readable(harness, *each) for each in READERS] == [[HOSPITAL_A]] * 3
    read = access("read", OF_B, actor="anna", basis="patient")
    for action in (read, erasure(), erasure(category=GENERAL), erasure(record=OF_B)):
        assert harness.submit("anna", action).code == "identity.provisional"
    assert harness.submit("anna", erasure("one", record=OF_A)).ok
    assert harness.submit("gateway-b", reseal).code == "identity.provisional"
    assert harness.submit("gateway-a", reseal).ok
    assert harness.submit("anna", complete).code == "identity.not_hospital"
    assert harness.submit("gateway-a", complete, approvals=SIGNS).code == "identity.not_due"
    assert harness.submit("anna", grant(consent_of("anna", "doctor-a"), "deny")).ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("gateway-a", complete).ok
    assert harness.submit("gateway-b", replace(reseal, changed_ms=harness.timestamp_ms)).ok
    assert [readable(harness, *each) for each in READERS] == [[HOSPITAL_A, HOSPITAL_B]] * 3
    assert harness.submit("anna", erasure()).ok


def test_recovery_does_not_shorten_the_wait_of_first_keys(provisional: Harness) -> None:
    assert provisional.give_keys("doctor-a", LOST, "phone").ok
    assert provisional.submit("anna", COMPLETE).ok
    assert (keys(provisional), readable(provisional, "anna")) == (
        (key("phone").public,),
        [HOSPITAL_A],
    )


@pytest.mark.guarantee("G16")
@pytest.mark.parametrize(("first", "second"), [("auditor-a", "doctor-a"), ("admin-a", "auditor-a")])
def test_taking_back_provisional_keys_needs_an_officer_and_a_second_person(
    provisional: Harness, first: str, second: str
) -> None:
    share(provisional)
    provisional.pass_time(provisional.parameters.recovery_wait_ms)
    assert provisional.submit(first, WITHDRAW).ok
    assert keys(provisional) == (key("anna").public,)
    assert provisional.submit(first, WITHDRAW).code == "identity.needs_second_person"
    for sender in ("gateway-a", "anna", "doctor-b", "auditor-b"):
        assert provisional.submit(sender, WITHDRAW).code == "identity.not_party"
    assert provisional.submit(second, WITHDRAW).ok
    assert keys(provisional) == ()
    assert not any(readable(provisional, *each) for each in READERS)


def test_request_to_take_back_keys_neither_replaces_the_officer_nor_delays_them(
    provisional: Harness,
) -> None:
    assert provisional.submit("doctor-a", WITHDRAW).ok
    assert provisional.submit("admin-a", WITHDRAW).code == "identity.needs_second_person"
    provisional.pass_time(provisional.parameters.recovery_wait_ms)
    assert provisional.submit("gateway-a", IdentityComplete(FIRST.change)).ok
    assert provisional.submit("auditor-a", WITHDRAW).code == "identity.not_pending"
    assert readable(provisional, "anna") == [HOSPITAL_A, HOSPITAL_B]


def test_blocked_persons_request_to_take_back_keys_does_not_count(provisional: Harness) -> None:
    assert provisional.submit("nurse-a", WITHDRAW).ok
    assert provisional.submit("admin-a", KeyRotate(person("nurse-a"), key("x").public, None, 0)).ok
    assert provisional.submit("auditor-a", WITHDRAW).ok
    assert keys(provisional) == (key("anna").public,)
    assert provisional.submit("doctor-a", WITHDRAW).ok
    assert keys(provisional) == ()


def test_grants_by_withdrawn_keys_do_not_return_with_later_keys(provisional: Harness) -> None:
    share(provisional)
    assert all(provisional.submit(each, WITHDRAW).ok for each in ("doctor-a", "auditor-a"))
    genuine = replace(FIRST, change=new_change("anna", "again"), signing_key=key("phone").public)
    assert provisional.give_keys("doctor-a", genuine, "phone").ok
    assert [readable(provisional, *each) for each in READERS] == [[HOSPITAL_A], [], []]


def test_provisional_keys_grant_no_more_than_a_withdrawal_can_revoke(provisional: Harness) -> None:
    named = ANNA + organization_owner("wholesaler")
    codes = [provisional.submit("anna", grant(named + bytes([n]) * 16)).code for n in range(33)]
    assert codes == ["ok"] * 32 + ["identity.too_many_grants"]
    more = appointment("carol", new=True)
    refused = provisional.submit("anna", more, approvals=[("carol", key("carol"))])
    assert refused.code == "identity.too_many_grants"


@pytest.mark.guarantee("P52")
def test_only_a_test_networks_service_gives_demo_keys_and_only_to_a_new_patient() -> None:
    demo, real = (
        Harness(Parameters(second_person_waived=1)),
        Harness(Parameters(recovery_wait_ms=60_000)),
    )
    own = first_keys("anna", "gateway-a")
    refused = real.submit("gateway-a", registration("anna"), own, approvals=SIGNS)
    assert refused.code == "identity.not_proposer"
    assert demo.submit("gateway-a", registration("bert")).ok
    late = demo.submit(
        "gateway-a", first_keys("bert", "gateway-a"), approvals=[("bert", key("bert"))]
    )
    assert late.code == "identity.not_proposer"
    assert demo.submit("gateway-a", registration("anna"), own, approvals=SIGNS).ok
    assert (readable(demo, "anna"), epoch_ended(demo)) == ([HOSPITAL_A, HOSPITAL_B], False)


def test_rejects_merging_a_patient_with_keys_into_one_without(harness: Harness) -> None:
    harness.register("bert")
    assert harness.submit("gateway-a", registration("anna")).ok
    assert harness.approved("doctor-a", merger("bert", "anna")).code == "patient.merge_loses_keys"
    assert harness.approved("doctor-a", merger("anna", "bert"), "bert").ok
    assert readable(harness, "bert") == [HOSPITAL_A]


def test_recovery_replaces_the_keys_and_ends_all_epochs(waiting: Harness) -> None:
    assert (keys(waiting), epoch_ended(waiting)) == ((key("anna").public,), False)
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    assert waiting.submit("gateway-a", COMPLETE).ok
    assert (keys(waiting), epoch_ended(waiting)) == ((key("phone").public,), True)


def test_stolen_key_cannot_undo_a_recovery_in_the_same_block(waiting: Harness) -> None:
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    back = KeyRotate(ANNA, key("thief").public, None, 0)
    stolen = waiting.prepared("anna", back, approvals=[("anna", key("thief"))])
    done = waiting.commit(waiting.prepared("gateway-a", COMPLETE), stolen)
    assert [each.code for each in done.results] == ["ok", "key.just_replaced"]


def test_epoch_is_resealed_once_per_key_and_all_seals_are_erased(harness: Harness) -> None:
    harness.register("anna")
    reseal = KeyReseal(ANNA, 0, GENERAL, 0, digest("none"))
    assert harness.submit("gateway-a", reseal).code == "key.not_present"
    for sealed in ("first", "second"):
        assert harness.submit("anna", KeyRotate(ANNA, None, NEXT, 0)).ok
        late, reseal = (
            reseal,
            replace(reseal, changed_ms=harness.timestamp_ms, sealed=digest(sealed)),
        )
        assert harness.submit("gateway-a", late).code == "key.not_present"
        assert harness.submit("gateway-b", reseal).code == "key.unknown_epoch"
        assert harness.submit("sensor-a", reseal).code == "sender.wrong_kind"
        assert harness.submit("gateway-a", reseal).ok
        assert harness.submit("gateway-a", reseal).code == "key.granted_already"
    assert harness.submit("anna", erasure()).ok
    assert harness.submit("admin-a", ErasureApprove(erasure().erasure)).ok
    assert all(patient_queries.is_erased(harness.state, digest(it)) for it in ("first", "second"))


def test_proxys_new_key_ends_the_epochs_of_all_their_patients(harness: Harness) -> None:
    patients = [f"patient {number}" for number in range(HELD_PATIENTS_MAX + 1)]
    for patient in patients:
        harness.register(patient)
        appointed = appointment("carol", new=patient == patients[0])
        assert harness.submit(patient, appointed, approvals=[("carol", key("carol"))]).ok
        read = access("read", actor="carol", patient=patient, basis="proxy")
        assert harness.submit("carol", read).ok
        granted = key_grant(logged(harness, read))
        assert harness.submit("gateway-a", granted).ok
    assert harness.submit("gateway-a", granted).code == "key.granted_already"
    assert not epoch_ended(harness, patients[1])
    assert harness.submit("carol", KeyRotate(person("carol"), None, NEXT, 0)).ok
    assert all(epoch_ended(harness, each) for each in patients)
    assert harness.submit("gateway-a", granted).ok
