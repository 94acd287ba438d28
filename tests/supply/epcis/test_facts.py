"""Tests that the facts submitted to the ledger match the event."""

from datetime import date
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from ledger.ids import device_name
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import Amount, ClassQuantity, ItemGroup, LotFacts
from ledger.supply.events.wellformed import check_capture
from supply.epcis.document import parse_document
from supply.epcis.facts import (
    UNSPECIFIED,
    capture_of,
    day_after_ms,
    hidden_serial,
    parties_named,
    products_named,
    serials_named,
    step_of,
)
from tests.supply.epcis.event_harness import (
    AGGREGATION,
    ASSOCIATION,
    EVENTS,
    LOT,
    OBJECT,
    PACK,
    PARTY,
    SITE,
    TRANSFORMATION,
    modified,
    read,
)
from tests.support import campaign

BUDGET = campaign.budget(40)
NAMED = b"\1" * 32
CONTENT = EventContent(bytes(16), 1, bytes(32), bytes(32))
GTIN = "09521141012345"
LOGGER = "urn:epc:id:giai:4000001.111"
PARTIES = {"4012345002256": "pharmacy", "4012345000054": "hospital-a"}


def capture(event: dict[str, Any], **more: Any) -> SupplyCapture:
    return capture_of(
        read(event), NAMED, CONTENT, more.pop("parties", PARTIES), **{"binding": True, **more}
    )


def rejection(event: dict[str, Any]) -> tuple[str, str]:
    with pytest.raises(InvalidMessage) as caught:
        capture(event)
    return caught.value.code, caught.value.field


def observed(**fields: Any) -> dict[str, Any]:
    return modified(OBJECT, action="OBSERVE", **fields)


def measured(**report: Any) -> dict[str, Any]:
    return observed(
        sensorElementList=[
            {
                "sensorMetadata": {"deviceID": LOGGER},
                "sensorReport": [{"type": "Temperature", "uom": "CEL", **report}],
            }
        ]
    )


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event["type"])
def test_every_event_type_gives_a_well_formed_action(event: dict[str, Any]) -> None:
    action = capture(event)
    check_capture(action, "actions[0]")
    assert action.kind == event["type"].removesuffix("Event").lower()
    assert (action.action, action.step) == (event.get("action"), "other")
    assert (action.event, action.content, action.binding) == (NAMED, CONTENT, True)


def test_example_events_are_well_formed_or_rejected(epcis: Any) -> None:
    facts = 0
    for path in sorted((epcis / "documents").glob("*.json")):
        for event in parse_document(path.read_bytes()).events:
            try:
                action = capture_of(event, NAMED, CONTENT, {}, binding=False)
            except InvalidMessage:
                continue
            check_capture(action, "actions[0]")
            facts += 1
    assert facts > 30


@pytest.mark.guarantee("P70")
def test_commissioning_facts() -> None:
    ilmd = {"cbvmda:lotNumber": "L/7", "cbvmda:itemExpirationDate": "2027-12-31"}
    action = capture(
        modified(
            OBJECT,
            bizStep="commissioning",
            disposition="active",
            ilmd=ilmd,
            epcList=[PACK, "https://id.gs1.org/00/095201234567891235", "urn:acme:cart:2"],
        )
    )
    assert action.items == (
        ItemGroup("", ("urn:acme:cart:2",)),
        ItemGroup("00", ("095201234567891235",)),
        ItemGroup(f"01/{GTIN}/21", ("2017",)),
    )
    assert action.lot == LotFacts("L%2F7", 1_830_297_600_000)
    assert day_after_ms(date(2027, 12, 31)) == 1_830_297_600_000
    assert (action.step, action.disposition) == ("commissioning", "active")


