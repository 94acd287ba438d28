"""The supply commands that locate, trace, verify and recall goods."""

import io
import json
import re
import time
from hashlib import sha256
from urllib.parse import quote, unquote

import pytest

from client.builder import TransactionBuilder
from ledger.ids import event_category, organization_owner
from ledger.supply.naming import packaging_levels
from testnet.goods import events, names
from tests.cli.supply_commands import EXPIRES_MS, EXPIRY, LOT, PRODUCT, SupplyCommands

AT_MS = 1_700_000_000_000
CANARY = "CANARY the line was not clean"


def barcode(pack: str, lot: str = LOT, expiry: str = "310630") -> str:
    return f"(01){PRODUCT}(21){pack.rpartition('/')[2]}(17){expiry}(10){lot}"


def test_locate_shows_sender_receiver_and_due_time_in_transit(cli: SupplyCommands) -> None:
    (pack,) = cli.commission()
    cli.capture("manufacturer", events.shipping("manufacturer", [pack], "wholesaler", AT_MS))
    found = cli.locate(barcode(pack))
    assert found["custodian"] is None
    sent = found["shipment"]["shipment"]
    assert (sent["sender"], sent["receiver"], sent["void"]) == ("manufacturer", "wholesaler", False)
    assert sent["due_ms"] > time.time() * 1_000
    reply = cli.output("supply", "locate", pack, "--as", "regulator")
    assert "in transit  manufacturer to wholesaler" in reply


def test_locate_shows_the_holders_of_a_lot(cli: SupplyCommands) -> None:
    lot = "HOLDERS"
    packs = cli.commission(5, lot)
    cli.capture("manufacturer", events.shipping("manufacturer", packs[:2], "wholesaler", AT_MS))
    cli.capture("wholesaler", events.receiving("wholesaler", packs[:1], AT_MS))
    found = cli.locate(f"(01){PRODUCT}(10){lot}")
    held = {
        (each["organization"], each["receiver"], each["outcome"]): each["pieces"]
        for each in found["holders"]
    }
    assert held == {
        ("manufacturer", None, "in hand"): 3,
        ("manufacturer", "wholesaler", "in transit"): 1,
        ("wholesaler", None, "in hand"): 1,
    }


def test_locate_shows_the_holders_of_all_lots_of_a_product(cli: SupplyCommands) -> None:
    gtin = names.gtin(10_202)
    named = f"(01){gtin}"
    missing = cli.fails("supply", "locate", named, "--as", "regulator")
    assert missing["cause"].startswith("lot.unknown")
    cli.ok("supply", "product", "register", gtin, "--as", "manufacturer-administrator")
    assert "no member has any stock" in cli.output("supply", "locate", named, "--as", "regulator")
    packs = {lot: [names.pack(gtin, f"{lot}{n}") for n in range(3)] for lot in ("A", "B", "C")}
    for lot, expiry in (("A", EXPIRY), ("B", EXPIRY), ("C", "2030-01-31")):
        made = events.commissioning("manufacturer", packs[lot], lot, expiry, AT_MS)
        cli.capture("manufacturer", made)
    sent = [packs["A"][0], packs["B"][0]]
    cli.capture("manufacturer", events.shipping("manufacturer", sent, "wholesaler", AT_MS))
    recalled = f"01/{gtin}/10/C"
    cli.ok(
        *("supply", "recall", "open", recalled, "--class", "II"),
        *("--as", "manufacturer-administrator"),
    )
    found = [
        (each["receiver"], each["expires_ms"] == EXPIRES_MS, each["holds"], each["pieces"])
        for each in cli.locate(named)["holders"]
    ]
    assert found == [
        (None, False, ["recalled"], 3),
        (None, True, [], 4),
        ("wholesaler", True, [], 2),
    ]
    assert "all lots together" in cli.output("supply", "locate", named, "--as", "regulator")
    error = cli.fails("supply", "trace", named, "--as", "regulator")
    assert "item.names_a_product" in error["cause"]


def test_trace_covers_production_to_dispensing_with_receipts_and_documents(
    cli: SupplyCommands,
) -> None:
    packs, case, pallet = cli.fresh(2), cli.unit(), cli.unit()
    cli.capture(
        "manufacturer",
        events.commissioning("manufacturer", packs, LOT, EXPIRY, AT_MS),
        events.packing("manufacturer", case, packs, AT_MS + 1),
        events.packing("manufacturer", pallet, [case], AT_MS + 2),
        events.shipping("manufacturer", [pallet], "hospital-a", AT_MS + 3),
    )
    cli.capture(
        "hospital-a",
        events.receiving("hospital-a", [pallet], AT_MS + 4),
        events.unpacking("hospital-a", pallet, AT_MS + 5),
        events.unpacking("hospital-a", case, AT_MS + 6),
    )
    given = events.dispensing("hospital-a", packs[:1], AT_MS + 7)
    cli.capture("hospital-a", given, more=("--patient", "our 4711"))
    result = cli.ok("supply", "trace", packs[0], "--documents", "--as", "wholesaler")
    (leg,) = result["trace"]["legs"]
    assert [each["event"]["step"] for each in leg["steps"]] == [
        *("commissioning", "packing", "packing", "shipping", "receiving"),
        *("unpacking", "unpacking", "dispensing"),
    ]
    assert {each["subject"] for each in leg["steps"]} == {packs[0], case, pallet}
    assert not result["trace"]["cut"]
    assert all(each["document"]["differs"] == [] for each in leg["steps"])
    assert leg["steps"][-1]["document"]["read_point"] == f"414/{names.gln('hospital-a')}"
    for step in leg["steps"]:
        assert cli.ok(
            *("receipt", "get", step["event"]["transaction"]),
            *("-o", cli.path / step["event"]["event"], "--as", "regulator"),
        )
    reply = cli.output("supply", "trace", packs[0], "--as", "wholesaler")
    assert f"shipping by manufacturer to hospital-a  [{pallet}]" in reply
    assert reply.count("receipt ") == 8
    assert "our 4711" not in json.dumps(result), "only the site can link a tag to a patient"


