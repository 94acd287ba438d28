"""The record index, which makes the records that this organization can decrypt searchable.

It contains the current versions of the organization's own writes, of organizations' shared records,
and of other records that it has read. Being indexed grants no access: every search checks the
caller's permissions. The index is local to the gateway and can be rebuilt from the chain.
"""

import asyncio
import logging
import re
import sys
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from datetime import UTC, tzinfo
from functools import cache, partial
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.exact_json import Value, parse
from client.crypto.category import CategoryKey, CategoryName
from client.errors import Tampered
from client.inbox_flags import is_inbox_flag
from gateway.core.chain import Chain
from gateway.core.contents import WHOLE_BYTES_MAX, Contents, Sealed, ciphertexts, name_of
from gateway.core.errors import ReadError, Unavailable
from gateway.database import Rows, cursors
from gateway.fhir.demographics import Demographics, demographics_of
from gateway.fhir.grades import Described
from gateway.fhir.identity import to_pseudonym, to_record
from gateway.fhir.meta import is_ledgers, with_meta, with_origin
from gateway.fhir.names import source_of
from gateway.fhir.ownership import SHAREABLE_TYPES
from gateway.fhir.r4 import TEXT
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.extract import Extractor, extract, identifier_token
from gateway.fhir.search.index import SearchItem
from gateway.fhir.search.parameters import HAS_GOODS, USED_IDENTIFIER, parameters_of
from gateway.fhir.search.ranges import zone_fingerprint
from gateway.fhir.supported import USED_TYPES
from gateway.index import visibility
from gateway.index.coverage import Coverage
from gateway.index.former_goods import NO_GOODS, Former, FormerGoods, only_goods
from gateway.index.inventory import Inventory
from gateway.index.permitters import Permitters
from gateway.index.record_index_view import DETAILS_COPY, View
from gateway.index.replacements import Replacements
from gateway.index.search.index import Index, IndexedRecord, PastVersion
from gateway.index.search.search import SEARCH_S_MAX
from gateway.index.search.tables import CURSOR
from gateway.index.visibility import Visibility
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.patients.persons import Persons
from gateway.records.emergency_details import original_of
from gateway.records.permissions import Permissions, Requester
from gateway.records.permitted_periods import GroupKey
from ledger import queries
from ledger.access.decision import author_of, first_written_ms
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES, owner_of
from ledger.records.moves import is_unfinished_copy
from ledger.records.scopes import category_scope, is_record_erased, scope_of
from ledger.schema.person import MOVED
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import DecodedState, decoded
from node.backend import Busy

BATCH_RECORDS_MAX: Final = 128
"""Maximum number of records decrypted and indexed per batch."""
BATCH_BYTES: Final = 1 << 20
"""The maximum number of bytes of record content that are indexed at once. Parsed JSON can take 50
times as much memory."""
PAST_VERSIONS_MAX: Final = 100
"""Maximum number of earlier versions per record that FHIR `[type]/_history` can return."""
_TYPE: Final = re.compile(r"[A-Za-z]{1,64}")
_LOG: Final = logging.getLogger("medlock.gateway")


@dataclass(frozen=True, slots=True, repr=False)
class IndexItem:
    """A decrypted record version to index. `resource` is None if the content is not FHIR, which the
    index remembers to avoid decrypting it again. `size` is the content's length in bytes."""

    record: bytes
    version: int
    category: bytes
    author: bytes
    updated_ms: int
    resource: dict[str, Value] | None
    size: int | None = None


def index_item(record: bytes, entry: RecordEntry, content: bytes) -> IndexItem:
    """Returns the `IndexItem` for a record version, given its decrypted `content`."""
    assert entry.content is not None, "a decrypted record version must have content"
    return IndexItem(
        record,
        entry.version,
        entry.content.category,
        author_of(record, entry),
        entry.timestamp_ms,
        _resource(content),
        len(content),
    )


