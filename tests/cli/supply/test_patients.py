"""`medlock supply recall patients`: a site finds affected patients with its own patient list."""

import json
import time
from typing import Any

import pytest

from client.errors import ApiError
from client.transport import Transport
from testnet.goods import events, names
from tests.cli.supply_commands import PRODUCT, SupplyCommands

AT_MS = 1_700_000_000_000


def pieces(count: int) -> dict[str, Any]:
    return {"mantissa": count, "exponent": 0, "unit": ""}


def sold(cli: SupplyCommands, lot: str, size: int, member: str = "hospital-a") -> list[str]:
    packs = cli.commission(size, lot)
    cli.capture("manufacturer", events.shipping("manufacturer", packs, member, AT_MS))
    cli.capture(member, events.receiving(member, packs, AT_MS + 1))
    return packs


def give(cli: SupplyCommands, packs: list[str], patient: str, member: str = "hospital-a") -> Any:
    given = events.dispensing(member, packs, AT_MS + 2)
    return cli.capture(member, given, more=("--patient", patient))


def recalled(cli: SupplyCommands, *lots: str) -> str:
    scope = [f"01/{PRODUCT}/10/{lot}" for lot in lots]
    done = cli.ok(
        *("supply", "recall", "open", *scope, "--class", "I"),
        *("--as", "manufacturer-administrator"),
    )
    return str(done["recall"])


def ask(cli: SupplyCommands, recall: str, *names: str, member: str = "hospital-a") -> Any:
    file = cli.file("patients.txt", "\n".join(names) + "\n")
    return cli.ok("supply", "recall", "patients", recall, "--patients", file, "--as", member)


@pytest.mark.slow
def test_site_finds_its_patients_and_the_counts_to_acknowledge(cli: SupplyCommands) -> None:
    packs = sold(cli, "PA", 6)
    others = sold(cli, "PA", 1, "hospital-b")
    give(cli, packs[:2], "anna, née Öst")
    give(cli, packs[2:3], "bert")
    give(cli, packs[3:4], "somebody who moved away")
    give(cli, others, "bert", "hospital-b")
    give(cli, sold(cli, "PB", 1), "bert")
    recall = recalled(cli, "PA")
    result = ask(cli, recall, "nobody", "bert", "anna, née Öst", "bert")
    assert [(each["items"], each["patient"]) for each in result["given"]] == [
        (packs[:2], "anna, née Öst"),
        (packs[2:3], "bert"),
        (packs[3:4], None),
    ]
    assert {each["given_ms"] for each in result["given"]} == {AT_MS + 2}
    assert result["counts"] == {"held": [pieces(2)], "dispensed": [pieces(4)], "resolved": 2}
    file = cli.file("patients.txt", "bert\r\n\r\n  \r\n")
    text = cli.output(
        "supply", "recall", "patients", recall, "--patients", file, "--as", "hospital-a"
    )
    assert "--held 2 --dispensed 4 --resolved 1 --notified N" in text
    assert "the patients of 2 events are unknown" in text
    text = cli.output(
        "supply", "recall", "patients", recall, "--patients", file, "--as", "manufacturer"
    )
    assert "notif" not in text
    assert "recall acknowledge" in text
    cli.ok(
        *("supply", "recall", "acknowledge", recall, "--held", 2, "--dispensed", 4),
        *("--resolved", 2, "--notified", 2, "--as", "hospital-a"),
    )


