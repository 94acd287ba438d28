"""A record that another hospital updates during a request is in the answer, or the answer warns."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest

from gateway.index import replacements
from tests.gateway.fhir.http.subjects import about, to
from tests.gateway.http.harness import Harness, Reply, patient

pytestmark = pytest.mark.threads
WARNING = b"search.incomplete"
DIRECTIVE = {
    "resourceType": "Consent",
    "status": "active",
    "scope": {"text": "Advance directive"},
    "category": [{"text": "Do not resuscitate"}],
    "policyRule": {"text": "State law"},
}
NUMBER = [{"system": "urn:allergies", "value": "7"}]
BY_PATIENT = [
    ("clinician", "AllergyIntolerance", "/AllergyIntolerance?patient={patient}"),
    ("service", "AllergyIntolerance", "/AllergyIntolerance?patient={patient}"),
    ("clinician", "AllergyIntolerance", "/AllergyIntolerance?patient.identifier=Ames-1"),
    ("clinician", "AllergyIntolerance", "/AllergyIntolerance?_id={record}"),
    ("clinician", "AllergyIntolerance", "/Patient?_id={patient}&_revinclude=*"),
    ("clinician", "AllergyIntolerance", "/Patient/{patient}/$everything"),
    ("clinician", "AllergyIntolerance", "/Patient/{patient}/$summary"),
    ("clinician", "AllergyIntolerance", "/Provenance?patient={patient}"),
    ("clinician", "AllergyIntolerance", "/Provenance?target=AllergyIntolerance/{record}"),
    ("clinician", "Consent", "/Consent?patient={patient}"),
    ("clinician", "Patient", "/Patient?_id={patient}"),
    ("clinician", "Patient", "/AllergyIntolerance?patient={patient}&_include=*"),
]
"""Who asks, the type of the record that is updated, and a request whose answer has that record."""
WITHOUT_RETRY = [
    ("clinician", "Patient", "/Consent?patient={patient}&_include=Consent:patient"),
    ("service", "AllergyIntolerance", "/AllergyIntolerance?_count=10"),
    ("service", "AllergyIntolerance", "/AllergyIntolerance/_history"),
    ("service", "AllergyIntolerance", "/AllergyIntolerance?identifier=urn:allergies|7"),
    ("clinician", "AllergyIntolerance", "/AllergyIntolerance?identifier=urn:allergies|7"),
    ("clinician", "Patient", "/Patient?family=Ames"),
    ("clinician", "Patient", "/Patient?identifier=Ames-1"),
    ("clinician", "Patient", "/AllergyIntolerance?patient.identifier=Ames-1&_include=*"),
]


@dataclass
class Chart:
    """A patient's resources at hospital A, by type. Hospital B may read them."""

    harness: Harness
    resources: dict[str, Any]

    async def update(self, kind: str) -> None:
        resource = self.resources[kind]
        language = "de" if resource.get("language") == "en" else "en"
        path = f"/{kind}/{resource['id']}"
        reply = await self.harness.a.put(path, resource | {"language": language})
        assert reply.status == 200, reply.body
        self.resources[kind] = reply.document

    async def fetch(self) -> None:
        reply = await self.harness.b.get(f"/Patient/{self.resources['Patient']['id']}/$everything")
        assert reply.status == 200, reply.body

    async def ask(self, who: str, kind: str, path: str) -> Reply:
        ids = {"patient": self.resources["Patient"]["id"], "record": self.resources[kind]["id"]}
        reply = await self.harness.b.get(path.format(**ids), who=who)
        assert reply.status == 200, reply.body
        return reply

    def is_in(self, reply: Reply, kind: str) -> bool:
        record = self.resources[kind]["id"]
        return any(
            found.get("id") == record or record in str(found.get("target"))
            for found in (reply.document, *reply.resources)
        )


@pytest.fixture
async def chart(harness: Harness) -> Chart:
    ames = (await harness.a.post("/Patient", patient("Ames"))).document
    subject = to(f"Patient/{ames['id']}")
    resources = {"Patient": ames}
    for resource in (
        about("AllergyIntolerance", subject, identifier=NUMBER),
        DIRECTIVE | {"patient": subject},
        {"resourceType": "Practitioner", "name": [{"family": "Okoro"}]},
    ):
        reply = await harness.a.post(f"/{resource['resourceType']}", resource)
        assert reply.status == 201, reply.body
        resources[resource["resourceType"]] = reply.document
    await harness.grant(harness.wallet(bytes.fromhex(ames["id"][:32])))
    await harness.settled()
    return Chart(harness, resources)


@contextmanager
def around_views(
    harness: Harness,
    before: Callable[[int], Awaitable[None]],
    after: Callable[[int], Awaitable[None]] | None = None,
) -> Iterator[None]:
    """Holds hospital B's request up whenever it takes a snapshot of its index. `before` and `after`
    run on either side of that moment, and get the number of the snapshot."""
    index, loop, numbers = harness.b.gateway.record_index, asyncio.get_running_loop(), count()
    opened, is_held = index.view, False

    def run(step: Any, number: int) -> None:
        nonlocal is_held
        is_held = True
        asyncio.run_coroutine_threadsafe(step(number), loop).result()
        is_held = False

    @contextmanager
    def view(*arguments: Any) -> Iterator[Any]:
        number = None if is_held else next(numbers)
        if number is not None:
            run(before, number)
        with opened(*arguments) as snapshot:
            if number is not None and after is not None:
                run(after, number)
            yield snapshot

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index, "view", view)
        yield


