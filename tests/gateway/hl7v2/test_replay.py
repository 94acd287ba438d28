"""A record is its messages in the order of their events, in whatever order they arrive."""

import json
import random
import re
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import permutations, product
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import canonical
from gateway.fhir.names import EVENT_TIME
from gateway.hl7v2 import statements
from gateway.hl7v2.resources import MESSAGE_TIME
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, at, message, open_ward, oru, pid, with_keys
from tests.gateway.hl7v2.messages import Store, frame, segment
from tests.support import campaign

Step = tuple[str, ...]
"""An event and the segments that follow the PID. `#` stands for the story's own number."""


def iam(action: str, **fields: str) -> Step:
    return "ADT^A60", segment("IAM", f3="PEN^Penicillin", f6=action, **fields)


def visit(trigger: str, *more: str, **fields: str) -> Step:
    return f"ADT^{trigger}", segment("PV1", f19="V#", **fields), *more


def diagnosis(kind: str, **fields: str) -> Step:
    return visit("A08", segment("DG1", f3="J18^Pneumonia^I10", f6=kind, **fields))


def result(status: str, value: str, *more: str) -> Step:
    report = segment("OBR", f3="F#", f4="P", f7=at(0), f25=status.replace("W", "C"))
    return "ORU^R01", report, segment("OBX", f2="NM", f3="K", f5=value, f11=status), *more


def order(control: str, dose: str = "") -> Step:
    drug = [f"RXE||a^a^RXNORM|{dose}||mg"] if dose else []
    return "RDE^O11", f"ORC|{control}|P#", *drug


def dose(action: str, lot: str, status: str = "CP") -> Step:
    given = segment("RXA", f3="20230201", f5="03^MMR^CVX", f15=lot, f20=status, f21=action)
    return "VXU^V04", "ORC|RE||O#", given


def document(trigger: str, status: str = "", text: str = "") -> Step:
    body = [f"OBX|1|TX|T||{text}"] if text else []
    return f"MDM^{trigger}", segment("TXA", f2="DS", f12="D#", f17=status), *body


STEPS: dict[str, list[Step]] = {
    "allergy": [
        iam("A", f2="DA"),
        iam("U", f4="SV", f5="Anaphylaxis"),
        iam("U", f17="C"),
        iam("U", f17="I"),
        iam("U", f5='""'),
    ],
    "visit": [
        visit("A01", f2="I", f3="East", f44=at(0)),
        visit("A02", f3="West"),
        visit("A08", f7="7^Lee"),
        visit("A03", f45=at(59)),
        visit("A13"),
    ],
    "diagnosis": [diagnosis("A", f5="20230101"), diagnosis("F"), diagnosis("", f16="7^Lee")],
    "result": [
        result("P", "6.9", "NTE|1||Hemolyzed"),
        result("F", "4.1", "OBX|2|NM|NA||140||||||F"),
        result("C", "4.4"),
    ],
    "order": [order("NW", "1"), order("XO", "2"), order("HD"), order("RL"), order("DC")],
    "dose": [dose("A", "L1"), dose("U", "L2"), dose("U", "", "NA"), dose("A", "L3")],
    "document": [
        document("T02", "PA", "first"),
        document("T08", "", "edited"),
        document("T06", "", "addendum"),
        document("T03", "LA"),
    ],
}
WITHDRAWALS: dict[str, Step] = {
    "allergy": iam("D"),
    "visit": visit("A11"),
    "diagnosis": diagnosis("", f21="D"),
    "result": result("W", "4.1"),
    "order": order("CA"),
    "dose": dose("D", "L2"),
    "document": document("T11"),
}


def without_times(resource: Any) -> Any:
    extensions = resource.get("extension", ())
    kept = [other for other in extensions if other["url"] not in (EVENT_TIME, MESSAGE_TIME)]
    return resource | {"extension": kept}


def in_memory(messages: Sequence[bytes]) -> dict[str, bytes]:
    resources = Store(*messages).resources
    chart = {name: without_times(found) for name, found in resources.items()}
    for found in chart.values():
        for name in re.findall(r"urn:uuid:[-\w]+", canonical(found).decode()):
            assert name in resources
    # An earlier text of a document is stored only if it ever was the latest.
    return {name: canonical(found) for name, found in chart.items() if "data" not in found}


@pytest.mark.slow
@pytest.mark.parametrize("kind", STEPS)
def test_every_order_of_a_story_gives_the_same_chart(kind: str) -> None:
    steps = [*STEPS[kind], WITHDRAWALS[kind]]
    stories = [story for size in (2, 3, 4) for story in product(steps, repeat=size)]
    chooser = random.Random(f"{campaign.seed()}/{kind}")
    for story in chooser.sample(stories, min(len(stories), campaign.rounds(12))):
        sent = [frame(*step, at=at(minute)) for minute, step in enumerate(story, 1)]
        expected = in_memory(sent)
        for arrivals in permutations(sent):
            assert in_memory(arrivals) == expected, arrivals


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


