"""Flags unusual accesses by staff, using the hospital's own encounters and names.

A flag is a reason to investigate, not proof. Privacy officers see only the flags, never the data
behind them.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal

from gateway.fhir.model.search.entry import Entry
from gateway.fhir.model.search.text import fold
from gateway.records.record_index import RecordIndex
from ledger.schema.policies import DAY_MS

Flag = Literal["no_encounter", "colleague", "same_family_name"]

ENCOUNTER_MARGIN_MS: Final = 30 * DAY_MS
"""How long before and after an encounter a read counts as normal preparation or follow-up."""


class AccessFlags:
    """Computes access flags for one request. `staff` lists the staff names. Blocking."""

    def __init__(self, record_index: RecordIndex, staff: Iterable[str]) -> None:
        self._record_index = record_index
        self._staff = tuple(_words(name) for name in staff)

    def of(self, pseudonyms: Sequence[bytes], reader: str | None, at_ms: int) -> Iterator[Flag]:
        """Yields the flags for a read at `at_ms` by the staff member named `reader`. `pseudonyms`
        are all of the patient's pseudonyms."""
        if not any(
            start - ENCOUNTER_MARGIN_MS <= at_ms < end + ENCOUNTER_MARGIN_MS
            for encounter in self._record_index.own_entries(pseudonyms, "Encounter")
            for start, end in encounter.dates.get("date", ())
        ):
            yield "no_encounter"
        patients = self._record_index.own_entries(pseudonyms, "Patient")
        families, given = _names(patients, "family"), _names(patients, "given")
        if any(_has_one(name, families) and _has_one(name, given) for name in self._staff):
            yield "colleague"
        if reader is not None and _has_one(_words(reader), families):
            yield "same_family_name"


def _names(patients: Iterable[Entry], parameter: str) -> list[frozenset[str]]:
    found = (_words(name) for each in patients for name in each.strings.get(parameter, ()))
    return [words for words in found if words]


def _words(name: str) -> frozenset[str]:
    return frozenset(re.findall(r"\w+", fold(name)))


def _has_one(name: frozenset[str], parts: Iterable[frozenset[str]]) -> bool:
    return any(part <= name for part in parts)
