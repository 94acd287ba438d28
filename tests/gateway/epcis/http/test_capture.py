"""Tests event capture: jobs, single events, repeats, invalid or oversized input, and restarts."""

import asyncio
import io
import json
from pathlib import Path
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.supply_fields import NAMES_MAX
from ledger.supply import lookups
from supply.epcis.document import EVENTS_MAX, parse_document
from supply.epcis.event_hash import event_hash_id
from tests.gateway.epcis.epcis_client import (
    AS_SENT,
    PALLET,
    EpcisClient,
    Harness,
    bare,
    commissioned,
    document,
    encoded,
    epc,
    event,
    event_id,
    events_in,
    foreign,
    next_link,
    problem,
    unpacking,
)
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import hospital, served
from tests.supply.epcis.xml_samples import HOSTILE, xml_document

URN = "urn:epc:id:sgtin:9521141.001234.7"
EXISTS = "epcisException:ResourceAlreadyExistsException"


async def test_captured_document_creates_a_job_and_is_readable(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    sent = [event(1, **{"own:note": {"own:depth": 1.50}}), event(2, bizStep="storing")]
    reply = await client.post("/capture", document(*sent))
    assert reply.status == 202
    assert reply.headers["GS1-EPCIS-Capture-Limit"] == str(EVENTS_MAX)
    assert int(reply.headers["GS1-EPCIS-Capture-File-Size-Limit"]) > 0
    job = await client.finished(reply.headers["Location"])
    assert job == {
        **job,
        "captureID": reply.headers["Location"].rpartition("/")[2],
        "running": False,
        "success": True,
        "errors": [],
        "captureErrorBehaviour": "rollback",
        "eventsCaptured": 2,
    }
    assert job["createdAt"] <= job["finishedAt"]
    for each in sent:
        found = await client.get(f"/events/{encoded(each['eventID'])}")
        (back,) = events_in(found)
        assert back.pop("recordTime") <= "2023-11-15"
        assert back == each
        assert {"own": "https://example.org/own/"} in found.document["@context"]
        assert "medlock:differsFromLedger" not in found.document
    raw = (await client.get(f"/events/{encoded(event_id(1))}")).body
    assert b'"own:depth":1.5}' in raw


async def test_numbers_keep_their_digits(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    raw = json.dumps(document(event(1, **{"own:weight": 0}))).replace(
        '"own:weight": 0', '"own:weight": 1.500'
    )
    reply = await client.request("POST", "/capture", data=raw.encode())
    await client.finished(reply.headers["Location"])
    found = await client.get(f"/events/{encoded(event_id(1))}")
    assert b'"own:weight":1.500' in found.body


async def test_rollback_captures_nothing_if_one_event_fails(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with served(hospitals, tmp_path) as harness:
        client = EpcisClient(harness.a)
        job = await client.capture(commissioned(1), foreign(2))
        assert (job["success"], job["running"], job["eventsCaptured"]) == (False, False, 0)
        (error,) = job["errors"]
        assert error["code"] == "supply.unknown_product"
        assert (error["type"], error["status"]) == ("epcisException:ValidationException", 422)
        assert error["eventIndex"] == 1
        assert error["field"].startswith("/epcisBody/eventList/1/")
        assert events_in(await client.get("/events")) == []


async def test_proceed_captures_the_valid_events(hospitals: Hospitals, tmp_path: Path) -> None:
    async with served(hospitals, tmp_path) as harness:
        client = EpcisClient(harness.a)
        sent = (foreign(1), commissioned(2), foreign(3))
        job = await client.capture(*sent, behaviour="proceed")
        assert (job["success"], job["eventsCaptured"]) == (False, 1)
        assert [each["eventIndex"] for each in job["errors"]] == [0, 2]
        assert {each["code"] for each in job["errors"]} == {"supply.unknown_product"}
        assert [each["eventID"] for each in events_in(await client.get("/events"))] == [event_id(2)]


@pytest.mark.parametrize("refused", [(), (0,), (19,), (5, 6, 13)], ids=str)
async def test_proceed_lets_the_events_between_refusals_share_a_block(
    hospitals: Hospitals, tmp_path: Path, refused: tuple[int, ...]
) -> None:
    sent = [commissioned(number) for number in range(20)]
    for number in refused:
        sent[number] = foreign(number)
    async with served(hospitals, tmp_path) as harness:
        client = EpcisClient(harness.a)
        before = harness.solo.store.tip().header.height
        job = await client.capture(*sent, behaviour="proceed")
        blocks = harness.solo.store.tip().header.height - before
        assert blocks <= len(refused) + 2  # One of them opens the key.
        assert tuple(error["eventIndex"] for error in job["errors"]) == refused
        assert job["eventsCaptured"] == len(sent) - len(refused)
        stored = {found["eventID"] for found in events_in(await client.get("/events"))}
        assert stored == {event_id(number) for number in range(20) if number not in refused}


async def test_proceed_skips_a_repeat_and_refuses_only_a_changed_event(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with served(hospitals, tmp_path) as harness:
        client = EpcisClient(harness.a)
        await client.captured(commissioned(1))
        changed = commissioned(2) | {"eventID": event_id(1)}
        sent = (commissioned(3), commissioned(1), commissioned(4))
        job = await client.capture(*sent, behaviour="proceed")
        assert (job["eventsCaptured"], job["errors"]) == (3, [])
        job = await client.capture(commissioned(5), changed, commissioned(6), behaviour="proceed")
        (error,) = job["errors"]
        assert (error["code"], error["eventIndex"]) == ("supply.event_exists", 1)
        assert len(events_in(await client.get("/events"))) == 5


async def test_binding_node_explains_a_rejected_event(hospitals: Hospitals, tmp_path: Path) -> None:
    async with served(hospitals, tmp_path) as harness:
        reply = await EpcisClient(harness.a).post("/events", document(unpacking(1)))
        found = problem(reply)
        assert (reply.status, found["code"]) == (422, "supply.unknown_item")
        assert found["field"].startswith("/epcisBody/eventList/0/")
        assert found["detail"]


async def test_captures_a_single_event_synchronously(harness: Harness) -> None:
    client = EpcisClient(harness.a, "clinician")
    single = {"@context": document()["@context"], **event(7, epcList=[URN])}
    for _ in range(2):
        reply = await client.post("/events", single)
        assert reply.status == 201
        assert reply.headers["GS1-EPC-Format"] == "Never_Translates"
        recorded = reply.document["recordTime"]
        assert reply.document == {**single, "recordTime": recorded}
        (found,) = events_in(await client.get(reply.headers["Location"], headers=AS_SENT))
        assert found == {**event(7, epcList=[URN]), "recordTime": recorded}
    nameless = {"@context": document()["@context"], **event(8, eventID=None)}
    named = (await client.post("/events", nameless)).document
    assert named["eventID"].startswith("ni:///sha-256;")
    mistaken = {**single, "errorDeclaration": {"declarationTime": "2023-11-14T12:00:00Z"}}
    reply = await client.post("/events", mistaken)
    assert reply.document == {**mistaken, "recordTime": reply.document["recordTime"]}
    two = await client.post("/events", document(event(1), event(2)))
    assert (two.status, problem(two)["code"]) == (400, "epcis.one_event")


async def test_captures_a_query_document_from_another_repository(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    then = "2020-01-01T00:00:00.000Z"
    results = {
        "queryName": "theirs",
        "resultsBody": {"eventList": [event(1, recordTime=then), event(2, recordTime=then)]},
    }
    sent = document(type="EPCISQueryDocument", epcisBody={"queryResults": results})
    for _ in range(2):
        reply = await client.post("/capture", sent)
        assert reply.status == 202, reply.body
        assert (await client.finished(reply.headers["Location"]))["eventsCaptured"] == 2
        # Capturing our own response works the same way and adds nothing.
        answered = await client.get("/events")
        assert [each["eventID"] for each in events_in(answered)] == [event_id(1), event_id(2)]
        assert all(each["recordTime"] > then for each in events_in(answered))
        sent = answered.document
    results["resultsBody"]["eventList"][0]["action"] = "TAKE"  # type: ignore[index]
    wrong = document(type="EPCISQueryDocument", epcisBody={"queryResults": results})
    found = problem(await client.post("/capture", wrong))
    assert found["field"] == "/epcisBody/queryResults/resultsBody/eventList/0/action"


async def test_event_without_an_id_gets_its_hash_id(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    nameless = bare(event(1))
    (parsed,) = parse_document(json.dumps(document(nameless)).encode()).events
    for _ in range(2):
        await client.captured(nameless)
        (found,) = events_in(await client.get("/events"))
        assert found["eventID"] == event_hash_id(parsed)
        assert bare(found) == nameless


async def test_repeated_event_is_captured_once(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    await client.captured(event(1))
    height = harness.solo.store.tip().header.height  # type: ignore[union-attr]
    await client.captured(event(1))
    respelled = event(1, epcList=["urn:epc:id:sgtin:9521141.001234.1"])
    assert (await client.capture(respelled))["success"]
    assert (await client.post("/events", document(event(1)))).status == 201
    assert harness.solo.store.tip().header.height == height  # type: ignore[union-attr]
    await client.captured(event(1), event(2))
    assert await client.ids("") == [event_id(1), event_id(2)]


async def test_a_query_finds_an_event_whose_repeat_was_acknowledged(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, indexer = EpcisClient(harness.a), harness.a.gateway.supply.indexer
    await client.captured(event(2))  # The first capture also commits a key.
    assert await client.ids("") == [event_id(2)]
    resumed, consume = asyncio.Event(), indexer.consume

    async def consume_late(block: Any) -> None:
        await resumed.wait()
        await consume(block)

    async def commit_unnoticed(transaction: bytes, timeout_s: float) -> None:
        assert await committed(transaction, timeout_s)

    committed = harness.a.solo.committed
    monkeypatch.setattr(indexer, "consume", consume_late)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(harness.a.solo, "committed", commit_unnoticed)
            assert (await client.post("/events", document(event(1)))).status == 503
        assert (await client.post("/events", document(event(1)))).status == 201
        assert event_id(1) in await client.ids("")
    finally:
        resumed.set()


async def test_rejects_a_different_event_with_the_same_id(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    await client.captured(event(1))
    other = event(1, disposition="damaged")
    job = await client.capture(event(2), other)
    (error,) = job["errors"]
    assert (error["code"], error["eventIndex"]) == ("supply.event_exists", 1)
    assert (error["type"], error["status"]) == (EXISTS, 409)
    assert error["field"] == "/epcisBody/eventList/1/eventID"
    assert await client.ids("") == [event_id(1)]
    reply = await client.post("/events", document(other))
    assert (reply.status, problem(reply)["code"]) == (409, "supply.event_exists")
    assert problem(reply)["type"] == EXISTS
    assert problem(reply)["detail"].endswith("the event on the chain has different content")
    # Another organization may use the same ID for its own event.
    neighbor = await EpcisClient(harness.b).post("/events", document(other))
    assert (neighbor.status, neighbor.document["disposition"]) == (201, "damaged")


async def test_non_binding_copy_does_not_block_the_binding_event(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    recording = EpcisSettings(binding=False)
    async with served(hospitals, tmp_path) as harness:
        solo, session = harness.solo, harness.a.session
        await harness.b.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as b:
            await EpcisClient(b).captured(commissioned(1))
            for _ in range(2):
                await EpcisClient(harness.a).captured(commissioned(1))
            pallet = await EpcisClient(harness.a).get(
                f"{harness.a.runner.url}/v1/items/{encoded(PALLET)}"
            )
            assert pallet.document["custodian"] == "hospital-a"
            assert lookups.event(solo.store.state, 2) is not None
            assert lookups.event(solo.store.state, 3) is None
            await b.stop()


async def test_rejects_an_event_captured_by_another_member(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with served(hospitals, tmp_path) as harness:
        await EpcisClient(harness.a).captured(commissioned(1), event(2))
        reply = await EpcisClient(harness.b).post("/events", document(event(2)))
        assert (reply.status, problem(reply)["code"]) == (409, "supply.captured_by_another")


async def test_repeated_dispensing_must_name_the_same_patient(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    for patient, status in (("bed 12", 201), ("bed 12", 201), ("bed 14", 409), (None, 201)):
        headers = {} if patient is None else {"Medlock-Patient": patient}
        reply = await client.post("/events", document(event(1)), headers=headers)
        assert reply.status == status, (patient, reply.body)
        assert (status == 201) or "another patient" in problem(reply)["detail"]


async def test_captures_unusual_but_valid_events(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    urn = "urn:epc:id:sgtin:9521141.001234.2"
    sent = [
        event(1, **{"own:truck": {"plate": "AB1"}}),
        event(2, epcList=[epc(2), urn, epc(2)]),
        event(3, epcList=None, quantityList=[{"epcClass": f"{epc(3).partition('/21/')[0]}/10/L"}]),
    ]
    body = document(*sent, event(2, epcList=[urn, epc(2), epc(2)]))
    body["@context"].append({"own:count": {"@type": "xsd:integer"}})
    reply = await client.post("/capture", body)
    assert reply.status == 202, reply.body
    job = await client.finished(reply.headers["Location"])
    assert (job["success"], job["eventsCaptured"]) == (True, 3), job


async def test_rejects_conflicting_events_in_one_document(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    twice = await client.post("/capture", document(event(1), event(1, disposition="damaged")))
    assert (twice.status, problem(twice)["code"]) == (400, "epcis.repeated_event_id")
    assert problem(twice)["field"] == "/epcisBody/eventList/1/eventID"
    await client.captured(event(1), event(1))
    assert await client.ids("") == [event_id(1)]


async def test_invalid_document_captures_nothing(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    wrong = {name: value for name, value in event(2).items() if name != "action"}
    for path in ("/capture", "/events"):
        reply = await client.post(path, document(event(1), wrong))
        if path == "/capture":
            assert problem(reply)["field"].startswith("/epcisBody/eventList/1")
            assert all(each["field"] for each in reply.document["errors"])
        assert reply.status == 400
        assert problem(reply)["type"] == "epcisException:ValidationException"
    assert events_in(await client.get("/events")) == []
    assert (await client.get("/capture")).document == []


@pytest.mark.parametrize(
    ("data", "status", "exception"),
    [
        (b"", 400, "ValidationException"),
        (b"{", 400, "ValidationException"),
        (b"[]", 400, "ValidationException"),
        (b"null", 400, "ValidationException"),
        (b"\xff\xfe", 400, "ValidationException"),
        (b'{"a": 1, "a": 2}', 400, "ValidationException"),
        (b"[" * 100_000, 400, "ValidationException"),
        (json.dumps(document()).encode(), 400, "ValidationException"),
        (b" " * (16 << 20) + b" ", 413, "CaptureLimitExceededException"),
    ],
)
async def test_rejects_bodies_that_are_not_documents(
    harness: Harness, data: bytes, status: int, exception: str
) -> None:
    for path in ("/capture", "/events"):
        reply = await EpcisClient(harness.a).request("POST", path, data=io.BytesIO(data))
        assert reply.status == status, reply.body
        assert problem(reply)["type"] == f"epcisException:{exception}"
        if status == 413:
            assert "GS1-EPCIS-Capture-File-Size-Limit" in reply.headers


async def test_errors_never_echo_the_request(harness: Harness) -> None:
    secret = "blood-of-anna"
    client = EpcisClient(harness.a)
    for body in (
        document(event(1, action=secret)),
        document(event(1, eventID=secret)),
        document(event(1), type=secret),
    ):
        reply = await client.post("/capture", body)
        assert reply.status == 400
        assert secret.encode() not in reply.body


async def test_negotiates_media_types_and_headers(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    body = json.dumps(document(event(1))).encode()
    csv = await client.request("POST", "/capture", data=body, headers={"Content-Type": "text/csv"})
    assert (csv.status, problem(csv)["type"]) == (
        415,
        "epcisException:UnsupportedMediaTypeException",
    )
    ld = {"Content-Type": "application/ld+json", "Accept": "application/ld+json"}
    reply = await client.request("POST", "/capture", data=body, headers=ld)
    assert (reply.status, reply.headers["Content-Type"]) == (202, "application/ld+json")
    for name, value, status in (
        ("GS1-Capture-Error-Behaviour", "shrug", 400),
        ("GS1-EPCIS-Version", "1.2", 406),
        ("GS1-EPCIS-Min", "2.1", 406),
        ("GS1-CBV-Max", "1.2", 406),
        ("GS1-EPCIS-Version", "two", 400),
        ("Accept", "application/xml", 406),
        ("GS1-EPC-Format", "Barcode", 400),
        ("GS1-Extensions", "nonsense", 400),
    ):
        refused = await client.post("/capture", document(event(1)), headers={name: value})
        assert refused.status == status, name
        assert problem(refused)["field"] == f"header.{name.lower()}"


async def test_rejects_a_large_context_that_every_event_would_copy(harness: Harness) -> None:
    """Otherwise a request of a few mebibytes would take gigabytes of memory."""
    client = EpcisClient(harness.a)
    sent = document(*(event(number) for number in range(40)))
    sent["@context"].append({"far": "https://example.org/" + "x" * 900_000})
    reply = await client.post("/capture", sent)
    assert (reply.status, problem(reply)["code"]) == (413, "epcis.events_too_large")


@pytest.mark.parametrize("behaviour", ["rollback", "proceed", "alone"])
async def test_oversized_event_error_states_the_limit(
    hospitals: Hospitals, tmp_path: Path, behaviour: str
) -> None:
    async with served(hospitals, tmp_path) as harness:
        client = EpcisClient(harness.a)
        items = [f"{epc(1)}{number}" for number in range(NAMES_MAX + 1)]
        # An event that observes a parent cannot be divided.
        large = event(1, type="TransactionEvent", parentID=epc(0), epcList=items) | {
            "bizTransactionList": [{"bizTransaction": "urn:own:po:1"}]
        }
        if behaviour == "proceed":
            job = await client.capture(commissioned(2), large, behaviour=behaviour)
            assert job["eventsCaptured"] == 1
            (found,) = job["errors"]
        else:
            path = "/events" if behaviour == "alone" else "/capture"
            reply = await client.post(path, document(large))
            assert reply.status == 413
            found = problem(reply)
            assert "2,000" in found["fix"]
        assert (found["code"], found["status"]) == ("epcis.event_too_large", 413)
        assert found["detail"] == "at most 2,000 individual items are allowed in one event"


async def test_jobs_are_visible_only_to_their_caller(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    for number in range(5):
        await client.captured(event(number))
        harness.clock.now_s += 1
    found, link = [], "/capture?perPage=2"
    pages = 0
    while link is not None:
        reply = await client.get(link)
        found += [each["captureID"] for each in reply.document]
        assert len(reply.document) <= 2
        link, pages = next_link(reply), pages + 1
    assert (len(set(found)), pages) == (5, 3)
    created = [(await client.get(f"/capture/{each}")).document["createdAt"] for each in found]
    assert created == sorted(created, reverse=True)
    other_caller = EpcisClient(harness.a, "clinician")
    assert (await other_caller.get("/capture")).document == []
    for name in (found[0], "0" * 32, "x", found[0].upper() + "0"):
        refused = await other_caller.get(f"/capture/{name}")
        assert (refused.status, problem(refused)["type"]) == (
            404,
            "epcisException:NoSuchNameException",
        )


async def test_job_waits_for_a_quorum(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    harness.a.solo.is_ready = False
    reply = await client.post("/capture", document(event(1)))
    assert (await client.get(reply.headers["Location"])).document["running"]
    alone = await client.post("/events", document(event(2)))
    assert (alone.status, problem(alone)["code"]) == (503, "network.no_quorum")
    assert int(alone.headers["Retry-After"]) > 0
    harness.a.solo.is_ready = True
    assert (await client.finished(reply.headers["Location"]))["success"]


async def test_job_resumes_after_a_restart(hospitals: Hospitals, tmp_path: Path) -> None:
    recording = EpcisSettings(binding=False)
    async with served(hospitals, tmp_path, epcis=recording) as harness:
        solo, session = harness.a.solo, harness.a.session
        client = EpcisClient(harness.b)
        harness.b.solo.is_ready = False
        reply = await client.post("/capture", document(event(1), event(2)))
        job = reply.headers["Location"].rpartition("/")[2]
        await harness.b.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as again:
            client = EpcisClient(again)
            done = await client.finished(f"/capture/{job}")
            assert (done["success"], done["eventsCaptured"]) == (True, 2)
            assert await client.ids("") == [event_id(1), event_id(2)]
            await again.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as again:
            assert (await EpcisClient(again).get(f"/capture/{job}")).document == done


async def test_waiting_job_follows_the_view_after_a_restart(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    settings = EpcisSettings()
    async with served(hospitals, tmp_path, epcis=settings) as harness:
        solo, session = harness.a.solo, harness.a.session
        bag = {"epcList": ["urn:example:bag"]}
        job = await EpcisClient(harness.b).capture(event(2, bizStep="destroying") | bag)
        assert job["waiting"]
        assert harness.b.gateway.supply.jobs.running_since() == {}, "a backup does not lose it"
        await harness.b.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, settings) as again:
            client = EpcisClient(again)
            assert await client.finished(f"/capture/{job['captureID']}") == job
            await client.captured(commissioned(1) | bag)
            done = await client.finished(f"/capture/{job['captureID']}")
            assert (done["running"], done["success"], done["eventsCaptured"]) == (False, True, 1)


async def test_resumed_job_does_not_duplicate_committed_events(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    """Simulates a crash after the commit but before the job was updated."""
    recording = EpcisSettings(binding=False)
    async with served(hospitals, tmp_path, epcis=recording) as harness:
        solo, session = harness.a.solo, harness.a.session
        client = EpcisClient(harness.b)
        harness.b.solo.is_ready = False
        reply = await client.post("/capture", document(event(1), event(2)))
        job = reply.headers["Location"].rpartition("/")[2]
        (unfinished,) = harness.b.gateway.supply.jobs.running()
        harness.b.solo.is_ready = True
        assert (await client.finished(f"/capture/{job}"))["success"]
        harness.b.gateway.supply.jobs.put(unfinished)
        await harness.b.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as again:
            done = await EpcisClient(again).finished(f"/capture/{job}")
            assert (done["success"], done["eventsCaptured"]) == (True, 2)
            assert await EpcisClient(again).ids("") == [event_id(1), event_id(2)]


async def test_every_example_document_round_trips(harness: Harness, epcis: Path) -> None:
    client = EpcisClient(harness.a)
    sent: list[dict[str, object]] = []
    for path in sorted((epcis / "documents").iterdir()):
        reply = await client.request("POST", "/capture", data=path.read_bytes())
        assert reply.status == 202, (path.name, reply.body)
        job = await client.finished(reply.headers["Location"])
        assert job["success"], (path.name, job)
        sent += json.loads(path.read_bytes())["epcisBody"]["eventList"]
    found = [bare(each) for each in (await _all(client, headers=AS_SENT))]
    for each in found:
        each.pop("@context", None)
    for each in sent:
        assert bare(each) in found


async def _all(client: EpcisClient, **request: Any) -> list[dict[str, object]]:
    found, link = [], "/events?perPage=10"
    while link is not None:
        reply = await client.get(link, **request)
        found += events_in(reply)
        link = next_link(reply)  # type: ignore[assignment]
    return found


@pytest.mark.threads
async def test_concurrent_callers_have_separate_jobs(harness: Harness) -> None:
    clients = [EpcisClient(harness.a, who) for who in ("service", "clinician", "administrator")]
    await asyncio.gather(
        *(
            client.captured(*(event(100 * index + number) for number in range(10)))
            for index, client in enumerate(clients)
        )
    )
    assert len(await clients[0].ids("")) == 30


@pytest.mark.slow
async def test_captures_xml_and_refuses_hostile_xml(harness: Harness) -> None:
    client, as_xml = EpcisClient(harness.a), {"Content-Type": "application/xml"}
    for code, write in HOSTILE.values():
        body = io.BytesIO(write().encode())
        reply = await client.request("POST", "/capture", data=body, headers=as_xml)
        assert (reply.status, problem(reply)["code"]) == (400, code)
    mislabeled = await client.post("/capture", document(event(1)), headers=as_xml)
    assert (mislabeled.status, problem(mislabeled)["code"]) == (400, "xml.malformed")
    raw = xml_document().encode("utf-16")
    mislabeled = await client.request("POST", "/capture", data=raw)
    assert (mislabeled.status, problem(mislabeled)["code"]) == (400, "json.malformed")
    wrong = xml_document("<bizStep>shiping</bizStep>").encode()
    reply = await client.request("POST", "/events", data=wrong, headers=as_xml)
    assert problem(reply)["field"] == "line 3, element bizStep"
    assert await client.ids("") == []

    reply = await client.request("POST", "/capture", data=raw, headers={"Content-Type": "text/xml"})
    assert (await client.finished(reply.headers["Location"]))["success"]
    time = "2023-11-14T10:00:00Z"
    await client.captured(
        event(7, eventID=None, bizStep=None, action="ADD", eventTime=time, epcList=[URN])
    )
    assert await client.ids("") == [event_hash_id(parse_document(raw).events[0])]
