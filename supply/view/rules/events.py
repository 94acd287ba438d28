"""Applies one try of an event."""

from msgspec.structs import replace

from supply.view.engine.step import Step
from supply.view.facts import USES, Event, Fact
from supply.view.names import has_gtin
from supply.view.rules import cold_chain, containers, counts, items, quantities, reports
from supply.view.rules.custody import claim, promise
from supply.view.rules.goods import HERE, Annulment, AnnulmentOf, Unmade
from supply.view.rules.making import Maker, check_repeat
from supply.view.rules.rows import Unapplied
from supply.view.rules.run import MOVES, Move, Run


def withdrawal_of(event: Event, annulment: Annulment) -> int:
    """Returns the number of the error declaration for an event, or 0."""
    if event.is_recording:
        return annulment.withdrawn or annulment.recording_withdrawn
    return annulment.withdrawn


def apply_event(step: Step[Fact], event: Event) -> None:
    run = Run(step, event)
    annulment = step.get(AnnulmentOf(event.id)) or Annulment()
    if annulment.struck or annulment.replaced > event.number:
        return
    if withdrawal := withdrawal_of(event, annulment):
        _apply_withdrawn(run, withdrawal)
    elif event.is_recording:
        _apply_recording(run)
    else:
        _perform(run)
        counts.uphold_counts(run)
        if event.device_change:
            _change_devices(run)
        cold_chain.measure(run, _measured_items(event))
        _retry_the_rest(run)


def _perform(run: Run) -> None:
    event = run.event
    match event.step:
        case "commission":
            Maker(run).make(event.items, event.quantities)
        case "unpack":
            containers.unpack(run)
        case "count":
            for quantity in event.quantities:
                if not quantity.amount or quantities.has_right_unit(run, quantity):
                    counts.count(run, quantity)
        case "store":
            items.store(run)
            reports.observe(run)
        case "observe":
            reports.observe(run)
        case _:
            _carry(run, MOVES[event.step])


def _carry(run: Run, move: Move) -> None:
    event = run.event
    if event.step == "pack" and containers.repeats_history(run):
        return
    if event.step == "pack" and not containers.prepare(run, event.parent):
        if run.is_last_try:
            run.note_goods(event.items)
        return
    items.carry_items(run, move)
    if move.quantities_from:
        for quantity in event.quantities:
            quantities.carry_quantity(run, quantity, move)
    is_complete = not run.lacking_items and not run.lacking_quantities
    if event.step == "transform" and is_complete:
        Maker(run).make(event.outputs, event.output_quantities)


def _change_devices(run: Run) -> None:
    """Only an item's holder can attach a device. Whoever may report on the item can detach one."""
    event = run.event
    host = event.parent
    if host in run.lacking_items:
        return
    if event.device_change == "detach":
        if cold_chain.may_report(run, host) or claim(run, host, HERE):
            cold_chain.change_devices(run, host)
        return
    if run.find(host) is None and not has_gtin(host) and not containers.create_tote(run, host):
        return
    if claim(run, host, HERE):
        cold_chain.change_devices(run, host)


def _measured_items(event: Event) -> tuple[str, ...]:
    if event.parent:
        return (event.parent, *event.items)
    return (*event.items, *event.outputs)


def _retry_the_rest(run: Run) -> None:
    """Convention 2: the part of an event that lacks its goods is tried again later."""
    event = run.event
    if event.parent in run.lacking_items:
        run.step.retry = replace(event, tries=event.tries + 1)
    elif run.lacking_items or run.lacking_quantities:
        run.step.retry = replace(
            event,
            items=tuple(run.lacking_items),
            quantities=tuple(run.lacking_quantities),
            device_change="",
            tries=event.tries + 1,
        )


def _apply_recording(run: Run) -> None:
    """A recording moves nothing, but counts for recalls and at its own member's scanner."""
    event = run.event
    if event.step == "ship":
        return
    if event.step == "commission" and event.failed_right:
        check_repeat(run)
        _retry_the_rest(run)
        return
    run.note_goods(items.outermost(run, event.items))
    if event.step in {*USES, "transform"}:
        for name in event.items:
            run.step.emit(Unapplied(name, run.number), True)
    if event.failed_right:
        names = [*event.items, *(quantity.lot for quantity in event.quantities), ""]
        run.finding(event.failed_right.removeprefix("supply."), names[0])


def _apply_withdrawn(run: Run, withdrawal: int) -> None:
    """A withdrawn event moves nothing. Its report and its promise stand, and a packing still counts
    for recalls."""
    event = run.event
    if event.step == "pack":
        run.note_goods(event.items)
    if event.is_recording:
        return
    for name in event.items:
        if event.step == "ship" and run.has(name):
            promise(run, name, withdrawal)
        elif event.step == "commission":
            run.step.put(Unmade(name), True)
    if event.reports_problem:
        for name in event.items:
            reports.judge_item(run, name)
        for quantity in event.quantities:
            reports.judge_quantity(run, quantity)
    cold_chain.measure(run, _measured_items(event))
