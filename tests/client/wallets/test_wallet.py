"""Tests that a wallet file needs its passphrase, reveals nothing, and is written atomically."""

import json
import os
import stat
import threading
import traceback
from pathlib import Path

import msgspec
import pytest

from chain.keys import SigningKey
from client.crypto.category import CategoryKey, CategoryName
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import WalletError
from client.files import write_atomically
from client.wallets.encrypted_file import KdfLimits
from client.wallets.wallet import (
    Wallet,
    card,
    decrypt_wallet,
    encrypt_wallet,
    load_wallet,
    new_wallet,
    recipient,
    save_wallet,
    show_document,
    update_wallet,
)
from ledger.ids import organization_owner
from tests.support.randomness import random_bytes

PASSPHRASE = b"correct horse CANARY"
NAME = CategoryName(b"p" * 16, b"c" * 16, organization_owner("hospital-a"), 0)
KEY = CategoryKey(NAME, b"CANARY".ljust(32, b"."))


@pytest.fixture
def wallet(rng: Random) -> Wallet:
    organization_key = new_private_key(rng)
    fresh = new_wallet("service", "hospital-a", rng, organization_keys=(organization_key,))
    seeded = msgspec.structs.replace(fresh, signing_seed=b"CANARY".ljust(32, b"!"))
    return seeded.with_category_key(KEY)


@pytest.fixture
def raw(wallet: Wallet, fast: KdfLimits, rng: Random) -> bytes:
    return encrypt_wallet(wallet, PASSPHRASE, fast, rng)


def failure(raw: bytes, passphrase: bytes = PASSPHRASE) -> WalletError:
    with pytest.raises(WalletError) as caught:
        decrypt_wallet(raw, passphrase)
    return caught.value


def test_round_trip(wallet: Wallet, raw: bytes) -> None:
    assert decrypt_wallet(raw, PASSPHRASE) == wallet
    assert b"CANARY" not in raw
    assert b"hospital-a" not in raw


def test_wrong_passphrase_fails(raw: bytes) -> None:
    for wrong in (b"", PASSPHRASE + b" ", PASSPHRASE[:-1], PASSPHRASE.lower()):
        assert failure(raw, wrong).code == "wallet.does_not_open"


def test_detects_flipped_bytes(raw: bytes) -> None:
    places = [*range(130), *range(130, len(raw), 41), len(raw) - 1]
    for place in places:
        corrupted = bytearray(raw)
        corrupted[place] ^= 1 << (place % 8)
        assert failure(bytes(corrupted)).code in {
            "wallet.does_not_open",
            "wallet.malformed",
            "codec.version_unsupported",
        }


@pytest.mark.parametrize("cut", [b"", b"\x01", b"{}", b"\x01\x92\xc4\x00\xc4\x00", b"\x02\x90"])
def test_rejects_files_that_are_not_wallets(cut: bytes) -> None:
    assert failure(cut).code == "wallet.malformed"


def test_rejects_excessive_kdf_limits(
    wallet: Wallet, rng: Random, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "client.wallets.encrypted_file._derive", lambda passphrase, header: bytes(32)
    )
    greedy = encrypt_wallet(wallet, PASSPHRASE, KdfLimits(1, 2 << 30), rng)
    assert failure(greedy).code == "wallet.malformed"
    slow = encrypt_wallet(wallet, PASSPHRASE, KdfLimits(1_000, 8_192), rng)
    assert failure(slow).code == "wallet.malformed"


def test_uses_the_kdf_limits_in_the_header(wallet: Wallet, rng: Random) -> None:
    expensive = encrypt_wallet(wallet, PASSPHRASE, KdfLimits(2, 16_384), rng)
    assert decrypt_wallet(expensive, PASSPHRASE) == wallet


def test_each_encryption_is_randomized(wallet: Wallet, fast: KdfLimits) -> None:
    first, second = (encrypt_wallet(wallet, PASSPHRASE, fast, random_bytes) for _ in range(2))
    assert first[-200:] != second[-200:]


def test_file_is_private_and_never_overwrites_another(
    tmp_path: Path, wallet: Wallet, fast: KdfLimits, rng: Random
) -> None:
    path = tmp_path / "a.wallet"
    old = os.umask(0)
    try:
        save_wallet(path, wallet, PASSPHRASE, rng, fast)
    finally:
        os.umask(old)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert load_wallet(path, PASSPHRASE) == wallet
    with pytest.raises(WalletError) as caught:
        save_wallet(path, wallet, b"other", rng, fast)
    assert caught.value.code == "wallet.exists"
    assert load_wallet(path, PASSPHRASE) == wallet


