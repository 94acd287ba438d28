"""Decides how an HL7 v2 message changes its Patient resource."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from gateway.fhir.names import Resource
from gateway.hl7v2 import identity
from gateway.hl7v2.arrival import Arrival
from gateway.hl7v2.identity import Known
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.resources import Converted, Person, apply, is_older, stamped
from gateway.repository.store import ResourceStore


class PatientUpdate(NamedTuple):
    """`patient` is the resource to store, or None if nothing changes. `is_latest` is false if the
    message is outdated, or may not change the patient's details."""

    patient: Resource | None
    is_latest: bool
    warnings: tuple[Problem, ...] = ()


def update_patient(
    store: ResourceStore,
    arrival: Arrival,
    known: Known | None,
    before: Resource | None,
    *,
    is_overruled: Callable[[Converted], bool],
) -> PatientUpdate:
    """Applies a message to the stored patient `known`, whose resource is `before`. Both are None
    for a new patient. `is_overruled` tells whether the details would only undo a FHIR update.
    Blocking. Raises `Rejected` if the message may be about another person."""
    person, is_master = arrival.person, arrival.sender.master
    pid = person.patient
    if person.prior and not is_master:
        text = "this sender may not merge patients or change their numbers; set master = true"
        raise Rejected(Problem("hl7v2.not_master", text, "MRG"))
    if known is None or before is None:
        patient = identity.renumbered(pid.resource, person)
        if not is_master:  # Without a time, any message from a master can replace it.
            del patient["extension"]
        return PatientUpdate(patient, is_latest=is_master)
    differing = identity.differences(store, known.record, pid)
    if not is_master or (known.is_retired and differing):
        if differing not in {(), ("name",)}:
            raise identity.another_person(differing)
        warnings = (identity.OTHER_FAMILY_NAME,) if differing else ()
        return PatientUpdate(None, is_latest=False, warnings=warnings)
    if len(differing) > 1:
        raise identity.another_person(differing)
    if known.is_retired:  # The number stays with the Patient that was merged into this one.
        pid = replace(pid, changes={**pid.changes, "identifier": []})
    return _corrected(store, person, pid, before, is_overruled=is_overruled(pid))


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
    identity.check_correction(before, after)
    return PatientUpdate(None if after == before else after, is_latest=not is_late)
