"""Hospitals' gateways served over HTTP, on a chain that commits each transaction immediately."""

import asyncio
import copy
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import aiohttp
import pytest
from prometheus_client import CollectorRegistry

from client.builder import Provision, TransactionBuilder
from client.transport import make_assertion
from client.wallets.wallet import Wallet, load_wallet
from client.wire import ASSERTION_TYPE, DISCOVERY_PATH
from gateway.epcis.service.supply import EpcisSettings
from gateway.gateway import Gateway
from gateway.plugin import extension_of
from gateway.settings import GatewaySettings
from gateway.signin.oidc.provider import OidcSettings
from ledger.actions import Action
from ledger.schema.consent import AccessEntry, ConsentRevoke
from ledger.schema.custodians import Coverage, CustodiansName
from node.api.auth.registered_keys import RegisteredKeys
from node.api.server.app import make_app
from node.api.server.calls import ApiState
from node.api.server.dispatch import API
from node.api.server.listener import Runner
from storage.errors import AttachmentMissing
from tests.gateway.harness import (
    HOUR_MS,
    SECRET,
    Hospitals,
    WallClock,
    logged_accesses,
    open_gateway,
)
from tests.node.api.conftest import open_port
from tests.node.api.solo import Clock, Solo
from tests.support.randomness import random_bytes
from tests.support.samples import FHIR
from tests.support.waiting import async_until

APP = "https://app.example"
"""The origin of a browser app that the operator allows."""
NO_WAITING = EpcisSettings(grace_ms=0)
BASE = "/fhir/R4"
JSON = {"Content-Type": "application/fhir+json"}


@dataclass
class Reply:
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def document(self) -> Any:
        return json.loads(self.body)

    @property
    def issue(self) -> Any:
        """The first issue of the OperationOutcome in an error response."""
        assert self.headers["Content-Type"].startswith("application/fhir+json"), self.body
        document = self.document
        assert document["resourceType"] == "OperationOutcome", document
        assert all(each["expression"] for each in document["issue"]), document
        return document["issue"][0]

    @property
    def reason(self) -> str:
        """The stable code of an error response."""
        return str(self.issue["details"]["coding"][0]["code"])

    @property
    def resources(self) -> list[Any]:
        """The resources in a Bundle of results."""
        return [
            each["resource"]
            for each in self.document.get("entry", ())
            if each.get("search", {}).get("mode") != "outcome"
        ]

    def link(self, relation: str) -> str | None:
        found = [each["url"] for each in self.document["link"] if each["relation"] == relation]
        return found[0] if found else None


@dataclass
class Hospital:
    """One hospital's gateway and its HTTP port."""

    member: str
    solo: Solo
    gateway: Gateway
    runner: Runner
    session: aiohttp.ClientSession
    staff: Mapping[str, Wallet]
    tokens: dict[tuple[bytes, str | None], str] = field(default_factory=dict)
    following: asyncio.Task[None] | None = None
    export_purpose: str | None = None
    api: ApiState | None = None

    async def stop(self) -> None:
        """Stops the gateway and closes its files."""
        if self.following is None:
            return
        self.following.cancel()
        outcome = (await asyncio.gather(self.following, return_exceptions=True))[0]
        self.following = None
        self.gateway.close()
        if isinstance(outcome, Exception):
            raise outcome
        assert isinstance(outcome, asyncio.CancelledError), "the gateway stopped by itself"

    @property
    def base(self) -> str:
        return self.runner.url + BASE

    async def ask(
        self,
        method: str,
        path: str,
        *,
        who: str | None = "clinician",
        scope: str | None = None,
        **request: Any,
    ) -> Reply:
        headers = dict(request.pop("headers", {}))
        if who is not None:
            headers.setdefault("Authorization", f"Bearer {await self.token(who, scope)}")
        if self.export_purpose and "$export" in path:
            headers.setdefault("Purpose-Of-Use", self.export_purpose)
        if "resource" in request:
            request["data"] = json.dumps(request.pop("resource")).encode()
            headers.setdefault("Content-Type", "application/fhir+json")
        url = path if path.startswith("http") else self.base + path
        async with self.session.request(method, url, headers=headers, **request) as response:
            return Reply(response.status, response.headers, await response.read())

    async def get(self, path: str, **request: Any) -> Reply:
        return await self.ask("GET", path, **request)

    async def post(self, path: str, resource: Any, **request: Any) -> Reply:
        return await self.ask("POST", path, resource=resource, **request)

    async def put(self, path: str, resource: Any, **request: Any) -> Reply:
        return await self.ask("PUT", path, resource=resource, **request)

    async def delete(self, path: str, **request: Any) -> Reply:
        return await self.ask("DELETE", path, **request)

    async def token(self, who: str, scope: str | None = None) -> str:
        wallet = self.staff[who]
        name = (wallet.principal, scope)
        if name not in self.tokens:
            async with self.session.get(self.runner.url + DISCOVERY_PATH) as response:
                audience = (await response.json())["token_endpoint"]
            assertion = make_assertion(
                wallet.principal,
                wallet.signing_key,
                audience,
                self.solo.clock(),
                random_bytes(16).hex(),
            )
            form = {
                "grant_type": "client_credentials",
                "client_assertion_type": ASSERTION_TYPE,
                "client_assertion": assertion,
            } | ({} if scope is None else {"scope": scope})
            async with self.session.post(audience, data=form) as response:
                document = await response.json()
                assert response.status == 200, document
            self.tokens[name] = document["access_token"]
        return self.tokens[name]


