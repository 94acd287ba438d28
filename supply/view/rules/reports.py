"""Events that report a problem with goods, or release them."""

from msgspec.structs import replace

from supply.view.facts import Quantity
from supply.view.names import product_of
from supply.view.rules import piles
from supply.view.rules.cold_chain import is_out_of_range, may_report
from supply.view.rules.goods import Grade, Holders, Pile
from supply.view.rules.lots import unit_of
from supply.view.rules.run import Run


def observe(run: Run) -> None:
    event = run.event
    is_report = bool(event.readings) or event.reports_problem
    for name in event.items:
        if is_report and not run.is_last_try and not may_report(run, name):
            run.lacking_items.append(name)
        else:
            judge_item(run, name)
    for quantity in event.quantities:
        judge_quantity(run, quantity)


def judge_item(run: Run, name: str) -> None:
    """Whoever has had an item can hold it, and release that hold. A later try releases nothing,
    because the item may have been reported since."""
    event = run.event
    if event.reports_problem and may_report(run, name):
        run.hold_as("reported", name)
    elif event.releases and not event.tries and (location := run.locate(name)):
        item = location.item
        kept = tuple(hold for hold in item.holds if not location.may_release(run.member, hold))
        run.write(name, replace(item, holds=kept))


def judge_quantity(run: Run, quantity: Quantity) -> None:
    lot = quantity.lot
    has_right_unit = unit_of(run.step, lot) in {None, quantity.unit}
    if run.event.reports_problem or is_out_of_range(run, lot):
        unpacked = run.step.sums(Pile(run.shelf, lot))
        if not has_right_unit or quantity.amount > sum(unpacked.values()):
            _stop(run, lot)  # The report does not say which goods it means.
        if has_right_unit:
            left = _regrade(run, lot, "good", "held", quantity.amount)
            left = _regrade(run, lot, "found", "held", left)
            if left and run.stock(run.shelf, lot)["good"]:
                _stop(run, lot)  # The rest is in containers.
    elif run.event.releases and has_right_unit:
        _regrade(run, lot, "held", "good", quantity.amount)


def _regrade(run: Run, lot: str, old: Grade, new: Grade, amount: int) -> int:
    """Changes the grade of up to `amount` of the unpacked stock, and returns what was lacking."""
    changed = min(amount, run.step.sums(Pile(run.shelf, lot)).get(old, 0))
    piles.add(run, run.shelf, lot, old, -changed)
    piles.add(run, run.shelf, lot, new, changed)
    return amount - changed


def _stop(run: Run, lot: str) -> None:
    """Stops the member's lot. A carrier or regulator stops it where it is on the way to."""
    if not run.event.is_from_observer:
        run.stop(run.member, lot)
        return
    for place in run.step.sums(Holders(product_of(lot), lot)):
        if place.state == "way" and run.event.other in {"", place.member}:
            run.stop(place.member, lot)
