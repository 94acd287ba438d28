"""Every access is logged first and cites an active basis (invariant 4 of
docs/internals/ledger.md)."""

from functools import partial
from typing import Any

import msgspec
import pytest

from chain.block import OK, Result
from ledger.access import patient_queries as queries
from ledger.access.accesses import REPEAT_MS
from ledger.access.care_relationships import may_know_of
from ledger.access.local_log import EMPTY, next_head
from ledger.ids import emergency_summary, logged_ms
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import AccessDispute, AccessLog, AccessResolve, ReaderIntroduce
from ledger.schema.custodians import CustodiansApprove, CustodiansName
from ledger.schema.fields import Deferred
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.record import RecordAmend
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    HOSPITAL_B,
    IMAGING,
    SUMMARY,
    access,
    case_of,
    consent_of,
    decision,
    emergency,
    erasure,
    everything,
    grant,
    key_grant,
    key_split,
    logged,
    revoke,
    rotation,
    share_grant,
)
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    key,
    opening,
    person,
    put,
    record_of,
)

RECORD = record_of("anna", "x-ray")
FOR_B = consent_of("anna", "hospital-b")
DAY_MS = 86_400_000
NO_BASIS = Result("access.basis_not_active", "actions[0].basis")


@pytest.fixture
def harness() -> Harness:
    """Sets up a record of Anna's by hospital A, a self-report, and a consent for hospital B."""
    harness = Harness()
    harness.register("anna")
    harness.submit("gateway-a", put(RECORD))
    harness.submit("anna", opening(ANNA), put(record_of("anna", "dizzy"), "dizzy"))
    harness.submit("anna", grant(FOR_B, purposes=("TREAT",), categories=[GENERAL]))
    return harness


def logs(harness: Harness) -> list[bytes]:
    return [each for each, _ in queries.accesses_of(harness.state, ANNA, limit=99)]


@pytest.mark.guarantee("P18", "P39", "C1", "C16", "C22")
def test_each_basis_applies_only_to_its_own_readers(harness: Harness) -> None:
    harness.register("bert")
    for reader, claim in (
        ("doctor-a", access("1", RECORD, actor="doctor-a", basis="author")),
        ("anna", access("2", RECORD, actor="anna", basis="patient")),
        ("doctor-b", access("3", RECORD, cited=FOR_B)),
        ("nurse-b", access("4", actor="nurse-b", cited=FOR_B)),
    ):
        assert harness.submit(reader, claim) == OK
    for reader, claim in (
        ("doctor-b", access("5", RECORD, basis="author")),
        ("doctor-a", access("6", record_of("anna", "dizzy"), actor="doctor-a", basis="author")),
        ("doctor-b", access("7", RECORD, basis="patient")),
        ("bert", access("7", RECORD, actor="bert", basis="patient")),
        ("anna", access("8", RECORD, actor="anna", basis="proxy")),
        ("anna", access("9", RECORD, actor="anna", basis="author")),
        ("doctor-b", access("10", RECORD, basis="emergency", cited=record_of("anna", "e"))),
    ):
        assert harness.submit(reader, claim) == NO_BASIS
    assert len(logs(harness)) == 4


def test_rejects_out_of_scope_expired_or_revoked_consent(
    harness: Harness,
) -> None:
    other = consent_of("anna", "hospital-b", "research")
    until_ms = harness.next_block.timestamp_ms + 2_000
    harness.submit("anna", grant(other, purposes=("HRESCH",), until_ms=until_ms))
    for claim in (
        access("1", RECORD, purpose="HPAYMT", cited=FOR_B),
        access("2", category=IMAGING, cited=FOR_B),
        access("3", RECORD, cited=other),
        access("4", RECORD, purpose="HRESCH", cited=FOR_B),
        access("5", RECORD, cited=consent_of("anna", "hospital-b", "made up")),
        access("6", RECORD, purpose="HRESCH", cited=other),
    ):
        assert harness.submit("doctor-b", claim) == NO_BASIS
    harness.submit("anna", revoke(FOR_B))
    assert harness.submit("doctor-b", access("7", RECORD, cited=FOR_B)) == NO_BASIS
    assert logs(harness) == []


