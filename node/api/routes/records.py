"""Routes for records and their category keys."""

from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from client import endpoints
from client.crypto.content import HEADER_BYTES
from client.models.paging import Page
from client.models.patients import (
    ListedCategory,
    ListedKeyGrant,
    ListedRecord,
    Reader,
    RecordPreview,
)
from ledger import queries
from ledger.access import patient_queries
from ledger.access.decision import author_of
from ledger.access.patient_queries import key_grant_cursor
from ledger.ids import owner_of, restricted_category
from ledger.records.moves import is_unfinished_copy
from ledger.records.scopes import is_record_erased
from ledger.schema.identity import PROXY_KINDS
from ledger.schema.record import CATEGORY, RECORD, CategoryEntry, RecordEntry
from ledger.state import StateReader, decoded
from node.api.auth.access import PATIENT_DATA
from node.api.auth.visibility import check_owner, may_see, only_author
from node.api.server.calls import Call
from node.api.server.limits import INLINE_BYTES_MAX
from node.api.server.paging import read_page, read_state, scan_page, to_page
from node.api.server.parameters import (
    AFTER_VERSION,
    LIMIT,
    PATIENT,
    choice,
    cursor,
    identifier,
    number,
    paginated,
)
from node.api.server.problems import not_found
from node.api.server.routing import Router
from storage.attachments import AttachmentStore
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

ROUTES: Final = Router()
RECORD_ID: Final = identifier("id", 32, "the record's ID")
CATEGORY_KEY: Final = (
    PATIENT,
    identifier("category", 16, "the category's ID"),
    identifier("author", 16, "the author's owner ID"),
)
_CATEGORY_FILTER: Final = cursor("category", 16, "list only this category")
_CONTENT: Final = choice(
    "content",
    ("none", "header", "inline"),
    "none",
    "none, header (each record's sealed kind, date and title), or inline (also whole ciphertexts "
    f"of up to {INLINE_BYTES_MAX} bytes)",
)


@ROUTES.get(endpoints.RECORDS, PATIENT_DATA, PATIENT, _CATEGORY_FILTER, _CONTENT, *paginated(32))
async def list_records(call: Call) -> Page[RecordPreview]:
    """Lists the current versions of a patient's or organization's records.

    A proxy gets restricted records only if their appointment covers them.
    """
    owner, category, limit = (call.arguments[name] for name in ("owner", "category", "limit"))
    author = await only_author(call, owner, category=category or None)
    caller, hidden = call.authenticated, set[bytes | None]()
    if caller.kind in PROXY_KINDS and caller.principal != owner:
        restricted = restricted_category(owner)
        if not await may_see(call, owner, category=restricted):
            hidden.add(restricted)

    def is_wanted(row: tuple[bytes, RecordEntry]) -> bool:
        found = _category_of(row[1])
        is_in_category = found not in hidden and (not category or found == category)
        return is_in_category and author in {None, author_of(*row)}

    def read(state: StateReader) -> Page[RecordPreview]:
        view = decoded(state)
        query = partial(RECORD.page, view, owner, after=call.arguments["after"])
        page = scan_page(query, limit, is_wanted if category or author or hidden else None)
        items = []
        for record, entry in page.items:
            if is_unfinished_copy(view, record):
                continue
            erased = is_record_erased(view, record)
            writer = describe_principal(view, owner, entry.actor, entry.organization)
            items.append(RecordPreview(record, entry, erased, None, None, writer))
        return Page(tuple(items), page.next)

    page = await read_state(call, read)
    return page if call.arguments["content"] == "none" else await _with_content(call, page)


@ROUTES.get(endpoints.RECORD, PATIENT_DATA, RECORD_ID)
async def get_record(call: Call) -> ListedRecord:
    """Returns the current version of a record."""
    record = call.arguments["id"]
    found = await read_state(call, lambda state: queries.record(state, record))
    if found is None or not await _may_see_versions(call, record, found):
        raise not_found("record", "path.id")
    return ListedRecord(record, found)


@ROUTES.get(endpoints.RECORD_VERSIONS, PATIENT_DATA, RECORD_ID, AFTER_VERSION, LIMIT)
async def list_versions(call: Call) -> Page[RecordEntry]:
    """Lists the versions of a record, oldest first."""
    record, limit, after = (call.arguments[name] for name in ("id", "limit", "after"))
    found = await read_state(
        call, lambda state: queries.record_versions(state, record, limit + 1, after)
    )
    if not await _may_see_versions(call, record, *found) or (not found and after == 0):
        raise not_found("record", "path.id")
    return to_page(found, limit, lambda entry: entry.version)


