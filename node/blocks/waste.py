"""Limits the CPU time that a peer can waste with transactions that never enter the mempool.

The peer pays for the checks up to the sender's signature. The later checks are charged to the pair
of that peer and the sender's member, so that a sender who abuses an honest relay loses only their
own member's use of it.
"""

from collections.abc import Callable
from typing import Final

from node.backend import Busy
from node.clock import Clock
from p2p.rate import Bucket

WASTE_SHARE: Final = 0.1
"""The share of one core that a peer may waste on envelopes."""
MEMBER_WASTE_SHARE: Final = 0.025
"""The same for the later checks of one member's transactions. It is lower because those checks
hold the interpreter lock for milliseconds, which delays every step of a commit."""
ENVELOPE_S: Final = 50e-6
ENVELOPE_S_PER_BYTE: Final = 20e-9
"""The fixed and the variable cost of receiving and checking an envelope. They are estimates,
because signatures are verified in batches that mix peers."""
FORGERY_FACTOR: Final = 8
"""How much more a wrong signature costs, because it is verified again in slower ways."""
THROTTLED: Final = "gossip.throttled"


class Waste:
    """One peer's accounts of wasted CPU time."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._buckets: dict[str | None, Bucket] = {}
        self._repaid_s: dict[str | None, float] = {}

    def is_in_debt(self, member: str | None = None) -> bool:
        """Returns whether the peer has exceeded its own share, or its share for the transactions
        that the principals of `member` have signed."""
        return member in self._repaid_s and self.clock.monotonic_s() < self._repaid_s[member]

    def charge(self, member: str | None, cpu_s: float) -> None:
        """Charges `cpu_s` to the account for `member`, or to the peer's own if that is None."""
        now_s = self.clock.monotonic_s()
        share = WASTE_SHARE if member is None else MEMBER_WASTE_SHARE
        bucket = self._buckets.setdefault(member, Bucket(share, now_s))
        self._repaid_s[member] = now_s + bucket.take(cpu_s, now_s)


class Meter:
    """Measures the admission of one transaction, in case it turns out to be wasted."""

    __slots__ = ("_cpu_s", "_member", "_waste")

    def __init__(self, waste: Waste) -> None:
        self._waste = waste
        self._member: str | None = None
        self._cpu_s = 0.0

    def run[T](self, member: str, step: Callable[..., T], *arguments: object) -> T:
        """Calls `step`, an expensive check of a transaction that a principal of `member` has
        signed. Raises `Busy` instead if the account for that member is in debt."""
        if self._waste.is_in_debt(member):
            raise Busy(THROTTLED, "too many of this member's transactions were refused")
        clock, self._member = self._waste.clock, member
        began_s = clock.cpu_s()
        try:
            return step(*arguments)
        finally:
            self._cpu_s += clock.cpu_s() - began_s

    def charge(self, size: int, *, is_forged: bool) -> None:
        """Charges for the transaction, which has `size` bytes and did not enter the mempool."""
        envelope_s = ENVELOPE_S + size * ENVELOPE_S_PER_BYTE
        self._waste.charge(None, envelope_s * (FORGERY_FACTOR if is_forged else 1))
        self._waste.charge(self._member, self._cpu_s)
