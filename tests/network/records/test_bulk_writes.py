"""FHIR transactions of 1,000 entries and a backlog of events, on the nodes of a new network."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.bundles import ENTRIES_MAX
from node.operator.founding import NEW_NETWORK
from testnet.bench.machine import cpu_time_s
from testnet.creation import PATIENT_SYSTEMS
from tests.gateway.epcis.epcis_client import document, event, event_id, receiving
from tests.gateway.http.harness import observation, patient, synthea, transaction
from tests.network.gateways import A, Gateways
from tests.network.harness import running
from tests.support.waiting import async_until

pytestmark = [
    pytest.mark.network,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore:Sending a large body directly:ResourceWarning"),
]


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running(
        tmp_path_factory.mktemp("transactions") / "testnet",
        "--set",
        "gateway.epcis_policy=recording",
        "--set",
        "gateway.epcis_hosts=127.0.0.1",
    ) as network:
        yield Gateways(network)


async def count(gateways: Gateways, kind: str) -> int:
    return int((await gateways.get(A, f"/{kind}?_summary=count")).document["total"])


async def in_one_block(gateways: Gateways, bundle: Any) -> None:
    reply = await gateways.post(A, "", bundle)
    assert reply.status == 200, reply.body
    responses = [each["response"] for each in reply.document["entry"]]
    assert [each["status"][:3] for each in responses] == ["201"] * ENTRIES_MAX
    assert len({each["lastModified"] for each in responses}) == 1
    await gateways.network.wait_for_agreement()


async def test_every_entry_can_be_a_conditional_create_of_a_patient(gateways: Gateways) -> None:
    bundle = transaction(*(patient("Many", str(each)) for each in range(ENTRIES_MAX)))
    for entry in bundle["entry"]:
        (number,) = entry["resource"]["identifier"]
        number["system"] = PATIENT_SYSTEMS[0]
        entry["request"]["ifNoneExist"] = f"identifier={number['system']}|{number['value']}"
    before = await count(gateways, "Patient")
    await in_one_block(gateways, bundle)
    assert await count(gateways, "Patient") == before + ENTRIES_MAX


async def test_a_large_bundle_is_written_atomically(gateways: Gateways, fhir: Path) -> None:
    for shared in ("hospitalInformation.json", "practitionerInformation.json"):
        await gateways.load(A, synthea(shared) | {"type": "transaction"})
    bundle = json.loads((fhir / "Liz_Conn.json").read_bytes())
    copies = [
        {
            "request": each["request"],
            "resource": {name: value for name, value in each["resource"].items() if name != "id"},
        }
        for each in bundle["entry"][1:]
    ]
    entries = (bundle["entry"] + copies * 20)[:ENTRIES_MAX]
    (wrong,) = transaction(observation(f"Patient/{'0' * 32}"))["entry"]
    before = await count(gateways, "Observation")
    rejected = await gateways.post(A, "", bundle | {"entry": [*entries[:-1], wrong]})
    assert (rejected.status, rejected.reason) == (422, "reference.unknown")
    assert await count(gateways, "Observation") == before
    await in_one_block(gateways, bundle | {"entry": entries})


async def test_cost_does_not_jump_at_the_inline_attachment_limit(
    gateways: Gateways,
) -> None:
    pids = [each["pid"] for each in gateways.network.nodes().values()]
    subject = f"Patient/{(await gateways.create(A, patient('Notes'))).hex()}"
    count = 100  # Few enough to fit inline although each record is padded to 2 KiB.
    limit = NEW_NETWORK.inline_attachment_bytes_max // count

    async def cost_s(characters: int) -> float:
        before_s = sum(map(cpu_time_s, pids))
        noted = observation(subject, note=[{"text": "x" * characters}])
        await gateways.load(A, transaction(*[noted] * count))
        await gateways.network.wait_for_agreement()
        return sum(map(cpu_time_s, pids)) - before_s

    rounds = [(await cost_s(limit // 3), await cost_s(limit)) for _ in range(3)]
    below_s, above_s = map(min, zip(*rounds, strict=True))
    assert above_s < 2.5 * below_s, rounds


async def test_a_subscriber_receives_every_event_although_the_node_is_killed(
    gateways: Gateways,
) -> None:
    network = gateways.network

    async def post(path: str, body: Any) -> None:
        url, headers = f"{network.base(A)}/epcis{path}", {"Content-Type": "application/json"}
        reply = await gateways.request(A, "POST", url, data=json.dumps(body), headers=headers)
        assert reply.status in {201, 202}, reply.body

    async with receiving() as receiver:

        async def heard(number: int) -> bool:
            return event_id(number) in receiver.ids

        await post("/queries", {"name": "all", "query": {}})
        since = {"initialRecordTime": "2000-01-01T00:00:00Z"}
        await post("/queries/all/subscriptions", {"dest": receiver.url, "stream": True, **since})
        for number in range(12):
            await post("/capture", document(event(number)))
        network.kill_and_wait(A)
        await asyncio.to_thread(network.up)
        await async_until(lambda: heard(11))
    assert list(dict.fromkeys(receiver.ids)) == list(map(event_id, range(12)))
