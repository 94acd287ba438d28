"""The clinician pages. The `devices` fixture checks that they never send a key or passphrase."""

from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, Route, expect

from client.wallets.wallet import card_code
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check
from tests.web.harness import SAMPLES, Consortium, Devices
from tests.web.patients import Patient, go, press, shows
from tests.web.staff import approve_change, open_emergency, propose_plan, scan


@pytest.fixture(scope="module")
def doctor(consortium: Consortium) -> str:
    return consortium.new_staff("clinician", "hospital-a")


def code_of(consortium: Consortium, patient: str) -> str:
    wallet = consortium.wallet(f"patient-{patient}")
    return card_code(wallet.principal, wallet.encryption_keys[0].public)


def reads(consortium: Consortium, patient: str, doctor: str) -> set[tuple[str, str]]:
    """Returns the purpose and basis of each access by `doctor` in the patient's log."""
    actor = consortium.wallet(doctor).principal.hex()
    log = consortium.do(f"patient-{patient}", "access", "log", "--actor", actor)
    return {(each["purpose"], each["basis"]) for each in log["accesses"]}


def search(page: Page, name: str) -> None:
    page.get_by_label("Name", exact=True).fill(name)
    press(page, "Search")


def test_outside_clinician_reads_only_the_summary_in_an_emergency_and_is_logged(
    devices: Devices, consortium: Consortium
) -> None:
    patient, stranger = consortium.new_patient(), consortium.new_staff("clinician", "hospital-b")
    page = devices.open(None, node="hospital-b")
    devices.guard(consortium.wallet(stranger))
    page.get_by_label("Key file").set_input_files(
        consortium.path / "wallets" / f"{stranger}.wallet"
    )
    page.get_by_label("Passphrase of the file").fill(consortium.passphrase)
    press(page, "Open the file")
    scan(page, code_of(consortium, patient))
    shows(page, "You do not have access to this record")
    check(page)
    assert reads(consortium, patient, stranger) == set()
    assert not any(b"to amoxicillin" in each for each in devices.proxy("hospital-b").received)

    devices.secrets.append(b"Unconscious, bleeding")
    open_emergency(page, "Unconscious, bleeding")
    expect(page.get_by_role("heading", level=2)).to_contain_text(["Allergies", "Medicines"])
    shows(page, "amoxicillin", "arfarin", "written by Hospital A")
    assert reads(consortium, patient, stranger) == {("ETREAT", "emergency")}
    check(page)
    go(page, "Emergency access")
    shows(page, "ends automatically in 4 hours", "a privacy officer of Hospital A")
    check(page)
    press(page, "End emergency access")
    shows(page, "Emergency access has ended.")
    check(page)
    page.go_back()
    shows(page, "You do not have access to this record")


