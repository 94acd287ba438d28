"""Persist before send, restarts and abstention (rules 16 to 18 of docs/internals/consensus.md)."""

from chain.certificate import Certificate, Commit
from consensus.effects import (
    Broadcast,
    Finalize,
    Persist,
    Validate,
)
from consensus.messages import (
    Prepare,
    Status,
    ViewChange,
)
from consensus.tip import Tip
from tests.consensus.builders import (
    nested,
    new_view,
    signed,
    validators_of,
)
from tests.consensus.driver import Driver, adopt, committed, finalized, of, sent, status

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestPersistBeforeSend:
    def test_votes_from_one_input_share_a_single_preceding_persist(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.valid = None
        driver.prepare_by("acd", block)
        driver.hear_all("ad", Commit(1, 0, block.header.hash))
        driver.propose_by("a", block)
        effects = driver.perform(driver.replica.validated(block.header.hash, True, driver.now))
        assert [type(one) for one in effects] == [Persist, Broadcast, Broadcast, Finalize]
        assert driver.record is not None
        assert driver.record.committed
        assert of(effects, Persist)[0].blocks == (block,)

    def test_a_restart_repeats_votes_byte_for_byte(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.prepare_by("ac", block)
        before = {one.packet.signed for one in of(driver.effects, Broadcast)}
        again = {one.packet.signed for one in of(driver.restart().sleep(1.01), Broadcast)}
        votes = {one for one in again if not isinstance(one.message, Status)}
        assert {type(one.message) for one in votes} == {Prepare, Commit}
        assert votes <= before

    def test_accepted_block_skips_the_clock_check_after_a_restart(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        again = driver.restart()
        effects = again.propose_by("a", block) + again.prepare_by("ac", block)
        assert [one.fresh for one in of(effects, Validate)] == [False]
        assert len(sent(effects, Commit)) == 1

    def test_r16_restart_continues_in_the_persisted_view_and_can_vote(self) -> None:
        driver = Driver("c")
        driver.sleep(5.1)
        again = driver.restart()
        assert again.replica.view == 1
        assert again.replica.phase == "view_change"
        changes = [nested(member, ViewChange(1, 1, None)) for member in "abc"]
        block = again.block("b", b"x")
        assert len(sent(again.take(new_view("b", 1, 1, block, *changes)), Prepare)) == 1

    def test_record_below_the_tip_does_not_prevent_voting(self) -> None:
        old = Driver("b")
        old.sleep(5.1)
        assert old.record is not None
        block = old.block("a", b"x")
        tip = Tip(block.header, committed(old, block), validators_of(4))
        driver = Driver("b", tip=tip, record=old.record)
        assert (driver.replica.height, driver.replica.view) == (2, 0)
        assert len(sent(driver.propose_by("a", driver.block("a", b"y")), Prepare)) == 1

    def test_r10_record_above_the_tip_silences_the_replica_until_its_height(
        self,
    ) -> None:
        ahead = Driver("b")
        first = ahead.block("a", b"x")
        adopt(ahead, first)
        ahead.sleep(5.1)
        assert ahead.record is not None
        assert ahead.record.height == 2
        driver = Driver("b", record=ahead.record)
        assert driver.replica.phase == "syncing"
        assert sent(driver.propose_by("a", driver.block("a", b"z")), Prepare) == []
        adopt(driver, first)
        assert (driver.replica.height, driver.replica.view) == (2, 1)


class TestAbstention:
    def test_abstains_until_two_heights_above_the_proven_tips(self) -> None:
        driver = Driver("b", abstaining=True)
        blocks = []
        for _ in range(3):
            assert sent(driver.propose_by("a", driver.block("a", b"x")), Prepare) == []
            assert sent(driver.sleep(30), ViewChange) == []
            blocks.append(driver.block("a", b"x"))
            adopt(driver, blocks[-1])
            if len(blocks) == 1:
                for member in "acd":
                    driver.hear(member, status(2, tip=committed(driver, blocks[0])))
            expected = "new" if len(blocks) == 3 else "abstaining"
            assert driver.replica.phase == expected
        assert driver.record is not None
        assert driver.record.height == 4
        assert len(sent(driver.propose_by("a", driver.block("a", b"y")), Prepare)) == 1

    def test_a_peer_that_abstains_forever_gets_a_limited_number_of_blocks(self) -> None:
        driver, sequence = Driver("b"), iter(range(1, 10_000))

        def blocks_in(seconds: int) -> int:
            before = driver.replica.height
            for _ in range(seconds // 3):
                height, tip = driver.replica.height, driver.replica.tip.certificate
                for member in "acd":
                    phase = "abstaining" if member == "d" else "new"
                    driver.hear(member, status(height, 0, phase, tip, next(sequence)))
                if sent(driver.sleep(3), ViewChange):
                    adopt(driver, driver.block("a", b"x"))
            return driver.replica.height - before

        assert [blocks_in(300), blocks_in(270), blocks_in(300)] == [4, 0, 4]

    def test_unverifiable_claims_do_not_end_an_abstention(self) -> None:
        driver = Driver("b", abstaining=True)
        for member in "acd":
            driver.hear(member, status(901, tip=Certificate(900, 0, bytes(32), ())))
        assert driver.replica.explain().abstains_until is None

    def test_replayed_statuses_prove_nothing(self) -> None:
        """Node a replays the height 2 Statuses of c and d, although b had voted at height 4."""
        before = Driver("b")
        first = before.block("a", b"x")
        old = [signed(member, status(2, tip=committed(before, first))) for member in "cd"]
        driver = Driver("b", abstaining=True)
        adopt(driver, first)
        driver.hear("a", status(2, tip=committed(before, first)))
        for _ in range(3):
            for packet in old:
                driver.take(packet, direct=False)
        assert driver.replica.explain().abstains_until is None
        for _ in range(2):
            adopt(driver, driver.block("a", b"y"))
        assert driver.replica.phase == "abstaining"
        assert sent(driver.propose_by("a", driver.block("a", b"z")), Prepare) == []
        for member in "cd":
            driver.hear(member, status(4, tip=driver.replica.tip.certificate, sequence=9))
        assert driver.replica.explain().abstains_until == 5

    def test_relayed_copy_does_not_mask_the_direct_status(self) -> None:
        driver = Driver("b", abstaining=True)
        for member in "acd":
            packet = signed(member, status(1, tip=None))
            driver.take(packet, direct=False)
            driver.take(packet)
        assert driver.replica.explain().abstains_until == 2

    def test_abstaining_replica_still_decides_from_the_others_votes(self) -> None:
        driver = Driver("b", abstaining=True)
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        assert finalized(driver.hear_all("acd", Commit(1, 0, block.header.hash))) == [
            block.header.hash
        ]

    def test_too_few_statuses_do_not_end_an_abstention(self) -> None:
        driver = Driver("b", abstaining=True)
        for _ in range(6):
            driver.hear_all("ac", status(driver.replica.height, tip=driver.replica.tip.certificate))
            adopt(driver, driver.block("a", b"x"))
        assert driver.replica.phase == "abstaining"

    def test_single_validator_needs_an_operator_override(self) -> None:
        driver = Driver("a", n=1, abstaining=True)
        driver.perform(driver.replica.set_work(True, driver.now))
        assert driver.replica.proposal_due is None
