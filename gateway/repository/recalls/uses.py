"""Follows references from the records that state recalled goods to the records of their use."""

from collections.abc import Iterable
from functools import cache
from typing import NamedTuple

from gateway.fhir.goods import Goods
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.extract import goods_tokens
from gateway.fhir.search.parameters import CONTAINS_USE
from gateway.fhir.supported import DRUG_TYPES, NOT_GIVEN, USING_TYPES
from gateway.index.inbox_names import goods_id
from gateway.index.record_index import RecordIndex
from gateway.repository.recalls.goods import Cautions, RecalledGoods
from ledger import queries
from ledger.ids import owner_of
from ledger.state import StateReader


class Match(NamedTuple):
    """A `record` that states `goods`, or whose references lead to them. `changed_ms` is when any
    record on that way was last written, because each of them can cause the match. `is_parent`
    is true if the way leads from a component to its device."""

    record: bytes
    type: str
    goods: Goods
    cautions: Cautions
    changed_ms: int = -1
    is_parent: bool = False

    def used_by(self, record: bytes, entry: Entry) -> "Match":
        """Returns the match of a record that refers to this one."""
        return self._replace(record=record, type=entry.type)


def find_uses(
    index: RecordIndex,
    state: StateReader,
    recalled: RecalledGoods,
    candidates: Iterable[tuple[bytes, Entry]],
) -> tuple[list[Match], dict[bytes, list[str]]]:
    """Returns the records that say that recalled goods were used, each with its surest match, and
    the IDs by which a rejected write may refer to each of those drugs and devices.
    `candidates` are the records that have the goods' terms."""
    cautions_of = cache(lambda goods: list(recalled.matches(goods)))
    pending: list[tuple[Match, Entry]] = []
    for record, entry in candidates:
        stated = [
            # A copied lot may have been a typing error, unless the shared Medication still has it.
            (it, each if _is_stated(it, entry) else _doubted(each))
            for it in entry.goods
            for each in cautions_of(it)
        ]
        if "lot" in entry.cut:
            stated.append((("", "", ""), ("partly_indexed",)))
        pending += [(Match(record, entry.type, *each), entry) for each in stated]
    # The stack reaches every record from its surest match first.
    pending.sort(key=lambda each: -len(each[0].cautions))
    found, seen, references = [], set(), dict[bytes, list[str]]()
    while pending:
        match, entry = pending.pop()
        if match.record in seen:
            continue
        seen.add(match.record)
        if stored := queries.record(state, match.record):
            match = match._replace(changed_ms=max(match.changed_ms, stored.timestamp_ms))
        is_drug, uses = entry.type in DRUG_TYPES, []
        if is_drug or entry.type == "Device":
            names = (value for _, value in entry.tokens.get("identifier", ()))
            references[match.record] = [goods_id(match.record), *names]
            users = list(index.referring_to(match.record))
            if match.is_parent:  # Its other components have lots of their own.
                users = [(it, use) for it, use in users if use.type != "Device"]
            uses = [(match.used_by(it, use), use) for it, use in users if use.type in USING_TYPES]
            pending += uses
            # These are only possible matches. Other batches may have the same identifier, and the
            # reference may be outside the dose that a record contains.
            unsure = match._replace(cautions=_doubted(match.cautions))
            pending[:0] = [
                (unsure.used_by(it, use), use)
                for it, use in (*index.naming(entry), *users)
                if use.type in USING_TYPES or CONTAINS_USE in use.tokens
            ]
        statuses = (code for _, code in entry.tokens.get("status", ()))
        is_given = CONTAINS_USE in entry.tokens or NOT_GIVEN.isdisjoint(statuses)
        if is_given and not (is_drug and uses):
            found.append(match)
            pending[:0] = _parents(index, match, entry)
    return sorted(found), references


def _parents(index: RecordIndex, match: Match, entry: Entry) -> list[tuple[Match, Entry]]:
    """Returns the devices that a matching one is part of, because a procedure may name only those.
    They must have the same owner, or one record could list all the patients of a shared console."""
    targets = map(bytes.fromhex, entry.targets if entry.type == "Device" else ())
    owned = [it for it in targets if owner_of(it) == owner_of(match.record)]
    unsure = match._replace(cautions=_doubted(match.cautions), is_parent=True)
    found = index.entries(owned, "Device") if owned else {}
    return [(unsure.used_by(record, it), it) for record, it in found.items()]


def _is_stated(goods: Goods, entry: Entry) -> bool:
    return all(token in entry.tokens.get(name, ()) for name, token in goods_tokens(goods))


def _doubted(cautions: Cautions) -> Cautions:
    return (*(it for it in cautions if it != "lot_unknown"), "lot_unknown")
