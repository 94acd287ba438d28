"""Erasure is blocked by legal holds and retention, and is otherwise final and attested (invariant 6
of docs/internals/ledger.md)."""

from unittest.mock import patch

import pytest

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.access import patient_queries as queries
from ledger.actions import Action
from ledger.ids import new_record_id
from ledger.records.erasure_requests import VERSIONS_CHECKED_MAX
from ledger.records.erasures import STEP_HASHES_MAX
from ledger.records.scopes import is_record_erased
from ledger.schema.care import (
    ERASURE,
    HOLD,
    CarePlanRespond,
    ErasureApprove,
    ErasureAttest,
    ErasureRequest,
    HoldLift,
)
from ledger.schema.consent import AccessDispute
from ledger.schema.fields import StandingKey
from ledger.schema.record import (
    SCOPE,
    SCOPED_CATEGORIES_MAX,
    CategoryOpen,
    CategoryScope,
    RecordAmend,
    RecordPut,
    RecordRetract,
    ScopeEntry,
)
from ledger.state import decoded
from tests.ledger import harness as harness_module
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    IMAGING,
    access,
    appointment,
    case_of,
    consent_of,
    decision,
    emergency,
    erasure,
    everything,
    grant,
    hold,
    key_grant,
    logged,
    plan,
    request,
    rotation,
)
from tests.ledger.governance_harness import change, decide
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    key,
    opening,
    person,
    put,
    record_of,
)
from tests.ledger.records.erased import erased_hashes

RECORD = record_of("anna", "x-ray")
SCAN = record_of("anna", "scan")
FOR_B = consent_of("anna", "hospital-b")
CASE = case_of("anna", "erasure")
APPROVAL, ATTESTATION = ErasureApprove(CASE), ErasureAttest(CASE)


@pytest.fixture
def harness() -> Harness:
    """Sets up a two-version record and an image of Anna's, in separate categories."""
    harness = Harness()
    harness.register("anna")
    harness.submit("gateway-a", put(RECORD, "x-ray"), amendment(2))
    harness.submit("gateway-a", opening(ANNA, IMAGING), put(SCAN, "scan", IMAGING))
    return harness


def amendment(version: int, record: bytes = RECORD, content: str = "amended") -> RecordAmend:
    return RecordAmend(record, version, GENERAL, 0, digest(content), digest("k"))


def erase(harness: Harness, **scope: bytes) -> None:
    assert harness.submit("anna", erasure(**scope)) == OK
    assert harness.submit("admin-a", APPROVAL) == OK
    entry = queries.erasure(harness.state, CASE)
    assert entry is not None
    assert entry.status == "erased"


@pytest.mark.guarantee("C12", "C14", "C19")
def test_erasure_is_blocked_by_a_hold_then_completed_and_attested(
    harness: Harness,
) -> None:
    assert harness.submit("admin-r", hold()) == OK
    assert harness.submit("anna", erasure()) == Result("erasure.on_hold", "actions[0].erasure")
    assert harness.submit("admin-r", HoldLift(case_of("anna", "hold"))) == OK
    assert harness.submit("anna", erasure()) == OK
    assert harness.submit("gateway-a", ATTESTATION) == Result(
        "erasure.not_erased", "actions[0].erasure"
    )
    assert erased_hashes(harness.state, CASE) == ()
    assert harness.submit("admin-a", APPROVAL) == OK
    ((_, entry),) = ERASURE.page(harness.state, ANNA, limit=9)
    assert (entry.status, entry.approved_by) == ("erased", "hospital-a")
    hashes = erased_hashes(harness.state, CASE)
    # This includes the legal hold's sealed reason.
    expected = ("x-ray", "amended", "scan", "seals anna", "seals", "court order anna hold")
    assert hashes == tuple(sorted(digest(each) for each in expected))
    assert entry.hashes == len(hashes)

    storing = [member for member, _ in queries.attestations(harness.state, CASE)]
    assert storing == ["hospital-a", "hospital-b", "wholesaler"]
    assert harness.submit("gateway-a", ATTESTATION) == OK
    assert harness.submit("admin-b", ATTESTATION) == OK
    assert [
        member for member, found in queries.attestations(harness.state, CASE) if found is None
    ] == ["wholesaler"]
    assert harness.submit("gateway-w", ATTESTATION) == OK
    assert all(found for _, found in queries.attestations(harness.state, CASE))


