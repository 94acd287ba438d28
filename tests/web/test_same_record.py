"""One varied record says the same wherever it is shown."""

import base64
import io
import json
import re
import unicodedata

import pytest
from playwright.sync_api import expect
from pypdf import PdfReader

from ledger.ids import new_case_id
from ledger.schema.care import CarePlanPropose, CarePlanRespond, CarePlanRevise
from tests.gateway.fhir.http.subjects import PUBLIC, about, entry, to
from tests.gateway.http.harness import transaction
from tests.network.gateways import A, Gateways
from tests.support.care_plans import HISTORIES
from tests.support.randomness import random_bytes
from tests.web.checks import check, loaded, wait_until_cached
from tests.web.harness import wait
from tests.web.patients import Patient, go, own_device, press, shows
from tests.web.record_view import coded, quantity, result, section, show

ENTRIES = """(root) => [...root.querySelectorAll(".resource")].map((entry) => {
    const texts = (selector) =>
        [...entry.querySelectorAll(selector)].map((it) => it.textContent.trim());
    const head = texts(":scope > :is(h3, .badge), :scope > summary > :is(h3, .badge)");
    // An entry of two lines has the labels and values of a longer one, but no label for its dose.
    const line = texts(":scope > summary > span:not(.badge)").flatMap((it) => it.split(/ · |: /));
    const facts = [...line, ...texts(":scope:not(.brief) > dl > *")];
    return [...head, ...facts.filter((it) => it && it !== "Dose")].join(" | ");
})"""
"""What each entry states, without the line about its author, which depends on the reader."""
LETTERS = {
    "Discharge letter": "The Müller stent stays for six weeks.",
    "Referral": "Please assess the goiter.",
    "Scanned form": None,
}
ALLERGIES, MEDICINES = "Allergies", "Medicines"


@pytest.fixture
def patient(consortium, devices):
    return Patient(consortium, devices)


class Plan:
    """A CarePlan of hospital A, on which `do` performs the steps of `HISTORIES`."""

    def __init__(self, patient, gateways, title):
        self.patient, self.gateways = patient, gateways
        resource = about("CarePlan", to(f"Patient/{patient.id}"), title=title, status="active")
        self.record = wait(gateways.create(A, resource)).hex()
        url = f"{patient.consortium.base(A)}/v1/records/{self.record}/reference"
        self.document = bytes.fromhex(wait(gateways.get(A, url)).document["reference"])

    def submit(self, who, action):
        builder = self.patient.builder(who)
        builder.add(action)
        self.patient.commit(builder)

    def do(self, steps, doctor):
        for step in steps.split():
            if step == "propose":
                author = self.patient.consortium.wallet(doctor).principal
                self.case = new_case_id(bytes.fromhex(self.patient.id), random_bytes(16), author)
                self.version = 1
                self.submit(doctor, CarePlanPropose(self.case, self.document))
            elif step in {"replace", "repeat"}:
                self.version += 1
                cited = self.document if step == "repeat" else random_bytes(len(self.document))
                self.submit(doctor, CarePlanRevise(self.case, self.version, cited))
            elif step == "relabel":
                path = f"/CarePlan/{self.record}"
                read = wait(self.gateways.get(A, path)).document
                labeled = read | {"meta": {"security": [{"code": "N"}]}}
                assert wait(self.gateways.request(A, "PUT", path, resource=labeled)).status == 200
            else:
                self.submit(self.patient.name, CarePlanRespond(self.case, self.version, step, None))


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def write_varied_record(patient, gateways):
    """Adds prescriptions that name their drug in each way, and letters in each form."""
    subject = to(f"Patient/{patient.id}")

    def order(milligrams, status="active", **drug):
        dosage = [{"doseAndRate": [{"doseQuantity": quantity(milligrams)}]}]
        fixed = {"resourceType": "MedicationRequest", "intent": "order", "subject": subject}
        return fixed | {"status": status, "dosageInstruction": dosage, **drug}

    def letter(title, **attachment):
        content = [{"attachment": attachment}]
        return about("DocumentReference", subject, type={"text": title}, content=content)

    stocked = {"resourceType": "Medication", "code": {"text": "Ramipril"}, "meta": PUBLIC}
    shared = wait(gateways.create(A, stocked))
    contained = [{"resourceType": "Medication", "id": "m", "code": {"text": "Furosemide"}}]
    referral = encoded(f"<p>{LETTERS['Referral']}</p><!--{'x' * 5_000}-->")
    resources = [
        {"resourceType": "Medication", "code": {"text": "Digoxin"}},
        about("Binary", subject, contentType="text/html", data=referral),
        order(0.125, medicationReference=to(entry(0))),
        order(2.5, medicationReference=to(f"Medication/{shared.hex()}")),
        order(40, medicationReference=to("#m"), contained=contained),
        order(75, "stopped", medicationCodeableConcept={"text": "Clopidogrel"}),
        letter(
            "Discharge letter", contentType="text/plain", data=encoded(LETTERS["Discharge letter"])
        ),
        letter("Referral", contentType="text/html", url=entry(1)),
        letter("Scanned form", contentType="application/pdf", data=encoded("%PDF-1.4")),
    ]
    wait(gateways.load(A, transaction(*resources)))


