"""Patients' apps: SMART App Launch, and what an app's token can read."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from chain.keys import SigningKey
from client.builder import ProxyScope
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import DISCOVERY_PATH
from gateway.signin.apps.registry import read_apps
from ledger.access import patient_queries
from ledger.access.decision import target_of
from ledger.ids import restricted_category
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import ProxyRevoke
from ledger.schema.fields import Period
from ledger.state import decoded
from tests.gateway.harness import Hospitals
from tests.gateway.http.apps import NAME, ORIGIN, REDIRECT, App, bearer, enroll_app, query_of
from tests.gateway.http.harness import Harness, Reply, observation, patient, served
from tests.gateway.http.patients import repaired

RESTRICTED = {
    "security": [
        {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
    ]
}


@pytest.fixture
async def app(harness: Harness, tmp_path: Path) -> App:
    return await enroll_app(harness, harness.a, tmp_path)


@pytest.fixture
async def liz(harness: Harness) -> Wallet:
    return (await harness.liz())[1]


def error_of(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.document.get("error")


async def status(app: App, tokens: dict[str, Any]) -> int:
    return (await app.get(tokens, f"/Patient/{tokens['patient']}")).status


@pytest.mark.guarantee("G29")
async def test_an_app_reads_two_hospitals_records_until_the_patient_revokes(
    harness: Harness, app: App, liz: Wallet
) -> None:
    a, me = harness.a, liz.principal.hex()
    await harness.grant(liz)
    assert (await harness.b.post("/Observation", observation(f"Patient/{me}"))).status == 201
    found = (await a.get(DISCOVERY_PATH, who=None, headers={"Origin": ORIGIN})).document
    assert found["authorization_endpoint"] == f"{a.runner.url}/auth/authorize"
    assert found["code_challenge_methods_supported"] == ["S256"]
    assert {"launch-standalone", "client-public", "permission-patient"} <= {*found["capabilities"]}
    kept = "launch/patient offline_access patient/Observation.rs patient/Patient.read"
    scope = f"openid user/*.rs system/*.rs patient/*.cruds patient/Nope.rs ledger.read {kept}"
    shown = (await a.get(await app.request_url(scope=scope), who=app.signed_in(liz))).document
    assert (shown["app"], shown["name"]) == (app.id.hex(), NAME)
    assert (shown["types"], shown["offline"]) == (["Observation", "Patient"], True)
    assert query_of(shown["denial"]) == {"tab": "1", "error": "access_denied", "state": "a b&c"}
    listed = await a.get(f"{a.runner.url}/v1/apps", who=app.signed_in(liz))
    assert listed.document == {"apps": [{"id": app.id.hex(), "name": NAME}]}

    consent = await app.permit(liz)
    tokens = await app.connect(liz, consent, scope=scope)
    assert tokens["scope"] == kept
    assert await status(app, tokens) == 200
    results = (await app.get(tokens, f"/Observation?patient={tokens['patient']}")).resources
    assert len({each["meta"]["source"] for each in results}) == 2
    assert (await app.get(tokens, f"/Condition?patient={me}")).status == 403
    await harness.settled()
    reads = [each for each in harness.accesses(liz.principal) if each.actor == app.id]
    assert {(it.purpose, it.basis, it.cited) for it in reads} == {("PATRQT", "consent", consent)}
    assert patient_queries.reader(harness.solo.store.state, liz.principal, app.id) is not None
    staff = (await a.get(f"/Observation?patient={me}")).resources
    assert len(staff) == 1, "the hospital's staff gain nothing from the app's consent"

    harness.clock.now_s += 301
    assert await status(app, tokens) == 401
    tokens = (await app.refresh(tokens, client_id=None, scope="patient/Patient.read x")).document
    assert (tokens["scope"], await status(app, tokens)) == ("patient/Patient.read", 200)
    await harness.revoke(liz, consent)
    assert await status(app, tokens) == 401
    assert error_of(await app.refresh(tokens)) == (400, "invalid_grant")


@pytest.mark.parametrize("at", ["a", "b"])
async def test_an_app_gets_the_id_that_the_patient_resource_has(
    harness: Harness, liz: Wallet, tmp_path: Path, at: str
) -> None:
    app = await enroll_app(harness, getattr(harness, at), tmp_path)
    await harness.settled()
    tokens = await app.connect(liz, await app.permit(liz))
    if at == "a":
        assert app.id not in {access.actor for access in harness.accesses(liz.principal)}
    patient_id = tokens["patient"]
    assert (await app.get(tokens, f"/Patient/{patient_id}")).document["id"] == patient_id
    (result,) = (await app.get(tokens, f"/Observation?patient={patient_id}")).resources
    assert result["subject"]["reference"] == f"Patient/{patient_id}"
    assert (await app.refresh(tokens)).document["patient"] == patient_id


async def test_an_app_that_may_read_no_patient_resource_gets_the_pseudonym(
    app: App, liz: Wallet
) -> None:
    consent = await app.permit(liz, categories=(restricted_category(liz.principal),))
    tokens = await app.connect(liz, consent)
    assert tokens["patient"] == liz.principal.hex()
    assert (await app.refresh(tokens)).document["patient"] == liz.principal.hex()


async def test_an_app_can_post_its_authorization_request(app: App, liz: Wallet) -> None:
    posted = await app.post_authorization()
    assert posted.status == 303
    request = query_of(posted.headers["Location"])["request"]
    url = f"{app.hospital.runner.url}/v1/app-requests/{request}"
    shown = (await app.hospital.get(url, who=app.signed_in(liz))).document
    assert query_of(shown["denial"])["state"] == "a b&c"
    faulty = await app.post_authorization(state=None)
    assert query_of(faulty.headers["Location"])["error"] == "invalid_request"
    for changes in ({"redirect_uri": ORIGIN}, {"state": "s" * 5_000}):
        reply = await app.post_authorization(**changes)
        assert (reply.status, reply.headers.get("Location")) == (400, None)


async def test_a_code_outlasts_the_time_that_a_network_skips(
    harness: Harness, app: App, liz: Wallet
) -> None:
    code = await app.code(liz, await app.permit(liz))
    clock: Any = harness.a.gateway.chain.clock
    clock.skipped_ms = 86_400_000
    harness.clock.now_s += clock.skipped_ms / 1_000
    assert (await app.redeem(code)).status == 200


async def test_a_bad_authorization_request_gets_no_code(
    app: App, liz: Wallet, tmp_path: Path
) -> None:
    near = (REDIRECT + "1", REDIRECT[:-1], REDIRECT.upper(), f"{REDIRECT}#", f"{ORIGIN}/back", None)
    clinician = app.hospital.staff["clinician"].principal.hex()
    namesake = (await enroll_app(app.harness, app.harness.b, tmp_path)).id.hex()
    entry = app.file.read_text()
    app.file.write_text(
        entry + "".join(entry.replace(app.id.hex(), it) for it in (clinician, namesake))
    )
    for changes in (
        *({"redirect_uri": each} for each in near),
        *({"client_id": each} for each in (None, "", "zz", "00" * 16, clinician, namesake)),
        {"state": "s" * 5_000},
    ):
        reply = await app.authorize(**changes)
        assert (reply.status, reply.headers.get("Location")) == (400, None), changes
    for name, value, error in (
        ("code_challenge", None, "invalid_request"),
        ("code_challenge", "short", "invalid_request"),
        ("code_challenge_method", None, "invalid_request"),
        ("code_challenge_method", "plain", "invalid_request"),
        ("aud", None, "invalid_request"),
        ("aud", app.harness.b.base, "invalid_request"),
        ("state", None, "invalid_request"),
        ("response_type", "token", "unsupported_response_type"),
        ("scope", "patient/Goal.r " * 65, "invalid_scope"),
        ("scope", "launch/patient system/*.rs patient/*.write", "invalid_scope"),
    ):
        location = (await app.authorize(**{name: value})).headers["Location"]
        assert location.startswith(f"{REDIRECT}&"), name
        assert query_of(location)["error"] == error, name
    for request in ("AAAA", "%ff", "A"):
        url = f"{app.hospital.runner.url}/v1/app-requests/{request}"
        assert (await app.hospital.get(url, who=app.signed_in(liz))).status in {400, 404}
    page = await app.hospital.get((await app.authorize()).headers["Location"], who=None)
    assert page.status == 200
    assert "frame-ancestors 'none'" in page.headers["Content-Security-Policy"]


@pytest.mark.guarantee("G29", "L1")
async def test_a_stolen_or_reused_secret_ends_the_connection(
    harness: Harness, app: App, liz: Wallet, tmp_path: Path
) -> None:
    consent, other = await app.permit(liz), await enroll_app(harness, harness.a, tmp_path)
    denied = (400, "invalid_grant")
    for changes in (
        *({"code_verifier": each} for each in (None, "w" * 43, "\N{SNOWMAN}")),
        *({"redirect_uri": each} for each in (None, REDIRECT + "1")),
        *({"client_id": each} for each in (None, other.id.hex())),
    ):
        code = await app.code(liz, consent)
        assert error_of(await app.redeem(code, **changes)) == denied, changes
        assert error_of(await app.redeem(code)) == denied, changes
    for junk in ("", "zz", "00" * 48):
        assert error_of(await app.redeem(junk)) == denied
    assert error_of(await app.refresh({"refresh_token": await app.code(liz, consent)})) == denied

    code = await app.code(liz, consent)
    tokens = (await app.redeem(code)).document
    assert await status(app, tokens) == 200
    assert error_of(await app.redeem(code)) == denied
    assert (await status(app, tokens), error_of(await app.refresh(tokens))) == (401, denied)

    first = await app.connect(liz, consent)
    second = (await app.refresh(first)).document
    assert await status(app, second) == 200
    assert error_of(await app.refresh(first)) == denied
    assert (await status(app, second), error_of(await app.refresh(second))) == (401, denied)

    tokens = await app.connect(liz, consent)
    assert error_of(await other.refresh(tokens)) == denied
    assert await status(app, tokens) == 401
    assert "refresh_token" not in await app.connect(liz, consent, scope="patient/*.read")
    code = await app.code(liz, consent)
    harness.clock.now_s += 61
    assert error_of(await app.redeem(code)) == denied


@pytest.mark.guarantee("L1")
@pytest.mark.threads
async def test_a_secret_works_once_despite_a_race_or_a_restored_database(
    hospitals: Hospitals, tmp_path: Path, engine: str
) -> None:
    async with served(hospitals, tmp_path, engine=engine) as harness:
        app, database = await enroll_app(harness, harness.a, tmp_path), harness.a.gateway.database
        _, liz = await harness.liz()
        consent = await app.permit(liz)
        code = await app.code(liz, consent)
        replies = await asyncio.gather(*(app.redeem(code) for _ in range(4)))
        assert sorted(each.status for each in replies) == [200, 400, 400, 400]
        tokens = await app.connect(liz, consent)
        replies = await asyncio.gather(*(app.refresh(tokens) for _ in range(4)))
        assert sorted(each.status for each in replies) == [200, 400, 400, 400]
        assert await status(app, min(replies, key=lambda it: it.status).document) == 401

        spent = await app.connect(liz, consent)
        with database.reading() as rows:
            connection = rows.one("SELECT * FROM app_connection")
            count = rows.value("SELECT height FROM cursor WHERE name = 'apps'")
        assert await status(app, (await app.refresh(spent)).document) == 200
        with database.writing() as rows:
            rows.run("DELETE FROM app_connection")
            rows.run("INSERT INTO app_connection VALUES (?, ?, ?, ?)", connection or ())
            rows.run("UPDATE cursor SET height = ? WHERE name = 'apps'", (count,))
        assert error_of(await app.refresh(spent)) == (400, "invalid_grant")
        tokens = (await app.refresh(await app.connect(liz, consent))).document
        found = await app.get(tokens, f"/Observation?patient={tokens['patient']}")
        assert len(found.resources) == 1


@pytest.mark.guarantee("G29")
async def test_a_proxys_connection_covers_only_what_the_proxy_may_read(
    harness: Harness, app: App, liz: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    me, secret = liz.principal, restricted_category(liz.principal)
    hidden = await harness.a.post(
        "/Observation", observation(f"Patient/{me.hex()}", meta=RESTRICTED)
    )
    own = await app.permit(liz, categories=(secret,))
    proxies = [new_wallet("proxy", None, harness.hospitals.random) for _ in range(2)]
    for proxy, permissions in zip(proxies, (("consent",), ("consent", "read")), strict=True):
        builder = harness.builder(liz)
        builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(permissions), new=True)
        await harness.finish(builder)
    blind, son = proxies
    for person, consent in (
        (blind, await app.permit(blind, me)),
        (son, own),
        (harness.a.staff["clinician"], own),
        (liz, await harness.grant(liz)),
        (liz, await app.permit(liz, purposes=("TREAT",))),
        (liz, await app.permit(liz, categories=(b"c" * 16,), data_period=Period(0, 1))),
        (liz, await app.permit(liz, effect="deny", categories=(bytes(16),))),
        (liz, own[:-1] + bytes([own[-1] ^ 1])),
    ):
        assert (await app.approve(person, consent)).status == 403
    hers, his = await app.connect(liz, own), await app.connect(son, await app.permit(son, me))
    for tokens, is_shown in ((hers, True), (his, False)):
        found = await app.get(tokens, f"/Observation?patient={me.hex()}&_total=accurate")
        assert found.document["total"] == 1
        assert (found.resources[0]["id"] == hidden.document["id"]) == is_shown
        read = await app.get(tokens, f"/Observation/{hidden.document['id']}")
        assert read.status == (200 if is_shown else 404)

    async def catch_up() -> bool:
        monkeypatch.undo()
        await harness.submit(liz, ProxyRevoke(me, son.principal))
        return True

    # The node learns of the revocation only when it asks the other validators.
    monkeypatch.setattr(harness.a.gateway.chain, "confirm_current", catch_up)
    assert await status(app, his) == 401
    builder = harness.builder(liz)
    builder.appoint_proxy(card(son), son.signing_key, ProxyScope(("consent", "read")), new=False)
    await harness.finish(builder)
    assert await status(app, his) == 401
    allowed = await harness.a.get("/metadata", who=None, headers={"Origin": ORIGIN, **bearer(hers)})
    assert allowed.headers["Access-Control-Allow-Origin"] == ORIGIN


@pytest.mark.guarantee("G29")
async def test_a_connection_ends_with_its_listing_term_key_or_patient(
    harness: Harness, app: App, liz: Wallet
) -> None:
    brief = await app.connect(
        liz, await app.permit(liz, valid_until_ms=harness.clock.now_ms + 9_000)
    )
    tokens, listed = await app.connect(liz, await app.permit(liz)), app.file.read_text()
    for text, expected in (("", 401), ("not TOML", 401), (listed, 200)):
        app.file.write_text(text)
        assert await status(app, tokens) == expected
        for path, is_open in ((DISCOVERY_PATH, expected == 200), ("/v1/network", False)):
            url = harness.a.runner.url + path
            reply = await harness.a.get(url, who=None, headers={"Origin": ORIGIN})
            assert ("Access-Control-Allow-Origin" in reply.headers) == is_open
    assert await status(app, brief) == 200
    harness.clock.now_s += 10
    assert (await status(app, brief), await status(app, tokens)) == (401, 200)

    builder, seed = harness.builder(liz), harness.hospitals.random(32)
    builder.rotate_keys(liz.principal, SigningKey(seed), None, 0)
    await harness.finish(builder)
    assert await status(app, tokens) == 401
    assert error_of(await app.refresh(tokens)) == (400, "invalid_grant")

    def stored() -> int:
        with harness.a.gateway.database.reading() as rows:
            return int(rows.value("SELECT count(*) FROM app_connection"))

    assert stored() == 2
    builder = harness.builder(replace(liz, signing_seed=seed))
    erasure = builder.request_erasure(liz.principal)
    await harness.finish(builder)
    await harness.submit(harness.a.staff["administrator"], ErasureApprove(erasure))
    await harness.settled()
    assert stored() == 0


async def test_a_connection_covers_a_merged_record(harness: Harness, app: App, liz: Wallet) -> None:
    me, tokens = liz.principal.hex(), await app.connect(liz, await app.permit(liz))
    other = (await harness.a.post("/Patient", patient("Liz", "Duplicate"))).document["id"][:32]
    assert (await repaired(harness, "merge", {"patient": other, "into": me})).status == 200
    paths = [f"/Patient/{each}/$everything" for each in (me, other)]
    for path in paths:
        reply = await app.get(tokens, path)
        assert (reply.status, b"Duplicate" in reply.body) == (200, True), path
    body = {"patient": me, "other": other, "records": []}
    assert (await repaired(harness, "separate", body)).status == 200
    for path in paths:
        assert b"Duplicate" not in (await app.get(tokens, path)).body, path


async def test_a_denial_of_the_app_wins_and_a_connection_covers_a_joined_record(
    harness: Harness, app: App, liz: Wallet
) -> None:
    me, tokens = liz.principal.hex(), await app.connect(liz, await app.permit(liz))
    guest = await harness.b.post("/Patient", patient("Liz"), headers={"Prefer": "no-demo-wallet"})
    earlier = guest.document["id"][:32]
    await harness.b.post("/Observation", observation(f"Patient/{earlier}"))
    await harness.grant(liz)
    pair = {"patient": earlier, "into": me}
    assert (await repaired(harness, "join", pair, harness.b)).status == 200
    await harness.settled()
    found = (await app.get(tokens, f"/Observation?patient={me}")).resources
    assert len({each["meta"]["source"] for each in found}) == 2

    records = [bytes.fromhex(each["id"]) for each in found]
    target = target_of(decoded(harness.solo.store.state), records[0])
    assert target is not None
    await app.permit(liz, effect="deny", categories=(target.category,))
    assert (await app.get(tokens, f"/Observation/{records[0].hex()}")).status == 403
    for path in (f"/Observation?patient={me}", f"/Patient/{me}/$everything"):
        assert records[0].hex().encode() not in (await app.get(tokens, path)).body
    await app.permit(liz, effect="deny")
    assert await status(app, tokens) == 401


async def test_an_app_reads_nothing_without_a_quorum(
    harness: Harness, app: App, liz: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node may have missed a revocation, and an app has no author's rights."""
    tokens = await app.connect(liz, await app.permit(liz))
    lookup = "/Patient?family=Liz&_summary=count"
    assert (await status(app, tokens), (await app.get(tokens, lookup)).document["total"]) == (
        200,
        1,
    )
    monkeypatch.setattr(harness.a.solo, "is_ready", False)
    assert await status(app, tokens) == 503
    assert (await app.get(tokens, lookup)).status == 503


