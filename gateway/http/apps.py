"""Routes with which a patient connects an app (SMART App Launch 2.2, standalone launch).

The node stores nothing until a patient approves. The app's request travels through the approval
page as an opaque string, and every route validates it again.
"""

import re
from base64 import b64decode, urlsafe_b64encode
from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qsl, quote, urlencode

from aiohttp import web

from chain.codec import Record
from chain.document import from_document
from chain.types import PrincipalId
from client import endpoints
from client.models.gateway import ApproveApp, ApprovedApp
from gateway.fhir.supported import SUPPORTED
from gateway.http.app_keys import CHAIN, CONNECTIONS
from gateway.http.fhir.context import BASE
from gateway.signin.apps.registry import App
from ledger import queries
from ledger.ids import grantee_of
from node.api.auth.access import OPERATORS, PUBLIC, Scope, scoped
from node.api.auth.apps import AUTHORIZE_PATH, CONTEXT_SCOPES, OFFLINE_SCOPE, Approval
from node.api.auth.fhir_scopes import ANY_TYPE, patient_scopes
from node.api.server.bodies import FORM, read_document, read_form
from node.api.server.calls import Call
from node.api.server.limits import SCOPES_MAX
from node.api.server.paging import read_state
from node.api.server.parameters import Parameter
from node.api.server.problems import Problem
from node.api.server.routing import TEXT, Media, ResponseSpec, Router, responds_with

APP_ROUTES: Final = Router()
APPROVAL_PAGE: Final = "/#/patient/connect?"
QUERY_BYTES_MAX: Final = 4_096
"""The longest query in an app's authorization request. It is passed on in a URL, in Base64."""
_PEOPLE: Final = scoped(Scope.RECORDS_READ)
_FORM_FIELDS: Final = {"type": "object", "additionalProperties": TEXT}
_REQUEST: Final = Parameter(
    "request",
    "path",
    lambda text: b64decode(text, b"-_", padded=False, ignorechars=b"").decode(),
    TEXT,
    "the value that the approval page has received",
)


class AppName(Record, frozen=True):
    id: PrincipalId
    name: str


class AppList(Record, frozen=True):
    apps: tuple[AppName, ...]


class AppRequest(Record, frozen=True):
    """The access that an app asks a patient for. `types` are FHIR resource types, or only `*` for
    all. `offline` is true if the app wants to keep its access while the patient is not using it.
    `denial` is the URL to which the browser navigates if the patient declines."""

    app: PrincipalId
    name: str
    types: tuple[str, ...]
    offline: bool
    denial: str


@dataclass(frozen=True, slots=True)
class _Request:
    """An authorization request from a known app, with one of its registered redirect URIs."""

    principal: bytes
    app: App
    fields: dict[str, str]

    @property
    def types(self) -> dict[str, str]:
        """Maps each supported scope that the app asked for to its FHIR resource type."""
        scopes = patient_scopes(self._requested)
        known = (scope for scope in scopes if scope.resource_type in {ANY_TYPE, *SUPPORTED})
        return {scope.value: scope.resource_type for scope in known}

    @property
    def scopes(self) -> tuple[str, ...]:
        return tuple(sorted({*self.types, *set(CONTEXT_SCOPES).intersection(self._requested)}))

    @property
    def _requested(self) -> list[str]:
        return self.fields.get("scope", "").split()

    def fault(self, call: Call) -> tuple[str, str] | None:
        """Returns (OAuth error code, description) if the request is invalid, or else None."""
        get = self.fields.get
        if get("response_type") != "code":
            return "unsupported_response_type", "response_type must be code"
        is_challenge = re.fullmatch("[A-Za-z0-9_-]{43}", get("code_challenge", ""))
        if get("code_challenge_method") != "S256" or not is_challenge:
            return "invalid_request", "PKCE is required, with code_challenge_method S256"
        if get("aud", "").removesuffix("/") not in {
            base_url + BASE for base_url in call.api.base_urls
        }:
            return "invalid_request", "aud must be the FHIR base URL of this server"
        if not get("state"):
            return "invalid_request", "state is required"
        if not self.types or len(self._requested) > SCOPES_MAX:
            fix = f"request 1 to {SCOPES_MAX} scopes that only read, such as patient/*.rs"
            return "invalid_scope", fix
        return None

    def redirect(self, **result: str) -> str:
        """Returns the app's redirect URI, with the keyword arguments and the request's OAuth
        `state` as query parameters."""
        uri = self.fields["redirect_uri"]
        state = {"state": self.fields["state"]} if "state" in self.fields else {}
        return f"{uri}{'&' if '?' in uri else '?'}{urlencode(result | state, quote_via=quote)}"


@APP_ROUTES.route(
    f"GET {AUTHORIZE_PATH}",
    PUBLIC,
    (ResponseSpec(302, "a redirect to the approval page, or to the app with an error"),),
    any_query=True,
    problems=(400, 503),
)
async def authorize_app(call: Call) -> web.Response:
    """Starts connecting a patient's app (RFC 6749 §4.1.1).

    The query needs `response_type=code`, `client_id`, `redirect_uri`, `scope`, `state`, `aud`,
    `code_challenge` and `code_challenge_method=S256`.
    """
    location = await _next_page(call, call.request.rel_url.raw_query_string)
    return web.Response(status=302, headers={"Location": location})