def stated(page, heading):
    """Returns the entries below a heading, including those that are folded away."""
    loaded(page)
    found = section(page, heading)
    for fold in found.locator("> details").all():
        fold.evaluate("(details) => { details.open = true }")
        expect(fold.locator(".resource").first).to_be_visible()
    loaded(page)
    return sorted(found.evaluate(ENTRIES))


def squeezed(text):
    """Drops what a PDF's layout changes: spaces, line breaks and ligatures."""
    return re.sub(r"[\s|]", "", unicodedata.normalize("NFKC", text))


def printed(page):
    """Presses Print, and returns the text of the PDF that Chromium prints."""
    page.evaluate("() => { window.print = () => console.log('printing') }")
    with page.expect_console_message(lambda message: message.text == "printing"):
        press(page, "Print")
    pages = PdfReader(io.BytesIO(page.pdf(format="A4"))).pages
    return squeezed("".join(sheet.extract_text() for sheet in pages))


def downloaded(page):
    with page.expect_download() as saved:
        press(page, "Download (FHIR)")
    return json.loads(saved.value.path().read_bytes())["entry"]


def test_every_place_says_the_same(patient, devices, consortium, page):
    gateways, doctor = Gateways(consortium), consortium.new_staff("clinician", A)
    write_varied_record(patient, gateways)
    Plan(patient, gateways, "Walk daily").do("propose accept", doctor)
    Plan(patient, gateways, "Avoid salt").do("propose decline", doctor)
    Plan(patient, gateways, "Rest in bed").do("propose accept replace", doctor)
    headings = (ALLERGIES, MEDICINES, "Care plans", "Documents")

    phone = own_device(patient, devices, "patient/record", service_workers="allow")
    record = {heading: stated(phone, heading) for heading in headings}
    current = [line for line in record[MEDICINES] if "Stopped" not in line]
    for drug, dose in (("Digoxin", "0.125 mg"), ("Ramipril", "2.5 mg"), ("Furosemide", "40 mg")):
        assert len([line for line in current if line.startswith(drug) and dose in line]) == 1
    plans = [line.split(" | ")[:2] for line in record["Care plans"]]
    assert plans[:2] == [["Avoid salt", "Declined"], ["Rest in bed", "Replaced by a newer plan"]]

    go(phone, "Emergency card")
    assert stated(phone, ALLERGIES) == record[ALLERGIES]
    assert stated(phone, MEDICINES) == current
    check(phone)
    on_paper = printed(phone)
    assert all(squeezed(word) in on_paper for line in current for word in line.split(" | "))
    assert on_paper.count("Digoxin") == 1

    go(phone, "Home")
    for heading in (ALLERGIES, MEDICINES):
        tile = phone.locator(".tile", has_text=heading)
        for line in current if heading == MEDICINES else record[heading]:
            expect(tile).to_contain_text(
                re.compile(rf"{re.escape(line.split(' | ')[0])}|and \d more")
            )

    desk = devices.open(doctor, f"clinician/read?patient={patient.id}")
    assert {heading: stated(desk, heading) for heading in headings} == record

    go(phone, "My record")
    loaded(phone)
    on_paper = printed(phone)
    for line in (line for lines in record.values() for line in lines):
        assert all(squeezed(part) in on_paper for part in line.split(" | ")), line
    for once in ("Digoxin", "Ramipril", "Clopidogrel", "Allergy to amoxicillin", "Avoid salt"):
        assert on_paper.count(squeezed(once)) == 1, once
    assert all(on_paper.count(squeezed(text)) == 1 for text in LETTERS.values() if text)
    assert squeezed("This file cannot be printed from here") in on_paper

    bundle = downloaded(phone)
    statuses = {item["resource"].get("title"): item["resource"].get("status") for item in bundle}
    assert [statuses[title] for title, _ in plans] == ["revoked", "revoked", "active"]
    show(page, *(item["resource"] for item in bundle))
    assert {heading: stated(page, heading) for heading in headings} == record

    wait_until_cached(phone)
    devices.proxy().is_down = True
    phone.reload()
    phone.get_by_label("Your passphrase").fill(consortium.passphrase)
    phone.keyboard.press("Enter")
    shows(phone, "You are offline")
    assert {heading: stated(phone, heading) for heading in headings} == record
    assert downloaded(phone) == bundle
    go(phone, "Emergency card")
    assert stated(phone, MEDICINES) == current


