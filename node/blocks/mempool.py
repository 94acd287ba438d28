"""Transactions that wait for a block: bounded in bytes and count, with a fair share for each member
and, of that, for each of its principals.

Members have their turn by weight: whoever has got the least of a block comes next. So those who
send much delay their own. Of each member, lanes go first (urgent, normal, bulk), then its senders
in turn, then arrival.

What waits here is signed, admissible when it came, and not on the chain; a block takes it out, time
takes it out, and where there is no room, a transaction makes room for one of its member that is in
a higher lane. What names attachments that too few members hold stands beside the queue, and is
looked at again only when something is heard of one of them.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import heapify, heappop, heapreplace
from itertools import islice
from typing import Final

from chain.errors import InvalidMessage
from ledger.prepare import Prepared
from ledger.rules import Lane
from limits.budget import FairBudget, Path
from node.backend import Busy

COMMITTED_ALREADY: Final = "attachment.committed_already"
"""An attachment belongs to the transaction that committed it, and no other may name it."""
SETTLED_MAX: Final = 16_384
"""Attachments of the latest blocks, for transactions that were judged while one was committed."""
LANES: Final = tuple(sorted(int(lane) for lane in Lane))
"""Lanes in the order in which blocks take them."""


class Entry:
    """A waiting transaction. `received_s` is since when a block could take it.

    `key` is the one under which its signature was verified; its sender belongs to `member`.
    `inline` are the attachments that came along, all of them, so that passing the transaction on
    needs no disk; None where some were uploaded or fetched. `bytes` is what it takes of the pool,
    `lane` the ledger's, as a number. `is_own` is true for what was submitted to this node, and not
    passed on by a peer. What is asked for at every turn is kept and not computed: there are
    thousands a second.
    """

    __slots__ = (
        "attachments",
        "bytes",
        "id",
        "inline",
        "is_own",
        "key",
        "lane",
        "member",
        "prepared",
        "received_s",
    )

    def __init__(
        self,
        prepared: Prepared,
        key: bytes,
        member: str,
        received_s: float,
        inline: tuple[bytes, ...] | None = None,
        *,
        is_own: bool = False,
    ) -> None:
        self.prepared = prepared
        self.key = key
        self.member = member
        self.received_s = received_s
        self.inline = inline
        self.is_own = is_own
        self.id = prepared.id
        self.lane = int(prepared.lane)
        self.attachments = tuple([ref.hash for ref in prepared.transaction.attachments])
        self.bytes = len(prepared.raw) + (sum(map(len, inline)) if inline else 0)

    def with_prepared(self, prepared: Prepared) -> "Entry":
        """The same transaction, decoded again. Entries do not change: threads read them."""
        if prepared is self.prepared:
            return self
        return Entry(
            prepared, self.key, self.member, self.received_s, self.inline, is_own=self.is_own
        )


@dataclass(frozen=True, slots=True)
class MempoolLimits:
    """What may wait altogether."""

    bytes_max: int = 64 << 20
    transactions_max: int = 50_000


_Row = OrderedDict[bytes, Entry]
"""What waits of one sender in one lane, in the order of arrival."""


class _Member:
    """What waits of one member's principals."""

    __slots__ = ("count", "lanes")

    def __init__(self) -> None:
        self.count = 0
        # Ordered dicts: in a dict, finding the first entry skips all that were removed before it.
        self.lanes: dict[int, OrderedDict[bytes, _Row]] = {lane: OrderedDict() for lane in LANES}
        """By sender, in the order in which they have their turn."""

    def add(self, entry: Entry) -> None:
        rows, sender = self.lanes[entry.lane], entry.prepared.transaction.sender
        if sender not in rows:
            rows[sender] = OrderedDict()
        rows[sender][entry.id] = entry
        self.count += 1

    def remove(self, entry: Entry) -> None:
        rows, sender = self.lanes[entry.lane], entry.prepared.transaction.sender
        del rows[sender][entry.id]
        self.count -= 1
        if rows[sender]:
            rows.move_to_end(sender)  # the others have their turn
        else:
            del rows[sender]

    def round_robin(self, received_s: float) -> Iterator[Entry]:
        """Those received no later than `received_s`: in each lane one of each sender, then the next
        of each."""
        for rows in self.lanes.values():
            waiting = deque[Iterator[Entry]]()
            for row in rows.values():
                entries = iter(row.values())
                if (first := next(entries)).received_s <= received_s:
                    yield first
                    waiting.append(entries)
            while waiting:
                entries = waiting.popleft()
                following = next(entries, None)
                if following is not None and following.received_s <= received_s:
                    yield following
                    waiting.append(entries)

    def oldest_per_sender(self, received_s: float) -> Iterator[Entry]:
        """The next of each sender, lane by lane, where it was received no later than that."""
        for rows in self.lanes.values():
            for row in rows.values():
                if (first := next(iter(row.values()))).received_s <= received_s:
                    yield first

    def latest(self, above: int) -> Iterator[Entry]:
        """Those in the lanes behind `above`, the last lane first, and of each sender the latest."""
        for lane in reversed(LANES):
            if lane > above:
                for row in reversed(self.lanes[lane].values()):
                    yield from reversed(row.values())


