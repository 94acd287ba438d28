"""Describes the events that gave out recalled goods, with one row for each event and lot."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from ledger.supply.naming import is_pack
from supply.view.answers.findings import findings_of
from supply.view.answers.progress import Progress
from supply.view.answers.recalls import Use
from supply.view.names import product_of
from supply.view.order import position_of
from supply.view.rules.lots import unit_of
from supply.view.snapshot import Snapshot


@dataclass
class Given:
    """The goods of `lot` in the event with the number `event` on the chain.

    `items` are the event's items that are or contain them. They hold `pieces` packs, and `amount`
    counts the goods without serial numbers, in millionths of `unit`. The event `is_refused` if it
    is only a recording, or has a finding about these goods.
    """

    event: int
    lot: str
    items: list[str] = field(default_factory=list)
    pieces: int = 0
    amount: int = 0
    unit: str = ""
    is_certain: bool = False
    is_refused: bool = False


def uses_by(progress: Progress, member: str, *, are_exports: bool) -> list[Use]:
    """Returns a member's exports, or else its dispensings, in commit order. This includes a member
    that an importer's recall does not seem to reach, because a shipping may be unreported."""
    uses = []
    for _, use in sorted(progress.reach.uses.items()):
        is_wanted = use.is_export if are_exports else use.is_dispensing
        if use.event.member == member and is_wanted:
            uses.append(use)
    return uses


def given_by(
    snapshot: Snapshot,
    progress: Progress,
    member: str,
    after: tuple[int, str],
    *,
    are_exports: bool,
) -> Iterator[Given]:
    """Yields the rows that follow the event and lot `after`. They are in commit order, so that an
    event keeps its place if it becomes certain between two pages."""
    for use in uses_by(progress, member, are_exports=are_exports):
        if use.event.event < after[0]:
            continue
        troubled = {finding.subject for finding in findings_of(snapshot, use.event).findings}
        for lot, row in sorted(_rows_of(snapshot, use).items()):
            is_misspelled = lot in progress.reach.covered.spellings
            row.is_certain = use.is_certain and member in progress.members and not is_misspelled
            # A finding about a recalled pack can name the container around it.
            subjects = use.event.items if is_pack(lot) else (lot, *row.items)
            row.is_refused = use.event.is_recording or not troubled.isdisjoint(subjects)
            if (row.event, lot) > after:
                yield row


def _rows_of(snapshot: Snapshot, use: Use) -> dict[str, Given]:
    if use.is_certain:
        return _certain_rows(snapshot, use)
    return _possible_rows(snapshot, use)


def _certain_rows(snapshot: Snapshot, use: Use) -> dict[str, Given]:
    event = use.event
    present = snapshot.tree()
    rows: dict[str, Given] = {}
    for portion in use.portions:
        row = rows.setdefault(portion.lot, Given(event.event, portion.lot))
        if is_pack(portion.lot):
            row.items = [portion.lot]
        row.pieces += portion.pieces
        row.amount += portion.amount
        if portion.unit is not None:
            row.unit = portion.unit
        elif not row.unit:
            row.unit = unit_of(present.step, portion.lot) or ""
    earlier = snapshot.tree(position=position_of(event))
    for name in event.items:
        # An item can be unknown at the event's time if the members' clocks differ.
        tree = earlier if earlier.find(name) else present
        if tree.find(name) is not None:
            for lot in rows.keys() & tree.lots(name):
                rows[lot].items.append(name)
    return rows


def _possible_rows(snapshot: Snapshot, use: Use) -> dict[str, Given]:
    event = use.event
    names = set(use.names)
    tree = snapshot.tree()
    rows: dict[str, Given] = {}
    for name in (event.parent, *event.items, *event.outputs):
        if name not in names:
            continue
        item = tree.find(name)
        lot = item.lot if item is not None and item.lot else product_of(name)
        row = rows.setdefault(lot, Given(event.event, lot))
        row.items.append(name)
        row.pieces += 1
    for quantity in (*event.quantities, *event.output_quantities):
        if quantity.lot in names:
            row = rows.setdefault(quantity.lot, Given(event.event, quantity.lot))
            row.amount += quantity.amount
            row.unit = quantity.unit
    return rows
