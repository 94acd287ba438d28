"""After an import and a feed whose messages come late and twice, readers see the sender's chart.

The model knows only what a laboratory and a pharmacy know, and uses none of the gateway's mapping.
"""

import random
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.hl7v2.feeds import MRN, Ward, at, message, pid
from tests.gateway.http.harness import patient
from tests.support import campaign

STEPS = 40
NUMBERS, TESTS = ("7", "8"), ("2823-3", "2345-7")
UNCLEAR = "AE hl7v2.unclear_target"
CONTROLS = {"DC": "stopped", "CA": "cancelled", "HD": "on-hold", "RL": "active"}
CURRENT = ("final", "corrected", "active", "on-hold")
LOINC, RXNORM = "http://loinc.org", "http://www.nlm.nih.gov/research/umls/rxnorm"


@dataclass
class Line:
    """A draw or prescription in the chart. `minute` is when it was collected or ordered."""

    number: str
    code: str
    status: str
    minute: int
    value: int = 0

    @property
    def time(self) -> str:
        return f"2023-03-01T{self.minute // 60:02}:{self.minute % 60:02}:00+00:00"


@dataclass
class Chart:
    rng: random.Random
    now: int = 0
    draws: list[Line] = field(default_factory=list)
    orders: list[Line] = field(default_factory=list)
    outbox: list[bytes] = field(default_factory=list)

    def step(self) -> None:
        number, action = self.rng.choice(NUMBERS), self.rng.randrange(6)
        draws = [each for each in self.draws if each.status in CURRENT]
        orders = [each for each in self.orders if each.status in CURRENT]
        if action < 2 and draws:
            draw, status = self.rng.choice(draws), self.rng.choice("CCWX")
            draw.status = {"C": "corrected", "W": "entered-in-error", "X": "cancelled"}[status]
            draw.value += 1_000 if status == "C" else 0
            self.report(draw, status)
        elif action == 2 and orders:
            order, control = self.rng.choice(orders), self.rng.choice(list(CONTROLS))
            order.status = CONTROLS[control]
            self.announce(order, control)
        elif action == 3:
            self.prescribe(self.rng.choice([number, f"N{self.now}"]))
        else:
            self.draw(number, self.rng.choice(TESTS))

    def draw(self, number: str, code: str) -> None:
        self.draws.append(Line(number, code, "final", self.now, value=self.now))
        self.report(self.draws[-1], "F")

    def prescribe(self, number: str) -> None:
        self.orders.append(Line(number, str(100 + self.now), "active", self.now))
        self.announce(self.orders[-1], "NW")

    def report(self, draw: Line, status: str) -> None:
        time = self.rng.choice([f"{at(draw.minute)}+0000", f"{at(draw.minute + 60)}+0100"])
        overall = "C" if status == "W" else status
        obr = f"OBR|1|{draw.number}||{draw.code}^^LN|||{time}{'|' * 15}{at(self.now)}|||{overall}"
        obx = f"OBX|1|NM|{draw.code}^^LN||{draw.value}||||||{status}"
        self.send("ORU^R01", obr, *([] if status == "X" else [obx]))

    def announce(self, order: Line, control: str) -> None:
        self.send("RDE^O11", f"ORC|{control}|{order.number}", f"RXE||{order.code}^^RXNORM")

    def send(self, event: str, *segments: str) -> None:
        self.outbox.append(message(event, self.now, pid(), *segments))
        self.now += 1

    def snapshot(self) -> list[Any]:
        resources = [patient("Ames", id="p", identifier=[{"system": MRN, "value": "1"}])]
        for each in self.draws + self.orders:
            common = {"id": str(each.minute), "status": each.status}
            line = common | {"subject": {"reference": "Patient/p"}}
            number = {"identifier": [{"system": "urn:example:orders", "value": each.number}]}
            if each in self.orders:
                drug = {"coding": [{"system": RXNORM, "code": each.code}]}
                order = {"intent": "order", "medicationCodeableConcept": drug}
                resources.append({"resourceType": "MedicationRequest", **line, **number, **order})
                continue
            code = {"coding": [{"system": LOINC, "code": each.code}]}
            draw = {**line, "code": code, "effectiveDateTime": each.time}
            results = [{"reference": f"Observation/{each.minute}"}]
            resources += [
                {"resourceType": "Observation", **draw, "valueQuantity": {"value": each.value}},
                {"resourceType": "DiagnosticReport", **draw, **number, "result": results},
            ]
        return resources


def written(lines: list[Line]) -> list[tuple[str, str, int]]:
    return sorted((it.code, it.status, it.value) for it in lines if it.status in CURRENT)


def shown(resources: list[Any]) -> list[tuple[str, str, int]]:
    return sorted(
        (
            (each.get("code") or each["medicationCodeableConcept"])["coding"][0]["code"],
            each["status"],
            each.get("valueQuantity", {}).get("value", 0),
        )
        for each in resources
        if each["resourceType"] in ("Observation", "MedicationRequest")
        if each["status"] in CURRENT
    )


@pytest.mark.long
@pytest.mark.threads
@pytest.mark.parametrize("run", range(campaign.rounds(2)))
async def test_readers_see_the_senders_chart(importer: Importer, tmp_path: Path, run: int) -> None:
    rng, ward = (
        random.Random(f"{campaign.seed()}/{run}"),
        Ward(importer.harness, tmp_path, AsyncExitStack()),
    )
    chart = Chart(rng)
    # With a single draw, a correction that overtakes its result would not identify its target.
    for number, code in [*product(NUMBERS, TESTS)] * 2:
        chart.draw(number, code)
    for number in (*NUMBERS, "9"):
        chart.prescribe(number)
    chart.step()
    importer.write("chart.ndjson", chart.snapshot())
    await importer.counts()
    chart.outbox = rng.sample(chart.outbox, 4)  # The feed overlaps the snapshot.
    chart.orders[2].status = "stopped"
    chart.send("RDE^O11", "ORC|DC|9")
    for _ in range(STEPS):
        chart.step()

    copies = [it.replace(b"|1|P|", rng.choice([b"|1|P|", b"|2|P|"])) for it in chart.outbox]
    sent = chart.outbox + rng.sample(copies, 10)
    rng.shuffle(sent)
    answers = [(each, await ward.send(each)) for each in sent]
    assert {answer for _, answer in answers} <= {"AA", UNCLEAR}
    await ward.accept(*(each for each, answer in answers if answer == UNCLEAR))
    for number, code in product(NUMBERS, TESTS):
        chart.send("ORU^R01", f"OBR|1|{number}||{code}^^LN", f"OBX|1|NM|{code}^^LN||-1||||||C")
        assert await ward.send(chart.outbox[-1]) == UNCLEAR

    for kind, lines in (("Observation", chart.draws), ("MedicationRequest", chart.orders)):
        assert shown(await importer.stored(kind)) == written(lines)
    assert len(await importer.stored("DiagnosticReport")) == len(chart.draws)
    (person,) = await importer.stored("Patient")
    summary = (await ward.harness.a.get(f"/Patient/{person['id']}/$summary")).document
    latest = {each.code: each for each in chart.draws if each.status in CURRENT}
    found = set(shown([each["resource"] for each in summary["entry"]]))
    assert set(written([*latest.values(), *chart.orders])) <= found
    assert found <= set(written(chart.draws + chart.orders))
