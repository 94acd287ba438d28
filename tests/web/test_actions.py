"""An action happens whole and once, or not at all, and the page keeps what the user entered."""

import re

import pytest
from playwright.sync_api import expect

from client.builder import ProxyScope
from tests.support.randomness import random_bytes
from tests.web import people
from tests.web.checks import check, loaded
from tests.web.patients import Patient, go, press, shows
from tests.web.staff import open_emergency, propose_plan, scan

REGISTER = "**/fhir/R4/Patient"
TRANSACTIONS = "**/v1/transactions?*"
UNCONFIRMED = "has not been confirmed yet"
SAVED = "The change that you sent before the page was reloaded is saved"
STORAGE = "JSON.stringify([sessionStorage, localStorage])"
UNTIL_SAVED = """async () => {
    const { tab } = await import("/app/lib/ui.js");
    const pause = () => new Promise((resolve) => setTimeout(resolve, 200));
    while (tab.writes) await pause();
    await pause();
}"""
SEARCH = """async (path) => {
    const { demoSession } = await import("/app/lib/demo.js");
    const { knownNetwork } = await import("/app/lib/node.js");
    const bundle = await (await demoSession(await knownNetwork())).get(`/fhir/R4/${path}`);
    const matches = bundle.entry?.filter(({ search }) => search.mode === "match") ?? [];
    return matches.map(({ resource }) => resource);
}"""


@pytest.fixture(scope="module")
def doctor(consortium):
    return consortium.new_staff("clinician", "hospital-a")


@pytest.fixture(scope="module")
def stranger(consortium):
    return consortium.new_staff("clinician", "hospital-b")


def lose_request(route):
    route.abort()


def lose_response(route):
    route.fetch()
    route.abort()


def at_the_desk(devices, doctor, born="1980-02-29"):
    """Returns the front desk with a new patient filled in, and that patient's family name."""
    page = devices.open(doctor, "clinician/desk")
    family = f"Once{random_bytes(4).hex()}"
    page.locator("form[data-draft] [name=family]").fill(family)
    page.locator("[name=birthDate]").fill(born)
    return page, family


def register(page):
    page.locator("form:has([name=family]) button").last.click()


def test_a_lost_response_to_register_makes_one_patient(devices, doctor):
    page, family = at_the_desk(devices, doctor)
    page.route(REGISTER, lose_response, times=2)
    register(page)
    expect(page).to_have_url(re.compile("patient="))
    assert len(page.evaluate(SEARCH, f"Patient?family={family}")) == 1


def test_a_late_answer_does_not_take_over_another_page(devices, doctor):
    page, _ = at_the_desk(devices, doctor)
    page.route(REGISTER, lose_request)
    register(page)
    shows(page, UNCONFIRMED)
    page.evaluate("location.hash = '#/clinician/find'")
    page.unroute(REGISTER)
    page.evaluate(UNTIL_SAVED)
    loaded(page)
    assert page.url.endswith("#/clinician/find")


def test_a_save_that_is_under_way_cannot_be_canceled(consortium, devices):
    page = Patient(consortium, devices).open("permissions")
    press(page, "Give permission")
    page.get_by_label("Who may read?").select_option("hospital-b")
    expect(page.get_by_role("button", name="Cancel")).to_be_visible()
    page.route(TRANSACTIONS, lose_request)
    press(page, "Allow")
    shows(page, UNCONFIRMED)
    expect(page.get_by_role("button", name="Cancel")).to_have_count(0)


def test_a_double_tap_makes_one_patient(devices, doctor):
    page, family = at_the_desk(devices, doctor)
    button = page.locator("form:has([name=family]) button")
    button.evaluate("(button) => { button.click(); button.click(); }")
    expect(page).to_have_url(re.compile("patient="))
    loaded(page)
    assert len(page.evaluate(SEARCH, f"Patient?family={family}")) == 1


