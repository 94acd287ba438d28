"""Plans the ids, owners, references and order of a transaction's writes (FHIR R4 §3.1.0.11.2).

This module does no I/O. The caller runs the bundle's conditional searches, assigns ids to new
resources, and receives the steps in FHIR's processing order: DELETE, POST, PUT, then reads.
Planning stops after the first stage with issues, and one error lists them all.

A bundle may cover several patients, so each step names its resource's owner, whose category key
must encrypt that resource. A batch is planned as several transactions.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from client.bundle import objects_at
from gateway.fhir.bundles import Entry, Resource
from gateway.fhir.identity import to_owner
from gateway.fhir.memo import ElementMemo
from gateway.fhir.meta import without_server_elements
from gateway.fhir.outcome import FhirProblem, Issue, problem
from gateway.fhir.ownership import Owner, Ownership, People, Referent
from gateway.fhir.references import Form, conditional, form_of, relative, type_of
from gateway.fhir.rewriting import Target, Use, by_table, rewrite, split_suffix
from gateway.fhir.search.query import Pairs, decode_pairs

LOOKUPS_MAX: Final = 3_000
"""The maximum number of distinct searches that one bundle's conditional requests and references may
use."""

Action = Literal["create", "update", "delete", "keep", "read"]
"""What a FHIR transaction does with a bundle entry. `keep` means that a conditional create found a
match."""

_ORDER: Final[Mapping[str, int]] = {"DELETE": 0, "POST": 1, "PUT": 2, "GET": 3, "HEAD": 3}


@dataclass(frozen=True, slots=True)
class Lookup:
    """The search in a conditional request or reference: a resource `type` and a query string."""

    type: str
    query: str


@dataclass(frozen=True, slots=True)
class ExternalReference:
    """A reference to a stored resource, which must exist. `expression` is its FHIRPath location,
    in the entry with the index `entry`."""

    type: str
    id: str
    version: str | None
    expression: str
    entry: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True, repr=False)
class Step:
    """The planned action for one bundle entry. `resource` has its references resolved, and `id` is
    its new or existing id. `owner` is a new resource's owner, and is None for other actions."""

    entry: Entry
    action: Action
    type: str
    id: str | None
    resource: Resource | None = None
    owner: Owner | None = None

    def __repr__(self) -> str:
        return f"Step({self.entry.index}, {self.action})"


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan for a FHIR transaction: its steps in processing order, and its references to stored
    resources, whose existence the caller must check."""

    steps: tuple[Step, ...]
    external: tuple[ExternalReference, ...]


Assign = Callable[[Entry, Owner], str]
"""A function that returns the FHIR id for a new resource. It is called for Patients first, because
the ids of a patient's other records start with the pseudonym."""


def lookups(entries: Sequence[Entry]) -> dict[Lookup, Entry]:
    """Returns the searches that conditional entries need, each with an entry that needs it. Raises
    `FhirProblem` (413) if there are too many."""
    found: dict[Lookup, Entry] = {}
    for entry in entries:
        for condition in _conditions(entry):
            found[condition] = entry
    if len(found) > LOOKUPS_MAX:
        raise problem(
            413,
            "bundle.too_many_conditions",
            f"a Bundle can have at most {LOOKUPS_MAX} distinct search conditions",
            "Bundle.entry",
        )
    return found


