"""A page says only what is true now."""

import re

import pytest
from playwright.sync_api import Page, expect

from client.builder import ProxyScope
from tests.gateway.fhir.http.subjects import entry, to
from tests.gateway.http.harness import transaction
from tests.web.checks import check
from tests.web.harness import Consortium, wait
from tests.web.patients import Patient, go, press, shows
from tests.web.people import (
    ON_CARD,
    Appointing,
    Registered,
    do,
    joined,
    new_family,
    put,
    register,
    write,
)
from tests.web.staff import open_emergency

PARTIAL = "only part of this record"


@pytest.fixture
def person(consortium: Consortium) -> Registered:
    registered = register(consortium, "Jonas", new_family())
    write(consortium, registered, "Condition", "Gout")
    return registered


def ask_erasure(page: Page) -> None:
    page.get_by_label("cannot be undone").check()
    press(page, "Ask for erasure")
    shows(page, "has not decided yet")


def approve(consortium: Consortium, person: Registered) -> None:
    for erasure in do(consortium, person.wallet, "erasure", "list")["erasures"]:
        do(consortium, "hospital-a-administrator", "erasure", "approve", erasure["id"])


def test_both_pages_name_the_trusted_person_who_said_yes(consortium, devices, staff) -> None:
    patient = Patient(consortium, devices)
    proxy = patient.appoint(ProxyScope(("consent", "read")))
    page = patient.open("permissions")
    page.get_by_text("Give this person a name").click()
    page.get_by_label("What do you call this person?").fill("Aunt <b>Bertha</b>")
    press(page, "Save the name")
    shows(page, "Aunt <b>Bertha</b>")
    patient.ask()
    wait(consortium.wait_for_agreement())
    trusted = devices.open(proxy, "patient/home")
    press(trusted, "Choose what they may see")
    press(trusted, "Allow")
    shows(trusted, "Hospital B now has")
    wait(consortium.wait_for_agreement())
    shows(devices.open(staff["clinician b"], f"clinician/read?patient={patient.id}"), "warfarin")
    wait(consortium.wait_for_agreement())
    page.reload()
    shows(page, "Aunt <b>Bertha</b> (trusted person) decided this for you")
    go(page, "Who looked")
    shows(page, "Allowed because Aunt <b>Bertha</b> (trusted person) said yes for you")
    expect(page.get_by_role("main")).not_to_contain_text("you said yes")


@pytest.mark.parametrize("ending", ["stop", "erasure"])
def test_home_says_that_a_transfer_has_ended(consortium, devices, staff, person, ending) -> None:
    options = ("--to", "hospital-b", "--reason", "Surgery")
    do(consortium, staff["clinician a"], "patient", "transfer", person.id, *options)
    page = devices.open(person.wallet, "patient/home")
    shows(page, "You can see and stop this under Permissions")
    go(page, "Permissions")
    if ending == "stop":
        press(page, "Stop this permission")
        shows(page, "The permission has ended")
    else:
        do(consortium, person.wallet, "erasure", "request")
        approve(consortium, person)
    go(page, "Home")
    shows(page, "This sharing has ended")
    expect(page.get_by_role("main")).not_to_contain_text("You can see and stop this")


def test_a_narrower_permission_replaces_the_wider_one(consortium, devices, staff, person) -> None:
    write(consortium, person, "AllergyIntolerance", "Latex", *ON_CARD)
    do(consortium, person.wallet, "consent", "grant", "hospital-b")
    page = devices.open(person.wallet, "patient/permissions")
    press(page, "Give permission")
    page.get_by_label("Who may read?").select_option(label="Hospital B")
    shows(page, "The new one replaces it")
    page.get_by_label("Only some parts").check()
    page.get_by_role("checkbox", name="Main record").uncheck()
    page.get_by_role("checkbox", name="Emergency card").check()
    press(page, "Allow")
    shows(page, "Hospital B now has your permission")
    expect(page.get_by_role("button", name="Stop this permission")).to_have_count(1)
    wait(consortium.wait_for_agreement())
    chart = devices.open(staff["clinician b"], f"clinician/read?patient={person.id}")
    shows(chart, "Latex", PARTIAL, "No personal details that you can see")
    expect(chart.get_by_role("main")).not_to_contain_text("Gout")


def test_a_dose_says_that_its_drugs_name_was_erased(consortium, devices, staff, person) -> None:
    drug = {"resourceType": "Medication", "code": {"text": "Apixaban 5 mg tablet"}}
    order = {
        "resourceType": "MedicationRequest",
        "status": "active",
        "intent": "order",
        "subject": {"reference": f"Patient/{person.id}"},
        "medicationReference": to(entry(0)),
        "dosageInstruction": [{"text": "One tablet twice a day"}],
    }
    stored = put(consortium, "hospital-a", transaction(drug, order))
    page = devices.open(person.wallet, "patient/erase")
    page.get_by_label("One entry, or several").check()
    entries = page.get_by_label("Which entry?")
    expect(entries.get_by_role("option", name="Apixaban 5 mg tablet")).to_have_count(2)
    entries.select_option(stored["id"])
    expect(
        page.get_by_role("checkbox", name="Apixaban 5 mg tablet (Prescription)")
    ).not_to_be_checked()
    check(page)
    ask_erasure(page)
    approve(consortium, person)
    go(page, "Emergency card")
    chart = devices.open(staff["clinician a"], f"clinician/read?patient={person.id}")
    for each in (page, chart):
        shows(each, "A medicine whose name was erased", "One tablet twice a day")
        expect(each.get_by_role("main")).not_to_contain_text(re.compile("Apixaban|not available"))