def _resource(content: bytes) -> dict[str, Value] | None:
    try:
        resource = parse(content, bytes_max=WHOLE_BYTES_MAX)
    except InvalidMessage:
        return None
    if not isinstance(resource, dict):
        return None
    name = resource.get("resourceType")
    # Another member's software may have sealed a record that poses as one of the ledger's.
    is_record = isinstance(name, str) and _TYPE.fullmatch(name) and not is_ledgers(resource)
    return with_origin(resource) if is_record else None


class RecordIndex:
    """The gateway's searchable index of records. Its synchronous methods are blocking, and can
    raise `DatabaseProblem`. During a rebuild, views and lookups by owner or record raise
    `NotIndexed` if they could miss something. Before any other lookup, wait for the whole index."""

    def __init__(
        self, chain: Chain, vault: Vault, keyring: Keyring, time_zone: tzinfo = UTC
    ) -> None:
        self._time_zone = time_zone
        self._chain = chain
        self._vault = vault
        self._keyring = keyring
        self._database = vault.database
        self.persons = Persons(self._database, chain.owner)
        # Rows depend on HL7's search parameters, and have local dates and permission groups.
        inputs = crc32(TEXT), zone_fingerprint(time_zone), visibility.SCHEMA.fingerprint
        self._index = Index(self._database, chain.owner, inputs=inputs)
        self.coverage = Coverage(self._database, chain)
        self._former = FormerGoods(self._index, chain.member)
        self.visibility = Visibility(
            self._database,
            chain,
            self._index.regroup,
            self._withdraw_replaced,
            self._index.relink,
        )
        self.inventory = Inventory(self._chain, self.known)
        self.permitters = Permitters(chain)
        self.replacements = Replacements()
        self.on_own_hidden: Callable[[], None] = lambda: None
        """Called in any thread when a current record of this organization leaves the index."""
        self._being_written: set[bytes] = set()
        self._written = asyncio.Condition()

    def __len__(self) -> int:
        with self._database.reading() as rows:
            return self._index.count(rows)

    # Queries.

    @contextmanager
    def view(
        self, requester: Requester, only: Collection[GroupKey] | None = None
    ) -> Iterator[View]:
        """Yields the view of the index that `requester` has at the current tip. `only` limits
        patients' records to those (owner, category, author) groups. Raises `Busy` if the gateway is
        still applying earlier consent changes."""
        tip_ms = self._chain.tip().timestamp_ms
        with (
            self.visibility.reading(requester, SEARCH_S_MAX) as (rows, row_filter),
            self._chain.snapshot() as state,
        ):
            at_ms = self._chain.next_block_ms()
            permissions = Permissions(state, requester, self._chain.member, at_ms)
            yield View(self._index, rows, row_filter, permissions, self.coverage, tip_ms, only)

    def known(self, records: Sequence[bytes]) -> dict[bytes, IndexedRecord]:
        """Maps each of `records` that is indexed to its type and version. Checks no permissions."""
        with self._database.reading() as rows:
            return self._index.known(rows, records)

    def type_of(self, record: bytes) -> str | None:
        """Returns the resource type of an indexed record, without checking permissions."""
        self.coverage.require([owner_of(record)])
        known = self.known([record]).get(record)
        return known.type if known is not None and known.type else None

    def has_other_size(self, record: bytes, version: int, size: int) -> bool:
        """Returns whether this version of `record` is known not to be `size` bytes long without its
        padding. Does not check permissions."""
        with self._database.reading() as rows:
            return self._index.has_other_size(rows, record, version, size)

    def names_of_deleted(self, owner: bytes) -> dict[bytes, Entry]:
        """Returns the last identifiers and date of each record of `owner` that this organization
        has deleted. A later erasure must remember them. Does not check permissions."""
        self.coverage.require([owner])
        with self._database.reading() as rows:
            return self._index.names_of_deleted(rows, owner)

    def with_suffix(self, suffixes: Sequence[bytes]) -> list[bytes]:
        """Returns the indexed record IDs that end with one of `suffixes`, which are hashes of
        client-assigned ids. Does not check permissions."""
        with self._database.reading() as rows:
            return self._index.with_suffix(rows, suffixes)

    def own_patients(self) -> list[bytes]:
        """Returns the IDs of this organization's Patient records, without checking permissions."""
        with self._database.reading() as rows:
            return self._index.own_patients(rows)

    def own_with_token(
        self, resource_type: str, parameter: str, value: str, owners: Collection[bytes]
    ) -> set[bytes]:
        """Returns this organization's records of `owners` that have the identifier or case-folded
        code `value` for a search `parameter`, in any system. Does not check permissions."""
        self.coverage.require(owners)
        with self._database.reading() as rows:
            return {
                record
                for owner in owners
                for record in self._index.with_token(rows, resource_type, parameter, value, owner)
            }

    def may_have_goods(self) -> bool:
        """Returns True if any record names goods, or once did."""
        with self._database.reading() as rows:
            if rows.all("SELECT 1 FROM former_goods LIMIT 1"):
                return True
            return self._index.has_term(rows, self._index.keys.value("", HAS_GOODS, "some"))

    def with_goods(self, terms: Iterable[tuple[str, str]]) -> Iterator[tuple[bytes, Entry]]:
        """Yields the own and shared records that have one of the (search parameter, code) `terms`
        for goods, or too many goods to index. Does not check permissions."""
        wanted = [self._index.keys.value("", *term) for term in (*terms, (HAS_GOODS, "cut"))]
        with self._database.reading() as rows:
            yield from self._index.with_terms(rows, wanted)

    def former_goods(self) -> list[Former]:
        """Returns what drugs and devices no longer state. Does not check permissions."""
        with self._database.reading() as rows:
            return list(self._former.all(rows))

    def referring_to(self, *records: bytes) -> Iterator[tuple[bytes, Entry]]:
        """Yields the own and shared records that refer to one of `records`. Does not check
        permissions."""
        targets = [self._index.keys.target(record.hex()) for record in records]
        with self._database.reading() as rows:
            yield from self._index.with_terms(rows, targets)

    def own_referring_to(self, record: bytes, resource_type: str, system: str) -> list[bytes]:
        """Returns this organization's records of one type that refer to `record`, and have an
        identifier of `system`. Does not check permissions."""
        self.coverage.require([owner_of(record)])
        with self._database.reading() as rows:
            return self._index.own_referring_to(rows, record, resource_type, system)

    def naming(self, entry: Entry) -> Iterator[tuple[bytes, Entry]]:
        """Yields the own and shared records that refer to the drug or device `entry` by one of its
        identifiers. A missing system matches any. Does not check permissions."""
        keys = self._index.keys
        for system, value in entry.tokens.get("identifier", ()):
            wanted = [keys.value("", USED_IDENTIFIER, value)]
            with self._database.reading() as rows:
                for record, use in self._index.with_terms(rows, wanted):
                    used = use.tokens.get(USED_IDENTIFIER, ())
                    if not system or (system, value) in used or ("", value) in used:
                        yield record, use

    def own_with_identifier(
        self, resource_type: str, system: str, value: str, owner: bytes
    ) -> list[bytes]:
        """Returns this organization's records of `owner` (of anyone if it is empty) whose
        identifier has this `system` and `value`. Does not check permissions. Raises
        `InvalidMessage` if the identifier cannot be indexed."""
        identifier = identifier_token(resource_type, system, value)
        if identifier is None:
            raise InvalidMessage("hl7v2.too_large", "identifier", "an identifier is too long")
        self.coverage.require([owner])
        with self._database.reading() as rows:
            return self._index.with_identifier(rows, resource_type, identifier, owner)

    def entries(
        self, records: Sequence[bytes], resource_type: str | None = None
    ) -> dict[bytes, Entry]:
        """Maps each of `records` to its indexed search parameter values, or only those that are a
        `resource_type`. Does not check permissions."""
        self.coverage.require(map(owner_of, records))
        with self._database.reading() as rows:
            numbers = {
                record: known.id
                for record, known in self._index.known(rows, records).items()
                if known.searchable and resource_type in {None, known.type}
            }
            entries = self._index.entries_at(rows, list(numbers.values()))
        return dict(zip(numbers, entries, strict=True))

    def described(self, record: bytes, person: Demographics) -> Described:
        """Returns `person` with the family names of their Patient `record`, as they are written.
        Does not check permissions."""
        entry = self.entries([record]).get(record)
        return Described(person, () if entry is None else entry.strings.get("family", ()))

    def own_of_type(self, patients: Collection[bytes], resource_type: str) -> list[bytes]:
        """Returns the IDs of the records of one resource type that this organization wrote about
        `patients`, without checking permissions."""
        self.coverage.require(patients)
        with self._database.reading() as rows:
            return [
                record
                for patient in patients
                for record in self._index.own_of_type(rows, patient, resource_type)
            ]

    def own_entries(self, patients: Collection[bytes], resource_type: str) -> list[Entry]:
        """Returns the index entries of one resource type that this organization wrote about
        `patients`, without checking permissions."""
        self.coverage.require(patients)
        own = self._chain.owner
        with self._database.reading() as rows:
            return [
                entry
                for patient in patients
                for entry in self._index.entries(rows, patient, resource_type, own)
            ]

    # Updates.

    def add(
        self, items: Sequence[IndexItem], outdated: Sequence[bytes] = (), height: int = 0
    ) -> None:
        """Indexes the decrypted record versions `items`, unless they have since been replaced or
        erased. For the record IDs in `outdated`, hides replaced versions from searches. If `height`
        is given, it is saved as the last indexed block in the same database transaction."""
        if not items and not outdated:
            return
        with self._chain.snapshot() as state:
            extractor = Extractor(self._time_zone)
            authors = {item.author for item in items}
            members = {author: queries.organization_of_owner(state, author) for author in authors}
            extracted = [
                (item, _listing(state, item, members[item.author], extractor)) for item in items
            ]
        withdrawn = set(outdated)
        # Read the state inside the transaction, so that any erasure not seen here runs afterward.
        with self._database.writing() as rows, self._chain.snapshot() as state:
            current = []
            for item, listing in extracted:
                if _is_current(state, item, withdrawn):
                    current.append((item, listing))
                else:
                    self.replacements.note([item.record])
            listings = [listing for _, listing in current]
            groups = self.visibility.groups(rows, {listing.group for listing in listings})
            self._index.add(rows, listings, groups)
            for item, listing in current:
                entry = listing.entry
                is_copy = entry is not None and DETAILS_COPY in entry.tokens
                if not is_copy:
                    self._store_person(item)
                if entry is not None and (listing.public or item.author == self._chain.owner):
                    self._former.add_unknown(rows, state, entry)
                if entry is not None and entry.type == "Patient":
                    owner = owner_of(item.record)
                    self._index.relink(rows, owner, person_of(state, owner).ids)
                if item.version > 1 and not is_copy:
                    earlier = _history(state, item.record, item.category, item.version - 1)
                    self._index.set_history(rows, item.record, earlier)
            self._withdraw_outdated(rows, outdated)
            if height:
                cursors.advance(rows, CURSOR, height)

    def _store_person(self, item: IndexItem) -> None:
        person = None if item.resource is None else demographics_of(item.resource, item.updated_ms)
        if person is not None or item.version > 1:
            self.persons.store(
                item.record, item.version, item.category, item.author, person, item.updated_ms
            )

    def _withdraw_replaced(self, rows: Rows, records: Sequence[bytes]) -> None:
        """Hides the outdated versions of `records` from searches, in the database transaction
        `rows`. Skips the updates of this organization and of shared records, which are about to be
        reindexed. If they vanished until then, a search would miss them, and a conditional write
        would store them a second time. An own record that changes the category must vanish for the
        old one's readers, so requests wait for it instead."""
        replaced, indexed, state = [], self._index.known(rows, records), decoded(self._chain.state)
        for record in records:
            entry, known = queries.record(state, record), indexed.get(record)
            if entry and entry.content and known and self.is_ours(state, record, entry):
                if entry.content.category == known.category:
                    continue
                if entry.organization == self._chain.member:
                    self.on_own_hidden()
            replaced.append(record)
        self._withdraw_outdated(rows, replaced)

    def _withdraw_outdated(self, rows: Rows, records: Sequence[bytes]) -> None:
        """Hides the replaced versions of `records` from searches, in the database transaction
        `rows`, even if the gateway cannot read the new versions."""
        self.replacements.note(records)
        indexed = self._index.known(rows, records)
        with self._chain.snapshot() as state:
            for record in records:
                entry, known = queries.record(state, record), indexed.pop(record, None)
                if entry is not None and entry.retracted:
                    self.persons.forget(owner_of(record), record)
                if entry is None or known is None or entry.version <= known.version:
                    continue
                if entry.retracted and entry.organization == self._chain.member:
                    self._index.withdraw_keeping_names(rows, known)
                else:
                    self._index.withdraw(rows, known)
                is_listed = entry.retracted and not original_of(state, record, entry)
                last = entry.version if is_listed else 0
                self._index.set_history(rows, record, _history(state, record, known.category, last))

    def forget(
        self, owner: bytes, category: bytes | None = None, record: bytes | None = None
    ) -> None:
        """Deletes the index rows and demographics of `record`. If that is None, deletes what was
        erased in `category` or, if that is None too, all of `owner`, and the keys in the vault."""
        # A long record is deleted in parts, so that other writes need not wait for all of it.
        records = self._to_forget(owner, category, record)
        while len(records) > BATCH_RECORDS_MAX:
            self._remove(owner, records[-BATCH_RECORDS_MAX:])
            del records[-BATCH_RECORDS_MAX:]
        with self._database.writing() as rows:
            # Listed again under the lock, because a write from before the erasure may have ended.
            self._remove(owner, self._to_forget(owner, category, record))
            if record is None and category is None:
                self._index.remove_owner(rows, owner)
                self.visibility.forget(rows, owner)
                self.persons.forget(owner)
            with self._chain.snapshot() as state:
                self._former.forget(rows, state, owner, record)
            if record is None:
                self._vault.forget(owner, category)
        self.inventory.forget(owner)

    def _to_forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> list[bytes]:
        if record is not None:
            return [record]
        if category is not None:
            return self._erased_in(owner, category)
        with self._database.reading() as rows:
            return self._index.of_owner(rows, owner)

    def _remove(self, owner: bytes, records: Sequence[bytes]) -> None:
        with self._database.writing() as rows:
            self._index.remove(rows, records)
            for record in records:
                self.visibility.forget(rows, owner, record)
                self.persons.forget(owner, record)

    def _erased_in(self, owner: bytes, category: bytes) -> list[bytes]:
        """Returns the records whose indexed version a finished erasure of `category` covers. An
        unfinished one does not count, because it can still be refused."""
        with self._chain.snapshot() as state:
            until_ms = category_scope(scope_of(state, owner), category).finished_ms
            indexed = self.known([record for record, _ in RECORD.scan(state, owner)])
            return [
                record
                for record, known in indexed.items()
                if known.category == category
                and (entry := queries.record_version(state, record, known.version)) is not None
                and entry.timestamp_ms <= until_ms
            ]

    @asynccontextmanager
    async def being_written(self, records: Collection[bytes]) -> AsyncIterator[None]:
        """Marks `records` as being written, so that background indexing waits for the writer, which
        has the plaintext and indexes them itself."""
        fresh = set(records) - self._being_written
        self._being_written |= fresh
        try:
            yield
        finally:
            self._being_written -= fresh
            async with self._written:
                self._written.notify_all()

    async def index(
        self, records: Sequence[bytes], height: int = 0, *, force: bool = False
    ) -> None:
        """Indexes those of `records` that this organization wrote or that no patient owns, and
        hides outdated versions from searches. `force` also reindexes unchanged records. A nonzero
        `height` is saved as the height of the last indexed block.

        Raises `Busy` if this node has not downloaded a record's content or key yet.
        """
        async with self._written:
            await self._written.wait_for(lambda: self._being_written.isdisjoint(records))
        for start in range(0, len(records), BATCH_RECORDS_MAX):
            part = records[start : start + BATCH_RECORDS_MAX]
            select = partial(self._select, part, force=force)
            wanted, outdated, changed = await self._chain.in_thread(select)
            # After a crash, the earlier versions must still be to do.
            done = 0 if changed else height
            if wanted or outdated:
                hashes = ciphertexts(entry for _, entry in wanted)
                contents = await self._chain.obtain(hashes, required=False)
                with contents.reading():
                    await self._chain.in_thread(
                        partial(self._open_and_add, contents, wanted, outdated, done)
                    )
            if changed:
                await self._index_former(changed, force=force)

    async def _index_former(self, records: Sequence[bytes], *, force: bool) -> None:
        """Adds the missing versions of the drugs and devices among `records`."""
        versions = await self._chain.in_thread(partial(self._select_former, records, force=force))
        for start in range(0, len(versions), BATCH_RECORDS_MAX):
            part = versions[start : start + BATCH_RECORDS_MAX]
            hashes = ciphertexts(entry for _, entry in part)
            contents = await self._chain.obtain(hashes, required=False)
            with contents.reading():
                await self._chain.in_thread(partial(self._add_former, contents, part))

    def _select_former(
        self, records: Sequence[bytes], *, force: bool
    ) -> list[tuple[bytes, RecordEntry]]:
        versions = []
        with self._database.reading() as rows, self._chain.snapshot() as state:
            indexed = self._index.known(rows, records)
            for record in records:
                if _may_be_used(state, record, indexed.get(record)):
                    last = 0 if force else self._former.last_version(rows, record)
                    for entry in queries.record_versions(state, record, sys.maxsize, last):
                        versions.append((record, entry))
        return versions

    def _add_former(self, contents: Contents, versions: list[tuple[bytes, RecordEntry]]) -> None:
        found, key_of = list[Entry | None](), cache(self.key_of)
        for record, entry in versions:
            if entry.retracted:
                found.append(NO_GOODS)
                continue
            content = _opened(contents, record, entry, key_of(name_of(record, entry)))
            resource = content and _resource(content)
            found.append(only_goods(extract(resource)) if resource else None)
        # Read the state inside the transaction, so that any erasure not seen here runs afterward.
        with self._database.writing() as rows, self._chain.snapshot() as state:
            for (record, entry), stated in zip(versions, found, strict=True):
                if not is_record_erased(state, record):
                    kept = None if is_record_erased(state, record, entry) else stated
                    self._former.add(rows, Former(record, entry.version, kept))

    def key_of(self, name: CategoryName) -> CategoryKey | None:
        """Returns a category key, or None if it is lost. Raises `Busy` until it is downloaded."""
        is_fetched = self._keyring.is_fetched(name)
        try:
            key = self._keyring.search(name)
        except Tampered as error:
            _LOG.warning("cannot index records: %s", error.code)
            return None
        if key is None and not is_fetched:
            raise Busy("attachment.missing", "this node has not downloaded a sealed key yet")
        return key

    def _open_and_add(
        self,
        contents: Contents,
        records: Sequence[tuple[bytes, RecordEntry]],
        outdated: Sequence[bytes],
        height: int,
    ) -> None:
        items: list[IndexItem] = []
        skipped: list[tuple[bytes, RecordEntry]] = []
        size, key_of = 0, cache(self.key_of)
        for record, entry in records:
            if size >= BATCH_BYTES:
                self.add(items, [version.record for version in items if version.record in outdated])
                items, size = [], 0
            content = _opened(contents, record, entry, key_of(name_of(record, entry)))
            if content is None:
                skipped.append((record, entry))
                continue
            items.append(index_item(record, entry, content))
            size += len(content)
        # Other members' records do not count, or any member could cause a lasting warning.
        if own := [record for record, entry in skipped if entry.organization == self._chain.member]:
            with self._database.writing() as rows, self._chain.snapshot() as state:
                stored = [(record,) for record in own if not is_record_erased(state, record)]
                rows.many("INSERT INTO undecrypted VALUES (?) ON CONFLICT DO NOTHING", stored)
        self.add(items, outdated, height)

    def is_undecrypted(self, record: bytes) -> bool:
        """Returns whether the index has tried and failed to decrypt an own `record`."""
        with self._database.reading() as rows:
            return rows.one("SELECT 1 FROM undecrypted WHERE record = ?", (record,)) is not None

    def has_undecrypted(self) -> bool:
        """Returns whether a current record of this organization is missing from the index because
        it could not be decrypted. Forgets those that were since indexed, deleted or erased."""
        with self._database.writing() as rows, self._chain.snapshot() as state:
            while record := rows.value("SELECT record FROM undecrypted LIMIT 1"):
                entry = queries.record(state, record)
                if entry and not entry.retracted and not is_record_erased(state, record):
                    known = self._index.known(rows, [record]).get(record)
                    if known is None or known.version != entry.version:
                        return True
                rows.run("DELETE FROM undecrypted WHERE record = ?", (record,))
        return False

    def _select(
        self, records: Sequence[bytes], *, force: bool
    ) -> tuple[list[tuple[bytes, RecordEntry]], list[bytes], list[bytes]]:
        """Returns three lists: the `records` to decrypt and index, those that may have an outdated
        version in the index, and those that may be changed drugs or devices. The first two skip
        up-to-date records unless `force` is set."""
        wanted, outdated, changed, indexed = [], [], [], self.known(records)
        with self._chain.snapshot() as state:
            for record in dict.fromkeys(records):
                entry, known = queries.record(state, record), indexed.get(record)
                if entry is None:
                    continue
                is_ours = self.is_ours(state, record, entry)
                # Only a read adds another author's record, or the copy of a Patient's details.
                if not known and (not is_ours or original_of(state, record, entry)):
                    continue
                may_be_used = entry.version > 1 and (
                    not known or _may_be_used(state, record, known)
                )
                if may_be_used and is_ours:
                    changed.append(record)
                if known and known.version == entry.version and not force:
                    continue
                is_own_deletion = entry.retracted and entry.organization == self._chain.member
                if is_own_deletion and (force or not known or known.version < entry.version - 1):
                    # The last content is indexed and withdrawn at once, which keeps its names.
                    outdated.append(record)
                    last = queries.record_version(state, record, entry.version - 1)
                    if last is not None and not is_record_erased(state, record):
                        wanted.append((record, last))
                elif known.searchable if known else is_ours and entry.retracted:
                    outdated.append(record)
                if is_ours and not entry.retracted:
                    wanted.append((record, entry))
        return wanted, outdated, changed

    def is_ours(self, state: DecodedState, record: bytes, entry: RecordEntry) -> bool:
        """Returns whether this organization wrote `record`, or it does not belong to a patient."""
        if entry.organization == self._chain.member:
            return True
        return queries.organization_of_owner(state, owner_of(record)) is not None


