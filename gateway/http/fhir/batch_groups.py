"""Finds the writes of a batch that have the same result in one ledger transaction as in many."""

import re
from collections import defaultdict
from collections.abc import Sequence
from itertools import batched
from typing import Final

from chain.exact_json import canonical
from gateway.fhir.bundles import Entry
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.planning import EntryNames
from gateway.repository.writes import EntryWrites

GROUP_ENTRIES_MAX: Final = 100
_WORD: Final = re.compile(rb"[A-Za-z0-9.-]+")


def independent_creates(entries: Sequence[Entry]) -> list[Sequence[Entry]]:
    """Returns groups of the creates that look nothing up and mention no other entry. A transaction
    would resolve such a mention, which a batch must not. Blocking."""
    creates = list(filter(_is_plain_create, entries))
    # Every way to refer to an entry, even from a narrative, contains the last word of its name.
    named = defaultdict[bytes, set[int]](set)
    for name, entry in EntryNames(creates).entries.items():
        words = _WORD.findall(name.encode(errors="replace"))
        if not words:
            return []
        named[words[-1]].add(entry.index)
    independent = []
    for entry in creates:
        mentions = named.keys() & _WORD.findall(canonical(entry.resource))
        if all(named[word] == {entry.index} for word in mentions):
            independent.append(entry)
    return list(batched(independent, GROUP_ENTRIES_MAX, strict=False))


def _is_plain_create(entry: Entry) -> bool:
    if entry.problem is not None or entry.request is None or entry.request.is_read:
        return False
    try:
        return entry.request.method == "POST" and not EntryWrites([entry]).depends_on_lookup
    except FhirProblem:  # It has too many conditions, which its own write reports.
        return False
