"""Proposals, votes and the effects of a suspension (invariants 15 and 16 of
docs/internals/ledger.md)."""

from collections.abc import Iterator

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage, Rejected
from ledger.access.patient_queries import attestations, is_erased
from ledger.actions import ACTION, Action, decode_action
from ledger.execute import ExecutionFailed, check
from ledger.governance import queries as governance_queries
from ledger.governance.voting import PROPOSAL_MS, count
from ledger.ids import organization_owner
from ledger.records.erasures import STEP_HASHES_MAX
from ledger.schema.care import ErasureApprove, ErasureAttest
from ledger.schema.consortium import OrganizationSuspend, ProposalEntry, StorageDeclare
from ledger.schema.fields import Side
from ledger.schema.identity import SUSPENSION, KeyRotate, PrincipalEnroll, SuspensionEntry
from ledger.schema.record import (
    SOURCE,
    CategoryOpen,
    RecordAmend,
    RecordRetract,
    SourceErase,
    SourcePut,
)
from tests.ledger.consent_harness import (
    ANNA,
    access,
    appointment,
    case_of,
    consent_of,
    decision,
    emergency,
    erasure,
    grant,
    key_grant,
    logged,
    plan,
    request,
    revoke,
    rotation,
)
from tests.ledger.governance_harness import decide, reinstatement, suspension, vote
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    DictState,
    Harness,
    digest,
    key,
    opening,
    person,
    put,
    record_by,
    record_of,
)

RECORD = record_of("anna", "x-ray")
FOR_B = consent_of("anna", "hospital-b")
SUSPENDED = Result("organization.suspended", "sender")
OTHERS_THAN_B = ("admin-a", "admin-r", "admin-w")
EXPIRY_MS = PROPOSAL_MS


@pytest.fixture
def harness() -> Harness:
    """Sets up Anna at hospital A, with a record that hospital B may read."""
    harness = Harness()
    harness.register("anna")
    harness.submit("gateway-a", put(RECORD, "x-ray"))
    harness.submit("anna", grant(FOR_B))
    return harness


def standing(harness: Harness, name: str) -> ProposalEntry:
    found = governance_queries.proposal(harness.state, person(name))
    assert found is not None
    return found


def reads(harness: Harness, name: str) -> Result:
    return harness.submit("doctor-b", access(name, RECORD, cited=FOR_B))


def test_members_suspend_and_reinstate_another(harness: Harness) -> None:
    assert reads(harness, "before") == OK
    assert harness.submit("admin-a", suspension("out", "hospital-b")) == OK
    opened_ms = harness.timestamp_ms
    for administrator in ("admin-a", "admin-r"):
        assert harness.submit(administrator, vote("out")) == OK
    assert standing(harness, "out") == ProposalEntry(
        OrganizationSuspend("hospital-b"),
        "hospital-a",
        person("admin-a"),
        opened_ms,
        opened_ms + EXPIRY_MS,
        "open",
        None,
        0,
    )
    assert reads(harness, "meanwhile") == OK
    assert harness.submit("admin-w", vote("out")) == OK
    entry = standing(harness, "out")
    assert (entry.status, entry.decided_ms) == ("enacted", harness.timestamp_ms)
    assert governance_queries.suspended_members(harness.state) == ("hospital-b",)
    assert decision(harness, "doctor-b", RECORD).why == "reader.suspended"
    assert reads(harness, "suspended") == SUSPENDED

    assert decide(harness, reinstatement("in", "hospital-b"), OTHERS_THAN_B) == OK
    assert governance_queries.suspended_members(harness.state) == ()
    assert reads(harness, "after") == OK
    votes = governance_queries.votes_on(harness.state, person("in"))
    assert sorted(each.organization for each in votes) == ["hospital-a", "regulator", "wholesaler"]


