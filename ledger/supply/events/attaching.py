"""Attaches measuring devices to items (EPCIS 2.0 association events).

Associated goods follow the rules for packing. A device is a principal that signs its readings, and
is attached to one item at a time. Its own organization can detach it even after another member has
received the item.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import PrincipalId
from ledger.schema.goods import ATTACHED_DEVICE, CONTAINER, AttachedEntry
from ledger.schema.identity import PRINCIPAL
from ledger.schema.supply_fields import DEVICES_MAX
from ledger.supply.devices import device_to_attach, device_to_detach
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.packing import parent_of, take_out
from ledger.supply.events.picking import custody
from ledger.supply.events.relocating import overtaken
from ledger.supply.quality.cold_chain import check_reporting_gap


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
    """Attaches the event's measuring devices, if any, to its parent item."""
    if not context.action.devices:
        return
    parent, state = parent_of(context), context.state
    if custody(context, parent).custodian != context.organization:
        raise overtaken()  # A backdated sensor could put another member's goods on hold.
    container = context.container(parent)
    devices = list(container.devices)
    for index, name in enumerate(context.action.devices):
        device = device_to_attach(state, context.organization, name)
        field = f"devices[{index}]"
        principal = PRINCIPAL.get(state, device)
        if principal is None or principal.kind != "device":
            raise Rejected("supply.unknown_device", field)
        if ATTACHED_DEVICE.get(state, device) is not None:
            raise Rejected("supply.device_attached", field)
        since_ms = context.action.event_time_ms
        ATTACHED_DEVICE.put(state, device, entry=AttachedEntry(parent, since_ms))
        devices.append(device)
    if len(devices) > DEVICES_MAX:
        raise Rejected("supply.too_many_devices", "devices")
    if container.reported_ms is None:
        container = replace(container, reported_ms=context.action.event_time_ms)
    container = replace(container, devices=tuple(sorted(devices)))
    CONTAINER.put(state, parent, entry=container)


def open_parent(context: EventContext) -> None:
    """Checks that the member may detach the event's devices: it must own them or have the item."""
    if _owns(context, context.action.devices):
        context.at("parent", lambda item: _release(context, item), parent_of(context))
    else:
        take_out(context)


def detach_devices(context: EventContext, devices: tuple[PrincipalId, ...]) -> None:
    """Detaches the measuring `devices` from the event's parent item. If no device remains, the
    item's temperature is no longer monitored."""
    if not devices:
        return
    parent = parent_of(context)
    state, container = context.state, context.container(parent)
    devices = tuple(device_to_detach(container.devices, context.organization, it) for it in devices)
    if context.is_late:  # A device that was attached after the event stays.
        attached = {it: ATTACHED_DEVICE.get(state, it) for it in container.devices}
        later = [it for it, entry in attached.items() if entry and entry.since_ms > context.at_ms]
        devices = tuple(it for it in devices if it not in later)
        found = custody(context, parent)
        has_left = (found.custodian, found.shipment, found.status) != (
            context.organization,
            None,
            "active",
        )
        if has_left and not _owns(context, devices):
            raise overtaken()  # A former holder could otherwise hide an excursion.
    for index, device in enumerate(devices):
        if device not in container.devices:
            raise Rejected("supply.device_not_attached", f"devices[{index}]")
        ATTACHED_DEVICE.put(state, device, entry=None)
    left = tuple(each for each in container.devices if each not in devices)
    container = replace(container, devices=left)
    if not left:
        container = replace(container, reported_ms=None, outside=())
    CONTAINER.put(state, parent, entry=container)


def _release(context: EventContext, parent: str) -> None:
    """Prepares to detach an organization's own sensors from the item `parent`, which needs no
    custody. Checks for a gap in its readings, and adds the event to its history."""
    check_reporting_gap(context, parent)
    context.write(parent, context.known(parent))


def _owns(context: EventContext, devices: tuple[PrincipalId, ...]) -> bool:
    """Returns True if all of the measuring `devices` belong to the event's organization."""
    attached = context.container(parent_of(context)).devices
    found = [
        PRINCIPAL.get(context.state, device_to_detach(attached, context.organization, name))
        for name in devices
    ]
    return all(each is not None and each.organization == context.organization for each in found)
