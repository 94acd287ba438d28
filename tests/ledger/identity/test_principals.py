"""Enrolling principals, registering patients and rotating keys."""

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.genesis import Parameters
from chain.keys import EncryptionKey, SigningKey
from ledger import queries
from ledger.execute import admissible
from ledger.ids import organization_owner
from ledger.schema.identity import KeyRotate, PrincipalEnroll, StaffKind
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    first_keys,
    key,
    opening,
    person,
    put,
    record_of,
    registration,
)

NEW = key("new key")
OTHER_ENCRYPTION = EncryptionKey(2, b"p" * 1_216)


def enrollment(name: str, kind: StaffKind = "clinician") -> PrincipalEnroll:
    return PrincipalEnroll(person(name), kind, key(name).public, ENCRYPTION)


def rotation(
    name: str, new: SigningKey | None = NEW, overlap_ms: int = 0, encryption: bool = False
) -> KeyRotate:
    return KeyRotate(
        person(name),
        new and new.public,
        OTHER_ENCRYPTION if encryption else None,
        overlap_ms,
    )


def keys_of(harness: Harness, name: str) -> tuple[bytes, ...]:
    """Returns the keys that may sign in the next block."""
    return queries.sender_keys(harness.state, person(name), harness.next_block.timestamp_ms)


def test_enrolled_staff_can_sign(harness: Harness) -> None:
    assert harness.submit("admin-a", enrollment("doctor-new")) == OK
    entry = queries.principal(harness.state, person("doctor-new"))
    assert entry is not None
    assert (entry.organization, entry.kind) == ("hospital-a", "clinician")
    assert keys_of(harness, "doctor-new") == (key("doctor-new").public,)
    assert harness.submit("doctor-new", opening(organization_owner("hospital-a"))) == OK


def test_only_administrators_enroll(harness: Harness) -> None:
    for other in ("doctor-a", "gateway-a", "auditor-a", "guardian-a"):
        assert harness.submit(other, enrollment("friend")) == Result(
            "sender.wrong_kind", "actions[0].type"
        )


@pytest.mark.guarantee("C2")
def test_principal_ids_are_unique(harness: Harness) -> None:
    harness.submit("admin-a", enrollment("doctor-new"))
    for taken in ("doctor-new", "doctor-b", "admin-a"):
        assert harness.submit("admin-a", enrollment(taken)).code == "principal.exists"
    assert harness.register("doctor-b").code == "principal.exists"


def test_organization_owner_ids_are_reserved(harness: Harness) -> None:
    reserved = organization_owner("hospital-b")
    thief = PrincipalEnroll(reserved, "clinician", key("thief").public, ENCRYPTION)
    assert harness.submit("admin-a", thief) == Result(
        "principal.id_reserved", "actions[0].principal"
    )


def test_hospital_registers_a_cosigning_patient(harness: Harness) -> None:
    assert harness.register("anna") == OK
    entry = queries.principal(harness.state, person("anna"))
    assert entry is not None
    assert (entry.organization, entry.kind) == ("hospital-a", "patient")
    hospital = organization_owner("hospital-a")
    ((category, author, opened),) = queries.categories_of(harness.state, person("anna"), limit=9)
    assert (category, author) == (GENERAL, hospital)
    assert (opened.epoch, opened.seals) == (0, digest("seals anna"))
    assert queries.category(harness.state, person("anna"), GENERAL, hospital) == opened


def test_first_keys_require_the_patients_cosignature(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("anna")) == OK
    for approvals in ([], [("anna", key("another key"))], [("ben", key("anna"))]):
        result = harness.submit("doctor-a", first_keys("anna"), approvals=approvals)
        assert result == Result("approval.missing", "actions[0].signing_key")


def test_only_hospital_registrars_register_patients(harness: Harness) -> None:
    assert harness.register("anna", "gateway-a") == OK
    staff = ("doctor-a", "admin-a", "sensor-a", "auditor-a")
    assert harness.bars(registration("ben"), *staff, "guardian-a", "anna")
    assert harness.submit("gateway-w", registration("ben")) == Result(
        "patient.not_registrar", "actions[0].patient"
    )


