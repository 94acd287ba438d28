"""Hidden serial numbers: only members with the product key can track a pack by its label."""

import asyncio
import json
from typing import Any

import pytest

from client.transport import Request, Response, Transport
from client.wallet_client import connect
from client.wallets.wallet import load_wallet
from ledger.ids import event_category
from ledger.schema.goods import EVENT
from ledger.supply.naming import names_in
from node.api.routes.supply_parameters import actions_of
from testnet.goods import events, names
from tests.cli.supply_commands import EXPIRY, LOT, PRODUCT, SupplyCommands

AT_MS = 1_700_000_000_000
HIDDEN = names.gtin(10_102)
ADMINISTRATOR = "manufacturer-administrator"


@pytest.fixture
def cli(cli: SupplyCommands) -> SupplyCommands:
    """Registers the hidden product and shares its key with the wholesaler only."""
    if cli.run("supply", "product", "show", HIDDEN, "--as", "regulator").code != 0:
        cli.ok("supply", "product", "register", HIDDEN, "--hidden", "--as", ADMINISTRATOR)
        cli.ok("supply", "product", "share", HIDDEN, "wholesaler", "--as", ADMINISTRATOR)
    return cli


def hidden_packs(cli: SupplyCommands, size: int) -> list[str]:
    """Commissions new packs of the hidden product with parties-only visibility."""
    packs = [pack.replace(PRODUCT, HIDDEN) for pack in cli.fresh(size)]
    made = events.commissioning("manufacturer", packs, LOT, EXPIRY, AT_MS)
    cli.capture("manufacturer", made, more=("--visibility", "parties"))
    return packs


def everything_on_the_chain(cli: SupplyCommands) -> bytes:
    store = cli.command_node.store
    tip = store.tip()
    assert tip is not None
    blocks = [store.block(height) for height in range(1, tip.header.height + 1)]
    state = [key + value for key, value in store.state.scan(b"")]
    return b"\n".join([raw for block in blocks if block for raw in block.transactions] + state)


def test_product_shows_who_has_the_key(cli: SupplyCommands) -> None:
    shown = cli.ok("supply", "product", "show", HIDDEN, "--as", "regulator")
    assert len(shown["product"]["seals"]) == 64
    (share,) = shown["shares"]
    assert share["organization"] == "wholesaler"
    assert share["sealed"] != shown["product"]["seals"]
    plain = cli.ok("supply", "product", "show", PRODUCT, "--as", "regulator")
    assert (plain["product"]["seals"], plain["shares"]) == (None, [])


@pytest.mark.parametrize(
    ("options", "is_public"), [((), False), (("--visibility", "consortium"), True)]
)
def test_only_the_parties_can_read_a_serial_number_unless_it_is_published(
    cli: SupplyCommands, options: tuple[str, ...], is_public: bool
) -> None:
    packs = [pack.replace(PRODUCT, HIDDEN) for pack in cli.fresh(1)]
    made = events.commissioning("manufacturer", packs, LOT, EXPIRY, AT_MS)
    (captured,) = cli.capture("manufacturer", made, more=options)["events"]
    (entry,) = [
        entry
        for _, entry in EVENT.scan(cli.command_node.store.state)
        if entry.event.hex() == captured["key"]
    ]
    assert (entry.content.category == event_category()) == is_public


