"""An OpenID Connect client for the authorization code flow with PKCE and for token refresh.

See OpenID Connect Core 1.0 §3.1 and §12, Discovery 1.0, RP-Initiated Logout 1.0, and RFC 7636.
"""

import base64
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote_plus, urlencode

import aiohttp
import jwt
import msgspec

from chain.errors import Kind, MedlockError
from client.outgoing import failure_cause, tls_context
from client.proxy import DIRECT, Proxy, ProxyFailed
from ledger.schema.identity import LeasedKind
from node.operator.config import is_private_url

_LOG: Final = logging.getLogger("medlock.gateway")
ALGORITHMS: Final = (
    "RS256",
    "RS384",
    "RS512",
    "PS256",
    "PS384",
    "PS512",
    "ES256",
    "ES384",
    "ES512",
    "EdDSA",
)
RESPONSE_BYTES_MAX: Final = 256 << 10
TIMEOUT_S: Final = 10.0
CACHE_S: Final = 300.0
"""How many seconds the provider's metadata and signing keys are cached."""
LEEWAY_S: Final = 60.0
AUTHENTICATION_AGE_S_MAX: Final = 120.0
"""A sign-in must finish within this many seconds of the user's authentication at the provider."""
BEHIND_S_MAX: Final = 5
"""How far the provider's clock may be behind, which matters when authentication takes no time."""
_REFUSALS: Final = ("invalid_grant", "interaction_required", "login_required", "consent_required")
"""The token endpoint's errors that are about the user, who must sign in again."""


@dataclass(frozen=True, slots=True)
class OidcSettings:
    """The [oidc] table of node.toml. `roles` maps each kind of staff to the provider's role names
    that grant it. If `acr_values` is not empty, the provider must report one of these
    authentication levels, such as one for two-factor sign-in. Staff IDs are derived from the claim
    `subject_claim`."""

    issuer: str
    client_id: str
    client_secret: str | None = field(repr=False)
    scopes: tuple[str, ...]
    name_claim: str
    roles_claim: str
    roles: Mapping[LeasedKind, tuple[str, ...]]
    acr_values: tuple[str, ...] = ()
    subject_claim: str = "sub"
    proxy: Proxy = DIRECT


class NotAccepted(MedlockError):  # noqa: N818 - names the condition
    """The identity provider denied the user or the authorization code."""

    code, kind = "oidc.not_accepted", Kind.UNAUTHENTICATED
    cause = "the sign-in has expired or was denied by the identity provider"
    fix = "sign in again"


class ProviderError(Exception):
    """The identity provider is unreachable or sent an invalid response. The message is meant for
    the operator and never includes text from the provider."""


@dataclass(frozen=True, slots=True, repr=False)
class Person:
    """A user authenticated by the provider. `subject` is the value of the configured subject claim,
    and `kinds` lists their staff roles, if any."""

    subject: str
    sub: str
    name: str | None
    kinds: tuple[LeasedKind, ...]
    refresh_token: str


class _Metadata(msgspec.Struct):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    end_session_endpoint: str | None = None


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class _Tokens(msgspec.Struct):
    access_token: str = ""
    id_token: str | None = None
    refresh_token: str | None = None
    error: str | None = None


