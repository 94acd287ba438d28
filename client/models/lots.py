"""Descriptions of lots and shipments, which several responses about goods share."""

from chain.codec import Record
from chain.types import MemberId, Milliseconds, Unsigned
from ledger.schema.goods import EventNumber, Recalled
from ledger.schema.supply_fields import AmendmentReason, Amount, Gtin, LotName, Unit


class Content(Record, frozen=True):
    """A quantity of one lot: `pieces` packs with serial numbers, plus an unserialized `amount`."""

    item_class: LotName
    pieces: Unsigned
    amount: Amount | None


class Amendment(Record, frozen=True):
    """The latest change of a lot's expiry date. `earlier_ms` lists the lot's other expiry dates,
    oldest first, because labels that were already printed may still show them."""

    organization: MemberId
    amended_ms: Milliseconds
    reason: AmendmentReason
    earlier_ms: tuple[Milliseconds, ...]


class History(Record, frozen=True):
    """The numbers of the latest 16 events about a lot, oldest first. `pages` says how many more
    such lists its earlier events would fill. A trace has them all."""

    events: tuple[EventNumber, ...]
    pages: Unsigned


class LotEntry(Record, frozen=True):
    """A lot, or a product without lots.

    `pieces` counts its commissioned packs, and `amount` is its commissioned quantity without serial
    numbers, in `unit`. `holds` is not 0 if the whole lot is recalled, suspect or in quarantine.
    `from_manufacturer` is true if any of it did not come from outside the consortium. `packaging`
    counts its items that are only cases for other products. `has_own_dates` is true if intakes
    disagree about the expiry date.
    """

    gtin: Gtin | None
    expires_ms: Milliseconds | None
    unit: Unit | None
    pieces: Unsigned
    amount: Amount | None
    holds: Unsigned
    recalls: tuple[Recalled, ...]
    history: History
    from_manufacturer: bool = False
    packaging: Unsigned = 0
    amendment: Amendment | None = None
    has_own_dates: bool = False


class ShipmentEntry(Record, frozen=True):
    """A shipment that still has goods on the way.

    `open` lists those goods, and `items` counts the outermost items among them. `received` lists
    the events that have received the others. `void` is always false, because a voided shipment has
    nothing on the way.

    `packaging` names the lots in `open` that are only cases of other goods. Such a case stays
    listed after its contents have been received one by one.
    """

    sender: MemberId
    receiver: MemberId
    shipped_ms: Milliseconds
    due_ms: Milliseconds
    shipped: tuple[Content, ...]
    open: tuple[Content, ...]
    items: Unsigned
    received: tuple[EventNumber, ...]
    void: bool = False
    packaging: tuple[str, ...] = ()
