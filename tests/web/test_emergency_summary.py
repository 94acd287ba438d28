"""What a hospital posts through plain FHIR reaches an emergency, unless a label restricts it."""

from typing import Any

from playwright.sync_api import expect

from client.wallets.wallet import card_code
from gateway.fhir.names import ACT_CODE
from tests.gateway.fhir.http.subjects import about, to
from tests.network.gateways import A, B, Gateways
from tests.web.checks import check
from tests.web.harness import SAMPLES, Consortium, Devices, wait
from tests.web.patients import Patient, go, press, shows
from tests.web.staff import named_clinician, open_emergency, scan


def post(patient: Patient, kind: str, text: str, **more: Any) -> None:
    resource = about(kind, to(f"Patient/{patient.id}"), code={"text": text}, **more)
    wait(Gateways(patient.consortium).create(A, resource))


def code_of(patient: Patient) -> str:
    wallet = patient.consortium.wallet(patient.name)
    return card_code(wallet.principal, wallet.encryption_keys[0].public)


def test_posted_allergy_is_on_the_card_and_seen_in_an_emergency_that_the_patient_sees(
    devices: Devices, consortium: Consortium
) -> None:
    patient, doctor = Patient(consortium, devices), named_clinician(consortium, B, "Dr Eva Rask")
    post(patient, "AllergyIntolerance", "Allergy to latex", criticality="high")
    phone = patient.open("card")
    shows(phone, "Allergy to latex")
    scanned = phone.locator("details code").last.text_content()
    assert scanned == code_of(patient)

    desk = devices.open(doctor)
    scan(desk, scanned)
    shows(desk, "You do not have access to this record")
    open_emergency(desk, "Unconscious after a fall")
    shows(desk, "Allergy to latex", "Only part of the record was searched")
    expect(desk.get_by_role("main")).not_to_contain_text("could not be opened")
    check(desk)

    go(phone, "Who looked")
    shows(phone, "Dr Eva Rask at Hospital B", "Emergency card")


def test_demo_patients_card_has_their_allergy_and_medicine(
    devices: Devices, consortium: Consortium
) -> None:
    put = consortium.do(A, "record", "put", SAMPLES.parent / "demo-patient.json")
    phone = devices.open(f"patient-{put['records'][0]['patient']}", "patient/card")
    shows(phone, "the entries below", "penicillin", "etformin")


def test_restricted_entries_are_shared_only_by_their_own_box(
    devices: Devices, consortium: Consortium
) -> None:
    patient, doctor = Patient(consortium, devices), consortium.new_staff("clinician", B)
    label = {"security": [{"system": ACT_CODE, "code": "ETH"}]}
    post(patient, "Condition", "Alcohol dependence", meta=label)
    phone, desk = patient.open("permissions"), devices.open(doctor)
    box = phone.get_by_label("Also share especially sensitive entries")
    warning = phone.get_by_text("they will not see your allergies")

    press(phone, "Give permission")
    phone.get_by_label("Who may read?").select_option(B)
    expect(box).not_to_be_checked()
    phone.get_by_label("Only some parts").check()
    expect(warning).to_be_visible()
    check(phone)
    phone.get_by_label("Emergency card", exact=True).check()
    expect(warning).to_have_count(0)
    phone.get_by_label("My whole record").check()
    press(phone, "Allow")
    shows(phone, "may read your whole record (except especially sensitive entries)")
    scan(desk, code_of(patient))
    shows(desk, "amoxicillin", "Vantongeren")
    expect(desk.get_by_role("main")).not_to_contain_text("covers only part")
    assert not any(b"Alcohol" in each for each in devices.proxy(B).received)

    press(phone, "Give permission")
    phone.get_by_label("Who may read?").select_option(B)
    box.check()
    press(phone, "Allow")
    shows(phone, "may read the part “Especially sensitive entries”")
    desk.reload()
    shows(desk, "Alcohol dependence")
