"""The inbox page, and the warning on a record that leads to it."""

import re
import socket

import pytest
import requests
from playwright.sync_api import Page, expect

from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, until
from tests.web.checks import check
from tests.web.harness import ROOT, Consortium, Devices
from tests.web.patients import Patient, go, press, shows

SAMPLES = ROOT / "configs" / "samples" / "inbox"
WARNING = "Something that another system sent about this patient needs a check"
MARKUP = "<img src=x onerror=alert(1)>"


class Feed:
    """Sends the guide's messages to hospital A, about a patient with a new number."""

    def __init__(self, consortium: Consortium) -> None:
        self.number = random_bytes(6).hex()
        self._address = consortium.local.node("hospital-a").mllp_address

    def send(self, sample: str, name: str = "Ames^Bob") -> str:
        """Returns the acknowledgment's code. `name` replaces Bob's."""
        message = (SAMPLES / f"{sample}.hl7").read_text("utf-8").replace("Ames^Bob", name)
        for key in ("80533", "V-9417", "L-3310"):
            message = message.replace(key, f"{key}-{self.number}")
        with socket.create_connection(self._address, TIMEOUT_S) as connection:
            connection.sendall(b"\x0b" + message.replace("\n", "\r").encode() + b"\x1c\r")
            return connection.recv(4_096).decode().partition("MSA|")[2][:2]


@pytest.fixture(scope="module")
def doctor(consortium: Consortium) -> str:
    return consortium.new_staff("clinician", "hospital-a")


def open_record(devices: Devices, doctor: str, feed: Feed) -> Page:
    page = devices.open(doctor, "clinician/find")
    page.get_by_label("Record number").fill(f"80533-{feed.number}")
    press(page, "Search")
    page.get_by_role("link", name="Robert Ames").click()
    return page


def test_bobs_result_is_one_retry_away_from_roberts_record(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    feed = Feed(consortium)
    assert [feed.send("robert"), feed.send("bob")] == ["AA", "AE"]
    page = open_record(devices, doctor, feed)
    main = page.get_by_role("main")
    shows(page, WARNING, "Some may be missing")
    expect(main).not_to_contain_text("could not be opened")
    expect(main).not_to_contain_text("Potassium")
    check(page)

    go(page, "Open the message in the inbox")
    given = page.get_by_role("row", name="Given names differs")
    expect(given.get_by_role("cell")).to_have_text(["Bob", "Robert"])
    expect(main.get_by_text("differs", exact=True)).to_have_count(1)
    press(page, "Retry the message")
    shows(page, "The message stays in the inbox.")
    press(page, "Store it in this record")
    expect(main.get_by_role("button", name="I have checked that this is")).to_be_visible()
    check(page)

    page.get_by_label("I have checked that this is the same person").check()
    press(page, "Store it in this record")
    expect(main.get_by_text("The message is now stored")).to_be_focused()
    check(page)
    go(page, "Open the record")
    shows(page, "Robert Ames", "Potassium", "6.9")
    expect(main).not_to_contain_text(WARNING)


def test_a_stored_message_is_checked_and_not_retried(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    feed = Feed(consortium)
    assert [feed.send("robert"), feed.send("bob", "Cole^Robert")] == ["AA", "AA"]
    page = open_record(devices, doctor, feed)
    main = page.get_by_role("main")
    shows(page, WARNING, "Potassium")
    go(page, "Open the message in the inbox")
    shows(page, "It was stored, but it has a family name that the record does not know.")
    expect(main).not_to_contain_text("Retry the message")
    page.get_by_text("Dismiss this message").click()
    shows(page, "What it stored stays in the record")
    page.get_by_label("I have checked the record").check()
    check(page)
    press(page, "Dismiss")
    shows(page, "The message was dismissed.")
    go(page, "Open the record")
    shows(page, "Robert Ames", "Potassium")
    expect(main).not_to_contain_text(WARNING)


def test_markup_stays_text_and_a_dismissal_ends_the_warning(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    feed = Feed(consortium)
    assert [feed.send("robert"), feed.send("bob", f"Ames^{MARKUP}")] == ["AA", "AE"]
    page = open_record(devices, doctor, feed)
    main = page.get_by_role("main")
    shows(page, WARNING)
    go(page, "Inbox")
    newest = page.get_by_role("row", name="laboratory").last
    expect(newest).to_contain_text("details differ")
    expect(main).not_to_contain_text("Ames")
    newest.get_by_role("link").click()
    expect(page.get_by_role("cell", name=MARKUP)).to_be_visible()
    expect(main.locator("pre")).to_contain_text(MARKUP)
    expect(main.locator("img")).to_have_count(0)

    page.get_by_text("Dismiss this message").click()
    page.get_by_label("nobody needs what it says").check()
    check(page)
    press(page, "Dismiss")
    shows(page, "The message was dismissed.")
    go(page, "Open the record")
    expect(page.locator(".banner .allergies")).to_have_text("Allergies: no entry that you can see.")
    expect(main).not_to_contain_text(WARNING)
    page.go_back()
    shows(page, "This message is no longer in the inbox.")
    check(page)


def test_the_patient_and_another_hospital_are_warned_and_see_no_flag(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    patient = Patient(consortium, devices)
    patient.do("consent", "grant", "hospital-b")
    before = patient.do("record", "list", "--patient", patient.id)
    dose = {
        "resourceType": "Immunization",
        "patient": {"reference": f"Patient/{patient.id}"},
        "lotNumber": "AB1234",
    }
    headers = {"Authorization": f"Bearer {consortium.local.token('hospital-a')}"}
    url = f"{consortium.base('hospital-a')}/fhir/R4/Immunization"
    assert not requests.post(url, json=dose, headers=headers, timeout=TIMEOUT_S).ok
    flagged = before | {"unchecked_at": ["hospital-a"]}
    until(lambda: patient.do("record", "list", "--patient", patient.id) == flagged)

    outsider = consortium.new_staff("clinician", "hospital-b")
    for page in (
        patient.open("record"),
        devices.open(outsider, f"clinician/read?patient={patient.id}"),
    ):
        shows(page, "is waiting for a check there", "amoxicillin")
        expect(page.get_by_role("main")).not_to_contain_text("A message about this patient awaits")
        expect(page.get_by_role("main")).not_to_contain_text("could not be opened")
        check(page)
    (entry, *_) = consortium.do(doctor, "inbox", "list")["entries"]
    consortium.do(doctor, "inbox", "dismiss", entry["id"])
    until(lambda: patient.do("record", "list", "--patient", patient.id) == before)


def test_rows_show_sender_wait_and_cause_oldest_first_and_no_patient(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    feed = Feed(consortium)
    assert feed.send("robert") == "AA"
    assert [feed.send("bob"), feed.send("bob", "Cole^Robert")] == ["AE", "AA"]
    page = devices.open(doctor, "clinician/inbox")
    older, newer = page.locator("tbody tr").nth(-2), page.locator("tbody tr").last
    expect(older).to_contain_text(
        re.compile("(second|minute).*laboratory.*Not stored.*details differ")
    )
    expect(newer).to_contain_text("To be checked")
    expect(page.get_by_role("main")).not_to_contain_text(re.compile("Ames|Cole|Potassium"))
    check(page)
