"""The network pages for administrators."""

import base64
import math
import re
import time
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from chain.card import card_fingerprint
from chain.receipt import RECEIPT, verify_receipt
from chain.transaction import SIGNED
from client.builder import TransactionBuilder
from client.genesis_file import load_genesis, save_card
from ledger.schema.consortium import ParametersChange, ParameterValue
from ledger.schema.identity import PrincipalEnroll
from node.operator.keys import for_restore, new_organization
from testnet.injection import partition
from testnet.state import load_testnet
from tests.ledger.governance_harness import card_of
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check
from tests.web.harness import ROOT, Consortium, Devices, wait
from tests.web.patients import shows

ADMINISTRATOR = "hospital-a-administrator"
WORKS = "Yes, the network is working."
STOPPED = "No, nothing can be recorded here right now."
HALVES = [["hospital-a", "hospital-b"], ["manufacturer", "wholesaler"]]
POLL_INTERVAL_MS = """() => new Promise((resolve) => {
  const [schedule, send] = [setTimeout, fetch];
  let delay, polls = 0;
  self.setTimeout = (run, ms) => schedule(() => { delay = ms; run(); }, ms);
  self.fetch = (url, options) => {
    if (url.endsWith("/v1/consensus") && ++polls === 2) resolve(delay);
    return send(url, options);
  };
})"""
"""Evaluates to the delay of the timer that starts a poll of the node's condition."""
PLOTTED = """() => [...document.querySelectorAll(".plot")].map((each) => each.plot?.data)"""
CUT_OFF = """() => {
  const send = fetch;
  self.fetch = async (url, options) => url.endsWith("/v1/peers")
    ? new Response(new ReadableStream({start: (body) => body.error(new TypeError("cut off"))}))
    : send(url, options);
}"""
"""Makes one of the page's polls fail after the response's headers have arrived."""
FIELDS = ("transactions_per_s", "commit_latency_ms", "mempool_transactions")


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A separate network, because these tests partition it and change its validators."""
    network = Consortium(tmp_path_factory.mktemp("network") / "testnet")
    network.up()
    yield network
    network.down()


@pytest.fixture
def now(devices: Devices, consortium: Consortium) -> Iterator[Page]:
    page = devices.open(ADMINISTRATOR, "network/now")
    expect(page.locator(".answer")).to_have_text(WORKS)
    yield page
    consortium.local.heal()


def test_blocks_are_listed_newest_first_back_to_genesis(now: Page, consortium: Consortium) -> None:
    height = max(wait(consortium.commit("hospital-a")) for _ in range(41))
    expect(now.get_by_text(f"Block {height} was recorded")).to_be_visible()
    expect(now.locator(".marks .proposed")).to_have_count(40)
    shows_links(now, up=6)
    check(now)
    now.get_by_role("link", name="Blocks").click()
    rows = now.locator("tbody tr")
    for first in (height, height - 20):
        expect(rows.first.get_by_role("link")).to_have_text(f"Block {first}")
        expect(rows.first.get_by_role("cell").last).to_have_text("1")
        now.get_by_role("link", name="Earlier blocks").click()
    expect(rows.last).to_contain_text("The network was founded.")
    now.get_by_role("link", name="Block 0").click()
    expect(now.locator(".answer")).to_contain_text("without transactions")


def find(page: Page, text: object, answer: str) -> None:
    """Searches the blocks, and waits for an `answer` that differs from the previous one."""
    page.get_by_label("Block height or transaction ID").fill(str(text))
    page.get_by_role("button", name="Search").click()
    expect(page.locator(".answer")).to_contain_text(answer)


def test_explorer_finds_a_transaction_and_verifies_its_receipt(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    earlier, height = (wait(consortium.commit("hospital-a")) for _ in range(2))
    other, block = (
        wait(consortium.get("hospital-a", f"/v1/blocks/{n}")) for n in (earlier, height)
    )
    (entry,) = block["transactions"]
    page = devices.open(ADMINISTRATOR, "network/blocks")
    for text, answer in (
        ("../status", "neither a block height"),
        (height + 1_000, "no such block"),
        ("-1", "neither a block height"),
        ("0" * 64, "no such block"),
        (other["hash"], f"Block {earlier} was recorded"),
        ("9" * 30, "neither a block height"),
        (f" {entry['id'].upper()} ", f"took effect in block {height}"),
        (height, f"Block {height} was recorded"),
    ):
        find(page, text, answer)
    row = page.get_by_role("row", name=f"{PrincipalEnroll.__struct_config__.tag} Took effect")
    check(page)
    row.get_by_role("link").click()
    expect(page.get_by_role("status")).to_contain_text("This receipt is genuine")
    check(page)
    with page.expect_download() as saved:
        page.get_by_role("button", name="Download the receipt").click()
    raw = saved.value.path().read_bytes()
    receipt = RECEIPT.decode(raw)
    verified = verify_receipt(receipt, load_genesis(consortium.path / "genesis.json"))
    assert verified.transaction_id.hex() == entry["id"]

    # The node lies: it changes a receipt, or sends a genuine one for another transaction.
    tampered = raw.replace(b"clinician", b"clinicial")
    foreign = wait(consortium.get("hospital-a", f"/v1/receipts/{other['transactions'][0]['id']}"))
    for document, alert in (
        ({"receipt": base64url(tampered)}, "was changed"),
        (foreign, "another transaction"),
    ):
        respond(page, "receipts/*", document)
        page.reload()
        expect(page.get_by_role("alert")).to_contain_text(alert)
        expect(page.get_by_text("This receipt is genuine")).to_have_count(0)

    # A primary includes transactions with an integer that JavaScript cannot represent.
    builder = TransactionBuilder(consortium.network, consortium.wallet(ADMINISTRATOR), random_bytes)
    for _ in range(2):
        builder.open_proposal(ParametersChange((ParameterValue("term_blocks", 2**63 - 1),)))
    rejected = entry | {
        "transaction": {"body": base64url(SIGNED.decode(builder.sign(0).raw).body)},
        "result": {"code": "parameters.out_of_range", "field": "actions[0]"},
    }
    respond(page, "blocks/*", block | {"transactions": [entry] * 50 + [rejected] * 974})
    find(page, height, "with 1,024 transactions")
    expect(page.locator("tbody tr")).to_have_count(50)
    page.get_by_role("button", name="Show more transactions").click()
    hostile = "proposal.open \u00d7 2 Rejected parameters.out_of_range"
    expect(page.get_by_role("row", name=hostile)).to_have_count(50)

    (tmp_path / "receipt").write_bytes(tampered)
    respond(page, "transactions/*", {"id": entry["id"], "status": "pending"})
    find(page, entry["id"], "still waiting for a block")
    page.unroute("**/v1/transactions/*")
    find(page, entry["id"], "took effect")
    page.get_by_role("link", name="Verify a receipt").click()
    page.get_by_label("Receipt or export").set_input_files(tmp_path / "receipt")
    expect(page.locator(".answer")).to_contain_text("was changed")


def base64url(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def respond(page: Page, path: str, document: object) -> None:
    """Answers the page's requests for `/v1/PATH` in place of the node."""

    def fulfill(route: Route) -> None:
        route.fulfill(json=document)

    page.route(f"**/v1/{path}", fulfill)


