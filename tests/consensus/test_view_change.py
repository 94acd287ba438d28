"""Replacing a primary and starting the next view (rules 6 to 9 and 13 of docs/consensus.md)."""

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
from tests.consensus.forms import (
    nested,
    new_view,
    prepares,
    seal,
)
from tests.consensus.seat import Seat, adopt, of, sent, status

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestRule6TimeOut:
    def test_timeout_persists_then_regossips_and_sends_a_view_change(self) -> None:
        seat = Seat("b")
        seat.perform(seat.replica.set_work(True, seat.now))
        effects = seat.sleep(1.01)
        assert isinstance(effects[0], Persist)
        assert effects[0].record.view == 1
        assert len(of(effects, Regossip)) == 1
        assert sent(effects, ViewChange) == [ViewChange(1, 1, None)]

    def test_no_timer_runs_without_work(self) -> None:
        seat = Seat("a")
        assert sent(seat.sleep(600), ViewChange) == []

    def test_timer_stops_when_the_work_is_gone(self) -> None:
        seat = Seat("a")
        seat.perform(seat.replica.set_work(True, seat.now))
        seat.perform(seat.replica.set_work(False, seat.now))
        assert sent(seat.sleep(600), ViewChange) == []

    def test_invalid_proposal_also_starts_the_timer(self) -> None:
        seat = Seat("b")
        seat.valid = False
        seat.propose_by("a", seat.block("a", b"x"))
        assert len(sent(seat.sleep(1.01), ViewChange)) == 1

    def test_a_minority_never_races_ahead(self) -> None:
        seat = Seat("c")
        seat.perform(seat.replica.set_work(True, seat.now))
        seat.sleep(1.01)
        seat.ask_by("a", 1)
        seat.sleep(600)
        assert seat.replica.view == 1
        seat.ask_by("d", 1)
        seat.sleep(1.9)
        assert seat.replica.view == 1
        seat.sleep(0.2)
        assert seat.replica.view == 2

    def test_the_timer_doubles_with_the_view_and_is_capped(self) -> None:
        seat = Seat("d")
        for view, seconds in ((3, 8.0), (4, 16.0), (5, 30.0), (40, 30.0), (VIEW_MAX - 1, 30.0)):
            seat.ask_by("abc", view)
            assert seat.replica.explain().timer_at == seat.now + seconds

    def test_any_signed_message_reveals_its_authors_view(self) -> None:
        seat = Seat("c")
        seat.sleep(5.1)
        seat.hear("a", Prepare(1, 1, bytes(32)))
        assert seat.replica.explain().timer == "none"
        seat.hear("d", status(1, view=1))
        assert seat.replica.explain().timer == "view"

    def test_silent_idle_primary_is_replaced_once_per_height(self) -> None:
        seat = Seat("b")
        seat.sleep(4)
        seat.hear("a", status(1))
        assert sent(seat.sleep(4.9), ViewChange) == []
        assert sent(seat.sleep(0.2), ViewChange) == [ViewChange(1, 1, None)]
        assert len({one.view for one in sent(seat.sleep(600), ViewChange)}) == 1

    def test_idle_primary_sends_a_status_every_second(self) -> None:
        assert len(sent(Seat("a").sleep(60.5), Status)) == 60
        assert len(sent(Seat("b").sleep(60.5), Status)) == 20


class TestRule7Jump:
    def test_joins_the_lowest_of_f_plus_1_higher_views(self) -> None:
        seat = Seat("d")
        seat.ask_by("a", 7)
        assert seat.replica.view == 0
        assert sent(seat.ask_by("b", 3), ViewChange) == [ViewChange(1, 3, None)]

    def test_r12_and_r13_f_byzantine_members_cause_no_jump_or_memory_growth(self) -> None:
        seat = Seat("d", n=7)
        for view in range(1, 2_000):
            seat.ask_by("a", view)
            seat.ask_by("b", 3 * view)
            seat.hear("a", Commit(1, view, bytes(32)))
        assert seat.replica.view == 0
        known = {voter.member: voter.view for voter in seat.replica.explain().voters}
        assert known["a"] == 1_999
        assert known["b"] == 3 * 1_999
        assert seat.replica.proposal_due is None

    def test_r12_never_jumps_to_a_view_that_only_a_byzantine_member_requested(
        self,
    ) -> None:
        seat = Seat("d")
        seat.ask_by("a", 1_000)
        seat.ask_by("b", 2)
        assert seat.replica.view == 2

    def test_ignores_views_above_the_maximum(self) -> None:
        seat = Seat("d")
        seat.ask_by("abc", VIEW_MAX + 1)
        assert seat.replica.view == 0