class _Selection:
    """What the next block carries, as it is chosen."""

    def __init__(
        self,
        bytes_max: int,
        weight_max: int,
        weight_target: float,
        is_ready: Callable[[Entry], bool],
    ) -> None:
        self.entries: list[Entry] = []
        self.is_full = False
        self.unready: list[Entry] = []
        """What was ready before, and is no longer."""
        self._weight = 0
        self._free_bytes = bytes_max
        self._weight_max = weight_max
        self._weight_target = weight_target
        self._is_ready = is_ready
        self._named: set[bytes] = set()

    def try_add(self, entry: Entry) -> bool:
        """False where there is no place for `entry`."""
        size, weight = len(entry.prepared.raw), self._weight + entry.prepared.weight
        if size > self._free_bytes or weight > self._weight_max:
            return False
        if weight > self._weight_target and self.entries:
            # Lighter ones may still fit. If the block ended here, one heavy transaction would end
            # every block early until it is the oldest; only then does it come first.
            self.is_full = 2 * self._weight >= self._weight_target
            return False
        if entry.attachments:
            if not self._named.isdisjoint(entry.attachments):
                return False
            if not self._is_ready(entry):
                self.unready.append(entry)
                return False
            self._named.update(entry.attachments)
        self.entries.append(entry)
        self._free_bytes -= size
        self._weight = weight
        return True


class _AttachmentIndex:
    """Which waiting transactions name an attachment. Nearly always it is one, and that needs no
    list."""

    __slots__ = ("_later", "first")

    def __init__(self) -> None:
        self.first: dict[bytes, bytes] = {}
        """For every attachment that is named, the id of the transaction that came first."""
        self._later: dict[bytes, list[bytes]] = {}

    def ids(self, attachment: bytes) -> list[bytes]:
        """In the order of arrival."""
        first = self.first.get(attachment)
        return [] if first is None else [first, *self._later.get(attachment, ())]

    def add(self, entry: Entry) -> None:
        first, transaction_id = self.first, entry.id
        for each in entry.attachments:
            if first.setdefault(each, transaction_id) != transaction_id:
                self._later.setdefault(each, []).append(transaction_id)

    def remove(self, entry: Entry) -> None:
        for each in entry.attachments:
            if each not in self._later:
                del self.first[each]
                continue
            later = self._later[each]
            if self.first[each] == entry.id:
                self.first[each] = later.pop(0)
            else:
                later.remove(entry.id)
            if not later:
                del self._later[each]


class _Settled:
    """The attachments of the latest blocks: at least `SETTLED_MAX` of them. They are forgotten by
    whole blocks, which costs much less than one by one."""

    __slots__ = ("_blocks", "hashes")

    def __init__(self) -> None:
        self.hashes: set[bytes] = set()
        self._blocks: deque[tuple[bytes, ...]] = deque()

    def add(self, attachments: Iterable[bytes]) -> None:
        if new := set(attachments) - self.hashes:
            self.hashes |= new
            self._blocks.append(tuple(new))
            while len(self.hashes) - len(self._blocks[0]) >= SETTLED_MAX:
                self.hashes.difference_update(self._blocks.popleft())


