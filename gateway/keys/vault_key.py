"""The vault's key: 32 random bytes in a file that is encrypted with the passphrase of the node's
keys.

Must not know what is in the vault.
"""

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
    """The key in `keys_path`; creates one if there is none and `may_make` (there is no vault yet).

    Uses the same key derivation limits as the service wallet. Raises `OperatorError` (E009, E010).
    """
    path = keys_path / VAULT_KEY
    if not path.exists():
        if not may_make:
            raise KeysUnavailable(
                f"{path} is missing, without which the gateway's vault cannot be opened",
                fix="restore it from a copy; or move DIR/gateway away: keys are then found again "
                "from the chain, and the index is built anew",
            )
        return _make(path, passphrase, random)
    if path.stat().st_mode & 0o077:
        raise InsecurePermissions(f"{path} can be read by others", fix=f"chmod 600 {path}")
    try:
        key = unlock("medlock-gateway", read_bounded(path, _FILE_BYTES_MAX), passphrase)
    except OSError as error:
        raise KeysUnavailable(f"{path}: {error.strerror}") from None
    except WalletError as error:
        raise KeysUnavailable(f"{path}: {error.cause}") from None
    if len(key) != KEY_BYTES:
        raise KeysUnavailable(f"{path} is not the key of a vault")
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
