"""A hold on a kit's lot concerns the packs that came in it, but not the rest of their lot."""

from typing import Any

import pytest

from chain.ownership import owned
from ledger.schema.quality import QuarantinePlace, RecallOpen
from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market, read
from tests.gateway.epcis.http.stories import FIELDS, PARTIES, WRONG

MAKER = "manufacturer"
OWN, BOUGHT = (names.gtin(20_998), PRODUCT), ("04012345123456", "04012345654325")
WAYS = ["assembled", "bought", "nested"]
"""The ways to make a kit. A container that its maker has only "packed" is a case."""


class Kits:
    """A hospital has got four kits with a vial in each, and a fifth vial by itself."""

    def __init__(self, market: Market, way: str) -> None:
        self._market, self._way = market, way
        self._gtins = kit, vial = BOUGHT if way == "bought" else OWN
        self.lot = names.lot(kit, "K1")
        self.vial_lot = names.lot(vial, "L1")
        self.kits = [names.pack(kit, f"K{at}") for at in range(4)]
        self.vials = [names.pack(vial, f"V{at}") for at in range(5)]

    async def deliver(self) -> None:
        market, kind = self._market, {"type": "AssociationEvent"} if self._way != "packed" else {}
        made = [
            events.commissioning(MAKER, self.kits, "K1", "2031-06-30", AT_MS),
            events.commissioning(MAKER, self.vials, "L1", "2031-06-30", AT_MS),
        ]
        contents = self.vials[:4]
        if self._way == "nested":
            await market.register(tray := names.gtin(20_997))
            contents = [names.pack(tray, f"T{at}") for at in range(4)]
            made.append(events.commissioning(MAKER, contents, "T1", "2031-06-30", AT_MS))
            for each, vial in zip(contents, self.vials, strict=False):
                made.append(events.packing(MAKER, each, [vial], AT_MS + 1) | kind)
        for kit, each in zip(self.kits, contents, strict=True):
            packing = events.packing(MAKER, kit, [each], AT_MS + 2)
            made.append(packing if self._way == "bought" else packing | kind)
        goods = [*self.kits, self.vials[4]]
        shipping = events.shipping(MAKER, goods, B, AT_MS + 3)
        if self._way == "bought":
            shipping["sourceList"] = [{"type": "owning_party", "source": PARTIES["supplier"]}]
            assert (await market.b.capture(*made, shipping, **{"Medlock-Intake": "true"}))[
                "success"
            ]
        else:
            for gtin in self._gtins:
                await market.register(gtin)
            await market.a.captured(*made, shipping)
        await market.b.captured(events.receiving(B, goods, AT_MS + 4))

    async def hold(self, kind: str, name: str = "") -> str:
        """Places a recall or quarantine, and returns the ID that a recall has."""
        harness = self._market.harness
        sender = (harness.b if self._way == "bought" else harness.a).staff["administrator"]
        recall, name = owned(bytes(16), sender.principal), name or self.lot
        if kind == "quarantined":
            await harness.submit(sender, QuarantinePlace(name, "other", None))
        else:
            await harness.submit(sender, RecallOpen(recall, (name,), False, "I", None))
        return recall.hex()

    async def unpack(self, at: int) -> None:
        await self._market.b.captured(events.unpacking(B, self.kits[at], AT_MS + 5))

    async def give(self, item: str, patient: str, **more: Any) -> list[str]:
        """Administers `item`, and returns the codes of its errors."""
        await self._market.pass_time(60)  # A hold does not concern the doses before it.
        now_ms = int(self._market.harness.clock.now_s * 1_000)
        dose = events.dispensing(B, [item], now_ms) | FIELDS["administering"] | more
        job = await self._market.b.capture(dose, **{"Medlock-Patient": patient})
        return [it["code"] for it in job["errors"]]

    async def findings(self, item: str) -> dict[str, str]:
        verdict = await read(self._market.b, "/v1/supply/verdict", code=names.link(item))
        return {it["code"]: it["message"] for it in verdict["findings"]}


