"""The demographics in Patient records, by which the gateway recognizes the hospital's patients.

Rows are encrypted before they reach the database and are looked up by keyed hashes.
"""

from collections.abc import Iterator
from itertools import groupby, product
from typing import Final

from chain.codec import Codec
from chain.types import CategoryId, RecordId
from client.redacted import Redacted
from gateway.database import Database, Primary
from gateway.database.errors import DamagedRow
from gateway.fhir.demographics import Demographics, changes
from ledger.ids import owner_of
from ledger.schema.fields import Version

SCHEMA: Final = Primary(
    "persons",
    (
        """CREATE TABLE person (tag {bytes} PRIMARY KEY, owner {bytes} NOT NULL,
            category {bytes} NOT NULL, sealed {bytes} NOT NULL)""",
        "CREATE INDEX person_owner ON person (owner)",
        """CREATE TABLE person_term (kind bigint, term {bytes}, tag {bytes},
            PRIMARY KEY (kind, term, tag)) {clustered}""",
        "CREATE INDEX person_term_tag ON person_term (tag)",
    ),
)
_NUMBER: Final = 0
_SIMILARITY: Final = 1
_CORRECTED: Final = 2
_RETIRED: Final = 3
_BORN: Final = 4
_OTHERS_BORN: Final = 5
"""The only kind of term for a Patient that another author wrote."""
CORRECTIONS_MAX: Final = 1_024
"""The maximum number of changes of personal details remembered per Patient record. The oldest are
dropped."""


class Correction(Redacted, frozen=True):
    """An update of a Patient record, written at `time_ms`, that changed or removed personal details
    such as the birth date. `elements` names those details."""

    record: RecordId
    version: Version
    time_ms: int
    elements: tuple[str, ...]


class PatientEntry(Redacted, frozen=True):
    """A stored Patient record: the `person`'s demographics and their past
    `corrections`. `is_ours` is true if this organization wrote the record."""

    record: RecordId
    version: Version
    category: CategoryId
    is_ours: bool
    person: Demographics
    corrections: tuple[Correction, ...]


_ENTRY: Final = Codec[PatientEntry](PatientEntry, name="person", bytes_max=16 << 20)


def _terms_of(entry: PatientEntry) -> Iterator[tuple[int, str]]:
    """Yields the kind and text of each term by which `entry` is found. If these change, increment
    the search index's version, because its rebuild stores every Patient again."""
    person = entry.person
    if len(person.birth_date) == len("1970-01-01"):
        yield _BORN if entry.is_ours else _OTHERS_BORN, person.birth_date
    if not entry.is_ours:
        return
    yield from ((_NUMBER, number) for number in person.numbers)
    yield from ((_RETIRED, number) for number in person.former)
    yield from ((_SIMILARITY, key) for key in person.similarity_keys())
    if entry.corrections:
        yield _CORRECTED, ""


