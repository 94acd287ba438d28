"""The record view never shows a wrong value, and never claims more than it has read."""

import base64
import json
import re
from hashlib import sha256
from pathlib import Path
from typing import Any

from playwright.sync_api import Page, Route, expect

from chain.exact_json import canonical
from client.crypto.content import content_id_of, seal_content
from client.crypto.label import label_of
from ledger.schema.person import PatientMerge
from tests.gateway.hl7v2.messages import OBR, Store, frame
from tests.network.gateways import A, Gateways
from tests.support.campaign import rounds
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, press, shows
from tests.web.record_view import (
    Json,
    coded,
    damaged,
    quantity,
    result,
    section,
    show,
)

ROWS = """(rows) => rows.map((row) =>
    [...row.querySelectorAll(".value > *")].map((each) => each.textContent).join(" | "))"""
POINTS = """(plots) => plots.flatMap(({plot}) =>
    plot.data.slice(1).map((line) => line.filter((value) => value !== undefined)))"""
COUNT_DECRYPTIONS = """window.most = 0;
if (crypto.subtle) {
    const {port1, port2} = new MessageChannel(), decrypt = crypto.subtle.decrypt;
    let count = 0;
    port1.onmessage = () => (count = 0);
    SubtleCrypto.prototype.decrypt = function (...given) {
        if (!count) port2.postMessage(null);
        most = Math.max(most, ++count);
        return decrypt.apply(this, given);
    };
}"""
"""Sets `most` to the most decryptions that kept the page from handling an event."""
WOMAN = {"resourceType": "Patient", "gender": "female", "birthDate": "1980-06-15"}


def limits(low: float | None, high: float | None, unit: str = "mg", **more: Any) -> Json:
    ends = {"low": low, "high": high}
    return {end: quantity(it, unit) for end, it in ends.items() if it is not None} | more


def measured(value: float, *ranges: Json, unit: str = "mg", **more: str) -> Json:
    return {"valueQuantity": quantity(value, unit, **more), "referenceRange": list(ranges)}


def pressure(upper: float, lower: float, *ranges: Json, **more: str) -> Json:
    parts = {
        "8462-4": measured(lower, unit="mm[Hg]"),
        "8480-6": measured(upper, *ranges, unit="mm[Hg]", **more),
    }
    return {"component": [{"code": coded(code)} | part for code, part in parts.items()]}