async def delivered(market: Market, way: str) -> Kits:
    await (kits := Kits(market, way)).deliver()
    return kits


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("hold", ["recalled", "quarantined"])
async def test_a_vial_is_held_with_its_kit(market: Market, way: str, hold: str) -> None:
    kits = await delivered(market, way)
    await kits.hold(hold)
    await kits.unpack(1)
    assert kits.lot in (await kits.findings(kits.vials[0]))[hold]
    assert await kits.give(kits.vials[0], "Ann") == [f"supply.{hold}"]
    assert hold in await kits.findings(kits.vials[1]), "unpacking does not end the hold"
    assert await kits.findings(kits.vials[4]) == {}
    assert await kits.give(kits.vials[4], "Bob") == []
    await market.pass_time(3_600)
    sale = events.shipping(B, [kits.vials[3]], THIRD, int(market.harness.clock.now_s * 1_000))
    assert [it["code"] for it in (await market.b.capture(sale))["errors"]] == [f"supply.{hold}"]
    back = events.shipping(B, [kits.vials[2]], MAKER, AT_MS + 7) | {"disposition": "returned"}
    await market.b.captured(back)


@pytest.mark.parametrize("way", WAYS)
async def test_a_recall_lists_the_patients_of_its_kits_vials(market: Market, way: str) -> None:
    kits = await delivered(market, way)
    await kits.unpack(1)
    for at, patient in ((0, "Packed"), (1, "Unpacked"), (4, "Spared")):
        assert await kits.give(kits.vials[at], patient) == []
    mistake = {
        "eventID": "urn:dose:2",
        "eventTime": events.unpacking(B, "", AT_MS + 6)["eventTime"],
    }
    assert await kits.give(kits.vials[2], "Mistaken", **mistake) == []
    assert await kits.give(kits.vials[2], "Mistaken", **mistake, **WRONG) == []
    recall = await kits.hold("recalled")
    assert await kits.give(kits.vials[3], "Refused") == ["supply.recalled"]
    patients = ["Packed", "Unpacked", "Mistaken", "Refused", "Spared"]
    rows = await market.patients(recall, patients)
    assert sorted(it["patient"] for it in rows) == ["Packed", "Refused", "Unpacked"]
    await kits.hold("recalled", kits.vial_lot)
    rows = await market.patients(recall, patients)
    assert sorted(it["patient"] for it in rows) == ["Packed", "Refused", "Spared", "Unpacked"]


@pytest.mark.parametrize("way", ["assembled", "nested"])
async def test_a_recall_of_one_kit_lists_the_patient_of_its_vial(market: Market, way: str) -> None:
    kits = await delivered(market, way)
    for item, patient in ((kits.vials[0], "Ann"), (kits.kits[1], "Bob"), (kits.vials[4], "Cem")):
        assert await kits.give(item, patient) == []
    rows = await market.patients(await kits.hold("recalled", kits.kits[0]), ["Ann", "Bob", "Cem"])
    assert {it["patient"] for it in rows} == {"Ann"}