def test_accepts_any_valid_basis(harness: Harness) -> None:
    """Hospital A can read as the author, but may also cite its consent."""
    for_a = consent_of("anna", "hospital-a")
    harness.submit("anna", grant(for_a))
    assert decision(harness, "doctor-a", RECORD).basis == "author"
    assert harness.submit("doctor-a", access("1", RECORD, actor="doctor-a", cited=for_a)) == OK


def test_basis_must_cover_every_record(harness: Harness) -> None:
    harness.submit("gateway-a", opening(ANNA, IMAGING))
    scan = record_of("anna", "scan")
    harness.submit("gateway-a", put(scan, "scan", IMAGING))
    second = record_of("anna", "second")
    harness.submit("gateway-a", put(second, "second"))
    assert harness.submit("doctor-b", access("1", RECORD, scan, cited=FOR_B)) == NO_BASIS
    assert harness.submit("doctor-b", access("2", RECORD, second, cited=FOR_B)) == OK
    (entry,) = [entry for _, entry in queries.accesses_of(harness.state, ANNA, limit=9)]
    assert entry.records == tuple(sorted((RECORD, second)))
    assert [(each.category, each.author) for each in entry.contents] == [(GENERAL, HOSPITAL_A)]


@pytest.mark.guarantee("C2")
def test_checks_who_may_sign_for_the_reader(harness: Harness) -> None:
    fine = access("1", RECORD, actor="nurse-b", cited=FOR_B)
    assert harness.submit("gateway-b", fine) == OK
    for sender, actor in (
        ("doctor-b", "nurse-b"),
        ("gateway-a", "doctor-b"),
        ("gateway-b", "doctor-a"),
        ("gateway-b", "admin-b"),
        ("gateway-b", "anna"),
        ("gateway-b", "nobody"),
        ("anna", "doctor-b"),
    ):
        refused = harness.submit(sender, access("2", RECORD, actor=actor, cited=FOR_B))
        assert refused == Result("access.not_reader", "actions[0].actor")
    for sender in ("admin-b", "auditor-b"):
        assert harness.bars(access("2", RECORD, actor=sender, cited=FOR_B), sender)


@pytest.mark.parametrize(
    ("subject", "rejection"),
    [
        (person("doctor-b"), Result("access.reader_suspended", "actions[0].actor")),
        (HOSPITAL_B, Result("organization.suspended", "sender")),
    ],
)
def test_rejects_suspended_readers(harness: Harness, subject: bytes, rejection: Result) -> None:
    harness.suspend(subject)
    assert decision(harness, "doctor-b", RECORD).why == "reader.suspended"
    assert harness.submit("gateway-b", access("1", RECORD, cited=FOR_B)) == rejection


def test_rejects_unknown_patients_and_records(harness: Harness) -> None:
    assert harness.submit(
        "doctor-b", access("1", record_of("anna", "none"), cited=FOR_B)
    ) == Result("record.unknown", "actions[0].records[0]")
    nobody = access("2", patient="nobody", cited=FOR_B)
    assert harness.submit("doctor-b", nobody).code == "patient.unknown"


def test_accesses_are_paginated_in_time_order(harness: Harness) -> None:
    expected = []
    for name in ("c", "a", "b"):
        claim = access(name, RECORD, cited=FOR_B)
        assert harness.submit("doctor-b", claim) == OK
        expected.append(logged(harness, claim))
    assert logs(harness) == expected
    first = queries.accesses_of(harness.state, ANNA, limit=2)
    assert [each for each, _ in first] == expected[:2]
    rest = queries.accesses_of(harness.state, ANNA, limit=2, after=expected[1])
    assert [each for each, _ in rest] == expected[2:]
    entry = queries.access(harness.state, expected[0])
    assert entry is not None
    assert (entry.purpose, entry.basis, entry.cited) == ("TREAT", "consent", FOR_B)


