"""Finds the events that may have findings, without reading all findings of every member.

Events are given by their facts' numbers. `findings.findings_of` has the findings of each.
"""

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby

from supply.view.answers.recalls import Scope, covered_by, parts_of, recalls_in_force
from supply.view.engine.keys import AFTER_ALL, encode_key, key_decoder, prefix_of
from supply.view.engine.tables import read_value
from supply.view.facts import Decision
from supply.view.indexes import DecidingClass
from supply.view.order import number_at, position_at
from supply.view.rules.rows import GivenOut, Objection
from supply.view.snapshot import Snapshot


def objections_with(snapshot: Snapshot, code: str) -> Iterator[Objection]:
    """Yields all members' findings with one code. SQLite skips the others."""
    prefix, suffix = prefix_of(Objection), encode_key(code)
    query = "SELECT DISTINCT key FROM output WHERE key > ? AND key < ? AND substr(key, ?) = ?"
    values = (prefix, prefix + AFTER_ALL, -len(suffix), suffix)
    for (key,) in list(snapshot.database.execute(query, values)):
        yield _decoded(key)


def oldest_first(snapshot: Snapshot, since_ms: int) -> Iterator[int]:
    """Yields all members' events that were committed since a time and may have findings."""
    first = snapshot.first_number_since(since_ms)
    streams = [_ascending(snapshot, member, first) for member in snapshot.first_fields(Objection)]
    return _distinct(merge(*streams, _given_under_orders(snapshot, first)))


def newest_first(snapshot: Snapshot, since_ms: int) -> dict[str, Iterator[int]]:
    """Returns the same events by member, so that a caller can stop early for each."""
    first = snapshot.first_number_since(since_ms)
    given: dict[str, list[int]] = {member: [] for member in snapshot.first_fields(Objection)}
    for number in reversed(_given_under_orders(snapshot, first)):
        given.setdefault(snapshot.fact(number).member, []).append(number)
    streams = {}
    for member, numbers in given.items():
        objected = _descending(snapshot, member, first)
        streams[member] = _distinct(merge(objected, numbers, reverse=True))
    return streams


def _distinct(numbers: Iterable[int]) -> Iterator[int]:
    return (number for number, _ in groupby(numbers))


def _decoded(key: bytes) -> Objection:
    objection: Objection = read_value(key_decoder(Objection).decode, key)
    return objection


def _ascending(snapshot: Snapshot, member: str, number: int) -> Iterator[int]:
    query = "SELECT min(key) FROM output WHERE key > ? AND key < ?"
    end = prefix_of(Objection, member) + AFTER_ALL
    while key := snapshot.database.execute(query, (prefix_of(Objection, member, number), end)).get:
        number = _decoded(key).number
        yield number
        number += 1


def _descending(snapshot: Snapshot, member: str, first: int) -> Iterator[int]:
    query = "SELECT max(key) FROM output WHERE key > ? AND key < ?"
    start = prefix_of(Objection, member, first)
    end = prefix_of(Objection, member) + AFTER_ALL
    while key := snapshot.database.execute(query, (start, end)).get:
        number = _decoded(key).number
        yield number
        end = prefix_of(Objection, member, number)


def _given_under_orders(snapshot: Snapshot, first: int) -> list[int]:
    """Returns the events from the fact `first` on that gave out some of a lot after it had been
    recalled or held. The search starts from the orders, which are far fewer."""
    numbers: set[int] = set()
    for names, ordered_ms in _orders(snapshot):
        covered = covered_by(snapshot, Scope(tuple(names)))
        packs = filter(None, map(snapshot.tree().find, covered.packs))
        for lot in {*covered.lots, *(item.lot for item in packs)}:
            given = snapshot.values(GivenOut(lot), position_at(ordered_ms))
            numbers.update(number_at(position) for position, _ in given)
    return sorted(number for number in numbers if number >= first)


def _orders(snapshot: Snapshot) -> Iterator[tuple[Sequence[str], int]]:
    """Yields the goods that each order names, and when it was committed."""
    for recall in recalls_in_force(snapshot):
        for part in parts_of(snapshot, recall):
            yield part.scope, part.committed_ms
    for key in snapshot.index_keys(DecidingClass):
        for fact in map(snapshot.fact, snapshot.numbers(key)):
            if isinstance(fact, Decision) and fact.kind in {"quarantine", "suspect"}:
                yield [fact.subject], fact.committed_ms
                break
