"""This version opens the files that each version so far has saved with `scripts/compatibility`."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from node.operator.software import VERSION
from testnet.processes import wait_until
from tests.cli.terminal import Terminal
from tests.compatibility.samples import VERSIONS, make, request, unpack

PATIENT = "--dir node --as ./patient.wallet"
VIAL = "https://id.gs1.org/01/09521141101278/21/V0001"


@pytest.fixture(params=VERSIONS)
def ids(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    return unpack(request.param, tmp_path)


def ok(medlock: Terminal, command: str) -> str:
    outcome = medlock.run(*command.split())
    assert outcome.code == 0, outcome.err + outcome.out
    return outcome.out


@contextmanager
def running(medlock: Terminal, directory: str) -> Iterator[Callable[[str], Any]]:
    """Runs the node in `directory`, and yields a function that gets a path of its API."""
    # Without -P, the folder node/supply would hide the package of that name.
    command = [sys.executable, "-P", "-m", "medlock", "run", "--dir", directory]
    with subprocess.Popen(command) as node:
        try:
            log = Path(directory, "log/node.log")
            wait_until(
                lambda: node.poll() or (log.exists() and "node is up" in log.read_text()), 60
            )
            wait_until(lambda: not Path(directory, "recovering").exists(), 60)
            token = ok(
                medlock, f"wallet token --dir {directory} --as {directory}/keys/service.wallet"
            ).strip()
            yield lambda path: request(f"http://{os.environ['MEDLOCK_API_LISTEN']}{path}", token)
        finally:
            node.kill()


def agree_to_switch(medlock: Terminal, directory: str) -> None:
    """Sets `switch_after` to the node's last block. A later chain ignores the setting."""
    inspected = medlock.run("inspect", "--dir", directory, "--json").document
    config = Path(directory, "node.toml")
    config.write_text(f'switch_after = "{inspected["chain"]["block_hash"]}"\n{config.read_text()}')


def test_node_directory_and_wallet(medlock: Terminal, ids: Any) -> None:
    ok(medlock, "inspect --deep --dir node")
    agree_to_switch(medlock, "node")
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
