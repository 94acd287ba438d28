"""Rules for registering and correcting locations, products and lots, and for sharing the keys that
hide serial numbers."""

from itertools import islice

from msgspec.structs import asdict, replace

from chain.errors import Rejected
from ledger.authority import is_regulator, organization_of
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import (
    LOT,
    OWN_EXPIRY,
    PARTY,
    PRODUCT,
    PRODUCT_SHARE,
    REGISTERED,
    VOUCHED,
    Amendment,
    Assignment,
    LotAmend,
    LotEntry,
    NumberEntry,
    PartyEntry,
    PartyRegister,
    ProductEntry,
    ProductRegister,
    ProductShare,
    RegisterAssign,
    ShareEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.supply_fields import EARLIER_DATES_MAX
from ledger.state import EntryReader
from ledger.succession import acting_for, check_not_former
from ledger.supply.naming import is_under, product_name
from ledger.supply.quality.roles import manufacturer_of_class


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
    """Registers a GTIN to the sender's organization, which must be a manufacturer. Registering it
    again keeps its quality holds, its recalls and the key that hides its serial numbers."""
    organization, known = request.member, PRODUCT.get(request.state, action.gtin)
    if organization_of(request.state, organization).role != "manufacturer":
        raise Rejected("product.not_manufacturer", "gtin")
    owner = None if known is None else known.manufacturer
    if owner != organization and not _is_offered(known, organization):
        if owner is not None:
            raise Rejected("product.exists", "gtin")
        check_prefix(request.state, organization, product_name(action.gtin), "gtin")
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
    REGISTERED.put(request.state, organization, action.gtin, entry=NumberEntry(0))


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


def amend_lot(request: Request, action: LotAmend) -> None:
    """Changes a lot's expiry date, regardless of the product's shelf life."""
    state = request.state
    lot = LOT.get(state, action.lot)
    if lot is None or not (lot.pieces or lot.amount):
        raise Rejected("amendment.unknown_lot", "lot")
    if request.member != manufacturer_of_class(state, action.lot) and not is_regulator(request):
        _correct_intake(request, action, lot)
        return
    earlier = [] if lot.amendment is None else list(lot.amendment.earlier_ms)
    if lot.expires_ms is not None and lot.expires_ms not in {*earlier, action.expires_ms}:
        earlier.append(lot.expires_ms)
    if len(earlier) > EARLIER_DATES_MAX:
        del earlier[1]
    amendment = Amendment(request.member, request.block.timestamp_ms, action.reason, tuple(earlier))
    LOT.put(
        state,
        action.lot,
        entry=replace(lot, expires_ms=action.expires_ms, amendment=amendment, has_own_dates=False),
    )


def _correct_intake(request: Request, action: LotAmend, lot: LotEntry) -> None:
    """Corrects the expiry date that a member gave in an intake. Labels must show the new date."""
    state, name = request.state, action.lot
    if lot.from_manufacturer or lot.amendment or not VOUCHED.get(state, name, request.member):
        raise Rejected("amendment.not_permitted", "lot")
    OWN_EXPIRY.put(state, name, request.member, entry=NumberEntry(action.expires_ms))
    is_shared = len(list(islice(state.scan(VOUCHED.prefix_for(name), VOUCHED), 2))) > 1
    expires_ms = lot.expires_ms if is_shared else action.expires_ms
    LOT.put(state, name, entry=replace(lot, expires_ms=expires_ms, has_own_dates=is_shared))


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
