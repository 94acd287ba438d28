"""Describes a lot, and who has how much of a lot or product."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from client.models.lots import History, LotEntry
from client.models.supply import Holder
from ledger.schema.goods import HELD_BY_MANUFACTURER, HELD_RECALLED, HELD_SUSPECT, Recalled
from ledger.schema.supply_fields import Hold
from ledger.supply.amounts import total_of
from ledger.supply.naming import gtin_of
from node.api.goods.responses import amendment_of
from supply.view.answers import causes, holders, labels
from supply.view.answers.histories import own_numbers
from supply.view.answers.item_states import STATUSES
from supply.view.answers.orders import Orders, in_force
from supply.view.rules.goods import HERE
from supply.view.rules.lots import LotOf, OwnDate, lot_expiry, unit_of
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot

_EVENTS_SHOWN: Final = 16
_NEVER_MS: Final = (1 << 63) - 1
_FLAGS: Final[Mapping[Hold, int]] = {
    "recalled": HELD_RECALLED,
    "suspect": HELD_SUSPECT,
    "quarantined": HELD_BY_MANUFACTURER,
}


class _Group(NamedTuple):
    """What the goods in one row of holders have in common."""

    organization: str
    receiver: str | None
    outcome: str
    expires_ms: int | None
    holds: tuple[Hold, ...]
    unit: str

    @property
    def cursor(self) -> str:
        """Sorts by expiry date, and then by location. A space sorts before all other characters."""
        location = self.organization
        if self.receiver is not None:
            location += f">{self.receiver}"
        elif self.outcome != "in hand":
            location += f"!{self.outcome}"
        return f"{self.expires_ms or _NEVER_MS:016x} {location} {'+'.join(self.holds)} {self.unit}"


def general_causes(snapshot: Snapshot, name: str, now_ms: int) -> list[causes.Cause]:
    """Returns the holds on a lot or product that do not depend on who has it, and the recalls of
    its importers."""
    tree = snapshot.tree()
    orders = Orders(snapshot, tree)
    found = orders.on_lot(name, "")
    for importer in labels.importers_of(snapshot, name):
        found = found + [order for order in orders.on_lot(name, importer) if order.recall]
    return causes.lot_causes(snapshot, tree, name, in_force(found), now_ms)


def lot_entry(snapshot: Snapshot, name: str, found: Sequence[causes.Cause]) -> LotEntry | None:
    """Describes a lot whose `general_causes` were `found`. Returns None if no one has made any."""
    terms = snapshot.cell(LotOf(name))
    if terms is None:
        return None
    pieces, amount = holders.made_of(snapshot, name)
    numbers = own_numbers(snapshot, name)
    events = tuple(snapshot.fact(number).event for number in numbers[-_EVENTS_SHOWN:])
    pages = max(0, len(numbers) - 1) // _EVENTS_SHOWN
    importers = labels.importers_of(snapshot, name)
    recalls = []
    for cause in found:
        if cause.recall is not None:
            voucher = cause.member if cause.member in importers else None
            recalls.append(Recalled(cause.recall, cause.source, voucher))
    own_dates = {snapshot.cell(OwnDate(name, importer)) for importer in importers}
    return LotEntry(
        gtin=gtin_of(name) or None,
        expires_ms=lot_expiry(snapshot.tree().step, name, "") or None,
        unit=terms.unit,
        pieces=pieces,
        amount=total_of(amount, terms.unit or ""),
        holds=sum(_FLAGS.get(hold, 0) for hold in causes.holds_in(found)),
        recalls=tuple(dict.fromkeys(recalls)),
        history=History(events, pages),
        from_manufacturer=bool(terms.manufactured),
        packaging=holders.cases_of(snapshot, name),
        amendment=amendment_of(labels.lot_dates(snapshot, name, "")),
        has_own_dates=len(own_dates) > 1,
    )


def holder_rows(snapshot: Snapshot, name: str, now_ms: int) -> list[tuple[str, Holder]]:
    """Returns each row of holders with its cursor, sorted. Lots with the same expiry date and holds
    share a row."""
    orders = Orders(snapshot, snapshot.tree())
    groups: dict[_Group, list[holders.Holding]] = {}
    for holding in holders.holdings(snapshot, name):
        lot, member = holding.lot, holding.place.member
        tree = snapshot.tree(member)
        found = causes.lot_causes(snapshot, tree, lot, in_force(orders.on_lot(lot, member)), now_ms)
        group = _group_of(tree, holding, causes.holds_in(found))
        is_flagged = any((cause.hold, cause.member) == ("quarantined", member) for cause in found)
        held = holding.amount if is_flagged and holding.place.state in HERE else holding.held
        groups.setdefault(group, []).append(holding._replace(held=held))
    rows = [(group.cursor, _holder(group, holdings)) for group, holdings in groups.items()]
    return sorted(rows, key=lambda row: row[0])


def _group_of(tree: Tree, holding: holders.Holding, holds: tuple[Hold, ...]) -> _Group:
    lot, member, state = holding.lot, holding.place.member, holding.place.state
    unit = (unit_of(tree.step, lot) or "") if holding.amount else ""
    terms = (lot_expiry(tree.step, lot, member) or None, holds, unit)
    if state == "way":
        return _Group(holding.sender, member, "in transit", *terms)
    if state == "active":
        return _Group(member, None, "in hand", *terms)
    return _Group(member, None, STATUSES[state], *terms)


def _holder(group: _Group, holdings: list[holders.Holding]) -> Holder:
    in_stock = [holding for holding in holdings if holding.place.state == "active"]
    return Holder(
        organization=group.organization,
        receiver=group.receiver,
        outcome=group.outcome,
        expires_ms=group.expires_ms,
        holds=group.holds,
        pieces=sum(holding.pieces for holding in holdings),
        amount=total_of(sum(holding.amount for holding in holdings), group.unit),
        held=total_of(sum(holding.held for holding in holdings), group.unit),
        packed=total_of(sum(holding.packed for holding in holdings), group.unit),
        unverified=total_of(sum(holding.found for holding in in_stock), group.unit),
    )