@pytest.mark.parametrize(
    ("uri", "is_valid"),
    [
        *((it, True) for it in (REDIRECT, "http://127.0.0.1:8000/", "com.example.diary:/back")),
        *((it, False) for it in ("http://diary.example/", "http://localhost.evil.example/", "")),
        *((it, False) for it in ("javascript:/x", f"{REDIRECT}#a", "https://a@b.example/", "/a")),
        (f"{REDIRECT}\\nSet-Cookie: a", False),
    ],
)
def test_only_safe_redirect_uris_can_be_listed(uri: str, is_valid: bool) -> None:
    text = f'[{"ab" * 16}]\nname = "{NAME}"\nredirect_uris = ["{uri}"]\n'
    if is_valid:
        assert read_apps(text.encode())[b"\xab" * 16].redirect_uris == (uri,)
        text = text.replace("redirect_uris", "redirect_uri")
    with pytest.raises(ValueError, match=r"redirect.(uri|URI)"):
        read_apps(text.encode())


@pytest.mark.parametrize("name", [" ", "Diary\\n", "Diary\\u202e", "Heart\\u200b Diary"])
def test_a_name_cannot_be_blank_or_hide_characters(name: str) -> None:
    text = f'[{"ab" * 16}]\nname = "{{}}"\nredirect_uris = ["{REDIRECT}"]\n'
    assert read_apps(text.format("Tagebuch für Ärzte").encode())
    with pytest.raises(ValueError, match="invalid name"):
        read_apps(text.format(name).encode())
