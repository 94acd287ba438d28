"""JWT assertions with which principals authenticate (SMART Backend Services, RFC 7523).

An assertion is signed with the principal's ledger key or with a key that the operator has
registered. Its audience is this node's token endpoint, and it can be used only once. The key
determines the algorithm: EdDSA for a ledger key, or a registered key's own algorithm.
"""

import binascii
import json
import math
from collections import OrderedDict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from threading import Lock
from typing import Any, Final

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from chain.keys import without_suite
from client.files import write_atomically
from limits.budget import FairBudget
from node.api.auth.access import Party
from node.api.auth.registered_keys import ES384, RS384, RegisteredKey
from node.api.server.limits import (
    ASSERTION_LIFE_S_MAX,
    ASSERTION_TEXT_MAX,
    CLOCK_LEEWAY_S,
    JTI_MAX,
    JTI_TEXT_MAX,
    KEY_ID_TEXT_MAX,
)
from node.api.server.problems import Problem
from node.backend import Busy

EDDSA: Final = "EdDSA"
ALGORITHMS: Final = (EDDSA, ES384, RS384)
_PRINCIPAL_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Claims:
    """The claims of a well-formed, unexpired assertion for this node, before its signature is
    checked.

    `kid` names the registered key that supposedly signed it, or is None for a ledger key.
    `issued_s` is the Unix time of issue (the claim `iat`), or None if the client omitted it.
    `audiences` are those of the accepted audiences that it names.
    """

    principal: bytes
    jti: str
    issued_s: float | None
    kid: str | None = None
    expires_s: float = 0.0
    audiences: frozenset[str] = frozenset()


def oauth_error(code: str, detail: str, fix: str, error: str = "invalid_client") -> Problem:
    """Returns a sign-in error with Medlock's `code` and the OAuth code `error` (RFC 6749 §5.2)."""
    return Problem(
        401 if error == "invalid_client" else 400,
        f"auth.{code}",
        detail,
        field="client_assertion" if error == "invalid_client" else "",
        fix=fix,
        extra={"error": error},
    )


def read(assertion: str, audiences: Collection[str], now_s: float, started_s: float) -> Claims:
    """Parses a JWT and validates its claims, but not its signature. Raises `Problem` if invalid.

    Its audience must be one of `audiences`. The node forgets used assertions when it restarts, so
    it denies any assertion issued before its start time, `started_s` (Unix time).
    """
    if len(assertion) > ASSERTION_TEXT_MAX:
        raise oauth_error("assertion_too_large", "the assertion is too large", "send fewer claims")
    kid = _key_id(assertion)
    claims = _unverified(assertion)
    named = _audiences(claims.get("aud"), audiences)
    principal, jti = _principal(claims), _jti(claims)
    issued_s, expires_s = _times(claims, now_s)
    if issued_s is not None and issued_s < started_s:
        raise maybe_used("was issued before this node started")
    return Claims(principal, jti, issued_s, kid, expires_s, named)


def signer(assertion: str, keys: Sequence[bytes]) -> bytes | None:
    """Returns the key among the ledger's `keys` that signed `assertion`, or None."""
    for key in keys:
        try:
            public = Ed25519PublicKey.from_public_bytes(without_suite(key))
            jwt.PyJWS().decode(assertion, jwt.Key.load(public, EDDSA))
        except jwt.PyJWTError, ValueError:
            continue
        return key
    return None


def registered_signer(
    assertion: str, kid: str, keys: Sequence[RegisteredKey]
) -> RegisteredKey | None:
    """Returns the key named `kid` if `assertion` verifies with it and its algorithm, else None."""
    for key in keys:
        if key.kid != kid:
            continue
        try:
            jwt.PyJWS().decode(assertion, jwt.Key.load(key.public, key.algorithm))
        except jwt.PyJWTError, ValueError:
            return None
        return key
    return None


