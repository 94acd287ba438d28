"""Exchanges assertions for tokens, and resolves tokens to callers.

The principal is read from the current state on every request. A revoked key, a blocked principal or
the staff of a former member therefore loses access from that block on.
"""

import asyncio
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from client.wire import ASSERTION_TYPE
from ledger import queries
from ledger.authority import organization_of
from ledger.ids import grantee_of
from ledger.schema.identity import PROXY_KINDS
from ledger.state import decoded
from ledger.succession import former_member
from node.api.auth import assertions
from node.api.auth.access import (
    REGISTRABLE_KINDS,
    Access,
    AnyScope,
    Caller,
    KnownPrincipal,
    is_for_research,
    narrowed,
    party_of,
    scopes_of,
    withheld_from,
)
from node.api.auth.apps import APP_GRANT_TYPES, AppConnections, IssuedToken
from node.api.auth.assertions import Claims, oauth_error
from node.api.auth.fhir_scopes import patient_scopes
from node.api.auth.registered_keys import RegisteredKey
from node.api.auth.replicas import OtherReplicas
from node.api.auth.tokens import Grant
from node.api.server.bodies import read_form
from node.api.server.calls import JSON, ApiState, Call
from node.api.server.limits import SCOPES_MAX, TOKEN_LIFE_S
from node.api.server.problems import Problem

_GRANT_TYPE: Final = "client_credentials"


async def sign_in(call: Call) -> web.Response:
    """Exchanges an assertion for a token (RFC 7523 §2.2, RFC 6749 §4.4)."""
    api = call.api
    form = await read_form(call.request)
    if api.apps is not None and form.get("grant_type") in APP_GRANT_TYPES:
        return await _sign_in_app(api, api.apps, form)
    if form.get("grant_type") != _GRANT_TYPE:
        raise oauth_error(
            "grant_type",
            "this grant type is not supported",
            f"set grant_type to {_GRANT_TYPE}",
            "unsupported_grant_type",
        )
    if form.get("client_assertion_type") != ASSERTION_TYPE:
        raise oauth_error(
            "assertion_type",
            "the assertion type is not JWT",
            f"set client_assertion_type to {ASSERTION_TYPE}",
            "invalid_request",
        )
    assertion = form.get("client_assertion", "")
    if assertions.was_fast(api.started_s, api.clock()):
        api.started_s = api.clock()
        api.expiry.rewind(api.started_s)
    claims = assertions.read(assertion, api.audiences, api.clock(), api.started_s)
    others = _replicas_to_ask(api, claims)
    if others is not None:
        await others.catch_up()
    # In a thread, because anyone can send these requests in bulk.
    known = await api.backend.in_thread(lambda: _known_principal(api, claims.principal))
    credential = await api.backend.in_thread(lambda: _verifying_key(assertion, claims, known))
    if known is None or credential is None:
        # Unknown principals, expired keys and bad signatures get the same response, so that it does
        # not reveal who exists.
        raise oauth_error(
            "not_verified",
            "the assertion is not signed with a currently valid key",
            (
                "sign with the principal's current key; check the principal's ID, the kid and "
                "term of a registered key, that the principal is not blocked, and that the "
                "organization is still a member"
            ),
        )
    scopes = _granted(form.get("scope"), known)
    if claims.issued_s is None:
        await api.backend.in_thread(lambda: api.expiry.admit(claims.expires_s))
    else:
        # Wait until `iat` if the client's clock is ahead. After a restart, `iat` tells whether an
        # assertion may have been used, so no use may precede it.
        await asyncio.sleep(claims.issued_s - api.clock())
    if others is not None:
        await _check_unused_elsewhere(api, others, claims)
    party = party_of(known, api.backend.me)
    api.assertions.use(claims, party, api.clock())
    token = api.tokens.issue(party, claims.principal, credential, scopes, api.clock(), _key(api))
    names = sorted(scope.value for scope in scopes)
    return _reply(IssuedToken(token, "bearer", TOKEN_LIFE_S, " ".join(names)))