def test_rejects_actions_on_an_erased_patient(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B))
    claim = access("read", RECORD, cited=FOR_B)
    harness.submit("doctor-b", claim, plan("knee"))
    at = logged(harness, claim)
    erase(harness)
    standing = StandingKey(GENERAL, HOSPITAL_A, 0, digest("standing"))
    other = consent_of("anna", "hospital-b", "other")
    for sender, action in (
        ("gateway-a", put(record_of("anna", "new"), "new")),
        ("gateway-a", amendment(3, content="newest")),
        ("gateway-a", RecordRetract(RECORD, 3)),
        ("gateway-b", CategoryOpen(ANNA, GENERAL, digest("other seals"))),
        ("gateway-a", rotation(1)),
        ("gateway-a", key_grant(at)),
        ("anna", grant(other)),
        ("anna", grant(other, standing=(standing,))),
        ("doctor-b", access("again", RECORD, cited=FOR_B)),
        ("doctor-a", access("own", RECORD, actor="doctor-a", basis="author")),
        ("doctor-b", request("please")),
        ("doctor-b", emergency("crash")),
        ("doctor-b", plan("hip")),
        ("anna", CarePlanRespond(case_of("anna", "knee"), 1, "accept", None)),
        ("anna", erasure("again")),
        ("admin-a", hold()),
    ):
        assert harness.submit(sender, action).code == "scope.erased", action
    assert decision(harness, "doctor-a", RECORD).why == "scope.erased"
    assert decision(harness, "anna", everything()).why == "scope.erased"
    assert harness.submit("anna", AccessDispute(at, None)) == OK, "the access log remains"


def test_first_tombstone_takes_effect_within_its_block(harness: Harness) -> None:
    harness.register("ben")
    assert harness.submit("anna", erasure()) == OK
    again = harness.prepared("gateway-a", put(record_of("ben", "scan"), "scan"))
    assert harness.commit(harness.prepared("admin-a", APPROVAL), again).results == (
        OK,
        Result("attachment.erased", "attachments[0].hash"),
    )


@pytest.mark.guarantee("P35", "C18")
def test_erased_hash_cannot_be_referenced_again(harness: Harness) -> None:
    harness.register("ben")
    erase(harness)
    for content in ("x-ray", "amended", "scan"):
        assert harness.submit("gateway-a", put(record_of("ben", content), content)) == Result(
            "attachment.erased", "attachments[0].hash"
        )
        assert queries.is_erased(harness.state, digest(content))
    fine, erased = put(record_of("ben", "a"), "fine"), put(record_of("ben", "b"), "scan")
    assert harness.submit("gateway-a", fine, erased).field == "attachments[1].hash"
    assert harness.submit("gateway-a", fine) == OK


def test_erases_one_category_only(harness: Harness) -> None:
    erase(harness, category=IMAGING)
    assert erased_hashes(harness.state, CASE) == tuple(sorted((digest("scan"), digest("seals"))))
    assert decision(harness, "doctor-a", SCAN).why == "scope.erased"
    assert decision(harness, "doctor-a", RECORD).permit
    reopened = CategoryOpen(ANNA, IMAGING, digest("other seals"))
    assert harness.submit("gateway-b", reopened) == OK
    into = RecordPut(record_of("anna", "n"), IMAGING, 0, digest("n"), digest("k"))
    assert harness.submit("gateway-a", into).code == "category.epoch_not_current"
    out_of = RecordAmend(SCAN, 2, GENERAL, 0, digest("moved"), digest("k"))
    assert harness.submit("gateway-a", out_of) == Result("scope.erased", "actions[0].record")
    assert harness.submit("anna", grant(FOR_B)) == OK
    assert decision(harness, "doctor-b", RECORD).permit
    assert not decision(harness, "doctor-b", SCAN).permit
    assert harness.submit("gateway-a", amendment(3, content="newest")) == OK


