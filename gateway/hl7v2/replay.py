"""Builds a record from its statements: by the time of their events, and then by their arrival.

The newest message is applied to the stored resource. An older one would set it back, so it takes
its place among the record's statements, and all are applied again.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from client.bundle import objects_at
from gateway.fhir.names import Resource
from gateway.hl7v2.history import without_future_time
from gateway.hl7v2.resources import (
    ATTACHMENTS,
    Converted,
    apply,
    is_older,
    is_same_but_for_times,
    resolved,
    stamped,
)

_STATUSES: Final = ("status", "docStatus")
_NOT_FROM_MESSAGES: Final = ("id", "meta")


class Statement(NamedTuple):
    """What a message that arrived at `arrived_ms` says about one record. `references` maps the
    temporary URNs in it to stored resources."""

    converted: Converted
    references: Mapping[str, str]
    arrived_ms: int


class Replayed(NamedTuple):
    """The outcome of a replay. `writes` is like the result of `apply`. `preceding` is the resource
    that the older message met, and `later` are the statements that follow it."""

    writes: dict[str, Resource]
    preceding: Resource
    later: Sequence[Statement]


def replay(history: Sequence[Statement], older: Statement, stored: Resource) -> Replayed:
    """Applies the statement `older` in its place among those that made the resource `stored`.
    `history` has them in the order of their arrival."""
    by_time = _sorted([*history, older], _is_earlier)
    # A resent message can have a new sending time, so its status can place it further back.
    ordered = _sorted(by_time, _is_outdated)
    place = next(place for place, statement in enumerate(ordered) if statement is older)
    later = ordered[place + 1 :]
    preceding = _applied(ordered[:place], {})
    resource = _applied([older, *later], preceding)
    stored_files = _stored_files(stored)
    resource = resolved(resource, stored_files)
    resource |= {name: stored[name] for name in _NOT_FROM_MESSAGES if name in stored}
    if is_same_but_for_times(resource, stored):
        return Replayed({}, preceding, later)
    writes = {older.converted.placeholder: stamped(by_time[-1].converted, resource)}
    urls = {str(attachment.get("url")) for _, attachment in objects_at(resource, ATTACHMENTS)}
    new_files = urls - stored_files.keys()
    for converted, references, _ in ordered:
        for name in sorted(converted.binaries.keys() & new_files):
            writes[name] = resolved(converted.binaries[name], references)
    return Replayed(writes, preceding, later)


def is_newest(sent: Converted, stored: Resource) -> bool:
    """Returns whether `sent` follows every statement about `stored`, by both time and status."""
    return not is_older(sent, stored) and not is_older_by_time(sent, stored)


def is_older_by_time(sent: Converted, stored: Resource) -> bool:
    return is_older(replace(sent, changes={}), stored)


def _sorted(
    statements: Sequence[Statement], precedes: Callable[[Statement, Sequence[Statement]], bool]
) -> list[Statement]:
    """Sorts by insertion, because a time without seconds is neither before nor after another one in
    its minute. Such statements keep their order."""
    ordered: list[Statement] = []
    for statement in statements:
        place = len(ordered)
        while place and precedes(statement, ordered[:place]):
            place -= 1
        ordered.insert(place, statement)
    return ordered


def _is_earlier(statement: Statement, others: Sequence[Statement]) -> bool:
    return is_older_by_time(statement.converted, _marked({}, others[-1], statement))


def _is_outdated(statement: Statement, others: Sequence[Statement]) -> bool:
    elements = (other.converted.changes for other in reversed(others))
    with_status = (changes for changes in elements if changes.keys() & _STATUSES)
    latest = next(with_status, others[0].converted.defaults)
    statuses = {name: latest[name] for name in latest.keys() & _STATUSES}
    return is_older(statement.converted, _marked(statuses, others[-1], statement))


def _marked(resource: Resource, known: Statement, arriving: Statement) -> Resource:
    """Stamps `resource` with the time of `known`, unless that is too far ahead to be right."""
    resource = stamped(known.converted, resource)
    return without_future_time(resource, arriving.converted, arriving.arrived_ms)


def _applied(statements: Sequence[Statement], resource: Resource) -> Resource:
    for converted, references, _ in statements:
        if converted.fact.is_implied and not resource:
            continue  # An omission says nothing about what was first reported after it.
        resource = apply(converted, resource, references).get(converted.placeholder, resource)
    return resource


def _stored_files(stored: Resource) -> dict[str, str]:
    attachments = (attachment for _, attachment in objects_at(stored, ATTACHMENTS))
    return {f"urn:uuid:{file.get('id')}": str(file.get("url")) for file in attachments}


def without_history(older: Statement, stored: Resource) -> tuple[dict[str, Resource], bool]:
    """Applies the statement `older` to a record that cannot be replayed, so it only adds results to
    a report. Returns the writes, and whether the statement says anything else that is new."""
    name = older.converted.placeholder
    overwritten = apply(older.converted, stored, older.references).get(name, stored)
    after = dict(stored)
    if "result" in overwritten:
        after["result"] = overwritten["result"]
    # Each message about a report has its own time of issue.
    issued: Resource = {"issued": None}
    is_left_out = not is_same_but_for_times(overwritten | issued, after | issued)
    writes = {} if after == stored else {name: after}
    return writes, is_left_out