class EntryNames:
    """The names by which a bundle's resources can be referenced (FHIR R4 §2.36.4.1): each fullUrl,
    and each `Type/id` that is unique in the bundle."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        by_id = defaultdict(list)
        self.entries: dict[str, Entry] = {}
        self.types: dict[str, set[str]] = {}
        """The types of the resources that have each id."""
        for entry in entries:
            match entry.resource:
                case {"resourceType": kind, "id": str(own_id)} if to_owner(own_id) is None:
                    by_id[f"{kind}/{own_id}"].append(entry)
                    self.types.setdefault(own_id, set()).add(str(kind))
            if entry.resource is not None and entry.full_url is not None:
                self.entries[entry.full_url] = entry
        unique = {name: found[0] for name, found in by_id.items() if len(found) == 1}
        self.entries = unique | self.entries

    def find(self, reference: str, source: Entry) -> Entry | None:
        """Returns the bundle entry that `reference` in the entry `source` points to, or None."""
        names = _candidate_names(reference, source)
        return next((self.entries[name] for name in names if name in self.entries), None)


def plan(
    entries: Sequence[Entry],
    found: Mapping[Lookup, Sequence[str]],
    assign: Assign,
    people: People,
    base: str = "",
) -> Plan:
    """Plans `entries` as one transaction.

    `found` has the ids that match each conditional search in `entries`. `assign` chooses the ids of
    new resources, `people` looks up patients, and `base` is this server's URL. Raises
    `FhirProblem`: 412 if a condition has several matches or a conditional reference has none, and
    400 for unresolvable references and for resources without an owner.
    """
    return _Planning(tuple(entries), EntryNames(entries), found, assign, people, base).run()


@dataclass(slots=True)
class _Planning:
    entries: tuple[Entry, ...]
    names: EntryNames
    found: Mapping[Lookup, Sequence[str]]
    assign: Assign
    people: People
    base: str
    issues: list[Issue] = field(default_factory=list)
    conflicts: list[Issue] = field(default_factory=list)
    actions: dict[int, tuple[Action, str | None]] = field(default_factory=dict)
    targets: dict[str, Target] = field(default_factory=dict)
    """The `Type/id` that replaces references to each bundle entry, by the entry's fullUrl."""
    unchanged: ElementMemo[None] = field(default_factory=ElementMemo)
    by_index: dict[int, Entry] = field(default_factory=dict)
    external: dict[ExternalReference, None] = field(default_factory=dict)

    def run(self) -> Plan:
        for entry in self.entries:
            self.actions[entry.index] = self.resolve(entry)
            self.by_index[entry.index] = entry
        self.check_overlaps()
        self.raise_issues()
        arriving = [entry for entry in self.created() if _is_patient(entry)]
        self.recognize()
        self.name_conditions()
        self.raise_issues()
        owners = self.owners(arriving)
        ids = self.assigned(owners)
        self.publish(ids)
        steps = [self.step(entry, ids, owners) for entry in self.entries]
        self.raise_issues()
        steps.sort(key=lambda step: (_ORDER[_method(step.entry)], step.entry.index))
        return Plan(tuple(steps), tuple(self.external))

    def raise_issues(self) -> None:
        if self.issues or self.conflicts:
            raise FhirProblem(400 if self.issues else 412, *self.issues, *self.conflicts)

    def resolve(self, entry: Entry) -> tuple[Action, str | None]:
        request = entry.request
        assert request is not None, "a validated bundle entry must have a request"
        if request.is_read:
            return "read", request.id
        is_create = request.method == "POST" or (
            request.new_client_id is not None and request.query is None
        )
        if is_create:
            if request.if_none_exist is None:
                return "create", None
            place = entry.request_expression("ifNoneExist")
            existing_id = self.only_match(request.type, request.if_none_exist, place)
            return ("create", None) if existing_id is None else ("keep", existing_id)
        action: Action = "update" if request.method == "PUT" else "delete"
        if request.id is not None:
            return action, request.id
        assert request.query is not None, "a request must have an id or a condition"
        existing_id = self.only_match(request.type, request.query, entry.request_expression("url"))
        if existing_id is None and action == "update":
            return "create", None
        own_id = request.claimed_id or (entry.resource or {}).get("id")
        if action == "update" and own_id is not None and own_id != existing_id:
            self.issues.append(
                Issue(
                    "value",
                    "bundle.wrong_id",
                    "the id does not match the resource that the condition found",
                    (f"{entry.resource_expression}.id",),
                )
            )
        return action, existing_id

    def only_match(self, resource_type: str, query: str, place: str) -> str | None:
        """Returns the first id that the conditional search `query` found, or None. If it found
        several, also records an error at the FHIRPath `place`."""
        matches = self.found[Lookup(resource_type, query)]
        if len(matches) > 1:
            self.conflicts.append(_several(place))
        return matches[0] if matches else None

    def check_overlaps(self) -> None:
        """Checks that the FHIR transaction changes no resource twice (FHIR R4 §3.1.0.11.2)."""
        seen: set[tuple[str, str]] = set()
        conditions: set[tuple[str, Pairs]] = set()
        deleted = {fhir_id for action, fhir_id in self.actions.values() if action == "delete"}
        for entry in self.entries:
            action, existing_id = self.actions[entry.index]
            request = entry.request
            assert request is not None
            if action in {"update", "delete"} and existing_id is not None:
                if (request.type, existing_id) in seen:
                    self.issues.append(_repeated(entry.request_expression("url")))
                seen.add((request.type, existing_id))
            if action == "keep" and existing_id in deleted:
                self.issues.append(_repeated(entry.request_expression("ifNoneExist")))
            condition = request.if_none_exist or request.query
            if action == "create" and condition is not None:
                lookup = (request.type, _criteria(condition))
                if lookup in conditions:
                    self.issues.append(_repeated(f"{entry.expression}.request"))
                conditions.add(lookup)

    def name_conditions(self) -> None:
        """Resolves conditional references that match no stored resource against the resources that
        the bundle itself writes. FHIR resolves references after the transaction's writes."""
        deleted = {fhir_id for action, fhir_id in self.actions.values() if action == "delete"}
        unmatched = {}
        for entry in self.entries:
            for path, text in entry.references:
                condition = conditional(text)
                if condition and deleted.issuperset(self.found[Lookup(*condition)]):
                    unmatched[text] = (condition, f"{entry.resource_expression}.{path}")
        if not unmatched:
            return
        written = self.written_by_criteria()
        for text, ((kind, query), place) in unmatched.items():
            matches = list(written[kind, _criteria(query)].values())
            if len(matches) > 1:
                self.conflicts.append(_several(place))
            elif matches:
                self.names.entries[text] = matches[0]

    def written_by_criteria(self) -> defaultdict[tuple[str, Pairs], dict[int, Entry]]:
        """Maps (resource type, search criteria) to the entries that write a match, by index."""
        written: defaultdict[tuple[str, Pairs], dict[int, Entry]] = defaultdict(dict)
        for entry in self.entries:
            action, _ = self.actions[entry.index]
            if entry.request and action in {"create", "update"}:
                for criteria in self.criteria_met(entry):
                    written[entry.request.type, criteria][entry.index] = entry
        return written

    def criteria_met(self, entry: Entry) -> Iterator[Pairs]:
        """Yields the search criteria that will certainly match the resource that `entry` writes:
        its identifiers, and the entry's own condition. For a Patient, only patient numbers
        count."""
        assert entry.request is not None, "a validated bundle entry must have a request"
        for _, identifier in objects_at(entry.resource or {}, ("identifier",)):
            system = str(identifier.get("system", ""))
            value = str(identifier.get("value", ""))
            if not _is_patient(entry):
                yield (("identifier", value),)
            elif entry.index not in (self.people.numbered(system, value) or ()):
                continue
            yield (("identifier", f"{system}|{value}"),)
        query = entry.request.if_none_exist or entry.request.query
        if query is not None and not _is_patient(entry):
            yield _criteria(query)

    def publish(self, ids: Mapping[int, str]) -> None:
        """Records the final `Type/id` of each bundle entry, so that references to it can be
        rewritten. `ids` has the newly assigned ids by entry index."""
        for name, entry in self.names.entries.items():
            _, existing_id = self.actions[entry.index]
            fhir_id = ids.get(entry.index, existing_id)
            resource = entry.resource
            if resource is not None and fhir_id is not None:
                kind = str(resource["resourceType"])
                self.targets[name] = Target(f"{kind}/{fhir_id}", kind)

    def created(self) -> Iterator[Entry]:
        for entry in self.entries:
            if self.actions[entry.index][0] == "create":
                yield entry

    def recognize(self) -> None:
        """Turns a bundle entry that creates an already stored Patient into an update of that
        resource or, if the entry may not replace it or another entry updates it, into `keep`."""
        planned = set(self.actions.values())
        for entry in filter(_is_patient, self.entries):
            action, matched_id = self.actions[entry.index]
            if action not in {"create", "keep"}:
                continue
            duplicate = self.people.duplicate_of(entry)
            if duplicate is None:
                continue
            existing_id, may_update = duplicate
            is_deleted = ("delete", existing_id) in planned
            matches_another = matched_id not in {None, existing_id}
            if is_deleted or matches_another:
                continue
            updates = may_update and ("update", existing_id) not in planned
            self.actions[entry.index] = ("update" if updates else "keep", existing_id)
            planned.add(self.actions[entry.index])

    def owners(self, arriving: Sequence[Entry]) -> dict[int, Owner]:
        written: dict[int, Entry] = {}
        stored: dict[int, bytes] = {}
        for index, (action, existing_id) in self.actions.items():
            owner = None if existing_id is None else to_owner(existing_id)
            if owner is not None and action in {"update", "keep"}:
                stored[index] = owner
            if action == "create" or index in stored:
                written[index] = self.by_index[index]
        kept = {index for index in stored if self.actions[index][0] == "keep"}
        ownership = Ownership(written, stored, kept, self.locate, self.people)
        owners = ownership.owners([patient.index for patient in arriving])
        for index, (action, existing_id) in self.actions.items():
            entry = self.by_index[index]
            owner = to_owner(existing_id or "")
            request = entry.request
            assert request is not None, "a validated bundle entry must have a request"
            is_conditional_delete = action == "delete" and request.query
            if is_conditional_delete and owner and request.type != "Patient":
                ownership.check_deleted(entry, owner)
        return owners

    def locate(self, reference: str, source: Entry) -> Referent:
        """Returns the bundle entry or stored record named by `reference` in the entry `source`."""
        entry = self.names.find(reference, source)
        if entry is not None:
            return Referent(str((entry.resource or {})["resourceType"]), entry.index)
        condition = conditional(reference)
        if condition is not None:
            ids = self.found.get(Lookup(*condition), ())
        else:
            local = relative(reference, self.base)
            ids = () if local is None else (local[1],)
        return Referent(type_of(reference), None, to_owner(ids[0]) if ids else None)

    def assigned(self, owners: Mapping[int, Owner]) -> dict[int, str]:
        created = sorted(self.created(), key=lambda entry: not _is_patient(entry))
        return {entry.index: self.assign(entry, owners[entry.index]) for entry in created}

    def step(self, entry: Entry, ids: Mapping[int, str], owners: Mapping[int, Owner]) -> Step:
        action, existing_id = self.actions[entry.index]
        request = entry.request
        assert request is not None
        fhir_id = ids.get(entry.index, existing_id)
        if action not in {"create", "update"}:
            return Step(entry, action, request.type, fhir_id)
        assert entry.resource is not None
        written, issues = rewrite(
            entry.resource,
            entry.resource_expression,
            lambda text, use, path: self.replace(text, use, path, entry),
            self.unchanged,
        )
        self.issues += [issue for issue in issues if issue.reason != _NO_MATCH]
        self.conflicts += [issue for issue in issues if issue.reason == _NO_MATCH]
        owner = owners.get(entry.index)
        return Step(entry, action, request.type, fhir_id, without_server_elements(written), owner)

    def replace(self, text: str, use: Use, path: str, source: Entry) -> Target | Issue | None:
        """Returns a replacement for the URL `text` at `path` in the bundle entry `source`, None to
        keep it, or an issue if it is invalid. `use` says whether it is a reference, URI or link."""
        if use != "reference":
            # All entries share `unchanged`, so this must not depend on `source` or `path`.
            name = split_suffix(text)[0]
            named = self.names.entries.get(name)
            return by_table(self.targets, text) if named and named.full_url == name else None
        for name in _candidate_names(text, source):
            if name in self.targets:
                target = self.targets[name]
                return Target(target.text + _fragment(text), target.type)
        return self.replace_outward(text, path, source)

    def replace_outward(self, text: str, path: str, source: Entry) -> Target | Issue | None:
        condition = conditional(text)
        if condition is not None:
            existing_id = self.only_match(*condition, path)
            if existing_id is None:
                return Issue("not-found", _NO_MATCH, "no resource matches the condition", (path,))
            return Target(f"{condition[0]}/{existing_id}", condition[0])
        local = relative(text, self.base)
        if local is not None:
            kind, fhir_id, version = local
            self.external[ExternalReference(kind, fhir_id, version, path, source.index)] = None
            suffix = "" if version is None else f"/_history/{version}"
            return Target(f"{kind}/{fhir_id}{suffix}", kind)
        if form_of(text) is Form.WRONG or text.startswith(("urn:uuid:", "urn:oid:")):
            return Issue(
                "not-found", "bundle.unresolved_reference", "no entry has this fullUrl", (path,)
            )
        return None


