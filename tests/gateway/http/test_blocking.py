"""Every kind of credential against `medlock principal block` and the lifting of that block."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from dataclasses import replace as changed
from functools import partial
from pathlib import Path
from typing import Any, get_args

import aiohttp
import jwt
import pytest
from msgspec.structs import replace

from chain.document import to_document
from chain.errors import InvalidMessage, Rejected
from client.builder import Provision
from client.transport import make_assertion
from client.wallets.wallet import Wallet, card, new_wallet, save_wallet
from client.wire import ASSERTION_TYPE, DISCOVERY_PATH
from gateway.epcis.service import captures
from gateway.epcis.service.supply import EpcisSettings
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.mllp import END, START, MllpServer
from gateway.signin.oidc.provider import OidcSettings
from ledger.ids import organization_owner
from ledger.schema.identity import STAFF_KINDS, KeyRotate, LeaseDelegate, LeasedKind
from node.api.auth.apps import APP_GRANT_TYPES
from node.api.auth.assertions import ALGORITHMS, EDDSA
from node.api.server.listener import open_port
from node.backend import Busy
from node.clock import SystemClock
from node.workers import ThreadWorkers
from tests.cli.member_commands import FAST, settings
from tests.cli.terminal import Terminal
from tests.gateway.epcis.epcis_client import EpcisClient, document, receiving, stored, subscribed
from tests.gateway.harness import SECRET, Hospitals
from tests.gateway.hl7v2.feeds import ADT, adt, pid
from tests.gateway.http.apps import App, bearer, list_app
from tests.gateway.http.exports import exported, finished, manifest
from tests.gateway.http.harness import Harness, Reply, observation, served
from tests.gateway.http.helpers import save_wallets
from tests.gateway.http.staff_browser import Browser
from tests.support.identity_provider import (
    CLIENT_ID,
    CLIENT_SECRET,
    IdentityProvider,
    identity_provider,
)
from tests.support.jwks import EC_KEY, RSA_KEY, ec_jwk, rsa_jwk
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S

Works = Callable[[], Awaitable[bool]]
REGISTERED: dict[str, Any] = {"ES384": (EC_KEY, ec_jwk()), "RS384": (RSA_KEY, rsa_jwk())}


@dataclass
class Site:
    """Hospital A, its administrator's terminal, and the principal under test (`holder`)."""

    harness: Harness
    path: Path
    terminal: Terminal
    provider: IdentityProvider
    opened: AsyncExitStack
    term: int = 0
    events: int = 0

    @property
    def holder(self) -> Wallet:
        return self.harness.a.staff["holder"]

    def hold(self, wallet: Wallet) -> str:
        """Makes `wallet` the holder's, and returns the path of its card."""
        self.harness.a.staff = {**self.harness.a.staff, "holder": wallet}
        self.harness.a.tokens.clear()
        (self.path / "card.json").write_text(json.dumps(to_document(card(wallet))))
        return str(self.path / "card.json")

    async def run(self, *words: str) -> Any:
        line = ("principal", *words, "--as", "admin", "--json")
        with settings(self.path, self.harness.a.runner.url):
            return await asyncio.to_thread(self.terminal.run, *line)

    async def ok(self, *words: str) -> Any:
        result = await self.run(*words)
        assert result.code == 0, result.err
        return json.loads(result.out)

    async def enroll(self, kind: Any, *purposes: str) -> None:
        file = self.hold(new_wallet(kind, "hospital-a", random_bytes))
        await self.ok("enroll", file, *(f"--purpose={each}" for each in purposes))

    async def block(self) -> None:
        await self.ok("block", self.holder.principal.hex())

    async def unblock(self, *, with_card: bool = True) -> None:
        principal = self.holder.principal
        new = replace(new_wallet(self.holder.kind, "hospital-a", random_bytes), principal=principal)
        options = ("--card", self.hold(new)) if with_card else ()
        self.term = (await self.ok("unblock", principal.hex(), *options))["term"]

    async def sign_in(self, assertion: Callable[[str], str]) -> Reply:
        discovery = await self.harness.a.get(self.harness.a.runner.url + DISCOVERY_PATH, who=None)
        url = discovery.document["token_endpoint"]
        form = {"grant_type": "client_credentials", "client_assertion_type": ASSERTION_TYPE}
        form["client_assertion"] = assertion(url)
        return await self.harness.a.ask("POST", url, who=None, data=form)

    def get(self, token: str, url: str = "") -> Works:
        a, headers = self.harness.a, bearer({"access_token": token})
        url = url or f"{a.runner.url}/v1/members"
        return succeeds(partial(a.get, url, who=None, headers=headers))

    def event(self) -> Any:
        self.events += 1
        return stored(self.events)


