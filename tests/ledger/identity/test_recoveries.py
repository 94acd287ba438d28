"""A patient's first keys, recoveries, and the effects of a new encryption key."""

import pytest
from msgspec.structs import replace

from chain.keys import EncryptionKey
from ledger import queries
from ledger.access import patient_queries
from ledger.identity import recoveries
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import ProxyRevoke
from ledger.schema.identity import KeyRotate
from ledger.schema.person import PatientMerge
from ledger.schema.recovery import (
    HELD_PATIENTS_MAX,
    KeyReseal,
    PatientActivate,
    RecoveryCancel,
    RecoveryComplete,
    RecoveryOpen,
    RecoveryOverrule,
)
from tests.ledger.consent_harness import ANNA, access, appointment, erasure, logged, release
from tests.ledger.harness import (
    BLOCK_MS,
    GENERAL,
    Harness,
    digest,
    key,
    person,
    put,
    record_of,
    registration,
)

NEW, NEXT = key("new phone"), EncryptionKey(1, b"n" * 32)
SIGNS = [("anna", NEW)]
ACTIVATE, OPEN = PatientActivate(ANNA, NEW.public, NEXT), RecoveryOpen(ANNA, NEW.public, NEXT)
CANCEL, COMPLETE = RecoveryCancel(ANNA), RecoveryComplete(ANNA, NEW.public)
OVERRULE = RecoveryOverrule(ANNA, NEW.public)
KEYLESS = replace(registration("anna"), signing_key=None, encryption_key=None)


@pytest.fixture
def waiting(harness: Harness) -> Harness:
    harness.register("anna")
    assert harness.submit("doctor-a", OPEN, approvals=SIGNS).ok
    return harness


def keys(harness: Harness) -> tuple[bytes, ...]:
    return queries.sender_keys(harness.state, ANNA, harness.next_block.timestamp_ms)


def due(harness: Harness) -> int:
    return len(recoveries.due(harness.state, "hospital-a", harness.next_block.timestamp_ms, 10))


def epoch_ended(harness: Harness, patient: str = "anna") -> bool:
    code = harness.submit("doctor-a", put(record_of(patient, str(harness.height)))).code
    assert code in {"ok", "category.epoch_not_current"}
    return code != "ok"


def test_keyless_patient_has_records_and_is_activated_once(harness: Harness) -> None:
    half = replace(KEYLESS, encryption_key=NEXT)
    assert harness.submit("doctor-a", half).code == "patient.incomplete_keys"
    assert harness.submit("doctor-a", KEYLESS).ok
    assert (keys(harness), epoch_ended(harness)) == ((), False)
    assert harness.submit("doctor-a", OPEN, approvals=SIGNS).code == "patient.has_no_keys"
    assert harness.submit("doctor-a", ACTIVATE).code == "approval.missing"
    assert harness.submit("doctor-a", ACTIVATE, approvals=SIGNS).ok
    assert (keys(harness), epoch_ended(harness)) == ((NEW.public,), True)
    assert harness.submit("doctor-a", ACTIVATE, approvals=SIGNS).code == "patient.has_keys"


def test_rejects_merging_a_patient_with_keys_into_one_without(harness: Harness) -> None:
    harness.register("bert")
    bert, carl, doctor = person("bert"), person("carl"), person("doctor-a")
    assert harness.submit("doctor-a", KEYLESS, replace(KEYLESS, patient=carl)).ok
    refused = harness.submit("doctor-a", PatientMerge(bert, ANNA, doctor))
    assert refused.code == "patient.merge_loses_keys"
    assert harness.submit("doctor-a", PatientMerge(carl, ANNA, doctor)).ok
    assert harness.submit("doctor-a", PatientMerge(ANNA, bert, doctor)).ok


@pytest.mark.parametrize("sender", ["doctor-b", "admin-r"])
def test_only_the_patients_hospital_sets_keys(waiting: Harness, sender: str) -> None:
    waiting.register("bert")
    assert all(
        waiting.bars(each, "auditor-a", "sensor-a") for each in (ACTIVATE, OPEN, COMPLETE, CANCEL)
    )
    assert all(waiting.bars(each, "bert") for each in (ACTIVATE, OPEN))
    assert waiting.submit("bert", COMPLETE).code == "recovery.not_hospital"
    assert waiting.submit("bert", CANCEL).code == "recovery.not_party"
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    for action in (ACTIVATE, OPEN, COMPLETE):
        assert waiting.submit(sender, action, approvals=SIGNS).code == "recovery.not_hospital"
    assert waiting.submit(sender, CANCEL).code == "recovery.not_party"