class Provider:
    """An OpenID Connect provider. Methods raise `ProviderError`. `clock` returns Unix seconds."""

    def __init__(self, settings: OidcSettings, clock: Callable[[], float]) -> None:
        self._settings = settings
        self._clock = clock
        self._metadata: _Metadata | None = None
        self._key_set: _KeySet | None = None
        self._fetched_s = 0.0

    async def authorization_url(self, redirect: str, state: str, nonce: str, verifier: str) -> str:
        """Returns the provider URL that the browser navigates to for sign-in. The arguments are the
        OAuth redirect URI and state, the OpenID Connect nonce, and the PKCE code verifier."""
        challenge = base64.urlsafe_b64encode(sha256(verifier.encode()).digest(), padded=False)
        query = {
            "response_type": "code",
            "client_id": self._settings.client_id,
            "redirect_uri": redirect,
            "scope": " ".join(dict.fromkeys(("openid", *self._settings.scopes))),
            "state": state,
            "nonce": nonce,
            "code_challenge": challenge.decode(),
            "code_challenge_method": "S256",
            # Ward computers are shared, so an existing provider session may be someone else's.
            "prompt": "login",
            "max_age": "0",
        }
        if self._settings.acr_values:
            query["acr_values"] = " ".join(self._settings.acr_values)
        return _with_query((await self._discover()).authorization_endpoint, query)

    async def redeem(
        self, code: str, redirect: str, nonce: str, verifier: str, begun_s: int
    ) -> tuple[Person, str | None]:
        """Redeems an authorization code. Returns the user and the URL that ends their session at
        the provider, if the provider has one. The user must have authenticated since the
        sign-in began at the Unix time `begun_s`. `redirect`, `nonce` and `verifier` are the
        redirect URI, nonce and PKCE verifier of that sign-in. Raises `NotAccepted` if the code or
        the authentication is not accepted."""
        tokens = await self._tokens(
            grant_type="authorization_code",
            code=code,
            redirect_uri=redirect,
            code_verifier=verifier,
        )
        id_token = tokens.id_token or ""
        claims = await self._verify(id_token)
        if claims.get("nonce") != nonce:
            raise NotAccepted
        if not tokens.refresh_token:
            raise ProviderError(
                "the provider issued no refresh token; add offline_access to oidc.scopes"
            )
        person = await self._person(claims, tokens.access_token, tokens.refresh_token)
        # The browser can remove any parameter from the sign-in URL, so check what was done.
        self._check_time(claims, begun_s)
        self._check_strength(claims)
        endpoint = (await self._discover()).end_session_endpoint
        query = {
            "client_id": self._settings.client_id,
            # Without the hint, the provider asks for a confirmation, which an absent user omits.
            "id_token_hint": id_token,
            "post_logout_redirect_uri": redirect,
        }
        return person, None if endpoint is None else _with_query(endpoint, query)

    async def refresh(self, person: Person) -> Person:
        """Refreshes the tokens and roles of `person`. Raises `NotAccepted` if the provider
        refuses."""
        tokens = await self._tokens(grant_type="refresh_token", refresh_token=person.refresh_token)
        claims = {"sub": person.sub, self._settings.subject_claim: person.subject}
        if tokens.id_token is not None:
            claims = await self._verify(tokens.id_token)
        if (claims["sub"], self._subject(claims)) != (person.sub, person.subject):
            raise ProviderError("the refreshed ID token is for a different user")
        refresh_token = tokens.refresh_token or person.refresh_token
        return await self._person(claims, tokens.access_token, refresh_token)

    def _check_time(self, claims: dict[str, Any], begun_s: int) -> None:
        at_s, now_s = claims.get("auth_time"), self._clock()
        if not isinstance(at_s, int | float):
            raise ProviderError(
                "the ID token has no auth_time; the provider must support max_age, and Entra ID "
                "needs auth_time as an optional claim"
            )
        # Anyone can begin a sign-in in advance, and complete it after a colleague has left.
        earliest_s = max(begun_s - BEHIND_S_MAX, now_s - AUTHENTICATION_AGE_S_MAX)
        if not earliest_s <= at_s <= now_s + LEEWAY_S:
            _LOG.warning(
                "a sign-in was refused, because the identity provider's auth_time %s is not from "
                "%d to %d; if the user has just authenticated, synchronize the clocks",
                at_s,
                earliest_s,
                now_s,
            )
            raise NotAccepted

    def _check_strength(self, claims: dict[str, Any]) -> None:
        required = self._settings.acr_values
        reported = [claims.get("acr")]
        # Entra ID sends no `acr`, but lists authentication contexts and methods.
        for name in ("acrs", "amr"):
            if isinstance(claims.get(name), list):
                reported += claims[name]
        if required and not any(value in reported for value in required):
            _LOG.warning(
                "a sign-in was refused, because the identity provider reported none of "
                "oidc.acr_values in acr, acrs or amr; require a second factor there, and add the "
                "claim to the ID token"
            )
            raise NotAccepted

    def _subject(self, claims: dict[str, Any]) -> str:
        name = self._settings.subject_claim
        subject = claims.get(name)
        if not subject or not isinstance(subject, str):
            raise ProviderError(
                f"the ID token has no {name} (oidc.subject_claim); Entra ID sends it only with "
                "profile in oidc.scopes"
            )
        return subject

    async def _person(
        self, claims: dict[str, Any], access_token: str, refresh_token: str
    ) -> Person:
        settings, subject = self._settings, self._subject(claims)
        endpoint = (await self._discover()).userinfo_endpoint
        wanted = (settings.roles_claim, settings.name_claim)
        if endpoint is not None and any(_claim(claims, claim) is None for claim in wanted):
            more = await _fetch(
                settings.proxy,
                dict[str, Any],
                "user information",
                endpoint,
                f"Bearer {access_token}",
            )
            if more.get("sub") != claims["sub"]:
                raise ProviderError("the UserInfo response is for a different user")
            claims = more | claims
        for setting, claim in zip(("roles_claim", "name_claim"), wanted, strict=True):
            if _claim(claims, claim) is None:
                _warn_of_missing(claims, claim, setting)
        roles, name = (_claim(claims, claim) for claim in wanted)
        assigned = roles if isinstance(roles, list) else [roles]
        kinds = tuple(
            kind
            for kind, values in settings.roles.items()
            if any(value in assigned for value in values)
        )
        name = name if isinstance(name, str) else None
        return Person(subject, claims["sub"], name, kinds, refresh_token)

    async def _tokens(self, **form: str) -> _Tokens:
        settings, authorization = self._settings, None
        if settings.client_secret is None:
            form["client_id"] = settings.client_id
        else:
            # RFC 6749 §2.3.1.
            both = f"{quote_plus(settings.client_id)}:{quote_plus(settings.client_secret)}"
            authorization = f"Basic {base64.b64encode(both.encode()).decode()}"
        endpoint = (await self._discover()).token_endpoint
        tokens = await _fetch(settings.proxy, _Tokens, "tokens", endpoint, authorization, form)
        if tokens.error in _REFUSALS:
            raise NotAccepted
        if tokens.error is not None or not tokens.access_token:
            raise ProviderError("the provider issued no tokens; check the client ID and secret")
        return tokens

    async def _verify(self, id_token: str) -> dict[str, Any]:
        """Verifies an ID token and returns its claims (OpenID Connect Core §3.1.3.7)."""
        claims = self._decode_signed(id_token)
        if claims is None:
            # Fetch the key set again, in case the provider has rotated its keys.
            url = (await self._discover()).jwks_uri
            self._key_set = await _fetch(self._settings.proxy, _KeySet, "keys", url)
            claims = self._decode_signed(id_token)
        if claims is None:
            raise ProviderError(
                "the ID token has an invalid signature, issuer, audience or subject"
            )
        client_id = self._settings.client_id
        if claims.get("azp", claims["aud"]) not in (client_id, [client_id]):
            raise ProviderError("the ID token was issued to a different client")
        expires_s = claims["exp"]
        if not isinstance(expires_s, int | float) or not self._clock() - LEEWAY_S < expires_s:
            raise ProviderError("the ID token has expired; check the system clocks")
        return claims

    def _decode_signed(self, id_token: str) -> dict[str, Any] | None:
        if not self._key_set:
            return None
        for jwk in self._key_set.keys:
            try:
                # A provider need not say which algorithm a key is for.
                algorithm = jwt.get_unverified_header(id_token)["alg"]
                claims = jwt.decode(
                    id_token,
                    jwt.Key.load(jwt.PyJWK(jwk).key, algorithm),
                    ALGORITHMS,
                    # PyJWT cannot use the node's clock, so `_verify` checks the expiry.
                    {
                        "require": ["exp", "sub"],
                        "verify_exp": False,
                        "verify_iat": False,
                        "verify_nbf": False,
                    },
                    audience=self._settings.client_id,
                    issuer=self._settings.issuer,
                )
            except jwt.PyJWTError, ValueError, TypeError, LookupError, RecursionError:
                continue
            return claims if claims["sub"] else None
        return None

    async def _discover(self) -> _Metadata:
        if self._metadata is None or not 0 <= self._clock() - self._fetched_s < CACHE_S:
            url = self._settings.issuer.rstrip("/") + "/.well-known/openid-configuration"
            found = await _fetch(self._settings.proxy, _Metadata, "configuration", url)
            if found.issuer != self._settings.issuer:
                raise ProviderError("the provider's issuer does not match oidc.issuer")
            if not all(
                url is None or is_private_url(url) for url in msgspec.structs.astuple(found)
            ):
                raise ProviderError("a provider endpoint does not start with https://")
            self._metadata, self._key_set, self._fetched_s = found, None, self._clock()
        return self._metadata


