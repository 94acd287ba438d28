"""What the rules tell queries, apart from where the goods are. `number` is that of a fact."""

from typing import NamedTuple

from supply.view.engine.keys import Row


class Portion(NamedTuple):
    """How much of a lot an event names: `pieces` items, and an `amount` besides. That has the
    lot's unit, unless the event states one."""

    lot: str
    pieces: int = 0
    amount: int = 0
    unit: str | None = None


class Objection(Row[bool], frozen=True, tag="finding"):
    """An event's finding, with a `code` such as `unknown_item`. True if it blames its member."""

    member: str
    number: int
    subject: str
    code: str


class Refused(Row[str], frozen=True, tag="refused"):
    """The rejection code for a decision that has no effect."""

    number: int


class Lifted(Row[str], frozen=True, tag="lifted"):
    """The kind of hold that a lift has ended."""

    number: int


class Unjudged(Row[bool], frozen=True, tag="unjudged"):
    """A rule has raised an exception on this fact."""

    number: int


class Unapplied(Row[bool], frozen=True, tag="unapplied"):
    """A use or transformation has named an item that it could not take."""

    item: str
    number: int


class Unknown(Row[bool], frozen=True, tag="unknown"):
    """An item of `product` was used or packed, but has no known lot or contents."""

    product: str
    item: str


class GivenOut(Row[Portion], frozen=True, tag="given"):
    """The event at the row's position has shipped, used or transformed some of a lot. A quantity
    counts even if it was lacking."""

    lot: str


class PortionsOf(Row[tuple[Portion, ...]], frozen=True, tag="portions"):
    """The same as `GivenOut`, by event. Each try has a row."""

    number: int


class InputOf(Row[str], frozen=True, tag="input"):
    """A transformation has used an item or lot. The value is its member."""

    job: str
    name: str


class UsedBy(Row[bool], frozen=True, tag="used by"):
    name: str
    job: str


class OutputOf(Row[bool], frozen=True, tag="output"):
    job: str
    lot: str


class MadeBy(Row[bool], frozen=True, tag="made by"):
    lot: str
    job: str


class CaseOf(Row[bool], frozen=True, tag="case of"):
    """Cases of the lot `case` have been filled with their maker's `lot`."""

    lot: str
    case: str


class InCase(Row[bool], frozen=True, tag="in case"):
    case: str
    lot: str


class Counted(Row[int], frozen=True, tag="counted"):
    """A count, with how much it has found that nothing explains, or -1 if it was unclear."""

    member: str
    lot: str


class Reimported(Row[str], frozen=True, tag="reimported"):
    """Another member, the value, has taken in goods of a lot that `exporter` had exported."""

    exporter: str
    lot: str


class ItemHeld(Row[bool], frozen=True, tag="item held"):
    """An item has got a hold for which members get an alert. The hold may have ended since."""

    item: str