def test_explains_invalid_and_outdated_cards(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    patient = consortium.new_patient()
    code = code_of(consortium, patient)
    page = devices.open(doctor, "clinician/find")
    press(page, "Search")
    shows(page, "Enter at least two letters")
    scan(page, "(01)09521141101278")
    shows(page, "This is not the code of a patient's card")
    scan(page, code.replace(patient.upper(), "0" * 32))
    shows(page, "This patient is not registered")
    scan(page, code[:-32] + "0" * 32)
    shows(page, "Odalys Fenna Vantongeren", "born 4 November 1971", "Check who the person is")
    shows(page, "There may be parts that you are not allowed to see")
    expect(page.get_by_role("heading", level=2)).to_contain_text(
        ["Allergies", "Medicines", "results"]
    )
    check(page)
    assert reads(consortium, patient, doctor) == {("TREAT", "author")}


def test_unreadable_entry_does_not_hide_allergies(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    patient = Patient(consortium, devices)
    patient.write(b"sealed to the patient alone")
    page = devices.open(doctor)
    scan(page, code_of(consortium, patient.id))
    shows(page, "Part of the record could not be opened", "amoxicillin", "Vantongeren")
    scan(page, code_of(consortium, consortium.new_patient()))
    go(page, "Mixed-up records")
    shows(page, "like that of Odalys")
    assert f"Patient {patient.id[:6].upper()}" not in page.inner_text("main"), "their name opens"


def test_long_record_shows_its_summary_from_the_first_page(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    patient, page = consortium.new_patient(), devices.new()
    held: list[Route] = []

    def shorten(route: Route) -> None:
        if "_page=" in route.request.url:
            held.append(route)
        else:
            route.continue_(url=route.request.url.replace("_count=1000", "_count=4"))

    def next_page() -> Route:
        until(lambda: page.title() and held)  # Calling the page lets Playwright run the route.
        return held.pop()

    page.route(lambda url: "$everything" in url, shorten)
    page.goto(devices.url(doctor, f"clinician/read?patient={patient}"))
    shows(page, "Vantongeren", "amoxicillin", "arfarin", "4 of 7 entries", "not complete yet")
    expect(page.get_by_role("progressbar")).to_be_visible()
    next_page().abort()
    expect(page.get_by_role("alert")).to_be_visible()
    shows(page, "amoxicillin", "not complete yet")
    press(page, "Try again")
    next_page().continue_()
    shows(page, "Blood clotting test (INR): 2.4")
    expect(page.get_by_role("progressbar")).to_have_count(0)
    expect(page.get_by_role("main")).not_to_contain_text("could not be opened")


def test_revises_a_plan_after_the_patient_asks_a_question(
    devices: Devices, consortium: Consortium, doctor: str
) -> None:
    patient = consortium.new_patient()

    def as_patient(*arguments: str, stdin: str = "") -> Any:
        return consortium.do(f"patient-{patient}", "careplan", *arguments, stdin=stdin)

    page = devices.open(doctor)
    scan(page, code_of(consortium, patient))
    propose_plan(page, "Walking", "Walk every day.")
    shows(page, "Vantongeren", "has not answered yet")
    plan = as_patient("list")["plans"][0]["id"]
    as_patient("respond", plan, "--ask", "--note-file", "-", stdin="How far?")
    page.reload()
    shows(page, "The patient has a question.", "How far?")
    page.get_by_text("Change this plan").click()
    page.get_by_role("article").get_by_label("Instructions for the patient").fill("Walk two miles.")
    check(page)
    press(page, "Propose the new version")
    shows(page, "Version 2", "has not answered yet")
    document = as_patient("show", plan)["document"]
    assert (document["title"], document["description"]) == ("Walking", "Walk two miles.")
    page = devices.open(f"patient-{patient}")
    go(page, "My record")
    shows(page, "Walk two miles.", "written by Hospital A (")


def test_separates_and_merges_records(
    devices: Devices, consortium: Consortium, doctor: str, tmp_path: Path
) -> None:
    family = f"Mix{random_bytes(3).hex()}"

    def put(name: str) -> str:
        text = (SAMPLES / f"{name}.json").read_text("utf-8")
        file = tmp_path / "resource.json"
        file.write_text(text.replace("Vantongeren", family).replace("DEMO", family), "utf-8")
        return consortium.do("hospital-a", "record", "put", file)["records"][0]["id"][:32]

    def settle(title: str, patient: str, other: str) -> None:
        approve_change(officer, title, patient)
        for holder in (f"patient-{patient}", f"patient-{other}"):
            change = consortium.do(holder, "identity", "list")["changes"][-1]["id"]
            consortium.do(holder, "identity", "complete", change)

    officer = devices.open(consortium.new_staff("auditor", "hospital-a"), "privacy/todo")
    sister, brother, _ = map(put, ("patient", "brother", "mixed-up"))
    page = devices.open(doctor, "clinician/find")
    search(page, family)
    shows(page, "2 patients were found.")
    check(page)
    page.get_by_role("link", name="Odalys").click()
    shows(page, "This does not mean that there are none.")
    go(page, "Mixed-up records")
    search(page, f"{family}, Joris")
    page.get_by_role("button", name="Joris").click()
    page.get_by_label("This record").check()
    press(page, "Propose the merge")
    shows(page, "These records differ")
    page.get_by_label("Potassium").check()
    page.get_by_label("I have checked this").check()
    check(page)
    press(page, "Propose the move")
    shows(page, "You have proposed to move one entry.", "A privacy officer must now approve")
    assert len(consortium.do(f"patient-{brother}", "record", "list")["records"]) == 1
    settle("Separation", sister, brother)
    own = devices.open(f"patient-{sister}", "patient/accesses")
    shows(own, "Hospital A separated this record", "one entry moves")

    scan(page, code_of(consortium, second := put("ambulance")))
    go(page, "Mixed-up records")
    shows(page, "One other record looks like")
    check(page)
    page.get_by_role("button", name=f"{family}-000231").click()
    page.get_by_label("The other record").check()
    press(page, "Propose the merge")
    shows(page, "You have proposed the merge.")
    settle("Merge", second, brother)
    go(page, "Back to the record")
    shows(page, "Potassium")
