"""Decides whether an HL7 v2 message is about the patient with its number, and how it changes their
Patient resource."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from msgspec import structs

from chain import exact_json
from gateway.fhir.demographics import Demographics, changes, contradictions, is_unnamed
from gateway.fhir.names import Resource
from gateway.hl7v2 import identity
from gateway.hl7v2.arrival import Arrival
from gateway.hl7v2.identity import Known, another_person, details
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.resources import Converted, Person, apply, is_older, stamped
from gateway.patients.given_names import Fit, fit
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.records.decrypting import Opened
from gateway.repository.context import Context
from gateway.repository.store import ResourceStore
from ledger.ids import owner_of

FORMER_MAX: Final = 16
"""The maximum number of a Patient's latest corrections that a message may be unaware of."""
OTHER_FAMILY_NAME: Final = Problem(
    "hl7v2.other_family_name",
    "the message was filed, but the Patient has another family name; check which one is right",
    "PID",
    5,
)
FORMER_DETAILS: Final = Problem(
    "hl7v2.former_details",
    "the message was filed, but its patient's details have been corrected since; update them in "
    "the sending system",
    "PID",
)
CONFIRMED_DETAILS: Final = Problem(
    FORMER_DETAILS.code,
    "the message was filed, because staff have confirmed its patient before, but the Patient has "
    "other details; update them in the sending system",
    "PID",
)
DETAILS_CHANGED: Final = Problem(
    "hl7v2.details_changed",
    "the message has another given name or birth date than the Patient had; compare the Patient's "
    "versions, and check that the message is not about a twin or another person",
    "PID",
)
_UPDATES: Final = ("ADT^A08", "ADT^A31")
"""The events that may replace one of `_LASTING_DETAILS`."""
_LASTING_DETAILS: Final = frozenset({"birthDate", "name.given"})


class PatientUpdate(NamedTuple):
    """`patient` is the resource to store, or None if nothing changes. `is_latest` is false if the
    message is outdated, or may not change the patient's details."""

    patient: Resource | None
    is_latest: bool
    warnings: tuple[Problem, ...] = ()


async def former_details(
    context: Context, pid: Converted, record: bytes, stored: Resource
) -> list[Demographics]:
    """Returns the details that the Patient `record` had before its corrections. It reads nothing if
    `pid`, a message's Patient, agrees with the `stored` one."""
    if not contradictions(details(pid.resource), details(stored)):
        return []
    entry = await context.in_thread(lambda: context.store.persons.entry(record))
    corrections = entry.corrections[-FORMER_MAX:] if entry else ()
    versions = await context.read_stored([(record, fix.version - 1) for fix in corrections])

    def parse() -> list[Demographics]:
        opened = [version for version in versions if isinstance(version, Opened)]
        patients = [exact_json.parse(version.content) for version in opened]
        return [details(patient) for patient in patients if isinstance(patient, dict)]

    return await context.in_thread(parse)


def update_patient(
    store: ResourceStore,
    arrival: Arrival,
    known: Known | None,
    before: Resource | None,
    *,
    is_overruled: Callable[[Converted], bool],
    former: Sequence[Demographics] = (),
) -> PatientUpdate:
    """Applies a message to the stored patient `known`, whose resource is `before`. Both are None
    for a new patient. `is_overruled` tells whether the details would only undo a FHIR update, and
    `former` is the result of `former_details`.
    Blocking. Raises `Rejected` if the message may be about another person."""
    person, is_master = arrival.person, arrival.sender.master
    pid = person.patient
    if person.prior and not is_master:
        text = "this sender may not merge patients or change their numbers; set master = true"
        raise Rejected(Problem("hl7v2.not_master", text, "MRG"))
    if arrival.confirmed is not None:
        _check_confirmed(store, arrival, known)
        return PatientUpdate(None, is_latest=False)
    if known is None or before is None:
        patient = identity.renumbered(pid.resource, person)
        if not is_master:  # Without a time, any message from a master can replace it.
            del patient["extension"]
        return PatientUpdate(patient, is_latest=is_master)
    stated, stored = structs.replace(details(pid.resource), numbers=()), details(before)
    differing = _differences(store, known, stated, stored)
    # In a merge, the details may well be those of the other registration.
    may_be_twin = not person.prior and fit(stated, stored) is not Fit.EXACT
    if may_be_twin and store.known_patients.fits_another_better(known.record, stated):
        raise another_person(differing or ("name.given",))
    if differing and not _may_correct(arrival, known, before, differing):
        warning = _tolerated(store, arrival, known, former, differing)
        return PatientUpdate(None, is_latest=False, warnings=(warning,))
    if not is_master:
        return PatientUpdate(None, is_latest=False)
    _check_one_change(arrival, stored, differing)
    if known.is_retired:  # The number stays with the Patient that was merged into this one.
        pid = replace(pid, changes={**pid.changes, "identifier": []})
    update = _corrected(store, person, pid, before, is_overruled=is_overruled(pid))
    changed = changes(stored, details(update.patient or before))
    _check_one_change(arrival, stored, changed)
    replaced = _replaced(arrival, stored, (*differing, *changed))
    _check_may_replace(arrival, replaced)
    return update._replace(warnings=(DETAILS_CHANGED,) if replaced else ())


