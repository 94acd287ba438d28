"""Moves the quantities that an event names."""

from collections import Counter
from functools import partial
from itertools import product

from supply.view.facts import ARRIVALS, Quantity
from supply.view.rules import containers, counts, piles
from supply.view.rules.cold_chain import is_out_of_range
from supply.view.rules.goods import (
    BARRED,
    HELD_QUANTITIES,
    HERE,
    PACKS,
    USABLE,
    Boxes,
    Delivery,
    Grade,
    Hold,
    ImpliedReceipts,
    Node,
    Place,
    Route,
    Routes,
    State,
)
from supply.view.rules.lots import lot_expiry, unit_of
from supply.view.rules.reports import judge_quantity
from supply.view.rules.run import Move, Run


def carry_quantity(run: Run, quantity: Quantity, move: Move) -> None:
    if not has_right_unit(run, quantity):
        if run.event.reports_problem:
            judge_quantity(run, quantity)
        return
    lot = quantity.lot
    other = _other_party(run, lot)
    accepts = partial(_accepts, run, other)
    taken = Counter[Grade]()
    for place, grade in _sources(run, move, lot, other):
        wanted = quantity.amount - taken.total()
        if wanted and not (quantity.unit and grade in PACKS):
            taken[grade] += piles.take(run, place, lot, grade, wanted, accepts)
    unbacked = _settle_shortage(run, quantity, quantity.amount - taken.total())
    if move.gives and not run.event.is_unsellable:
        _check_free(run, lot, taken)
    taken["unbacked"] += unbacked
    target = Place(other, "active") if run.event.is_refusal else run.target(move)
    for grade, amount in (+taken).items():
        _put(run, target, lot, grade, amount)


def has_right_unit(run: Run, quantity: Quantity) -> bool:
    """Returns whether a quantity has its lot's unit, and makes a finding if not."""
    if unit_of(run.step, quantity.lot) in {None, quantity.unit}:
        return True
    run.finding("unit_differs", quantity.lot)
    return False


def _other_party(run: Run, lot: str) -> str:
    """Returns the event's other member. A refusal that names none means the oldest delivery."""
    if run.event.other or not run.event.is_refusal:
        return run.event.other
    for delivery in run.step.sums(Boxes(Place(run.member, "way"), lot)):
        assert isinstance(delivery, Delivery), "only deliveries are on the way"
        return delivery.sender
    return run.member


def _is_senders_voiding(run: Run) -> bool:
    return run.event.step == "void" and bool(run.event.other) and not run.event.is_refusal


def _source_states(run: Run, move: Move) -> tuple[State, ...]:
    event = run.event
    if event.is_on_ward:
        return ("dispensed",)
    if event.step != "return":
        return move.quantities_from
    if event.other not in {"", run.member}:
        return ("way",)
    states = move.quantities_from
    if event.is_intake:
        states = ("exported",)
    elif event.other:  # The goods come from the member itself, so not from a delivery.
        states = ("dispensed", "sold")
    if event.is_found:
        return ("decommissioned", "lost", *states, "exported")
    return states


def _sources(run: Run, move: Move, lot: str, other: str) -> list[tuple[Place, Grade]]:
    """Returns where a quantity may come from, in order (conventions 3 and 4)."""
    event = run.event
    places = []
    states = _source_states(run, move)
    if states[-2:] == HERE and counts.is_counted_since(run, run.member, lot):
        states = (*states[:-2], "lost", "active")  # The count has missed these goods.
    for state in states:
        is_receivers = state == "way" and _is_senders_voiding(run)
        places.append(Place(other if is_receivers else run.member, state))
    gets_rid_of_goods = not move.gives or event.is_returned
    if event.step == "pack" or event.is_loss:
        gets_rid_of_goods = False
    if event.step in ARRIVALS or gets_rid_of_goods:
        held_first: tuple[Grade, ...] = (*HELD_QUANTITIES, *USABLE, "pack_held")
        return list(product(places, held_first))
    usable = list(product(places, USABLE))
    if event.step in {"ship", "pack"}:  # These cannot pass on found goods.
        usable.sort(key=lambda source: source[1] != "good")
    return [*usable, *product(places, BARRED)]


def _accepts(run: Run, other: str, box: Delivery | str) -> bool:
    step = run.event.step
    if isinstance(box, str):
        return True
    if _is_senders_voiding(run):
        return box.sender == run.member
    if step in ARRIVALS and other:
        return box.sender == other
    return step != "return" or box.is_returned or run.has_waited


def _settle_shortage(run: Run, quantity: Quantity, lacking: int) -> int:
    """Handles the part of a quantity that was not there. Returns how much moves as unbacked."""
    step, lot = run.event.step, quantity.lot
    if lacking and step == "receive":
        lacking = _receive_implied(run, lot, lacking)
    if not lacking:
        return 0
    if not run.is_last_try:
        run.lacking_quantities.append(quantity._replace(amount=lacking))
        return 0
    run.finding("not_in_transit" if step in ARRIVALS else "not_enough", lot)
    return 0 if step == "void" else lacking


def _receive_implied(run: Run, lot: str, lacking: int) -> int:
    """Matches a receipt with the earlier uses that implied it, and returns the rest."""
    implied = ImpliedReceipts(run.member, lot)
    for kind, amount in run.step.sums(implied).items():
        explained = min(lacking, amount)
        run.step.add(implied, kind, -explained)
        lacking -= explained
        if kind == "counted":  # The stock is the count plus this whole receipt.
            counts.adjust(run, lot, explained)
    return lacking


def _check_free(run: Run, lot: str, taken: Counter[Grade]) -> None:
    """Makes a finding for each reason why a quantity should not have been given out."""
    is_held = taken["held"] or taken["pack_held"] or run.is_stopped(lot)
    if is_held or taken["spoiled"] or is_out_of_range(run, lot):
        run.finding("held_inside", lot, blames=False)
    if taken["spoiled"]:
        run.bequeath([Hold("excursion", run.number)])
    if taken["unbacked"]:
        run.finding("suspect", lot, blames=False)
        run.bequeath([Hold("disputed", run.number)])
    run.check_expiry(lot, lot_expiry(run.step, lot, run.member))


def _put(run: Run, target: Node, lot: str, grade: Grade, amount: int) -> None:
    event = run.event
    if grade in {"found", *PACKS} and event.step in {"ship", "pack"}:
        run.finding("unverified", lot)
        grade = "unbacked"
    elif grade in PACKS and event.step == "dispense":
        grade = "found"
    if grade in {"good", "found"} and _goes_on_hold(run, lot):
        grade = "held"
    piles.add(run, target, lot, grade, amount)
    if event.step == "pack":
        containers.note_packed(run, [lot], 0)
    elif event.step == "ship":
        run.step.add(Routes(lot), Route(run.member, event.other), 1)
        run.note_shipment(lot)


def _goes_on_hold(run: Run, lot: str) -> bool:
    event = run.event
    if event.is_refusal or event.reports_problem or is_out_of_range(run, lot):
        return True
    return event.step == "ship" and run.is_stopped(lot)
