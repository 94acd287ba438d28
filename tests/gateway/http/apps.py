"""A patient's app at a hospital's gateway, with the steps of SMART App Launch."""

import json
from base64 import urlsafe_b64encode
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from client.builder import Provision
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import TOKEN_PATH
from tests.gateway.http.harness import Harness, Hospital, Reply

NAME = "Heart Diary"
ORIGIN = "https://diary.example"
REDIRECT = f"{ORIGIN}/back?tab=1"
VERIFIER = "v" * 43
CHALLENGE = urlsafe_b64encode(sha256(VERIFIER.encode()).digest()).decode().rstrip("=")


def query_of(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2]))


def bearer(tokens: dict[str, Any]) -> dict[str, str]:
    return {"Authorization": f"Bearer {tokens['access_token']}"}


@dataclass
class App:
    """An app that `hospital` has enrolled. Keyword arguments replace parameters; None omits one."""

    harness: Harness
    hospital: Hospital
    wallet: Wallet
    file: Path

    @property
    def id(self) -> bytes:
        return self.wallet.principal

    async def authorize(self, **changes: str | None) -> Reply:
        url, params = f"{self.hospital.runner.url}/auth/authorize", self._parameters(changes)
        return await self.hospital.get(url, who=None, params=params, allow_redirects=False)

    async def post_authorization(self, **changes: str | None) -> Reply:
        url, form = f"{self.hospital.runner.url}/auth/authorize", self._parameters(changes)
        return await self.hospital.ask("POST", url, who=None, data=form, allow_redirects=False)

    def _parameters(self, changes: dict[str, str | None]) -> dict[str, str]:
        query = {
            "response_type": "code",
            "client_id": self.id.hex(),
            "redirect_uri": REDIRECT,
            "scope": "launch/patient patient/*.rs offline_access",
            "state": "a b&c",
            "aud": self.hospital.base,
            "code_challenge": CHALLENGE,
            "code_challenge_method": "S256",
        }
        return {name: value for name, value in (query | changes).items() if value is not None}

    async def request_url(self, **changes: str | None) -> str:
        """Returns the URL at which the approval page reads the app's request."""
        page = urlsplit((await self.authorize(**changes)).headers["Location"]).fragment
        return f"{self.hospital.runner.url}/v1/app-requests/{query_of(page)['request']}"

    async def permit(self, sender: Wallet, patient: bytes | None = None, **terms: Any) -> bytes:
        builder = self.harness.builder(sender)
        provision = Provision(**{"purposes": ("PATRQT",)} | terms)
        consent = builder.grant_consent(patient or sender.principal, self.id, provision)
        await self.harness.finish(builder)
        return consent

    def signed_in(self, person: Wallet) -> str:
        """Returns the value of `who` for requests that `person` sends."""
        self.hospital.staff = {**self.hospital.staff, person.principal.hex(): person}
        return person.principal.hex()

    async def approve(self, person: Wallet, consent: bytes, **changes: str | None) -> Reply:
        url, who = f"{await self.request_url(**changes)}/approval", self.signed_in(person)
        return await self.hospital.ask("POST", url, who=who, json={"consent": consent.hex()})

    async def code(self, person: Wallet, consent: bytes, **changes: str | None) -> str:
        reply = await self.approve(person, consent, **changes)
        assert reply.status == 200, reply.body
        return query_of(reply.document["redirect"])["code"]

    async def redeem(self, code: str, **changes: str | None) -> Reply:
        form = {"code": code, "code_verifier": VERIFIER, "redirect_uri": REDIRECT}
        return await self._token({"grant_type": "authorization_code", **form, **changes})

    async def refresh(self, tokens: dict[str, Any], **changes: str | None) -> Reply:
        form = {"grant_type": "refresh_token", "refresh_token": tokens["refresh_token"]}
        return await self._token(form | changes)

    async def connect(self, person: Wallet, consent: bytes, **changes: str | None) -> Any:
        """Returns the token response for a consent that `person` has granted."""
        reply = await self.redeem(await self.code(person, consent, **changes))
        assert reply.status == 200, reply.body
        return reply.document

    async def get(self, tokens: dict[str, Any], path: str) -> Reply:
        return await self.hospital.get(path, who=None, headers=bearer(tokens))

    async def _token(self, form: dict[str, str | None]) -> Reply:
        fields = {"client_id": self.id.hex()} | form
        data = {name: value for name, value in fields.items() if value is not None}
        url = self.hospital.runner.url + TOKEN_PATH
        return await self.hospital.ask("POST", url, who=None, data=data)


async def enroll_app(harness: Harness, hospital: Hospital, path: Path) -> App:
    """Enrolls an app and adds it to `apps.toml`. `path` is the harness's folder."""
    wallet = new_wallet("app", hospital.member, harness.hospitals.random)
    builder = harness.builder(hospital.staff["administrator"])
    builder.enroll(card(wallet))
    await harness.finish(builder)
    return App(harness, hospital, wallet, list_app(path, wallet))


def list_app(path: Path, wallet: Wallet) -> Path:
    """Adds a principal to its hospital's `apps.toml`, and returns that file."""
    file = path / str(wallet.organization) / "apps.toml"
    with file.open("a") as apps:
        apps.write(f'[{wallet.principal.hex()}]\nname = "{NAME}"\n')
        apps.write(f"redirect_uris = {json.dumps([REDIRECT])}\n")
    return file