VALUE_TYPES: list[tuple[Json, str, str]] = [
    ({"valueQuantity": quantity(74.23527345209692)}, "74.2 mg", " | High"),
    ({"valueCodeableConcept": {"text": "Never smoker"}}, "Never smoker", ""),
    ({"valueString": "cloudy"}, "cloudy", ""),
    ({"valueBoolean": False}, "no", ""),
    ({"valueInteger": 0}, "0", " | Low"),
    ({"valueRange": limits(3, 5.5)}, "3 to 5.5 mg", ""),
    (
        {
            "valueRatio": {
                "numerator": {"value": 1, "comparator": "<"},
                "denominator": {"value": 64},
            }
        },
        "< 1 : 64",
        "",
    ),
    ({"valueSampledData": {"data": "1 2 E"}}, "a recording of 3 values", ""),
    ({"valueTime": "07:30:00"}, "07:30:00", ""),
    ({"valueDateTime": "2024-03-04T23:30:00-05:00"}, "4 March 2024, 23:30 UTC-05:00", ""),
    ({"valuePeriod": {"start": "2024-03", "end": "2025"}}, "March 2024 – 2025", ""),
    ({"dataAbsentReason": {"text": "Sample lost"}}, "no value", ""),
]
"""Each `value[x]`, its text, and the mark that the range from 1 to 9 adds."""
MEN, WOMEN = ({"appliesTo": [coded(code, "sct")]} for code in ("248153007", "248152002"))
CASES: list[tuple[Json, str]] = [
    *((value, text) for value, text, _ in VALUE_TYPES),
    *(
        (value | {"referenceRange": [limits(1, 9, "")]}, text + mark)
        for value, text, mark in VALUE_TYPES
    ),
    (measured(1.025), "1.025 mg"),
    (measured(123456.789), "123457 mg"),
    (measured(1e308), "1 × 10³⁰⁸ mg"),
    (measured(-2.5e-9), "-2.5 × 10⁻⁹ mg"),
    (measured(5.000412, limits(1, 5)), "5.0004 mg | High"),
    (measured(4.999612, limits(1, 5)), "4.9996 mg"),
    (measured(199.99612, {"text": "<200"}), "199.996 mg"),
    (measured(-2.000412, {"text": "-2 to 1,000"}), "-2.0004 mg"),
    (measured(5, limits(5, 5)), "5 mg"),
    (measured(0.1234567, comparator="<="), "≤ 0.1234567 mg"),
    (measured(5, limits(5, 9), comparator="<"), "< 5 mg | Low"),
    (measured(5, limits(5, 9), comparator="<="), "≤ 5 mg"),
    (measured(20, limits(5, 9), comparator="<"), "< 20 mg"),
    (measured(2, limits(5, 9), comparator=">"), "> 2 mg"),
    (measured(9, limits(5, 9), comparator=">"), "> 9 mg | High"),
    (measured(20, limits(5, 9, "g")), "20 mg"),
    (measured(20, {"high": quantity(9, code="g")}, code="mg"), "20 mg"),
    (measured(20, limits(5, 9, **MEN)), "20 mg"),
    (measured(20, limits(25, 30, **MEN), limits(5, 9, **WOMEN)), "20 mg | High"),
    (measured(20, limits(5, 9, age=limits(44, None, "a"))), "20 mg"),
    (measured(20, limits(5, 9, age=limits(18, 43, "a"))), "20 mg | High"),
    (measured(20, limits(5, 9), limits(10, 30)), "20 mg"),
    (measured(7, limits(9, 5)), "7 mg"),
    (measured(20, limits(5, 9, type=coded("luteal"))), "20 mg"),
    (measured(20) | {"interpretation": [coded("LL")]}, "20 mg | Critical"),
    (measured(20) | {"status": "preliminary"}, "20 mg | Preliminary"),
    (measured(61, unit="mL/min/{1.73_m2}"), "61 mL/min/1.73 m²"),
    (measured(7, unit="10*3/uL"), "7 × 10³/µL"),
    (measured(37, unit="Cel"), "37 °C"),
    (measured(7, unit=""), "7"),
    (pressure(151.912345, 94.712345), "152/95 mmHg"),
    (pressure(140.00312, 95.12345, limits(90, 140, "mm[Hg]")), "140.003/95 mmHg | High"),
    (
        pressure(250, 95, comparator=">"),
        "Lower blood pressure: 95 mmHg; Upper blood pressure: > 250 mmHg",
    ),
]


def chart_lines(page: Page, test: str = "Total cholesterol") -> list[list[float | None]]:
    """Opens a test's row, and returns the values that each line was drawn from."""
    page.locator("summary", has_text=test).click()
    expect(page.locator(".plot canvas")).not_to_have_count(0)
    loaded(page)
    return list(page.locator(".plot[role=img]").evaluate_all(POINTS))


def test_every_value_type_with_and_without_a_range(page: Page) -> None:
    tests = [result("2024-06-14", it, code={"text": f"{n}"}) for n, (it, _) in enumerate(CASES)]
    show(page, *reversed(tests), WOMAN)
    press(page, "Show earlier ones")
    rows = section(page, "Test results").locator("summary")
    expect(rows).to_have_count(len(CASES))
    assert rows.evaluate_all(ROWS) == [text for _, text in CASES]
    rows.first.click()
    section(page, "Test results").get_by_text("Details", exact=True).click()
    expect(page.get_by_text("74.23527345209692 mg")).to_be_visible()


