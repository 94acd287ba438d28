"""Queries for privacy officers' tasks and staff accesses, across all patients."""

import pytest

from chain.block import OK
from chain.types import DAY_MS
from ledger.access import task_queries as tasks
from ledger.access.cases import cases_of
from ledger.ids import logged_ms
from ledger.schema.care import EmergencyClose, EmergencyReview, ErasureApprove, ErasureRequest
from ledger.schema.consent import AccessDispute, AccessResolve
from tests.ledger.consent_harness import access, case_of, emergency, grant, logged
from tests.ledger.consent_harness import consent_of as consent
from tests.ledger.harness import BLOCK_MS, Harness, person, put, record_of

PATIENTS = ("anna", "ben", "carl")


@pytest.fixture
def harness() -> Harness:
    """Sets up three patients of hospital A, each with a record that hospital B may read."""
    harness = Harness()
    for patient in PATIENTS:
        harness.register(patient)
        assert harness.submit("gateway-a", put(record_of(patient, "x-ray"), patient)) == OK
        assert harness.submit(patient, grant(consent(patient, "hospital-b"))) == OK
    return harness


def read(harness: Harness, patient: str, reader: str = "doctor-b") -> bytes:
    """Logs an access to the patient's record and returns its id."""
    own = reader.endswith("-a")
    claim = access(
        f"{reader} {harness.height}",
        record_of(patient, "x-ray"),
        actor=reader,
        patient=patient,
        basis="author" if own else "consent",
        cited=None if own else consent(patient, "hospital-b"),
    )
    assert harness.submit(reader, claim) == OK
    return logged(harness, claim)


@pytest.mark.guarantee("P42")
def test_reviews_are_listed_by_deadline_until_done(harness: Harness) -> None:
    for patient in PATIENTS:
        assert harness.submit("doctor-b", emergency("crash", patient)) == OK
    crashes = [case_of(patient, "crash") for patient in PATIENTS]
    due = tasks.reviews_due(harness.state, "hospital-a", limit=9)
    assert [each.emergency for each in due] == crashes
    assert tasks.reviews_due(harness.state, "hospital-b", limit=9) == ()
    first = tasks.reviews_due(harness.state, "hospital-a", limit=2)
    rest = tasks.reviews_due(harness.state, "hospital-a", limit=9, after=first[-1].cursor)
    assert (*first, *rest) == due
    opened = tasks.unreviewed_of(harness.state, "hospital-b", limit=9)
    assert [each.emergency for each in opened] == crashes
    assert (
        tasks.unreviewed_of(harness.state, "hospital-b", limit=9, after=opened[1].cursor)
        == (opened[2:])
    )

    harness.submit("doctor-b", EmergencyClose(crashes[0]))
    assert harness.submit("auditor-a", EmergencyReview(crashes[0], "justified", None)) == OK
    for found in (
        tasks.reviews_due(harness.state, "hospital-a", limit=9),
        tasks.unreviewed_of(harness.state, "hospital-b", limit=9),
    ):
        assert [each.emergency for each in found] == crashes[1:]


def test_home_hospitals_cases_are_listed_for_other_members(harness: Harness) -> None:
    harness.submit("doctor-a", emergency("crash"))
    at = read(harness, "anna", "doctor-a")
    harness.submit("anna", AccessDispute(at, None))
    for member, listed in (
        ("hospital-a", False),
        ("hospital-b", True),
        ("regulator", True),
        ("wholesaler", False),
    ):
        assert bool(tasks.reviews_due(harness.state, member, limit=9)) is listed
        assert bool(tasks.disputes_open(harness.state, member, limit=9)) is listed
    assert harness.submit("auditor-a", AccessResolve(at, "justified", None)).code == (
        "access.not_resolver"
    )
    assert harness.submit("auditor-b", AccessResolve(at, "unjustified", None)) == OK
    assert tasks.disputes_open(harness.state, "regulator", limit=9) == ()


@pytest.mark.guarantee("P42")
def test_open_disputes_are_listed_oldest_first(harness: Harness) -> None:
    accesses = [read(harness, patient) for patient in PATIENTS]
    for patient, at in reversed(list(zip(PATIENTS, accesses, strict=True))):
        assert harness.submit(patient, AccessDispute(at, None)) == OK
    found = tasks.disputes_open(harness.state, "hospital-a", limit=9)
    assert [each.access for each in found] == accesses[::-1]
    assert tasks.disputes_open(harness.state, "hospital-b", limit=9) == (), (
        "the accused does not resolve"
    )
    assert tasks.disputes_open(harness.state, "hospital-a", 9, found[0].cursor) == found[1:]
    assert harness.submit("auditor-a", AccessResolve(accesses[1], "justified", None)) == OK
    left = tasks.disputes_open(harness.state, "hospital-a", limit=9)
    assert [each.access for each in left] == [accesses[2], accesses[0]]