def test_rejects_duplicate_access_in_one_block(harness: Harness) -> None:
    claim = access("1", RECORD, cited=FOR_B)
    assert harness.submit("doctor-b", claim, claim).code == "access.exists"
    assert harness.submit("doctor-b", claim) == OK
    assert harness.submit("doctor-b", claim) == OK, "a later block gives it a new id"


# Keys.


def committed(harness: Harness, *records: bytes, category: bytes = GENERAL) -> bytes:
    claim = access("read", *records, category=category, cited=FOR_B)
    assert harness.submit("doctor-b", claim) == OK
    return logged(harness, claim)


@pytest.mark.guarantee("C23")
def test_only_the_author_grants_keys_for_an_access(
    harness: Harness,
) -> None:
    at = committed(harness, RECORD)
    for other in ("gateway-b", "anna"):
        assert harness.submit(other, key_grant(at)) == Result(
            "key.not_logged", "actions[0].category"
        )
    for other in ("admin-a", "doctor-a", "auditor-a", "sensor-a", "guardian-a"):
        assert harness.submit(other, key_grant(at)) == Result(
            "sender.wrong_kind", "actions[0].type"
        )
    assert harness.submit("gateway-a", key_grant(at)) == OK
    assert harness.submit("gateway-a", key_grant(at)) == Result(
        "key.granted_already", "actions[0].access"
    )
    (found,) = queries.key_grants_of(harness.state, ANNA, limit=9)
    assert (found.reader, found.epoch, found.entry.sealed) == (
        HOSPITAL_B,
        0,
        digest("sealed to reader"),
    )
    after = queries.key_grant_cursor(ANNA, found)
    assert queries.key_grants_of(harness.state, ANNA, limit=9, after=after) == ()


@pytest.mark.guarantee("P33")
def test_key_grant_requires_a_logged_access(harness: Harness) -> None:
    at = committed(harness, RECORD)
    made_up = at[:-1] + bytes([at[-1] ^ 1])
    assert harness.submit("gateway-a", key_grant(made_up)).code == "access.unknown"
    harness.submit("gateway-a", opening(ANNA, IMAGING))
    assert harness.submit("gateway-a", key_grant(at, IMAGING)).code == "key.not_logged"
    assert harness.submit("gateway-a", key_grant(at, epoch=1)) == Result(
        "key.unknown_epoch", "actions[0].epoch"
    )


def test_patient_grants_the_key_for_self_reports(harness: Harness) -> None:
    at = committed(harness, record_of("anna", "dizzy"))
    assert harness.submit("gateway-a", key_grant(at)).code == "key.not_logged"
    assert harness.submit("anna", key_grant(at)) == OK


@pytest.mark.guarantee("P7")
def test_rejects_key_grant_after_revocation(harness: Harness) -> None:
    at = committed(harness, RECORD)
    harness.submit("anna", revoke(FOR_B))
    assert harness.submit("gateway-a", key_grant(at)) == Result(
        "access.basis_not_active", "actions[0].access"
    )


def test_rejects_key_grant_to_suspended_reader(harness: Harness) -> None:
    at = committed(harness, RECORD)
    harness.suspend(HOSPITAL_B)
    assert harness.submit("gateway-a", key_grant(at)).code == "access.basis_not_active"


def test_grants_earlier_epochs(harness: Harness) -> None:
    """Old records stay encrypted under their original epoch."""
    assert harness.submit("gateway-a", rotation(1)) == OK
    at = committed(harness)
    assert harness.submit("gateway-a", key_grant(at, epoch=0, sealed="old")) == OK
    assert harness.submit("gateway-a", key_grant(at, epoch=1, sealed="new")) == OK
    assert [each.epoch for each in queries.key_grants_of(harness.state, ANNA, limit=9)] == [0, 1]


