"""Proposing, voting and deciding within one view (rules 1 to 5 of docs/internals/consensus.md)."""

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
from tests.consensus.builders import nested, new_view
from tests.consensus.driver import Driver, finalized, of, sent

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestTheNormalCase:
    def test_backup_prepares_then_commits_then_finalizes(
        self,
    ) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        assert sent(driver.propose_by("a", block), Prepare) == [Prepare(1, 0, block.header.hash)]
        assert sent(driver.prepare_by("a", block), Commit) == []
        assert sent(driver.prepare_by("c", block), Commit) == [Commit(1, 0, block.header.hash)]
        assert finalized(driver.hear("a", Commit(1, 0, block.header.hash))) == []
        (done,) = of(driver.hear("d", Commit(1, 0, block.header.hash)), Finalize)
        assert [one.validator for one in done.certificate.seals] == ["a", "b", "d"]

    def test_primary_also_sends_a_prepare(self) -> None:
        driver = Driver("a")
        driver.perform(driver.replica.set_work(True, driver.now))
        assert driver.replica.proposal_due == ProposalDue(1, 0, empty_allowed=False)
        block = driver.block("a", b"x")
        effects = driver.perform(driver.replica.propose(block, driver.now))
        assert len(sent(effects, PrePrepare)) == len(sent(effects, Prepare)) == 1
        assert of(effects, Validate) == []

    def test_early_votes_count_once_the_proposal_is_accepted(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        assert sent(driver.prepare_by("acd", block), Commit) == []
        assert len(sent(driver.propose_by("a", block), Commit)) == 1

    def test_duplicate_votes_count_once(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        assert sent(driver.prepare_by("aaaa", block), Commit) == []
        assert finalized(driver.hear_all("aaaa", Commit(1, 0, block.header.hash))) == []

    def test_ignores_votes_from_non_validators(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        assert driver.prepare_by("efg", block) == []

    def test_single_validator_decides_immediately(self) -> None:
        driver = Driver("a", n=1)
        driver.perform(driver.replica.set_work(True, driver.now))
        block = driver.block("a", b"x")
        effects = driver.perform(driver.replica.propose(block, driver.now))
        assert finalized(effects) == [block.header.hash]
        assert len(of(effects, Persist)) == 1

    def test_primary_rotates_after_its_term(self) -> None:
        assert Driver("a", term_blocks=1_000).replica.primary == "a"
        assert Driver("a", term_blocks=1).replica.primary == "b"


class TestRule1ViewsOnlyRise:
    def test_never_votes_in_view_0_after_requesting_view_1_even_after_a_restart(self) -> None:
        driver = Driver("b")
        driver.sleep(5.1)
        assert driver.replica.view == 1
        block = driver.block("a", b"x")
        for now in (driver, driver.restart()):
            assert now.replica.view == 1
            effects = now.propose_by("a", block) + now.prepare_by("acd", block)
            assert sent(effects, Prepare) == sent(effects, Commit) == []

    def test_decides_on_a_certificate_from_an_earlier_view(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.sleep(1.1)
        assert driver.replica.view == 1
        assert finalized(driver.hear_all("acd", Commit(1, 0, block.header.hash))) == [
            block.header.hash
        ]


class TestRule2Propose:
    def test_only_a_primary_with_work_and_no_open_proposal_proposes(self) -> None:
        backup, primary = Driver("b"), Driver("a")
        for driver in (backup, primary):
            assert driver.replica.proposal_due is None
            driver.perform(driver.replica.set_work(True, driver.now))
        assert backup.replica.proposal_due is None
        primary.perform(primary.replica.propose(primary.block("a", b"x"), primary.now))
        assert primary.replica.proposal_due is None
        again = primary.perform(primary.replica.propose(primary.block("a", b"y"), primary.now))
        assert sent(again, PrePrepare) == []

    def test_proposing_an_empty_block_in_view_0_is_an_assertion_error(self) -> None:
        driver = Driver("a")
        driver.perform(driver.replica.set_work(True, driver.now))
        with pytest.raises(AssertionError):
            driver.replica.propose(driver.block("a"), driver.now)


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
        driver = Driver("b")
        good = driver.block("a", b"x")
        bad = Block(replace(good.header, **change), good.transactions)
        effects = driver.propose_by("a", bad)
        assert of(effects, Validate) == []
        assert sent(effects, Prepare) == []

    def test_ignores_a_proposal_from_a_backup(self) -> None:
        driver = Driver("b")
        assert sent(driver.propose_by("c", driver.block("c", b"x")), Prepare) == []

    def test_rejects_an_empty_block_in_view_0(self) -> None:
        driver = Driver("b")
        assert sent(driver.propose_by("a", driver.block("a")), Prepare) == []

    def test_does_not_vote_for_an_invalid_block(self) -> None:
        driver = Driver("b")
        driver.valid = False
        block = driver.block("a", b"x")
        effects = driver.propose_by("a", block) + driver.prepare_by("acd", block)
        assert sent(effects, Prepare) == sent(effects, Commit) == []

    def test_accepts_only_the_first_proposal_of_a_view(self) -> None:
        driver = Driver("b")
        first, second = driver.block("a", b"x"), driver.block("a", b"y")
        assert len(sent(driver.propose_by("a", first), Prepare)) == 1
        assert sent(driver.propose_by("a", second), Prepare) == []

    def test_accepts_only_the_persisted_proposal_after_a_restart(self) -> None:
        driver = Driver("b")
        first, second = driver.block("a", b"x"), driver.block("a", b"y")
        driver.propose_by("a", first)
        again = driver.restart()
        assert sent(again.propose_by("a", second), Prepare) == []
        assert sent(again.sleep(0.99), Prepare) == []
        assert sent(again.sleep(0.02), Prepare) == [Prepare(1, 0, first.header.hash)]
        again.propose_by("a", first)
        assert len(sent(again.prepare_by("ac", first), Commit)) == 1

    def test_r27_a_bare_pre_prepare_above_view_0_is_dropped(self) -> None:
        driver = Driver("c")
        block = driver.block("b", b"x")
        driver.ask_by("abd", 1)
        assert driver.replica.view == 1
        effects = driver.hear("b", PrePrepare(1, 1, block.header.hash), block)
        assert sent(effects, Prepare) == []

    def test_ignores_a_stale_validation_result(self) -> None:
        driver = Driver("b")
        driver.valid = None
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.ask_by("acd", 1)
        assert driver.perform(driver.replica.validated(block.header.hash, True, driver.now)) == []
        assert driver.perform(driver.replica.validated(bytes(32), True, driver.now)) == []

    def test_ignores_a_block_that_does_not_match_the_proposal(self) -> None:
        driver = Driver("b")
        named, attached = driver.block("a", b"x"), driver.block("a", b"y")
        effects = driver.hear("a", PrePrepare(1, 0, named.header.hash), attached)
        assert [one.block_hash for one in of(effects, FetchBlock)] == [named.header.hash]
        assert len(sent(driver.perform(driver.replica.fetched(named, driver.now)), Prepare)) == 1

    def test_drops_an_unrequested_block(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        assert driver.replica.fetched(block, driver.now) == []
        assert driver.replica.block(block.header.hash) is None


class TestRule4Prepared:
    def test_late_prepares_for_an_abandoned_view_are_ignored(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.sleep(1.1)
        assert sent(driver.prepare_by("acd", block), Commit) == []
        assert driver.record is not None
        assert driver.record.prepared is None

    def test_keeps_the_highest_prepared_certificate_across_view_changes(self) -> None:
        driver = Driver("d")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.prepare_by("ac", block)
        for view in (1, 2, 5):
            (asked,) = sent(driver.ask_by("ac", view), ViewChange)
            assert asked.prepared is not None
            assert asked.prepared.block_hash == block.header.hash

    def test_keeps_the_prepared_block_after_accepting_another(self) -> None:
        """The block may have been decided, and this replica may have the only copy."""
        driver = Driver("d")
        prepared, fresh = driver.block("a", b"x"), driver.block("b", b"y")
        driver.propose_by("a", prepared)
        driver.prepare_by("ac", prepared)
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        assert len(sent(driver.take(new_view("b", 1, 1, fresh, *changes)), Prepare)) == 1
        effects = of(driver.ask_by("ab", 2), Broadcast)
        (asked,) = [
            one.packet for one in effects if isinstance(one.packet.signed.message, ViewChange)
        ]
        assert asked.block == prepared


class TestRule5Decide:
    def test_fetches_a_missing_block_with_backoff(self) -> None:
        driver = Driver("d")
        block = driver.block("a", b"x")
        asked = of(driver.hear_all("abc", Commit(1, 0, block.header.hash)), FetchBlock)
        assert [one.block_hash for one in asked] == [block.header.hash]
        assert [len(of(driver.sleep(s), FetchBlock)) for s in (1, 1, 1, 1, 1, 1, 1, 8, 8)] == [
            *(1, 0, 1, 0, 0, 0, 1),
            *(1, 1),
        ]
        done = driver.perform(driver.replica.fetched(block, driver.now))
        assert finalized(done) == [block.header.hash]

    def test_commits_of_different_views_do_not_add_up(self) -> None:
        driver = Driver("d")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.hear_all("ab", Commit(1, 0, block.header.hash))
        assert finalized(driver.hear("c", Commit(1, 1, block.header.hash))) == []

    def test_casts_no_new_votes_after_finalizing(self) -> None:
        driver = Driver("d")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.hear_all("abc", Commit(1, 0, block.header.hash))
        later = driver.prepare_by("abc", block) + driver.ask_by("abc", 3) + driver.sleep(60)
        assert sent(later, Commit) == sent(later, ViewChange) == []
        assert set(sent(later, Prepare)) == {Prepare(1, 0, block.header.hash)}
        assert finalized(later) == []

    def test_finalizes_a_certified_block_that_failed_validation(self) -> None:
        """The engine executes it, and stops the node if the roots differ."""
        driver = Driver("d")
        driver.valid = False
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        effects = driver.hear_all("abc", Commit(1, 0, block.header.hash))
        assert finalized(effects) == [block.header.hash]

    def test_certified_block_does_not_wait_forever_for_validation(self) -> None:
        """Validation may be waiting for attachments, which only a vote needs."""
        driver = Driver("d")
        driver.valid = None
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.hear_all("abc", Commit(1, 0, block.header.hash))
        assert finalized(driver.sleep(driver.replica._timing.backoff_s_max + 0.1)) == [
            block.header.hash
        ]
        assert finalized(driver.sleep(60)) == []

    def test_keeps_a_certified_block_if_the_view_changes_during_validation(self) -> None:
        driver = Driver("d")
        driver.valid = None
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        assert finalized(driver.hear_all("abc", Commit(1, 0, block.header.hash))) == []
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        driver.take(new_view("b", 1, 1, driver.block("b", b"y"), *changes))
        assert driver.replica.view == 1
        checked = driver.replica.validated(block.header.hash, True, driver.now)
        assert finalized(checked) == [block.header.hash]

    def test_skips_the_clock_check_for_a_certified_block(self) -> None:
        driver = Driver("d")
        driver.valid = False
        block = driver.block("a", b"x")
        assert [one.fresh for one in of(driver.propose_by("a", block), Validate)] == [True]
        driver.valid = True
        effects = driver.hear_all("abc", Commit(1, 0, block.header.hash))
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert finalized(effects) == [block.header.hash]
