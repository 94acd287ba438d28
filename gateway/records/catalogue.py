"""The catalogue: an index of the records that this organisation may search.

Contains the current versions of what the organisation wrote, of organisations' own records, and of
what it has opened of others. Being in the index gives no right: every search checks the permissions
of its caller again. The index is in memory, its entries are encrypted in the vault, are never
replicated, and can be rebuilt from the chain. Must not know HTTP.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from itertools import islice
from threading import Lock
from typing import Final

from chain.errors import InvalidMessage
from client.category import CategoryKey, CategoryName
from client.errors import Tampered
from client.fhir_json import Value, parse
from gateway.fhir.demographics import demographics_of
from gateway.fhir.ownership import SHAREABLE_TYPES
from gateway.fhir.search.documents import Listing
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.evaluation import Visible
from gateway.fhir.search.extract import extract_bytes
from gateway.fhir.search.index import Found, Index, Position
from gateway.fhir.search.query import Query
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.keys.vault_entries import IndexEntry
from gateway.records.contents import Contents, Sealed, name_of
from gateway.records.permissions import Group, Permissions, Requester
from gateway.refusals import ReadRefused, Unavailable, Unknown
from gateway.submitter import Submitter
from ledger import queries
from ledger.decision import author_of
from ledger.ids import owner_of
from ledger.persons import same_person
from ledger.schema.record import RECORD, RECORD_PREFIX, RecordEntry, record_key
from ledger.scopes import is_erased, is_record_erased, scope_of
from ledger.state import DecodedState, decoded
from node.backend import Busy
from node.containment import failing, in_short

BATCH_RECORDS_MAX: Final = 128
"""Records that are opened and indexed at once."""
SKIPPED_MAX: Final = 262_144
"""Records that are remembered as not being FHIR resources."""
_LOG: Final = logging.getLogger("medlock.gateway")


@dataclass(frozen=True, slots=True, repr=False)
class CatalogueItem:
    """A version of a record in plaintext, with its category and author."""

    record: bytes
    version: int
    category: bytes
    author: bytes
    updated_ms: int
    resource: dict[str, Value]


def catalogue_item(record: bytes, entry: RecordEntry, content: bytes) -> CatalogueItem | None:
    """The item for the opened `content`; None if it is not a FHIR resource."""
    assert entry.content is not None, "what was opened has a content"
    try:
        resource = parse(content)
    except InvalidMessage:
        return None
    if not isinstance(resource, dict) or not isinstance(resource.get("resourceType"), str):
        return None
    return CatalogueItem(
        record,
        entry.version,
        entry.content.category,
        author_of(record, entry),
        entry.timestamp_ms,
        resource,
    )


class View:
    """What one requester may see of the catalogue in one state; for one request, in one thread."""

    def __init__(
        self,
        index: Index,
        skipped: Mapping[bytes, int],
        state: DecodedState,
        permissions: Permissions,
    ) -> None:
        self.permissions = permissions
        self.state = state
        self._index = index
        self._skipped = skipped
        self._groups: dict[bytes, dict[tuple[bytes, bytes], Group]] = {}

    def find(
        self, query: Query, position: Position | None = None, *, patients: bool = True
    ) -> Found:
        """The page of `query` at `position`, among what the requester may see; without `patients`
        only among what belongs to organisations."""
        visible = self.visible
        if not patients:
            visible = replace(visible, group=self._sees_organizations_group)
        return self._index.find(query, visible, position)

    def is_organizations(self, owner: bytes) -> bool:
        """True if `owner` is an organisation, and so what it owns is about no patient."""
        return queries.organization_of_owner(self.state, owner) is not None

    def everything(
        self, owner: bytes, since_ms: int | None, types: Sequence[str]
    ) -> tuple[bytes, ...]:
        """See `Index.compartment`."""
        return self._index.compartment(owner, self.visible, since_ms, types)

    def referenced(self, records: Iterable[bytes]) -> tuple[bytes, ...]:
        """See `Index.referenced`."""
        return self._index.referenced(records, self.visible)

    def missing(self, owner: bytes) -> tuple[bytes, ...]:
        """Records of `owner` that the requester may see and whose current version is not in the
        catalogue.

        Raises `Denied` if there are records and the requester may see none of them; `Unknown`.
        """
        return tuple(
            plan.record
            for plan in self.permissions.plans_of(owner)
            if self._index.version(plan.record) != plan.entry.version
            and self._skipped.get(plan.record) != plan.entry.version
        )

    def type_seen(self, record: bytes) -> str | None:
        """The type of a record; None if it is not in the catalogue or the requester may not see
        it."""
        entry = self.state.read(record_key(record), RECORD)
        if entry is None or entry.content is None:
            return None
        author = author_of(record, entry)
        seen = self._sees_group(owner_of(record), entry.content.category, author)
        return self._index.type_of(record) if seen and self._sees_record(record) else None

    @property
    def visible(self) -> Visible:
        """What a search takes into account."""
        return Visible(
            self._sees_group, self._sees_record, lambda owner: same_person(self.state, owner)
        )

    def _sees_group(self, owner: bytes, category: bytes, author: bytes) -> bool:
        if owner not in self._groups:
            try:
                groups = self.permissions.groups(owner)
            except Unknown:
                groups = ()
            self._groups[owner] = {(each.category, each.author): each for each in groups}
        group = self._groups[owner].get((category, author))
        return group is not None and (group.permit or group.singly)

    def _sees_organizations_group(self, owner: bytes, category: bytes, author: bytes) -> bool:
        return self.is_organizations(owner) and self._sees_group(owner, category, author)

    def _sees_record(self, record: bytes) -> bool:
        """False also if the index has another version than the state."""
        entry = self.state.read(record_key(record), RECORD)
        if entry is None or entry.content is None:
            return False
        if entry.version != self._index.version(record):
            return False
        owner, author = owner_of(record), author_of(record, entry)
        return self.permissions.sees(owner, entry.content.category, author, record)


class Catalogue:
    """One per gateway. Methods that are not coroutines block: call them in a thread."""

    def __init__(
        self, submitter: Submitter, vault: Vault, keyring: Keyring, time_zone: tzinfo = UTC
    ) -> None:
        self._time_zone = time_zone
        self._submitter = submitter
        self._backend = submitter.backend
        self._vault = vault
        self._keyring = keyring
        self._contents = Contents(submitter.backend.attachments, submitter.network.chain_id)
        self._index = Index()
        self._skipped: dict[bytes, int] = {}
        self._lock = Lock()
        """Protects the index; held for the duration of a search at most."""
        self._changing = Lock()
        """Held while index and vault change together."""
        self._being_written: set[bytes] = set()
        self._written = asyncio.Condition()
        self.conditional = asyncio.Lock()
        """Held by a conditional create from its search until the new resource can be found."""

    def load(self) -> int:
        """The index is in memory only, so it has to be built again."""
        return 1

    def __len__(self) -> int:
        return len(self._index)

    # Requests.

    @contextmanager
    def view(self, requester: Requester) -> Iterator[View]:
        """What `requester` may see, decided on one state and for one time."""
        at_ms = self._submitter.next_block_ms()
        with self._backend.store.snapshot() as snapshot, self._lock:
            state = DecodedState(snapshot)
            permissions = Permissions(state, requester, self._submitter.member, at_ms)
            yield View(self._index, self._skipped, state, permissions)

    def type_of(self, record: bytes) -> str | None:
        """The type of an indexed record, without a check of permissions."""
        with self._lock:
            return self._index.type_of(record)

    def version_of(self, record: bytes) -> int | None:
        """The version of an indexed record, without a check of permissions."""
        with self._lock:
            return self._index.version(record)

    def own_entries(self, patients: Iterable[bytes], resource_type: str) -> list[Entry]:
        """What is indexed of the resources of one type that our organisation wrote about
        `patients`, without a check of permissions."""
        own = self._submitter.owner
        with self._lock:
            return [
                entry
                for each in patients
                for entry in self._index.entries(each, resource_type, own)
            ]

    # Updates.

    def skip(self, record: bytes, version: int) -> None:
        """Remembers that this version is not a FHIR resource, so that it is not opened again."""
        with self._lock:
            if len(self._skipped) >= SKIPPED_MAX:
                self._skipped.clear()
            self._skipped[record] = version

    def add(self, items: Sequence[CatalogueItem]) -> None:
        """Adds current versions, durable at return. Raises `Busy` if the vault is full and
        `OSError` if the disk is; the items are still found until the process ends."""
        entries = [(_entry(each, self._time_zone), each.updated_ms) for each in items]
        with self._changing:
            entries = self._unerased(entries)
            with self._lock:
                for entry, updated_ms in entries:
                    self._add_entry(entry, updated_ms)
            with self._vault.database.writing():
                for each, _ in entries:
                    self._vault.keep_person(
                        each.record, each.version, each.category, each.author, each.person
                    )

    def _unerased(self, entries: list[tuple[IndexEntry, int]]) -> list[tuple[IndexEntry, int]]:
        """Leaves out what was erased after it was opened: no later erasure would remove it."""
        with self._backend.store.snapshot() as snapshot:
            state = DecodedState(snapshot)
            return [
                each
                for each in entries
                if not is_erased(scope_of(state, owner_of(each[0].record)), each[0].category)
                and not is_record_erased(state, each[0].record)
            ]

    def _add_entry(self, entry: IndexEntry, updated_ms: int) -> None:
        known = self._index.version(entry.record)
        if known is None or known < entry.version:
            self._index.add(_listing(entry, updated_ms))

    def forget(
        self, owner: bytes, category: bytes | None = None, record: bytes | None = None
    ) -> None:
        """Erases what is known of a record, of a category, or of `owner` as a whole. The old bytes
        in the vault are overwritten at return."""
        with self._changing:
            with self._lock:
                if record is not None:
                    self._index.remove(record)
                else:
                    self._index.remove_owner(owner, category)
            self._vault.forget(owner, category, record)

    @asynccontextmanager
    async def being_written(self, records: Collection[bytes]) -> AsyncIterator[None]:
        """While `records` are being written through this gateway, `index` waits: the writer adds
        them itself, without opening them."""
        fresh = set(records) - self._being_written
        self._being_written |= fresh
        try:
            yield
        finally:
            self._being_written -= fresh
            async with self._written:
                self._written.notify_all()

    async def index(self, records: Sequence[bytes]) -> None:
        """Opens and indexes those of `records` that the organisation may index and that are not in
        the catalogue yet; removes those that were retracted.

        Raises `Busy` if a content is not on this node yet.
        """
        async with self._written:
            await self._written.wait_for(lambda: self._being_written.isdisjoint(records))
        await self._index_records(records)

    async def rebuild(self) -> int:
        """Rebuilds the index from the chain; returns the number of its records. What other
        organisations wrote is opened again when it is requested. A record on which this fails is
        logged and left out."""
        await self._backend.in_thread(self._empty)
        after = b""
        while page := await self._page(after):
            after = page[-1]
            for _, error in await failing(self.index, page, passing=(Busy,)):
                _LOG.error("a record is not indexed: %s", in_short(error))
        return len(self)

    async def _page(self, after: bytes) -> list[bytes]:
        return await self._backend.in_thread(lambda: self._records(after))

    def _empty(self) -> None:
        with self._lock:
            self._index = Index()

    def _records(self, after: bytes) -> list[bytes]:
        start = record_key(after) if after else b""
        with self._backend.store.snapshot() as state:
            found = islice(state.scan(RECORD_PREFIX, start), BATCH_RECORDS_MAX)
            return [key.removeprefix(RECORD_PREFIX) for key, _ in found]

    async def _index_records(self, records: Sequence[bytes]) -> None:
        wanted, retracted = await self._backend.in_thread(lambda: self._wanted(records))
        for record in retracted:
            await self._backend.in_thread(
                lambda record=record: self.forget(owner_of(record), record=record)  # type: ignore[misc]
            )
        for start in range(0, len(wanted), BATCH_RECORDS_MAX):
            part = wanted[start : start + BATCH_RECORDS_MAX]
            names = dict.fromkeys(name_of(record, entry) for record, entry in part)
            keys = {name: await self._find(name) for name in names}
            await self._backend.in_thread(lambda part=part, keys=keys: self._open(part, keys))  # type: ignore[misc]

    async def _find(self, name: CategoryName) -> CategoryKey | None:
        try:
            return await self._keyring.find(name)
        except Tampered as refusal:
            _LOG.warning("records cannot be indexed: %s", refusal.code)
            return None

    def _open(
        self,
        records: Sequence[tuple[bytes, RecordEntry]],
        keys: Mapping[CategoryName, CategoryKey | None],
    ) -> None:
        items: list[CatalogueItem] = []
        for record, entry in records:
            key = keys[name_of(record, entry)]
            if key is None:
                continue
            try:
                content = self._contents.open(Sealed(record, entry, key))
            except Unavailable as later:
                raise Busy(later.code, later.cause) from None
            except ReadRefused as refusal:
                _LOG.info("a record is not indexed: %s", refusal.code)
                continue
            found = catalogue_item(record, entry, content)
            if found is None or not self._belongs(record, found):
                self.skip(record, entry.version)
            else:
                items.append(found)
        try:
            self.add(items)
        except Busy as full:
            _LOG.warning("records are not kept in the index: %s", full.cause)

    def _belongs(self, record: bytes, item: CatalogueItem) -> bool:
        """False for a resource about a patient among organisations' own records, which are never
        about patients."""
        personal = owner_of(record) != item.author
        return personal or item.resource["resourceType"] in SHAREABLE_TYPES

    def _wanted(
        self, records: Sequence[bytes]
    ) -> tuple[list[tuple[bytes, RecordEntry]], list[bytes]]:
        wanted, retracted = [], []
        with self._backend.store.snapshot() as state:
            view = decoded(state)
            for record in dict.fromkeys(records):
                entry = view.read(record_key(record), RECORD)
                if entry is None:
                    continue
                with self._lock:
                    known = self._index.version(record)
                if entry.content is None:
                    retracted.append(record)
                elif entry.version in {known, self._skipped.get(record)}:
                    continue
                elif self._is_ours(view, record, entry):
                    wanted.append((record, entry))
        return wanted, retracted

    def _is_ours(self, state: DecodedState, record: bytes, entry: RecordEntry) -> bool:
        """True for what our organisation wrote, and for organisations' own records, which every
        member may open without a log entry."""
        if entry.organization == self._submitter.member:
            return True
        return queries.organization_of_owner(state, owner_of(record)) is not None


def _entry(item: CatalogueItem, zone: tzinfo) -> IndexEntry:
    return IndexEntry(
        item.record,
        item.version,
        item.category,
        item.author,
        extract_bytes(item.resource, zone),
        demographics_of(item.resource, item.updated_ms),
    )


def _listing(entry: IndexEntry, updated_ms: int) -> Listing:
    return Listing(
        entry.record, entry.version, entry.category, entry.author, updated_ms, entry.content
    )