def _replicas_to_ask(api: ApiState, claims: Claims) -> OtherReplicas | None:
    """Returns the other replicas, if they accept the same assertion. Raises `Problem` if only they
    do, as when a load balancer has switched since the client asked for the audience."""
    if api.shared_audience in claims.audiences:
        return api.other_replicas()
    if not claims.audiences <= api.audiences_of(api.backend.replica):
        raise assertions.maybe_used("is meant for another replica")
    return None


async def _check_unused_elsewhere(api: ApiState, others: OtherReplicas, claims: Claims) -> None:
    if claims.issued_s is None:
        is_unused = await others.admits_expiring(claims.expires_s)
    else:
        is_unused = await others.admits_issued(claims.issued_s, api.clock())
    if not is_unused:
        raise assertions.maybe_used("is from a time when another replica accepted sign-ins")


def _key(api: ApiState) -> bytes | None:
    """Returns the key that seals tokens, or None if no other replica needs to open them."""
    others = api.other_replicas()
    return None if others is None else others.token_key()


async def _sign_in_app(api: ApiState, apps: AppConnections, form: dict[str, str]) -> web.Response:
    """Exchanges an app's authorization code or refresh token for a token (RFC 6749 §4.1.3, §6)."""
    if (others := api.other_replicas()) is not None:
        await others.catch_up()
    redeemed = await apps.redeem(form)
    person = redeemed and _known_principal(api, redeemed[1].person)
    if not (redeemed and person):
        detail = "the code or refresh token is invalid, used or expired, or its consent has ended"
        raise oauth_error("grant", detail, "ask the patient to connect again", "invalid_grant")
    connection, approval, refresh_token = redeemed
    requested = form.get("scope", "").split()
    names = [scope for scope in approval.scopes if scope in requested] or approval.scopes
    # Charged to the person, so that one user cannot exhaust the limits of an app's other users.
    party, app = party_of(person, api.backend.me), grantee_of(approval.consent)
    scopes = frozenset(patient_scopes(names))
    token = api.tokens.issue(party, app, connection, scopes, api.clock(), _key(api))
    # An app that gave up on a slow refresh would lose its connection, so a refresh opens nothing.
    is_first = form["grant_type"] == "authorization_code"
    patient = (await apps.patient_id(approval.consent, may_open=is_first)).hex()
    return _reply(
        IssuedToken(token, "Bearer", TOKEN_LIFE_S, " ".join(names), patient, refresh_token)
    )


def _reply(token: IssuedToken) -> web.Response:
    body = msgspec.json.encode(token)
    return web.Response(body=body, content_type=JSON, headers={"Pragma": "no-cache"})


def grant_of(api: ApiState, request: web.Request) -> Grant:
    """Returns what the request's bearer token was issued for. Raises a 401 `Problem`."""
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() != "bearer" or not token:
        raise _unauthenticated("auth.no_token", "this route requires an access token", "")
    token, now_s = token.strip(), api.clock()
    grant = api.tokens.find(token, now_s)
    if grant is None and (key := _key(api)) is not None:
        grant = api.tokens.adopt(token, key, now_s)
    if grant is None:
        raise _invalid_token()
    return grant


async def caller_of(api: ApiState, request: web.Request, access: Access) -> Caller | None:
    """Authenticates a request by its bearer token and checks it against the route's `access` rule.
    Returns the caller, or None on a public route. Raises `Problem` (401, 403) if denied."""
    if access.public:
        return None
    caller = await renewed(api, grant_of(api, request).digest)
    if caller.kind == "app" and not access.apps:
        raise Problem(403, "auth.scope", "a patient's app can only read and search through FHIR")
    if caller.is_for_research and not access.research:
        cause = "a service that is enrolled only for research can only export"
        raise Problem(403, "auth.scope", cause, fix="use Patient/$export or Group/ID/$export")
    resource_type = request.match_info.get("type")
    if not access.admits(caller.scopes, resource_type):
        needed = " ".join(access.scope_names(resource_type))
        raise Problem(
            403,
            "auth.scope",
            "the token lacks the required scope",
            fix=f"request one of these scopes: {needed}",
            headers={
                "WWW-Authenticate": f'Bearer error="insufficient_scope", scope="{needed}"',
            },
        )
    return caller