@pytest.mark.parametrize(
    ("part", "name"),
    [
        ("Especially sensitive", "Especially sensitive entries"),
        ("Test results", "Entries by Hospital A"),
    ],
)
def test_a_request_names_its_part_after_the_erasure(
    consortium, devices, person, part, name
) -> None:
    write(consortium, person, "Condition", "Depression", "--category", "restricted")
    Appointing(consortium, person).write(
        {"resourceType": "Observation", "code": {"text": "Sodium"}}
    )
    wait(consortium.wait_for_agreement())
    page = devices.open(person.wallet, "patient/erase")
    page.get_by_label("One part").check()
    parts = page.get_by_label("Which part?")
    parts.select_option(
        parts.get_by_role("option", name=re.compile(f"^{part}")).get_attribute("value")
    )
    ask_erasure(page)
    approve(consortium, person)
    page.reload()
    shows(page, "have been erased")
    expect(page.get_by_text("you asked to erase")).to_contain_text(f"the part “{name}")


def test_a_restricted_prescription_is_marked_but_not_in_print(consortium, devices, person) -> None:
    write(consortium, person, "MedicationRequest", "Metformin", *ON_CARD)
    write(consortium, person, "MedicationRequest", "Lithium", "--category", "restricted")
    page = devices.open(person.wallet, "patient/record")
    marks = page.get_by_role("listitem").filter(has_text="Especially sensitive")
    expect(marks).to_contain_text(["Lithium"])
    expect(marks).to_have_count(1)
    go(page, "Emergency card")
    shows(page, "Metformin")
    line = page.get_by_text("One especially sensitive entry is not on your card")
    expect(line).to_be_visible()
    page.emulate_media(media="print")
    assert not re.search("sensitive|Lithium", page.inner_text("main"))


def test_back_to_the_record_shows_the_emergency_summary(consortium, devices, staff, person) -> None:
    write(consortium, person, "AllergyIntolerance", "Latex", *ON_CARD)
    page = devices.open(staff["clinician b"], f"clinician/read?patient={person.id}")
    open_emergency(page, "Unconscious")
    go(page, "Emergency access")
    go(page, "Back to the record")
    shows(page, "Allergies: Latex.", "Access: emergency")


def test_nobody_can_answer_without_a_phone(consortium, devices, staff) -> None:
    keyless = register(consortium, "Jonas", new_family(), "--no-demo-wallet")
    page = devices.open(staff["clinician b"], f"clinician/read?patient={keyless.id}")
    shows(page, "nobody can answer a request")
    page.get_by_label("has signed our consent form").check()
    page.get_by_label("Which form did they sign").fill("C-7")
    press(page, "Send the request")
    shows(page, "A privacy officer of Hospital A must permit it")
    page.reload()
    shows(page, "Your organization sent a signed form on", "has not decided yet")
    check(page)


def test_no_known_allergy_is_not_counted_as_one(consortium, devices, staff, person) -> None:
    none = {"coding": [{"system": "http://snomed.info/sct", "code": "716186003"}]}
    write(consortium, person, "AllergyIntolerance", "", *ON_CARD, code=none)
    page = devices.open(staff["clinician a"], f"clinician/read?patient={person.id}")
    expect(page.locator(".banner .allergies")).to_have_text(
        "No known allergies in the entries that you can see."
    )
    do(consortium, person.wallet, "consent", "grant", "hospital-a")
    page.reload()
    expect(page.locator(".banner .allergies")).to_have_text("No known allergies.")
    write(consortium, person, "AllergyIntolerance", "Latex", *ON_CARD)
    page.reload()
    expect(page.locator(".banner .allergies")).to_have_text("Allergies: Latex.")


def test_amber_needs_another_hospitals_id_and_reveals_nothing(
    consortium, devices, staff, person
) -> None:
    page = devices.open(staff["clinician a"], f"clinician/read?patient={person.id}")

    def expect_amber(count: int) -> None:
        page.reload()
        shows(page, "Gout", "There may be parts that you are not allowed to see")
        expect(page.get_by_text(PARTIAL)).to_have_count(count)

    expect_amber(0)
    hidden = {"resourceType": "Condition", "code": {"text": "Hidden"}}
    put(consortium, person.wallet, hidden | {"subject": {"reference": f"Patient/{person.id}"}})
    expect_amber(0)
    family = page.inner_text("h1").split()[-1]
    joined(consortium, staff, person, family)
    expect_amber(1)