class ReplayGuard:
    """A cache of used JWT assertions, kept until they expire to prevent replay.

    Only verified assertions are stored, and no principal or member can fill more than a fair share
    of the cache.
    """

    def __init__(self) -> None:
        self._expires_s: OrderedDict[bytes, tuple[float, Party]] = OrderedDict()
        self.budget = FairBudget(JTI_MAX)

    def use(self, claims: Claims, party: Party, now_s: float) -> None:
        """Marks the assertion as used. Raises `Problem` if it already was, or `Busy` if too many
        recent assertions are stored for `party`, the principal or member that is signing in."""
        self._forget_expired(now_s)
        digest = sha256(claims.principal + claims.jti.encode("utf-8", "surrogatepass")).digest()
        if digest in self._expires_s:
            raise oauth_error(
                "assertion_used",
                "this assertion has already been used",
                "create a new assertion with a different jti",
            )
        if self.budget.available((party,)) < 1:
            raise Busy("auth.busy", "too many sign-ins; reuse each token until it expires", 60)
        # Every row is kept for the maximum lifetime, so that rows expire in insertion order.
        keep_until_s = now_s + ASSERTION_LIFE_S_MAX + 2 * CLOCK_LEEWAY_S
        self._expires_s[digest] = (keep_until_s, party)
        self.budget.take((party,), 1)

    def _forget_expired(self, now_s: float) -> None:
        while self._expires_s:
            digest, (expires_s, party) = next(iter(self._expires_s.items()))
            if now_s < expires_s:
                return
            del self._expires_s[digest]
            self.budget.give_back((party,), 1)


class LatestExpiry:
    """Prevents the replay, after a restart, of sign-in assertions that have no time of issue
    (`iat`).

    A restarted node has forgotten which assertions were used. It therefore keeps the latest expiry
    time of such assertions in the file `path`, and after a restart denies those that expire no
    later than that time. Without a path, it assumes the latest expiry that was possible at its
    start time, `started_s`.
    """

    def __init__(self, path: Path | None, started_s: float) -> None:
        self._path, self._lock = path, Lock()
        try:
            self._at_start_s = int(path.read_bytes()) if path else latest_expiry_s(started_s)
        except FileNotFoundError:
            self._at_start_s = 0
        except OSError, ValueError:
            self._at_start_s = latest_expiry_s(started_s)
        self._stored_s = self._at_start_s
        self.rewind(started_s)

    def rewind(self, now_s: float) -> None:
        """Forgets an expiry that a fast clock recorded, which would deny sign-ins until then."""
        if was_fast(self._at_start_s, latest_expiry_s(now_s)):
            self._at_start_s = self._stored_s = latest_expiry_s(now_s)

    def admit(self, expires_s: float) -> None:
        """Checks the expiry time of a sign-in assertion that has no time of issue, and stores it
        durably if it is the latest so far. Blocking.

        Raises `Problem` (503) if the node may have accepted the assertion before it restarted, or
        `Busy` if the file cannot be written.
        """
        if expires_s <= self._at_start_s:
            raise maybe_used("has no iat and may be older than this node's start")
        with self._lock:
            if self._path is not None and expires_s > self._stored_s:
                try:
                    write_atomically(self._path, b"%d" % math.ceil(expires_s))
                except OSError:
                    raise Busy("auth.busy", "the node cannot write to its disk", 60) from None
                self._stored_s = math.ceil(expires_s)


def was_fast(recorded_s: float, now_s: float) -> bool:
    """Returns whether the clock has been set back since it showed `recorded_s`, by more than the
    life of an assertion. A smaller correction is waited out, which rules out any replay."""
    return recorded_s > latest_expiry_s(now_s)


def latest_expiry_s(now_s: float) -> int:
    """Returns an upper bound on the expiry (Unix time) of all assertions accepted by `now_s`."""
    return math.ceil(now_s) + ASSERTION_LIFE_S_MAX + CLOCK_LEEWAY_S


def maybe_used(cause: str) -> Problem:
    """Returns the error for an assertion that another process may have accepted."""
    # A 503 makes clients retry automatically. This happens only just after a restart or takeover.
    return Problem(
        503,
        "auth.issued_before_start",
        f"the assertion {cause}, so it may already have been used",
        field="client_assertion",
        fix=(
            "create a new assertion, with the current time as iat; if this persists, check the "
            "clock, and that sign-ins go to one replica"
        ),
        headers={"Retry-After": "1"},
        extra={"error": "temporarily_unavailable"},
    )


