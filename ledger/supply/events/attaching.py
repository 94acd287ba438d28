"""Attaches measuring devices to items (EPCIS 2.0 association events).

Associated goods follow the rules for packing. A device is a principal that signs its readings, and
is attached to one item at a time. Its own organization can detach it even after another member has
received the item. The ledger remembers when it was where, because readings often arrive later.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import PrincipalId
from ledger.schema.goods import CONTAINER, Attachment
from ledger.schema.identity import PRINCIPAL
from ledger.schema.supply_fields import DEVICES_MAX
from ledger.supply.devices import (
    attachments_of,
    device_to_attach,
    device_to_detach,
    save_attachment,
)
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.packing import parent_of, take_out
from ledger.supply.events.picking import custody
from ledger.supply.late.relocating import overtaken
from ledger.supply.quality.cold_chain import check_reporting_gap
from ledger.supply.timeline import long_timeline


def update_devices(context: EventContext) -> None:
    """Attaches or detaches the devices of an association event. A removal that lists nothing
    detaches all of them."""
    action = context.action
    if action.kind != "association":
        return
    if action.action == "ADD":
        attach(context)
    elif action.action == "DELETE":
        is_listed = action.items or action.quantities or action.devices
        attached = context.container(parent_of(context)).devices
        detach_devices(context, action.devices if is_listed else attached)


def attach(context: EventContext) -> None:
    """Attaches the event's measuring devices, if any, to its parent item. If a device has been
    attached to something else since, it must have come off by then."""
    if not context.action.devices:
        return
    parent, state = parent_of(context), context.state
    container, at_ms = context.container(parent), _attached_ms(context, parent)
    for index, name in enumerate(context.action.devices):
        device = device_to_attach(state, context.organization, name)
        field = f"devices[{index}]"
        principal = PRINCIPAL.get(state, device)
        if principal is None or principal.kind != "device":
            raise Rejected("supply.unknown_device", field)
        known = attachments_of(state, device)
        until_ms = min((it.since_ms for it in known if it.since_ms > at_ms), default=None)
        if any(it.until_ms is None and it.since_ms <= at_ms for it in known):
            raise Rejected("supply.device_attached", field)
        save_attachment(state, device, Attachment(parent, at_ms, until_ms, at_ms))
        if until_ms is None:
            if len(container.devices) == DEVICES_MAX:
                raise Rejected("supply.too_many_devices", "devices")
            devices = tuple(sorted((*container.devices, device)))
            reported_ms = container.reported_ms or at_ms
            container = replace(container, devices=devices, reported_ms=reported_ms)
    CONTAINER.put(state, parent, entry=container)


def _attached_ms(context: EventContext, parent: str) -> int:
    """Returns the event's time, unless that is before the member got `parent`. Its device could
    otherwise hold the goods of the container's earlier trips."""
    at_ms = context.at_ms
    if context.borrowed or context.known(parent).dated_ms <= at_ms:
        return at_ms
    later = long_timeline(context.state).moves_since(parent, at_ms)
    return max([at_ms, *(it.at_ms for it in later if it.member != context.organization)])


def open_parent(context: EventContext) -> None:
    """Checks that the member may detach the event's devices: it must own them or have the item."""
    parent = parent_of(context)
    if parent in context.passed:
        check_reporting_gap(context, parent)
    elif all(_owns(context, _device(context, it)) for it in context.action.devices):
        context.at("parent", lambda item: _release(context, item), parent)
    else:
        take_out(context)


def detach_devices(context: EventContext, names: tuple[PrincipalId, ...]) -> None:
    """Detaches the measuring devices `names` from the event's parent item. If no device remains,
    the item's temperature is no longer monitored."""
    for index, name in enumerate(names):
        state, parent, device = context.state, parent_of(context), _device(context, name)
        here = [it for it in attachments_of(state, device) if it.container == parent]
        begun = [it for it in here if it.since_ms <= context.at_ms <= it.end_ms]
        if not begun and here and here[-1].until_ms is None:
            if context.action.may_wait and context.action.devices:
                raise overtaken()  # Either an earlier attachment is missing, or a clock is wrong.
            if context.is_late:
                continue  # A device that was attached after the event stays.
            begun = here
        if not begun:
            raise Rejected("supply.device_not_attached", f"devices[{index}]")
        _end(context, device, begun[-1])


def _end(context: EventContext, device: bytes, attachment: Attachment) -> None:
    parent, until_ms = attachment.container, context.at_ms
    if until_ms < attachment.since_ms:
        until_ms = context.now_ms  # A clock is wrong.
    elif not _owns(context, device):
        # Backdating must not hide what another member's device has measured, or has yet to report.
        last, found = context.timeline.locate(parent, until_ms)[0], custody(context, parent)
        has_left = (found.custodian, found.shipment) != (context.organization, None)
        if has_left and attachment.reported_ms > until_ms:
            raise overtaken()
        if has_left or not last or last.is_underway or last.holder != context.organization:
            until_ms = context.now_ms
    until_ms = min(until_ms, attachment.end_ms)
    save_attachment(context.state, device, replace(attachment, until_ms=until_ms))
    if attachment.until_ms is None:
        container = context.container(parent)
        left = tuple(each for each in container.devices if each != device)
        reported_ms = container.reported_ms if left else None
        container = replace(container, devices=left, reported_ms=reported_ms)
        CONTAINER.put(context.state, parent, entry=container)


def _release(context: EventContext, parent: str) -> None:
    """Prepares to detach an organization's own sensors from the item `parent`, which needs no
    custody. Checks for a gap in its readings, and adds the event to its history."""
    check_reporting_gap(context, parent)
    context.write(parent, context.known(parent))


def _device(context: EventContext, name: PrincipalId) -> bytes:
    attached = context.container(parent_of(context)).devices
    return device_to_detach(context.state, attached, context.organization, name)


def _owns(context: EventContext, device: bytes) -> bool:
    principal = PRINCIPAL.get(context.state, device)
    return principal is not None and principal.organization == context.organization