def test_access_does_not_cover_a_records_later_category(harness: Harness) -> None:
    at = committed(harness, RECORD)
    moved = RecordAmend(RECORD, 2, IMAGING, 0, digest("moved"), digest("k"))
    assert harness.submit("gateway-a", opening(ANNA, IMAGING), moved) == OK
    assert harness.submit("gateway-a", key_grant(at)).code == "access.basis_not_active"
    assert harness.submit("gateway-a", key_grant(at, IMAGING)).code == "key.not_logged"


def test_epochs_are_consecutive_and_keep_their_seals(harness: Harness) -> None:
    assert harness.submit("gateway-b", rotation(1)).code == "category.not_open"
    for wrong in (0, 2):
        assert harness.submit("gateway-a", rotation(wrong)) == Result(
            "category.epoch_out_of_order", "actions[0].epoch"
        )
    assert harness.submit("guardian-a", rotation(1)).code == "sender.wrong_kind"
    assert harness.submit("gateway-a", rotation(1), rotation(2)) == OK
    seals = []
    for number in range(3):
        found = queries.epoch(harness.state, ANNA, GENERAL, HOSPITAL_A, number)
        assert found is not None
        seals.append(found.seals)
    assert seals == [digest("seals anna"), digest("seals of epoch 1"), digest("seals of epoch 2")]
    assert queries.epoch(harness.state, ANNA, GENERAL, HOSPITAL_A, 3) is None
    assert queries.epoch(harness.state, ANNA, IMAGING, HOSPITAL_A, 0) is None
    assert harness.submit("gateway-a", put(record_of("anna", "old"))).code == (
        "category.epoch_not_current"
    )


# Readers' names.


@pytest.mark.guarantee("P48")
def test_only_the_readers_organization_discloses_the_name(harness: Harness) -> None:
    at = committed(harness, RECORD)
    name = ReaderIntroduce(at, digest("Dr B"))
    assert harness.bars(name, "anna", "auditor-r", "doctor-b")
    assert harness.submit("gateway-a", name) == Result("reader.not_colleague", "actions[0].access")
    assert harness.submit("gateway-b", name) == OK
    entry = queries.reader(harness.state, ANNA, person("doctor-b"))
    assert entry is not None
    assert (entry.organization, entry.note) == ("hospital-b", digest("Dr B"))
    assert harness.submit("gateway-b", ReaderIntroduce(at, digest("Dr B, now Dr C"))) == OK
    entry = queries.reader(harness.state, ANNA, person("doctor-b"))
    assert entry is not None
    assert entry.note == digest("Dr B, now Dr C")


def test_introduces_only_staff_readers_and_not_after_erasure(harness: Harness) -> None:
    made_up = ReaderIntroduce(bytes(40), digest("nobody"))
    assert harness.submit("gateway-b", made_up).code == "access.unknown"
    own = access("own", RECORD, actor="anna", basis="patient")
    assert harness.submit("anna", own) == OK
    herself = ReaderIntroduce(logged(harness, own), digest("Anna"))
    assert harness.bars(herself, "anna")
    refused = harness.submit("gateway-a", herself)
    assert refused.code == "reader.not_colleague", "patients need no introduction"
    at = committed(harness, RECORD)
    assert harness.submit("anna", erasure()) == OK
    assert harness.submit("admin-a", ErasureApprove(erasure().erasure)) == OK
    assert harness.submit("gateway-b", ReaderIntroduce(at, digest("late"))).code == "scope.erased"


# Without a quorum.


def deferred(claim: AccessLog, previous: bytes, accessed_ms: int = 1) -> AccessLog:
    """Returns `claim` as it appears in the local log."""
    blank = Deferred(accessed_ms, previous, bytes(32))
    line = Deferred(accessed_ms, previous, next_head(claim, blank))
    return msgspec.structs.replace(claim, deferred=line)


