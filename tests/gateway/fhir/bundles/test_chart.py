"""After an import and a feed whose messages come late and twice, readers see the sender's chart.

The model knows only what a laboratory and a pharmacy know, and uses none of the gateway's mapping.
"""

import random
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, at, message, pid
from tests.gateway.http.harness import patient
from tests.support import campaign

ROUNDS = 3
TESTS = ("2823-3", "2345-7")
ACCEPTED, UNCLEAR = ("AA", "AA hl7v2.kept_both"), "AE hl7v2.unclear_target"
RESULTS = {"C": "corrected", "W": "entered-in-error", "X": "cancelled"}
CONTROLS = {"DC": "stopped", "CA": "cancelled", "HD": "on-hold", "RL": "active"}
CURRENT = ("final", "corrected", "active", "on-hold")
LOINC, RXNORM = "http://loinc.org", "http://www.nlm.nih.gov/research/umls/rxnorm"
PATIENT = patient("Ames", id="p", identifier=[{"system": MRN, "value": "1"}])


@dataclass
class Line:
    """A draw or prescription in the chart. `minute` is when it was collected or ordered."""

    number: str
    code: str
    status: str
    minute: int
    value: int = 0


def instant(minute: int) -> str:
    return f"2023-03-01T{minute // 60:02}:{minute % 60:02}:00+00:00"


def coded(system: str, code: str) -> Any:
    return {"coding": [{"system": system, "code": code}]}


@dataclass
class Chart:
    rng: random.Random
    now: int = 0
    draws: list[Line] = field(default_factory=list)
    orders: list[Line] = field(default_factory=list)
    outbox: list[bytes] = field(default_factory=list)
    replaced: list[bytes] = field(default_factory=list)
    """The new orders whose drug was changed afterward."""

    def work(self, number: str) -> None:
        """Does everything once: under the new order number `number`, and to earlier lines."""
        choice, code = self.rng.choice, self.rng.choice(TESTS)
        first, second = (self.draw(number, code) for _ in range(2))
        self.report(first, "F")
        self.report(second, "F")
        self.amend(second, "C")
        for status in RESULTS:
            self.report(self.draw("standing", choice(TESTS)), "F")
            self.amend(choice([it for it in self.draws if it.status in CURRENT]), status)
        self.prescribe("reused")
        self.control(self.prescribe(number), choice(["DC", "CA", "HD"]), with_drug=False)
        changed = self.prescribe(f"{number}x")
        self.replaced.append(self.outbox[-1])
        changed.code += "0"
        self.control(changed, "XO")
        self.control(
            choice([it for it in self.orders if it.status in CURRENT]), choice([*CONTROLS])
        )

    def draw(self, number: str, code: str) -> Line:
        self.draws.append(Line(number, code, "final", self.now, value=self.now))
        self.now += 1
        return self.draws[-1]

    def amend(self, draw: Line, status: str) -> None:
        draw.status = RESULTS[status]
        draw.value += 1_000 if status == "C" else 0
        self.report(draw, status)

    def prescribe(self, number: str) -> Line:
        self.orders.append(Line(number, str(100 + self.now), "active", self.now))
        self.control(self.orders[-1], "NW")
        return self.orders[-1]

    def report(self, draw: Line, status: str) -> None:
        time = self.rng.choice([f"{at(draw.minute)}+0000", f"{at(draw.minute + 60)}+0100"])
        overall = "C" if status == "W" else status
        obr = f"OBR|1|{draw.number}||{draw.code}^^LN|||{time}{'|' * 15}{at(self.now)}|||{overall}"
        obx = f"OBX|1|NM|{draw.code}^^LN||{draw.value}||||||{status}"
        self.send("ORU^R01", obr, *([] if status == "X" else [obx]))

    def control(self, order: Line, control: str, *, with_drug: bool = True) -> None:
        order.status = CONTROLS.get(control, order.status)
        drug = [f"RXE||{order.code}^Insulin {order.code}^RXNORM"] if with_drug else []
        self.send("RDE^O11", f"ORC|{control}|{order.number}", *drug)

    def send(self, event: str, *segments: str) -> None:
        self.outbox.append(message(event, self.now, pid(), *segments))
        self.now += 1

    def snapshot(self) -> list[Any]:
        resources, issued = [PATIENT], instant(self.now - 1)
        for each in self.draws + self.orders:
            common = {"id": str(each.minute), "status": each.status}
            line = common | {"subject": {"reference": "Patient/p"}}
            number = {"identifier": [{"system": "urn:example:orders", "value": each.number}]}
            if each in self.orders:
                drug = coded(RXNORM, each.code)
                order = {"intent": "order", "medicationCodeableConcept": drug}
                resources.append({"resourceType": "MedicationRequest", **line, **number, **order})
                continue
            code = coded(LOINC, each.code)
            draw = {
                **line,
                "code": code,
                "effectiveDateTime": instant(each.minute),
                "issued": issued,
            }
            results = [{"reference": f"Observation/{each.minute}"}]
            resources += [
                {"resourceType": "Observation", **draw, "valueQuantity": {"value": each.value}},
                {"resourceType": "DiagnosticReport", **draw, **number, "result": results},
            ]
        return resources


def row(code: str, status: str, value: int) -> tuple[str, str, int]:
    """Leaves out the value of a result that no longer counts."""
    return code, status, value if status in CURRENT else 0


def written(lines: list[Line]) -> list[tuple[str, str, int]]:
    return sorted(row(each.code, each.status, each.value) for each in lines)


