"""The network pages for administrators."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from chain.card import card_fingerprint
from client.genesis_file import save_card
from node.operator.keys import for_restore, new_organization
from testnet.network import partition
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
    consortium.testnet("heal")


def test_blocks_are_listed_newest_first_back_to_genesis(now: Page, consortium: Consortium) -> None:
    height = max(wait(consortium.commit("hospital-a")) for _ in range(41))
    expect(now.get_by_text(f"Block {height} was recorded")).to_be_visible()
    expect(now.locator(".marks .proposed")).to_have_count(40)
    check(now)
    now.get_by_role("link", name="Blocks").click()
    for first in (height, height - 20):
        expect(now.get_by_role("listitem").first).to_contain_text(f"Block {first} ")
        expect(now.get_by_role("listitem").first).to_contain_text("One transaction, proposed by")
        now.get_by_role("link", name="Earlier blocks").click()
    expect(now.get_by_role("listitem").last).to_contain_text("The network was founded.")


def test_the_page_polls_often_enough_to_show_a_partition_promptly(
    now: Page, consortium: Consortium
) -> None:
    assert now.evaluate(POLL_INTERVAL_MS) <= 1_000
    wait(partition(load_testnet(consortium.path), HALVES))
    shows(now, STOPPED, "wholesaler: the connection was cut")


def test_partition_shows_the_same_reasons_as_why_stalled(now: Page, consortium: Consortium) -> None:
    wait(partition(load_testnet(consortium.path), HALVES))
    expect(now.locator(".answer")).to_have_text(STOPPED)

    def matching_output() -> Any:
        output = consortium.do(ADMINISTRATOR, "why-stalled", "--node", "hospital-a")
        return now.get_by_role("listitem").all_inner_texts() == output["explanation"] and output

    # The explanation changes again if the primary is in the other half and is replaced.
    message = until(matching_output)
    (reason,) = message["reasons"]
    expect(now.locator(".notice strong")).to_have_text(
        re.compile(re.escape(f"{reason['cause']}."), re.IGNORECASE)
    )
    expect(now.get_by_role("row", name="Hospital B Connected")).to_contain_text("Only Hospital A")
    check(now)
    now.get_by_role("button", name="Deutsch").click()
    expect(now.get_by_role("listitem").last).to_contain_text("mit dem Testschalter getrennt")
    check(now)
    consortium.testnet("heal")
    expect(now.locator(".answer")).to_have_text("Ja, das Netz funktioniert.")


def test_one_unreachable_member_does_not_stop_the_network(
    now: Page, consortium: Consortium
) -> None:
    wait(consortium.isolate("wholesaler"))
    expect(now.locator(".answer")).to_have_text("Yes, but Wholesaler cannot be reached.")


def test_a_node_that_hangs_is_not_shown_as_working(now: Page, consortium: Consortium) -> None:
    consortium.testnet("pause", "hospital-a")
    try:
        expect(now.get_by_role("alert")).to_contain_text("cannot be reached")
        expect(now.get_by_text(WORKS)).to_have_count(0)
    finally:
        consortium.testnet("resume", "hospital-a")
    expect(now.locator(".answer")).to_have_text(WORKS)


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
