"""Finds the addenda and replacements that HL7 v2 messages have filed for a note.

They can quote the note, so they become restricted with it. The functions are blocking.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from gateway.fhir.names import KEY_SYSTEM, PARENT
from gateway.fhir.search.entry import Entry
from gateway.index.outside_names import Identifier
from gateway.repository.store import ResourceStore
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.state import DecodedState

NOTE: Final = "DocumentReference"


def addenda_of(
    store: ResourceStore, state: DecodedState, notes: Iterable[tuple[bytes, Entry]]
) -> Iterator[bytes]:
    """Yields this organization's records that append to or replace one of `notes`."""
    for record, note in notes:
        owners = person_of(state, owner_of(record)).merged(owner_of(record))
        yield from _children(store, owners, note)


def _children(store: ResourceStore, owners: Sequence[bytes], note: Entry) -> Iterator[bytes]:
    index = store.record_index
    for system, value in note.tokens.get("identifier", ()):
        if system.startswith(KEY_SYSTEM):
            yield from store.names.with_identifier(Identifier(NOTE, system + PARENT, value), owners)
            continue
        # The number counts only if the addendum's sender has not filed the original itself.
        related = index.own_with_token(NOTE, "relatesto", value, owners)
        for record, addendum in index.entries(sorted(related), NOTE).items():
            parent = _parent_key(addendum)
            if parent is not None and not store.names.with_identifier(parent, owners):
                yield record


def _parent_key(addendum: Entry) -> Identifier | None:
    for system, value in addendum.tokens.get("identifier", ()):
        if system.startswith(KEY_SYSTEM) and system.endswith(PARENT):
            return Identifier(NOTE, system.removesuffix(PARENT), value)
    return None