def test_pack_is_tracked_without_its_serial_number_on_the_chain(cli: SupplyCommands) -> None:
    (pack,) = hidden_packs(cli, 1)
    sent = events.shipping("manufacturer", [pack], "wholesaler", AT_MS)
    cli.capture("manufacturer", sent, more=("--visibility", "parties"))
    received = events.receiving("wholesaler", [pack], AT_MS)
    cli.capture("wholesaler", received, more=("--visibility", "parties"))

    serial = pack.rpartition("/")[2]
    for name in (pack, names.link(pack), f"(01){HIDDEN}(21){serial}(10){LOT}"):
        found = cli.ok("supply", "locate", name, "--as", "wholesaler")
        assert (found["id"], found["custodian"]) == (pack, "wholesaler")
        assert found["lot"] == f"01/{HIDDEN}/10/{LOT}"
    result = cli.ok("supply", "trace", pack, "--documents", "--as", "wholesaler")
    (leg,) = result["trace"]["legs"]
    assert (leg["subject"], {each["subject"] for each in leg["steps"]}) == (pack, {pack})
    documents = [each["document"] for each in leg["steps"]]
    assert [each["differs"] for each in documents[1:]] == [[], []]
    assert all(each["unverifiable"] == [] for each in documents[1:])
    checked = cli.run("supply", "verify", pack, "--as", "wholesaler", "--json").document
    assert (checked["item"], checked["next_step"]["code"]) == (pack, "pass_on")
    kept = everything_on_the_chain(cli)
    assert serial.encode() not in kept
    assert f"01/{HIDDEN}/21".encode() in kept, "otherwise the check above proves nothing"


