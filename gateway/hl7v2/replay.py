"""Builds a record from its statements: by the time of their events, and then by their arrival.

The newest message is applied to the stored resource. An older one would set it back, so it takes
its place among the record's statements, and all are applied again.
"""

from collections.abc import Mapping, Sequence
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
_UNSTORED: Final = "urn:uuid:"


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


def replay(history: Sequence[Statement], older: Statement, stored: Resource) -> Replayed | None:
    """Applies the statement `older` in its place among those that made the resource `stored`.
    `history` has them in the order of their arrival. Returns None if they do not explain it."""
    ordered: list[Statement] = []
    for statement in history:
        ordered.insert(_place(ordered, statement), statement)
    place = _place(ordered, older)
    later = ordered[place:]
    if not later:
        return None
    preceding = _applied(ordered[:place], {})
    resource = _applied([older, *later], preceding)
    stored_files = _stored_files(stored)
    resource = resolved(resource, stored_files)
    resource |= {name: stored[name] for name in _NOT_FROM_MESSAGES if name in stored}
    if is_same_but_for_times(resource, stored):
        return Replayed({}, preceding, later)
    writes = {older.converted.placeholder: stamped(later[-1].converted, resource)}
    for _, attachment in objects_at(resource, ATTACHMENTS):
        url = str(attachment.get("url"))
        if url in older.converted.binaries:
            writes[url] = resolved(older.converted.binaries[url], older.references)
        elif url.startswith(_UNSTORED) and url not in stored_files:
            return None
    return Replayed(writes, preceding, later)


def _place(ordered: Sequence[Statement], arriving: Statement) -> int:
    place = len(ordered)
    while place and _precedes(arriving, ordered[place - 1].converted):
        place -= 1
    return place


def _precedes(arriving: Statement, known: Converted) -> bool:
    statuses = {name: known.changes[name] for name in _STATUSES if name in known.changes}
    marker = without_future_time(stamped(known, statuses), arriving.converted, arriving.arrived_ms)
    return is_older(arriving.converted, marker)


def _applied(statements: Sequence[Statement], resource: Resource) -> Resource:
    for converted, references, _ in statements:
        if converted.fact.is_implied and not resource:
            continue  # An omission says nothing about what was first reported after it.
        resource = apply(converted, resource, references).get(converted.placeholder, resource)
    return resource


def _stored_files(stored: Resource) -> dict[str, str]:
    attachments = (attachment for _, attachment in objects_at(stored, ATTACHMENTS))
    return {f"{_UNSTORED}{file.get('id')}": str(file.get("url")) for file in attachments}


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
