"""A used `Idempotency-Key` stores nothing new: the request is a repeat, or it gets 422."""

import asyncio
import base64
import json
import uuid
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from gateway.database.sqlite import DATABASE_FILE
from ledger.schema.record import RECORD
from tests.gateway.fhir.bundles.repeats import KEY, time_out
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import open_ward
from tests.gateway.http.harness import Harness, Reply, observation, transaction

KINDS = ("create", "update", "transaction", "batch", "binary")
JSON_PATCH = "application/json-patch+json"
REUSED = {"fhir.key_reused", "binary.key_reused"}


def versions(harness: Harness) -> int:
    return sum(entry.version for _, entry in RECORD.scan(harness.solo.store.state, b""))


def visit(subject: str) -> Any:
    """An Encounter and its Observation, from a client that makes a new UUID for each attempt."""
    name = f"urn:uuid:{uuid.uuid4()}"
    encounter = {"resourceType": "Encounter", "status": "finished", "class": {"code": "AMB"}}
    result = observation(subject, encounter={"reference": name})
    bundle = transaction(encounter | {"subject": {"reference": subject}}, result)
    bundle["entry"][0]["fullUrl"] = name
    return bundle


async def send(harness: Harness, kind: str, patient: bytes, text: str = "first") -> Reply:
    site, subject = harness.a, f"Patient/{patient.hex()}"
    resource = observation(subject, note=[{"text": text}])
    if kind == "create":
        return await site.post("/Observation", resource, headers=KEY)
    if kind == "update":
        return await site.put("/Observation/own", resource | {"id": "own"}, headers=KEY)
    if kind == "binary":
        headers = KEY | {"Content-Type": "text/plain", "X-Security-Context": subject}
        return await site.ask("POST", "/Binary", data=text.encode(), headers=headers)
    bundle = transaction(observation(subject), resource, kind=kind)
    return await site.post("", bundle, headers=KEY)


def statuses(reply: Reply) -> list[int]:
    """Returns the status of each write, and checks that a 422 is for the key."""
    if reply.status != 200 or reply.document.get("type") != "batch-response":
        assert reply.status != 422 or reply.reason in REUSED, reply.body
        return [reply.status]
    responses = [entry["response"] for entry in reply.document["entry"]]
    for response in responses:
        assert not response["status"].startswith("422") or "fhir.key_reused" in json.dumps(response)
    return [int(response["status"][:3]) for response in responses]


async def test_bundle_that_is_built_anew_is_not_stored_twice(harness: Harness) -> None:
    liz, _ = await harness.liz()
    before = versions(harness)
    replies = [await harness.a.post("", visit(f"Patient/{liz.hex()}"), headers=KEY) for _ in "12"]
    assert [statuses(reply) for reply in replies] == [[200], [422]]
    assert versions(harness) == before + 2


@pytest.mark.parametrize("first", KINDS)
async def test_key_admits_only_its_own_request(harness: Harness, first: str) -> None:
    liz, _ = await harness.liz()
    other = await harness.a.post("/Patient", {"resourceType": "Patient"})
    bob = bytes.fromhex(other.document["id"][:32])
    assert max(statuses(await send(harness, first, liz))) <= 201
    stored = versions(harness)
    for kind, (patient, text) in product(KINDS, [(liz, "second"), (bob, "first")]):
        assert set(statuses(await send(harness, kind, patient, text))) == {422}, (kind, text)
    assert set(statuses(await send(harness, first, liz))) == {200}
    assert versions(harness) == stored


@pytest.mark.parametrize("kind", ["transaction", "batch", "binary"])
@pytest.mark.parametrize("first", ["acknowledged", "committed", "pending"])
@pytest.mark.parametrize("between", ["nothing", "restart", "rebuild"])
async def test_one_request_is_stored_whatever_happens_between_the_attempts(
    hospitals: Hospitals, tmp_path: Path, kind: str, first: str, between: str
) -> None:
    def delete_database() -> None:
        for file in tmp_path.glob(f"hospital-a/gateway/{DATABASE_FILE}*"):
            file.unlink()

    async with open_ward(hospitals, tmp_path) as ward:
        harness = ward.harness
        liz, _ = await harness.liz()
        before = versions(harness)
        harness.a.solo.autocommit = first != "pending"
        with pytest.MonkeyPatch.context() as patch:
            if first != "acknowledged":
                time_out(harness, patch)
            await send(harness, kind, liz)
        harness.a.solo.autocommit = True
        if between != "nothing":
            await ward.restart(meanwhile=delete_database if between == "rebuild" else lambda: None)
        assert statuses(await send(harness, "create", liz, "second")) == [422]
        assert max(statuses(await send(harness, kind, liz))) <= 201
        assert versions(harness) == before + (1 if kind == "binary" else 2)