class TestRule8NewView:
    def lead_view_1(self, seat: Seat, members: str = "acd") -> None:
        seat.ask_by(members, 1)

    def test_requests_a_fresh_block_that_may_be_empty(self) -> None:
        seat = Seat("b")
        seat.ask_by("ac", 1)
        assert seat.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)
        block = seat.block("b")
        effects = seat.perform(seat.replica.propose(block, seat.now))
        (message,) = sent(effects, NewView)
        assert [one.sender for one in message.view_changes] == ["a", "b", "c"]
        assert message.pre_prepare_signature == seal("b", PrePrepare(1, 1, block.header.hash))
        persisted = of(effects, Persist)[0]
        assert persisted.blocks == (block,)

    def test_reproposes_a_prepared_block(self) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        certificate = PreparedCertificate(
            0, block.header.hash, prepares(1, 0, block.header.hash, *"acd")
        )
        seat.hear("a", ViewChange(1, 1, certificate), block)
        effects = seat.ask_by("c", 1)
        assert seat.replica.proposal_due is None
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert [one.block_hash for one in sent(effects, NewView)] == [block.header.hash]

    def test_reproposes_the_certificate_with_the_higher_view(self) -> None:
        seat = Seat("c")
        old, young = seat.block("a", b"x"), seat.block("b", b"y")
        for member, view, block in (("a", 0, old), ("d", 1, young)):
            block_hash = block.header.hash
            certificate = PreparedCertificate(
                view, block_hash, prepares(1, view, block_hash, *"abd")
            )
            effects = seat.hear(member, ViewChange(1, 2, certificate), block)
        assert [one.block_hash for one in sent(effects, NewView)] == [young.header.hash]

    def test_view_change_with_a_missing_block_counts_once_the_block_is_fetched(
        self,
    ) -> None:
        seat = Seat("b")
        block = seat.block("a", b"x")
        certificate = PreparedCertificate(
            0, block.header.hash, prepares(1, 0, block.header.hash, *"acd")
        )
        seat.hear("a", ViewChange(1, 1, certificate))
        effects = seat.ask_by("c", 1)
        assert seat.replica.view == 1
        assert seat.replica.proposal_due is None
        assert [one.block_hash for one in of(effects, FetchBlock)] == [block.header.hash]
        fetched = seat.perform(seat.replica.fetched(block, seat.now))
        assert [one.block_hash for one in sent(fetched, NewView)] == [block.header.hash]

    def test_does_not_wait_for_a_missing_block_given_another_quorum(self) -> None:
        seat = Seat("b")
        missing = PreparedCertificate(0, bytes(32), prepares(1, 0, bytes(32), *"acd"))
        seat.hear("a", ViewChange(1, 1, missing))
        seat.ask_by("c", 1)
        assert seat.replica.proposal_due is None
        seat.ask_by("d", 1)
        assert seat.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)

    @pytest.mark.parametrize(("view", "by"), [(0, "ac"), (0, "aacc"), (0, "acg"), (1, "acd")])
    def test_r6_drops_only_the_invalid_view_change(self, view: int, by: str) -> None:
        seat = Seat("b")
        block, other = seat.block("a", b"x"), seat.block("a", b"y")
        proven = prepares(1, view, other.header.hash, *by)
        unsound = PreparedCertificate(view, other.header.hash, proven)
        sound = PreparedCertificate(0, block.header.hash, prepares(1, 0, block.header.hash, *"acd"))
        seat.hear("d", ViewChange(1, 1, unsound), other)
        seat.hear("a", ViewChange(1, 1, sound), block)
        assert seat.replica.view == 1
        assert sent(seat.effects, NewView) == []
        (message,) = sent(seat.ask_by("c", 1), NewView)
        assert message.block_hash == block.header.hash
        assert [one.sender for one in message.view_changes] == ["a", "b", "c"]

    def test_invalid_view_change_does_not_hide_a_later_valid_one(self) -> None:
        seat = Seat("b")
        unsound = PreparedCertificate(0, bytes(32), prepares(1, 0, bytes(32), *"ac"))
        seat.hear("d", ViewChange(1, 1, unsound))
        seat.hear("d", ViewChange(1, 1, None))
        seat.ask_by("a", 1)
        assert seat.replica.proposal_due == ProposalDue(1, 1, empty_allowed=True)

    def test_r7_repeated_view_change_counts_once(self) -> None:
        seat = Seat("b")
        seat.ask_by("aaaaa", 1)
        assert seat.replica.view == 0
        seat.sleep(6)
        assert seat.replica.view == 1
        assert seat.replica.proposal_due is None

    def test_new_view_is_retransmitted_unchanged(self) -> None:
        seat = Seat("b")
        seat.ask_by("ac", 1)
        (first,) = sent(
            seat.perform(seat.replica.propose(seat.block("b", b"x"), seat.now)), NewView
        )
        seat.ask_by("d", 1)
        assert sent(seat.sleep(1.01), NewView) == [first]
        assert sent(seat.restart().sleep(1.01), NewView) == [first]


