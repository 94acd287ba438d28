"""Finds the other IDs under which a reader may read the person whose chart they have opened.

This links nothing. Namesakes cannot be told apart here, so the reader only gets a warning.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

from gateway.core.errors import ReadError
from gateway.fhir.grades import may_be_same, shares_a_name
from gateway.index.record_index import RecordIndex
from gateway.patients.persons import Persons
from gateway.records.permissions import Permissions
from ledger import queries
from ledger.identity.links import person_of
from ledger.identity.persons import survivor
from ledger.ids import owner_of


def other_patients(
    index: RecordIndex, permissions: Permissions, patients: Collection[bytes]
) -> dict[bytes, str]:
    """Returns the pseudonyms, other than `patients`, under which a member has written a Patient
    that fits one of this hospital's own for `patients`, each with that member. Blocking."""
    found = {}
    for patient in patients:
        for own, other in index.persons.others_born_with(patient):
            pseudonym = owner_of(other.record)
            if pseudonym in patients or not shares_a_name(own.person, other.person):
                continue
            ours = index.described(own.record, own.person)
            if not may_be_same(ours, index.described(other.record, other.person)):
                continue
            # The warning tells something of both Patients, so the reader must be able to read both.
            with suppress(ReadError):
                permissions.plan(own.record)
                member = permissions.plan(other.record).entry.organization
                if member is not None:  # A patient could claim anyone's name.
                    found[survivor(permissions.state, pseudonym)] = member
    return found


def unidentified_senders(
    persons: Persons,
    permissions: Permissions,
    patients: Collection[bytes],
    unidentified: Iterable[bytes],
) -> set[str]:
    """Returns the hospitals of those `unidentified` patients whom the reader may read, and who
    could be one of this hospital's own `patients`. Blocking."""
    members = set()
    for incoming in unidentified:
        if not set(person_of(permissions.state, incoming).ids).isdisjoint(patients):
            continue
        with suppress(ReadError):
            entry = queries.principal(permissions.state, incoming)
            if entry is not None and permissions.sees_any(incoming):
                members.add(entry.organization)
    return members if members and any(map(persons.patients_of, patients)) else set()