@APP_ROUTES.route(
    f"POST {AUTHORIZE_PATH}",
    PUBLIC,
    (ResponseSpec(303, "a redirect to the approval page, or to the app with an error"),),
    body=(Media(FORM, _FORM_FIELDS),),
    problems=(400, 413, 415, 503),
)
async def authorize_app_by_form(call: Call) -> web.Response:
    """Starts connecting a patient's app, with the parameters of the GET request in a form."""
    location = await _next_page(call, urlencode(await read_form(call.request)))
    return web.Response(status=303, headers={"Location": location})


@APP_ROUTES.route("GET /v1/apps", _PEOPLE, responds_with(AppList))
async def list_apps(call: Call) -> web.Response:
    """Lists the apps that patients can connect at this node."""
    _check_not_operator(call)
    apps = await call.backend.in_thread(call.request.app[CONNECTIONS].apps.current)
    return call.reply(
        AppList(tuple(AppName(principal, app.name) for principal, app in apps.items()))
    )


@APP_ROUTES.route("GET /v1/app-requests/{request}", _PEOPLE, responds_with(AppRequest), _REQUEST)
async def get_app_request(call: Call) -> web.Response:
    """Describes the access that an app asks for, so that the patient can approve or decline it."""
    request = await _valid_request(call)
    types = set(request.types.values())
    shown = (ANY_TYPE,) if ANY_TYPE in types else tuple(sorted(types))
    offline, denial = OFFLINE_SCOPE in request.scopes, request.redirect(error="access_denied")
    return call.reply(AppRequest(request.principal, request.app.name, shown, offline, denial))


@APP_ROUTES.post_unread(endpoints.APPROVE_APP, _PEOPLE, _REQUEST)
async def approve_app(call: Call) -> ApprovedApp:
    """Approves an app's request, as the patient or proxy who has granted the app a consent."""
    request, caller = await _valid_request(call), call.authenticated
    consent = from_document(ApproveApp, await read_document(call.request), "body").consent
    term = queries.term_of(call.request.app[CHAIN].state, request.principal)
    approval = Approval(consent, caller.principal, caller.credential, request.scopes, term)
    uri, challenge = request.fields["redirect_uri"], request.fields["code_challenge"]
    connections, code = call.request.app[CONNECTIONS], None
    if grantee_of(consent) == request.principal:
        code = await connections.open(approval, uri, challenge)
    if code is None:
        raise Problem(
            403,
            "app.not_permitted",
            "the caller has not granted this consent to the app, or may not read what it covers",
            field="body.consent",
            fix="grant the app an active consent with the purpose PATRQT (patient requested) and "
            "no limit on the dates of the records",
        )
    return ApprovedApp(request.redirect(code=code))


async def _next_page(call: Call, query: str) -> str:
    """Returns the URL to which an app's authorization request sends the browser."""
    request = await _parse(call, query)
    if (fault := request.fault(call)) is not None:
        return request.redirect(error=fault[0], error_description=fault[1])
    encoded = urlsafe_b64encode(query.encode(errors="replace"), padded=False).decode()
    return f"{call.api.page_url(call.request, APPROVAL_PAGE)}request={encoded}"


def _check_not_operator(call: Call) -> None:
    """Rejects services and administrators, whose tokens have the same scope as a patient's."""
    if call.authenticated.kind in OPERATORS:
        raise Problem(
            403,
            "app.not_permitted",
            "services and administrators cannot connect apps",
            fix="sign in as the patient or their proxy",
        )


async def _valid_request(call: Call) -> _Request:
    _check_not_operator(call)
    request = await _parse(call, call.arguments["request"])
    if (fault := request.fault(call)) is not None:
        raise _invalid(fault[1])
    return request


async def _parse(call: Call, query: str) -> _Request:
    """Parses an app's authorization request. Raises `Problem` if the app or its redirect URI is not
    registered, because even an error must not be redirected to an untrusted address."""
    pairs = parse_qsl(query)
    fields = dict(pairs)
    if len(query) > QUERY_BYTES_MAX or len(fields) != len(pairs):
        raise _invalid(f"the query repeats a parameter or exceeds {QUERY_BYTES_MAX} bytes")
    apps = await call.backend.in_thread(call.request.app[CONNECTIONS].apps.current)
    principal = next((app_id for app_id in apps if app_id.hex() == fields.get("client_id")), b"")
    entry = (
        await read_state(call, lambda state: queries.principal(state, principal))
        if principal
        else None
    )
    if entry is None or (entry.kind, entry.organization) != ("app", call.backend.me):
        raise _invalid("client_id is not an app enrolled by this hospital and listed in apps.toml")
    if fields.get("redirect_uri") not in apps[principal].redirect_uris:
        raise _invalid("redirect_uri is not exactly one of the app's registered addresses")
    return _Request(principal, apps[principal], fields)


def _invalid(detail: str) -> Problem:
    fix = "start again from the app; if this persists, contact the app's developer"
    return Problem(400, "app.invalid_request", detail, field="query", fix=fix)
