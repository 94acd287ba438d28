"""People's decisions about goods. A decision ends only holds that were committed before it.

A decision without standing has no effect. The node runs the same rule before the commit, and
refuses the decision with the code that it raises.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.supply.naming import is_class
from supply.view.engine.step import Step
from supply.view.facts import Decision, Fact
from supply.view.order import LAST_TRY
from supply.view.rules import lifts, piles
from supply.view.rules.goods import HERE, Hold, Pile, State, Stop
from supply.view.rules.lots import Amendments, AmendmentsOf, LotOf, OwnDate, manufacturer_of
from supply.view.rules.orders import has_authority
from supply.view.rules.rows import Lifted, Refused
from supply.view.rules.tree import Location, Tree, union

NOTHING_TO_LIFT: Final = "quarantine.unknown"
_ENDING_HOLDS: Final = ("lift", "genuine", "release")
_AT_HAND: Final[tuple[State, ...]] = (*HERE, "dispensed", "consumed", "decommissioned")
"""The states from which a member can still give goods to a patient."""


def apply_decision(step: Step[Fact], decision: Decision) -> None:
    """A decision is tried as often as an event (convention 2). The event that gives it standing may
    be dated a little later, and a hold that it ends may come from an event's last try."""
    refusal = ""
    decider = _Decider(step, decision)
    try:
        decider.decide()
    except Rejected as rejection:
        refusal = rejection.code
    has_taken_effect = decision.has_taken_effect or not refusal
    if decision.tries == LAST_TRY:
        if not has_taken_effect:
            step.emit(Refused(decision.number), refusal)
    elif not has_taken_effect or decision.kind in _ENDING_HOLDS:
        step.retry = replace(
            decision,
            tries=decision.tries + 1,
            has_taken_effect=has_taken_effect,
            lifted=decider.lifted,
        )


