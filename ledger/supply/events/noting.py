"""Adds an event to the history of an item that has left the stock, without moving the item.

A ward's receipt leaves a pack `dispensed`. An implant that is removed, sent back or destroyed stays
`administered` at the member that installed it, so no one can use it, and recalls find its patient.
"""

from ledger.schema.goods import REMARK, RemarkEntry
from ledger.supply.custody import item_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.steps import names_patient
from ledger.supply.late.fillings import amounts_at
from ledger.supply.late.relocating import overtaken
from ledger.supply.quality.conditions import gives_reason, is_unsellable
from ledger.supply.timeline import events_of, time_of


def note_used(context: EventContext) -> None:
    """Adds the event to the histories of the items that it cannot move, and skips them."""
    action, rule = context.action, context.rule
    is_sent_back = rule.effect == "ship" and is_unsellable(action)
    is_kept = rule.effect in {"observe", "receive", "accept"}
    if action.vouched or not (is_sent_back or is_kept or rule.is_write_off):
        return
    for item in list(context.subjects):
        if _reaches_ward(context, item) or (not action.parent and _is_explant(context, item)):
            del context.subjects[item]
            context.skipped[item] = None
            context.write(item, context.known(item))
            REMARK.put(context.state, context.number, item, entry=RemarkEntry("noted"))


def only_holds(context: EventContext, item: str) -> bool:
    """Returns True if a late event decommissions a container for a reason, such as theft, while it
    had contents. The event is then only a report, so any later event can follow it."""
    is_report = context.rule.status == "decommissioned" and gives_reason(context.action)
    if not (is_report and context.known(item).contains):
        return False
    items = context.timeline.contents(item, context.at_ms)
    if any(map(context.is_named, items or ())):
        return False  # The event writes off those contents too.
    return items != [] or bool(amounts_at(context, item, context.at_ms))


def _reaches_ward(context: EventContext, item: str) -> bool:
    """Returns True if a ward receives an item that was dispensed. If it was still in stock, the
    event waits for its dispensing."""
    if not context.is_on_ward or context.rule.who != "receiver" or context.verdict == "hold":
        return False
    last, _ = context.timeline.locate(item, context.at_ms)
    if last is None or last.holder != context.organization or last.is_underway:
        return False
    if last.status == "active" and context.action.may_wait:
        raise overtaken()
    return last.status in {"dispensed", "administered"}


def _is_explant(context: EventContext, item: str) -> bool:
    """Returns True if `item` was installed before the event, and the member has had it since."""
    entry = item_of(context.state, item)
    if entry is None or entry.status != "administered":
        return False
    members, is_out = list[str | None](), False
    for event in sorted(events_of(context.state, item) or (), key=time_of):
        is_installed = event.step == "installing" and event.organization == entry.custodian
        if is_installed and names_patient(event) and time_of(event) <= context.at_ms:
            members.append(event.organization)
        elif event.organization in members:
            members.append(event.receiver)
            is_removal = event.step in {"removing", "shipping"}
            is_out |= is_removal and time_of(event) <= context.at_ms
    # A new delivery with the serial number of an implant that is still in its patient is a clone.
    is_delivery = context.rule.who == "receiver" and not is_unsellable(context.action)
    return context.organization in members and (is_out or not is_delivery)