def test_refused_dispensings_are_recorded_and_marked(cli: SupplyCommands) -> None:
    packs = sold(cli, "PL", 3)
    ward = events.dispensing("hospital-a", packs[:1], AT_MS + 2)
    cli.capture("hospital-a", ward, more=("--no-patient",))
    # Other tests must not find this test's patient, whose lot is unknown, in their recalls.
    other, quality = names.gtin(10_177), ("--as", "manufacturer-administrator")
    cli.ok("supply", "product", "register", other, *quality)
    scope = (names.lot(PRODUCT, "PL"), names.lot(other, "PL"))
    recall = cli.ok("supply", "recall", "open", *scope, "--class", "I", *quality)["recall"]
    late = events.dispensing("hospital-a", packs[1:2], time.time_ns() // 1_000_000)
    no_amount = late | {"epcList": [], "quantityList": [{"epcClass": names.link(f"01/{other}")}]}
    for patient, event, code in (
        ("anna", late, "supply.recalled"),
        ("bert", late, "supply.event_exists"),
        ("carl", no_amount, "facts.amount"),
    ):
        file = cli.document(event)
        error = cli.fails("supply", "capture", file, "--patient", patient, "--as", "hospital-a")
        assert code in error["cause"]
        assert error["recorded"] is True
    result = ask(cli, recall, "anna", "bert", "carl")
    assert [(each["patient"], each["cautions"]) for each in result["given"]] == [
        (None, ["no_patient"]),
        ("anna", ["refused"]),
        ("bert", ["refused"]),
        ("carl", ["refused", "lot_unknown"]),
    ]
    file = cli.file("patients.txt", "carl\n")
    text = cli.output(
        "supply", "recall", "patients", recall, "--patients", file, "--as", "hospital-a"
    )
    assert "carl; does not add up (verify it); possibly affected" in text
    assert "ask the ward" in text


def test_finds_patients_and_counts_for_unserialized_goods(cli: SupplyCommands) -> None:
    """Of 100.5 bags, one patient receives two and another receives half a bag."""
    lot = f"01/{PRODUCT}/10/SALINE"
    made = events.making("manufacturer", lot, "100.5", "EA", "2031-06-30", AT_MS)
    sent = events.shipping_of_amount("manufacturer", lot, "100.5", "EA", "hospital-a", AT_MS)
    cli.capture("manufacturer", made, sent)
    cli.capture("hospital-a", sent | events.receiving("hospital-a", [], AT_MS))
    for patient, amount in (("anna", 2), ("bert", 0.5)):
        given = {
            **events.dispensing("hospital-a", [], AT_MS + 2),
            "quantityList": [{"epcClass": f"https://id.gs1.org/{lot}", "quantity": amount}],
        }
        cli.capture("hospital-a", given, more=("--patient", patient))
    recall = recalled(cli, "SALINE")
    file = cli.file("patients.txt", "anna\nbert\n")
    text = cli.output(
        "supply", "recall", "patients", recall, "--patients", file, "--as", "hospital-a"
    )
    assert f"2 of {lot}" in text
    assert f"0.5 of {lot}" in text
    assert "98 held, 2.5 dispensed, 2 resolved" in text
    shown = cli.output("supply", "recall", "show", recall, "--as", "regulator")
    assert "hospital-a    98        2.5        2" in shown


def test_names_a_product_whose_transformation_was_only_recorded(cli: SupplyCommands) -> None:
    (bottle,) = sold(cli, "UD", 1)
    dose, doses = events.dispensing("hospital-a", [], AT_MS + 3), "https://a.example/unit-doses"
    repackaging = {name: dose[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
        "type": "TransformationEvent",
        "inputEPCList": [names.link(bottle)],
        "outputQuantityList": [{"epcClass": doses, "quantity": 100}],
    }
    dose["quantityList"] = [{"epcClass": doses, "quantity": 2}]
    recall = recalled(cli, "UD")
    cli.capture("hospital-a", repackaging, dose, more=("--recording", "--patient", "anna"))
    file = cli.file("patients.txt", "anna\n")
    text = cli.output(
        "supply", "recall", "patients", recall, "--patients", file, "--as", "hospital-a"
    )
    (row,) = (line for line in text.splitlines() if line.startswith(f"2 of {doses} "))
    assert "anna" in row


def test_finds_all_patients_of_a_partially_dispensed_pack(cli: SupplyCommands) -> None:
    (pack,) = sold(cli, "PP", 1)
    for number, patient in enumerate(("bed 12", "bed 14")):
        part = {
            **events.dispensing("hospital-a", [pack], AT_MS + number),
            "disposition": "partially_dispensed",
        }
        cli.capture("hospital-a", part, more=("--patient", patient))
    assert "active, partially dispensed 2 times" in cli.output(
        "supply", "locate", pack, "--as", "hospital-a"
    )
    assert "may be dispensed" in cli.output("supply", "verify", pack, "--as", "hospital-a")
    result = ask(cli, recalled(cli, "PP"), "bed 12", "bed 13", "bed 14")
    assert [(each["patient"], each["how"]) for each in result["given"]] == [
        ("bed 12", "partially dispensed"),
        ("bed 14", "partially dispensed"),
    ]
    assert result["counts"] == {"held": [pieces(1)], "dispensed": [], "resolved": 2}


def test_names_the_step_that_was_recorded(cli: SupplyCommands) -> None:
    (pack,) = sold(cli, "IMPLANT", 1)
    words = {
        "installing": "implanted",
        "removing": "removed",
        "inspecting": "recorded (inspecting)",
    }
    for number, step in enumerate(words, 2):
        seen = events.receiving("hospital-a", [pack], AT_MS + number) | {"bizStep": step}
        cli.capture("hospital-a", seen, more=("--patient", "anna"))
    result = ask(cli, recalled(cli, "IMPLANT"), "anna")
    assert [each["how"] for each in result["given"]] == list(words.values())


def test_another_site_cannot_link_a_tag_to_a_patient(cli: SupplyCommands) -> None:
    (pack,) = sold(cli, "PC", 1)
    give(cli, [pack], "carl")
    recall = recalled(cli, "PC")
    result = ask(cli, recall, "carl", member="hospital-b")
    assert (result["given"], result["counts"]["dispensed"]) == ([], [])
    text = cli.output(
        *("supply", "recall", "patients", recall, "--as", "hospital-b"),
        *("--patients", cli.file("p", "carl\n")),
    )
    assert "no dispensing event of hospital-b names the recalled goods" in text
    assert "your medical records were not searched" in text, "this node has no gateway"
    assert "--held 0 --dispensed 0 --resolved 0" in text


def test_dispensings_are_listed_if_the_records_cannot_be_searched(cli: SupplyCommands) -> None:
    give(cli, sold(cli, "PF", 1, "hospital-b"), "anna", "hospital-b")
    result = ask(cli, recalled(cli, "PF"), "anna", member="hospital-b")
    assert [each["patient"] for each in result["given"]] == ["anna"]
    (gap,) = result["gaps"]
    assert "your medical records were not searched" in gap


def test_other_patients_are_listed_if_an_event_cannot_be_downloaded(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    patients, packs = ("anna", "bert", "carl"), sold(cli, "PG", 3)
    for patient, pack in zip(patients, packs, strict=True):
        give(cli, [pack], patient)
    recall, download = recalled(cli, "PG"), Transport.download
    lost = cli.locate(packs[1])["events"][0]["event"]["content"]["ciphertext"]

    async def without_one(transport: Transport, path: str, *more: Any, **named: Any) -> bytes:
        if path.endswith(lost):
            raise ApiError("attachment.missing", "the content has not arrived", status=503)
        return await download(transport, path, *more, **named)

    monkeypatch.setattr(Transport, "download", without_one)
    result = ask(cli, recall, *patients)
    assert [each["patient"] or each["why"] for each in result["given"]] == [
        "anna",
        *["attachment.missing"] * 2,
    ]
    (gap,) = result["gaps"]
    assert "your dispensing events were not read in full (attachment.missing)" in gap


def test_reversed_dispensing_is_not_counted(cli: SupplyCommands) -> None:
    (pack,) = sold(cli, "PD", 1)
    given = {
        **events.dispensing("hospital-a", [pack], AT_MS + 2),
        "eventID": "urn:uuid:66666666-aaaa-4000-8000-1",
    }
    cli.capture("hospital-a", given, more=("--patient", "the wrong one"))
    wrong = {**given, "errorDeclaration": {"declarationTime": "2026-11-02T00:00:00Z"}}
    cli.capture("hospital-a", wrong, more=("--patient", "the wrong one"))
    give(cli, [pack], "the right one")
    recall = recalled(cli, "PD")
    (result,) = ask(cli, recall, "the wrong one", "the right one")["given"]
    assert result["patient"] == "the right one"


def test_patient_names_never_reach_the_node(cli: SupplyCommands) -> None:
    (pack,) = sold(cli, "PE", 1)
    give(cli, [pack], "CANARY-PATIENT")
    ask(cli, recalled(cli, "PE"), "CANARY-PATIENT")
    node = [each for each in cli.path.rglob("*") if each.is_file() and "wallets" not in each.parts]
    kept = [each for each in node if each.suffix not in {".txt", ".json"}]
    assert all(b"CANARY-PATIENT" not in each.read_bytes() for each in kept)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "has no names"),
        (b"\n \n\r\n", "has no names"),
        (b"\xef\xbb\xbf\n", "has no names"),
        (b"anna\nb\xffrt\n", "line 2: not UTF-8"),
    ],
)
def test_rejects_an_empty_or_invalid_patient_list(
    cli: SupplyCommands, content: bytes, cause: str
) -> None:
    file = cli.path / "list"
    file.write_bytes(content)
    error = cli.fails(
        "supply", "recall", "patients", "00" * 16, "--patients", file, "--as", "hospital-a"
    )
    assert error["number"] == "E018"
    assert cause in error["cause"]


