"""Creates goods: commissionings, intakes from outside the consortium, and outputs."""

from collections.abc import Iterator

from msgspec.structs import replace

from supply.view.facts import Quantity, Registration
from supply.view.names import has_gtin, lot_for, made_lots, product_of
from supply.view.order import LAST_TRY, SKEW_MS
from supply.view.rules import piles
from supply.view.rules.goods import (
    HELD_QUANTITIES,
    Grade,
    Hold,
    Holders,
    InputHolds,
    Item,
    Place,
)
from supply.view.rules.items import note_reimport
from supply.view.rules.lots import Amendments, AmendmentsOf, Lot, LotOf, OwnDate, registration_of
from supply.view.rules.quantities import has_right_unit
from supply.view.rules.rows import MadeBy, OutputOf, Reimported
from supply.view.rules.run import Run
from supply.view.rules.tree import Location, grade_under, union


class Maker:
    """Makes the goods of one event."""

    def __init__(self, run: Run) -> None:
        self._run = run
        event = run.event
        self._holds: tuple[Hold, ...] = ()
        if event.job:  # Convention 9.
            self._holds = run.step.get(InputHolds(event.job)) or ()
        if event.reports_problem:
            self._holds = union(self._holds, [Hold("reported", run.number, member=run.member)])
        self._holds_by_lot: dict[tuple[str, bool], tuple[Hold, ...]] = {}

    def make(self, items: tuple[str, ...], quantities: tuple[Quantity, ...]) -> None:
        run, event = self._run, self._run.event
        for name in items:
            self._make_item(name)
        for quantity in quantities:
            if has_right_unit(run, quantity):
                self._make_quantity(quantity)
        if event.job:
            for lot in made_lots(event):
                run.step.emit(OutputOf(event.job, lot), True)
                run.step.emit(MadeBy(lot, event.job), True)

    def _make_item(self, name: str) -> None:
        """Of two members that take in one item, the first to commit has it."""
        run, event = self._run, self._run.event
        location = run.locate(name)
        if location is None:
            run.write(name, self._new_item(name))
            return
        old = location.item
        is_exported = location.place.state == "exported"
        is_contested = old.voucher not in {"", run.member} and not is_exported
        if is_contested:
            run.finding("contested", name, blames=False)
        if is_contested and run.number < old.created:
            run.write(name, replace(self._new_item(name), levels=old.levels, devices=old.devices))
        elif event.is_intake:
            self._take_in_again(name, location)
        else:
            self._make_again(name, location)

    def _take_in_again(self, name: str, location: Location) -> None:
        """A supplier's file repeats the commissioning of packs that a member once exported, either
        with its original time or with a later one."""
        run = self._run
        is_original_time = _is_original_time(run, location)
        if location.place.state == "exported":
            note_reimport(run, name, location.place.member)
            run.move(name, run.shelf)
        elif has_gtin(name) and not is_original_time and run.standing(location) == "stranger":
            run.finding("contested", name, blames=False)
        names_lot = bool(run.event.lot_number) and has_gtin(name)
        if names_lot and run.has(name) and location.item.lot != lot_for(run.event, name):
            run.finding("lot_differs", name)
            run.hold(name, Hold("disputed", run.number))

    def _make_again(self, name: str, location: Location) -> None:
        run = self._run
        is_repeat = location.place == run.shelf and location.item.lot == lot_for(run.event, name)
        if is_repeat:
            return
        run.finding("already_commissioned", name)
        if has_gtin(name):
            run.hold(name, Hold("disputed", run.number))

    def _new_item(self, name: str) -> Item:
        run, event = self._run, self._run.event
        lot = lot_for(event, name)
        return Item(
            run.shelf,
            run.member,
            run.number,
            lot,
            event.expires_ms,
            run.at_ms,
            holds=self._holds_of(lot, is_pack=True),
            is_vouched=event.is_intake,
        )

    def _make_quantity(self, quantity: Quantity) -> None:
        run, lot, amount = self._run, quantity.lot, quantity.amount
        # Goods that can be new count as new, or each purchase would cancel earlier sales.
        if run.event.is_intake and _intake_refusal(run, lot):
            amount -= _take_exported(run, quantity)
        if amount:
            grade = grade_under(self._holds_of(lot, is_pack=False), lot, "good")
            piles.add(run, run.shelf, lot, grade, amount)

    def _holds_of(self, lot: str, *, is_pack: bool) -> tuple[Hold, ...]:
        """Returns the holds of new goods, and makes the findings about their lot."""
        run = self._run
        if (lot, is_pack) not in self._holds_by_lot:
            holds = self._holds
            for code in _flaws(run, lot, is_pack=is_pack):
                run.finding(code, lot)
                holds = union(holds, [Hold("disputed", run.number)])
            self._holds_by_lot[lot, is_pack] = holds
        return self._holds_by_lot[lot, is_pack]


