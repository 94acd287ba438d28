"""The gossip protocol: decides which transactions are sent to which peer, in which batches.

Gossip goes to validators, and observers receive transactions in proposals. In a small network (see
`GossipLimits`), the node that receives a transaction from a client pushes it to all validators. In
a larger one, that node announces the ID, and each validator that lacks the transaction requests it
from one announcer at a time. A node never forwards the content of a peer's transaction unasked: in
a large network, or if that peer is an observer, it announces the ID to the other validators.

Any of these messages can be dropped, so transactions that remain pending are periodically offered
again. Repeated offers carry only IDs, because resending everything would keep an overloaded mesh
overloaded. This module does no I/O and treats transactions as opaque.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice

from p2p import wire
from p2p.wire import Announce, Request, TransactionBatch, TransactionItem


@dataclass(frozen=True, slots=True)
class GossipLimits:
    """Limits for gossip. Unless the name says otherwise, they apply to each peer."""

    full_push_validators_max: int = 8
    batch_bytes_max: int = 1 << 20
    """The maximum number of bytes of transactions in one message. A single transaction may exceed
    it."""
    batch_items_max: int = 1_024
    waiting_ids_max: int = 65_536
    asked_ids_max: int = 8_192
    bytes_per_s: int = 64 << 20
    """The maximum number of bytes of gossip sent to one peer per second, however much that peer
    requests."""
    response_s: float = 2.0
    """How long to wait for a requested transaction before asking another peer that has it."""


@dataclass(slots=True)
class _Peer:
    """One peer's send queues, oldest first, and the number of IDs requested from it."""

    full: OrderedDict[bytes, None] = field(default_factory=OrderedDict)
    announced: OrderedDict[bytes, None] = field(default_factory=OrderedDict)
    requested: OrderedDict[bytes, None] = field(default_factory=OrderedDict)
    asked_count: int = 0
    throttled_until_s: float = -math.inf
    """The time until which gossip to this peer is paused to stay within its rate limit."""


@dataclass(slots=True)
class _Wanted:
    asked: str
    due_s: float
    others: list[str]


Send = Callable[[str, int, bytes], bool]
"""A function that queues a frame (member, kind, payload) and returns whether it fit."""


