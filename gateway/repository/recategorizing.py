"""Moves stored records to another category when a write, such as adding a label, requires it.

A record changes its category with a new version. When it becomes restricted, its earlier versions
are resealed too, because other hospitals may already hold the keys that open them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping

from chain.exact_json import canonical, parse
from client.bundle import objects_at
from gateway.core.errors import Erased
from gateway.fhir.bundles import Entry
from gateway.fhir.categories import parts_of
from gateway.fhir.copies import (
    DOCUMENT_TYPES,
    LINKED_TYPES,
    has_links,
    is_report_or_panel,
    members_of_labeled,
    with_copies,
)
from gateway.fhir.identity import to_owner
from gateway.fhir.meta import labeled
from gateway.fhir.planning import Step
from gateway.fhir.references import relative
from gateway.records.decrypting import Opened
from gateway.records.emergency_details import copy_of
from gateway.records.writing import Destination, Draft
from gateway.repository.addenda import NOTE
from gateway.repository.context import Context
from gateway.repository.resources import still_cited
from gateway.repository.stored_records import StoredRecords
from ledger import queries
from ledger.ids import emergency_summary, owner_of, restricted_category
from ledger.records.legal_holds import is_held
from ledger.state import decoded


def must_take_turns(entry: Entry) -> bool:
    """Returns whether `entry` may write a copy of a record, or a record that has copies. Such
    writes take turns, or one that arrives during a restriction would stay readable."""
    resource, request = entry.resource, entry.request
    if resource is None or request is None or request.type not in LINKED_TYPES:
        return False
    is_update = request.method == "PUT" and request.new_client_id is None
    # An earlier addendum may name a new document. Other uploads must not wait for one another.
    may_restrict = request.type in DOCUMENT_TYPES and any(objects_at(resource, ("meta.security",)))
    return is_update or may_restrict or has_links(resource)


def owners_named(entries: Iterable[Entry], base: str) -> set[bytes]:
    """Returns the owners of the records that `entries` write or refer to by ID. Blocking."""
    names = set()
    for entry in entries:
        if entry.request is not None and entry.request.id is not None:
            names.add(entry.request.id)
        references = (relative(text, base) for _, text in entry.references)
        names.update(local[1] for local in references if local)
    return set(filter(None, map(to_owner, names)))


class Moves:
    """The stored records that a write forces into another category. They move in the write's own
    transaction. `written` maps each record in the write to its destination and content."""

    def __init__(
        self, context: Context, written: Mapping[bytes, tuple[Destination, bytes]]
    ) -> None:
        self._context, self._written = context, written
        self._stored = StoredRecords(context.store, decoded(context.store.chain.state))
        self.moving: list[tuple[Destination, Opened]] = []
        self._members: set[bytes] = set()
        self._covered: set[bytes] = set()
        """The restricted records of the write, with their members and copies."""

    async def prepare(self, steps: Mapping[bytes, Step]) -> None:
        """Decrypts the stored record versions that must be encrypted again for another category.
        This is authorized and logged like any other read, and can raise `ReadError`. `steps` has
        the step that writes or deletes each record."""
        if hidden := {record for record, _ in self._written_to(restricted_category)}:
            await self._read(restricted_category, self._with_copies(hidden, steps))
            await self._read(restricted_category, self._restricted_parts(steps))
        if any(self._written_to(emergency_summary)):
            await self._read(emergency_summary, self._summary_drugs())

    def is_needed(self) -> bool:
        """Returns whether `add_to` has anything to add. Blocking."""
        return any(
            self._is_amended(opened) or self._is_resealed(to, opened) for to, opened in self.moving
        )

    def add_to(self, draft: Draft) -> None:
        """Adds the category changes to `draft`, a transaction that already has the write that
        caused them. Blocking."""
        for to, opened in self.moving:
            if self._is_amended(opened):
                draft.amend(to, opened.record, opened.entry.version + 1, self._next_content(opened))
        for to, opened in self.moving:
            if self._is_resealed(to, opened):
                content = still_cited(self._context.store, opened, opened.content)
                draft.builder.reseal(opened.record, opened.entry, content, draft.key(to))

    def _is_amended(self, opened: Opened) -> bool:
        current = queries.record(self._stored.state, opened.record)
        return opened.record not in self._written and current == opened.entry

    def _is_resealed(self, to: Destination, opened: Opened) -> bool:
        if to.category != restricted_category(to.owner):
            return False
        author = self._context.store.chain.member
        return not is_held(self._stored.state, to.owner, opened.name.category, author)

    def _next_content(self, current: Opened) -> bytes:
        if current.record not in self._covered:
            return current.content
        resource = parse(current.content)
        assert isinstance(resource, dict), "an indexed record must be a resource"
        # An addendum can be exported without its note, and a panel can get further members.
        is_panel = current.record in self._members and is_report_or_panel(resource)
        if is_panel or resource.get("resourceType") == NOTE:
            return canonical(labeled(resource))
        return current.content

    def _with_copies(
        self, hidden: set[bytes], steps: Mapping[bytes, Step]
    ) -> Iterator[tuple[bytes, int]]:
        stored, store = self._stored, self._context.store
        written = {record: steps[record] for record in self._written}
        self._members = members_of_labeled(written, store.category_rules.restricted_labels, stored)
        self._covered = with_copies(hidden | self._members, written, stored)
        patients = (record for record in sorted(hidden) if steps[record].type == "Patient")
        details = (copy_of(stored.state, record, store.chain.owner) for record in patients)
        others = sorted(self._covered - steps.keys())
        yield from stored.versions([*sorted(hidden), *others, *filter(None, details)])

    def _written_to(self, category: Callable[[bytes], bytes]) -> Iterator[tuple[bytes, bytes]]:
        for record, (to, content) in self._written.items():
            if to.category == category(to.owner):
                yield record, content

    def _restricted_parts(self, steps: Mapping[bytes, Step]) -> Iterator[tuple[bytes, int]]:
        stored, earlier = (
            self._stored,
            [(opened.record, opened.content) for _, opened in self.moving],
        )
        contents = (*self._written_to(restricted_category), *earlier)
        pairs = {(part, record) for record, content in contents for part in parts_of(content)}
        seen, moved = set(steps), set(dict(earlier))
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
