"""Assertions and tokens: who can authenticate, for how long, and how often."""

import asyncio
import base64
import hashlib
import hmac
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from chain.keys import SigningKey, without_suite
from node.api.auth.assertions import Claims, ReplayGuard
from node.api.auth.tokens import Tokens
from node.api.server.app import make_app
from node.api.server.dispatch import API
from node.api.server.limits import JTI_MAX, TOKEN_LIFE_S
from node.backend import Busy
from tests.node.api.conftest import Node, open_port


def part(document: Any) -> str:
    return base64.urlsafe_b64encode(json.dumps(document).encode()).rstrip(b"=").decode()


def signed(node: Node, claims: dict[str, Any], **header: Any) -> str:
    """Returns an assertion with exactly these claims, validly signed by the clinician."""
    text = f"{part({'alg': 'EdDSA', 'typ': 'JWT'} | header)}.{part(claims)}"
    signature = without_suite(node.cast.clinician.signing_key.sign_raw(text.encode()))
    return f"{text}.{base64.urlsafe_b64encode(signature).rstrip(b'=').decode()}"


def claims_of(node: Node, **changed: Any) -> dict[str, Any]:
    me = node.cast.clinician.principal.hex()
    now = int(node.clock())
    claims = {"iss": me, "sub": me, "aud": node.audience, "exp": now + 60, "iat": now, "jti": "j"}
    return {name: value for name, value in (claims | changed).items() if value is not None}


@pytest.mark.guarantee("C8")
async def test_assertion_works_only_once(node: Node) -> None:
    assertion = node.assertion(node.cast.clinician)
    assert (await node.sign_in(assertion)).status == 200
    again = await node.sign_in(assertion)
    assert (again.status, again.code) == (401, "auth.assertion_used")
    assert again.document["error"] == "invalid_client"


async def test_assertion_cannot_be_replayed_after_a_restart(node: Node) -> None:
    used = node.assertion(node.cast.clinician)
    ahead = signed(node, claims_of(node, iat=node.clock() + 0.05))
    for assertion in (used, ahead):
        assert (await node.sign_in(assertion)).status == 200
    node.clock.now_s += 0.1
    node.solo.registry = CollectorRegistry()
    app = make_app(node.solo, development=True, clock=node.clock)
    async with open_port(app) as runner:
        again = replace(node, runner=runner, tokens={})
        app[API].origins = {node.runner.url}  # Keep the previous port as the audience.
        for assertion in (used, ahead):
            reply = await again.sign_in(assertion)
            assert (reply.status, reply.code) == (503, "auth.issued_before_start")
            assert reply.headers["Retry-After"] == "1"
        fresh = node.assertion(node.cast.clinician)
        assert (await again.sign_in(fresh)).status == 200


@pytest.mark.guarantee("H5")
@pytest.mark.parametrize("stored", ["kept", "damaged"])
async def test_assertion_without_iat_works_only_once_across_restarts(
    node: Node, tmp_path: Path, stored: str
) -> None:
    path, now = tmp_path / "expiry", int(node.clock())

    async def statuses_after_start(*expiring: tuple[str, int]) -> list[int]:
        node.solo.registry = CollectorRegistry()
        app = make_app(node.solo, development=True, clock=node.clock, expiry_path=path)
        async with open_port(app) as runner:
            app[API].origins = {node.runner.url}
            started = replace(node, runner=runner)
            claims = [claims_of(node, iat=None, jti=jti, exp=now + in_s) for jti, in_s in expiring]
            return [(await started.sign_in(signed(node, each))).status for each in claims]

    assert await statuses_after_start(("a", 60), ("a", 60), ("b", 30)) == [200, 401, 200]
    if stored == "damaged":
        path.write_bytes(b"\xff")
    later = 200 if stored == "kept" else 503
    assert await statuses_after_start(("a", 60), ("b", 30), ("c", 61)) == [503, 503, later]
    node.clock.now_s += 20
    assert await statuses_after_start(("c", 61)) == [503]
    path = tmp_path / "unwritable" / "expiry"
    assert await statuses_after_start(("d", 300)) == [503]


