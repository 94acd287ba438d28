"""Attachments are replicated automatically, and a vote waits for the attachments of its block."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.transaction import BODY, SIGNED, AttachmentRef
from ledger.prepare import prepare
from node.blocks.admission import account_of
from node.blocks.execution import InvalidBlock
from node.blocks.mempool import Entry
from node.network import replication, sync
from node.network.source import PROBE_BYTES
from node.peer_messages import dispatch_frame
from p2p.mesh import Channel
from p2p.wire import AttachmentHave, AttachmentOffer, AttachmentRequest, encode
from storage.attachments import AttachmentStore, AttachmentWriter
from tests.node.cluster import NAMES, Cluster, cluster, hash_of
from tests.support.waiting import TIMEOUT_S, async_until

LARGE = bytes(range(256)) * 1_200
"""An attachment above the 256 KiB inline limit."""


def store(four: Cluster, name: str) -> AttachmentStore:
    return four.nodes[name].node.parts.attachments


@pytest.mark.guarantee("C13")
async def test_upload_replicates_before_a_transaction_names_it(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        digest = hash_of(LARGE)
        store(four, "hospital-b").put(digest, LARGE)
        four.nodes["hospital-b"].backend.uploaded(digest, len(LARGE))
        await async_until(lambda: all(store(four, name).has(digest) for name in NAMES))
        assert {four.nodes[name].node.engine.tip.header.height for name in NAMES} == {0}
        holders = four.nodes["hospital-a"].node.replication.holders
        await async_until(lambda: holders(digest, NAMES) == 3)
        backend = four.nodes["hospital-b"].backend
        place = await backend.committed(await backend.submit(four.sealed(LARGE), ()), 10)
        assert place is not None
        assert place.result.ok
        for name in NAMES:
            assert store(four, name).read(digest) == LARGE


async def test_large_attachment_is_not_proposed_until_a_quorum_has_it(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        for name in ("wholesaler", "manufacturer"):
            await four.stop(name)
        digest = hash_of(LARGE)
        store(four, "hospital-a").put(digest, LARGE)
        backend = four.nodes["hospital-a"].backend
        backend.uploaded(digest, len(LARGE))
        waiting = await backend.submit(four.sealed(LARGE), ())
        await async_until(lambda: store(four, "hospital-b").has(digest))
        entry = four.nodes["hospital-a"].node.parts.mempool.get(waiting)
        assert entry is not None
        assert not four.nodes["hospital-a"].node._is_replicated(entry)
        four.start("wholesaler")
        place = await backend.committed(waiting, 20)
        assert place is not None
        await four.height(place.height, ("wholesaler",))
        assert store(four, "wholesaler").has(digest)


async def test_understated_size_does_not_let_a_large_attachment_skip_replication(
    tmp_path: Path,
) -> None:
    """The backups would have to download it within the view timeout."""
    async with cluster(tmp_path) as four:
        digest, node = hash_of(LARGE), four.nodes["hospital-a"].node
        store(four, "hospital-a").put(digest, LARGE)
        honest = BODY.decode(SIGNED.decode(four.sealed(LARGE)).body)
        raw = four.sign("hospital-a", replace(honest, attachments=(AttachmentRef(digest, 1),)))
        key = four.administrators["hospital-a"].public
        assert not node._is_replicated(Entry(prepare(raw, node.parameters), key, "hospital-a", 0.0))


async def test_old_announcements_expire_unless_a_proposal_may_need_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        hashes = held, named, _ = tuple(hash_of(each) for each in (b"a", b"b", b"c"))
        store(four, "hospital-a").put(held, b"a")
        here = four.nodes["hospital-a"].node.replication
        here.announced("wholesaler", AttachmentHave(hashes))
        here.retain({named})
        assert [here.holders(each, NAMES) for each in hashes] == [1, 1, 1]
        monkeypatch.setattr("node.network.source.HOLDING_S", -1)
        here.retain({named})
        assert [here.holders(each, NAMES) for each in hashes] == [1, 1, 0]


async def test_reconnecting_node_learns_who_has_pending_attachments(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        digest = hash_of(LARGE)
        await four.stop("wholesaler")
        store(four, "hospital-a").put(digest, LARGE)
        four.nodes["hospital-a"].backend.uploaded(digest, len(LARGE))
        await async_until(lambda: store(four, "manufacturer").has(digest))
        holders = four.start("wholesaler").node.replication.holders
        await async_until(lambda: holders(digest, NAMES) == 3)


async def test_offers_use_only_part_of_the_quota(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as four:
        kept = store(four, "wholesaler")
        kept._pending.budget.total = 4 * len(LARGE)
        contents = {hash_of(raw): raw for raw in (LARGE, LARGE[::-1])}
        for digest, raw in contents.items():
            store(four, "hospital-a").put(digest, raw)
            four.nodes["hospital-a"].backend.uploaded(digest, len(raw))
        holders = four.nodes["hospital-a"].node.replication.holders
        await async_until(lambda: sum(holders(each, NAMES) for each in contents) == 5)
        (left_out,) = [each for each in contents if not kept.has(each)]
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(
            await backend.submit(four.sealed(contents[left_out]), ()), 10
        )
        assert place is not None
        await async_until(lambda: kept.has(left_out))


async def test_offer_with_a_wrong_or_excessive_size_is_not_stored(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as four:
        digest = hash_of(LARGE)
        store(four, "hospital-a").put(digest, LARGE)
        node = four.nodes["wholesaler"].node
        most = node.parameters.attachment_bytes_max
        for size in (0, len(LARGE) - 1, most + 1):
            dispatch_frame(node, "hospital-a", Channel.BULK, *encode(AttachmentOffer(digest, size)))
        await async_until(lambda: not node.replication._peers["hospital-a"].offers)
        honest = hash_of(b"honest")
        store(four, "hospital-a").put(honest, b"honest")
        dispatch_frame(node, "hospital-a", Channel.BULK, *encode(AttachmentOffer(honest, 6)))
        await async_until(lambda: node.parts.attachments.has(honest))
        assert not node.parts.attachments.has(digest)


async def test_peer_with_an_impossible_size_is_penalized_and_another_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        digest = hash_of(LARGE)
        for name in ("hospital-a", "hospital-b"):
            store(four, name).put(digest, LARGE)
        most = four.nodes["wholesaler"].node.parameters.attachment_bytes_max
        monkeypatch.setattr(store(four, "hospital-a"), "size", lambda _: most + 1)
        node = four.nodes["wholesaler"].node
        node.replication.want([digest], "hospital-a", bytes(16))
        await async_until(lambda: node.parts.attachments.has(digest))
        assert ("wholesaler", "hospital-a", "attachment.too_large") in four.board.penalties


async def test_size_that_a_peer_claims_does_not_use_the_senders_quota(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        content, peer, victim = 20 * LARGE, store(four, "hospital-b"), store(four, "wholesaler")
        for name in ("hospital-a", "manufacturer"):
            await four.stop(name)
        peer.put(hash_of(content), content)
        await four.nodes["hospital-b"].backend.submit(four.sealed(content), ())
        reserved, writer = [], victim.writer

        def watched(digest: bytes, size: int, account: bytes) -> AttachmentWriter:
            reserved.append((size, account))
            return writer(digest, size, account)

        monkeypatch.setattr(victim, "writer", watched)
        monkeypatch.setattr(peer, "size", lambda _: 2 * len(content))
        await async_until(lambda: bool(reserved))
        assert reserved[0] == (2 * len(content), account_of("hospital-b"))
        monkeypatch.delattr(peer, "size")
        await async_until(lambda: victim.has(hash_of(content)))
        assert reserved[-1] == (
            len(content),
            account_of("hospital-a", four.principal("hospital-a")),
        )


async def test_offers_of_one_peer_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication, "OFFERS_MEMBER_MAX", 3)
    async with cluster(tmp_path) as four:
        node = four.nodes["wholesaler"].node

        def offers() -> int:
            return sum(len(peer.offers) for peer in node.replication._peers.values())

        for number in range(100):
            offer = AttachmentOffer(number.to_bytes(32, "big"), 1)
            dispatch_frame(node, "hospital-a", Channel.BULK, *encode(offer))
        assert offers() == 3
        dispatch_frame(node, "hospital-b", Channel.BULK, *encode(AttachmentOffer(bytes(32), 1)))
        assert offers() == 4, "another peer's offer must still be queued"


async def test_vote_fetches_its_attachments_even_if_the_wanted_list_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one node down, this node's vote is needed, and it must not vote without the data."""
    monkeypatch.setattr(replication, "WANTED_OWNER_MAX", 2)
    async with cluster(tmp_path) as four:
        await four.stop("manufacturer")
        busy = four.nodes["wholesaler"].node
        busy.replication.want([bytes([each]) * 32 for each in range(5)], "hospital-a", bytes(16))
        assert len(busy.replication._wanted) == 2
        small = b"small, but uploaded"
        digest = hash_of(small)
        store(four, "hospital-a").put(digest, small)
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(await backend.submit(four.sealed(small), ()), 20)
        assert place is not None
        await four.height(place.height, ("wholesaler", "hospital-b"))
        assert store(four, "wholesaler").read(digest) == small
        certificate = four.nodes["hospital-b"].node.engine.tip.certificate
        assert certificate is not None
        assert "wholesaler" in {seal.validator for seal in certificate.seals}