def test_new_keys_take_effect_only_after_the_waiting_period(waiting: Harness) -> None:
    waiting.pass_time(waiting.parameters.recovery_wait_ms - 2 * BLOCK_MS)
    assert due(waiting) == 0
    assert waiting.submit("gateway-a", COMPLETE).code == "recovery.not_due"
    assert (keys(waiting), due(waiting)) == ((key("anna").public,), 1)
    assert waiting.submit("gateway-a", COMPLETE).ok
    assert (keys(waiting), due(waiting), epoch_ended(waiting)) == ((NEW.public,), 0, True)


def test_different_keys_need_new_proof_and_a_new_waiting_period(waiting: Harness) -> None:
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    other = replace(OPEN, signing_key=key("other").public)
    assert waiting.submit("doctor-a", other, approvals=SIGNS).code == "approval.missing"
    assert waiting.submit("doctor-a", other, approvals=[("anna", key("other"))]).ok
    assert due(waiting) == 0
    assert waiting.submit("anna", COMPLETE).code == "recovery.other_keys"


@pytest.mark.parametrize("sender", ["anna", "nurse-a"])
def test_canceled_recovery_never_completes(waiting: Harness, sender: str) -> None:
    assert waiting.submit(sender, CANCEL).ok
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    assert due(waiting) == 0
    assert waiting.submit("gateway-a", COMPLETE).code == "recovery.not_waiting"


def test_only_an_active_guardian_proxy_can_object(waiting: Harness) -> None:
    signs, guardian = [("carol", key("carol"))], replace(appointment("carol"), guardian=True)
    assert waiting.submit("anna", appointment("carol", new=True), approvals=signs).ok
    assert waiting.submit("carol", CANCEL).code == "recovery.not_party"
    assert waiting.submit("anna", guardian, ProxyRevoke(ANNA, person("carol")), approvals=signs).ok
    assert waiting.submit("carol", CANCEL).code == "recovery.not_party"
    assert waiting.submit("anna", guardian, approvals=signs).ok
    assert waiting.submit("carol", CANCEL).ok


def test_outside_auditor_overrules_a_thiefs_objection(waiting: Harness) -> None:
    assert waiting.submit("auditor-b", OVERRULE).code == "recovery.not_objected"
    assert waiting.submit("anna", CANCEL).ok
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    assert waiting.bars(OVERRULE, "doctor-b")
    assert waiting.submit("auditor-a", OVERRULE).code == "recovery.not_judge"
    assert waiting.submit("auditor-b", OVERRULE).ok
    assert waiting.submit("anna", CANCEL).code == "recovery.overruled"
    assert waiting.submit("gateway-a", COMPLETE).code == "recovery.not_due"
    waiting.pass_time(waiting.parameters.recovery_wait_ms)
    assert waiting.submit("gateway-a", COMPLETE).ok


def test_hospital_withdraws_an_impostors_keys_after_an_objection(waiting: Harness) -> None:
    assert waiting.submit("anna", CANCEL).ok
    assert waiting.submit("anna", CANCEL).code == "recovery.not_waiting"
    assert waiting.submit("nurse-a", CANCEL).ok
    assert waiting.submit("auditor-b", OVERRULE).code == "recovery.not_objected"


def test_objection_is_final_after_thirty_days(waiting: Harness) -> None:
    assert waiting.submit("anna", CANCEL).ok
    waiting.pass_time(30 * 24 * 3_600_000)
    assert waiting.submit("auditor-b", OVERRULE).code == "recovery.objection_final"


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
        assert harness.submit("gateway-a", reseal).code == "key.released_already"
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
        released = release(logged(harness, read))
        assert harness.submit("gateway-a", released).ok
    assert harness.submit("gateway-a", released).code == "key.released_already"
    assert not epoch_ended(harness, patients[1])
    assert harness.submit("carol", KeyRotate(person("carol"), None, NEXT, 0)).ok
    assert all(epoch_ended(harness, each) for each in patients)
    assert harness.submit("gateway-a", released).ok