def shows_links(page: Page, up: int, down: int = 0, unknown: int = 0) -> None:
    """Waits until the diagram's key and its lines show these numbers of links."""
    counts = {"down": down, "up": up, "unknown": unknown}
    key = page.get_by_role("list", name="Links").get_by_role("listitem")
    expect(key).to_have_text([f"Links {state}: {count}" for state, count in counts.items()])
    for state, count in counts.items():
        lines = re.compile(f"^(M[^M]+){{{count}}}$")
        expect(page.locator(f".diagram > svg > .{state}")).to_have_attribute("d", lines)


def marked(page: Page, mark: str) -> Locator:
    """Returns the names of the diagram's nodes that have the class `mark`."""
    return page.locator(f".node.{mark} > title")


def name_of(member: str) -> str:
    return member.replace("-", " ").title()


def test_the_page_polls_often_enough_to_show_a_partition_promptly(
    now: Page, consortium: Consortium
) -> None:
    assert now.evaluate(POLL_INTERVAL_MS) <= 1_000
    wait(partition(load_testnet(consortium.path), HALVES))
    shows(now, STOPPED, "wholesaler: the connection was cut")


def test_partition_shows_the_same_reasons_as_why_stalled(now: Page, consortium: Consortium) -> None:
    consortium.local.partition(*HALVES)
    expect(now.locator(".answer")).to_have_text(STOPPED)
    shows_links(now, up=1, down=4, unknown=1)
    expect(marked(now, "bad")).to_have_text(["Manufacturer", "Wholesaler"])
    explanation = now.locator("#explanation + ul > li")

    def matching_output() -> Any:
        output = consortium.do(ADMINISTRATOR, "why-stalled", "--node", "hospital-a")
        return explanation.all_inner_texts() == output["explanation"] and output

    # The explanation changes again if the primary is in the other half and is replaced.
    message = until(matching_output)
    (reason,) = message["reasons"]
    expect(now.locator(".notice strong")).to_have_text(
        re.compile(re.escape(f"{reason['cause']}."), re.IGNORECASE)
    )
    expect(now.get_by_role("row", name="Hospital B Connected")).to_contain_text("Only Hospital A")
    check(now)
    now.get_by_role("button", name="Deutsch").click()
    expect(explanation.last).to_contain_text("mit dem Testschalter getrennt")
    check(now)
    consortium.local.heal()
    expect(now.locator(".answer")).to_have_text("Ja, das Netz funktioniert.")
    expect(marked(now, "good")).to_have_count(4)


