"""Announcing nodes, changing the validator set by vote, and rotating consensus keys (invariant 15
of docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.genesis import NodeEntry
from chain.keys import ED25519
from chain.readiness import SignedReadiness
from chain.validators import VALIDATORS_MAX, Validator, ValidatorSet, quorum
from ledger import queries
from ledger.governance import queries as governance_queries
from ledger.governance.membership import READY_HEIGHTS_MAX, READY_MS_MAX
from ledger.prepare import check_embedded_signatures, prepare
from ledger.schema.identity import ORGANIZATION, VALIDATOR_SET
from tests.ledger.governance_harness import (
    ADMINISTRATORS,
    admission,
    announcement,
    announcing,
    decide,
    node_of,
    ready,
    reinstatement,
    removal,
    suspension,
    vote,
    votes_of,
)
from tests.ledger.harness import Harness, encoded, genesis, key, person
from tests.support.signatures import BLANK_SIGNATURE

FIRST = ("hospital-a", "hospital-b", "wholesaler")
"""The genesis validators. The regulator is a member without a node."""
OTHERS_THAN_R = ("admin-a", "admin-b", "admin-w")
OTHERS_THAN_W = ("admin-a", "admin-b", "admin-r")
NOT_READY = Result("validator.not_ready", "actions[0].readiness")


@pytest.fixture
def harness() -> Harness:
    return Harness()


def voting(harness: Harness) -> tuple[str, ...]:
    return queries.validators(harness.state).members


def node(harness: Harness, member: str) -> NodeEntry | None:
    found = queries.organization(harness.state, member)
    assert found is not None
    return found.node


def status(harness: Harness, name: str) -> str:
    found = governance_queries.proposal(harness.state, person(name))
    assert found is not None
    return found.status


def grow(harness: Harness, heights: int) -> None:
    """Advances the height without advancing the time."""
    harness.height += heights


# Node announcements.


def test_announcing_a_node_does_not_make_a_validator(harness: Harness) -> None:
    before = harness.state.entries[VALIDATOR_SET.key()]
    assert node(harness, "regulator") is None
    assert harness.submit("admin-r", announcement(harness, "regulator")) == OK
    assert node(harness, "regulator") == node_of("regulator")
    assert harness.state.entries[VALIDATOR_SET.key()] == before
    assert harness.submit("admin-r", announcement(harness, "regulator", 1)) == OK
    assert node(harness, "regulator") == node_of("regulator", 1)


def test_new_node_need_not_have_caught_up(
    harness: Harness,
) -> None:
    grow(harness, 5 * READY_HEIGHTS_MAX)
    at_its_start = ready(harness, "regulator", behind=harness.height)
    assert at_its_start.readiness.height == 0
    assert harness.submit("admin-r", announcing(node_of("regulator"), at_its_start)) == OK


@pytest.mark.parametrize("sender", ["auditor-r", "doctor-a", "sensor-a", "gateway-a"])
def test_only_administrators_announce_nodes(harness: Harness, sender: str) -> None:
    member = "regulator" if sender == "auditor-r" else "hospital-a"
    assert harness.submit(sender, announcement(harness, member, 1)) == Result(
        "sender.wrong_kind", "actions[0].type"
    )


def test_rejects_readiness_of_another_member_or_key(harness: Harness) -> None:
    theirs = announcing(node_of("regulator"), ready(harness, "hospital-b"))
    assert harness.submit("admin-r", theirs) == Result(
        "readiness.other_member", "actions[0].readiness.readiness.member"
    )
    another = announcing(node_of("regulator", 1), ready(harness, "regulator", 2))
    assert harness.submit("admin-r", another) == Result(
        "readiness.other_key", "actions[0].readiness.readiness.consensus_key"
    )
    assert node(harness, "regulator") is None


def test_key_and_certificate_belong_to_one_member(harness: Harness) -> None:
    """Hospital B's key cannot be used to sign for the regulator."""
    taken = key(votes_of("hospital-b"))
    word = ready(harness, "regulator").readiness
    stolen = SignedReadiness(replace(word, consensus_key=taken.public), BLANK_SIGNATURE)
    entry = replace(node_of("regulator"), consensus_key=taken.public)
    assert harness.submit("admin-r", announcing(entry, stolen)) == Result(
        "node.key_taken", "actions[0].node.consensus_key"
    )
    posing = replace(
        node_of("regulator"), transport_certificate=node_of("hospital-b").transport_certificate
    )
    assert harness.submit("admin-r", announcing(posing, ready(harness, "regulator"))) == Result(
        "node.certificate_taken", "actions[0].node.transport_certificate"
    )