async def renewed(api: ApiState, token_digest: bytes) -> Caller:
    """Returns the caller who holds an access token, with the permissions that the current state
    gives them. Raises a 401 `Problem` if the token, its principal or the key used to sign in is no
    longer valid."""
    grant = api.tokens.find_digest(token_digest, api.clock())
    known = None if grant is None else _known_principal(api, grant.principal)
    if grant is None or known is None:
        raise _invalid_token()
    scopes, credential, consent = grant.scopes, grant.credential, None
    if known.kind == "app":
        assert api.apps is not None, "only a gateway issues tokens to apps"
        approval = await api.backend.in_thread(partial(api.apps.approval, credential))
        if approval is None:
            raise _invalid_token()
        consent = approval.consent
    elif not known.accepts(credential):
        raise _invalid_token()
    elif not scopes <= (allowed := known.scopes):
        scopes = narrowed(allowed, {scope.value for scope in scopes})
    who = (grant.principal, grant.party, known.kind, known.member)
    return Caller(*who, scopes, token_digest, credential, consent, known.is_for_research)


def _known_principal(api: ApiState, principal: bytes) -> KnownPrincipal | None:
    with api.backend.store.snapshot() as state:
        entry = queries.principal(state, principal)
        keys = queries.sender_keys(state, principal, api.next_block_ms(state.header))
        if entry is None or not keys:
            return None
        # Patients and proxies stay valid even if the organization that registered them has left.
        is_staff = entry.kind not in PROXY_KINDS
        if is_staff and former_member(decoded(state), entry.organization) is not None:
            return None
        regulator = organization_of(decoded(state), entry.organization).role == "regulator"
    scopes = scopes_of(entry.kind, entry.organization, api.backend.me, regulator=regulator)
    registered: tuple[RegisteredKey, ...] = ()
    is_own = entry.organization == api.backend.me and entry.kind in REGISTRABLE_KINDS
    if is_own and api.registered is not None:
        registered = tuple(key for key in api.registered.of(principal) if key.term == entry.term)
    return KnownPrincipal(
        principal,
        entry.kind,
        entry.organization,
        scopes,
        keys,
        registered,
        withheld_from(entry),
        is_for_research(entry),
    )


def _verifying_key(assertion: str, claims: Claims, known: KnownPrincipal | None) -> bytes | None:
    """Identifies the key of the principal `known` that signed a sign-in assertion. Returns the
    ledger key itself, the fingerprint of a registered key, or None if no key matches."""
    if known is None:
        return None
    if claims.kid is None:
        return assertions.signer(assertion, known.keys)
    key = assertions.registered_signer(assertion, claims.kid, known.registered)
    return None if key is None else key.fingerprint


def _granted(requested: str | None, known: KnownPrincipal) -> frozenset[AnyScope]:
    allowed = known.scopes - known.withheld
    names = (requested or "").split()
    if len(names) > SCOPES_MAX:
        cause = f"the request has more than {SCOPES_MAX} scopes"
        raise oauth_error("scope", cause, "use * as the resource type", "invalid_scope")
    granted = allowed if requested is None else narrowed(allowed, set(names))
    if not granted:
        raise oauth_error(
            "scope",
            "the principal is not entitled to any of these scopes",
            "request other scopes, or none",
            "invalid_scope",
        )
    return granted


def _invalid_token() -> Problem:
    return _unauthenticated(
        "auth.token",
        "the token is unknown or has expired; it works only at the node that issued it, "
        "until that node restarts, or at that node's replicas",
        ', error="invalid_token"',
    )


def _unauthenticated(code: str, detail: str, error: str) -> Problem:
    return Problem(
        401,
        code,
        detail,
        field="header.authorization",
        fix="get a token at /auth/token",
        headers={"WWW-Authenticate": f'Bearer realm="medlock"{error}'},
    )