@pytest.fixture
async def site(
    hospitals: Hospitals, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> AsyncIterator[Site]:
    kinds, epcis = get_args(LeasedKind), EpcisSettings(binding=False, hosts=("127.0.0.1",))
    async with AsyncExitStack() as opened:
        provider = opened.enter_context(identity_provider())
        provider.accounts["ada"] = {"name": "Ada", "roles": ["staff"]}
        roles: Any = dict.fromkeys(kinds, ("staff",))
        oidc = OidcSettings(provider.issuer, CLIENT_ID, CLIENT_SECRET, (), "name", "roles", roles)
        serving = served(hospitals, tmp_path, oidc=oidc, epcis=epcis)
        harness = await opened.enter_async_context(serving)
        harness.clock.follow_real_time()
        provider.clock, admin = harness.clock, harness.a.staff["administrator"]
        await harness.submit(admin, LeaseDelegate(harness.a.staff["service"].principal, kinds))
        save_wallets(tmp_path, harness, [])
        save_wallet(tmp_path / "wallets" / "admin.wallet", admin, SECRET, random_bytes, FAST)
        yield Site(harness, tmp_path, Terminal(capsys), provider, opened)


def succeeds(request: Callable[[], Awaitable[Reply]]) -> Works:
    async def works() -> bool:
        reply = await request()
        assert reply.status in {200, 400, 401, 403}, reply.body
        return reply.status == 200

    return works


# Each function gives the holder new credentials, and returns a check for each of them.


async def wallet(site: Site) -> dict[str, Works]:
    harness, me = site.harness, site.holder

    def assertion(url: str) -> str:
        jti = random_bytes(16).hex()
        return make_assertion(me.principal, me.signing_key, url, harness.clock(), jti)

    async def sends() -> bool:
        try:
            await harness.submit(me, KeyRotate(me.principal, None, card(me).encryption_key, 0))
        except InvalidMessage, Rejected:
            return False
        return True

    return {
        "client_credentials": succeeds(partial(site.sign_in, assertion)),
        "token": site.get(await harness.a.token("holder")),
        "transaction": sends,
    }


async def registered_keys(site: Site) -> dict[str, Works]:
    me, folder = site.holder.principal.hex(), site.path / "hospital-a" / "clients"
    folder.mkdir(exist_ok=True)
    keys = {"keys": [jwk for _, jwk in REGISTERED.values()], "term": site.term}
    (folder / f"{me}.jwks.json").write_text(json.dumps(keys))

    def assertion(algorithm: str, url: str) -> str:
        now, (key, jwk) = int(site.harness.clock()), REGISTERED[algorithm]
        claims = {"iss": me, "sub": me, "aud": url, "iat": now, "exp": now + 60}
        claims["jti"] = random_bytes(8).hex()
        return jwt.encode(claims, jwt.Key.load(key, algorithm), algorithm, {"kid": jwk["kid"]})

    found = {}
    for algorithm in sorted(set(ALGORITHMS) - {EDDSA}):
        sign_in = partial(site.sign_in, partial(assertion, algorithm))
        found[algorithm] = succeeds(sign_in)
        found[f"{algorithm} token"] = site.get((await sign_in()).document["access_token"])
    return found


async def lease(site: Site) -> dict[str, Works]:
    kind = site.holder.kind
    used, unused, other = (Browser(site.harness, site.provider) for _ in range(3))
    assert [await each.finish() for each in (used, unused, other)] == ["ok"] * 3
    assert await used.renew(kind) == "ok"
    other_kind: Any = "clinician" if kind == "auditor" else "auditor"
    assert await other.renew(other_kind) == "ok"
    site.hold(replace(other.wallet, kind=other_kind))
    other_token = await site.harness.a.token("holder")
    site.hold(replace(used.wallet, kind=kind))

    def renews(browser: Browser, role: str) -> Works:
        return succeeds(partial(browser.post, "renew", session=browser.session, kind=role))

    return {
        "session": renews(used, kind),
        "second session": renews(unused, kind),
        "other role": renews(other, other_kind),
        "token of the other role": site.get(other_token),
        "token": site.get(await site.harness.a.token("holder")),
    }


async def connection(site: Site) -> dict[str, Works]:
    harness = site.harness
    (site.path / "hospital-a" / "apps.toml").unlink(missing_ok=True)
    app = App(harness, harness.a, site.holder, list_app(site.path, site.holder))
    _, liz = await harness.liz()
    tokens = await app.connect(liz, await app.permit(liz))
    codes = [await app.code(liz, await app.permit(liz)) for _ in range(3)]

    async def refresh() -> Reply:
        reply = await app.refresh(tokens)
        tokens.update(reply.document)
        return reply

    found = {
        "authorization_code": succeeds(lambda: app.redeem(codes.pop())),
        "refresh_token": succeeds(refresh),
    }
    assert found.keys() == set(APP_GRANT_TYPES)
    return found | {"token": site.get(tokens["access_token"], f"/Patient/{liz.principal.hex()}")}


async def deliveries(site: Site) -> dict[str, Works]:
    a, operator = site.harness.a, EpcisClient(site.harness.a)
    await site.harness.liz()
    token, receiver = await a.token("holder"), await site.opened.enter_async_context(receiving())
    subscription = await subscribed(EpcisClient(a, "holder"), receiver)
    request = a.session.get(f"{a.runner.url}/v1/events", headers=bearer({"access_token": token}))
    stream = await site.opened.enter_async_context(request)

    async def streams() -> bool:
        await operator.captured(site.event())
        tip = site.harness.solo.store.tip()
        assert tip is not None
        async for line in stream.content:
            if b'"height":%d' % tip.header.height in line:
                return True
        return False

    async def is_delivered() -> bool:
        await operator.captured(event := site.event())
        async with asyncio.timeout(TIMEOUT_S):
            while event["eventID"] not in receiver.ids:
                if b"epcis.caller_ended" in (await operator.get(subscription)).body:
                    return False
        return True

    file = (await manifest(a, who="holder"))["output"][0]["url"]
    return {"event stream": streams, "webhook": is_delivered, "export": site.get(token, file)}


async def feed(site: Site) -> dict[str, Works]:
    sender = changed(ADT, application="APP", principal=site.holder.principal.hex(), term=site.term)
    site.opened.callback((workers := ThreadWorkers(1)).close)
    server = MllpServer(
        socket=site.opened.enter_context(open_port("127.0.0.1", 0)),
        credentials=Credentials((sender,), Path(), None),
        accept=site.harness.a.gateway.intake.accept,
        workers=workers,
        clock=SystemClock(),
        connections_max=8,
        development=False,
    )
    tasks = await site.opened.enter_async_context(asyncio.TaskGroup())
    site.opened.callback(tasks.create_task(server.run()).cancel)

    async def is_acknowledged() -> bool:
        reader, writer = await asyncio.open_connection(*server.socket.getsockname())
        writer.write(START + adt("A01", 1, pid(), "1") + END)
        reply = await reader.read(4_096)
        writer.close()
        return b"MSA|AA" in reply

    return {"message": is_acknowledged}


# A new kind of principal, signing algorithm or OAuth grant joins this table or makes it fail.
WALLET_KINDS = [each for each in STAFF_KINDS if each != "app"]
TABLE = [
    *((issue, kind) for issue in (wallet, registered_keys) for kind in WALLET_KINDS),
    *((lease, kind) for kind in get_args(LeasedKind)),
    (connection, "app"),
    (deliveries, "service"),
    (feed, "service"),
]


async def working(credentials: dict[str, Works]) -> set[str]:
    return {name for name, works in credentials.items() if await works()}


@pytest.mark.guarantee("C4")
@pytest.mark.parametrize(("issue", "kind"), TABLE)
async def test_block_ends_every_credential_for_good(site: Site, issue: Any, kind: str) -> None:
    await site.enroll(kind, *(["TREAT"] if kind == "service" else []))
    old = await issue(site)
    assert await working(old) == set(old)
    await site.block()
    assert await working(old) == set()
    blocked = [each["id"] for each in (await site.ok("list"))["staff"] if each["blocked"]]
    assert blocked == [site.holder.principal.hex()]
    await site.unblock(with_card=issue not in {lease, connection})
    assert await working(old) == set()
    new = await issue(site)
    assert await working(new) == set(new)
    assert await working({name: old[name] for name in old if "token" in name}) == set()


async def test_block_ends_a_queued_capture(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(captures, "RETRY_S_MIN", 0.01)
    monkeypatch.setattr(captures, "RETRY_S_MAX", 0.01)
    await site.enroll("device")
    a, client = site.harness.a, EpcisClient(site.harness.a, "holder")

    async def is_busy(*_: Any, **__: Any) -> None:
        raise Busy("mempool.full", "the node is busy")

    with monkeypatch.context() as patch:
        patch.setattr(captures, "capture_events", is_busy)
        job = (await client.post("/capture", document(site.event()))).headers["Location"]
        await site.block()
        await site.unblock()
    assert "principal.blocked" in json.dumps(await client.finished(job))
    assert await EpcisClient(a).ids("") == []
    await client.captured(site.event())


async def test_block_ends_a_running_export(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.enroll("service", "HOPERAT")
    a, (liz, _) = site.harness.a, await site.harness.liz()
    accesses, blocked = site.harness.accesses(liz), asyncio.Event()
    monkeypatch.setattr(a.gateway.chain, "confirm_current", blocked.wait)
    started = await a.get("/Patient/$export", who="holder")
    await site.block()
    blocked.set()
    assert (await finished(a, started, who="holder")).status == 401
    await site.unblock()
    assert (await finished(a, started, who="holder")).status == 404
    assert site.harness.accesses(liz) == accesses
    assert await exported(a, who="holder")


@pytest.mark.parametrize("is_lifted", [False, True])
async def test_block_breaks_a_download_off(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_lifted: bool
) -> None:
    await site.enroll("service", "HOPERAT")
    a, (liz, _) = site.harness.a, await site.harness.liz()
    await a.post("/Observation", observation(f"Patient/{liz.hex()}"))
    (file,) = (await manifest(a, "/Patient/$export?_type=Observation", who="holder"))["output"]
    chunks = iter(range(100))

    async def blocking() -> bool:
        if next(chunks) == 1:
            await site.block()
            if is_lifted:
                await site.unblock()
        return True

    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 1)
    monkeypatch.setattr(a.gateway.chain, "is_current", blocking)
    with pytest.raises(aiohttp.ClientPayloadError):
        await a.get(file["url"], who="holder")


@pytest.mark.guarantee("G5")
async def test_research_service_can_only_export(site: Site) -> None:
    a, (liz, phone) = site.harness.a, await site.harness.liz()
    builder = site.harness.builder(phone)
    builder.grant_consent(liz, organization_owner(a.member), Provision(purposes=("HRESCH",)))
    await site.harness.finish(builder)
    search, root = f"/Observation?patient={liz.hex()}", f"{a.runner.url}/v1"
    (found,) = (await a.get(search)).resources
    await site.enroll("service", "HRESCH")
    for path in (
        search,
        f"/Observation/{found['id']}",
        f"/Patient/{liz.hex()}/$everything",
        f"/Consent?patient={liz.hex()}",
        f"{root}/records/{found['id']}/content?purpose=HRESCH",
        f"{root}/patients/{liz.hex()}/records",
        f"{root}/blocks/1",
    ):
        reply = await a.get(path, who="holder", headers={"Purpose-Of-Use": "HRESCH"})
        assert reply.status == 403, path
    files = json.dumps(await exported(a, who="holder"))
    assert "Observation" in files
    assert liz.hex() not in files


async def test_commands_explain_what_they_refuse(site: Site) -> None:
    staff = site.harness.a.staff
    await site.enroll("clinician")
    await site.block()
    for command, whom, options, code in (
        ("block", staff["administrator"], (), "principal.own_block"),
        ("block", staff["service"], (), "principal.is_gateway"),
        ("block", site.harness.b.staff["clinician"], (), "key.not_permitted"),
        ("block", (await site.harness.liz())[1], (), "key.not_permitted"),
        ("unblock", staff["clinician"], (), "principal.not_blocked"),
        ("unblock", site.holder, (), "principal.needs_new_key"),
        ("unblock", site.holder, ("--card", site.hold(site.holder)), "key.in_use"),
    ):
        assert (await site.run(command, whom.principal.hex(), *options)).error["code"] == code


@pytest.mark.parametrize("purposes", [(), ("HRESCH",), ("HOPERAT", "ETREAT")])
async def test_service_without_treat_cannot_treat(site: Site, purposes: tuple[str, ...]) -> None:
    a, (liz, _) = site.harness.a, await site.harness.liz()
    search, root = f"/Observation?patient={liz.hex()}", a.runner.url
    (found,) = (await a.get(search)).resources
    await site.enroll("service", *purposes)
    one, new = f"/Observation/{found['id']}", observation(f"Patient/{liz.hex()}")
    for path in (search, one, f"{one}/_history", f"{root}/v1/records/{found['id']}/content"):
        for headers in ({}, {"Purpose-Of-Use": "TREAT"}, {"Purpose-Of-Use": "HPAYMT"}):
            assert (await a.get(path, who="holder", headers=headers)).status == 403, path
    entry = {"request": {"method": "DELETE", "url": one[1:]}}
    for purpose in ("TREAT", *purposes):
        request: Any = {"who": "holder", "headers": {"Purpose-Of-Use": purpose}}
        may_search = purpose in purposes and purpose != "HRESCH"
        assert (await a.get(search, **request)).status == (200 if may_search else 403)
        for method, path, body in (
            ("POST", "/Observation", new),
            ("PUT", one, found),
            ("DELETE", one, None),
            ("POST", "", {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}),
            ("POST", f"{root}/v1/gateway/patients/merge", {}),
            ("POST", f"{root}/v1/recalls/{'0' * 32}/patients", {"patients": ["4711"]}),
            ("GET", f"{root}/v1/recalls/{'0' * 32}/records", None),
            ("POST", f"{root}/v1/recalls/{'0' * 32}/recipients", {}),
        ):
            sent: Any = {} if body is None else {"resource": body}
            assert (await a.ask(method, path, **request, **sent)).status == 403, (method, path)