def test_reports_unknown_recalls_and_unsuitable_wallets(cli: SupplyCommands) -> None:
    file = cli.file("p", "anna\n")
    for recall, member, code in (
        ("12", "hospital-a", "E070"),
        ("00" * 16, "hospital-a", "E034"),
        ("00" * 16, "hospital-a-doctor", "E070"),
    ):
        error = cli.fails(
            "supply", "recall", "patients", recall, "--patients", file, "--as", member
        )
        assert error["number"] == code, (recall, member)
    assert json.dumps(error["fix"]).count("service") == 1


def test_prints_the_patient_of_a_tote_that_was_refilled_since(cli: SupplyCommands) -> None:
    member, tote = "hospital-a", names.sscc(7_731, "hospital-a")
    cli.capture(member, events.packing(member, tote, sold(cli, "PT", 2), AT_MS + 1))
    give(cli, [tote], "anna")
    cli.capture(member, events.packing(member, tote, sold(cli, "PU", 1), AT_MS + 3_600_000))
    recall, file = recalled(cli, "PT"), cli.file("patients.txt", "anna\n")
    text = cli.output("supply", "recall", "patients", recall, "--patients", file, "--as", member)
    (row,) = (line for line in text.splitlines() if line.endswith("anna"))
    assert row.startswith(f"{tote} ")


def test_the_patient_list_may_come_from_a_spreadsheet(cli: SupplyCommands) -> None:
    give(cli, sold(cli, "PSHEET", 1), "E4711")
    recall = recalled(cli, "PSHEET")
    for lines in (
        ['"E4711"'],
        ["MRN,Name", 'E4711,"Ames, Anna"'],
        ["Name;MRN", "Anna Ames; E4711"],
        ["E4711\tAnna Ames"],
    ):
        assert ask(cli, recall, *lines)["given"][0]["patient"] == "E4711"
    assert ask(cli, recall, "E47110,E471")["given"][0]["patient"] is None
