"""Matches Patient resources to the hospital's known patients.

The demographics come from the current versions of this organization's Patient records. The record
index keeps them up to date through updates, deletions and erasures, however those were submitted.
The ledger determines which pseudonyms belong to the same person.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import combinations
from typing import Final, NamedTuple

from gateway.fhir.model.demographics import (
    Demographics,
    contradictions,
    identity_conflicts,
    issued_by,
)
from gateway.keys.vault import Vault
from gateway.turns import awaiting_turn
from ledger.identity.persons import are_separated, survivor
from ledger.ids import owner_of
from ledger.state import DecodedState, decoded
from node.backend import Backend

CONTRADICTED: Final = "patient.another_person"


class AnotherPerson(Exception):  # noqa: N818 - what it is
    """Raised if two people would share a pseudonym. `elements` are the fields that differ."""

    def __init__(self, elements: Sequence[str]) -> None:
        super().__init__(CONTRADICTED)
        self.elements = tuple(elements)


class Duplicate(NamedTuple):
    """Two pseudonyms that may be the same person. They share an identifier if `number` is true, or
    else family name, birth date and sex. `differs` lists conflicting Patient fields."""

    patient: bytes
    other: bytes
    number: bool
    differs: tuple[str, ...]


class KnownPatients:
    """The hospital's patient matcher. `systems` are the identifier systems that identify people.
    Its synchronous methods are blocking."""

    def __init__(self, backend: Backend, vault: Vault, systems: Iterable[str]) -> None:
        self._backend = backend
        self._vault = vault
        self._systems = frozenset(systems)
        self._claimed: set[str] = set()
        self._released = asyncio.Condition()

    @asynccontextmanager
    async def claimed(self, people: Iterable[Demographics]) -> AsyncIterator[None]:
        """Locks the identifiers of `people` during registration, so that a concurrent request for
        the same person waits and then finds the new patient."""
        wanted = {number for each in people for number in self.numbers(each)}
        async with awaiting_turn(), self._released:
            await self._released.wait_for(lambda: self._claimed.isdisjoint(wanted))
            self._claimed |= wanted
        try:
            yield
        finally:
            self._claimed -= wanted
            async with self._released:
                self._released.notify_all()

    @property
    def identifies_patients(self) -> bool:
        """Whether any identifier system is configured for matching patients."""
        return bool(self._systems)

    def numbers(self, person: Demographics) -> frozenset[str]:
        """Returns the identifiers of `person` that belong to a configured system."""
        return issued_by(person.numbers, self._systems)

    def recognize(
        self, person: Demographics, more: Iterable[tuple[bytes, Demographics]] = ()
    ) -> bytes | None:
        """Returns the pseudonym of the known patient who matches `person`, or None.

        `more` adds patients who are being registered in the current transaction. Raises
        `AnotherPerson` if an identifier matches only patients with conflicting demographics.
        """
        numbers, state = self.numbers(person), self._state()
        known = [each for number in numbers for each in self._with_number(state, number)]
        known += [(patient, other) for patient, other in more if numbers & self.numbers(other)]
        if not known:
            return None
        same = sorted({patient for patient, other in known if not contradictions(person, other)})
        if not same:
            differences = {each for _, other in known for each in contradictions(person, other)}
            raise AnotherPerson(sorted(differences))
        if any(are_separated(state, *pair) for pair in combinations(same, 2)):
            raise AnotherPerson(("identifier",))
        # Several matches are duplicates that staff can merge. Always pick the same one.
        return same[0]

    def records_of(self, person: Demographics) -> list[bytes]:
        """Returns the sorted IDs of the Patient records of the known patient who matches
        `person`."""
        patient = self.recognize(person)
        return sorted(
            {
                record
                for number in self.numbers(person)
                for record, other in self._vault.patients_with_number(number)
                if owner_of(record) == patient and not contradictions(person, other)
            }
        )

    def holders(self, number: str) -> set[bytes] | None:
        """Returns the pseudonyms with this patient number, or None if its issuer is not
        configured."""
        if not issued_by((number,), self._systems):
            return None
        return {patient for patient, _ in self._with_number(self._state(), number)}

    def check_mergeable(self, patient: bytes, other: bytes) -> None:
        """Raises `AnotherPerson` if the demographics show that these are two different people."""
        differing = [
            contradictions(one, another)
            for _, one in self._vault.patients_of(patient)
            for _, another in self._vault.patients_of(other)
        ]
        if differing and all(differing):
            raise AnotherPerson(min(differing, key=len))

    def check_matches_record(
        self, record: bytes, person: Demographics, *, correcting: bool = False
    ) -> None:
        """Raises `AnotherPerson` if `person` does not match the Patient in `record`. `correcting`
        means that the writer has read the resource and is changing it deliberately."""
        entry = self._vault.entry(record)
        if entry is None:
            raise AnotherPerson(())
        elements = identity_conflicts(entry.person, person, self._systems, correcting=correcting)
        if elements:
            raise AnotherPerson(elements)

    def has_number(self, record: bytes, system: str, value: str) -> bool:
        """Returns whether Patient `record` has this patient number. Only configured issuers
        count."""
        entry = self._vault.entry(record)
        if entry is None:
            return False
        return f"{system}|{value}" in self.numbers(entry.person)

    def duplicates(self, patient: bytes | None = None) -> tuple[Duplicate, ...]:
        """Returns possible duplicates, those with a shared identifier first. If `patient` is given,
        returns only the pairs that include that patient."""
        state = self._state()
        found: dict[tuple[bytes, bytes], tuple[str, ...]] = {}
        for number in issued_by(self._vault.shared_numbers(), self._systems):
            for (one, first), (other, second) in combinations(self._with_number(state, number), 2):
                pair = (min(one, other), max(one, other))
                if one != other and not are_separated(state, one, other):
                    differs = contradictions(first, second)
                    found[pair] = min(found.get(pair, differs), differs, key=len)
        alike = dict.fromkeys(
            (min(pair), max(pair))
            for records in self._vault.similar_patients()
            for pair in combinations({survivor(state, owner_of(each)) for each in records}, 2)
            if not are_separated(state, *pair)
        )
        numbered = [Duplicate(*pair, True, differs) for pair, differs in sorted(found.items())]
        likely = [Duplicate(*pair, False, ()) for pair in sorted(alike) if pair not in found]
        requested = None if patient is None else survivor(state, patient)
        return tuple(
            each for each in (*numbered, *likely) if requested in {None, each.patient, each.other}
        )

    def _with_number(
        self, state: DecodedState, number: str
    ) -> Iterator[tuple[bytes, Demographics]]:
        for record, person in self._vault.patients_with_number(number):
            yield survivor(state, owner_of(record)), person

    def _state(self) -> DecodedState:
        return decoded(self._backend.store.state)
