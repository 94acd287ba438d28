"""Attachments between nodes: fetching what is missing, serving what is held, telling who has what.

Small ones come with their transaction. Large ones are uploaded to one node, which offers them to
its peers at once; they are fetched here, checked against their hash, and announced once they are
on disk, so that a primary knows when a quorum holds them.

Many are asked for in one exchange, and of all peers at once. Each peer is asked about three things
side by side, none of which waits for another: what a vote waits for; what blocks and transactions
name (`node.network.wanted`); what that peer offers, which takes half of the room at most. What
blocks name stands in the store's list until it is here, however long that is.

Whatever a peer does, it costs its own turns: one that is slow, wrong or silent is asked for less,
and less often; one that announces without end is not listened to, and punished.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Final, NamedTuple

from limits.usage import Producer, Usage
from node.blocks.admission import account_of
from node.blocks.execution import InvalidBlock
from node.network.requests import Requests
from node.network.source import HOLDINGS_MEMBER_MAX, Source, Subject
from node.network.wanted import COMMITTED, VOTE, Wanted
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
from storage.errors import AttachmentErased, AttachmentMismatch, AttachmentMissing, QuotaExceeded
from storage.pending import NOBODY

WANTED_OWNER_MAX: Final = 16_384
"""For the transactions of one organization, and of what blocks name: the store's list has more."""
OFFERS_MEMBER_MAX: Final = 1_024
"""Waiting to be tried, of one peer; more are dropped: a transaction will name what matters."""
INITIAL_HASHES_MAX: Final = 1 << 14
OFFER_HINTS: Final = 16
"""What an offer counts for, in announced hashes."""
FLOOD_POINTS: Final = 10
FAULT_POINTS: Final = 20
DOWNLOADS_OWNER_MAX: Final = 4
"""Attachments larger than an answer that are read at a time on behalf of one owner: the others'
need not wait for them."""
POLL_S: Final = 0.1
"""How often it is looked again for what has rested long enough, while anything is wanted."""
ROUND_S_MIN: Final = 0.5
ROUND_S_MAX: Final = 30.0
"""Between two readings of the store's list: longer each time that nothing of it came."""


class _Reason(NamedTuple):
    """Why an attachment is asked for: on behalf of which `owner`, and on whose `account` it waits
    for a block. `size` is what the peer said that it had."""

    owner: str
    account: bytes
    size: int | None


class _Received(NamedTuple):
    """What came of an answer. `cut` is the last attachment, where it did not fit; `unanswered` are
    those after it; `fault` is what no correct peer does."""

    kept: Sequence[bytes] = ()
    cut: tuple[bytes, AttachmentPart] | None = None
    unanswered: Sequence[bytes] = ()
    fault: str | None = None


