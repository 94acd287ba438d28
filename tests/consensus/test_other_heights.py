"""Peers at other heights, and retransmission (rules 10 and 11 of docs/internals/consensus.md)."""

from chain.certificate import Certificate, Commit
from consensus.effects import (
    Broadcast,
    CatchUp,
    FetchBlock,
    Send,
    SendDecided,
)
from consensus.messages import (
    NewView,
    Prepare,
    PrePrepare,
    Status,
    ViewChange,
)
from consensus.tip import Tip
from tests.consensus.builders import (
    block_on,
    nested,
    new_view,
    signed,
    validator_set,
    validators_of,
)
from tests.consensus.driver import (
    Driver,
    adopt,
    adopt_change,
    committed,
    finalized,
    of,
    sent,
    status,
)

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestRule10DifferentHeights:
    def driver_at_2(self) -> Driver:
        driver = Driver("b")
        adopt(driver, driver.block("a", b"x"))
        driver.sleep(1)
        return driver

    def test_vote_that_arrives_just_after_the_decision_gets_no_response(self) -> None:
        driver = Driver("b")
        driver.perform(driver.replica.connected("c", driver.now))
        adopt(driver, driver.block("a", b"x"))
        assert of(driver.hear("c", Commit(1, 0, bytes(32))), SendDecided) == []
        driver.sleep(1)
        assert of(driver.hear("c", Commit(1, 0, bytes(32))), SendDecided) == [SendDecided("c", 1)]

    def test_responds_to_an_old_message_once_a_second_per_height_and_peer(self) -> None:
        driver = self.driver_at_2()
        for member in "cd":
            driver.perform(driver.replica.connected(member, driver.now))
        old = Prepare(1, 0, bytes(32))
        assert of(driver.hear_all("cccd", old), SendDecided) == [
            SendDecided("c", 1),
            SendDecided("d", 1),
        ]
        driver.sleep(0.5)
        assert of(driver.hear("c", old), SendDecided) == []
        driver.sleep(0.6)
        assert of(driver.hear("c", old), SendDecided) == [SendDecided("c", 1)]

    def test_responds_only_to_a_directly_connected_author(self) -> None:
        driver = self.driver_at_2()
        assert of(driver.hear("c", Prepare(1, 0, bytes(32))), SendDecided) == []

    def test_lagging_status_gets_the_decided_block(self) -> None:
        driver = self.driver_at_2()
        driver.perform(driver.replica.connected("c", driver.now))
        assert of(driver.hear("c", status(1)), SendDecided) == [SendDecided("c", 1)]

    def test_buffers_votes_for_the_next_height_and_fetches_their_block(self) -> None:
        driver = Driver("b")
        first = driver.block("a", b"x")
        second = block_on(Tip(first.header, committed(driver, first), validators_of(4)), "a", b"y")
        driver.hear("a", PrePrepare(2, 0, second.header.hash), second)
        driver.hear_all("acd", Prepare(2, 0, second.header.hash))
        assert driver.replica.height == 1
        before = len(driver.effects)
        adopt(driver, first)
        effects = driver.effects[before:]
        assert [one.block_hash for one in of(effects, FetchBlock)] == [second.header.hash]
        fetched = driver.perform(driver.replica.fetched(second, driver.now))
        assert len(sent(fetched, Prepare)) == len(sent(fetched, Commit)) == 1

    def test_buffers_only_the_block_that_extends_the_accepted_one(self) -> None:
        driver = Driver("b")
        first = driver.block("a", b"x")
        second = block_on(Tip(first.header, committed(driver, first), validators_of(4)), "a", b"y")
        driver.propose_by("a", first)
        driver.hear("a", PrePrepare(2, 0, second.header.hash), second)
        third = driver.block("c", b"z")
        driver.hear("c", PrePrepare(2, 0, third.header.hash), third)
        driver.hear("a", PrePrepare(3, 0, third.header.hash), third)
        kept = [
            one.block
            for slots in driver.replica._future._packets.values()
            for one in slots.values()
        ]
        assert kept == [second, None, None]
        before = len(driver.effects)
        adopt(driver, first)
        assert sent(driver.effects[before:], Prepare) == [Prepare(2, 0, second.header.hash)]


class TestRule11Retransmit:
    def test_retransmits_identical_votes_without_blocks(self) -> None:
        driver = Driver("b")
        driver.perform(driver.replica.set_work(True, driver.now))
        driver.ask_by("acd", 1)
        driver.perform(driver.replica.propose(driver.block("b", b"y"), driver.now))
        first = [one.packet for one in of(driver.effects, Broadcast)]
        again = [
            one.packet
            for one in of(driver.sleep(1.01), Broadcast)
            if not isinstance(one.packet.signed.message, Status)
        ]
        assert {type(one.signed.message) for one in again} == {NewView, ViewChange, Prepare}
        assert all(one.block is None for one in again)
        assert all(one.signed in [packet.signed for packet in first] for one in again)

    def test_sends_the_current_views_messages_on_a_new_connection(self) -> None:
        driver = Driver("b")
        driver.propose_by("a", driver.block("a", b"x"))
        effects = of(driver.perform(driver.replica.connected("c", driver.now)), Send)
        assert [type(one.packet.signed.message) for one in effects] == [Status, Prepare]

    def test_resends_the_block_with_backoff_only_to_peers_that_lack_it(self) -> None:
        driver = Driver("a")
        for member in "bcd":
            driver.perform(driver.replica.connected(member, driver.now))
        driver.perform(driver.replica.set_work(True, driver.now))
        driver.perform(driver.replica.propose(driver.block("a", b"x"), driver.now))
        pushed = []
        for tick in range(1, 9):
            driver.now += 0.1
            effects = driver.hear("b", status(1, sequence=tick))
            effects += driver.hear("c", status(1, phase="accepted", sequence=tick))
            pushed.append([one.to for one in of(effects, Send)])
        assert pushed == [[]] * 8
        driver.now += 0.3
        effects = driver.hear("b", status(1, sequence=9))
        effects += driver.hear("c", status(1, phase="accepted", sequence=9))
        effects += driver.hear("b", status(1, sequence=10))
        assert [(one.to, one.packet.block is not None) for one in of(effects, Send)] == [
            ("b", True)
        ]

    def test_single_validator_does_not_retransmit(self) -> None:
        driver = Driver("a", n=1)
        assert {type(one) for one in sent(driver.sleep(60), object)} == {Status}


