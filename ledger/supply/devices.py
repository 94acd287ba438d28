"""Finds the enrolled device that an event means (ADR 0060).

An event names a device by its principal id or by its `device_name`. Several members can enroll the
same asset identifier, and each gets a separate principal.
"""

from chain.ownership import untagged
from ledger.ids import asset_digits, member_owned, organization_owner
from ledger.schema.goods import ATTACHED_DEVICE
from ledger.schema.identity import ORGANIZATION, PRINCIPAL
from ledger.schema.succession import FORMER_MEMBER
from ledger.state import Overlay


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


def device_to_detach(attached: tuple[bytes, ...], member: str, name: bytes) -> bytes:
    """Returns the device in `attached` that `name` means, preferably the one that belongs to
    `member`. Returns `name` if there is none."""
    same_asset = [each for each in attached if untagged(each) == untagged(name)]
    candidates = (name, member_owned(name, member), *same_asset)
    return next((each for each in candidates if each in attached), name)


def reporting_device(state: Overlay, member: str, name: bytes) -> bytes:
    """Returns the attached device of `member` that a reading names, or else `name`."""
    own = member_owned(name, member)
    return name if ATTACHED_DEVICE.get(state, own) is None else own
