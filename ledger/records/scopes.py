"""Tracks which epochs of a patient's category keys are current, and which data is erased.

Revoking a consent must retire the keys of all authors at once, with a bounded number of writes
(invariant 4 of docs/internals/ledger.md). It therefore writes a timestamp to one state entry for
the patient, and only keys created after that time may encrypt new records. The same entry marks
erased data: the erasure of a category covers the keys that existed at its approval, and all that
they encrypt.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.identity.links import counterparts, person_of
from ledger.identity.rekeying import rekeyings
from ledger.ids import are_built_in, organization_owner, owner_of
from ledger.notes import keep_note
from ledger.request import Request
from ledger.schema.care import ERASED_RECORD, TOMBSTONE, TombstoneEntry
from ledger.schema.fields import Categories
from ledger.schema.record import (
    EPOCH,
    RECORD,
    RECORD_VERSION,
    SCOPE,
    SCOPED_CATEGORIES_MAX,
    CategoryScope,
    EpochEntry,
    RecordEntry,
    ScopeEntry,
)
from ledger.state import EntryReader

_UNTOUCHED: Final = ScopeEntry(0, False, ())


def scope_of(state: EntryReader, patient: bytes) -> ScopeEntry:
    """Returns the entry that says when the patient's keys were retired and which data is erased."""
    return SCOPE.get(state, patient) or _UNTOUCHED


def category_scope(scope: ScopeEntry, category: bytes) -> CategoryScope:
    """Returns what the patient's entry `scope` says about `category` in particular."""
    listed = (known for known in scope.categories if known.category == category)
    return next(listed, None) or CategoryScope(category, 0, 0, 0)


def check_not_erased(state: EntryReader, patient: bytes, field: str) -> None:
    """Raises `Rejected` if all data under the id `patient` is erased. Use it for an action that
    adds to or protects the data of that one id."""
    if scope_of(state, patient).erased:
        raise Rejected("scope.erased", field)


def is_closed(state: EntryReader, patient: bytes) -> bool:
    """Returns True if `patient` and every id that its decisions can reach are erased. Until then, a
    card keeps its authority over the rest (ADR 0071)."""
    return _first_unerased(state, patient) is None


def check_open(state: EntryReader, patient: bytes, field: str) -> None:
    """Raises `Rejected` if the id `patient` is closed. Use it for an action that crosses a join."""
    if is_closed(state, patient):
        raise Rejected("scope.erased", field)


def keep_note_with_rest(request: Request, patient: bytes, note: bytes | None) -> None:
    """Like `keep_note`, for an action that crosses a join. If `patient` is erased already, the note
    is also indexed under an id that is not, so that an erasure can still find it."""
    keep_note(request, patient, note)
    remaining = _first_unerased(request.state, patient)
    if remaining is not None and remaining != patient:
        keep_note(request, remaining, note)


def _first_unerased(state: EntryReader, patient: bytes) -> bytes | None:
    if not scope_of(state, patient).erased:  # This spares most actions the lookup of links.
        return patient
    covered = person_of(state, patient).covered(patient)
    return next((linked for linked in covered if not scope_of(state, linked).erased), None)


def is_key_erased(
    state: EntryReader, owner: bytes, category: bytes, author: bytes, epoch: int
) -> bool:
    """Returns True if an approved erasure of its category or owner covers this category key."""
    scope = scope_of(state, owner)
    erased_ms = category_scope(scope, category).erased_ms
    if scope.erased or not erased_ms:
        return scope.erased
    opened = EPOCH.get(state, owner, category, author, epoch)
    return opened is None or opened.opened_ms <= erased_ms


def is_record_erased(state: EntryReader, record: bytes, version: RecordEntry | None = None) -> bool:
    """Returns True if `record` was moved, or an approved erasure of the record, its category or its
    owner covers it. An earlier `version` may also be erased alone, with its former category."""
    scope = scope_of(state, owner_of(record))
    if scope.erased or ERASED_RECORD.get(state, record) is not None:
        return True
    if not scope.categories:
        return False
    latest = RECORD.get(state, record)
    if latest is not None and latest.retracted:
        latest = RECORD_VERSION.get(state, record, latest.version - 1)
    return any(
        has_erased_key(state, owner_of(record), stored) for stored in (latest, version) if stored
    )


def has_erased_key(state: EntryReader, owner: bytes, version: RecordEntry) -> bool:
    """Returns True if the key that encrypts this `version` of a record of `owner` is erased."""
    # The version's time does not tell, because a resealed version is older than its key.
    if (content := version.content) is None:
        return False
    author = owner if version.organization is None else organization_owner(version.organization)
    return is_key_erased(state, owner, content.category, author, content.epoch)


def set_tombstone(request: Request, erased: bytes, entry: TombstoneEntry) -> None:
    """Marks the attachment with the hash `erased` as erased, by storing the tombstone `entry`."""
    request.state.write_rare(TOMBSTONE.prefix, TOMBSTONE.key(erased), TOMBSTONE, entry)


