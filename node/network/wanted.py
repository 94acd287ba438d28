"""Which attachments this node lacks, and for which of them a peer is asked next.

Everyone on whose account something is wanted has a turn, one hash each. What a vote waits for is
asked for apart from that, the newest first and of several peers at once. Whoever was asked for a
hash in vain is not asked for it again before all others were; where nobody has it, it rests for a
while. Pure: times are seconds of one monotonic clock.
"""

from collections import Counter, OrderedDict
from collections.abc import Collection, Container, Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from limits.queue import FairQueue

COMMITTED: Final = ""
"""Owns what blocks name. This table is a cache of the store's list of them, which is longer."""
VOTE: Final = "?"
"""Owns what only a vote waits for. No member has either name."""
EXAMINED_MAX: Final = 4_096
"""Hashes that one choice looks at: it runs in the event loop."""
OVERDUE_S: Final = 1.0
"""Somebody else is asked for what has made no progress for so long …"""
VOTE_OVERDUE_S: Final = 0.25
"""… and if a vote waits for it: a view lasts a second."""
BACKOFF_S_MIN: Final = 0.5
BACKOFF_S_MAX: Final = 8.0


class _Want:
    """`tried` are the peers that were asked since it last rested, `in_flight` how many of them lately
    at once."""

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
    """At most `own_max` hashes for each owner, beside what votes wait for."""

    def __init__(self, own_max: int) -> None:
        self.own_max = own_max
        self.peers: Collection[str] = ()
        """Those that can be asked now."""
        self._wants: dict[bytes, _Want] = {}
        self._counts: Counter[str] = Counter()
        # Twice as many: what came another way stays in the queue until its turn.
        self._queue: FairQueue[str, bytes] = FairQueue(2 * own_max)
        self._urgent: OrderedDict[bytes, None] = OrderedDict()
        self._asked: OrderedDict[bytes, float] = OrderedDict()
        """Since when, or since its last progress; the oldest first."""
        self._backing_off: list[tuple[float, bytes]] = []

    def __len__(self) -> int:
        return len(self._wants)

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._wants

    def count(self, owner: str) -> int:
        """How many are wanted on account of `owner`."""
        return self._counts[owner]

    @property
    def owners_count(self) -> int:
        """On account of how many owners something is wanted."""
        return len(self._counts)

    def reason(self, digest: bytes) -> tuple[str, bytes]:
        """Of what is wanted: its owner, and on whose account in the store it will be."""
        want = self._wants[digest]
        return want.owner, want.account

    def add(self, digest: bytes, owner: str, account: bytes) -> None:
        """Wants it, unless `owner` wants too many already."""
        want = self._wants.get(digest)
        if want is not None and want.owner != VOTE:
            return
        if self._counts[owner] < self.own_max:
            if want is not None:
                self._release(want)
            self._wants[digest] = want = _Want(owner, account)
            self._counts[owner] += 1
            self._enqueue(digest, want)

    def prioritize(self, digest: bytes, account: bytes) -> None:
        """A vote waits for it."""
        want = self._wants.get(digest)
        if want is None:
            want = self._wants[digest] = _Want(VOTE, account)
            self._counts[VOTE] += 1
        want.retry_at_s = 0.0
        self._urgent[digest] = None

    def clear_priorities(self) -> None:
        """No vote waits for anything any more."""
        for digest in self._urgent:
            if self._wants[digest].owner == VOTE:
                self._release(self._wants.pop(digest))
        self._urgent.clear()

    def forget(self, digest: bytes) -> None:
        """It is here, or nobody needs it."""
        want = self._wants.pop(digest, None)
        if want is not None:
            self._release(want)
            self._urgent.pop(digest, None)
            self._asked.pop(digest, None)

    def retain(self, named: Container[bytes]) -> None:
        """Forgets what is wanted for a transaction, and not `named` by one any more."""
        for digest, want in list(self._wants.items()):
            is_for_transaction = want.owner not in {COMMITTED, VOTE} and digest not in self._urgent
            if is_for_transaction and digest not in named:
                self.forget(digest)

    def _release(self, want: _Want) -> None:
        self._counts[want.owner] -= 1
        if not self._counts[want.owner]:
            del self._counts[want.owner]

    # Who is asked.

    def choose_urgent(self, member: str, now_s: float, count_max: int) -> list[bytes]:
        """What `member` is asked for because a vote waits for it. The newest first: what the last
        proposal names must not wait behind inventions of an earlier one. Each is asked for of so
        many at once that one of them is honest."""
        chosen: list[bytes] = []
        in_flight_max = len(self.peers) // 3 + 1
        for digest in islice(reversed(self._urgent), EXAMINED_MAX):
            want = self._wants[digest]
            asked_s = self._asked.get(digest)
            if asked_s is None or now_s - asked_s >= VOTE_OVERDUE_S:
                want.in_flight = 0
            if want.in_flight >= in_flight_max or want.retry_at_s > now_s:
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
        """What else `member` is asked for: of each owner in turn."""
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
                continue  # for a vote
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

    def progressed(self, digest: bytes, now_s: float) -> None:
        """A part of it came."""
        if digest in self._asked:
            self._asked[digest] = now_s
            self._asked.move_to_end(digest)

    def missed(self, digests: Sequence[bytes], now_s: float) -> None:
        """Whoever was asked for these did not deliver them."""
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
        """These found no place in an answer of `member`: their turn comes again."""
        for digest in digests:
            if (want := self._wants.get(digest)) is not None:
                self._asked.pop(digest, None)
                want.tried.discard(member)
                self._enqueue(digest, want)

    def held_by(self, member: str, digest: bytes) -> None:
        """`member` has it by now."""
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
        elif want.owner == COMMITTED:
            # The store's list has it still: others of that list come first.
            self.forget(digest)
            return
        want.retry_at_s = now_s + want.backoff_s
        want.backoff_s = min(2 * want.backoff_s, BACKOFF_S_MAX)
        heappush(self._backing_off, (want.retry_at_s, digest))

    def _wake(self, now_s: float) -> None:
        """Gives a turn to what has rested, and to what somebody is too slow with."""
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
