"""Recounts, and the proposals and votes that later decisions end (invariant 15 of
docs/internals/ledger.md)."""

from typing import get_args

import pytest

from chain.block import OK, Result
from ledger.governance import queries
from ledger.governance.decisions import OVERTAKEN_BY
from ledger.governance.voting import PROPOSAL_MS
from ledger.schema.consortium import Subject
from tests.ledger.governance_harness import (
    activation,
    admission,
    agree,
    announcement,
    cancellation,
    card_of,
    change,
    decide,
    departure,
    joining,
    ready,
    recount,
    reinstatement,
    removal,
    suspension,
    vote,
)
from tests.ledger.harness import Harness, person

FOUNDERS = ("admin-a", "admin-b", "admin-r", "admin-w")
PERIOD_MS = PROPOSAL_MS
OVERTAKEN = Result("proposal.overtaken", "actions[0].proposal")
UNDECIDED = Result("proposal.undecided", "actions[0].proposal")
ENDED = Result("proposal.ended", "actions[0].proposal")


@pytest.fixture
def seven(harness: Harness) -> Harness:
    """Adds the clinics x, y and z to the four founders."""
    for name in "xyz":
        agree(harness, joining(name, card_of(name)), name)
    return harness


def status(harness: Harness, name: str) -> str:
    """Returns a proposal's status, which must be the same in the list of proposals."""
    entry = queries.proposal(harness.state, person(name))
    assert entry is not None
    assert (person(name), entry) in queries.proposals(harness.state, 99)
    return entry.status


def test_absent_members_are_suspended_by_a_recount(seven: Harness) -> None:
    for proposal in (suspension("no x", "x"), suspension("no y", "y"), change("c", term_blocks=5)):
        assert decide(seven, proposal, FOUNDERS) == OK
    assert seven.submit("admin-a", recount("no x")) == UNDECIDED
    seven.pass_time(PERIOD_MS)
    assert seven.submit("admin-a", recount("c")) == ENDED
    assert seven.submit("doctor-a", recount("no x")).code == "sender.wrong_kind"
    assert seven.submit("admin-a", recount("no x"), recount("no y")) == OK
    assert queries.suspended_members(seven.state) == ("x", "y")
    assert seven.submit("admin-a", recount("no x")) == ENDED
    assert decide(seven, change("again", term_blocks=5), FOUNDERS) == OK
    assert seven.parameters.term_blocks == 5


def test_recount_counts_votes_against(seven: Harness) -> None:
    assert decide(seven, suspension("out", "x"), FOUNDERS) == OK
    assert seven.submit("y admin", vote("out", "against")) == OK
    assert decide(seven, suspension("weak", "y"), FOUNDERS[:3]) == OK
    seven.pass_time(PERIOD_MS)
    assert seven.submit("admin-a", recount("weak")) == UNDECIDED
    assert seven.submit("admin-a", recount("out")) == OK


def test_half_of_the_members_cannot_win_a_recount(harness: Harness) -> None:
    assert decide(harness, suspension("out", "wholesaler"), FOUNDERS[:2]) == OK
    harness.pass_time(PERIOD_MS)
    assert harness.submit("admin-a", recount("out")) == UNDECIDED


def test_recount_is_possible_for_one_voting_period(seven: Harness) -> None:
    assert decide(seven, suspension("out", "x"), FOUNDERS) == OK
    seven.pass_time(2 * PERIOD_MS)
    assert seven.submit("admin-a", recount("out")) == ENDED


def test_recount_passes_an_open_proposal_once_fewer_votes_are_needed(seven: Harness) -> None:
    assert seven.submit("admin-r", announcement(seven, "regulator")) == OK
    others = ("admin-a", "admin-b", "admin-w", "x admin")
    assert decide(seven, admission("in", "regulator"), others) == OK
    agree(seven, suspension("out", "z"), "z")
    assert seven.submit("admin-a", recount("in")).code == "validator.not_ready"
    assert seven.submit("admin-a", recount("in", ready(seven, "regulator"))) == OK
    assert status(seven, "in") == "enacted"


def test_every_subject_declares_what_overtakes_it() -> None:
    assert set(OVERTAKEN_BY) == set(get_args(Subject))


def test_overtaken_suspension_stays_ended_after_a_reinstatement(seven: Harness) -> None:
    assert decide(seven, suspension("slow", "x"), FOUNDERS) == OK
    agree(seven, suspension("fast", "x"), "x")
    agree(seven, reinstatement("back", "x"), "x")
    assert status(seven, "slow") == "overtaken"
    assert seven.submit("y admin", vote("slow")) == OVERTAKEN
    seven.pass_time(PERIOD_MS)
    assert seven.submit("admin-a", recount("slow")) == OVERTAKEN


def test_reinstatement_ends_a_proposed_removal_but_suspension_does_not(seven: Harness) -> None:
    assert seven.submit("admin-a", departure("gone", "x"), removal("v", "wholesaler")) == OK
    agree(seven, suspension("no x", "x"), "x")
    agree(seven, suspension("no w", "wholesaler"), "wholesaler")
    assert (status(seven, "gone"), status(seven, "v")) == ("open", "open")
    agree(seven, reinstatement("back", "x"), "x")
    assert (status(seven, "gone"), status(seven, "v")) == ("overtaken", "open")


def test_parameter_change_ends_only_proposals_on_the_same_parameter(harness: Harness) -> None:
    both = change("both", actions_max=99, term_blocks=7)
    assert harness.submit("admin-a", both, change("other", actions_max=99)) == OK
    assert decide(harness, change("terms", term_blocks=5), FOUNDERS[:3]) == OK
    assert (status(harness, "both"), status(harness, "other")) == ("overtaken", "open")


def test_proposal_opened_after_a_decision_in_the_same_block_stays_open(harness: Harness) -> None:
    assert decide(harness, change("one", term_blocks=5), FOUNDERS[:2]) == OK
    before, after = change("before", term_blocks=6), change("after", term_blocks=7)
    assert harness.submit("admin-r", before, vote("one"), after) == OK
    assert (status(harness, "before"), status(harness, "after")) == ("overtaken", "open")


def test_cancellation_ends_a_proposal_to_reschedule(harness: Harness) -> None:
    upgraded = [ready(harness, each, rules=4) for each in ("hospital-a", "hospital-b")]
    approved = activation("four", 4, PERIOD_MS, forced=True)
    assert decide(harness, approved, FOUNDERS[:3], upgraded) == OK
    assert harness.submit("admin-a", activation("sooner", 4)) == OK
    assert decide(harness, cancellation("stop", 4), FOUNDERS[:3]) == OK
    assert harness.submit("admin-a", vote("sooner")) == OVERTAKEN


def test_vote_cast_before_a_suspension_stays_void_and_can_be_cast_again(harness: Harness) -> None:
    assert decide(harness, change("stolen", term_blocks=5), ("admin-w", "admin-a")) == OK
    agree(harness, suspension("out", "wholesaler"), "wholesaler")
    agree(harness, reinstatement("back", "wholesaler"), "wholesaler")
    votes = queries.votes_on(harness.state, person("stolen"))
    assert [each.organization for each in votes] == ["hospital-a"]
    assert harness.submit("admin-b", vote("stolen")) == OK
    assert status(harness, "stolen") == "open"
    assert harness.submit("admin-w", vote("stolen", "against")) == OK
    assert harness.submit("admin-w", vote("stolen")).code == "proposal.voted_already"
