"""The erasure pages cover the whole person, and claim no more than has happened."""

from playwright.sync_api import Page

from client.wallets.wallet import recipient
from ledger.schema.person import PatientMerge
from tests.web.checks import check
from tests.web.harness import Consortium, Devices
from tests.web.patients import Patient, press, shows
from tests.web.staff import approve_erasure, case

ADMINISTRATOR = "hospital-a-administrator"
ERASED = "Your record has been erased"


def ask(page: Page, what: str = "My whole record") -> None:
    page.get_by_label(what).check()
    page.get_by_label("cannot be undone").check()
    press(page, "Ask for erasure")
    shows(page, "Hospital A has not decided yet")


def test_record_is_erased_only_with_its_merged_duplicate(
    consortium: Consortium, devices: Devices
) -> None:
    patient, duplicate = Patient(consortium, devices), Patient(consortium, devices)
    builder = patient.builder(consortium.new_staff("clinician", "hospital-a"))
    change = builder.new_case(bytes.fromhex(duplicate.id))
    builder.add(PatientMerge(change, builder.sender.principal, bytes.fromhex(patient.id)))
    patient.commit(builder)
    officer = consortium.new_staff("auditor", "hospital-a")
    consortium.do(officer, "identity", "approve", change.hex())
    for each in (patient, duplicate):
        each.do("identity", "complete", change.hex())

    page = patient.open("erase")
    ask(page)
    todo = devices.open(ADMINISTRATOR, "privacy/todo", "hospital-a")
    approve_erasure(todo, patient.id)
    shows(page, ERASED, "4 of 4")
    check(page)
    (request,) = patient.do("erasure", "list")["erasures"]
    erased = {part["patient"] for part in request["parts"] if part["hashes"]}
    assert erased == {patient.id, duplicate.id}


def test_two_people_erase_a_patient_without_keys(consortium: Consortium, devices: Devices) -> None:
    other = Patient(consortium, devices)
    builder = other.builder("hospital-a")
    pseudonym = builder.new_id()
    builder.register_without_keys(pseudonym, recipient(builder.sender))
    other.commit(builder)
    page = devices.open(ADMINISTRATOR, "privacy/todo", "hospital-a")
    page.get_by_text("Erase a patient who has no card").click()
    for code, answer in ((other.id, "This person has a card"), (pseudonym.hex(), "is recorded")):
        page.get_by_label("Pseudonym of the record to erase").fill(code)
        press(page, "Request the erasure")
        shows(page, answer)
    officer = consortium.new_staff("auditor", "hospital-a")
    approve_erasure(devices.open(officer, "privacy/todo", "hospital-a"), pseudonym.hex())


def test_request_is_withdrawn_declined_and_partly_held(
    consortium: Consortium, devices: Devices
) -> None:
    patient = Patient(consortium, devices)
    page = patient.open("erase")
    page.get_by_label("One entry, or several").check()
    press(page, "Add another entry")
    for position in range(2):
        page.get_by_label("Which entry?").nth(position).select_option(index=position + 1)
    ask(page, "One entry, or several")
    shows(page, "asked to erase 2 entries")
    press(page, "Withdraw the request")
    shows(page, "The request was withdrawn")
    ask(page)
    todo = devices.open(ADMINISTRATOR, "privacy/todo", "hospital-a")
    request = case(todo, "Request for erasure", patient.id)
    request.get_by_text("It cannot be granted").click()
    request.get_by_label("Why do you decline it?").fill("It must be kept until 2035.")
    check(todo)
    press(request, "Decline the request")
    shows(page, "The request was declined", "It must be kept until 2035.")

    patient.run_about(ADMINISTRATOR, "legal-hold", "place", "--category", "emergency-summary")
    ask(page)
    todo.reload()
    approve_erasure(todo, patient.id, "is not complete")
    shows(page, "Only part of your record has been erased", "until the legal hold is lifted")
