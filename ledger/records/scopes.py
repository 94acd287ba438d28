"""Tracks which epochs of a patient's category keys are current, and which categories are erased.

Revoking a consent must retire the keys of all authors at once, with a bounded number of writes
(invariant 4 of docs/ledger.md). It therefore writes a timestamp to one state entry for the patient,
and only keys created after that time may encrypt new records. The same entry marks erased data.
"""

from collections.abc import Sequence
from typing import Final

from chain.errors import Rejected
from ledger.identity.links import person_of
from ledger.identity.rekeying import rekeyings
from ledger.ids import are_built_in, counterparts
from ledger.request import Request
from ledger.schema.care import ERASED_RECORD, TOMBSTONE, TombstoneEntry
from ledger.schema.fields import Categories
from ledger.schema.record import (
    EPOCH,
    SCOPE,
    SCOPED_CATEGORIES_MAX,
    CategoryScope,
    EpochEntry,
    ScopeEntry,
)
from ledger.state import EntryReader

_UNTOUCHED: Final = ScopeEntry(0, False, ())


def scope_of(state: EntryReader, patient: bytes) -> ScopeEntry:
    """Returns the entry that says when the patient's keys were retired and which data is erased."""
    return SCOPE.get(state, patient) or _UNTOUCHED


def is_erased(scope: ScopeEntry, category: bytes | None) -> bool:
    """Returns True if the category, or all of the patient's data, is erased."""
    if scope.erased:
        return True
    return category is not None and any(
        each.erased for each in scope.categories if each.category == category
    )


def check_open(state: EntryReader, patient: bytes, categories: Categories, field: str) -> None:
    """Raises `Rejected` if all of the patient's data, or any of `categories`, is erased."""
    scope = SCOPE.get(state, patient)
    if scope is None:
        return
    if scope.erased or any(is_erased(scope, category) for category in categories):
        raise Rejected("scope.erased", field)


def is_record_erased(state: EntryReader, record: bytes) -> bool:
    """Returns True if this record was erased individually."""
    return ERASED_RECORD.get(state, record) is not None


def set_tombstone(request: Request, erased: bytes, entry: TombstoneEntry) -> None:
    """Marks the attachment with the hash `erased` as erased, by storing the tombstone `entry`."""
    request.state.write_rare(TOMBSTONE.prefix, TOMBSTONE.key(erased), TOMBSTONE, entry)


def check_fresh(
    state: EntryReader, owner: bytes, category: bytes, author: bytes, epoch: int, at_ms: int
) -> None:
    """Rejects a write if its category is erased, or if its key was retired by block time `at_ms`
    because a consent was revoked, or an encryption key or the author's custodians changed."""
    fresh_after_ms = rekeyings(state).fresh_after_ms(author, at_ms)
    scope = state.read(SCOPE.key(owner), SCOPE)
    if scope is not None:
        if is_erased(scope, category):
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
    own = [each.fresh_after_ms for each in scope.categories if each.category == category]
    return max([scope.fresh_after_ms, *own])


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
    for each in person_of(request.state, patient).covered(patient):
        is_exact = each == patient or are_built_in(categories, patient)
        end_epochs_of_id(request, each, counterparts(categories, patient, each) if is_exact else ())


def end_epochs_of_id(request: Request, patient: bytes, categories: Categories) -> None:
    """Forces new keys for future records in `categories` (all, if it is empty) under one id."""
    now_ms = request.block.timestamp_ms
    scope = scope_of(request.state, patient)
    if not categories:
        changed = ScopeEntry(now_ms, scope.erased, _only_erased(scope))
    else:
        ended = [CategoryScope(each, now_ms, is_erased(scope, each)) for each in categories]
        changed = _with(scope, ended)
        if len(changed.categories) > SCOPED_CATEGORIES_MAX:
            # Too many to list individually. Ending all of the patient's epochs is always safe.
            changed = ScopeEntry(now_ms, scope.erased, _only_erased(scope))
    SCOPE.put(request.state, patient, entry=changed)


def close(request: Request, patient: bytes, category: bytes | None, *, erased: bool) -> None:
    """Marks `category` (None: all of the patient's data) as erased, which blocks reads and writes.
    If `erased` is false, removes that mark."""
    scope = scope_of(request.state, patient)
    if category is None:
        changed = ScopeEntry(scope.fresh_after_ms, erased, scope.categories)
    else:
        before = [each for each in scope.categories if each.category == category]
        fresh_after_ms = before[0].fresh_after_ms if before else 0
        changed = _with(scope, [CategoryScope(category, fresh_after_ms, erased)])
        if len(changed.categories) > SCOPED_CATEGORIES_MAX:
            raise Rejected("erasure.too_many_categories", "erasure")
    SCOPE.put(request.state, patient, entry=changed)


def _only_erased(scope: ScopeEntry) -> tuple[CategoryScope, ...]:
    return tuple(each for each in scope.categories if each.erased)


def _with(scope: ScopeEntry, changed: Sequence[CategoryScope]) -> ScopeEntry:
    known = {each.category: each for each in (*scope.categories, *changed)}
    ordered = tuple(known[category] for category in sorted(known))
    return ScopeEntry(scope.fresh_after_ms, scope.erased, ordered)