def test_filters_staff_accesses_by_person_and_time(harness: Harness) -> None:
    readers = ("doctor-b", "nurse-b", "doctor-a", "doctor-b", "nurse-b", "doctor-b")
    made = [(reader, read(harness, PATIENTS[at % 3], reader)) for at, reader in enumerate(readers)]
    theirs = [at for reader, at in made if reader != "doctor-a"]

    def found(limit: int = 9, first: int = 0, **asked: object) -> list[bytes]:
        page = tasks.staff_accesses(
            harness.state,
            "hospital-b",
            limit,
            first=first,
            **asked,  # type: ignore[arg-type]
        )
        following = [] if page.following is None else found(limit, page.following, **asked)
        return [at for at, _ in page.accesses] + following

    assert found() == theirs
    assert found(limit=2) == theirs
    nurses = [at for reader, at in made if reader == "nurse-b"]
    assert found(limit=1, actor=person("nurse-b")) == nurses
    third_ms = logged_ms(theirs[2])
    assert found(from_ms=third_ms) == theirs[2:]
    assert found(until_ms=third_ms) == theirs[:2]
    assert found(from_ms=third_ms, until_ms=third_ms + 1) == theirs[2:3]
    assert found(from_ms=logged_ms(theirs[-1]) + 1) == []
    assert tasks.staff_accesses(harness.state, "wholesaler", 9) == ((), None)


def test_staff_access_list_drops_the_oldest(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledger.access.accesses.STAFF_ACCESSES_MAX", 3)
    made = [read(harness, "anna") for _ in range(5)]
    page = tasks.staff_accesses(harness.state, "hospital-b", 9)
    assert [at for at, _ in page.accesses] == made[2:]
    since = tasks.staff_accesses(harness.state, "hospital-b", 9, from_ms=logged_ms(made[3]))
    assert [at for at, _ in since.accesses] == made[3:]
    assert not tasks.lists_all_accesses(harness.state, "hospital-b", logged_ms(made[1]))
    assert tasks.lists_all_accesses(harness.state, "hospital-b", logged_ms(made[3]))
    assert sum(key.startswith(b"staff-access/") for key in harness.state.entries) == 3


def test_overdue_reviews_are_listed_first(harness: Harness) -> None:
    harness.submit("doctor-b", emergency("crash"))
    harness.pass_time(8 * DAY_MS)
    harness.submit("doctor-b", emergency("crash", "ben"))
    now_ms = harness.timestamp_ms + BLOCK_MS
    due = tasks.reviews_due(harness.state, "hospital-a", limit=9)
    assert [each.entry.review_by_ms < now_ms for each in due] == [True, False]
    for member, expected in ("hospital-a", True), ("hospital-b", True), ("wholesaler", False):
        assert tasks.has_late_review(harness.state, member, now_ms) == expected
        assert not tasks.has_late_review(harness.state, member, due[0].entry.review_by_ms)


def test_settled_cases_stay_in_both_organizations_histories(
    harness: Harness,
) -> None:
    crash, at = case_of("anna", "crash"), read(harness, "anna")
    for sender, action in (
        ("doctor-b", emergency("crash")),
        ("anna", AccessDispute(at, None)),
        ("anna", ErasureRequest(crash, None, ())),
        ("auditor-a", AccessResolve(at, "unjustified", None)),
        ("auditor-a", ErasureApprove(crash)),
    ):
        assert harness.submit(sender, action) == OK
    found = cases_of(harness.state, "hospital-a", 9)
    assert [(case.kind, case.organization, case.outcome) for _, case in found] == [
        ("emergency", "hospital-b", None),
        ("dispute", "hospital-b", "unjustified"),
        ("erasure", None, "erased"),
    ]
    assert cases_of(harness.state, "hospital-b", 9) == found[:2]
    assert cases_of(harness.state, "wholesaler", 9) == ()
    assert cases_of(harness.state, "hospital-a", 1, found[0][0]) == found[1:2]
    second_ms = found[1][1].opened_ms
    assert cases_of(harness.state, "hospital-a", 9, from_ms=second_ms) == found[1:]
    assert cases_of(harness.state, "hospital-a", 9, until_ms=second_ms) == found[:1]