def test_synthea_patients_have_no_raw_code_unit_or_number(page: Page, fhir: Path) -> None:
    patients = 0
    for file in sorted(fhir.glob("*.json")):
        document = json.loads(file.read_bytes())
        entries = document.get("entry", []) if isinstance(document, dict) else []
        # A hospital's own resources are not part of a patient's record.
        shared = ("Organization", "Practitioner")
        resources = [
            it["resource"] for it in entries if it["resource"]["resourceType"] not in shared
        ]
        if not any(each["resourceType"] == "Patient" for each in resources):
            continue
        patients += 1
        record = show(page, *resources, isFlat=True)
        titles = record.locator("h3").all_text_contents()
        assert len(titles) >= len(resources)
        codes = set(re.findall(r'"code": "([^"]+)"', json.dumps(resources)))
        names = {title.partition(": ")[0] for title in titles}
        assert not names & (codes | {"Entry"})
        raw = r"\d\.\d{4}|[{}]|10\*|mm\[|/$|/\n|\(code |undefined|NaN|\(procedure\)"
        assert re.findall(raw, record.inner_text()) == []
        bills = [each["total"]["value"] for each in resources if each["resourceType"] == "Claim"]
        assert all(f"Bill: US${amount:,.2f}" in titles for amount in bills)

        show(page, *resources)
        expect(section(page, "Personal details").get_by_text("Date of birth")).to_be_hidden()
        expect(section(page, "Insurance and bills")).to_have_count(0)
        visit = section(page, "Visits").locator("li").first
        visit.locator("summary").click()
        expect(visit).to_contain_text(re.compile(r"Bill: US\$.*Provider\w"))
    assert patients >= 3


def test_chart_has_only_true_points_and_one_unit(page: Page) -> None:
    show(
        page,
        result("2020-01-01", measured(1, limits(0, 5))),
        result("2021-01-01T00:30:00+14:00", measured(7, limits(0, 9)), by="B"),
        result("2020-12-31T12:00:00Z", measured(6, limits(0, 5))),
        result("2019-06-01", measured(5)),
        result("2019-01-01", measured(2, limits(0, 5, "g"), unit="g")),
        result("2018-01-01", measured(3, code="ug")),
        result("2017-01-01", measured(4, comparator="<")),
        result("2016", measured(8)),
        result("2015-02-31", measured(9)),
        result(None, measured(10)),
        result("2022-01-01", measured(666), status="entered-in-error"),
        result("2023-01-01", measured(666), status="cancelled"),
    )
    assert page.locator(".record summary:has(.value)").evaluate_all(ROWS) == ["6 mg | High"]
    assert chart_lines(page) == [[5, 1, 7, 6], [2], [3]]
    whose = "Total cholesterol, A, 31 December 2020; other results are marked by their own range"
    assert page.locator(".legend .band").all_inner_texts() == [f"0 to 5 mg ({whose})", "0 to 5 g"]
    page.locator(".chart summary").first.click()
    expect(page.locator(".chart td")).to_have_text(
        [
            *("31 December 2020, 12:00 UTC", "6 mg", "A · High · Reference range: 0 to 5 mg"),
            *("1 January 2021, 00:30 UTC+14:00", "7 mg", "B · Reference range: 0 to 9 mg"),
            *("1 January 2020", "1 mg", "A · Reference range: 0 to 5 mg"),
            *("1 June 2019", "5 mg", "A"),
        ]
    )
    shows(page, "4 results have no exact day or number", "Entered by mistake", "Canceled")
    assert "666" not in page.locator(".record").inner_text()


def test_different_tests_never_share_a_row(page: Page) -> None:
    unknown = coded("UNK", "http://terminology.hl7.org/CodeSystem/v3-NullFlavor")
    local = {"coding": [{"code": "1"}]}
    show(
        page,
        result("2024-01-04", measured(1), code=unknown | {"text": "Lithium"}),
        result("2024-01-03", measured(2), code=unknown | {"text": "Digoxin"}),
        result("2024-01-02", measured(3), code=local | {"text": "Urea"}),
        result("2024-01-01", measured(4), code=local | {"text": "Iron"}, by="B"),
        result("2020-01-01", measured(9)),
        result(None, measured(5), issued="2023-01-01T08:00:00Z"),
    )
    expect(page.locator(".record .value")).to_have_text([f"{n} mg" for n in range(1, 6)])


