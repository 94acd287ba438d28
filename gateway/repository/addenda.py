"""Finds the addenda and replacements that HL7 v2 messages have filed for a note.

They can quote the note, so they become restricted with it. The functions are blocking.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from client.bundle import objects_at
from gateway.fhir.bundles import Entry as BundleEntry
from gateway.fhir.identity import to_owner
from gateway.fhir.names import KEY_SYSTEM, PARENT, Resource
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.extract import extract
from gateway.index.outside_names import Identifier
from gateway.repository.store import ResourceStore
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.state import DecodedState

NOTE: Final = "DocumentReference"


def patients_to_lock(entries: Iterable[BundleEntry]) -> Iterator[bytes]:
    """Yields the patients whose notes `entries` update or append to. Such writes take turns, or an
    addendum that arrives while its note is being restricted would stay readable."""
    for entry in entries:
        request, note = entry.request, entry.resource or {}
        if request is None or request.type != NOTE:
            continue
        systems = (str(number.get("system")) for _, number in objects_at(note, ("identifier",)))
        is_update = request.method == "PUT" and request.new_client_id is None
        if is_update or any(system.endswith(PARENT) for system in systems):
            subject = next((subject for _, subject in objects_at(note, ("subject",))), {})
            name = request.id or str(subject.get("reference")).removeprefix("Patient/")
            if patient := to_owner(name):
                yield patient


def descendants(
    store: ResourceStore, state: DecodedState, notes: Mapping[bytes, Resource]
) -> set[bytes]:
    """Returns this organization's records that append to or replace one of the `notes` that are
    about to be written, directly or not."""
    index, found = store.record_index, set[bytes]()
    pending = [(record, extract(note)) for record, note in notes.items()]
    pending += index.entries(list(notes), NOTE).items()  # The write may remove an identifier.
    while pending:
        record, note = pending.pop()
        owners = person_of(state, owner_of(record)).merged(owner_of(record))
        new = set(_children(store, owners, note)) - found
        found |= new
        pending += index.entries(sorted(new), NOTE).items()
    return found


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