def test_category_opens_once_per_author(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", opening(person("anna"))) == Result(
        "category.already_open", "actions[0].category"
    )
    assert harness.submit("admin-b", opening(person("anna"))).code == "category.not_service"
    assert harness.submit("gateway-b", opening(person("anna"))) == OK
    assert harness.submit("gateway-w", opening(person("anna"))).code == "owner.not_permitted"
    assert harness.submit("anna", opening(person("anna"))) == OK
    assert harness.submit("gateway-b", opening(person("anna"))).code == "category.already_open"
    assert harness.submit("guardian-a", opening(person("anna"))) == Result(
        "sender.wrong_kind", "actions[0].type"
    )
    assert harness.submit("gateway-a", opening(person("nobody"))).code == "owner.unknown"
    harness.register("ben")
    assert harness.submit("ben", opening(person("anna"))).code == "owner.foreign"


@pytest.mark.guarantee("L10")
def test_old_key_expires_after_the_overlap(harness: Harness) -> None:
    old = key("doctor-a")
    result = harness.submit(
        "doctor-a", rotation("doctor-a", overlap_ms=10_000), approvals=[("doctor-a", NEW)]
    )
    assert result == OK
    assert keys_of(harness, "doctor-a") == (old.public, NEW.public)
    harness.pass_time(10_000 - BLOCK_MS - 1)
    assert keys_of(harness, "doctor-a") == (old.public, NEW.public)
    harness.pass_time(1)
    assert keys_of(harness, "doctor-a") == (NEW.public,)
    prepared = harness.prepared("doctor-a", registration("anna"))
    assert admissible(harness.state, harness.next_block, prepared) == (NEW.public,)


def test_old_key_expires_immediately_without_overlap(harness: Harness) -> None:
    harness.submit("doctor-a", rotation("doctor-a"), approvals=[("doctor-a", NEW)])
    assert keys_of(harness, "doctor-a") == (NEW.public,)


def test_new_signing_key_requires_proof_of_possession(harness: Harness) -> None:
    missing = Result("approval.missing", "actions[0].signing_key")
    assert harness.submit("doctor-a", rotation("doctor-a")) == missing
    wrong = [("doctor-a", key("another"))]
    assert harness.submit("doctor-a", rotation("doctor-a"), approvals=wrong) == missing


def test_administrator_rotates_only_their_own_staffs_keys(harness: Harness) -> None:
    harness.register("anna")
    denied = Result("key.not_permitted", "actions[0].principal")
    for sender, target in (
        ("admin-b", "doctor-a"),
        ("doctor-a", "nurse-a"),
        ("admin-a", "anna"),
        ("admin-a", "guardian-a"),
        ("anna", "doctor-a"),
    ):
        assert harness.submit(sender, rotation(target), approvals=[(target, NEW)]) == denied
    assert harness.submit("admin-a", rotation("doctor-a"), approvals=[("doctor-a", NEW)]) == OK
    assert keys_of(harness, "doctor-a") == (NEW.public,)


def test_patient_rotates_their_own_keys(harness: Harness) -> None:
    harness.register("anna")
    result = harness.submit("anna", rotation("anna", encryption=True), approvals=[("anna", NEW)])
    assert result == OK
    entry = queries.principal(harness.state, person("anna"))
    assert entry is not None
    assert (entry.organization, entry.kind) == ("hospital-a", "patient")
    assert entry.encryption_key == OTHER_ENCRYPTION


def test_new_encryption_key_needs_no_cosignature(harness: Harness) -> None:
    assert harness.submit("doctor-a", rotation("doctor-a", None, encryption=True)) == OK
    entry = queries.principal(harness.state, person("doctor-a"))
    assert entry is not None
    assert entry.encryption_key == OTHER_ENCRYPTION
    assert keys_of(harness, "doctor-a") == (key("doctor-a").public,)


def test_signing_key_rotation_keeps_the_encryption_key(harness: Harness) -> None:
    harness.submit("doctor-a", rotation("doctor-a"), approvals=[("doctor-a", NEW)])
    entry = queries.principal(harness.state, person("doctor-a"))
    assert entry is not None
    assert entry.encryption_key == ENCRYPTION


def test_overlap_is_limited(harness: Harness) -> None:
    limit = Parameters().key_overlap_ms_max
    approvals = [("doctor-a", NEW)]
    assert harness.submit(
        "doctor-a", rotation("doctor-a", overlap_ms=limit + 1), approvals=approvals
    ) == Result("key.overlap_too_long", "actions[0].overlap_ms")
    assert (
        harness.submit("doctor-a", rotation("doctor-a", overlap_ms=limit), approvals=approvals)
        == OK
    )


