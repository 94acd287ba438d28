"""The history of an item or lot."""

from typing import Annotated, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import Height, Unsigned
from client.models.paging import GoodsReport
from ledger.schema.goods import EventEntry, EventNumber
from ledger.schema.supply_fields import Amount, Reading


class Step(Record, frozen=True):
    """One event in a trace. `level` is 0 if it is the item's own event, 1 if it is an event of the
    item's container, 2 for the container around that, and so on.

    Temperature `readings` are listed only for the traced goods, not for their inputs or outputs.
    `findings` are the codes of all that does not add up about the event, for any of its goods.

    A lot's step has the `amount` that the event states, or else that it has moved, and the `stock`
    that the event's organization had afterward. Both have one total for each unit. `stock` is null
    for an item, and for an error declaration.
    """

    number: EventNumber
    subject: str
    level: int
    event: EventEntry
    readings: tuple[Reading, ...] = ()
    findings: tuple[str, ...] = ()
    amount: tuple[Amount, ...] = ()
    stock: tuple[Amount, ...] | None = None


class Leg(Record, frozen=True):
    """The part of a trace that lists the events of one item or lot, by event time.

    The first leg is the traced item. Each other leg is an ingredient (`origin`) or a product
    (`outcome`) of an earlier one, whose index in the trace is `of`. `cut` is true if events or
    related goods were omitted.
    """

    subject: str
    way: Literal["itself", "origin", "outcome"]
    of: Unsigned
    steps: tuple[Step, ...]
    cut: bool


class Trace(Record, frozen=True):
    """The history of an item or lot, and of the goods that it was made from or went into. It has
    all that was reported, including recordings and events that were withdrawn or have findings.

    `cut` is true if anything was omitted. `after` is the last event number listed for the item or
    lot itself if the trace can be continued from there, or else None.
    """

    legs: Annotated[tuple[Leg, ...], Meta(min_length=1)]
    cut: bool
    after: EventNumber | None


class ItemTrace(GoodsReport, frozen=True):
    """The history of an item or lot. Each step in `trace` names a transaction, whose receipt is at
    /v1/receipts/{id}.

    `range_mc` is the permitted (minimum, maximum) temperature in millidegrees Celsius, or null if
    there is none. For a container, it is the strictest range of its current contents.
    """

    id: str
    trace: Trace
    range_mc: tuple[int, int] | None
    height: Height
