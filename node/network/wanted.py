"""Schedules which missing attachments to request from which peer.

An attachment's owner is the member whose transaction needs it, and owners take turns. Attachments
that a vote needs are requested separately, newest first and from several peers in parallel. A peer
that failed to deliver one is not asked again until all others have been; if none has it, the next
attempt is delayed. The caller supplies the time, in monotonic seconds.
"""

from collections import Counter, OrderedDict
from collections.abc import Collection, Container, Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from limits.queue import FairQueue

COMMITTED: Final = ""
"""The placeholder member ID under which missing attachments of committed blocks are queued."""
VOTE: Final = "?"
"""The placeholder member ID for downloads of attachments that only a proposed block refers to."""
READ: Final = "!"
"""The placeholder member ID for downloads of committed attachments that a client wants to read."""
EXAMINED_MAX: Final = 4_096
"""The maximum number of attachments considered for one request, to avoid blocking the event
loop."""
OVERDUE_S: Final = 1.0
"""How long an attachment request may make no progress before another peer is asked."""
VOTE_OVERDUE_S: Final = 0.25
"""How long a request for attachments that a vote needs may stall before another peer is asked."""
UNVERIFIED_S_MAX: Final = 30.0
"""After this long, a download that is still progressing is also requested from another peer, in
case its data is false. Not applied if a vote needs it or more than f validators are sending it."""
BACKOFF_S_MIN: Final = 0.5
BACKOFF_S_MAX: Final = 8.0


class _Want:
    """A missing attachment's fetch state. `tried` lists the peers asked since the last pause, and
    `in_flight` counts the parallel requests for it."""

    __slots__ = ("account", "backoff_s", "in_flight", "is_queued", "owner", "retry_at_s", "tried")

    def __init__(self, owner: str, account: bytes) -> None:
        self.owner = owner
        self.account = account
        self.tried: set[str] = set()
        self.backoff_s = BACKOFF_S_MIN
        self.retry_at_s = 0.0
        self.is_queued = False
        self.in_flight = 0


