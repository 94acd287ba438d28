"""Tells erased care, which no write may bring back, from new care, which is always stored."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import tzinfo
from typing import Final

from chain.types import DAY_MS
from client.bundle import objects_at
from gateway.fhir.demographics import demographics_of
from gateway.fhir.names import EVENT_TIME, RETURNED, Resource
from gateway.fhir.search.extract import Extractor, identifier_token
from gateway.fhir.search.ranges import parse_date
from gateway.index.outside_names import (
    ErasedName,
    Extent,
    Identifier,
    identifiers,
    is_erased_record,
    report_time,
)
from gateway.repository.store import ResourceStore
from ledger.identity.links import person_of
from ledger.schema.care import ERASURE
from ledger.state import decoded
from node.backend import Busy

_TIMES: Final = (
    "authored",
    "authoredOn",
    "created",
    "date",
    "dateAsserted",
    "effectiveDateTime",
    "effectiveInstant",
    "issued",
    "occurrenceDateTime",
    "performedDateTime",
    "recorded",
    "recordedDate",
    "started",
    "whenHandedOver",
)
"""The elements that say when care was given or recorded. An onset can be much earlier."""
_PERIODS: Final = ("period", "effectivePeriod", "performedPeriod")
_STANDING: Final = frozenset({"AllergyIntolerance", "Coverage", "Device", "RelatedPerson"})
"""The types that each visit states again under the same name."""


def identifiers_of(resource: Resource) -> list[Identifier]:
    """Returns the names that `resource` has within its person."""
    kind = str(resource["resourceType"])
    tokens = (
        identifier_token(kind, str(identifier.get("system", "")), str(identifier.get("value", "")))
        for _, identifier in objects_at(resource, ("identifier", "masterIdentifier"))
    )
    return identifiers(kind, filter(None, tokens))


def reported_since(resource: Resource, erasure: ErasedName, zone: tzinfo) -> tuple[int, int] | None:
    """Returns the `report_time` of `resource`, unless it precedes the day of `erasure`."""
    reported = report_time(Extractor(zone).entry(resource))
    return reported if reported and reported[1] > erasure.day * DAY_MS else None


class ErasedCare:
    """What was erased of one person, whose pseudonym is `patient` unless they are unknown. `sent`
    are the Patients that a write has for them, and `erased_ids` the erasures of those Patients'
    client-assigned ids.

    All calls are blocking, and raise `Busy` for a name whose erasure the gateway has not finished.
    """

    def __init__(
        self,
        store: ResourceStore,
        patient: bytes | None,
        sent: Iterable[Resource],
        erased_ids: Iterable[ErasedName] = (),
    ) -> None:
        self._names, self._zone = store.names, store.time_zone
        self._state = state = decoded(store.chain.state)
        ids = () if patient is None else person_of(state, patient).merged(patient)
        self._with_erasures = [
            patient_id for patient_id in ids if ERASURE.page(state, patient_id, 1)
        ]
        stored = dict(pair for patient_id in ids for pair in store.persons.patients_of(patient_id))
        people = [person for resource in sent if (person := demographics_of(resource, 0))]
        if people:
            self._check_forgotten(stored)
        numbers = store.names.numbers([*stored.values(), *people])
        self._person: list[bytes | str] = [*ids, *numbers]
        erasures = [*store.names.erased_numbers(numbers).values(), *erased_ids]
        self.erasure = max(erasures, default=None)
        """The latest erasure of a name of the person, as opposed to one of their records."""

    def among[K](self, new: Mapping[K, Resource], *, by_date: bool = True) -> dict[K, ErasedName]:
        """Returns those of the `new` resources, which one write creates, that are erased care. They
        have an erased name or, with `by_date`, date from before the person's erasure."""
        named = {key: identifiers_of(resource) for key, resource in new.items()}
        erased = self.names([name for identifiers in named.values() for name in identifiers])
        found = {
            key: erased[name]
            for key, names in named.items()
            for name in names
            if name in erased and not self._is_later_report(new[key], name, erased[name])
        }
        visits = {
            key: resource
            for key, resource in new.items()
            if resource["resourceType"] == "Encounter"
        }
        for key, erasure in list(found.items()):
            is_standing = new[key]["resourceType"] in _STANDING and erasure.extent != Extent.RECORD
            others = (encounter for visit, encounter in visits.items() if visit not in found)
            if is_standing and any(
                self._is_past(encounter, erasure) is not True for encounter in others
            ):
                del found[key]
        if by_date and self.erasure is not None:
            have_ended = bool(visits) and all(map(self.is_past, visits.values()))
            for key, resource in new.items():
                if self.is_past(resource) or (have_ended and not self.is_dated_later(resource)):
                    found[key] = self.erasure
        return found

    def names(self, names: Sequence[Identifier]) -> dict[Identifier, ErasedName]:
        """Returns the erasure of each of `names` that has one."""
        # The index is read first, because an erasure moves a name from there to the erased ones.
        for name in names:
            self._check_forgotten(self._names.with_identifier(name, self._with_erasures))
        return self._names.erased_identifiers(names, self._person)

    def is_past(self, resource: Resource) -> bool:
        """Returns whether `resource` is dated before the day of the person's erasure."""
        return self.erasure is not None and self._is_past(resource, self.erasure) is True

    def is_dated_later(self, resource: Resource) -> bool:
        """Returns whether `resource` is dated on or after the day of the person's erasure."""
        return self.erasure is not None and self._is_past(resource, self.erasure) is False

    def _is_past(self, resource: Resource, erasure: ErasedName) -> bool | None:
        """Returns whether `resource` precedes the day of `erasure`, or None if it does not say."""
        extensions = [extension for _, extension in objects_at(resource, ("extension",))]
        events = [
            extension.get("valueInstant")
            for extension in extensions
            if extension.get("url") == EVENT_TIME
        ]
        # A recent message proves nothing, because routine updates repeat old facts.
        if any(_precede(events, erasure, self._zone)):
            return True
        periods = [period for _, period in objects_at(resource, _PERIODS)]
        if not all(_precede([period.get("start") for period in periods], erasure, self._zone)):
            return False
        times = [*map(resource.get, _TIMES), *(period.get("end") for period in periods)]
        times += [
            extension.get("valueDate")
            for extension in extensions
            if extension.get("url") == RETURNED
        ]
        is_past = min(_precede(times, erasure, self._zone), default=None)
        # A message about a new visit lists an allergy with the date on which it was first found.
        return None if is_past and events and resource["resourceType"] in _STANDING else is_past

    def _is_later_report(self, resource: Resource, name: Identifier, erasure: ErasedName) -> bool:
        reported = reported_since(resource, erasure, self._zone)
        return reported is not None and not self.names([name._replace(reported=reported)])

    def _check_forgotten(self, indexed: Iterable[bytes]) -> None:
        if any(is_erased_record(self._state, record) for record in indexed):
            raise Busy("gateway.behind", "the gateway is still erasing these records")


def _precede(times: Iterable[object], erasure: ErasedName, zone: tzinfo) -> list[bool]:
    """Returns for each FHIR date among `times` whether it ends before the day of `erasure`."""
    ranges = (parse_date(time, zone) for time in times if isinstance(time, str))
    return [span.high <= erasure.day * DAY_MS for span in ranges if span is not None]
