"""Routes for blocks, chain exports, the genesis file, and state entries with their proofs."""

import asyncio
from collections import Counter
from threading import Lock
from typing import Final

from aiohttp import web

from chain.block import Header
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.lineage import Checkpoint
from chain.transaction import SIGNED
from client import endpoints
from client.models.blocks import (
    BlockDetails,
    BlockSummary,
    BlockTransaction,
    RejectionCount,
    StateEntry,
)
from client.models.node import TimeProof
from client.models.paging import Page
from node.api.auth.access import ANY_TOKEN, COMMON_DATA, Scope, scoped
from node.api.auth.visibility import check_key, check_may_copy_chain
from node.api.routes.attachments import OCTETS
from node.api.server.calls import Call
from node.api.server.limits import ATTACHMENT_CHUNK_BYTES, BLOCKS_PAGE_MAX, CHUNK_S_MAX
from node.api.server.paging import or_404, read_state
from node.api.server.parameters import BLOCK, HEIGHT, STATE_KEY, choice, number
from node.api.server.problems import Problem
from node.api.server.routing import BYTES, Router, responds_as
from node.backend import Busy
from node.blocks.chain_file import export_chain
from storage.protocols import Store

ROUTES: Final = Router()


@ROUTES.get(
    endpoints.BLOCKS,
    COMMON_DATA,
    choice("order", ("oldest", "newest"), "oldest", "whether the oldest or the newest come first"),
    number("from", 0, 2**63 - 1, "the first height; defaults to genesis or the latest block"),
    number("limit", 1, BLOCKS_PAGE_MAX, "the maximum number of blocks on a page", 20),
)
async def list_blocks(call: Call) -> Page[BlockSummary]:
    """Lists block summaries by height. Pass `next` as `from` to get the following page."""
    start, limit, store = call.arguments["from"], call.arguments["limit"], call.backend.store

    def read() -> Page[BlockSummary]:
        if call.arguments["order"] == "newest":
            tip = tip_header(store).height
            end = 1 + (tip if start is None else min(start, tip))
            headers = store.headers(max(0, end - limit - 1), min(end, limit + 1))[::-1]
        else:
            headers = store.headers(start or 0, limit + 1)
        following = headers[limit].height if len(headers) > limit else None
        return Page(tuple(_summary(store, header) for header in headers[:limit]), following)

    return await call.backend.in_thread(read)


@ROUTES.get(endpoints.BLOCK, scoped(Scope.LEDGER_READ), BLOCK)
async def get_block(call: Call) -> BlockDetails:
    """Returns a block with its certificate and results."""
    found = await call.backend.in_thread(
        lambda: _block(call.backend.store, call.arguments["block"])
    )
    return or_404(found, "block", "path.block")


@ROUTES.route(
    f"GET {endpoints.CHAIN_PATH}",
    scoped(Scope.LEDGER_READ, Scope.ORGANIZATION_READ),
    responds_as(OCTETS, BYTES, "A chain export"),
    number("from", 1, 2**63 - 1, "the height of the first block", 1),
    problems=(503,),
)
async def get_chain(call: Call) -> web.StreamResponse:
    """Streams the blocks and then the state, in the format of `medlock chain export`.

    The export is a snapshot from the time of the request. A node serves one export at a time, and
    drops a caller that stops reading. Without `ledger.read`, the caller's member must have a node.
    """
    await check_may_copy_chain(call)
    if call.api.exporting.locked():
        raise Busy("chain.exporting", "this node is sending its chain to another caller")
    frames = export_chain(call.backend.store, call.backend.genesis, call.arguments["from"])
    unsent = bytearray()
    reading = Lock()  # A canceled request can leave `read` running in its thread.

    def read() -> bytes:
        with reading:
            while len(unsent) < ATTACHMENT_CHUNK_BYTES and (frame := next(frames, None)):
                unsent.extend(frame)
        chunk = bytes(unsent[:ATTACHMENT_CHUNK_BYTES])
        del unsent[:ATTACHMENT_CHUNK_BYTES]
        return chunk

    def release_snapshot() -> None:
        with reading:
            frames.close()

    response = web.StreamResponse(headers={"Content-Type": OCTETS})
    async with call.api.exporting:
        await response.prepare(call.request)
        try:
            while not call.api.closing.is_set() and (chunk := await call.backend.in_thread(read)):
                async with asyncio.timeout(CHUNK_S_MAX):
                    await response.write(chunk)
        except TimeoutError:
            raise ConnectionResetError("response aborted") from None
        finally:
            await call.backend.in_thread(release_snapshot)
    return response


