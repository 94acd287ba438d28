"""One try of one event, and what each step does."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple

from supply.view.engine.step import Step
from supply.view.facts import ONE, USES, Event, Fact, Quantity, StepName
from supply.view.names import product_of
from supply.view.order import DELAYS_MS, LAST_TRY
from supply.view.rules.goods import (
    GONE,
    HERE,
    ITEMS,
    Delivery,
    Hold,
    HoldKind,
    InputHolds,
    Node,
    Place,
    Shipment,
    Shipments,
    State,
)
from supply.view.rules.rows import (
    GivenOut,
    InputOf,
    Objection,
    Portion,
    PortionsOf,
    Unknown,
    UsedBy,
)
from supply.view.rules.tree import Tree, union


class Move(NamedTuple):
    """Where a step takes items and quantities from, and where it puts them. If it `gives` goods
    out, they must not be held, and doing so twice is a contradiction."""

    items_from: tuple[State, ...]
    quantities_from: tuple[State, ...]
    to: State | Literal["parent", "delivery", "sender", "same"]
    gives: bool = False


_SPENT: Final[tuple[State, ...]] = ("dispensed", "decommissioned", "consumed", "administered")
MOVES: Final[Mapping[StepName, Move]] = {
    "pack": Move(HERE, HERE, "parent"),
    "ship": Move(HERE, HERE, "delivery", gives=True),
    "export": Move(HERE, HERE, "exported", gives=True),
    "receive": Move(HERE, ("way",), "active"),
    "return": Move((*HERE, *GONE), ("way", "dispensed", "sold"), "active"),
    "void": Move(("way", "exported"), ("way", "exported"), "sender"),
    "dispense": Move(HERE, HERE, "dispensed", gives=True),
    "sell": Move(HERE, HERE, "sold", gives=True),
    "administer": Move(
        (*HERE, "dispensed", "decommissioned"), ("dispensed", *HERE), "administered", gives=True
    ),
    "dose": Move((*HERE, "dispensed", "consumed"), (), "same", gives=True),
    "transform": Move((*HERE, "dispensed", "consumed"), HERE, "consumed", gives=True),
    "destroy": Move((*HERE, *_SPENT), HERE, "destroyed"),
    "write_off": Move((*HERE, *_SPENT), HERE, "decommissioned"),
}

CODES: Final[Mapping[HoldKind, str]] = {
    "reported": "quarantined",
    "bad_input": "held_inside",
    "quarantine": "quarantined",
    "suspect": "suspect",
    "disputed": "suspect",
    "excursion": "excursion",
    "condemned": "excursion",
    "in_use": "in_use",
}
"""The finding for giving out goods with each kind of hold."""


_WESTMOST_MS: Final = 12 * 3_600_000


def gives_out(step: StepName) -> bool:
    return step in MOVES and MOVES[step].gives


class Run(Tree):
    """`lacking_items` and `lacking_quantities` collect what must be tried again (convention 2)."""

    def __init__(self, step: Step[Fact], event: Event) -> None:
        super().__init__(step, event.member, event.at_ms, event.number)
        self.event = event
        self.is_last_try = event.tries == LAST_TRY or event.is_recording or event.is_trial
        self.lacking_items: list[str] = []
        self.lacking_quantities: list[Quantity] = []

    @property
    def has_waited(self) -> bool:
        """After its first try, an event also takes goods that fit it less well."""
        return self.event.tries > 0 or self.is_last_try

    def finding(self, code: str, subject: str, *, blames: bool = True) -> None:
        key = Objection(self.member, self.number, subject, code)
        self.step.emit(key, blames or bool(self.step.rows.get(key)))
        self.bequeath([Hold("bad_input", self.number)])

    def check_expiry(self, subject: str, expires_ms: int) -> None:
        """Makes a finding if goods have expired. A date ends in UTC, so its last evening in the
        west blames no one."""
        if 0 < expires_ms <= self.at_ms:
            self.finding("expired", subject, blames=self.at_ms >= expires_ms + _WESTMOST_MS)

    def bequeath(self, holds: list[Hold]) -> None:
        """Keeps holds for the outputs of a transformation, which a later event may name."""
        if self.event.job and holds:
            key = InputHolds(self.event.job)
            self.step.put(key, union(self.step.get(key) or (), holds))

    def hold_as(self, kind: HoldKind, name: str) -> None:
        author = self.member if kind == "reported" else ""
        self.hold(name, Hold(kind, self.number, member=author))

    def target(self, move: Move, source: Delivery | None = None) -> Node:
        """Returns where the event puts goods. They may come from the delivery `source`."""
        event = self.event
        match move.to:
            case "delivery":
                receiver = event.other or self.member
                return Delivery(self.at_ms, self.number, self.member, receiver, event.is_returned)
            case "sender" if source is not None:
                return Place(source.sender, "active")
            case "sender" | "same":
                return self.shelf
            case "parent":
                return event.parent
            case state:
                return Place(self.member, state)

    def note_shipment(self, lot: str) -> None:
        """Remembers that the event ships a quantity of a lot, for later readings."""
        shipment = Shipment(self.event.other, self.at_ms + DELAYS_MS[self.event.tries])
        self.step.add(Shipments(self.member, lot), shipment, 1)

    def note_goods(self, items: Iterable[str]) -> None:
        """Tells recalls which lots the event gives out, and which goods the view cannot identify.
        It does not matter whether the event can take them."""
        event = self.event
        is_given = gives_out(event.step)
        if not is_given and event.step != "pack":
            return
        pieces, amounts = Counter[str](), Counter[str]()
        for name in items:
            item = self.find(name)
            if item is not None and item.lot and not is_given:
                continue
            goods = {} if item is None else self.goods(name, item)
            if not goods and event.step in {*USES, "transform", "pack"}:
                self.step.emit(Unknown(product_of(name), name), True)
            if goods and event.job:
                self._note_input(name)
            for (lot, grade), amount in goods.items():
                if grade in ITEMS:
                    pieces[lot] += amount // ONE
                else:
                    amounts[lot] += amount
        if is_given:
            self._note_portions(pieces, amounts)

    def _note_portions(self, pieces: Counter[str], amounts: Counter[str]) -> None:
        units = {}
        if self.event.tries == 0:  # Later tries repeat a part of these.
            for quantity in self.event.quantities:
                amounts[quantity.lot] += quantity.amount
                units[quantity.lot] = quantity.unit
        portions = []
        for lot in sorted(pieces.keys() | amounts.keys()):
            portion = Portion(lot, pieces[lot], amounts[lot], units.get(lot))
            portions.append(portion)
            self.step.emit(GivenOut(lot), portion)
            if self.event.job:
                self._note_input(lot)
        if portions:
            self.step.emit(PortionsOf(self.number), tuple(portions))

    def _note_input(self, name: str) -> None:
        self.step.emit(InputOf(self.event.job, name), self.member)
        self.step.emit(UsedBy(name, self.event.job), True)