def check_fresh(
    state: EntryReader, owner: bytes, category: bytes, author: bytes, epoch: int, at_ms: int
) -> None:
    """Rejects a write if its owner is erased, or if its key was retired by block time `at_ms` by a
    revocation, an erasure, or a change of an encryption key or of the author's custodians."""
    fresh_after_ms = rekeyings(state).fresh_after_ms(author, at_ms)
    scope = state.read(SCOPE.key(owner), SCOPE)
    if scope is not None:
        if scope.erased:
            raise Rejected("scope.erased", "category")
        fresh_after_ms = max(fresh_after_ms, revoked_ms(scope, category))
    if fresh_after_ms == 0:
        return
    opened = EPOCH.get(state, owner, category, author, epoch)
    if (0 if opened is None else opened.opened_ms) <= fresh_after_ms:
        raise Rejected("category.epoch_not_current", "epoch")


def revoked_ms(scope: ScopeEntry, category: bytes) -> int:
    """Returns the block time at which the keys of `category` were last retired according to the
    patient's entry `scope`, or 0 if never."""
    own = category_scope(scope, category)
    return max(scope.fresh_after_ms, own.fresh_after_ms, own.erased_ms)


def note_opening(request: Request, owner: bytes, category: bytes, seals: bytes) -> None:
    """Records when a new category's first key was created. A revocation retires all older keys, so
    a key without a creation time would count as retired. `seals` is the hash of the attachment with
    the sealed key. Does nothing if there was no revocation or key change."""
    if SCOPE.get(request.state, owner) is None and not rekeyings(request.state).members:
        return
    entry = EpochEntry(request.block.timestamp_ms, seals, request.sender)
    EPOCH.put(request.state, owner, category, request.author, 0, entry=entry)


def end_epochs(request: Request, patient: bytes, categories: Categories) -> None:
    """Forces new keys for future records in `categories` (all, if it is empty), under every id that
    a decision of `patient` can reach."""
    for covered_id in person_of(request.state, patient).covered(patient):
        is_exact = covered_id == patient or are_built_in(categories, patient)
        end_epochs_of_id(
            request,
            covered_id,
            counterparts(request.state, categories, patient, covered_id) if is_exact else (),
        )


def end_epochs_of_id(request: Request, patient: bytes, categories: Categories) -> None:
    """Forces new keys for future records in `categories` (all, if it is empty) under one id."""
    now_ms = request.block.timestamp_ms
    scope = scope_of(request.state, patient)
    if not categories:
        changed = ScopeEntry(now_ms, scope.erased, _only_erased(scope))
    else:
        ended = [
            replace(category_scope(scope, category), fresh_after_ms=now_ms)
            for category in categories
        ]
        changed = _with(scope, ended)
        if len(changed.categories) > SCOPED_CATEGORIES_MAX:
            # Too many to list individually. Ending all of the patient's epochs is always safe.
            changed = ScopeEntry(now_ms, scope.erased, _only_erased(scope))
    SCOPE.put(request.state, patient, entry=changed)


def close(request: Request, patient: bytes, category: bytes | None, *, erased: bool) -> None:
    """Marks what `category` has now as erased, and retires its keys. If `category` is None, marks
    all of the patient's data, which also blocks writes. If `erased` is false, removes the mark of
    an unfinished erasure."""
    scope, now_ms = scope_of(request.state, patient), request.block.timestamp_ms
    if category is None:
        SCOPE.put(request.state, patient, entry=replace(scope, erased=erased))
        return
    own = category_scope(scope, category)
    if erased and own.erased_ms != own.finished_ms:
        raise Rejected("erasure.in_progress", "erasure")
    erased_ms = now_ms if erased else own.finished_ms
    changed = _with(scope, [replace(own, erased_ms=erased_ms)])
    if len(changed.categories) > SCOPED_CATEGORIES_MAX:
        raise Rejected("erasure.too_many_categories", "erasure")
    SCOPE.put(request.state, patient, entry=changed)


def finish_erasure(request: Request, patient: bytes, category: bytes) -> None:
    """Makes the running erasure of `category` permanent, so that another one can begin."""
    scope = scope_of(request.state, patient)
    own = category_scope(scope, category)
    SCOPE.put(request.state, patient, entry=_with(scope, [replace(own, finished_ms=own.erased_ms)]))


def _only_erased(scope: ScopeEntry) -> tuple[CategoryScope, ...]:
    return tuple(category for category in scope.categories if category.erased_ms)


def _with(scope: ScopeEntry, changed: Sequence[CategoryScope]) -> ScopeEntry:
    known = {category.category: category for category in (*scope.categories, *changed)}
    ordered = tuple(known[category] for category in sorted(known))
    return ScopeEntry(scope.fresh_after_ms, scope.erased, ordered)