@pytest.mark.parametrize(
    ("loss", "refusal"), [(lose_request, "was not sent"), (lose_response, "may exist")]
)
def test_a_reload_during_a_save_finishes_it_once(devices, doctor, loss, refusal):
    page, family = at_the_desk(devices, doctor)
    page.route(REGISTER, loss)
    register(page)
    shows(page, UNCONFIRMED)
    assert family not in page.evaluate(STORAGE)
    page.reload()
    shows(page, UNCONFIRMED)
    expect(page.locator("[name=family]")).to_have_value(family)
    register(page)
    expect(page.get_by_role("alert")).to_contain_text(refusal)
    page.unroute_all(behavior="wait")
    shows(page, SAVED)
    expect(page.locator("[name=family]")).to_have_value("")
    assert len(page.evaluate(SEARCH, f"Patient?family={family}")) == 1


def test_a_network_cut_and_a_reload_keep_the_form_and_send_one_request(
    consortium, devices, stranger
):
    patient = people.register(consortium, "Jonas", people.new_family(), "--no-demo-wallet").id
    reason = "Needs the last INR"
    page = devices.open(stranger, f"clinician/read?patient={patient}")
    form = page.locator("form[data-draft]")
    form.get_by_role("checkbox").check()
    form.get_by_role("textbox").fill(reason)
    form.get_by_role("combobox").select_option("90")
    devices.proxy("hospital-b").is_down = True
    form.locator(".actions button").click()
    expect(form.get_by_role("alert")).to_contain_text("cannot be reached")
    devices.proxy("hospital-b").is_down = False
    assert reason not in page.evaluate(STORAGE)

    page.reload()
    expect(form.get_by_role("textbox")).to_have_value(reason)
    expect(form.get_by_role("combobox")).to_have_value("90")
    expect(form.get_by_role("checkbox"), "a confirmation is given again").not_to_be_checked()
    form.get_by_role("checkbox").check()
    page.route(TRANSACTIONS, lose_response)
    form.locator(".actions button").click()
    shows(page, UNCONFIRMED)
    page.unroute_all(behavior="wait")
    expect(form).to_have_count(0)
    page.reload()
    expect(page.get_by_text("Your organization sent a signed form")).to_have_count(1)
    page.get_by_text("Send another request").click()
    expect(form.get_by_role("textbox")).to_have_value("")


def test_a_save_works_again_after_a_network_cut(consortium, devices, doctor):
    page = devices.open(doctor, f"clinician/emergency?patient={consortium.new_patient()}")
    page.get_by_label("Reason").fill("Unconscious")
    devices.proxy().is_down = True
    press(page, "Open emergency access")
    expect(page.get_by_role("alert")).to_contain_text("cannot be reached")
    devices.proxy().is_down = False
    press(page, "Open emergency access")
    shows(page, "logged as emergency treatment")


@pytest.mark.parametrize("born", ["2999-01-01", "0199-05-17", "19800-01-01"])
def test_an_impossible_birth_date_is_refused(devices, doctor, born):
    page, family = at_the_desk(devices, doctor, born)
    register(page)
    expect(page.get_by_role("alert")).to_contain_text(re.compile("Born on.*must be"))
    expect(page.locator("[name=family]")).to_have_value(family)
    assert page.evaluate(SEARCH, f"Patient?family={family}") == []


def test_an_emergency_needs_a_reason_and_a_second_scan_leads_to_it(consortium, devices, stranger):
    patient = consortium.new_patient()
    page = devices.open(stranger, f"clinician/emergency?patient={patient}")
    for blank in ("   ", "\n\t", "\u00a0\u200b"):
        page.get_by_label("Reason").fill(blank)
        press(page, "Open emergency access")
        expect(page.get_by_role("alert")).to_contain_text("Reason")
    go(page, "Back to the record")
    open_emergency(page, "Unconscious")
    card = devices.open(f"patient-{patient}", "patient/card")
    loaded(card)
    scan(page, card.locator("main code").first.text_content())
    shows(page, "Emergency access is open")
    check(page)


