"""One person is one person on every page, however many IDs they have."""

import re

import pytest
from playwright.sync_api import Page, expect

from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import go, open_choices, press, shows
from tests.web.people import (
    BORN,
    ON_CARD,
    Registered,
    appoint,
    do,
    joined,
    merge,
    new_family,
    put,
    register,
    search,
    show_all,
    visit,
)
from tests.web.staff import case, decide, open_emergency, propose_plan

NAME_PART = {"extension": [{"url": "urn:example:name-part", "valueString": "Putten"}]}


def open_staff_pages(page: Page, patient: str, person: re.Pattern, *, is_merged: bool) -> None:
    for address in ("read", "plan", "transfer", "repair", "correct", "desk"):
        visit(page, f"clinician/{address}?patient={patient}")
        if address != "desk":
            name, details = page.locator(".banner > div").first.locator("> *").all_inner_texts()
            born, *_, number = details.split(" · ")
            assert person.fullmatch(f"{name} ({born}, {number})"), address
        if address != "read":
            expect(page.locator(".answer"), address).to_contain_text(person)
        expect(page.get_by_text("was merged into")).to_have_count(int(is_merged))
        if address == "plan":
            shows(page, "Walk daily")
    expect(page.get_by_role("heading", name="Connect their phone")).to_have_count(0)


def open_patient_pages(
    consortium: Consortium, devices: Devices, card: Registered, family: str
) -> None:
    name = f"Jonas {family}"
    phone = devices.open(card.wallet, "patient/home")
    for address in ("card", "home", "record"):
        visit(phone, f"patient/{address}")
        expect(phone.get_by_role("heading", name="Record of")).to_have_text(f"Record of {name}")
    visit(phone, "patient/card")
    shows(phone, card.id[:6].upper(), f"Record of {name}")
    loaded(phone)
    expect(phone.get_by_role("main")).not_to_contain_text(f"Jo {family}")
    trusted = devices.open(appoint(consortium, card), "patient/home")
    for address in ("card", "home", "record"):
        visit(trusted, f"patient/{address}")
        shows(trusted, card.id[:6].upper())
    # Opening the name is a logged read, which the other pages do not make by themselves.
    expect(trusted.get_by_role("heading", name="Record of")).to_have_text(f"Record of {name}")


def open_to_do(page: Page, code: str, own: Registered, person: re.Pattern) -> None:
    """Finds the patient by `code` for a legal hold, and lifts the hold again."""
    visit(page, "privacy/todo")
    page.reload()  # Starts with a closed form, whatever came before.
    form = page.get_by_role("group").filter(has_text="Protect a record from erasure")
    form.locator("summary").click()
    form.get_by_label("Record number").fill(code)
    press(form, "Find the patient")
    expect(form.get_by_role("radio")).to_have_accessible_name(person)
    form.get_by_label("Why must it be kept?").fill("A claim is open.")
    press(form, "Place a legal hold")
    shows(page, "The legal hold is active")
    show_all(page)
    hold = case(page, "Legal hold", own.id)
    press(hold, "Lift the hold")
    expect(hold.get_by_role("listitem")).to_have_text([person])
    press(hold, "Yes, lift the hold")
    expect(hold).to_have_count(0)


def open_erasure_request(
    consortium: Consortium, page: Page, card: Registered, own: Registered, person: re.Pattern
) -> None:
    erasure = do(consortium, card.wallet, "erasure", "request")["erasure"]
    page.reload()
    show_all(page)
    request = case(page, "Request for erasure", own.id)
    expect(request).to_be_visible()
    # A request that cannot be decided yet shows the name only on demand.
    for button in request.get_by_role("button", name="Show the name").all():
        button.click()
    expect(request.get_by_role("listitem")).to_have_text([person])
    do(consortium, card.wallet, "erasure", "withdraw", erasure)
    page.reload()
    show_all(page)
    expect(request).to_have_count(0)