def is_flagged(harness: Harness, sender: str, line: AccessLog) -> bool:
    """Commits `line` as the next one of the sender's local log, and returns its flag."""
    assert line.deferred is not None
    known = queries.local_log(harness.state, sender.replace("gateway", "hospital"))
    moved = msgspec.structs.replace(line.deferred, previous=known.head)
    moved = msgspec.structs.replace(moved, head=next_head(line, moved))
    assert harness.submit(sender, msgspec.structs.replace(line, deferred=moved)) == OK
    return queries.is_flagged(harness.state, line, harness.timestamp_ms)


def own(name: str) -> AccessLog:
    return access(name, RECORD, actor="doctor-a", basis="author")


def test_commits_deferred_accesses_in_order(harness: Harness) -> None:
    first = deferred(own("1"), EMPTY.head)
    assert first.deferred is not None
    second = deferred(own("2"), first.deferred.head)
    assert harness.submit("gateway-a", first, second) == OK
    assert second.deferred is not None
    known = queries.local_log(harness.state, "hospital-a")
    assert (known.head, known.entries) == (second.deferred.head, 2)
    assert queries.local_log(harness.state, "hospital-b") == EMPTY
    entries = [entry for _, entry in queries.accesses_of(harness.state, ANNA, limit=9)]
    assert all(entry.deferred is not None for entry in entries)


def test_each_replica_continues_its_own_local_log(harness: Harness) -> None:
    def first_line(name: str, replica: int):
        line = deferred(own(name), EMPTY.head)
        numbered = msgspec.structs.replace(line.deferred, replica=replica)
        return msgspec.structs.replace(line, deferred=numbered)

    assert harness.submit("gateway-a", first_line("1", 0), first_line("2", 1)) == OK
    assert harness.submit("gateway-a", first_line("3", 1)).code == "access.local_log_broken"
    logs = [queries.local_log(harness.state, "hospital-a", replica) for replica in range(3)]
    assert [log.entries for log in logs] == [1, 1, 0]


@pytest.mark.guarantee("P62", "C6")
def test_detects_a_tampered_local_log(harness: Harness) -> None:
    first = deferred(own("1"), EMPTY.head)
    assert first.deferred is not None
    second = deferred(own("2"), first.deferred.head)
    third = deferred(own("3"), second.deferred.head if second.deferred else b"")
    assert harness.submit("gateway-a", second) == Result(
        "access.local_log_broken", "actions[0].deferred.previous"
    )
    assert harness.submit("gateway-a", first) == OK
    left_out = harness.submit("gateway-a", third)
    assert left_out == Result("access.local_log_broken", "actions[0].deferred.previous")
    changed = msgspec.structs.replace(second, actor=person("nurse-a"))
    assert harness.submit("gateway-a", changed) == Result(
        "access.local_log_broken", "actions[0].deferred.head"
    )
    assert second.deferred is not None
    later = msgspec.structs.replace(second.deferred, accessed_ms=2)
    redated = msgspec.structs.replace(second, deferred=later)
    assert harness.submit("gateway-a", redated).code == "access.local_log_broken"
    assert harness.submit("gateway-a", first).code == "access.local_log_broken"
    assert harness.submit("gateway-a", second) == OK


@pytest.mark.guarantee("G27")
def test_reader_cannot_take_the_next_line_of_the_local_log(harness: Harness) -> None:
    line = deferred(own("1"), EMPTY.head)
    assert harness.submit("doctor-a", line) == Result(
        "access.not_deferrable", "actions[0].deferred"
    )
    assert harness.submit("gateway-a", line) == OK


def test_consent_based_access_cannot_be_deferred(harness: Harness) -> None:
    claim = deferred(access("1", RECORD, cited=FOR_B), EMPTY.head)
    assert is_flagged(harness, "gateway-b", claim)
    patients = deferred(access("2", RECORD, actor="anna", basis="patient"), EMPTY.head)
    assert harness.submit("anna", patients).code == "access.not_deferrable"