Chart = dict[str, list[Any]]
TYPES = (
    *("AllergyIntolerance", "Encounter", "Condition", "DiagnosticReport", "Observation"),
    *("MedicationRequest", "Immunization", "DocumentReference"),
)


async def tell(
    ward: Ward, number: int, story: Sequence[Step], arrivals: Sequence[int]
) -> tuple[list[str], Chart]:
    """Sends a story about a new patient. Returns the answers, and their chart without its IDs."""
    earlier = await ward.people("Patient")
    person, answers = pid(str(number), born=f"{1900 + number}0101"), []
    for position in arrivals:
        event, *segments = (text.replace("#", f"-{number}-") for text in story[position])
        answers.append(await ward.send(message(event, position + 1, person, *segments)))
    stored = await ward.stored(*TYPES, "Binary")
    names = {found["id"]: found.get("data", found["resourceType"]) for found in stored}
    chart: Chart = {}
    for found in stored:
        if found["person"] not in earlier and found["resourceType"] in TYPES:
            hidden = dict.fromkeys(("id", "person", "meta", "identifier"))
            text = json.dumps(without_times(found) | hidden, sort_keys=True)
            text = re.sub(r"[0-9a-f][-0-9a-f]{31,}", lambda name: names.get(name[0], ""), text)
            chart.setdefault(found["resourceType"], []).append(text.replace(f"-{number}-", ""))
    return answers, {kind: list(map(json.loads, sorted(texts))) for kind, texts in chart.items()}


def listing(*names: str) -> Step:
    return visit("A08", *(f"AL1|1||^{name}" for name in names))


def diagnoses(trigger: str, *names: str) -> Step:
    return visit(trigger, *(f"DG1|1||{name}^{name}^I10|||F" for name in names))


def verified(chart: Chart) -> dict[str, str]:
    return {
        found["code"]["text"]: found["verificationStatus"]["coding"][0]["code"]
        for found in chart["Condition"]
    }


def statuses(kind: str) -> Callable[[Chart], object]:
    return lambda chart: [found["status"] for found in chart[kind]]


CANCELED_REPORT: Step = ("ORU^R01", segment("OBR", f3="F#", f4="P", f7=at(0), f25="X"))
STORIES: dict[str, tuple[list[Step], Callable[[Chart], object], object]] = {
    "anaphylaxis": (
        STEPS["allergy"][:3],
        lambda chart: chart["AllergyIntolerance"][0]["reaction"][0]["manifestation"],
        [{"text": "Anaphylaxis"}],
    ),
    "transfer": (STEPS["visit"][:3], statuses("Encounter"), ["in-progress"]),
    "result": (STEPS["result"], lambda chart: len(chart["DiagnosticReport"][0]["result"]), 2),
    "held order": (STEPS["order"][:3], statuses("MedicationRequest"), ["on-hold"]),
    "dose not given": (STEPS["dose"][:3], statuses("Immunization"), ["not-done"]),
    "letter": (
        STEPS["document"][:3],
        lambda chart: len(chart["DocumentReference"][0]["content"]),
        2,
    ),
    "canceled report": (
        [result("P", "6.9"), result("F", "4.1"), CANCELED_REPORT],
        statuses("Observation"),
        ["cancelled"],
    ),
    "new diagnoses": (
        [diagnoses("A01", "C34", "E11"), diagnoses("A08", "J18", "C34"), diagnoses("A08", "J18")],
        verified,
        {"C34": "entered-in-error", "E11": "entered-in-error", "J18": "confirmed"},
    ),
}


@pytest.mark.parametrize("name", STORIES)
@pytest.mark.long
async def test_the_gateway_stores_the_same_chart_in_every_order(ward: Ward, name: str) -> None:
    story, view, expected = STORIES[name]
    charts = []
    for number, arrivals in enumerate(permutations(range(len(story)))):
        answers, chart = await tell(ward, number, story, arrivals)
        assert set(answers) <= {"AA", "AA hl7v2.kept_both"}, arrivals
        assert view(chart) == expected, arrivals
        charts.append(chart)
        assert chart == charts[0], arrivals
    assert (ward.accesses, await ward.not_applied()) == (0, 0)


@pytest.mark.long
async def test_a_deleted_dose_is_withdrawn_in_every_order(ward: Ward) -> None:
    """A withdrawal erases the record's messages, so one that comes after it cannot be replayed."""
    story = [*STEPS["dose"][:2], WITHDRAWALS["dose"]]
    for number, arrivals in enumerate(permutations(range(3))):
        listed = await ward.not_applied()
        _, chart = await tell(ward, number, story, arrivals)
        assert statuses("Immunization")(chart) == ["entered-in-error"], arrivals
        assert await ward.not_applied() == listed or arrivals[-1] != 2