@pytest.mark.parametrize(
    ("event", "items", "field"),
    [(OBJECT, "epcList", "quantityList"), (TRANSFORMATION, "outputEPCList", "outputQuantityList")],
)
def test_expiry_date_applies_to_the_lot_of_a_quantity(
    event: dict[str, Any], items: str, field: str
) -> None:
    one, other, no_lot = (
        {"epcClass": name, "quantity": 5} for name in (LOT, f"{LOT}1", LOT.removesuffix("/10/L7"))
    )
    dated = event | {items: [], "ilmd": {"cbvmda:itemExpirationDate": "2027-12-31"}}
    assert capture(dated | {field: [one]}).lot == LotFacts("L7", 1_830_297_600_000)
    for unclear in ({field: [one, other]}, {field: [one, no_lot]}, {field: [one], items: [PACK]}):
        assert rejection(dated | unclear) == ("facts.lot", "lot")


def test_lot_can_come_from_digital_links() -> None:
    links = [f"https://id.gs1.org/01/{GTIN}/10/L7/21/{serial}" for serial in (1, 2)]
    assert capture(modified(OBJECT, epcList=links)).lot == LotFacts("L7", None)
    assert capture(modified(OBJECT, epcList=links, action="OBSERVE")).lot is None
    other = modified(OBJECT, epcList=links, ilmd={"cbvmda:lotNumber": "L8"})
    assert rejection(other) == ("facts.lot", "lot")


@pytest.mark.guarantee("P71")
def test_packing_and_transformation_facts() -> None:
    packing = capture(modified(AGGREGATION, childQuantityList=[{"epcClass": LOT, "quantity": 3}]))
    assert packing.parent == "00/095201234567891235"
    assert packing.items == (ItemGroup(f"01/{GTIN}/21", ("2017", "2018")),)
    assert packing.quantities == (ClassQuantity(f"01/{GTIN}/10/L7", Amount(3, 0, "")),)
    mixing = capture(TRANSFORMATION)
    assert mixing.quantities == (ClassQuantity(f"01/{GTIN}/10/L7", Amount(2, 0, "KGM")),)
    assert mixing.outputs == (ItemGroup(f"01/{GTIN}/21", ("2017",)),)


def test_associated_individual_assets_are_devices() -> None:
    tote = "urn:epc:id:grai:4012345.55555.987"
    action = capture(modified(ASSOCIATION, childEPCs=[LOGGER, tote]))
    assert action.devices == (device_name("8004/4000001111"),)
    assert action.items == (ItemGroup("8003", ("04012345555554987",)),)
    assert capture(modified(AGGREGATION, childEPCs=[LOGGER])).devices == ()


@pytest.mark.guarantee("P70")
@pytest.mark.parametrize(
    ("number", "uom", "amount"),
    [
        (2.50, "KGM", Amount(25, -1, "KGM")),
        (200, None, Amount(200, 0, "")),
        (200, "EA", Amount(200, 0, "")),
        (1e3, "H87", Amount(1_000, 0, "")),
        (0.0000015, "LTR", Amount(1, -6, "LTR")),
        (2.9999999999999996, "LTR", Amount(3, 0, "LTR")),
    ],
)
def test_converts_quantities_to_amounts(number: float, uom: str | None, amount: Amount) -> None:
    quantity = modified({"epcClass": LOT, "quantity": number}, uom=uom)
    (facts,) = capture(observed(quantityList=[quantity])).quantities
    assert facts.amount == amount


def test_repeated_class_is_summed() -> None:
    twice = [{"epcClass": LOT, "quantity": 1.5}, {"epcClass": LOT, "quantity": 2.5}]
    (facts,) = capture(observed(quantityList=twice)).quantities
    assert facts.amount == Amount(4, 0, "")


@pytest.mark.guarantee("P69")
def test_resolves_the_receiver_of_a_shipment() -> None:
    def sent(*destinations: tuple[str, str]) -> str | None:
        listed = [{"type": kind, "destination": place} for kind, place in destinations]
        return capture(observed(bizStep="shipping", destinationList=listed)).receiver

    outsider = "urn:epc:id:pgln:0614141.00777"
    assert rejection(observed(bizStep="shipping")) == ("facts.receiver", "receiver")
    assert sent(("location", SITE)) == "hospital-a"
    assert sent(("location", SITE), ("possessing_party", PARTY)) == "pharmacy"
    assert sent(("owning_party", PARTY), ("possessing_party", outsider)) == "pharmacy"
    assert sent(("owning_party", PARTY), ("location", SITE)) == "hospital-a"
    assert sent(("possessing_party", outsider)) is None
    assert sent(("location", "urn:acme:gate:7")) is None
    two = [{"type": "location", "destination": place} for place in (SITE, outsider)]
    event = observed(bizStep="shipping", destinationList=two)
    assert rejection(event) == ("facts.receiver", "receiver")
    assert capture(modified(event, bizStep="receiving")).receiver is None