class TestRule20SilentPrimary:
    def test_replayed_messages_of_a_dead_primary_are_not_a_sign_of_life(self) -> None:
        driver = Driver("b")
        old = (Prepare(1, 0, bytes(32)), status(1, sequence=7), status(1, sequence=8))
        for message in old:
            driver.hear("a", message)
        asked = []
        for tick in range(10):
            driver.take(signed("a", old[tick % 3]), direct=False)
            asked += sent(driver.sleep(1), ViewChange)
        assert set(asked) == {ViewChange(1, 1, None)}

    def test_relayed_newer_status_is_a_sign_of_life(self) -> None:
        driver = Driver("b")
        for tick in range(10):
            driver.take(signed("a", status(1, sequence=tick)), direct=False)
            assert sent(driver.sleep(1), ViewChange) == []


class TestBehind:
    def test_certificate_for_this_height_stops_voting_and_starts_catch_up(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        effects = driver.hear("c", status(2, tip=committed(driver, block)))
        assert of(effects, CatchUp) == [CatchUp(committed(driver, block), "c")]
        assert driver.replica.phase == "syncing"
        assert sent(driver.propose_by("a", driver.block("a", b"y")), Prepare) == []
        assert len(of(driver.sleep(4), CatchUp)) == 2

    def test_fetches_a_withheld_decided_block_by_hash(self) -> None:
        """The certificate's source may withhold it, and peers that have it may not have decided
        it."""
        driver = Driver("b")
        block = driver.block("a", b"x")
        effects = driver.hear("c", status(2, tip=committed(driver, block)))
        assert of(effects, FetchBlock) == []
        asked = of(driver.sleep(1.1), FetchBlock)
        assert [each.block_hash for each in asked] == [block.header.hash]
        fetched = driver.perform(driver.replica.fetched(block, driver.now))
        assert finalized(fetched) == [block.header.hash]

    def test_certificate_decides_immediately_if_the_block_is_present(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        effects = driver.hear("c", status(2, tip=committed(driver, block)))
        assert finalized(effects) == [block.header.hash]

    def test_r32_certificates_of_later_heights_do_not_stop_voting(self) -> None:
        driver = Driver("b")
        far = Certificate(900, 0, bytes(32), ())
        for sequence in range(1, 50):
            driver.hear("c", status(901, tip=far, sequence=sequence))
        assert driver.replica.phase == "new"
        assert len(sent(driver.propose_by("a", driver.block("a", b"x")), Prepare)) == 1

    def test_r23_ignores_a_status_whose_certificate_does_not_match_its_height(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        assert driver.hear("c", status(3, tip=committed(driver, block))) == []
        assert driver.hear("c", status(900)) == []

    def test_r22_adopting_the_same_tip_twice_has_no_effect(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        adopt(driver, block)
        tip = Tip(block.header, committed(driver, block), validators_of(4))
        assert driver.replica.adopt(tip, driver.now) == []
        assert driver.replica.height == 2


class TestFutureVotes:
    def test_r13_buffer_is_bounded_in_heights_and_slots(self) -> None:
        driver = Driver("b")
        for height in range(2, 500):
            for view in range(5):
                driver.hear_all("acd", Prepare(height, view, bytes(32)))
                driver.hear_all("acd", Commit(height, view, bytes(32)))
        assert len(driver.replica._future) == 10 * 3 * 2

    def test_drops_votes_of_removed_validators_and_rotated_keys(self) -> None:
        """The votes were verified against the previous validator set."""
        same = {"a": "a", "b": "b", "c": "c", "d": "d"}
        for after, view in (
            ({**same, "e": "e"}, 1),
            ({**same, "c": "f"}, 1),
            ({**same, "c": "f", "d": "g"}, 0),
            ({"a": "a", "b": "b", "e": "e", "f": "f"}, 0),
        ):
            driver = Driver("b")
            driver.hear_all("acd", ViewChange(2, 1, None))
            adopt_change(driver, validator_set(after))
            assert driver.replica.view == view, "two votes trigger a jump, but one does not"

    def test_drops_votes_with_nested_signatures_at_any_validator_change(self) -> None:
        driver = Driver("b")
        asked = [nested(member, ViewChange(2, 1, None)) for member in "acde"]
        driver.take(new_view("c", 2, 2, driver.block("c", b"x"), *asked))
        adopt_change(driver, validators_of(5))
        assert len(driver.replica._future) == 0
        assert driver.replica.explain().voters[2].view is None
