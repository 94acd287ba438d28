"""Transfers and consents signed at the desk, on the default test network with its sample data."""

import re
from collections.abc import Iterator
from uuid import uuid4

import pytest
from playwright.sync_api import Page, expect

from testnet.patients import bundle
from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, compare, go, new_phone, press, shows
from tests.web.staff import approve_change, case, decide

REASON = "Needs a cardiac catheter tonight."
FORM = "Form C-7 of today, passport checked."
CLOSED = "You do not have access to this record"


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    network = Consortium(tmp_path_factory.mktemp("samples") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


def transfer(page: Page) -> None:
    page.get_by_label("Receiving hospital").select_option(label="Hospital B")
    page.get_by_label("Reason").fill(REASON)
    press(page, "Transfer the patient")


def find_at_desk(page: Page, name: str) -> str:
    """Opens a patient at the front desk, and returns the pseudonym."""
    go(page, "Front desk")
    page.get_by_label("Name", exact=True).fill(name)
    press(page, "Search")
    page.get_by_role("link", name=name).click()
    page.wait_for_url(re.compile("patient="))
    return page.url.rpartition("patient=")[2]


def send_signed_request(page: Page) -> None:
    page.get_by_label("has signed our consent form").check()
    page.get_by_label("Which form did they sign").fill(FORM)
    page.get_by_label("For how long?").select_option(label="90 days")
    press(page, "Send the request")


def connect_first_phone(devices: Devices, desk: Page, officer: Page, patient: str) -> Page:
    desk.get_by_label("I have checked their photo ID").check()
    press(desk, "Show the code")
    phone = new_phone(devices, desk)
    compare(desk, phone)
    for label in ("Choose a passphrase", "Type it again"):
        phone.get_by_label(label).fill("marmalade otter lantern")
    press(phone, "I agree")
    approve_change(officer, "First phone", patient)
    press(phone, "Show my recovery sheet")
    press(phone, "Open the record")
    return phone


def test_start_page_leads_through_a_transfer_that_both_officers_see(
    devices: Devices, consortium: Consortium
) -> None:
    devices.origins += [consortium.base(each) for each in ("hospital-a", "hospital-b")]
    page = devices.new()
    page.goto(f"{consortium.base('hospital-a')}/app")

    def follow(suggestion: str) -> None:
        with page.expect_event("load"):
            page.get_by_role("link", name=suggestion).click()
        loaded(page)

    follow("Transfer a patient to Hospital B")
    patient = page.url.rpartition("patient=")[2]
    desk = devices.open("demo-doctor", f"clinician/desk?patient={patient}")
    shows(desk, "has not connected a phone yet")
    name = page.inner_text(".answer").partition(" (born")[0]
    check(page)
    transfer(page)
    shows(page, "The patient is transferred", "Transfer: Hospital B may read what Hospital A")
    check(page)

    def reads_at_b() -> int:
        wait(consortium.wait_for_agreement())
        log = consortium.do("demo-privacy-officer", "access", "log", "--patient", patient)
        at_b = [each for each in log["accesses"] if each["organization"] == "hospital-b"]
        # B's gateway reads the details of a transferred patient by itself.
        return sum(each["actor"] != each["signer"] for each in at_b)

    assert reads_at_b() == 0
    go(page, "Switch user")
    follow("open the transferred patient's chart")
    incoming = page.get_by_role("region", name="Transferred to us")
    row = incoming.locator(f"li:has([href$='{patient}'])")
    expect(row).to_contain_text("Hospital A")
    expect(row).not_to_contain_text(name)
    assert reads_at_b() == 0
    press(row, "Show name")
    expect(row).to_contain_text(name)
    assert reads_at_b() == 1
    check(page)
    go(page, "Open the record")
    shows(page, name, "Access: transfer", "Blood pressure")
    check(page)
    go(page, "Transfer")
    shows(page, "Only Hospital A can transfer")
    go(page, "Back to the record")

    reviewer = devices.open(consortium.new_staff("auditor", "hospital-b"), "privacy/todo")
    review = case(reviewer, "Transfer", patient)
    expect(review).to_contain_text(REASON)
    expect(review).not_to_contain_text("emergency access", ignore_case=True)
    check(reviewer)
    decide(review, "Yes, justified", "We expected them.")

    officer = devices.open("demo-privacy-officer", "privacy/accesses")
    listed = officer.get_by_role("region", name="Transfers").locator("tr", has_text=patient[:6])
    expect(listed).to_contain_text("Dr Alex Moreau")
    check(officer)
    press(listed, "Withdraw")
    expect(listed).to_contain_text("Withdrawn")
    go(officer, "Report")
    counts = officer.get_by_role("table", name="Transfers")
    expect(counts.get_by_role("row", name="Found justified")).to_contain_text("1")
    check(officer)
    wait(consortium.wait_for_agreement())
    page.reload()
    shows(page, CLOSED)
    go(page, "Find a patient")
    loaded(page)
    expect(row).to_have_count(0)


def test_patient_with_keys_sees_a_transfer_and_stops_it(
    devices: Devices, consortium: Consortium
) -> None:
    patient = Patient(consortium, devices)
    home = patient.open("home")
    loaded(home)
    sender = devices.open("demo-doctor", f"clinician/read?patient={patient.id}")
    go(sender, "Transfer")
    transfer(sender)
    shows(home, "Your record was shared for your transfer", "with Hospital B", REASON)
    expect(home.get_by_role("main")).not_to_contain_text("emergency access", ignore_case=True)
    check(home)

    wait(consortium.wait_for_agreement())
    receiver = devices.open("demo-cardiologist", f"clinician/read?patient={patient.id}")
    shows(receiver, "Vantongeren")
    wait(consortium.wait_for_agreement())
    go(home, "Who looked")
    shows(home, "Allowed because it was shared for your transfer")
    expect(home.get_by_role("main")).not_to_contain_text("you said yes")
    go(home, "Permissions")
    shows(home, "Hospital B may read what Hospital A wrote", "shared for your transfer")
    expect(home.locator(".answer")).to_have_text("Hospital B may read your record.")
    check(home)
    press(home, "Stop this permission")
    shows(home, "The permission has ended")

    patient.do("consent", "grant", "hospital-b", "--deny")
    sender.reload()
    transfer(sender)
    expect(sender.get_by_role("alert")).to_contain_text("has blocked")
    wait(consortium.wait_for_agreement())
    receiver.reload()
    shows(receiver, CLOSED)


def test_signed_request_from_the_form_to_its_withdrawal(
    devices: Devices, consortium: Consortium
) -> None:
    desk = devices.open("demo-doctor", "clinician/find")
    patient = find_at_desk(desk, "Mei Tanaka")
    doctor = devices.open("demo-cardiologist", f"clinician/read?patient={patient}")
    officer = devices.open("demo-privacy-officer", "privacy/todo")
    card = case(officer, "Signed consent form", patient)
    for decision in ("Decline", "Permit"):
        doctor.reload()
        shows(doctor, CLOSED)
        send_signed_request(doctor)
        shows(doctor, "A privacy officer of Hospital A")
        wait(consortium.wait_for_agreement())
        officer.reload()
        expect(card).to_contain_text(FORM)
        expect(card).to_contain_text("Hospital B")
        check(officer)
        press(card, decision)
        expect(card).to_have_count(0)
        wait(consortium.wait_for_agreement())
    press(doctor, "Check again")
    shows(doctor, "Mei Tanaka", "Access: signed form")

    desk.reload()
    phone = connect_first_phone(devices, desk, officer, patient)
    go(phone, "Permissions")
    shows(phone, "Hospital B may read what Hospital A wrote", "recorded at the desk")

    assert find_at_desk(doctor, "Mei Tanaka") == patient
    shows(doctor, "Signed form: Hospital B may read")
    check(doctor)
    press(doctor, "Withdraw")
    shows(doctor, "The access that it gave has ended")
    doctor.goto(devices.url("demo-cardiologist", f"clinician/read?patient={patient}"))
    shows(doctor, CLOSED)
    expect(doctor.get_by_label("Why do you need the record?")).to_be_visible()
    expect(doctor.get_by_label("has signed our consent form")).to_have_count(0)
    check(doctor)


def test_the_receivers_own_chart_leads_to_the_allergy(
    devices: Devices, consortium: Consortium
) -> None:
    grace_id = str(uuid4())

    def registered(member: str, number: str, *more: dict) -> str:
        patient = {
            "resourceType": "Patient",
            "id": grace_id,
            "identifier": [{"system": f"urn:example:{member}:mrn", "value": number}],
            "name": [{"family": "Okafor", "given": ["Grace"]}],
            "birthDate": "1958-07-02",
        }
        path = consortium.path.parent / f"{number}.json"
        path.write_bytes(bundle([patient, *more]))
        written = consortium.do(member, "record", "put", str(path), "--no-demo-wallet")
        return written["records"][0]["patient"]

    allergy = {"resourceType": "AllergyIntolerance", "id": str(uuid4())}
    allergy |= {"code": {"text": "Penicillin G"}, "patient": {"reference": f"urn:uuid:{grace_id}"}}
    system = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
    allergy["clinicalStatus"] = {"coding": [{"system": system, "code": "active"}]}
    grace = registered("hospital-a", "A-31", allergy)
    consortium.do(
        "demo-doctor", "patient", "transfer", grace, "--to", "hospital-b", "--reason", "x"
    )
    registered("hospital-b", "B-77")
    wait(consortium.wait_for_agreement())
    doctor = consortium.new_staff("clinician", "hospital-b")
    page = devices.open(doctor, "clinician/open?number=B-77&system=urn:example:hospital-b:mrn")
    shows(page, "Hospital A shares the record of a patient with this date of birth")
    expect(page.get_by_role("main")).not_to_contain_text("Penicillin G")
    check(page)
    go(page, "Open Hospital A's record")
    shows(page, "Penicillin G")
