"""Manages staff sessions from the identity provider, and keeps their signing keys valid.

Anyone can start a sign-in, so nothing is stored until it completes. Instead, the browser keeps a
random ticket, from which the OAuth state, nonce and PKCE verifier are derived with a per-process
secret. An authorization code is therefore useful only to the browser that requested it.

Sessions are kept in memory, so that no refresh token is on disk.
"""

import asyncio
import hmac
import json
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import count
from typing import Final, NamedTuple, get_args

from msgspec.structs import replace

from chain.errors import Kind, MedlockError, Rejected
from chain.ownership import owned
from gateway.core.chain import Chain
from gateway.core.shared_state import SharedState
from gateway.signin.oidc.id_source import IdSource
from gateway.signin.oidc.provider import NotAccepted, OidcSettings, Person, Provider
from gateway.signin.staff_names import StaffNames
from ledger import queries
from ledger.identity.leases import LEASE_MS_MAX, check_delegated, may_lease
from ledger.ids import gateway_owner
from ledger.schema.identity import SIGNING_KEYS_MAX, KeyLease, LeasedKind
from ledger.state import decoded
from limits.table import FairTable
from limits.usage import Producer, Usage

LEASE_MS: Final = LEASE_MS_MAX - 30_000
"""How long the ledger accepts a staff session's key: the ledger's limit, minus a margin for clock
skew."""
TICKET_MS: Final = 600_000
SESSION_MS: Final = 14 * 3_600_000
"""Maximum duration of a staff session, chosen to outlast a hospital shift."""
SESSIONS_MAX: Final = 8_192
SECRET_BYTES: Final = 48
"""Length in bytes of the browser's secrets: its sign-in ticket, and then its session token."""
_TIME_BYTES: Final = 8
_ID_BYTES: Final = 16


class NoRole(MedlockError):  # noqa: N818 - names the condition
    """The user is authenticated but has no role that maps to the requested kind of principal."""

    code, kind = "oidc.no_role", Kind.DENIED
    cause = "your account does not have the required role"
    fix = "ask your organization's account administrator to assign the role"


class Blocked(MedlockError):  # noqa: N818 - names the condition
    """The user is authenticated, but an administrator has blocked them."""

    code, kind = "principal.blocked", Kind.DENIED
    cause = "an administrator has blocked your access"
    fix = "ask your organization's Medlock administrator to lift the block"


class Lease(NamedTuple):
    """Confirms that a staff session's key can sign as `principal` for the next `valid_ms` ms."""

    principal: bytes
    valid_ms: int