def test_a_report_from_a_feed_shows_every_result_in_order_with_its_range(page: Page) -> None:
    store = Store(
        frame(
            "ORU^R01",
            f"{OBR}|||202403010800",
            "OBX|1|NM|K^Potassium||7.4|mmol/L|3.5-5.1",
            "OBX|2|NM|T^Troponin||>1000|ng/L|<14",
            "OBX|3|ST|ORG^Organism|1|Proteus",
            "OBX|4|ST|ORG^Organism|2|Klebsiella|||A",
            "OBX|5|ST|&GDT^Text|1|No evidence of",
            "OBX|6|ST|&GDT^Text|1|embolism.",
        )
    )
    stored = (resource | {"id": urn[-36:]} for urn, resource in store.resources.items())
    resources = [json.loads(canonical(resource)) for resource in stored]
    values = ["7.4 mmol/L", "> 1000 ng/L", "Proteus", "Klebsiella", "No evidence of embolism."]
    show(page, *resources)
    rows = section(page, "Test results").locator("summary")
    expect(rows.locator("strong")).to_have_text(values)
    expect(rows.locator(".badge.bad")).to_have_text(["High", "High", "Abnormal"])
    expect(rows).to_contain_text(["Reference range: 3.5-5.1 mmol/L", "Reference range: <14 ng/L"])
    show(page, *resources, isFlat=True)
    expect(section(page, "Test results").locator("h3")).to_contain_text(values)


def test_never_shows_a_wrong_medicine_or_dose(page: Page) -> None:
    def drug(name: str, named: str) -> Json:
        return {"resourceType": "Medication", "id": named, "code": {"text": name}}

    def order(reference: str, **more: Any) -> Json:
        named = {"medicationReference": {"reference": reference}}
        return {"resourceType": "MedicationRequest", "status": "active"} | named | more

    def daily(**more: Any) -> Json:
        return {"timing": {"repeat": {"period": 1, "periodUnit": "d"} | more}}

    dose = {"doseAndRate": [{"doseQuantity": quantity(15)}]}
    dosages = [
        (
            dose | daily(frequency=2, boundsPeriod={"start": "2020"}),
            "15 mg, twice a day, from 2020",
        ),
        (dose | daily(dayOfWeek=["mon"]), "15 mg, once a day, on Monday"),
        (dose | daily(frequency=1, frequencyMax=4), "15 mg, 1 to 4 times a day"),
        (dose | daily(when=["MORN", "EVE"]), "15 mg, every day, in the morning, in the evening"),
        (dose | {"patientInstruction": "with food"}, "15 mg, with food"),
        ({"doseAndRate": [{"doseRange": limits(1, 2)}]} | daily(), "1 mg to 2 mg, once a day"),
        ({"doseAndRate": [{"rateQuantity": quantity(2, "mg/h")}]}, "at 2 mg/h"),
    ]
    show(
        page,
        *(drug("Heparin", "1"), result("2020", id="1"), drug("Insulin", "2"), drug("Iron", "2")),
        order("Medication/2"),
        order("Medication/1"),
        order(
            "#b",
            contained=[drug("Saline", "a"), drug("Morphine", "b")],
            dosageInstruction=[dosage for dosage, _ in dosages],
        ),
    )
    medicines = section(page, "Medicines")
    expect(medicines.locator("h3")).to_have_text(
        ["Morphine", "Heparin", "A medicine whose name was erased or is not available"]
    )
    expect(medicines.locator("dd")).to_have_text([text for _, text in dosages])


def test_summary_has_only_what_is_current_and_claims_only_what_it_knows(page: Page) -> None:
    def allergy(name: str, field: str, code: str) -> Json:
        return {"resourceType": "AllergyIntolerance", "code": {"text": name}, field: coded(code)}

    def medicine(status: str, **more: Any) -> Json:
        named = {"medicationCodeableConcept": {"text": f"{status} drug"}}
        return {"resourceType": "MedicationRequest", "status": status} | named | more

    past = (
        allergy("Egg", "clinicalStatus", "resolved"),
        allergy("Nuts", "verificationStatus", "refuted"),
        *map(medicine, ("stopped", "completed", "entered-in-error")),
        medicine("active", effectivePeriod={"end": "2019"}),
    )
    latex = allergy("Latex", "verificationStatus", "unconfirmed")
    record = show(page, *past, latex, medicine("on-hold"), isWhole=True)
    expect(record.locator("h3")).to_have_text(["Latex", "on-hold drug"])
    expect(record).to_contain_text("4 past or other entries")
    expect(show(page, *past, isWhole=True)).to_contain_text("No current allergies are recorded")
    for props in ({}, {"total": 7, "isWhole": True}):
        assert "are recorded" not in show(page, *past, **props).inner_text()
    for kind in (None, "Bundle", "DocumentReference"):
        other = {"resourceType": kind}
        assert "are recorded" not in show(page, *past, other, isWhole=True).inner_text()


