"""Fraud and spoiled goods, from the command that attempts it to the evidence on the chain."""

import json
import time

import pytest

from chain.types import HOUR_MS
from testnet.goods import events, names
from tests.cli.supply_commands import EXPIRY, LOT, PRODUCT, SupplyCommands

MAKER, A, B = "manufacturer", "hospital-a", "hospital-b"
ADMINISTRATOR = ("--as", "manufacturer-administrator")


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def spoiled(cli: SupplyCommands) -> list[str]:
    """Returns a pack at hospital A whose case was too warm for two hours."""
    packs, case = cli.delivered(), cli.unit(A)
    logger = names.asset(int(case[-7:]))
    wallet = ("wallet", "new", f"logger-{case[3:]}", "--demo", "--kind", "device", "--org", A)
    card = cli.file("logger.json", json.dumps(cli.ok(*wallet, "--asset", logger)["card"]))
    cli.ok("principal", "enroll", card, "--as", f"{A}-administrator")
    start_ms = now_ms() - 2 * HOUR_MS
    cli.capture(
        A,
        events.packing(A, case, packs, start_ms - 2),
        events.attaching(A, case, logger, start_ms - 1),
        events.measuring(A, case, logger, ("6.5", "11.5"), (start_ms, now_ms())),
        events.unpacking(A, case, now_ms()),
    )
    return packs


def findings(cli: SupplyCommands, pack: str, member: str) -> set[str]:
    verified = cli.run("supply", "verify", pack, "--as", member, "--json")
    assert verified.code == 1
    return {each["code"] for each in json.loads(verified.out)["findings"]}


@pytest.mark.slow
def test_every_fraud_is_rejected_and_shown_to_all_members(cli: SupplyCommands) -> None:
    made, sent, used, warm = cli.commission(), cli.commission(), cli.delivered(), spoiled(cli)
    expired, recalled = cli.commission(lot="OLD", expiry="2024-06-30"), cli.commission(lot="BAD")
    bulk, at_ms = names.lot(PRODUCT, "BULK"), now_ms()
    cli.capture(
        MAKER,
        events.making(MAKER, bulk, "100", "KGM", EXPIRY, at_ms),
        events.shipping(MAKER, sent + recalled, A, at_ms),
        events.shipping(MAKER, expired, A, at_ms) | {"disposition": "disposed"},
    )
    cli.capture(A, events.receiving(A, expired + recalled, at_ms))
    cli.capture(A, events.dispensing(A, used, at_ms), more=("--patient", "bed 1"))
    cli.ok("supply", "recall", "open", names.lot(PRODUCT, "BAD"), "--class", "I", *ADMINISTRATOR)
    at_ms = now_ms()
    copied = events.commissioning(MAKER, cli.commission(), "COPY", EXPIRY, at_ms)
    foreign = events.commissioning(B, cli.fresh(1), LOT, EXPIRY, at_ms)
    too_much = events.shipping_of_amount(MAKER, bulk, "150", "KGM", A, at_ms)
    frauds = [
        (MAKER, copied, "supply.already_commissioned", "counterfeit"),
        (B, foreign, "supply.not_manufacturer", "counterfeit"),
        (B, events.dispensing(B, cli.fresh(1), at_ms), "supply.unknown_item", "counterfeit"),
        (B, events.shipping(B, made, A, at_ms), "supply.not_custodian", "wrong_party"),
        (B, events.receiving(B, sent, at_ms), "supply.not_receiver", "wrong_party"),
        (A, events.dispensing(A, used, at_ms), "supply.final", "not_free"),
        (A, events.dispensing(A, warm, at_ms), "supply.excursion", "held"),
        (A, events.dispensing(A, expired, at_ms), "supply.expired", "held"),
        (A, events.dispensing(A, recalled, at_ms), "supply.recalled", "held"),
        (MAKER, too_much, "supply.not_enough", "quantity"),
    ]
    for member, event, code, _ in frauds:
        patient = ("--patient", "bed 2") if event["bizStep"] == "dispensing" else ()
        attempt = cli.run(
            "supply", "capture", cli.document(event), *patient, "--final", "--as", member
        )
        assert attempt.code == 1
        assert code in attempt.err
    traced = cli.run("supply", "trace", used[0], "--as", A)
    assert "does not add up: supply.final" in traced.out
    for reader in (A, MAKER, "regulator"):
        attempts = cli.ok("supply", "alerts", "--as", reader)["attempts"]
        listed = {(each["organization"], each["code"], each["kind"]) for each in attempts}
        expected = {(member, code, f"rejected.{kind}") for member, _, code, kind in frauds}
        # The expired packs were also shipped as unusable.
        assert listed == expected | {(A, "supply.quarantined", "rejected.held")}


def test_the_manufacturer_orders_a_spoiled_pack_destroyed(cli: SupplyCommands) -> None:
    (pack,) = spoiled(cli)
    assert "excursion" in findings(cli, pack, A)
    decided = cli.ok("supply", "excursion", "dispose", pack, "destroy", *ADMINISTRATOR)
    assert decided["disposal"] == "destroy"


def test_the_manufacturer_confirms_that_an_unknown_pack_is_counterfeit(cli: SupplyCommands) -> None:
    (pack,) = cli.fresh(1)
    assert "unknown" in findings(cli, pack, B)
    cli.ok("supply", "suspect", "report", pack, "--reason", "counterfeit", "--as", B)
    request = cli.ok("supply", "verification", "request", pack, "--as", B)["verification"]
    response = cli.ok("supply", "verification", "respond", request, "counterfeit", "--as", MAKER)
    assert response["verdict"] == "counterfeit"


def test_a_traced_step_has_a_receipt_that_verifies_offline(cli: SupplyCommands) -> None:
    (pack,) = cli.delivered()
    (leg,) = cli.ok("supply", "trace", pack, "--as", "regulator")["trace"]["legs"]
    transaction, receipt = leg["steps"][-1]["event"]["transaction"], cli.path / "receipt"
    cli.ok("receipt", "get", transaction, "-o", receipt, "--as", "regulator")
    cli.ok("receipt", "verify", receipt, "--genesis", cli.path / "genesis.json")


def test_any_member_can_look_up_the_owner_of_a_location(cli: SupplyCommands) -> None:
    assert cli.ok("supply", "party", "show", names.gln(A), "--as", B)["organization"] == A
