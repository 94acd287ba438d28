"""A list across patients warns if it may lack a permitted record of another author."""

from typing import Any

import pytest

from client.builder import Provision
from gateway.fhir.identity import instant
from gateway.repository import unfetched
from tests.gateway.fhir.http.outcomes import causes
from tests.gateway.http.exports import allow, download, manifest
from tests.gateway.http.harness import Harness, observation, patient

WARNING = b"search.incomplete"
ACROSS_PATIENTS = (
    ("service", "/_history"),
    ("service", "/Observation/_history"),
    ("service", "/Observation?status=final"),
    ("service", "/Observation?identifier=unknown"),
    ("service", "/Consent?status=active"),
    ("service", "/Patient?family=Ames"),
    ("clinician", "/Patient?family=Ames"),
    ("clinician", "/Patient?identifier=unknown"),
)


async def admit(harness: Harness, name: str = "Ames", number: str = "1") -> bytes:
    reply = await harness.a.post("/Patient", patient(name, number))
    return bytes.fromhex(reply.document["id"][:32])


async def write_at_a(harness: Harness, owner: bytes, **more: Any) -> str:
    reply = await harness.a.post("/Observation", observation(f"Patient/{owner.hex()}", **more))
    assert reply.status == 201, reply.body
    return f"Observation/{reply.document['id']}"


async def warned_at_b(harness: Harness) -> set[tuple[str, str]]:
    warned = set()
    for who, path in ACROSS_PATIENTS:
        reply = await harness.b.get(path, who=who)
        assert reply.status == 200, reply.body
        if WARNING in reply.body:
            warned.add((who, path))
    return warned


async def test_lists_warn_only_while_a_permitted_record_is_not_fetched(harness: Harness) -> None:
    owner = await admit(harness)
    await write_at_a(harness, owner)
    assert await warned_at_b(harness) == set()

    await harness.grant(harness.wallet(owner))
    assert await warned_at_b(harness) == set(ACROSS_PATIENTS)
    for path in ("/Practitioner?name=Ames", "/Practitioner/_history"):
        assert WARNING not in (await harness.b.get(path, who="service")).body

    await harness.b.get(f"/Patient/{owner.hex()}/$everything")
    assert await warned_at_b(harness) == set()

    await write_at_a(harness, owner, meta={"security": [{"code": "R"}]})
    await write_at_a(harness, await admit(harness, "Bell", "2"))
    assert await warned_at_b(harness) == set()


async def test_poll_warns_of_recent_records_and_named_patients_are_complete(
    harness: Harness,
) -> None:
    ames, bell = await admit(harness), await admit(harness, "Bell", "2")
    for owner in (ames, bell):
        await harness.grant(harness.wallet(owner))
    poll = f"/_history?_since={instant(harness.b.gateway.chain.tip().timestamp_ms + 1)}"
    assert WARNING not in (await harness.b.get(poll, who="service")).body
    await write_at_a(harness, ames)
    assert WARNING in (await harness.b.get(poll, who="service")).body
    for path in (f"/Observation?patient={bell.hex()}", "/Patient?identifier=Bell-2"):
        assert WARNING not in (await harness.b.get(path, who="service")).body


@pytest.mark.parametrize("is_fetched", [False, True])
@pytest.mark.parametrize(
    "path",
    [
        "/_history?_since=",
        "/Observation/_history?_since=",
        "/Patient/{}/$everything?_since=",
        "/Observation?patient={}&_lastUpdated=ge",
        "/Observation?patient={}&_lastUpdated=lt2999&_lastUpdated=ge",
        "/Observation?_lastUpdated=ge",
        "/Consent?patient={}&_lastUpdated=ge",
    ],
)
async def test_only_the_next_poll_warns_of_older_records_that_a_permission_opens(
    harness: Harness, path: str, is_fetched: bool
) -> None:
    def next_poll(owner: bytes) -> str:
        since = instant(harness.a.gateway.chain.tip().timestamp_ms + 1)
        return path.format(owner.hex()) + since

    owner = await admit(harness)
    await write_at_a(harness, owner)
    poll = next_poll(owner)
    await harness.grant(harness.wallet(owner))
    if is_fetched:
        await harness.b.get(f"/Patient/{owner.hex()}/$everything")
    assert WARNING in (await harness.b.get(poll, who="service")).body
    assert WARNING not in (await harness.a.get(poll, who="service")).body
    assert WARNING not in (await harness.b.get(next_poll(owner), who="service")).body


