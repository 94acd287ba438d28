"""Decides whether an event may take an item, and what it means if it may not."""

from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS
from supply.view.facts import USES
from supply.view.rules.goods import HERE, Hold, State, Unmade
from supply.view.rules.reports import judge_item
from supply.view.rules.rows import Unapplied
from supply.view.rules.run import Run, gives_out
from supply.view.rules.tree import Location, Standing, union

OPEN_VIAL_MS: Final = 28 * DAY_MS
"""For how long a consumed pack can give doses and inputs."""


def claim(run: Run, name: str, states: tuple[State, ...]) -> bool:
    """Returns whether an item is the member's, and in one of `states`. If it is not, the event is
    tried again or gets a finding, and its report of a problem still counts."""
    if _may_take(run, name, states):
        return True
    if run.event.reports_problem:
        judge_item(run, name)
    return False


def promise(run: Run, name: str, number: int = 0) -> None:
    """Remembers that a shipping's receiver was told to expect an item."""
    item = run.item(name)
    had = union((dict(item.had) | {run.event.other: 0}).items())
    run.put(name, replace(item, had=had, moved=max(item.moved, number)))


def _may_take(run: Run, name: str, states: tuple[State, ...]) -> bool:
    event = run.event
    location = run.locate(name)
    if location is None:
        _miss_unknown(run, name)
        return False
    state = location.place.state
    is_mine = location.place.member == run.member
    if event.step == "void" and location.delivery is not None:
        is_mine = is_mine or location.delivery.sender == run.member
    if is_mine and state in states and not _is_stale_vial(run, location):
        return True
    if event.is_intake and state == "exported":
        return True
    if _is_repeat(run, location):
        if state == "active":
            run.finding("not_custodian", name)
        return False
    if is_mine:
        _miss_own(run, name, state)
        return False
    return _take_from_another(run, name, location)


def _is_stale_vial(run: Run, location: Location) -> bool:
    if location.place.state != "consumed" or not gives_out(run.event.step):
        return False
    consumed_ms = max(item.consumed_ms for item in location.items)
    return run.at_ms > consumed_ms + OPEN_VIAL_MS


def _is_repeat(run: Run, location: Location) -> bool:
    """Returns whether the event ships an item to the member that has it from this one already
    (convention 12)."""
    event, place = run.event, location.place
    if event.step != "ship" or place.member != event.other or place.state not in HERE:
        return False
    if location.delivery is not None:
        return location.delivery.sender == run.member
    had = location.had
    passed_ms = had.get(run.member, 0)
    return passed_ms > 0 and passed_ms == max(had.values())


def _miss_unknown(run: Run, name: str) -> None:
    if not run.is_last_try:
        run.lacking_items.append(name)
        return
    _note_unapplied(run, name)
    if run.step.get(Unmade(name)):  # Its maker has withdrawn it, which is not this member's fault.
        run.finding("suspect", name, blames=False)
    else:
        run.finding("unknown_item", name)


def _miss_own(run: Run, name: str, state: State) -> None:
    """Handles an item that the member has, but not in a state that fits the step."""
    event = run.event
    is_on_its_course = event.step in {"receive", "return"}
    if event.step == "dispense" and state not in {"dispensed", "sold"}:
        is_on_its_course = True
    if event.tries and is_on_its_course:
        return  # The member's own next step ran between the tries.
    # Sending used goods back, such as a removed implant, is no attempt to sell them.
    is_sent_back = event.step in {"ship", "export"} and event.is_unsellable
    code = "not_in_transit" if event.step == "void" else "final"
    run.finding(code, name, blames=not is_sent_back)


def _take_from_another(run: Run, name: str, location: Location) -> bool:
    event = run.event
    standing = run.standing(location)
    is_receipt = event.step in {"receive", "return"}
    passes_on = event.step == "pack" or gives_out(event.step)
    has_two_stories = standing == "lost" or (standing == "passed" and passes_on)
    if not run.is_last_try and (is_receipt or not has_two_stories):
        run.lacking_items.append(name)
        return False
    if is_receipt and location.last_passed_ms(run.member) >= max(run.at_ms, 0):
        return False  # It did arrive, just after this receipt.
    if has_two_stories:
        return _dispute(run, name, location, standing)
    if standing == "passed" and event.step in {"destroy", "write_off"}:
        run.hold_as("reported", name)
        run.finding("not_custodian", name, blames=False)
        return False
    _note_unapplied(run, name)
    if event.is_intake:
        run.finding("contested", name, blames=False)
    elif any(hold.kind == "disputed" for hold in location.holds):
        run.finding("suspect", name, blames=False)
    elif not is_receipt:
        run.finding("not_custodian", name)
    elif location.delivery is not None:
        run.finding("not_receiver", name, blames=location.delivery.sender != run.member)
    else:
        run.finding("not_in_transit", name)
    return False


def _dispute(run: Run, name: str, location: Location, standing: Standing) -> bool:
    """Two stories lead to one item. It is held, and follows the one that was committed first
    (convention 15). Returns whether that is this event's."""
    if standing == "lost":
        run.finding("suspect", name, blames=False)
    else:
        run.finding("not_custodian", name)
    run.hold(name, Hold("disputed", max(location.moved, run.number), member=run.member))
    is_first = run.number < location.moved
    if is_first:
        run.move(name, run.shelf)
    elif run.event.step == "ship":
        promise(run, name)
    return is_first


def _note_unapplied(run: Run, name: str) -> None:
    if run.event.step in {*USES, "transform"}:
        run.step.emit(Unapplied(name, run.number), True)
