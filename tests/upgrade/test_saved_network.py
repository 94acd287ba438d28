"""The current code upgrades the network that 0.1.0rc1 saved, and loses nothing that it answered."""

import base64
import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from client.api import Client
from node.operator.directory import Directory
from testnet.goods.names import gln
from tests.compatibility.samples import request
from tests.network.gateways import Gateways
from tests.network.harness import NODES, ORGANIZATIONS, Testnet, medlock, run, running
from tests.support import zygote
from tests.support.waiting import until
from tests.upgrade.saved_network import CHAIN_EXPORT, load_answers, unpack

pytestmark = [pytest.mark.network, pytest.mark.slow, pytest.mark.gate]
Answers = dict[str, Any]
UNBACKED_PRODUCT = ("01/09521141200032", "")
UNBACKED_LOT = "01/09521141200032/10/COUNT"


@pytest.fixture(scope="module")
def answers() -> Answers:
    return load_answers()


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory, answers: Answers) -> Iterator[Testnet]:
    """The upgraded network, once its gateways have submitted their waiting events."""
    saved = unpack(tmp_path_factory.mktemp("upgrade") / "testnet")
    with running(saved.path, "--upgrade") as started:
        for member, event in waiting_events(answers):
            until(partial(is_on_chain, started, member, event), f"{event} to be committed")
        started.local.wait_for_agreement()
        yield started


def waiting_events(answers: Answers) -> Iterator[tuple[str, str]]:
    """Yields the member and the `eventID` of each event that waited in a gateway."""
    for step in answers["history"]:
        if step.get("outcome") == "waiting":
            for event in step["events"]:
                yield step["wallet"], event["eventID"]


def is_on_chain(network: Testnet, member: str, event: str) -> bool:
    url = f"{network.local.node(member).epcis_url}/events?EQ_eventID={event}"
    results = request(url, network.local.token(member))["epcisBody"]["queryResults"]
    return bool(results["resultsBody"]["eventList"])


async def ask(
    network: Testnet, member: str, path: str, query: dict[str, str] | None = None
) -> dict[str, Any]:
    """Returns the response to a GET request by a member's service."""
    node = network.local.home(member)
    async with network.api(node, member) as api:
        return await api.get_json(path, query)


async def test_every_node_keeps_the_last_block_and_adds_to_it(
    network: Testnet, answers: Answers
) -> None:
    # A command dates its transaction by block time, which may be ahead of this machine's clock.
    options = ("--as", "regulator-administrator", "--json")
    registered = network.run("supply", "party", "register", gln("regulator"), *options).document
    height = registered["height"]
    await network.wait_for_agreement(height)
    assert height > answers["height"]
    for node in NODES:
        block = await network.get(node, f"/v1/blocks/{answers['height']}")
        assert block["hash"] == answers["block_hash"]


def test_the_export_verifies(network: Testnet, answers: Answers) -> None:
    genesis = network.local.genesis
    verified = medlock("chain", "verify", CHAIN_EXPORT, "--genesis", genesis, "--json").document
    assert (verified["height"], verified["executed"]) == (answers["height"], False)


def test_receipts_verify(network: Testnet, answers: Answers, tmp_path: Path) -> None:
    """Checks both the saved receipt and the one that a node serves now."""
    for receipt in answers["receipts"]:
        transaction = receipt["transaction"]
        saved = tmp_path / f"{transaction}.saved"
        saved.write_bytes(base64.b64decode(receipt["file"]))
        served = tmp_path / f"{transaction}.served"
        network.run("receipt", "get", transaction, "-o", served)
        for file in (saved, served):
            verified = network.run("receipt", "verify", file, "--json").document
            for field in ("valid", "transaction_id", "height", "block_hash", "result"):
                assert verified[field] == receipt["verified"][field], file.name


async def test_records_read_back(network: Testnet, answers: Answers) -> None:
    gateways = Gateways(network)
    for member, records in answers["records"].items():
        for reference, resource in records.items():
            reply = await gateways.get(member, f"/{reference}")
            assert reply.document == resource


def listed_patients(found: dict[str, Any]) -> set[tuple[str, str | None]]:
    """Returns the patients in the output of `supply recall patients`, with what led to each.

    Goods that went to a ward have the patient None.
    """
    listed = {("event", row["patient"]) for row in found["given"]}
    for row in found["recorded"]:
        listed |= {(record["reference"], row["patient"]) for record in row["records"]}
    return listed