def _check_confirmed(store: ResourceStore, arrival: Arrival, known: Known | None) -> None:
    if arrival.person.prior:
        text = "a merge or number change cannot be confirmed; correct the Patient and retry it"
        raise Rejected(Problem(CONTRADICTED, text, "MRG"))
    if arrival.confirmed not in identity.pseudonyms(store, known):
        raise another_person(("identifier",))


def _differences(
    store: ResourceStore, known: Known, stated: Demographics, stored: Demographics
) -> tuple[str, ...]:
    try:
        store.known_patients.check_matches_record(known.record, stated, current=stored)
    except AnotherPerson as other:
        return other.elements
    return ()


def _is_unnamed(arrival: Arrival, person: Demographics) -> bool:
    """Returns whether a sender uses the given name of `person` for newborns. Senders repeat one
    another's placeholders, so those of all count."""
    senders = (arrival.sender, *arrival.intake.senders.values())
    return is_unnamed(person, [name for sender in senders for name in sender.placeholder_names])


def _may_correct(
    arrival: Arrival, known: Known, before: Resource, differing: Sequence[str]
) -> bool:
    """Returns whether a message's `differing` details may be meant to replace the stored ones."""
    pid = arrival.person.patient
    if not arrival.sender.master or known.is_retired:
        return False
    if len(differing) > 1 and is_older(pid, before):
        return False
    if arrival.conversion.event not in _UPDATES and _replaced(arrival, details(before), differing):
        return False
    if "name.given" in differing and _is_unnamed(arrival, details(pid.resource)):
        return _is_unnamed(arrival, details(before))  # A placeholder never replaces a name.
    return True


def _replaced(arrival: Arrival, stored: Demographics, changed: Sequence[str]) -> list[str]:
    """Returns the `_LASTING_DETAILS` that a message replaces, given the details that it has
    `changed`. Naming a newborn replaces none."""
    stated = details(arrival.person.patient.resource)
    if stated.givens and _is_unnamed(arrival, stored) and not _is_unnamed(arrival, stated):
        return []
    replaced = set(_LASTING_DETAILS.intersection(changed))
    given_names = fit(stated, stored)
    if given_names is Fit.OTHER:
        replaced.add("name.given")
    elif given_names is Fit.EXACT:
        replaced.discard("name.given")
    return sorted(replaced)


def _check_may_replace(arrival: Arrival, replaced: Sequence[str]) -> None:
    """Rejects an admission or any other event with another person's details, such as a twin's."""
    if replaced and arrival.conversion.event not in _UPDATES:
        raise another_person(replaced)


def _check_one_change(arrival: Arrival, stored: Demographics, changed: Sequence[str]) -> None:
    """Rejects a change of several details, which may describe another person. Naming a newborn
    does not count."""
    if len(changed) > 1 and _is_unnamed(arrival, stored):
        changed = [detail for detail in changed if detail != "name.given"]
    if len(changed) > 1:
        raise another_person(changed)


def _tolerated(
    store: ResourceStore,
    arrival: Arrival,
    known: Known,
    former: Sequence[Demographics],
    differing: tuple[str, ...],
) -> Problem:
    """Returns the warning for a message that is filed despite its `differing` details, or raises
    `Rejected`."""
    stated = details(arrival.person.patient.resource)
    if store.known_patients.fits_another(owner_of(known.record), stated):
        raise another_person(differing)
    if _was_confirmed(store, arrival, known, stated):
        return CONFIRMED_DETAILS
    if "name.given" in differing:
        # A real name may have been corrected because it was a twin's, and twins' placeholders
        # differ only at the end.
        if not _is_unnamed(arrival, stated):
            raise another_person(differing)
        former = [earlier for earlier in former if earlier.givens == stated.givens]
    complete = [earlier for earlier in former if all(map(earlier.values, differing))]
    if not all(contradictions(stated, earlier) for earlier in complete):
        return FORMER_DETAILS
    if differing == ("name",):
        return OTHER_FAMILY_NAME
    raise another_person(differing)


def _was_confirmed(
    store: ResourceStore, arrival: Arrival, known: Known, stated: Demographics
) -> bool:
    if arrival.person.prior:  # Staff cannot confirm a merge or a number change.
        return False
    confirmations, sender = arrival.intake.history.confirmations, arrival.sender.name
    patients = identity.pseudonyms(store, known)
    return any(confirmations.is_confirmed(sender, patient, stated) for patient in patients)


def _corrected(
    store: ResourceStore, person: Person, pid: Converted, before: Resource, *, is_overruled: bool
) -> PatientUpdate:
    is_late = is_older(pid, before)
    after = before
    if not is_overruled and not is_late:
        after = apply(pid, before, {}).get(pid.placeholder, before)
    if renumbering := identity.renumbering(store, person, before, is_late=is_late):
        after = identity.renumbered(after, renumbering)
        if not is_late and after != before:
            after = stamped(pid, after)
    return PatientUpdate(None if after == before else after, is_latest=not is_late)