def _opened(
    contents: Contents, record: bytes, entry: RecordEntry, key: CategoryKey | None
) -> bytes | None:
    """Returns a version's content, or None if it is lost. Raises `Busy` until it is downloaded."""
    if key is None:
        return None
    try:
        return contents.open(Sealed(record, entry, key))[0]
    except Unavailable as unavailable:
        raise Busy(unavailable.code, unavailable.cause) from None
    except ReadError as error:
        _LOG.info("cannot index a record: %s", error.code)
        return None


def _may_be_used(state: DecodedState, record: bytes, known: IndexedRecord | None) -> bool:
    """Returns whether `record` may ever have been a drug or device. Another member can change the
    type of a shared record, and its deleted records are not indexed."""
    is_shared = queries.organization_of_owner(state, owner_of(record)) is not None
    return is_shared or (known is not None and known.type in USED_TYPES)


def _is_current(state: DecodedState, item: IndexItem, withdrawn: Collection[bytes]) -> bool:
    """Returns False if `item` must not be indexed, because it was replaced or erased after
    decryption, or is an earlier version of a record that is being moved. The version before a
    deletion counts as current for the records that are about to be `withdrawn`."""
    entry = queries.record(state, item.record)
    if entry is None:
        return False
    is_deleted = entry.retracted and item.record in withdrawn
    return (
        item.version == (entry.version - 1 if is_deleted else entry.version)
        and not is_record_erased(state, item.record)
        and not is_unfinished_copy(state, item.record)
    )