def test_an_element_of_the_wrong_type_does_not_break_the_page(page: Page) -> None:
    value = measured(1, limits(0, 5, age=limits(1, 99, "a"), **WOMEN), comparator="<")
    price = {"value": 1, "currency": "EUR"}
    whole = result("2020-01-01", value, component=[measured(2, limits(0, 5))], total=price)
    resources = [each for each in damaged(whole) if isinstance(each, dict)]
    expect(show(page, WOMAN, *resources, isFlat=True).locator("h3")).to_have_count(
        len(resources) + 1
    )
    show(page, WOMAN, *resources)
    assert chart_lines(page) != []


def test_searches_and_filters(page: Page) -> None:
    show(
        page,
        result("2020-05-01", measured(1)),
        result("2021", measured(2), by="B"),
        {"resourceType": "Condition", "code": {"text": "Ménière"}, "recordedDate": "2021-03-01"},
    )
    found = page.locator("[role=search] + p")
    page.get_by_text("Filter by type").click()
    for label, value, count in (
        ("Search the record", "meniere", "One"),
        ("Search the record", "CHOLEST total", "2"),
        ("From", "2021-07-01", "One"),
        ("Until", "2020-05-01", "One"),
    ):
        page.get_by_label(label, exact=True).fill(value)
        expect(found).to_contain_text(f"{count} entr")
        page.get_by_label(label, exact=True).fill("")
    page.get_by_label("Written by").select_option("A")
    page.get_by_label("Type", exact=True).select_option("results")
    expect(page.locator(".record .value")).to_have_text(["1 mg"])


def test_extreme_results_leave_the_page_usable(page: Page) -> None:
    days = (f"{2000 + n // 300}-{n // 25 % 12 + 1:02}-{n % 25 + 1:02}" for n in range(5000))
    show(
        page,
        *(result(day, measured(n, limits(0, 4000))) for n, day in enumerate(days)),
        result("2030-01-01", measured(1e308)),
        result(None, measured(7, unit=""), code={"text": "W" * 500}),
        result("2020-01-01", measured(5, comparator="<"), code={"text": "סוכר\u202e"}),
    )
    assert chart_lines(page) == [[*range(5000), None]]
    shows(page, "1 × 10³⁰⁸ mg", "No date")
    page.locator("summary", has_text="סוכר").click()
    expect(page.locator("h3", has_text="סוכר")).to_have_text("\u2068סוכר\u2069: < 5 mg")
    assert page.locator(".record *").count() < 300
    check(page)


