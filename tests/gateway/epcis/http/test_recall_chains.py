"""If every step from a lot to a patient was reported, a recall lists the patient, whatever the
order of the reports and whichever of them were rejected."""

from itertools import count
from random import Random
from typing import Any

import pytest

from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market
from tests.support import campaign

FILLER, MIXTURE, KIT = map(names.gtin, range(10_104, 10_107))
LOT, VIAL = names.lot(PRODUCT, "L1"), names.pack(PRODUCT, "S1")
MEMBERS = (A, THIRD, B)
FILLERS = {who: [names.pack(FILLER, f"{who}{it}") for it in range(3)] for who in MEMBERS}
EXPIRY = "2031-06-30"
Report = tuple[str, dict[str, Any]]
RARE_SEEDS = (13, 16, 17, 25, 33, 45, 46, 48, 51, 56, 272, 313, 395)
"""Histories with rare combinations of kits, mixtures and rejected steps."""


class Way:
    """Goods that are packed, mixed and shipped by any member, and then dispensed. `reports` has
    (member, event) pairs, and `deliveries` those that show who got another member's container."""

    def __init__(self, random: Random, *, has_serial: bool) -> None:
        self.reports: list[Report] = []
        self.deliveries: list[Report] = []
        self._random, self._times = random, count(AT_MS + 3_600_000, 3_600_000)
        self._member, self._item = A, names.link(VIAL) if has_serial else None
        if has_serial:
            self._report(events.commissioning(A, [VIAL], "L1", EXPIRY, AT_MS))
        else:
            self._report(events.making(A, LOT, "1", "", EXPIRY, AT_MS))
        actors = random.choices([*MEMBERS, THIRD], k=random.randint(1, 3))
        for number, member in enumerate(sorted(actors, key=MEMBERS.index)):
            self._ship(member)
            random.choice([self._pack, self._pack, self._mix])(number)
        self._ship(B)
        self._report(events.dispensing(B, [], next(self._times)) | self._goods())

    def _report(self, event: dict[str, Any]) -> None:
        self.reports.append((self._member, event))

    def _goods(self, items: str = "epcList", quantities: str = "quantityList") -> dict[str, Any]:
        amount = {"epcClass": names.link(LOT), "quantity": 1}
        return {items: [self._item]} if self._item else {quantities: [amount]}

    def _ship(self, receiver: str) -> None:
        if receiver != self._member:
            event = events.shipping(self._member, [], receiver, next(self._times))
            self._report(event | self._goods())
            self._member = receiver

    def _supply(self, container: str, number: int) -> str:
        """Has the manufacturer send an empty container, alone or on a pallet. Returns its URI."""
        steps = [events.commissioning(A, [container], f"M{number}", EXPIRY, next(self._times))]
        if self._member != A:
            outer = self._random.choice([container, names.sscc(10 + number)])
            if outer != container:
                steps.append(events.packing(A, outer, [container], next(self._times)))
            steps.append(events.shipping(A, [outer], self._member, next(self._times)))
        self.reports += [(A, it) for it in steps]
        if self._member == THIRD:
            self.deliveries += [(A, it) for it in steps]
        return names.link(container)

    def _mix(self, number: int) -> None:
        event = self._goods("inputEPCList", "inputQuantityList") | {"type": "TransformationEvent"}
        self._item = f"https://hospital.example/bag/{number}"
        if self._random.random() < 0.6:
            self._item = names.link(output := names.pack(MIXTURE, str(number)))
            event["ilmd"] = events.commissioning(A, [], f"M{number}", EXPIRY, AT_MS)["ilmd"]
            if self._member == THIRD or self._random.random() < 0.3:
                self._supply(output, number)
        timed = events.dispensing(self._member, [], next(self._times))
        event |= {name: timed[name] for name in ("eventTime", "eventTimeZoneOffset")}
        self._report(event | {"outputEPCList": [self._item]})

    def _pack(self, number: int) -> None:
        member, random = self._member, self._random
        match random.choice(["kit", "kit", "borrowed", "own", "tote"]):
            case "kit":
                container = self._supply(names.pack(KIT, str(number)), number)
            case "borrowed":
                container = self._supply(names.sscc(number), number)
            case "own":
                container = names.link(
                    names.sscc(number, "manufacturer" if member == A else member)
                )
            case _:
                container = f"https://hospital.example/tote/{number}"
        fields = {"parentID": container}
        if random.random() < 0.5:
            filler = FILLERS[member][number]
            self._report(events.packing(member, "", [filler], next(self._times)) | fields)
        if random.random() < 0.3:
            fields |= {"type": "AssociationEvent", "bizStep": "assembling"}
        event = events.packing(member, "", [], next(self._times)) | fields
        self._report(event | self._goods("childEPCs", "childQuantityList"))
        self._item = container


async def send(market: Market, reports: list[Report]) -> None:
    clients = {A: market.a, THIRD: market.third, B: market.b}
    for member, event in reports:
        headers = {"Medlock-Final": "true"}
        if event.get("bizStep") == "dispensing":
            headers["Medlock-Patient"] = "ann"
        await clients[member].post("/events", document(event), headers=headers)


@pytest.mark.parametrize("seed", sorted({*range(campaign.rounds(8)), *RARE_SEEDS}))
async def test_a_reported_way_to_a_patient_is_found(market: Market, seed: int) -> None:
    for product in (PRODUCT, FILLER, MIXTURE, KIT):
        await market.register(product)
    await market.a.captured(
        events.commissioning(A, FILLERS[A] + FILLERS[THIRD] + FILLERS[B], "F", EXPIRY, AT_MS),
        *(events.shipping(A, FILLERS[it], it, AT_MS + 1) for it in (THIRD, B)),
    )
    random, has_serial = Random(seed), seed % 3 > 0
    if seed % 5:  # Otherwise, the members' clocks are ahead, so every step is rejected.
        await market.pass_time(24 * 3_600)
    way = Way(random, has_serial=has_serial)
    reports = list(way.reports)
    # Nearly ordered reports mix accepted and rejected events best.
    for _ in range(random.randint(1, 4)):
        moved = reports.pop(random.randrange(len(reports)))
        reports.insert(random.randint(0, len(reports)), moved)
    await send(market, reports)
    # Without these, a wholesaler that reports late looks like a stranger who read the chain.
    late = [it for it in reports if it[0] != A]
    if late != sorted(late, key=lambda it: it[0] == B):
        if not seed % 5:
            await market.pass_time(24 * 3_600)
        await send(market, way.deliveries)
    for scope in (LOT, f"01/{PRODUCT}", *[VIAL] * has_serial):
        rows = await market.patients(await market.recall(scope), ["ann"])
        assert {each["patient"] for each in rows} == {"ann"}, (scope, reports)
