"""To whom a resource belongs: the patient whom it is about, or the organization itself.

The id of a record begins with its owner, and only keys of the owner's categories open it, so this
is decided before ids are assigned. A mistake shows a record to the wrong patient, or to every
member: where the signs disagree, the resource is refused. docs/fhir.md has the rules, under "Whose
a resource is".
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from client.bundle import ADMINISTRATIVE_TYPES, PARTY_ELEMENTS, SUBJECT_ELEMENTS, objects_at
from client.fhir_json import Value
from gateway.fhir.model.bundles import Entry, Resource
from gateway.fhir.model.outcome import FhirProblem, Issue, problem
from gateway.fhir.model.references import references, type_of

SHAREABLE_TYPES: Final = ADMINISTRATIVE_TYPES | {"Device", "Group"}
"""The types that can belong to an organization, whose records every member can read."""
_TELLING_TYPES: Final = frozenset({"Device", "Medication"})
"""Shareable, but they tell something about a patient if they are written for only one."""


@dataclass(frozen=True, slots=True)
class NewPatient:
    """The owner is the patient whom entry `index` of this bundle creates."""

    index: int


@dataclass(frozen=True, slots=True)
class KnownPatient:
    """The owner is the patient whose pseudonym is `patient`."""

    patient: bytes


@dataclass(frozen=True, slots=True)
class OwnOrganization:
    """The organization of the gateway owns it, and every member can open it."""


Owner = NewPatient | KnownPatient | OwnOrganization


class People(Protocol):
    """What the hospital knows of its patients."""

    def person(self, owner: bytes) -> bytes | None:
        """The pseudonym in use for the patient `owner`; None if that is an organization."""
        ...

    def numbered(self, system: str, value: str) -> Collection[int | bytes] | None:
        """Who has this number: entries of the bundle, and pseudonyms. None if numbers of this
        system identify nobody."""
        ...

    def sent_again(self, entry: Entry) -> tuple[str, bool] | None:
        """The id of the stored Patient that `entry` would duplicate, and whether the caller may
        update it."""
        ...


class Referent(NamedTuple):
    """What a reference leads to: an `entry` of the bundle, or a record of the owner `stored`."""

    type: str | None
    entry: int | None = None
    stored: bytes | None = None


class PatientReference(NamedTuple):
    """The patient whom `reference` names, as it was written; `expression` says where."""

    reference: str
    expression: str


def subjects(resource: Resource) -> Iterator[PatientReference]:
    """Every reference in `resource` to its patient; URNs may turn out to denote something else."""
    for path, each, _ in _mentions(resource):
        text = each.get("reference")
        if isinstance(text, str) and type_of(text) in {None, "Patient"}:
            yield PatientReference(text, f"{resource.get('resourceType')}.{path}.reference")


def _mentions(resource: Resource) -> Iterator[tuple[str, Resource, bool]]:
    """The References that can say whom `resource` is about: the path, the Reference, and whether
    it has to be a patient."""
    for path, each in objects_at(resource, SUBJECT_ELEMENTS):
        yield path, each, True
    parties = PARTY_ELEMENTS.get(str(resource.get("resourceType")), ())
    contained = [f"contained.{each}" for each in SUBJECT_ELEMENTS]
    for path, each in objects_at(resource, (*parties, *contained)):
        yield path, each, False


def attachment_urls(value: Value) -> Iterator[str]:
    """Every `url` inside `value`, among them those by which Attachments refer to a Binary."""
    if isinstance(value, dict) and isinstance(url := value.get("url"), str):
        yield url
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from attachment_urls(each)


@dataclass(slots=True)
class _Signs:
    """What one resource says of its patient. `binding` lead to the patient or to records of
    theirs, each with its FHIRPath. `hints` decide nothing, but forbid a guess that they contradict.
    `unclear`: it mentions somebody who may be any patient."""

    binding: list[tuple[Referent, str]] = field(default_factory=list)
    hints: list[Referent] = field(default_factory=list)
    unclear: bool = False


class Ownership:
    """Finds the owners of what one transaction writes."""

    def __init__(
        self,
        written: Mapping[int, Entry],
        stored: Mapping[int, bytes],
        locate: Callable[[str, Entry], Referent],
        people: People,
    ) -> None:
        """`written` are the entries that create or update, `stored` the owners of the entries that
        exist already, both by index. `locate` resolves a reference in an entry."""
        self._written, self._stored, self._locate, self._people = written, stored, locate, people
        self._owners = {index: self._stored_owner(owner) for index, owner in stored.items()}
        self._signs: dict[int, _Signs] = {}
        self._problems: dict[int, FhirProblem] = {}

    def owners(self, arriving: Collection[int]) -> dict[int, Owner]:
        """The owners of the new resources. `arriving` are the entries that bring a Patient, new or
        sent again. Raises `FhirProblem`, also for an update that is about somebody else."""
        for index in arriving:
            self._owners.setdefault(index, NewPatient(index))
        self._each(self._read, [i for i, e in self._written.items() if _type(e) != "Patient"])
        self._follow_references()
        self._follow_referrers()
        persons = {self._person(each) for each in self._owners.values()} - {OwnOrganization()}
        only = self._owners[min(arriving)] if arriving and len(persons) == 1 else None
        self._each(lambda index: self._guess(index, only), self._open())
        self._each(self._check, [each for each in self._signs if each in self._owners])
        if self._problems:
            found = [each for _, each in sorted(self._problems.items())]
            raise FhirProblem(found[0].status, *(issue for each in found for issue in each.issues))
        return {index: self._owners[index] for index in self._written if index not in self._stored}

    def _each(self, work: Callable[[int], None], indexes: Collection[int]) -> None:
        for index in indexes:
            try:
                work(index)
            except FhirProblem as refusal:
                self._problems[index] = refusal

    def _open(self) -> list[int]:
        return [each for each in self._signs if each not in self._owners]

    # What a resource says.

    def _read(self, index: int) -> None:
        entry, signs = self._written[index], _Signs()
        assert entry.resource is not None, "what is written has a content"
        for path, mention, is_subject in _mentions(entry.resource):
            where = f"{entry.resource_expression}.{path}"
            found = self._mentioned(entry, mention, where)
            if self._is_personal(found):
                by = "reference" if "reference" in mention else "identifier"
                signs.binding.append((found, f"{where}.{by}"))
            elif is_subject or found.type == "Patient":
                raise _no_patient(where)
            elif found.type not in SHAREABLE_TYPES or _type(entry) == "Binary":
                signs.unclear = True
        if not signs.binding:
            self._read_references(entry, entry.resource, signs)
        self._signs[index] = signs

    def _read_references(self, entry: Entry, resource: Resource, signs: _Signs) -> None:
        for path, text in references(resource):
            found = self._locate(text, entry)
            if found.type in ADMINISTRATIVE_TYPES or text.startswith("#"):
                continue
            if found.entry is None and found.stored is None:
                signs.unclear |= found.type not in SHAREABLE_TYPES
            elif found.type != "Patient" and self._is_personal(found):
                signs.binding.append((found, f"{entry.resource_expression}.{path}"))
            else:
                # A parent can be the performer, and a pump serves one patient after another.
                signs.hints.append(found)
        for _, each in objects_at(resource, ("contained",)):
            signs.unclear |= each.get("resourceType") not in SHAREABLE_TYPES

    def _mentioned(self, entry: Entry, mention: Resource, where: str) -> Referent:
        """What a Reference leads to, by its literal reference and by its identifier."""
        text, kind = mention.get("reference"), mention.get("type")
        found = Referent(kind if isinstance(kind, str) else None)
        if isinstance(text, str):
            found = self._locate(text, entry)
        numbered = self._numbered(mention) if found.type in {None, "Patient"} else None
        if self._is_personal(found):
            if numbered and self._person(self._owner(found)) not in numbered:
                cause = "the reference and the identifier name different patients"
                raise problem(409, "patient.another_person", cause, f"{where}.identifier")
            return found
        if isinstance(text, str) and text.startswith("#"):
            return found
        if numbered is not None:
            if len(numbered) != 1:
                cause = "no patient has this number, or several have"
                fix = "create the Patient first, or name them by id"
                raise problem(412, "reference.not_identifying", cause, where, fix=fix)
            return next(iter(numbered.values()))
        if found.type == "Patient" and text is not None:
            cause = "the Patient does not exist on this server"
            raise problem(400, "reference.unknown", cause, f"{where}.reference", code="not-found")
        if found.type is None and str(text).startswith(("urn:uuid:", "urn:oid:")):
            cause, where = "no entry has this fullUrl", f"{where}.reference"
            raise problem(400, "bundle.unresolved_reference", cause, where, code="not-found")
        return found

    def _numbered(self, mention: Resource) -> dict[Owner | None, Referent] | None:
        """The people who have the identifier of a Reference; None if it is no patient's number."""
        match mention.get("identifier"):
            case {"system": str(system), "value": str(value)}:
                holders = self._people.numbered(system, value)
            case _:
                holders = None
        if holders is None:
            return None
        found = [
            Referent("Patient", each) if isinstance(each, int) else Referent("Patient", None, each)
            for each in holders
        ]
        return {self._person(self._owner(each)): each for each in found}

    # What follows from it.

    def _follow_references(self) -> None:
        """Gives a resource the owner of what it is bound to, through any number of entries."""
        waiting: defaultdict[int | None, list[int]] = defaultdict(list)
        ready = self._open()
        for index in ready:
            for found, _ in self._signs[index].binding:
                waiting[found.entry].append(index)
        while ready:
            index = ready.pop()
            if index in self._owners:
                continue
            owners = (self._owner(found) for found, _ in self._signs[index].binding)
            if (owner := next(filter(None, owners), None)) is not None:
                self._owners[index] = owner
                ready += waiting.pop(index, ())

    def _follow_referrers(self) -> None:
        """Gives a resource the owner of those that refer to it, if they are about one patient."""
        wanting = {
            index
            for index in self._open()
            if _type(self._written[index]) not in SHAREABLE_TYPES - _TELLING_TYPES
            and not _is_shared(self._written[index])
            and not self._signs[index].unclear
        }
        if not wanting:
            return
        referrers: defaultdict[int | None, dict[Owner | None, Owner]] = defaultdict(dict)
        for index, entry in self._written.items():
            owner = self._owners.get(index)
            if isinstance(owner, NewPatient | KnownPatient):
                literal = (text for _, text in references(entry.resource))
                for text in (*literal, *attachment_urls(entry.resource)):
                    referrers[self._locate(text, entry).entry][self._person(owner)] = owner
        for index in wanting:
            if len(referrers[index]) == 1:
                (self._owners[index],) = referrers[index].values()
        self._follow_references()

    def _guess(self, index: int, only: Owner | None) -> None:
        """What nothing else decides goes with the `only` patient of the bundle, so that one key
        opens all that came together; else to the organization, if it can."""
        entry = self._written[index]
        if self._signs[index].unclear:
            raise _no_patient(entry.resource_expression)
        if only is not None and not _is_shared(entry):
            self._owners[index] = only
        elif _type(entry) in SHAREABLE_TYPES:
            self._owners[index] = OwnOrganization()
        else:
            raise _no_patient(entry.resource_expression)

    def _check(self, index: int) -> None:
        signs, person = self._signs[index], self._person(self._owners[index])
        here, is_update = self._written[index].resource_expression, index in self._stored
        for found, where in signs.binding:
            if self._person(self._owner(found)) not in {person, None}:
                raise _owner_changed(where) if is_update else _several(where)
        hinted = {self._person(self._owner(each)) for each in signs.hints}
        others = hinted - {person, None, OwnOrganization()}
        if not is_update and others:
            raise _no_patient(here)
        if is_update and person == OwnOrganization() and (others or signs.unclear):
            raise _owner_changed(here)

    def _is_personal(self, found: Referent) -> bool:
        """True for a Patient who is here or in the bundle, and for a record about one."""
        there = found.entry is not None or isinstance(self._owner(found), KnownPatient)
        return there and found.type not in SHAREABLE_TYPES

    def _owner(self, found: Referent) -> Owner | None:
        if found.entry is not None:
            return self._owners.get(found.entry)
        return None if found.stored is None else self._stored_owner(found.stored)

    def _stored_owner(self, owner: bytes) -> Owner:
        return OwnOrganization() if self._people.person(owner) is None else KnownPatient(owner)

    def _person(self, owner: Owner | None) -> Owner | None:
        """The same value for all pseudonyms of one person."""
        if isinstance(owner, KnownPatient):
            return KnownPatient(self._people.person(owner.patient) or owner.patient)
        return owner


def _type(entry: Entry) -> str:
    return str((entry.resource or {}).get("resourceType"))


def _is_shared(entry: Entry) -> bool:
    """True for what is written so that later bundles, about other patients, find it again."""
    request = entry.request
    assert request is not None, "what has no request was refused"
    findable = request.if_none_exist is not None or request.method == "PUT"
    return findable and _type(entry) in SHAREABLE_TYPES


def _no_patient(where: str) -> FhirProblem:
    cause = "it is not clear which patient on this server the resource is about"
    fix = "name the Patient as its subject, by id or by a number of theirs"
    return FhirProblem(400, Issue("business-rule", "bundle.no_patient", cause, (where,), fix))


def _several(where: str) -> FhirProblem:
    cause, fix = "the resource is about several patients", "write one for each patient"
    return problem(400, "bundle.several_patients", cause, where, code="business-rule", fix=fix)


def _owner_changed(where: str) -> FhirProblem:
    cause = "it belongs to another patient or to the organization, which an update cannot change"
    fix = "create a new resource for this patient"
    return problem(422, "record.owner_changed", cause, where, code="business-rule", fix=fix)