def test_suspension_applies_within_its_block_and_reinstatement_after_it(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), ("admin-a", "admin-r"))
    block = (
        harness.prepared("doctor-b", access("1", RECORD, cited=FOR_B)),
        harness.prepared("admin-w", vote("out")),
        harness.prepared("doctor-b", access("2", RECORD, cited=FOR_B)),
    )
    with pytest.raises(ExecutionFailed) as caught:
        harness.commit(*block)
    refusal = caught.value.refused[2]
    assert Result(refusal.code, refusal.field) == SUSPENDED
    assert harness.commit(*block[:2]).results == (OK, OK)
    decide(harness, reinstatement("in", "hospital-b"), ("admin-a", "admin-r"))
    deciding = harness.prepared("admin-w", vote("in"))
    read = harness.prepared("doctor-b", access("3", RECORD, cited=FOR_B))
    with pytest.raises(InvalidMessage, match=r"organization\.suspended at transactions\[1\]"):
        harness.commit(deciding, read)
    assert harness.commit(deciding).results == harness.commit(read).results == (OK,)


def test_suspended_member_cannot_repeat_a_duty_without_end(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), ("admin-a", "admin-r", "admin-w"))
    for _ in range(10):
        assert harness.submit("admin-b", StorageDeclare(None)) == OK
    with pytest.raises(ExecutionFailed) as caught:
        harness.commit(harness.prepared("admin-b", StorageDeclare(None)))
    assert caught.value.refused[0].code == "organization.too_many_duties"


def test_rejected_vote_has_no_effect(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), ("admin-a", "admin-r"))
    spoilt = harness.submit("admin-w", vote("out"), vote("none"))
    assert spoilt == Result("proposal.unknown", "actions[1].proposal")
    assert reads(harness, "1") == OK
    assert standing(harness, "out").status == "open"


# Eligibility and timing.


def test_each_member_has_one_final_vote(harness: Harness) -> None:
    again = PrincipalEnroll(person("other"), "administrator", key("other").public, ENCRYPTION)
    assert harness.submit("admin-a", again) == OK
    assert harness.submit("admin-r", suspension("out", "hospital-b")) == OK
    assert harness.submit("admin-a", vote("out")) == OK
    for administrator, side in (("admin-a", "for"), ("other", "for"), ("other", "against")):
        assert harness.submit(administrator, vote("out", side)) == Result(  # type: ignore[arg-type]
            "proposal.voted_already", "actions[0].proposal"
        )
    counted = governance_queries.count_on(harness.state, person("out"), standing(harness, "out"))
    assert (counted.in_favor, counted.against) == (1, 0)


def test_one_vote_against_declines_a_unanimous_decision(harness: Harness) -> None:
    assert harness.submit("admin-r", suspension("out", "hospital-b"), vote("out")) == OK
    assert harness.submit("admin-a", vote("out", "against")) == OK
    assert standing(harness, "out").status == "declined"
    ended = Result("proposal.ended", "actions[0].proposal")
    assert harness.submit("admin-w", vote("out")) == ended


@pytest.mark.parametrize(
    "sender", ["doctor-a", "gateway-a", "auditor-r", "sensor-a", "anna", "guardian-a"]
)
def test_only_administrators_open_proposals_and_vote(harness: Harness, sender: str) -> None:
    refused = Result("sender.wrong_kind", "actions[0].type")
    assert harness.submit(sender, suspension("out", "hospital-b")) == refused
    harness.submit("admin-a", suspension("out", "hospital-b"))
    assert harness.submit(sender, vote("out")) == refused
    assert governance_queries.votes_on(harness.state, person("out")) == ()


def test_member_may_propose_but_not_vote_about_itself(harness: Harness) -> None:
    assert harness.submit("admin-b", suspension("out", "hospital-b")) == OK
    for side in ("for", "against"):
        assert harness.submit("admin-b", vote("out", side)) == Result(
            "proposal.concerned", "actions[0].proposal"
        )
    for administrator in OTHERS_THAN_B:
        assert harness.submit(administrator, vote("out")) == OK
    assert harness.submit("admin-b", reinstatement("in", "hospital-b")) == SUSPENDED


