"""Passphrase-encrypted files, consisting of a plaintext header and a ciphertext.

The cipher is XChaCha20-Poly1305 with a key derived by Argon2id (RFC 9106). The header is
authenticated and names the file's kind, so one kind of file cannot be substituted for another.
"""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

from msgspec import Meta
from nacl import bindings, pwhash
from nacl.exceptions import CryptoError
from nacl.exceptions import RuntimeError as SodiumRuntimeError

from chain.codec import NEWER_FORMAT, Codec, Record
from chain.errors import InvalidMessage
from client.crypto.sealing import Random
from client.errors import WalletError

PLAIN_BYTES_MAX: Final = 64 << 20
FILE_BYTES_MAX: Final = PLAIN_BYTES_MAX + 1_024
MEMORY_BYTES_MAX: Final = 1 << 30
OPERATIONS_MAX: Final = 16

_SALT_BYTES: Final = pwhash.argon2id.SALTBYTES
_NONCE_BYTES: Final = bindings.crypto_aead_xchacha20poly1305_ietf_NPUBBYTES
_KEY_BYTES: Final = bindings.crypto_aead_xchacha20poly1305_ietf_KEYBYTES

Kind = Literal["medlock-wallet", "medlock-gateway", "medlock-backup"]


@dataclass(frozen=True, slots=True)
class KdfLimits:
    """The Argon2id cost of one passphrase guess: passes and memory size (RFC 9106 §3.1)."""

    operations: int
    memory_bytes: int


MODERATE: Final = KdfLimits(pwhash.argon2id.OPSLIMIT_MODERATE, 256 << 20)


class _Header(Record, frozen=True):
    magic: Kind
    kdf: Literal["argon2id"]
    operations: Annotated[int, Meta(ge=1, le=OPERATIONS_MAX)]
    memory_bytes: Annotated[int, Meta(ge=8_192, le=MEMORY_BYTES_MAX)]
    salt: Annotated[bytes, Meta(min_length=_SALT_BYTES, max_length=_SALT_BYTES)]
    cipher: Literal["xchacha20-poly1305"]
    nonce: Annotated[bytes, Meta(min_length=_NONCE_BYTES, max_length=_NONCE_BYTES)]


class _File(Record, frozen=True):
    header: Annotated[bytes, Meta(max_length=512)]
    ciphertext: Annotated[bytes, Meta(max_length=PLAIN_BYTES_MAX)]


_HEADER: Final = Codec[_Header](_Header, name="wallet_header", bytes_max=512)
_FILE: Final = Codec[_File](_File, name="wallet_file", bytes_max=FILE_BYTES_MAX)


def lock(kind: Kind, plain: bytes, passphrase: bytes, limits: KdfLimits, random: Random) -> bytes:
    """Returns the bytes of a file of type `kind`, with `plain` encrypted under `passphrase`.
    `limits` sets the key derivation cost, and `random` supplies the salt and nonce."""
    header = _Header(
        kind,
        "argon2id",
        limits.operations,
        limits.memory_bytes,
        random(_SALT_BYTES),
        "xchacha20-poly1305",
        random(_NONCE_BYTES),
    )
    raw_header = _HEADER.encode(header)
    ciphertext = bindings.crypto_aead_xchacha20poly1305_ietf_encrypt(
        plain, raw_header, header.nonce, _derive(passphrase, header)
    )
    return _FILE.encode(_File(raw_header, ciphertext))


def unlock(kind: Kind, raw: bytes, passphrase: bytes) -> bytes:
    """Decrypts the file `raw`, whose type must be `kind`, such as `medlock-wallet`.

    Raises `WalletError`: `wallet.malformed` for another kind of file, or `wallet.does_not_open` for
    a wrong passphrase or a modified file, which cannot be distinguished. A newer format raises
    `codec.version_unsupported`.
    """
    file, header = _opened(raw)
    if header.magic != kind:
        raise WalletError(
            "wallet.malformed", f"not a {kind} file", "specify a wallet file", "magic"
        )
    key = _derive(passphrase, header)
    try:
        return bindings.crypto_aead_xchacha20poly1305_ietf_decrypt(
            file.ciphertext, file.header, header.nonce, key
        )
    except CryptoError, ValueError:
        raise WalletError(
            "wallet.does_not_open",
            "the passphrase is wrong, or the file is corrupt",
            "check the passphrase, or restore the file from a backup",
        ) from None


def relock(raw: bytes, old: bytes, new: bytes, limits: KdfLimits, random: Random) -> bytes:
    """Returns the encrypted file `raw` with its passphrase changed from `old` to `new`, the key
    derivation cost `limits`, and a salt from `random`. Raises `WalletError` if the file is
    malformed or `old` does not decrypt it."""
    kind = _opened(raw)[1].magic
    return lock(kind, unlock(kind, raw, old), new, limits, random)


def limits_of(raw: bytes) -> KdfLimits:
    """Returns the Argon2id cost settings in a file's header. Raises `WalletError` if malformed."""
    _, header = _opened(raw)
    return KdfLimits(header.operations, header.memory_bytes)


def _opened(raw: bytes) -> tuple[_File, _Header]:
    try:
        file = _FILE.decode(raw)
        return file, _HEADER.decode(file.header)
    except InvalidMessage as error:
        # Any text starts with a byte that looks like a version, so look for the header as well.
        if error.code == NEWER_FORMAT and b"medlock-" in raw[:20]:
            raise WalletError(error.code, error.cause, "upgrade Medlock", error.field) from None
        raise WalletError(
            "wallet.malformed", error.cause, "specify a wallet file", error.field
        ) from None


def _derive(passphrase: bytes, header: _Header) -> bytes:
    try:
        return pwhash.argon2id.kdf(
            _KEY_BYTES, passphrase, header.salt, header.operations, header.memory_bytes
        )
    except SodiumRuntimeError, MemoryError:
        raise WalletError(
            "wallet.no_memory",
            f"decrypting the file requires {header.memory_bytes >> 20} MiB of memory",
            "free some memory and try again",
        ) from None
