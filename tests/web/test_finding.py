"""A clinician finds a person at other hospitals, and the person sees that and hides."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from client.builder import ProxyScope
from tests.support.randomness import random_bytes
from tests.web.checks import check
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, go, press, shows

BORN = "1980-05-17"
DOCTOR = "demo-emergency-doctor"
NO_MATCH = "reported no match"


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A network with the sample data, as a newcomer would start it."""
    network = Consortium(tmp_path_factory.mktemp("finding") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


def new_family() -> str:
    return "Ames" + "".join(chr(ord("a") + byte % 26) for byte in random_bytes(8))


def admit(consortium: Consortium, family: str, allergy: str) -> str:
    """Registers Ada `family` at hospital A, with a visit and an allergy. Returns her pseudonym."""
    subject = {"reference": "urn:uuid:6f1d0c5e-3b1a-4c59-9d53-0a4f6a1b7c21"}
    person = {
        "resourceType": "Patient",
        "identifier": [{"system": "urn:example:hospital-a:mrn", "value": f"{family}-{allergy}"}],
        "name": [{"family": family, "given": ["Ada"]}],
        "gender": "female",
        "birthDate": BORN,
    }
    visit = {"resourceType": "Encounter", "status": "finished", "class": {"code": "AMB"}}
    reaction = {"resourceType": "AllergyIntolerance", "code": {"text": allergy}}
    reaction["clinicalStatus"] = {
        "coding": [
            {
                "system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical",
                "code": "active",
            }
        ]
    }
    entries = [
        {"fullUrl": subject["reference"], "resource": person},
        {"resource": visit | {"subject": subject}},
        {"resource": reaction | {"patient": subject}},
    ]
    file = consortium.path.parent / "admitted.json"
    file.write_text(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}))
    patient = consortium.do("hospital-a", "record", "put", file)["records"][0]["id"][:32]
    wait(consortium.wait_for_agreement())
    return str(patient)


def ask(page: Page, family: str, given: str = "Ada", born: str = BORN, at: str = "") -> Locator:
    """Asks the hospital `at` for treatment, or else all in an emergency. Returns the rows."""
    card = page.get_by_role("region", name="Ask other hospitals")
    card.get_by_label("Given names").fill(given)
    card.get_by_label("Family name").fill(family)
    card.get_by_label("Born on").fill(born)
    card.get_by_label("Treatment:" if at else "An emergency:").check()
    if at:
        card.get_by_label(at).check()
    press(card, "Ask")
    return card.locator(".list > li")


def break_glass(page: Page) -> None:
    page.get_by_label("Reason").fill("Unconscious")
    press(page, "Open emergency access")


def test_start_page_leads_a_clinician_of_b_to_an_allergy_from_a(
    devices: Devices, consortium: Consortium
) -> None:
    devices.origins += [consortium.base(name) for name in ("hospital-a", "hospital-b")]
    page = devices.new()
    page.goto(f"{consortium.base('hospital-a')}/app")
    check(page)
    page.get_by_role("link", name="find an unconscious stranger's allergy").click()
    expect(page).to_have_url(f"{consortium.base('hospital-b')}/app/#/clinician/find?ask=others")
    expect(page.get_by_role("button", name="Amara Diallo")).to_be_in_viewport()
    rows = ask(page, "Diallo", "Amara", "1990-06-14")
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("Hospital A")
    expect(rows).to_contain_text("Probable")
    expect(rows).to_be_in_viewport()
    check(page)
    go(page, "Emergency access")
    check(page)
    break_glass(page)
    record = page.get_by_role("region", name="Hospital A")
    expect(record).to_contain_text("Allergy to cefazolin")
    details = re.compile(r"Amara Diallo\s*born 14 June 1990 · \d+ years · Female")
    expect(record.locator(".banner")).to_contain_text(details)
    expect(record).to_contain_text("Female")
    check(page)
    patient = page.url.partition("patient=")[2][:32]
    principal = wait(consortium.get("hospital-a", f"/v1/principals/{patient}"))["principal"]
    assert not principal["encryption_key"]

    # Going back asks nobody again, and the sample fills in the same question.
    page.go_back()
    expect(rows).to_have_count(1)
    with page.expect_response("**/$match"):
        page.get_by_role("button", name="Amara Diallo").click()
    go(page, "Emergency access")
    shows(page, "Allergy to cefazolin")


def test_f16_open_all_keeps_people_apart_and_leaves_out_possible_hits(
    devices: Devices, consortium: Consortium
) -> None:
    twins, other = new_family(), new_family()
    admit(consortium, twins, "Latex")
    admit(consortium, twins, "Iodine")
    first, second = admit(consortium, other, "Peanuts"), admit(consortium, new_family(), "Sesame")
    page = devices.open(DOCTOR, "clinician/find")
    rows = ask(page, twins)
    expect(rows).to_contain_text(["Possible", "Possible"])
    expect(page.get_by_role("link", name="Open all")).to_have_count(0)

    def add_hits(route: Route) -> None:
        """Adds what further hospitals could answer, because this network has only two."""
        bundle = route.fetch().json()
        for patient in (first, second, second):
            entry = json.loads(json.dumps(bundle["entry"][0]).replace("possible", "probable"))
            entry["resource"]["id"] = patient
            bundle["entry"].append(entry)
        route.fulfill(json=bundle)

    page.route("**/$match", add_hits)
    expect(ask(page, twins)).to_have_count(5)
    go(page, "Open all")
    break_glass(page)
    records = page.locator("section.person")
    expect(records).to_contain_text(["Peanuts", "Sesame"])
    expect(records.locator("> h2")).to_contain_text(["Hospital A", "Hospital A"])
    expect(records).to_have_count(2)
    expect(records.first).not_to_contain_text("Sesame")
    expect(records.last).not_to_contain_text("Peanuts")
    check(page)
    opened = consortium.do(f"patient-{second}", "emergency", "list")
    assert json.dumps(opened).count("opened_ms") == 1