def test_decided_proposal_accepts_no_votes(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert decide(harness, reinstatement("in", "hospital-b"), OTHERS_THAN_B) == OK
    ended = Result("proposal.ended", "actions[0].proposal")
    assert harness.submit("admin-b", vote("in")) == ended
    assert harness.submit("admin-a", vote("out")) == ended


def test_proposal_expires_by_block_time(harness: Harness) -> None:
    harness.submit("admin-a", suspension("out", "hospital-b"), vote("out"))
    entry = standing(harness, "out")
    harness.pass_time(entry.expires_ms - harness.next_block.timestamp_ms - 1)
    assert harness.submit("admin-r", vote("out")) == OK
    assert harness.submit("admin-w", vote("out")) == Result("proposal.ended", "actions[0].proposal")
    assert standing(harness, "out").status == "open"
    assert governance_queries.suspended_members(harness.state) == ()


def test_validates_the_proposal_subject(harness: Harness) -> None:
    unknown = harness.submit("admin-a", suspension("out", "nobody"))
    assert unknown == Result("organization.unknown", "actions[0].subject.organization")
    vain = Result("proposal.no_change", "actions[0].subject")
    assert harness.submit("admin-a", reinstatement("in", "hospital-b")) == vain
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("admin-a", suspension("again", "hospital-b")) == vain
    taken = harness.submit("admin-a", reinstatement("out", "hospital-b"))
    assert taken == Result("proposal.exists", "actions[0].proposal")
    assert harness.submit("admin-a", vote("none")) == Result(
        "proposal.unknown", "actions[0].proposal"
    )


def test_suspended_members_vote_stops_counting(harness: Harness) -> None:
    harness.submit("admin-b", suspension("first", "wholesaler"), vote("first"))
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("admin-b", vote("out")) == SUSPENDED
    assert harness.submit("admin-a", vote("first")) == OK
    entry = standing(harness, "first")
    assert entry.status == "declined", "the two remaining voters are not a majority of four"
    counted = governance_queries.count_on(harness.state, person("first"), entry)
    assert (counted.voters, counted.needed, counted.in_favor) == (2, 3, 1)


def test_half_of_the_members_cannot_take_over_after_a_suspension(harness: Harness) -> None:
    decide(harness, suspension("w", "wholesaler"), ("admin-a", "admin-b", "admin-r"))
    second = harness.submit("admin-a", suspension("r", "regulator"), vote("r"))
    assert second == Result("proposal.too_few_voters", "actions[0].subject")
    everyone = ("admin-a", "admin-b", "admin-r")
    assert decide(harness, reinstatement("back", "wholesaler"), everyone) == OK
    assert governance_queries.suspended_members(harness.state) == ()


def test_sole_member_decides_alone_except_about_itself() -> None:
    assert count([b"one"], (), {b"one": "for"}).status == "enacted"
    assert count([b"one"], {b"one"}, {b"one": "for"}).status == "declined"


@pytest.mark.parametrize(
    ("voters", "needed"), [(1, 2), (2, 2), (3, 3), (4, 3), (5, 4), (6, 5), (9, 7), (99, 67)]
)
def test_threshold_is_over_two_thirds_of_eligible_members(voters: int, needed: int) -> None:
    members = [bytes([number]) for number in range(voters)]
    votes: dict[bytes, Side] = dict.fromkeys(members[: needed - 1], "for")
    counted = count([*members, b"concerned"], {b"concerned"}, votes | {b"concerned": "for"})
    assert (counted.voters, counted.needed) == (voters, needed)
    assert counted.in_favor == min(voters, needed - 1)
    assert counted.status == ("open" if voters >= needed else "declined")
    if voters >= needed:
        votes[members[needed - 1]] = "for"
        assert count(members, (), votes).status == "enacted"
        against: dict[bytes, Side] = dict.fromkeys(members[: voters - needed + 1], "against")
        assert count(members, (), against).status == "declined"
        against.popitem()
        assert count(members, (), against).status == "open"


def test_unknown_subject_is_malformed() -> None:
    action = ACTION.encode(suspension("out", "hospital-b"))
    assert decode_action(action, "actions[0]") == suspension("out", "hospital-b")
    for wrong, field in (
        (action.replace(b"organization.suspend", b"organization.explode"), "actions[0].subject"),
        (action.replace(b"hospital-b", b"HOSPITAL-B"), "actions[0].subject"),
    ):
        with pytest.raises(InvalidMessage) as refused:
            decode_action(wrong, "actions[0]")
        assert refused.value.code == "codec.wrong_type"
        assert refused.value.field.startswith(field)


# Transactions of a suspended organization.


def signed_by_b() -> Iterator[tuple[str, Action]]:
    """Yields actions that staff of hospital B could send."""
    owner = organization_owner("hospital-b")
    about_b = record_by("hospital-b", "minutes")
    yield "doctor-b", put(record_of("anna", "visit"))
    yield "doctor-b", RecordAmend(about_b, 2, GENERAL, 0, digest("2"), digest("k"))
    yield "doctor-b", RecordRetract(about_b, 2)
    yield "gateway-b", opening(owner)
    yield "gateway-b", CategoryOpen(ANNA, GENERAL, digest("seals"))
    yield "gateway-b", rotation(1)
    yield "gateway-b", access("1", RECORD, actor="doctor-b", cited=FOR_B)
    yield "doctor-b", request("please")
    yield "doctor-b", emergency("crash")
    yield "doctor-b", plan("knee")
    yield "admin-b", PrincipalEnroll(person("new"), "clinician", key("new").public, ENCRYPTION)
    yield "nurse-b", KeyRotate(person("nurse-b"), None, ENCRYPTION, 0)
    yield "admin-b", ErasureApprove(case_of("anna", "erasure"))
    yield "admin-b", suspension("revenge", "hospital-a")
    yield "admin-b", vote("other")


@pytest.mark.guarantee("L10", "P9", "P44")
@pytest.mark.parametrize(("sender", "action"), list(signed_by_b()))
def test_suspended_organization_cannot_sign(harness: Harness, sender: str, action: Action) -> None:
    harness.submit("admin-a", suspension("other", "wholesaler"))
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    before = dict(harness.state.entries)
    assert harness.submit(sender, action) == SUSPENDED
    assert harness.state.entries == before
    with pytest.raises(Rejected) as refused:
        check(harness.state, harness.next_block, harness.prepared(sender, action))
    assert (refused.value.code, refused.value.field) == (SUSPENDED.code, SUSPENDED.field)


@pytest.mark.guarantee("P9")
def test_suspended_organization_can_only_attest_erasures(harness: Harness) -> None:
    case = case_of("anna", "erasure")
    harness.submit("anna", erasure())
    harness.submit("admin-a", ErasureApprove(case))
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    both = (ErasureAttest(case), put(record_by("hospital-b", "minutes")))
    assert harness.submit("gateway-b", *both) == SUSPENDED
    assert harness.submit("gateway-b", ErasureAttest(case)) == OK
    assert dict(attestations(harness.state, case))["hospital-b"] is not None
    # Its node withholds attestations while the declared object store is not the one in use.
    assert harness.submit("admin-b", StorageDeclare(None)) == OK


def test_sources_of_a_suspended_organization_go_only_with_their_records(harness: Harness) -> None:
    harness.register("bert", "gateway-b")
    record, source = record_of("bert", "x-ray"), record_of("bert", "message")
    stored, erased = (
        SourcePut(source, (record,), digest("m"), digest("k")),
        SourceErase(source, "hospital-b"),
    )
    asked = erasure(patient="bert", record=record)
    assert harness.submit("gateway-b", put(record), stored) == OK
    assert harness.submit("gateway-a", stored).code == "record.not_author"
    assert harness.submit("gateway-a", erased).code == "record.not_author"
    for name in map(str, range(STEP_HASHES_MAX)):
        more = SourcePut(record_of("bert", name), (record,), digest(name), digest("k"))
        assert harness.submit("gateway-b", more) == OK
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("gateway-b", erased) == SUSPENDED
    assert harness.submit("bert", asked) == OK
    assert harness.submit("admin-r", ErasureApprove(asked.erasure)) == OK
    assert harness.submit("gateway-b", ErasureAttest(asked.erasure)).code == "erasure.not_erased"
    assert harness.submit("admin-r", ErasureApprove(asked.erasure)) == OK
    assert all(is_erased(harness.state, it.ciphertext) for _, it in SOURCE.scan(harness.state))
    assert harness.submit("gateway-b", ErasureAttest(asked.erasure)) == OK


@pytest.mark.guarantee("P44")
def test_suspension_does_not_affect_patients_and_proxies(harness: Harness) -> None:
    harness.register("bert", "gateway-b")
    guardian = appointment("guardian-b", "consent", new=True)
    consents = [consent_of("bert", "hospital-a", name) for name in ("1", "2")]
    new_guardian = [("guardian-b", key("guardian-b"))]
    assert harness.submit("bert", guardian, approvals=new_guardian) == OK
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("bert", *map(grant, consents)) == OK
    assert harness.submit("bert", revoke(consents[0])) == OK
    assert harness.submit("guardian-b", revoke(consents[1])) == OK
    # A person registered by the suspended hospital can still co-sign for themselves.
    again = appointment("bert", "read")
    assert harness.submit("anna", again, approvals=[("bert", key("bert"))]) == OK


@pytest.mark.guarantee("P44")
def test_suspended_staff_cannot_cosign(harness: Harness) -> None:
    by_b = [("admin-b", key("admin-b"))]
    assert harness.submit("gateway-a", put(record_of("anna", "1")), approvals=by_b) == OK
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("gateway-a", put(record_of("anna", "2")), approvals=by_b) == Result(
        "organization.suspended", "approvals[0].principal"
    )


@pytest.mark.guarantee("P9", "P44")
def test_suspension_blocks_key_grants_until_lifted(harness: Harness) -> None:
    claim = access("1", RECORD, cited=FOR_B)
    harness.submit("doctor-b", claim)
    at = logged(harness, claim)
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("gateway-a", key_grant(at)).code == "access.basis_not_active"
    decide(harness, reinstatement("in", "hospital-b"), OTHERS_THAN_B)
    assert harness.submit("gateway-a", key_grant(at)) == OK


def test_suspension_records_its_time_and_affects_no_one_else(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), OTHERS_THAN_B)
    entry = harness.state.entries[SUSPENSION.key(organization_owner("hospital-b"))]
    assert SUSPENSION.decode(entry) == SuspensionEntry(harness.timestamp_ms)
    assert harness.submit("gateway-a", put(record_of("anna", "later"))) == OK