def test_resolves_the_sender_of_a_received_quantity() -> None:
    def sender(*places: str) -> str | None:
        listed = [{"type": "location", "source": place} for place in places]
        bags = [{"epcClass": "urn:epc:class:lgtin:0614141.107346.L1", "quantity": 4}]
        return capture(observed(bizStep="receiving", sourceList=listed, quantityList=bags)).shipper

    assert sender(SITE) == "hospital-a"
    assert sender() is sender(SITE, PARTY) is None


def test_lists_the_named_parties_and_products() -> None:
    event = read(
        observed(
            readPoint={"id": SITE},
            bizLocation={"id": "geo:1,2"},
            sourceList=[{"type": "possessing_party", "source": PARTY}],
            destinationList=[{"type": "owning_party", "destination": PARTY}],
            quantityList=[{"epcClass": "urn:epc:idpat:sgtin:4012345.066666.*", "quantity": 1}],
        )
    )
    assert parties_named(event) == ("4012345002256", "4012345000054")
    assert products_named(event) == ("04012345666663", GTIN)


@pytest.mark.parametrize(
    ("step", "known"),
    [
        ("shipping", "shipping"),
        ("", "other"),
        ("https://acme.example/step/administering", "administering"),
        ("urn:acme:administering", "administering"),
        ("https://acme.example/step#administering", "administering"),
        ("https://acme.example/step/shipping", "other"),
        ("https://acme.example/step/tasting", "other"),
    ],
)
def test_maps_business_steps(step: str, known: str) -> None:
    assert step_of(step) == known


def test_maps_custom_dispositions() -> None:
    assert capture(observed(disposition="urn:acme:exported")).disposition is None
    assert capture(observed(disposition="urn:acme:shiny")).disposition is None
    assert capture(observed(disposition="in_transit")).disposition == "in_transit"


def test_reports_standard_conditions() -> None:
    fields = {"set": ["damaged", "urn:acme:shiny"], "unset": ["cbv:Disp-conformant"]}
    alarm = {"sensorReport": [{"exception": "ALARM_CONDITION", "type": "RelativeHumidity"}]}
    event = observed(persistentDisposition=fields, sensorElementList=[alarm])
    assert capture(event).conditions == ("-conformant", "ALARM_CONDITION", "damaged")
    assert capture(observed()).conditions == ()


@pytest.mark.guarantee("P72")
def test_temperatures_are_rounded_outward() -> None:
    (whole,) = capture(measured(minValue=2.0004, maxValue=8.0004, meanValue=4)).readings
    assert (whole.min_mc, whole.max_mc) == (2_000, 8_001)
    assert whole.device == device_name("8004/4000001111")
    assert whole.from_ms == whole.to_ms == 1_784_695_500_000
    (fahrenheit,) = capture(measured(value=36.5, uom="FAH")).readings
    assert (fahrenheit.min_mc, fahrenheit.max_mc) == (2_500, 2_500)
    (fractional,) = capture(measured(value=-10, uom="FAH")).readings
    assert (fractional.min_mc, fractional.max_mc) == (-23_334, -23_333)
    (kelvin,) = capture(measured(value=0, uom="KEL")).readings
    assert kelvin.min_mc == -273_150


def test_other_measurements_are_not_readings() -> None:
    assert capture(measured(type="RelativeHumidity", value=40, uom="P1")).readings == ()
    assert capture(measured(sDev=1)).readings == ()


