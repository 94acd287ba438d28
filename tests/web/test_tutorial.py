"""Runs docs/tutorial.md in the web app. Commands only enroll users and write the records."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.web.checks import PHONE
from tests.web.harness import Consortium, Devices
from tests.web.patients import PLAINTEXTS, REQUEST, Patient, go, open_choices, press, shows
from tests.web.staff import (
    approve_erasure,
    case,
    decide,
    named_clinician,
    open_emergency,
    propose_plan,
)

COMPLAINT = "I only came for a blood test."
ANSWER = "You had allowed the main record."
REASON = "Unconscious, bleeding, no relatives present."
REVIEW = "The ambulance report confirms it."
CLOSED = "You do not have access to this record"


@dataclass
class People:
    """The users, each on a separate device. `card` is a photo of the patient's emergency card."""

    pseudonym: str
    card: bytes
    patient: Page
    doctor_a: Page
    doctor_b: Page
    officer_a: Page

    def show_card(self, doctor: Page) -> None:
        go(doctor, "Patients")
        photo = {"name": "card.png", "mimeType": "image/png", "buffer": self.card}
        doctor.get_by_label("picture of the code").set_input_files(photo)

    def officer_looks(self) -> Page:
        self.officer_a.reload()
        return self.officer_a


@pytest.fixture
def people(browser: Browser, consortium: Consortium, devices: Devices) -> Iterator[People]:
    # The patient gets a separate proxy, because only staff may receive plaintext from a gateway.
    private = Devices(browser, consortium)
    patient = Patient(consortium, private)
    notes = [each.encode() for each in (REQUEST, COMPLAINT, ANSWER, REASON, REVIEW)]
    private.secrets += notes
    devices.secrets += notes
    phone = patient.open("card", viewport=PHONE)
    yield People(
        patient.id,
        phone.get_by_role("img", name="The code of your card").screenshot(),
        phone,
        devices.open(consortium.new_staff("clinician", "hospital-a")),
        devices.open(named_clinician(consortium, "hospital-b", "Dr Bo Lind")),
        devices.open(consortium.new_staff("auditor", "hospital-a"), "privacy/todo"),
    )
    private.close()
    assert private.faults() == []
    received = b"".join(private.proxy().received)
    assert [each for each in (*map(str.encode, PLAINTEXTS), *notes) if each in received] == []


@pytest.mark.gate
def test_runs_the_patient_tutorial_in_the_web_app(people: People) -> None:
    denied_asked_and_permitted(people)
    read_seen_and_revoked(people)
    disputed_and_answered(people)
    an_emergency_and_its_review(people)
    a_care_plan(people)
    held_and_then_erased(people)


def denied_asked_and_permitted(people: People) -> None:
    patient, doctor = people.patient, people.doctor_b
    go(patient, "Home")
    shows(patient, "Nothing is waiting")
    people.show_card(doctor)
    shows(doctor, CLOSED)
    doctor.get_by_label("Why do you need the record?").fill(REQUEST)
    press(doctor, "Send the request")
    shows(doctor, "Your request was sent")
    shows(patient, "Hospital B asks to see your record", REQUEST)
    press(patient, "Choose what they may see")
    patient.get_by_label("Only some parts").check()
    patient.get_by_label("Main record").check()
    press(patient, "Allow")
    shows(patient, "Hospital B now has your permission")


def read_seen_and_revoked(people: People) -> None:
    patient, doctor = people.patient, people.doctor_b
    press(doctor, "Check again")
    shows(doctor, "Vantongeren", "Blood clotting test (INR): 2.4", "no entry that you can see")
    go(patient, "Who looked")
    shows(patient, "at Hospital B", "for your treatment", "because you said yes")
    open_choices(patient)
    press(patient, "Stop their access")
    shows(patient, "cannot be taken back", "Dr Bo Lind at Hospital B")
    people.show_card(doctor)
    shows(doctor, CLOSED)


def disputed_and_answered(people: People) -> None:
    patient = people.patient
    open_choices(patient)
    press(patient, "This looks wrong")
    patient.get_by_label("What looks wrong?").fill(COMPLAINT)
    press(patient, "Send to a privacy officer")
    shows(patient, "A privacy officer has not answered yet")
    dispute = case(people.officer_looks(), "Disputed access", people.pseudonym)
    expect(dispute).to_contain_text(COMPLAINT)
    decide(dispute, "Yes, justified", ANSWER)
    patient.reload()
    shows(patient, "found it justified", ANSWER)


def an_emergency_and_its_review(people: People) -> None:
    patient, doctor = people.patient, people.doctor_b
    go(patient, "Home")
    open_emergency(doctor, REASON)
    shows(doctor, "amoxicillin")
    expect(doctor.get_by_text("Blood clotting test")).to_have_count(0)
    shows(patient, "Hospital B used emergency access", REASON)
    go(doctor, "Emergency access")
    press(doctor, "End emergency access")
    shows(patient, "The access has ended")
    review = case(people.officer_looks(), "Emergency access", people.pseudonym)
    expect(review).to_contain_text(REASON)
    decide(review, "Yes, justified", REVIEW)
    shows(patient, "found it justified", REVIEW)


def a_care_plan(people: People) -> None:
    patient, doctor = people.patient, people.doctor_a
    people.show_card(doctor)
    propose_plan(doctor, "Anticoagulation at home", "Measure INR at home each week.")
    go(patient, "Read the plan")
    shows(patient, "Anticoagulation at home", "each week")
    press(patient, "Accept the plan")
    shows(patient, "You accepted this plan")
    doctor.reload()
    shows(doctor, "The patient has accepted it.")


def held_and_then_erased(people: People) -> None:
    patient, officer = people.patient, people.officer_a
    hold = officer.get_by_role("group").filter(has_text="Protect a record from erasure")
    hold.click()
    hold.get_by_label("card code or pseudonym").fill(people.pseudonym)
    press(hold, "Find the patient")
    hold.get_by_label("Why must it be kept?").fill("A claim is open.")
    press(hold, "Place a legal hold")
    press(patient, "More")
    go(patient, "Erase")
    shows(patient, "Not at the moment", "A claim is open.")
    press(case(officer, "Legal hold", people.pseudonym), "Lift the hold")
    press(case(officer, "Legal hold", people.pseudonym), "Yes, lift the hold")
    patient.get_by_label("My whole record").check()
    patient.get_by_label("cannot be undone").check()
    press(patient, "Ask for erasure")
    shows(patient, "Hospital A has not decided yet")
    approve_erasure(people.officer_looks(), people.pseudonym)
    shows(patient, "Your record has been erased", "4 of 4")
    people.show_card(people.doctor_a)
    shows(people.doctor_a, "This record has been erased")
