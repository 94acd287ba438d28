"""Generates repeatable EPCIS events for pallets of goods, from manufacture to dispensing."""

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from testnet.goods import events, names
from testnet.goods.events import Event

PACKS_EVENT_MAX: Final = 1_000
"""The maximum number of packs that one event commissions."""
EVENTS_CAPTURE_MAX: Final = 8
"""The maximum number of events in one transaction."""
SERIAL_BITS: Final = 60
EXPIRY: Final = "2031-12-31"
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Volumes:
    """The amount of goods to generate: `pallets` per lot, `cases` per pallet and `packs` per case.
    `dispensed` is the number of packs dispensed from each pallet."""

    lots: int = 1
    pallets: int = 2
    cases: int = 10
    packs: int = 20
    dispensed: int = 5

    @property
    def all_packs(self) -> int:
        return self.lots * self.pallets * self.cases * self.packs


@dataclass(frozen=True, slots=True)
class Capture:
    """The generated EPCIS events that `member` submits in one transaction. `packs` is the number of
    drug packs that the events affect."""

    member: str
    events: tuple[Event, ...]
    packs: int


@dataclass(frozen=True, slots=True)
class Round:
    """The generated transactions for one supply chain `step`, such as shipping. They can be
    submitted in parallel."""

    step: str
    captures: tuple[Capture, ...]


@dataclass(frozen=True, slots=True)
class Route:
    """The members that generated goods pass through, from manufacture to dispensing."""

    manufacturer: str = "manufacturer"
    wholesaler: str = "wholesaler"
    hospital: str = "hospital-a"


def rounds(
    volumes: Volumes, product: str, seed: int, now_ms: Callable[[], int], route: Route | None = None
) -> Iterator[Round]:
    """Yields the transactions for each lot of the GTIN `product`, grouped by supply chain step.
    `seed` fixes the IDs, and `route` names the members that the goods pass through."""
    rng = random.Random(seed)  # noqa: S311 - demo data only
    for number in range(volumes.lots):
        yield from _lot(
            volumes, product, rng, f"{seed % 10_000}-{number}", now_ms, route or Route()
        )


def _lot(
    volumes: Volumes,
    product: str,
    rng: random.Random,
    number: str,
    now_ms: Callable[[], int],
    route: Route,
) -> Iterator[Round]:
    pallets = [_pallet(volumes, product, rng) for _ in range(volumes.pallets)]
    packs = [pack for pallet in pallets for case in pallet.cases for pack in case.packs]
    manufacturer = route.manufacturer

    def commissioned(some: Sequence[str]) -> Event:
        return events.commissioning(manufacturer, some, number, EXPIRY, now_ms())

    yield Round(
        "commissioning",
        tuple(
            Capture(manufacturer, (commissioned(some),), len(some))
            for some in _batches(packs, PACKS_EVENT_MAX)
        ),
    )
    cases = [case for pallet in pallets for case in pallet.cases]
    yield Round(
        "packing cases",
        tuple(
            Capture(
                manufacturer,
                tuple(
                    events.packing(manufacturer, each.name, each.packs, now_ms()) for each in some
                ),
                sum(len(each.packs) for each in some),
            )
            for some in _batches(cases, EVENTS_CAPTURE_MAX)
        ),
    )
    each_packs = volumes.cases * volumes.packs
    yield Round(
        "packing pallets",
        tuple(
            Capture(
                manufacturer,
                (
                    events.packing(
                        manufacturer, each.name, [case.name for case in each.cases], now_ms()
                    ),
                ),
                each_packs,
            )
            for each in pallets
        ),
    )
    for sender, receiver in ((manufacturer, route.wholesaler), (route.wholesaler, route.hospital)):
        yield from _handover(pallets, each_packs, sender, receiver, now_ms)
    hospital = route.hospital

    def unpacked(name: str) -> Event:
        return events.unpacking(hospital, name, now_ms())

    yield _each("unpacking pallets", hospital, pallets, each_packs, unpacked)
    yield _each("unpacking cases", hospital, cases, volumes.packs, unpacked)
    given = [
        pack
        for pallet in pallets
        for pack in [p for case in pallet.cases for p in case.packs][: volumes.dispensed]
    ]
    yield Round(
        "dispensing",
        tuple(
            Capture(hospital, (events.dispensing(hospital, [each], now_ms()),), 1) for each in given
        ),
    )


def _handover(
    pallets: "Sequence[_Pallet]",
    packs: int,
    sender: str,
    receiver: str,
    now_ms: Callable[[], int],
) -> Iterator[Round]:
    def shipped(name: str) -> Event:
        return events.shipping(sender, [name], receiver, now_ms())

    def received(name: str) -> Event:
        return events.receiving(receiver, [name], now_ms())

    yield _each("shipping", sender, pallets, packs, shipped)
    yield _each("receiving", receiver, pallets, packs, received)


@dataclass(frozen=True, slots=True)
class _Case:
    name: str
    packs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _Pallet:
    name: str
    cases: tuple[_Case, ...]


def _pallet(volumes: Volumes, product: str, rng: random.Random) -> _Pallet:
    def unit() -> str:
        return names.sscc(rng.randrange(10**9))

    cases = [
        _Case(
            unit(),
            tuple(
                names.pack(product, f"{rng.getrandbits(SERIAL_BITS):015x}")
                for _ in range(volumes.packs)
            ),
        )
        for _ in range(volumes.cases)
    ]
    return _Pallet(unit(), tuple(cases))


def _each(
    step: str,
    member: str,
    units: "Sequence[_Pallet | _Case]",
    packs: int,
    event: Callable[[str], Event],
) -> Round:
    """Returns the transactions in which `member` performs the supply chain `step` on each pallet or
    case in `units`. `event(name)` builds the event for one unit, which holds `packs` packs."""
    return Round(
        step,
        tuple(
            Capture(member, tuple(event(each.name) for each in some), packs * len(some))
            for some in _batches(units, EVENTS_CAPTURE_MAX)
        ),
    )


def _batches(items: Sequence[_T], size: int) -> Iterator[Sequence[_T]]:
    return (items[at : at + size] for at in range(0, len(items), size))
