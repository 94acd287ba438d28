"""A gateway's stored data across an upgrade and a rollback, and with a damaged row."""

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import gateway
from gateway.core import index_status
from gateway.database import Database, Derived, Primary
from gateway.database.encrypted_map import EncryptedMap
from gateway.epcis.service import event_index
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.supply import EpcisSettings
from gateway.index import visibility
from gateway.index.coverage import Stage
from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.index.search import index as search_index
from tests.gateway.epcis.epcis_client import EpcisClient, event, event_id
from tests.gateway.following import attested, held_rebuild, paused
from tests.gateway.harness import Hospitals
from tests.gateway.http.apps import App, enroll_app
from tests.gateway.http.harness import Harness, hospital, observation, patient, served
from tests.gateway.http.helpers import erase
from tests.support.databases import all_rows

RECORDING = EpcisSettings(binding=False, hosts=("127.0.0.1",))
ADDED = Derived("added", 1, ("CREATE TABLE added (id {id})",), cursors=())
CONSENT_S = 60


@dataclass
class Site:
    """Hospital A, with a patient, her app, a capture job, a named query and a subscription."""

    harness: Harness
    path: Path
    liz: bytes
    app: App
    tokens: Any
    job: str

    @property
    def epcis(self) -> EpcisClient:
        return EpcisClient(self.harness.a)

    @property
    def database(self) -> Database:
        return self.harness.a.gateway.database

    @asynccontextmanager
    async def restarted(self) -> AsyncIterator[None]:
        harness, a, engine = self.harness, self.harness.a, self.database.engine
        await a.stop()
        async with hospital(
            harness.hospitals,
            self.path,
            harness.solo,
            a.member,
            a.session,
            RECORDING,
            engine=engine,
        ) as harness.a:
            self.app.hospital = harness.a
            yield

    async def broken(self) -> set[str]:
        """Uses each kind of stored data, and returns the uses that fail."""
        a, subject = self.harness.a, f"Patient/{self.liz.hex()}"
        refreshed = await self.app.refresh(self.tokens)
        self.tokens |= refreshed.document
        subscriptions = await self.epcis.get("/queries/all/subscriptions")
        works = {
            "app": refreshed.status == 200,
            "search": len((await a.get("/Patient?family=Liz")).resources) == 1,
            "write": (await a.post("/Observation", observation(subject))).status == 201,
            "match": (await a.post("/Patient", patient("Liz"))).status == 200,
            "events": event_id(1) in await self.epcis.ids(""),
            "job": (await self.epcis.get(f"/capture/{self.job}")).document["success"],
            "subscription": subscriptions.status == 200 and len(subscriptions.document) == 1,
        }
        await self.harness.settled()
        return {name for name, ok in works.items() if not ok}


@pytest.fixture
async def site(hospitals: Hospitals, tmp_path: Path, engine: str) -> AsyncIterator[Site]:
    async with served(hospitals, tmp_path, epcis=RECORDING, engine=engine) as harness:
        liz, wallet = await harness.liz()
        await harness.grant(wallet, valid_until_ms=harness.clock.now_ms + CONSENT_S * 1_000)
        assert (await harness.b.get(f"/Observation?patient={liz.hex()}")).resources
        app = await enroll_app(harness, harness.a, tmp_path)
        tokens = await app.connect(wallet, await app.permit(wallet))
        epcis = EpcisClient(harness.a)
        job = await epcis.capture(event(1))
        await epcis.post("/queries", {"name": "all", "query": {}})
        hook = {"dest": "http://127.0.0.1:1/", "schedule": {"month": "2", "dayOfMonth": "29"}}
        await epcis.post("/queries/all/subscriptions", hook)
        await harness.settled()
        yield Site(harness, tmp_path, liz, app, tokens, job["captureID"])


@contextmanager
def next_release(changed: ModuleType) -> Iterator[None]:
    """Adds a column to each primary table, a table to one derived schema, and a whole schema."""
    declare = Database.declare

    def declare_next(database: Database, schema: Primary | Derived) -> None:
        if isinstance(schema, Primary):
            tables = re.findall(r"CREATE TABLE (\w+)", " ".join(schema.migrations))
            added = (f"ALTER TABLE {each} ADD COLUMN added bigint" for each in tables)
            schema = replace(schema, migrations=(*schema.migrations, *added))
        declare(database, schema)
        declare(database, ADDED)

    statements = (*changed.SCHEMA.statements, "CREATE TABLE extra (id {id})")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Database, "declare", declare_next)
        patch.setattr(changed, "SCHEMA", replace(changed.SCHEMA, statements=statements))
        yield


