"""Replicates attachments: fetches missing ones, serves stored ones and tracks who has which.

Small attachments are sent with their transaction. A large one is uploaded to one node, which offers
it to the validators immediately. They fetch it, verify its hash and announce it once it is on disk,
so that the primary knows when a quorum has it. Observers fetch it once the block is decided.

Requests are batched and go to all peers in parallel. Each peer has three independent streams:
attachments that a vote is waiting for; attachments named by blocks and transactions
(`node.network.wanted`); and the peer's own offers, which may use at most half of the quota.
Committed attachments stay on the store's missing list until they arrive.

A misbehaving peer hurts only itself. One that is slow, wrong or silent gets smaller and rarer
requests, and one that floods announcements is ignored and penalized.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple
from zlib import crc32

from chain.ownership import is_hash_of
from limits.queue import FairQueue
from limits.usage import Producer, Usage
from node.backend import Busy
from node.blocks.admission import account_of
from node.blocks.execution import InvalidBlock
from node.blocks.objects import ObjectMover
from node.network.requests import Requests
from node.network.source import HOLDINGS_MEMBER_MAX, Source, Subject
from node.network.wanted import COMMITTED, READ, VOTE, Wanted
from node.workers import Workers
from p2p.mesh import Channel, Mesh
from p2p.wire import (
    ANNOUNCED_IDS_MAX,
    AttachmentChunk,
    AttachmentHave,
    AttachmentOffer,
    AttachmentPart,
    AttachmentRequest,
    encode,
)
from storage.attachments import AttachmentStore
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMismatch,
    AttachmentMissing,
    QuotaExceeded,
)
from storage.pending import NOBODY

WANTED_OWNER_MAX: Final = 16_384
"""The maximum number of attachments queued for download for one member's transactions. The same
limit applies to the attachments of committed blocks."""
OFFERS_MEMBER_MAX: Final = 1_024
"""The queue limit for one peer's offers, which invite this node to copy a new attachment."""
INITIAL_HASHES_MAX: Final = 1 << 14
"""The maximum number of uncommitted attachments that are announced to a validator when it
connects."""
OFFER_HINTS: Final = 16
"""An offer to copy an attachment counts as this many announcements toward a peer's rate limit."""
FLOOD_POINTS: Final = 10
FAULT_POINTS: Final = 20
DOWNLOADS_OWNER_MAX: Final = 4
"""The limit on concurrent downloads of large attachments, for each pair of serving peer and
submitting member. It keeps any one peer or member from blocking the others."""
PART_ATTEMPTS: Final = 2
OBJECT_SERVERS: Final = 4
OBJECT_READS_MEMBER_MAX: Final = 8
"""The maximum number of requests from one peer that wait for the object store. Excess ones are
dropped."""
POLL_S: Final = 0.1
"""How often to check whether a request for a missing attachment should be repeated."""
OBTAIN_S: Final = 4.0
"""How long a client's read waits for missing attachments. Downloads in progress then continue."""
ROUND_S_MIN: Final = 0.5
ROUND_S_MAX: Final = 30.0
"""The pause between scans for missing attachments grows to this limit while none arrive."""


class _Reason(NamedTuple):
    """Why an attachment is fetched. `owner` is the member that offered it or whose transaction
    needs it, or a placeholder if a vote, a committed block or a client's read needs it. `account`
    is the quota account to charge, and `size` is the size stated in a peer's offer, if any."""

    owner: str
    account: bytes
    size: int | None


class _Received(NamedTuple):
    """The result of requesting attachments from a peer. `kept` lists those that were stored, `cut`
    is one that arrived only in part, and `unanswered` lists those that the response omitted.
    `fault` is set if the peer misbehaved."""

    kept: Sequence[bytes] = ()
    cut: tuple[bytes, AttachmentPart] | None = None
    unanswered: Sequence[bytes] = ()
    fault: str | None = None