_NO_MATCH: Final = "condition.none"


def _conditions(entry: Entry) -> Iterator[Lookup]:
    request = entry.request
    if request is None or request.is_read:
        return
    if request.if_none_exist is not None:
        yield Lookup(request.type, request.if_none_exist)
    if request.query is not None:
        yield Lookup(request.type, request.query)
    for _, reference in entry.references:
        condition = conditional(reference)
        if condition is not None:
            yield Lookup(*condition)


def _candidate_names(reference: str, source: Entry) -> Iterator[str]:
    """Yields each fullUrl or `Type/id` that a reference in the entry `source` could mean."""
    if conditional(reference) is not None:
        yield reference
        return
    bare = split_suffix(reference)[0].partition("/_history/")[0]
    if relative(bare) is None:
        yield bare
        return
    if source.full_url is not None and source.full_url.startswith(("http://", "https://")):
        yield f"{source.full_url.rsplit('/', 2)[0]}/{bare}"
    yield bare


def _criteria(query: str) -> Pairs:
    return tuple(sorted(decode_pairs(query)))


def _fragment(reference: str) -> str:
    _, mark, fragment = reference.partition("#")
    return "" if conditional(reference) else mark + fragment


def _is_patient(entry: Entry) -> bool:
    return entry.resource is not None and entry.resource["resourceType"] == "Patient"


def _method(entry: Entry) -> str:
    assert entry.request is not None
    return entry.request.method


def _several(place: str) -> Issue:
    text = "several resources match the condition"
    return Issue("multiple-matches", "condition.several", text, (place,))


def _repeated(place: str) -> Issue:
    return Issue(
        "duplicate", "bundle.repeated_target", "another entry writes the same resource", (place,)
    )