def _with_query(endpoint: str, query: Mapping[str, str]) -> str:
    return endpoint + ("&" if "?" in endpoint else "?") + urlencode(query)


def _claim(claims: Mapping[str, Any], name: str) -> Any:
    """Returns the claim with this name or dotted path (`realm_access.roles`), or None."""
    found: Any = claims
    path = [name] if name in claims else name.split(".")
    for part in path:
        found = found.get(part) if isinstance(found, dict) else None
    return found


def _warn_of_missing(claims: Mapping[str, Any], claim: str, setting: str) -> None:
    fix = "add it to the ID token or user info, or correct the setting"
    # OpenID Connect Core §5.6.2. Entra ID says "groups" even if it emits them as roles.
    elsewhere = claims.get("_claim_names")
    is_linked = isinstance(elsewhere, dict) and (claim in elsewhere or "groups" in elsewhere)
    if is_linked and setting == "roles_claim":
        fix = (
            "it sent a link instead, as Entra ID does for a user with over 200 groups; use app "
            "roles, or send only the groups that are assigned to the application"
        )
    _LOG.warning(
        "the identity provider did not send the claim %r (oidc.%s); %s", claim, setting, fix
    )


async def _fetch[T](
    proxy: Proxy,
    schema: type[T],
    resource: str,
    url: str,
    authorization: str | None = None,
    form: Mapping[str, str] | None = None,
) -> T:
    """Sends a GET request, or a POST if `form` is given, and decodes the JSON response as `schema`.
    `resource` names what is requested, for error messages. A 4xx response to a POST is decoded too,
    because it carries the OAuth error."""
    headers = {"Accept": "application/json"}
    if authorization is not None:
        headers["Authorization"] = authorization
    try:
        async with aiohttp.request(
            "GET" if form is None else "POST",
            url,
            data=form,
            headers=headers,
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
            middlewares=(proxy.route,),
            ssl=tls_context(),
        ) as response:
            is_oauth_error = form is not None and response.status // 100 == 4
            if response.status != HTTPStatus.OK and not is_oauth_error:
                raise ProviderError(f"the request for {resource} returned HTTP {response.status}")
            body = b""
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > RESPONSE_BYTES_MAX:
                    raise ProviderError(f"the response to the request for {resource} is too large")
        return msgspec.json.decode(body, type=schema)
    except ProxyFailed as error:
        raise ProviderError(f"{error}; check [outgoing] in node.toml") from None
    except (aiohttp.ClientError, OSError) as error:
        raise ProviderError(f"the request for {resource} failed: {failure_cause(error)}") from None
    except msgspec.DecodeError, ValueError, RecursionError:
        raise ProviderError(f"the response to the request for {resource} is malformed") from None