class Replication:
    """Fetches and serves attachments. Runs in the event loop; workers do disk I/O and hashing."""

    def __init__(  # noqa: PLR0913 - dependencies are injected by keyword
        self,
        *,
        me: str,
        mesh: Mesh,
        attachments: AttachmentStore,
        requests: Requests,
        workers: Workers,
        serving: Workers,
        objects: ObjectMover | None,
        arrived: Callable[[Sequence[bytes]], None],
        served: Callable[[Sequence[bytes]], None],
        declared_size: Callable[[bytes], int | None],
        bytes_max: Callable[[], int],
    ) -> None:
        """Of the two thread pools, `workers` stores attachments that votes and blocks need, and
        `serving` handles peers' requests and offers. `objects` reads from the object store.
        `arrived` is called with the hashes of attachments that this node or a peer now has.
        `served` is called with the hashes of attachments of which a peer was sent a part.
        `declared_size` returns an attachment's size according to its transaction, and `bytes_max`
        returns the largest size allowed."""
        self._me = me
        self._mesh = mesh
        self._attachments = attachments
        self._requests = requests
        self._workers = workers
        self._serving = serving
        self._objects = objects
        self._object_reads: FairQueue[str, tuple[AttachmentRequest, Workers]] = FairQueue(
            OBJECT_READS_MEMBER_MAX
        )
        """The peers' requests that must wait for the object store."""
        self._object_wanted = asyncio.Event()
        self._arrived = arrived
        self._served = served
        self._declared_size = declared_size
        self._bytes_max = bytes_max
        self._wanted = Wanted(WANTED_OWNER_MAX)
        self._votes: dict[bytes, asyncio.Event] = {}
        """The attachments that this node needs before it can vote on a proposal."""
        self._readers: dict[asyncio.Event, set[bytes]] = {}
        """The attachments that each reader is still waiting for."""
        self._peers: dict[str, Source] = {}
        self._is_validator = False
        self._validators: Sequence[str] = ()
        """The validators, in the order in which this node asks them for attachments."""
        self._downloads: Counter[tuple[str, str]] = Counter()
        self._woken = asyncio.Event()
        self._is_idle = False
        self._read_up_to = b""
        """The hash at which to resume reading the store's list of missing attachments."""
        self._round_s = ROUND_S_MIN
        self._next_round_s = 0.0

    @property
    def missing(self) -> int:
        """The number of committed attachments that this node lacks."""
        return self._attachments.missing

    def usage(self) -> tuple[Usage, ...]:
        """Returns the size and limit of the lists of announced, offered and wanted attachments."""
        peers = self._peers.values()
        holdings = sum(len(peer.holdings) for peer in peers)
        offers = sum(len(peer.offers) for peer in peers)
        wanted = len(self._wanted) - self._wanted.count(VOTE)
        rows = (
            ("announced attachments", holdings, HOLDINGS_MEMBER_MAX, len(peers)),
            ("offered attachments", offers, OFFERS_MEMBER_MAX, len(peers)),
            ("wanted attachments", wanted, WANTED_OWNER_MAX, self._wanted.owners_count),
        )
        return tuple(
            Usage(name, Producer.MEMBERS, held, share, share * owners)
            for name, held, share, owners in rows
        )

    def set_validators(self, validators: Sequence[str]) -> None:
        """Sets the current validators, to which this node announces new attachments and from which
        it requests missing ones first."""
        self._is_validator = self._me in validators
        # Observers start with different validators, so that no single one serves them all.
        first = 0 if self._is_validator else crc32(self._me.encode()) % len(validators)
        self._validators = (*validators[first:], *validators[:first])

    # Wanted attachments.

    def want(self, hashes: Sequence[bytes], owner: str, sender: bytes) -> None:
        """Starts fetching the attachments of a transaction whose `sender` belongs to the member
        `owner`. Fetching continues as long as a pending transaction refers to them."""
        for digest in hashes:
            self._wanted.add(digest, owner, account_of(owner, sender))
        self._woken.set()

    def want_committed(self, hashes: Sequence[bytes]) -> None:
        """Starts fetching committed attachments that the store lists as missing."""
        for digest in hashes:
            self._wanted.add(digest, COMMITTED, NOBODY)
        if hashes:
            self._woken.set()

    def retain(self, named: Container[bytes]) -> None:
        """Stops fetching uncommitted attachments that are not in `named`, the hashes that pending
        transactions refer to. Also expires peers' old announcements of unneeded attachments."""
        if self._is_idle and self.missing:
            self._woken.set()  # A reader has found a damaged attachment.
        if len(self._wanted) > self._wanted.count(COMMITTED):
            self._wanted.retain(named)
        for peer in self._peers.values():
            peer.expire(
                self._now_s(), lambda digest: digest in named or self._attachments.has(digest)
            )

    async def fetch_for_vote(self, hashes: Sequence[bytes]) -> None:
        """Fetches a proposal's attachments with top priority and waits for them. Raises
        `InvalidBlock` if the height is decided, or an attachment is erased, before all arrive."""
        waiting = []
        for digest in hashes:
            if not self._attachments.has(digest):
                self._wanted.prioritize(digest, NOBODY)
                waiting.append(self._votes.setdefault(digest, asyncio.Event()))
        self._woken.set()
        for event in waiting:
            await event.wait()
        if not all(map(self._attachments.has, hashes)):
            raise InvalidBlock(
                "block.attachment_missing",
                "the height was decided, or the attachment erased, before the attachment arrived",
            )

    async def obtain(self, absent: Sequence[bytes]) -> None:
        """Fetches committed attachments that a client wants to read, given their hashes (`absent`).
        Returns once each is stored or erased. Raises `Busy` after `OBTAIN_S`."""
        done = asyncio.Event()
        waiting = self._readers[done] = set(absent)
        try:
            async with asyncio.timeout(OBTAIN_S):
                while absent:
                    for digest in absent:
                        self._wanted.add(digest, READ, NOBODY)
                    self._woken.set()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(ROUND_S_MIN):
                            await done.wait()
                    absent = [digest for digest in absent if digest in waiting]
        except TimeoutError:
            raise Busy(
                "attachment.missing", "the content has not arrived from a peer yet; retry later"
            ) from None
        finally:
            del self._readers[done]

    def decided(self) -> None:
        """Stops waiting for a proposal's attachments, because its height has been decided."""
        self._wanted.clear_priorities()
        for event in self._votes.values():
            event.set()
        self._votes.clear()

    def resolved(self, hashes: Sequence[bytes]) -> None:
        """Stops fetching attachments that arrived or were erased. Wakes the tasks awaiting them."""
        self._arrived(hashes)
        for done, waiting in self._readers.items():
            waiting.difference_update(hashes)
            if not waiting:
                done.set()
        if not self._wanted:
            return
        for digest in hashes:
            self._wanted.forget(digest)
            if (event := self._votes.pop(digest, None)) is not None:
                event.set()

    # Messages from peers.

    def holders(self, attachment: bytes, among: Collection[str]) -> int:
        """Counts the peers in `among` that have announced that they store `attachment`."""
        return sum(
            attachment in peer.holdings for member, peer in self._peers.items() if member in among
        )

    def announced(self, member: str, message: AttachmentHave) -> None:
        """Records that `member` has these attachments."""
        if self._within_rate(member, len(message.hashes)):
            self._record_holdings(member, message.hashes)

    def offered(self, member: str, offer: AttachmentOffer) -> None:
        """Queues the download of an attachment that `member` offers, unless it exceeds a limit."""
        if not self._within_rate(member, OFFER_HINTS):
            return
        self._record_holdings(member, [offer.hash])
        offers = self._peer(member).offers
        if offer.size <= self._bytes_max() and len(offers) < OFFERS_MEMBER_MAX:
            offers[offer.hash] = offer.size
            self._woken.set()

    def _within_rate(self, member: str, hints: int) -> bool:
        """Adds `hints`, a number of attachments that `member` has just announced or offered, to its
        rate limit count. Returns False, and penalizes the member, if it is over the limit."""
        peer, now_s = self._peer(member), self._now_s()
        if now_s < peer.ignored_until_s:
            self._mesh.penalize(member, FLOOD_POINTS, "attachment.flood")
            return False
        peer.ignored_until_s = now_s + peer.hints.take(hints, now_s)
        return True

    def _record_holdings(self, member: str, hashes: Sequence[bytes]) -> None:
        new = self._peer(member).holds(hashes, self._now_s())
        for digest in hashes:
            self._wanted.held_by(member, digest)
        self._woken.set()
        self._arrived(new)

    # Messages to peers.

    def announce(self, hashes: Sequence[bytes]) -> None:
        """Announces to the validators that these attachments are on this node's disk."""
        if hashes:
            self._tell_validators(AttachmentHave(tuple(hashes)))

    def uploaded(self, attachment: bytes, size: int) -> None:
        """Tells the validators that a client has uploaded an attachment, so that they copy it."""
        self._tell_validators(AttachmentOffer(attachment, size))
        self._arrived([attachment])

    def _tell_validators(self, message: AttachmentHave | AttachmentOffer) -> None:
        kind, payload = encode(message)
        for member in self._mesh.connected(Channel.BULK):
            if member in self._validators:
                self._mesh.send(member, Channel.BULK, kind, payload)

    async def on_connect(self, member: str) -> None:
        """Announces this node's uncommitted attachments to `member`, if it is a validator. Called
        when the member connects or joins the validator set."""
        self._woken.set()
        if member not in self._validators:
            return
        pending = await self._serving.run(self._attachments.pending)
        hashes = [attachment.hash for attachment in pending[-INITIAL_HASHES_MAX:]]
        for start in range(0, len(hashes), ANNOUNCED_IDS_MAX):
            have = AttachmentHave(tuple(hashes[start : start + ANNOUNCED_IDS_MAX]))
            self._mesh.send(member, Channel.BULK, *encode(have))

    async def serve(self, member: str, request: AttachmentRequest) -> None:
        """Sends a peer the attachments that it requested, up to the requested number of bytes."""
        objects = self._objects
        if objects and (
            readers := await self._serving.run(lambda: objects.readers_for(request.hashes))
        ):
            # This task also serves attachments for votes, so it must not wait for the object store.
            self._object_reads.put(member, (request, readers))
            self._object_wanted.set()
        else:
            await self._respond(member, request, self._serving)

    async def _serve_objects(self) -> None:
        while True:
            await self._object_wanted.wait()
            self._object_wanted.clear()
            while (turn := self._object_reads.take()) is not None:
                await self._respond(turn[0], *turn[1])

    async def _respond(self, member: str, request: AttachmentRequest, workers: Workers) -> None:
        response = await workers.run(lambda: self._read_response(request))
        self._mesh.send(member, Channel.BULK, *encode(response))
        parts = zip(request.hashes, response.parts, strict=False)
        self._served([digest for digest, part in parts if part.content])

    def _read_response(self, request: AttachmentRequest) -> AttachmentChunk:
        parts: list[AttachmentPart] = []
        offset, remaining = request.offset, request.length
        for digest in request.hashes:
            try:
                size = self._attachments.size(digest)
                content = self._attachments.read_range(digest, offset, remaining)
            except AttachmentErased, AttachmentMissing, AttachmentDamaged:
                parts.append(AttachmentPart(None, b""))
            else:
                parts.append(AttachmentPart(size, content))
                remaining -= len(content)
            if not remaining:
                break
            offset = 0
        return AttachmentChunk(request.request, tuple(parts))

    # Fetching.

    async def run(self) -> None:
        """Fetches attachments until canceled."""
        async with asyncio.TaskGroup() as tasks:
            if self._objects:
                for _ in range(OBJECT_SERVERS):
                    tasks.create_task(self._serve_objects())
            while True:
                self._woken.clear()
                await self._read_list()
                self._ask_peers(tasks)
                self._is_idle = not self._wanted and not self.missing and not self._has_offers()
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if self._is_idle else POLL_S):
                        await self._woken.wait()

    async def _read_list(self) -> None:
        """Refills the download queue, if it is short, with the store's awaited attachments."""
        here = self._wanted.count(COMMITTED)
        if here >= min(self.missing, WANTED_OWNER_MAX // 2) or self._now_s() < self._next_round_s:
            return
        count_max = WANTED_OWNER_MAX - here
        after = self._read_up_to
        hashes = await self._workers.run(lambda: self._attachments.awaited(after, count_max))
        for digest in hashes:
            self._wanted.add(digest, COMMITTED, NOBODY)
        if len(hashes) == count_max:
            self._read_up_to = hashes[-1]
        else:
            self._read_up_to = b""
            self._next_round_s = self._now_s() + self._round_s
            self._round_s = min(2 * self._round_s, ROUND_S_MAX)

    def _has_offers(self) -> bool:
        return any(peer.offers for peer in self._peers.values())

    def _ask_peers(self, tasks: asyncio.TaskGroup) -> None:
        """Starts requests for attachments in the task group `tasks`. Each peer has at most one
        request in progress for each `Subject` (reason for requesting)."""
        now_s = self._now_s()
        connected = self._mesh.connected(Channel.BULK)
        for member in self._peers.keys() - set(connected):
            self._peers[member].offers.clear()
        ready = [member for member in connected if now_s >= self._peer(member).paused_until_s]
        self._wanted.peers = ready
        validators = [validator for validator in self._validators if validator in ready]
        # No vote waits for an observer, so it can try one peer after another.
        self._wanted.in_flight_max = len(validators) // 3 + 1 if self._is_validator else 1
        for member in (*validators, *(peer for peer in ready if peer not in validators)):
            peer = self._peers[member]
            for subject in Subject:
                if subject not in peer.busy and (asked := self._choose(member, subject, now_s)):
                    peer.busy.add(subject)
                    tasks.create_task(self._exchange(member, subject, asked, tasks))

    def _choose(self, member: str, subject: Subject, now_s: float) -> dict[bytes, _Reason]:
        peer = self._peers[member]
        if subject is Subject.OFFERS:
            offers = list(islice(peer.offers.items(), peer.asked_max))
            for digest, _ in offers:
                del peer.offers[digest]
            return {digest: _Reason(member, account_of(member), size) for digest, size in offers}
        choose = self._wanted.choose_urgent if subject is Subject.VOTES else self._wanted.choose
        chosen = choose(member, now_s, peer.asked_max)
        return {digest: _Reason(*self._wanted.reason(digest), None) for digest in chosen}

    async def _exchange(
        self,
        member: str,
        subject: Subject,
        asked: Mapping[bytes, _Reason],
        tasks: asyncio.TaskGroup,
    ) -> None:
        peer = self._peers[member]
        workers = self._serving if subject is Subject.OFFERS else self._workers
        for_vote = subject is Subject.VOTES
        begun: set[tuple[bytes, bool]] = set()
        try:
            open_, closed = await workers.run(lambda: self._partition(asked))
            self.resolved(closed)
            # A second copy from the same peer would only slow down the first.
            open_ = {
                key: reason
                for key, reason in open_.items()
                if (key, for_vote) not in peer.downloads
            }
            begun = {(key, for_vote) for key in open_}
            peer.downloads |= begun
            received = await self._ask(member, peer, open_, workers) if open_ else _Received()
            self._keep(received.kept, asked)
            dealt_with = {*received.kept, *received.unanswered}
            if received.cut is not None:
                digest, first = received.cut
                share, download = (asked[digest].owner, member), (digest, for_vote)
                if self._downloads[share] < DOWNLOADS_OWNER_MAX:
                    begun.remove(download)
                    self._downloads[share] += 1
                    dealt_with.add(digest)
                    rest = tasks.create_task(self._read_rest(member, digest, asked, first, workers))
                    rest.add_done_callback(lambda _: peer.downloads.remove(download))
            self._wanted.missed(
                [digest for digest in open_ if digest not in dealt_with], self._now_s()
            )
            self._wanted.unanswered(member, received.unanswered)
            # Offers that did not fit in the response wait for the next request.
            for digest in received.unanswered[: OFFERS_MEMBER_MAX - len(peer.offers)]:
                if (size := asked[digest].size) is not None:
                    peer.offers[digest] = size
        finally:
            peer.downloads -= begun
            peer.busy.discard(subject)
            self._woken.set()

    def _partition(
        self, asked: Mapping[bytes, _Reason]
    ) -> tuple[dict[bytes, _Reason], list[bytes]]:
        """Splits the requested attachments, `asked`, into those still to fetch and the hashes of
        those now stored or erased."""
        open_, closed = {}, []
        for digest, reason in asked.items():
            if self._attachments.has(digest) or self._attachments.erased(digest):
                closed.append(digest)
            else:
                open_[digest] = reason
        return open_, closed

    async def _ask(
        self, member: str, peer: Source, asked: Mapping[bytes, _Reason], workers: Workers
    ) -> _Received:
        request = AttachmentRequest(self._requests.number(), tuple(asked), 0, peer.bytes_max)
        response = await self._request(member, peer, request)
        if response is None:
            return _Received()
        received = await workers.run(lambda: self._store_parts(asked, response.parts))
        if received.fault is not None:
            self._penalize(member, peer, received.fault)
        return received

    async def _request(
        self, member: str, peer: Source, request: AttachmentRequest
    ) -> AttachmentChunk | None:
        """Requests attachments from `member`, and updates `peer`, the record of how well that
        member responds. Returns the response, or None if it is late or malformed."""
        begun_s = self._now_s()
        # Buffers hide the progress from the peer, whose writes wait only while it is being asked.
        reminder = AttachmentRequest(0, request.hashes[:1], 0, 1)
        response = await self._requests.ask(member, request, reminder)
        now_s = self._now_s()
        if not isinstance(response, AttachmentChunk):
            peer.failed(now_s)
        elif any((part.size or 0) > self._bytes_max() for part in response.parts):
            self._penalize(member, peer, "attachment.too_large")
        elif not _is_complete(request, response):
            peer.failed(now_s)
        else:
            peer.on_response(now_s - begun_s, sum(len(part.content) for part in response.parts))
            return response
        return None

    def _store_parts(
        self, asked: Mapping[bytes, _Reason], parts: Sequence[AttachmentPart]
    ) -> _Received:
        """Verifies a peer's `parts` of the attachments `asked` for, and stores complete ones."""
        whole: dict[bytes, bytes] = {}
        cut: tuple[bytes, AttachmentPart] | None = None
        fault: str | None = None
        hashes = list(asked)
        for digest, part in zip(hashes, parts, strict=False):
            if part.size is None or asked[digest].size not in {None, part.size}:
                continue
            if part is parts[-1] and 0 < len(part.content) < part.size:
                cut = digest, part
            elif len(part.content) != part.size or not is_hash_of(digest, part.content):
                fault = "attachment.mismatch"
            else:
                whole[digest] = part.content
        kept = self._put(whole, {digest: asked[digest].account for digest in whole})
        # Sync before announcing: a primary counts each announcement as a durable replica.
        self._attachments.sync()
        return _Received(kept, cut, hashes[len(parts) :], fault)

    def _put(self, whole: Mapping[bytes, bytes], accounts: Mapping[bytes, bytes]) -> list[bytes]:
        """Stores as many of the attachments in `whole` as the quota allows, and returns their
        hashes. `whole` maps each hash to its content, and `accounts` to its quota account."""
        try:
            self._attachments.put_many(whole.items(), accounts)
        except AttachmentErased, QuotaExceeded:
            kept = []
            for digest, content in whole.items():
                with suppress(AttachmentErased, QuotaExceeded):
                    self._attachments.put(digest, content, accounts[digest])
                    kept.append(digest)
            return kept
        return list(whole)

    async def _read_rest(
        self,
        member: str,
        digest: bytes,
        asked: Mapping[bytes, _Reason],
        first: AttachmentPart,
        workers: Workers,
    ) -> None:
        """Fetches from `member` the rest of an attachment whose `first` part has arrived. `asked`
        covers the whole request, and says by hash whose quota each attachment uses."""
        reason = asked[digest]
        # A download reserves the size that the peer claims, so a wrong size is charged to the peer.
        is_agreed = reason.account == NOBODY or first.size == self._declared_size(digest)
        account = reason.account if is_agreed else account_of(member)
        try:
            if await self._read_chunks(member, digest, account, first, workers):
                self._keep([digest], asked)
            else:
                self._wanted.missed([digest], self._now_s())
        finally:
            self._downloads[reason.owner, member] -= 1
            self._woken.set()

    async def _read_chunks(
        self, member: str, digest: bytes, account: bytes, first: AttachmentPart, workers: Workers
    ) -> bool:
        peer, size, content = self._peers[member], first.size, first.content
        assert size is not None
        try:
            writer = await workers.run(lambda: self._attachments.writer(digest, size, account))
        except AttachmentErased, QuotaExceeded:
            return False
        offset, begun_s = 0, self._now_s()
        try:
            while content:
                await workers.run(partial(writer.write, content))
                offset += len(content)
                if offset >= size:
                    await workers.run(writer.finish)
                    await workers.run(self._attachments.sync)
                    return True
                if self._attachments.has(digest):
                    return True  # Another peer was faster.
                now_s, validators = self._now_s(), map(self._peers.get, self._validators)
                sources = sum(
                    (digest, False) in validator.downloads for validator in validators if validator
                )
                may_be_false = sources <= (len(self._validators) - 1) // 3
                self._wanted.progressed(digest, now_s, now_s - begun_s if may_be_false else None)
                content = await self._next_part(member, digest, offset)
        except AttachmentMismatch:
            self._penalize(member, peer, "attachment.mismatch")
        except AttachmentErased, QuotaExceeded:
            return False  # A block erased it, or the quota filled up, during the download.
        finally:
            # Overwriting an abandoned download can take seconds, and must not delay a vote.
            await (workers if offset >= size else self._serving).run(writer.close)
        return False

    async def _next_part(self, member: str, digest: bytes, offset: int) -> bytes:
        """Returns the part of an attachment at `offset`, or nothing if `member` does not send it.
        A failed request is repeated, because the parts so far would otherwise be lost."""
        peer = self._peers[member]
        for _ in range(PART_ATTEMPTS):
            request = AttachmentRequest(self._requests.number(), (digest,), offset, peer.bytes_max)
            if (response := await self._request(member, peer, request)) is not None:
                return response.parts[0].content
        return b""

    def _keep(self, kept: Sequence[bytes], asked: Mapping[bytes, _Reason]) -> None:
        """Stops fetching the attachments in `kept`, which were just stored. A validator also
        announces the uncommitted ones. `asked` says, by hash, why each was requested."""
        if not kept:
            return
        self._round_s, self._next_round_s = ROUND_S_MIN, 0.0
        self.resolved(kept)
        if self._is_validator:
            self.announce(
                [digest for digest in kept if asked[digest].owner not in {COMMITTED, READ}]
            )

    def _penalize(self, member: str, peer: Source, fault: str) -> None:
        peer.failed(self._now_s())
        self._mesh.penalize(member, FAULT_POINTS, fault)

    def _peer(self, member: str) -> Source:
        peer = self._peers.get(member)
        if peer is None:
            peer = self._peers[member] = Source(self._now_s())
        return peer

    @staticmethod
    def _now_s() -> float:
        return asyncio.get_running_loop().time()


def _is_complete(request: AttachmentRequest, response: AttachmentChunk) -> bool:
    """Returns whether a response has all requested attachments or the requested number of bytes.
    Anything less is a failure, so that a peer cannot stall a download by sending single bytes."""
    if len(response.parts) > len(request.hashes):
        return False
    last = response.parts[-1]
    offset = request.offset if len(response.parts) == 1 else 0
    is_whole = last.size is None or offset + len(last.content) >= last.size
    if is_whole and len(response.parts) == len(request.hashes):
        return True
    return sum(len(part.content) for part in response.parts) == request.length
