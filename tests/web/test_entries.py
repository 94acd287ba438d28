"""An entry drops nothing, and shows what a prescriber would act on without a click."""

import json
import random
import re
from collections.abc import Iterator
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from chain.exact_json import parse
from gateway.repository.summary.text import dosage_lines
from tests.network.gateways import A, Gateways
from tests.web.checks import check
from tests.web.harness import ROOT, Consortium, Devices, wait
from tests.web.patients import Patient, shows
from tests.web.record_view import Json, coded, damaged, quantity, result, section, show

CURRENT = json.loads((ROOT / "tests/vectors/current.json").read_bytes())
DOSAGES = json.loads((ROOT / "tests/vectors/dosage.json").read_bytes())["cases"]
OPENED_TEXTS = """async (resources) => {
    const {h, render} = await import("preact");
    const {Resource} = await import("/app/lib/fhir.js");
    const box = document.createElement("div");
    render(JSON.parse(resources).map((resource) => h(Resource, {resource})), box);
    for (const each of box.querySelectorAll("details")) {
        each.open = true;
        each.dispatchEvent(new Event("toggle"));
    }
    await new Promise((resolve) => setTimeout(resolve));
    return [...box.children].map((each) => each.textContent);
}"""
DAY = re.compile(r"\d{4}-\d\d-\d\d")


def named(text: str) -> Json:
    return {"text": text}


def order(name: str, *dosages: Json) -> Json:
    base = {"resourceType": "MedicationRequest", "status": "active", "intent": "order"}
    return base | {"medicationCodeableConcept": named(name), "dosageInstruction": list(dosages)}


def dose(mg: int, unit: str = "d", **repeat: Any) -> Json:
    timing = {"repeat": {"frequency": 1, "period": 1, "periodUnit": unit} | repeat}
    return {"doseAndRate": [{"doseQuantity": quantity(mg)}], "timing": timing}


def in_words(text: str) -> str:
    return DAY.sub(lambda day: f"{date.fromisoformat(day[0]):%-d %B %Y}", text)


def test_agrees_with_the_gateway_on_what_is_current(page: Page) -> None:
    script = """async ({now, cases}) => {
        const {isCurrent} = await import("/app/record/current.js");
        return cases.filter((it) => isCurrent(it.resource, Date.parse(now)) !== it.current);
    }"""
    assert page.evaluate(script, CURRENT) == []


def generated_dosage(rng: random.Random) -> Json:
    def some(**choices: list[Any]) -> Json:
        return {name: rng.choice(each) for name, each in choices.items() if rng.random() < 0.4}

    amounts = [quantity(0.5), quantity(1, "d"), quantity(2, "hrs", code="h"), {"value": 2}]
    amounts += [quantity(5, comparator=each) for each in ("<", ">=")]
    ranges = [some(low=amounts, high=amounts)]
    ratios = [{"numerator": rng.choice(amounts), "denominator": rng.choice(amounts)}]
    events = ["MORN.early", "NOON", "NIGHT", "HS", "PHS", "WAKE", "ACM", "PC", "CV"]
    repeat = some(
        when=[rng.sample(events, count) for count in (1, 2)],
        offset=[0, 1, 30],
        dayOfWeek=[["mon"], ["tue", "sun"]],
        timeOfDay=[["08:00:00"], ["08:30:15", "20:00:00"]],
        boundsRange=ranges,
    )
    for name in ("frequency", "period", "duration", "count"):
        repeat |= some(**{name: [1, 2], f"{name}Max": [2, 3]})
    repeat |= {name: rng.choice(["h", "d", "wk"]) for name in ("periodUnit", "durationUnit")}
    doses = [
        some(doseQuantity=amounts, rateRatio=ratios, type=[named("Ordered")]),
        some(rateRange=ranges, doseRange=ranges, type=[named("Calculated")]),
    ]
    return {"timing": {"repeat": repeat}, "route": named("Oral")} | some(
        sequence=[1, 2, 10],
        doseAndRate=[doses[:1], doses],
        site=[{"coding": [{"code": "1"}, {"code": "2", "display": "Left arm"}]}],
        asNeededBoolean=[True, False],
        maxDosePerPeriod=ratios,
        text=["Oral", "at bedtime"],
    )