@pytest.mark.parametrize("blocks", [2, 3, 4, 5])
async def test_catches_up_across_several_ranges(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, blocks: int
) -> None:
    monkeypatch.setattr(sync, "RANGE_BLOCKS", 2)
    async with cluster(tmp_path) as four:
        await four.stop("wholesaler")
        backend = four.nodes["hospital-a"].backend
        for _ in range(blocks):
            assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        height = four.nodes["hospital-a"].node.engine.tip.header.height
        assert height >= blocks
        four.start("wholesaler")
        await four.height(height)
        assert len(four.tips()) == 1


async def test_catches_up_when_every_block_fills_a_range(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sync, "RANGE_BYTES", 1)
    async with cluster(tmp_path) as four:
        await four.stop("wholesaler")
        backend = four.nodes["hospital-a"].backend
        for _ in range(4):
            assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        height = four.nodes["hospital-a"].node.engine.tip.header.height
        four.start("wholesaler")
        await four.height(height)
        assert len(four.tips()) == 1


async def test_erased_attachments_are_not_fetched_again(tmp_path: Path) -> None:
    """A node that is catching up sees an attachment's commit before its erasure."""
    async with cluster(tmp_path) as four:
        digests = [hash_of(each) for each in (b"erased here", b"erased on the chain")]
        for raw, digest in zip((b"erased here", b"erased on the chain"), digests, strict=True):
            store(four, "hospital-a").put(digest, raw)
        node = four.nodes["wholesaler"].node
        node.parts.attachments.erase(digests[:1])
        node.replication.want_committed(node.parts.attachments.mark_committed(digests))
        node.parts.attachments.mark_erased(digests[1:])
        await async_until(lambda: node.replication.missing == 0)
        assert not any(map(node.parts.attachments.has, digests))


