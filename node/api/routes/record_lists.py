"""The list of an owner's records, with as much of their sealed contents as the caller asks for."""

from collections.abc import Sequence
from functools import partial

from aiohttp import web

from client.crypto.content import HEADER_BYTES
from ledger import queries
from ledger.records.scopes import is_erased, is_record_erased, scope_of
from ledger.schema.record import RecordEntry
from ledger.state import StateReader, decoded
from node.api.auth.visibility import check_owner
from node.api.routes.documents import ListedRecordDocument, RecordPage
from node.api.routes.ledger_reads import category_of
from node.api.server.calls import Call
from node.api.server.limits import INLINE_BYTES_MAX, RECORDS_SCAN_MAX
from node.api.server.paging import read_state
from storage.attachments import AttachmentStore
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing


async def records(call: Call) -> web.Response:
    """Current versions of an owner's records, by id; an empty page for an owner without records."""
    await check_owner(call, call.arguments["owner"], category=call.arguments["category"] or None)
    return call.reply(await read_state(call, partial(_page, call)))


def _page(call: Call, state: StateReader) -> RecordPage:
    view = decoded(state)
    scope = scope_of(view, call.arguments["owner"])
    found, following = _find(call, view)
    listed = []
    for record, entry in found:
        erased = is_erased(scope, category_of(entry)) or is_record_erased(view, record)
        wanted = "none" if erased else call.arguments["content"]
        sealed = _sealed(call.backend.attachments, entry, wanted)
        listed.append(ListedRecordDocument(record, entry, erased, *sealed))
    return RecordPage(tuple(listed), following)


def _find(call: Call, state: StateReader) -> tuple[Sequence[tuple[bytes, RecordEntry]], str | None]:
    """The records of a page, and its cursor. The search for those of one category ends early rather
    than reading all records of a large owner."""
    limit: int = call.arguments["limit"]
    category: bytes = call.arguments["category"]
    most = RECORDS_SCAN_MAX if category else limit + 1
    scanned = queries.records_of(state, call.arguments["owner"], most, call.arguments["after"])
    found = [each for each in scanned if not category or category_of(each[1]) == category]
    if len(found) > limit:
        return found[:limit], found[limit - 1][0].hex()
    return found, scanned[-1][0].hex() if len(scanned) == most else None


def _sealed(
    store: AttachmentStore, entry: RecordEntry, wanted: str
) -> tuple[bytes | None, bytes | None]:
    """(header, attachment), at most one of them. A copy that is missing fails no list."""
    if wanted == "none" or entry.content is None:
        return None, None
    digest = entry.content.ciphertext
    try:
        size = store.size(digest)
        if wanted == "inline" and size <= INLINE_BYTES_MAX:
            return None, store.read(digest)
        return store.read_range(digest, 0, min(size, HEADER_BYTES)), None
    except (AttachmentMissing, AttachmentErased, AttachmentDamaged):
        return None, None