async def test_list_warns_if_there_are_too_many_consents_to_check(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = await admit(harness)
    await harness.grant(harness.wallet(owner))
    await harness.b.get(f"/Patient/{owner.hex()}/$everything")
    monkeypatch.setattr(unfetched, "CONSENTS_MAX", 0)
    assert await warned_at_b(harness) == set(ACROSS_PATIENTS)


async def test_only_the_callers_own_consents_count_as_too_many(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unfetched, "CONSENTS_MAX", 1)
    lookup, consents = "/Patient?family=Ames", {}
    for name in ("Ames", "Bell"):
        owner = await admit(harness, name, name)
        consents[owner] = await harness.grant(harness.wallet(owner))
        await harness.b.get(f"/Patient/{owner.hex()}/$everything")
        assert causes(await harness.a.get(lookup)) == []
    assert causes(await harness.b.get(lookup)) == ["other-authors"]
    await harness.revoke(harness.wallet(owner), consents[owner])
    assert causes(await harness.b.get(lookup)) == []


@pytest.mark.parametrize("who", ["clinician", "service"])
async def test_a_match_by_identifier_does_not_hide_that_others_may_have_one(
    harness: Harness, who: str
) -> None:
    identifier = [{"system": "urn:laboratory", "value": "7"}]
    owner = await admit(harness)
    await write_at_a(harness, owner, identifier=identifier)
    await harness.grant(harness.wallet(owner))
    own = (await harness.b.post("/Patient", patient("Bell", "2"))).document["id"]
    await harness.b.post("/Observation", observation(f"Patient/{own}", identifier=identifier))
    reply = await harness.b.get("/Observation?identifier=urn:laboratory|7", who=who)
    assert (len(reply.resources), causes(reply)) == (1, ["other-authors"])
    await harness.b.get(f"/Patient/{owner.hex()}/$everything")
    reply = await harness.b.get("/Observation?identifier=urn:laboratory|7", who=who)
    assert (len(reply.resources), causes(reply)) == (2, [])


async def test_provenance_fetches_its_target_or_warns(harness: Harness) -> None:
    owner = await admit(harness)
    target = await write_at_a(harness, owner)
    unpermitted = await harness.b.get(f"/Provenance?target={target}")
    assert (unpermitted.resources, WARNING in unpermitted.body) == ([], False)
    await harness.grant(harness.wallet(owner))
    assert len((await harness.b.get(f"/Provenance?target={target}")).resources) == 1


async def test_empty_lists_warn_while_the_author_is_down(harness: Harness) -> None:
    owner = await admit(harness)
    target = await write_at_a(harness, owner)
    await harness.grant(harness.wallet(owner))
    harness.b.gateway.reader._awaited_keys._grant_timeout_s = 0.01
    await harness.a.stop()
    for path in (f"/Provenance?target={target}", "/Patient?family=Ames"):
        reply = await harness.b.get(path)
        assert (reply.status, reply.resources, WARNING in reply.body) == (200, [], True), path


async def test_export_for_treatment_notes_permitted_records_that_it_leaves_out(
    harness: Harness,
) -> None:
    async def notes(query: str = "") -> list[str]:
        listed = await manifest(harness.a, f"/Group/registered/$export{query}")
        outcomes = await download(harness.a, listed["error"])
        return [outcome["issue"][0]["details"]["coding"][0]["code"] for outcome in outcomes]

    owner = await admit(harness)
    wallet = harness.wallet(owner)
    await harness.grant(wallet)
    written = await harness.b.post("/Observation", observation(f"Patient/{owner.hex()}"))
    assert written.status == 201
    allow(harness.a, "TREAT")
    assert await notes() == []
    builder = harness.builder(wallet)
    builder.grant_consent(owner, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    assert await notes() == ["search.incomplete"]
    assert await notes(f"?_since={instant(harness.a.gateway.chain.tip().timestamp_ms)}") == []
