"""Which holds a member can place on scanned goods, and which it can lift."""

from collections.abc import Iterable

from ledger.supply.naming import is_class
from supply.view.answers.checks import refusal_of
from supply.view.answers.orders import Orders, in_force
from supply.view.facts import Decision
from supply.view.rules.goods import HERE, Place
from supply.view.snapshot import Snapshot


def may_hold(snapshot: Snapshot, member: str, name: str) -> bool:
    """Returns whether an item or some of a lot is here, without a quarantine by `member`."""
    tree = snapshot.tree(member)
    if is_class(name):
        for order in in_force(Orders(snapshot, tree).on_lot(name, member)):
            if (order.kind, order.subject, order.member) == ("quarantined", name, member):
                return False
        return any(tree.stock(Place(member, state), name).total() for state in HERE)
    location = tree.locate(name)
    if location is None or location.place.member != member or location.place.state not in HERE:
        return False
    return all((hold.kind, hold.member) != ("quarantine", member) for hold in location.item.holds)


def proposed_lift(snapshot: Snapshot, member: str, subject: str, now_ms: int) -> Decision:
    """Returns the lift of its own holds that `member` could commit next."""
    return Decision(
        member=member,
        committed_ms=now_ms,
        number=snapshot.next_number,
        kind="lift",
        subject=subject,
        acts_for=(member,),
        organization=member,
    )


def liftable(snapshot: Snapshot, member: str, subjects: Iterable[str], now_ms: int) -> list[str]:
    """Returns those `subjects` for which a `quarantine.lift` by `member` would end a hold."""
    lifts = (
        proposed_lift(snapshot, member, subject, now_ms) for subject in dict.fromkeys(subjects)
    )
    return [lift.subject for lift in lifts if refusal_of(snapshot, [lift]) is None]
