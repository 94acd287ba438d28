"""Commissioning: creates each item once, and adds amounts to lots (invariant 7 of docs/ledger.md).

Only the manufacturer of a GTIN can commission its packs. A container or asset with a GS1 key must
first be commissioned by the holder of the company prefix. After it is decommissioned, any member
can commission it again, and it keeps its quality holds and its time out of temperature range. A
member that brings goods in from outside the consortium commissions them itself
(`ledger.supply.events.vouching`). If the product's manufacturer is a member, it must have allowed
that.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    ITEM,
    LOT,
    OWN_EXPIRY,
    VOUCHED,
    Content,
    History,
    ItemEntry,
    LotEntry,
    NumberEntry,
    ProductEntry,
    Vouch,
)
from ledger.schema.supply_fields import ClassQuantities, ClassQuantity, ItemGroups, LotFacts
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, amount_of, millionths
from ledger.supply.custody import custody_of, lot_for, lot_of, product_of
from ledger.supply.events import vouching
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.histories import NO_HISTORY, append_event
from ledger.supply.holdings import NOWHERE, loose_at
from ledger.supply.inquiries import refile
from ledger.supply.naming import gtin_of
from ledger.supply.outcomes import own_lot
from ledger.supply.products import check_prefix
from ledger.supply.quality.holds import save_item
from ledger.supply.quality.recalls import recall_new_lots
from ledger.supply.quality.suspects import suspicions_cleared
from ledger.supply.tallies import Tally


def commission(context: EventContext) -> None:
    """Commissions the event's items and quantities, and gives the sender's organization custody."""
    make(context, context.action.items, context.action.quantities, "items", "quantities")


def make(
    context: EventContext,
    groups: ItemGroups,
    quantities: ClassQuantities,
    items_field: str,
    quantities_field: str,
) -> list[str]:
    """Commissions the items in `groups` and the `quantities`, and returns the names of their lots.
    `items_field` and `quantities_field` are the field paths to report in a rejection."""
    commissioner = _Commissioner(context)
    context.each(groups, items_field, commissioner.make)
    for index, quantity in enumerate(quantities):
        if quantity.item_class not in context.skipped:
            commissioner.make_amount(quantity, f"{quantities_field}[{index}]")
    return commissioner.close()


def class_of(gtin: str, lot: LotFacts | None) -> str:
    """Returns the identifier of a lot (`01/GTIN/10/LOT`), or `01/GTIN` if there is no lot."""
    return f"01/{gtin}" if lot is None else f"01/{gtin}/10/{lot.lot}"


def label(context: EventContext, item: str) -> ItemEntry:
    """Returns the state entry for a new container or asset. Rejects an identifier still in use."""
    known = context.state.read(ITEM.key(item), ITEM)
    new = _new_item(context, "", NO_HISTORY)
    if known is None or known.status == "undone":
        if context.action.vouched:
            vouching.check_label(context, item)
        else:
            check_prefix(context.state, context.organization, item)
    if known is None:
        return new
    if known.status not in {"decommissioned", "undone"}:
        raise Rejected("supply.already_commissioned")
    if known.status == "decommissioned":  # A late packing may have put goods inside.
        vouching.break_up(context, item, known.custodian, known.status)
    return _recommissioned(context, item, new, known, known.history)


def _new_item(context: EventContext, lot: str, history: History) -> ItemEntry:
    member = context.organization
    vouch = Vouch(member, None) if context.action.vouched else None
    return ItemEntry(lot, member, None, None, "active", 0, 0, False, history, vouch=vouch)


def _recommissioned(
    context: EventContext, item: str, new: ItemEntry, known: ItemEntry, history: History
) -> ItemEntry:
    """Returns `new`, the entry of an item that is commissioned again, with `history` set. It keeps
    the holds and time out of range of the old entry, `known`, so relabeling cannot clear them."""
    refile(context.state, item, new.lot)
    return replace(
        new,
        holds=known.holds,
        exposure_ms=known.exposure_ms,
        contains=known.contains,
        history=history,
    )


def uncommission(
    context: EventContext,
    groups: ItemGroups,
    quantities: ClassQuantities,
    items_field: str,
    quantities_field: str,
) -> list[str]:
    """Reverses the commissioning of the items in `groups` and of `quantities`, so that it can be
    repeated. Returns the affected lots. A lot that ends up empty loses its expiry date.
    `items_field` and `quantities_field` are the field paths for rejections."""
    pieces, loose = Tally(), Tally()

    def reverse_one(item: str) -> None:
        if item in context.labels:  # It stays in use as a container.
            context.tally(item, replace(context.known(item), contains=False), pieces)
            context.write(item, replace(context.known(item), lot=""))
            return
        entry = context.in_hand(item)
        if entry.contains and not is_empty(context.container(item)):
            raise Rejected("supply.not_empty")
        context.tally(item, entry, pieces)
        context.write(item, replace(entry, status="undone"))

    context.each(groups, items_field, reverse_one)
    for index, quantity in enumerate(quantities):
        if quantity.item_class in context.skipped:
            continue
        there = loose_at(context.state, quantity.item_class, context.organization)
        loose.add_amount(quantity.item_class, quantity.amount)
        if there < loose.amounts[quantity.item_class]:
            raise Rejected("supply.not_enough", f"{quantities_field}[{index}].amount")
    lots = list(dict.fromkeys([*pieces.pieces, *loose.amounts]))
    for item_class in lots:
        shrink(context, item_class, pieces, loose)
    if context.action.vouched:
        vouching.count_vouched(context, pieces, -1)
        vouching.count_vouched(context, loose, -1)
    context.moves.carry(pieces, context.organization, NOWHERE)
    context.moves.move_loose(loose, context.organization, NOWHERE)
    return lots


def shrink(context: EventContext, item_class: str, pieces: Tally, loose: Tally) -> None:
    """Subtracts `pieces` and `loose` amounts from a lot's commissioned totals."""
    lot = lot_of(context.state, item_class)
    assert lot is not None, "a commissioned pack's lot is missing from the state"
    count = 0 if lot.amount is None else millionths(lot.amount)
    amount = amount_of(count - loose.amounts.get(item_class, 0), lot.unit or "")
    shrunk = replace(
        lot,
        pieces=lot.pieces - pieces.pieces.get(item_class, 0),
        amount=amount,
        unit=lot.unit if amount is not None else None,
        history=context.history(item_class, lot.history),
    )
    if lot.expires_ms is not None and not shrunk.pieces and amount is None:
        shrunk = replace(shrunk, expires_ms=None, amendment=None)
    LOT.put(context.state, item_class, entry=shrunk)


