"""`medlock wallet new`, `show` and `export`."""

from pathlib import Path

import pytest

from client.wallets.wallet import decrypt_wallet
from tests.cli.member_commands import FAST
from tests.cli.terminal import Terminal, descriptor


def test_wallet_can_be_created_shown_and_exported(
    medlock: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.keys.wallet.MODERATE", FAST)
    path = tmp_path / "marisol.wallet"
    made = medlock.run("wallet", "new", path, "--passphrase-fd", descriptor(b"one\n"), "--json")
    assert made.code == 0, made.err
    assert path.stat().st_mode & 0o777 == 0o600
    card = medlock.run(
        "wallet", "show", path, "--card", "--passphrase-fd", descriptor(b"one"), "--json"
    ).document
    assert card == made.document["card"]
    assert card["kind"] == "patient"
    wrong = medlock.run("wallet", "show", path, "--passphrase-fd", descriptor(b"two"), "--json")
    assert (wrong.code, wrong.error["number"]) == (5, "E031")
    copied = medlock.run(
        *("wallet", "export", path, "-o", tmp_path / "copy.wallet"),
        *("--passphrase-fd", descriptor(b"one"), "--new-passphrase-fd", descriptor(b"three")),
    )
    assert copied.code == 0, copied.err
    original = decrypt_wallet(path.read_bytes(), b"one")
    assert decrypt_wallet((tmp_path / "copy.wallet").read_bytes(), b"three") == original
    text = made.out + card["id"]
    assert original.signing_seed.hex() not in text


def test_wallet_new_never_overwrites_a_file(medlock: Terminal, tmp_path: Path) -> None:
    path = tmp_path / "a.wallet"
    path.write_bytes(b"precious")
    new = medlock.run("wallet", "new", path, "--passphrase-fd", descriptor(b"x"), "--json")
    assert new.code == 2
    assert path.read_bytes() == b"precious"