class Gossip:
    """Decides which transactions one node sends to, announces to and requests from each peer."""

    def __init__(
        self,
        limits: GossipLimits,
        held: Callable[[bytes], TransactionItem | None],
        arriving: Container[bytes],
    ) -> None:
        """Creates the gossip state. `held` looks up a pending transaction by ID. `arriving`
        contains the IDs that have been received but not yet validated."""
        self._limits = limits
        self._held = held
        self._arriving = arriving
        self._peers: dict[str, _Peer] = {}
        # OrderedDict, because finding the first entry of a plain dict scans past deleted ones.
        self._wanted: OrderedDict[bytes, _Wanted] = OrderedDict()
        self.validators: Collection[str] = ()
        """The current validators, including this node if it is one."""

    @property
    def pushes(self) -> bool:
        """Whether there are few enough validators to send them transactions instead of IDs."""
        return len(self.validators) <= self._limits.full_push_validators_max

    def connected(self, member: str, held_ids: Collection[bytes] = ()) -> None:
        """Adds a peer, and offers it the pending transactions `held_ids`."""
        self.disconnected(member)
        self._peers[member] = _Peer()
        self.offer(held_ids, to=(member,))

    def disconnected(self, member: str) -> None:
        """Removes a peer. Transactions requested from it are requested from other peers instead."""
        if self._peers.pop(member, None) is None:
            return
        for identifier, wanted in list(self._wanted.items()):
            if wanted.asked == member:
                self._ask_next(identifier, wanted, wanted.due_s)

    def add(self, *ids: bytes, source: str | None = None, direct: Collection[str] = ()) -> None:
        """Queues new transactions for gossip. `source` is the peer that sent them (None for a
        client). `direct` lists the peers that `source` itself sends them to."""
        self.forget(*ids)
        for member, peer in self._peers.items():
            is_informed = member == source or (source is not None and member in direct)
            if not is_informed and member in self.validators:
                self._enqueue(peer.full if self.pushes else peer.announced, ids)

    def offer(self, ids: Collection[bytes], to: Container[str] | None = None) -> None:
        """Queues an announcement of these transaction IDs, without content, for every validator, or
        only for those in `to`."""
        for member, peer in self._peers.items():
            if member in self.validators and (to is None or member in to):
                self._enqueue(peer.announced, ids)

    def announced(self, member: str, ids: Iterable[bytes], now_s: float) -> None:
        """Requests transactions that `member` announced, unless another peer was already asked."""
        if member not in self._peers:
            return
        for identifier in ids:
            wanted = self._wanted.get(identifier)
            if wanted is None:
                self._ask(member, identifier, [], now_s + self._limits.response_s)
            elif member != wanted.asked and member not in wanted.others:
                wanted.others.append(member)

    def requested(self, member: str, ids: Iterable[bytes]) -> None:
        """Queues the transactions that a peer has requested."""
        peer = self._peers.get(member)
        if peer is not None:
            self._enqueue(peer.full, ids)

    def forget(self, *ids: bytes) -> None:
        """Stops requesting transactions because they have arrived or were committed."""
        if self._wanted:
            for identifier in ids:
                self._settle(identifier)

    def flush(self, now_s: float, send: Send) -> None:
        """Passes queued gossip to `send`. What `send` has no room for stays queued, in order."""
        self._ask_others(now_s)
        encoded: dict[tuple[bytes, ...], tuple[int, bytes]] = {}
        for member, peer in self._peers.items():
            self._flush_ids(member, peer.announced, Announce, send)
            self._flush_ids(member, peer.requested, Request, send)
            if peer.full:
                self._flush_full(member, peer, encoded, now_s, send)

    @property
    def waiting_ids(self) -> int:
        """The number of transaction IDs waiting to be sent or announced, summed over all peers."""
        return sum(len(n.full) + len(n.announced) for n in self._peers.values())

    @property
    def wanted_ids(self) -> int:
        """The number of transactions that were requested from peers and have not arrived."""
        return len(self._wanted)

    def _enqueue(self, row: OrderedDict[bytes, None], ids: Iterable[bytes]) -> None:
        row.update(dict.fromkeys(ids))
        while len(row) > self._limits.waiting_ids_max:
            row.popitem(last=False)

    # Requesting.

    def _ask(self, member: str, identifier: bytes, others: list[str], due_s: float) -> None:
        peer = self._peers[member]
        if peer.asked_count >= self._limits.asked_ids_max:
            return
        peer.asked_count += 1
        peer.requested[identifier] = None
        self._wanted[identifier] = _Wanted(member, due_s, others)

    def _settle(self, identifier: bytes) -> None:
        wanted = self._wanted.pop(identifier, None)
        peer = self._peers.get(wanted.asked) if wanted else None
        if peer is not None:
            peer.asked_count -= 1
            peer.requested.pop(identifier, None)

    def _ask_next(self, identifier: bytes, wanted: _Wanted, due_s: float) -> None:
        self._settle(identifier)
        others = [member for member in wanted.others if member in self._peers]
        if others:
            # Peers that are slow or announce bogus IDs have the most outstanding requests.
            quickest = min(others, key=lambda member: self._peers[member].asked_count)
            others.remove(quickest)
            self._ask(quickest, identifier, others, due_s)

    def _ask_others(self, now_s: float) -> None:
        # All requests have the same timeout, so insertion order is also deadline order.
        while self._wanted:
            identifier, wanted = next(iter(self._wanted.items()))
            if wanted.due_s > now_s:
                return
            due_s = now_s + self._limits.response_s
            if identifier in self._arriving:
                # The delay is local, and another copy would only add to it.
                wanted.due_s = due_s
                self._wanted.move_to_end(identifier)
            else:
                self._ask_next(identifier, wanted, due_s)

    # Sending.

    def _flush_ids(
        self,
        member: str,
        row: OrderedDict[bytes, None],
        shape: type[Announce] | type[Request],
        send: Send,
    ) -> None:
        while row:
            ids = tuple(islice(row, wire.ANNOUNCED_IDS_MAX))
            if not send(member, *wire.encode(shape(ids))):
                return
            for identifier in ids:
                del row[identifier]

    def _flush_full(
        self,
        member: str,
        peer: _Peer,
        encoded: dict[tuple[bytes, ...], tuple[int, bytes]],
        now_s: float,
        send: Send,
    ) -> None:
        """Sends a peer the content, not just the IDs, of the transactions queued for it. `encoded`
        caches the encoded batches, so that other peers can reuse them."""
        for ids, items in self._batches(tuple(peer.full)):
            if peer.throttled_until_s > now_s:
                return
            present_ids = tuple([i for i, item in zip(ids, items, strict=True) if item])
            if present_ids:
                if present_ids not in encoded:
                    present = tuple(item for item in items if item is not None)
                    encoded[present_ids] = wire.encode(TransactionBatch(present))
                if not send(member, *encoded[present_ids]):
                    return
                took_s = len(encoded[present_ids][1]) / self._limits.bytes_per_s
                peer.throttled_until_s = max(peer.throttled_until_s, now_s - 1) + took_s
            for identifier in ids:
                del peer.full[identifier]

    def _batches(
        self, ids: tuple[bytes, ...]
    ) -> Iterator[tuple[list[bytes], list[TransactionItem | None]]]:
        batch: list[bytes] = []
        items: list[TransactionItem | None] = []
        size = 0
        for identifier in ids:
            item = self._held(identifier)
            item_bytes = item.size if item is not None else 0
            full = len(batch) == self._limits.batch_items_max
            if batch and (full or size + item_bytes > self._limits.batch_bytes_max):
                yield batch, items
                batch, items, size = [], [], 0
            batch.append(identifier)
            items.append(item)
            size += item_bytes
        if batch:
            yield batch, items


