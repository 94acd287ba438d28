"""Confirms that this node has every committed block, without waiting for a new one.

A block is committed only after a quorum has sent Commit votes for it, and any other quorum includes
an honest one of those validators. So if a quorum reports no Commit vote above this node's tip, no
later block was committed when the round began (rule 30 of docs/internals/consensus.md).
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from consensus.replica import Replica
from p2p.mesh import Channel, Mesh
from p2p.wire import ReadIndexRequest, ReadIndexResponse, encode

CONFIRM_S: Final = 1.0
"""How long a read waits for validators to report their heights and for this node to catch up."""
ASK_ALL_S: Final = 0.02
"""To confirm that it is up to date, a node first asks the validators that confirmed it last time.
If it is still unconfirmed after this long, it asks every validator."""


@dataclass(slots=True)
class _Round:
    timers: tuple[asyncio.TimerHandle, ...]
    heights: dict[str, int] = field(default_factory=dict)
    asked: set[str] = field(default_factory=set)
    done: asyncio.Event = field(default_factory=asyncio.Event)
    is_confirmed: bool = False


class ReadIndex:
    """Confirms that this node is up to date by asking the validators for their heights, and
    responds when peers ask. Concurrent reads share one round of requests. Use it only from the
    event loop."""

    def __init__(self, mesh: Mesh, replica: Callable[[], Replica], started_ms: int) -> None:
        self._mesh = mesh
        self._replica = replica
        self._rounds: dict[int, _Round] = {}
        self._begun = started_ms * 1_000
        """The number of the latest round that has begun. New reads share the next one. It starts
        from the clock, so that a response to a round before a restart matches no new round."""
        self._last_quorum: Sequence[str] = ()

    async def confirm(self) -> bool:
        """Returns whether this node has every block that was committed anywhere before the call."""
        number = self._begun + 1
        if (shared := self._rounds.get(number)) is None:
            timer = asyncio.get_running_loop().call_later(CONFIRM_S, self._expire, number)
            shared = self._rounds[number] = _Round((timer,))
            self.advance()
        await shared.done.wait()
        return shared.is_confirmed

    def respond(self, member: str, request: ReadIndexRequest) -> None:
        """Tells the peer `member` the highest height that this node has committed or sent a Commit
        vote for. Sends nothing if it is an observer or its vote record is unreliable."""
        if (height := self._replica().read_index) is not None:
            self._mesh.send(member, Channel.BULK, *encode(ReadIndexResponse(request.round, height)))

    def on_response(self, member: str, response: ReadIndexResponse) -> None:
        """Records the height that the validator `member` reported, unless the response belongs to a
        round of requests that is not in progress."""
        if response.round <= self._begun and response.round in self._rounds:
            self._rounds[response.round].heights[member] = response.height
            self.advance()

    def advance(self) -> None:
        """Releases the waiting reads for which a quorum of validators has reported no height above
        this node's tip. If more reads are waiting and a quorum has answered the previous round of
        requests, asks the validators for their heights again."""
        replica = self._replica()
        validators, tip = replica.tip.validators, replica.tip.header.height
        latest = self._rounds.get(self._begun)
        # Start the next round without waiting for blocks, since a busy chain always has one due.
        is_answered = latest is None or len(latest.heights) >= validators.quorum
        if is_answered and self._begun + 1 in self._rounds:
            self._begun += 1
            begun, loop = self._rounds[self._begun], asyncio.get_running_loop()
            if (own := replica.read_index) is not None:
                begun.heights[replica.me] = own
            self._ask(self._begun, self._last_quorum or validators.members)
            ask_all = loop.call_later(ASK_ALL_S, self._ask, self._begun, validators.members)
            begun.timers = (*begun.timers, ask_all)
        for number, poll in list(self._rounds.items()):
            reached = [
                member for member, at in poll.heights.items() if at <= tip and member in validators
            ]
            if len(reached) >= validators.quorum:
                poll.is_confirmed, self._last_quorum = True, reached[: validators.quorum]
                self._end(number)

    def _ask(self, number: int, members: Sequence[str]) -> None:
        current, request = self._rounds[number], encode(ReadIndexRequest(number))
        for member in members:
            if member != self._replica().me and member not in current.asked:
                current.asked.add(member)
                self._mesh.send(member, Channel.BULK, *request)

    def _expire(self, number: int) -> None:
        self._end(number)
        self.advance()

    def _end(self, number: int) -> None:
        ended = self._rounds.pop(number)
        for timer in ended.timers:
            timer.cancel()
        ended.done.set()