def test_rejects_stale_or_future_readiness(harness: Harness) -> None:
    harness.pass_time(READY_MS_MAX * 2)
    for late_ms in (-READY_MS_MAX - 1, READY_MS_MAX + 1):
        stale = announcing(node_of("regulator"), ready(harness, "regulator", late_ms=late_ms))
        assert harness.submit("admin-r", stale) == Result(
            "readiness.stale", "actions[0].readiness.readiness.at_ms"
        )
    for late_ms in (-READY_MS_MAX, READY_MS_MAX):
        fresh = announcing(node_of("regulator"), ready(harness, "regulator", late_ms=late_ms))
        assert harness.submit("admin-r", fresh) == OK


def test_validator_key_rotates_from_the_next_height(harness: Harness) -> None:
    assert harness.submit("admin-b", announcement(harness, "hospital-b", 1)) == OK
    validators = queries.validators(harness.state)
    assert validators.members == FIRST
    assert validators.key("hospital-b") == key(votes_of("hospital-b", 1)).public
    assert validators.key("hospital-a") == key(votes_of("hospital-a")).public
    assert node(harness, "hospital-b") == node_of("hospital-b", 1)


def test_applies_two_changes_in_one_block(harness: Harness) -> None:
    execution = harness.commit(
        harness.prepared("admin-a", announcement(harness, "hospital-a", 1)),
        harness.prepared("admin-b", announcement(harness, "hospital-b", 1)),
    )
    assert execution.results == (OK, OK)
    changed = execution.writes[VALIDATOR_SET.key()]
    assert changed is not None
    validators = ValidatorSet.decode(changed)
    for member in ("hospital-a", "hospital-b"):
        assert validators.key(member) == key(votes_of(member, 1)).public


def test_key_rotation_requires_a_caught_up_node(harness: Harness) -> None:
    grow(harness, READY_HEIGHTS_MAX + 9)
    behind = ready(harness, "hospital-b", 1, behind=READY_HEIGHTS_MAX)
    assert harness.submit("admin-b", announcing(node_of("hospital-b", 1), behind)) == Result(
        "readiness.stale", "actions[0].readiness.readiness.height"
    )
    ahead = ready(harness, "hospital-b", 1, behind=-2)
    assert harness.submit("admin-b", announcing(node_of("hospital-b", 1), ahead)) == Result(
        "readiness.stale", "actions[0].readiness.readiness.height"
    )
    assert queries.validators(harness.state) == genesis().validators
    just = ready(harness, "hospital-b", 1, behind=READY_HEIGHTS_MAX - 1)
    assert harness.submit("admin-b", announcing(node_of("hospital-b", 1), just)) == OK
    foremost = ready(harness, "hospital-b", 2, behind=-1)
    assert harness.submit("admin-b", announcing(node_of("hospital-b", 2), foremost)) == OK


def test_disconnected_validator_can_announce_a_new_address(harness: Harness) -> None:
    """It lost its certificate, so it cannot catch up. Its consensus key stays the same."""
    grow(harness, 5 * READY_HEIGHTS_MAX)
    alone = ready(harness, "hospital-b", behind=harness.height)
    assert harness.submit("admin-b", announcing(node_of("hospital-b"), alone)) == OK
    assert node(harness, "hospital-b") == node_of("hospital-b")
    assert queries.validators(harness.state) == genesis().validators


def test_suspended_member_cannot_announce(harness: Harness) -> None:
    decide(harness, suspension("out", "hospital-b"), ("admin-a", "admin-r", "admin-w"))
    assert harness.submit("admin-b", announcement(harness, "hospital-b", 1)) == Result(
        "organization.suspended", "sender"
    )


@pytest.mark.parametrize("public", [bytes(32), b"\x01" + bytes(31), b"\xff" * 32])
def test_rejects_weak_consensus_keys(harness: Harness, public: bytes) -> None:
    wrong = announcing(
        replace(node_of("regulator"), consensus_key=ED25519 + public), ready(harness, "regulator")
    )
    with pytest.raises(InvalidMessage) as refused:
        harness.prepared("admin-r", wrong)
    assert refused.value.code == "key.invalid_point"
    assert refused.value.field == "actions[0].node.consensus_key"


