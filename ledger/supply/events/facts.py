"""Hashes an event's content, so that an error declaration or a stand-in can be matched with it."""

from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from chain.codec import Codec
from chain.transaction import ACTION_BYTES_MAX
from ledger.schema.goods import EventContent, EventEntry, SupplyCapture
from ledger.supply.events.steps import rule_of

_CAPTURE: Final = Codec[SupplyCapture](SupplyCapture, name="capture", bytes_max=ACTION_BYTES_MAX)
_NO_KEY: Final = bytes(32)
_NO_CONTENT: Final = EventContent(bytes(16), 0, bytes(32), bytes(32))


def facts_of(action: SupplyCapture) -> bytes:
    """Returns the hash of an event's content, which an event that reverses it must match. The hash
    omits the ids, the encrypted document, the product names, the shipment's due time, and the
    flags that say how the event was submitted."""
    # This hash is stored with the event. Changing the fields or encoding of `SupplyCapture` would
    # make all earlier events irreversible.
    bare = replace(
        action, event=_NO_KEY, declaration=None, content=_NO_CONTENT, labels=(), due_ms=None
    )
    bare = replace(bare, binding=True, may_wait=False, awaits_sale=False, heavy=False)
    bare = replace(bare, despite_hold=False, disputes=False, was_refused=False, stands_for=None)
    return sha256(
        _CAPTURE.encode(replace(bare, part_of=None, from_device=False, replaces=None))
    ).digest()


def whole_of(action: SupplyCapture, member: str) -> bytes | None:
    """Returns the hash that the parts of a divided event share, or None for any other event. Parts
    can differ only in their goods, so no one can join another member's event or another step."""
    if action.part_of is None:
        return None
    if action.kind == "transformation" and action.transformation is None:
        return None  # Only that ID leads a recall from one part's inputs to another's outputs.
    bare = replace(action, items=(), quantities=(), outputs=(), output_quantities=(), devices=())
    shared = facts_of(replace(bare, tag=None, shipper=None, lot=None))
    return sha256(action.part_of + shared + f"{rule_of(action).effect} {member}".encode()).digest()


def key_of(event: bytes, facts: bytes) -> bytes:
    """Returns what a stand-in calls its report. Two reports of different goods can have the same
    `facts`, and a corrected report can have the same ID."""
    return sha256(event + facts).digest()


def replaces(report: EventEntry, stand_in: EventEntry) -> bool:
    """Returns True if `report` says all that `stand_in` does. Otherwise, a member could hide
    damage, readings or a release from traces by letting them stand in for another event."""
    readings = stand_in.min_mc, stand_in.max_mc
    return (
        key_of(report.event, report.facts) == stand_in.stands_for
        and report.organization == stand_in.organization
        and report.binding
        and stand_in.binding
        and not stand_in.declares_error
        and report.event_time_ms == stand_in.event_time_ms
        and (stand_in.kind, stand_in.action) == ("object", "OBSERVE")
        and stand_in.step in {"holding", "inspecting"}
        and stand_in.disposition in {None, report.disposition, *report.conditions}
        and all(it in report.conditions for it in stand_in.conditions)
        and report.excursion >= stand_in.excursion
        and report.reports_problem >= stand_in.reports_problem
        and readings in {(None, None), (report.min_mc, report.max_mc)}
    )
