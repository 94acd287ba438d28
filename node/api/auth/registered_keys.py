"""Public keys that an operator registers for staff whose software cannot sign with Ed25519.

Each principal has one JWK Set (RFC 7517), `clients/<principal>.jwks.json` in the node's directory.
These keys can only sign assertions for this node's token endpoint. The files are checked on every
use, so a removed key stops working immediately. `node.api.auth.authentication` decides whether a
principal may have such a key; this module does not read the ledger.

SMART Backend Services requires RS384 or ES384, and many integration engines support nothing else. A
second key type on the ledger would burden every validator for one node's clients. The operator
gains no authority, because the directory already has the organization's wallets. That argument
covers only its own staff, so no one else can have a registered key. Keys are never fetched from an
address that a client supplies.
"""

import logging
import os
import re
import stat
from collections import OrderedDict
from dataclasses import dataclass
from hashlib import sha256, sha384
from pathlib import Path
from threading import Lock
from typing import Any, Final

import msgspec
from cryptography.hazmat.primitives.asymmetric.ec import (
    SECP384R1,
    EllipticCurvePublicKey,
    EllipticCurvePublicNumbers,
)
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey, RSAPublicNumbers
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from chain.errors import InvalidMessage
from client.wire import from_base64url
from node.api.server.limits import (
    KEY_ID_TEXT_MAX,
    KEY_SET_BYTES_MAX,
    KEY_SETS_MAX,
    REGISTERED_KEYS_MAX,
    RSA_BITS_MAX,
    RSA_BITS_MIN,
    RSA_EXPONENT_MAX,
    RSA_EXPONENT_MIN,
)
from node.operator.directory import describe_invalid
from node.operator.errors import InvalidRegisteredKeys

ES384: Final = "ES384"
RS384: Final = "RS384"
_P384_BYTES: Final = 48
_PRIVATE: Final = ("d", "p", "q", "dp", "dq", "qi", "oth", "k")
"""The JSON Web Key fields that contain private key material (RFC 7518 §6)."""
_NAME: Final = re.compile(r"[0-9a-f]{32}\.jwks\.json\Z")
_WRITABLE_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH
_LOG: Final = logging.getLogger("medlock.api")


@dataclass(frozen=True, slots=True)
class RegisteredKey:
    """A registered public key. Assertions name it by `kid`, and its type fixes its `algorithm`.
    `fingerprint` is a 48-byte hash, so it cannot be mistaken for a 32-byte ledger key. The key is
    valid only in its principal's `term`, so it does not outlast a block."""

    kid: str
    algorithm: str
    public: EllipticCurvePublicKey | RSAPublicKey
    fingerprint: bytes
    term: int


def read_key_set(raw: bytes) -> tuple[RegisteredKey, ...]:
    """Parses a JWK Set. Raises `InvalidMessage` if any part of it is invalid.

    Fields that do not describe the key itself (`x5c`, `x5u`, …) are ignored (RFC 7517 §4).
    """
    if len(raw) > KEY_SET_BYTES_MAX:
        raise InvalidMessage(
            "jwks.too_large", "", f"the key file exceeds {KEY_SET_BYTES_MAX} bytes"
        )
    try:
        document = _object(msgspec.json.decode(raw), "")
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise InvalidMessage("jwks.malformed", "", "not valid UTF-8 JSON") from None
    listed = document.get("keys")
    if not isinstance(listed, list):
        raise InvalidMessage("jwks.no_set", "keys", "expected an array of JSON Web Keys")
    if len(listed) > REGISTERED_KEYS_MAX:
        raise InvalidMessage("jwks.too_many", "keys", f"the limit is {REGISTERED_KEYS_MAX} keys")
    term = document.get("term", 0)
    if type(term) is not int or term < 0:
        raise InvalidMessage("jwks.term", "term", "expected the term from `medlock principal show`")
    keys = tuple(_key(jwk, term, f"keys[{index}]") for index, jwk in enumerate(listed))
    for index, key in enumerate(keys):
        if any(key.kid == other.kid for other in keys[:index]):
            raise InvalidMessage("jwks.kid", f"keys[{index}].kid", "two keys have the same kid")
    return keys