@ROUTES.get(
    endpoints.HISTORY,
    ANY_TOKEN,
    HEIGHT,
    number("at", 1, 2**63 - 1, "a later height, such as a checkpoint's; defaults to the latest"),
)
async def get_history_proof(call: Call) -> HistoryProof:
    """Returns the proof that a block is part of the history root of the later block `at`."""
    store, height = call.backend.store, call.arguments["height"]
    at = call.arguments["at"] or tip_header(store).height
    found = await call.backend.in_thread(lambda: store.history_proof(height, at))
    return or_404(found, "block", "query.at" if height < at else "path.height")


@ROUTES.get(endpoints.GENESIS, ANY_TOKEN)
async def get_genesis(call: Call) -> Genesis:
    """Returns the genesis file, against which receipts and chain exports are verified."""
    return call.backend.genesis


@ROUTES.get(
    endpoints.STATE,
    COMMON_DATA,
    STATE_KEY,
    number("proof", 0, 1, "1 to include a proof that the key is present or absent", 0),
)
async def get_state_entry(call: Call) -> StateEntry:
    """Returns the current value of a state key, optionally with a proof.

    A request for a key about a patient whom the caller may not see is denied, whether or not the
    key exists.
    """
    key, store = call.arguments["key"], call.backend.store
    await check_key(call, key)

    def prove() -> StateEntry:
        header, value, proof = store.prove(key)
        certificate, lineage = store.certificate(header.height), store.lineage_steps(header.height)
        return StateEntry(key, value, header, proof, certificate, lineage)

    if call.arguments["proof"]:
        return await call.backend.in_thread(prove)
    value, header = await read_state(call, lambda state: (state.get(key), state.header))
    return StateEntry(key, or_404(value, "key", "path.key"), header, None, None, None)


@ROUTES.get(endpoints.TIME_PROOF, ANY_TOKEN)
async def get_time_proof(call: Call) -> TimeProof:
    """Proves the latest block, for a client that needs a checkpoint or whose clock is behind."""
    return await call.backend.in_thread(
        lambda: prove_time(call.backend.store, call.backend.genesis)
    )


def prove_time(store: Store, genesis: Genesis) -> TimeProof:
    """Returns the proof of the latest block. Blocking. Raises `Problem` before the first block."""
    header = tip_header(store)
    if (certificate := store.certificate(header.height)) is None:
        cause, fix = "no block has been committed yet", "retry after the first block"
        raise Problem(404, "block.unknown", cause, fix=fix)
    lineage = store.lineage_steps(header.height)
    return TimeProof(genesis, Checkpoint(genesis.hash, header, certificate, lineage))


def tip_header(store: Store) -> Header:
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    return tip.header


def _block(store: Store, wanted: int | bytes | None) -> BlockDetails | None:
    if wanted is None:
        wanted = tip_header(store).height
    height = store.height_of(wanted) if isinstance(wanted, bytes) else wanted
    block = None if height is None else store.block(height)
    if height is None or block is None:
        return None
    header, signed = block.header, map(SIGNED.decode, block.transactions)
    transactions = tuple(
        BlockTransaction(transaction.id, result, transaction)
        for transaction, result in zip(signed, store.results(height) or (), strict=True)
    )
    changes = header.next_validators_hash != header.validators_hash
    validators = store.validators_at(height + 1) if changes else None
    return BlockDetails(header.hash, header, store.certificate(height), transactions, validators)


def _summary(store: Store, header: Header) -> BlockSummary:
    certificate, results = store.certificate(header.height), store.results(header.height) or ()
    rejected = Counter(result.code for result in results if not result.ok)
    return BlockSummary(
        header.hash,
        header,
        None if certificate is None else certificate.view,
        () if certificate is None else certificate.signers,
        len(results),
        tuple(RejectionCount(*counted) for counted in rejected.most_common()),
    )
