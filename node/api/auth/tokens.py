"""Short-lived opaque tokens, which a caller presents after it has authenticated.

Only their digests are stored, so a copy of memory or a log of this table gives no access; limited
in number and time. The clock is the caller's.
"""

import hmac
import secrets
from collections import OrderedDict
from dataclasses import dataclass
from hashlib import sha256

from limits.table import FairTable
from node.api.auth.access import AnyScope, Party
from node.api.server.limits import TOKEN_LIFE_S, TOKENS_MAX

_TOKEN_BYTES = 32


@dataclass(frozen=True, slots=True)
class Grant:
    """What a token stands for. `credential` is the signing key that authenticated it, or a
    registered key's fingerprint; when that key is no longer valid, neither is the token."""

    digest: bytes
    party: Party
    principal: bytes
    credential: bytes
    scopes: frozenset[AnyScope]
    expires_s: float


class Tokens:
    """The tokens that this node has issued. Where the table is full, whoever has the most loses the
    oldest of theirs."""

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
    ) -> str:
        """A new token on the share of `party`, valid for `TOKEN_LIFE_S` seconds."""
        self._drop_expired(now_s)
        token = secrets.token_urlsafe(_TOKEN_BYTES)
        digest = _digest(token)
        self._grants[digest] = Grant(
            digest, party, principal, credential, scopes, now_s + TOKEN_LIFE_S
        )
        displaced = self._shares.put(party, digest, digest)
        if displaced is not None:
            del self._grants[displaced]
        return token

    def find(self, token: str, now_s: float) -> Grant | None:
        """What `token` stands for; None if it was never issued or has expired.

        The table is searched by digest, so the time that this takes reveals nothing about a token.
        """
        return self.find_digest(_digest(token), now_s)

    def find_digest(self, digest: bytes, now_s: float) -> Grant | None:
        """As `find`, for a token whose digest is known already."""
        grant = self._grants.get(digest)
        if grant is None or not hmac.compare_digest(grant.digest, digest):
            return None
        return grant if now_s < grant.expires_s else None

    def _drop_expired(self, now_s: float) -> None:
        """All tokens have the same lifetime, so the oldest expire first."""
        while self._grants:
            digest, grant = next(iter(self._grants.items()))
            if now_s < grant.expires_s:
                return
            del self._grants[digest]
            self._shares.pop(grant.party, digest)


def _digest(token: str) -> bytes:
    return sha256(token.encode("utf-8", "surrogateescape")).digest()
