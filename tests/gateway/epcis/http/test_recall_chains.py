"""If every step from a lot to a patient was reported, a recall lists the patient, whatever the
order of the reports and whichever of them were rejected."""

from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Any

import pytest

from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, A, B, Market
from tests.support import campaign

FILLER, MIXTURE, KIT = map(names.gtin, range(10_104, 10_107))
LOT, VIAL = names.lot(PRODUCT, "L1"), names.pack(PRODUCT, "S1")
FILLERS = {member: [names.pack(FILLER, f"{member}{it}") for it in range(4)] for member in (A, B)}
EXPIRY = "2031-06-30"
RARE_SEEDS = (14, 15, 36, 39, 91, 104, 157, 163, 261, 313, 341, 369, 395)
"""Histories with rare combinations of kits, mixtures and rejected steps."""


def way_to_patient(random: Random, *, has_serial: bool) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields (member, event) for goods that are packed, mixed and shipped, and then dispensed."""
    times, member = count(AT_MS + 3_600_000, 3_600_000), A
    item = names.link(VIAL) if has_serial else None

    def goods(items: str, quantities: str) -> dict[str, Any]:
        amount = {"epcClass": names.link(LOT), "quantity": 1}
        return {items: [item]} if item else {quantities: [amount]}

    if has_serial:
        yield A, events.commissioning(A, [VIAL], "L1", EXPIRY, AT_MS)
    else:
        yield A, events.making(A, LOT, "1", "", EXPIRY, AT_MS)
    steps = ["ship", *random.choices(["pack", "pack", "assemble", "mix"], k=random.randint(1, 3))]
    random.shuffle(steps)
    for number, step in enumerate(steps):
        if step == "ship":
            yield A, events.shipping(A, [], B, next(times)) | goods("epcList", "quantityList")
            member = B
        elif step == "mix":
            timed = events.dispensing(member, [], next(times))
            event = {name: timed[name] for name in ("eventTime", "eventTimeZoneOffset")}
            event |= goods("inputEPCList", "inputQuantityList") | {"type": "TransformationEvent"}
            item = f"https://hospital.example/bag/{number}"
            if member == A and random.random() < 0.5:
                item = names.link(names.pack(MIXTURE, str(number)))
                event["ilmd"] = events.commissioning(A, [], f"M{number}", EXPIRY, AT_MS)["ilmd"]
            yield member, event | {"outputEPCList": [item]}
        else:
            container = names.sscc(number, "manufacturer" if member == A else B)
            if member == A and random.random() < 0.3:
                container = names.pack(KIT, str(number))
                yield A, events.commissioning(A, [container], "K", EXPIRY, next(times))
            if random.random() < 0.7:
                filler = FILLERS[member][number]
                yield member, events.packing(member, container, [filler], next(times))
            event = events.packing(member, container, [], next(times))
            if step == "assemble":
                event |= {"type": "AssociationEvent", "bizStep": "assembling"}
            yield member, event | goods("childEPCs", "childQuantityList")
            item = names.link(container)
    yield B, events.dispensing(B, [], next(times)) | goods("epcList", "quantityList")


@pytest.mark.parametrize("seed", sorted({*range(campaign.rounds(8)), *RARE_SEEDS}))
async def test_a_reported_way_to_a_patient_is_found(market: Market, seed: int) -> None:
    for product in (PRODUCT, FILLER, MIXTURE, KIT):
        await market.register(product)
    await market.a.captured(
        events.commissioning(A, FILLERS[A] + FILLERS[B], "F", EXPIRY, AT_MS),
        events.shipping(A, FILLERS[B], B, AT_MS + 1),
    )
    random, has_serial = Random(seed), seed % 3 > 0
    if seed % 5:  # Otherwise, the members' clocks are ahead, so every step is rejected.
        await market.pass_time(12 * 3_600)
    reports = list(way_to_patient(random, has_serial=has_serial))
    # Nearly ordered reports mix accepted and rejected events best.
    for _ in range(random.randint(1, 4)):
        moved = reports.pop(random.randrange(len(reports)))
        reports.insert(random.randint(0, len(reports)), moved)
    for member, event in reports:
        headers = {"Medlock-Final": "true"}
        if event.get("bizStep") == "dispensing":
            headers["Medlock-Patient"] = "ann"
        client = market.a if member == A else market.b
        await client.post("/events", document(event), headers=headers)
    for scope in (LOT, f"01/{PRODUCT}", *[VIAL] * has_serial):
        rows = await market.patients(await market.recall(scope), ["ann"])
        assert {each["patient"] for each in rows} == {"ann"}, (scope, reports)