def test_no_recall_loses_a_patient(network: Testnet, answers: Answers, tmp_path: Path) -> None:
    lost = {}
    for member, references in answers["patient_references"].items():
        file = tmp_path / f"{member}.txt"
        file.write_text("\n".join(references), "utf-8")
        options = ("--patients", file, "--as", member, "--json")
        for name, recall in answers["recalls"].items():
            found = network.run("supply", "recall", "patients", recall["id"], *options).document
            missing = listed_patients(recall["patients"][member]) - listed_patients(found)
            if missing:
                lost[name, member] = missing
    assert lost == {}


async def is_approved(api: Client, goods: str) -> bool:
    verdict = await api.get_json("/v1/supply/verdict", {"code": goods})
    return verdict["dispensable"]


def is_hidden_pack_approved(network: Testnet, member: str, pack: str) -> bool:
    """Runs `supply verify`, because only the member's wallet can look up such a pack."""
    options = ["--dir", str(network.path), "--as", member, "--json"]
    result = run([str(zygote.program()), "supply", "verify", pack, *options])
    if result.out:
        return result.document["dispensable"]
    assert json.loads(result.err)["error"]["code"] == "product.key_not_shared"
    return False


@pytest.mark.parametrize("member", ORGANIZATIONS)
async def test_no_scanner_approves_what_it_refused(
    network: Testnet, answers: Answers, member: str
) -> None:
    approved = set()
    async with network.api(network.local.home(member), member) as api:
        for name, goods in answers["goods"].items():
            if goods.get("hidden"):
                is_dispensable = is_hidden_pack_approved(network, member, name)
            else:
                is_dispensable = await is_approved(api, name)
            if is_dispensable:
                approved.add(name)
    verdicts = answers["verdicts"][member]
    approved_before = {name for name, verdict in verdicts.items() if verdict["dispensable"]}
    assert approved - approved_before == set()
    # A scanner may become stricter, but one that refuses everything proves nothing.
    assert bool(approved) == bool(approved_before)


def product_amounts(stock: dict[str, Any]) -> dict[tuple[str, str], tuple[float, ...]]:
    """Returns the figures of a stock list that do not depend on the date."""
    amounts = {}
    for row in stock["rows"]:
        figures = (row["usable"], row["held"], row["on_the_way"])
        # A product without stock is listed only while it has recent use.
        if any(figures):
            amounts[row["id"], row["unit"]] = figures
    return amounts


def lot_amounts(stock: dict[str, Any]) -> dict[str, tuple[float, ...]]:
    amounts = {}
    for row in stock["rows"]:
        for lot in row["lots"]:
            amounts[lot["id"]] = (lot["in_hand"], lot["usable"], lot["expires_ms"])
    return amounts


@pytest.mark.parametrize("member", ORGANIZATIONS)
async def test_stock_lists_are_equal(network: Testnet, answers: Answers, member: str) -> None:
    by_product = await ask(network, member, "/v1/stock")
    expected = product_amounts(answers["stock"][member])
    if member == "wholesaler":
        # Its gateway submits a waiting receipt of 10 units that no one shipped, so they are held.
        usable, held, on_the_way = expected[UNBACKED_PRODUCT]
        expected[UNBACKED_PRODUCT] = (usable, held + 10, on_the_way)
    assert product_amounts(by_product) == expected
    by_lot = await ask(network, member, "/v1/stock", {"expiring": "36500"})
    expected_lots = lot_amounts(answers["stock_by_lot"][member])
    lots = lot_amounts(by_lot)
    if member == "wholesaler":
        assert lots.pop(UNBACKED_LOT)[:2] == (10, 0)
    assert lots == expected_lots


@pytest.mark.parametrize("node", NODES)
async def test_submitted_events_wait_for_their_shipping(
    network: Testnet, answers: Answers, node: str
) -> None:
    """The fixture has seen them on the chain. Their findings are within the grace period."""
    waiting = await ask(network, node, "/v1/supply/waiting")
    listed = {event["id"] for event in waiting["items"]}
    assert listed >= {event["id"] for event in answers["waiting"][node]}
    submitted = {event for member, event in waiting_events(answers) if member == node}
    assert listed <= submitted


async def test_old_rejections_stay_listed_and_no_old_event_is_newly_blamed(
    network: Testnet, answers: Answers
) -> None:
    """Runs last, because it ends the grace period, within which no finding would blame anyone."""
    node = network.local.home("regulator")
    config = Directory(network.path / node).config_path
    config.write_text(config.read_text().replace("epcis_grace_s = 604800", "epcis_grace_s = 0"))
    network.local.restart(node)
    alerts = await ask(network, "regulator", "/v1/supply/alerts", {"from": "1"})
    assert not alerts["truncated"]
    old = [attempt for attempt in alerts["attempts"] if attempt["height"] <= answers["height"]]
    assert old == answers["alerts"]["regulator"]["attempts"]
    assert len(alerts["attempts"]) > len(old), "the events that waited have findings"