def shown(resources: list[Any]) -> list[tuple[str, str, int]]:
    return sorted(
        row(
            (each.get("code") or each["medicationCodeableConcept"])["coding"][0]["code"],
            each["status"],
            each.get("valueQuantity", {}).get("value", 0),
        )
        for each in resources
        if each["resourceType"] in ("Observation", "MedicationRequest")
    )


@pytest.fixture
def ward(importer: Importer, tmp_path: Path) -> Ward:
    return Ward(importer.harness, tmp_path, AsyncExitStack())


async def deliver(ward: Ward, messages: list[bytes]) -> list[bytes]:
    """Returns the messages that were rejected, which must have changed nothing."""
    rejected = []
    for each in messages:
        before = ward.versions()
        if (answer := await ward.send(each)) not in ACCEPTED:
            assert (answer, ward.versions()) == (UNCLEAR, before)
            rejected.append(each)
    return rejected


@pytest.mark.long
@pytest.mark.threads
@pytest.mark.parametrize("run", range(campaign.rounds(2)))
async def test_readers_see_the_senders_chart(importer: Importer, ward: Ward, run: int) -> None:
    rng = random.Random(f"{campaign.seed()}/{run}")
    chart = Chart(rng)
    chart.work("imported")
    imported = chart.prescribe("9")
    importer.write("chart.ndjson", chart.snapshot())
    await importer.counts()
    # The feed overlaps the snapshot, which does not say when its orders last changed.
    chart.outbox = [each for each in chart.outbox if b"|ORU^" in each] + chart.outbox[-1:]
    chart.control(imported, "DC", with_drug=False)
    for number in range(ROUNDS):
        chart.work(str(number))

    copies = [it.replace(b"|1|P|", rng.choice([b"|1|P|", b"|2|P|"])) for it in chart.outbox]
    sent = chart.outbox + rng.sample(copies, 10)
    rng.shuffle(sent)
    # Chance seldom has every change overtake its original, so one round is sent that way.
    chart.outbox = []
    chart.work("reversed")
    rejected = await deliver(ward, sent + chart.outbox[:1] + chart.outbox[::-1])
    # Results identify their targets. An order with an unknown drug may need an earlier message.
    assert all(b"RXE" in each for each in rejected)
    rejected = await deliver(ward, rejected)
    assert {each.replace(b"|2|P|", b"|1|P|") for each in rejected} <= set(chart.replaced)

    chart.outbox = []
    chart.send("RDE^O11", "ORC|DC|reused")
    chart.send("RDE^O11", "ORC|DC|0", "RXE||1^Insulin lispro^NDC")
    for number, code in sorted({(each.number, each.code) for each in chart.draws}):
        chart.send("ORU^R01", f"OBR|1|{number}||{code}^^LN", f"OBX|1|NM|{code}^^LN||-1||||||C")
    assert await deliver(ward, chart.outbox) == chart.outbox

    for kind, lines in (("Observation", chart.draws), ("MedicationRequest", chart.orders)):
        assert shown(await importer.stored(kind)) == written(lines)
    assert len(await importer.stored("DiagnosticReport")) == len(chart.draws)
    (person,) = await importer.stored("Patient")
    summary = (await ward.harness.a.get(f"/Patient/{person['id']}/$summary")).document
    current = [it for it in chart.draws + chart.orders if it.status in CURRENT]
    assert shown([each["resource"] for each in summary["entry"]]) == written(current)


def entry(kind: str, name: str, **elements: Any) -> Any:
    link = "subject" if kind in ("Condition", "Encounter") else "patient"
    common = {"id": name, "identifier": [{"value": name}], link: {"reference": "Patient/p"}}
    return {"resourceType": kind, **common, **elements}


@pytest.mark.threads
async def test_deletion_withdraws_only_its_imported_entry(importer: Importer, ward: Ward) -> None:
    asthma = coded("http://snomed.info/sct", "195967001")
    active = coded("http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical", "active")
    shot = {"status": "completed", "vaccineCode": coded("http://hl7.org/fhir/sid/cvx", "03")}
    allergens = {"allergy": (RXNORM, "1"), "local": ("urn:example:drugs", "1")}
    allergens |= dict.fromkeys(("twin1", "twin2"), (RXNORM, "2"))
    days = {"dose": "2023-02-01", "booster": "2023-02-20", "sometime": "2023"}
    resources = [
        entry("Encounter", "V1", status="finished", **{"class": {"code": "IMP"}}),
        entry("Condition", "diagnosis", code=asthma, encounter={"reference": "Encounter/V1"}),
        entry("Condition", "problem", code=asthma),
        *(entry("Immunization", it, occurrenceDateTime=day, **shot) for it, day in days.items()),
        *(
            entry("AllergyIntolerance", name, code=coded(*code), clinicalStatus=active)
            for name, code in allergens.items()
        ),
    ]
    importer.write("chart.ndjson", [PATIENT, *resources])
    await importer.counts()
    sent = [
        *(adt("A08", 1, pid(), it, f"DG1|1||195967001^^SCT{'|' * 18}D") for it in ("V1", "V2")),
        *(
            message("VXU^V04", 1, pid(), f"RXA|0|1|{day}||{code}^^CVX{'|' * 16}D")
            for day, code in (("20230201", "03"), ("20230220", "08"), ("20230101", "03"))
        ),
        *(message("ADT^A60", 1, pid(), f"IAM|1|DA|{it}^^RXNORM|||D") for it in "12"),
    ]
    assert await deliver(ward, sent) == sent[-1:]
    stored = await ward.stored("Condition", "Immunization", "AllergyIntolerance")
    withdrawn = [each for each in stored if "entered-in-error" in str(each)]
    names = {it["value"] for each in withdrawn for it in each["identifier"] if "system" not in it}
    assert names == {"diagnosis", "dose", "allergy"}