class RegisteredKeys:
    """A directory of staff public keys (JWK Sets). The directory may be missing. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = Lock()
        self._last: OrderedDict[bytes, _KeyFile] = OrderedDict()

    def check(self) -> None:
        """Validates all key files. Raises `OperatorError` for the first invalid one."""
        for path in self._files():
            seen = _load(path, _NOTHING)
            if seen.problem:
                raise InvalidRegisteredKeys(f"{path}: {seen.problem}")

    def of(self, principal: bytes) -> tuple[RegisteredKey, ...]:
        """Returns the keys currently registered for `principal`. An invalid file registers no keys;
        the reason is logged once per version of the file."""
        path = self._folder / f"{principal.hex()}.jwks.json"
        before = self._last.get(principal, _NOTHING)
        now = _load(path, before)
        if now != before:
            self._remember(principal, now)
            if now.problem:
                _LOG.warning("ignoring all keys in %s: %s", path, now.problem)
            else:
                _LOG.info("%s: %d keys are registered", path, len(now.keys))
        return now.keys

    def _remember(self, principal: bytes, seen: _KeyFile) -> None:
        with self._lock:
            self._last.pop(principal, None)
            if seen != _NOTHING:
                self._last[principal] = seen
            if len(self._last) > KEY_SETS_MAX:
                self._last.popitem(last=False)

    def _files(self) -> list[Path]:
        """Lists the key files, skipping hidden files such as editors' temporary copies."""
        try:
            if not self._folder.exists():
                return []
            if self._folder.stat().st_mode & _WRITABLE_BY_OTHERS:
                raise InvalidRegisteredKeys(f"{self._folder} is writable by other users")
            paths = sorted(path for path in self._folder.iterdir() if path.name[0] != ".")
        except OSError as error:
            raise InvalidRegisteredKeys(f"{self._folder}: {error.strerror}") from None
        if len(paths) > KEY_SETS_MAX:
            raise InvalidRegisteredKeys(f"{self._folder} contains more than {KEY_SETS_MAX} files")
        for path in paths:
            if _NAME.match(path.name) is None:
                raise InvalidRegisteredKeys(
                    f"{path} is not named after a principal",
                    fix=(
                        "rename the file to <principal>.jwks.json (32 lowercase hex digits), or "
                        "remove it"
                    ),
                )
        return paths


@dataclass(frozen=True, slots=True)
class _KeyFile:
    """The keys read from one principal's key file. `problem` is empty if the file is valid, and
    otherwise says what is wrong. `digest` is a hash of the file, used to detect changes."""

    digest: bytes
    keys: tuple[RegisteredKey, ...] = ()
    problem: str = ""


_NOTHING: Final = _KeyFile(b"")


def _load(path: Path, before: _KeyFile) -> _KeyFile:
    """Reads a key file, which may be missing. If it has not changed, reuses the cached `before`."""
    try:
        raw = _read(path)
        if raw is None:
            return _NOTHING
        digest = sha256(raw).digest()
        if digest == before.digest:
            return before
        try:
            return _KeyFile(digest, read_key_set(raw))
        except InvalidMessage as error:
            return _KeyFile(digest, problem=describe_invalid(error))
    except InvalidMessage as error:
        return _KeyFile(b"", problem=describe_invalid(error))
    except OSError as error:
        return _KeyFile(b"", problem=error.strerror or type(error).__name__)