@pytest.mark.guarantee("P67", "P68")
def test_parties_only_document_is_readable_only_by_the_parties(cli: SupplyCommands) -> None:
    (pack,) = cli.commission()
    sent = events.shipping("manufacturer", [pack], "wholesaler", AT_MS)
    done = cli.capture("manufacturer", sent, more=("--visibility", "parties"))
    for member, sees in (("manufacturer", True), ("wholesaler", True), ("hospital-b", False)):
        result = cli.ok("supply", "trace", pack, "--documents", "--as", member)
        shown = result["trace"]["legs"][0]["steps"][-1]["document"]
        assert (shown is not None) == sees, member
        if sees:
            assert shown["differs"] == []
        reply = cli.output("supply", "trace", pack, "--documents", "--as", member)
        assert ("this wallet cannot decrypt the document" in reply) != sees
    used = {each["event"]["content"]["category"] for each in cli.locate(pack)["events"]}
    parties = event_category(organization_owner(each) for each in ("manufacturer", "wholesaler"))
    assert used == {event_category().hex(), parties.hex()}
    guessed = done["events"][0]["key"]
    assert guessed != sha256(done["events"][0]["id"].encode()).hexdigest()


def test_trace_shows_locations_measurements_and_certificates(cli: SupplyCommands) -> None:
    (pack,) = cli.fresh(1)
    made = {
        **events.commissioning("manufacturer", [pack], LOT, EXPIRY, AT_MS),
        "certificationInfo": ["https://council.example/7", "urn:certificate:gmp:12"],
        "sensorElementList": [
            {
                "sensorReport": [
                    {"type": "AbsoluteHumidity", "minValue": 2.5, "maxValue": 7.75, "uom": "A93"},
                    {"type": "Illuminance", "value": 40, "uom": "LUX"},
                    {"type": "Count", "booleanValue": True},
                ]
            }
        ],
    }
    cli.capture("manufacturer", made)
    result = cli.ok("supply", "trace", pack, "--documents", "--as", "wholesaler")
    (step,) = result["trace"]["legs"][0]["steps"]
    document = step["document"]
    assert document["certifications"] == ["https://council.example/7", "urn:certificate:gmp:12"]
    assert document["read_point"] == f"414/{names.gln('manufacturer')}"
    assert document["measured"] == [
        {"type": "AbsoluteHumidity", "min": "2.5", "max": "7.75", "uom": "A93"},
        {"type": "Illuminance", "min": "40", "max": "40", "uom": "LUX"},
        {"type": "Count", "min": None, "max": None, "uom": ""},
    ]
    reply = cli.output("supply", "trace", pack, "--documents", "--as", "wholesaler")
    assert "AbsoluteHumidity: 2.5 to 7.75 A93" in reply
    assert "Illuminance: 40 LUX" in reply
    assert "Count: reported\n" in reply
    assert "certificate https://council.example/7" in reply
    assert "certificate urn:certificate:gmp:12" in reply


@pytest.mark.parametrize(
    ("change", "code"),
    [({}, None), ({"lot": "OTHER"}, "lot_differs"), ({"expiry": "310629"}, "expiry_differs")],
)
def test_verify_compares_the_label_with_the_ledger(
    cli: SupplyCommands, change: dict[str, str], code: str | None
) -> None:
    (pack,) = cli.delivered()
    ran = cli.run("supply", "verify", barcode(pack, **change), "--as", "hospital-a", "--json")
    assert ran.code == (0 if code is None else 1)
    codes = [each["code"] for each in ran.document["findings"]]
    assert codes == ([] if code is None else [code])
    assert ran.document["dispensable"] == (code is None)