@ROUTES.get(endpoints.CATEGORIES, PATIENT_DATA, PATIENT, *paginated(32))
async def list_categories(call: Call) -> Page[ListedCategory]:
    """Lists the current epochs of an owner's category keys, by category and author."""
    owner = call.arguments["owner"]
    author = await only_author(call, owner)
    return await read_page(
        call,
        lambda state, *page: CATEGORY.page(state, owner, *page),
        lambda key, entry: ListedCategory(owner, key[:16], key[16:], entry),
        (lambda row: row[0][16:] == author) if author else None,
    )


@ROUTES.get(
    endpoints.CATEGORY,
    PATIENT_DATA,
    *CATEGORY_KEY,
    number("epoch", 0, 2**32 - 1, "the epoch; defaults to the current one"),
)
async def get_category(call: Call) -> ListedCategory:
    """Returns the ledger entry for one epoch of a category key, by default the current epoch."""
    owner, category, author = (call.arguments[parameter.name] for parameter in CATEGORY_KEY)
    epoch: int | None = call.arguments["epoch"]

    def read(state: StateReader) -> CategoryEntry | None:
        if epoch is None:
            return queries.category(state, owner, category, author)
        earlier = patient_queries.epoch(state, owner, category, author, epoch)
        return None if earlier is None else CategoryEntry(epoch, earlier.seals, earlier.opened_by)

    found = await read_state(call, read)
    if found is None or not await may_see(call, owner, category=category, author=author):
        raise not_found("category", "path.category")
    return ListedCategory(owner, category, author, found)


@ROUTES.get(endpoints.KEY_GRANTS, PATIENT_DATA, PATIENT, _CATEGORY_FILTER, *paginated(52))
async def list_key_grants(call: Call) -> Page[ListedKeyGrant]:
    """Lists the readers to whom a patient's category keys were sealed."""
    owner, category = call.arguments["owner"], call.arguments["category"]
    await check_owner(call, owner, "consent", category or None)

    def rows(state: StateReader, limit: int, after: bytes) -> list[tuple[Any, ...]]:
        found = patient_queries.key_grants_of(
            state, owner, limit, after and owner + after, category
        )
        return [(key_grant_cursor(owner, grant)[len(owner) :], grant) for grant in found]

    return await read_page(call, rows, lambda _, grant: ListedKeyGrant(*grant))


def describe_principal(
    state: StateReader,
    patient: bytes,
    principal: bytes,
    organization: str | None,
    named: bytes | None = None,
) -> Reader:
    """Returns the kind of a `principal` who read or wrote a patient's record, a reference to their
    encrypted name, and the name of the `organization` for which they acted. The name is that of
    `named`, if given."""
    entry = queries.principal(state, principal)
    assert entry is not None, "the actor of a read or write is unknown"
    member = None if organization is None else queries.organization(state, organization)
    name = patient_queries.reader(state, patient, named or principal)
    return Reader(
        entry.kind, None if member is None else member.name, None if name is None else name.note
    )


async def _may_see_versions(call: Call, record: bytes, *versions: RecordEntry) -> bool:
    if await read_state(call, lambda state: is_unfinished_copy(decoded(state), record)):
        return False
    author = author_of(record, versions[0]) if versions else None
    return await may_see(call, owner_of(record), category=_category_of(*versions), author=author)


def _category_of(*versions: RecordEntry) -> bytes | None:
    return next(
        (version.content.category for version in versions if version.content is not None), None
    )


async def _with_content(call: Call, page: Page[RecordPreview]) -> Page[RecordPreview]:
    """Adds encrypted content to each record in `page`: the start of its ciphertext (the header) or,
    if the request asks for it and the record is small, the whole ciphertext."""
    backend, content = call.backend, call.arguments["content"]
    hashes = {
        record.id: record.entry.content.ciphertext
        for record in page.items
        if record.entry.content is not None and not record.erased
    }
    await backend.obtain(list(hashes.values()), required=False)

    def filled(item: RecordPreview) -> RecordPreview:
        if item.id not in hashes:
            return item
        header, attachment = _sealed_content(backend.attachments, hashes[item.id], content)
        return replace(item, header=header, attachment=attachment)

    with backend.reading(hashes.values()):
        return Page(await backend.in_thread(lambda: tuple(map(filled, page.items))), page.next)


def _sealed_content(
    store: AttachmentStore, digest: bytes, content: str
) -> tuple[bytes | None, bytes | None]:
    """Returns (None, whole ciphertext) for the attachment with the hash `digest`, if it is small
    and `content` is "inline". Otherwise returns (header, None), where the header is the start of
    the ciphertext. Returns (None, None) if this node has no copy."""
    try:
        size = store.size(digest)
        if content == "inline" and size <= INLINE_BYTES_MAX:
            return None, store.read(digest)
        return store.read_range(digest, 0, min(size, HEADER_BYTES)), None
    except AttachmentMissing, AttachmentErased, AttachmentDamaged:
        return None, None
