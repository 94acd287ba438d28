"""Lists facts by what they name. An index says what was reported, not whether it is true, so it
also has the facts that are parked, withdrawn or have findings."""

from collections.abc import Iterator

from ledger.supply.naming import is_class
from supply.view.engine.keys import Index
from supply.view.facts import (
    USES,
    ClaimDecision,
    Decision,
    Event,
    EventId,
    Fact,
    Recall,
    RecallLift,
    Registration,
    Strike,
    Withdrawal,
)
from supply.view.names import made_lots, product_of, recall_key


class Naming(Index, frozen=True, tag="n"):
    """The events that name an item or lot, other than as an output."""

    name: str


class Making(Index, frozen=True, tag="making"):
    """The transformations that name an item or lot as an output."""

    name: str


class MakingLot(Index, frozen=True, tag="making lot"):
    """The commissionings, intakes and transformations that make goods of a lot."""

    product: str
    lot: str


class NamingLot(Index, frozen=True, tag="naming lot"):
    """The uses, packings and transformations that name a quantity of a lot."""

    product: str
    lot: str


class UsingProduct(Index, frozen=True, tag="using"):
    """The events that give out or transform goods of a product, or `ANY_GOODS`."""

    product: str


class NamingPatient(Index, frozen=True, tag="patient"):
    """The events that name a patient and goods of a product, but whose step gives nothing out."""

    product: str


class ShippingTo(Index, frozen=True, tag="shipping to"):
    receiver: str


class OfJob(Index, frozen=True, tag="job"):
    """The events of a transformation."""

    job: str


class OfEvent(Index, frozen=True, tag="event"):
    """The facts that come from the event with this number on the chain."""

    event: int


class WithId(Index, frozen=True, tag="id"):
    """The event with this ID, and its recording."""

    id: EventId


class OfClaim(Index, frozen=True, tag="claim"):
    """A member's intakes with this content, and the decisions on them."""

    member: str
    claim: bytes


class Registering(Index, frozen=True, tag="product"):
    product: str


class Deciding(Index, frozen=True, tag="decision"):
    """The decisions about an item."""

    item: str


class DecidingClass(Index, frozen=True, tag="class decision"):
    """The decisions about a lot or product."""

    name: str


class RecallingClass(Index, frozen=True, tag="class recall"):
    """The recalls of a lot or product at any packaging level and in any case (`recall_key`)."""

    name: str


class RecallingPack(Index, frozen=True, tag="pack recall"):
    product: str
    pack: str


class OfRecall(Index, frozen=True, tag="recall"):
    """The facts that open and extend a recall."""

    recall: bytes


class LiftingRecall(Index, frozen=True, tag="recall lift"):
    recall: bytes


class Overseeing(Index, frozen=True, tag="overseer"):
    """The facts in which a carrier, a regulator or a successor speaks about others' goods."""

    member: str


def indexes_of(fact: Fact) -> Iterator[Index]:
    if _is_oversight(fact):
        yield Overseeing(fact.member)
    match fact:
        case Event():
            yield from _of_event(fact)
        case Withdrawal():
            yield OfEvent(fact.event)
        case ClaimDecision():
            yield OfClaim(fact.claimant, fact.claim)
        case Registration():
            yield Registering(fact.product)
        case Decision() if is_class(fact.subject):
            yield DecidingClass(fact.subject)
        case Decision():
            yield Deciding(fact.subject)
        case Recall():
            yield from _of_recall(fact)
        case RecallLift():
            yield LiftingRecall(fact.recall)


def _is_oversight(fact: Fact) -> bool:
    if isinstance(fact, Event):
        return fact.is_from_observer
    if isinstance(fact, Decision):
        return fact.is_from_regulator or len(fact.acts_for) > 1
    return isinstance(fact, Strike | ClaimDecision)


def _of_event(event: Event) -> Iterator[Index]:
    yield OfEvent(event.event)
    yield WithId(event.id)
    if event.step == "ship":
        yield ShippingTo(event.other)
    if event.is_intake:
        yield OfClaim(event.member, event.content_hash)
    lots = [quantity.lot for quantity in event.quantities]
    yield from map(Naming, event.items)
    yield from map(Naming, lots)
    if event.parent:
        yield Naming(event.parent)
    for lot in made_lots(event):
        yield MakingLot(product_of(lot), lot)
    if event.job:
        yield OfJob(event.job)
        yield from map(Making, event.outputs)
    if event.names_patient and event.step not in USES:
        named = filter(None, [event.parent, *event.items, *lots])
        yield from map(NamingPatient, set(map(product_of, named)))
    if event.step in {*USES, "transform", "pack"} or event.names_patient:
        for lot in lots:
            yield NamingLot(product_of(lot), lot)
    if event.step in {*USES, "transform"}:
        yield from map(UsingProduct, set(map(product_of, [*event.items, *lots])))


def _of_recall(recall: Recall) -> Iterator[Index]:
    yield OfRecall(recall.recall)
    for name in recall.scope:
        if is_class(name):
            yield RecallingClass(recall_key(name))
        else:
            yield RecallingPack(product_of(name), name)
