"""Rules for sealed records: versions follow each other, author and owner never change (invariant 1
of docs/ledger.md)."""

from typing import Final

from chain.errors import Rejected
from ledger.identity.patients import check_owner
from ledger.ids import owner_of
from ledger.records.scopes import check_fresh, check_open, is_record_erased
from ledger.request import Request
from ledger.schema.record import (
    CATEGORY,
    RECORD,
    RECORD_VERSION,
    RecordAmend,
    RecordContent,
    RecordEntry,
    RecordPut,
    RecordRetract,
)

WRITER_KINDS: Final = ("clinician", "device", "service", "patient")
FIRST_VERSION: Final = 1


def put(request: Request, action: RecordPut) -> None:
    """Version 1. The id is never free again."""
    _check_writer(request)
    check_owner(request, owner_of(action.record), "record")
    key = RECORD.key(action.record)
    if request.state.read(key, RECORD) is not None:
        raise Rejected("record.exists", "record")
    request.state.write(key, RECORD, _version(request, FIRST_VERSION, _content(request, action)))


def amend(request: Request, action: RecordAmend) -> None:
    """The next version, by the author's organization, under the current epoch of its category
    key."""
    _check_writer(request)
    current = _current(request, action)
    content = _content(request, action)
    _succeed(request, action.record, current, content)


def retract(request: Request, action: RecordRetract) -> None:
    """The last version: entered in error."""
    _check_writer(request)
    _succeed(request, action.record, _current(request, action), None)


def _check_writer(request: Request) -> None:
    if request.principal.kind not in WRITER_KINDS:
        raise Rejected("record.not_writer", "record")


def _current(request: Request, action: RecordAmend | RecordRetract) -> RecordEntry:
    """The version before that of `action`. Checks the sender and the version number."""
    entry = request.state.read(RECORD.key(action.record), RECORD)
    if entry is None:
        raise Rejected("record.unknown", "record")
    if not _is_author(request, action.record, entry):
        raise Rejected("record.not_author", "record")
    _check_not_erased(request, action.record, entry)
    if entry.retracted:
        raise Rejected("record.retracted", "record")
    if action.version != entry.version + 1:
        raise Rejected("record.version_out_of_order", "version")
    return entry


def _is_author(request: Request, record: bytes, entry: RecordEntry) -> bool:
    """Self-reports belong to their patient, all other records to the author's organization."""
    if entry.organization is None:
        return request.sender == owner_of(record)
    return request.organization == entry.organization


def _check_not_erased(request: Request, record: bytes, entry: RecordEntry) -> None:
    if request.organization is not None and owner_of(record) == request.author:
        return  # An organization's own records: no patient asks to erase them.
    if is_record_erased(request.state, record):
        raise Rejected("scope.erased", "record")
    categories = () if entry.content is None else (entry.content.category,)
    check_open(request.state, owner_of(record), categories, "record")


def _content(request: Request, action: RecordPut | RecordAmend) -> RecordContent:
    """The content of the new version. Checks that it is sealed under a current epoch."""
    owner = owner_of(action.record)
    # A new version changes nothing that `_check_epoch` reads. So if the action right before this
    # one passed it for the same key, as in a bundle, this one passes too.
    if request.checked_epoch != (request.action_index - 1, owner, action.category, action.epoch):
        _check_epoch(request, owner, action)
    request.checked_epoch = (request.action_index, owner, action.category, action.epoch)
    return RecordContent(action.category, action.epoch, action.ciphertext, action.key_commitment)


def _check_epoch(request: Request, owner: bytes, action: RecordPut | RecordAmend) -> None:
    author = request.author
    category = CATEGORY.get(request.state, owner, action.category, author)
    if category is None:
        raise Rejected("category.not_open", "category")
    if category.epoch != action.epoch:
        raise Rejected("category.epoch_not_current", "epoch")
    now_ms = request.block.timestamp_ms
    check_fresh(request.state, owner, action.category, author, action.epoch, now_ms)


def _succeed(
    request: Request, record: bytes, current: RecordEntry, content: RecordContent | None
) -> None:
    """Moves `current` to the earlier versions and replaces it by the next one."""
    RECORD_VERSION.put(request.state, record, current.version, entry=current)
    request.state.write(RECORD.key(record), RECORD, _version(request, current.version + 1, content))


def _version(request: Request, version: int, content: RecordContent | None) -> RecordEntry:
    return RecordEntry(
        version,
        request.organization,
        request.sender,
        request.transaction_id,
        request.block.timestamp_ms,
        content,
    )