@pytest.mark.parametrize("what", [("locate",), ("trace",), ("verify",)])
def test_member_without_the_key_never_sends_the_serial_number(
    cli: SupplyCommands, what: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    (pack,) = hidden_packs(cli, 1)
    asked: list[str] = []
    before = Transport.call

    async def watched(self: Transport, request: Request) -> Response:
        asked.append(f"{request.path} {request.query}")
        return await before(self, request)

    monkeypatch.setattr(Transport, "call", watched)
    error = cli.fails("supply", *what, pack, "--as", "hospital-b")
    assert (error["number"], error["exit_code"]) == ("E032", 5)
    assert "product.key_not_shared" in error["cause"]
    assert f"medlock supply product share {HIDDEN}" in error["fix"]
    assert any(HIDDEN in path for path in asked)
    assert not [path for path in asked if pack.rpartition("/")[2] in path]


def test_site_sees_the_serial_numbers_of_recalled_packs(cli: SupplyCommands) -> None:
    gtin, administrator = names.gtin(10_150), "manufacturer-administrator"
    cli.ok("supply", "product", "register", gtin, "--hidden", "--as", administrator)
    cli.ok("supply", "product", "share", gtin, "hospital-a", "--as", administrator)
    pack, parties = names.pack(gtin, "GIVEN"), ("--visibility", "parties")
    made = events.commissioning("manufacturer", [pack], "HL", EXPIRY, AT_MS)
    sent = events.shipping("manufacturer", [pack], "hospital-a", AT_MS)
    cli.capture("manufacturer", made, sent, more=parties)
    cli.capture("hospital-a", events.receiving("hospital-a", [pack], AT_MS), more=parties)
    given = events.dispensing("hospital-a", [pack], AT_MS)
    cli.capture("hospital-a", given, more=("--patient", "anna", *parties))
    opened = cli.ok("supply", "recall", "open", f"01/{gtin}", "--class", "I", "--as", administrator)
    result = cli.ok(
        *("supply", "recall", "patients", opened["recall"], "--as", "hospital-a"),
        *("--patients", cli.file("patients", "anna\n")),
    )
    assert [(each["items"], each["patient"]) for each in result["given"]] == [([pack], "anna")]


def test_tag_from_the_chain_identifies_a_pack(cli: SupplyCommands) -> None:
    (pack,) = hidden_packs(cli, 1)
    case = cli.unit()
    boxed = events.packing("manufacturer", case, [pack], AT_MS)
    cli.capture("manufacturer", boxed, more=("--visibility", "parties"))
    packing = cli.locate(case)["events"][0]["event"]
    action_at = actions_of(cli.command_node.store)
    action = action_at(bytes.fromhex(packing["transaction"]), packing["action_index"])
    assert action is not None
    (tag,) = names_in(action.items)
    assert len(tag.rpartition("/")[2]) == 23
    assert cli.locate(tag)["custodian"] == "manufacturer"
    error = cli.fails("supply", "locate", tag[:-1], "--as", "regulator")
    assert error["number"] == "E070"


def test_capture_needs_the_key_but_counts_do_not(cli: SupplyCommands) -> None:
    (pack,) = hidden_packs(cli, 1)
    sent = events.shipping("manufacturer", [pack], "hospital-b", AT_MS)
    cli.capture("manufacturer", sent, more=("--visibility", "parties"))
    file = cli.document(events.receiving("hospital-b", [pack], AT_MS))
    error = cli.fails("supply", "capture", file, "--as", "hospital-b")
    assert (error["number"], "product.key_not_shared" in error["cause"]) == ("E032", True)
    assert error["fix"]
    given = cli.document(events.dispensing("hospital-b", [pack], AT_MS))
    assert cli.fails("supply", "capture", given, "--patient", "P", "--as", "hospital-b")["recorded"]
    assert pack.rpartition("/")[2].encode() not in everything_on_the_chain(cli)
    cli.ok("supply", "product", "share", HIDDEN, "hospital-b", "--as", ADMINISTRATOR)
    assert cli.ok("supply", "capture", file, "--as", "hospital-b")["events"]
    lot = cli.ok("supply", "locate", f"01/{HIDDEN}/10/{LOT}", "--as", "hospital-a")
    assert lot["holders"], "quantities are not hidden"


def test_reader_without_the_key_checks_all_but_serial_numbers(cli: SupplyCommands) -> None:
    packs = [pack.replace(PRODUCT, HIDDEN) for pack in cli.fresh(2)]
    case = cli.unit()
    cli.capture(
        "manufacturer",
        events.commissioning("manufacturer", packs, LOT, EXPIRY, AT_MS),
        events.packing("manufacturer", case, packs, AT_MS + 1),
        more=("--visibility", "consortium"),
    )
    for member, unverifiable in (("wholesaler", []), ("hospital-a", [HIDDEN])):
        result = cli.ok("supply", "trace", case, "--documents", "--as", member)
        shown = result["trace"]["legs"][0]["steps"][0]["document"]
        assert (shown["differs"], shown["unverifiable"]) == ([], unverifiable)
    message = cli.output("supply", "trace", case, "--documents", "--as", "hospital-a")
    assert f"hidden serial numbers that were not compared: {HIDDEN}" in message
    assert "DIFFERS" not in message


def test_quality_actions_use_the_tag_of_a_hidden_pack(cli: SupplyCommands) -> None:
    (pack,) = hidden_packs(cli, 1)
    placed = cli.ok(
        *("supply", "quarantine", "place", pack, "--reason", "damage", "--as", "manufacturer")
    )
    assert placed["subject"] == pack
    found = cli.ok("supply", "locate", pack, "--as", "manufacturer")
    assert found["holds"] == ["quarantined"]
    assert [each["subject"] for each in found["reasons"]] == [pack]
    cli.ok("supply", "quarantine", "lift", pack, "--as", ADMINISTRATOR)
    cli.ok("supply", "suspect", "report", pack, "--reason", "stolen", "--as", "wholesaler")
    cli.ok("supply", "verification", "request", pack, "--as", "wholesaler")
    asked = cli.ok("supply", "verification", "list", "--as", "regulator")
    assert pack.rpartition("/")[2] not in json.dumps(asked)
    assert pack.rpartition("/")[2].encode() not in everything_on_the_chain(cli)
    error = cli.fails(
        *("supply", "suspect", "report", pack, "--reason", "stolen", "--as", "hospital-a")
    )
    assert "product.key_not_shared" in error["cause"]


@pytest.mark.parametrize(
    ("gtin", "member", "wallet", "message"),
    [
        (HIDDEN, "wholesaler", "wholesaler", "only its manufacturer can share its key"),
        (PRODUCT, "wholesaler", ADMINISTRATOR, "not hidden"),
        (HIDDEN, "nobody", ADMINISTRATOR, "unknown organization"),
        (names.gtin(10_199), "wholesaler", ADMINISTRATOR, "product.unknown"),
    ],
)
def test_only_the_manufacturer_can_share_an_existing_key(
    cli: SupplyCommands, gtin: str, member: str, wallet: str, message: str
) -> None:
    error = cli.fails("supply", "product", "share", gtin, member, "--as", wallet)
    assert message in error["cause"]


def test_manufacturer_service_can_share_the_key(cli: SupplyCommands) -> None:
    done = cli.ok("supply", "product", "share", HIDDEN, "wholesaler", "--as", "manufacturer")
    assert done["shared_with"] == "wholesaler"
    secret = load_wallet(cli.path / "wallets" / "wholesaler.wallet", b"secret")
    assert secret.organization_keys, "the share is sealed to this key"
    (pack,) = hidden_packs(cli, 1)
    assert cli.ok("supply", "locate", pack, "--as", "wholesaler")["id"] == pack


def test_one_recall_takes_many_lots_and_hidden_serial_numbers(cli: SupplyCommands) -> None:
    *packs, spared = hidden_packs(cli, 41)
    lots = [names.lot(HIDDEN, f"MANY{number}") for number in range(65)]

    def recall(*arguments: str) -> Any:
        return cli.ok("supply", "recall", *arguments, "--as", ADMINISTRATOR)

    def holds(pack: str) -> Any:
        return cli.ok("supply", "locate", pack, "--as", "wholesaler")["holds"]

    opened = recall("open", *lots, *packs[1:], "--class", "I")["recall"]
    recall("resume", opened, *packs)
    assert len(recall("show", opened)["scope"]) == 105
    assert (bool(holds(packs[0])), bool(holds(spared))) == (True, False)
    assert packs[0].rpartition("/")[2].encode() not in everything_on_the_chain(cli)
    foreign = names.lot(names.gtin(10_999), "L")
    error = cli.fails("supply", "recall", "resume", opened, foreign, "--as", ADMINISTRATOR)
    assert f"lacks the goods from {foreign} on" in str(error)
    recall("close", opened, "--lift")
    assert recall("show", opened)["recall"]["unreleased"] == 0
    assert not holds(packs[0])


def test_python_api_recalls_serial_numbers_that_are_not_commissioned_yet(
    cli: SupplyCommands, supply_node: tuple[Any, Any, str]
) -> None:
    wallet = load_wallet(cli.path / "wallets" / f"{ADMINISTRATOR}.wallet", b"secret")
    packs = [f"(01){HIDDEN}(21)LATER{number}" for number in range(30)]

    async def recall() -> str:
        async with connect(supply_node[2], wallet, cli.path / "genesis.json") as client:
            return (await client.open_recall(packs, "II", idempotency_key="Z-1")).hex()

    opened = asyncio.run(recall())
    assert asyncio.run(recall()) == opened
    assert len(cli.ok("supply", "recall", "show", opened, "--as", "regulator")["scope"]) == 30
    verdict = cli.run("supply", "verify", packs[0], "--as", "wholesaler", "--json").document
    assert "recalled" in [each["code"] for each in verdict["findings"]]


def test_a_hidden_serial_number_that_ran_into_the_lot_gets_a_hint(cli: SupplyCommands) -> None:
    (pack,) = hidden_packs(cli, 1)
    scanning = ("supply", "verify", "--as", "manufacturer", "--json")
    lot = cli.run(*scanning, pack).document["lot"]
    run_on = cli.run(*scanning, f"{pack}10{lot}").document
    assert (run_on["dispensable"], run_on["next_step"]["code"]) == (False, "check_scanner")
    assert cli.run(*scanning, f"{pack}10X").document["next_step"]["code"] == "report"
