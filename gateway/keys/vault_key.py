"""The vault key: 32 random bytes in a file encrypted with the node's key passphrase."""

from pathlib import Path
from typing import Final

from client.crypto.sealing import Random
from client.errors import WalletError
from client.files import read_bounded, write_atomically
from client.wallets.encrypted_file import limits_of, lock, unlock
from node.operator.errors import InsecurePermissions, KeysUnavailable
from node.operator.keys import SERVICE_WALLET

VAULT_KEY: Final = "gateway.key"
KEY_BYTES: Final = 32
_FILE_BYTES_MAX: Final = 4_096
_WALLET_BYTES_MAX: Final = 64 << 20


def open_vault_key(keys_path: Path, passphrase: bytes, random: Random, *, may_make: bool) -> bytes:
    """Returns the vault key in `keys_path`, creating it if it is missing and `may_make` is true.

    A new key file uses the service wallet's KDF limits. Raises `OperatorError` (E009, E010).
    """
    path = keys_path / VAULT_KEY
    if not path.exists():
        if not may_make:
            raise KeysUnavailable(
                f"cannot open the gateway's vault because {path} is missing",
                fix=(
                    "restore the file from a backup, or move DIR/gateway away to rebuild the "
                    "keys and the index from the chain"
                ),
            )
        return _make(path, passphrase, random)
    if path.stat().st_mode & 0o077:
        raise InsecurePermissions(f"{path} is accessible to other users", fix=f"chmod 600 {path}")
    try:
        key = unlock("medlock-gateway", read_bounded(path, _FILE_BYTES_MAX), passphrase)
    except OSError as error:
        raise KeysUnavailable(f"{path}: {error.strerror}") from None
    except WalletError as error:
        raise KeysUnavailable(f"{path}: {error.cause}") from None
    if len(key) != KEY_BYTES:
        raise KeysUnavailable(f"{path} does not contain a vault key")
    return key


def _make(path: Path, passphrase: bytes, random: Random) -> bytes:
    wallet = path.with_name(SERVICE_WALLET)
    try:
        limits = limits_of(read_bounded(wallet, _WALLET_BYTES_MAX))
        key = random(KEY_BYTES)
        write_atomically(path, lock("medlock-gateway", key, passphrase, limits, random))
    except OSError as error:
        raise KeysUnavailable(f"{path}: {error.strerror}") from None
    except WalletError as error:
        raise KeysUnavailable(f"{wallet}: {error.cause}") from None
    return key
