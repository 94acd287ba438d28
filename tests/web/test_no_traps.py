"""No step at the desk or in the privacy office is a trap."""

import re

from playwright.sync_api import expect

from tests.web.checks import check, loaded
from tests.web.harness import wait
from tests.web.patients import go, press, shows
from tests.web.people import (
    BORN,
    ON_CARD,
    do,
    merge,
    new_family,
    put,
    register,
    search,
    show_all,
    write,
)
from tests.web.staff import case, open_emergency


def test_an_erasure_is_not_declined_without_a_reason(consortium, devices, staff) -> None:
    person = register(consortium, "Jonas", new_family())
    erasure = do(consortium, person.wallet, "erasure", "request")["erasure"]
    page = devices.open(staff["auditor a"], "privacy/todo")
    show_all(page)
    request = case(page, "Request for erasure", person.id)
    request.get_by_text("It cannot be granted").click()
    reason = request.get_by_label("Why do you decline it?")
    for blank in ("", "   "):
        reason.fill(blank)
        press(request, "Decline the request")
        loaded(page)
        expect(request.get_by_role("alert")).to_contain_text("Why do you decline it?")
    do(consortium, person.wallet, "erasure", "withdraw", erasure)


def test_hiding_is_confirmed_and_an_officer_undoes_it(consortium, devices, staff) -> None:
    person = register(consortium, "Jonas", new_family(), "--no-demo-wallet")
    desk = devices.open(staff["clinician a"], f"clinician/desk?patient={person.id}")
    press(desk, "Hide from other hospitals")
    shows(desk, "If they arrive unconscious")
    check(desk)
    desk.reload()
    press(desk, "Hide from other hospitals")
    press(desk, "Yes, hide them")
    shows(desk, "Other hospitals cannot find this person")

    page = devices.open(staff["auditor a"], "privacy/todo")
    form = page.get_by_role("group").filter(has_text="Let other hospitals find a patient again")
    form.locator("summary").click()
    form.get_by_label("Record number").fill(person.number)
    press(form, "Find the patient")
    expect(form).to_contain_text("Jonas")
    check(page)
    press(form, "Let other hospitals find them")
    shows(page, "The change is saved")
    desk.reload()
    shows(desk, "Other hospitals that take part can find this person")


def test_the_desk_offers_the_existing_patient_first(consortium, devices, staff) -> None:
    family = new_family()
    known = register(consortium, "Jonas", family, "--no-demo-wallet")
    page = devices.open(staff["clinician a"], "clinician/desk")
    page.get_by_label("Given names").fill("Jonas")
    page.get_by_label("Family name").fill(family.upper())
    page.get_by_label("Born on").last.fill(BORN)
    page.get_by_label("Sex").select_option("male")
    page.get_by_role("button", name="Register", exact=True).dblclick()
    expect(page.get_by_role("link", name=known.number)).to_be_visible()
    shows(page, "Nobody was registered")
    check(page)
    press(page, "This is someone else: register them")
    shows(page, "has not connected a phone yet")
    go(page, "Front desk")
    search(page, family)
    expect(page.get_by_role("link", name=family)).to_have_count(2)


def test_a_merge_is_undone_without_moving_entries(consortium, devices, staff) -> None:
    family = new_family()
    old, kept = (
        register(consortium, "Jonas", family, "--no-demo-wallet"),
        register(consortium, "Jonas", family),
    )
    merge(consortium, staff, old, kept)
    page = devices.open(staff["clinician a"], f"clinician/repair?patient={kept.id}")
    page.get_by_label("Record number").fill(old.number)
    press(page, "Search")
    page.get_by_role("button", name=old.number).click()
    page.get_by_label("I have checked this").check()
    press(page, "Propose the move")
    shows(page, "You have proposed to separate the two. No entries move.")


def test_the_officer_sees_a_correction_that_made_a_merge_fit(consortium, devices, staff) -> None:
    family = new_family()
    kept = register(consortium, "Jonas", family, "--no-demo-wallet")
    other = {"resourceType": "Patient", "name": [{"given": ["Jonas"], "family": family}]}
    old = put(consortium, "hospital-a", other | {"birthDate": "1991-01-01"}, "--no-demo-wallet")[
        "patient"
    ]
    page = devices.open(staff["clinician a"], f"clinician/correct?patient={old}")
    page.get_by_label("Born on").fill(BORN)
    press(page, "Save the correction")
    shows(page, "The details were corrected")
    do(consortium, staff["clinician a"], "patient", "merge", old, "--into", kept.id)
    officer = devices.open(staff["auditor a"], "privacy/todo")
    show_all(officer)
    proposal = case(officer, "Merge", old)
    expect(proposal).to_contain_text(
        re.compile(f"date of birth of patient {old[:6]} was changed", re.IGNORECASE)
    )
    press(proposal, "Reject")
    expect(proposal).to_have_count(0)


def test_a_review_shows_the_name_the_reader_and_what_was_read(consortium, devices, staff) -> None:
    family = new_family()
    person = register(consortium, "Jonas", family)
    write(consortium, person, "AllergyIntolerance", "Latex", *ON_CARD)
    page = devices.open(staff["clinician b"], f"clinician/read?patient={person.id}")
    open_emergency(page, "Unconscious")
    shows(page, "Latex")
    wait(consortium.wait_for_agreement())
    officer = devices.open(staff["auditor a"], "privacy/todo")
    show_all(officer)
    review = case(officer, "Emergency access", person.id)
    expect(review).to_contain_text(
        re.compile("Read with it: .+ Readers: Medical staff, Hospital B")
    )
    expect(review).not_to_contain_text(family)
    press(review, "Show the name")
    expect(review).to_contain_text(family)

    unusual = devices.open(staff["auditor b"], "privacy/accesses")
    show_all(unusual)
    row = unusual.locator("tr", has_text=person.id[:6]).filter(has_text="Emergency")
    expect(row).to_contain_text("Medical staff")
    assert consortium.wallet(staff["clinician b"]).principal.hex() not in row.inner_text()


def test_a_number_is_found_in_the_other_case(consortium, devices, staff) -> None:
    family = new_family()
    numbered = {"system": "urn:example:hospital-a:mrn", "value": f"A-{family.upper()}"}
    resource = {"resourceType": "Patient", "name": [{"family": family}], "identifier": [numbered]}
    put(consortium, "hospital-a", resource, "--no-demo-wallet")
    page = devices.open(staff["clinician a"], "clinician/find")
    page.get_by_label("Record number").fill(f"a-{family.lower()}")
    press(page, "Search")
    expect(page.get_by_role("link", name=family)).to_have_count(1)
