"""Connects a made-up app to patients, with the steps that a browser would take."""

import os
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from typing import Final
from urllib.parse import parse_qsl

from aiohttp import ClientSession

from client import endpoints
from client.api import Client
from client.builder import Provision
from client.models.gateway import ApproveApp
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import TOKEN_PATH
from node.operator.directory import APPS_FILE
from testnet.bench.gateway import BASE, WAIT_S, Member
from testnet.bench.load import administrator_of
from testnet.network import node_api, operating
from testnet.state import Testnet

_REDIRECT: Final = "https://app.example/back"


@dataclass(frozen=True, slots=True)
class ConnectedApp:
    """An app's connection to one `patient`."""

    session: ClientSession
    patient: str
    token: str

    async def search(self, resource_type: str, **criteria: str) -> None:
        query = {"patient": self.patient, **criteria}
        headers = {"Authorization": f"Bearer {self.token}"}
        path = f"{BASE}/{resource_type}"
        async with self.session.get(path, params=query, headers=headers) as response:
            await response.read()


@asynccontextmanager
async def connect_apps(
    testnet: Testnet, name: str, patients: Sequence[Wallet]
) -> AsyncIterator[list[ConnectedApp]]:
    """Enrolls an app at the member `name`, and yields its connection to each of `patients`."""
    member, app = Member.of(testnet, name), new_wallet("app", name, os.urandom)
    builder = member.builder(administrator_of(testnet, name))
    builder.enroll(card(app))
    async with operating(testnet, name, WAIT_S) as transport:
        await Client(transport).commit(builder)
    with (testnet.directory(name).path / APPS_FILE).open("a") as apps:
        apps.write(f'[{app.principal.hex()}]\nname = "Bench"\nredirect_uris = ["{_REDIRECT}"]\n')
    base, _ = node_api(testnet, name)
    async with ClientSession(base, raise_for_status=True) as session:
        yield [await _connect(testnet, name, session, app, patient) for patient in patients]


async def _connect(
    testnet: Testnet, name: str, session: ClientSession, app: Wallet, patient: Wallet
) -> ConnectedApp:
    base, _ = node_api(testnet, name)
    verifier = os.urandom(32).hex()
    client = {"client_id": app.principal.hex(), "redirect_uri": _REDIRECT}
    query = client | {
        "response_type": "code",
        "scope": "launch/patient patient/*.rs",
        "state": "bench",
        "aud": base + BASE,
        "code_challenge": urlsafe_b64encode(
            sha256(verifier.encode()).digest(), padded=False
        ).decode(),
        "code_challenge_method": "S256",
    }
    async with session.get("/auth/authorize", params=query, allow_redirects=False) as response:
        request = _parameter(response.headers["Location"], "request")

    builder = Member.of(testnet, name).builder(patient)
    terms = Provision(purposes=("PATRQT",))
    consent = builder.grant_consent(patient.principal, app.principal, terms)
    async with operating(testnet, name, WAIT_S, patient) as transport:
        await Client(transport).commit(builder)
        approved = await Client(transport).post(endpoints.APPROVE_APP, ApproveApp(consent), request)

    form = client | {"grant_type": "authorization_code", "code_verifier": verifier}
    form["code"] = _parameter(approved.redirect, "code")
    async with session.post(TOKEN_PATH, data=form) as response:
        granted = await response.json()
    return ConnectedApp(session, granted["patient"], granted["access_token"])


def _parameter(url: str, name: str) -> str:
    return dict(parse_qsl(url.rpartition("?")[2]))[name]
