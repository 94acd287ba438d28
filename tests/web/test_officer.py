"""A privacy officer sees whom they decide about, and a patient sees whom they trust."""

import pytest
from playwright.sync_api import expect

from client.builder import ProxyScope
from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import Patient, go, press, shows
from tests.web.staff import case


@pytest.fixture(scope="module")
def officer(consortium: Consortium) -> str:
    return consortium.new_staff("auditor", "hospital-a")


def test_an_erasure_names_its_patient_who_sees_the_lookup(
    devices: Devices, consortium: Consortium, officer: str
) -> None:
    patient = Patient(consortium, devices)
    erasure = patient.do("erasure", "request")["erasure"]
    page = devices.open(officer, "privacy/todo")
    expect(case(page, "Request for erasure", patient.id)).to_contain_text("Vantongeren (born")
    shows(patient.open("accesses"), "privacy officer", "your name, date of birth and number")
    patient.do("erasure", "withdraw", erasure)


def test_a_merge_shows_both_people(devices: Devices, consortium: Consortium, officer: str) -> None:
    first, second = consortium.new_patient(), consortium.new_patient()
    consortium.do(
        consortium.new_staff("clinician", "hospital-a"), "patient", "merge", first, "--into", second
    )
    page = devices.open(officer, "privacy/todo")
    merge = case(page, "Merge", first)
    expect(merge.get_by_text("Vantongeren (born")).to_have_count(2)
    expect(merge).to_contain_text("do not contradict")
    check(page)
    press(merge, "Reject")
    expect(merge).to_have_count(0)


def test_a_hold_is_placed_by_card_number_and_lifted_after_a_question(
    devices: Devices, consortium: Consortium, officer: str
) -> None:
    patient = consortium.new_patient()
    page = devices.open(officer, "privacy/todo")
    form = page.get_by_role("group").filter(has_text="Protect a record from erasure")
    form.click()
    form.get_by_label("Record number").fill("no such number")
    press(form, "Find the patient")
    expect(form.get_by_role("alert")).to_contain_text("No patient")
    form.get_by_label("Record number").fill(patient[:6].upper())
    press(form, "Find the patient")
    expect(form.get_by_label("Vantongeren (born")).to_be_checked()
    form.get_by_label("Why must it be kept?").fill("A claim is open.")
    check(page)
    press(form, "Place a legal hold")
    hold = case(page, "Legal hold", patient)
    press(hold, "Lift the hold")
    expect(hold).to_contain_text("Vantongeren (born")
    check(page)
    press(hold, "Cancel")
    page.reload()
    press(hold, "Lift the hold")
    press(hold, "Yes, lift the hold")
    expect(hold).to_have_count(0)


def test_a_trusted_person_has_a_name_that_only_the_patient_reads(
    devices: Devices, consortium: Consortium
) -> None:
    patient = Patient(consortium, devices)
    devices.secrets.append(b"Aunt Bertha")
    proxy = devices.open(patient.appoint(ProxyScope(("consent", "read"))), "patient/record")
    shows(proxy, "warfarin")
    page = patient.open("permissions")
    page.get_by_text("Give this person a name").click()
    page.get_by_label("What do you call this person?").fill("   ")
    press(page, "Save the name")
    expect(page.get_by_role("alert")).to_be_visible()
    page.get_by_label("What do you call this person?").fill("Aunt Bertha <b>")
    check(page)
    press(page, "Save the name")
    shows(page, "Aunt Bertha <b> may decide on permissions")
    go(page, "Who looked")
    expect(page.locator(".answer")).to_contain_text("Aunt Bertha <b>")
    expect(page.get_by_role("heading", name="Aunt Bertha <b>")).to_be_visible()
    go(page, "Home")
    shows(page, "Aunt Bertha <b>")
    go(proxy, "Permissions")
    loaded(proxy)
    expect(proxy.get_by_role("main")).not_to_contain_text("Aunt Bertha")
