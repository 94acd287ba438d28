"""Finds the enrolled device that an event means (ADR 0060).

An event names a device by its principal id or by its `device_name`. Several members can enroll the
same asset identifier, and each gets a separate principal.
"""

from ledger.ids import asset_digits, member_owned, organization_owner
from ledger.schema.identity import ORGANIZATION, PRINCIPAL
from ledger.schema.succession import FORMER_MEMBER
from ledger.state import EntryScanner


def device_to_attach(state: EntryScanner, member: str, name: bytes) -> bytes:
    """Returns the device that the holder of the asset's GS1 company prefix has enrolled, or else
    the one that `member` has enrolled, or else `name`."""
    digits = asset_digits(name)
    holders = [
        holder.id
        for _, holder in state.scan(ORGANIZATION.prefix, ORGANIZATION)
        if digits.startswith(holder.gs1_prefixes)
        and FORMER_MEMBER.get(state, organization_owner(holder.id)) is None
    ]
    for owner in (*holders, member):
        device = member_owned(name, owner)
        entry = PRINCIPAL.get(state, device)
        if entry is not None and entry.organization == owner:
            return device
    return name