def test_an_unreachable_primary_is_named_and_replaced(
    now: Page, devices: Devices, consortium: Consortium
) -> None:
    def shown_primary(member: str) -> Any:
        """Returns the primary if the diagram and its list agree with the node of `member`."""
        primary = wait(consortium.get(member))["primary"]
        listed = nodes.filter(has_text="Primary").locator("bdi")
        shown = marked(now, "primary").all_text_contents() + listed.all_text_contents()
        return shown == [name_of(primary)] * 2 and primary

    nodes = now.get_by_role("list", name="Nodes").get_by_role("listitem")
    wait(consortium.wait_for_agreement(wait(consortium.commit("hospital-a"))))
    old = until(lambda: shown_primary("hospital-a"))
    member = "hospital-b" if old == "hospital-a" else "hospital-a"
    if member != "hospital-a":
        now.goto(devices.url(f"{member}-administrator", "network/now"))
        shows_links(now, up=6)
    wait(consortium.isolate(old))
    wait(consortium.commit(member))
    expect(now.locator(".answer")).to_have_text(f"Yes, but {name_of(old)} cannot be reached.")
    expect(marked(now, "bad")).to_have_text(name_of(old))
    shows_links(now, up=3, down=3)
    until(lambda: shown_primary(member) not in {False, old}, "another primary")
    expect(nodes.first).to_have_text(f"{name_of(old)} Unreachable")


def test_diagram_of_34_nodes_claims_only_what_the_node_knows(
    now: Page, consortium: Consortium
) -> None:
    """Twenty validators and an observer are in reach, one validator is behind a broken link, and
    eleven validators and an observer are out of reach."""
    near = ["hospital-a", *(f"near-{n}" for n in range(19))]
    far = [*(f"far-{n}" for n in range(10)), "\u05d0" * 500]
    hears = dict.fromkeys(near, (*near, "aside")) | {"hospital-a": near}
    stall = wait(consortium.why_stalled("hospital-a"))
    validators = [
        {"member": each, "connected": each in near, "hears": hears.get(each), "height": None}
        for each in (*near, "aside", *far)
    ]
    observers = [{"member": each, "connected": each == "watching"} for each in ("watching", "gone")]
    respond(now, "consensus", stall | {"validators": validators, "primary": "near-7"})
    respond(now, "peers", {"peers": observers})
    shows_links(now, up=190 + 19 + 1, down=20 * 11 + 1 + 1, unknown=66)
    expect(marked(now, "warning")).to_have_text("aside")
    expect(marked(now, "bad")).to_have_count(12)
    expect(marked(now, "primary")).to_have_text("near-7")
    shows(now, "aside Reachable only through others", "gone Observer Unreachable")
    circles = now.locator(".node > circle:not(.halo)").evaluate_all(
        "(all) => all.map((each) => each.getBoundingClientRect().toJSON())"
    )
    assert len(circles) == 34
    for a, b in combinations(circles, 2):
        assert math.dist((a["x"], a["y"]), (b["x"], b["y"])) >= a["width"]
    shows(now, "19 of 31 others")
    check(now)
    now.unroute_all(behavior="ignoreErrors")


