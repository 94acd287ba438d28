"""Writes that depend on the current content: patches, unchanged updates, conditions."""

from collections.abc import Sequence
from typing import Any

import pytest

from client.builder import Provision
from gateway.fhir.patches import JSON_PATCH
from gateway.records.decrypting import Opened
from gateway.records.permissions import Requester
from tests.gateway.http.harness import Harness, Reply, observation, patient


async def created(harness: Harness, resource: Any) -> tuple[str, Any]:
    reply = await harness.a.post(f"/{resource['resourceType']}", resource)
    assert reply.status == 201, reply.body
    return f"/{resource['resourceType']}/{reply.document['id']}", reply.document


async def patch(harness: Harness, path: str, changes: Any, **request: Any) -> Reply:
    return await harness.a.ask("PATCH", path, resource=changes, **request)


async def test_patch_is_checked_like_an_update_and_keeps_digits(harness: Harness) -> None:
    liz, _ = await created(harness, patient("Liz"))
    ann, _ = await created(harness, patient("Ann"))
    path, _ = await created(harness, observation(liz[1:]))
    exact = b'[{"op":"replace","path":"/valueQuantity/value","value":1.500}]'
    await harness.a.ask("PATCH", path, data=exact, headers={"Content-Type": JSON_PATCH})
    assert b'"value":1.500}' in (await patch(harness, path, {"status": "amended"})).body
    for where, changes, reason in (
        (path, {"subject": {"reference": ann[1:]}}, "record.owner_changed"),
        (path, {"status": "alien"}, "fhir.wrong_code"),
        (liz, {"birthDate": "2001-01-01"}, "patient.another_person"),
        ("/Patient?name=anna", {"active": True}, "condition.several"),
        ("/Patient?name=nobody", {"active": True}, "condition.none"),
        ("/Patient?gender=female", {"active": True}, "search.no_person"),
    ):
        assert (await patch(harness, where, changes)).reason == reason
    stale = await patch(harness, path, {}, headers={"If-Match": 'W/"1"'})
    assert (stale.status, stale.reason) == (412, "record.other_version")


async def test_patch_does_not_lose_a_concurrent_write(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, liz = await created(harness, patient("Liz"))
    reader = harness.a.gateway.reader

    async def overtaken(requester: Requester, records: Sequence[bytes]) -> tuple[Opened, ...]:
        monkeypatch.undo()
        opened = await reader.open(requester, records)
        await harness.a.put(path, {**liz, "language": "en"})
        return opened

    monkeypatch.setattr(reader, "open", overtaken)
    after = (await patch(harness, path, {"active": True})).document
    assert (after["language"], after["active"], after["meta"]["versionId"]) == ("en", True, "3")


async def test_unchanged_update_keeps_its_version_and_logs_a_read(harness: Harness) -> None:
    path, liz = await created(harness, patient("Liz"))
    for count, (method, body) in enumerate((("PUT", liz), ("PATCH", {"gender": "female"}))):
        reply = await harness.a.ask(method, path, resource=body)
        assert (reply.status, reply.document) == (200, liz)
        assert len(harness.accesses(bytes.fromhex(liz["id"])[:16])) > count


@pytest.mark.guarantee("P32")
async def test_writes_reveal_nothing_to_callers_who_may_not_read(harness: Harness) -> None:
    path, liz = await created(harness, patient("Liz"))
    owner = bytes.fromhex(liz["id"])[:16]
    builder = harness.builder(harness.wallet(owner))
    builder.grant_consent(owner, harness.a.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    callers: list[dict[str, Any]] = [{}, {"who": "service", "scope": "system/*.write"}]
    for caller in callers:
        answers = set()
        for guess in ("female", "male"):
            tested = await patch(
                harness, path, [{"op": "test", "path": "/gender", "value": guess}], **caller
            )
            assert tested.status == 403
            condition = f"/Patient?_id={liz['id']}&gender={guess}"
            deleted = await harness.a.delete(condition, **caller)
            answers.add(
                (tested.body, deleted.status, (await patch(harness, condition, {}, **caller)).body)
            )
        assert len(answers) == 1
        assert (await harness.a.ask("HEAD", path, **caller)).status == 403
    assert (await harness.a.put(path, liz)).status == 403
    assert (await harness.a.put(path, liz, **callers[1])).headers["ETag"] == 'W/"2"'
    assert harness.accesses(owner) == []


@pytest.mark.parametrize("is_reindexed", [False, True])
@pytest.mark.parametrize(("text", "reads"), [("positive!", 0), ("negative", 1)])
async def test_update_is_a_read_only_if_it_has_the_stored_length(
    harness: Harness, text: str, reads: int, is_reindexed: bool
) -> None:
    liz, _ = await created(harness, patient("Liz"))
    path, result = await created(harness, observation(liz[1:], code={"text": "positive"}))
    await harness.settled()
    if is_reindexed:
        await harness.a.gateway.rebuild.reindex()
    chain = harness.a.gateway.chain
    before = chain.tip().height
    reply = await harness.a.put(path, result | {"code": {"text": text}})
    assert reply.document["meta"]["versionId"] == "2"
    assert len(harness.accesses(bytes.fromhex(result["id"])[:16])) == reads
    assert reads or chain.tip().height == before + 1
