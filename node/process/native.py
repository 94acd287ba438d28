"""Loads the optional native library that verifies signatures in batches.

Nodes with and without the library accept the same signatures (see `chain.signatures`). The
self-test detects a broken library but not a malicious one, so the file needs the same protection as
the rest of the installed code.
"""

import ctypes
import logging
from collections.abc import Iterator, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final

from chain import signatures
from chain.keys import ED25519, SigningKey
from chain.signatures import GROUP_ORDER, BatchVerifier, Claim

LIBRARY: Final = Path(signatures.__file__).with_name("native") / "ed25519.so"
_LOG: Final = logging.getLogger(__name__)


def load_batch_verifier(path: Path = LIBRARY) -> BatchVerifier | None:
    """Loads the batch signature verifier from the native library at `path`. Returns None if the
    library is missing or corrupt, or fails its self-test."""
    if not path.exists():
        _LOG.info("verifying signatures one at a time; docs/install.md names a faster library")
        return None
    try:
        all_valid = _load(path)
    except (OSError, AttributeError, ValueError) as error:
        _LOG.warning("not using %s: %s; see docs/install.md to replace it", path, error)
        return None
    _LOG.info("verifying signatures in batches with %s", path)
    return all_valid


def _load(path: Path) -> BatchVerifier:
    # Compare before loading, because a damaged library can crash the process.
    if sha256(path.read_bytes()).hexdigest() != Path(f"{path}.sha256").read_text().strip():
        raise ValueError("the native library does not match its checksum")
    function = ctypes.CDLL(str(path)).all_valid
    function.argtypes, function.restype = (ctypes.c_char_p, ctypes.c_size_t), ctypes.c_bool

    def all_valid(claims: Sequence[Claim]) -> bool:
        rows = [
            key[1:] + signature[1:] + len(text).to_bytes(4, "little") + text
            for key, signature, text in claims
            if key[:1] == signature[:1] == ED25519
        ]
        joined = b"".join(rows)
        return len(rows) == len(claims) and bool(function(joined, len(joined)))

    key = SigningKey(bytes(32))
    valid = Claim(key.public, key.sign_raw(b"self-test"), b"self-test")
    batches = (
        [*[valid] * at, forgery, *[valid] * (2 - at)]
        for forgery in _forgeries(valid)
        for at in range(3)
    )
    if not all_valid([valid] * 3) or any(map(all_valid, batches)):
        raise ValueError("the native library failed its self-test")
    return all_valid


def _forgeries(valid: Claim) -> Iterator[Claim]:
    head, scalar = valid.signature[:-32], int.from_bytes(valid.signature[-32:], "little")
    for wrong in (0, scalar + 1, scalar + GROUP_ORDER):
        yield valid._replace(signature=head + wrong.to_bytes(32, "little"))
    yield valid._replace(signature=ED25519 + bytes(64))
    yield valid._replace(message=b"another message")
