"""A strict OpenID Connect provider that runs in a thread. It checks the client secret, the redirect
URI and PKCE, and accepts each code and refresh token only once."""

import base64
import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from tests.support.randomness import random_bytes

CLIENT_ID, CLIENT_SECRET = "medlock", "secret:of the client"
_BASIC = "Basic " + base64.b64encode(b"medlock:secret%3Aof+the+client").decode()
_FORM = b"""<!doctype html><html lang="en"><title>Hospital account</title>
<link rel="icon" href="data:,"><form method="post"><label>User <input name="user"></label>
<button>Log in</button></form>"""


def new_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65_537, 2_048)


@cache
def _first_key() -> rsa.RSAPrivateKey:
    return new_key()


class IdentityProvider:
    """The provider's state. `accounts` has each user's claims.

    To make it misbehave, a test sets `claims` (added to each ID token), `sign`, or `changes`
    (merged into the response for a path; bytes replace the response).
    """

    def __init__(self) -> None:
        self.issuer = ""
        self.clock: Callable[[], float] = time.time
        self.key = _first_key()
        self.accounts: dict[str, dict[str, Any]] = {}
        self.claims: dict[str, Any] = {}
        self.changes: dict[str, dict[str, Any] | bytes] = {}
        self.sign: Callable[[Any], str] = lambda claims: jwt.encode(
            claims, jwt.Key.load(self.key, "RS256")
        )
        self.signed_out: list[str] = []
        self._codes: dict[str, dict[str, str]] = {}
        self._refresh_tokens: dict[str, str] = {}
        self._access_tokens: dict[str, str] = {}

    def authorize(self, url: str, user: str) -> dict[str, str]:
        """Signs `user` in at `url`, and returns the parameters of the redirect."""
        request = dict(parse_qsl(urlsplit(url).query))
        assert (request["response_type"], request["client_id"]) == ("code", CLIENT_ID)
        assert request["code_challenge_method"] == "S256"
        assert "openid" in request["scope"].split()
        if user not in self.accounts:
            return {"error": "access_denied", "state": request["state"]}
        code = random_bytes(32).hex()
        self._codes[code] = request | {"user": user, "auth_time": str(int(self.clock()))}
        return {"code": code, "state": request["state"]}

    def sign_out(self, url: str) -> str:
        """Ends the session that `url` names, and returns the URL to which the browser returns."""
        request = dict(parse_qsl(urlsplit(url).query))
        assert (request["realm"], request["client_id"]) == ("staff", CLIENT_ID)
        claims = jwt.decode(request["id_token_hint"], options={"verify_signature": False})
        self.signed_out.append(claims["sub"])
        return request["post_logout_redirect_uri"]

    def respond(self, path: str, authorization: str, form: dict[str, str]) -> dict[str, Any]:
        if path == "/token":
            return self._tokens(form) if authorization == _BASIC else {"error": "invalid_client"}
        if path == "/keys":
            signing = RSAAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
            return {"keys": [{"kty": "of the future"}, signing]}
        if path == "/user":
            user = self._access_tokens[authorization.removeprefix("Bearer ")]
            return {"sub": user, **self.accounts[user]}
        return {
            "issuer": self.issuer,
            "authorization_endpoint": f"{self.issuer}/authorize",
            "token_endpoint": f"{self.issuer}/token",
            "jwks_uri": f"{self.issuer}/keys",
            "userinfo_endpoint": f"{self.issuer}/user",
            "end_session_endpoint": f"{self.issuer}/logout?realm=staff",
        }

    def _tokens(self, form: dict[str, str]) -> dict[str, Any]:
        now_s = int(self.clock())
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now_s, "exp": now_s + 300}
        if form["grant_type"] == "refresh_token":
            user = self._refresh_tokens.pop(form["refresh_token"], "")
        else:
            request = self._codes.pop(form["code"], {})
            digest = sha256(form["code_verifier"].encode()).digest()
            given = (base64.urlsafe_b64encode(digest).rstrip(b"=").decode(), form["redirect_uri"])
            is_same = given == (request.get("code_challenge"), request.get("redirect_uri"))
            user, claims["nonce"] = request["user"] if is_same else "", request.get("nonce")
            claims["auth_time"] = int(request.get("auth_time", 0))
        if user not in self.accounts:
            return {"error": "invalid_grant"}
        access, refresh = random_bytes(32).hex(), random_bytes(32).hex()
        self._access_tokens[access] = self._refresh_tokens[refresh] = user
        id_token = self.sign(claims | {"sub": user} | self.accounts[user] | self.claims)
        return {
            "token_type": "Bearer",
            "access_token": access,
            "refresh_token": refresh,
            "id_token": id_token,
        }


@contextmanager
def identity_provider() -> Iterator[IdentityProvider]:
    provider = IdentityProvider()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            form = dict(parse_qsl(body.decode()))
            if url.path == "/authorize" and not form:
                self._send(200, "Content-Type", "text/html", _FORM)
            elif url.path == "/authorize":
                back = provider.authorize(self.path, form["user"]) | {"session_state": "any"}
                redirect = dict(parse_qsl(url.query))["redirect_uri"]
                self._send(303, "Location", f"{redirect}?{urlencode(back)}", b"")
            elif url.path == "/logout":
                self._send(303, "Location", provider.sign_out(self.path), b"")
            else:
                response = provider.respond(url.path, self.headers.get("Authorization", ""), form)
                change = provider.changes.get(url.path, {})
                raw = (
                    change if isinstance(change, bytes) else json.dumps(response | change).encode()
                )
                self._send(
                    400 if "error" in response else 200, "Content-Type", "application/json", raw
                )

        def do_POST(self) -> None:
            self.do_GET()

        def _send(self, status: int, header: str, value: str, body: bytes) -> None:
            self.send_response_only(status)
            self.send_header(header, value)
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        provider.issuer = f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield provider
        finally:
            server.shutdown()
            thread.join()
