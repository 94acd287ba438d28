"""FHIR transactions of 1,000 entries, on nodes with the parameters of a new network."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.bundles import ENTRIES_MAX
from testnet.creation import PATIENT_SYSTEMS
from tests.gateway.http.http_world import observation, patient, synthea, transaction
from tests.network.gateways import A, Gateways
from tests.network.world import Testnet

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    network = Testnet(tmp_path_factory.mktemp("transactions") / "testnet")
    network.up()
    yield Gateways(network)
    network.down()


async def count(gateways: Gateways, kind: str) -> int:
    return int((await gateways.get(A, f"/{kind}?_summary=count")).document["total"])


async def in_one_block(gateways: Gateways, bundle: Any) -> None:
    reply = await gateways.post(A, "", bundle)
    assert reply.status == 200, reply.body
    responses = [each["response"] for each in reply.document["entry"]]
    assert [each["status"][:3] for each in responses] == ["201"] * ENTRIES_MAX
    assert len({each["lastModified"] for each in responses}) == 1
    await gateways.network.agreement()


async def test_each_entry_may_be_a_new_patient_with_a_condition(gateways: Gateways) -> None:
    bundle = transaction(*(patient("Many", str(each)) for each in range(ENTRIES_MAX)))
    for entry in bundle["entry"]:
        (number,) = entry["resource"]["identifier"]
        number["system"] = PATIENT_SYSTEMS[0]
        entry["request"]["ifNoneExist"] = f"identifier={number['system']}|{number['value']}"
    before = await count(gateways, "Patient")
    await in_one_block(gateways, bundle)
    assert await count(gateways, "Patient") == before + ENTRIES_MAX


async def test_a_long_history_is_written_whole_or_not_at_all(
    gateways: Gateways, fhir: Path
) -> None:
    for shared in ("hospitalInformation.json", "practitionerInformation.json"):
        await gateways.loaded(A, synthea(shared) | {"type": "transaction"})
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
    refused = await gateways.post(A, "", bundle | {"entry": [*entries[:-1], wrong]})
    assert (refused.status, refused.reason) == (422, "reference.unknown")
    assert await count(gateways, "Observation") == 0
    await in_one_block(gateways, bundle | {"entry": entries})