class Wanted:
    """The queue of attachments to fetch. At most `own_max` attachments are queued for each member's
    transactions, but that limit does not apply to attachments that a vote needs."""

    def __init__(self, own_max: int) -> None:
        self.own_max = own_max
        self.peers: Collection[str] = ()
        """The peers that can currently be asked for attachments."""
        self.in_flight_max = 1
        """How many peers are asked in parallel for an attachment that a vote needs."""
        self._wants: dict[bytes, _Want] = {}
        self._counts: Counter[str] = Counter()
        # Twice the limit, because hashes that arrived another way stay queued until they are
        # popped.
        self._queue: FairQueue[str, bytes] = FairQueue(2 * own_max)
        self._urgent: OrderedDict[bytes, None] = OrderedDict()
        self._asked: OrderedDict[bytes, float] = OrderedDict()
        """When each missing attachment was requested or last made progress, oldest first."""
        self._backing_off: list[tuple[float, bytes]] = []

    def __len__(self) -> int:
        return len(self._wants)

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._wants

    def count(self, owner: str) -> int:
        """Returns the number of attachments that are still to be fetched for the member `owner`."""
        return self._counts[owner]

    @property
    def owners_count(self) -> int:
        """The number of download queues in use. There is one for each member's transactions, and
        one each for proposed blocks, committed blocks and clients' reads."""
        return len(self._counts)

    def reason(self, digest: bytes) -> tuple[str, bytes]:
        """Returns the member for which an attachment is fetched, and its quota account."""
        want = self._wants[digest]
        return want.owner, want.account

    def add(self, digest: bytes, owner: str, account: bytes) -> None:
        """Queues an attachment for fetching, unless the member `owner` has too many queued. Its
        disk space will be charged to the quota `account`."""
        want = self._wants.get(digest)
        if want is not None and want.owner != VOTE and (want.owner, owner) != (COMMITTED, READ):
            return
        if self._counts[owner] < self.own_max:
            if want is not None:
                self._release(want)
            self._wants[digest] = want = _Want(owner, account)
            self._counts[owner] += 1
            self._enqueue(digest, want)

    def prioritize(self, digest: bytes, account: bytes) -> None:
        """Marks an attachment as needed for a vote, queuing it under the quota `account` if new."""
        want = self._wants.get(digest)
        if want is None:
            want = self._wants[digest] = _Want(VOTE, account)
            self._counts[VOTE] += 1
        want.retry_at_s = 0.0
        self._urgent[digest] = None

    def clear_priorities(self) -> None:
        """Unmarks the attachments that were needed for a vote, and stops fetching those that
        nothing else needs."""
        for digest in self._urgent:
            if self._wants[digest].owner == VOTE:
                self._release(self._wants.pop(digest))
        self._urgent.clear()

    def forget(self, digest: bytes) -> None:
        """Removes an attachment that has arrived or is no longer needed."""
        want = self._wants.pop(digest, None)
        if want is not None:
            self._release(want)
            self._urgent.pop(digest, None)
            self._asked.pop(digest, None)

    def retain(self, named: Container[bytes]) -> None:
        """Stops fetching attachments for transactions, unless their hash is in `named`, the hashes
        that pending transactions still refer to, or a vote needs them."""
        for digest, want in list(self._wants.items()):
            is_for_transaction = want.owner not in {COMMITTED, READ, VOTE}
            if is_for_transaction and digest not in self._urgent and digest not in named:
                self.forget(digest)

    def _release(self, want: _Want) -> None:
        self._counts[want.owner] -= 1
        if not self._counts[want.owner]:
            del self._counts[want.owner]

    # Scheduling.

    def choose_urgent(self, member: str, now_s: float, count_max: int) -> list[bytes]:
        """Selects attachments that a vote needs, and returns their hashes to request from `member`.

        The newest go first, so that the latest proposal does not wait for nonexistent attachments
        that an earlier one named. A validator asks several peers for each attachment in parallel,
        so that at least one of them is honest.
        """
        chosen: list[bytes] = []
        for digest in islice(reversed(self._urgent), EXAMINED_MAX):
            want = self._wants[digest]
            asked_s = self._asked.get(digest)
            if asked_s is None or now_s - asked_s >= VOTE_OVERDUE_S:
                want.in_flight = 0
            if want.in_flight >= self.in_flight_max or want.retry_at_s > now_s:
                continue
            if member not in want.tried:
                want.in_flight += 1
                chosen.append(digest)
                if len(chosen) == count_max:
                    break
            elif not want.in_flight and want.tried.issuperset(self.peers):
                self._back_off(digest, want, now_s)
        self._ask(member, chosen, now_s)
        return chosen

    def choose(self, member: str, now_s: float, count_max: int) -> list[bytes]:
        """Selects attachments that no vote is waiting for, to request from the peer `member`."""
        self._wake(now_s)
        chosen: list[bytes] = []
        others: list[tuple[bytes, _Want]] = []
        for _ in range(min(len(self._queue), EXAMINED_MAX)):
            if len(chosen) == count_max or (taken := self._queue.take()) is None:
                break
            want = self._wants.get(taken[1])
            if want is None:
                continue
            want.is_queued = False
            if taken[1] in self._asked:
                continue  # already requested for a vote
            if member not in want.tried:
                chosen.append(taken[1])
            elif want.tried.issuperset(self.peers):
                self._back_off(taken[1], want, now_s)
            else:
                others.append((taken[1], want))
        for digest, want in others:
            self._enqueue(digest, want)
        self._ask(member, chosen, now_s)
        return chosen

    def progressed(self, digest: bytes, now_s: float, unverified_s: float | None = None) -> None:
        """Records that part of an attachment has arrived, which postpones asking another peer.

        The hash can be checked only after the last part, so a faulty peer could cause a long delay
        by slowly sending false data. If all peers that are sending the attachment could be faulty,
        pass the download's age as `unverified_s`. The next request is then not postponed if a
        client is waiting to read the attachment, or if the age exceeds `UNVERIFIED_S_MAX` and no
        vote needs it.
        """
        want = self._wants.get(digest)
        is_read = want is not None and want.owner == READ
        keeps_waiting = unverified_s is None or (
            not is_read and (unverified_s < UNVERIFIED_S_MAX or digest in self._urgent)
        )
        if digest in self._asked and keeps_waiting:
            self._asked[digest] = now_s
            self._asked.move_to_end(digest)

    def missed(self, digests: Sequence[bytes], now_s: float) -> None:
        """Requeues attachments that a peer failed to deliver. If every peer has been asked for one,
        the next request for it is delayed."""
        for digest in digests:
            want = self._wants.get(digest)
            if want is None:
                continue
            self._asked.pop(digest, None)
            if want.tried.issuperset(self.peers):
                self._back_off(digest, want, now_s)
            else:
                self._enqueue(digest, want)

    def unanswered(self, member: str, digests: Sequence[bytes]) -> None:
        """Requeues attachments that did not fit in a response from `member`."""
        for digest in digests:
            if (want := self._wants.get(digest)) is not None:
                self._asked.pop(digest, None)
                want.tried.discard(member)
                self._enqueue(digest, want)

    def held_by(self, member: str, digest: bytes) -> None:
        """Records that `member` now has the attachment, so it can be asked again immediately."""
        want = self._wants.get(digest)
        if want is not None:
            want.tried.discard(member)
            want.retry_at_s = 0.0
            if digest not in self._asked:
                self._enqueue(digest, want)

    def _ask(self, member: str, digests: Sequence[bytes], now_s: float) -> None:
        for digest in digests:
            self._wants[digest].tried.add(member)
            self._asked[digest] = now_s
            self._asked.move_to_end(digest)

    def _enqueue(self, digest: bytes, want: _Want) -> None:
        if want.owner == VOTE or want.is_queued:
            return
        want.is_queued = self._queue.put(want.owner, digest)
        if not want.is_queued and digest not in self._urgent:
            self.forget(digest)

    def _back_off(self, digest: bytes, want: _Want, now_s: float) -> None:
        want.tried.clear()
        if digest in self._urgent:
            want.backoff_s = BACKOFF_S_MIN
        elif want.owner in {COMMITTED, READ}:
            # It will be requested again by the store or its reader, so let others go first.
            self.forget(digest)
            return
        want.retry_at_s = now_s + want.backoff_s
        want.backoff_s = min(2 * want.backoff_s, BACKOFF_S_MAX)
        heappush(self._backing_off, (want.retry_at_s, digest))

    def _wake(self, now_s: float) -> None:
        """Queues missing attachments again once their retry delay has ended or their request is
        overdue."""
        while self._backing_off and self._backing_off[0][0] <= now_s:
            digest = heappop(self._backing_off)[1]
            if (want := self._wants.get(digest)) is not None and digest not in self._asked:
                self._enqueue(digest, want)
        while self._asked:
            digest, asked_s = next(iter(self._asked.items()))
            if now_s - asked_s < OVERDUE_S:
                break
            self._asked.popitem(last=False)
            if (want := self._wants.get(digest)) is not None:
                self._enqueue(digest, want)
