"""Chooses a summary's entries, so that neither a long history nor a frequent code displaces others.

The index narrows a search's matches down to candidates, which saves decrypting them all. The final
choice needs the resources, because the index lacks details such as the end of a dosage.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Final

from client.bundle import objects_at
from gateway.fhir.allergy_lists import denied_category
from gateway.fhir.current import NOT_CURRENT, WITHDRAWN, is_current, statuses
from gateway.fhir.identity import to_record
from gateway.fhir.names import Resource
from gateway.fhir.references import relative
from gateway.fhir.search.entry import Entry
from gateway.repository.context import Context
from gateway.repository.summary.text import texts

_STATUSES: Final = ("status", "clinical-status", "verification-status")
_CODES: Final = ("code", "vaccine-code", "medication", "device", "type")
_UNINDEXED: Final = (
    "focus",
    "specimen",
    "bodySite",
    "contained.code",
    "medicationReference",
    "device",
    "deviceName",
)
"""The elements whose text tells apart entries that have the same code in the index, or none."""
_BATCH: Final = 500


def candidates(context: Context, matches: Sequence[bytes]) -> list[tuple[bytes, Hashable]]:
    """Returns (record ID, code) for the `matches` that are not withdrawn, the most relevant first.
    `matches` must be visible to the reader, and sorted from the latest. Blocking."""
    current: dict[bytes, Hashable] = {}
    past: dict[bytes, Hashable] = {}
    for start in range(0, len(matches), _BATCH):
        batch = matches[start : start + _BATCH]
        entries = context.store.record_index.entries(batch)
        for record in batch:
            if (entry := entries.get(record)) is None:
                current[record] = record  # It has just changed, and reading it will say how.
                continue
            found = {code for name in _STATUSES for _, code in entry.tokens.get(name, ())}
            if not _is_omitted(entry.type, found):
                (current if NOT_CURRENT.isdisjoint(found) else past)[record] = _code(entry)
    return [
        (record, codes[record])
        for codes in (current, past)
        for record in _latest_of_each_first(codes)
    ]


def ranked(
    codes: Mapping[bytes, Hashable], resources: Mapping[bytes, Resource], now_ms: int
) -> tuple[list[bytes], list[bytes]]:
    """Returns the IDs of the current candidates and of the past ones, the most relevant first.
    `codes` comes from `candidates`, and `resources` has those that could be decrypted."""
    current: dict[bytes, Hashable] = {}
    past: dict[bytes, Hashable] = {}
    for record, code in codes.items():
        resource = resources.get(record)
        if resource is None or _is_omitted(str(resource.get("resourceType")), statuses(resource)):
            continue
        if resource.get("docStatus") == "entered-in-error":
            continue
        # Each draw has its own Specimen, so a reference would make every result unique.
        details = [detail | {"reference": None} for _, detail in objects_at(resource, _UNINDEXED)]
        key = code, *(text for detail in details for text in texts("", detail))
        if is_current(resource, now_ms):
            current[record] = key
        elif not denied_category(resource):  # An outdated "no known allergies" only misleads.
            past[record] = key
    return _latest_of_each_first(current), _latest_of_each_first(past)


def in_report_order(records: Sequence[bytes], resources: Mapping[bytes, Resource]) -> list[bytes]:
    """Returns `records` with the results of each report among them together, in its order."""
    places: dict[bytes | None, tuple[bytes, int]] = {}
    for report in records:
        for position, (_, link) in enumerate(objects_at(resources[report], ("result",))):
            _, result, _ = relative(str(link.get("reference"))) or ("", "", None)
            places.setdefault(to_record(result), (report, position))
    groups: dict[tuple[bytes, bool], list[tuple[int, bytes]]] = {}
    for record in records:
        report, position = places.get(record, (record, 0))
        groups.setdefault((report, record in places), []).append((position, record))
    return [record for group in groups.values() for _, record in sorted(group)]


def _is_omitted(kind: str, found: set[str]) -> bool:
    # Without its stopped statement, a Device would appear to be in use.
    return bool(WITHDRAWN & found) and (kind, found) != ("DeviceUseStatement", {"stopped"})


def _code(entry: Entry) -> Hashable:
    found = (
        indexed.get(name)
        for name in _CODES
        for indexed in (entry.tokens, entry.texts, entry.references)
    )
    return frozenset(next(filter(None, found), ()))


def _latest_of_each_first(codes: Mapping[bytes, Hashable]) -> list[bytes]:
    """Returns the first record of each code, then the second of each, and so on."""
    seen, ranks = Counter[Hashable](), {}
    for record, code in codes.items():
        seen[code] += 1
        ranks[record] = seen[code]
    return sorted(ranks, key=ranks.__getitem__)
