"""Replacing a primary and starting the next view (rules 6 to 9 and 13 of
docs/internals/consensus.md)."""

import pytest

from chain.block import Block
from chain.certificate import Commit
from consensus.effects import (
    FetchBlock,
    Persist,
    Regossip,
    Validate,
)
from consensus.messages import (
    VIEW_MAX,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Status,
    ViewChange,
)
from consensus.replica import ProposalDue
from tests.consensus.builders import (
    nested,
    new_view,
    prepares,
    seal,
)
from tests.consensus.driver import Driver, adopt, of, sent, status

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestRule6TimeOut:
    def test_timeout_persists_then_regossips_and_sends_a_view_change(self) -> None:
        driver = Driver("b")
        driver.perform(driver.replica.set_work(True, driver.now))
        effects = driver.sleep(1.01)
        assert isinstance(effects[0], Persist)
        assert effects[0].record.view == 1
        assert len(of(effects, Regossip)) == 1
        assert sent(effects, ViewChange) == [ViewChange(1, 1, None)]

    def test_no_timer_runs_without_work(self) -> None:
        driver = Driver("a")
        assert sent(driver.sleep(600), ViewChange) == []

    def test_timer_stops_when_the_work_is_gone(self) -> None:
        driver = Driver("a")
        driver.perform(driver.replica.set_work(True, driver.now))
        driver.perform(driver.replica.set_work(False, driver.now))
        assert sent(driver.sleep(600), ViewChange) == []

    def test_invalid_proposal_also_starts_the_timer(self) -> None:
        driver = Driver("b")
        driver.valid = False
        driver.propose_by("a", driver.block("a", b"x"))
        assert len(sent(driver.sleep(1.01), ViewChange)) == 1

    def test_a_minority_never_races_ahead(self) -> None:
        driver = Driver("c")
        driver.perform(driver.replica.set_work(True, driver.now))
        driver.sleep(1.01)
        driver.ask_by("a", 1)
        driver.sleep(600)
        assert driver.replica.view == 1
        driver.ask_by("d", 1)
        driver.sleep(1.9)
        assert driver.replica.view == 1
        driver.sleep(0.2)
        assert driver.replica.view == 2

    def test_the_timer_doubles_with_the_view_and_is_capped(self) -> None:
        driver = Driver("d")
        for view, seconds in ((3, 8.0), (4, 16.0), (5, 30.0), (40, 30.0), (VIEW_MAX - 1, 30.0)):
            driver.ask_by("abc", view)
            assert driver.replica.explain().timer_at == driver.now + seconds

    def test_any_signed_message_reveals_its_authors_view(self) -> None:
        driver = Driver("c")
        driver.sleep(5.1)
        driver.hear("a", Prepare(1, 1, bytes(32)))
        assert driver.replica.explain().timer == "none"
        driver.hear("d", status(1, view=1))
        assert driver.replica.explain().timer == "view"

    def test_silent_idle_primary_is_replaced_once_per_height(self) -> None:
        driver = Driver("b")
        driver.sleep(4)
        driver.hear("a", status(1))
        assert sent(driver.sleep(4.9), ViewChange) == []
        assert sent(driver.sleep(0.2), ViewChange) == [ViewChange(1, 1, None)]
        assert len({one.view for one in sent(driver.sleep(600), ViewChange)}) == 1

    def test_idle_primary_sends_a_status_every_second(self) -> None:
        assert len(sent(Driver("a").sleep(60.5), Status)) == 60
        assert len(sent(Driver("b").sleep(60.5), Status)) == 20


class TestRule7Jump:
    def test_joins_the_lowest_of_f_plus_1_higher_views(self) -> None:
        driver = Driver("d")
        driver.ask_by("a", 7)
        assert driver.replica.view == 0
        assert sent(driver.ask_by("b", 3), ViewChange) == [ViewChange(1, 3, None)]

    def test_r12_and_r13_f_byzantine_members_cause_no_jump_or_memory_growth(self) -> None:
        driver = Driver("d", n=7)
        for view in range(1, 2_000):
            driver.ask_by("a", view)
            driver.ask_by("b", 3 * view)
            driver.hear("a", Commit(1, view, bytes(32)))
        assert driver.replica.view == 0
        known = {voter.member: voter.view for voter in driver.replica.explain().voters}
        assert known["a"] == 1_999
        assert known["b"] == 3 * 1_999
        assert driver.replica.proposal_due is None

    def test_r12_never_jumps_to_a_view_that_only_a_byzantine_member_requested(
        self,
    ) -> None:
        driver = Driver("d")
        driver.ask_by("a", 1_000)
        driver.ask_by("b", 2)
        assert driver.replica.view == 2

    def test_ignores_views_above_the_maximum(self) -> None:
        driver = Driver("d")
        driver.ask_by("abc", VIEW_MAX + 1)
        assert driver.replica.view == 0