def open_logs(page: Page, actor: str, own: Registered, ids: list[str], family: str) -> None:
    """Opens the officer's pages that show no names, because each name is a logged read."""
    visit(page, f"privacy/accesses?actor={actor}")
    show_all(page)
    shown = page.get_by_role("table").first.locator("summary").all_inner_texts()
    assert set(shown) == {f"Patient {own.id[:6].upper()}"}
    totals = page.locator(".totals").first.locator("tbody tr > *")
    expect(totals.nth(2), "the number of patients").to_have_text("1")
    expect(page.get_by_role("main")).not_to_contain_text(family)
    visit(page, "privacy/report")
    for detail in (family, *(patient[:6] for patient in ids)):
        expect(page.get_by_role("main")).not_to_contain_text(detail, ignore_case=True)


def review_emergency(
    consortium: Consortium, devices: Devices, reviewer: str, doctor: str, card: Registered
) -> None:
    """Decides the emergency access, which would otherwise stay on a shared To do page."""
    (opened,) = do(consortium, card.wallet, "emergency", "list")["emergencies"]
    do(consortium, doctor, "emergency", "close", opened["id"])
    page = devices.open(reviewer, "privacy/todo", "hospital-a")
    show_all(page)
    review = case(page, "Emergency access", card.id)
    expect(review).to_have_count(1)
    decide(review, "Yes", "The patient was unconscious.")


@pytest.mark.parametrize("history", ["plain", "merged", "joined", "partly erased"])
def test_every_page_names_the_same_person(
    consortium: Consortium, devices: Devices, staff: dict, history: str
) -> None:
    family = new_family()
    letter = "b" if history == "joined" else "a"
    # A new clinician's accesses are all about this person.
    doctor = consortium.new_staff("clinician", f"hospital-{letter}")
    card = own = register(consortium, "Jonas", family, *ON_CARD)
    ids = [card.id]
    if history == "merged":
        old = register(consortium, "Jo", family, "--no-demo-wallet", *ON_CARD)
        ids = [old.id, card.id]
    if history == "joined":
        own = joined(consortium, staff, card, family, *ON_CARD)
        ids = [own.id, card.id]
    if history == "partly erased":
        about = {"subject": {"reference": f"Patient/{card.id}"}, "code": {"text": "Gout"}}
        record = put(consortium, "hospital-a", {"resourceType": "Condition"} | about)["id"]
        erasure = do(consortium, card.wallet, "erasure", "request", "--record", record)["erasure"]
        do(consortium, "hospital-a-administrator", "erasure", "approve", erasure)
    page = devices.open(doctor, f"clinician/read?patient={ids[0]}")
    propose_plan(page, "Walk daily", "For half an hour")
    if history == "merged":
        merge(consortium, staff, old, card)
    name = f"Jonas {family}"
    person = re.compile(rf"{name} \(born 3 Feb\w* 1980, {own.number}\)")

    for address in ("find", "desk"):
        visit(page, f"clinician/{address}")
        search(page, family)
        expect(page.get_by_role("link", name=family)).to_have_text([person])
    if history == "merged":
        page.get_by_label("Name", exact=True).fill("")
        page.get_by_label("Record number").fill(old.number)
        press(page, "Search")
        expect(page.get_by_role("link", name=family)).to_have_text([person])
    for patient in ids:
        open_staff_pages(
            page, patient, person, is_merged=history == "merged" and patient != card.id
        )
    visit(page, f"clinician/read?patient={ids[0]}")
    open_emergency(page, "Unconscious")
    expect(page.locator("h1")).to_have_text(name)
    expect(page.locator(".answer")).to_contain_text("male", ignore_case=True)
    expect(page.get_by_role("main")).not_to_contain_text(f"Jo {family}")

    open_patient_pages(consortium, devices, card, family)

    officer = devices.open(staff[f"auditor {letter}"], "privacy/report")
    open_logs(officer, consortium.wallet(doctor).principal.hex(), own, ids, family)
    for code in (ids[0], card.id[:6]):
        open_to_do(officer, code, own, person)
    open_erasure_request(consortium, officer, card, own, person)
    # No hospital reviews its own emergency access.
    reviewer = (
        staff["auditor a"] if history == "joined" else consortium.new_staff("auditor", "regulator")
    )
    review_emergency(consortium, devices, reviewer, doctor, card)


