"""Defines which patient ids are one person, and which of them governs which (ADR 0071).

This is the only module that reads or writes links. Every rule about a patient asks `person_of`.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from chain.codec import Value
from chain.errors import Rejected
from ledger.ids import derived_categories, organization_owner
from ledger.request import Request
from ledger.schema.identity import PRINCIPAL, PrincipalEntry
from ledger.schema.person import LINKS_MAX, PATIENT_LINKS, LinkKind, PatientLink, PatientLinksEntry
from ledger.state import EntryReader, StateReader

_UNLINKED: Final = PatientLinksEntry((), 0)
_MERGES: Final[tuple[LinkKind, ...]] = ("replaced-by", "replaces")


class Authority(Value, frozen=True):
    """The right of the id `governor` to decide about the id `patient`. Times are block times.

    - `from_ms`: when the right starts. It is `MILLISECONDS_MAX` while a merge is unconfirmed
    - `others_ms`: when it extends to authors other than `home`, the patient's hospital (owner id)
    - `settled_ms`: when the waiting periods of all links between the two ids have ended
    - `join`: the identity change of the join that the right crosses, if any
    - `linked_ms`: when the latest link between the two ids was made
    """

    governor: bytes
    patient: bytes
    from_ms: int = 0
    others_ms: int = 0
    settled_ms: int = 0
    home: bytes | None = None
    join: bytes | None = None
    linked_ms: int = 0

    def start_ms(self, author: bytes | None = None) -> int:
        """Returns when the right starts for the records of `author`, or of any author if None."""
        return self.from_ms if author in {None, self.home} else self.others_ms


class Person(Value, frozen=True):
    """The linked ids of one person. The methods accept only members of `ids`."""

    ids: tuple[bytes, ...]
    """All ids, in the same order whichever was asked for. The card's id in use comes first."""
    _entries: Mapping[bytes, PatientLinksEntry]
    _principals: Mapping[bytes, PrincipalEntry]

    def survivor(self, patient: bytes) -> bytes:
        """Returns the id that the hospital of `patient` still uses after its merges."""
        while found := self.links(patient, "replaced-by"):
            patient = found[0].other
        return patient

    def merged(self, patient: bytes) -> tuple[bytes, ...]:
        """Returns `patient` and the ids merged with it. The one in use comes first."""
        found = [self.survivor(patient)]
        for merged_id in found:
            found += [link.other for link in self.links(merged_id, "replaces")]
        return (found[0], *sorted(found[1:]))

    def join(self, patient: bytes) -> PatientLink | None:
        """Returns the link from `patient`, or an id merged with it, to a card (`other`)."""
        found = (
            link for merged_id in self.merged(patient) for link in self.links(merged_id, "joined")
        )
        return max(found, key=lambda link: link.linked_ms, default=None)

    def has_lapsed(self, join: PatientLink) -> bool:
        """Returns True if a hospital has recovered the card's keys since the link `join`."""
        return join.linked_ms <= self.recovered_ms(join.other)

    def recovered_ms(self, patient: bytes) -> int:
        """Returns the block time of the id's latest key recovery, or 0 if it has had none."""
        return self._entries[patient].recovered_ms

    def covered(self, patient: bytes) -> tuple[bytes, ...]:
        """Returns the ids to which a denial or emergency under `patient` applies, itself first."""
        if len(self.ids) == 1:
            return self.ids
        found = self.ids if self.join(patient) is None else self.merged(patient)
        return tuple(dict.fromkeys((patient, *found)))

    def covering(self, patient: bytes) -> tuple[bytes, ...]:
        """Returns the ids whose denials and emergencies apply to `patient`, itself first."""
        if len(self.ids) == 1:
            return self.ids
        return tuple(dict.fromkeys((patient, *self.merged(patient), *self.merged(self.ids[0]))))

    def governors(
        self, patient: bytes, at_ms: int, author: bytes | None = None
    ) -> tuple[bytes, ...]:
        """Returns the ids whose keys, permissions, proxies and apps apply to `patient` at `at_ms`,
        itself first. For a decision about records, pass the owner id of their `author`."""
        if len(self.ids) == 1:
            return self.ids
        found = (
            authority.governor
            for authority in self.authorities(patient)
            if authority.start_ms(author) <= at_ms
        )
        return tuple(dict.fromkeys(found))

    def governed(self, governor: bytes, at_ms: int) -> tuple[bytes, ...]:
        """Returns the ids that `governor` governs at `at_ms`, itself first."""
        return tuple(
            patient
            for patient in self.covered(governor)
            if governor in self.governors(patient, at_ms)
        )

    def authority(self, governor: bytes, patient: bytes) -> Authority | None:
        """Returns the present or future right of `governor` (any id) over `patient`."""
        found = (
            authority for authority in self.authorities(patient) if authority.governor == governor
        )
        return min(
            found, key=lambda authority: (authority.from_ms, authority.settled_ms), default=None
        )

    def authorities(self, patient: bytes) -> Iterator[Authority]:
        """Yields every present or future right over `patient`, starting with its own."""
        yield Authority(patient, patient)
        for path in self._paths(patient, ()):
            entry, last = self._principals[patient], path[-1]
            if self._principals[last.other].provisional:
                continue
            from_ms = max(step.from_ms for step in path)
            settled_ms = max(step.settled_ms for step in path)
            # No one could object for an id without final keys, so it waits as for first keys.
            waits = entry.provisional or entry.encryption_key is None
            yield Authority(
                last.other,
                patient,
                from_ms,
                settled_ms if waits else from_ms,
                settled_ms,
                organization_owner(entry.organization),
                last.change if last.kind == "joined" else None,
                max(step.linked_ms for step in path),
            )

    def _paths(
        self, patient: bytes, path: tuple[PatientLink, ...]
    ) -> Iterator[tuple[PatientLink, ...]]:
        """Yields each way to continue `path` from `patient`: along merges, and at last one join."""
        for link in self.links(patient, "joined"):
            if not self.has_lapsed(link):
                yield (*path, link)
        for link in self.links(patient, *_MERGES):
            if not path or link.change != path[-1].change:
                yield (*path, link)
                yield from self._paths(link.other, (*path, link))

    def links(self, patient: bytes, *kinds: LinkKind) -> list[PatientLink]:
        """Returns the direct links of `patient` that are of one of `kinds`."""
        return [link for link in self._entries[patient].links if link.kind in kinds]