# Admission.


def announced(harness: Harness) -> None:
    assert harness.submit("admin-r", announcement(harness, "regulator")) == OK


def test_other_members_admit_a_validator(harness: Harness) -> None:
    announced(harness)
    proposal = admission("in", "regulator")
    assert decide(harness, proposal, OTHERS_THAN_R[:2], [ready(harness, "regulator")]) == OK
    assert voting(harness) == FIRST
    assert harness.submit("admin-w", vote("in", "for", ready(harness, "regulator"))) == OK
    assert status(harness, "in") == "enacted"
    assert voting(harness) == ("hospital-a", "hospital-b", "regulator", "wholesaler")
    validators = queries.validators(harness.state)
    assert validators.key("regulator") == key(votes_of("regulator")).public


def test_deciding_vote_must_prove_the_candidate_is_ready(harness: Harness) -> None:
    announced(harness)
    assert decide(harness, admission("in", "regulator"), OTHERS_THAN_R[:2]) == OK
    grow(harness, READY_HEIGHTS_MAX + 9)
    harness.pass_time(READY_MS_MAX * 2)
    for shown in (
        [],
        [ready(harness, "regulator", behind=READY_HEIGHTS_MAX)],
        [ready(harness, "regulator", late_ms=-READY_MS_MAX - 1)],
    ):
        assert harness.submit("admin-w", vote("in", "for", *shown)) == NOT_READY
    assert (status(harness, "in"), voting(harness)) == ("open", FIRST)
    assert len(governance_queries.votes_on(harness.state, person("in"))) == 2
    # The rejected vote was not recorded, so it can be cast again.
    assert harness.submit("admin-w", vote("in", "for", ready(harness, "regulator"))) == OK
    assert "regulator" in voting(harness)


def test_vote_against_needs_no_readiness(harness: Harness) -> None:
    announced(harness)
    assert decide(harness, admission("in", "regulator"), OTHERS_THAN_R[:2]) == OK
    assert harness.submit("admin-w", vote("in", "against")) == OK
    assert (status(harness, "in"), voting(harness)) == ("declined", FIRST)


def test_readiness_must_match_the_candidate_and_appear_once(
    harness: Harness,
) -> None:
    announced(harness)
    assert harness.submit("admin-a", admission("in", "regulator")) == OK
    here = "actions[0].readiness"
    for shown, rejection in (
        ([ready(harness, "hospital-b")], ("readiness.other_member", f"{here}[0].readiness.member")),
        (
            [ready(harness, "regulator", 1)],
            ("readiness.other_key", f"{here}[0].readiness.consensus_key"),
        ),
        ([ready(harness, "regulator")] * 2, ("readiness.repeated", f"{here}[1].readiness.member")),
    ):
        assert harness.submit("admin-a", vote("in", "for", *shown)) == Result(*rejection)
    assert harness.submit("admin-a", suspension("out", "hospital-b")) == OK
    assert harness.submit("admin-a", vote("out", "for", ready(harness, "hospital-a"))) == Result(
        "readiness.other_member", f"{here}[0].readiness.member"
    )


def test_candidate_is_admitted_with_its_latest_key(
    harness: Harness,
) -> None:
    announced(harness)
    decide(harness, admission("in", "regulator"), OTHERS_THAN_R[:2], [ready(harness, "regulator")])
    assert harness.submit("admin-r", announcement(harness, "regulator", 1)) == OK
    assert harness.submit("admin-w", vote("in", "for", ready(harness, "regulator"))) == Result(
        "readiness.other_key", "actions[0].readiness[0].readiness.consensus_key"
    )
    assert harness.submit("admin-w", vote("in", "for", ready(harness, "regulator", 1))) == OK
    assert (
        queries.validators(harness.state).key("regulator") == node_of("regulator", 1).consensus_key
    )