@dataclass
class Harness:
    hospitals: Hospitals
    solo: Solo
    a: Hospital
    b: Hospital

    @property
    def clock(self) -> Clock:
        return self.solo.clock

    async def liz(self) -> tuple[bytes, Wallet]:
        """Registers Liz at hospital A with one observation. Returns her pseudonym and wallet."""
        reply = await self.a.post("", transaction(patient("Liz"), observation()))
        assert reply.status == 200, reply.body
        located = reply.document["entry"][0]["response"]["location"]
        pseudonym = bytes.fromhex(located.split("/")[1])[:16]
        return pseudonym, self.wallet(pseudonym)

    def wallet(self, pseudonym: bytes) -> Wallet:
        folders = filter(None, (self.a.gateway.wallets, self.b.gateway.wallets))
        paths = [each.path(pseudonym) for each in folders]
        return load_wallet(next(filter(Path.exists, paths), paths[0]), SECRET)

    async def grant(self, patient: Wallet, **provision: Any) -> bytes:
        """Grants hospital B a consent from `patient`, and returns its id."""
        builder = self.builder(patient)
        consent = builder.grant_consent(
            patient.principal, self.b.gateway.chain.owner, Provision(**provision)
        )
        await self.finish(builder)
        return consent

    async def revoke(self, patient: Wallet, consent: bytes) -> None:
        builder = self.builder(patient)
        builder.add(ConsentRevoke(consent))
        await self.finish(builder)

    async def submit(self, sender: Wallet, *actions: Action) -> None:
        builder = self.builder(sender)
        for action in actions:
            builder.add(action)
        await self.finish(builder)

    async def name_custodians(self, coverage: Coverage = "unrestricted") -> None:
        """Names hospital A's key custodians in a consortium of `FourNodes`."""
        naming = CustodiansName(("manufacturer", "wholesaler"), coverage)
        await self.submit(self.a.staff["administrator"], naming)

    async def settled(self) -> None:
        """Waits until the consumers of both hospitals have processed the tip."""
        await settled(self.a, self.b)

    async def commit_reads(self) -> None:
        """Commits the repeated reads that both hospitals have logged locally."""
        for each in (self.a, self.b):
            await each.gateway.deferred.commit_all()

    def accesses(self, pseudonym: bytes) -> list[AccessEntry]:
        logs = (self.a.gateway.local_log, self.b.gateway.local_log)
        return logged_accesses(self.solo, pseudonym, *logs)

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.hospitals.network, sender, self.hospitals.random)

    async def finish(self, builder: TransactionBuilder) -> None:
        built = builder.sign(self.clock.now_ms + HOUR_MS // 2)
        await self.solo.submit(built.raw, built.attachments)
        committed = await self.solo.committed(built.id, 0)
        assert committed is not None
        assert committed.result.ok, committed.result


async def settled(*hospitals: Hospital) -> None:
    """Waits until every block consumer of `hospitals` has processed the tip."""

    def is_settled(each: Hospital) -> bool:
        tip = each.solo.store.tip()
        assert tip is not None
        return set(each.gateway.document()["consumers"].values()) == {tip.header.height}

    await async_until(lambda: all(map(is_settled, hospitals)), "the consumers", poll_s=0.005)


@asynccontextmanager
async def served(
    hospitals: Hospitals,
    path: Path,
    *,
    epcis: EpcisSettings = NO_WAITING,
    oidc: OidcSettings | None = None,
    engine: str = "sqlite",
) -> AsyncIterator[Harness]:
    solo = Solo(hospitals, path, Clock())  # type: ignore[arg-type]
    solo.autocommit = True
    async with AsyncExitStack() as opened:
        opened.callback(solo.close)
        timeout = aiohttp.ClientTimeout(total=120)
        session = await opened.enter_async_context(aiohttp.ClientSession(timeout=timeout))
        opened_hospitals = [
            await opened.enter_async_context(
                hospital(hospitals, path, solo, member, session, epcis, oidc=oidc, engine=engine)
            )
            for member in ("hospital-a", "hospital-b")
        ]
        yield Harness(hospitals, solo, *opened_hospitals)


@asynccontextmanager
async def hospital(
    hospitals: Hospitals,
    path: Path,
    solo: Solo,
    member: str,
    session: aiohttp.ClientSession,
    epcis: EpcisSettings,
    *,
    oidc: OidcSettings | None = None,
    engine: str = "sqlite",
) -> AsyncIterator[Hospital]:
    """Serves `member`'s gateway as if it had its own node that has caught up with the chain."""
    backend = copy.copy(solo)
    backend.me, backend.registry = member, CollectorRegistry()
    staff = hospitals.staff[member]
    directory, clock = path / member, WallClock(solo.clock)
    settings = GatewaySettings(
        directory / "patients",
        ("urn:hospital-a",),
        epcis,
        oidc=oidc,
        subscription_hosts=("127.0.0.1",),
    )
    gateway = await asyncio.to_thread(
        open_gateway, directory, staff["service"], backend, clock, settings, engine
    )
    app = make_app(
        backend,
        development=False,
        clock=solo.clock,
        extension=extension_of(gateway),
        cors_origins=[APP],
        registered=RegisteredKeys(path / member / "clients"),
    )
    async with open_port(app) as runner:
        site = Hospital(member, backend, gateway, runner, session, staff, api=app[API])
        site.following = asyncio.create_task(gateway.run())
        try:
            yield site
        finally:
            await site.stop()


# Sample resources.


def patient(family: str, number: str = "1", **more: Any) -> dict[str, Any]:
    return {
        "resourceType": "Patient",
        "identifier": [
            {
                "type": {
                    "coding": [
                        {
                            "system": "http://terminology.hl7.org/CodeSystem/v2-0203",
                            "code": "MR",
                        }
                    ]
                },
                "system": "urn:hospital-a",
                "value": f"{family}-{number}",
            }
        ],
        "name": [{"family": family, "given": ["Anna"]}],
        "gender": "female",
        "birthDate": "1970-05-17",
        **more,
    }


def observation(subject: str = "urn:uuid:00000000-0000-4000-8000-000000000000", **more: Any) -> Any:
    return {
        "resourceType": "Observation",
        "status": "final",
        "code": {"coding": [{"system": "http://loinc.org", "code": "8302-2"}]},
        "subject": {"reference": subject},
        "effectiveDateTime": "2020-02-03T10:00:00+01:00",
        "valueQuantity": {"value": 170.10, "unit": "cm"},
        **more,
    }


def puts(*resources: Any) -> dict[str, Any]:
    entries = [
        {"resource": it, "request": {"method": "PUT", "url": f"{it['resourceType']}/{it['id']}"}}
        for it in resources
    ]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries}


def transaction(*resources: Any, kind: str = "transaction") -> dict[str, Any]:
    """Returns a bundle that creates `resources`, with fullUrls numbered from 0."""
    return {
        "resourceType": "Bundle",
        "type": kind,
        "entry": [
            {
                "fullUrl": f"urn:uuid:00000000-0000-4000-8000-{index:012}",
                "resource": each,
                "request": {"method": "POST", "url": each["resourceType"]},
            }
            for index, each in enumerate(resources)
        ],
    }


def synthea(name: str) -> Any:
    return json.loads((FHIR / name).read_bytes())


def hide(harness: Harness, patch: pytest.MonkeyPatch, digest: bytes) -> Mock:
    """Makes an attachment look missing and returns a mock that counts attempts to read it."""
    store = harness.solo.attachments
    has, read, missing = store.has, store.read, Mock(side_effect=AttachmentMissing(digest))
    patch.setattr(store, "has", lambda each: each != digest and has(each))
    patch.setattr(store, "read", lambda each: missing() if each == digest else read(each))
    return missing
