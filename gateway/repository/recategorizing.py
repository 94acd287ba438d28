"""Moves stored records to another category when a write, such as adding a label, requires it.

A record changes its category with a new version. When it becomes restricted, its earlier versions
are resealed too, because other hospitals may already hold the keys that open them.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from client.fhir_json import canonical, parse
from gateway.core.errors import Erased
from gateway.fhir.categories import parts_of
from gateway.fhir.identity import record_id
from gateway.fhir.meta import labeled
from gateway.fhir.planning import Step
from gateway.fhir.search.extract import SECURITY_CONTEXT
from gateway.index.outside_names import ClientId
from gateway.records.emergency_details import copy_of
from gateway.records.reading import Opened
from gateway.records.writing import Destination, Draft
from gateway.repository.addenda import NOTE, descendants
from gateway.repository.context import Context
from gateway.repository.resources import still_cited
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.access.decision import is_restricted, target_of
from ledger.identity.links import person_of
from ledger.ids import emergency_summary, owner_of, restricted_category
from ledger.records.legal_holds import is_held
from ledger.schema.record import RECORD
from ledger.state import DecodedState, decoded

_FOLLOWERS: Final = (
    ("Binary", SECURITY_CONTEXT),
    ("Provenance", "target"),
    ("Provenance", "entity"),
    ("AuditEvent", "entity"),
)
"""The resources that are restricted along with a record that they refer to, as (resource type,
search parameter for that reference)."""


@dataclass(frozen=True, slots=True)
class StoredRecords:
    """Looks up stored records, to help choose a write's category. All methods are blocking."""

    store: ResourceStore
    state: DecodedState
    earlier: Mapping[ClientId, list[bytes]] = field(default_factory=dict)
    """Maps each new resource's (type, client-assigned id) to the deleted records that had it."""

    def category(self, record: bytes) -> bytes | None:
        target = target_of(self.state, record)
        general = self.store.writer.general_category(self.state, owner_of(record))
        return None if target is None or target.category == general else target.category

    def is_organization(self, owner: bytes) -> bool:
        return queries.organization_of_owner(self.state, owner) is not None

    def was_restricted(self, step: Step) -> bool:
        name = step.entry.request and step.entry.request.new_client_id
        earlier = self.earlier.get((step.type, name), ()) if name else ()
        return any(is_restricted(self.state, earlier_record) for earlier_record in earlier)

    def drug_codes(self, record: bytes) -> set[str]:
        entries = self.store.record_index.entries([record], "Medication").values()
        return {"|".join(code) for entry in entries for code in entry.tokens.get("code", ())}

    def addenda(self, steps: Mapping[bytes, Step]) -> set[bytes]:
        notes = {record: step.resource or {} for record, step in steps.items() if step.type == NOTE}
        return descendants(self.store, self.state, notes) if notes else set()

    def versions(self, records: Iterable[bytes]) -> Iterator[tuple[bytes, int]]:
        """Yields (record, version) for each unrestricted version of each of `records`."""
        for record in records:
            last = queries.record(self.state, record)
            if not last:
                continue
            restricted = restricted_category(owner_of(record))
            for stored in queries.record_versions(self.state, record, last.version):
                if stored.content and stored.content.category != restricted:
                    yield record, stored.version

    def followers_of(self, records: Collection[bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Yields (dependent record, record) for each stored resource that must become restricted
        along with one of `records`: a Binary whose securityContext is the record, or a Provenance
        or AuditEvent about it. If a resource has too many references to index, it is assumed to
        refer to every one of `records`."""
        owners = {
            patient_id
            for record in records
            for patient_id in person_of(self.state, owner_of(record)).ids
        }
        siblings = [sibling for owner in owners for sibling, _ in RECORD.scan(self.state, owner)]
        for kind, name in _FOLLOWERS:
            for follower, entry in self.store.record_index.entries(siblings, kind).items():
                named = {target for _, target in entry.references.get(name, ())}
                for record in records:
                    if record_id(record) in named or name in entry.cut:
                        yield follower, record

    def can_follow(self, part: bytes, record: bytes) -> bool:
        """Returns whether the record `part`, such as an attached Binary, can move to the category
        of `record`. That requires that this organization wrote `part`, that it is not deleted, and
        that both are about the same patient."""
        entry = queries.record(self.state, part)
        return (
            entry is not None
            and not entry.retracted
            and entry.organization == self.store.chain.member
            and owner_of(part) in person_of(self.state, owner_of(record)).ids
        )


class Moves:
    """The stored records that a write forces into another category. They move in the write's own
    transaction. `written` maps each record in the write to its destination and content."""

    def __init__(
        self, context: Context, written: Mapping[bytes, tuple[Destination, bytes]]
    ) -> None:
        self._context, self._written = context, written
        self._stored = StoredRecords(context.store, decoded(context.store.chain.state))
        self.moving: list[tuple[Destination, Opened]] = []
        self._addenda: set[bytes] = set()

    async def prepare(self, steps: Mapping[bytes, Step]) -> None:
        """Decrypts the stored record versions that must be encrypted again for another category.
        This is authorized and logged like any other read, and can raise `ReadError`. `steps` has
        the step that writes each record."""
        if hidden := {record: steps[record] for record, _ in self._written_to(restricted_category)}:
            await self._read(restricted_category, self._with_addenda(hidden))
            await self._read(restricted_category, self._restricted_parts())
        if any(self._written_to(emergency_summary)):
            await self._read(emergency_summary, self._summary_drugs())

    def add_to(self, draft: Draft) -> None:
        """Adds the category changes to `draft`, a transaction that already has the write that
        caused them. Blocking."""
        state = self._stored.state
        for to, opened in self.moving:
            current = queries.record(state, opened.record)
            if opened.record not in self._written and current == opened.entry:
                draft.amend(to, opened.record, opened.entry.version + 1, self._next_content(opened))
        for to, opened in self.moving:
            is_hidden = to.category == restricted_category(to.owner)
            author = self._context.store.chain.member
            if is_hidden and not is_held(state, to.owner, opened.name.category, author):
                content = still_cited(self._context.store, opened, opened.content)
                draft.builder.reseal(opened.record, opened.entry, content, draft.key(to))

    def _next_content(self, current: Opened) -> bytes:
        if current.record not in self._addenda:
            return current.content
        # An addendum can be exported without its note, so it needs a label of its own.
        addendum = parse(current.content)
        assert isinstance(addendum, dict), "an indexed record must be a resource"
        return canonical(labeled(addendum))

    def _with_addenda(self, hidden: Mapping[bytes, Step]) -> Iterator[tuple[bytes, int]]:
        self._addenda = self._stored.addenda(hidden)
        state, author = self._stored.state, self._context.store.chain.owner
        patients = (record for record, step in hidden.items() if step.type == "Patient")
        copies = filter(None, (copy_of(state, record, author) for record in patients))
        yield from self._stored.versions([*hidden, *sorted(self._addenda), *copies])

    def _written_to(self, category: Callable[[bytes], bytes]) -> Iterator[tuple[bytes, bytes]]:
        for record, (to, content) in self._written.items():
            if to.category == category(to.owner):
                yield record, content

    def _restricted_parts(self) -> Iterator[tuple[bytes, int]]:
        stored, earlier = (
            self._stored,
            [(opened.record, opened.content) for _, opened in self.moving],
        )
        contents = (*self._written_to(restricted_category), *earlier)
        pairs = {(part, record) for record, content in contents for part in parts_of(content)}
        seen, moved = set(self._written), set(dict(earlier))
        while pairs or moved:
            pairs.update(stored.followers_of(moved))
            parts = {part for part, record in pairs if stored.can_follow(part, record)} - seen
            versions = list(stored.versions(sorted(parts)))
            yield from versions
            seen |= parts
            pairs, moved = set(), set(dict(versions))

    def _summary_drugs(self) -> Iterator[tuple[bytes, None]]:
        stored, taken = (
            self._stored,
            {*self._written, *(opened.record for _, opened in self.moving)},
        )
        for record, content in self._written_to(emergency_summary):
            for part, kind in parts_of(content).items():
                is_free = kind == "Medication" and part not in taken
                if is_free and stored.can_follow(part, record) and stored.category(part) is None:
                    yield part, None

    async def _read(
        self, category: Callable[[bytes], bytes], versions: Iterator[tuple[bytes, int | None]]
    ) -> None:
        context = self._context
        wanted = await context.in_thread(lambda: list(dict.fromkeys(versions)))
        if not wanted:
            return
        for outcome in await context.read_stored(wanted):
            if isinstance(outcome, Opened):
                owner = owner_of(outcome.record)
                self.moving.append((Destination(owner, category(owner)), outcome))
            elif not isinstance(outcome, Erased):
                raise outcome
