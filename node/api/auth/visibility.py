"""Decides which patients' ledger entries a caller may see.

Patients see the entries of the IDs that they govern, and so do their proxies. Services and
administrators see all entries at their own member's node, and a regulator's do so at any node.
Other staff see those of patients with whom they have a care
relationship (`ledger.access.care_relationships`), and otherwise only the records, categories and
care plans that their own organization wrote. A proxy who is limited to some categories must filter
lists by one of them. Denied requests get the same response as entries that do not exist.
"""

from typing import Final

from ledger import queries
from ledger.access.care_relationships import may_know_of
from ledger.authority import organization_of
from ledger.identity.links import person_of
from ledger.identity.proxies import appointments_over, covers, withholds
from ledger.ids import OWNER_BYTES, organization_owner
from ledger.schema.custodians import CUSTODIAN_NAMING, CUSTODIAN_PAIR, CUSTODIANS, KEY_HEIRS
from ledger.schema.fields import Permission
from ledger.schema.goods import EVENT, EVENT_NUMBER, PARTY
from ledger.schema.identity import (
    ORGANIZATION,
    ORGANIZATION_KEY,
    PARAMETERS,
    PRINCIPAL,
    PROXY_KINDS,
    REKEYINGS,
)
from ledger.schema.record import EPOCH, SCOPE
from ledger.state import StateReader, decoded
from node.api.auth.access import Scope
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_state
from node.api.server.problems import Problem, not_found
from node.backend import Busy, is_current

_COMMON: Final = (
    CUSTODIAN_NAMING.prefix,
    CUSTODIAN_PAIR.prefix,
    CUSTODIANS.prefix,
    EVENT.prefix,
    EVENT_NUMBER.prefix,
    KEY_HEIRS.key(),
    ORGANIZATION.prefix,
    ORGANIZATION_KEY.prefix,
    PARAMETERS.key(),
    PARTY.prefix,
    PRINCIPAL.prefix,
    REKEYINGS.key(),
)
"""The prefixes of the raw state keys that all staff may read, as the command line needs them."""
_BY_PATIENT: Final = (EPOCH.prefix, SCOPE.prefix)
"""The prefixes of state keys that continue with a patient's ID. A caller who may see that patient
may read these keys directly from the state."""


async def may_see(
    call: Call,
    owner: bytes,
    power: Permission = "read",
    category: bytes | None = None,
    author: bytes | None = None,
) -> bool:
    """Returns whether the caller may see `owner`'s ledger entries in `category`, or in all
    categories if it is None.

    If the caller is a proxy, the patient must have given them either the permission `power` or
    permission to read. If `author` is given, only the entries that this author wrote are
    considered.
    """
    caller = call.authenticated.principal
    if call.may(Scope.LEDGER_READ) or owner == caller:
        return True
    if call.authenticated.kind not in PROXY_KINDS:
        own = author == organization_owner(call.authenticated.member)
        return await read_state(
            call,
            lambda state: may_know_of(
                state, caller, owner, call.next_block_ms(state), as_author=own
            ),
        )
    await confirm_appointment(call, owner)
    return await read_state(
        call,
        lambda state: acts_for(state, caller, owner, call.next_block_ms(state), power, category),
    )


def acts_for(
    state: StateReader,
    caller: bytes,
    patient: bytes,
    at_ms: int,
    power: Permission | None,
    category: bytes | None = None,
) -> bool:
    """Returns whether `caller` governs the ID `patient` at `at_ms`, or is the proxy of an ID that
    does. A proxy needs the permission `power`, or permission to read, in `category` (None for all).
    If `power` is None, any appointment counts."""
    view, categories = decoded(state), () if category is None else (category,)
    return caller in person_of(view, patient).governors(patient, at_ms) or any(
        power is None or covers(entry, power, categories) or covers(entry, "read", categories)
        for _, entry in appointments_over(view, patient, caller, at_ms)
        if power != "read" or not withholds(entry, patient, category)
    )


async def is_or_acts_for(call: Call, patient: bytes) -> bool:
    """Returns whether the caller is the patient or one of the patient's active proxies."""
    caller = call.authenticated.principal
    if caller == patient:
        return True
    await confirm_appointment(call, patient)
    return await read_state(
        call, lambda state: acts_for(state, caller, patient, call.next_block_ms(state), None)
    )


async def confirm_appointment(call: Call, patient: bytes) -> None:
    """Raises `Busy` if the caller relies on an appointment or a join to see `patient`, and no
    quorum confirms that this node is up to date. A block that it lacks may have ended either.

    Patients need no quorum to see their own records, including those under merged pseudonyms.
    """
    caller = call.authenticated.principal
    own = await read_state(call, lambda state: person_of(decoded(state), caller).merged(caller))
    if patient not in own and not await is_current(call.backend.confirm_current):
        cause = "this node cannot reach enough validators to confirm the appointment or join"
        raise Busy("quorum.out_of_reach", cause)


async def check_owner(
    call: Call, owner: bytes, power: Permission = "read", category: bytes | None = None
) -> None:
    """Raises a 404 `Problem` if the caller may not see the ledger entries of `owner` in `category`.
    A proxy needs the owner's permission to read, or the other permission named by `power`."""
    if not await may_see(call, owner, power, category):
        raise not_found("owner", "path.owner")


async def only_author(
    call: Call, owner: bytes, power: Permission = "read", category: bytes | None = None
) -> bytes | None:
    """Returns None if the caller may see all of `owner`'s ledger entries in `category`. If the
    caller may see only those that their organization wrote, returns that organization's owner ID.
    Otherwise raises a 404 `Problem`. A proxy needs the permission `power` or permission to read."""
    if await may_see(call, owner, power, category):
        return None
    own = organization_owner(call.authenticated.member)
    if not await may_see(call, owner, power, category, own):
        raise not_found("owner", "path.owner")
    return own


async def check_key(call: Call, key: bytes) -> None:
    """Raises a 403 `Problem` if the caller may not read this state key, whether or not it
    exists."""
    if call.may(Scope.LEDGER_READ) or key.startswith(_COMMON):
        return
    prefix = next((prefix for prefix in _BY_PATIENT if key.startswith(prefix)), None)
    if prefix is None or not await may_see(call, key[len(prefix) :][:OWNER_BYTES]):
        raise Problem(
            403,
            "auth.state_key",
            "only the services and administrators of this node or a regulator may read this key",
            field="path.key",
            fix="use a route that lists the patient's records or consents instead",
        )


async def own_organization(call: Call) -> str:
    """Returns the organization in the path. Raises a 403 `Problem` unless it is the caller's own or
    the caller works for a regulator."""
    member: str = call.arguments["member"]
    own = call.authenticated.member
    requested, callers = await read_state(
        call, lambda state: (queries.organization(state, member), queries.organization(state, own))
    )
    or_404(requested, "organization", "path.member")
    if member != own and or_404(callers, "organization", "path.member").role != "regulator":
        raise Problem(
            403,
            "auth.organization",
            "only a regulator's staff can see another organization's staff, tasks and accesses",
            field="path.member",
            fix=f"request the list for {own}",
        )
    return member


async def check_may_copy_chain(call: Call) -> None:
    """Raises a 403 `Problem` unless the caller may read the whole ledger here, or their member has
    a node, which receives every block anyway and may need a copy to start from."""
    member = call.authenticated.member
    entry = await read_state(call, lambda state: organization_of(decoded(state), member))
    if entry.node is None and not call.may(Scope.LEDGER_READ):
        raise Problem(
            403,
            "auth.organization",
            "only a regulator or a member that has a node can copy the chain",
            fix="announce your organization's node first",
        )