def test_erases_all_versions_of_one_record_only(harness: Harness) -> None:
    other = record_of("anna", "other")
    harness.submit("gateway-a", put(other, "other"))
    erase(harness, record=RECORD)
    assert erased_hashes(harness.state, CASE) == tuple(sorted((digest("x-ray"), digest("amended"))))
    assert decision(harness, "doctor-a", RECORD).why == "scope.erased"
    assert decision(harness, "doctor-a", other).permit
    for action in (amendment(3, content="newest"), RecordRetract(RECORD, 3)):
        assert harness.submit("gateway-a", action) == Result("scope.erased", "actions[0].record")
    claim = access("own", RECORD, actor="doctor-a", basis="author")
    assert harness.submit("doctor-a", claim).code == "scope.erased"
    assert harness.submit("anna", erasure("again", record=RECORD)) == Result(
        "scope.erased", "actions[0].records"
    )
    assert harness.submit("gateway-a", put(record_of("anna", "n"), "n")) == OK


def test_refused_second_erasure_of_a_category_leaves_the_first_in_force(harness: Harness) -> None:
    many = [put(record_of("anna", str(number)), str(number)) for number in range(300)]
    harness.submit("gateway-a", *many)
    harness.submit("anna", erasure(category=GENERAL), erasure("again", category=GENERAL))
    again = ErasureApprove(case_of("anna", "again"))
    # The first step of each only looks for shared files.
    assert harness.submit("admin-a", APPROVAL, APPROVAL, again) == OK
    assert harness.submit("admin-a", again).code == "erasure.in_progress"
    harness.pass_time(DAY_MS)
    last = max(record_of("anna", f"new {number}") for number in range(300))
    young = RecordPut(last, GENERAL, 1, digest("young"), digest("k"))
    assert harness.submit("gateway-a", rotation(1), young) == OK
    while harness.submit("admin-a", APPROVAL).ok:
        pass
    harness.set_parameters(retention_ms=DAY_MS)
    assert harness.submit("admin-a", again, again) == OK
    assert decision(harness, "doctor-a", RECORD).why == "scope.erased"
    assert decision(harness, "doctor-a", last).permit
    assert not any(
        queries.is_erased(harness.state, digest(it)) for it in ("young", "seals of epoch 1")
    )


@pytest.mark.guarantee("C18")
def test_erases_key_grants_and_earlier_seals(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B))
    claim = access("read", RECORD, cited=FOR_B)
    harness.submit("doctor-b", claim)
    harness.submit("gateway-a", key_grant(logged(harness, claim)))
    harness.submit("gateway-a", rotation(1), rotation(2))
    erase(harness, category=GENERAL)
    expected = ("seals of epoch 1", "seals of epoch 2", "seals anna", "sealed to reader")
    assert {digest(each) for each in expected} < set(erased_hashes(harness.state, CASE))


def test_large_scope_closes_first_and_takes_several_steps(harness: Harness) -> None:
    many = [put(record_of("anna", str(number)), str(number)) for number in range(300)]
    harness.submit("gateway-a", *many)
    harness.submit("anna", erasure())
    assert harness.submit("admin-a", APPROVAL) == OK
    entry = queries.erasure(harness.state, CASE)
    assert entry is not None
    assert (entry.status, entry.hashes) == ("erasing", STEP_HASHES_MAX)
    assert (
        harness.submit("gateway-a", put(record_of("anna", "late"), "late")).code == "scope.erased"
    )
    assert harness.submit("admin-r", hold()).code == "scope.erased"
    assert harness.submit("gateway-a", ATTESTATION).code == "erasure.not_erased"
    assert harness.submit("admin-r", *[APPROVAL] * 4) == OK
    entry = queries.erasure(harness.state, CASE)
    assert entry is not None
    assert (entry.status, entry.hashes) == ("erased", 305)
    assert entry.approved_by == "hospital-a"
    assert len(erased_hashes(harness.state, CASE)) == 305
    assert all(queries.is_erased(harness.state, digest(str(number))) for number in range(300))


def test_erases_records_written_earlier_in_the_same_block(harness: Harness) -> None:
    harness.submit("anna", erasure())
    results = harness.commit(
        harness.prepared("gateway-a", put(record_of("anna", "late"), "late")),
        harness.prepared("admin-a", APPROVAL),
    ).results
    assert results == (OK, OK)
    assert digest("late") in erased_hashes(harness.state, CASE)
    assert queries.is_erased(harness.state, digest("late"))


