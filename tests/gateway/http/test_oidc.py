"""Staff sign in with their hospital's identity provider, and lose access when it rejects them."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import jwt
import pytest

from chain.errors import InvalidMessage
from client.crypto.note import open_note
from gateway.signin.oidc.id_source import IdSource
from gateway.signin.oidc.lapses import LapsedLeases
from gateway.signin.oidc.provider import CACHE_S, RESPONSE_BYTES_MAX, OidcSettings
from gateway.signin.oidc.sessions import SESSION_MS, TICKET_MS
from gateway.signin.oidc.staff import leased_staff
from ledger.access import patient_queries
from ledger.schema.consent import AccessRequest
from ledger.schema.identity import SIGNING_KEYS_MAX, LeaseDelegate
from node.operator.errors import FileUnusable, InvalidSetting
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, served
from tests.gateway.http.staff_browser import Browser
from tests.support.identity_provider import (
    CLIENT_ID,
    CLIENT_SECRET,
    IdentityProvider,
    identity_provider,
    new_key,
)

NAME = "Dr Ada Blüm"
DISCOVERY = "/.well-known/openid-configuration"


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    with identity_provider() as provider:
        provider.accounts["ada"] = {"name": NAME, "realm": {"roles": ["cooks", "doctors"]}}
        yield provider


@pytest.fixture
def acr_values() -> tuple[str, ...]:
    return ()


@pytest.fixture
def subject_claim() -> str:
    return "sub"


@pytest.fixture
def oidc(
    provider: IdentityProvider, acr_values: tuple[str, ...], subject_claim: str
) -> OidcSettings:
    roles: Any = {"clinician": ("doctors",), "auditor": ("privacy",), "administrator": ("it",)}
    client = provider.issuer, CLIENT_ID, CLIENT_SECRET
    return OidcSettings(*client, (), "name", "realm.roles", roles, acr_values, subject_claim)


@pytest.fixture
async def harness(
    hospitals: Hospitals, tmp_path: Path, provider: IdentityProvider, oidc: OidcSettings
) -> AsyncIterator[Harness]:
    async with served(hospitals, tmp_path, oidc=oidc) as harness:
        provider.clock = harness.clock
        delegation = LeaseDelegate(harness.a.staff["service"].principal, ("auditor", "clinician"))
        await harness.submit(harness.a.staff["administrator"], delegation)
        yield harness


@pytest.fixture
def browser(harness: Harness, provider: IdentityProvider) -> Browser:
    return Browser(harness, provider)


async def test_first_sign_in_enrolls_and_the_patient_sees_the_name(
    harness: Harness, provider: IdentityProvider, browser: Browser, tmp_path: Path
) -> None:
    liz, her_wallet = await harness.liz()
    await browser.sign_in()
    assert await browser.get(harness.a, f"/fhir/R4/Patient/{liz.hex()}/$everything") == 200
    await harness.settled()
    entry = patient_queries.reader(harness.solo.store.state, liz, browser.wallet.principal)
    assert entry is not None
    raw, chain_id = harness.solo.attachments.read(entry.note), harness.hospitals.genesis.chain_id
    assert open_note(raw, chain_id, liz, her_wallet.keyring()) == NAME
    files = list((tmp_path / "hospital-a" / "gateway").glob("gateway.db*"))
    assert files
    assert not [each for each in files if NAME.encode() in each.read_bytes()]
    another = Browser(harness, provider)
    await another.sign_in()
    assert another.wallet.principal == browser.wallet.principal


@pytest.mark.parametrize("failure", ["oidc.not_accepted", "oidc.no_role", "oidc.provider_failed"])
async def test_rejected_user_loses_access_at_every_node_within_five_minutes(
    harness: Harness, provider: IdentityProvider, browser: Browser, failure: str
) -> None:
    liz, _ = await harness.liz()
    await browser.sign_in()
    if failure == "oidc.not_accepted":
        del provider.accounts["ada"]
    elif failure == "oidc.no_role":
        provider.accounts["ada"]["realm"] = {"roles": ["cooks"]}
    else:
        provider.changes["/token"] = b"down for maintenance"

    async def write() -> None:
        case = harness.builder(browser.wallet).new_case(liz)
        request = AccessRequest(case, ("TREAT",), (), None, None)
        await harness.submit(browser.wallet, request)

    harness.clock.now_s += 100
    await browser.renew()
    harness.clock.now_s += 100
    assert await browser.renew() == failure
    # Get tokens that would outlast the five minutes.
    assert [await browser.get(each) for each in (harness.a, harness.b)] == [200, 200]
    await write()
    harness.clock.now_s += 100
    assert [await browser.get(each) for each in (harness.a, harness.b)] == [401, 401]
    harness.b.tokens.clear()
    with pytest.raises(AssertionError, match=r"auth\.not_verified"):
        await browser.get(harness.b)
    with pytest.raises(InvalidMessage, match="unknown_sender"):
        await write()


async def test_at_a_cut_off_hospital_a_user_reads_until_the_lease_ends(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    liz, _ = await harness.liz()
    chart = f"/fhir/R4/Observation?patient={liz.hex()}"
    leaving, late = Browser(harness, provider), Browser(harness, provider)
    await browser.sign_in()
    await leaving.sign_in()
    harness.a.solo.is_ready = False
    assert (await late.finish(), await late.renew()) == ("ok", "network.no_quorum")
    assert (await leaving.post("end", session=leaving.session)).status == 503
    assert await leaving.get(harness.a, chart) == 200
    harness.a.tokens.clear()
    harness.clock.now_s += 260
    assert await browser.renew() == "network.no_quorum"
    assert await browser.get(harness.a, chart) == 200
    harness.clock.now_s += 20
    assert await browser.get(harness.a, chart) == 401
    harness.a.solo.is_ready = True
    assert await browser.renew() == "ok"
    assert await browser.get(harness.a, chart) == 200


@pytest.mark.parametrize("refreshed", [{}, {"id_token": None}])
@pytest.mark.threads
async def test_concurrent_requests_renew_a_lease_once(
    harness: Harness, provider: IdentityProvider, browser: Browser, refreshed: dict[str, Any]
) -> None:
    await browser.sign_in()
    provider.key, provider.changes["/token"] = new_key(), refreshed
    harness.clock.now_s += 200
    before = harness.solo.status()["height"]
    assert await asyncio.gather(*(browser.renew() for _ in range(3))) == ["ok"] * 3
    assert harness.solo.status()["height"] == before + 1
    harness.clock.now_s += 200
    assert await browser.get(harness.b) == 200
    harness.clock.now_s += SESSION_MS / 1_000
    assert await browser.renew() == "oidc.not_accepted"


async def test_privacy_officer_without_a_wallet_reads_sealed_notes(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    liz, _ = await harness.liz()
    builder = harness.builder(harness.b.staff["clinician"])
    note = builder.note("unconscious", liz, (harness.a.gateway.chain.recipient,))
    builder.add(AccessRequest(builder.new_case(liz), ("TREAT",), (), None, note))
    await harness.finish(builder)
    provider.accounts["ada"]["realm"] = {"roles": "privacy"}
    assert (await browser.finish(), await browser.renew("auditor")) == ("ok", "ok")
    assert await browser.get(harness.a, f"/v1/patients/{liz.hex()}/notes/{note.hex()}") == 200


async def test_signing_out_revokes_the_key_immediately(harness: Harness, browser: Browser) -> None:
    await browser.sign_in()
    assert await browser.get(harness.b) == 200
    assert (await browser.post("end", session=browser.session)).status == 204
    assert (await browser.get(harness.b), await browser.renew()) == (401, "oidc.not_accepted")


async def test_browser_is_told_how_to_end_the_providers_session(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    finished = await browser.post("finish", **await browser.come_back())
    assert provider.sign_out(finished.document["sign_out_url"]) == f"{harness.a.runner.url}/app/"
    assert provider.signed_out == ["ada"]


async def test_sign_out_endpoint_is_optional_but_must_be_safe(
    provider: IdentityProvider, browser: Browser
) -> None:
    provider.changes[DISCOVERY] = {"end_session_endpoint": "javascript:alert(1)"}
    assert (await browser.post("begin")).status == 502
    provider.changes[DISCOVERY] = {"end_session_endpoint": None}
    finished = await browser.post("finish", **await browser.come_back())
    assert finished.document["sign_out_url"] is None


@pytest.mark.parametrize(
    ("account", "outcome", "missing"),
    [
        ({"name": NAME}, "oidc.no_role", ["'realm.roles' (oidc.roles_claim)"]),
        ({"realm": {"roles": ["doctors"]}}, "ok", ["'name' (oidc.name_claim)"]),
        ({"name": NAME, "realm": {"roles": []}}, "oidc.no_role", []),
    ],
)
async def test_log_names_a_missing_claim(
    provider: IdentityProvider,
    browser: Browser,
    caplog: pytest.LogCaptureFixture,
    *,
    account: dict[str, Any],
    outcome: str,
    missing: list[str],
) -> None:
    provider.accounts["ada"] = account
    assert await browser.finish() == outcome
    assert re.findall(r"identity provider did not send the claim (.*?);", caplog.text) == missing
    assert NAME not in caplog.text


async def test_signing_out_revokes_a_key_that_another_session_leased(
    harness: Harness, browser: Browser
) -> None:
    await browser.sign_in()
    await browser.sign_in()
    assert await browser.get(harness.b) == 200
    assert (await browser.post("end", session=browser.session)).status == 204
    assert await browser.get(harness.b) == 401


async def test_failing_renewals_do_not_flood_the_provider(
    provider: IdentityProvider, browser: Browser
) -> None:
    """The provider would otherwise throttle the hospital's client, which all staff share."""
    provider.accounts["ada"]["realm"] = {"roles": ["it"]}
    assert await browser.finish() == "ok"
    provider.changes["/token"] = b"must not be requested"
    assert await browser.renew("clinician") == "oidc.no_role"
    assert await browser.renew("administrator") == "lease.not_delegated"