def test_verify_reports_fields_that_were_not_compared(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    for name, missing in (
        (pack, "lot and expiry"),
        (f"(01){PRODUCT}(21){pack.rpartition('/')[2]}(10){LOT}", "expiry"),
    ):
        reply = cli.output("supply", "verify", name, "--as", "hospital-a")
        assert f"not compared with the label: {missing};" in reply
    assert "not compared" not in cli.output("supply", "verify", barcode(pack), "--as", "hospital-a")


def test_verify_rejects_a_kit_whose_contents_are_on_hold(cli: SupplyCommands) -> None:
    kit, pack = cli.delivered(2)
    cli.capture("hospital-a", events.packing("hospital-a", kit, [pack], AT_MS))
    for name in (kit, pack):
        assert cli.ok("supply", "verify", name, "--as", "hospital-a")["dispensable"]
    cli.ok("supply", "suspect", "report", pack, "--reason", "stolen", "--as", "hospital-a")
    ran = cli.run("supply", "verify", kit, "--as", "hospital-a", "--json")
    assert (ran.code, ran.document["next_step"]["code"]) == (1, "check_contents")


def test_dates_and_amounts_are_formatted_like_labels(cli: SupplyCommands) -> None:
    packs, case = cli.commission(2), cli.unit()
    cli.capture("manufacturer", events.packing("manufacturer", case, packs, AT_MS))
    for name in (packs[0], f"01/{PRODUCT}/10/{LOT}"):
        reply = cli.output("supply", "locate", name, "--as", "regulator")
        assert "good until the end of 2031-06-30" in reply
    reply = cli.output("supply", "locate", case, "--as", "regulator")
    assert f"contains    2 pieces of 01/{PRODUCT}/10/{LOT}" in reply
    wrong = cli.run("supply", "verify", barcode(packs[0], expiry="310629"), "--as", "manufacturer")
    assert "according to the ledger: good until the end of 2031-06-30" in wrong.out


def test_verify_explains_why_a_pack_must_not_be_dispensed(cli: SupplyCommands) -> None:
    def codes(pack: str, member: str = "hospital-a") -> list[str]:
        ran = cli.run("supply", "verify", pack, "--as", member, "--json")
        assert ran.code == 1
        return [each["code"] for each in ran.document["findings"]]

    (pack,) = cli.delivered()
    assert codes(cli.fresh(1)[0]) == ["unknown"]
    assert codes(pack, "hospital-b") == ["not_custodian"]
    given = events.dispensing("hospital-a", [pack], AT_MS)
    cli.capture("hospital-a", given, more=("--patient", "x"))
    assert codes(pack) == ["dispensed"]
    (sent,) = cli.commission()
    cli.capture("manufacturer", events.shipping("manufacturer", [sent], "hospital-a", AT_MS))
    assert codes(sent, "hospital-b") == ["in_transit"]
    reply = cli.run("supply", "verify", sent, "--as", "hospital-b")
    assert (reply.code, "must NOT be dispensed" in reply.out) == (1, True)


def test_verify_gives_the_most_urgent_next_step(cli: SupplyCommands) -> None:
    def step(code: str, member: str = "hospital-a") -> str:
        ran = cli.run("supply", "verify", code, "--as", member, "--json")
        return str(ran.document["next_step"]["code"])

    given, stolen = cli.delivered(2)
    assert (step(barcode(given)), step(given)) == ("dispense", "compare_label")
    assert step(barcode(given, lot=LOT.lower())) == "check_scanner"
    assert step(barcode(given, lot="OTHER")) == "report"
    dispensing = events.dispensing("hospital-a", [given], AT_MS)
    cli.capture("hospital-a", dispensing, more=("--patient", "x"))
    assert (step(given), step(given, "hospital-b")) == ("check_records", "report")
    (sent,) = cli.commission()
    cli.capture("manufacturer", events.shipping("manufacturer", [sent], "hospital-a", AT_MS))
    assert (step(sent), step(sent, "hospital-b")) == ("compare_label", "ask_supplier")
    missed = {"bizStep": "stock_taking", "disposition": "stolen"}
    cli.capture("hospital-a", events.receiving("hospital-a", [stolen], AT_MS) | missed)
    assert step(stolen, "hospital-b") == "report"


def test_verify_shows_the_reason_of_the_blocking_report(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    cli.ok("supply", "suspect", "report", pack, "--reason", "stolen", "--as", "hospital-a")
    cli.ok("supply", "suspect", "report", pack, "--reason", "other", "--as", "wholesaler")
    reply = cli.run("supply", "verify", pack, "--as", "hospital-b").out
    assert "the goods are reported as suspect: stolen, according to hospital-a (suspect)" in reply
    assert "next: lock the goods away" in reply


@pytest.mark.parametrize(
    ("lot", "label", "words"),
    [
        ("WARD7", "ward7", "only upper and lower case differ"),
        ("WARD7", "WARD717280630", "a separator is missing after the lot"),
        ("WARD7", "WARD8", "it is WARD7 (lot_differs)"),
        ("W/7", "W/7", None),
    ],
)
def test_verify_explains_how_the_label_differs(
    cli: SupplyCommands, lot: str, label: str, words: str | None
) -> None:
    (pack,) = cli.commission(1, lot)
    reply = cli.run("supply", "verify", barcode(pack, lot=label), "--as", "manufacturer").out
    assert ("lot_differs" not in reply) if words is None else (words in reply), reply


def test_verify_detects_a_missing_separator_after_the_serial_number(cli: SupplyCommands) -> None:
    (pack,) = cli.commission()
    serial = pack.rpartition("/")[2]
    for after, is_explained in ((f"10{LOT}", True), ("17310630", True), ("10OTHER", False)):
        raw = f"]d201{PRODUCT}21{serial}{after}"
        reply = cli.run("supply", "verify", raw, "--as", "manufacturer").out
        assert "the ledger does not know this pack" in reply
        assert (f"but {pack}: a separator is missing" in reply) == is_explained


def test_verify_shows_when_and_where_a_pack_was_dispensed(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    given = events.dispensing("hospital-a", [pack], AT_MS)
    cli.capture("hospital-a", given, more=("--patient", "x"))
    for member, who in (("hospital-a", "your own site"), ("hospital-b", "hospital-a")):
        reply = cli.run("supply", "verify", pack, "--as", member).out
        assert re.search(f"the pack was dispensed .* ago by {who} ", reply), reply
    wrong = {**given, "errorDeclaration": {"declarationTime": "2026-11-02T00:00:00Z"}}
    file = cli.document(wrong)
    error = cli.fails("supply", "capture", file, "--as", "hospital-a")
    assert "supply.no_tag" in error["cause"]
    assert "--patient" in error["fix"]
    cli.ok("supply", "capture", file, "--patient", "x", "--as", "hospital-a")


def test_verify_handles_goods_without_serial_numbers(cli: SupplyCommands) -> None:
    lot = f"01/{PRODUCT}/10/BAGS"
    label = f"(01){PRODUCT}(17)310630(10)BAGS"

    def codes(name: str, member: str = "hospital-a") -> list[str]:
        ran = cli.run("supply", "verify", name, "--as", member, "--json")
        assert ran.out, ran.err
        found = [each["code"] for each in ran.document["findings"]]
        assert ran.code == int(bool(found))
        return found

    assert codes(label) == ["unknown"]
    made = events.making("manufacturer", lot, "9", "", EXPIRY, AT_MS)
    sent = events.shipping_of_amount("manufacturer", lot, "9", "", "hospital-a", AT_MS)
    cli.capture("manufacturer", made, sent)
    assert codes(label) == []
    cli.capture("hospital-a", sent | events.receiving("hospital-a", [], AT_MS))
    assert codes(label) == []
    assert codes(f"(01){PRODUCT}(17)310629(10)BAGS") == ["expiry_differs"]
    assert codes(label, "hospital-b") == ["not_custodian"]
    assert codes(f"01/{PRODUCT}") == ["no_lot"]
    cli.delivered()
    assert codes(f"01/{PRODUCT}/10/{LOT}") == ["no_serial"]
    assert "not compared with the label: expiry;" in cli.output(
        "supply", "verify", lot, "--as", "hospital-a"
    )
    cli.ok(
        *("supply", "recall", "open", lot, "--class", "I", "--outcomes"),
        *("--as", "manufacturer-administrator"),
    )
    assert codes(label) == ["recalled"]


def test_compounded_item_is_verified_like_a_pack(cli: SupplyCommands) -> None:
    (pack,), bag = cli.delivered(), "https://hospital-a.example/bags/1"
    mixed = {
        "type": "TransformationEvent",
        "eventTime": "2026-11-02T00:00:00Z",
        "eventTimeZoneOffset": "+00:00",
        "bizStep": "creating_class_instance",
        "inputEPCList": [f"https://id.gs1.org/{pack}"],
        "outputEPCList": [bag],
    }
    cli.capture("hospital-a", mixed)
    assert "may be dispensed" in cli.output("supply", "verify", bag, "--as", "hospital-a")


def test_dispensing_requires_a_patient_and_a_service_wallet(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    file = cli.document(events.dispensing("hospital-a", [pack], AT_MS))
    error = cli.fails("supply", "capture", file, "--as", "hospital-a")
    assert "supply.no_tag" in error["cause"]
    error = cli.fails("supply", "capture", file, "--patient", "x", "--as", "hospital-a-doctor")
    assert (error["number"], "--patient" in error["cause"]) == ("E070", True)


def test_recall_is_opened_acknowledged_closed_and_lifted(cli: SupplyCommands) -> None:
    lot = "RECALLED"
    packs = cli.commission(3, lot)
    cli.capture("manufacturer", events.shipping("manufacturer", packs, "hospital-a", AT_MS))
    cli.capture("hospital-a", events.receiving("hospital-a", packs, AT_MS))
    given = events.dispensing("hospital-a", packs[:1], AT_MS)
    cli.capture("hospital-a", given, more=("--patient", "x"))
    note = cli.file("note", CANARY)
    opened = cli.ok(
        *("supply", "recall", "open", f"(01){PRODUCT}(10){lot}", "--class", "II"),
        *("--note-file", note, "--as", "manufacturer-administrator"),
    )
    recall = opened["recall"]
    found = cli.locate(packs[1])
    assert found["holds"] == ["recalled"]
    (reason,) = found["reasons"]
    assert (reason["subject"], reason["recall"], reason["organization"]) == (
        f"01/{PRODUCT}/10/{lot}",
        recall,
        "manufacturer",
    )
    late = cli.document(events.dispensing("hospital-a", packs[1:2], time.time_ns() // 1_000_000))
    error = cli.fails("supply", "capture", late, "--patient", "x", "--as", "hospital-a")
    assert "supply.recalled" in error["cause"]
    cli.ok(
        *("supply", "recall", "acknowledge", recall, "--held", 2, "--dispensed", 1),
        *("--resolved", 1, "--notified", 1, "--as", "hospital-a"),
    )
    shown = cli.ok("supply", "recall", "show", recall, "--as", "wholesaler")
    assert shown["note"] == CANARY, "every member can read a recall's note"
    (progress,) = (each for each in shown["progress"] if each["organization"] == "hospital-a")
    counted = [each[0]["mantissa"] for each in (progress["held"], progress["dispensed"])]
    assert (counted, progress["dispensings"]) == ([1, 2], 2), "the refused pack is gone too"
    assert progress["acknowledgment"]["notified"] == 1
    assert recall in [
        each["id"] for each in cli.ok("supply", "recall", "list", "--as", "regulator")["recalls"]
    ]
    error = cli.fails("supply", "recall", "close", recall, "--as", "hospital-a-administrator")
    assert "recall.not_permitted" in error["cause"]
    cli.ok("supply", "recall", "close", recall, "--as", "manufacturer-administrator")
    assert cli.locate(packs[1])["holds"] == ["recalled"], "closing does not unblock the goods"
    cli.ok("supply", "recall", "close", recall, "--lift", "--as", "manufacturer-administrator")
    assert cli.locate(packs[1])["holds"] == []
    reply = cli.output("supply", "recall", "show", recall, "--as", "regulator")
    assert "lifted" in reply


@pytest.mark.parametrize(
    ("answer", "option", "code"), [("y\n", None, 1), ("n\n", None, 0), ("", "--outcomes", 1)]
)
def test_recall_author_decides_about_derived_lots(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch, answer: str, option: str | None, code: int
) -> None:
    """`code` is 1 if `supply verify` finds the recall on a pack made from the substance."""
    run = cli.unit()[-6:]
    bulk, made = f"01/{PRODUCT}/10/B{run}", f"01/{PRODUCT}/10/M{run}"
    (pack,) = cli.fresh(1)
    cli.capture(
        "manufacturer",
        events.making("manufacturer", bulk, "5", "KGM", EXPIRY, AT_MS),
        {
            "type": "TransformationEvent",
            "eventTime": "2026-11-02T00:00:00Z",
            "eventTimeZoneOffset": "+00:00",
            "bizStep": "creating_class_instance",
            "inputQuantityList": [
                {"epcClass": f"https://id.gs1.org/{bulk}", "quantity": 1, "uom": "KGM"}
            ],
            "outputEPCList": [f"https://id.gs1.org/{pack}"],
            "ilmd": {"cbvmda:lotNumber": f"M{run}", "cbvmda:itemExpirationDate": EXPIRY},
        },
    )
    command = (
        *("supply", "recall", "open", bulk, "--class", "I"),
        *("--as", "manufacturer-administrator"),
    )
    assert "--outcomes" in cli.fails(*command)["fix"]
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    opened = cli.run(*command, *(() if option is None else (option,)))
    assert opened.code == 0, opened.err
    assert (made in opened.err) == (option != "--no-outcomes"), "the preview lists derived lots"
    recall = opened.out.split()[1]
    checked = cli.run("supply", "verify", pack, "--as", "manufacturer")
    assert checked.out.count("(recalled)") == code
    assert (
        f"the goods are recalled: they were made from {bulk} (recalled)" in checked.out
    ) == bool(code)
    shown = cli.output("supply", "recall", "show", recall, "--as", "wholesaler")
    assert (f"and    {made}, made from it" in shown) == bool(code)
    assert ("1, 4 KGM" if code else "4 KGM") in shown


def test_recall_gets_further_goods_from_its_author(cli: SupplyCommands) -> None:
    cli.commission(lot="FIRST")
    (pack,) = cli.commission(lot="FURTHER")
    lots = [names.lot(PRODUCT, number) for number in ("FIRST", "FURTHER")]
    officer = ("--as", "manufacturer-administrator")
    recall = cli.ok("supply", "recall", "open", lots[0], "--class", "I", *officer)["recall"]
    resume = ("supply", "recall", "resume", recall, *lots)
    assert "only manufacturer" in cli.fails(*resume, "--as", "hospital-a-administrator")["cause"]
    for _ in range(2):
        assert cli.ok(*resume, *officer)["recall"] == recall
        assert cli.ok("supply", "recall", "show", recall, *officer)["scope"] == lots
    assert cli.locate(pack)["holds"] == ["recalled"]


def test_a_regulator_strikes_an_event(cli: SupplyCommands) -> None:
    (pack,) = cli.commission(lot="STRUCK")
    cli.capture("manufacturer", events.shipping("manufacturer", [pack], "hospital-a", AT_MS))
    shipping = cli.locate(pack)["events"][0]["number"]
    for number, wallet, code in (
        (shipping, "hospital-a-administrator", "strike.not_permitted"),
        (10**9, "regulator-administrator", "strike.unknown_event"),
    ):
        assert code in cli.fails("supply", "strike", number, "--as", wallet)["cause"]
    assert cli.locate(pack)["custodian"] is None
    cli.ok("supply", "strike", shipping, "--as", "regulator-administrator")
    assert cli.locate(pack)["custodian"] == "manufacturer"


def test_a_decision_without_standing_is_refused(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    for command, wallet, code in (
        (("quarantine", "place", pack, "--reason", "damage"), "hospital-b", "not_permitted"),
        (("quarantine", "lift", pack), "hospital-a-administrator", "quarantine.unknown"),
        (("excursion", "dispose", pack, "release"), "hospital-a-administrator", "excursion."),
        (("claim", "uphold", "hospital-a", "00" * 32), "regulator-administrator", "claim.unknown"),
    ):
        assert code in cli.fails("supply", *command, "--as", wallet)["cause"]
    assert cli.locate(pack)["holds"] == []


@pytest.mark.parametrize(
    ("count", "code"), [(0, "event.not_one"), (2, "event.not_one"), (200, "attachment.too_large")]
)
def test_document_without_exactly_one_event_or_too_large_is_reported_as_invalid(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch, count: int, code: str
) -> None:
    monkeypatch.setattr("client.transport.RESPONSE_BYTES_MAX", 30_000)
    (pack,), lot = cli.fresh(1), f"COUNT{count}"
    given = events.dispensing("hospital-a", [pack], AT_MS + 3)
    cli.capture(
        "manufacturer",
        events.commissioning("manufacturer", [pack], lot, EXPIRY, AT_MS),
        events.shipping("manufacturer", [pack], "hospital-a", AT_MS + 1),
    )
    cli.capture("hospital-a", events.receiving("hospital-a", [pack], AT_MS + 2))
    forged = json.dumps(events.document([given] * count, AT_MS)).encode()
    seal = TransactionBuilder.seal_event
    monkeypatch.setattr(
        TransactionBuilder, "seal_event", lambda self, event, _, key: seal(self, event, forged, key)
    )
    cli.capture("hospital-a", given, more=("--patient", "P"))
    trace = cli.output("supply", "trace", pack, "--documents", "--as", "regulator")
    assert f"DOCUMENT IS INVALID: {code}" in trace
    recall = cli.ok(
        *("supply", "recall", "open", f"01/{PRODUCT}/10/{lot}", "--class", "I"),
        *("--as", "manufacturer-administrator"),
    )["recall"]
    search = ("supply", "recall", "patients", recall, "--patients", cli.file("patients", "P"))
    (found,) = cli.ok(*search, "--as", "hospital-a")["given"]
    assert (found["patient"], found["why"]) == (None, "patients.unreadable")


def test_quarantine_is_placed_and_lifted(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    cli.ok(
        *("supply", "quarantine", "place", barcode(pack), "--reason", "damage"),
        *("--as", "hospital-a"),
    )
    found = cli.locate(pack)
    assert found["holds"] == ["quarantined"]
    (reason,) = found["reasons"]
    assert (reason["organization"], reason["reason"]) == ("hospital-a", "damage")
    ran = cli.run("supply", "verify", pack, "--as", "hospital-a", "--json")
    assert [each["code"] for each in ran.document["findings"]] == ["quarantined"]
    cli.ok("supply", "quarantine", "lift", pack, "--as", "hospital-a-doctor")
    assert cli.locate(pack)["holds"] == []


def test_a_lift_names_the_hold_that_it_ends_and_those_that_remain(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    for member, disposition in (("hospital-a", "damaged"), ("manufacturer", "stolen")):
        report = events.receiving(member, [pack], AT_MS + 9)
        cli.capture(member, report | {"bizStep": "inspecting", "disposition": disposition})
    cli.ok("supply", "quarantine", "place", pack, "--reason", "damage", "--as", "hospital-a")
    lift = ("supply", "quarantine", "lift", pack, "--as")
    first = cli.output(*lift, "hospital-a-doctor")
    assert "lifted a quarantine" in first
    assert "such as damage, which another lift ends" in first
    assert "(manufacturer), which this lift cannot end" in first
    second = cli.ok(*lift, "hospital-a-doctor")
    assert (second["lifted"], second["remaining"]["liftable"]) == ("reported", [])
    assert "quarantine.unknown" in cli.run(*lift, "hospital-a-doctor").err
    assert cli.locate(pack)["holds"] == ["quarantined"]
    assert "no hold remains" in cli.output(*lift, "manufacturer-administrator")


def test_suspect_report_is_resolved_by_a_verification(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    cli.ok(
        *("supply", "suspect", "report", barcode(pack), "--reason", "tampered"),
        *("--as", "hospital-a"),
    )
    assert cli.locate(pack)["holds"] == ["suspect"]
    asked = cli.ok("supply", "verification", "request", barcode(pack), "--as", "hospital-a")
    assert asked["lot"] == LOT
    listed = cli.ok("supply", "verification", "list", "--as", "manufacturer")["verifications"]
    (waiting,) = (each for each in listed if each["id"] == asked["verification"])
    assert waiting["verification"]["verdict"] is None
    assert waiting["verification"]["lot"] == {"lot": LOT, "expires_ms": EXPIRES_MS}
    cli.ok(
        *("supply", "verification", "respond", asked["verification"], "genuine"),
        *("--as", "manufacturer-administrator"),
    )
    assert cli.locate(pack)["holds"] == []


def test_verification_request_encodes_the_lot_like_a_commissioning(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    asked = cli.ok("supply", "verification", "request", barcode(pack, "A/1"), "--as", "hospital-a")
    listed = cli.ok("supply", "verification", "list", "--as", "manufacturer")["verifications"]
    (waiting,) = (each for each in listed if each["id"] == asked["verification"])
    assert waiting["verification"]["lot"]["lot"] == "A%2F1"


def test_unserialized_goods_are_reported_and_lifted_by_lot(cli: SupplyCommands) -> None:
    lot = f"01/{PRODUCT}/10/SUSPECT"
    label = f"(01){PRODUCT}(17)310630(10)SUSPECT"
    made = events.making("manufacturer", lot, "9", "", EXPIRY, AT_MS)
    sent = events.shipping_of_amount("manufacturer", lot, "9", "", "hospital-a", AT_MS)
    cli.capture("manufacturer", made, sent)
    cli.capture("hospital-a", sent | events.receiving("hospital-a", [], AT_MS))

    def held() -> list[object]:
        found = cli.ok("supply", "locate", label, "--as", "hospital-a")
        return [row["holds"] for row in found["holders"] if row["organization"] == "hospital-a"]

    cli.ok("supply", "suspect", "report", label, "--reason", "tampered", "--as", "hospital-a")
    assert held() not in ([], [[]])
    asked = cli.ok("supply", "verification", "request", label, "--as", "hospital-a")
    assert asked["lot"] == "SUSPECT"
    cli.ok("supply", "quarantine", "lift", label, "--as", "hospital-a-doctor")
    assert held() == [[]]


def test_alerts_list_rejected_attempts_and_open_issues(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    stolen = cli.document(events.shipping("hospital-b", [pack], "wholesaler", AT_MS))
    cli.fails("supply", "capture", stolen, "--final", "--as", "hospital-b")
    result = cli.ok("supply", "alerts", "--as", "wholesaler")
    (attempt,) = (each for each in result["attempts"] if pack in each["things"])
    assert (attempt["organization"], attempt["code"], attempt["kind"]) == (
        "hospital-b",
        "supply.not_custodian",
        "rejected.wrong_party",
    )
    assert attempt["height"] >= result["from_height"]
    later = cli.ok("supply", "alerts", "--since", attempt["height"] + 1, "--as", "wholesaler")
    assert all(pack not in each["things"] for each in later["attempts"])
    cli.ok("supply", "quarantine", "place", pack, "--reason", "other", "--as", "hospital-a")
    own = cli.ok("supply", "alerts", "--as", "hospital-a")
    assert pack in [each["subject"] for each in own["alerts"] if each["kind"] == "quarantine"]
    others = cli.ok("supply", "alerts", "--of", "hospital-a", "--as", "regulator")
    assert others["alerts"] == own["alerts"]
    assert "rejected.wrong_party" in cli.output("supply", "alerts", "--as", "regulator")
    reply = cli.output("supply", "alerts", "--as", "hospital-a")
    assert "rejected attempts since height 1:" in reply
    assert "the goods are in quarantine" in reply
    quiet = cli.output("supply", "alerts", "--since", 10**9, "--as", "wholesaler")
    assert "no rejected attempts since height 1000000000" in quiet
    cli.ok("supply", "quarantine", "lift", pack, "--as", "hospital-a-doctor")


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (("locate", "(01)123"), "identifier.length"),
        (("locate", "(01)09521141101019"), "identifier.check_digit"),
        (("locate", "pack"), "identifier.not_a_uri"),
        (("trace", "urn:epc:id:sgtin:1.2.3"), "identifier."),
        (("excursion", "dispose", f"01/{PRODUCT}/10/L1", "release"), "identifies a lot"),
        (("recall", "open", "urn:example:bag", "--class", "I"), "has no GTIN"),
        (("recall", "show", "12"), "32 hex digits"),
        (("recall", "close", "x" * 32), "expected hex digits"),
        (("product", "register", "123"), "invalid GTIN"),
        (("product", "register", PRODUCT, "--temperature", "8", "2"), "--temperature"),
        (("party", "register", "00/395211410001100011"), "invalid GLN"),
        (("party", "show", "9521141000015"), "invalid GLN"),
        (("verification", "request", f"01/{PRODUCT}/21/1", "--expiry", "2027-06-30"), "lot"),
        (
            ("verification", "request", f"01/{PRODUCT}/21/1", "--lot", "L", "--expiry", "x"),
            "2027-06-30",
        ),
        (("quarantine", "lift", f"01/{PRODUCT}/21/1", "--of", "nobody"), "unknown organization"),
    ],
)
def test_invalid_identifier_is_a_usage_error_with_a_fix(
    cli: SupplyCommands, arguments: tuple[str, ...], cause: str
) -> None:
    error = cli.fails("supply", *arguments, "--as", "hospital-a")
    assert (error["number"], error["exit_code"]) == ("E070", 2)
    assert cause in error["cause"]


def test_unknown_identifier_is_not_found(cli: SupplyCommands) -> None:
    for arguments in (
        ("locate", f"01/{PRODUCT}/21/NOBODY"),
        ("locate", f"01/{PRODUCT}/10/NOTHING"),
        ("trace", f"01/{PRODUCT}/21/NOBODY"),
        ("product", "show", names.gtin(77)),
        ("party", "show", names.gln("regulator")),
        ("recall", "show", "00" * 16),
    ):
        error = cli.fails("supply", *arguments, "--as", "hospital-a")
        assert error["number"] == "E034"
        if arguments[0] in {"locate", "trace"}:
            assert f"{arguments[1]} is not on the ledger" in error["cause"]


def test_verify_says_that_a_cold_product_was_never_measured(cli: SupplyCommands) -> None:
    measured, other = cli.delivered(2)
    box = cli.unit("hospital-a")
    report = {"sensorReport": [{"type": "Temperature", "value": 5, "uom": "CEL"}]}
    reading = events.receiving("hospital-a", [box], AT_MS + 4)
    reading |= {"bizStep": "sensor_reporting", "sensorElementList": [report]}
    cli.capture("hospital-a", events.packing("hospital-a", box, [measured], AT_MS + 3), reading)
    cli.capture("hospital-a", events.unpacking("hospital-a", box, AT_MS + 5))
    for pack in (measured, other):
        text = cli.output("supply", "verify", pack, "--as", "hospital-a")
        assert ("no temperature reading is recorded" in text) == (pack == other)


def test_locate_shows_the_custodian_where_a_pack_is(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    box, site = cli.unit("hospital-a"), f"414/{names.gln('hospital-a')}/254"

    def stored(item: str, place: str, at_ms: int) -> events.Event:
        event = events.receiving("hospital-a", [item], at_ms)
        return event | {"bizStep": "storing", "bizLocation": {"id": names.link(f"{site}/{place}")}}

    packing = events.packing("hospital-a", box, [pack], AT_MS + 3)
    cli.capture("hospital-a", packing, stored(box, "WARD7", AT_MS + 9))
    cli.capture("hospital-a", stored(pack, "EARLIER", AT_MS + 5))
    text = cli.output("supply", "locate", pack, "--as", "hospital-a")
    assert f"location    {site}/WARD7" in text
    assert cli.locate(pack)["location"] is None


def test_recall_covers_a_padded_lot_and_one_in_another_case(cli: SupplyCommands) -> None:
    (padded,), (lower,) = cli.commission(1, " TYPED1  "), cli.commission(1, "typed1")
    command = ("supply", "recall", "open", "--class", "I", "--as", "manufacturer-administrator")
    cli.ok(*command, f"01/{PRODUCT}/10/Typed1")
    assert cli.locate(padded)["holds"] == cli.locate(lower)["holds"] == ["recalled"]


@pytest.mark.parametrize("lot", ["L 1", "L#7", "Lé%41/(21)"])
def test_a_lot_outside_the_gs1_characters_is_recallable(cli: SupplyCommands, lot: str) -> None:
    (pack,), name = cli.commission(1, lot), f"01/{PRODUCT}/10/{quote(lot, safe='')}"
    shipping = events.shipping("manufacturer", [pack], "hospital-a", AT_MS)
    cli.capture("manufacturer", shipping)
    label = ("supply", "verify", f"{name}/21/{pack.rpartition('/')[2]}", "--as", "hospital-a")
    assert "may be" in cli.output(*label)
    command = ("supply", "recall", "open", "--class", "I", "--as", "manufacturer-administrator")
    cli.ok(*command, name if "%" in lot else unquote(name))
    assert cli.locate(pack)["holds"] == ["recalled"]
    assert "recalled" in cli.run("supply", "verify", name, "--as", "hospital-a").out


def test_the_last_date_of_the_calendar_is_an_expiry_date(cli: SupplyCommands) -> None:
    (pack,) = cli.commission(1, "FOREVER", "9999-12-31")
    assert "good until 9999-12-31" in cli.output("supply", "locate", pack, "--as", "regulator")
    cli.capture("manufacturer", events.shipping("manufacturer", [pack], "hospital-a", AT_MS))
    assert "may be" in cli.output("supply", "verify", pack, "--as", "hospital-a")


def test_recall_shows_its_reach_and_asks_if_that_is_nothing(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    gtin, packs = names.gtin(10_909), cli.commission(2, "INCASE")
    case, officer = names.pack(gtin, "1"), ("--as", "manufacturer-administrator")
    cli.ok("supply", "product", "register", gtin, *officer)
    made = events.commissioning("manufacturer", [case], "INCASE", EXPIRY, AT_MS)
    cli.capture("manufacturer", made, events.packing("manufacturer", case, packs, AT_MS + 1))
    command = ("supply", "recall", "open", "--class", "I", *officer)
    cases, typo = f"01/{gtin}/10/INCASE", f"01/{PRODUCT}/10/TYPO"
    assert "--yes" in cli.fails(*command, cases, "--no-outcomes")["fix"]
    assert "--yes" in cli.fails(*command, typo)["fix"]
    assert cli.ok(*command, typo, "--yes")["scope"] == [typo]
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    shown = cli.run(*command, cases)
    assert re.search(rf"01/{PRODUCT}/10/INCASE +2 +{cases}", shown.err)
    assert cli.locate(packs[0])["holds"] == ["recalled"]
    assert "packaging" in cli.output("supply", "locate", cases, "--as", "regulator")


@pytest.mark.parametrize(("number", "suffix"), [(10_910, ""), (10_911, "/10/SEALED")])
def test_recall_shows_its_reach_at_other_packaging_levels(
    cli: SupplyCommands, number: int, suffix: str
) -> None:
    each, cases, *_ = (it[3:] for it in packaging_levels(f"01/{names.gtin(number)}"))
    officer = ("--as", "manufacturer-administrator")
    for gtin in (each, cases):
        cli.ok("supply", "product", "register", gtin, *officer)
    sealed = [names.pack(cases, str(it)) for it in range(3)]
    cli.capture(
        "manufacturer", events.commissioning("manufacturer", sealed, "SEALED", EXPIRY, AT_MS)
    )
    shown = cli.run("supply", "recall", "open", f"01/{each}{suffix}", "--class", "I", *officer)
    assert re.search(rf"01/{each}{suffix} +3 ", shown.err)
    assert "no goods" not in shown.err
    assert cli.locate(sealed[0])["holds"] == ["recalled"]


@pytest.mark.parametrize(
    ("goods", "search"), [("", "gtin={}"), ("/10/A1", "lot=A1"), ("/21/A%2F1", "serial=A%2F1")]
)
def test_recall_of_an_unregistered_product_names_the_search_for_its_patients(
    cli: SupplyCommands, goods: str, search: str
) -> None:
    implant, lots = names.gtin(10_998), [names.lot(PRODUCT, f"BESIDE{it}") for it in range(25)]
    error = cli.fails(
        *("supply", "recall", "open", *lots, f"01/{implant}{goods}", "--class", "I", "--yes"),
        *("--no-outcomes", "--as", "manufacturer-administrator"),
    )
    assert f"Device?{search.format(implant)}&_include=Device:patient" in error["fix"]
    assert "BESIDE" not in cli.output("supply", "recall", "list", "--as", "regulator")


@pytest.mark.guarantee("P69", "P70", "P72", "P73")
def test_another_member_sees_the_facts_of_parties_only_events(cli: SupplyCommands) -> None:
    (pack,) = cli.fresh(1)
    report = {"type": "Temperature", "minValue": 3, "maxValue": 7, "uom": "CEL"}
    made = events.commissioning("manufacturer", [pack], LOT, EXPIRY, AT_MS)
    sent = events.shipping("manufacturer", [pack], "wholesaler", AT_MS)
    for event in (made, {**sent, "sensorElementList": [{"sensorReport": [report]}]}):
        cli.capture("manufacturer", event, more=("--visibility", "parties"))
    found = cli.ok("supply", "locate", pack, "--as", "hospital-b")
    assert all(str(each) in json.dumps(found) for each in (PRODUCT, LOT, EXPIRES_MS))
    (seen,) = (it["event"] for it in found["events"] if it["event"]["step"] == "shipping")
    assert (seen["organization"], seen["receiver"]) == ("manufacturer", "wholesaler")
    assert (seen["event_time_ms"], seen["min_mc"], seen["max_mc"]) == (AT_MS, 3_000, 7_000)
    readers = map(organization_owner, ("manufacturer", "wholesaler"))
    assert seen["content"]["category"] == event_category(readers).hex()


@pytest.mark.guarantee("G22", "P21")
@pytest.mark.parametrize(
    ("kind", "key"), [("party", "4012345000009"), ("product", "04012345666663")]
)
def test_member_cannot_register_another_companys_key(
    cli: SupplyCommands, kind: str, key: str
) -> None:
    error = cli.fails("supply", kind, "register", key, "--as", "manufacturer-administrator")
    assert error["code"] == "supply.foreign_prefix"