def _malformed(detail: str) -> Problem:
    return oauth_error("assertion_malformed", detail, "send a signed JWT (RFC 7519)")


def _key_id(assertion: str) -> str | None:
    """Returns the key ID in a JWT's header, or None for EdDSA, because ledger keys have no ID."""
    try:
        header = jwt.get_unverified_header(assertion)
    except jwt.PyJWTError, ValueError, RecursionError:
        raise _malformed("the assertion is not a JWT with a valid header") from None
    algorithm, kid = header.get("alg"), header.get("kid")
    if algorithm == EDDSA:
        return None
    if algorithm not in ALGORITHMS:
        raise oauth_error(
            "algorithm",
            "this signature algorithm is not accepted",
            f"use {EDDSA}, or {ES384} or {RS384} with a registered key",
        )
    if not isinstance(kid, str) or not 1 <= len(kid) <= KEY_ID_TEXT_MAX:
        raise oauth_error(
            "kid",
            "the header does not name a key",
            f"set the header's kid to the registered key's ID, or sign with {EDDSA}",
        )
    return kid


def _unverified(assertion: str) -> dict[str, Any]:
    try:
        payload = jwt.PyJWS().decode(assertion, options={"verify_signature": False})
        claims = json.loads(payload)
    except jwt.PyJWTError, ValueError, RecursionError, binascii.Error:
        raise _malformed("the assertion is not a JWT with valid claims") from None
    if not isinstance(claims, dict):
        raise _malformed("the claims are not a JSON object")
    return claims


def _audiences(claim: Any, accepted: Collection[str]) -> frozenset[str]:
    named = claim if isinstance(claim, list) else [claim]
    found = frozenset(name for name in named if isinstance(name, str) and name in accepted)
    if not found:
        raise oauth_error(
            "audience",
            "the assertion is for another audience",
            "set aud to the token_endpoint in this node's /.well-known/smart-configuration",
        )
    return found


def _principal(claims: dict[str, Any]) -> bytes:
    issuer = claims.get("iss")
    if not isinstance(issuer, str) or issuer != claims.get("sub"):
        raise oauth_error(
            "subject", "iss and sub are missing or differ", "set both to the principal's ID in hex"
        )
    try:
        principal = bytes.fromhex(issuer)
    except ValueError:
        principal = b""
    if len(principal) != _PRINCIPAL_BYTES or principal.hex() != issuer:
        raise oauth_error("subject", "iss is not a principal's ID", "use 32 lowercase hex digits")
    return principal


def _jti(claims: dict[str, Any]) -> str:
    jti = claims.get("jti")
    if not isinstance(jti, str) or not 1 <= len(jti) <= JTI_TEXT_MAX:
        raise oauth_error(
            "jti", "jti is missing or too long", f"use 1 to {JTI_TEXT_MAX} characters"
        )
    return jti


def _times(claims: dict[str, Any], now_s: float) -> tuple[float | None, float]:
    """Validates a JWT's time claims, and returns its time of issue, if any, and its expiry."""
    expires_s = _time(claims, "exp")
    if expires_s is None:
        raise oauth_error("times", "the JWT has no exp", "set exp to at most five minutes from now")
    if expires_s <= now_s - CLOCK_LEEWAY_S:
        raise oauth_error(
            "expired",
            "the assertion has expired",
            "create a new assertion, and check the client's clock",
        )
    if expires_s > now_s + ASSERTION_LIFE_S_MAX + CLOCK_LEEWAY_S:
        raise oauth_error(
            "times", "exp is too far in the future", "set exp to at most five minutes from now"
        )
    issued_s = _time(claims, "iat")
    for name, time_s in (("iat", issued_s), ("nbf", _time(claims, "nbf"))):
        if time_s is not None and time_s > now_s + CLOCK_LEEWAY_S:
            raise oauth_error("times", f"{name} is in the future", "check the client's clock")
    return issued_s, expires_s


def _time(claims: dict[str, Any], name: str) -> float | None:
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) <= 2**53:
        raise oauth_error(
            "times", f"{name} is not a NumericDate", "use seconds since 1970-01-01 UTC"
        )
    return float(value)