def test_agrees_with_the_gateway_on_dosages(page: Page) -> None:
    rng = random.Random(0)
    cases = [each["dosages"] for each in DOSAGES]
    cases += [[generated_dosage(rng), generated_dosage(rng)] for _ in range(500)]
    script = """async (cases) =>
        JSON.parse(cases).map((await import("/app/record/dosage.js")).dosageLines)"""
    parsed: Any = parse(json.dumps({"cases": cases}).encode())
    for case, lines in zip(parsed["cases"], page.evaluate(script, json.dumps(cases)), strict=True):
        assert lines == [in_words(each) for each in dosage_lines(case)]
        assert "every 1 day" not in str(lines)


DOSES = "<span class='old'>10 mg</span> 5 mg"
STYLED = "[In the original, some of this text may be hidden or crossed out.]"


@pytest.mark.parametrize(
    ("markup", "words"),
    [
        ("Give <del>50</del> 1<b>0</b> mg", "Give [crossed out: 50] 10 mg"),
        ("<i style='text-decoration:line-through'><i>5</i>0</i>5 mg", "[crossed out: 50]5 mg"),
        ("10<sup class='a'>9</sup>/L &micro;g", "10^9/L µg"),
        ("Give <b title='K>5'>2</b><!-- > 0 --><script>0</script> mg", "Give 2 mg"),
        ("<section>Day 1</section><section>5 mg</section>", "Day 1 5 mg"),
        ("<tr><td>1</td><td/><td>5</td></tr>", "| 1 | | 5"),
        ("<input type=checkbox>HIV <input checked type='radio'>Gout", "☐ HIV ☑ Gout"),
        ("<![CDATA[a <b or c> d]]>", "a <b or c> d"),
        ("Give &#x202e;15 mg", "Give 15 mg"),
        ("<span class='strikethrough'>50</span> 5 mg", "[crossed out: 50] 5 mg"),
        (f"<style>.old {{text-decoration: line-through}}</style>{DOSES}", f"{STYLED} 10 mg 5 mg"),
        (f"{DOSES}<LINK href=a.css REL='Stylesheet'>", f"{STYLED} 10 mg 5 mg"),
        (f"<?xml-stylesheet href='a.css'?>{DOSES}", f"{STYLED} 10 mg 5 mg"),
        ("<span hidden>10 mg</span> 5 mg", f"{STYLED} 10 mg 5 mg"),
        ("<span style='DISPLAY : none'>10 mg</span> 5 mg", f"{STYLED} 10 mg 5 mg"),
        ("<span style='visibility:hidden'>10 mg</span> 5 mg", f"{STYLED} 10 mg 5 mg"),
        ("<span style='font-size:0px'>10 mg</span> 5 mg", f"{STYLED} 10 mg 5 mg"),
        ("<template>10 mg</template> 5 mg", f"{STYLED} 10 mg 5 mg"),
        (DOSES, "10 mg 5 mg"),
        ("<p title='a hidden b' style='overflow:hidden;font-size:0.9em'>hidden</p>", "hidden"),
        ("<!-- <style></style> --><input type=hidden>5 mg", "5 mg"),
    ],
)
def test_markup_keeps_its_meaning_as_text(page: Page, markup: str, words: str) -> None:
    record = show(page, order("A") | {"text": {"status": "additional", "div": markup}})
    assert " ".join(record.locator("dd").inner_text().split()) == words


def test_modifiers_are_marked_on_collapsed_rows(page: Page) -> None:
    modified = {"modifierExtension": [{"url": "urn:x:of-donor", "valueBoolean": True}]}
    visit = {"resourceType": "Encounter", **modified}
    record = show(page, result("2020", modified, valueQuantity=quantity(5)), visit)
    assert record.inner_text().count("changes the meaning") == 2


