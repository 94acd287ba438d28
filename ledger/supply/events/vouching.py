"""Intake: a member records goods from outside the consortium, and takes responsibility for them.

An intake brings in goods that the ledger has never seen, or that a member shipped out of the
consortium. It never takes anything from a member (invariant 7 of docs/ledger.md).
"""

from collections.abc import Iterator
from hashlib import sha256

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.queries import prefixes_of_others
from ledger.schema.goods import (
    EMPTIED,
    HOLDING,
    PRODUCT,
    VOUCHED,
    EmptiedEntry,
    ProductEntry,
    ProductLabel,
    Vouch,
)
from ledger.schema.stock import FILLINGS, FILLINGS_MAX, Filling, FillingsEntry, PackedChange
from ledger.schema.supply_fields import ClassQuantity, Status
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, amount_of, millionths
from ledger.supply.custody import Custody, custody_of, lot_of, product_of
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.events.steps import RETURNED, fits_intake
from ledger.supply.holdings import amount_at, ended, parts_of
from ledger.supply.naming import is_under
from ledger.supply.packed_amounts import note_change
from ledger.supply.quality.roles import may_hold
from ledger.supply.quality.suspects import is_held_as_suspect, mark_suspect
from ledger.supply.tallies import Tally


def check_intake(context: EventContext) -> None:
    """Rejects an event from an outside supplier's file unless it brings goods to the member. Such a
    file must not be able to use up the member's goods or ship them elsewhere."""
    effect = context.rule.effect
    is_return = effect == "receive" and context.action.disposition == RETURNED
    if not fits_intake(context.action) and not is_return:
        raise Rejected("supply.not_intake", "step")
    if effect == "ship" and context.action.receiver != context.organization:
        raise Rejected("supply.not_intake", "receiver")


def check_announced(context: EventContext) -> None:
    """Rejects a receipt from outside the consortium of an item that the member already has. Its
    sale and the supplier's file may be missing, and the receipt would pass for a repetition."""

    def check(item: str) -> None:
        found = custody_of(context.state, item)
        if found is None or found.status != "active" or found.shipment is not None:
            return
        is_rescan = bool(found.containers and found.entry.vouch)
        is_latest = found.outer.dated_ms < context.at_ms
        if found.custodian == context.organization and is_latest and not is_rescan:
            raise Rejected("supply.not_in_transit")

    if context.action.parent is not None:
        context.at("parent", check, context.action.parent)
    context.each(context.action.items, "items", check)


def check_label(context: EventContext, item: str) -> None:
    """Rejects a new container from outside the consortium if it has another member's GS1 prefix."""
    if context.foreign_prefixes is None:
        context.foreign_prefixes = prefixes_of_others(context.state, context.organization)
    has_key = not is_under(item, ())
    if has_key and is_under(item, context.foreign_prefixes):
        raise Rejected("supply.foreign_prefix")


def refusal(context: EventContext, item_class: str, field: str = "") -> Rejected | None:
    """Returns the rejection if no new goods of a lot may come from outside the consortium,
    because its manufacturer commissioned it, or does not let others bring in the product."""
    lot, product = lot_of(context.state, item_class), product_of(context.state, item_class)
    if lot is not None and lot.from_manufacturer:
        return Rejected("supply.not_manufacturer", field)
    if product is not None and not product.intake:
        return Rejected("supply.intake_not_allowed", field)
    return None


def add_product(context: EventContext, gtin: str) -> ProductEntry:
    """Registers a product that is first seen in an intake from outside the consortium. It has no
    manufacturer on the ledger, and takes its name from the outside supplier's file."""
    labels = (each for each in context.action.labels if each.gtin == gtin)
    label = next(labels, ProductLabel(gtin, "", ""))
    product = ProductEntry(
        None, None, 0, None, False, None, None, 0, (), label.name, label.code, intake=True
    )
    PRODUCT.put(context.state, gtin, entry=product)
    return product


def count_vouched(context: EventContext, goods: Tally, sign: int = 1) -> None:
    """Adds `goods` to the per-lot totals that the event's organization has brought in from outside
    the consortium, or subtracts them if `sign` is -1."""
    for content in goods.contents():
        known = VOUCHED.get(context.state, content.item_class, context.organization)
        total = Tally(() if known is None else (known,))
        total.add((content,), sign)
        # Cap the total, because goods count again each time that they are exported and taken in.
        total.amounts = {name: min(it, LOT_MILLIONTHS_MAX) for name, it in total.amounts.items()}
        entry = next(iter(total.contents()), None)
        VOUCHED.put(context.state, content.item_class, context.organization, entry=entry)


def take_exported(context: EventContext, item: str, found: Custody) -> None:
    """Puts an item back in stock when it returns after being shipped out of the consortium. Custody
    passes from the exporter, named in `found`, to the event's organization."""
    exporter = found.custodian
    for container in (*reversed(found.containers), item):
        break_up(context, container, exporter, "exported")
    entry, goods = context.known(item), Tally()
    if entry.lot:
        context.tally(item, entry, goods)
        context.moves.carry(goods, ended(exporter, "exported"), context.organization)
        count_vouched(context, goods)
    vouch = Vouch(context.organization, exporter)
    context.write(item, replace(entry, custodian=vouch.member, status="active", vouch=vouch))
    context.before = "exported"