def test_rejects_rotating_to_an_existing_key(harness: Harness) -> None:
    own = key("doctor-a")
    assert harness.submit(
        "doctor-a", rotation("doctor-a", own), approvals=[("doctor-a", own)]
    ) == Result("key.in_use", "actions[0].signing_key")
    harness.submit(
        "doctor-a", rotation("doctor-a", overlap_ms=9_000), approvals=[("doctor-a", NEW)]
    )
    again = harness.submit("doctor-a", rotation("doctor-a", own), approvals=[("doctor-a", own)])
    assert again.code == "key.in_use"


def test_overlapping_keys_are_bounded_and_capped_by_later_overlaps(harness: Harness) -> None:
    for number in range(3):
        new = key(f"key {number}")
        assert (
            harness.submit(
                "doctor-a", rotation("doctor-a", new, 100_000), approvals=[("doctor-a", new)]
            )
            == OK
        )
    assert len(keys_of(harness, "doctor-a")) == 4
    approvals = [("doctor-a", NEW)]
    assert harness.submit(
        "doctor-a", rotation("doctor-a", NEW, 100_000), approvals=approvals
    ) == Result("key.too_many_overlapping", "actions[0].signing_key")
    assert harness.submit("doctor-a", rotation("doctor-a", NEW, 0), approvals=approvals) == OK
    assert keys_of(harness, "doctor-a") == (NEW.public,)


def test_old_keys_expiry_is_never_extended(harness: Harness) -> None:
    first, second = key("first"), key("second")
    harness.submit("doctor-a", rotation("doctor-a", first, 5_000), approvals=[("doctor-a", first)])
    harness.submit(
        "doctor-a", rotation("doctor-a", second, 60_000), approvals=[("doctor-a", second)]
    )
    harness.pass_time(5_000)
    assert keys_of(harness, "doctor-a") == (first.public, second.public)


def test_rejects_rotation_for_an_unknown_principal(harness: Harness) -> None:
    assert harness.submit("admin-a", rotation("nobody"), approvals=[("nobody", NEW)]) == Result(
        "principal.unknown", "actions[0].principal"
    )


def test_approvals_must_use_their_principals_keys(harness: Harness) -> None:
    harness.register("anna")
    record = put(record_of("anna", "x"))
    stranger = [("nobody", key("nobody"))]
    assert harness.submit("gateway-a", record, approvals=stranger) == Result(
        "approval.unknown_principal", "approvals[0].principal"
    )
    forged = [("anna", key("anna")), ("nurse-a", NEW)]
    assert harness.submit("gateway-a", record, approvals=forged) == Result(
        "approval.key_not_valid", "approvals[1].public_key"
    )
    assert queries.record(harness.state, record.record) is None
    assert harness.submit("gateway-a", record, approvals=[("nurse-a", key("nurse-a"))]) == OK


def test_rejects_approval_with_an_expired_key(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("nurse-a", rotation("nurse-a"), approvals=[("nurse-a", NEW)])
    record = put(record_of("anna", "x"))
    late = harness.submit("gateway-a", record, approvals=[("nurse-a", key("nurse-a"))])
    assert late.code == "approval.key_not_valid"
    assert harness.submit("gateway-a", record, approvals=[("nurse-a", NEW)]) == OK


def test_keys_resolve_in_the_state_before_the_block(harness: Harness) -> None:
    enrolled = harness.prepared("admin-a", enrollment("doctor-new"))
    eager = harness.prepared("doctor-new", registration("anna"))
    with pytest.raises(InvalidMessage) as caught:
        harness.commit(enrolled, eager)
    assert (caught.value.code, caught.value.field) == (
        "transaction.unknown_sender",
        "transactions[1].sender",
    )


def test_administrator_replaces_lost_keys_from_a_card(harness: Harness) -> None:
    assert harness.submit("admin-a", rotation("doctor-a")) == OK


@pytest.mark.parametrize("sender", ["doctor-a", "admin-a"])
def test_stolen_key_cannot_undo_its_replacement_in_the_same_block(
    harness: Harness, sender: str
) -> None:
    doctor = person("doctor-a")
    honest, stolen = (
        harness.prepared(who, KeyRotate(doctor, new.public, None, 0), approvals=[("doctor-a", new)])
        for who, new in ((sender, NEW), ("doctor-a", key("thief")))
    )
    done = harness.commit(honest, stolen)
    assert [each.code for each in done.results] == ["ok", "key.just_replaced"]
    assert queries.sender_keys(harness.state, doctor, harness.timestamp_ms) == (NEW.public,)
