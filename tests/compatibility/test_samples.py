"""This version opens the files that each version so far has saved with `scripts/compatibility`."""

from pathlib import Path
from typing import Any

import pytest

from node.operator.software import VERSION
from tests.cli.terminal import Terminal
from tests.compatibility.commands import PATIENT, agree_to_switch, ok, running
from tests.compatibility.samples import VERSIONS, make, unpack

VIAL = "https://id.gs1.org/01/09521141101278/21/V0001"


@pytest.fixture(params=VERSIONS)
def ids(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    return unpack(request.param, tmp_path)


@pytest.mark.gate
def test_node_directory_and_wallet(medlock: Terminal, ids: Any) -> None:
    ok(medlock, "inspect --deep --dir node")
    agree_to_switch(medlock, "node")
    ok(medlock, "config validate --dir node")
    found = medlock.run("doctor", "--dir", "node", "--json").document["findings"]
    assert [finding["code"] for finding in found] == ["config.development"]
    with running(medlock, "node") as get:
        assert "Asthma" in ok(medlock, f"record get {ids['record']} {PATIENT}")
        assert "hospital-b" in ok(medlock, f"consent list {PATIENT}")
        assert ok(medlock, f"erasure status {ids['erasure']} {PATIENT}").startswith("erased")
        erased = medlock.run("record", "get", ids["erased"], *PATIENT.split(), "--json")
        assert erased.error["code"] == "attachment.erased"
        conditions = get("/fhir/R4/Condition?patient.family=Lovelace")["entry"]
        assert [each["resource"]["code"]["text"] for each in conditions] == ["Asthma"]
        results = get("/epcis/queries/received/events")["epcisBody"]["queryResults"]
        assert [each["epcList"] for each in results["resultsBody"]["eventList"]] == [[VIAL]]


@pytest.mark.gate
def test_backup_and_export(medlock: Terminal, ids: Any) -> None:
    verified = ok(medlock, "chain verify chain.bin --genesis node/genesis.json")
    assert verified.startswith(f"VALID height {ids['height']},")
    ok(medlock, "backup restore backup.bin --dir restored --passphrase-file passphrase")
    ok(medlock, "chain import chain.bin --dir restored")
    # A restored node fetches the ciphertext from its peers, but this one has none.
    Path("node/attachments").replace("restored/attachments")
    agree_to_switch(medlock, "restored")
    with running(medlock, "restored") as get:
        assert get("/epcis/queries/received")["query"] == {"EQ_bizStep": ["receiving"]}
        assert "hospital-a" in ok(medlock, f"supply locate {VIAL} --dir restored")
        assert ids["consent"] in ok(medlock, "consent list --dir restored --as ./patient.wallet")


def test_receipt(medlock: Terminal, ids: Any) -> None:
    verified = ok(medlock, "receipt verify receipt.bin --genesis node/genesis.json --json")
    assert ids["transaction"] in verified


def test_this_version_has_samples() -> None:
    assert VERSION in VERSIONS or ".dev" in VERSION, "run scripts/compatibility"


def test_saved_samples_are_never_replaced(tmp_path: Path) -> None:
    saved = tmp_path / "0.1.0rc1"
    saved.mkdir()
    with pytest.raises(SystemExit, match="raise the version"):
        make(saved)
    assert not any(saved.iterdir())
