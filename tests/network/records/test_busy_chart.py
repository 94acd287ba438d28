"""One hospital reads a chart on real nodes while another keeps updating it."""

import asyncio
from collections import Counter
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from tests.gateway.fhir.http.subjects import about, to
from tests.gateway.http.harness import Reply, observation, patient
from tests.network.gateways import A, B, Gateways
from tests.network.harness import running
from tests.support import campaign

pytestmark = [pytest.mark.network, pytest.mark.long]
READS = (
    ("doctor-b", "AllergyIntolerance", "/AllergyIntolerance?patient={Patient}"),
    ("doctor-b", "AllergyIntolerance", "/AllergyIntolerance?patient={Patient}&_summary=count"),
    ("doctor-b", "AllergyIntolerance", "/AllergyIntolerance?patient.identifier=Ames-1"),
    ("doctor-b", "AllergyIntolerance", "/AllergyIntolerance/{AllergyIntolerance}"),
    ("doctor-b", "AllergyIntolerance", "/Patient/{Patient}/$summary"),
    ("doctor-b", "Observation", "/Patient/{Patient}/$everything"),
    ("doctor-b", "Observation", "/Patient?_id={Patient}&_revinclude=Observation:subject"),
    ("doctor-b", "Observation", "/Observation?_id={Observation}"),
    ("doctor-b", "Observation", "/Provenance?target=Observation/{Observation}&_count=1"),
    ("doctor-b", "Patient", "/Patient?family=Ames"),
    (B, "Observation", "/Observation?status=final"),
    (B, "Observation", "/Observation/_history?_count=1"),
)
"""Who asks, the type of the record that the answer must have, and the request."""


def outcome_of(reply: Reply, record: str) -> str:
    if reply.status == 503:
        return f"503 {reply.reason}"
    assert reply.status == 200, reply.body
    if b"search.incomplete" in reply.body or b"being updated" in reply.body:
        return "warned"
    document = reply.document
    found = [entry.get("resource") for entry in document.get("entry", ())]
    is_counted = "entry" not in document and document.get("total") == 1
    is_whole = is_counted or document.get("id") == record or record in str(found)
    assert is_whole, f"silently incomplete: {reply.body!r}"
    return "whole"


async def keep_updating(gateways: Gateways, resources: list[Any], stop: asyncio.Event) -> None:
    """Updates one of `resources` at a time, without a pause."""
    for number in count():
        if stop.is_set():
            return
        resource = resources[number % len(resources)]
        changed = resource | {"implicitRules": f"urn:edition:{number}"}
        path = f"/{resource['resourceType']}/{resource['id']}"
        reply = await gateways.request(A, "PUT", path, resource=changed)
        assert reply.status == 200, reply.body


async def test_no_answer_lacks_a_record_without_a_warning(tmp_path: Path) -> None:
    with running(tmp_path / "testnet") as network:
        gateways = Gateways(network)
        await gateways.enroll_staff()
        stored = [(await gateways.post(A, "/Patient", patient("Ames"))).document]
        subject = f"Patient/{stored[0]['id']}"
        for resource in (about("AllergyIntolerance", to(subject)), observation(subject)):
            path = f"/{resource['resourceType']}"
            stored.append((await gateways.post(A, path, resource)).document)
        ids = {resource["resourceType"]: resource["id"] for resource in stored}
        await gateways.grant(bytes.fromhex(ids["Patient"])[:16], Provision())

        async def read(reads: int) -> Counter[tuple[str, str]]:
            outcomes = Counter[tuple[str, str]]()
            for who, kind, path in islice(cycle(READS), reads):
                reply = await gateways.get(B, path.format(**ids), who)
                outcomes[outcome_of(reply, ids[kind]), path] += 1
            return outcomes

        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_updating(gateways, stored, stop))
            busy = await read(200 * campaign.rounds(1))
            stop.set()
        print(*sorted(busy.items()), sep="\n")  # noqa: T201 - shown with -s, or on a failure

        await network.wait_for_agreement()
        await gateways.get(B, f"/Patient/{ids['Patient']}/$everything", "doctor-b")
        assert {outcome for outcome, _ in await read(len(READS))} == {"whole"}