async def test_principal_kind_needs_a_role_and_a_delegation(
    provider: IdentityProvider, browser: Browser
) -> None:
    for realm in (None, "doctors", {"roles": "not doctors"}, {"roles": {"doctors": False}}):
        provider.accounts["ada"]["realm"] = realm
        assert await browser.finish() == "oidc.no_role"
    provider.accounts["ada"]["realm"] = {"roles": ["privacy", "it"]}
    assert await browser.finish() == "ok"
    assert await browser.renew("clinician") == "oidc.no_role"
    assert await browser.renew("administrator") == "lease.not_delegated"
    assert await browser.renew("auditor") == "ok"


async def test_code_works_only_for_the_browser_that_requested_it(
    harness: Harness, browser: Browser
) -> None:
    for stolen in (["code"], ["state"], ["code", "state"]):
        own, other = await browser.come_back(), await browser.come_back()
        assert (
            await browser.finish(own | {each: other[each] for each in stolen})
            == "oidc.not_accepted"
        )
    late = await browser.come_back()
    harness.clock.now_s += TICKET_MS / 1_000
    assert await browser.finish(late) == "oidc.not_accepted"


async def test_validates_the_id_token(provider: IdentityProvider, browser: Browser) -> None:
    provider.claims = {"nonce": "of another sign-in"}
    assert await browser.finish() == "oidc.not_accepted"
    wrong: list[dict[str, Any]] = [
        {"iss": "https://other.example"},
        {"aud": "other"},
        {"aud": [CLIENT_ID, "other"]},
        {"azp": "other"},
        {"exp": 1},
        {"exp": "never"},
        {"sub": ""},
        {"sub": 7},
    ]
    for provider.claims in wrong:
        assert await browser.finish() == "oidc.provider_failed", provider.claims
    provider.claims = {}
    await browser.finish()
    provider.claims = {"sub": "somebody else"}
    assert await browser.renew() == "oidc.provider_failed"
    provider.claims = {}
    forgeries: Any = (("", "none"), (CLIENT_SECRET * 2, "HS256"), (new_key(), "RS256"))
    for key, algorithm in forgeries:
        loaded = jwt.Key.load(key, algorithm) if key else None
        provider.sign = partial(jwt.encode, key=loaded, algorithm=algorithm)
        assert await browser.finish() == "oidc.provider_failed", algorithm