class _Commissioner:
    """Commissions the items of an event, looking up each product and lot only once."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._packs: dict[str, ItemEntry] = {}
        """The state entry that all new packs of a product get, by GTIN."""
        self._lots: dict[str, LotEntry] = {}
        self._pieces = Tally()
        self._loose = Tally()

    def make(self, item: str) -> None:
        context = self._context
        gtin = gtin_of(item)
        if context.action.vouched and self._vouch_for_known(item):
            return
        if not gtin:
            self._label(item)
            return
        pack = self._packs.get(gtin) or self._first(gtin)
        key = ITEM.key(item)
        known = context.state.read(key, ITEM)
        if known is not None:
            if known.status != "undone":
                self._meet_vouched(item)
                return
            history = append_event(context.state, item, known.history, context.number)
            save_item(context.state, item, _recommissioned(context, item, pack, known, history))
            if known.holds:
                self._pieces.blocked.append(Content(pack.lot, 1, None))
        else:
            context.state.write(key, ITEM, pack)
        self._pieces.count(pack.lot)

    def _vouch_for_known(self, item: str) -> bool:
        """Takes in an item from outside the consortium that the ledger already knows, and returns
        True. Returns False if the item has to be commissioned as new."""
        context, facts = self._context, self._context.action.lot
        found = custody_of(context.state, item)
        if found is None or found.status == "undone":
            return False
        if found.status == "decommissioned" and not gtin_of(item):
            return False
        if found.status == "exported":
            vouching.take_exported(context, item, found)
        else:
            vouching.check_own(context, found)
        if facts is not None and gtin_of(item):
            if found.entry.lot != class_of(gtin_of(item), facts):
                raise Rejected("supply.lot_differs")
            self._open(found.entry.lot)
        return True

    def _meet_vouched(self, item: str) -> None:
        """Handles a manufacturer's commissioning of a pack that is already on the ledger.

        This is allowed only if a member brought the pack in from outside the consortium. That pack
        may be a counterfeit with a guessed serial number, so it is suspect until the manufacturer
        confirms it.
        """
        context = self._context
        found = custody_of(context.state, item)
        assert found is not None, "the item must exist in the state before this call"
        vouch = found.entry.vouch
        if vouch is None or vouch.exporter is not None or context.rule.effect != "commission":
            is_here = (found.custodian, found.status) == (context.organization, "active")
            if is_here and context.action.may_wait and context.rule.effect == "commission":
                raise Rejected("supply.lot_differs")  # The first event may be declared an error.
            raise Rejected("supply.already_commissioned")
        context.before = "active"
        if not suspicions_cleared(context.state, item):
            vouching.dispute(context, item, found)

    def _label(self, item: str) -> None:
        """Commissions an item without a GTIN, such as a container or an asset. If a transformation
        made the item, it gets a generated lot, so that a recall of the inputs reaches it."""
        context = self._context
        if item in context.labels:
            entry = context.known(item)
            refile(context.state, item, own_lot(context.number))
        else:
            entry = label(context, item)
        if context.rule.effect == "transform":
            item_class, facts = own_lot(context.number), context.action.lot
            if item_class not in self._lots:
                expires_ms = None if facts is None else facts.expires_ms
                lot = LotEntry(None, expires_ms, None, 0, None, 0, (), NO_HISTORY)
                self._lots[item_class] = lot
            entry = replace(entry, lot=item_class)
            context.tally(item, replace(entry, contains=False), self._pieces)
        context.write(item, entry)

    def make_amount(self, quantity: ClassQuantity, field: str) -> None:
        item_class, amount = quantity.item_class, quantity.amount
        lot = self._open(item_class, f"{field}.item_class")
        if lot.unit not in {None, amount.unit}:
            raise Rejected("supply.unit_differs", f"{field}.amount.unit")
        context, where = self._context, f"{field}.item_class"
        # Goods that can be new count as new. Otherwise, each purchase would cancel earlier sales.
        if context.action.vouched and (error := vouching.refusal(context, item_class, where)):
            if rest := vouching.take_exported_amount(context, quantity):
                is_packed = rest <= vouching.exported_in_cases(context, quantity)
                raise Rejected("supply.sold_in_cases", where) if is_packed else error
            return
        self._loose.add_amount(item_class, amount)
        total = self._loose.amounts[item_class]
        if lot.amount is not None:
            total += millionths(lot.amount)
        if total > LOT_MILLIONTHS_MAX:
            raise Rejected("supply.amount_too_large", f"{field}.amount")

    def close(self) -> list[str]:
        """Saves the commissioned lots, adds the goods to stock, and returns the lots' names."""
        context = self._context
        for item_class, lot in self._lots.items():
            pieces = lot.pieces + self._pieces.pieces.get(item_class, 0)
            history = context.history(item_class, lot.history)
            grown = replace(lot, pieces=pieces, history=history)
            if item_class in self._loose.amounts:
                unit = self._loose.units[item_class]
                before = 0 if lot.amount is None else millionths(lot.amount)
                amount = amount_of(before + self._loose.amounts[item_class], unit)
                grown = replace(grown, unit=unit, amount=amount)
            LOT.put(context.state, item_class, entry=grown)
        context.check_lots(len(self._lots))
        new = [name for name, lot in self._lots.items() if not (lot.pieces or lot.amount)]
        recall_new_lots(context.request, new)
        if context.action.vouched:
            vouching.count_vouched(context, self._pieces)
            vouching.count_vouched(context, self._loose)
        context.moves.carry(self._pieces, NOWHERE, context.organization)
        context.moves.move_loose(self._loose, NOWHERE, context.organization)
        return list(self._lots)

    def _first(self, gtin: str) -> ItemEntry:
        """Builds the state entry that all of this event's new packs of `gtin` start with. Rejects
        the event if the product requires a lot and expiry date, and either is missing."""
        context = self._context
        item_class = class_of(gtin, context.action.lot)
        lot, product = self._open(item_class), product_of(context.state, item_class)
        assert product is not None, "a lot's product is missing from the state"
        if context.action.vouched and (error := vouching.refusal(context, item_class)):
            raise error
        if product.packs_expire and (context.action.lot is None or lot.expires_ms is None):
            raise Rejected("supply.no_expiry", "lot")
        pack = _new_item(context, item_class, History((context.number,), 0))
        self._packs[gtin] = pack
        return pack

    def _open(self, item_class: str, field: str = "") -> LotEntry:
        """Loads or creates the entry of a lot that the event commissions, and sets its expiry date.
        Only the manufacturer may do so, unless the goods come from outside the consortium."""
        opened = self._lots.get(item_class)
        if opened is not None:
            return opened
        context, facts = self._context, self._context.action.lot
        product = product_of(context.state, item_class)
        gtin, vouched = gtin_of(item_class), context.action.vouched
        if product is None:
            if not (vouched and gtin):
                raise Rejected("supply.unknown_product", field)
            product = vouching.add_product(context, gtin)
        if product.manufacturer != context.organization and not vouched:
            raise Rejected("supply.not_manufacturer", field)
        named = facts is not None and item_class == class_of(gtin, facts)
        expires_ms = facts.expires_ms if named and facts is not None else None
        lot = lot_of(context.state, item_class) or LotEntry(
            gtin, None, None, 0, None, 0, (), NO_HISTORY
        )
        if expires_ms is not None:
            lot = self._dated(item_class, lot, product, expires_ms)
        if not (vouched or lot.from_manufacturer):
            lot = replace(lot, from_manufacturer=True, packaging=0)
        self._lots[item_class] = lot
        return lot

    def _dated(self, name: str, lot: LotEntry, product: ProductEntry, expires_ms: int) -> LotEntry:
        """Returns `lot` after the event has stated its expiry date. An intake's date never changes
        that of other members' goods, and the manufacturer's replaces those of all intakes."""
        state, member, action = (
            self._context.state,
            self._context.organization,
            self._context.action,
        )
        is_known = (lot_for(state, name, member) or lot).is_labeled(expires_ms)
        if action.vouched:  # Even if it is known, because a supplier can still correct its date.
            OWN_EXPIRY.put(state, name, member, entry=NumberEntry(expires_ms))
        if is_known:
            return lot if action.vouched else replace(lot, has_own_dates=False)
        is_shared = action.vouched and bool(lot.pieces or lot.amount)
        is_settled = lot.from_manufacturer or lot.amendment or VOUCHED.get(state, name, member)
        if is_settled and (is_shared or lot.expires_ms is not None):
            raise Rejected("supply.lot_expiry_differs", "lot.expires_ms")
        life_ms = product.shelf_life_ms
        if life_ms is not None and expires_ms > action.event_time_ms + life_ms:
            raise Rejected("supply.beyond_shelf_life", "lot.expires_ms")
        if is_shared:
            return replace(lot, has_own_dates=True)
        return replace(lot, expires_ms=expires_ms, has_own_dates=False)