class Watched(DictState):
    """A state that records which keys were read."""

    def __init__(self, entries: dict[bytes, bytes]) -> None:
        super().__init__(entries)
        self.asked: list[bytes] = []
        self.scanned: list[bytes] = []

    def get(self, key: bytes) -> bytes | None:
        self.asked.append(key)
        return super().get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        self.scanned.append(prefix)
        return super().scan(prefix, after)


def test_block_checks_for_suspensions_once_if_there_are_none(harness: Harness) -> None:
    watched = harness.state = Watched(harness.state.entries)
    puts = [harness.prepared("gateway-a", put(record_of("anna", str(n)), str(n))) for n in range(9)]
    assert harness.commit(*puts).results == (OK,) * 9
    assert watched.scanned.count(SUSPENSION.prefix) == 1
    assert not [each for each in watched.asked if each.startswith(SUSPENSION.prefix)]


def test_proposals_are_paginated(harness: Harness) -> None:
    names = ["one", "two", "three"]
    for name in names:
        harness.submit("admin-a", suspension(name, "hospital-b"))
    ids = sorted(map(person, names))
    found = governance_queries.proposals(harness.state, limit=2)
    assert [proposal for proposal, _ in found] == ids[:2]
    (last,) = governance_queries.proposals(harness.state, limit=2, after=ids[1])
    assert last == (ids[2], governance_queries.proposal(harness.state, ids[2]))