@pytest.mark.guarantee("G29")
def test_an_app_reads_only_under_a_consent_that_names_it(harness: Harness) -> None:
    enrollment = PrincipalEnroll(person("diary"), "app", key("diary").public, ENCRYPTION)
    assert harness.submit("admin-a", enrollment) == OK
    for_hospital, own_consent = consent_of("anna", "hospital-a"), consent_of("anna", "diary")
    assert harness.submit("anna", grant(for_hospital)) == OK
    assert harness.submit("doctor-a", emergency("crash")) == OK
    read = partial(access, "1", actor="diary", purpose="ETREAT")
    for claim in (
        read(RECORD, basis="author"),
        read(RECORD, cited=for_hospital),
        read(category=SUMMARY, basis="emergency", cited=case_of("anna", "crash")),
    ):
        assert harness.submit("gateway-a", claim).code == "access.basis_not_active"
        line = deferred(claim, EMPTY.head, harness.next_block.timestamp_ms)
        assert is_flagged(harness, "gateway-a", line)
    assert harness.submit("anna", grant(own_consent, purposes=("PATRQT",))) == OK
    assert decision(harness, "diary", RECORD, "PATRQT").basis == "consent"
    assert not decision(harness, "diary", RECORD, "TREAT").permit
    claim = read(RECORD, purpose="PATRQT", cited=own_consent)
    assert harness.submit("diary", claim).code == "sender.wrong_kind"
    assert harness.submit("gateway-b", claim).code == "access.not_reader"
    assert harness.submit("gateway-a", claim) == OK


def test_repeated_read_must_match_its_first_access(harness: Harness) -> None:
    assert harness.submit("gateway-b", access("1", RECORD, cited=FOR_B)) == OK
    (first,) = logs(harness)
    assert harness.submit("anna", revoke(FOR_B)) == OK

    def repeated(
        *records: bytes, of: bytes = first, after_ms: int = 0, **changed: Any
    ) -> AccessLog:
        line = Deferred(logged_ms(first) + after_ms, EMPTY.head, digest("head"), of, 3)
        return access("2", *records, deferred=line, **{"cited": FOR_B} | changed)

    harness.register("ben")
    for wrong in (
        repeated(RECORD, of=first[:-1] + b"?"),
        repeated(RECORD, after_ms=-1),
        repeated(RECORD, after_ms=REPEAT_MS),
        repeated(RECORD, actor="gateway-b"),
        repeated(RECORD, purpose="HPAYMT"),
        repeated(RECORD, basis="author", cited=None),
        repeated(record_of("anna", "dizzy")),
        repeated(category=bytes(16)),
        repeated(patient="ben", cited=consent_of("ben", "hospital-b")),
    ):
        assert is_flagged(harness, "gateway-b", wrong)
    assert harness.submit("doctor-b", repeated(RECORD)).code == "access.not_deferrable"
    assert is_flagged(harness, "gateway-a", repeated(RECORD))
    before = queries.local_log(harness.state, "hospital-b").entries
    assert not is_flagged(harness, "gateway-b", repeated(RECORD, after_ms=REPEAT_MS - 1))
    assert queries.local_log(harness.state, "hospital-b").entries == before + 3
    # A repeated read does not start another five minutes.
    second = logs(harness)[-1]
    further = repeated(RECORD, of=second, after_ms=logged_ms(second) - logged_ms(first))
    assert is_flagged(harness, "gateway-b", further)


def glass(name: str, accessed_ms: int, previous: bytes = EMPTY.head, **changed: Any) -> AccessLog:
    """Builds doctor B's deferred read of Anna's summary under the fixture's emergency."""
    claim = access(
        name,
        actor="doctor-b",
        category=SUMMARY,
        purpose="ETREAT",
        basis="emergency",
        cited=case_of("anna", "glass"),
    )
    return deferred(msgspec.structs.replace(claim, **changed), previous, accessed_ms)


@pytest.fixture
def opened_emergency(harness: Harness) -> Harness:
    """Sets up an emergency of hospital B that has since ended."""
    assert harness.submit("doctor-b", emergency("glass")) == OK
    harness.pass_time(DAY_MS)
    return harness


