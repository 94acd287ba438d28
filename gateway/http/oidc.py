"""Routes for browser sign-in through the organization's OpenID Connect provider.

Instead of an access token, a request has a secret in its body: a ticket during sign-in, and a
session token afterward. No cookies are used, so these routes are not exposed to cross-site request
forgery.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from chain.codec import Record
from chain.document import from_document
from chain.keys import check_public_key
from chain.types import HEX, Milliseconds, PrincipalId, PublicKey
from gateway.http.app_keys import STAFF_SESSIONS
from gateway.signin.oidc.provider import ProviderError
from gateway.signin.oidc.sessions import SECRET_BYTES, StaffSessions
from ledger.schema.identity import LeasedKind
from node.api.auth.access import PUBLIC
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, Call
from node.api.server.problems import Problem
from node.api.server.routing import Media, ResponseSpec, Router, responds_with

_LOG: Final = logging.getLogger("medlock.gateway")
_Secret = Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES, extra=HEX)]
_Parameter = Annotated[str, Meta(min_length=1, max_length=4_096)]
OIDC_ROUTES: Final = Router()


class ProviderDocument(Record, frozen=True):
    """The organization's identity provider for staff sign-in. `issuer` is its OpenID Connect issuer
    URL, or null if no provider is configured."""

    issuer: str | None


class StartedSignIn(Record, frozen=True):
    """A started sign-in. The browser stores the secret `ticket` and navigates to `url`."""

    url: str
    ticket: _Secret


class FinishSignIn(Record, frozen=True):
    """A request to complete a sign-in. `state` and `code` come from the provider's redirect."""

    ticket: _Secret
    state: _Parameter
    code: _Parameter
    signing_key: PublicKey


class StaffSession(Record, frozen=True):
    """The result of a staff sign-in. `session` is the secret session token, and `kinds` lists the
    staff roles, such as clinician, in which the user may act. After signing out, the browser
    navigates to `sign_out_url` to end the provider's session. It is null if the provider does not
    support that."""

    session: _Secret
    kinds: tuple[LeasedKind, ...]
    sign_out_url: str | None


class RenewLease(Record, frozen=True):
    """A request to keep a staff session's signing key valid. `kind`, the staff role, must not
    change within a session."""

    session: _Secret
    kind: LeasedKind


class LeaseDocument(Record, frozen=True):
    """Confirms that a staff session's key can sign as `principal` for the next `valid_ms` ms.
    `storage_key` encrypts what the browser keeps across a reload, which ends the session."""

    principal: PrincipalId
    valid_ms: Milliseconds
    storage_key: Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]


class SignOut(Record, frozen=True):
    """A request to end a staff session."""

    session: _Secret


@OIDC_ROUTES.route("GET /auth/oidc", PUBLIC, responds_with(ProviderDocument))
async def get_identity_provider(call: Call) -> web.Response:
    """Returns the OpenID Connect provider for staff sign-in."""
    sessions = call.request.app[STAFF_SESSIONS]
    return call.reply(ProviderDocument(None if sessions is None else sessions.issuer))


@OIDC_ROUTES.route(
    "POST /auth/oidc/begin", PUBLIC, responds_with(StartedSignIn), problems=(404, 502)
)
async def begin_sign_in(call: Call) -> web.Response:
    """Starts a sign-in at the identity provider, which redirects back to /app/."""
    with _sessions(call) as sessions:
        return call.reply(StartedSignIn(*await sessions.begin(_redirect(call))))


@OIDC_ROUTES.route(
    "POST /auth/oidc/finish",
    PUBLIC,
    responds_with(StaffSession),
    body=(Media(JSON, FinishSignIn),),
    problems=(400, 401, 403, 404, 413, 415, 502),
)
async def finish_sign_in(call: Call) -> web.Response:
    """Completes a sign-in: exchanges the provider's code for a session tied to a signing key."""
    body = from_document(FinishSignIn, await read_document(call.request), "body")
    check_public_key(body.signing_key, "body.signing_key")
    with _sessions(call) as sessions:
        token, person, sign_out_url = await sessions.finish(
            _redirect(call), body.ticket, body.state, body.code, body.signing_key
        )
    return call.reply(StaffSession(token, person.kinds, sign_out_url))


@OIDC_ROUTES.route(
    "POST /auth/oidc/renew",
    PUBLIC,
    responds_with(LeaseDocument),
    body=(Media(JSON, RenewLease),),
    problems=(400, 401, 403, 404, 413, 415, 422, 502, 503),
)
async def renew_lease(call: Call) -> web.Response:
    """Extends a staff session's signing key by a few minutes, if the identity provider agrees."""
    body = from_document(RenewLease, await read_document(call.request), "body")
    with _sessions(call) as sessions:
        lease = await sessions.renew(body.session, body.kind)
        return call.reply(LeaseDocument(*lease, sessions.storage_key(lease.principal)))


@OIDC_ROUTES.route(
    "POST /auth/oidc/end",
    PUBLIC,
    (ResponseSpec(204, "the session has ended"),),
    body=(Media(JSON, SignOut),),
    problems=(400, 404, 413, 415, 422, 503),
)
async def sign_out(call: Call) -> web.Response:
    """Ends a staff session and invalidates its signing key."""
    body = from_document(SignOut, await read_document(call.request), "body")
    with _sessions(call) as sessions:
        await sessions.end(body.session)
    return web.Response(status=204)


def _redirect(call: Call) -> str:
    return f"{call.api.base_url(call.request)}/app/"


@contextmanager
def _sessions(call: Call) -> Iterator[StaffSessions]:
    """Yields the gateway's staff sessions and converts their exceptions to problem responses."""
    sessions = call.request.app[STAFF_SESSIONS]
    if sessions is None:
        fix = "sign in with a wallet, or configure [oidc] in node.toml"
        raise Problem(
            404, "oidc.not_configured", "no identity provider is configured for this node", fix=fix
        )
    try:
        yield sessions
    except ProviderError as error:
        _LOG.warning("staff sign-in through the identity provider failed: %s", error)
        detail = "the identity provider is unreachable or sent an invalid response"
        fix = "try again, and check the node's log for details"
        raise Problem(502, "oidc.provider_failed", detail, fix=fix) from None