@pytest.mark.guarantee("G21", "P20")
async def test_requires_an_authentication_during_this_sign_in(
    harness: Harness, provider: IdentityProvider, browser: Browser, caplog: pytest.LogCaptureFixture
) -> None:
    now_s = int(harness.clock.now_s)
    provider.claims = {"auth_time": now_s - 5}
    assert await browser.finish() == "ok", "the provider's clock may be slightly behind"
    for auth_time in (now_s - 8 * 3_600, now_s - 6, now_s + 3_600, float("nan"), True):
        provider.claims = {"auth_time": auth_time}
        caplog.clear()
        assert await browser.finish() == "oidc.not_accepted", auth_time
        assert "auth_time" in caplog.text
    for missing in (None, str(now_s)):
        provider.claims = {"auth_time": missing}
        assert await browser.finish() == "oidc.provider_failed", missing
    assert "max_age=0" in (await browser.post("begin")).document["url"]


async def test_ticket_obtained_in_advance_does_not_reuse_a_colleagues_authentication(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    begun = (await browser.post("begin")).document
    harness.clock.now_s += 10
    provider.claims = {"auth_time": int(harness.clock.now_s)}  # Ada signs in, works and leaves.
    harness.clock.now_s += 300
    own = {"ticket": begun["ticket"], "signing_key": browser.wallet.signing_key.public.hex()}
    back = own | provider.authorize(begun["url"], "ada")
    assert await browser.finish(back) == "oidc.not_accepted"


@pytest.mark.guarantee("G21", "P20")
@pytest.mark.parametrize("acr_values", [("mfa", "card")])
async def test_requires_one_of_the_configured_authentication_classes(
    provider: IdentityProvider, browser: Browser, caplog: pytest.LogCaptureFixture
) -> None:
    for provider.claims in ({"acr": "card"}, {"acrs": ["c1", "card"]}, {"amr": ["pwd", "mfa"]}):
        assert await browser.finish() == "ok", provider.claims
    weak: list[dict[str, Any]] = [
        {},
        {"acr": "password"},
        {"acr": ["mfa"]},
        {"acr": "mfa card"},
        {"acrs": ["c1"], "amr": ["pwd", ["mfa"]]},
        {"acrs": {"mfa": False}, "amr": "no mfa"},
    ]
    for provider.claims in weak:
        caplog.clear()
        assert await browser.finish() == "oidc.not_accepted", provider.claims
        assert "oidc.acr_values" in caplog.text
    assert "acr_values=mfa+card" in (await browser.post("begin")).document["url"]


async def test_log_explains_that_a_user_has_too_many_groups(
    provider: IdentityProvider, browser: Browser, caplog: pytest.LogCaptureFixture
) -> None:
    provider.accounts["ada"] = {"name": NAME, "_claim_names": {"groups": "src1"}}
    assert await browser.finish() == "oidc.no_role"
    assert ("app roles" in caplog.text, "correct the setting" in caplog.text) == (True, False)


@pytest.mark.parametrize("error", ["interaction_required", "login_required", "consent_required"])
async def test_session_ends_when_the_provider_wants_to_see_the_user(
    harness: Harness, provider: IdentityProvider, browser: Browser, error: str
) -> None:
    await browser.sign_in()
    harness.clock.now_s += 200
    provider.changes["/token"] = {"error": error}
    assert await browser.renew() == "oidc.not_accepted"
    provider.changes["/token"] = b"must not be requested"
    assert await browser.renew() == "oidc.not_accepted"


@pytest.mark.parametrize("subject_claim", ["oid"])
async def test_oid_identifies_a_person_whose_sub_has_changed(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    provider.accounts["ada"]["oid"] = "object of ada"
    provider.accounts["ada at the new client"] = provider.accounts["ada"]
    await browser.sign_in()
    again = Browser(harness, provider)
    assert await again.finish(await again.come_back("ada at the new client")) == "ok"
    provider.changes["/token"] = {"id_token": None}
    assert await again.renew() == "ok"
    assert again.wallet.principal == browser.wallet.principal
    provider.changes = {}
    for oid in (None, "", 7):
        provider.claims = {"oid": oid}
        assert await browser.finish() == "oidc.provider_failed", oid


@pytest.mark.parametrize("subject_claim", ["sub", "oid"])
async def test_settings_that_give_staff_new_ids_are_refused(
    harness: Harness,
    provider: IdentityProvider,
    browser: Browser,
    oidc: OidcSettings,
    tmp_path: Path,
) -> None:
    provider.accounts["ada"]["oid"] = "object of ada"
    chain, directory = harness.a.gateway.chain, tmp_path / "hospital-a"
    file = directory / "staff-ids.json"

    def start(**changes: Any) -> None:
        source = IdSource(directory, replace(oidc, **changes))
        source.check(has_staff=any(leased_staff(chain.state, chain.member)))

    start(client_id="mistyped")
    start()
    await browser.sign_in()
    other_claim = {"sub": "oid", "oid": "sub"}[oidc.subject_claim]
    refused = {"issuer": "https://other.example", "subject_claim": other_claim}
    if oidc.subject_claim == "sub":
        refused["client_id"] = "new"
    else:
        start(client_id="new")
    for name, value in refused.items():
        with pytest.raises(InvalidSetting, match=rf"oidc\.{name}") as raised:
            start(**{name: value})
        assert getattr(oidc, name) in raised.value.fix
        assert str(file) in raised.value.fix
    start(client_secret="new", roles_claim="groups")
    with pytest.raises(InvalidSetting) as raised:
        start(subject_claim=other_claim)
    file.write_text(re.findall(r"write (.*) to ", raised.value.fix)[0])
    start(subject_claim=other_claim)
    with pytest.raises(InvalidSetting, match=r"oidc\.subject_claim"):
        start()
    file.write_text("{")
    with pytest.raises(FileUnusable, match=r"staff-ids\.json"):
        start()


async def test_staff_who_signed_in_before_the_settings_were_recorded_keep_their_ids(
    harness: Harness, browser: Browser, oidc: OidcSettings, tmp_path: Path
) -> None:
    await browser.sign_in()
    gateway = harness.a.gateway
    (tmp_path / "hospital-a" / "staff-ids.json").unlink()

    def start(**changes: Any) -> None:
        gateway.settings = replace(gateway.settings, oidc=replace(oidc, **changes))
        gateway._build_staff_sign_in()

    with pytest.raises(InvalidSetting, match=r"oidc\.subject_claim"):
        start(subject_claim="oid")
    start()
    with pytest.raises(InvalidSetting, match=r"oidc\.client_id"):
        start(client_id="new")


async def test_sign_in_keeps_the_real_clock_when_a_network_skips_time(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    clock: Any = harness.a.gateway.chain.clock
    await browser.sign_in()
    begun = await browser.come_back()
    clock.skipped_ms = 30 * 86_400_000
    harness.clock.now_s += clock.skipped_ms / 1_000
    provider.clock = lambda: clock.real_ms() / 1_000
    assert await browser.renew() == "ok"
    assert await browser.finish(begun) == "ok"
    await browser.sign_in()
    assert await browser.get(harness.b) == 200


async def test_misbehaving_provider_signs_no_one_in(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    del provider.accounts["ada"]["name"]
    faults: list[Any] = [
        {DISCOVERY: {"issuer": "https://other.example"}},
        {DISCOVERY: {"authorization_endpoint": "javascript:alert(1)"}},
        {DISCOVERY: {"token_endpoint": "http://127.0.0.1:1/token"}},
        {"/keys": {"keys": [{"kty": "RSA", "n": 1, "e": []}, {"kty": "oct"}]}},
        {"/token": {"refresh_token": None}},
        {"/token": {"id_token": None}},
        {"/token": {"access_token": "line\r\nbreak"}},
        {"/token": {"padding": "x" * RESPONSE_BYTES_MAX}},
        {"/user": b'{"a":' + b"[" * 100_000},
        {"/user": {"sub": "somebody else"}},
    ]
    for fault in faults:
        provider.changes = {}
        back = await browser.come_back()
        harness.clock.now_s += CACHE_S + 1
        provider.changes = fault
        assert await browser.finish(back) == "oidc.provider_failed", str(fault)[:80]


async def test_user_who_signs_in_repeatedly_evicts_only_their_own_sessions(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    await browser.finish()
    provider.accounts["greedy"] = provider.accounts["ada"]
    greedy = Browser(harness, provider)
    for _ in range(SIGNING_KEYS_MAX + 2):
        assert await greedy.finish(await greedy.come_back("greedy")) == "ok"
    held = {each.name: each.used for each in harness.a.gateway.usage()}
    assert (held["staff sessions"], await browser.renew()) == (SIGNING_KEYS_MAX + 1, "ok")


async def test_thief_who_squats_on_an_id_cannot_lock_the_user_out(
    harness: Harness, browser: Browser
) -> None:
    sessions = harness.a.gateway.staff_sessions
    assert sessions is not None
    builder = harness.builder(harness.a.staff["service"])
    builder.register_without_keys(
        sessions._principal("ada", "clinician"), harness.a.gateway.chain.recipient
    )
    await harness.finish(builder)
    await browser.sign_in()


async def test_leases_lapse_while_block_time_stands_still(
    harness: Harness, provider: IdentityProvider, browser: Browser
) -> None:
    harness.clock.now_s += 86_400
    delegation = LeaseDelegate(harness.a.staff["service"].principal, ("clinician",))
    await harness.submit(harness.a.staff["administrator"], delegation)
    harness.clock.now_s -= 86_400
    await browser.sign_in()
    lapsed = LapsedLeases(harness.a.gateway.chain)
    for _ in range(3):
        harness.clock.now_s += 200
        assert await browser.renew() == "ok"
        await lapsed.revoke()
    del provider.accounts["ada"]
    harness.clock.now_s += 200
    assert await browser.renew() == "oidc.not_accepted"
    assert await browser.get(harness.b) == 200
    harness.clock.now_s += 80
    await lapsed.revoke()
    assert await browser.get(harness.b) == 401
