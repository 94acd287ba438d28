"""Charts that 0.1.0rc1 built from messages stay as they are, and new messages continue them."""

import json
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

import pytest

from medlock import LocalNetwork
from tests.network.harness import running
from tests.upgrade.saved_feed import (
    CONTINUED,
    FEEDS,
    FOLDER,
    HOSPITAL,
    LATE,
    LOCAL,
    Feed,
    chart,
    get,
    send,
)
from tests.upgrade.saved_network import unpack

pytestmark = [pytest.mark.network, pytest.mark.slow, pytest.mark.gate]
Chart = dict[str, Any]
SAVED: dict[str, Chart] = json.loads((FOLDER / "charts.json").read_bytes())


@pytest.fixture(scope="module")
def upgraded(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[LocalNetwork, dict[str, Chart]]]:
    """The upgraded network, and its charts before any new message."""
    saved = unpack(tmp_path_factory.mktemp("upgrade") / "testnet", FOLDER)
    config = saved.path / HOSPITAL / "node.toml"
    laboratory = "[hl7v2.senders.laboratory]\n"
    settings = config.read_text().replace(laboratory, f'{laboratory}time_zone = "UTC"\n')
    config.write_text(settings)
    with running(saved.path, "--upgrade", names=(HOSPITAL,)) as started:
        network = started.local
        yield network, {feed.number: chart(network, feed) for feed in FEEDS}


@pytest.fixture
def network(upgraded: tuple[LocalNetwork, dict[str, Chart]]) -> LocalNetwork:
    return upgraded[0]


def changed_by(network: LocalNetwork, feed: Feed, message: str) -> dict[str, Any]:
    """Sends a message, and returns the one resource of each type that it changes. Only a file may
    be new."""
    before = chart(network, feed)
    assert send(network, message) == "AA"
    changed = {}
    for name, resource in chart(network, feed).items():
        kind = resource["resourceType"]
        assert name in before or kind == "Binary"
        if resource != before.get(name):
            assert kind not in changed
            changed[kind] = resource
    return changed


def texts(resources: Chart, code: str) -> list[tuple[str, str]]:
    """Returns the status and text of each result with `code` that is not canceled."""
    return [
        (resource["status"], resource["valueString"])
        for name, resource in resources.items()
        if name.startswith("Observation/")
        and resource["code"]["coding"][0]["code"] == code
        and resource["status"] != "cancelled"
    ]


def test_charts_look_the_same(upgraded: tuple[LocalNetwork, dict[str, Chart]]) -> None:
    assert upgraded[1] == SAVED


def test_repeating_the_old_messages_changes_nothing(network: LocalNetwork) -> None:
    before = chart(network, LATE)
    for message in LATE.before_the_upgrade():
        assert send(network, message) == "AA"
    assert chart(network, LATE) == before


def test_a_visit_and_its_diagnosis_continue(network: LocalNetwork) -> None:
    feed = CONTINUED
    discharge = feed.visit("A03", 30, "WARD4", "DG1|1||J18.9^Pneumonia^I10|||F")
    changed = changed_by(network, feed, discharge)
    assert changed.keys() == {"Encounter", "Condition"}
    assert changed["Encounter"]["status"] == "finished"
    assert changed["Condition"]["verificationStatus"]["coding"][0]["code"] == "confirmed"


def test_an_allergy_continues(network: LocalNetwork) -> None:
    changed = changed_by(network, CONTINUED, CONTINUED.allergy(31, "U", "Anaphylaxis"))
    assert changed.keys() == {"AllergyIntolerance"}
    assert "Anaphylaxis" in json.dumps(changed["AllergyIntolerance"]["reaction"])


@pytest.mark.parametrize("feed", [CONTINUED, LOCAL], ids=["offset", "time zone"])
def test_a_corrected_result_is_corrected_again(network: LocalNetwork, feed: Feed) -> None:
    changed = changed_by(network, feed, feed.potassium(32, "C", "4.6"))
    assert changed["Observation"]["valueQuantity"]["value"] == 4.6


def test_an_order_continues(network: LocalNetwork) -> None:
    changed = changed_by(network, CONTINUED, CONTINUED.order(33, "DC", "500"))
    assert changed["MedicationRequest"]["status"] == "stopped"


@pytest.mark.parametrize("feed", [CONTINUED, LOCAL], ids=["offset", "the machine's time zone"])
def test_a_dose_continues(network: LocalNetwork, feed: Feed) -> None:
    changed = changed_by(network, feed, feed.dose(34, "U", "LOT2"))
    assert changed["Immunization"]["lotNumber"] == "LOT2"


def test_a_document_continues(network: LocalNetwork) -> None:
    changed = changed_by(network, CONTINUED, CONTINUED.document("T08", 35, "Recovered."))
    (content,) = changed["DocumentReference"]["content"]
    assert content["attachment"]["url"] == f"Binary/{changed['Binary']['id']}"
    assert b64decode(changed["Binary"]["data"]) == b"Recovered."


@pytest.mark.parametrize("feed", [CONTINUED, LOCAL], ids=["offset", "time zone"])
@pytest.mark.parametrize(
    ("kind", "department", "status"), [("ST", "", "final"), ("TX", "RAD", "corrected")]
)
def test_a_text_replaces_all_lines_that_were_stored_apart(
    network: LocalNetwork, feed: Feed, kind: str, department: str, status: str
) -> None:
    assert len(texts(SAVED[feed.number], kind)) == 3
    text = feed.text(36, status[0].upper(), kind, "There is", "no finding.", department=department)
    assert send(network, text) == "AA"
    assert texts(chart(network, feed), kind) == [(status, "There is\nno finding.")]


@pytest.mark.parametrize(
    "message",
    [
        LATE.visit("A08", 9, "EMERGENCY"),
        LATE.allergy(9, "U", "Anaphylaxis"),
        LATE.potassium(13, "C", "5.5"),
        LATE.order(9, "XO", "250"),
        LATE.dose(9, "U", "LOT0"),
        LATE.document("T08", 9, "Draft."),
        LATE.text(9, "P", "ST", "Not yet", "read."),
    ],
    ids=["visit", "allergy", "result", "order", "dose", "document", "text"],
)
def test_an_older_message_changes_nothing_and_goes_to_the_inbox(
    network: LocalNetwork, message: str
) -> None:
    def inbox() -> list[str]:
        return [entry["code"] for entry in get(network, "/v1/rejected-messages")["items"]]

    before, listed = chart(network, LATE), inbox()
    assert send(network, message) == "AA"
    assert chart(network, LATE) == before
    assert inbox() == ["hl7v2.not_applied", *listed]