@pytest.mark.parametrize("changed", [search_index, visibility, event_index])
async def test_upgrade_and_rollback_rebuild_one_index_and_lose_nothing(
    site: Site, changed: ModuleType
) -> None:
    async def check_rebuild(number: int) -> dict[str, Any]:
        async with AsyncExitStack() as running:
            with paused(RecordIndexUpdater), paused(EventIndexer), held_rebuild(Stage.PATIENTS):
                await running.enter_async_context(site.restarted())
                records = partial(site.harness.a.get, "/Patient?family=Liz&_summary=count")
                events = partial(site.epcis.get, "/events")
                rebuilt, kept = (events, records) if changed is event_index else (records, events)
                assert (await kept()).status == 200
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(index_status, "WAIT_S", 0.01)
                    assert b"gateway.behind" in (await rebuilt()).body
            await site.epcis.captured(event(number))
            assert (await site.harness.a.post("/Patient", patient(f"New{number}"))).status == 201
            assert await site.broken() == set()
            return all_rows(site.database)

    with next_release(changed):
        upgraded = await check_rebuild(2)
    rolled_back = await check_rebuild(3)
    assert upgraded.keys() - rolled_back.keys() == {"added", "extra"}
    assert [row[-1] for row in rolled_back["capture_job"]] == [None] * 3


def test_inserts_into_primary_tables_name_their_columns() -> None:
    """Otherwise, they would fail after a rollback from a release that has added a column."""
    sources = [path.read_text("utf-8") for path in Path(gateway.__file__).parent.rglob("*.py")]
    primary = re.findall(r"CREATE TABLE (\w+)", "".join(it for it in sources if "Primary(" in it))
    assert "hl7_event" in primary
    assert set(primary).isdisjoint(re.findall(r'INTO (\w+)[\s"]+VALUES', "".join(sources)))


@pytest.mark.parametrize(
    ("table", "change", "broken", "after_reindex"),
    [
        ("item", "sealed = ? WHERE namespace = 'queries'", {"subscription"}, {"subscription"}),
        ("capture_job", "sealed = ?, running = 1", {"job"}, {"job"}),
        ("app_connection", "sealed = ?", {"app"}, {"app"}),
        ("category_key", "sealed = ?", set(), set()),
        ("person", "sealed = ?", {"match"}, set()),
        ("entries", "entry = ?", set(), set()),
        ("consent_end", "sealed = ?", set(), set()),
    ],
)
async def test_damaged_row_affects_only_what_needs_it(
    site: Site, table: str, change: str, broken: set[str], after_reindex: set[str]
) -> None:
    with site.database.writing() as rows:
        assert rows.run(f"UPDATE {table} SET {change}", (b"damaged",))
    site.harness.clock.now_s += CONSENT_S + 1
    async with site.restarted():
        running = site.harness.a.gateway
        assert await site.broken() == broken
        await running.rebuild.reindex()
        assert await site.broken() == after_reindex
        (warning,) = running.warnings()
        assert (warning.code, warning.cause.split()[-1]) == ("gateway.damaged_row", table)
        assert site.database.problem is None
        assert len(all_rows(site.database)["item"]) == 2, "nothing is deleted"


@pytest.mark.parametrize("namespace", ["queries", "subscriptions", "failures"])
async def test_starts_with_an_authentic_but_undecodable_entry(site: Site, namespace: str) -> None:
    EncryptedMap(site.database, namespace).put(b"name", b"undecodable")
    async with site.restarted():
        assert await site.broken() == set()
        assert site.database.damaged_tables == {"item"}


async def test_erasure_removes_damaged_rows(site: Site) -> None:
    with site.database.writing() as rows:
        rows.run("UPDATE entries SET entry = ?", (b"damaged",))
        rows.run("UPDATE person SET sealed = ?", (b"damaged",))
    reply = await site.harness.a.post("/Patient", patient("Liz"))
    assert (reply.status, reply.reason) == (503, "gateway.damaged_row")
    assert b"Repair a damaged row" in reply.body
    case = await erase(site.harness, site.liz)
    await site.harness.settled()
    assert attested(site.harness, case)
    stored = all_rows(site.database)
    assert stored["terms"] == stored["entries"] == stored["person"] == []