def test_charts_survive_a_reload_and_are_cleared_by_a_restart(
    now: Page, consortium: Consortium
) -> None:
    def plotted() -> Any:
        """Returns the node's samples if they include a commit and the charts show exactly them."""
        samples = wait(consortium.get("hospital-a", "/v1/activity"))["samples"]
        times = [each["time_ms"] for each in samples]
        expected = [[times, [each[field] for each in samples]] for field in FIELDS]
        has_commit = any(each["commit_latency_ms"] for each in samples)
        if samples and not has_commit:
            # A node that stalls on a busy machine records a gap in place of the commit.
            wait(consortium.commit("hospital-a"))
        return has_commit and now.evaluate(PLOTTED) == expected and samples

    wait(consortium.commit("hospital-a"))
    before = until(plotted, poll_s=0.5)
    assert any(each["transactions_per_s"] for each in before)
    now.reload()
    assert before[-1] in until(plotted, poll_s=0.5)

    consortium.kill_and_wait("hospital-a")
    killed_ms = time.time() * 1_000
    try:
        expect(now.locator(".answer")).to_contain_text("(Hospital A) is not responding")
        expect(now.locator(".diagram, .chart")).to_have_count(0)
    finally:
        consortium.testnet("restart", "hospital-a")
    wait(consortium.commit("hospital-a"))
    for sample in until(plotted, poll_s=0.5):
        assert sample["time_ms"] > killed_ms
        assert all((sample[field] or 0) >= 0 for field in FIELDS)
    expect(now.locator(".answer")).to_have_text(WORKS)
    shows_links(now, up=6)


def test_a_node_that_hangs_or_cuts_off_a_response_is_not_shown_as_working(
    now: Page, consortium: Consortium
) -> None:
    consortium.testnet("pause", "hospital-a")
    try:
        expect(now.get_by_role("alert")).to_contain_text("cannot be reached")
        expect(now.get_by_text(WORKS)).to_have_count(0)
        expect(now.locator(".diagram, .chart")).to_have_count(0)
    finally:
        consortium.testnet("resume", "hospital-a")
    expect(now.locator(".answer")).to_have_text(WORKS)
    now.evaluate(CUT_OFF)
    expect(now.locator(".answer")).to_contain_text("(Hospital A) is not responding")


def propose(page: Page, subject: str) -> None:
    page.get_by_label("What do you propose?").select_option(label=subject)
    page.get_by_role("button", name="Submit the proposal").click()
    expect(page.get_by_role("heading", name=subject)).to_be_visible()


def vote(page: Page | Locator, side: str = "In favor") -> None:
    page.get_by_role("radio", name=side).check()
    page.get_by_role("button", name="Cast the vote").click()


def others_agree(consortium: Consortium, *members: str) -> None:
    newest = consortium.do(ADMINISTRATOR, "consortium", "proposal", "list")["proposals"][-1]["id"]
    for member in members:
        consortium.do(f"{member}-administrator", "consortium", "proposal", "vote", newest, "for")


def test_a_proposal_is_declined(devices: Devices) -> None:
    page = devices.open(ADMINISTRATOR, "network/votes")
    propose(page, "Suspend Pharmacy")
    colleague = devices.open(ADMINISTRATOR, "network/votes")
    expect(colleague.locator(".answer")).to_have_text("One proposal is waiting for your vote.")
    vote(page, "Against")
    expect(page.get_by_text("Hospital A: Against")).to_be_visible()
    vote(colleague)
    expect(colleague.get_by_role("alert")).to_contain_text("has already voted")
    other = devices.open("hospital-b-administrator", "network/alerts")
    other.get_by_role("link", name="Suspend Pharmacy").click()
    vote(other, "Against")
    expect(other.get_by_text("Declined on")).to_be_visible()


def test_removes_and_admits_a_validator_with_readiness_statements(
    devices: Devices, consortium: Consortium
) -> None:
    def proof_of(member: str) -> Path:
        theirs = devices.open(f"{member}-administrator", "network/votes")
        with theirs.expect_download() as saved:
            theirs.get_by_role("button", name="Save this node's readiness").click()
        expect(theirs.get_by_role("button", name="Cast the vote")).to_have_count(0)
        return saved.value.path()

    page = devices.open(ADMINISTRATOR, "network/votes")
    for subject, ready, validators in (
        ("Remove Wholesaler from the validator set", ["hospital-b"], 3),
        ("Make Wholesaler a validator", ["wholesaler"], 4),
    ):
        page.get_by_role("link", name="Votes").click()
        propose(page, subject)
        others_agree(consortium, "hospital-b", "manufacturer", "regulator")
        vote(page)
        expect(page.get_by_role("alert")).to_contain_text("Your vote is the deciding one")
        expect(page.get_by_text("3 in favor so far; 4 of 5 needed.")).to_be_visible()
        page.get_by_label("Readiness statements").set_input_files(ROOT / "web" / "package.json")
        vote(page)
        expect(page.get_by_role("alert")).to_contain_text("not a readiness statement")
        check(page)
        page.get_by_label("Readiness statements").set_input_files([*map(proof_of, ready)])
        vote(page)
        expect(page.get_by_role("listitem").filter(has_text=subject)).to_contain_text("Accepted")
        page.get_by_role("link", name="Members").click()
        expect(page.locator(".answer")).to_contain_text(f"{validators} of them confirm blocks")
    check(page)