def take_container(context: EventContext) -> None:
    """Brings back the exported container that an intake fills. The file may repeat a packing from
    before the sale, which must not pass for a late correction of that sale."""
    parent = context.action.parent
    if context.action.vouched and context.rule.effect == "pack" and parent is not None:
        found = custody_of(context.state, parent)
        if found is not None and found.status == "exported":
            take_exported(context, parent, found)
            context.settle()


def break_up(context: EventContext, item: str, member: str, status: Status) -> None:
    """Empties a container to which `member` gave a final `status`, when it or an item in it comes
    back. The contents keep that status, so that only goods that the event lists come back."""
    entry, container = context.known(item), context.container(item)
    if is_empty(container):
        return
    context.touch_containers((item,))
    emptied = EmptiedEntry(
        member, entry.holds, entry.exposure_ms, container.cleared_ms, context.number, status
    )
    EMPTIED.put(context.state, item, container.generation, entry=emptied)
    for lot, count in Tally(container.loose).amounts.items():
        lines = (FILLINGS.get(context.state, item, lot) or FillingsEntry(())).lines
        ending, _ = context.timeline.locate(item, context.now_ms)
        at_ms = max([(ending or context).at_ms, *(it.at_ms for it in lines)])
        lines = (*lines[1 - FILLINGS_MAX :], Filling(at_ms, member, None, -count, status))
        FILLINGS.put(context.state, item, lot, entry=FillingsEntry(lines))
        note_change(context.state, item, context.number, lot, PackedChange(at_ms + 1, -count))
    context.moves.pack(Tally(container.loose), ended(member, status), -1)
    context.save_container(item, container.emptied())
    context.write(item, entry)
    if entry.holds and container.loose and status == "exported":
        context.moves.hold(Tally(container.loose), ended(member, status), context.at_ms)
        context.settle()  # The same event may take those goods in.


def exported(context: EventContext, quantity: ClassQuantity) -> Iterator[tuple[str, int]]:
    """Yields each exporter of unpacked goods like `quantity`, and their amount in millionths."""
    prefix, unit = HOLDING.prefix_for(quantity.item_class), quantity.amount.unit
    for key, holding in context.state.scan(prefix, HOLDING):
        exporter, _, status = parts_of(key[len(prefix) :].decode("ascii"))
        if status == "exported" and holding.amount is not None and holding.amount.unit == unit:
            packed = 0 if holding.packed is None else millionths(holding.packed)
            yield exporter, millionths(holding.amount) - packed


def exported_in_cases(context: EventContext, quantity: ClassQuantity) -> int:
    """Returns the millionths of goods like `quantity` that members have exported in containers."""
    state, lot = context.state, quantity.item_class
    found = exported(context, quantity)
    return sum([amount_at(state, lot, ended(it, "exported")) - loose for it, loose in found])


def take_exported_amount(context: EventContext, quantity: ClassQuantity) -> int:
    """Matches `quantity`, which arrives from outside the consortium, with unpacked goods of its lot
    that members shipped out earlier, and moves those into stock. Returns the unmatched rest, in
    millionths of a unit."""
    item_class, unit = quantity.item_class, quantity.amount.unit
    left = millionths(quantity.amount)
    for exporter, count in exported(context, quantity):
        amount = amount_of(min(left, count), unit)
        if amount is not None:
            goods = Tally()
            goods.add_amount(item_class, amount)
            context.moves.move_loose(goods, ended(exporter, "exported"), context.organization)
            count_vouched(context, goods)
            left -= millionths(amount)
            context.before = "exported"
    return left


def check_own(context: EventContext, found: Custody) -> None:
    """Rejects the intake of an item that is inside the consortium, unless the member has it."""
    if found.status != "active" or found.custodian != context.organization:
        if found.status == "active" and may_hold(context.state, found.outer, context.organization):
            raise Rejected("supply.in_transit")
        raise Rejected("supply.already_commissioned")
    context.before = context.before or "active"


def dispute_reimport(context: EventContext, found: Custody) -> None:
    """Makes a claimed item suspect if it was exported, and another member has brought it back."""
    was_exported = found.entry.vouch is not None and found.entry.vouch.exporter is not None
    is_ours = may_hold(context.state, found.outer, context.organization)
    if was_exported and found.status == "active" and not is_ours:
        dispute(context, found.item, found)


def dispute(context: EventContext, item: str, found: Custody) -> None:
    """Reports an item that a member brought in from outside the consortium as a suspected
    counterfeit, because the current event claims the same serial number. `found` is its custody."""
    if not is_held_as_suspect(context.state, item):
        context.touch_containers(found.containers)
        cause = sha256(f"{context.number} {item}".encode()).digest()
        mark_suspect(context.request, cause, context.organization, item, "counterfeit")
    context.before = context.before or "active"
