"""Supply events for simulated clients, which report them in another order than they happened."""

from hashlib import sha256
from random import Random
from typing import Final, NamedTuple

from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import Amount, ClassQuantity, ItemGroup, LotFacts
from simulator.consortium import Consortium
from simulator.runtime.clocks import EPOCH_MS

PRODUCT: Final = "01/00614141123452"
"""A product from outside the consortium, so that any member can take it in."""
STEP_MS: Final = 3_600_000
STORY_STEPS: Final = 8


class Step(NamedTuple):
    """What `member` does with some packs and some loose units of a lot."""

    member: str
    name: str
    at_ms: int
    lot: str
    serials: tuple[str, ...]
    units: int
    receiver: str | None = None


def capture_of(step: Step, content: EventContent) -> SupplyCapture:
    """Returns the action that reports `step`. A commissioning is an intake."""
    is_intake = step.name == "commissioning"
    items: tuple[ItemGroup, ...] = ()
    if step.serials:
        items = (ItemGroup(f"{PRODUCT}/21", tuple(sorted(step.serials))),)
    return SupplyCapture(
        event=sha256(repr(step).encode()).digest(),
        declaration=None,
        kind="object",
        action="ADD" if is_intake else "OBSERVE",
        step=step.name,
        disposition=None,
        conditions=(),
        binding=True,
        event_time_ms=step.at_ms,
        items=items,
        quantities=(ClassQuantity(f"{PRODUCT}/10/{step.lot}", Amount(step.units, 0, "")),),
        parent=None,
        outputs=(),
        output_quantities=(),
        transformation=None,
        lot=LotFacts(step.lot, None) if is_intake else None,
        receiver=step.receiver,
        devices=(),
        readings=(),
        tag=None,
        content=content,
        vouched=is_intake,
    )


class Goods:
    """Makes up the story of one lot after another, and hands out its events in a random order."""

    def __init__(self, consortium: Consortium, rng: Random) -> None:
        self._consortium = consortium
        self._rng = rng
        self._lots = 0
        self._unreported: list[Step] = []

    def next_transaction(self, now_ms: int) -> tuple[bytes, tuple[bytes, ...]]:
        """Returns a signed transaction with the next event, and its attachments."""
        if not self._unreported:
            self._unreported = self._story()
            self._rng.shuffle(self._unreported)
        return self.transaction(self._unreported.pop(), now_ms)

    def transaction(self, step: Step, now_ms: int) -> tuple[bytes, tuple[bytes, ...]]:
        return self._consortium.with_event(
            step.member, now_ms, lambda content: capture_of(step, content)
        )

    def _story(self) -> list[Step]:
        """A member takes a lot in, and it is passed on twice. Each holder destroys a part."""
        self._lots += 1
        lot = f"L{self._lots}"
        serials = tuple(f"{lot}-{number}" for number in range(4))
        times_ms = iter(range(EPOCH_MS - STORY_STEPS * STEP_MS, EPOCH_MS, STEP_MS))
        holder = self._rng.choice(self._consortium.names)
        units = 9
        steps = [Step(holder, "commissioning", next(times_ms), lot, serials, units)]
        for _ in range(2):
            steps.append(Step(holder, "destroying", next(times_ms), lot, serials[:1], 1))
            serials = serials[1:]
            units -= 1
            receiver = self._rng.choice(self._consortium.names)
            steps.append(Step(holder, "shipping", next(times_ms), lot, serials, units, receiver))
            steps.append(Step(receiver, "receiving", next(times_ms), lot, serials, units))
            holder = receiver
        return steps