def person_of(state: EntryReader, patient: bytes) -> Person:
    """Returns the person to whom the id `patient` belongs. An id without links, even an unknown
    one, is a person by itself and costs one lookup."""
    first = PATIENT_LINKS.get(state, patient)
    if first is None:
        return Person((patient,), {patient: _UNLINKED}, {})
    entries, found = {patient: first}, [patient]
    for person_id in found:
        for link in entries[person_id].links:
            if link.kind != "separated" and link.other not in entries:
                entries[link.other] = _entry(state, link.other)
                found.append(link.other)
    principals = {
        person_id: entry for person_id in found if (entry := PRINCIPAL.get(state, person_id))
    }
    person = Person(tuple(found), entries, principals)
    join = person.join(patient)
    cards = person.merged(patient if join is None else join.other)
    return replace(person, ids=tuple(dict.fromkeys((*cards, *sorted(found)))))


def replaced_ids(state: StateReader) -> Iterator[bytes]:
    """Yields the ids that merges have retired. It reads all links, so no rule may call it."""
    for patient, entry in PATIENT_LINKS.scan(state):
        if any(link.kind == "replaced-by" for link in entry.links):
            yield patient


def add_link(request: Request, patient: bytes, link: PatientLink) -> None:
    """Stores `link` for `patient`, and its reverse for the other id, in place of any earlier link
    between the two. Raises `Rejected` if either has too many links."""
    reverse: dict[LinkKind, LinkKind] = {"replaced-by": "replaces", "joined": "joins"}
    back = replace(link, other=patient, kind=reverse.get(link.kind, link.kind))
    _replace_link(request, patient, link.other, link)
    _replace_link(request, link.other, patient, back)


def remove_link(request: Request, patient: bytes, other: bytes) -> None:
    """Removes the link between two ids."""
    _replace_link(request, patient, other)
    _replace_link(request, other, patient)


def record_recovery(request: Request, patient: bytes) -> None:
    """Records that a hospital has replaced or withdrawn the patient's keys, so that their joins and
    erasure requests lapse."""
    entry = replace(_entry(request.state, patient), recovered_ms=request.block.timestamp_ms)
    PATIENT_LINKS.put(request.state, patient, entry=entry)


def _entry(state: EntryReader, patient: bytes) -> PatientLinksEntry:
    return PATIENT_LINKS.get(state, patient) or _UNLINKED


def _replace_link(request: Request, patient: bytes, other: bytes, *added: PatientLink) -> None:
    entry = _entry(request.state, patient)
    links = [*(link for link in entry.links if link.other != other), *added]
    if len(links) > LINKS_MAX:
        raise Rejected("patient.too_many_links", "change")
    entry = replace(entry, links=tuple(sorted(links, key=lambda link: link.other)))
    PATIENT_LINKS.put(request.state, patient, entry=None if entry == _UNLINKED else entry)


def category_pairs(state: EntryReader, patient: bytes, other: bytes) -> dict[bytes, bytes]:
    """Maps the built-in and general categories of `patient` to those of the id `other`."""
    pairs = dict(
        zip(*(derived_categories(owner).values() for owner in (patient, other)), strict=True)
    )
    entries = (PRINCIPAL.get(state, owner) for owner in (patient, other))
    own, theirs = (entry.general if entry else None for entry in entries)
    # A hospital chooses the general category's id, and must not pass off a built-in one as it.
    if own and theirs and {own, theirs}.isdisjoint((*pairs, *pairs.values())):
        pairs[own] = theirs
    return pairs


def counterparts(
    state: EntryReader, categories: tuple[bytes, ...], patient: bytes, other: bytes
) -> tuple[bytes, ...]:
    """Translates `categories` of `patient` to the id `other`. Those without a match are kept."""
    if patient == other or not categories:
        return categories
    pairs = category_pairs(state, patient, other)
    return tuple(pairs.get(category, category) for category in categories)


def counterpart(state: EntryReader, category: bytes, patient: bytes, other: bytes) -> bytes:
    """Like `counterparts`, for one category."""
    return counterparts(state, (category,), patient, other)[0]
