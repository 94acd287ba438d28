"""Describes what events that are not on the chain yet will do to the goods that they name."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from chain.ownership import untagged
from client.epcis.facts import UNSPECIFIED, is_adverse, ledger_name
from client.epcis.planning import PlannedEvent
from ledger.schema.supply_fields import Amount, Reading
from ledger.supply.events.steps import Rule, is_count, is_on_ward, rule_of
from ledger.supply.naming import wider_class

_TAKING: Final = ("finish", "transform", "ship")


class PendingEvent(NamedTuple):
    """The event at `position` in its job. Its copies in other jobs have the same `identity`.

    It `takes` its goods out of the stock, `holds` them, packs them `into` a container, `counts`
    them, or `refuses` their delivery. An amount of None is a count of nothing.
    """

    identity: tuple[int, tuple[bytes, ...]]
    position: int
    at_ms: int
    rule: Rule
    terms: tuple[str, str | None]
    """The business step and the disposition."""
    items: tuple[str, ...]
    amounts: Mapping[str, Amount | None]
    readings: tuple[Reading, ...]
    takes: bool
    holds: bool
    into: str | None
    counts: bool
    refuses: bool


class Pending(NamedTuple):
    """Pending events by the items and lots that they name, and by the `_key` functions below.
    Those before the position `start` are done. It never changes, so any thread can read it."""

    events: Mapping[str, Sequence[PendingEvent]] = {}
    start: int = 0


def device_key(device: bytes) -> str:
    return f"device {untagged(device).hex()}"


def report_key(name: str) -> str:
    """Returns the key of the reports about any item of the same product as `name`."""
    return f"report {wider_class(name)}"


def tried_key(item: str) -> str:
    """Returns the key of the reports about an item that have had an attempt. That did not reach
    the goods that a pending packing puts into the item."""
    return f"tried {item}"


def pending_of(
    events: Iterable[PlannedEvent],
    serial_key: Callable[[str], bytes | None],
    is_own: Callable[[str], bool],
    *,
    is_tried: bool,
) -> Pending:
    """Indexes `events`. `is_tried` says that they have had an attempt. `serial_key` returns the
    key that hides a GTIN's serial numbers, if any. `is_own` says whether a GLN is the member's.
    Blocking."""
    described = partial(_described, serial_key=serial_key, is_own=is_own)
    found = defaultdict[str, list[PendingEvent]](list)
    for position, planned in enumerate(events):
        is_applied = is_tried and planned.is_report
        if is_applied and (report := described(position, planned, is_tried=False)):
            for item in report.items:
                found[tried_key(item)].append(report)
        if (event := described(position, planned, is_tried=is_tried)) is None:
            continue
        keys = {*event.items, *event.amounts}
        if event.items and (event.holds or event.readings):
            keys.update(map(report_key, event.items))
            keys.update(device_key(it.device) for it in event.readings if it.device)
        for key in keys:
            found[key].append(event)
    return Pending(dict(found))


def _only_creates(event: PlannedEvent) -> bool:
    """Returns True for a plain commissioning, or a supplier's packing. Those make up most of a
    large file, and parsing them would delay the response."""
    fields = json.loads(event.document, parse_int=str)
    is_new = event.is_intake or fields.get("type") == "ObjectEvent"
    return is_new and fields.get("action") == "ADD" and not (event.is_report or event.tags)


def _described(
    position: int,
    planned: PlannedEvent,
    serial_key: Callable[[str], bytes | None],
    is_own: Callable[[str], bool],
    *,
    is_tried: bool,
) -> PendingEvent | None:
    """Returns None for an event that cannot make any goods unusable."""
    if not planned.binding or _only_creates(planned):
        return None
    event = planned.parsed()
    outline = planned.outline(event)
    rule, counts = rule_of(outline), is_count(outline)
    if event.error_declaration is not None:
        return None
    is_dose = rule.who == "dispenser"
    takes = (rule.effect in _TAKING or (is_dose and is_tried)) and not (planned.is_intake or counts)
    receivers = [it.id.gln for it in event.destinations]
    refuses = rule.effect == "void" and (not receivers or any(map(is_own, filter(None, receivers))))
    named = (event.parent, *event.epcs, *event.children, *event.inputs)
    items = tuple(ledger_name(it, serial_key) for it in named if it)
    into = items[0] if event.parent and rule.effect == "pack" and not planned.is_intake else None
    amounts: dict[str, Amount | None] = {it.item_class: it.amount for it in outline.quantities}
    amounts |= {it.epc_class.text: UNSPECIFIED for it in event.quantities if it.quantity is None}
    if counts and outline.action == "DELETE":
        amounts = dict.fromkeys(amounts)
    lists_contents = event.parent and rule.effect not in {"pack", "unpack"}
    if lists_contents or is_on_ward(outline) or rule.effect == "use":
        amounts = {}
    # An attempt applies a report, except to amounts that it moves (`client.epcis.planning`).
    is_report = not (counts or (is_dose and takes))
    is_report &= not is_tried or (bool(amounts) and rule.effect != "observe")
    holds, readings = is_report and is_adverse(event), outline.readings if is_report else ()
    if is_tried and not (takes or into or refuses):
        items = ()
    if not (takes or holds or readings or into or counts or refuses):
        return None
    identity, at_ms = (hash(planned.document), planned.tags[-1:]), event.event_time_ms
    terms = outline.step, outline.disposition
    effects = takes, holds, into, counts, refuses
    return PendingEvent(identity, position, at_ms, rule, terms, items, amounts, readings, *effects)