def test_the_card_of_a_merged_person_has_one_name(
    consortium: Consortium, devices: Devices, staff: dict
) -> None:
    family, summary = new_family(), ("--category", "emergency-summary")
    card = register(consortium, "Jonas", family, *summary)
    merge(consortium, staff, register(consortium, "Jo", family, "--no-demo-wallet", *summary), card)
    phone = devices.open(card.wallet, "patient/card")
    shows(phone, f"Record of Jonas {family}")
    loaded(phone)
    expect(phone.get_by_role("main")).not_to_contain_text(f"Jo {family}")


def test_a_typo_is_corrected_and_the_merge_is_proposed_once(
    consortium: Consortium, devices: Devices, staff: dict
) -> None:
    family = new_family()
    kept = register(consortium, "Jonas", family, "--no-demo-wallet")
    typo = register(consortium, "Jnoas", family, "--no-demo-wallet")
    page = devices.open(staff["clinician a"], f"clinician/repair?patient={typo.id}")
    go(page, "Correct the details")
    page.get_by_label("Given names").fill("Jonas")
    page.get_by_label("Born on").fill("2999-01-01")
    press(page, "Save the correction")
    expect(page.get_by_role("alert")).to_be_visible()
    expect(page.get_by_label("Given names")).to_have_value("Jonas")
    page.get_by_label("Born on").fill(BORN)
    check(page)
    press(page, "Save the correction")
    shows(page, "The details were corrected", f"Jonas {family} (born")

    visit(page, f"clinician/repair?patient={typo.id}")
    page.get_by_role("button", name=kept.number).click()
    page.get_by_label("The other record").check()
    press(page, "Propose the merge")
    shows(page, "You have proposed the merge")
    for this, other in ((typo, kept), (kept, typo)):
        visit(page, f"clinician/repair?patient={this.id}")
        page.reload()
        shows(page, "has been proposed and is waiting")
        page.get_by_role("button", name=other.number).click()
        shows(page, "They are two people")
        expect(page.get_by_role("button", name="Propose the merge")).to_have_count(0)
    colleague = consortium.new_staff("clinician", "hospital-a")
    for who, old, into in ((staff["clinician a"], kept, typo), (colleague, typo, kept)):
        with pytest.raises(AssertionError, match=r"patient\.merge_pending"):
            do(consortium, who, "patient", "merge", old.id, "--into", into.id)


@pytest.mark.parametrize(
    ("name", "label", "value", "changes"),
    [
        (
            {"given": ["Maria Elena"], "family": "Garcia"},
            "Family name",
            "Garzia",
            {"name": [{"given": ["Maria Elena"], "family": "Garzia"}]},
        ),
        (
            {"given": ["Jo", "Ann"], "_given": [None, NAME_PART], "family": "Berg"},
            "Given names",
            "Joan",
            {"name": [{"given": ["Joan"], "family": "Berg"}]},
        ),
        (
            {"given": ["Jo"], "_given": [NAME_PART], "family": "Putten", "_family": NAME_PART},
            "Family name",
            "Berg",
            {"name": [{"given": ["Jo"], "_given": [NAME_PART], "family": "Berg"}]},
        ),
        (
            {"text": "张无忌"},
            "Born on",
            "1974-12-26",
            {"birthDate": "1974-12-26", "_birthDate": None},
        ),
    ],
)
def test_a_correction_changes_only_its_own_detail(
    consortium: Consortium, devices: Devices, staff: dict, name, label, value, changes
) -> None:
    time = {"url": "urn:example:birth-time", "valueDateTime": "1974-12-25T14:35:00Z"}
    stored = {"name": [name], "birthDate": "1974-12-25", "_birthDate": {"extension": [time]}}
    written = put(consortium, "hospital-a", {"resourceType": "Patient", **stored})
    page = devices.open(staff["clinician a"], f"clinician/correct?patient={written['patient']}")
    page.get_by_label(label).fill(value)
    press(page, "Save the correction")
    shows(page, "The details were corrected")
    corrected = consortium.do("hospital-a", "record", "get", written["id"])
    assert {element: corrected.get(element) for element in stored} == stored | changes