def test_search_looks_inside_letters_and_says_what_it_cannot_read(patient, devices, consortium):
    write_varied_record(patient, Gateways(consortium))
    desk = devices.open(
        consortium.new_staff("clinician", A), f"clinician/read?patient={patient.id}"
    )
    for tab in (patient.open("record"), desk):
        for words, title in (("muller STENT", "Discharge letter"), ("goiter", "Referral")):
            tab.get_by_label("Search the record").fill(words)
            expect(section(tab, "Documents").locator("h3")).to_have_text([title])
            shows(tab, "The files of one entry could not be searched")
        check(tab)


def test_the_browser_and_the_gateway_agree_on_which_plans_have_ended(patient, consortium):
    gateways, doctor = Gateways(consortium), consortium.new_staff("clinician", A)
    for steps in HISTORIES:
        Plan(patient, gateways, steps).do(steps, doctor)
    tab = patient.open("record")
    loaded(tab)
    saved = {item["resource"].get("title"): item["resource"] for item in downloaded(tab)}
    for steps, ended in HISTORIES.items():
        assert saved[steps]["status"] == ("revoked" if ended else "active"), steps
        assert ended is None or ended in json.dumps(saved[steps]["extension"]), steps


def test_a_declined_plan_is_current_again_once_it_is_accepted(patient, consortium):
    doctor = consortium.new_staff("clinician", A)
    Plan(patient, Gateways(consortium), "Avoid salt").do("propose decline relabel", doctor)
    tab = patient.open("plan")
    expect(tab.locator(".resource .badge")).to_have_text("Declined")
    tab.get_by_role("button", name="accept").click()
    expect(tab.locator(".notice.good .resource")).to_contain_text("Meant as")
    expect(tab.locator(".resource .badge")).to_have_count(0)


def test_a_plan_does_not_look_current_if_its_answer_cannot_be_loaded(patient, devices, consortium):
    doctor = consortium.new_staff("clinician", A)
    Plan(patient, Gateways(consortium), "Avoid salt").do("propose decline", doctor)
    tab = devices.new()
    tab.route("**/careplans?*", lambda route: route.abort())
    tab.goto(devices.url(patient.name, "patient/record"))
    assert stated(tab, "Care plans")[0].startswith("Avoid salt | Status unknown")


@pytest.mark.parametrize(
    ("lower_range", "bands"),
    [((60, 80), ["90 to 120 mmHg", "60 to 80 mmHg"]), (None, ["90 to 120 mmHg", ""])],
)
def test_a_band_is_drawn_only_behind_the_values_that_it_is_for(page, lower_range, bands):
    def part(code, value, ends):
        made = {"code": coded(code), "valueQuantity": quantity(value, "mm[Hg]")}
        if ends:
            low, high = (quantity(end, "mm[Hg]") for end in ends)
            made["referenceRange"] = [{"low": low, "high": high}]
        return made

    parts = [part("8480-6", 118, (90, 120)), part("8462-4", 100, lower_range)]
    show(page, result("2020-01-01", code=coded("85354-9"), component=parts))
    section(page, "Test results").locator("summary").click()
    charts = page.locator(".chart")
    expect(charts.locator("figcaption")).to_contain_text(["Upper blood", "Lower blood"])
    assert ["".join(chart.locator(".band").all_inner_texts()) for chart in charts.all()] == bands


def test_a_person_is_shown_by_their_official_name(page):
    names = [{"use": "maiden", "text": "Zoë Schmidt"}, {"use": "official", "family": "Keller"}]
    record = show(page, {"resourceType": "Patient", "name": names})
    expect(record.locator("h3")).to_have_text("Keller")
