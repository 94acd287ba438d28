"""Responses about recalls."""

from typing import Annotated, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Unsigned
from client.models.paging import AboutGoods, EventGaps, GoodsReport
from ledger.schema.goods import EventEntry, EventNumber
from ledger.schema.quality import AcknowledgmentEntry, RecallEntry
from ledger.schema.supply_fields import Amount, Item, ItemClass, SupplyId, Totals

Caution = Literal["refused", "lot_unknown", "no_patient"]
"""Why a dispensing in a recall needs a manual check. `Dispensing` explains each."""
Place = Literal["unanswered", "held", "in_transit", "returned", "removed", "exported", "dispensed"]


class Share(Record, frozen=True):
    """How much of a recall's goods is in one kind of `place`, such as in transit or dispensed. Each
    unit of measure has its own share."""

    place: Place
    amount: Amount


class RecallProgress(Record, frozen=True):
    """The progress of a recall at an organization that it concerns, or that has answered it.

    `held` totals the goods in its custody or in transit to it, and `dispensed` those that it gave
    to patients. Each has one total per unit of measure, where `""` means pieces. `dispensings`
    counts the times that a patient received any of the goods. `acknowledgment` is null until the
    organization confirms the recall. `awaited` is true while an open recall waits for its first
    answer, or for another because the last was incomplete or the list has grown. Medical records
    count at once for the organization's own staff at its own node, and otherwise once its gateway
    has said so.
    """

    organization: MemberId
    held: Totals
    dispensed: Totals
    dispensings: Unsigned
    acknowledgment: AcknowledgmentEntry | None
    awaited: bool


class DerivedLot(Record, frozen=True):
    """A lot made from the lot or product `source`, directly or in several steps. `manufacturer` is
    null if the lot belongs to no product. `quantity` is how much of it was commissioned."""

    id: ItemClass
    source: ItemClass
    manufacturer: MemberId | None
    quantity: Totals


class DerivedLots(GoodsReport, frozen=True):
    """The lots (`outcomes`) that were made from the lot or product `id`, or that were packed inside
    it. `cut` is true if the list is truncated. `quantity` is how much of `id` itself was registered
    on the ledger, not counting lots of cases that only package other products. Like a recall, both
    include the GTINs that differ from that of `id` only in the indicator digit."""

    id: ItemClass
    quantity: tuple[Amount, ...]
    outcomes: tuple[DerivedLot, ...]
    cut: bool


class RecallDetails(AboutGoods, frozen=True):
    """A recall and its progress. `outcomes` lists lots that are recalled because they were made
    from recalled goods, up to a limit. `cut` is true if `outcomes`, `progress` or
    `distribution` is incomplete, because the recall has too many lots, units or events.
    `scope` has all recalled packs, lots and products, including other packaging levels.

    `distribution` divides the recalled goods by where they are now, counting each only once. Goods
    in stock count as `returned` if their manufacturer has them, even if they never left it.
    Otherwise they are `held` if their custodian has answered and is not `awaited`, or else
    `unanswered`. `removed` goods were destroyed or decommissioned, and `exported` ones were sold
    outside the consortium. `gaps` has `behind` if events of the caller's organization may be
    missing.
    """

    id: SupplyId
    recall: RecallEntry
    scope: tuple[str, ...]
    outcomes: tuple[DerivedLot, ...]
    progress: tuple[RecallProgress, ...]
    distribution: tuple[Share, ...]
    cut: bool
    gaps: EventGaps = ()


class Dispensing(Record, frozen=True):
    """The goods from a recalled lot that a patient received in one dispensing event.

    `items` lists the dispensed packs and containers, and `pieces` counts the packs. `amount`
    measures unserialized goods. Only the dispensing organization can identify the patient from the
    event. `cautions` has `refused` if the event is only a recording or has a finding about these
    goods, `lot_unknown` if the goods may not be the recalled ones, and `no_patient` if the goods
    went to a ward.
    """

    lot: ItemClass
    items: tuple[Item, ...]
    pieces: Unsigned
    amount: Amount | None
    number: EventNumber
    event: EventEntry
    cautions: Annotated[tuple[Caution, ...], Meta(max_length=3)]