def test_rejects_ineligible_candidates(harness: Harness) -> None:
    where = "actions[0].subject"
    assert harness.submit("admin-a", admission("1", "nobody")) == Result(
        "organization.unknown", f"{where}.organization"
    )
    assert harness.submit("admin-a", admission("1", "regulator")) == Result(
        "validator.no_node", f"{where}.organization"
    )
    assert harness.submit("admin-a", admission("1", "hospital-b")) == Result(
        "proposal.no_change", where
    )
    announced(harness)
    decide(harness, admission("in", "regulator"), OTHERS_THAN_R[:2], [ready(harness, "regulator")])
    decide(harness, suspension("out", "regulator"), OTHERS_THAN_R)
    assert harness.submit("admin-a", admission("1", "regulator")) == Result(
        "validator.suspended", f"{where}.organization"
    )
    assert harness.submit("admin-w", vote("in", "for", ready(harness, "regulator"))) == Result(
        "proposal.overtaken", "actions[0].proposal"
    )
    decide(harness, reinstatement("back", "regulator"), OTHERS_THAN_R)
    again = admission("again", "regulator")
    assert decide(harness, again, OTHERS_THAN_R, [ready(harness, "regulator")]) == OK


def test_validator_set_has_a_maximum_size(harness: Harness) -> None:
    announced(harness)
    validators = tuple(
        Validator(f"member-{number}", key(f"{number}").public)
        for number in range(VALIDATORS_MAX - 1)
    )
    harness.state.entries[VALIDATOR_SET.key()] = ValidatorSet(validators).encode()
    assert harness.submit("admin-a", admission("in", "regulator")) == OK
    full = ValidatorSet((*validators, Validator("last", key("last").public)))
    harness.state.entries[VALIDATOR_SET.key()] = full.encode()
    assert harness.submit("admin-a", admission("1", "regulator")) == Result(
        "validator.too_many", "actions[0].subject"
    )
    assert harness.submit("admin-a", vote("in", "for", ready(harness, "regulator"))) == Result(
        "validator.too_many", "actions[0].proposal"
    )


def test_member_cannot_vote_on_its_own_validator_status(harness: Harness) -> None:
    announced(harness)
    concerned = Result("proposal.concerned", "actions[0].proposal")
    assert harness.submit("admin-r", admission("in", "regulator")) == OK
    assert harness.submit("admin-r", vote("in", "for", ready(harness, "regulator"))) == concerned
    assert harness.submit("admin-w", removal("out", "wholesaler")) == OK
    assert harness.submit("admin-w", vote("out", "against")) == concerned


# Removal.


def remaining(harness: Harness, *members: str) -> list[SignedReadiness]:
    return [ready(harness, member) for member in members]


def test_removed_validator_stays_a_member(harness: Harness) -> None:
    shown = remaining(harness, "hospital-a", "hospital-b")
    assert decide(harness, removal("out", "wholesaler"), OTHERS_THAN_W, shown) == OK
    assert voting(harness) == ("hospital-a", "hospital-b")
    entry = queries.organization(harness.state, "wholesaler")
    assert entry is not None
    assert entry.node is not None
    assert harness.submit("admin-w", suspension("1", "hospital-b")) == OK
    # It can be admitted again like any other member.
    back = admission("back", "wholesaler")
    assert decide(harness, back, OTHERS_THAN_W, remaining(harness, "wholesaler")) == OK
    assert voting(harness) == FIRST


def test_removal_needs_a_ready_quorum_of_the_rest(harness: Harness) -> None:
    announced(harness)
    joining = [ready(harness, "regulator")]
    assert decide(harness, admission("in", "regulator"), OTHERS_THAN_R, joining) == OK
    assert quorum(3) == 2
    assert decide(harness, removal("out", "wholesaler"), OTHERS_THAN_W[:2]) == OK
    for members in ((), ("hospital-b",)):
        shown = remaining(harness, *members)
        assert harness.submit("admin-r", vote("out", "for", *shown)) == NOT_READY
    stale = ready(harness, "regulator", late_ms=-READY_MS_MAX - 1)
    shown = [*remaining(harness, "hospital-a"), stale]
    assert harness.submit("admin-r", vote("out", "for", *shown)) == NOT_READY
    leaving = [*remaining(harness, "hospital-a"), ready(harness, "wholesaler")]
    assert harness.submit("admin-r", vote("out", "for", *leaving)) == Result(
        "readiness.other_member", "actions[0].readiness[1].readiness.member"
    )
    assert (status(harness, "out"), len(voting(harness))) == ("open", 4)
    shown = remaining(harness, "hospital-a", "regulator")
    assert harness.submit("admin-r", vote("out", "for", *shown)) == OK
    assert voting(harness) == ("hospital-a", "hospital-b", "regulator")