def check_repeat(run: Run) -> None:
    """Judges a commissioning of another member's goods. It changes nothing, and gets no finding if
    it repeats theirs, either at the original time or by a member that has had them."""
    event = run.event
    for name in event.items:
        location = run.locate(name)
        if location is None and event.tries < LAST_TRY:
            run.lacking_items.append(name)
        elif location is None or not _is_repeat(run, name, location):
            run.finding(event.failed_right.removeprefix("supply."), name)


def _is_repeat(run: Run, name: str, location: Location) -> bool:
    if not has_gtin(name):
        return True  # A container's own commissioning is optional, so its time is unknown.
    if location.item.lot != lot_for(run.event, name):
        return False
    return _is_original_time(run, location) or run.standing(location) != "stranger"


def _is_original_time(run: Run, location: Location) -> bool:
    return run.at_ms <= location.item.made_ms + SKEW_MS


def _intake_refusal(run: Run, lot: str) -> str:
    """Returns why no new goods of a lot may come from outside the consortium, if that is so."""
    terms = run.step.get(LotOf(lot)) or Lot()
    if 0 < terms.manufactured < run.number:
        return "not_manufacturer"
    registration = registration_of(run.step, lot, run.number)
    if registration is not None and not registration.allows_intake:
        return "intake_not_allowed"
    return ""


def _flaws(run: Run, lot: str, *, is_pack: bool) -> Iterator[str]:
    """Yields the codes for what does not fit between new goods and their lot or product."""
    if not has_gtin(lot):
        return
    event = run.event
    if event.is_intake and (refusal := _intake_refusal(run, lot)):
        yield refusal
    registration = registration_of(run.step, lot, run.number)
    terms = run.step.get(LotOf(lot)) or Lot()
    has_date = bool(event.lot_number and terms.expires_ms)
    if is_pack and registration is not None and registration.packs_expire and not has_date:
        yield "no_expiry"
    if event.expires_ms and lot == lot_for(event, lot):
        yield from _date_flaws(run, lot, registration)


def _date_flaws(run: Run, lot: str, registration: Registration | None) -> Iterator[str]:
    expires_ms = run.event.expires_ms
    amendments = run.step.get(AmendmentsOf(lot)) or Amendments()
    if expires_ms == amendments.replacing(0, run.member):
        return
    if expires_ms != run.step.get(OwnDate(lot, run.member)):
        yield "lot_expiry_differs"
    life_ms = None if registration is None else registration.shelf_life_ms
    if life_ms is not None and expires_ms > run.at_ms + life_ms:
        yield "beyond_shelf_life"


def _take_exported(run: Run, quantity: Quantity) -> int:
    """Brings back what members have exported of a lot, the own first. Returns how much that is."""
    lot = quantity.lot
    holders = run.step.sums(Holders(product_of(lot), lot))
    exporters = [place.member for place in holders if place.state == "exported"]
    exporters.sort(key=lambda member: member != run.member)
    grades: tuple[Grade, ...] = (*HELD_QUANTITIES, "good", "found")
    left = quantity.amount
    for exporter in exporters:
        for grade in grades:
            taken = piles.take(run, Place(exporter, "exported"), lot, grade, left, piles.anywhere)
            piles.add(run, run.shelf, lot, grade, taken)
            left -= taken
            if taken and exporter != run.member:
                run.step.emit(Reimported(exporter, lot), run.member)
    return quantity.amount - left
