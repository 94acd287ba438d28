"""Genesis files and cards round-trip, and errors in invalid ones name the field."""

import json
import stat
from pathlib import Path

import pytest

from chain.errors import InvalidMessage
from client.genesis_file import (
    load_card,
    load_genesis,
    save_card,
    save_genesis,
)
from tests.client.harness import Consortium
from tests.ledger.governance_harness import card_of
from tests.support.signatures import BLANK_KEY


def failure_of(path: Path) -> tuple[str, str]:
    with pytest.raises(InvalidMessage) as caught:
        load_genesis(path)
    return caught.value.code, caught.value.field


def test_round_trips(tmp_path: Path, consortium: Consortium) -> None:
    path = tmp_path / "genesis.json"
    save_genesis(path, consortium.genesis)
    assert load_genesis(path).hash == consortium.genesis.hash
    assert stat.S_IMODE(path.stat().st_mode) == 0o644
    signed = card_of("laboratory")
    save_card(path, signed)
    assert load_card(path) == signed


def test_invalid_file_error_names_the_field(tmp_path: Path, consortium: Consortium) -> None:
    path = tmp_path / "genesis.json"
    save_genesis(path, consortium.genesis)
    document = json.loads(path.read_bytes())

    document["members"][0]["principals"][0]["signing_key"] = BLANK_KEY.hex()
    path.write_text(json.dumps(document))
    assert failure_of(path) == ("key.invalid_point", "members[0].principals[0].signing_key")

    document["members"][0]["nickname"] = "A"
    path.write_text(json.dumps(document))
    assert failure_of(path)[0] == "document.unknown_field"

    for raw in (b"", b"[" * 50_000, b"\xff", b"{"):
        path.write_bytes(raw)
        assert failure_of(path)[0] == "document.malformed"
    path.write_bytes(b" " * ((8 << 20) + 1))
    assert failure_of(path)[0] == "document.too_large"


def test_missing_file_raises_os_error(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        load_genesis(tmp_path / "none.json")