def test_the_second_click_of_a_double_click_starts_nothing(devices, doctor):
    """By then, another button may be under the pointer, such as one that confirms."""
    page = devices.open(doctor, "clinician/desk")
    for name in ("Register", "Sign out"):
        page.get_by_role("button", name=name).hover()
        page.mouse.down(click_count=2)
        page.mouse.up(click_count=2)
    page.locator("[name=family]").fill("Still here")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_a_draft_stays_with_the_person_for_whom_it_was_entered(consortium, devices):
    son, mother = Patient(consortium, devices), Patient(consortium, devices)
    mother.appoint(ProxyScope(("read", "consent")), known=son.name)
    page = son.open("permissions")
    reader = page.locator("form[data-draft]").get_by_label("Who may read?")

    def open_form_for(person):
        page.locator(f"select:has([value='{person.id}'])").select_option(person.id)
        expect(reader).to_have_count(0)
        press(page, "Give permission")

    press(page, "Give permission")
    reader.select_option("wholesaler")
    open_form_for(mother)
    loaded(page)
    expect(reader).not_to_have_value("wholesaler")
    open_form_for(son)
    expect(reader).to_have_value("wholesaler")


def revise(page, description):
    page.get_by_role("article").get_by_label("Instructions for the patient").fill(description)
    page.get_by_role("article").locator("form .actions > button").click()


def test_the_second_of_two_revisions_stores_nothing_and_keeps_its_text(consortium, devices, doctor):
    patient = consortium.new_patient()
    first = devices.open(doctor, f"clinician/read?patient={patient}")
    propose_plan(first, "Walking", "Ten minutes")
    second = devices.open(doctor, f"clinician/plan?patient={patient}")
    for page in (first, second):
        page.get_by_role("article").locator("details:has(form) > summary").click()

    def descriptions():
        plans = first.evaluate(SEARCH, f"CarePlan?patient={patient}")
        return sorted(plan["description"] for plan in plans if plan.get("title") == "Walking")

    # The colleague is faster by a moment: the second CarePlan is already stored.
    held = []
    second.route(TRANSACTIONS, lambda route, _: held.append(route), times=1)
    with second.expect_request(TRANSACTIONS):
        revise(second, "An hour")
    revise(first, "Twenty minutes")
    shows(first, "Version 2")
    second.title()  # Calling the page lets Playwright run the route.
    held[0].continue_()
    expect(second.get_by_role("alert")).to_contain_text("colleague")
    assert descriptions() == ["Ten minutes", "Twenty minutes"]
    shows(second, "Version 2", "Twenty minutes")
    field = second.get_by_role("article").get_by_label("Instructions for the patient")
    expect(field).to_have_value("An hour")
    second.get_by_role("article").locator("form .actions button").first.click()
    shows(second, "Version 3")
    assert descriptions() == ["An hour", "Ten minutes", "Twenty minutes"]

    # If the colleague has finished, no CarePlan is written at all.
    first.route("**/fhir/R4/CarePlan", lose_request)
    revise(first, "Two hours")
    expect(first.get_by_role("alert")).to_contain_text("colleague")


@pytest.mark.parametrize(
    ("step", "loss"),
    [
        ("**/fhir/R4/CarePlan", lose_response),
        ("**/reference", lose_request),
        (TRANSACTIONS, lose_response),
    ],
)
def test_a_reload_at_any_step_proposes_a_plan_once(consortium, devices, doctor, step, loss):
    patient = consortium.new_patient()
    page = devices.open(doctor, f"clinician/plan?patient={patient}")
    page.get_by_label("Title").fill("Walking")
    page.get_by_label("Instructions for the patient").fill("Ten minutes")
    page.route(step, loss)
    press(page, "Propose the plan")
    shows(page, UNCONFIRMED)
    page.reload()
    page.unroute_all(behavior="ignoreErrors")
    shows(page, SAVED, "has one care plan", "Ten minutes")
    plans = page.evaluate(SEARCH, f"CarePlan?patient={patient}")
    assert [plan.get("title") for plan in plans].count("Walking") == 1


def test_a_withdrawn_transfer_is_no_longer_announced(consortium, devices, doctor):
    page = devices.open(doctor, f"clinician/transfer?patient={consortium.new_patient()}")
    page.get_by_role("combobox").select_option("hospital-b")
    page.get_by_role("textbox").fill("Needs surgery")
    page.locator("form .actions button").click()
    shows(page, "The patient is transferred")
    press(page, "Withdraw")
    expect(page.get_by_role("button", name="Withdraw")).to_have_count(0)
    expect(page.get_by_role("main")).not_to_contain_text("The patient is transferred")
    expect(page.get_by_role("status")).to_be_focused()