async def answers(chart: Chart, who: str, kind: str, path: str) -> list[Reply]:
    """Asks once for each snapshot that the request takes. The record is updated just before that
    snapshot, and another request fetches it just afterward."""
    replies, updates = [], []

    async def update(number: int) -> None:
        if number == len(replies):
            await chart.update(kind)
            updates.append(number)

    async def fetch(number: int) -> None:
        if number == len(replies):
            await chart.fetch()

    while len(updates) == len(replies):
        await chart.fetch()
        with around_views(chart.harness, update, fetch):
            replies.append(await chart.ask(who, kind, path))
    assert updates
    assert chart.is_in(replies[-1], kind), "without an update, the answer has the record"
    assert WARNING not in replies[-1].body
    return replies


@pytest.mark.parametrize(("who", "kind", "path"), BY_PATIENT)
async def test_one_update_leaves_a_patients_answer_whole(
    chart: Chart, who: str, kind: str, path: str
) -> None:
    for reply in await answers(chart, who, kind, path):
        assert chart.is_in(reply, kind)
        assert WARNING not in reply.body


@pytest.mark.parametrize(("who", "kind", "path"), WITHOUT_RETRY)
async def test_any_other_answer_has_the_record_or_warns(
    chart: Chart, who: str, kind: str, path: str
) -> None:
    for reply in await answers(chart, who, kind, path):
        assert WARNING in reply.body or chart.is_in(reply, kind)


@pytest.mark.parametrize(
    "path",
    [
        "/AllergyIntolerance?patient={patient}",
        "/AllergyIntolerance?patient={patient}&_summary=count",
        "/Patient/{patient}/$everything",
        "/Patient/{patient}/$summary",
    ],
)
async def test_an_answer_warns_while_updates_overtake_every_attempt(
    chart: Chart, path: str
) -> None:
    with around_views(chart.harness, lambda _: chart.update("AllergyIntolerance")):
        reply = await chart.ask("clinician", "AllergyIntolerance", path)
    assert b"being updated" in reply.body
    assert b"being updated" not in (await chart.ask("clinician", "Patient", path)).body


@pytest.mark.parametrize(
    "path", ["/AllergyIntolerance?_id={}", "/Provenance?target=AllergyIntolerance/{}"]
)
async def test_a_record_is_found_while_the_index_commits_its_withdrawal(
    chart: Chart, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """The index has noted the update before the request, and hides the old version during it."""
    gateway = chart.harness.b.gateway
    index, slow_commits = gateway.record_index, []
    withdraw = index._index.withdraw
    await chart.fetch()
    with monkeypatch.context() as patch:
        patch.setattr(index._index, "withdraw", lambda _, known: slow_commits.append(known))
        await chart.update("AllergyIntolerance")
        await chart.harness.settled()
    old = slow_commits[0]
    record = bytes.fromhex(chart.resources["AllergyIntolerance"]["id"])

    async def commit(_: int) -> None:
        with gateway.database.writing() as rows:
            if index.known([record])[record] == old:
                withdraw(rows, old)

    with around_views(chart.harness, commit):
        reply = await chart.harness.b.get(path.format(record.hex()))
    assert record.hex() in str(reply.document.get("entry"))


async def test_a_pseudonyms_patient_is_not_unknown_while_it_is_updated(chart: Chart) -> None:
    path = f"/Patient/{chart.resources['Patient']['id'][:32]}"
    for reply in await answers(chart, "clinician", "Patient", path):
        assert reply.document["id"] == chart.resources["Patient"]["id"]
    with around_views(chart.harness, lambda _: chart.update("Patient")):
        reply = await chart.harness.b.get(path)
    assert (reply.status, reply.reason) == (503, "access.unsettled")


async def test_a_shared_record_stays_listed_until_its_new_version_is_indexed(chart: Chart) -> None:
    record = bytes.fromhex(chart.resources["Practitioner"]["id"])
    async with chart.harness.b.gateway.record_index.being_written([record]):  # Holds indexing up.
        await chart.update("Practitioner")
        reply = await chart.ask("clinician", "Practitioner", "/Practitioner?name=Okoro")
    assert [found["meta"]["versionId"] for found in reply.resources] == ["2"]


async def test_updates_of_what_the_reader_did_not_ask_for_or_may_not_see_cause_no_warning(
    chart: Chart,
) -> None:
    harness, subject = chart.harness, to(f"Patient/{chart.resources['Patient']['id']}")
    hidden = about("Condition", subject, meta={"security": [{"code": "R"}]})
    chart.resources["Condition"] = (await harness.a.post("/Condition", hidden)).document
    with around_views(harness, lambda _: chart.update("Condition")):
        for path in ("/Condition?patient={patient}", "/Patient/{patient}/$everything"):
            assert WARNING not in (await chart.ask("clinician", "Condition", path)).body
    own = (await harness.b.post("/Patient", patient("Bell", "2"))).document
    with around_views(harness, lambda _: chart.update("AllergyIntolerance")):
        assert WARNING not in (await harness.b.get(f"/Patient/{own['id']}/$everything")).body


async def test_an_answer_warns_if_there_were_more_updates_than_the_index_remembers(
    chart: Chart,
) -> None:
    chart.harness.b.gateway.record_index.replacements = replacements.Replacements(size=0)
    with around_views(chart.harness, lambda _: chart.update("AllergyIntolerance")):
        reply = await chart.ask("clinician", "Patient", "/AllergyIntolerance?patient={patient}")
    assert WARNING in reply.body
