"""Patients and proxies create, recover and replace their keys in the web app."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from chain.document import to_document
from client.cosigning import fingerprint
from client.errors import Tampered
from client.wallets.recovery_sheet import sheet_code, wallet_from_sheet
from client.wallets.wallet import Wallet, card, new_wallet
from tests.support.decrypting import decrypt
from tests.support.randomness import random_bytes
from tests.web.checks import check
from tests.web.harness import SAMPLES, Consortium, Devices, wait
from tests.web.patients import Patient, compare, go, link_on, new_phone, press, shows
from tests.web.people import new_family
from tests.web.staff import approve_change, case

PASSPHRASE = "marmalade otter lantern"
ALLERGY_STATUS = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
EARLIER = "Blood clotting test"


@pytest.fixture(scope="module")
def clerk(consortium: Consortium) -> str:
    return consortium.new_staff("clinician", "hospital-a")


@pytest.fixture(scope="module")
def auditor(consortium: Consortium) -> str:
    return consortium.new_staff("auditor", "hospital-a")


@pytest.fixture
def officer(devices: Devices, auditor: str) -> Page:
    return devices.open(auditor, "privacy/todo")


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    return Patient(consortium, devices)


@pytest.fixture(autouse=True)
def guarded_passphrase(devices: Devices) -> None:
    devices.secrets.append(PASSPHRASE.encode())


def photograph(screen: Page, phone: Page) -> None:
    picture = {
        "name": "code.png",
        "mimeType": "image/png",
        "buffer": screen.locator(".qr").screenshot(),
    }
    phone.get_by_label("choose a picture").set_input_files(picture)


def show_code(desk: Page) -> None:
    desk.get_by_label("I have checked their photo ID").check()
    press(desk, "Show the code")


def keep(phone: Page, button: str = "I agree", again: str = PASSPHRASE) -> None:
    phone.get_by_label("Choose a passphrase").fill(PASSPHRASE)
    phone.get_by_label("Type it again").fill(again)
    press(phone, button)


def read_sheet(devices: Devices, phone: Page) -> Wallet:
    """Returns the wallet on the recovery sheet. The test fails if a browser ever sends its keys."""
    press(phone, "Show my recovery sheet")
    code = phone.locator(".sheet-code").inner_text()
    wallet = wallet_from_sheet(code)
    devices.guard(wallet)
    devices.secrets += [code.encode(), code.replace(" ", "")[:120].encode()]
    return wallet


def enter(phone: Page) -> None:
    press(phone, "Open the record")


def unlock(phone: Page | Locator) -> None:
    phone.get_by_label("Your passphrase").fill(PASSPHRASE)
    press(phone, "Unlock")


def reads(phone: Page, *texts: str) -> None:
    go(phone, "My health")
    go(phone, "My record")
    shows(phone, *texts)
    expect(phone.get_by_role("alert")).to_have_count(0)


def reads_both_results(phone: Page) -> None:
    reads(phone, "3.1 INR")
    phone.locator("summary", has_text="Blood clotting test").click()
    shows(phone, "(INR): 2.4", "(INR): 3.1")


def is_shut_out(phone: Page) -> None:
    phone.reload()
    shows(phone, "This key is not accepted here")


def request_first_phone(
    desk: Page, phone: Page, officer: Page, inspect: Callable[[Page], None]
) -> str:
    """Registers a patient, whose phone then waits for approval. Returns the compared characters."""
    family = f"Okonkwo-{new_family()}"
    go(desk, "Front desk")
    desk.get_by_label("Given names").fill("Mira")
    desk.get_by_label("Family name").fill(family)
    desk.get_by_label("Born on").fill("1984-03-09")
    inspect(desk)
    press(desk, "Register")
    shows(desk, "Mira Okonkwo", "has not connected a phone yet")
    show_code(desk)
    go(phone, "I am new here")
    photograph(desk, phone)
    shows(phone, "Hospital A invites you")
    inspect(desk)
    inspect(phone)
    press(phone, "Create my key")
    shows(desk, "same characters")
    inspect(desk)
    inspect(phone)
    compared = compare(desk, phone)
    keep(phone, again="something else")
    shows(phone, "do not match")
    inspect(phone)
    keep(phone)
    shows(desk, "needs a privacy officer's approval", compared)
    shows(phone, "A privacy officer must now approve")
    shows(officer, "your approval", compared)  # Earlier tests may have left other changes.
    for each in (desk, phone, officer):
        inspect(each)
    return compared


def test_new_patient_creates_a_key_on_their_own_phone(
    devices: Devices, consortium: Consortium, clerk: str, officer: Page
) -> None:
    desk, phone = devices.open(clerk), devices.open(None)
    # On a busy machine, checking each page would outlast the minute allowed for the approval.
    compared = request_first_phone(desk, phone, officer, lambda _: None)
    approve_change(officer, "First phone", desk.url.partition("patient=")[2])
    shows(desk, "has connected a phone")
    wallet = read_sheet(devices, phone)
    check(phone)
    assert fingerprint(card(wallet)) == compared
    assert list(consortium.path.rglob(f"*{wallet.principal.hex()}*.wallet")) == []
    enter(phone)
    reads(phone, "Okonkwo")
    go(phone, "Who looked")
    shows(phone, "Hospital A connected a first phone")
    # The officer alone cannot lock her out.
    press(case(officer, "First phone", wallet.principal.hex()), "Disconnect this phone")
    shows(officer, "It works until a second person confirms")
    desk.reload()
    shows(desk, "has connected a phone", "One person has asked to disconnect this phone")
    for each in (desk, officer):
        check(each)
    press(desk, "Disconnect this phone")
    shows(desk, "has not connected a phone yet")


def test_a_lost_phone_is_replaced_at_the_hospital_after_the_waiting_time(
    devices: Devices,
    consortium: Consortium,
    patient: Patient,
    clerk: str,
    officer: Page,
    tmp_path: Path,
) -> None:
    elsewhere = {
        "resourceType": "Condition",
        "subject": {"reference": f"Patient/{patient.id}"},
        "code": {"text": "Sprained ankle"},
    }
    (file := tmp_path / "condition.json").write_text(json.dumps(elsewhere))
    patient.run_about("hospital-b", "record", "put", file)
    records = [
        patient.do("record", "get", each["id"]) for each in patient.do("record", "list")["records"]
    ]
    (person,) = [each for each in records if each["resourceType"] == "Patient"]
    lost, desk, phone = patient.open("home"), devices.open(clerk), devices.open(None)
    go(desk, "Front desk")
    desk.locator("[name=identifier]").fill(person["identifier"][0]["value"])
    press(desk, "Search")
    desk.get_by_role("link", name="Vantongeren").click()
    show_code(desk)
    go(phone, "I lost my phone or passphrase")
    go(phone, "Scan their code")
    shows(phone, "How do I get my key?")
    photograph(desk, phone)
    press(phone, "Create my key")
    compare(desk, phone)
    keep(phone)
    approve_change(officer, "Replacement phone", patient.id)
    read_sheet(devices, phone)
    enter(phone)
    shows(phone, "Your new key does not work yet")
    shows(desk, "unless someone objects")
    shows(lost, "Hospital A asked to connect a new phone", "object before then")
    expect(desk.get_by_role("main")).to_contain_text("has connected a phone", timeout=90_000)
    phone.goto("about:blank")
    phone.goto(devices.url(None))
    unlock(phone)
    reads(phone, EARLIER, "amoxicillin", "Sprained ankle")
    is_shut_out(lost)


def test_a_patient_objects_to_an_impostor_and_confirms_their_own_new_phone(
    devices: Devices, consortium: Consortium, patient: Patient, clerk: str, officer: Page
) -> None:
    own, desk = patient.open("home"), devices.open(clerk)
    shows(desk, "patient")
    desk.goto(devices.url(None, f"clinician/desk?patient={patient.id}"))
    show_code(desk)
    impostor = new_phone(devices, desk)
    compare(desk, impostor)
    keep(impostor)
    approve_change(officer, "Replacement phone", patient.id)
    shows(own, "Hospital A asked to connect a new phone")
    read_sheet(devices, impostor)
    check(own)
    press(own, "I object")
    shows(own, "You have stopped this change")
    shows(desk, "has objected")
    shows(impostor, "Someone has objected")
    check(desk)
    press(desk, "Withdraw the new phone")
    shows(desk, "has connected a phone")
    # The objection stands against every further recovery until an outside officer lifts it.
    objected = patient.do("identity", "list")["changes"][-1]["id"]
    consortium.do(consortium.new_staff("auditor", "hospital-b"), "identity", "overrule", objected)
    show_code(desk)
    phone = new_phone(devices, desk)
    compared = compare(desk, phone)
    keep(phone)
    approve_change(officer, "Replacement phone", patient.id)
    shows(own, "object before then")
    press(own, "This is correct")
    shows(own, compared)
    press(own, "Agree without waiting")
    shows(own, "How do I sign in?")
    not_resealed_yet = {"items": [], "next": None}
    phone.route("**/key-grants?*", lambda route: route.fulfill(json=not_resealed_yet), times=2)
    enter(phone)
    shows(phone, "Hospital A connected a new phone", "no one has added any in your name")
    check(phone)
    reads(phone, EARLIER)
    shows(impostor, "does not work")


def test_recovery_keeps_the_valid_key_and_is_visible_to_the_privacy_officer(
    devices: Devices, consortium: Consortium, patient: Patient, clerk: str, officer: Page
) -> None:
    phone, desk = devices.open(None, "account/restore"), devices.open(clerk)
    code = sheet_code(consortium.wallet(patient.name))
    phone.get_by_label("The code of your recovery sheet").fill(code)
    press(phone, "Continue")
    keep(phone, "Keep my key here")
    unlock(phone)
    shows(phone, "You are back in")
    shows(desk, "patient")
    desk.goto(devices.url(None, f"clinician/desk?patient={patient.id}"))
    show_code(desk)
    phone.goto(link_on(desk))
    press(phone, "Create my key")
    compare(desk, phone)
    keep(phone)
    approve_change(officer, "Replacement phone", patient.id)
    shows(desk, "unless someone objects")
    phone.goto("about:blank")
    phone.goto(devices.url(None))
    new = phone.locator(".card", has_text="With your new key")
    unlock(new)
    shows(phone, "Your new key does not work yet")
    unlock(phone.locator(".card", has_text="With the key on this device"))
    press(phone, "This is correct")
    phone.get_by_label("Your passphrase").fill(PASSPHRASE)
    press(phone, "Agree without waiting")
    shows(phone, "How do I sign in?")
    check(phone)
    unlock(new)
    shows(phone, "Hospital A connected a new phone")
    phone.reload()
    unlock(phone)
    shows(phone, "Hospital A connected a new phone")

    go(officer, "Accesses")
    row = officer.locator("tr", has_text="Replacement").filter(has_text=patient.id)
    expect(row).to_contain_text(consortium.wallet(clerk).principal.hex())
    check(officer)


def test_patient_agrees_to_a_merge_and_sees_both_records(
    consortium: Consortium, patient: Patient, clerk: str, officer: Page, tmp_path: Path
) -> None:
    file = tmp_path / "resource.json"
    file.write_text(json.dumps({"resourceType": "Patient", "id": "unknown"}))
    put = consortium.do("hospital-a", "record", "put", file, "--no-demo-wallet")
    other = put["records"][0]["patient"]
    about = {"subject": {"reference": f"Patient/{other}"}, "code": {"text": "Sprained ankle"}}
    file.write_text(json.dumps({"resourceType": "Condition"} | about))
    consortium.do("hospital-a", "record", "put", file, "--patient", other)
    allergy = {"patient": about["subject"], "code": {"text": "Allergy to bee stings"}}
    allergy["clinicalStatus"] = {"coding": [{"system": ALLERGY_STATUS, "code": "active"}]}
    file.write_text(json.dumps({"resourceType": "AllergyIntolerance"} | allergy))
    consortium.do("hospital-a", "record", "put", file, "--patient", other)
    own = patient.open("home")
    shows(own, "Nothing is waiting")
    merge = ("patient", "merge", other, "--into", patient.id)
    consortium.do(clerk, *merge)
    shows(own, "Hospital A asked to join this record with another", "until a privacy officer")
    press(case(officer, "Merge", other), "Reject")
    shows(own, "Nothing is waiting")
    consortium.do(clerk, *merge)
    approve_change(officer, "Merge", other)
    shows(own, "object before then")
    check(own)
    press(own, "This is correct")
    press(own, "Agree without waiting")
    shows(own, "Hospital A joined this record with another")
    reads(own, EARLIER, "Sprained ankle")
    go(own, "Who looked")
    shows(own, "Hospital A joined this record with another", "withdrawn later")
    check(own)
    go(own, "Emergency card")
    shows(own, "Allergy to bee stings")


def test_sheet_restores_the_key_and_the_stolen_key_opens_no_new_records(
    devices: Devices, consortium: Consortium, patient: Patient
) -> None:
    stolen, phone = devices.open(patient.name, "account/sheet"), devices.open(None)
    old = read_sheet(devices, stolen)
    go(phone, "I lost my phone or passphrase")
    phone.get_by_label("The code of your recovery sheet").fill("B" + sheet_code(old)[1:])
    press(phone, "Continue")
    shows(phone, "Compare it with your sheet")
    expect(phone.get_by_label("The code of your recovery sheet")).not_to_be_empty()
    check(phone)
    photograph(stolen, phone)
    keep(phone, "Keep my key here")
    unlock(phone)
    shows(phone, "You are back in")
    press(phone, "Replace my key")
    new = read_sheet(devices, phone)
    check(phone)
    is_shut_out(stolen)
    go(stolen, "I lost my phone or passphrase")
    stolen.get_by_label("The code of your recovery sheet").fill(sheet_code(old).lower())
    press(stolen, "Continue")
    expect(stolen.locator("form")).to_contain_text("has been replaced")
    later = patient.run_about("hospital-a", "record", "put", SAMPLES / "follow-up.json")["records"][
        0
    ]

    async def open_with_a_copy_of_the_chain(wallet: Wallet) -> None:
        async with consortium.api("hospital-a") as api:
            await decrypt(api, wallet, consortium.network.chain_id, bytes.fromhex(later["id"]))

    wait(open_with_a_copy_of_the_chain(new))
    with pytest.raises(Tampered):
        wait(open_with_a_copy_of_the_chain(old))
    phone.reload()
    unlock(phone)
    reads_both_results(phone)


def test_a_proxy_agrees_on_their_own_phone_replaces_their_key_and_is_appointed_again(
    devices: Devices, patient: Patient
) -> None:
    own = patient.open("permissions")
    go(own, "Appoint a trusted person")
    press(own, "Show the code")
    phone = new_phone(devices, own)
    compare(own, phone)
    shows(phone, "you may read entries.")
    keep(phone)
    read_sheet(devices, phone)
    enter(phone)
    reads(phone, EARLIER)
    go(phone, "Keys")
    go(phone, "Replace my key")
    unlock(phone)
    press(phone, "Replace my key")
    read_sheet(devices, phone)
    patient.run_about("hospital-a", "record", "put", SAMPLES / "follow-up.json")
    reads_both_results(phone)
    go(own, "Back to my permissions")
    go(own, "Appoint a trusted person")
    own.get_by_label("answer care plans").check()
    own.get_by_label("may also object").check()
    check(own)
    press(own, "Show the code")
    phone.goto("about:blank")
    phone.goto(link_on(own))
    press(phone, "I already have a key")
    unlock(phone)
    press(phone, "Use my key")
    compare(own, phone)
    press(phone, "I agree")
    shows(own, "can now act for you")
    (listed,) = patient.do("proxy", "list")["proxies"]
    assert (listed["permissions"], listed["guardian"]) == (["care", "read"], True)


def test_reused_altered_and_canceled_invitations_sign_nothing(
    devices: Devices, patient: Patient
) -> None:
    def swap_key(route: Route) -> None:
        answer = route.fetch()
        document = answer.json()
        if document.get("draft"):
            spy = card(new_wallet("proxy", None, random_bytes)).encryption_key
            document["draft"]["action"]["keys"]["encryption_key"] = to_document(spy)
        route.fulfill(response=answer, json=document)

    own, late = patient.open("appoint"), devices.new()
    press(own, "Show the code")
    late.goto(link_on(own))
    phone = new_phone(devices, own)
    phone.route("**/v1/cosignings/*", swap_key)
    compare(own, phone)
    shows(phone, "nothing was signed")
    phone.unroute_all(behavior="wait")
    press(late, "Create my key")
    shows(late, "already been used")
    press(own, "Cancel")
    shows(late, "was canceled")
    check(late)
    assert patient.do("proxy", "list")["proxies"] == []


@pytest.mark.parametrize("is_kept", [True, False])
def test_unlocked_session_asks_again_before_the_sheet_a_key_or_a_proxy(
    devices: Devices, consortium: Consortium, patient: Patient, is_kept: bool
) -> None:
    phone = devices.open(None)
    phone.get_by_label("Key file").set_input_files(
        consortium.path / "wallets" / f"{patient.name}.wallet"
    )
    phone.get_by_label("Passphrase of the file").fill(consortium.passphrase)
    phone.get_by_label("keep the key").set_checked(is_kept)
    press(phone, "Open the file")
    for page in ("account/stolen", "patient/appoint", "account/sheet"):
        reads(phone, EARLIER)
        phone.goto(devices.url(None, page))
        shows(phone, "Is it really you?")
    unlock(phone)
    shows(phone, "The passphrase is wrong")
    check(phone)
    phone.get_by_label("Your passphrase").fill(consortium.passphrase)
    press(phone, "Unlock")
    read_sheet(devices, phone)
    reads(phone, EARLIER)
    phone.goto(devices.url(None, "account/sheet"))
    shows(phone, "Is it really you?")


def test_pages_for_a_first_phone_are_accessible(
    devices: Devices, clerk: str, officer: Page
) -> None:
    request_first_phone(devices.open(clerk), devices.open(None), officer, check)
