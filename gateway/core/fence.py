"""Keeps a write that depends on a lookup from being stored twice (ADR 0059).

A write that times out may still be committed. Its repeat would find nothing, and create the same
patient or resource under another ID. Such a write therefore carries the member's fencing token, and
the ledger rejects it once the token has changed. After a start or an unknown outcome, the gateway
replaces the token before the next lookup, so an earlier write is either found or never committed.

A member's replicas share the one token. Whichever must write takes it from the other.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.builder import BuiltTransaction
from gateway.core.chain import Chain, NoQuorum
from gateway.core.index_status import IndexStatus
from gateway.core.locks import TimedSemaphore
from ledger import queries
from ledger.schema.consortium import TOKEN_BYTES, GatewayFence
from ledger.state import decoded
from node.backend import Busy, Committed
from node.health.warnings import NodeWarning

FENCED: Final = "gateway.fenced"
"""The rejection code for a write with an outdated token. Start over with `Fence.token`."""
SUPERSEDED: Final = NodeWarning(
    "gateway.superseded",
    "another gateway has started to write for this member, so this one has stopped writing",
    "run one gateway for each member: stop one of the two nodes, and restart the other",
)
YIELD_S: Final = 0.15
"""How long replica 0 waits before it takes the token from another, and each higher number more. Two
replicas that write at once would otherwise keep fencing each other's writes."""
_PREFIX_BYTES: Final = TOKEN_BYTES // 2
_NUMBERED: Final = b"replica"
"""Starts a token, before the number of its replica. Earlier releases chose all bytes at random."""


class _Superseded(Busy):
    fix = SUPERSEDED.fix


class Fence:
    """Holds the member's fencing token. Use it from the event loop.

    The token protects against writes that no request awaits any more. Concurrent requests still
    need a lock, from their lookup until their write is committed.
    """

    def __init__(self, chain: Chain, index_status: IndexStatus) -> None:
        self._chain = chain
        self._index_status = index_status
        self._replacing = TimedSemaphore()
        numbered = _NUMBERED + bytes([chain.siblings.number])
        self._prefix = numbered + chain.random(_PREFIX_BYTES - len(numbered))
        """Starts every token of this process, which thus recognizes one that is committed late."""
        self._has_held_token = False
        self._token: bytes | None = None
        """The token for new writes, or None if it must be replaced first."""
        self._is_taking_over = False
        self.taken_over_s = -math.inf
        """When this replica last took the token from another, by the monotonic clock."""
        self.on_loss: list[Callable[[], None]] = []
        """Called when another replica turns out to have taken the token from this one."""

    async def token(self) -> bytes:
        """Returns the token for a write. Call it before the write's first lookup.

        When it returns, each write of unknown outcome is either found by lookups or can never be
        committed. Raises `Busy`, `NoQuorum`, or `Rejected` if the member may not write.
        """
        token = await self.take()
        await self._index_status.wait_until_resumed(by_patient=True)
        return token

    async def take(self) -> bytes:
        """Returns the token, without waiting for the index. Raises like `token`."""
        if self._token is None or self._token != self._on_ledger():
            self.check_not_superseded()
            self.notice_loss()
            self._token = None
        while (token := self._token) is None:
            async with self._replacing:
                if self._token is None:
                    await self._replace()
        return token

    def notice_loss(self) -> None:
        """Calls `on_loss` if another replica has taken the token since the last call."""
        if self._token is not None and self._is_others(self._on_ledger()):
            self._token = None
            for listener in self.on_loss:
                listener()

    def holder(self) -> int | None:
        """Returns the number of the replica that has taken the token last, if any has."""
        return _holder_of(self._on_ledger())

    async def send(self, built: BuiltTransaction, token: bytes, timeout_s: float) -> Committed:
        """Commits a transaction that carries `token`. Raises `Rejected` with the code `FENCED` if
        the token is outdated, and otherwise the errors of `Chain.send`."""
        if token != self._token:
            # The ledger may still accept the token, along with a write that the lookup has missed.
            raise Rejected(FENCED, "token")
        try:
            return await self._chain.send(built, timeout_s)
        except BaseException as error:
            if token == self._token and _may_still_commit(error):
                self._token = None
            raise

    def is_superseded(self) -> bool:
        """Returns whether another gateway with this one's number has replaced its token."""
        if not self._has_held_token:
            return False
        current = self._on_ledger()
        return not (current.startswith(self._prefix) or self._is_others(current))

    def _is_others(self, token: bytes) -> bool:
        """Returns whether `token` is that of a replica with another number."""
        return _holder_of(token) not in {None, self._chain.siblings.number}

    def check_not_superseded(self) -> None:
        """Raises `Busy` if another gateway has replaced this one's token."""
        if self.is_superseded():
            raise _Superseded(SUPERSEDED.code, SUPERSEDED.cause)

    async def _replace(self) -> None:
        """Commits a new token, unless another replacement is committed first."""
        if self._is_others(self._on_ledger()):
            await asyncio.sleep(YIELD_S * (1 + self._chain.siblings.number))
        # Read before the check, or a token that arrives between the two would be taken back.
        current = self._on_ledger()
        self.check_not_superseded()
        self._is_taking_over |= self._is_others(current)  # This attempt may commit unnoticed.
        new = self._prefix + self._chain.random(TOKEN_BYTES - _PREFIX_BYTES)
        try:
            await self._chain.commit_actions(GatewayFence(current, new))
        except Rejected as rejection:
            if rejection.code != FENCED:
                raise
        else:
            self._index_status.note_missed_write()
            self._token, self._has_held_token = new, True
            if self._is_taking_over:
                self.taken_over_s, self._is_taking_over = self._chain.clock.monotonic_s(), False

    def _on_ledger(self) -> bytes:
        state = decoded(self._chain.state)
        return queries.fencing_token(state, self._chain.member)


def _holder_of(token: bytes) -> int | None:
    return token[len(_NUMBERED)] if token.startswith(_NUMBERED) else None


def _may_still_commit(error: BaseException) -> bool:
    if isinstance(error, NoQuorum):
        return error.submitted
    if isinstance(error, InvalidMessage):  # Other nodes have their own clocks and software.
        return error.code in {"transaction.expired", "transaction.failed"}
    return not isinstance(error, Rejected | Busy)