def test_temperatures_without_a_device_are_merged() -> None:
    def read_off(value: int, **more: Any) -> dict[str, Any]:
        return {"type": "Temperature", "value": value, "uom": "CEL", **more}

    element = {"sensorReport": [read_off(4), read_off(9), read_off(5), read_off(900, uom="P1")]}
    (reading,) = capture(observed(sensorElementList=[element])).readings
    assert (reading.device, reading.min_mc, reading.max_mc) == (None, 4_000, 9_000)


@pytest.mark.parametrize(
    ("event", "code", "field"),
    [
        (observed(epcList=["urn:acme:" + "a" * 200]), "facts.name", "items"),
        (observed(epcList=["urn:acme:ü"]), "facts.name", "items"),
        (modified(AGGREGATION, parentID="urn:acme:" + "a" * 200), "facts.name", "parent"),
        (observed(epcList=[f"{PACK}{n}" for n in range(2_001)]), "facts.too_many", "items"),
        (observed(quantityList=[{"epcClass": LOT}]), "facts.amount", "quantities"),
        (
            observed(quantityList=[{"epcClass": LOT, "quantity": 1e-9}]),
            "facts.amount",
            "quantities",
        ),
        (
            observed(quantityList=[{"epcClass": LOT, "quantity": 1e16}]),
            "facts.amount",
            "quantities",
        ),
        (
            observed(
                quantityList=[
                    {"epcClass": LOT, "quantity": 1, "uom": "KGM"},
                    {"epcClass": LOT, "quantity": 1},
                ]
            ),
            "facts.units",
            "quantities",
        ),
        (modified(OBJECT, ilmd={"itemExpirationDate": "2027-12-31"}), "facts.lot", "lot"),
        (modified(OBJECT, ilmd={"lotNumber": "L" * 21}), "facts.name", "lot.lot"),
        (
            modified(OBJECT, ilmd={"lotNumber": "L", "itemExpirationDate": "1969-12-30"}),
            "facts.time",
            "lot.expires_ms",
        ),
        (observed(eventTime="1969-12-31T23:59:59Z"), "facts.time", "event_time_ms"),
        (measured(value=4, uom="P1"), "facts.unit", "readings"),
        (measured(value=-300), "facts.temperature", "readings"),
        (
            modified(ASSOCIATION, childEPCs=[f"{LOGGER}{n}" for n in range(17)]),
            "facts.too_many",
            "devices",
        ),
    ],
)
def test_rejects_what_the_ledger_cannot_represent(
    event: dict[str, Any], code: str, field: str
) -> None:
    assert rejection(event) == (code, field)
    if field != "event_time_ms":
        check_capture(capture(event, binding=False), "actions[0]")


def test_non_binding_event_without_a_quantity_still_names_the_lot() -> None:
    """This lets a recall find the patient who received some of the lot."""
    for quantity in ({}, {"quantity": 1e-9}, {"quantity": 1e16}):
        stated = capture(observed(quantityList=[{"epcClass": LOT, **quantity}]), binding=False)
        assert [each.amount for each in stated.quantities] == [Amount(1, 0, "")]


def test_item_scanned_twice_counts_once() -> None:
    """Duplicates are recognized in any notation."""
    link, urn = PACK, "urn:epc:id:sgtin:95211410.01234.2017"
    once = capture(observed(epcList=[PACK]))
    assert capture(observed(epcList=[link, urn, link])).items == once.items


def test_error_declaration_has_its_own_key_and_the_same_facts() -> None:
    declared = {"declarationTime": "2026-07-23T00:00:00Z"}
    event, wrong = capture(OBJECT), capture(modified(OBJECT, errorDeclaration=declared))
    assert event.declaration is None
    assert wrong.declares_error
    assert wrong.event == event.event != wrong.declaration
    assert (wrong.items, wrong.kind, wrong.event_time_ms) == (
        event.items,
        event.kind,
        event.event_time_ms,
    )
    later = {"declarationTime": "2026-07-24T00:00:00Z"}
    assert capture(modified(OBJECT, errorDeclaration=later)).declaration != wrong.declaration