def test_commits_deferred_emergency_access_after_it_ends(opened_emergency: Harness) -> None:
    harness = opened_emergency
    opened_ms = harness.timestamp_ms - DAY_MS
    assert is_flagged(harness, "gateway-b", glass("now", harness.timestamp_ms))
    assert is_flagged(harness, "gateway-b", glass("before", opened_ms - 1))
    assert is_flagged(harness, "gateway-b", glass("later", opened_ms + 10 * DAY_MS))
    assert not is_flagged(harness, "gateway-b", glass("then", opened_ms + 1))
    # The access is logged, but no key can be granted for it anymore.
    at = logged(harness, glass("then", opened_ms + 1))
    assert harness.submit("gateway-a", opening(ANNA, SUMMARY)) == OK
    assert harness.submit("gateway-a", key_grant(at, SUMMARY)) == Result(
        "access.basis_not_active", "actions[0].access"
    )


@pytest.mark.parametrize(
    "changed",
    [
        {"purpose": "TREAT"},
        {"category": GENERAL},
        {"cited": case_of("anna", "another")},
        {"basis": "author", "cited": None},
    ],
)
def test_flags_deferred_access_outside_the_emergency(
    opened_emergency: Harness, changed: dict[str, Any]
) -> None:
    at_ms = opened_emergency.timestamp_ms - DAY_MS + 1
    assert is_flagged(opened_emergency, "gateway-b", glass("1", at_ms, **changed))


def test_flags_emergency_of_another_hospital_or_patient(
    opened_emergency: Harness,
) -> None:
    harness = opened_emergency
    at_ms = harness.timestamp_ms - DAY_MS + 1
    theirs = glass("1", at_ms, actor=person("doctor-a"), author=HOSPITAL_B)
    assert is_flagged(harness, "gateway-a", theirs)
    harness.register("bert")
    summary = emergency_summary(person("bert"))
    of_bert = glass("2", at_ms, access=case_of("bert", "2"), category=summary)
    assert is_flagged(harness, "gateway-b", of_bert)


def test_later_erasure_or_suspension_does_not_block_deferred_access(
    harness: Harness,
) -> None:
    first = deferred(own("1"), EMPTY.head)
    assert first.deferred is not None
    second = deferred(own("2"), first.deferred.head)
    assert harness.submit("anna", erasure(record=RECORD)) == OK
    assert harness.submit("admin-a", ErasureApprove(erasure().erasure)) == OK
    assert harness.submit("gateway-a", own("now")).code == "scope.erased"
    assert harness.submit("gateway-a", first) == OK
    harness.suspend(person("doctor-a"))
    assert harness.submit("gateway-a", own("now")).code == "access.reader_suspended"
    assert harness.submit("gateway-a", second) == OK


@pytest.mark.parametrize("stranger", ["doctor-b", "anna", "nobody"])
def test_line_cannot_blame_an_outsider(harness: Harness, stranger: str) -> None:
    line = deferred(access("1", RECORD, actor=stranger, basis="author"), EMPTY.head)
    assert is_flagged(harness, "gateway-a", line)
    ((_, entry),) = queries.accesses_of(harness.state, ANNA, limit=9)
    assert entry.actor == person("gateway-a")


def test_flags_lines_about_what_the_chain_has_lost(harness: Harness) -> None:
    read = partial(access, "1", actor="doctor-a", basis="author")
    for claim in (read(RECORD, record_of("anna", "lost")), read(patient="nobody")):
        assert is_flagged(harness, "gateway-a", deferred(claim, EMPTY.head))