def _read(path: Path) -> bytes | None:
    """Reads a key file, up to one byte over the size limit. Never blocks, even on a pipe."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        mode = os.fstat(descriptor).st_mode
        if not stat.S_ISREG(mode):
            raise InvalidMessage("jwks.no_file", "", "not a regular file")
        if mode & _WRITABLE_BY_OTHERS:
            raise InvalidMessage(
                "jwks.writable", "", "the file is writable by other users; run chmod go-w on it"
            )
        with os.fdopen(descriptor, "rb", closefd=False) as file:
            return file.read(KEY_SET_BYTES_MAX + 1)
    finally:
        os.close(descriptor)


def _object(value: Any, field: str) -> dict[str, Any]:
    """Returns `value`. Raises `InvalidMessage` unless it is a JSON object with no private key."""
    if not isinstance(value, dict):
        raise InvalidMessage("jwks.no_object", field, "expected a JSON object")
    for name in _PRIVATE:
        if name in value:
            raise InvalidMessage(
                "jwks.private_key",
                f"{field}.{name}".removeprefix("."),
                (
                    "found a private or secret key where only public keys belong; generate a new "
                    "key pair, because anyone who could read this file can sign with it"
                ),
            )
    return value


def _key(value: Any, term: int, field: str) -> RegisteredKey:
    jwk = _object(value, field)
    kid = jwk.get("kid")
    if not isinstance(kid, str) or not 1 <= len(kid) <= KEY_ID_TEXT_MAX:
        raise InvalidMessage(
            "jwks.kid", f"{field}.kid", f"expected 1 to {KEY_ID_TEXT_MAX} characters"
        )
    public: EllipticCurvePublicKey | RSAPublicKey
    match jwk.get("kty"):
        case "EC":
            algorithm, public = ES384, _p384(jwk, field)
        case "RSA":
            algorithm, public = RS384, _rsa(jwk, field)
        case _:
            raise InvalidMessage(
                "jwks.kty", f"{field}.kty", "expected EC or RSA; Ed25519 keys belong on the ledger"
            )
    _check_member(jwk, "alg", algorithm, field)
    _check_member(jwk, "use", "sig", field)
    _check_member(jwk, "key_ops", ["verify"], field)
    encoded = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return RegisteredKey(kid, algorithm, public, sha384(b"%b%d" % (encoded, term)).digest(), term)


def _check_member(jwk: dict[str, Any], name: str, value: object, field: str) -> None:
    """Raises `InvalidMessage` if the JWK's field `name` is present and differs from `value`.
    `field` is the JWK's position in the file, for the error message."""
    if jwk.get(name, value) != value:
        raise InvalidMessage(f"jwks.{name}", f"{field}.{name}", f"expected {value}, or no value")


def _p384(jwk: dict[str, Any], field: str) -> EllipticCurvePublicKey:
    """Parses a P-384 key: two full-length coordinates of a point on the curve (RFC 7518 §6.2.1)."""
    if jwk.get("crv") != "P-384":
        raise InvalidMessage("jwks.crv", f"{field}.crv", "P-384 expected")
    x, y = _coordinate(jwk, "x", field), _coordinate(jwk, "y", field)
    try:
        return EllipticCurvePublicNumbers(x, y, SECP384R1()).public_key()
    except ValueError:
        raise InvalidMessage(
            "jwks.point", f"{field}.x", "the key is not a point on P-384"
        ) from None


def _coordinate(jwk: dict[str, Any], name: str, field: str) -> int:
    raw = from_base64url(jwk.get(name), f"{field}.{name}")
    if len(raw) != _P384_BYTES:
        raise InvalidMessage(f"jwks.{name}", f"{field}.{name}", f"expected {_P384_BYTES} bytes")
    return int.from_bytes(raw)


def _rsa(jwk: dict[str, Any], field: str) -> RSAPublicKey:
    """Parses an RSA key (RFC 7518 §6.3.1). The exponent must satisfy FIPS 186-5 §5.4 and be small
    enough to verify quickly."""
    n = int.from_bytes(from_base64url(jwk.get("n"), f"{field}.n"))
    e = int.from_bytes(from_base64url(jwk.get("e"), f"{field}.e"))
    if not RSA_BITS_MIN <= n.bit_length() <= RSA_BITS_MAX:
        raise InvalidMessage(
            "jwks.n", f"{field}.n", f"expected a modulus of {RSA_BITS_MIN} to {RSA_BITS_MAX} bits"
        )
    if not RSA_EXPONENT_MIN <= e <= RSA_EXPONENT_MAX:
        raise InvalidMessage(
            "jwks.e",
            f"{field}.e",
            f"expected an exponent of {RSA_EXPONENT_MIN} to {RSA_EXPONENT_MAX}",
        )
    try:
        return RSAPublicNumbers(e, n).public_key()
    except ValueError:
        raise InvalidMessage("jwks.n", f"{field}.n", "not an RSA key") from None