@pytest.mark.guarantee("C12", "C19")
def test_retention_protects_organization_records_but_not_self_reports(
    harness: Harness,
) -> None:
    harness.submit("anna", opening(ANNA), put(record_of("anna", "dizzy"), "dizzy"))
    voters = ("admin-a", "admin-b", "admin-w")
    assert decide(harness, change("retain", retention_ms=DAY_MS), voters) == OK
    harness.submit("anna", erasure())
    before = dict(harness.state.entries)
    assert harness.submit("admin-a", APPROVAL) == Result(
        "erasure.retention_unmet", "actions[0].erasure"
    )
    assert harness.state.entries == before
    dizzy = case_of("anna", "dizzy")
    assert harness.submit("anna", erasure("dizzy", record=record_of("anna", "dizzy"))) == OK
    assert harness.submit("admin-a", ErasureApprove(dizzy), ErasureApprove(dizzy)) == OK
    harness.pass_time(DAY_MS)
    assert harness.submit("admin-a", APPROVAL, APPROVAL) == OK
    entry = queries.erasure(harness.state, CASE)
    assert entry is not None
    assert entry.status == "erased"


@pytest.mark.parametrize("category", [None, GENERAL])
def test_retention_found_in_a_later_step_reopens_the_scope(
    harness: Harness, category: bytes | None
) -> None:
    harness.set_parameters(retention_ms=DAY_MS)
    many = [put(record_of("anna", str(number)), str(number)) for number in range(400)]
    harness.submit("gateway-a", *many)
    last = max(each.record for each in many)
    harness.pass_time(DAY_MS)
    version = 3 if last == RECORD else 2
    harness.submit("gateway-a", amendment(version, last, "young"))
    harness.submit("anna", erasure(category=category))
    if category:  # The first step only looks for shared files.
        assert harness.submit("admin-a", APPROVAL) == OK
    assert harness.submit("admin-a", APPROVAL) == OK
    assert decision(harness, "doctor-a", last).why == "scope.erased"
    assert harness.submit("admin-a", APPROVAL) == OK
    entry = queries.erasure(harness.state, CASE)
    assert entry is not None
    assert (entry.status, entry.hashes) == ("refused", 0)
    assert decision(harness, "doctor-a", last).permit
    assert harness.submit("admin-a", APPROVAL).code == "erasure.not_pending"
    assert harness.submit("gateway-a", ATTESTATION).code == "erasure.not_erased"


@pytest.mark.parametrize(
    ("categories", "later_versions", "code"),
    [
        ([GENERAL], 1, "proxy.beyond_scope"),
        ([GENERAL], VERSIONS_CHECKED_MAX, "proxy.beyond_scope"),
        ([GENERAL, IMAGING], VERSIONS_CHECKED_MAX - 1, "ok"),
        ([], VERSIONS_CHECKED_MAX, "ok"),
    ],
)
def test_proxy_needs_the_category_of_every_version_to_erase_a_record(
    harness: Harness, categories: list[bytes], later_versions: int, code: str
) -> None:
    moves = (amendment(2 + each, SCAN, f"general {each}") for each in range(later_versions))
    assert harness.submit("gateway-a", *moves) == OK
    scope = appointment("carol", "erasure", categories=categories, new=True)
    assert harness.submit("anna", scope, approvals=[("carol", key("carol"))]) == OK
    assert harness.submit("carol", erasure(record=SCAN)).code == code


def test_checks_who_requests_an_erasure(harness: Harness) -> None:
    assert harness.bars(erasure(), "gateway-a")
    assert harness.submit("guardian-a", erasure()).code == "patient.not_sender"
    cosigned = [("carol", key("carol"))]
    scope = appointment("carol", "erasure", categories=[IMAGING], new=True)
    harness.submit("anna", scope, approvals=cosigned)
    for beyond in (erasure(), erasure(category=GENERAL), erasure(record=RECORD)):
        assert harness.submit("carol", beyond).code == "proxy.beyond_scope"
    assert harness.submit("carol", erasure(record=SCAN)) == OK
    assert harness.submit("anna", erasure()).code == "erasure.exists"
    missing = erasure("x", record=record_of("anna", "missing"))
    assert harness.submit("anna", missing) == Result("record.unknown", "actions[0].records")