async def test_only_one_of_several_concurrent_requests_is_stored(harness: Harness) -> None:
    liz, _ = await harness.liz()
    before = versions(harness)
    attempts = (send(harness, kind, liz, text) for kind, text in product(KINDS, "ab"))
    outcomes = [statuses(reply) for reply in await asyncio.gather(*attempts)]
    (accepted,) = (outcome for outcome in outcomes if set(outcome) != {422})
    assert max(accepted) <= 201
    assert versions(harness) - before in {1, 2}


async def test_batch_that_was_stored_in_part_completes(harness: Harness) -> None:
    liz, _ = await harness.liz()
    subject = f"Patient/{liz.hex()}"
    waiting = observation(subject, performer=[{"reference": "Practitioner?identifier=7"}])
    bundle = transaction(observation(subject), waiting, kind="batch")
    stored, rejected = statuses(await harness.a.post("", bundle, headers=KEY))
    assert (stored, rejected >= 400) == (201, True)
    doctor = {"resourceType": "Practitioner", "identifier": [{"value": "7"}]}
    assert (await harness.a.post("/Practitioner", doctor)).status == 201
    assert statuses(await harness.a.post("", bundle, headers=KEY)) == [200, 201]
    assert statuses(await harness.a.post("", bundle, headers=KEY)) == [200, 200]


async def test_repeated_change_is_not_applied_again(harness: Harness) -> None:
    liz, _ = await harness.liz()
    assert (await send(harness, "update", liz)).status == 201
    add = json.dumps([{"op": "add", "path": "/note/-", "value": {"text": "more"}}])
    headers = {"Idempotency-Key": "patch", "Content-Type": "application/json-patch+json"}
    replies = [
        await harness.a.ask("PATCH", "/Observation/own", data=add, headers=headers) for _ in "12"
    ]
    replies.append(await send(harness, "update", liz))
    for reply in replies:
        assert (reply.status, reply.headers["ETag"]) == (200, 'W/"2"'), reply.body
        assert [note["text"] for note in reply.document["note"]] == ["first", "more"]


async def test_rejected_request_does_not_use_its_key(harness: Harness) -> None:
    liz, _ = await harness.liz()
    assert (await send(harness, "create", bytes(16))).status == 422
    assert (await send(harness, "create", liz)).status == 201


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
@pytest.mark.parametrize("in_transaction", [False, True])
async def test_repeat_is_not_refused_for_the_change_that_it_made_itself(
    harness: Harness, method: str, *, in_transaction: bool
) -> None:
    liz, _ = await harness.liz()
    site, subject = harness.a, f"Patient/{liz.hex()}"
    stored = (await site.post("/Observation", observation(subject, note=[{"text": "x"}]))).document
    url = f"Observation/{stored['id']}"
    patch = json.dumps([{"op": "remove", "path": "/note"}]).encode()
    changed = stored | {"note": [{"text": "y"}]}
    if method == "PATCH":
        data = base64.b64encode(patch).decode()
        changed = {"resourceType": "Binary", "contentType": JSON_PATCH, "data": data}

    async def attempt() -> Reply:
        if in_transaction:
            bundle = transaction(observation(subject))
            request = {"method": method, "url": url, "ifMatch": 'W/"1"'}
            bundle["entry"].append({"resource": changed, "request": request})
            return await site.post("", bundle, headers=KEY)
        headers = KEY | {"If-Match": 'W/"1"'}
        if method == "PUT":
            return await site.put(f"/{url}", changed, headers=headers)
        headers["Content-Type"] = JSON_PATCH
        return await site.ask("PATCH", f"/{url}", data=patch, headers=headers)

    assert (await attempt()).status == 200
    after_first = versions(harness)
    repeated = await attempt()
    assert repeated.status == 200, repeated.body
    assert versions(harness) == after_first
