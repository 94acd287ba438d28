"""Proposing, voting and deciding within one view (rules 1 to 5 of docs/consensus.md)."""

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Commit
from consensus.effects import (
    Broadcast,
    FetchBlock,
    Finalize,
    Persist,
    Validate,
)
from consensus.messages import (
    Prepare,
    PrePrepare,
    ViewChange,
)
from consensus.replica import ProposalDue
from tests.consensus.forms import nested, new_view
from tests.consensus.seat import Seat, finalized, of, sent

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestTheNormalCase:
    def test_backup_prepares_then_commits_then_finalizes(
        self,
    ) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        assert sent(seat.propose_by("a", block), Prepare) == [Prepare(1, 0, block.header.hash)]
        assert sent(seat.prepare_by("a", block), Commit) == []
        assert sent(seat.prepare_by("c", block), Commit) == [Commit(1, 0, block.header.hash)]
        assert finalized(seat.hear("a", Commit(1, 0, block.header.hash))) == []
        (done,) = of(seat.hear("d", Commit(1, 0, block.header.hash)), Finalize)
        assert [one.validator for one in done.certificate.seals] == ["a", "b", "d"]

    def test_primary_also_sends_a_prepare(self) -> None:
        seat = Seat("a")
        seat.perform(seat.replica.set_work(True, seat.now))
        assert seat.replica.proposal_due == ProposalDue(1, 0, empty_allowed=False)
        block = seat.block("a", b"x")
        effects = seat.perform(seat.replica.propose(block, seat.now))
        assert len(sent(effects, PrePrepare)) == len(sent(effects, Prepare)) == 1
        assert of(effects, Validate) == []

    def test_early_votes_count_once_the_proposal_is_accepted(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        assert sent(seat.prepare_by("acd", block), Commit) == []
        assert len(sent(seat.propose_by("a", block), Commit)) == 1

    def test_duplicate_votes_count_once(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        assert sent(seat.prepare_by("aaaa", block), Commit) == []
        assert finalized(seat.hear_all("aaaa", Commit(1, 0, block.header.hash))) == []

    def test_ignores_votes_from_non_validators(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        assert seat.prepare_by("efg", block) == []

    def test_single_validator_decides_immediately(self) -> None:
        seat = Seat("a", n=1)
        seat.perform(seat.replica.set_work(True, seat.now))
        block = seat.block("a", b"x")
        effects = seat.perform(seat.replica.propose(block, seat.now))
        assert finalized(effects) == [block.header.hash]
        assert len(of(effects, Persist)) == 1

    def test_primary_rotates_after_its_term(self) -> None:
        assert Seat("a", term_blocks=1_000).replica.primary == "a"
        assert Seat("a", term_blocks=1).replica.primary == "b"


class TestRule1ViewsOnlyRise:
    def test_never_votes_in_view_0_after_requesting_view_1_even_after_a_restart(self) -> None:
        seat = Seat("b")
        seat.sleep(5.1)
        assert seat.replica.view == 1
        block = seat.block("a", b"x")
        for now in (seat, seat.restart()):
            assert now.replica.view == 1
            effects = now.propose_by("a", block) + now.prepare_by("acd", block)
            assert sent(effects, Prepare) == sent(effects, Commit) == []

    def test_decides_on_a_certificate_from_an_earlier_view(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.sleep(1.1)
        assert seat.replica.view == 1
        assert finalized(seat.hear_all("acd", Commit(1, 0, block.header.hash))) == [
            block.header.hash
        ]


class TestRule2Propose:
    def test_only_a_primary_with_work_and_no_open_proposal_proposes(self) -> None:
        backup, primary = Seat("b"), Seat("a")
        for seat in (backup, primary):
            assert seat.replica.proposal_due is None
            seat.perform(seat.replica.set_work(True, seat.now))
        assert backup.replica.proposal_due is None
        primary.perform(primary.replica.propose(primary.block("a", b"x"), primary.now))
        assert primary.replica.proposal_due is None
        again = primary.perform(primary.replica.propose(primary.block("a", b"y"), primary.now))
        assert sent(again, PrePrepare) == []

    def test_proposing_an_empty_block_in_view_0_is_an_assertion_error(self) -> None:
        seat = Seat("a")
        seat.perform(seat.replica.set_work(True, seat.now))
        with pytest.raises(AssertionError):
            seat.replica.propose(seat.block("a"), seat.now)


class TestRule3Accept:
    @pytest.mark.parametrize(
        "change",
        [
            {"height": 2},
            {"parent_hash": bytes(32)},
            {"chain_id": "other"},
            {"timestamp_ms": 1},
            {"validators_hash": bytes(32)},
            {"proposer": "c"},
            {"proposer": "g"},
        ],
    )
    def test_rejects_a_mismatched_header_without_executing_it(self, change: dict) -> None:
        seat = Seat("b")
        good = seat.block("a", b"x")
        bad = Block(replace(good.header, **change), good.transactions)
        effects = seat.propose_by("a", bad)
        assert of(effects, Validate) == []
        assert sent(effects, Prepare) == []

    def test_ignores_a_proposal_from_a_backup(self) -> None:
        seat = Seat("b")
        assert sent(seat.propose_by("c", seat.block("c", b"x")), Prepare) == []

    def test_rejects_an_empty_block_in_view_0(self) -> None:
        seat = Seat("b")
        assert sent(seat.propose_by("a", seat.block("a")), Prepare) == []

    def test_does_not_vote_for_an_invalid_block(self) -> None:
        seat = Seat("b")
        seat.valid = False
        block = seat.block("a", b"x")
        effects = seat.propose_by("a", block) + seat.prepare_by("acd", block)
        assert sent(effects, Prepare) == sent(effects, Commit) == []

    def test_accepts_only_the_first_proposal_of_a_view(self) -> None:
        seat = Seat("b")
        first, second = seat.block("a", b"x"), seat.block("a", b"y")
        assert len(sent(seat.propose_by("a", first), Prepare)) == 1
        assert sent(seat.propose_by("a", second), Prepare) == []

    def test_accepts_only_the_persisted_proposal_after_a_restart(self) -> None:
        seat = Seat("b")
        first, second = seat.block("a", b"x"), seat.block("a", b"y")
        seat.propose_by("a", first)
        again = seat.restart()
        assert sent(again.propose_by("a", second), Prepare) == []
        assert sent(again.sleep(0.99), Prepare) == []
        assert sent(again.sleep(0.02), Prepare) == [Prepare(1, 0, first.header.hash)]
        again.propose_by("a", first)
        assert len(sent(again.prepare_by("ac", first), Commit)) == 1

    def test_r27_a_bare_pre_prepare_above_view_0_is_dropped(self) -> None:
        seat = Seat("c")
        block = seat.block("b", b"x")
        seat.ask_by("abd", 1)
        assert seat.replica.view == 1
        effects = seat.hear("b", PrePrepare(1, 1, block.header.hash), block)
        assert sent(effects, Prepare) == []

    def test_ignores_a_stale_validation_result(self) -> None:
        seat = Seat("b")
        seat.valid = None
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.ask_by("acd", 1)
        assert seat.perform(seat.replica.validated(block.header.hash, True, seat.now)) == []
        assert seat.perform(seat.replica.validated(bytes(32), True, seat.now)) == []

    def test_ignores_a_block_that_does_not_match_the_proposal(self) -> None:
        seat = Seat("b")
        named, beside = seat.block("a", b"x"), seat.block("a", b"y")
        effects = seat.hear("a", PrePrepare(1, 0, named.header.hash), beside)
        assert [one.block_hash for one in of(effects, FetchBlock)] == [named.header.hash]
        assert len(sent(seat.perform(seat.replica.fetched(named, seat.now)), Prepare)) == 1

    def test_drops_an_unrequested_block(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        assert seat.replica.fetched(block, seat.now) == []
        assert seat.replica.block(block.header.hash) is None


class TestRule4Prepared:
    def test_late_prepares_for_an_abandoned_view_are_ignored(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.sleep(1.1)
        assert sent(seat.prepare_by("acd", block), Commit) == []
        assert seat.record is not None
        assert seat.record.prepared is None

    def test_keeps_the_highest_prepared_certificate_across_view_changes(self) -> None:
        seat = Seat("d")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.prepare_by("ac", block)
        for view in (1, 2, 5):
            (asked,) = sent(seat.ask_by("ac", view), ViewChange)
            assert asked.prepared is not None
            assert asked.prepared.block_hash == block.header.hash

    def test_keeps_the_prepared_block_after_accepting_another(self) -> None:
        """The block may have been decided, and this replica may have the only copy."""
        seat = Seat("d")
        prepared, fresh = seat.block("a", b"x"), seat.block("b", b"y")
        seat.propose_by("a", prepared)
        seat.prepare_by("ac", prepared)
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        assert len(sent(seat.take(new_view("b", 1, 1, fresh, *changes)), Prepare)) == 1
        effects = of(seat.ask_by("ab", 2), Broadcast)
        (asked,) = [
            one.packet for one in effects if isinstance(one.packet.signed.message, ViewChange)
        ]
        assert asked.block == prepared


class TestRule5Decide:
    def test_fetches_a_missing_block_with_backoff(self) -> None:
        seat = Seat("d")
        block = seat.block("a", b"x")
        asked = of(seat.hear_all("abc", Commit(1, 0, block.header.hash)), FetchBlock)
        assert [one.block_hash for one in asked] == [block.header.hash]
        assert [len(of(seat.sleep(s), FetchBlock)) for s in (1, 1, 1, 1, 1, 1, 1, 8, 8)] == [
            *(1, 0, 1, 0, 0, 0, 1),
            *(1, 1),
        ]
        done = seat.perform(seat.replica.fetched(block, seat.now))
        assert finalized(done) == [block.header.hash]

    def test_commits_of_different_views_do_not_add_up(self) -> None:
        seat = Seat("d")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.hear_all("ab", Commit(1, 0, block.header.hash))
        assert finalized(seat.hear("c", Commit(1, 1, block.header.hash))) == []

    def test_casts_no_new_votes_after_finalizing(self) -> None:
        seat = Seat("d")
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.hear_all("abc", Commit(1, 0, block.header.hash))
        later = seat.prepare_by("abc", block) + seat.ask_by("abc", 3) + seat.sleep(60)
        assert sent(later, Commit) == sent(later, ViewChange) == []
        assert set(sent(later, Prepare)) == {Prepare(1, 0, block.header.hash)}
        assert finalized(later) == []

    def test_finalizes_a_certified_block_that_failed_validation(self) -> None:
        """The engine executes it, and stops the node if the roots differ."""
        seat = Seat("d")
        seat.valid = False
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        effects = seat.hear_all("abc", Commit(1, 0, block.header.hash))
        assert finalized(effects) == [block.header.hash]

    def test_certified_block_does_not_wait_forever_for_validation(self) -> None:
        """Validation may be waiting for attachments, which only a vote needs."""
        seat = Seat("d")
        seat.valid = None
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        seat.hear_all("abc", Commit(1, 0, block.header.hash))
        assert finalized(seat.sleep(seat.replica._timing.backoff_s_max + 0.1)) == [
            block.header.hash
        ]
        assert finalized(seat.sleep(60)) == []

    def test_keeps_a_certified_block_if_the_view_changes_during_validation(self) -> None:
        seat = Seat("d")
        seat.valid = None
        block = seat.block("a", b"x")
        seat.propose_by("a", block)
        assert finalized(seat.hear_all("abc", Commit(1, 0, block.header.hash))) == []
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        seat.take(new_view("b", 1, 1, seat.block("b", b"y"), *changes))
        assert seat.replica.view == 1
        checked = seat.replica.validated(block.header.hash, True, seat.now)
        assert finalized(checked) == [block.header.hash]

    def test_skips_the_clock_check_for_a_certified_block(self) -> None:
        seat = Seat("d")
        seat.valid = False
        block = seat.block("a", b"x")
        assert [one.fresh for one in of(seat.propose_by("a", block), Validate)] == [True]
        seat.valid = True
        effects = seat.hear_all("abc", Commit(1, 0, block.header.hash))
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert finalized(effects) == [block.header.hash]
