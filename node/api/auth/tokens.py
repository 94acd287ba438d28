"""Short-lived opaque access tokens.

Only their digests are stored, so a memory dump or a log of what is stored grants no access. For a
member with replicas, a token is its own grant, encrypted, so that every replica can open it.
"""

import hmac
import secrets
from collections import OrderedDict
from dataclasses import dataclass, replace
from hashlib import sha256

import msgspec
from nacl.exceptions import CryptoError
from nacl.secret import Aead

from chain.errors import InvalidMessage
from client.wire import from_base64url, to_base64url
from limits.table import FairTable
from node.api.auth.access import AnyScope, Party, Scope
from node.api.auth.fhir_scopes import parse, patient_scopes
from node.api.server.limits import TOKEN_LIFE_S, TOKENS_MAX

_TOKEN_BYTES = 32


@dataclass(frozen=True, slots=True)
class Grant:
    """What an access token permits. `credential` identifies the key that was used to sign in or,
    for an app, its connection to a patient's records. The token is valid only as long as that key
    or connection is."""

    digest: bytes
    party: Party
    principal: bytes
    credential: bytes
    scopes: frozenset[AnyScope]
    expires_s: float


class _Sealed(msgspec.Struct, frozen=True, array_like=True):
    """A grant inside its token. The party is a `member` or else the principal `charged`."""

    member: str | None
    charged: bytes
    principal: bytes
    credential: bytes
    scopes: list[str]
    expires_s: float


class Tokens:
    """The access tokens that this node has issued. When their number reaches the limit, the oldest
    token of the principal or member with the most tokens is revoked."""

    def __init__(self) -> None:
        self._grants: OrderedDict[bytes, Grant] = OrderedDict()
        self._shares: FairTable[Party, bytes, bytes] = FairTable(TOKENS_MAX)

    def __len__(self) -> int:
        return len(self._grants)

    def issue(
        self,
        party: Party,
        principal: bytes,
        credential: bytes,
        scopes: frozenset[AnyScope],
        now_s: float,
        key: bytes | None = None,
    ) -> str:
        """Issues a five-minute access token to `principal`, who signed in with the key or app
        connection `credential`. It counts toward the limit of `party`, a principal or member.
        With a `key`, the token is sealed."""
        grant = Grant(b"", party, principal, credential, scopes, now_s + TOKEN_LIFE_S)
        token = secrets.token_urlsafe(_TOKEN_BYTES) if key is None else _seal(grant, key)
        self._keep(replace(grant, digest=_digest(token)), now_s)
        return token

    def adopt(self, token: str, key: bytes, now_s: float) -> Grant | None:
        """Returns what a `token` that is sealed with `key` permits, and remembers that. Returns
        None if it is not such a token, or has expired."""
        grant = _open(token, key)
        if grant is None or now_s >= grant.expires_s:
            return None
        self._keep(grant, now_s)
        return grant

    def _keep(self, grant: Grant, now_s: float) -> None:
        self._drop_expired(now_s)
        self._grants[grant.digest] = grant
        displaced = self._shares.put(grant.party, grant.digest, grant.digest)
        if displaced is not None:
            del self._grants[displaced]

    def find(self, token: str, now_s: float) -> Grant | None:
        """Returns what `token` permits, or None if it is unknown or has expired.

        The lookup is by digest, so its timing reveals nothing about any token.
        """
        return self.find_digest(_digest(token), now_s)

    def find_digest(self, digest: bytes, now_s: float) -> Grant | None:
        """Returns what the token with this digest permits, or None if it is unknown or has
        expired."""
        grant = self._grants.get(digest)
        if grant is None or not hmac.compare_digest(grant.digest, digest):
            return None
        return grant if now_s < grant.expires_s else None

    def _drop_expired(self, now_s: float) -> None:
        """Drops expired tokens, oldest first. An adopted one may wait behind a later one."""
        while self._grants:
            digest, grant = next(iter(self._grants.items()))
            if now_s < grant.expires_s:
                return
            del self._grants[digest]
            self._shares.pop(grant.party, digest)


def _seal(grant: Grant, key: bytes) -> str:
    member, charged = (grant.party, b"") if isinstance(grant.party, str) else (None, grant.party)
    names = [scope.value for scope in grant.scopes]
    sealed = _Sealed(member, charged, grant.principal, grant.credential, names, grant.expires_s)
    return to_base64url(Aead(key).encrypt(msgspec.msgpack.encode(sealed)))


def _open(token: str, key: bytes) -> Grant | None:
    try:
        plain = Aead(key).decrypt(from_base64url(token, "token"))
    except InvalidMessage, CryptoError:
        return None
    sealed = msgspec.msgpack.decode(plain, type=_Sealed)
    scopes: set[AnyScope] = {scope for scope in Scope if scope.value in sealed.scopes}
    scopes.update(filter(None, map(parse, sealed.scopes)), patient_scopes(sealed.scopes))
    party = sealed.member or sealed.charged
    who = (party, sealed.principal, sealed.credential)
    return Grant(_digest(token), *who, frozenset(scopes), sealed.expires_s)


def _digest(token: str) -> bytes:
    return sha256(token.encode("utf-8", "surrogateescape")).digest()