async def test_attachment_that_is_erased_during_its_download_is_not_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        chunks = LARGE * 20
        digest, here = hash_of(chunks), store(four, "wholesaler")
        store(four, "hospital-a").put(digest, chunks)
        writer, replication = here.writer, four.nodes["wholesaler"].node.replication
        monkeypatch.setattr(here, "writer", lambda *it: (writer(*it), here.erase([digest]))[0])
        replication.want_committed(here.mark_committed([digest]))
        await async_until(lambda: here.erased(digest) and not replication._downloads.total())
        assert (here.has(digest), list(here._files.incoming.iterdir())) == (False, [])
        await four.nodes["wholesaler"].backend.submit(four.transaction(), ())
        await four.height(1)


async def test_quota_that_fills_up_during_a_download_does_not_stop_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A small attachment that arrives in chunks is checked against the quota again at the end."""
    async with cluster(tmp_path) as four:
        content, kept = LARGE[:20_000], store(four, "wholesaler")
        digest, running = hash_of(content), four.nodes["wholesaler"]
        store(four, "hospital-a").put(digest, content)
        write = AttachmentWriter.write

        def fill_quota(writer: AttachmentWriter, chunk: bytes) -> None:
            kept._pending.budget.total = len(content)
            write(writer, chunk)

        monkeypatch.setattr(AttachmentWriter, "write", fill_quota)
        source = running.node.replication._peer("hospital-a")
        source.bytes_max = PROBE_BYTES
        running.node.replication.offered("hospital-a", AttachmentOffer(digest, len(content)))
        await async_until(lambda: kept._pending.budget.total == len(content))
        await async_until(lambda: not source.downloads)
        assert not kept.has(digest)
        backend = running.backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)


async def test_fetches_more_attachments_than_fit_in_memory_in_few_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens after catching up on a long chain, when the store has the full list."""
    monkeypatch.setattr(replication, "WANTED_OWNER_MAX", 300)
    contents = {hash_of(each): each for each in map(str.encode, map(str, range(2_000)))}
    async with cluster(tmp_path) as four:
        late = four.nodes["wholesaler"]
        others = [name for name in NAMES if name != "wholesaler"]
        asked = dict.fromkeys(others, 0)
        for name in others:
            store(four, name).put_many(contents.items())
            store(four, name).mark_committed(contents)
            monkeypatch.setattr(
                four.nodes[name].node.replication, "serve", counted(four, name, asked)
            )
        late.node.replication.want_committed(late.backend.attachments.mark_committed(contents))
        assert late.backend.status()["attachments_missing"] == 2_000
        assert len(late.node.replication._wanted) <= 300
        await async_until(lambda: late.backend.status()["attachments_missing"] == 0)
        assert all(map(late.backend.attachments.has, contents))
        assert sum(asked.values()) < 100
        assert min(asked.values()) > 0, "every peer must be asked"


