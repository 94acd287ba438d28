"""No node's files have a sample patient's data in plaintext. This needs no third-party files."""

import asyncio
import json
from pathlib import Path

import pytest

from tests.network.harness import NODES, running
from tests.network.plaintext import find_in_files, personal_strings, read_all_files

pytestmark = [pytest.mark.network, pytest.mark.slow]
SAMPLE = Path(__file__).parents[3] / "configs" / "samples" / "patient" / "patient.json"


@pytest.mark.guarantee("G3")
@pytest.mark.gate
def test_no_node_stores_the_sample_in_plaintext(tmp_path: Path) -> None:
    strings = set(personal_strings(json.loads(SAMPLE.read_bytes())))
    assert find_in_files(SAMPLE.parent, strings), "the search must find plaintext"
    with running(tmp_path / "testnet", "--set", "storage.leveldb_compression=none") as network:
        put = network.run("record", "put", SAMPLE, "--as", "hospital-a", "--json").document
        asyncio.run(network.wait_for_agreement(put["height"], idle=True))
        assert b"medlock-testnet" in read_all_files(network.path / "hospital-a" / "data")
        for node in NODES:
            assert not find_in_files(network.path / node, strings)