def test_proposals_describe_their_effect(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    card = card_of("clinic")
    save_card(tmp_path / "card.json", card)
    consortium.do(ADMINISTRATOR, "consortium", "organization", "admit", str(tmp_path / "card.json"))
    consortium.do(ADMINISTRATOR, "consortium", "parameters", "propose", "term_blocks=500")
    consortium.do(ADMINISTRATOR, "consortium", "organization", "prefixes", "pharmacy", "4012345")
    page = devices.open(ADMINISTRATOR, "network/votes")
    prefixes = page.get_by_role("article").filter(has_text="GS1 company prefixes of Pharmacy")
    expect(prefixes).to_contain_text("GS1 company prefixes: 4012345.")
    expect(page.get_by_role("heading", name="Change limits: term_blocks = 500")).to_be_visible()
    joining = page.get_by_role("article").filter(has_text="Admit Clinic to the consortium")
    expect(joining).to_contain_text(card_fingerprint(card))
    check(page)
    vote(joining)
    expect(joining).to_contain_text("Hospital A: In favor")


def test_proposal_to_restore_a_member_shows_its_name_and_the_fingerprint(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    new = new_organization("pharmacy", "Any name", "pharmacy", random_bytes, with_node=False)
    card = for_restore(new, consortium.network.genesis_hash, None, random_bytes).card(())
    save_card(tmp_path / "card.json", card)
    organization = (ADMINISTRATOR, "consortium", "organization")
    voters = ("hospital-a", "hospital-b", "manufacturer", "regulator")
    consortium.do(*organization, "suspend", "pharmacy")
    others_agree(consortium, *voters)
    consortium.do(*organization, "restore", "pharmacy", str(tmp_path / "card.json"))
    page = devices.open(ADMINISTRATOR, "network/votes")
    restore = page.get_by_role("article").filter(has_text="Give Pharmacy new administrators")
    expect(restore).to_contain_text("The creator of the new keys would control pharmacy.")
    expect(restore).to_contain_text(card_fingerprint(card))
    check(page)
    others_agree(consortium, *voters)


def test_proposal_to_remove_a_member_shows_the_loss(
    devices: Devices, consortium: Consortium
) -> None:
    consortium.do(
        ADMINISTRATOR,
        "consortium",
        "organization",
        "remove",
        "pharmacy",
        "--loss",
        "Its <b>notes</b>",
    )
    page = devices.open(ADMINISTRATOR, "network/votes")
    card = page.get_by_role("article").filter(has_text="Remove Pharmacy from the consortium")
    expect(card).to_contain_text("There is no successor.")
    expect(card.locator("blockquote")).to_have_text("Its <b>notes</b>")
    check(page)
    vote(card)
    expect(card).to_contain_text("Hospital A: In favor")
    others_agree(consortium, "hospital-b", "manufacturer", "regulator")
    later = devices.open(ADMINISTRATOR, "network/votes")
    expect(later.get_by_role("listitem").filter(has_text="Remove Pharmacy")).to_contain_text(
        "Accepted"
    )
    expect(later.get_by_role("option", name="Suspend Pharmacy")).to_have_count(0)


def test_recount_applies_a_proposal_after_an_absent_member_is_suspended(
    devices: Devices, consortium: Consortium
) -> None:
    # An earlier test may have removed the pharmacy.
    listed = consortium.do(ADMINISTRATOR, "consortium", "organization", "list")["organizations"]
    members = [each["id"] for each in listed]
    voters = [each for each in members if each not in {"wholesaler", "regulator"}]
    consortium.do(ADMINISTRATOR, "consortium", "parameters", "propose", "actions_max=999")
    others_agree(consortium, *voters)
    page = devices.open(ADMINISTRATOR, "network/votes")
    card = page.get_by_role("article").filter(has_text="actions_max = 999")
    expect(card).to_contain_text(f"{len(voters) + 1} of {len(members)} needed.")
    expect(card.get_by_role("button", name="Count the votes again")).to_have_count(0)

    consortium.do(ADMINISTRATOR, "consortium", "organization", "suspend", "wholesaler")
    others_agree(consortium, *voters)
    page = devices.open(ADMINISTRATOR, "network/votes")
    page.get_by_role("button", name="Count the votes again").click()
    ended = page.get_by_role("listitem").filter(has_text="actions_max = 999")
    expect(ended).to_contain_text("Accepted")
    check(page)