def _without_other_subjects(state: DecodedState, entry: Entry, owner: bytes) -> Entry:
    """Returns `entry` without subject references to patients other than `owner`. Otherwise, an
    author could make a record appear in another patient's lists without their consent."""

    def is_another(resource_type: str, name: str) -> bool:
        if resource_type not in {"", "Patient"} or name.startswith(owner.hex()):
            return False
        named = to_record(name) or to_pseudonym(name)
        if named is None:
            return False
        patient = named[:OWNER_BYTES]
        # An ID chosen by an author may only look like a pseudonym, so check that it exists.
        is_known = queries.principal(state, patient) is not None
        return is_known and patient not in person_of(state, owner).merged(owner)

    references, parameters = dict(entry.references), parameters_of(entry.type)
    for name, found in entry.references.items():
        if name in parameters and parameters[name].compartment:
            references[name] = tuple(reference for reference in found if not is_another(*reference))
    return replace(entry, references=references)


def _listing(
    state: DecodedState, item: IndexItem, member: str | None, extractor: Extractor
) -> SearchItem:
    """Returns what the index stores about `item`. `member` is its author, if an organization."""
    owner, entry = owner_of(item.record), None
    public = owner == item.author and member is not None
    is_listed = not is_inbox_flag(item.record)
    # Every member can read organizations' own records unlogged, so index no patient data there.
    if (
        item.resource
        and is_listed
        and (not public or item.resource["resourceType"] in SHAREABLE_TYPES)
    ):
        resource = with_meta(item.resource, source=source_of(member, item.author))
        if resource["resourceType"] == "Patient" and item.author == owner:
            # A patient could claim another person's number, and take over the searches by it.
            resource = {name: element for name, element in resource.items() if name != "identifier"}
        entry = _without_other_subjects(state, extractor.entry(resource), owner)
        if entry.type == "Patient" and original_of(state, item.record):
            entry = replace(entry, tokens={**entry.tokens, DETAILS_COPY: (("", "true"),)})
    move = MOVED.get(state, item.record)
    moved = move is not None and move.moved_ms == item.updated_ms
    version = item.record, item.version, item.category, item.author, item.updated_ms
    created_ms = item.updated_ms
    if item.version > 1 or move is not None:
        created_ms = first_written_ms(state, item.record)
    return SearchItem(*version, entry, None, public, moved, item.size, created_ms)


def _history(state: DecodedState, record: bytes, category: bytes, last: int) -> list[PastVersion]:
    """Returns a record's latest versions up to number `last`, newest first. Leaves out those from
    before it moved into `category`, which a reader of that category may not be permitted to see."""
    count = min(last, PAST_VERSIONS_MAX)
    versions: list[PastVersion] = []
    for version in reversed(queries.record_versions(state, record, count, last - count)):
        if version.content is not None and version.content.category != category:
            break
        versions.append(PastVersion(version.version, version.timestamp_ms, version.retracted))
    return [] if all(version.deleted for version in versions) else versions