def test_one_refused_emergency_does_not_hold_back_the_others(
    devices: Devices, consortium: Consortium
) -> None:
    refused, other = (admit(consortium, new_family(), name) for name in ("Latex", "Sesame"))
    page = devices.open(DOCTOR, f"clinician/found?patient={refused},{other}&purpose=ETREAT")
    refusal = {"code": "emergency.share_used"}
    page.route(
        "**/v1/transactions*", lambda route: route.fulfill(status=422, json=refusal), times=1
    )
    break_glass(page)
    expect(page.locator("section.person")).to_contain_text(["your daily limit", "Sesame"])


def test_patient_sees_who_found_them_and_hides(devices: Devices, consortium: Consortium) -> None:
    family = new_family()
    patient = admit(consortium, family, "Latex")
    phone = devices.open(f"patient-{patient}", "patient/home")
    shows(phone, "Nothing is waiting")
    doctor = devices.open(DOCTOR, "clinician/find")
    doctor.get_by_text("Add a number").click()
    doctor.get_by_label("Issuing system").fill("urn:example:hospital-a:mrn")
    doctor.get_by_label("Number", exact=True).fill(f"{family}-Latex")
    expect(ask(doctor, family, at="Hospital A")).to_contain_text("Certain")
    shows(phone, "found you in a search")
    check(phone)
    go(phone, "Who looked")
    shows(phone, "searched for by Hospital B", "Dr Noor Aziz", "The search opened no entries")
    check(phone)

    go(doctor, "Open or request the record")
    doctor.get_by_label("Why do you need the record?").fill("She was referred to us.")
    check(doctor)
    press(doctor, "Send the request")
    shows(doctor, "Your request was sent")
    go(phone, "Home")
    shows(phone, "Hospital B asks to see your record")
    officer = devices.open(consortium.new_staff("auditor", "hospital-b"), "privacy/accesses")
    row = officer.get_by_role("row").filter(has_text=f"Patient {patient[:6]}")
    expect(row).to_contain_text("Found by asking other hospitals")
    check(officer)

    go(phone, "Permissions")
    press(phone, "Hide from other hospitals")
    shows(phone, "cannot find you")
    check(phone)
    wait(consortium.wait_for_agreement())
    go(doctor, "Find a patient")
    rows = ask(doctor, family)
    shows(doctor, NO_MATCH)
    expect(rows).to_have_count(0)
    press(phone, "Let other hospitals find me")
    shows(phone, "can find you")
    wait(consortium.wait_for_agreement())
    expect(ask(doctor, family)).to_have_count(1)


def test_front_desk_and_a_proxy_hide_but_cannot_unhide(
    devices: Devices, consortium: Consortium
) -> None:
    patient = admit(consortium, new_family(), "Latex")
    proxy = Patient(consortium, devices).appoint(ProxyScope(("consent",)))
    desk = devices.open("demo-doctor", f"clinician/desk?patient={patient}")
    for page in (desk, devices.open(proxy, "patient/permissions")):
        press(page, "Hide from other hospitals")
        press(page, "Yes, hide them")
        shows(page, "cannot find this person", "Only they can undo")
        expect(page.get_by_role("button", name="other hospitals")).to_have_count(0)
        check(page)


def test_a_question_that_is_refused_says_why_and_shows_no_earlier_hits(devices: Devices) -> None:
    page = devices.open(DOCTOR, "clinician/find")
    rows = ask(page, "Diallo", "Amara", "1990-06-14")
    expect(rows).to_have_count(1)
    ask(page, "Diallo", "")
    shows(page, "Enter the date of birth, and either")
    expect(rows).to_have_count(0)
    page.get_by_label("Given names").fill("Amara")
    page.get_by_label("Born on").fill("1990-06-14")
    page.get_by_label("Treatment:").check()
    press(page, "Ask")
    expect(rows).to_have_count(1)  # Without a choice, the only other hospital is asked.


def test_a_hospital_that_is_down_is_never_not_found(
    devices: Devices, consortium: Consortium
) -> None:
    page = devices.open(DOCTOR, "clinician/find")
    consortium.kill_and_wait("hospital-a")
    try:
        rows = ask(page, "Diallo", "Amara", "1990-06-14")
        expect(rows).to_contain_text(["Hospital A No answer"])
        shows(page, "The answer is incomplete")
        expect(page.get_by_role("main")).not_to_contain_text(NO_MATCH)
        check(page)
    finally:
        consortium.up()
