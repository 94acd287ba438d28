"""What the view knows about goods, and the keys under which it keeps that.

All goods form one tree. Its roots are places, such as a hospital's stock. Below them are
deliveries, containers and packs. Every node counts what is inside it by lot and grade, so moving a
pallet does not touch its packs.
"""

from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct

from supply.view.engine.keys import Cell, Counter
from supply.view.facts import EventId

State: TypeAlias = Literal[
    "active",
    "way",
    "dispensed",
    "sold",
    "administered",
    "consumed",
    "destroyed",
    "decommissioned",
    "exported",
    "lost",
]
"""`active` is the stock, `dispensed` the ward, and `lost` has what counts have missed."""
HERE: Final[tuple[State, ...]] = ("active", "way")
GONE: Final[tuple[State, ...]] = ("dispensed", "sold", "decommissioned", "exported")
"""The states from which an item can come back."""

Grade: TypeAlias = Literal[
    "good", "found", "held", "unbacked", "spoiled", "pack", "pack_held", "case"
]
"""What may be done with goods.

- `good`: a quantity without restrictions
- `found`: a quantity from a count, or of packs that have lost their serial numbers. It can be
  used, but not passed on.
- `held`: a quantity with a reported problem, which a release ends
- `unbacked`: a quantity to which no chain of events leads
- `spoiled`: a quantity that has a hold which no release ends, such as an excursion
- `pack` and `pack_held`: items with serial numbers
- `case`: items that only package other products, and are not stock
"""
USABLE: Final[tuple[Grade, ...]] = ("good", "found", "pack")
HELD_QUANTITIES: Final[tuple[Grade, ...]] = ("held", "unbacked", "spoiled")
BARRED: Final[tuple[Grade, ...]] = (*HELD_QUANTITIES, "pack_held")
PACKS: Final[tuple[Grade, ...]] = ("pack", "pack_held")
ITEMS: Final[tuple[Grade, ...]] = (*PACKS, "case")

HoldKind: TypeAlias = Literal[
    "reported",
    "bad_input",
    "quarantine",
    "suspect",
    "disputed",
    "excursion",
    "condemned",
    "in_use",
]
"""Why an item is held.

- `reported`: an event has reported a problem
- `bad_input`: its transformation has a finding
- `quarantine` and `suspect`: a person's decision
- `disputed`: two stories lead to it, or its commissioning does not fit its lot or product
- `excursion`: it was too warm, too cold or unmeasured. It is `condemned` once the manufacturer has
  ordered its destruction.
- `in_use`: it has been given out. This forbids only its sale.
"""
RELEASABLE: Final[tuple[HoldKind, ...]] = ("reported", "bad_input")


class Place(Struct, frozen=True, array_like=True, order=True, tag="place", gc=False):
    member: str
    state: State


class Delivery(Struct, frozen=True, array_like=True, order=True, tag="delivery", gc=False):
    """The goods of the shipping with the fact number `number`. Older deliveries sort first."""

    shipped_ms: int
    number: int
    sender: str
    receiver: str
    is_returned: bool

    @property
    def place(self) -> Place:
        return Place(self.receiver, "way")


Node: TypeAlias = Place | Delivery | str
"""Something that goods can lie in. A string is the name of a container."""


class Hold(NamedTuple):
    """A hold that the fact `number` has placed. In a container, it applies only to `product`, if
    that is set. `member` is set if it matters who placed it."""

    kind: HoldKind
    number: int
    product: str = ""
    member: str = ""

    def covers(self, lot: str) -> bool:
        return lot.startswith(self.product)


class WarmPeriod(NamedTuple):
    """A time outside the range of `product`, which tolerates `allowed_ms` of those in all."""

    product: str
    from_ms: int
    to_ms: int
    allowed_ms: int
    number: int


class Attachment(NamedTuple):
    device: str
    since_ms: int