def counted(
    four: Cluster, name: str, asked: dict[str, int]
) -> Callable[[str, AttachmentRequest], Awaitable[None]]:
    """Returns the node's `serve` wrapped with a request counter."""
    serve = four.nodes[name].node.replication.serve

    async def serving(member: str, request: AttachmentRequest) -> None:
        asked[name] += 1
        await serve(member, request)

    return serving


async def test_large_attachment_is_fetched_in_chunks(tmp_path: Path) -> None:
    """Small attachments are part of the same request."""
    huge = bytes(range(256)) * 40_000
    contents = {hash_of(each): each for each in (b"before", huge, b"after")}
    async with cluster(tmp_path) as four:
        for name in ("hospital-a", "hospital-b"):
            store(four, name).put_many(contents.items())
        late = four.nodes["wholesaler"].node
        late.replication.want_committed(late.parts.attachments.mark_committed(contents))
        await async_until(lambda: late.replication.missing == 0)
        assert all(late.parts.attachments.read(each) == raw for each, raw in contents.items())
        await async_until(lambda: not late.parts.attachments._unsynced)


async def test_flooding_peer_is_ignored_and_penalized(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as four:
        node = four.nodes["wholesaler"].node
        honest = hash_of(b"honest")
        node.replication.announced("hospital-b", AttachmentHave((honest,)))
        for number in range(48):
            hashes = tuple((number * 4_096 + each).to_bytes(32, "big") for each in range(4_096))
            node.replication.announced("hospital-a", AttachmentHave(hashes))
        assert ("wholesaler", "hospital-a", "attachment.flood") in four.board.penalties
        assert node.replication.holders(honest, NAMES) == 1
        assert all(table.used <= table.limit for table in node.replication.usage())


async def test_a_vote_waits_for_an_attachment_until_its_height_is_decided(tmp_path: Path) -> None:
    """A Byzantine proposal can name an attachment that does not exist."""
    async with cluster(tmp_path) as four:
        node = four.nodes["wholesaler"].node
        waiting = asyncio.create_task(node.replication.fetch_for_vote([b"?" * 32]))
        await async_until(lambda: len(node.replication._wanted) == 1)
        assert not waiting.done()
        backend = four.nodes["hospital-a"].backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        with pytest.raises(InvalidBlock, match=r"block\.attachment_missing"):
            await asyncio.wait_for(waiting, TIMEOUT_S)
        assert len(node.replication._wanted) == 0