def test_checks_who_approves_and_attests(harness: Harness) -> None:
    assert harness.submit("admin-a", APPROVAL).code == "erasure.unknown"
    assert harness.submit("gateway-a", ATTESTATION).code == "erasure.unknown"
    harness.submit("anna", erasure())
    assert harness.bars(APPROVAL, "doctor-a", "gateway-a", "anna")
    assert harness.submit("admin-b", APPROVAL) == Result(
        "erasure.not_approver", "actions[0].erasure"
    )
    assert harness.submit("auditor-a", APPROVAL) == OK
    assert harness.submit("auditor-a", APPROVAL).code == "erasure.not_pending"
    assert harness.bars(ATTESTATION, "doctor-a", "anna")
    assert harness.submit("admin-r", ATTESTATION) == Result(
        "erasure.not_storing", "actions[0].erasure"
    )
    assert harness.submit("gateway-a", ATTESTATION) == OK
    assert harness.submit("admin-a", ATTESTATION).code == "erasure.attested_already"


@pytest.mark.guarantee("C19")
def test_legal_holds_block_only_their_scope(harness: Harness) -> None:
    assert harness.submit("admin-a", hold(category=IMAGING)) == OK
    for held in (erasure(category=IMAGING), erasure(record=SCAN)):
        assert harness.submit("anna", held).code == "erasure.on_hold"
    assert harness.submit("anna", erasure(category=GENERAL)) == OK
    assert harness.submit("auditor-r", hold("second")) == OK
    assert harness.submit("admin-a", APPROVAL).code == "erasure.on_hold", (
        "a later hold also blocks it"
    )
    for name in ("hold", "second"):
        assert harness.submit("admin-r", HoldLift(case_of("anna", name))) == OK
    assert harness.submit("admin-a", APPROVAL) == OK
    listed = dict(HOLD.page(harness.state, ANNA, limit=9))
    assert [entry.lifted_by for entry in listed.values()] == [person("admin-r")] * 2


@pytest.mark.parametrize("later_versions", [1, 2, VERSIONS_CHECKED_MAX])
@pytest.mark.parametrize("is_retracted", [False, True])
@pytest.mark.parametrize("is_requested_first", [False, True])
def test_legal_hold_covers_a_record_that_left_its_category(
    harness: Harness, later_versions: int, *, is_retracted: bool, is_requested_first: bool
) -> None:
    """Erasing a record erases all of its versions, including those in the held category."""
    versions = range(2, 2 + later_versions)
    moves: list[Action] = [amendment(each, SCAN, f"general {each}") for each in versions]
    moves += [RecordRetract(SCAN, versions.stop)] if is_retracted else []
    assert harness.submit("gateway-a", *moves) == OK
    if is_requested_first:
        assert harness.submit("anna", erasure(record=SCAN)) == OK
    assert harness.submit("admin-a", hold(category=IMAGING)) == OK
    attempt = ("admin-a", APPROVAL) if is_requested_first else ("anna", erasure(record=SCAN))
    assert harness.submit(*attempt).code == "erasure.on_hold"
    assert harness.submit("anna", erasure("never held", record=RECORD)) == OK
    assert harness.submit("admin-a", HoldLift(case_of("anna", "hold"))) == OK
    assert harness.submit(*attempt) == OK


def test_checks_who_places_and_lifts_legal_holds(harness: Harness) -> None:
    lift_it = HoldLift(case_of("anna", "hold"))
    assert harness.submit("admin-a", lift_it).code == "hold.unknown"
    assert harness.bars(hold(), "doctor-a", "gateway-a", "anna")
    assert harness.submit("admin-b", hold()) == Result("hold.not_permitted", "actions[0].hold")
    assert harness.submit("admin-a", hold("x", "nobody")).code == "patient.unknown"
    assert harness.submit("admin-r", hold()) == OK
    assert harness.submit("admin-r", hold()).code == "hold.exists"
    assert harness.bars(lift_it, "anna")
    assert harness.submit("admin-a", lift_it).code == "hold.not_permitted"
    assert harness.submit("auditor-r", lift_it) == OK
    assert harness.submit("auditor-r", lift_it).code == "hold.lifted_already"


