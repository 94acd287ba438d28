"""Measures one node's FHIR API with several users, who all act as one service.

`--users` sends FHIR requests to one node, all as one service. Add `--database URL` to use an empty
PostgreSQL database. The CPU time then excludes the server.

- Import: Four users post 100 made-up charts of 171 resources. The other workloads use this store.
- Wide searches: 24 searches by name, date, code, quantity and reference, with pages of 20. Most
  span many patients.
- Short searches: 23 common searches with 1 to 20 results, five of them about one patient
- A page of 20 patients: One search again and again, whose 20 results are spread over the patients
- Mix: 60% reads, 25% updates after a read, 10% creates and 5% deletes, of five types
- Life cycle: Create nine linked resources, then read, update and delete each
- Creates: Twice as many users create Observations.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import parse_qsl

from client.transport import Request, Response, Transport
from testnet.bench.charts import (
    KEYLESS,
    LINKED,
    LOINC,
    SNOMED,
    UCUM,
    VISIT,
    Charts,
    Resource,
    store_chart,
)
from testnet.bench.crowd import Crowd, Job, Stopwatch, job_of, work_through
from testnet.bench.figure import Figure, Progress
from testnet.bench.gateway import BASE, WAIT_S
from testnet.bench.machine import peak_with_children_mb
from testnet.bench.measures import node_pids
from testnet.bench.networks import AUTHOR, new_network
from testnet.network import operating

PATIENTS: Final = 100
VISITS: Final = 10
IMPORTERS: Final = 4
_MIXED: Final = ("Patient", "Encounter", "Condition", "MedicationRequest", "Observation")


async def fhir_user_figures(
    users: int, scale: float, database: str | None, progress: Progress
) -> list[Figure]:
    """Runs each workload on a new node. With `database`, its gateway uses that PostgreSQL URL."""
    settings = {"gateway.database": database} if database else {}
    async with new_network(1, settings) as testnet, operating(testnet, AUTHOR, WAIT_S) as transport:
        crowd, hospital = Crowd(testnet, users, scale, progress), Hospital(transport)
        patients = crowd.scaled(PATIENTS)
        imports = [job_of(hospital.admit, hospital.charts.chart(VISITS)) for _ in range(patients)]
        resources = patients * (1 + VISITS * len(VISIT))
        figures = await replace(crowd, users=IMPORTERS).measure("import", imports, units=resources)

        for name, searches in (
            ("wide searches", hospital.wide_searches),
            ("short searches", hospital.short_searches),
            ("a page of 20 patients", hospital.page_across_patients),
        ):
            jobs: list[Job] = []
            while len(jobs) < crowd.scaled(500):
                jobs += (job_of(hospital.send, "GET", search) for search in searches())
            await work_through(jobs[: crowd.scaled(100)], users)  # Commits the first log entries.
            figures += await crowd.measure(name, jobs)

        figures += await crowd.measure("mix", hospital.mix(crowd.scaled(600)))
        figures += await crowd.measure("life cycle", [hospital.life_cycle] * crowd.scaled(24))
        creates = [partial(hospital.create, "Observation")] * crowd.scaled(600)
        figures += await replace(crowd, users=2 * users).measure("creates", creates)
        (pid,) = node_pids(testnet)
        return [*figures, Figure("peak memory of the node", peak_with_children_mb(pid), "MB")]


class Hospital:
    """The requests of a hospital's systems. `stored` has references to its resources, by type."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.charts = Charts(1)
        self._random = self.charts.random
        self.stored: dict[str, list[str]] = {kind: [] for kind in LINKED}

    async def admit(self, chart: bytes) -> None:
        for reference in await store_chart(self._transport, chart):
            self.stored[reference.partition("/")[0]].append(reference)

    async def send(self, method: str, url: str, resource: Resource | None = None) -> Response:
        path, _, query = url.partition("?")
        body = resource and json.dumps(resource).encode()
        request = Request(method, f"{BASE}/{path}", dict(parse_qsl(query)), body or None, KEYLESS)
        return await self._transport.call(request)

    def _any(self, kind: str) -> str:
        return self._random.choice(self.stored[kind])

    async def create(self, kind: str, stopwatch: Stopwatch) -> None:
        resource = self.charts.resource(kind, {"Patient": self._any("Patient")})
        await stopwatch.time(self.send("POST", kind, resource))

    async def _update(self, reference: str, stopwatch: Stopwatch) -> None:
        resource = (await stopwatch.time(self.send("GET", reference))).document()
        resource["extension"] = [{"url": "urn:bench:change", "valueDecimal": self._random.random()}]
        await stopwatch.time(self.send("PUT", reference, resource))

    async def life_cycle(self, stopwatch: Stopwatch) -> None:
        """Creates nine linked resources, reads and updates each, and deletes them."""
        links: dict[str, str] = {}
        for kind in LINKED:
            resource = self.charts.resource(kind, links)
            created = await stopwatch.time(self.send("POST", kind, resource))
            links[kind] = f"{kind}/{created.document()['id']}"
        for reference in links.values():
            await self._update(reference, stopwatch)
        for reference in reversed(links.values()):
            await stopwatch.time(self.send("DELETE", reference))

    def mix(self, count: int) -> Iterator[Job]:
        """Yields 60% reads, 25% updates after a read, 10% creates and 5% deletes."""
        # Nothing refers to these, and no other job uses them.
        deletable = self.stored["ExplanationOfBenefit"]
        for _ in range(count):
            share, kind = self._random.random(), self._random.choice(_MIXED)
            if share < 0.05 and deletable:
                yield job_of(self.send, "DELETE", deletable.pop())
            elif share < 0.15:
                yield partial(self.create, kind)
            elif share < 0.4:
                yield partial(self._update, self._any(kind))
            else:
                yield job_of(self.send, "GET", self._any(kind))

    def wide_searches(self) -> list[str]:
        """Returns 24 searches with full pages, most of them across patients."""
        charts, amount = self.charts, self._random.randrange(20, 180)
        day, code = charts.day(2010), charts.code()
        return _paged(
            20,
            f"Patient?name={charts.family()[:7]}",
            f"Patient?family={charts.family()}",
            f"Patient?family:exact={charts.family()}",
            f"Patient?name:contains={charts.family()[6:]}",
            f"Patient?birthdate=ge{charts.day(1960)}",
            f"Patient?birthdate=lt{charts.day(1965)}&gender=female",
            "Patient?address-city=Town 1",
            f"Encounter?date=ge{day}",
            f"Encounter?date={day[:4]}&class=AMB",
            f"Encounter?type={SNOMED}|{code}",
            f"Encounter?subject={self._any('Patient')}",
            f"Condition?code={code}",
            f"Condition?onset-date=le{day}&clinical-status=active",
            f"Procedure?code={code},{charts.code()}",
            f"MedicationRequest?status=active&code={code}",
            f"Observation?code={LOINC}|{code}",
            f"Observation?code={code}&_sort=-date",
            f"Observation?category=laboratory&date=gt{day}",
            f"Observation?value-quantity={amount}",
            f"Observation?value-quantity=gt{amount}|{UCUM}|mg/dL",
            f"Observation?code={code}&value-quantity=lt{amount}",
            f"Observation?code-value-quantity={LOINC}|{code}$gt{amount}",
            f"Observation?encounter={self._any('Encounter')}",
            f"Observation?subject={self._any('Patient')}",
        )

    def short_searches(self) -> list[str]:
        """Returns 23 common searches with up to 20 results, five of them about one patient."""
        patient, code = self._any("Patient"), self.charts.code()
        return [
            *_paged(1, *LINKED[:6], "Patient?gender=male"),
            *_paged(5, "Patient?name=Family", "Encounter?status=finished", "Claim", "Procedure"),
            *_paged(10, "Patient", "Condition", "Observation?_sort=-_lastUpdated"),
            *_paged(10, f"Observation?code={code}", "MedicationRequest?status=active"),
            *_paged(20, "Patient?_sort=-_lastUpdated", "Observation?category=laboratory"),
            *_paged(20, *(f"{kind}?patient={patient}" for kind in LINKED[1:6])),
        ]

    def page_across_patients(self) -> Sequence[str]:
        return _paged(20, "Observation?code=1000&_sort=-date")


def _paged(count: int, *searches: str) -> list[str]:
    return [f"{search}{'&' if '?' in search else '?'}_count={count}" for search in searches]