def test_care_plan_activities_read_as_instructions(page: Page) -> None:
    walk = {"status": "scheduled", "scheduledString": "Daily", "description": "Walk"}
    lift = {"code": named("Lifting"), "doNotPerform": True}
    lift |= {"scheduledPeriod": {"end": "2021", "start": "2020"}}
    activities = [{"detail": walk | {"doNotPerform": False}}, {"detail": lift}]
    record = show(page, {"resourceType": "CarePlan", "activity": activities})
    assert record.locator("dd").all_inner_texts() == [
        "Walk · Scheduled · When: Daily",
        "Must not be given or done · Lifting · When: from 2020, until 2021",
    ]


def facts_in(value: Any, name: str = "") -> Iterator[str]:
    """Yields each text, number and date in `value`, as an English page writes it."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield from facts_in(each, key)
    elif isinstance(value, list):
        for each in value:
            yield from facts_in(each, name)
    elif isinstance(value, str) and re.fullmatch(rf"{DAY.pattern}(T.+)?", value):
        yield from (in_words(value[:10]), value[11:16])
    elif name == "div":
        yield from re.findall(r"\w+", re.sub(r"<[^>]*>|&#?\w+;", " ", value))
    elif type(value) in {int, float}:
        yield str(value).removesuffix(".0")
    elif isinstance(value, str) and name not in {"resourceType", "data"}:
        yield value


def test_every_text_quantity_and_date_is_in_its_entry(page: Page, fhir: Path) -> None:
    for name in ("Buster_Hoeger", "Clemente_Kreiger", "Liz_Conn"):
        entries = json.loads((fhir / f"{name}.json").read_bytes())["entry"]
        resources = [each["resource"] for each in entries]
        texts = page.evaluate(OPENED_TEXTS, json.dumps(resources))
        for resource, text in zip(resources, texts, strict=True):
            assert [each for each in facts_in(resource) if each not in text] == []


def test_elements_are_shown_unless_they_are_known_to_be_minor(page: Page) -> None:
    modifier = [{"url": "https://example.org/only-if", "valueString": "INR below 3"}]
    drug = {"resourceType": "Medication", "id": "m", "form": named("Depot injection")}
    drug |= {"ingredient": [{"itemCodeableConcept": named("Haloperidol")}]}
    narrative = {"status": "additional", "div": "<div><b onclick='x()'>K &lt; 3</b></div>"}
    record = show(
        page,
        order("A", dose(1) | {"modifierExtension": modifier}) | {"intent": "proposal"},
        order("B") | {"substitution": {"allowedBoolean": False}, "novelElement": "Unforeseen"},
        order("C") | {"text": narrative, "identifier": [{"value": "Order-77"}]},
        order("") | {"medicationReference": {"reference": "#m"}, "contained": [drug]},
        order("") | {"medicationReference": {"reference": "Medication/gone"}},
        {
            "resourceType": "Procedure",
            "bodySite": [named("Left kidney")],
            "performedString": "Age 9",
        },
        {"resourceType": "Device", "type": named("Pacemaker"), "safety": [named("MR unsafe")]},
        *({"resourceType": "Procedure", "performedDateTime": "2020"} for _ in range(3)),
        *(result("2020") for _ in range(25)),
        result("2021", code=named("Glucose"), note=[named("Hemolyzed")]),
        result("2020", code=named("Glucose"), specimen={"display": "Spinal fluid"}),
    ).inner_text()
    wanted = (
        *("INR below 3", "Proposal", "Allowed: no", "Unforeseen", "K < 3", "Haloperidol"),
        *(
            "Depot injection",
            "name was erased or is not available",
            "Left kidney",
            "Age 9",
            "MR unsafe",
        ),
        *("Hemolyzed", "Spinal fluid"),
    )
    assert [each for each in wanted if each not in record] == []
    assert "Order-77" not in record


def test_malformed_entries_do_not_break_the_page(page: Page) -> None:
    orders = [order("A", it) for case in DOSAGES for it in damaged(case["dosages"][0])]
    deep = json.loads('{"a":[' * 200 + "1" + "]}" * 200)
    resources = [*orders, deep, {"constructor": {"__proto__": 1}, "text": {"div": "&#99999999;<"}}]
    texts = page.evaluate(OPENED_TEXTS, json.dumps(resources))
    assert len(texts) == len(resources)
    assert [each for each in texts if re.search(r"undefined|NaN|\[object", each)] == []


@pytest.fixture(scope="module")
def shared_drug(consortium: Consortium) -> Json:
    public = {"tag": [{"system": "urn:medlock:category", "code": "public"}]}
    drug = {"resourceType": "Medication", "meta": public, "code": named("Phenprocoumon")}
    created = wait(Gateways(consortium).create(A, drug | {"form": named("Scored tablet")}))
    return {"reference": f"Medication/{created.hex()}"}


TEXTS = {
    "en-GB": (
        *("Medicines", "Conditions", "Severity: Severe", "15 mg, once a week, on Monday"),
        *("Step 1: 40 mg, once a day, for 3 days", "Step 2: 20 mg, once a day"),
    ),
    "de-DE": (
        *("Medikamente", "Erkrankungen", "Schweregrad: Schwer", "einmal pro Woche, am Montag"),
        *("Schritt 1: 40 mg, einmal täglich, für 3 Tage", "Schritt 2: 20 mg, einmal täglich"),
    ),
}


def test_clinician_and_patient_read_what_was_posted(
    consortium: Consortium, devices: Devices, shared_drug: Json
) -> None:
    patient = Patient(consortium, devices)
    reaction = {"substance": named("Cefazolin"), "manifestation": [named("Anaphylaxis")]}
    first = dose(40, boundsDuration=quantity(3, "d")) | {"sequence": 1}
    shared = order("", dose(3)) | {"medicationReference": shared_drug}
    del shared["medicationCodeableConcept"]
    condition = {"resourceType": "Condition", "recordedDate": "2001"}
    resolved = coded("resolved", "http://terminology.hl7.org/CodeSystem/condition-clinical")
    active = coded("active", "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical")
    allergy = {"resourceType": "AllergyIntolerance", "clinicalStatus": active}
    mother = {"relationship": named("Mother"), "condition": [{"code": named("Breast cancer")}]}
    resources: list[Json] = [
        shared,
        order("Prednisone", dose(20) | {"sequence": 2}, first),
        order("Methotrexate", dose(15, "wk", dayOfWeek=["mon"])),
        order("Enoxaparin", dose(40, boundsPeriod={"end": "2019-03-10"})),
        condition | {"code": named("Epilepsy")},
        condition | {"code": named("Sprain"), "recordedDate": "2024", "clinicalStatus": resolved},
        allergy | {"reaction": [reaction | {"severity": "severe"}]},
        {"resourceType": "FamilyMemberHistory", "status": "completed"} | mother,
    ]
    for each in resources:
        link = "patient" if each in resources[-2:] else "subject"
        wait(Gateways(consortium).create(A, each | {link: {"reference": f"Patient/{patient.id}"}}))
    clinician = consortium.new_staff("clinician", "hospital-a")
    views = {patient.name: "patient/record", clinician: f"clinician/read?patient={patient.id}"}
    for locale, (medicines, conditions, *texts) in TEXTS.items():
        for user, path in views.items():
            tab = devices.new(locale=locale)
            tab.goto(devices.url(user, path))
            for title in ("Phenprocoumon", "Cefazolin", "Mother: Breast cancer"):
                expect(tab.get_by_role("heading", name=title)).to_be_visible()
            shows(tab, *texts, "Anaphylaxis", "Scored tablet")
            expect(section(tab, medicines)).not_to_contain_text("Enoxaparin")
            expect(section(tab, conditions).first).to_contain_text("Epilepsy")
        expect(section(tab, conditions).first).not_to_contain_text("Sprain")
        expect(section(tab, medicines).locator("h3")).to_have_count(5)
    tab.locator(".resource summary").first.click()
    check(tab)
