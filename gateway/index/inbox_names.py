"""Links the inbox's entries to patients, by what a rejected write calls them.

The link is a name rather than a pseudonym, so that it also finds a patient who is registered, gets
another number or is merged after the rejection.
"""

from collections.abc import Collection, Iterable

from gateway.core.chain import Chain
from gateway.fhir.demographics import issued_by
from gateway.fhir.identity import to_owner
from gateway.index.outside_names import OutsideNames, patient_ids
from gateway.index.record_index import RecordIndex
from ledger import queries
from ledger.identity.links import person_of
from ledger.identity.persons import survivor
from ledger.ids import SUFFIX_BYTES, owner_of
from ledger.records.scopes import scope_of
from ledger.state import decoded


def number_name(number: str) -> str:
    """Names a patient by a number that `format_number` has formatted."""
    return f"number:{number}"


def order_name(number: str) -> str:
    """Names an order, visit or document that a message waits for."""
    return f"order:{number}"


def goods_id(record: bytes) -> str:
    """Returns the text by which a recall finds the references to a drug or device. It is the end
    of the record's ID, which a client-assigned id determines even before the record exists."""
    return record[-SUFFIX_BYTES:].hex()


def _owner_name(owner: bytes) -> str:
    return f"owner:{owner.hex()}"


def _id_name(record: bytes) -> str:
    """Names a record by the end of its ID, which a client-assigned id determines in advance."""
    return f"id:{record[-SUFFIX_BYTES:].hex()}"


def has_patient(names: Iterable[str]) -> bool:
    """Returns whether `names` surely have a patient's name. An id may be that of anything."""
    return any(name.startswith(("owner:", "number:")) for name in names)


def is_of_patient(name: str) -> bool:
    """Returns whether `name` can lead to a patient."""
    return not name.startswith("order:")


def _values(kind: str, names: Iterable[str]) -> list[str]:
    return [name.partition(":")[2] for name in names if name.startswith(f"{kind}:")]


class InboxNames:
    """Converts between names and patients, without checking permissions. All methods block."""

    def __init__(
        self, chain: Chain, index: RecordIndex, names: OutsideNames, systems: Collection[str]
    ) -> None:
        self._chain, self._index, self._outside_names = chain, index, names
        self._systems = systems

    def of_numbers(self, identifiers: Iterable[str]) -> set[str]:
        """Returns the names of those formatted `identifiers` that are patient numbers."""
        return set(map(number_name, issued_by(identifiers, self._systems)))

    def of_reference(self, resource_type: str, fhir_id: str) -> set[str]:
        """Returns the names of the patient whom a FHIR reference is, or is about."""
        if (owner := to_owner(fhir_id)) is not None:
            return {_owner_name(owner)}
        client_id = resource_type, fhir_id
        forms = patient_ids(client_id) or (client_id,)
        return {_id_name(self._outside_names.suffix(form)) for form in forms}

    def of_patient(self, patient: bytes) -> set[str]:
        """Returns all that a write may have called the pseudonym `patient`."""
        names = {_owner_name(patient)}
        for record, person in self._index.persons.patients_of(patient):
            names.add(_id_name(record))
            names.update(map(number_name, person.numbers + person.former))
        return names

    def of_person(self, patient: bytes) -> set[str]:
        """Returns the names of `patient`, and of the pseudonyms that are merged with it."""
        merged = person_of(decoded(self._chain.state), patient).merged(patient)
        return set[str]().union(*map(self.of_patient, merged))

    def spellings(self, names: Collection[str]) -> list[str]:
        """Returns the numbers and pseudonyms among `names` as a write spells them."""
        numbers = [number.rpartition("|")[2] for number in _values("number", names)]
        return numbers + _values("owner", names)

    def patients(self, names: Collection[str]) -> list[bytes]:
        """Returns the pseudonyms in use of the registered patients who have one of `names`."""
        state = decoded(self._chain.state)
        return sorted({survivor(state, owner) for owner in self._owners(names)})

    def completed(self, names: Collection[str]) -> set[str]:
        """Returns `names` with the pseudonyms that they stand for now, in case a number is removed
        from its Patient later. It leaves out erased pseudonyms and organizations."""
        state = decoded(self._chain.state)
        owners = [owner for owner in self._owners(names) if not scope_of(state, owner).erased]
        others = {name for name in names if not name.startswith("owner:")}
        return others.union(map(_owner_name, owners))

    def has_erased(self, names: Collection[str]) -> bool:
        """Returns whether one of `names` is that of an erased patient who has not returned."""
        state = decoded(self._chain.state)
        if any(scope_of(state, owner).erased for owner in self._owners(names)):
            return True
        erased = self._outside_names.erased_numbers(_values("number", names))
        return not all(map(self._outside_names.holders, erased))

    def has_erased_pseudonym(self, names: Collection[str]) -> bool:
        """Like `has_erased`, but ignores numbers and ids, so it needs no index."""
        state = decoded(self._chain.state)
        owners = map(bytes.fromhex, _values("owner", names))
        return any(scope_of(state, owner).erased for owner in owners)

    def _owners(self, names: Collection[str]) -> set[bytes]:
        owners = set(map(bytes.fromhex, _values("owner", names)))
        for suffix in map(bytes.fromhex, _values("id", names)):
            owners.update(map(owner_of, self._index.with_suffix([suffix])))
        for number in _values("number", names):
            owners.update(map(owner_of, self._outside_names.holders(number)))
        return set(filter(self._is_patient, owners))

    def _is_patient(self, owner: bytes) -> bool:
        principal = queries.principal(self._chain.state, owner)
        return principal is not None and principal.kind == "patient"