class TestRule8NewView:
    def test_requests_a_fresh_block_that_may_be_empty(self) -> None:
        driver = Driver("b")
        driver.ask_by("ac", 1)
        assert driver.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)
        block = driver.block("b")
        effects = driver.perform(driver.replica.propose(block, driver.now))
        (message,) = sent(effects, NewView)
        assert [one.sender for one in message.view_changes] == ["a", "b", "c"]
        assert message.pre_prepare_signature == seal("b", PrePrepare(1, 1, block.header.hash))
        persisted = of(effects, Persist)[0]
        assert persisted.blocks == (block,)

    def test_reproposes_a_prepared_block(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        certificate = PreparedCertificate(
            0, block.header.hash, prepares(1, 0, block.header.hash, *"acd")
        )
        driver.hear("a", ViewChange(1, 1, certificate), block)
        effects = driver.ask_by("c", 1)
        assert driver.replica.proposal_due is None
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert [one.block_hash for one in sent(effects, NewView)] == [block.header.hash]

    def test_reproposes_the_certificate_with_the_higher_view(self) -> None:
        driver = Driver("c")
        old, young = driver.block("a", b"x"), driver.block("b", b"y")
        for member, view, block in (("a", 0, old), ("d", 1, young)):
            block_hash = block.header.hash
            certificate = PreparedCertificate(
                view, block_hash, prepares(1, view, block_hash, *"abd")
            )
            effects = driver.hear(member, ViewChange(1, 2, certificate), block)
        assert [one.block_hash for one in sent(effects, NewView)] == [young.header.hash]

    def test_view_change_with_a_missing_block_counts_once_the_block_is_fetched(
        self,
    ) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        certificate = PreparedCertificate(
            0, block.header.hash, prepares(1, 0, block.header.hash, *"acd")
        )
        driver.hear("a", ViewChange(1, 1, certificate))
        effects = driver.ask_by("c", 1)
        assert driver.replica.view == 1
        assert driver.replica.proposal_due is None
        assert [one.block_hash for one in of(effects, FetchBlock)] == [block.header.hash]
        fetched = driver.perform(driver.replica.fetched(block, driver.now))
        assert [one.block_hash for one in sent(fetched, NewView)] == [block.header.hash]

    def test_does_not_wait_for_a_missing_block_given_another_quorum(self) -> None:
        driver = Driver("b")
        missing = PreparedCertificate(0, bytes(32), prepares(1, 0, bytes(32), *"acd"))
        driver.hear("a", ViewChange(1, 1, missing))
        driver.ask_by("c", 1)
        assert driver.replica.proposal_due is None
        driver.ask_by("d", 1)
        assert driver.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)

    @pytest.mark.parametrize(("view", "by"), [(0, "ac"), (0, "aacc"), (0, "acg"), (1, "acd")])
    def test_r6_drops_only_the_invalid_view_change(self, view: int, by: str) -> None:
        driver = Driver("b")
        block, other = driver.block("a", b"x"), driver.block("a", b"y")
        proven = prepares(1, view, other.header.hash, *by)
        unsound = PreparedCertificate(view, other.header.hash, proven)
        sound = PreparedCertificate(0, block.header.hash, prepares(1, 0, block.header.hash, *"acd"))
        driver.hear("d", ViewChange(1, 1, unsound), other)
        driver.hear("a", ViewChange(1, 1, sound), block)
        assert driver.replica.view == 1
        assert sent(driver.effects, NewView) == []
        (message,) = sent(driver.ask_by("c", 1), NewView)
        assert message.block_hash == block.header.hash
        assert [one.sender for one in message.view_changes] == ["a", "b", "c"]

    def test_invalid_view_change_does_not_hide_a_later_valid_one(self) -> None:
        driver = Driver("b")
        unsound = PreparedCertificate(0, bytes(32), prepares(1, 0, bytes(32), *"ac"))
        driver.hear("d", ViewChange(1, 1, unsound))
        driver.hear("d", ViewChange(1, 1, None))
        driver.ask_by("a", 1)
        assert driver.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)

    def test_r7_repeated_view_change_counts_once(self) -> None:
        driver = Driver("b")
        driver.ask_by("aaaaa", 1)
        assert driver.replica.view == 0
        driver.sleep(6)
        assert driver.replica.view == 1
        assert driver.replica.proposal_due is None

    def test_new_view_is_retransmitted_unchanged(self) -> None:
        driver = Driver("b")
        driver.ask_by("ac", 1)
        (first,) = sent(
            driver.perform(driver.replica.propose(driver.block("b", b"x"), driver.now)), NewView
        )
        driver.ask_by("d", 1)
        assert sent(driver.sleep(1.01), NewView) == [first]
        assert sent(driver.restart().sleep(1.01), NewView) == [first]