class Mempool:
    """The pool. All methods run in the event loop and take microseconds."""

    def __init__(self, limits: MempoolLimits) -> None:
        self.limits = limits
        self._expires_ms: int | None = None
        """No entry expires before."""
        self._members: dict[str, _Member] = {}
        """What a block could take."""
        self._own: OrderedDict[bytes, Entry] = OrderedDict()
        """What was submitted here, in the order of arrival."""
        self._unready: dict[bytes, Entry] = {}
        """What names attachments that too few hold …"""
        self._unexamined: dict[bytes, Entry] = {}
        """… and what may do so."""
        self._by_raw: dict[bytes, Entry] = {}
        self._by_id: OrderedDict[bytes, Entry] = OrderedDict()
        """In the order of arrival."""
        self.budget = FairBudget(limits.bytes_max)
        """Each takes so much at least that there are never too many."""
        self.bytes = 0
        self._attachment_index = _AttachmentIndex()
        self._settled = _Settled()
        self._revalidate: Callable[[Prepared], Prepared] | None = None

    def __len__(self) -> int:
        return len(self._by_id)

    def __contains__(self, transaction_id: object) -> bool:
        return transaction_id in self._by_id

    def __iter__(self) -> Iterator[Entry]:
        """Entries in the order of arrival."""
        return iter(self._by_id.values())

    def late(self, received_s: float) -> Iterator[Entry]:
        """What a block could have taken since `received_s` or longer, in turn."""
        return self._fair_order(lambda _: True, received_s)

    def oldest_per_sender(self, received_s: float, count_max: int) -> Iterator[Entry]:
        """Of each member up to `count_max` that are the next of their sender, where a block could
        have taken them since `received_s` or longer."""
        if self._oldest_s <= received_s:
            for member in self._members.values():
                yield from islice(member.oldest_per_sender(received_s), count_max)

    @property
    def oldest_own(self) -> Entry | None:
        """Of what was submitted here, the first."""
        return next(iter(self._own.values()), None)

    @property
    def _oldest_s(self) -> float:
        return next((entry.received_s for entry in self._by_id.values()), math.inf)

    def _fair_order(self, is_taken: Callable[[Entry], bool], received_s: float) -> Iterator[Entry]:
        """All entries, each after `is_taken` was asked about it: next is always one of the member
        of which the least weight was taken so far."""
        if self._oldest_s > received_s:
            return
        members = [each.round_robin(received_s) for each in self._members.values()]
        firsts = [(next(entries, None), entries) for entries in members]
        # The numbers keep the heap from comparing entries.
        heap = [
            (0, first.received_s, number, first, entries)
            for number, (first, entries) in enumerate(firsts)
            if first is not None
        ]
        heapify(heap)
        while heap:
            given, _, number, entry, entries = heap[0]
            if is_taken(entry):
                given += entry.prepared.weight
            yield entry
            following = next(entries, None)
            if following is None:
                heappop(heap)
            else:
                heapreplace(heap, (given, following.received_s, number, following, entries))

    def backlog(self, member: str) -> int:
        """How many transactions of `member` a block could take."""
        waiting = self._members.get(member)
        return 0 if waiting is None else waiting.count

    @property
    def named(self) -> Container[bytes]:
        """All attachments that transactions here name."""
        return self._attachment_index.first.keys()

    def find(self, raw: bytes) -> Entry | None:
        """The entry with exactly these bytes: same id, same signature."""
        return self._by_raw.get(raw)

    def get(self, transaction_id: bytes) -> Entry | None:
        """The entry with this id."""
        return self._by_id.get(transaction_id)

    def add(self, entry: Entry) -> None:
        """Takes `entry` in; a known id is left as it is. Raises `Busy` where there is no room, and
        `InvalidMessage` where a block has just committed one of its attachments, or changed the
        parameters so that it does not fit."""
        if entry.id in self._by_id:
            return
        if self._revalidate is not None:
            # A thread may have admitted it under the parameters from before the change.
            entry = entry.with_prepared(self._revalidate(entry.prepared))
        settled = self._settled.hashes
        if not settled.isdisjoint(entry.attachments):
            index = next(at for at, each in enumerate(entry.attachments) if each in settled)
            raise InvalidMessage(
                COMMITTED_ALREADY,
                f"attachments[{index}].hash",
                "an earlier transaction committed this attachment; seal the content anew",
            )
        self._evict_for(entry)
        valid_until_ms = entry.prepared.transaction.valid_until_ms
        if self._expires_ms is None or valid_until_ms < self._expires_ms:
            self._expires_ms = valid_until_ms
        if entry.inline is None and entry.attachments:
            self._unexamined[entry.id] = entry
        else:
            self._queue(entry)
        self._by_raw[entry.prepared.raw] = entry
        self._by_id[entry.id] = entry
        if entry.is_own:
            self._own[entry.id] = entry
        self._attachment_index.add(entry)
        self.budget.take(_path(entry), self._size(entry))
        self.bytes += entry.bytes

    def remove(self, ids: Iterable[bytes]) -> list[Entry]:
        """Takes out what is there of `ids`."""
        removed = []
        for transaction_id in ids:
            entry = self._by_id.pop(transaction_id, None)
            if entry is None:
                continue
            removed.append(entry)
            self._own.pop(entry.id, None)
            del self._by_raw[entry.prepared.raw]
            parked = self._unready.pop(entry.id, None) or self._unexamined.pop(entry.id, None)
            if parked is None:
                self._unqueue(entry)
            self.budget.give_back(_path(entry), self._size(entry))
            self.bytes -= entry.bytes
            self._attachment_index.remove(entry)
        return removed

    def revalidate(self, fit: Callable[[Prepared], Prepared]) -> dict[bytes, InvalidMessage | Busy]:
        """The parameters have changed: `fit` checks a transaction under the new ones, or raises
        `InvalidMessage`. Takes out what fails, which no block could carry, and says why, by id."""
        self._revalidate = fit
        refused: dict[bytes, InvalidMessage | Busy] = {}
        for entry in self.remove(list(self._by_id)):
            try:
                self.add(entry)
            except (InvalidMessage, Busy) as error:
                refused[entry.id] = error
        return refused

    def _queue(self, entry: Entry) -> None:
        if entry.member not in self._members:
            self._members[entry.member] = _Member()
        self._members[entry.member].add(entry)

    def _unqueue(self, entry: Entry) -> None:
        member = self._members[entry.member]
        member.remove(entry)
        if not member.count:
            del self._members[entry.member]

    def attachments_replicated(self, attachments: Iterable[bytes]) -> bool:
        """More members hold these than before. True where a transaction waits for one of them."""
        is_awaited = False
        if self._unready:
            for each in attachments:
                for transaction_id in self._attachment_index.ids(each):
                    if (entry := self._unready.pop(transaction_id, None)) is not None:
                        self._unexamined[transaction_id] = entry
                        is_awaited = True
        return is_awaited or bool(self._unexamined)

    def recheck_replication(self) -> None:
        """Other members than before have to hold attachments."""
        self._unexamined |= self._unready
        self._unready.clear()

    def _examine(self, is_ready: Callable[[Entry], bool]) -> None:
        """Lets those join the queue that are ready."""
        for entry in self._unexamined.values():
            if is_ready(entry):
                # As if it came last, for so it is taken.
                entry.received_s = next(reversed(self._by_id.values())).received_s
                self._by_id.move_to_end(entry.id)
                self._queue(entry)
            else:
                self._unready[entry.id] = entry
        self._unexamined.clear()

    def settle(self, attachments: Sequence[bytes]) -> list[Entry]:
        """A block has committed these, and its own transactions are out of the pool: takes out all
        others that name one of them, which no block can carry any more."""
        self._settled.add(attachments)
        named = self._attachment_index.first
        return self.remove(
            [
                other
                for each in attachments
                if each in named
                for other in self._attachment_index.ids(each)
            ]
        )

    def expire(self, block_time_ms: int) -> list[Entry]:
        """Takes out what no block after `block_time_ms` may carry."""
        if self._expires_ms is None or block_time_ms < self._expires_ms:
            return []
        expired = self.remove(
            [e.id for e in self if e.prepared.transaction.valid_until_ms <= block_time_ms]
        )
        self._expires_ms = min((e.prepared.transaction.valid_until_ms for e in self), default=None)
        return expired

    def candidates(
        self,
        *,
        bytes_max: int,
        count_max: int,
        weight_max: int,
        weight_target: float,
        is_ready: Callable[[Entry], bool],
    ) -> list[Entry]:
        """What the next block should carry, within its limits: chosen in turn, and then by lane and
        arrival. Of those that name the same attachment, the first: no block holds two. Only one
        that is alone may exceed `weight_target`. `is_ready` tells whether enough members hold what a
        transaction names."""
        self._examine(is_ready)
        block = _Selection(bytes_max, weight_max, weight_target, is_ready)
        for _ in self._fair_order(block.try_add, math.inf):
            if block.is_full or len(block.entries) == count_max:
                break
        for entry in block.unready:
            self._unqueue(entry)
            self._unready[entry.id] = entry
        return sorted(block.entries, key=lambda entry: (entry.lane, entry.received_s))

    def _size(self, entry: Entry) -> int:
        """What it takes of the `room`."""
        return max(entry.bytes, self.limits.bytes_max // self.limits.transactions_max)

    def _evict_for(self, entry: Entry) -> None:
        """Removes the latest entries of its member in lower lanes until `entry` fits, or refuses
        it."""
        path, size = _path(entry), self._size(entry)
        if self.budget.available(path) >= size:
            return
        member = self._members.get(entry.member)
        victims: list[Entry] = []
        try:
            for victim in member.latest(entry.lane) if member is not None else ():
                self.budget.give_back(_path(victim), self._size(victim))
                victims.append(victim)
                if self.budget.available(path) >= size:
                    break
            else:
                raise Busy("mempool.full", "the mempool has no more room for this sender")
        finally:
            for victim in victims:
                self.budget.take(_path(victim), self._size(victim))
        self.remove([victim.id for victim in victims])


def _path(entry: Entry) -> Path:
    return entry.member, entry.prepared.transaction.sender
