"""Record versions are consecutive, with a fixed author and owner (invariant 1 of
docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger import queries
from ledger.ids import organization_owner
from ledger.schema.record import RECORD, CategoryRotate, RecordAmend, RecordRetract
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    opening,
    person,
    put,
    record_by,
    record_of,
    registration,
)

X_RAY = record_of("anna", "x-ray")


def amend(version: int, content: str = "new content", record: bytes = X_RAY) -> RecordAmend:
    return RecordAmend(
        record, version, GENERAL, 0, digest(content), digest(f"commitment {content}")
    )


def retract(version: int, record: bytes = X_RAY) -> RecordRetract:
    return RecordRetract(record, version)


def test_service_writes_a_patient_record(harness: Harness) -> None:
    harness.register("anna")
    prepared = harness.prepared("gateway-a", put(X_RAY, "x-ray"))
    assert harness.commit(prepared).results == (OK,)
    entry = queries.record(harness.state, X_RAY)
    assert entry is not None
    assert entry.content is not None
    assert (entry.version, entry.organization, entry.signer) == (
        1,
        "hospital-a",
        person("gateway-a"),
    )
    assert (entry.transaction, entry.timestamp_ms) == (prepared.id, harness.timestamp_ms)
    assert entry.content.ciphertext == digest("x-ray")
    assert not entry.retracted


def test_record_ids_are_unique(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY))
    before = dict(harness.state.entries)
    assert harness.submit("gateway-a", put(X_RAY, "other")).code == "record.exists"
    assert harness.state.entries == before


@pytest.mark.guarantee("C11")
def test_versions_are_consecutive_and_all_are_kept(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY, "one"))
    assert harness.submit("gateway-a", amend(2, "two")) == OK
    assert harness.submit("gateway-a", amend(3, "three")) == OK
    versions = queries.record_versions(harness.state, X_RAY, limit=10)
    assert [entry.version for entry in versions] == [1, 2, 3]
    assert [entry.content and entry.content.ciphertext for entry in versions] == [
        digest("one"),
        digest("two"),
        digest("three"),
    ]
    assert [entry.signer for entry in versions] == [person("gateway-a")] * 3


def test_rejects_a_version_out_of_order(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY))
    for version in (1, 3, 2**32 - 1):
        assert harness.submit("gateway-a", amend(version)) == Result(
            "record.version_out_of_order", "actions[0].version"
        )
        assert harness.submit("gateway-a", retract(version)).code == "record.version_out_of_order"
    assert harness.submit("gateway-a", amend(2)) == OK
    assert harness.submit("gateway-a", amend(2)).code == "record.version_out_of_order"


def test_only_the_authors_organization_amends_or_retracts(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY))
    harness.submit("gateway-b", opening(person("anna")))
    harness.submit("anna", opening(person("anna")))
    for stranger in ("gateway-b", "anna"):
        assert harness.submit(stranger, amend(2)) == Result(
            "record.not_author", "actions[0].record"
        )
        assert harness.submit(stranger, retract(2)).code == "record.not_author"


def test_only_the_patient_changes_a_self_report(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("anna", opening(person("anna")), put(X_RAY, "I feel dizzy")) == OK
    entry = queries.record(harness.state, X_RAY)
    assert entry is not None
    assert entry.organization is None
    assert harness.submit("gateway-a", amend(2)).code == "record.not_author"
    assert harness.submit("gateway-a", retract(2)).code == "record.not_author"
    assert harness.submit("anna", amend(2)) == OK


def test_self_report_cannot_overwrite_a_clinicians_record(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY))
    assert harness.submit("anna", opening(person("anna")), put(X_RAY)).code == "record.exists"


def test_patient_cannot_write_about_others(harness: Harness) -> None:
    harness.register("anna")
    harness.register("ben")
    assert harness.submit("ben", put(X_RAY)) == Result("owner.foreign", "actions[0].record")


@pytest.mark.guarantee("C11")
def test_retraction_is_the_last_version(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(X_RAY))
    assert harness.submit("gateway-a", retract(2)) == OK
    entry = queries.record(harness.state, X_RAY)
    assert entry is not None
    assert (entry.version, entry.retracted) == (2, True)
    first = queries.record_version(harness.state, X_RAY, 1)
    assert first is not None
    assert not first.retracted
    for version in (2, 3):
        assert harness.submit("gateway-a", amend(version)).code == "record.retracted"
        assert harness.submit("gateway-a", retract(version)).code == "record.retracted"
    assert harness.submit("gateway-a", put(X_RAY)).code == "record.exists"


def test_rejects_amending_an_unknown_record(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", amend(2)).code == "record.unknown"
    assert harness.submit("gateway-a", retract(2)).code == "record.unknown"


def test_only_an_organization_writes_its_own_records(harness: Harness) -> None:
    owned = record_by("hospital-a", "formulary")
    hospital = organization_owner("hospital-a")
    assert harness.submit("gateway-a", opening(hospital), put(owned)) == OK
    assert [record for record, _ in RECORD.page(harness.state, hospital, limit=9)] == [owned]
    assert harness.submit("gateway-b", opening(hospital)).code == "owner.foreign"
    assert harness.submit("gateway-b", put(record_by("hospital-a", "fake"))).code == "owner.foreign"


def test_owner_must_be_a_known_patient_or_organization(harness: Harness) -> None:
    assert harness.submit("gateway-a", put(record_of("nobody", "x"))).code == "owner.unknown"
    assert harness.submit("gateway-a", put(record_of("nurse-a", "x"))).code == "owner.unknown"
    assert harness.submit("gateway-a", put(record_of("doctor-a", "x"))).code == "owner.unknown"


def test_checks_which_kinds_write_records(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", put(record_of("anna", "gateway-a"))) == OK
    for other in ("doctor-a", "sensor-a", "admin-a", "auditor-a", "guardian-a"):
        result = harness.submit(other, put(record_of("anna", other)))
        assert result == Result("sender.wrong_kind", "actions[0].type")
        assert harness.submit(other, amend(2)).code == "sender.wrong_kind"
        assert harness.submit(other, retract(2)).code == "sender.wrong_kind"


def test_content_needs_the_authors_current_epoch(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-b", put(X_RAY)) == Result(
        "category.not_open", "actions[0].category"
    )
    stale = put(X_RAY)
    ahead = type(stale)(X_RAY, GENERAL, 1, stale.ciphertext, stale.key_commitment)
    assert harness.submit("gateway-a", ahead) == Result(
        "category.epoch_not_current", "actions[0].epoch"
    )
    other = put(X_RAY, category=b"imaging".ljust(16, b"."))
    assert harness.submit("gateway-a", other).code == "category.not_open"
    harness.submit("gateway-a", put(X_RAY))
    moved = RecordAmend(X_RAY, 2, other.category, 0, digest("c"), digest("k"))
    assert harness.submit("gateway-a", moved).code == "category.not_open"
    assert harness.submit("gateway-a", opening(person("anna"), other.category), moved) == OK


def test_checks_the_epoch_of_each_record_in_a_transaction(
    harness: Harness,
) -> None:
    harness.register("anna")
    harness.register("ben", "gateway-b")
    first, second = put(X_RAY, "one"), put(record_of("anna", "scan"), "two")
    rotation = CategoryRotate(person("anna"), GENERAL, 1, digest("next seals"))
    for following, code, field in (
        ([replace(second, epoch=1)], "category.epoch_not_current", "actions[1].epoch"),
        ([replace(second, category=bytes(16))], "category.not_open", "actions[1].category"),
        ([put(record_of("ben", "scan"), "two")], "category.not_open", "actions[1].category"),
        ([rotation, second], "category.epoch_not_current", "actions[2].epoch"),
    ):
        assert harness.submit("gateway-a", first, *following) == Result(code, field)
    assert harness.submit("gateway-a", first, second) == OK


def test_registers_a_patient_and_writes_a_bundle_atomically(harness: Harness) -> None:
    records = [put(record_of("anna", str(number)), str(number)) for number in range(300)]
    result = harness.submit(
        "gateway-a",
        registration("anna"),
        *records,
    )
    assert result == OK
    assert len(RECORD.page(harness.state, person("anna"), limit=1_000)) == 300


def test_actions_see_earlier_actions_of_their_transaction(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", put(X_RAY), amend(2), amend(3), retract(4)) == OK
    versions = queries.record_versions(harness.state, X_RAY, limit=9)
    assert [(entry.version, entry.retracted) for entry in versions] == [
        (1, False),
        (2, False),
        (3, False),
        (4, True),
    ]


def test_service_writes_in_the_name_of_a_colleague(harness: Harness) -> None:
    harness.register("anna")
    actions = (
        replace(put(X_RAY), actor=person("doctor-a")),
        amend(2),
        replace(retract(3), actor=person("nurse-a")),
    )
    assert harness.submit("gateway-a", *actions) == OK
    assert [
        (each.actor, each.signer) for each in queries.record_versions(harness.state, X_RAY, 9)
    ] == [(person(name), person("gateway-a")) for name in ("doctor-a", "gateway-a", "nurse-a")]


def test_nobody_else_writes_in_the_name_of_another(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", put(X_RAY)) == OK
    forged = [("gateway-a", each) for each in ("doctor-b", "admin-a", "anna", "guardian-a", "x")]
    for sender, actor in (*forged, ("anna", "doctor-a")):
        for action in (put(record_of("anna", "new")), amend(2), retract(2)):
            result = harness.submit(sender, replace(action, actor=person(actor)))
            assert result.code == "record.not_actor"
