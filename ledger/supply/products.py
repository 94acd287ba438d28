"""Rules for registering locations and products, and for sharing the keys that hide serial
numbers."""

from msgspec.structs import asdict, replace

from chain.errors import Rejected
from ledger.authority import is_regulator, organization_of
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import (
    PARTY,
    PRODUCT,
    PRODUCT_SHARE,
    Assignment,
    PartyEntry,
    PartyRegister,
    ProductEntry,
    ProductRegister,
    ProductShare,
    RegisterAssign,
    ShareEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.state import EntryReader, Overlay
from ledger.succession import acting_for, check_not_former
from ledger.supply.naming import gtin_of, is_product, is_under, product_name
from ledger.supply.roles import product_of


def check_prefix(state: EntryReader, member: str, name: str, field: str = "") -> None:
    """Rejects a GS1 key, given as a Digital Link path, unless `member` holds its company prefix."""
    if not is_under(name, organization_of(state, member).gs1_prefixes):
        raise Rejected("supply.foreign_prefix", field)


def party_at(state: EntryReader, gln: str) -> PartyEntry | None:
    """Returns the registration of a Global Location Number, or None if it has no valid one. A
    registration is valid while its owner holds the GS1 company prefix that `gln` starts with. If
    the owner acquired `gln` by transfer, it is valid regardless of the prefix."""
    entry = PARTY.get(state, gln)
    if entry is None or entry.is_assigned:
        return entry
    prefixes = organization_of(state, entry.organization).gs1_prefixes
    return entry if gln.startswith(prefixes) else None


def _is_offered(entry: PartyEntry | ProductEntry | None, member: str) -> bool:
    assignment = None if entry is None else entry.assignment
    return assignment is not None and assignment.organization == member


def register_party(request: Request, action: PartyRegister) -> None:
    """Registers a Global Location Number to the sender's organization, which must hold its company
    prefix or have been offered it. Only an offer overrides a registration that is still valid."""
    organization, known = request.member, party_at(request.state, action.gln)
    is_assigned = _is_offered(known, organization)
    if not is_assigned:
        check_prefix(request.state, organization, f"414/{action.gln}", "gln")
        if known is not None and known.organization == organization:
            return  # A colleague may have come first.
        if known is not None and known.is_assigned:
            raise Rejected("party.exists", "gln")
    entry = PartyEntry(organization, is_assigned, registered_ms=request.block.timestamp_ms)
    PARTY.put(request.state, action.gln, entry=entry)


def register_product(request: Request, action: ProductRegister) -> None:
    """Registers a GTIN to the sender's organization. Registering it again keeps its quality holds,
    its recalls and the key that hides its serial numbers."""
    organization, known = request.member, PRODUCT.get(request.state, action.gtin)
    owner = None if known is None else known.manufacturer
    if owner != organization:
        _check_new_owner(request, action.gtin, known)
    fields = {name: value for name, value in asdict(action).items() if name != "gtin"}
    entry = ProductEntry(manufacturer=organization, holds=0, recalls=(), **fields)
    if known is not None:
        # Under another key, every pack would get a second name that could be commissioned again.
        if action.seals not in {None, known.seals}:
            raise Rejected("product.key_fixed", "seals")
        entry = replace(entry, holds=known.holds, recalls=known.recalls, seals=known.seals)
        if owner == organization:
            entry = replace(entry, assignment=known.assignment)
        elif owner is not None and known.seals is not None:
            entry = replace(entry, seals=_swap_keys(request, action.gtin, owner, known.seals))
    PRODUCT.put(request.state, action.gtin, entry=entry)


def _check_new_owner(request: Request, gtin: str, known: ProductEntry | None) -> None:
    """Rejects a member that may not take a GTIN. Any member can use its own prefix, for outputs
    such as unit doses, but only a manufacturer can take over another company's product."""
    member = organization_of(request.state, request.member)
    if member.role != "manufacturer" and not is_under(product_name(gtin), member.gs1_prefixes):
        raise Rejected("product.not_manufacturer", "gtin")
    if _is_offered(known, member.id):
        return
    if known is not None and known.manufacturer is not None:
        raise Rejected("product.exists", "gtin")
    check_prefix(request.state, member.id, product_name(gtin), "gtin")


def flag_product(state: Overlay, name: str, flag: int, *, is_set: bool) -> None:
    """Sets or clears a flag in `ProductEntry.holds`, if `name` is a whole registered product."""
    product = product_of(state, name)
    if product is None or not is_product(name):
        return
    holds = product.holds & ~flag
    if is_set:
        holds |= flag
    PRODUCT.put(state, gtin_of(name), entry=replace(product, holds=holds))


def _swap_keys(request: Request, gtin: str, previous: str, seals: bytes) -> bytes:
    """Passes the key that hides a product's serial numbers to its new manufacturer, the sender.

    The sender must already have an encrypted copy of the key. Returns that copy's attachment hash.
    `seals` is the hash of the `previous` manufacturer's copy, which that manufacturer keeps.
    """
    share = PRODUCT_SHARE.get(request.state, gtin, organization_owner(request.member))
    if share is None:
        raise Rejected("product.key_missing", "gtin")
    kept = ShareEntry(seals, request.block.timestamp_ms)
    PRODUCT_SHARE.put(request.state, gtin, organization_owner(previous), entry=kept)
    PRODUCT_SHARE.put(request.state, gtin, organization_owner(request.member), entry=None)
    return share.sealed


def assign(request: Request, action: RegisterAssign) -> None:
    """Offers to transfer a registered GLN or GTIN to a member, replacing any previous offer."""
    state = request.state
    if (party := party_at(state, action.key)) is not None:
        offer = _offer(request, action, party.organization, party.assignment)
        PARTY.put(state, action.key, entry=replace(party, assignment=offer))
    elif (product := PRODUCT.get(state, action.key)) is not None:
        offer = _offer(request, action, product.manufacturer, product.assignment)
        PRODUCT.put(state, action.key, entry=replace(product, assignment=offer))
    else:
        raise Rejected("assignment.unknown_key", "key")


def _offer(
    request: Request, action: RegisterAssign, owner: str | None, previous: Assignment | None
) -> Assignment | None:
    """Returns the offer with which `action` lets a member take over a GLN or GTIN. Returns None if
    that member is the current `owner`: an offer to the owner only withdraws the `previous` one."""
    is_owner = owner is not None and request.member == acting_for(request.state, owner)
    by_regulator = is_regulator(request)
    if by_regulator:
        # A regulator cannot offer a key to itself, because a GLN's owner gets confidential events.
        is_permitted = is_owner or action.organization != request.member
    else:
        is_permitted = is_owner and not (previous is not None and previous.by_regulator)
    if not is_permitted:
        raise Rejected("assignment.not_permitted", "key")
    _check_member(request.state, action.organization)
    return None if action.organization == owner else Assignment(action.organization, by_regulator)


def _check_member(state: EntryReader, organization: str) -> None:
    if ORGANIZATION.get(state, organization) is None:
        raise Rejected("product.unknown_organization", "organization")
    check_not_former(state, organization, "organization")


def share_product(request: Request, action: ProductShare) -> None:
    """Gives an organization the key that hides a product's serials, replacing any old copy."""
    organization = request.member
    product = PRODUCT.get(request.state, action.gtin)
    if product is None:
        raise Rejected("supply.unknown_product", "gtin")
    if product.manufacturer != organization:
        raise Rejected("supply.not_manufacturer", "gtin")
    if product.seals is None:
        raise Rejected("product.no_key", "gtin")
    _check_member(request.state, action.organization)
    state_key = PRODUCT_SHARE.key(action.gtin, organization_owner(action.organization))
    request.state.write(
        state_key, PRODUCT_SHARE, ShareEntry(action.sealed, request.block.timestamp_ms)
    )