class TestRule9NewViewValidation:
    def driver_and_block(self) -> tuple[Driver, Block]:
        driver = Driver("d")
        return driver, driver.block("b", b"y")

    def test_valid_new_view_moves_the_replica_to_its_view(self) -> None:
        driver, block = self.driver_and_block()
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = driver.take(new_view("b", 1, 1, block, *changes))
        assert driver.replica.view == 1
        assert sent(effects, Prepare) == [Prepare(1, 1, block.header.hash)]
        assert sent(effects, ViewChange) == []

    def test_proposal_accepted_in_an_earlier_view_no_longer_binds(self) -> None:
        driver, block = self.driver_and_block()
        driver.propose_by("a", driver.block("a", b"x"))
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = driver.take(new_view("b", 1, 1, block, *changes))
        assert sent(effects, Prepare) == [Prepare(1, 1, block.header.hash)]
        assert len(sent(driver.prepare_by("bc", block, view=1), Commit)) == 1

    def refused(self, *changes: object, sender: str = "b", view: int = 1) -> Driver:
        driver, block = self.driver_and_block()
        driver.ask_by("ab", 1)
        effects = driver.take(new_view(sender, 1, view, block, *changes))  # type: ignore[arg-type]
        assert sent(effects, Prepare) == []
        return driver

    def test_r7_rejects_a_new_view_without_a_quorum(self) -> None:
        self.refused()
        self.refused(nested("b", ViewChange(1, 1, None)))

    def test_rejects_duplicate_view_changes(self) -> None:
        self.refused(*[nested("a", ViewChange(1, 1, None)) for _ in range(5)])

    def test_rejects_view_changes_from_non_validators(self) -> None:
        self.refused(*[nested(member, ViewChange(1, 1, None)) for member in "aeb"])

    def test_rejects_view_changes_for_another_view_or_height(self) -> None:
        self.refused(*[nested(member, ViewChange(1, 2, None)) for member in "abc"])
        self.refused(*[nested(member, ViewChange(2, 1, None)) for member in "abc"])

    def test_rejects_a_sender_other_than_the_primary(self) -> None:
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        self.refused(*changes, sender="c")

    def test_rejects_one_invalid_view_change_among_valid_ones(self) -> None:
        unsound = PreparedCertificate(0, bytes(32), prepares(1, 0, bytes(32), *"ab"))
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        self.refused(*changes, nested("d", ViewChange(1, 1, unsound)))

    def test_rejects_a_fresh_block_when_one_was_prepared(self) -> None:
        old = Driver("d").block("a", b"x").header.hash
        certificate = PreparedCertificate(0, old, prepares(1, 0, old, *"abc"))
        self.refused(
            nested("a", ViewChange(1, 1, certificate)),
            *[nested(member, ViewChange(1, 1, None)) for member in "bc"],
        )

    def test_rejects_a_fresh_block_built_by_another_member(self) -> None:
        driver = Driver("d")
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = driver.take(new_view("b", 1, 1, driver.block("a", b"x"), *changes))
        assert sent(effects, Prepare) == []

    def test_reproposed_block_keeps_its_proposer_and_skips_the_clock_check(self) -> None:
        driver = Driver("d")
        block = driver.block("a", b"x")
        block_hash = block.header.hash
        certificate = PreparedCertificate(0, block_hash, prepares(1, 0, block_hash, *"abc"))
        changes = [nested(member, ViewChange(1, 1, certificate)) for member in "abc"]
        effects = driver.take(new_view("b", 1, 1, block, *changes))
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert sent(effects, Prepare) == [Prepare(1, 1, block_hash)]

    def test_new_view_counts_as_the_quorum_that_it_contains(self) -> None:
        driver, block = self.driver_and_block()
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        driver.valid = False
        driver.take(new_view("b", 1, 1, block, *changes))
        assert driver.replica.explain().timer_at == driver.now + 2


class TestRule13:
    def test_requests_view_1_after_deciding_a_replaced_primarys_block(self) -> None:
        driver = Driver("c")
        block = driver.block("a", b"x")
        adopt(driver, block, view=1)
        assert sent(driver.effects, ViewChange) == [ViewChange(2, 1, None)]

    def test_requests_nothing_after_view_0_or_the_current_primarys_block(self) -> None:
        for proposer, view in (("a", 0), ("b", 1)):
            driver = Driver("c")
            adopt(driver, driver.block(proposer, b"x"), view=view)
            assert sent(driver.effects, ViewChange) == []

    def test_suspected_primary_is_replaced_once_at_the_next_height(self) -> None:
        driver = Driver("c")
        driver.perform(driver.replica.suspect_primary("a", driver.now))
        assert driver.replica.view == 0
        adopt(driver, driver.block("a", b"x"))
        assert sent(driver.effects, ViewChange) == [ViewChange(2, 1, None)]
        adopt(driver, driver.block("a", b"y"))
        assert len(sent(driver.effects, ViewChange)) == 1
