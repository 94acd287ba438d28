"""The routes by which a browser signs in with the organization's OpenID Connect provider.

They need no access token: a ticket or a session's token in the body takes its place. No cookie is
involved, so another site cannot use them in somebody's name.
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
from gateway.http.app_key import gateway_of
from gateway.oidc.provider import NotAccepted, ProviderError
from gateway.oidc.sessions import SECRET_BYTES, NoRole, StaffSessions
from gateway.submitter import NoQuorum
from ledger.schema.identity import LeasedKind
from node.api.auth.access import PUBLIC
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, Call
from node.api.server.problems import Problem
from node.api.server.routing import Media, ResponseSpec, Route, responds_with
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
_BASE: Final = "/auth/oidc"
_Secret = Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES, extra=HEX)]
_Parameter = Annotated[str, Meta(min_length=1, max_length=4_096)]


class ProviderDocument(Record, frozen=True):
    """The provider at which staff sign in; null if there is none."""

    issuer: str | None


class BegunSignIn(Record, frozen=True):
    """The browser keeps `ticket` to itself, and goes to `url`."""

    url: str
    ticket: _Secret


class FinishSignIn(Record, frozen=True):
    """`state` and `code` are what the provider sent the browser back with."""

    ticket: _Secret
    state: _Parameter
    code: _Parameter
    signing_key: PublicKey


class StaffSession(Record, frozen=True):
    """The token of a session, and the kinds of principal as which its owner may work."""

    session: _Secret
    kinds: tuple[LeasedKind, ...]


class RenewLease(Record, frozen=True):
    """`kind` is the same for all leases of a session."""

    session: _Secret
    kind: LeasedKind


class LeaseDocument(Record, frozen=True):
    """The session's key signs for `principal`, for `valid_ms` from now."""

    principal: PrincipalId
    valid_ms: Milliseconds


class SignOut(Record, frozen=True):
    """The session to end."""

    session: _Secret


async def provider(call: Call) -> web.Response:
    """Whether staff can sign in this way."""
    sessions = gateway_of(call).staff_sessions
    return call.reply(ProviderDocument(None if sessions is None else sessions.issuer))


async def begin(call: Call) -> web.Response:
    """Where to sign in."""
    with _sessions(call) as sessions:
        return call.reply(BegunSignIn(*await sessions.begin(_redirect(call))))


async def finish(call: Call) -> web.Response:
    """Exchanges the provider's code for a session."""
    asked = from_document(FinishSignIn, await read_document(call.request), "body")
    check_public_key(asked.signing_key, "body.signing_key")
    with _sessions(call) as sessions:
        token, person = await sessions.finish(
            _redirect(call), asked.ticket, asked.state, asked.code, asked.signing_key
        )
    return call.reply(StaffSession(token, person.kinds))


async def renew(call: Call) -> web.Response:
    """The first lease of a session, or the next."""
    asked = from_document(RenewLease, await read_document(call.request), "body")
    with _sessions(call) as sessions:
        return call.reply(LeaseDocument(*await sessions.renew(asked.session, asked.kind)))


async def end(call: Call) -> web.Response:
    """Signs out."""
    asked = from_document(SignOut, await read_document(call.request), "body")
    with _sessions(call) as sessions:
        await sessions.end(asked.session)
    return web.Response(status=204)


def _redirect(call: Call) -> str:
    return f"{call.api.base_url(call.request)}/app/"


@contextmanager
def _sessions(call: Call) -> Iterator[StaffSessions]:
    """The gateway's sessions; what they raise becomes a problem document."""
    sessions = gateway_of(call).staff_sessions
    if sessions is None:
        fix = "sign in with a wallet, or set [oidc] in node.toml"
        raise Problem(404, "oidc.not_configured", "this node has no identity provider", fix=fix)
    try:
        yield sessions
    except NotAccepted:
        detail = "the sign-in has ended, or the identity provider does not accept it"
        raise Problem(401, "oidc.not_accepted", detail, fix="sign in again") from None
    except NoRole:
        detail = "the account has no role that permits this"
        fix = "ask whoever manages the organization's accounts for the role"
        raise Problem(403, "oidc.no_role", detail, fix=fix) from None
    except ProviderError as error:
        _LOG.warning("staff cannot sign in with the identity provider: %s", error)
        detail = "the identity provider cannot be reached, or its answer cannot be used"
        fix = "try again; the node's log has the reason"
        raise Problem(502, "oidc.provider_failed", detail, fix=fix) from None
    except NoQuorum as error:
        raise Busy(error.code, error.cause) from None


OIDC_ROUTES: Final = (
    Route(
        "GET",
        _BASE,
        "getIdentityProvider",
        "The OpenID Connect provider of the organization's staff",
        provider,
        PUBLIC,
        responds_with(ProviderDocument),
    ),
    Route(
        "POST",
        f"{_BASE}/begin",
        "beginSignIn",
        "Begin a sign-in at the provider, which sends the browser back to /app/",
        begin,
        PUBLIC,
        responds_with(BegunSignIn),
        problems=(404, 502),
    ),
    Route(
        "POST",
        f"{_BASE}/finish",
        "finishSignIn",
        "Exchange the provider's code for a session that belongs to a signing key",
        finish,
        PUBLIC,
        responds_with(StaffSession),
        body=(Media(JSON, FinishSignIn),),
        problems=(400, 401, 403, 404, 413, 415, 502),
    ),
    Route(
        "POST",
        f"{_BASE}/renew",
        "renewLease",
        "Have the ledger accept a session's key for some minutes, if the provider still agrees",
        renew,
        PUBLIC,
        responds_with(LeaseDocument),
        body=(Media(JSON, RenewLease),),
        problems=(400, 401, 403, 404, 413, 415, 422, 502, 503),
    ),
    Route(
        "POST",
        f"{_BASE}/end",
        "signOut",
        "End a session, and the lease of its key",
        end,
        PUBLIC,
        (ResponseSpec(204, "there is no such session any more"),),
        body=(Media(JSON, SignOut),),
        problems=(400, 404, 413, 415, 422, 503),
    ),
)