def test_forced_removal_needs_no_readiness(harness: Harness) -> None:
    assert decide(harness, removal("out", "wholesaler", forced=True), OTHERS_THAN_W) == OK
    assert voting(harness) == ("hospital-a", "hospital-b")


def test_last_validator_cannot_be_removed(harness: Harness) -> None:
    for member, voters in (
        ("wholesaler", OTHERS_THAN_W),
        ("hospital-b", ("admin-a", "admin-r", "admin-w")),
    ):
        assert decide(harness, removal(member, member, forced=True), voters) == OK
    last = Result("validator.last", "actions[0].subject.organization")
    for forced in (False, True):
        assert harness.submit("admin-w", removal("1", "hospital-a", forced=forced)) == last
    gone = Result("proposal.no_change", "actions[0].subject")
    assert harness.submit("admin-a", removal("1", "hospital-b")) == gone


def test_only_one_of_the_last_two_validators_is_removed(harness: Harness) -> None:
    decide(harness, removal("w", "wholesaler", forced=True), OTHERS_THAN_W)
    decide(harness, removal("a", "hospital-a", forced=True), ("admin-b", "admin-r"))
    decide(harness, removal("b", "hospital-b", forced=True), ("admin-a", "admin-r"))
    execution = harness.commit(
        harness.prepared("admin-w", vote("a")), harness.prepared("admin-w", vote("b"))
    )
    assert execution.results == (
        OK,
        Result("validator.last", "actions[0].proposal.organization"),
    )
    assert voting(harness) == ("hospital-b",)


@pytest.mark.guarantee("L10")
def test_suspended_validator_stays_in_the_set_until_removed(harness: Harness) -> None:
    assert decide(harness, suspension("out", "wholesaler"), OTHERS_THAN_W) == OK
    assert voting(harness) == FIRST
    shown = remaining(harness, "hospital-a", "hospital-b")
    assert decide(harness, removal("gone", "wholesaler"), OTHERS_THAN_W, shown) == OK
    assert voting(harness) == ("hospital-a", "hospital-b")


def test_key_rotation_does_not_restore_a_removed_validator(harness: Harness) -> None:
    decide(harness, removal("out", "wholesaler", forced=True), OTHERS_THAN_W)
    assert harness.submit("admin-w", announcement(harness, "wholesaler", 1)) == OK
    assert voting(harness) == ("hospital-a", "hospital-b")


# Invalid transactions.


def test_rejects_unsigned_readiness(harness: Harness) -> None:
    hash_ = genesis().hash
    statement = ready(harness, "regulator")
    forged = SignedReadiness(replace(statement.readiness, height=9), statement.signature)
    for actions, field in (
        ([announcing(node_of("regulator"), forged)], "actions[0].readiness.signature"),
        (
            [admission("in", "regulator"), vote("in", "for", statement, forged)],
            "actions[1].readiness[1].signature",
        ),
    ):
        prepared = prepare(encoded(harness.transaction("admin-r", *actions)), harness.parameters)
        with pytest.raises(InvalidMessage) as refused:
            check_embedded_signatures(prepared, hash_)
        assert (refused.value.code, refused.value.field) == ("readiness.wrong_signature", field)
    true = announcing(node_of("regulator"), statement)
    check_embedded_signatures(
        harness.prepared("admin-r", true, vote("in", "for", statement)), hash_
    )
    with pytest.raises(InvalidMessage):
        check_embedded_signatures(harness.prepared("admin-r", true), bytes(32))


def test_vote_weight_includes_its_readiness_statements(harness: Harness) -> None:
    plain = harness.prepared("admin-a", vote("in"))
    shown = [ready(harness, member) for member in ADMINISTRATORS]
    assert harness.prepared("admin-a", vote("in", "for", *shown)).weight == plain.weight + 4


def test_announcement_changes_only_the_node(harness: Harness) -> None:
    raw = harness.state.entries[ORGANIZATION.key("regulator")]
    announced(harness)
    entry = ORGANIZATION.decode(harness.state.entries[ORGANIZATION.key("regulator")])
    assert ORGANIZATION.encode(replace(entry, node=None)) == raw
