"""Finds the enrolled device that an event means (ADR 0060), and what it has been attached to.

An event names a device by its principal id or by its `device_name`. Several members can enroll the
same asset identifier, and each gets a separate principal.
"""

from chain.ownership import untagged
from ledger.ids import asset_digits, member_owned, organization_owner
from ledger.schema.goods import ATTACHED_DEVICE, AttachedEntry, Attachment
from ledger.schema.identity import ORGANIZATION, PRINCIPAL
from ledger.schema.succession import FORMER_MEMBER
from ledger.schema.supply_fields import ATTACHMENTS_MAX
from ledger.state import EntryReader, Overlay


def device_to_attach(state: Overlay, member: str, name: bytes) -> bytes:
    """Returns the device that the holder of the asset's GS1 company prefix has enrolled, or else
    the one that `member` has enrolled, or else `name`."""
    digits = asset_digits(name)
    holders = [
        each.id
        for _, each in state.scan(ORGANIZATION.prefix, ORGANIZATION)
        if digits.startswith(each.gs1_prefixes)
        and FORMER_MEMBER.get(state, organization_owner(each.id)) is None
    ]
    for owner in (*holders, member):
        device = member_owned(name, owner)
        entry = PRINCIPAL.get(state, device)
        if entry is not None and entry.organization == owner:
            return device
    return name


def device_to_detach(
    state: Overlay, attached: tuple[bytes, ...], member: str, name: bytes
) -> bytes:
    """Returns the device in `attached` that `name` means, preferably the one that belongs to
    `member`. If there is none, it returns the `device_to_attach`."""
    same_asset = [each for each in attached if untagged(each) == untagged(name)]
    candidates = (name, member_owned(name, member), *same_asset)
    found = next((each for each in candidates if each in attached), None)
    return found or device_to_attach(state, member, name)


def reporting_device(state: Overlay, member: str, name: bytes) -> bytes:
    """Returns the device of `member` that a reading names, if it has ever been attached, or else
    `name`."""
    own = member_owned(name, member)
    return own if attachments_of(state, own) else name


def attachments_of(state: EntryReader, device: bytes) -> tuple[Attachment, ...]:
    """Returns the latest attachments of a device, oldest first."""
    entry = ATTACHED_DEVICE.get(state, device)
    return () if entry is None else entry.attachments


def save_attachment(state: Overlay, device: bytes, attachment: Attachment) -> None:
    """Adds or updates one of a device's attachments. If it has too many, the oldest that has ended
    is forgotten."""
    others = [it for it in attachments_of(state, device) if not it.is_same(attachment)]
    found = sorted([*others, attachment], key=lambda it: (it.until_ms is None, it.since_ms))
    ATTACHED_DEVICE.put(state, device, entry=AttachedEntry(tuple(found[-ATTACHMENTS_MAX:])))