class Replication:
    """Lives in the event loop; disk work and hashing go to the workers."""

    def __init__(  # noqa: PLR0913 - its ports, each by name
        self,
        *,
        mesh: Mesh,
        attachments: AttachmentStore,
        requests: Requests,
        workers: Workers,
        serving: Workers,
        arrived: Callable[[Sequence[bytes]], None],
        bytes_max: Callable[[], int],
        is_erased: Callable[[bytes], bool],
    ) -> None:
        """`workers` fetch what votes and blocks need; `serving` do what peers ask for and offer, so
        that nothing else waits for it. `arrived` is told of what is here, or another member holds,
        and was not so before. `bytes_max` is what no attachment may exceed, whatever a peer says of
        its size; what the chain has `is_erased` is fetched no more."""
        self._mesh = mesh
        self._attachments = attachments
        self._requests = requests
        self._workers = workers
        self._serving = serving
        self._arrived = arrived
        self._bytes_max = bytes_max
        self._is_erased = is_erased
        self._wanted = Wanted(WANTED_OWNER_MAX)
        self._votes: dict[bytes, asyncio.Event] = {}
        """What votes wait for."""
        self._peers: dict[str, Source] = {}
        self._downloads: Counter[str] = Counter()
        self._woken = asyncio.Event()
        self._read_up_to = b""
        """How far this round through the store's list has come."""
        self._round_s = ROUND_S_MIN
        self._next_round_s = 0.0

    @property
    def missing(self) -> int:
        """How many attachments blocks name that are not here."""
        return self._attachments.missing

    def usage(self) -> tuple[Usage, ...]:
        """What is remembered here beside what no peer makes it exceed."""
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

    # What is wanted.

    def want(self, hashes: Sequence[bytes], owner: str, sender: bytes) -> None:
        """Fetches what a transaction names, on behalf of its `sender`, who belongs to the member
        `owner`; until `retain` says that no transaction names it any more."""
        for each in hashes:
            self._wanted.add(each, owner, account_of(owner, sender))
        self._woken.set()

    def want_committed(self, hashes: Sequence[bytes]) -> None:
        """A block names these, and the store lists them as missing."""
        for each in hashes:
            self._wanted.add(each, COMMITTED, NOBODY)
        if hashes:
            self._woken.set()

    def retain(self, named: Container[bytes]) -> None:
        """Gives up what was wanted for transactions that can no longer be committed; all others
        name what is in `named`. Old announcements go too, unless a proposal may need them."""
        if len(self._wanted) > self._wanted.count(COMMITTED):
            self._wanted.retain(named)
        for peer in self._peers.values():
            peer.expire(self._now_s(), lambda each: each in named or self._attachments.has(each))

    async def fetch_for_vote(self, hashes: Sequence[bytes]) -> None:
        """Returns when all of these are held: a vote waits for it. `InvalidBlock` where their
        height is decided before, or they are erased."""
        waiting = []
        for each in hashes:
            if not self._attachments.has(each):
                self._wanted.prioritize(each, NOBODY)
                waiting.append(self._votes.setdefault(each, asyncio.Event()))
        self._woken.set()
        for event in waiting:
            await event.wait()
        if not all(map(self._attachments.has, hashes)):
            raise InvalidBlock("block.attachment_missing", "decided or erased meanwhile")

    def decided(self) -> None:
        """No vote waits for anything any more."""
        self._wanted.clear_priorities()
        for event in self._votes.values():
            event.set()
        self._votes.clear()

    def resolved(self, hashes: Sequence[bytes]) -> None:
        """These are here, or will never be."""
        self._arrived(hashes)
        if not self._wanted:
            return
        for each in hashes:
            self._wanted.forget(each)
            if (event := self._votes.pop(each, None)) is not None:
                event.set()

    # What peers say.

    def holders(self, attachment: bytes, among: Collection[str]) -> int:
        """How many other members `among` these have announced that they hold it."""
        return sum(
            attachment in peer.holdings for member, peer in self._peers.items() if member in among
        )

    def announced(self, member: str, message: AttachmentHave) -> None:
        """`member` holds these."""
        if self._within_rate(member, len(message.hashes)):
            self._record_holdings(member, message.hashes)

    def offered(self, member: str, offer: AttachmentOffer) -> None:
        """`member` holds an attachment that no transaction names yet; it is fetched from there,
        unless it is larger than any may be."""
        if not self._within_rate(member, OFFER_HINTS):
            return
        self._record_holdings(member, [offer.hash])
        offers = self._peer(member).offers
        if offer.size <= self._bytes_max() and len(offers) < OFFERS_MEMBER_MAX:
            offers[offer.hash] = offer.size
            self._woken.set()

    def _within_rate(self, member: str, hints: int) -> bool:
        """False, and points, for one that says more than a node can have to say."""
        peer, now_s = self._peer(member), self._now_s()
        if now_s < peer.ignored_until_s:
            self._mesh.penalize(member, FLOOD_POINTS, "attachment.flood")
            return False
        peer.ignored_until_s = now_s + peer.hints.take(hints, now_s)
        return True

    def _record_holdings(self, member: str, hashes: Sequence[bytes]) -> None:
        new = self._peer(member).holds(hashes, self._now_s())
        for each in hashes:
            self._wanted.held_by(member, each)
        self._woken.set()
        self._arrived(new)

    # What peers are told.

    def announce(self, hashes: Sequence[bytes]) -> None:
        """Tells all peers that these are on this node's disk."""
        if hashes:
            self._mesh.broadcast(Channel.BULK, *encode(AttachmentHave(tuple(hashes))))

    def uploaded(self, attachment: bytes, size: int) -> None:
        """Offers all peers what a client has just put here."""
        self._mesh.broadcast(Channel.BULK, *encode(AttachmentOffer(attachment, size)))
        self._arrived([attachment])

    async def on_connect(self, member: str) -> None:
        """Tells a peer that has just connected what waits here: it may have missed it."""
        self._woken.set()
        pending = await self._serving.run(self._attachments.pending)
        hashes = [each.hash for each in pending[-INITIAL_HASHES_MAX:]]
        for start in range(0, len(hashes), ANNOUNCED_IDS_MAX):
            have = AttachmentHave(tuple(hashes[start : start + ANNOUNCED_IDS_MAX]))
            self._mesh.send(member, Channel.BULK, *encode(have))

    async def serve(self, member: str, request: AttachmentRequest) -> None:
        """Answers with as much as was asked for, and with a size of None for what is not held."""
        response = await self._serving.run(lambda: self._read_response(request))
        self._mesh.send(member, Channel.BULK, *encode(response))

    def _read_response(self, request: AttachmentRequest) -> AttachmentChunk:
        parts: list[AttachmentPart] = []
        offset, remaining = request.offset, request.length
        for each in request.hashes:
            try:
                size = self._attachments.size(each)
                content = self._attachments.read_range(each, offset, remaining)
            except (AttachmentErased, AttachmentMissing):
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
        """Until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._woken.clear()
                await self._read_list()
                self._ask_peers(tasks)
                is_idle = not self._wanted and not self.missing and not self._has_offers()
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if is_idle else POLL_S):
                        await self._woken.wait()

    async def _read_list(self) -> None:
        """Takes more of the store's list of what is missing, once little of it is left here."""
        here = self._wanted.count(COMMITTED)
        if here >= min(self.missing, WANTED_OWNER_MAX // 2) or self._now_s() < self._next_round_s:
            return
        count_max = WANTED_OWNER_MAX - here
        after = self._read_up_to
        hashes = await self._workers.run(lambda: self._attachments.awaited(after, count_max))
        for each in hashes:
            self._wanted.add(each, COMMITTED, NOBODY)
        if len(hashes) == count_max:
            self._read_up_to = hashes[-1]
        else:
            self._read_up_to = b""
            self._next_round_s = self._now_s() + self._round_s
            self._round_s = min(2 * self._round_s, ROUND_S_MAX)

    def _has_offers(self) -> bool:
        return any(peer.offers for peer in self._peers.values())

    def _ask_peers(self, tasks: asyncio.TaskGroup) -> None:
        """Begins every exchange that there is a reason for."""
        now_s = self._now_s()
        connected = [peer.member for peer in self._mesh.peers() if Channel.BULK in peer.channels]
        for member in self._peers.keys() - set(connected):
            self._peers[member].offers.clear()
        ready = [each for each in connected if now_s >= self._peer(each).paused_until_s]
        self._wanted.peers = ready
        for member in ready:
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
        return {each: _Reason(*self._wanted.reason(each), None) for each in chosen}

    async def _exchange(
        self,
        member: str,
        subject: Subject,
        asked: Mapping[bytes, _Reason],
        tasks: asyncio.TaskGroup,
    ) -> None:
        """Asks `member` for all of `asked` at once, and keeps what comes."""
        peer = self._peers[member]
        workers = self._serving if subject is Subject.OFFERS else self._workers
        for_vote = subject is Subject.VOTES
        try:
            open_, closed = await workers.run(lambda: self._partition(asked))
            self.resolved(closed)
            # A second copy from the same peer would only slow down the first.
            open_ = {
                key: reason
                for key, reason in open_.items()
                if (key, for_vote) not in peer.downloads
            }
            received = await self._ask(member, peer, open_, workers) if open_ else _Received()
            self._keep(received.kept, asked)
            dealt_with = {*received.kept, *received.unanswered}
            if received.cut is not None:
                digest, first = received.cut
                owner, download = asked[digest].owner, (digest, for_vote)
                if download in peer.downloads:
                    dealt_with.add(digest)
                elif self._downloads[owner] < DOWNLOADS_OWNER_MAX:
                    peer.downloads.add(download)
                    self._downloads[owner] += 1
                    dealt_with.add(digest)
                    rest = tasks.create_task(self._read_rest(member, digest, asked, first, workers))
                    rest.add_done_callback(lambda _: peer.downloads.remove(download))
            self._wanted.missed([each for each in open_ if each not in dealt_with], self._now_s())
            self._wanted.unanswered(member, received.unanswered)
        finally:
            peer.busy.discard(subject)
            self._woken.set()

    def _partition(
        self, asked: Mapping[bytes, _Reason]
    ) -> tuple[dict[bytes, _Reason], list[bytes]]:
        """What is still to be fetched, and what is here or buried by now."""
        if erased := [each for each in asked if self._is_erased(each)]:
            # Whoever catches up learns what a block names first, and then that it is erased: the
            # store would list it as missing for ever.
            self._attachments.erase(erased)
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
        """An answer as a correct peer gives it, or None."""
        begun_s = self._now_s()
        response = await self._requests.ask(member, request)
        now_s = self._now_s()
        if not isinstance(response, AttachmentChunk):
            peer.failed(now_s)
        elif any((part.size or 0) > self._bytes_max() for part in response.parts):
            self._penalize(member, peer, "attachment.too_large")
        elif not _is_complete(request, response):
            peer.failed(now_s)
        else:
            peer.on_response(now_s - begun_s)
            return response
        return None

    def _store_parts(
        self, asked: Mapping[bytes, _Reason], parts: Sequence[AttachmentPart]
    ) -> _Received:
        """Checks what came, and puts what is whole into the store."""
        whole: dict[bytes, bytes] = {}
        cut: tuple[bytes, AttachmentPart] | None = None
        fault: str | None = None
        hashes = list(asked)
        for digest, part in zip(hashes, parts, strict=False):
            if part.size is None or asked[digest].size not in {None, part.size}:
                continue
            if part is parts[-1] and 0 < len(part.content) < part.size:
                cut = digest, part
            elif len(part.content) != part.size or sha256(part.content).digest() != digest:
                fault = "attachment.mismatch"
            else:
                whole[digest] = part.content
        kept = self._put(whole, {digest: asked[digest].account for digest in whole})
        # Others are told that these are on disk, and a crash on a quiet chain would take them.
        self._attachments.sync()
        return _Received(kept, cut, hashes[len(parts) :], fault)

    def _put(self, whole: Mapping[bytes, bytes], accounts: Mapping[bytes, bytes]) -> list[bytes]:
        """Returns what is kept: all, or each for which there is room."""
        try:
            self._attachments.put_many(whole.items(), accounts)
        except (AttachmentErased, QuotaExceeded):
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
        """Fetches an attachment that is larger than one answer, of which `first` is here."""
        owner, account, _ = asked[digest]
        try:
            if await self._read_chunks(member, digest, account, first, workers):
                self._keep([digest], asked)
            else:
                self._wanted.missed([digest], self._now_s())
        finally:
            self._downloads[owner] -= 1
            self._woken.set()

    async def _read_chunks(
        self, member: str, digest: bytes, account: bytes, first: AttachmentPart, workers: Workers
    ) -> bool:
        peer, size, content = self._peers[member], first.size, first.content
        assert size is not None
        try:
            writer = await workers.run(lambda: self._attachments.writer(digest, size, account))
        except (AttachmentErased, QuotaExceeded):
            return False
        offset = 0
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
                self._wanted.progressed(digest, self._now_s())
                number = self._requests.number()
                request = AttachmentRequest(number, (digest,), offset, peer.bytes_max)
                response = await self._request(member, peer, request)
                content = b"" if response is None else response.parts[0].content
        except AttachmentMismatch:
            self._penalize(member, peer, "attachment.mismatch")
        finally:
            await workers.run(writer.close)
        return False

    def _keep(self, kept: Sequence[bytes], asked: Mapping[bytes, _Reason]) -> None:
        """These are in the store now. What no block names yet, others have to know of."""
        if not kept:
            return
        self._round_s, self._next_round_s = ROUND_S_MIN, 0.0
        self.resolved(kept)
        self.announce([each for each in kept if asked[each].owner != COMMITTED])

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
    """False for an answer that a correct node does not give: it stops only where there is no room
    left. So nobody keeps a large attachment to themselves by sending a byte at a time."""
    if len(response.parts) > len(request.hashes):
        return False
    last = response.parts[-1]
    offset = request.offset if len(response.parts) == 1 else 0
    is_whole = last.size is None or offset + len(last.content) >= last.size
    if is_whole and len(response.parts) == len(request.hashes):
        return True
    return sum(len(part.content) for part in response.parts) == request.length
