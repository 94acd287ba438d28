"""A replica's explanation of why its height is not decided."""

from chain.certificate import Commit
from consensus.messages import (
    Prepare,
    PrePrepare,
)
from tests.consensus.builders import (
    seal,
    signed,
)
from tests.consensus.driver import Driver

# The primary of height 1 is a in view 0, b in view 1, and so on. The quorum is three of four.


class TestExplain:
    def test_reports_received_and_missing_votes(self) -> None:
        driver = Driver("b")
        for member in "acd":
            driver.perform(driver.replica.connected(member, driver.now))
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.prepare_by("a", block)
        driver.perform(driver.replica.disconnected("d", driver.now + 1))
        seen = driver.replica.explain()
        assert (seen.waiting_for, seen.missing, seen.needed) == ("prepares", ("c", "d"), 1)
        assert (seen.timer, seen.timer_at) == ("view", driver.now + 1)
        votes = {voter.member: (voter.vote, voter.connected) for voter in seen.voters}
        assert votes == {
            "a": ("prepare", True),
            "b": ("prepare", True),
            "c": (None, True),
            "d": (None, False),
        }
        assert seen.voters[3].unreachable_since == driver.now + 1

    def test_reports_each_waiting_state(self) -> None:
        driver = Driver("c")
        waits = [driver.replica.explain().waiting_for]
        driver.perform(driver.replica.set_work(True, driver.now))
        waits.append(driver.replica.explain().waiting_for)
        block = driver.block("a", b"x")
        driver.hear("a", PrePrepare(1, 0, block.header.hash))
        waits.append(driver.replica.explain().waiting_for)
        driver.valid = None
        driver.perform(driver.replica.fetched(block, driver.now))
        waits.append(driver.replica.explain().waiting_for)
        driver.sleep(1.1)
        waits.append(driver.replica.explain().waiting_for)
        driver.ask_by("ad", 1)
        waits.append(driver.replica.explain().waiting_for)
        assert driver.replica.explain().missing == ("b",)
        driver.valid = True
        driver.hear_all("abd", Commit(1, 0, block.header.hash))
        driver.perform(driver.replica.fetched(block, driver.now))
        waits.append(driver.replica.explain().waiting_for)
        assert waits == [
            "work",
            "proposal",
            "block",
            "validation",
            "view-changes",
            "new-view",
            "disk",
        ]


def test_signed_packet_carries_the_senders_signature() -> None:
    packet = signed("a", Prepare(1, 0, bytes(32)))
    assert packet.signed.signature == seal("a", Prepare(1, 0, bytes(32)))
