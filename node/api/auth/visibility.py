"""Whose entries a caller may see: patients their own, proxies those of the patients who appointed
them, staff those of the patients of whom they may know (`ledger.access.care_relationships`), services and
administrators all.

An appointment that is limited to categories covers the entries in these categories; lists of
everything need an appointment without such a limit. A caller without permission gets the same
response as for entries that do not exist.
"""

from typing import Final

from ledger.access.care_relationships import may_know_of
from ledger.identity.proxies import PROXY_KINDS, covers, is_active
from ledger.ids import OWNER_BYTES
from ledger.schema.consent import APPOINTMENT
from ledger.schema.fields import Permission
from ledger.schema.goods import EVENT, EVENT_NUMBER
from ledger.schema.identity import ORGANIZATION, PRINCIPAL, REKEYINGS
from ledger.schema.record import EPOCH, SCOPE
from ledger.state import decoded
from node.api.auth.access import Scope
from node.api.server.calls import Call
from node.api.server.paging import read_state
from node.api.server.problems import Problem, not_found
from storage.protocols import StateSnapshot

_COMMON: Final = (
    EVENT.prefix,
    EVENT_NUMBER.prefix,
    ORGANIZATION.prefix,
    PRINCIPAL.prefix,
    REKEYINGS.key(),
)
"""Entries of the state that all staff may read by key: what their own command line needs."""
_BY_PATIENT: Final = (EPOCH.prefix, SCOPE.prefix)
"""The same, for those who may see the patient whose id follows."""


async def may_see(
    call: Call, owner: bytes, power: Permission = "read", category: bytes | None = None
) -> bool:
    """True if the caller may see the entries of `owner`, in `category` or (None) all of them.

    A proxy needs `power`, or the power to read.
    """
    caller = call.authenticated.principal
    if call.may(Scope.LEDGER_READ) or owner == caller:
        return True
    if call.authenticated.kind not in PROXY_KINDS:
        return await read_state(
            call,
            lambda state: may_know_of(state, caller, owner, call.next_block_ms(state)),
        )
    return await read_state(
        call,
        lambda state: acts_for(state, caller, owner, call.next_block_ms(state), power, category),
    )


def acts_for(
    state: StateSnapshot,
    proxy: bytes,
    patient: bytes,
    at_ms: int,
    power: Permission,
    category: bytes | None = None,
) -> bool:
    """True if `proxy` has `power`, or the power to read, over `category` or (None) all of them."""
    entry = APPOINTMENT.get(decoded(state), patient, proxy)
    categories = () if category is None else (category,)
    return (
        entry is not None
        and is_active(entry, at_ms)
        and any(covers(entry, each, categories) for each in (power, "read"))
    )


async def is_or_acts_for(call: Call, patient: bytes) -> bool:
    """True for the patient and any proxy in force, who needs the patient's key to seal a note."""
    caller = call.authenticated.principal

    def is_appointed(state: StateSnapshot) -> bool:
        entry = APPOINTMENT.get(decoded(state), patient, caller)
        return entry is not None and is_active(entry, call.next_block_ms(state))

    return caller == patient or await read_state(call, is_appointed)


async def check_owner(
    call: Call, owner: bytes, power: Permission = "read", category: bytes | None = None
) -> None:
    """Raises the error for entries that do not exist if the caller may not see those of `owner`."""
    if not await may_see(call, owner, power, category):
        raise not_found("owner", "path.owner")


async def check_key(call: Call, key: bytes) -> None:
    """Raises `Problem` (403) if the entry of the state under `key` is about a patient whose entries
    the caller may not see, whether there is one or not."""
    if call.may(Scope.LEDGER_READ) or key.startswith(_COMMON):
        return
    prefix = next((each for each in _BY_PATIENT if key.startswith(each)), None)
    if prefix is None or not await may_see(call, key[len(prefix) :][:OWNER_BYTES]):
        raise Problem(
            403,
            "auth.state_key",
            "this part of the state is for services and administrators",
            field="path.key",
            fix="use the routes about patients",
        )