class Persons:
    """Stores demographics for the organization whose owner ID is `author`. Methods are thread-safe
    and blocking, join the caller's database transaction, and can raise `DatabaseProblem`."""

    def __init__(self, database: Database, author: bytes) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._keys = database.keys
        self._author = author

    def store(
        self,
        record: bytes,
        version: int,
        category: bytes,
        author: bytes,
        person: Demographics | None,
        time_ms: int = 0,
    ) -> None:
        """Stores the demographics in a version of `record`, unless a later version is stored.
        `person` is None if that version is not a Patient. `time_ms` is when it was written."""
        if person is None and version == 1:
            return
        owner, tag = owner_of(record), self._tag(record)
        with self._database.writing() as rows:
            try:
                known = self.entry(record)
            except DamagedRow:
                known = None
                self.forget(owner, record=record)
            if known is not None:
                if known.version > version:
                    return
                self.forget(owner, record=record)
            if person is None:
                return
            corrections = () if known is None else known.corrections
            if known is not None and (changed := changes(known.person, person)):
                latest = Correction(record, version, time_ms, changed)
                corrections = (*corrections, latest)[-CORRECTIONS_MAX:]
            is_ours = author == self._author
            entry = PatientEntry(record, version, category, is_ours, person, corrections)
            sealed = self._keys.seal(_ENTRY.encode(entry), "person", tag)
            row = (tag, self._tag(owner), self._tag(owner, category), sealed)
            rows.run("INSERT INTO person (tag, owner, category, sealed) VALUES (?, ?, ?, ?)", row)
            terms = {(kind, self._term(text), tag) for kind, text in _terms_of(entry)}
            rows.many("INSERT INTO person_term (kind, term, tag) VALUES (?, ?, ?)", terms)

    def entry(self, record: bytes) -> PatientEntry | None:
        """Returns the stored demographics of a Patient record by any author, or None."""
        found = self._entries("SELECT tag, sealed FROM person WHERE tag = ?", self._tag(record))
        return next((entry for entry in found if entry.record == record), None)

    def patients_of(self, owner: bytes) -> tuple[tuple[bytes, Demographics], ...]:
        """Returns the ID and demographics of each Patient record that this organization wrote for
        `owner`."""
        return tuple((entry.record, entry.person) for entry in self._own_entries(owner))

    def categories(self, owner: bytes) -> set[bytes]:
        """Returns the categories of this organization's Patient records for `owner`."""
        return {entry.category for entry in self._own_entries(owner)}

    def patients_with_number(self, number: str) -> tuple[tuple[bytes, Demographics], ...]:
        """Returns (record ID, demographics) for each of this organization's Patient records that
        has the identifier `number`."""
        return tuple((entry.record, entry.person) for entry in self.patients_who_have(number))

    def patients_who_have(self, number: str) -> list[PatientEntry]:
        """Returns this organization's Patient records that have the identifier `number`."""
        found = self._with_term(_NUMBER, number)
        # Recheck the decrypted entry, because the database server could alter the other columns.
        return [entry for entry in found if entry.is_ours and number in entry.person.numbers]

    def patients_who_had(self, number: str) -> list[PatientEntry]:
        """Returns this organization's Patient records that list `number` as a former patient
        number."""
        found = self._with_term(_RETIRED, number)
        return [entry for entry in found if entry.is_ours and number in entry.person.former]

    def patients_like(self, person: Demographics) -> set[bytes]:
        """Returns the pseudonyms of this organization's patients who have the same family name and
        birth date as `person`."""
        found = (self._with_term(_SIMILARITY, key) for key in person.similarity_keys())
        return {owner_of(entry.record) for entries in found for entry in entries}

    def patients_born(self, birth_date: str) -> list[PatientEntry]:
        """Returns this organization's Patient records with this birth date."""
        return self._with_term(_BORN, birth_date)

    def others_born_with(self, owner: bytes) -> list[tuple[PatientEntry, PatientEntry]]:
        """Pairs each of this organization's Patient records for `owner` with those of other authors
        that have the same full birth date."""
        # The `+ 0` keeps the planner from reading every term of that kind.
        others = self._entries(
            "SELECT DISTINCT p.tag, p.sealed FROM person own "
            "CROSS JOIN person_term ours CROSS JOIN person_term theirs CROSS JOIN person p "
            "WHERE own.owner = ? AND ours.tag = own.tag AND ours.kind + 0 = ? "
            "AND theirs.kind = ? AND theirs.term = ours.term AND p.tag = theirs.tag",
            self._tag(owner),
            _BORN,
            _OTHERS_BORN,
        )
        if not others:
            return []
        pairs = product(self._own_entries(owner), others)
        return [pair for pair in pairs if pair[0].person.birth_date == pair[1].person.birth_date]

    def others_of(self, owner: bytes) -> list[PatientEntry]:
        """Returns the Patient records for `owner` that other authors wrote."""
        return [entry for entry in self._entries_of(owner) if not entry.is_ours]

    def corrections(self, owner: bytes | None) -> list[Correction]:
        """Returns the changes of personal details in this organization's Patient records for
        `owner`, or for all patients if `owner` is None."""
        found = self._with_term(_CORRECTED, "") if owner is None else self._own_entries(owner)
        return [correction for entry in found for correction in entry.corrections]

    def _with_term(self, kind: int, text: str) -> list[PatientEntry]:
        sql = "SELECT tag, sealed FROM person_term JOIN person USING (tag) WHERE kind=? AND term=?"
        return self._entries(sql, kind, self._term(text))

    def shared_numbers(self) -> tuple[str, ...]:
        """Returns the identifiers that appear in more than one of this organization's Patient
        records."""
        return tuple(
            number
            for term, entries in self._shared_terms(_NUMBER)
            for number in entries[0].person.numbers
            if self._term(number) == term
        )

    def similar_patients(self) -> tuple[list[PatientEntry], ...]:
        """Returns groups of this organization's Patient records with the same family name and birth
        date."""
        return tuple(group for _, group in self._shared_terms(_SIMILARITY))

    def _shared_terms(self, kind: int) -> Iterator[tuple[bytes, list[PatientEntry]]]:
        with self._database.reading() as rows:
            found = rows.all(
                "SELECT t.term, p.tag, p.sealed FROM "
                "(SELECT term FROM person_term WHERE kind = ? GROUP BY term HAVING count(*) > 1) s "
                "CROSS JOIN person_term t CROSS JOIN person p "
                "WHERE t.kind = ? AND t.term = s.term AND p.tag = t.tag ORDER BY t.term",
                (kind, kind),
            )
        for term, group in groupby(found, key=lambda row: row[0]):
            yield term, [self._decrypt(tag, sealed) for _, tag, sealed in group]

    def _own_entries(self, owner: bytes) -> list[PatientEntry]:
        return [entry for entry in self._entries_of(owner) if entry.is_ours]

    def _entries_of(self, owner: bytes) -> list[PatientEntry]:
        found = self._entries("SELECT tag, sealed FROM person WHERE owner = ?", self._tag(owner))
        return [entry for entry in found if owner_of(entry.record) == owner]

    def _entries(self, sql: str, *arguments: bytes | int) -> list[PatientEntry]:
        with self._database.reading() as rows:
            found = [self._decrypt(*row) for row in rows.all(sql, arguments)]
        return sorted(found, key=lambda entry: entry.record)

    def _decrypt(self, tag: bytes, sealed: bytes) -> PatientEntry:
        entry = self._database.decode("person", _ENTRY.decode, sealed, "person", tag)
        if entry is None:
            raise DamagedRow("person")  # Skipping the row could register the patient twice.
        return entry

    def _term(self, text: str) -> bytes:
        return self._keys.tag("person", text)

    def forget(self, owner: bytes, record: bytes | None = None) -> None:
        """Deletes the rows for `record`, or for all of `owner` if that is None. Idempotent. Deleted
        rows stay on the disk until the caller purges the database."""
        scope, tags = "owner = ?", [self._tag(owner)]
        if record is not None:
            scope, tags = "tag = ?", [self._tag(record)]
        with self._database.writing() as rows:
            for statement in (
                "DELETE FROM person_term WHERE tag IN (SELECT tag FROM person WHERE {})",
                "DELETE FROM person WHERE {}",
            ):
                rows.run(statement.format(scope), tags)

    def _tag(self, *parts: bytes) -> bytes:
        return self._keys.tag("persons", *parts)
