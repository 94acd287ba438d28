"""Reading the chain, and the state with proofs: blocks, headers, single keys."""

from collections import Counter

from aiohttp import web

from chain.block import Header
from chain.transaction import SIGNED
from node.api.auth.visibility import check_key
from node.api.routes.documents import (
    BlockDocument,
    BlockPage,
    BlockSummary,
    BlockTransaction,
    RejectionCount,
    StateEntry,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404
from node.api.server.problems import not_found
from storage.protocols import Store


async def block(call: Call) -> web.Response:
    """One block, by height, by hash, or the latest."""
    wanted: int | bytes | None = call.arguments["block"]
    found = await call.backend.in_thread(lambda: _block(call.backend.store, wanted))
    return call.reply(or_404(found, "block", "path.block"))


async def blocks(call: Call) -> web.Response:
    """Summaries of blocks, the oldest or the newest first."""
    start: int | None = call.arguments["from"]
    limit: int = call.arguments["limit"]
    store = call.backend.store

    def read() -> BlockPage:
        if call.arguments["order"] == "newest":
            headers = _headers_down(store, start, limit + 1)
        else:
            headers = store.headers(start or 0, limit + 1)
        following = headers[limit].height if len(headers) > limit else None
        return BlockPage(tuple(_summary(store, each) for each in headers[:limit]), following)

    return call.reply(await call.backend.in_thread(read))


async def genesis(call: Call) -> web.Response:
    """The genesis file of the network."""
    return call.reply(call.backend.genesis)


async def state_entry(call: Call) -> web.Response:
    """The value of a key at the tip; with `proof=1` also the proof of it, or of its absence.

    What is about a patient is refused whether it exists or not, unless the caller may see it.
    """
    key: bytes = call.arguments["key"]
    await check_key(call, key)
    work = _proven if call.arguments["proof"] else _plain
    entry = await call.backend.in_thread(lambda: work(call.backend.store, key))
    if entry.value is None and entry.proof is None:
        raise not_found("key", "path.key")
    return call.reply(entry)


def _block(store: Store, wanted: int | bytes | None) -> BlockDocument | None:
    if wanted is None:
        tip = store.tip()
        assert tip is not None, "a running node has a genesis block"
        wanted = tip.header.height
    height = store.height_of(wanted) if isinstance(wanted, bytes) else wanted
    found = None if height is None else store.block(height)
    if height is None or found is None:
        return None
    results = store.results(height) or ()
    signed = [SIGNED.decode(raw) for raw in found.transactions]
    changes = found.header.next_validators_hash != found.header.validators_hash
    return BlockDocument(
        found.header.hash,
        found.header,
        store.certificate(height),
        tuple(
            BlockTransaction(each.id, result, each)
            for each, result in zip(signed, results, strict=True)
        ),
        store.lineage_steps(height + 1)[-1].validators if changes else None,
    )


def _headers_down(store: Store, start: int | None, limit: int) -> list[Header]:
    """Up to `limit` headers from `start`, or from the tip, towards genesis."""
    tip = store.tip()
    assert tip is not None, "a running node has a genesis block"
    end = 1 + (tip.header.height if start is None else min(start, tip.header.height))
    return store.headers(max(0, end - limit), min(end, limit))[::-1]


def _summary(store: Store, header: Header) -> BlockSummary:
    certificate, results = store.certificate(header.height), store.results(header.height) or ()
    rejected = Counter(each.code for each in results if not each.ok)
    return BlockSummary(
        header.hash,
        header,
        None if certificate is None else certificate.view,
        () if certificate is None else tuple(each.validator for each in certificate.seals),
        len(results),
        tuple(RejectionCount(*each) for each in rejected.most_common()),
    )


def _plain(store: Store, key: bytes) -> StateEntry:
    with store.snapshot() as state:
        return StateEntry(key, state.get(key), state.header, None, None, None)


def _proven(store: Store, key: bytes) -> StateEntry:
    header, value, proof = store.prove(key)
    return StateEntry(
        key,
        value,
        header,
        proof,
        store.certificate(header.height),
        store.lineage_steps(header.height),
    )