class TestRule9CheckANewView:
    def seat_and_block(self) -> tuple[Seat, Block]:
        seat = Seat("d")
        return seat, seat.block("b", b"y")

    def test_valid_new_view_moves_the_replica_to_its_view(self) -> None:
        seat, block = self.seat_and_block()
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = seat.take(new_view("b", 1, 1, block, *changes))
        assert seat.replica.view == 1
        assert sent(effects, Prepare) == [Prepare(1, 1, block.header.hash)]
        assert sent(effects, ViewChange) == []

    def test_proposal_accepted_in_an_earlier_view_no_longer_binds(self) -> None:
        seat, block = self.seat_and_block()
        seat.propose_by("a", seat.block("a", b"x"))
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = seat.take(new_view("b", 1, 1, block, *changes))
        assert sent(effects, Prepare) == [Prepare(1, 1, block.header.hash)]
        assert len(sent(seat.prepare_by("bc", block, view=1), Commit)) == 1

    def refused(self, *changes: object, sender: str = "b", view: int = 1) -> Seat:
        seat, block = self.seat_and_block()
        seat.ask_by("ab", 1)
        effects = seat.take(new_view(sender, 1, view, block, *changes))  # type: ignore[arg-type]
        assert sent(effects, Prepare) == []
        return seat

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
        old = Seat("d").block("a", b"x").header.hash
        certificate = PreparedCertificate(0, old, prepares(1, 0, old, *"abc"))
        self.refused(
            nested("a", ViewChange(1, 1, certificate)),
            *[nested(member, ViewChange(1, 1, None)) for member in "bc"],
        )

    def test_rejects_a_fresh_block_built_by_another_member(self) -> None:
        seat = Seat("d")
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        effects = seat.take(new_view("b", 1, 1, seat.block("a", b"x"), *changes))
        assert sent(effects, Prepare) == []

    def test_reproposed_block_keeps_its_proposer_and_skips_the_clock_check(self) -> None:
        seat = Seat("d")
        block = seat.block("a", b"x")
        block_hash = block.header.hash
        certificate = PreparedCertificate(0, block_hash, prepares(1, 0, block_hash, *"abc"))
        changes = [nested(member, ViewChange(1, 1, certificate)) for member in "abc"]
        effects = seat.take(new_view("b", 1, 1, block, *changes))
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert sent(effects, Prepare) == [Prepare(1, 1, block_hash)]

    def test_new_view_counts_as_the_quorum_that_it_contains(self) -> None:
        seat, block = self.seat_and_block()
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        seat.valid = False
        seat.take(new_view("b", 1, 1, block, *changes))
        assert seat.replica.explain().timer_at == seat.now + 2


class TestRule13:
    def test_requests_view_1_after_deciding_a_replaced_primarys_block(self) -> None:
        seat = Seat("c")
        block = seat.block("a", b"x")
        adopt(seat, block, view=1)
        assert sent(seat.effects, ViewChange) == [ViewChange(2, 1, None)]

    def test_requests_nothing_after_view_0_or_the_current_primarys_block(self) -> None:
        for proposer, view in (("a", 0), ("b", 1)):
            seat = Seat("c")
            adopt(seat, seat.block(proposer, b"x"), view=view)
            assert sent(seat.effects, ViewChange) == []

    def test_suspected_primary_is_replaced_once_at_the_next_height(self) -> None:
        seat = Seat("c")
        seat.perform(seat.replica.suspect_primary("a", seat.now))
        assert seat.replica.view == 0
        adopt(seat, seat.block("a", b"x"))
        assert sent(seat.effects, ViewChange) == [ViewChange(2, 1, None)]
        adopt(seat, seat.block("a", b"y"))
        assert len(sent(seat.effects, ViewChange)) == 1