class _Decider(Tree):
    """Each method raises `Rejected` before it changes anything."""

    def __init__(self, step: Step[Fact], decision: Decision) -> None:
        super().__init__(step, decision.member, decision.committed_ms, decision.number)
        self.decision = decision
        self.name = decision.subject
        self.lifted = decision.lifted

    def decide(self) -> None:
        kind = self.decision.kind
        if kind == "amend":
            self._amend()
        elif not is_class(self.name):
            self._decide_on_item()
        elif kind == "lift":
            self._lift_from_class()
        elif kind in {"release", "condemn"}:
            raise Rejected("supply.unknown_item")

    def _decide_on_item(self) -> None:
        location = self.locate(self.name)
        match self.decision.kind:
            case "genuine" if location is None:
                return
            case _ if location is None:
                raise Rejected("supply.unknown_item")
            case "quarantine":
                self._quarantine(location)
            case "suspect":
                self._suspect(location)
            case "lift":
                self._lift(location)
            case "genuine":
                self._find_genuine(location)
            case _:
                self._decide_excursion(location)

    # Standing.

    def _is_manufacturer(self) -> bool:
        """Returns whether the member has made the item and all its contents."""
        makers = {manufacturer_of(self.step, lot, self.number) for lot in self.lots(self.name)}
        return bool(makers) and makers.issubset(self.decision.acts_for)

    def _is_holder(self, location: Location) -> bool:
        return location.place.member in self.decision.acts_for

    def _may_hold(self, location: Location) -> bool:
        if self.decision.is_from_regulator or self._is_holder(location):
            return True
        delivery = location.delivery
        if delivery is not None and delivery.sender in self.decision.acts_for:
            return True
        return self._is_manufacturer()

    # Items.

    def _quarantine(self, location: Location) -> None:
        if location.place.state not in _AT_HAND:
            raise Rejected("supply.final")
        if not self._may_hold(location):
            raise Rejected("quarantine.not_permitted")
        for hold in location.item.holds:
            if (hold.kind, hold.member) == (
                "quarantine",
                self.member,
            ) and hold.number < self.number:
                raise Rejected("quarantine.exists")
        self.hold(self.name, Hold("quarantine", self.number, member=self.member))

    def _suspect(self, location: Location) -> None:
        if not self._may_hold(location) and self.standing(location) != "lost":
            raise Rejected("quarantine.not_permitted")
        self.hold(self.name, Hold("suspect", self.number))

    def _lift(self, location: Location) -> None:
        lift = self.decision
        self._choose(lifts.on_item(lift, location))

        def is_lifted(hold: Hold) -> bool:
            return hold.kind == self.lifted and lifts.may_lift(lift, location, hold)

        self._end_holds(location, is_lifted)

    def _choose(self, liftable: Sequence[lifts.Liftable]) -> None:
        """Chooses the one kind of hold that a lift ends. Its later tries end no other kind."""
        if self.lifted:
            return
        if not liftable:
            raise Rejected(NOTHING_TO_LIFT)
        self.lifted = liftable[0]
        self.step.emit(Lifted(self.number), self.lifted)

    def _find_genuine(self, location: Location) -> None:
        decision = self.decision
        doubts = [hold for hold in location.holds if hold.kind in {"suspect", "disputed"}]
        if not doubts:
            return
        if not decision.is_from_quality_unit:  # A valid serial number does not rule out a copy.
            raise Rejected("verification.not_quality_unit")
        if not decision.is_from_regulator:
            if not self._is_manufacturer():
                raise Rejected("verification.not_permitted")
            is_party = any(hold.member in decision.acts_for for hold in doubts)
            if is_party and decision.has_regulator:
                raise Rejected("verification.own_dispute")
        self._end_holds(location, doubts.__contains__)

    def _decide_excursion(self, location: Location) -> None:
        if not self._is_manufacturer():
            raise Rejected("excursion.not_permitted")
        if any(hold.kind == "condemned" for hold in location.holds):
            raise Rejected("excursion.decided_already")
        if not any(hold.kind == "excursion" for hold in location.holds):
            raise Rejected("excursion.unknown")
        if self.decision.kind == "condemn":
            self.hold(self.name, Hold("condemned", self.number))
            return
        self._end_holds(location, lambda hold: hold.kind == "excursion")
        item = self.item(self.name)
        warm = tuple(period for period in item.warm if period.number > self.number)
        # The decision also covers the time in which the item's devices were silent.
        devices = tuple(
            device._replace(since_ms=max(device.since_ms, self.at_ms)) for device in item.devices
        )
        self.put(self.name, replace(item, warm=warm, devices=devices))

    def _end_holds(self, location: Location, is_ended: Callable[[Hold], bool]) -> None:
        """Ends some of the item's holds. If a container has one, the item leaves that container."""
        ended = {hold for hold in location.holds if is_ended(hold) and hold.number <= self.number}
        if any(not ended.isdisjoint(container.holds) for container in location.items[1:]):
            self.move(self.name, location.root)
        item = self.item(self.name)
        # Leaving a container can restate an excursion, so look at the holds again.
        kept = [hold for hold in item.holds if not is_ended(hold) or hold.number > self.number]
        self.write(self.name, replace(item, holds=tuple(kept)))

    # Lots and products.

    def _lift_from_class(self) -> None:
        """A quarantine needs no change here, because whoever looks it up also finds its lift."""
        member, lot = self.decision.organization, self.name
        theirs = Tree(self.step, member, self.at_ms, self.number)
        liftable = lifts.on_class(self.decision, theirs)
        self._choose(liftable)
        if self.lifted not in liftable:
            return
        if self.lifted == "stop":
            self.step.put(Stop(member, lot), 0)
        elif self.lifted == "reported":
            held = self.step.sums(Pile(theirs.shelf, lot))["held"]
            piles.add(theirs, theirs.shelf, lot, "held", -held)
            piles.add(theirs, theirs.shelf, lot, "good", held)

    def _amend(self) -> None:
        decision, lot = self.decision, self.name
        terms = self.step.get(LotOf(lot))
        if terms is None:
            raise Rejected("amendment.unknown_lot")
        amendments = self.step.get(AmendmentsOf(lot)) or Amendments()
        if has_authority(self.step, decision, lot):
            self.step.put(AmendmentsOf(lot), Amendments(decision.expires_ms))
            return
        dates = dict(amendments.by_importer)
        importers = [
            member
            for member in decision.acts_for
            if self.step.get(OwnDate(lot, member)) is not None
        ]
        if terms.manufactured or amendments.general_ms or not importers:
            raise Rejected("amendment.not_permitted")
        dates.update(dict.fromkeys(importers, decision.expires_ms))
        self.step.put(AmendmentsOf(lot), Amendments(0, union(dates.items())))