@pytest.mark.guarantee("P71")
def test_hides_serial_numbers() -> None:
    hidden = {GTIN: b"k" * 32}
    (group,) = capture(OBJECT, hidden=hidden).items
    assert group == ItemGroup(f"01/{GTIN}/21", (hidden_serial(hidden[GTIN], GTIN, "2017"),))
    (name,) = group.names
    assert (name[0], len(name), "2017" in name) == ("~", 23, False)
    assert capture(OBJECT, hidden={"04012345666663": b"k" * 32}).items == capture(OBJECT).items
    assert hidden_serial(b"l" * 32, GTIN, "2017") != name
    assert capture(TRANSFORMATION, hidden=hidden).outputs == (group,)
    inside = capture(modified(AGGREGATION, parentID=f"{PACK}9"), hidden=hidden)
    assert inside.parent == f"01/{GTIN}/21/{hidden_serial(hidden[GTIN], GTIN, '20179')}"


@BUDGET
@given(st.lists(st.integers(1, 10**9), min_size=1, max_size=20, unique=True), st.randoms())
def test_list_order_does_not_matter(serials: list[int], rng: Any) -> None:
    listed = [f"https://id.gs1.org/01/{GTIN}/21/{serial}" for serial in serials]
    first = capture(observed(epcList=list(listed)))
    rng.shuffle(listed)
    assert capture(observed(epcList=listed)) == first
    check_capture(first, "actions[0]")


def test_rejects_serial_numbers_that_cannot_be_hidden() -> None:
    hidden = {GTIN: b"k" * 32}
    for item in (
        f"https://id.gs1.org/01/{GTIN}/235/XYZ",
        f"https://id.gs1.org/8006/{GTIN}0102/21/7",
    ):
        assert "7" in str(capture(modified(OBJECT, epcList=[item])).items) or "XYZ" in item
        with pytest.raises(InvalidMessage) as error:
            capture(modified(OBJECT, epcList=[item]), hidden=hidden)
        assert (error.value.code, error.value.field) == ("facts.not_hidden", "items")


def test_lists_the_products_with_serial_numbers() -> None:
    assert serials_named(read(OBJECT)) == (GTIN,)
    assert serials_named(read(TRANSFORMATION)) == (GTIN,)
    counted = modified(OBJECT, epcList=None, quantityList=[{"epcClass": LOT, "quantity": 2}])
    assert serials_named(read(counted)) == ()
    assert products_named(read(counted)) == (GTIN,)


@pytest.mark.parametrize("binding", [True, False])
def test_ledger_accepts_what_gs1_allows(binding: bool) -> None:
    upui, lot = "urn:epc:id:upui:4012345.012345.AB12", "/%&" * 6 + "+?"
    facts = capture(modified(OBJECT, epcList=[upui], ilmd={"lotNumber": lot}), binding=binding)
    assert facts.items == (ItemGroup("01/04012345123456/235", ("AB12",)),)
    assert facts.lot == LotFacts("%2F%25%26" * 6 + "%2B%3F", None)
    check_capture(facts, "action")
    assert from_document(SupplyCapture, to_document(facts), "action") == facts
    check_capture(capture(modified(AGGREGATION, parentID=upui), binding=binding), "action")


@pytest.mark.parametrize(
    "report",
    [
        {"disposition": "damaged"},
        {
            "sensorElementList": [
                {"sensorReport": [{"type": "Temperature", "value": 25, "uom": "CEL"}]}
            ]
        },
    ],
)
def test_adverse_report_needs_no_quantity(report: dict[str, Any]) -> None:
    listed = [{"epcClass": LOT, "quantity": 3}, {"epcClass": LOT}, {"epcClass": LOT, "quantity": 1}]
    (facts,) = capture(observed(quantityList=listed, **report)).quantities
    assert facts.amount == UNSPECIFIED
    given = observed(quantityList=[{"epcClass": LOT}], bizStep="dispensing", **report)
    assert rejection(given) == ("facts.amount", "quantities")
