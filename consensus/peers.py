"""A replica's view of its peers: connections, signs of life and latest Status messages.

Also rate-limits the blocks sent to a single peer (rules 10 and 11 of docs/internals/consensus.md).

The last validator's votes arrive just after the decision at every height. Responding to them would
send the block to nodes that are about to decide it themselves, so a replica responds only for
heights that it decided at least half a retransmission interval ago.
"""

from collections import OrderedDict
from collections.abc import Container
from typing import Final

from chain.validators import ValidatorSet
from consensus.messages import Status
from consensus.timing import Backoff, Timing

RESPONSES_PER_PEER_MAX: Final = 16
RECENT_HEIGHTS_MAX: Final = 1_000
REQUESTED_BLOCKS_MAX: Final = 4
REQUEST_PERIOD_S: Final = 600.0
"""The window for rate-limiting a peer's requests for empty blocks. An abstaining validator makes
such requests, because it needs at least two new blocks before it may vote again."""


class Peers:
    """Tracks each peer's connection state, latest heartbeat and rate limits."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._connected: set[str] = set()
        self._lost_at: dict[str, float] = {}
        self._heard_at: dict[str, float] = {}
        self._status: dict[str, Status] = {}
        self._responded: dict[str, dict[int, float]] = {}
        self._pushes: dict[str, Backoff] = {}
        self._block_requests: dict[str, tuple[float, int]] = {}
        """The time and height at which each peer's rate limit window for empty blocks began."""
        self._decided_at: OrderedDict[int, float] = OrderedDict()
        self._asked_at: float | None = None

    def connect(self, member: str) -> None:
        """Records a new connection and forgets the peer's last Status, as it may have restarted."""
        self._connected.add(member)
        self._lost_at.pop(member, None)
        self._status.pop(member, None)

    def disconnect(self, member: str, now: float) -> None:
        self._connected.discard(member)
        self._lost_at[member] = now
        self._responded.pop(member, None)

    def is_connected(self, member: str) -> bool:
        return member in self._connected

    @property
    def connected(self) -> tuple[str, ...]:
        return tuple(sorted(self._connected))

    def lost_at(self, member: str) -> float | None:
        """Returns when `member` disconnected, or None if it is connected or never connected."""
        return self._lost_at.get(member)

    def mark_alive(self, member: str, now: float) -> None:
        """Records that a new (not replayed) message from `member` has just arrived."""
        self._heard_at[member] = now

    def heard_at(self, member: str) -> float | None:
        """Returns the monotonic time of the last new message from `member`, or None."""
        return self._heard_at.get(member)

    def update_status(self, member: str, status: Status) -> bool:
        """Stores `status` if it is the newest from `member`, and returns whether it was."""
        held = self._status.get(member)
        if held is not None and status.sequence <= held.sequence:
            return False
        self._status[member] = status
        return True

    def status(self, member: str) -> Status | None:
        return self._status.get(member)

    def may_request_block(self, member: str, height: int, now: float) -> bool:
        """Returns whether to honor `member`'s request for an empty block at `height`, which an
        abstaining validator needs in order to vote again (rule 18). Each such block takes a view
        change, so a rate limit keeps a Byzantine node from replacing primaries at will."""
        period = self._block_requests.get(member)
        if period is None or now - period[0] >= REQUEST_PERIOD_S:
            period = self._block_requests[member] = (now, height)
        return height < period[1] + REQUESTED_BLOCKS_MAX

    def count_not_ahead(self, validators: ValidatorSet, height: int) -> int:
        """Counts the connected validators whose heartbeat says that they have not decided
        `height`."""
        statuses = [
            self._status.get(member) for member in validators.members if member in self._connected
        ]
        return sum(status is not None and status.height <= height for status in statuses)

    def is_voting(self, member: str, height: int, now: float) -> bool:
        """Returns whether `member` is connected, and its heartbeat shows that it votes at `height`
        or did so moments ago. A validator without its key sends no valid heartbeat."""
        status = self._status.get(member) if member in self._connected else None
        if status is None or status.clock_is_wrong or status.phase in {"abstaining", "syncing"}:
            return False
        decided_at = self._decided_at.get(status.height)
        is_recent = decided_at is not None and now - decided_at < 2 * self._timing.status_s
        return status.height >= height or is_recent

    def count_ahead(self, validators: ValidatorSet, height: int) -> int:
        """Counts the validators that report having decided `height`."""
        statuses = [self._status.get(member) for member in validators.members]
        return sum(status is not None and status.height > height for status in statuses)

    def may_follow_hint(self, now: float) -> bool:
        """Returns whether to request blocks from a peer that claims, without proof, to be ahead.
        Such requests are rate-limited across all peers."""
        if self._asked_at is not None and now - self._asked_at < self._timing.response_s:
            return False
        self._asked_at = now
        return True

    def may_send_decided(self, member: str, height: int, now: float) -> bool:
        """Returns whether to send a decided block to `member`, whose vote shows that it is behind.

        Responses are rate-limited for each height, and cover only a few heights at a time. Votes
        that arrive just after the decision get no response, because their authors usually decide on
        their own, and otherwise retransmit.
        """
        decided_at = self._decided_at.get(height)
        is_late = decided_at is not None and now - decided_at < self._timing.retransmit_s / 2
        if is_late or member not in self._connected:
            return False
        recent = {
            at_height: at
            for at_height, at in self._responded.get(member, {}).items()
            if now - at < self._timing.response_s
        }
        self._responded[member] = recent
        if height in recent or len(recent) >= RESPONSES_PER_PEER_MAX:
            return False
        recent[height] = now
        return True

    def start_pushing(self, now: float) -> None:
        """Restarts each peer's resend timer when this replica proposes a block. The block is not
        sent to a peer again until that timer expires."""
        self._pushes.clear()
        interval_s = self._timing.retransmit_s
        for member in self._connected:
            self._pushes[member] = Backoff(now + interval_s, interval_s)

    def may_push(self, member: str, now: float) -> bool:
        """Returns whether enough time has passed to send the proposed block to `member` again."""
        backoff = self._pushes.setdefault(member, Backoff(now, self._timing.retransmit_s))
        return backoff.passed(now, self._timing.backoff_s_max)

    def decided(self, height: int, next_validators: ValidatorSet, now: float) -> None:
        """Records that `height` is decided, and forgets the disconnected peers that are not in
        `next_validators`, the validator set of the following height."""
        self._decided_at[height] = now
        while len(self._decided_at) > RECENT_HEIGHTS_MAX:
            self._decided_at.popitem(last=False)
        self._keep(next_validators)

    def _keep(self, validators: ValidatorSet) -> None:
        known = {*validators.members, *self._connected}
        self._lost_at = _filtered(known, self._lost_at)
        self._heard_at = _filtered(known, self._heard_at)
        self._status = _filtered(known, self._status)
        self._responded = _filtered(known, self._responded)
        self._pushes = _filtered(known, self._pushes)
        self._block_requests = _filtered(known, self._block_requests)


def _filtered[T](known: Container[str], table: dict[str, T]) -> dict[str, T]:
    return {member: value for member, value in table.items() if member in known}