@dataclass(slots=True, repr=False)
class _Session:
    person: Person
    signing_key: bytes
    ends_ms: int
    terms: tuple[int, ...]
    """The terms of the user's principals at sign-in."""
    lease: KeyLease | None = None
    """The latest action that extends the validity of the session's signing key, which may not be
    committed yet."""
    checked_s: float | None = None
    """The monotonic time at which the provider was asked for the latest committed lease."""
    changing: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Serializes token refreshes, because providers end a session if a refresh token is reused."""


class StaffSessions:
    """The active staff sessions. Principal IDs are derived from the persistent secret `id_key`.
    Runs in the event loop, and propagates errors from the identity provider and the ledger."""

    def __init__(
        self,
        settings: OidcSettings,
        chain: Chain,
        names: StaffNames,
        id_key: bytes,
        source: IdSource,
        shared: SharedState,
    ) -> None:
        self.issuer = settings.issuer
        self._provider = Provider(settings, lambda: chain.clock.real_ms() / 1_000)
        self._chain = chain
        self._names = names
        self._shared = shared
        self._id_key = id_key
        self._source = source
        self._ticket_key = chain.random(32)
        self._sessions: FairTable[bytes, bytes, _Session] = FairTable(SESSIONS_MAX)

    async def begin(self, redirect: str) -> tuple[str, bytes]:
        """Returns the provider's sign-in URL, and a secret ticket that the browser must present
        after the provider sends it back to the URL `redirect`."""
        now_ms = self._chain.clock.real_ms()
        ticket = now_ms.to_bytes(_TIME_BYTES) + self._chain.random(SECRET_BYTES - _TIME_BYTES)
        return await self._provider.authorization_url(
            redirect, *self._derive_secrets(ticket)
        ), ticket

    async def finish(
        self, redirect: str, ticket: bytes, state: str, code: str, signing_key: bytes
    ) -> tuple[bytes, Person, str | None]:
        """Completes a sign-in. `redirect` is the URL given to `begin`, `ticket` is the secret that
        it returned, and `state` and `code` come from the identity provider. Returns the token and
        user of a new staff session that will sign with `signing_key`, and the provider's sign-out
        URL, if any. Raises `NotAccepted` if the sign-in fails, or `NoRole` if the user has no
        staff role."""
        now_ms = self._chain.clock.real_ms()
        expected, nonce, verifier = self._derive_secrets(ticket)
        is_ours = state.isascii() and hmac.compare_digest(state, expected)
        begun_ms = int.from_bytes(ticket[:_TIME_BYTES])
        if not is_ours or begun_ms + TICKET_MS <= now_ms:
            raise NotAccepted
        person, sign_out_url = await self._provider.redeem(
            code, redirect, nonce, verifier, begun_ms // 1_000
        )
        if not person.kinds:
            raise NoRole
        terms = await self._chain.in_thread(lambda: self._terms(person.subject))
        owner = self._id(person.subject)
        token = owner + self._chain.random(SECRET_BYTES - _ID_BYTES)
        self._evict(owner, now_ms)
        self._sessions.put(
            *_table_key(token), _Session(person, signing_key, now_ms + SESSION_MS, terms)
        )
        return token, person, sign_out_url

    async def renew(self, token: bytes, kind: LeasedKind) -> Lease:
        """Extends the validity of the signing key of the staff session `token` by a few minutes.
        Raises `NotAccepted` if the session has ended, or `NoRole` if the user lacks the role `kind`
        or the session has used another role."""
        async with self._session(token).changing:
            session, chain = self._session(token), self._chain
            # Requests that cannot succeed must not reach the provider, which all staff share.
            if kind not in session.person.kinds or (session.lease and session.lease.kind != kind):
                raise NoRole
            subject, in_thread = session.person.subject, chain.in_thread
            if await in_thread(lambda: self._terms(subject)) != session.terms:
                raise NotAccepted
            principal = await in_thread(lambda: self._principal(subject, kind))
            # Reuse a recent lease, so that frequent renewals cannot flood the chain.
            if await self._usable_ms(session, principal) < LEASE_MS // 2:
                await self._lease(session, principal, kind)
            # If another session leased this key, signing out of this one must revoke it too.
            session.lease = session.lease or KeyLease(principal, kind, session.signing_key, 0)
            return Lease(principal, await self._usable_ms(session, principal))

    def storage_key(self, principal: bytes) -> bytes:
        """Returns a secret that is the same in all sessions of `principal`."""
        return hmac.digest(self._id_key, b"storage" + principal, "sha256")

    async def end(self, token: bytes) -> None:
        """Ends a staff session, if it exists, and revokes its signing key on the ledger."""
        session = self._sessions.pop(*_table_key(token))
        if session is not None:
            async with session.changing:
                last = session.lease
                if last and await self._remaining_ms(last.principal, last.signing_key):
                    await self._chain.commit_actions(replace(last, valid_until_ms=0))

    def usage(self) -> Usage:
        used = len(self._sessions)
        return Usage("staff sessions", Producer.CALLERS, used, SIGNING_KEYS_MAX, SESSIONS_MAX)

    async def _lease(self, session: _Session, principal: bytes, kind: LeasedKind) -> None:
        chain, service = self._chain, self._chain.wallet.principal
        await chain.in_thread(lambda: check_delegated(decoded(chain.state), service, kind))
        # Start the lease before contacting the provider, so that a delay cannot extend it.
        until_ms = self._chain.next_block_ms() + LEASE_MS
        asked_s = chain.clock.monotonic_s()
        try:
            session.person = await self._provider.refresh(session.person)
        except NotAccepted:
            session.ends_ms = 0
            raise
        if kind not in session.person.kinds:
            raise NoRole
        await chain.in_thread(self._source.record)
        if name := session.person.name:
            # Store the name first, because it is sent to the patient on the user's first read.
            await chain.in_thread(lambda: self._names.keep(principal, name))
            await self._shared.flush_if_possible()
        roles = await chain.in_thread(lambda: self._principals(session.person.subject))
        others = tuple(role for role in roles if role != principal)
        before = session.lease
        session.lease = KeyLease(principal, kind, session.signing_key, until_ms, others)
        try:
            await self._chain.commit_actions(session.lease)
        except Rejected:
            session.lease = before
            raise
        session.checked_s = asked_s

    async def _usable_ms(self, session: _Session, principal: bytes) -> int:
        """Returns what is left of a session's lease, also if block time stands still."""
        remaining_ms = await self._remaining_ms(principal, session.signing_key)
        if session.checked_s is None:
            return remaining_ms
        age_ms = int((self._chain.clock.monotonic_s() - session.checked_s) * 1_000)
        return max(0, min(remaining_ms, LEASE_MS - age_ms))

    async def _remaining_ms(self, principal: bytes, signing_key: bytes) -> int:
        """Returns how many more milliseconds the ledger will accept `signing_key`."""
        chain = self._chain
        entry = await chain.in_thread(lambda: queries.principal(chain.state, principal))
        if not entry or entry.blocked:
            return 0
        for key in entry.signing_keys:
            if key.public_key == signing_key:
                return max(0, (key.valid_until_ms or 0) - self._chain.next_block_ms())
        return 0

    def _session(self, token: bytes) -> _Session:
        session = self._sessions.get(*_table_key(token))
        if session is None or session.ends_ms <= self._chain.clock.real_ms():
            raise NotAccepted
        return session

    def _evict(self, owner: bytes, now_ms: int) -> None:
        """Removes expired staff sessions. If the user `owner` has the maximum number of sessions,
        also removes their oldest."""
        for user in self._sessions.owners():
            for digest, session in list(self._sessions.entries(user)):
                if session.ends_ms <= now_ms:
                    self._sessions.pop(user, digest)
        for digest, _ in list(self._sessions.entries(owner))[: 1 - SIGNING_KEYS_MAX]:
            self._sessions.pop(owner, digest)

    def _terms(self, subject: str) -> tuple[int, ...]:
        """Returns the term of the user's principal for each role. Raises `Blocked` if one of them
        is blocked, because the user could otherwise continue in another role."""
        entries = [
            queries.principal(self._chain.state, principal)
            for principal in self._principals(subject)
        ]
        if any(entry and entry.blocked for entry in entries):
            raise Blocked
        return tuple(entry.term if entry else 0 for entry in entries)

    def _principals(self, subject: str) -> list[bytes]:
        return [self._principal(subject, kind) for kind in get_args(LeasedKind)]

    def _principal(self, subject: str, kind: LeasedKind) -> bytes:
        """Returns the principal ID for the provider's user `subject`. If that ID is taken, the next
        in a derived sequence is used, because a thief of the gateway's wallet may have used it."""

        def is_usable(candidate: bytes) -> bool:
            entry = queries.principal(self._chain.state, candidate)
            return entry is None or may_lease(entry, self._chain.member, kind)

        owner = gateway_owner(self._chain.member)
        ids = (owned(self._id(subject, kind, attempt), owner) for attempt in count())
        return next(filter(is_usable, ids))

    def _id(self, *parts: str | int) -> bytes:
        named = json.dumps([self.issuer, *parts]).encode()
        return hmac.digest(self._id_key, named, "sha256")[:_ID_BYTES]

    def _derive_secrets(self, ticket: bytes) -> tuple[str, str, str]:
        """Derives the OAuth state, nonce and PKCE verifier from a sign-in ticket."""

        def one(purpose: bytes) -> str:
            return hmac.digest(self._ticket_key, ticket + purpose, "sha256").hex()

        return one(b"state"), one(b"nonce"), one(b"verifier")


def _table_key(token: bytes) -> tuple[bytes, bytes]:
    """Returns (user's ID, hash of `token`), by which a staff session is looked up in memory."""
    return token[:_ID_BYTES], sha256(token).digest()