@pytest.mark.parametrize("is_serialized", [True, False])
@pytest.mark.parametrize(
    ("scope", "expected"),
    [
        ("lot W1", {"Ann", "Bob"}),
        ("lot W2", {"Cem"}),
        ("water", {"Ann", "Bob", "Cem"}),
        ("lot L1", {"Ann", "Dan"}),
        ("lot L2", {"Bob", "Cem"}),
        ("Ann's vial", {"Ann"}),
        ("lots L1 and W1", {"Ann", "Bob", "Dan"}),
    ],
)
async def test_a_dose_from_a_kit_may_have_used_its_other_products(
    market: Market, is_serialized: bool, scope: str, expected: set[str]
) -> None:
    """Each patient's event names only a vial. Dan's did not come in a kit with a diluent."""
    (kit, vial), water = OWN, names.gtin(20_996)
    for gtin in (*OWN, water):
        await market.register(gtin)
    given = {"Ann": "L1 K1 W1", "Bob": "L2 K1 W1", "Cem": "L2 K2 W2", "Dan": "L1"}
    made, goods = [], []
    for patient, lots in given.items():
        packs = [names.pack(it, patient) for it in (vial, kit, water)][: len(lots.split())]
        for pack, lot in zip(packs, lots.split(), strict=True):
            made.append(events.commissioning(MAKER, [pack], lot, "2031-06-30", AT_MS))
        if len(packs) > 1:
            packing = events.packing(MAKER, packs[1], packs[::2], AT_MS + 1)
            if not is_serialized:
                made[-1] = events.making(
                    MAKER, names.lot(water, lot), "2", "MLT", "2031-06-30", AT_MS
                )
                packing = events.packing(MAKER, packs[1], packs[:1], AT_MS + 1)
                packing["childQuantityList"] = made[-1]["quantityList"]
            made.append(packing | {"type": "AssociationEvent"})
        goods.append(packs[:2][-1])
    await market.a.captured(*made, events.shipping(MAKER, goods, B, AT_MS + 2))
    await market.b.captured(events.receiving(B, goods, AT_MS + 3))
    for patient in given:
        dose = events.dispensing(B, [names.pack(vial, patient)], AT_MS + 4)
        assert (await market.b.capture(dose, **{"Medlock-Patient": patient}))["success"]
    others = {"water": [f"01/{water}"], "Ann's vial": [names.pack(vial, "Ann")]}
    lots = [names.lot(vial if it[0] == "L" else water, it) for it in scope.split()[1::2]]
    rows = await market.patients(await market.recall(*others.get(scope, lots)), list(given))
    assert sorted(it["patient"] for it in rows) == sorted(expected)
    alerts = (await read(market.b, "/v1/supply/alerts"))["alerts"]
    assert "recall.dispensed" in [it["kind"] for it in alerts]


async def test_a_vial_is_listed_for_each_kit_that_it_was_in(market: Market) -> None:
    kit, vial = OWN
    kits, pack = [names.pack(kit, f"K{at}") for at in range(3)], names.pack(vial, "V")
    made = [events.commissioning(MAKER, [pack], "L1", "2031-06-30", AT_MS)]
    for at, outer in enumerate(kits):
        at_ms = AT_MS + 3 * at
        made.append(events.commissioning(MAKER, [outer], f"K{at}", "2031-06-30", at_ms))
        made.append(events.packing(MAKER, outer, [pack], at_ms + 1) | {"type": "AssociationEvent"})
        made.append(events.unpacking(MAKER, outer, at_ms + 2))
    for gtin in OWN:
        await market.register(gtin)
    made.append(events.shipping(MAKER, [pack], B, AT_MS + 1_000))
    assert (await market.a.capture(*made, behaviour="proceed"))["success"]
    dose = events.dispensing(B, [pack], AT_MS + 2_000)
    assert (await market.b.capture(dose, **{"Medlock-Patient": "Ann"}))["success"]
    for lot in (names.lot(vial, "L1"), names.lot(kit, "K1")):
        assert len(await market.patients(await market.recall(lot), ["Ann"])) == 1


@pytest.mark.parametrize("way", WAYS)
async def test_a_recall_counts_kits_whose_contents_it_does_not_cover(
    market: Market, way: str
) -> None:
    kits = await delivered(market, way)
    recall = await kits.hold("recalled")
    (progress,) = (await read(market.b, f"/v1/recalls/{recall}"))["progress"]
    assert [it["mantissa"] for it in progress["held"]] == [4]
    alerts = (await read(market.b, "/v1/supply/alerts"))["alerts"]
    assert "recall.held" in [it["kind"] for it in alerts]


async def test_a_recall_of_a_case_counts_the_lot_inside_instead(market: Market) -> None:
    kits = await delivered(market, "packed")
    recall = await kits.hold("recalled")
    details = await read(market.b, f"/v1/recalls/{recall}")
    assert [lot["id"] for lot in details["outcomes"]] == [kits.vial_lot]
    (progress,) = details["progress"]
    assert [amount["mantissa"] for amount in progress["held"]] == [5]
