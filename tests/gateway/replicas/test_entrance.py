"""A request or a sign-in gets the same answer at every replica."""

import json
from dataclasses import dataclass
from unittest.mock import AsyncMock

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from client.wire import ASSERTION_TYPE, BEHIND_HEADER, DISCOVERY_PATH, OWN_AUDIENCE, TOKEN_PATH
from gateway.core.siblings import SILENT_S, STARTING_S
from tests.gateway.http.exports import allow, download, manifest
from tests.gateway.http.harness import Hospital, observation
from tests.gateway.replicas.conftest import Member
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

PUBLIC_URL = "https://node.hospital.example"
MAYBE_USED = "auth.issued_before_start"


@dataclass
class SignIn:
    """A service that signs in at the public URL of both replicas."""

    member: Member

    def assertion(self, *, has_iat: bool = True, audience: str = PUBLIC_URL + TOKEN_PATH) -> str:
        clock, wallet = self.member.harness.clock, self.member.harness.a.staff["service"]
        clock.now_s += 1
        name = wallet.principal.hex()
        claims = {"iss": name, "sub": name, "aud": audience, "jti": random_bytes(8).hex()}
        claims |= {"exp": clock.now_s + 300} | ({"iat": clock.now_s} if has_iat else {})
        key = jwt.Key.load(Ed25519PrivateKey.from_private_bytes(wallet.signing_seed), "EdDSA")
        return jwt.PyJWS().encode(json.dumps(claims).encode(), key)

    async def outcome(self, number: int, assertion: str) -> str:
        site = self.member.running[number]
        form = {
            "grant_type": "client_credentials",
            "client_assertion_type": ASSERTION_TYPE,
            "client_assertion": assertion,
        }
        reply = await site.ask("POST", site.runner.url + TOKEN_PATH, who=None, data=form)
        return "token" if reply.status == 200 else reply.document["code"]


@pytest.fixture
async def sign_in(member: Member) -> SignIn:
    await member.add()
    for site in member.running.values():
        site.api.public_url = PUBLIC_URL
    # Without its file, a node denies assertions that have no `iat` until all older ones expire.
    member.harness.clock.now_s += 400
    await member.settle()
    return SignIn(member)


async def cut_off(member: Member, *numbers: int) -> None:
    for number in numbers:
        member.running[number].solo.is_ready = False

    def is_known() -> bool:
        reports = (site.gateway.chain.siblings.running() for site in member.running.values())
        return not any(heard[it].works for heard in reports for it in heard.keys() & numbers)

    await async_until(is_known)


@pytest.mark.guarantee("H5")
@pytest.mark.parametrize("has_iat", [True, False])
async def test_an_assertion_works_once_at_all_replicas(sign_in: SignIn, *, has_iat: bool) -> None:
    used = sign_in.assertion(has_iat=has_iat)
    assert await sign_in.outcome(0, used) == "token"
    assert await sign_in.outcome(0, used) == "auth.assertion_used"
    await sign_in.member.stop(0, destroy=True)
    assert await sign_in.outcome(1, used) == MAYBE_USED
    assert await sign_in.outcome(1, sign_in.assertion(has_iat=has_iat)) == "token"


async def test_without_a_quorum_only_the_first_running_replica_signs_in(sign_in: SignIn) -> None:
    member = sign_in.member
    await cut_off(member, 0, 1)
    member.harness.clock.now_s += SILENT_S
    used = sign_in.assertion()
    await member.until_informed()
    assert [await sign_in.outcome(number, used) for number in (1, 0)] == [MAYBE_USED, "token"]
    await member.stop(0)
    assert await sign_in.outcome(1, used) == MAYBE_USED
    assert await sign_in.outcome(1, sign_in.assertion()) == "token"


async def test_a_replicas_own_audience_needs_no_takeover(sign_in: SignIn) -> None:
    assert await sign_in.outcome(0, sign_in.assertion()) == "token"
    second = sign_in.member.running[1]
    found = await second.get(second.runner.url + DISCOVERY_PATH, who=None)
    assertion = sign_in.assertion(audience=found.document[OWN_AUDIENCE])
    assert [await sign_in.outcome(number, assertion) for number in (0, 1)] == [MAYBE_USED, "token"]
    assert second.gateway.fence.holder() == 0


async def with_token(site: Hospital, token: str, path: str = "/Patient") -> int:
    return (await site.get(path, headers={"Authorization": f"Bearer {token}"})).status


async def test_a_token_works_at_every_replica_with_its_scope_and_time(member: Member) -> None:
    second = await member.add()
    token = await member.running[0].token("service", "system/Patient.rs")
    assert await with_token(second, token) == 200
    assert await with_token(second, token, "/Observation") == 403
    for changed in (token[:-2], token + "AA", f"A{token[1:]}B", "é", "AAAA"):
        assert await with_token(second, changed) == 401
    assert await with_token(member.harness.b, token) == 401
    late = await member.running[0].token("service", "system/*.rs")
    member.harness.clock.now_s += 300
    assert await with_token(second, late) == 401


async def test_a_search_finds_what_the_other_replica_has_just_acknowledged(member: Member) -> None:
    second = await member.add()
    liz, _ = await member.harness.liz()
    for count in range(2, 8):
        await member.running[0].post("/Observation", observation(f"Patient/{liz.hex()}"))
        found = await second.get("/Observation?code=8302-2&_summary=count", who="service")
        assert found.document["total"] == count


async def test_a_request_asks_the_validators_once_and_a_download_again(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    second = await member.add()
    liz, _ = await member.harness.liz()
    for _ in range(3):
        await second.post("/Observation", observation(f"Patient/{liz.hex()}"))
    path = f"/Observation?patient={liz.hex()}"
    assert (await second.get(path)).status == 200
    allow(second, "TREAT")
    files = (await manifest(second, "/Patient/$export?_type=Observation"))["output"]
    await member.settle()
    confirm = AsyncMock(return_value=True)
    monkeypatch.setattr(second.solo, "confirm_current", confirm)
    assert len((await second.get(path)).resources) == 4
    assert confirm.await_count == 1
    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 1)
    assert len(await download(second, files)) == 4
    assert confirm.await_count >= 1 + 4


async def test_a_replica_without_a_quorum_answers_only_if_no_other_can(member: Member) -> None:
    second = await member.add()
    liz, _ = await member.harness.liz()
    path = f"/Patient/{liz.hex()}"
    assert (await second.get(path)).status == 200
    await cut_off(member, 1)
    refused = await second.get(path)
    assert (refused.status, refused.reason) == (503, "replica.behind")
    await cut_off(member, 0, 1)
    served = await second.get(path)
    assert (served.status, served.headers[BEHIND_HEADER]) == (200, "true")


async def test_a_replica_that_has_just_started_does_not_take_the_others_for_down(
    member: Member,
) -> None:
    await member.add()
    liz, _ = await member.harness.liz()
    await member.stop(0)
    await member.stop(1)
    first = await member.start(0)
    await cut_off(member, 0)
    refused = await first.get(f"/Patient/{liz.hex()}")
    assert (refused.status, refused.reason) == (503, "replica.behind")
    member.harness.clock.now_s += STARTING_S
    served = await first.get(f"/Patient/{liz.hex()}")
    assert served.status == 200, served.body
    assert served.headers[BEHIND_HEADER] == "true"


async def test_sign_ins_may_alternate_between_running_replicas(sign_in: SignIn) -> None:
    for turn in range(1, 7):
        used = sign_in.assertion()
        await sign_in.member.until_informed()
        assert await sign_in.outcome(turn % 2, used) == "token"
    assert await sign_in.outcome(1, used) == MAYBE_USED
