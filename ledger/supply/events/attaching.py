"""Attaches measuring devices and assets to items (EPCIS 2.0 association events).

An associated asset behaves like a packed item. A device is a principal that signs its readings, and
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
from ledger.supply.events.packing import pack, parent_of, take_out, unpack
from ledger.supply.quality.cold_chain import check_reporting_gap


def attach(context: EventContext) -> None:
    """Attaches the event's sensor devices and assets to its parent item."""
    pack(context)
    parent, state = parent_of(context), context.state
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
    if context.action.devices and container.reported_ms is None:
        container = replace(container, reported_ms=context.action.event_time_ms)
    container = replace(container, devices=tuple(sorted(devices)))
    CONTAINER.put(state, parent, entry=container)


def detach(context: EventContext) -> None:
    """Detaches the listed devices and assets from the event's parent item. If the event lists none,
    detaches all of them."""
    action, parent = context.action, parent_of(context)
    if action.items or action.quantities or not _owns(context):
        unpack_named(context)
    else:
        context.at("parent", lambda item: _release(context, item), parent)
    devices = action.devices
    if not (action.items or action.quantities or devices):
        devices = context.container(parent).devices
    detach_devices(context, parent, devices)


def unpack_named(context: EventContext) -> None:
    """Detaches the assets that the event lists from its parent item. If the event lists neither
    assets nor measuring devices, detaches all assets."""
    if context.action.devices:
        take_out(context)
    else:
        unpack(context)


def detach_devices(context: EventContext, parent: str, devices: tuple[PrincipalId, ...]) -> None:
    """Detaches the measuring `devices` from the item `parent`. If no device remains, the item's
    temperature is no longer monitored."""
    state, container = context.state, context.container(parent)
    devices = tuple(device_to_detach(container.devices, context.organization, it) for it in devices)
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


def _owns(context: EventContext) -> bool:
    """Returns True if the event names measuring devices, and all of them belong to the organization
    that captures it."""
    attached = context.container(parent_of(context)).devices
    found = [
        PRINCIPAL.get(context.state, device_to_detach(attached, context.organization, name))
        for name in context.action.devices
    ]
    return bool(found) and all(
        each is not None and each.organization == context.organization for each in found
    )