def test_legal_holds_per_patient_are_bounded(harness: Harness) -> None:
    holds = [hold(str(number)) for number in range(64)]
    assert harness.submit("admin-a", *holds) == OK
    assert harness.submit("admin-a", hold("one more")).code == "hold.too_many"


def test_category_limit_still_allows_a_full_erasure(harness: Harness) -> None:
    state = ScopeEntry(
        0,
        False,
        tuple(
            CategoryScope(number.to_bytes(16, "big"), 1, 1, 1)
            for number in range(SCOPED_CATEGORIES_MAX)
        ),
    )
    harness.state.entries[SCOPE.key(ANNA)] = SCOPE.encode(state)
    harness.submit("anna", erasure(category=IMAGING))
    assert harness.submit("admin-a", APPROVAL).code == "erasure.too_many_categories"
    everything_else = case_of("anna", "all")
    assert harness.submit("anna", erasure("all")) == OK
    assert harness.submit("admin-a", ErasureApprove(everything_else)) == OK


def test_erasing_a_record_keeps_an_attachment_with_the_same_hash(
    harness: Harness,
) -> None:
    victim = digest("somebody else's")
    patient, case = victim[:16], victim[:16] + bytes(16)
    with patch.object(
        harness_module, "person", lambda name: patient if name == "x" else person(name)
    ):
        assert harness.commit(harness.registering("x", "gateway-b", put(victim))).results == (OK,)
        assert harness.submit("x", ErasureRequest(case, None, (victim,))) == OK
    assert harness.submit("admin-b", ErasureApprove(case)) == OK
    assert is_record_erased(decoded(harness.state), victim)
    assert not queries.is_erased(harness.state, victim)


def test_erasure_reaches_no_file_of_another_author_or_patient(harness: Harness) -> None:
    harness.register("ben")
    bens, letter = record_of("ben", "file"), record_of("anna", "letter")
    files = (bens, SCAN, record_of("anna", "unknown"))
    own = RecordPut(letter, GENERAL, 0, digest("letter"), digest("k"), None, files)
    assert harness.submit("gateway-a", put(bens, "file"), own) == OK
    diary = new_record_id(ANNA, bytes(16), ANNA, ANNA)
    theirs = RecordPut(diary, GENERAL, 0, digest("diary"), digest("k"), None, (RECORD,))
    assert harness.submit("anna", CategoryOpen(ANNA, GENERAL, digest("own seals")), theirs) == OK
    assert harness.submit("anna", ErasureRequest(CASE, None, tuple(sorted((letter, diary))))) == OK
    assert harness.submit("admin-a", APPROVAL) == OK
    assert set(erased_hashes(harness.state, CASE)) == set(map(digest, ("letter", "diary", "scan")))
    assert len(list(harness.state.scan(ERASURE.prefix))) == 1


@pytest.mark.parametrize("category", [None, IMAGING])
def test_proxy_erases_no_file_outside_their_categories(
    harness: Harness, category: bytes | None
) -> None:
    letter = record_of("anna", "letter")
    written = RecordPut(letter, IMAGING, 0, digest("letter"), digest("k"), None, (RECORD, SCAN))
    assert harness.submit("gateway-a", written) == OK
    scope = appointment("carol", "erasure", categories=[IMAGING], new=True)
    assert harness.submit("anna", scope, approvals=[("carol", key("carol"))]) == OK
    asked = erasure(category=category, record=None if category else letter)
    assert harness.submit("carol", asked) == OK
    assert harness.submit("admin-a", APPROVAL) == OK
    rest = [part for part, entry in ERASURE.scan(harness.state) if entry.ended_ms is None]
    assert [harness.submit("admin-a", ErasureApprove(it)).code for it in rest] == ["erasure.void"]
    state = decoded(harness.state)
    assert [is_record_erased(state, it) for it in (letter, SCAN, RECORD)] == [True, True, False]


def test_proxys_request_lapses_when_the_record_leaves_their_categories(harness: Harness) -> None:
    scope = appointment("carol", "erasure", categories=[IMAGING], new=True)
    assert harness.submit("anna", scope, approvals=[("carol", key("carol"))]) == OK
    assert harness.submit("carol", erasure(record=SCAN)) == OK
    assert harness.submit("gateway-a", amendment(2, SCAN, "general")) == OK
    assert harness.submit("admin-a", APPROVAL).code == "erasure.void"