def test_failed_write_keeps_the_old_file(
    tmp_path: Path,
    wallet: Wallet,
    fast: KdfLimits,
    rng: Random,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    path = tmp_path / "a.wallet"
    save_wallet(path, wallet, PASSPHRASE, rng, fast)

    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr("os.fsync", full)
        with pytest.raises(OSError, match="No space"):
            update_wallet(path, PASSPHRASE, rng, lambda each: each.without_patient(b"p" * 16))
    assert load_wallet(path, PASSPHRASE) == wallet
    assert {each.name for each in tmp_path.iterdir()} == {"a.wallet", ".a.wallet.lock"}


def test_concurrent_updates_are_all_kept(tmp_path: Path, wallet: Wallet, fast: KdfLimits) -> None:
    path = tmp_path / "a.wallet"
    save_wallet(path, wallet, PASSPHRASE, random_bytes, fast)

    def add(index: int) -> None:
        key = CategoryKey(msgspec.structs.replace(NAME, epoch=10 + index), KEY.secret)
        update_wallet(path, PASSPHRASE, random_bytes, lambda each: each.with_category_key(key))

    threads = [threading.Thread(target=add, args=(index,)) for index in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    kept = load_wallet(path, PASSPHRASE)
    assert {key.name.epoch for key in kept.category_keys} >= set(range(10, 18))


def test_update_keeps_the_limits_and_needs_the_passphrase(
    tmp_path: Path, wallet: Wallet, rng: Random
) -> None:
    path = tmp_path / "a.wallet"
    save_wallet(path, wallet, PASSPHRASE, rng, KdfLimits(2, 16_384))
    with pytest.raises(WalletError):
        update_wallet(path, b"wrong", rng, lambda each: each)
    size = path.stat().st_size
    update_wallet(path, PASSPHRASE, rng, lambda each: each.without_patient(b"p" * 16))
    kept = load_wallet(path, PASSPHRASE)
    assert path.stat().st_size < size
    assert kept.category_key(NAME) is None


def test_missing_folder_error_names_the_given_path(tmp_path: Path) -> None:
    path = tmp_path / "none" / "receipt"
    with pytest.raises(FileNotFoundError) as caught:
        write_atomically(path, b"x")
    assert caught.value.filename == str(path)


def test_missing_file_error_names_the_path(tmp_path: Path) -> None:
    with pytest.raises(WalletError) as caught:
        load_wallet(tmp_path / "none", PASSPHRASE)
    assert caught.value.code == "wallet.unreadable"
    assert caught.value.field.endswith("none")


def test_secrets_never_appear_in_output(wallet: Wallet, raw: bytes) -> None:
    shown = json.dumps(show_document(wallet))
    secrets = [wallet.signing_seed.hex(), KEY.secret.hex(), wallet.encryption_keys[0].secret.hex()]
    for text in (repr(wallet), str(wallet), repr(vars), shown):
        assert "CANARY" not in text
        assert not any(secret in text for secret in secrets)
    assert wallet.__rich_repr__() == []
    error = failure(raw, b"CANARY guess")
    assert "CANARY" not in "".join(traceback.format_exception(error))


def test_card_has_only_public_keys(wallet: Wallet) -> None:
    shown = card(wallet)
    assert shown.signing_key == SigningKey(wallet.signing_seed).public
    assert shown.encryption_key == wallet.encryption_keys[0].public
    assert recipient(wallet).id == shown.id == wallet.principal


def test_current_key_is_the_newest_epoch_of_the_first_category(wallet: Wallet) -> None:
    def key(category: bytes, epoch: int, author: bytes = NAME.author) -> CategoryKey:
        return CategoryKey(CategoryName(b"p" * 16, category * 16, author, epoch), bytes(32))

    more = wallet
    for each in (key(b"d", 7), key(b"c", 2), key(b"c", 1), key(b"c", 9, b"x" * 16)):
        more = more.with_category_key(each)
    assert more.current_key(b"p" * 16) == key(b"c", 2)
    assert more.current_key(b"p" * 16, b"d" * 16) == key(b"d", 7)
    assert more.current_key(b"z" * 16) is None


def test_rejects_a_wallet_with_a_key_of_the_wrong_length(
    wallet: Wallet, fast: KdfLimits, rng: Random
) -> None:
    corrupted = msgspec.structs.replace(wallet, encryption_keys=(PrivateKey(2, bytes(96)),))
    assert failure(encrypt_wallet(corrupted, PASSPHRASE, fast, rng)).code == "wallet.malformed"