def test_chart_follows_a_correction_an_erasure_and_a_merge(
    consortium: Consortium, devices: Devices
) -> None:
    def raw(year: int, value: int) -> bytes:
        return json.dumps(result(f"{year}-01-01", measured(value))).encode()

    def log() -> list[Any]:
        return [it.run_about("hospital-a", "access", "log")["accesses"] for it in (patient, other)]

    patient, other = Patient(consortium, devices), Patient(consortium, devices)
    builder = patient.builder("hospital-a")
    key = patient.new_category(builder)
    records = [builder.put(raw(2020 + n, 200 + n), key) for n in range(4)]
    patient.commit(builder)
    subject = {"reference": f"Patient/{other.id}"}
    earlier = result("2019-01-01", measured(199, limits(0, 9)), status="final", subject=subject)
    wait(Gateways(consortium).create(A, earlier))
    page = patient.open("record")
    shows(page, "Record of Odalys", "amoxicillin", "warfarin", "203 mg")
    assert chart_lines(page) == [[200, 201, 202, 203]]
    assert log()[0] == []

    builder = patient.builder("hospital-a")
    builder.amend(records[0], 2, raw(2020, 150), key)
    builder.retract(records[1], 2)
    patient.commit(builder)
    erasure = patient.do("erasure", "request", "--record", records[3].hex())["erasure"]
    consortium.do("hospital-a-administrator", "erasure", "approve", erasure)
    page.reload()
    assert chart_lines(page) == [[150, 202]]

    builder = patient.builder(consortium.new_staff("clinician", "hospital-a"))
    change = builder.new_case(bytes.fromhex(other.id))
    builder.add(PatientMerge(change, builder.sender.principal, bytes.fromhex(patient.id)))
    patient.commit(builder)
    officer = consortium.new_staff("auditor", "hospital-a")
    consortium.do(officer, "identity", "approve", change.hex())
    for each in (patient, other):
        each.do("identity", "complete", each.do("identity", "list")["changes"][-1]["id"])
    page.reload()
    assert chart_lines(page) == [[199, 150, 202]]
    before = log()
    page.reload()
    assert chart_lines(page) == [[199, 150, 202]]
    assert log() == before, "only the first read of a linked ID is logged"


def test_long_record_shows_its_summary_first(consortium: Consortium, devices: Devices) -> None:
    """The added entries are encrypted as usual, but only this test's list has them. Set
    `CAMPAIGN_ROUNDS` to 10000 for the size that the page is designed for."""
    patient, count = Patient(consortium, devices), rounds(1_200)
    builder = patient.builder("hospital-a")
    key = patient.new_category(builder)
    first = builder.put(json.dumps(result("1999-01-01", measured(0))).encode(), key)
    patient.commit(builder)
    page, waiting, withheld = devices.new(), [], []
    added: list[Json] = []

    def listed(template: Json, value: int) -> Json:
        record = first[:16] + random_bytes(16)
        content = json.dumps(result(f"{2000 + value % 20}-01-01", measured(value))).encode()
        named = content_id_of(key, consortium.network.chain_id, record, 1)
        sealed = seal_content(content, named, key, random_bytes, label_of(content))
        hashes = {
            "ciphertext": sha256(sealed.attachment).hexdigest(),
            "key_commitment": sealed.key_commitment.hex(),
        }
        entry = template["record"] | {"content": template["record"]["content"] | hashes}
        text = base64.urlsafe_b64encode(sealed.attachment).decode()
        if value == count // 2:
            withheld.append(sealed.attachment)
            page.route(
                f"**/{sha256(sealed.attachment).hexdigest()}?*",
                lambda route, _: waiting.append(route),
            )
            return template | {
                "id": record.hex(),
                "record": entry,
                "header": text,
                "attachment": "",
            }
        return template | {"id": record.hex(), "record": entry, "attachment": text}

    def lengthen(route: Route) -> None:
        items = route.fetch().json()["items"]
        (template,) = [each for each in items if each["id"] == first.hex()]
        if not added:  # The page may reload the list, and must then get the same entries.
            added.extend(listed(template, n) for n in range(count - len(items)))
        route.fulfill(json={"items": added + items, "next": None})

    page.route("**/records?*", lengthen)
    page.add_init_script(COUNT_DECRYPTIONS)
    page.goto(devices.url(patient.name, "patient/record"))
    shows(page, "amoxicillin", "warfarin", f"of {count:,} entries", "not complete yet")
    expect(page.get_by_role("progressbar")).to_be_visible()
    expect(section(page, "Test results")).to_have_count(0)
    until(lambda: page.title() and waiting)  # Calling the page lets Playwright run the route.
    page.route(waiting[0].request.url, lambda route: route.fulfill(body=withheld[0]))
    for route in waiting:
        route.fulfill(body=withheld[0])
    shows(page, f"{count - 7:,} results")
    page.get_by_label("Search the record").fill("clotting")
    shows(page, "One entry matches")
    assert page.locator("main *").count() < 300
    assert 0 < page.evaluate("most") <= 600