class Item(Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A pack or a container.

    `created` and `moved` are the numbers of the facts that created it and last moved it. `levels`
    is 0 for a pack, and otherwise at least the depth of the contents. `had` says when each member
    passed it on, or has 0 if the member lost it otherwise or was only promised it. `former` has
    each container that it was taken out of, and the member that did so.
    """

    parent: Node
    maker: str
    created: int
    lot: str = ""
    expires_ms: int = 0
    made_ms: int = 0
    moved: int = 0
    levels: int = 0
    had: tuple[tuple[str, int], ...] = ()
    former: tuple[tuple[str, str], ...] = ()
    holds: tuple[Hold, ...] = ()
    warm: tuple[WarmPeriod, ...] = ()
    is_vouched: bool = False
    """Its `maker` has taken it in from outside the consortium."""
    is_case: bool = False
    consumed_ms: int = 0
    devices: tuple[Attachment, ...] = ()

    @property
    def voucher(self) -> str:
        return self.maker if self.is_vouched else ""


class Graded(NamedTuple):
    lot: str
    grade: Grade


class HeldBy(NamedTuple):
    """The `kinds` of the holds on an item. If it has none, they are inside that `container`."""

    kinds: tuple[HoldKind, ...]
    container: str


class Leaving(NamedTuple):
    """An item, or the last of a lot, has left a container. `number` is that of the latest fact
    that this depends on."""

    name: str
    member: str
    at_ms: int
    number: int


class Draw(NamedTuple):
    """A member has taken a quantity out of a container."""

    lot: str
    member: str
    at_ms: int


class Route(NamedTuple):
    sender: str
    receiver: str


class Shipment(NamedTuple):
    """A quantity has left for `receiver`. `at_ms` is when the try that moved it ran."""

    receiver: str
    at_ms: int


class Annulment(Struct, frozen=True, array_like=True, gc=False):
    """The numbers of the facts that undo an event, or 0."""

    withdrawn: int = 0
    recording_withdrawn: int = 0
    struck: int = 0
    replaced: int = 0


# Items and the tree.


class ItemOf(Cell[Item], frozen=True, tag="i"):
    name: str


class Unmade(Cell[bool], frozen=True, tag="unmade"):
    """Set for an item whose commissioning was withdrawn."""

    name: str


class Listed(Cell[bool], frozen=True, tag="listed"):
    """Set if a part of a divided event has listed a container."""

    whole: bytes
    container: str


class AnnulmentOf(Cell[Annulment], frozen=True, tag="annulled"):
    event: EventId


class Children(Counter[str], frozen=True, tag="c"):
    """The items that lie directly in a container or delivery."""

    node: Delivery | str


class Contents(Counter[Graded], frozen=True, tag="contents"):
    """All that is in a container or delivery, at any depth."""

    node: Delivery | str


class Stock(Counter[Grade], frozen=True, tag="stock"):
    """All of a lot that is in a place, at any depth."""

    member: str
    state: State
    product: str
    lot: str


class Holders(Counter[Place], frozen=True, tag="holders"):
    """The places that have some of a lot."""

    product: str
    lot: str


class Pile(Counter[Grade], frozen=True, tag="pile"):
    """The quantity of a lot that lies directly in a node."""

    node: Node
    lot: str


class Boxes(Counter[Delivery | str], frozen=True, tag="boxes"):
    """The containers or deliveries directly in a node that have a quantity of a lot."""

    node: Node
    lot: str


class HeldPacks(Counter[HeldBy], frozen=True, tag="held packs"):
    """Why the packs of a lot in a node are held."""

    node: Node
    lot: str


class Leavings(Counter[Leaving], frozen=True, tag="left"):
    container: str


class Draws(Counter[Draw], frozen=True, tag="drawn"):
    container: str


class Products(Counter[str], frozen=True, tag="products"):
    """The products that have ever been packed into a container."""

    container: str


# Deliveries.


class OpenDeliveries(Counter[Delivery], frozen=True, tag="deliveries"):
    """The deliveries to a member that still have goods. An emptied pallet keeps none open."""

    receiver: str


class Receipts(Counter[bool], frozen=True, tag="receipts"):
    """How often a receipt has taken goods from a delivery."""

    delivery: Delivery


class LastCount(Cell[tuple[int, int]], frozen=True, tag="last count"):
    """The time and the number of a member's latest count of a lot."""

    member: str
    lot: str


class ImpliedReceipts(Counter[Literal["used", "counted"]], frozen=True, tag="implied"):
    """How much of a lot a member has used on the way, and may yet report as received. That use is
    `counted` once the stock reflects it, so that the receipt must add it."""

    member: str
    lot: str


class Routes(Counter[Route], frozen=True, tag="routes"):
    """Between which members a lot has been shipped."""

    lot: str


class Shipments(Counter[Shipment], frozen=True, tag="shipments"):
    """Where and when a member has shipped quantities of a lot, loose or in containers."""

    sender: str
    lot: str


# Holds on quantities and outputs.


class Stop(Cell[int], frozen=True, tag="stop"):
    """The number of the latest fact that has stopped a member's lot, or 0 once that is lifted."""

    member: str
    lot: str


class LastHold(Cell[int], frozen=True, tag="last hold"):
    """The highest number of the facts that have added to a member's held quantity of a lot."""

    member: str
    lot: str


class InputHolds(Cell[tuple[Hold, ...]], frozen=True, tag="input holds"):
    """The holds that the outputs of a transformation inherit."""

    job: str