def test_a_hold_says_whose_record_it_covers_and_the_other_hospital_sees_it(
    consortium: Consortium, devices: Devices, staff: dict
) -> None:
    family = new_family()
    card = register(consortium, "Jonas", family)
    own = joined(consortium, staff, card, family)
    place = ("legal-hold", "place", "--note-file", "-", "--patient")
    do(consortium, staff["auditor a"], *place, card.id, stdin="Lawsuit")
    do(consortium, card.wallet, "erasure", "request")
    officer = devices.open(staff["auditor b"], "privacy/todo")
    loaded(officer)
    while (
        (more := officer.get_by_role("button", name=re.compile("^Show")))
        .filter(has_text="more")
        .count()
    ):
        more.filter(has_text="more").first.click()
    request = case(officer, "Request for erasure", own.id)
    expect(request).to_contain_text("Hospital A has a legal hold on another record of this person")
    phone = devices.open(card.wallet, "patient/erase")
    shows(phone, "at Hospital A")
    expect(phone.locator(".answer")).to_contain_text("Only in part")
    do(consortium, staff["auditor b"], *place, own.id, stdin="Inquiry")
    phone.reload()
    shows(phone, "Hospital B has placed a legal hold", "Not at the moment")


def test_whoever_decides_on_a_report_can_read_it(
    consortium: Consortium, devices: Devices, staff: dict
) -> None:
    family = new_family()
    card = register(consortium, "Jonas", family)
    own = joined(consortium, staff, card, family)
    log = do(consortium, card.wallet, "access", "log")["accesses"]
    phone = devices.open(card.wallet, "patient/accesses")
    loaded(phone)
    reports = phone.get_by_role("button", name="This looks wrong")
    open_choices(phone)
    for _ in range(reports.count()):
        open_choices(phone)
        reports.first.click()
        phone.get_by_label("What looks wrong?").fill("Never met them")
        press(phone, "Send to a privacy officer")
        expect(phone.get_by_label("What looks wrong?")).to_have_count(0)
        loaded(phone)
    assert any(access["id"].startswith(own.id) for access in log)
    officer = devices.open(staff["auditor a"], "privacy/todo")
    show_all(officer)
    # Hospital A sees the reports about both IDs under its own.
    disputes = officer.get_by_role("article", name=card.id[:6])
    expect(disputes).to_contain_text(["Never met them"])
    expect(disputes.get_by_text("locked for other people")).to_have_count(0)


def test_a_trusted_persons_page_never_switches_to_someone_else(
    consortium: Consortium, devices: Devices
) -> None:
    people = [register(consortium, given, new_family()) for given in ("Ada", "Bea")]
    later, first = sorted(people, key=lambda person: person.id)
    proxy = appoint(consortium, first)
    page = devices.open(proxy, "patient/record")
    shows(page, first.id[:6].upper())
    appoint(consortium, later, proxy)
    visit(page, "patient/card")
    visit(page, "patient/record")
    expect(page.get_by_label("Whose record?")).to_have_value(first.id)

    principal = consortium.wallet(proxy).principal.hex()
    do(consortium, first.wallet, "proxy", "revoke", principal)
    page.reload()
    shows(page, f"You no longer act for the person with card number {first.id[:6].upper()}")
    expect(page.get_by_role("main")).not_to_contain_text("Bea" if later is people[1] else "Ada")
    page.get_by_label("Whose record?").select_option(later.id)
    shows(page, f"acting for the person with card number {later.id[:6].upper()}")