def test_flagged_line_grants_nothing_although_its_consent_is_active(harness: Harness) -> None:
    custodians = ("hospital-b", "wholesaler")
    assert harness.submit("admin-a", CustodiansName(custodians, "unrestricted")) == OK
    assert harness.submit("auditor-a", CustodiansApprove(custodians, "unrestricted")) == OK
    assert harness.submit("gateway-a", key_split("anna", custodians)) == OK
    line = deferred(access("1", RECORD, cited=FOR_B), EMPTY.head, harness.timestamp_ms)
    assert is_flagged(harness, "gateway-b", line)
    at = logged(harness, line)
    assert harness.submit("gateway-a", key_grant(at)).code == NO_BASIS.code
    assert harness.submit("gateway-b", share_grant(at, "hospital-b")).code == NO_BASIS.code
    again = Deferred(logged_ms(at), EMPTY.head, EMPTY.head, at)
    assert is_flagged(harness, "gateway-b", access("2", RECORD, cited=FOR_B, deferred=again))
    assert harness.submit("anna", revoke(FOR_B)) == OK
    assert not may_know_of(harness.state, person("doctor-b"), ANNA, harness.timestamp_ms)


# Disputes.


def test_independent_officer_resolves_a_dispute(
    harness: Harness,
) -> None:
    at = committed(harness, RECORD)
    disputing, answer = AccessDispute(at, digest("why?")), AccessResolve(at, "justified", None)
    assert harness.submit("auditor-a", answer) == Result("access.not_disputed", "actions[0].access")
    assert harness.submit("doctor-a", disputing).code == "sender.wrong_kind"
    assert harness.submit("anna", disputing) == OK
    assert harness.submit("anna", disputing).code == "access.disputed_already"
    assert harness.bars(answer, "doctor-a", "admin-a", "anna")
    assert harness.submit("auditor-b", answer) == Result("access.not_resolver", "actions[0].access")
    assert harness.submit("auditor-a", answer) == OK
    assert harness.submit("auditor-r", answer).code == "access.resolved_already"
    entry = queries.dispute(harness.state, at)
    assert entry is not None
    assert (entry.outcome, entry.resolved_by) == ("justified", person("auditor-a"))


def test_hospital_cannot_resolve_a_dispute_about_itself(harness: Harness) -> None:
    claim = own("1")
    harness.submit("doctor-a", claim)
    at = logged(harness, claim)
    harness.submit("anna", AccessDispute(at, None))
    answer = AccessResolve(at, "unjustified", digest("because"))
    assert harness.submit("auditor-a", answer).code == "access.not_resolver"
    assert harness.submit("auditor-r", answer) == OK


def test_only_logged_accesses_can_be_disputed(harness: Harness) -> None:
    assert harness.submit("anna", AccessDispute(bytes(40), None)).code == "access.unknown"
    assert decision(harness, "doctor-b", everything()).permit


LOOKUP = msgspec.structs.replace(
    access("lookup", actor="auditor-a", purpose="HOPERAT", basis="lookup"),
    category=None,
    author=None,
)


@pytest.mark.parametrize(
    ("sender", "changes", "code"),
    [
        ("gateway-a", {}, OK.code),
        ("gateway-a", {"actor": person("doctor-a")}, "access.not_reader"),
        ("gateway-a", {"actor": person("auditor-b")}, "access.not_reader"),
        ("doctor-a", {"actor": person("doctor-a")}, "access.not_reader"),
        ("doctor-a", {}, "access.not_reader"),
        ("gateway-a", {"access": case_of("nobody", "lookup")}, "patient.unknown"),
    ],
)
def test_only_a_gateway_logs_its_own_officers_lookup(
    harness: Harness, sender: str, changes: dict[str, Any], code: str
) -> None:
    assert harness.submit(sender, msgspec.structs.replace(LOOKUP, **changes)).code == code


def test_user_cannot_hide_a_reader_or_take_their_name(harness: Harness) -> None:
    doctor = person("doctor-a")
    read = msgspec.structs.replace(access("read", actor="doctor-a", basis="author"), user=doctor)
    assert harness.submit("doctor-a", read) == Result("access.not_reader", "actions[0].user")
    harness.submit("gateway-a", msgspec.structs.replace(read, actor=person("gateway-a")))
    harness.submit("gateway-a", ReaderIntroduce(logged(harness, read), digest("a name")))
    assert queries.reader(harness.state, ANNA, doctor) is None
