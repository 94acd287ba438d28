"""Short-lived opaque access tokens.

Only their digests are stored, so a memory dump or a log of what is stored grants no access.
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
    """What an access token permits. `credential` identifies the key that was used to sign in or,
    for an app, its connection to a patient's records. The token is valid only as long as that key
    or connection is."""

    digest: bytes
    party: Party
    principal: bytes
    credential: bytes
    scopes: frozenset[AnyScope]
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
    ) -> str:
        """Issues a five-minute access token to `principal`, who signed in with the key or app
        connection `credential`. It counts toward the limit of `party`, a principal or member."""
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
        """Drops expired tokens. All have the same lifetime, so the oldest expire first."""
        while self._grants:
            digest, grant = next(iter(self._grants.items()))
            if now_s < grant.expires_s:
                return
            del self._grants[digest]
            self._shares.pop(grant.party, digest)


def _digest(token: str) -> bytes:
    return sha256(token.encode("utf-8", "surrogateescape")).digest()
