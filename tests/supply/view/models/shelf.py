"""A hospital's real shelf with one lot, what its staff report, and what a pharmacist expects.

The model knows nothing of the view's rules. Every report is committed up to three days late.
"""

from collections import Counter
from dataclasses import dataclass
from random import Random

from tests.supply.view.telling import (
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    decide,
    dispense,
    fill,
    inspect,
    lift,
    make,
    receive,
    ship,
    take_stock,
    write_off,
)

QUIRKS = ("cases", "miscounts", "slow_recounts", "uneven", "skew", "paperwork")
"""`uneven` deliveries have more or less than was announced. `skew` is the supplier's clock. A
further quirk, `no_receipts`, leaves out every receipt."""
_FIRST_MINUTE = 1_440


def _clock(minute: int) -> str:
    return f"{minute // 1_440}d {minute // 60 % 24:02}:{minute % 60:02}"


@dataclass
class _Parcel:
    announced: int
    amount: int
    case: str


class Shelf:
    """`booked` is the last true count, plus the movements that were reported since."""

    def __init__(self, rng: Random, quirks: set[str], length: int = 24) -> None:
        self.rng, self.quirks = rng, quirks
        self.good = self.damaged = self.booked = self.lent = self.short = 0
        self.parcels: list[_Parcel] = []
        self.seen = Counter[str]()
        self.lines: list[str] = []
        self.entries = [make((LOT, 100_000))]
        self._now = _FIRST_MINUTE
        self._is_miscounted = False
        self._skew = rng.randint(-360, 360) if "skew" in quirks else 0
        steps = [self._order, self._arrive, self._dose, self._count] * 3
        steps += [self._damage, self._destroy, self._lose, self._lend, self._paperwork]
        for _ in range(length):
            self._now += rng.choice((15, 40, 120, 300, 900))
            rng.choice(steps)()
        if self._is_miscounted:
            self._now += 15
            self._true_count()
        self.entries.sort(key=lambda entry: entry.committed_ms)

    def _tell(self, line: str, build, skew: int = 0) -> None:
        sent = self._now + max(skew, 0) + self.rng.choice((0, 0, 5, 600, 4_000))
        self.entries.append(build(_clock(self._now + skew), sent=_clock(sent)))
        self.lines.append(f"{_clock(self._now + skew)} {line}")
        self._now += 1

    def _order(self) -> None:
        announced = amount = self.rng.choice((20, 50, 100))
        goods, case = (LOT, announced), ""
        if "cases" in self.quirks and self.rng.random() < 0.5:
            case = f"urn:case:{len(self.lines)}"
            self._tell("pack", lambda at, **k: fill(MAKER, at, case, goods, **k), self._skew)
        elif "uneven" in self.quirks:
            amount += self.rng.choice((-10, 0, 10))
        sent = case or goods
        self._tell(
            f"ship {announced}", lambda at, **k: ship(MAKER, at, HOSPITAL, sent, **k), self._skew
        )
        self.parcels.append(_Parcel(announced, amount, case))

    def _arrive(self) -> None:
        if not self.parcels:
            return
        parcel = self.parcels.pop(0)
        self.good += parcel.amount
        self.short += max(0, parcel.announced - parcel.amount)
        self.seen["surplus"] += parcel.amount > parcel.announced
        if "no_receipts" not in self.quirks:
            self.booked += parcel.amount
            goods = parcel.case or (LOT, parcel.amount)
            self._tell(f"receive {goods}", lambda at, **k: receive(HOSPITAL, at, goods, **k))

    def _some(self) -> int:
        amount = self.rng.randint(1, max(1, self.good // 2)) if self.good else 0
        self.good -= amount
        return amount

    def _dose(self) -> None:
        if amount := self._some():
            self.booked -= amount
            self._tell(f"dose {amount}", lambda at, **k: dispense(HOSPITAL, at, (LOT, amount), **k))

    def _lend(self) -> None:
        if amount := self._some():
            self.booked -= amount
            self.lent += amount
            goods = (LOT, amount)
            self._tell(f"lend {amount}", lambda at, **k: ship(HOSPITAL, at, PHARMACY, goods, **k))

    def _lose(self) -> None:
        if self.good > 1:
            self.good -= 1  # No one notices before the next count.

    def _damage(self) -> None:
        if self.good > 2:
            self.good -= 2
            self.damaged += 2
            self._tell("damage 2", lambda at, **k: inspect(HOSPITAL, at, "damaged", (LOT, 2), **k))

    def _destroy(self) -> None:
        if amount := self.damaged:
            self.damaged = 0
            self.booked -= amount
            goods = (LOT, amount)
            self._tell(
                f"destroy {amount}", lambda at, **k: write_off(at, goods, step="destroying", **k)
            )

    def _paperwork(self) -> None:
        if "paperwork" in self.quirks:
            self.entries.append(decide(HOSPITAL, _clock(self._now), "quarantine", LOT))
            self.entries.append(lift(_clock(self._now + 1), LOT))
            self.lines.append("quarantine and lift")
            self._now += 2

    def _count(self) -> None:
        if self.quirks & {"miscounts", "slow_recounts"} and self.rng.random() < 0.4:
            total = self.good + self.damaged
            wrong = self.rng.choice((total * 10, total // 10, total + 10))
            self._tell(f"miscount {wrong}", lambda at, **k: take_stock(at, wrong, **k))
            self._is_miscounted = True
            if "slow_recounts" in self.quirks:
                self.seen["slow"] += 1
                return
        self._true_count()

    def _true_count(self) -> None:
        total = self.booked = self.good + self.damaged
        self._is_miscounted = False
        self._tell(f"count {total}", lambda at, **k: take_stock(at, total, **k))

    def broken_promises(self, usable: int, held: int, on_the_way: int, lent_usable: int):
        """Yields what a pharmacist would object to. `usable` ignores a stop of the whole lot."""
        has_receipts = "no_receipts" not in self.quirks
        is_plain = not self.seen["surplus"] and not self.seen["slow"]
        coming = self.short + sum(parcel.announced for parcel in self.parcels)
        if has_receipts and usable + held != self.booked:
            yield "the stock is the last count plus later movements"
        if has_receipts and is_plain and on_the_way != coming:
            yield "what has not arrived is on the way"
        if has_receipts and is_plain and held < self.damaged:
            yield "damaged goods stay held"
        if is_plain and lent_usable != self.lent:
            yield "goods that are lent on are usable"
        if not has_receipts and usable + held > max(self.booked, self.good + self.damaged) + 5:
            yield "the stock is no more than the shelf"
