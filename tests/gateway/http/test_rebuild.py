"""A gateway serves patients while it rebuilds the index that an upgrade has emptied."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from gateway.core import index_status
from gateway.core.contents import ciphertexts
from gateway.index import rebuild
from gateway.index.coverage import Stage
from gateway.index.search import index as search_index
from gateway.repository.client_ids import ledger_id
from ledger.ids import new_case_id
from ledger.schema.care import ErasureRequest
from ledger.schema.record import RECORD
from node.backend import Busy
from tests.gateway.following import held_rebuild
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, oru, pid
from tests.gateway.http.harness import Reply, hide, observation, patient, puts, served, transaction
from tests.gateway.http.helpers import approve_parts
from tests.support.waiting import async_until

BEHIND = "gateway.behind"
# Each row gets a patient of its own, so that no row profits from what another has indexed.
ANSWERED = [
    ("clinician", "/Observation/{observation}"),
    ("clinician", "/Observation/{observation}/_history/1"),
    ("clinician", "/Observation/{observation}/_history"),
    ("clinician", "/Patient/{pseudonym}"),
    ("clinician", "/Patient?identifier=urn:hospital-a|{name}-1"),
    ("clinician", "/Patient?family={name}"),
    ("clinician", "/Patient?_id={patient}&_revinclude=Observation:subject"),
    ("clinician", "/Patient?family={name}&_has:Observation:patient:code=8302-2"),
    ("clinician", "/Observation?patient={patient}"),
    ("clinician", "/Observation?patient.family={name}"),
    ("clinician", "/Patient/{patient}/Observation"),
    ("clinician", "/Patient/{patient}/$everything"),
    ("clinician", "/Provenance?patient={patient}"),
    ("clinician", "/Observation?patient=own-{name}"),
    ("clinician", "/Patient/own-{name}/$everything"),
    ("emergency", "/Observation?patient={pseudonym}"),
    ("emergency", "/Patient/{pseudonym}/$everything"),
    ("clinician", "/Consent?patient={patient}"),
    ("clinician", "/Organization?name=Clinic"),
    ("clinician", "/Organization/clinic"),
    ("service", "/Patient?family={name}"),
    ("service", "/Observation?subject=Patient/{patient}&_include=Observation:performer"),
    ("service", "/Observation?subject:Patient.family={name}"),
    ("service", "/Observation?subject:Patient.identifier={name}-1"),
]
REFUSED = [
    ("clinician", "/Provenance?target=Observation/{observation}"),
    ("clinician", "/Observation?identifier=urn:lab|{name}"),
    ("service", "/Observation?code=8302-2&_summary=count"),
    ("service", "/Observation?identifier=urn:lab|{name}"),
    ("service", "/Observation/{name}"),
    ("service", "/Observation/_history?_count=1"),
    ("service", "/Observation?performer=Organization/clinic&_summary=count"),
    ("service", "/Organization?_id=clinic&_revinclude=Observation:performer"),
    ("service", "/Patient?_has:Observation:patient:code=8302-2&_summary=count"),
]


@dataclass
class Chart:
    """A patient with an Observation, which has the client-assigned id `name`."""

    name: str
    patient: str
    observation: str

    @property
    def pseudonym(self) -> bytes:
        return bytes.fromhex(self.patient)[:16]

    def path(self, template: str) -> str:
        return template.format(**vars(self), pseudonym=self.pseudonym.hex())

    def result(self, **more: Any) -> Any:
        return observation(
            f"Patient/{self.patient}",
            identifier=[{"system": "urn:lab", "value": self.name}],
            performer=[{"reference": "Organization/clinic"}],
            **more,
        )


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path, engine: str) -> AsyncIterator[Ward]:
    async with served(hospitals, tmp_path, engine=engine) as harness, AsyncExitStack() as running:
        clinic = {"resourceType": "Organization", "id": "clinic", "name": "Clinic"}
        assert (await harness.a.post("", puts(clinic), who="service")).status == 200
        yield Ward(harness, tmp_path, running)


async def new_chart(ward: Ward, name: str) -> Chart:
    a = ward.harness.a
    await a.put(f"/Patient/own-{name}", patient(name, id=f"own-{name}"), who="service")
    chart = Chart(name, ledger_id(a.gateway.resources, "Patient", f"own-{name}"), "")
    stored = await a.put(f"/Observation/{name}", chart.result(id=name), who="service")
    assert stored.status == 201, stored.body
    return replace(chart, observation=ledger_id(a.gateway.resources, "Observation", name))


@asynccontextmanager
async def upgraded(ward: Ward, steps: int = 0) -> AsyncIterator[None]:
    """Restarts hospital A with a new edition of the index. The rebuild stops `steps` steps after it
    has added the Patients, and finishes when the block is left."""
    await ward.harness.settled()
    patch = ward.running.enter_context(pytest.MonkeyPatch.context())
    patch.setattr(search_index, "SCHEMA", replace(search_index.SCHEMA, version=1_000))
    with held_rebuild(Stage.RECORDS, steps) as is_held:
        await ward.restart()
        await async_until(is_held)
        await ward.harness.settled()
        yield
    await async_until(lambda: progress(ward)["stage"] == "done")


def progress(ward: Ward) -> Any:
    return ward.harness.a.gateway.document()["rebuild"]


async def refused(request: Any) -> bool:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index_status, "WAIT_S", 0.01)
        try:
            reply = await request
        except Busy as busy:
            return busy.code == BEHIND
    return isinstance(reply, Reply) and (reply.status, reply.reason) == (503, BEHIND)


@pytest.mark.slow
async def test_a_read_gets_the_final_answer_or_none(ward: Ward) -> None:
    rows = []
    for number, (who, template) in enumerate(ANSWERED + REFUSED):
        chart = await new_chart(ward, f"Name{number:02}")
        rows.append((who, chart.path(template)))
    summarized = await new_chart(ward, "Summarized")

    async def answers(rows: list[tuple[str, str]]) -> dict[tuple[str, str], Any]:
        found = {}
        for who, path in rows:
            if who == "emergency":
                reply = await ward.harness.a.get(path, headers={"Purpose-Of-Use": "ETREAT"})
            else:
                reply = await ward.harness.a.get(path, who=who)
            assert reply.status == 200, (path, reply.body)
            assert "Consent" in path or reply.document.get("total") != 0, path
            found[who, path] = reply.document
        summary = await ward.harness.a.get(summarized.path("/Patient/{patient}/$summary"))
        found["", "summary"] = sorted(part["resourceType"] for part in summary.resources)
        return found

    async with upgraded(ward):
        for who, path in rows[len(ANSWERED) :]:
            assert await refused(ward.harness.a.get(path, who=who)), path
        during = await answers(rows[: len(ANSWERED)])
        assert not ward.harness.a.gateway.index_status.is_behind(), "the node stays ready"
    after = await answers(rows)
    assert during == {row: after[row] for row in during}


async def test_a_write_is_stored_once_or_not_at_all(ward: Ward) -> None:
    names = ("Create", "Update", "Match", "Condition", "Unnamed", "Named", "Delete", "Unindexed")
    create, update, match, condition, unnamed, named, delete, unindexed = [
        await new_chart(ward, name) for name in names
    ]
    # The gateway stopped before it had indexed a Patient who was written from the command line.
    ward.harness.a.gateway.persons.forget(unindexed.pseudonym)

    def if_none(chart: Chart, query: str) -> Any:
        headers = {"If-None-Exist": chart.path("identifier=urn:lab|{name}" + query)}
        return ward.harness.a.post("/Observation", chart.result(), headers=headers, who="service")

    async with upgraded(ward):
        a = ward.harness.a
        assert await refused(if_none(unnamed, ""))
        stolen = named.result(id=delete.name)
        assert await refused(a.put(f"/Observation/{delete.name}", stolen, who="service"))
        assert await refused(a.delete(delete.path("/Observation/{observation}")))
        assert await refused(a.delete("/Organization/clinic"))
        changed = update.result(id=update.observation, status="amended")
        replies = [
            await a.post("/Observation", observation(f"Patient/{create.patient}")),
            await a.put(update.path("/Observation/{observation}"), changed),
            await a.post("/Patient", patient(match.name)),
            await a.post("/Patient", patient(unindexed.name)),
            await if_none(condition, "&patient={patient}"),
            await a.post("", transaction(patient("New"), observation())),
        ]
        assert [reply.status for reply in replies] == [201, 200, 200, 200, 200, 200]
    for query, total in (("Patient?", 9), ("Observation?", 10), ("Observation?status=amended", 1)):
        assert (await a.get(f"/{query}&_summary=count", who="service")).document["total"] == total


async def test_a_write_may_use_its_patients_client_assigned_ids(ward: Ward) -> None:
    updated, cited = [await new_chart(ward, name) for name in ("Updated", "Cited")]
    changed = updated.result(id="Updated", status="amended")
    derived = observation("Patient/own-Cited", derivedFrom=[{"reference": "Observation/Cited"}])
    async with upgraded(ward):
        a = ward.harness.a
        assert (await a.put("/Observation/Updated", changed, who="service")).status == 200
        created = await a.post("/Observation", derived, who="service")
        assert created.document["derivedFrom"] == [
            {"reference": f"Observation/{cited.observation}"}
        ]


async def test_a_batch_entry_that_must_wait_fails_alone(ward: Ward) -> None:
    chart = await new_chart(ward, "Batch")
    results = [observation(f"Patient/{chart.patient}") for _ in range(4)]
    results[1]["performer"] = [{"reference": "Practitioner/unknown"}]
    async with upgraded(ward):
        assert await refused(ward.harness.a.get("/Observation/unknown", who="service"))
        batch = transaction(*results) | {"type": "batch"}
        reply = await ward.harness.a.post("", batch, who="service")
    statuses = [entry["response"]["status"][:3] for entry in reply.document["entry"]]
    assert statuses == ["201", "503", "201", "201"]


async def test_a_message_is_applied_unless_another_patient_could_have_its_key(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid("1"), "V1"), oru(2, pid("2", "Bell^Bo"), "F2", K="4"))
    stolen = oru(5, pid("1"), "F2", K="9")
    async with upgraded(ward):
        assert await refused(ward.send(stolen))
        await ward.accept(
            adt("A03", 3, pid("1"), "V1"),
            oru(4, pid("2", "Bell^Bo"), "F2", K="4", NA="140"),
            adt("A28", 6, pid("3", "Cole^Cy")),
        )
    assert await ward.send(stolen) == "AE hl7v2.key_of_another_patient"
    assert [visit["status"] for visit in await ward.stored("Encounter")] == ["finished"]
    assert len(await ward.stored("Patient", "Observation")) == 3 + 2


@pytest.mark.parametrize("is_requested_before", [True, False])
async def test_an_erasure_remembers_the_names(ward: Ward, is_requested_before: bool) -> None:
    chart, harness = await new_chart(ward, "Erased"), ward.harness
    case = new_case_id(chart.pseudonym, bytes(16), chart.pseudonym)
    request = ErasureRequest(case, None, (bytes.fromhex(chart.observation),))
    if is_requested_before:
        await harness.submit(harness.wallet(chart.pseudonym), request)
    async with upgraded(ward):
        if not is_requested_before:
            await harness.submit(harness.wallet(chart.pseudonym), request)
            await harness.settled()
        await approve_parts(harness, case)
        await harness.settled()
        again = await harness.a.post("/Observation", chart.result(), who="service")
        assert again.status == 410


async def test_a_rebuild_resumes_after_a_restart_and_is_joined(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(4):
        await new_chart(ward, f"Name{number}")
    sizes = {"records": len(ward.harness.a.gateway.record_index), "events": 0}
    monkeypatch.setattr(rebuild, "STEP_RECORDS", 2)

    async def reindex(query: str = "") -> Any:
        url = f"{ward.harness.a.runner.url}/v1/gateway/reindex{query}"
        return (await ward.harness.a.ask("POST", url, who="administrator")).document

    async with upgraded(ward, steps=3):
        before = progress(ward)
        assert before["stage"] == "records"
        await ward.restart()
        await async_until(lambda: progress(ward))
        assert await reindex("?wait=started") == before
        assert await refused(ward.harness.a.get("/Observation", who="service"))
    assert progress(ward) == {"stage": "done", **sizes}

    with held_rebuild(Stage.REFRESH, 3) as is_held:
        hanging_up = asyncio.create_task(reindex())
        await async_until(is_held)
        hanging_up.cancel()
        before = progress(ward)
        await ward.restart()
        await async_until(lambda: progress(ward))
        assert await reindex("?wait=started") == before
        assert (await ward.harness.a.get("/Observation", who="service")).document["total"] == 4
    assert await reindex() == sizes


@pytest.mark.parametrize(("author", "stage"), [("a", "patients"), ("b", "done")])
async def test_only_an_own_record_that_is_unavailable_halts_the_rebuild(
    ward: Ward, monkeypatch: pytest.MonkeyPatch, author: str, stage: str
) -> None:
    harness = ward.harness
    made = await getattr(harness, author).post("/Location", {"resourceType": "Location"})
    await harness.settled()
    entry = RECORD.get(ward.state, bytes.fromhex(made.document["id"]))
    monkeypatch.setattr(search_index, "SCHEMA", replace(search_index.SCHEMA, version=1_000))
    monkeypatch.setattr(rebuild, "BUSY_S_MAX", 0)
    with pytest.MonkeyPatch.context() as patch:
        hide(harness, patch, *ciphertexts([entry]))
        await ward.restart()
        await async_until(lambda: progress(ward) and progress(ward).get("problem", True))
        assert progress(ward)["stage"] == stage
    await async_until(lambda: progress(ward)["stage"] == "done")
