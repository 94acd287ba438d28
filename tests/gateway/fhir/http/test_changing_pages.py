"""Later pages warn if an older resource has appeared, however long the list is."""

from collections.abc import Sequence
from typing import Any

import pytest

from client.builder import Provision
from gateway.index.search import search
from ledger.ids import restricted_category
from tests.gateway.fhir.http.subjects import owner, to, write
from tests.gateway.http.harness import Harness, Hospital, observation, patient
from tests.gateway.http.patients import repaired

HISTORY = "/Observation/_history?_count=1"
RESTRICTED = {"security": [{"code": "R"}]}


@pytest.fixture(params=[search.TOTAL_MAX, 2], ids=["short", "long"])
def _any_length(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "TOTAL_MAX", request.param)


pytestmark = pytest.mark.usefixtures("_any_length")


async def follow(site: Hospital, paths: Sequence[str]) -> list[str]:
    """Returns the `next` link of each of `paths`, none of which may have a warning."""
    replies = [await site.get(each, who="service") for each in paths]
    assert not any(b"search.incomplete" in each.body for each in replies)
    return [str(each.link("next")) for each in replies]


async def warned(site: Hospital, links: Sequence[str]) -> list[bool]:
    replies = [await site.get(each, who="service") for each in links]
    assert {each.status for each in replies} == {200}
    return [b"search.incomplete" in each.body for each in replies]


def lists(person: str) -> list[str]:
    orders = ("", "&_sort=_lastUpdated", "&_sort=date")
    return [f"/Observation?patient={person}&_count=1{each}" for each in orders]


async def three_results(harness: Harness, number: str = "1", **more: Any) -> str:
    (person,) = await write(harness, patient("Liz", number))
    await write(harness, *[observation(person, **more)] * 3)
    return f"Patient/{owner(person)}"


async def consent(harness: Harness, person: str, grantee: bytes, effect: Any = "permit") -> bytes:
    wallet = harness.wallet(bytes.fromhex(owner(person)))
    builder = harness.builder(wallet)
    granted = builder.grant_consent(wallet.principal, grantee, Provision(effect))
    await harness.finish(builder)
    return granted


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_consent_reveals_another_hospitals_record(harness: Harness, is_indexed: bool) -> None:
    liz, site = await three_results(harness), harness.a
    assert (await harness.b.post("/Observation", observation(liz))).status == 201
    if is_indexed:
        earlier = await consent(harness, liz, site.gateway.chain.owner)
        await site.get(f"/{liz}/$everything")
        await harness.revoke(harness.wallet(bytes.fromhex(owner(liz))), earlier)
    wide = ["/Observation?_count=1", HISTORY, "/_history?_count=1"]
    links = await follow(site, [*lists(liz), f"/{liz}/$everything?_count=2", *wide])
    await consent(harness, liz, site.gateway.chain.owner)
    assert await warned(site, links) == [True] * 7


async def test_lifted_denial_reveals_a_patient(harness: Harness) -> None:
    bob, liz, site = await three_results(harness, "2"), await three_results(harness), harness.a
    denial = await consent(harness, bob, site.staff["clinician"].principal, "deny")
    first = await site.get(f"/Observation?patient={liz},{bob}&_count=1")
    await harness.revoke(harness.wallet(bytes.fromhex(owner(bob))), denial)
    assert b"search.incomplete" in (await site.get(str(first.link("next")))).body


async def test_consent_reveals_a_restricted_record(harness: Harness) -> None:
    liz = await three_results(harness)
    await write(harness, observation(liz, meta=RESTRICTED))
    await consent(harness, liz, harness.b.gateway.chain.owner)
    links = await follow(harness.b, lists(liz))
    pseudonym = bytes.fromhex(owner(liz))
    await harness.grant(harness.wallet(pseudonym), categories=(restricted_category(pseudonym),))
    assert await warned(harness.b, links) == [True] * 3


async def test_join_adds_older_matches(harness: Harness) -> None:
    card, site = await three_results(harness), harness.b
    await consent(harness, card, site.gateway.chain.owner)
    no_keys = {"Prefer": "no-demo-wallet"}
    guest = (await site.post("/Patient", patient("Liz", "b"), headers=no_keys)).document["id"]
    await site.post("/Observation", observation(f"Patient/{guest}"))
    await site.get(f"/{card}/$everything")
    by_number = "/Observation?patient.identifier=urn:hospital-a|Liz-1&_count=1"
    others = [by_number, f"/{card}/$everything?_count=2"]
    links = await follow(site, [*lists(card), *others])
    pair = {"patient": guest[:32], "into": owner(card)}
    assert (await repaired(harness, "join", pair, site)).status == 200
    assert await warned(site, links) == [True] * 5


async def test_merge_adds_older_matches(harness: Harness) -> None:
    old, new = await three_results(harness), await three_results(harness, "2")
    for each in (new, old):
        await three_results(harness, f"child-{owner(each)}", performer=[to(each)])
    number = "identifier=urn:hospital-a|Liz-2"
    ways = (f"patient.{number}", f"patient:{number}", f"performer={new}")
    links = await follow(harness.a, [*lists(new), *(f"/Observation?{it}&_count=1" for it in ways)])
    pair = {"patient": owner(old), "into": owner(new)}
    assert (await repaired(harness, "merge", pair)).status == 200
    assert await warned(harness.a, links) == [True] * 6


async def test_update_of_a_chained_resource_adds_older_matches(harness: Harness) -> None:
    (other,) = await write(harness, patient("Liz", "2"))
    await write(harness, observation(other))
    (liz,) = await write(harness, patient("Liz", active=True))
    await write(harness, *[observation(liz)] * 3)
    path = "/Observation?patient.active=true&_count=1"
    links = await follow(harness.a, [path])
    active = patient("Liz", "2", id=other.partition("/")[2], active=True)
    assert (await harness.a.put(f"/{other}", active)).status == 200
    assert await warned(harness.a, links) == [True]


async def test_unrelated_and_hidden_changes_cause_no_warning(harness: Harness) -> None:
    bob, liz, site = await three_results(harness, "2"), await three_results(harness), harness.a
    await harness.b.post("/Observation", observation(liz))
    await consent(harness, liz, site.staff["clinician"].principal)
    links = await follow(site, [*lists(liz), HISTORY])
    await write(harness, observation(liz))
    await harness.b.post("/Observation", observation(liz, meta=RESTRICTED))
    await consent(harness, liz, harness.b.gateway.chain.owner)
    await consent(harness, bob, site.staff["clinician"].principal, "deny")
    # A colleague opens B's record, which the service may not read.
    assert (await site.get(f"/Observation?patient={liz}")).document["total"] == 5
    assert await warned(site, await follow(site, links)) == [False] * 4


async def test_revocation_does_not_end_a_list_silently(harness: Harness) -> None:
    liz = await three_results(harness)
    granted = await consent(harness, liz, harness.b.gateway.chain.owner)
    links = await follow(harness.b, [*lists(liz), f"/{liz}/$everything?_count=1"])
    await harness.revoke(harness.wallet(bytes.fromhex(owner(liz))), granted)
    assert await warned(harness.b, links) == [True] * 4
