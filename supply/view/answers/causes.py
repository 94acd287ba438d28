"""Why an item or lot must not be used: its holds, its expiry, and the orders that concern it."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ledger.schema.supply_fields import Hold as HoldCode
from supply.view.answers.orders import Order
from supply.view.facts import Decision
from supply.view.rules.goods import Hold, HoldKind, Item, Stop
from supply.view.rules.lots import item_expiry, lot_expiry
from supply.view.rules.tree import Location, Tree
from supply.view.snapshot import Snapshot

SERIOUSNESS: Final[tuple[HoldCode, ...]] = (
    "recalled",
    "expired",
    "suspect",
    "excursion",
    "quarantined",
)
"""The kinds of hold that people see, most serious first."""
_SHOWN_AS: Final[Mapping[HoldKind, HoldCode]] = {
    "reported": "quarantined",
    "bad_input": "quarantined",
    "quarantine": "quarantined",
    "suspect": "suspect",
    "disputed": "suspect",
    "excursion": "excursion",
    "condemned": "excursion",
}


class Cause(NamedTuple):
    """A hold on the item, lot or product `subject`. Fields that do not apply are None.

    `source` names the goods that `subject` was made from, if the hold was placed on those. `report`
    is the chain's number of the event that reported a problem, and so has the reason.
    """

    hold: HoldCode
    subject: str
    member: str | None = None
    since_ms: int | None = None
    reason: str | None = None
    recall: bytes | None = None
    source: str | None = None
    report: int | None = None


def item_causes(
    snapshot: Snapshot, tree: Tree, location: Location, orders: Iterable[Order], now_ms: int
) -> list[Cause]:
    """Returns the causes for an item that the member of `tree` has, most serious first. `orders`
    are those in force for it. Holds on single items inside it are not among the causes."""
    name, item = location.names[0], location.item
    lots = tree.lots(name)
    causes = [order_cause(order, item.lot or name) for order in orders]
    for around, container in zip(location.names, location.items, strict=True):
        for hold in container.holds:
            if hold.kind != "in_use" and any(map(hold.covers, [item.lot, *lots])):
                causes.append(_hold_cause(snapshot, around, container, hold))
    for lot in lots:
        if lot == item.lot:
            expires_ms = item_expiry(tree.step, item, tree.member)
        else:
            expires_ms = lot_expiry(tree.step, lot, tree.member)
        causes.extend(_lot_causes(snapshot, lot, tree.member, expires_ms, now_ms))
    return most_serious_first(causes)


def lot_causes(
    snapshot: Snapshot, tree: Tree, lot: str, orders: Iterable[Order], now_ms: int
) -> list[Cause]:
    """Returns the causes for all that the member of `tree` has of a lot, most serious first."""
    causes = [order_cause(order, lot) for order in orders]
    expires_ms = lot_expiry(tree.step, lot, tree.member)
    causes.extend(_lot_causes(snapshot, lot, tree.member, expires_ms, now_ms))
    return most_serious_first(causes)


def order_cause(order: Order, goods: str) -> Cause:
    cause = Cause(
        order.kind, order.subject, order.member, order.since_ms, order.reason or None, order.recall
    )
    if order.is_made:
        return cause._replace(subject=goods, source=order.subject)
    return cause


def most_serious_first(causes: Iterable[Cause]) -> list[Cause]:
    distinct = dict.fromkeys(causes)
    return sorted(distinct, key=lambda cause: (SERIOUSNESS.index(cause.hold), cause.subject))


def holds_in(causes: Iterable[Cause]) -> tuple[HoldCode, ...]:
    """Returns each kind of hold among `causes` once, most serious first."""
    kinds = {cause.hold for cause in causes}
    return tuple(kind for kind in SERIOUSNESS if kind in kinds)


def _hold_cause(snapshot: Snapshot, subject: str, item: Item, hold: Hold) -> Cause:
    fact = snapshot.fact(hold.number)
    cause = Cause(_SHOWN_AS[hold.kind], subject, fact.member, fact.committed_ms)
    match hold.kind:
        case "disputed":  # No one can tell whose story is wrong.
            return cause._replace(member=None, reason="disputed")
        case "bad_input":
            return cause._replace(reason="input")
        case "excursion":
            starts_ms = [period.from_ms for period in item.warm if hold.covers(period.product)]
            return cause._replace(since_ms=min(starts_ms, default=fact.committed_ms))
        case "condemned":
            return cause._replace(reason="condemned")
        case "reported":
            return cause._replace(report=fact.event)
        case _:
            assert isinstance(fact, Decision), "only a person places a quarantine or a suspicion"
            return cause._replace(reason=fact.reason or None)


def _lot_causes(
    snapshot: Snapshot, lot: str, member: str, expires_ms: int, now_ms: int
) -> Iterator[Cause]:
    if 0 < expires_ms <= now_ms:
        yield Cause("expired", lot, since_ms=expires_ms)
    if stop := snapshot.cell(Stop(member, lot)):
        fact = snapshot.fact(stop)
        yield Cause("quarantined", lot, fact.member, fact.committed_ms, report=fact.event)
