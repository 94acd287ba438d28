"""Which holds a lift may end, and in which order lifts end them (conventions 17 and 18)."""

from typing import Final, Literal, TypeAlias

from supply.view.facts import Decision
from supply.view.rules.goods import RELEASABLE, Hold, LastHold, Pile, Stop
from supply.view.rules.orders import class_holds
from supply.view.rules.tree import Location, Tree

Liftable: TypeAlias = Literal["quarantine", "disputed", "stop", "reported", "bad_input"]
_ORDER: Final[tuple[Liftable, ...]] = ("quarantine", "disputed", "stop", "reported", "bad_input")


def may_lift(lift: Decision, location: Location, hold: Hold) -> bool:
    """Consensus has checked that the member may decide for the quarantine's organization."""
    if hold.number > lift.number:
        return False
    if hold.kind == "quarantine":
        return hold.member == lift.organization
    if hold.kind in RELEASABLE:
        is_own = any(location.may_release(member, hold) for member in lift.acts_for)
        # A regulator that names another organization means only that one's reports.
        is_named = lift.organization in lift.acts_for or hold.member in {"", lift.organization}
        return is_own or (lift.is_from_regulator and is_named)
    return hold.kind == "disputed" and lift.is_from_regulator


def on_item(lift: Decision, location: Location) -> list[Liftable]:
    """Returns the kinds of hold on an item that `lift` could end, in order."""
    kinds = {hold.kind for hold in location.holds if may_lift(lift, location, hold)}
    return [kind for kind in _ORDER if kind in kinds]


def on_class(lift: Decision, tree: Tree) -> list[Liftable]:
    """Returns the kinds of hold on a lot or product that `lift` could end, in order. `tree` is that
    of its organization. Of a reported quantity, only the unpacked part counts."""
    step, member, lot = tree.step, tree.member, lift.subject
    kinds: list[Liftable] = []
    in_force = (hold for hold in class_holds(step, lot, lift.number) if not hold.until_ms)
    if any((hold.kind, hold.decision.member) == ("quarantined", member) for hold in in_force):
        kinds.append("quarantine")
    stop_number = step.get(Stop(member, lot)) or 0
    if 0 < stop_number < lift.number:
        kinds.append("stop")
    report_number = step.get(LastHold(member, lot)) or 0
    if "held" in step.sums(Pile(tree.shelf, lot)) and report_number < lift.number:
        kinds.append("reported")
    return kinds