@pytest.mark.long
async def test_a_canceled_admission_takes_its_diagnoses_and_measurements_along(ward: Ward) -> None:
    weight, implant = "OBX|1|NM|WT||140|kg", "OBX|2|ST|30959-1^^LN||L77||||||F"
    admission = (*diagnoses("A01", "C34"), "AL1|1||^Kiwi", weight, implant)
    for number, arrivals in enumerate(permutations(range(3))):
        story = [admission, visit("A11"), diagnoses("A08", "C34")]
        _, chart = await tell(ward, number, story, arrivals)
        assert verified(chart) == {"C34": "entered-in-error"}, arrivals
        results = {found.get("valueString", ""): found["status"] for found in chart["Observation"]}
        assert results == {"": "entered-in-error", "L77": "final"}
        (allergy,) = chart["AllergyIntolerance"]
        assert allergy["clinicalStatus"]["coding"][0]["code"] == "active"


async def test_an_older_list_adds_to_an_allergy_that_is_no_longer_listed(ward: Ward) -> None:
    story = [listing("Kiwi"), listing("Kiwi||Hives"), listing("Latex")]
    answers, chart = await tell(ward, 0, story, (0, 2, 1))
    kiwi, latex = sorted(chart["AllergyIntolerance"], key=lambda found: found["code"]["text"])
    assert (set(answers), kiwi["reaction"]) == ({"AA"}, [{"manifestation": [{"text": "Hives"}]}])
    assert ["No longer listed" in str(found) for found in (kiwi, latex)] == [True, False]


async def test_the_summary_follows_the_latest_lists(ward: Ward) -> None:
    patient = await with_keys(ward)

    async def summary(minute: int, step: Step) -> list[bool]:
        event, *segments = step
        await ward.accept(message(event, minute, pid(), *segments))
        await ward.harness.settled()
        document = (await ward.harness.a.get(f"/Patient/{patient.hex()}/$summary")).document
        narrative = str(document["entry"][0])
        return [text in narrative for text in ("C34", "J18", "Kiwi", "No longer listed")]

    kiwi, latex = listing("Kiwi")[-1], listing("Latex")[-1]
    assert await summary(1, (*diagnoses("A01", "C34"), kiwi)) == [True, False, True, False]
    assert await summary(2, (*diagnoses("A08", "J18"), latex)) == [False, True, True, True]
    added = visit("A08", segment("DG1", f3="C34^C34^I10", f21="A"), kiwi, latex)
    assert await summary(3, added) == [True, True, True, False]
    assert await summary(4, visit("A11")) == [False, False, True, False]


async def test_a_list_does_not_withdraw_a_diagnosis_that_staff_have_restored(ward: Ward) -> None:
    await with_keys(ward)
    cancer, pneumonia = diagnoses("A01", "C34")[-1], diagnoses("A08", "J18")[-1]
    await ward.accept(adt("A01", 1, pid(), "V1", cancer), adt("A08", 2, pid(), "V1", pneumonia))
    (omitted,) = (found for found in await ward.stored("Condition") if "note" in found)
    hospital, path = ward.harness.a, f"/Condition/{omitted['id']}"
    restored = (await hospital.get(path)).document
    del restored["verificationStatus"], restored["note"]
    assert (await hospital.put(path, restored)).status == 200
    before = ward.versions()
    await ward.accept(adt("A08", 3, pid(), "V1", pneumonia).replace(b"|2023", b"|2093"))
    assert ward.versions() == before


async def test_an_older_message_only_adds_to_what_staff_have_edited(ward: Ward) -> None:
    await with_keys(ward)
    await ward.accept(oru(2, pid(), "O1", K="2"))
    (stored,) = await ward.stored("Observation")
    hospital, path = ward.harness.a, f"/Observation/{stored['id']}"
    edited = (await hospital.get(path)).document | {"valueString": "edited"}
    assert (await hospital.put(path, edited)).status == 200
    await ward.accept(oru(4, pid(), "O1", K="4"))
    await ward.accept(oru(3, pid(), "O1", K="3", NA="new"))
    assert await ward.not_applied() == 1
    assert sorted(found["valueString"] for found in await ward.stored("Observation")) == [
        "4",
        "new",
    ]
    (report,) = await ward.stored("DiagnosticReport")
    assert len(report["result"]) == 2
    await ward.accept(oru(1, pid(), "O1", K="4"))
    assert await ward.not_applied() == 1, "it says nothing new"


@pytest.mark.long
async def test_a_record_with_too_many_messages_is_not_replayed(ward: Ward) -> None:
    for minute in range(3, statements.SOURCES_MAX + 3):
        await ward.accept(adt("A08", minute, pid(), "V1"))
    for minute, name in enumerate(("East", "West")):
        await ward.accept(adt("A02", minute, pid(), "V1", ward=name))
        assert await ward.not_applied() == minute
    (stored,) = await ward.stored("Encounter")
    assert stored["location"] == [{"location": {"display": "East"}}]