async def test_assertion_is_not_accepted_before_its_issue_time(node: Node) -> None:
    """If the client's clock is ahead, a restart before `iat` would otherwise allow a replay."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    assertion = signed(node, claims_of(node, iat=node.clock() + 0.2))
    assert (await node.sign_in(assertion)).status == 200
    assert loop.time() - began_s >= 0.2


async def test_assertion_for_one_node_fails_at_another(node: Node) -> None:
    """This is true even if callers reach both nodes at the same loopback address."""
    neighbor = make_app(replace(node.solo, me="hospital-b"), development=True, clock=node.clock)
    async with open_port(neighbor) as runner:
        neighbor[API].origins = {node.runner.url}
        at_neighbour = replace(node, runner=runner)
        reply = await at_neighbour.sign_in(node.assertion(node.cast.clinician))
        assert (reply.status, reply.code) == (401, "auth.audience")


async def test_public_url_is_the_only_audience(node: Node) -> None:
    public = "https://ledger.example/medlock"
    node.solo.registry = CollectorRegistry()
    app = make_app(node.solo, development=True, clock=node.clock, public_url=public)
    async with open_port(app) as runner:
        behind = replace(node, runner=runner)
        document = (await behind.get("/.well-known/smart-configuration")).document
        assert document["token_endpoint"] == f"{public}/auth/token"
        for audience, status in ((f"{public}/auth/token", 200), (behind.audience, 401)):
            assertion = node.assertion(node.cast.clinician, audience=audience)
            assert (await behind.sign_in(assertion)).status == status


async def test_used_assertion_is_remembered_until_it_expires(node: Node) -> None:
    assertion = signed(node, claims_of(node, exp=int(node.clock()) + 300))
    assert (await node.sign_in(assertion)).status == 200
    for step_s in (299, 10, 1):
        node.clock.now_s += step_s
        assert (await node.sign_in(assertion)).status == 401


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        ({"aud": "https://elsewhere/auth/token"}, "auth.audience"),
        ({"aud": None}, "auth.audience"),
        ({"aud": []}, "auth.audience"),
        ({"aud": {"a": 1}}, "auth.audience"),
        ({"sub": "00" * 16}, "auth.subject"),
        ({"iss": "zz" * 16, "sub": "zz" * 16}, "auth.subject"),
        ({"iss": 5, "sub": 5}, "auth.subject"),
        ({"jti": None}, "auth.jti"),
        ({"jti": ""}, "auth.jti"),
        ({"jti": "x" * 129}, "auth.jti"),
        ({"jti": 7}, "auth.jti"),
        ({"exp": None}, "auth.times"),
        ({"exp": "soon"}, "auth.times"),
        ({"exp": True}, "auth.times"),
        ({"exp": float("nan")}, "auth.times"),
        ({"exp": 2**60}, "auth.times"),
        ({"exp": 1_700_000_000 + 400}, "auth.times"),
        ({"exp": 1_700_000_000 - 30}, "auth.expired"),
        ({"iat": 1_700_000_000 + 60}, "auth.times"),
        ({"nbf": 1_700_000_000 + 60}, "auth.times"),
    ],
    ids=str,
)
async def test_denies_invalid_claims_despite_a_valid_signature(
    node: Node, changed: dict[str, Any], code: str
) -> None:
    assert (await node.sign_in(signed(node, claims_of(node)))).status == 200
    reply = await node.sign_in(signed(node, claims_of(node, **{"jti": "k"} | changed)))
    assert (reply.status, reply.code) == (401, code)


@pytest.mark.parametrize(
    "assertion",
    ["", "x", "a.b.c", "....", "e30.e30.e30", "é.é.é", "\x00", "x" * 5_000, "." * 4_000],
)
async def test_denies_malformed_jwt(node: Node, assertion: str) -> None:
    reply = await node.sign_in(assertion)
    assert reply.status == 401
    assert reply.document["error"] == "invalid_client"


async def test_denies_claims_of_any_type_and_depth(node: Node) -> None:
    for text in (b"[1]", b"null", b'"x"', b"\xff", b"[" * 2_500):
        head = part({"alg": "EdDSA"})
        body = base64.urlsafe_b64encode(text).rstrip(b"=").decode()
        reply = await node.sign_in(f"{head}.{body}.AAAA")
        assert (reply.status, reply.code) in {
            (401, "auth.assertion_malformed"),
            (401, "auth.assertion_too_large"),
        }


async def test_denies_hmac_with_the_public_key_and_algorithm_none(node: Node) -> None:
    text = f"{part({'alg': 'HS256'})}.{part(claims_of(node))}"
    public = node.cast.clinician.signing_key.public
    mac = hmac.new(public, text.encode(), hashlib.sha256).digest()
    forged = f"{text}.{base64.urlsafe_b64encode(mac).rstrip(b'=').decode()}"
    bare = f"{part({'alg': 'none'})}.{part(claims_of(node))}."
    other = f"{part({'alg': 'ES256', 'kid': 'k'})}.{part(claims_of(node))}.AAAA"
    for assertion in (forged, bare, other):
        assert (await node.sign_in(assertion)).code == "auth.algorithm"


@pytest.mark.guarantee("C8")
async def test_unknown_callers_and_bad_signatures_get_the_same_response(node: Node) -> None:
    unenrolled = await node.sign_in(node.assertion(node.cast.unenrolled))
    wrong = await node.sign_in(node.assertion(node.cast.clinician, SigningKey(b"w" * 32)))
    assert unenrolled.status == wrong.status == 401
    assert unenrolled.body == wrong.body


async def test_a_failed_sign_in_does_not_use_up_the_assertion_id(node: Node) -> None:
    forged = node.assertion(node.cast.clinician, SigningKey(b"w" * 32), jti="mine")
    assert (await node.sign_in(forged)).status == 401
    assert (await node.sign_in(node.assertion(node.cast.clinician, jti="mine"))).status == 200


def test_one_member_cannot_fill_the_memory_of_used_assertions() -> None:
    once = ReplayGuard()
    for number in range(JTI_MAX // 2):
        once.use(Claims(number.to_bytes(16, "big"), "first", 0.0), "greedy", 0.0)
    with pytest.raises(Busy):
        once.use(Claims(b"a" * 16, "one more", 0.0), "greedy", 0.0)
    once.use(Claims(b"b" * 16, "another's", 0.0), "honest", 0.0)
    once.use(Claims(b"a" * 16, "one more", 0.0), "greedy", 1_000.0)


@pytest.mark.guarantee("C4")
async def test_token_expires_after_five_minutes(node: Node) -> None:
    token = await node.token(node.cast.clinician)
    headers = {"Authorization": f"Bearer {token}"}
    node.clock.now_s += 5 * 60 - 1
    assert (await node.get("/v1/members", headers=headers)).status == 200
    node.clock.now_s += 1
    reply = await node.get("/v1/members", headers=headers)
    assert (reply.status, reply.code) == (401, "auth.token")
    assert "invalid_token" in reply.headers["WWW-Authenticate"]


@pytest.mark.guarantee("C4")
async def test_rotating_a_key_invalidates_its_tokens(node: Node) -> None:
    newcomer = node.transactions.newcomer()
    await node.solo.committed_now(node.transactions.enroll(newcomer))
    await node.token(newcomer)
    assert (await node.get("/v1/members", newcomer)).status == 200
    fresh = SigningKey(b"f" * 32)
    builder = node.transactions.builder(newcomer)
    builder.rotate_keys(newcomer.principal, fresh, None, 0)
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    assert (await node.get("/v1/members", newcomer)).status == 401
    assert (await node.sign_in(node.assertion(newcomer))).status == 401
    assert (await node.sign_in(node.assertion(newcomer, fresh))).status == 200


async def test_an_old_key_is_accepted_until_its_overlap_ends(node: Node) -> None:
    newcomer = node.transactions.newcomer()
    await node.solo.committed_now(node.transactions.enroll(newcomer))
    await node.token(newcomer)
    builder = node.transactions.builder(newcomer)
    builder.rotate_keys(newcomer.principal, SigningKey(b"g" * 32), None, 60_000)
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    assert (await node.get("/v1/members", newcomer)).status == 200
    node.clock.now_s += 61
    assert (await node.get("/v1/members", newcomer)).status == 401


async def test_form_requires_grant_type_and_assertion_type(node: Node) -> None:
    assertion = node.assertion(node.cast.clinician)
    for changed, error in (
        ({"grant_type": "password"}, "unsupported_grant_type"),
        ({"client_assertion_type": "x"}, "invalid_request"),
        ({"scope": "everything"}, "invalid_scope"),
        ({"scope": "system/*.rs user/*.rs " * 33}, "invalid_scope"),
        ({"scope": ""}, "invalid_scope"),
    ):
        reply = await node.sign_in(assertion, **changed)
        assert (reply.status, reply.document["error"]) == (400, error)
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    for body in (b"a=1&a=2", b"\xff\xfe", b"a=%ff", b"&".join([b"a=1"] * 100)):
        reply = await node.ask("POST", "/auth/token", data=body, headers=form)
        assert (reply.status, reply.document["error"]) == (400, "invalid_request")
    large = await node.ask("POST", "/auth/token", data=b"a" * 20_000, headers=form)
    assert large.status == 413


async def test_advertised_configuration_works(node: Node) -> None:
    document = (await node.get("/.well-known/smart-configuration")).document
    assert document["token_endpoint"] == node.audience
    assert document["token_endpoint_auth_signing_alg_values_supported"] == [
        "EdDSA",
        "ES384",
        "RS384",
    ]
    lying = await node.get("/.well-known/smart-configuration", headers={"Host": "evil.example"})
    assert "evil" not in lying.document["token_endpoint"]


def test_tokens_are_kept_as_digests_and_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.api.auth.tokens.TOKENS_MAX", 100)
    tokens = Tokens()
    honest = tokens.issue(b"p", b"p", b"k", frozenset(), 0.0)
    assert honest.encode() not in repr(tokens._grants).encode()
    greedy = [
        tokens.issue("greedy", b"%d" % number, b"k", frozenset(), 0.0) for number in range(100)
    ]
    assert len(tokens) == 100
    assert tokens.find(greedy[0], 0.0) is None
    assert tokens.find(greedy[-1], 0.0) is not None
    assert tokens.find(honest, 0.0) is not None
    tokens.issue(b"q", b"q", b"k", frozenset(), TOKEN_LIFE_S)
    assert len(tokens) == 1


async def test_sign_in_works_after_a_fast_clock_is_corrected(node: Node) -> None:
    node.clock.now_s -= 86_400
    assert (await node.sign_in(signed(node, claims_of(node)))).status == 200
    node.clock.now_s += 400
    assert (await node.sign_in(signed(node, claims_of(node, iat=None, jti="b")))).status == 200