class Reminders:
    """Schedules pending transactions to be offered again every `interval_s`."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._rows: deque[tuple[float, Sequence[bytes]]] = deque()
        """The transaction IDs to announce again, in batches that share a due time."""

    def add(self, ids: Sequence[bytes], now_s: float) -> None:
        """Schedules these transactions to be announced to peers again after one interval."""
        if ids:
            self._rows.append((now_s + self._interval_s, ids))

    def due(self, now_s: float, count_max: int, held: Container[bytes]) -> list[bytes]:
        """Returns up to `count_max` transaction IDs that are due to be announced again, and
        reschedules them. IDs that are not in `held`, the pending transactions, are dropped."""
        due: list[bytes] = []
        while self._rows and self._rows[0][0] <= now_s and len(due) < count_max:
            due_s, ids = self._rows.popleft()
            waiting = [transaction_id for transaction_id in ids if transaction_id in held]
            remaining = count_max - len(due)
            due += waiting[:remaining]
            if waiting[remaining:]:
                self._rows.appendleft((due_s, waiting[remaining:]))
        self.add(due, now_s)
        return due


class Seen:
    """A set that has at least the last `count` IDs added. Older ones are evicted in the batches in
    which they were added, which is much cheaper than one by one."""

    def __init__(self, count: int) -> None:
        self.ids: set[bytes] = set()
        self._count = count
        self._batches: deque[tuple[bytes, ...]] = deque()

    def add(self, ids: Iterable[bytes]) -> None:
        """Adds a batch of IDs. Adding an ID again does not delay its eviction."""
        if new := set(ids) - self.ids:
            self.ids |= new
            self._batches.append(tuple(new))
            while len(self.ids) - len(self._batches[0]) >= self._count:
                self.ids.difference_update(self._batches.popleft())
