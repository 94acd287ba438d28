"""A new phone's key survives a reload and the browser, and the phone learns what was decided."""

import pytest
from playwright.sync_api import Page, expect

from client.wallets.recovery_sheet import wallet_from_sheet
from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import (
    Patient,
    compare,
    go,
    link_on,
    new_phone,
    own_device,
    press,
    shows,
)
from tests.web.staff import approve_change, case

PASSPHRASE = "marmalade otter lantern"
WARNING = "This browser may delete your key"
REMINDER = "Make my recovery sheet"
WAITING = "A privacy officer must now approve"


@pytest.fixture(scope="module")
def staff(consortium: Consortium) -> list[str]:
    return [consortium.new_staff(kind, "hospital-a") for kind in ("clinician", "auditor")]


@pytest.fixture
def officer(devices: Devices, staff: list[str]) -> Page:
    return devices.open(staff[1], "privacy/todo")


@pytest.fixture
def desk(devices: Devices, consortium: Consortium, staff: list[str], tmp_path) -> Page:
    """The front desk, which shows the code for a new patient's first phone."""
    file = tmp_path / "patient.json"
    file.write_text('{"resourceType": "Patient", "name": [{"family": "Lindqvist"}]}')
    put = consortium.do("hospital-a", "record", "put", file, "--no-demo-wallet")
    page = devices.open(staff[0], f"clinician/desk?patient={put['records'][0]['patient']}")
    page.get_by_label("I have checked their photo ID").check()
    press(page, "Show the code")
    return page


def patient_at(desk: Page) -> str:
    return desk.url.partition("patient=")[2][:32]


def agree(phone: Page) -> None:
    phone.get_by_label("Choose a passphrase").fill(PASSPHRASE)
    phone.get_by_label("Type it again").fill(PASSPHRASE)
    press(phone, "I agree")


def unlock(phone: Page, passphrase: str = PASSPHRASE) -> None:
    phone.get_by_label("Your passphrase").fill(passphrase)
    press(phone, "Unlock")


def read_sheet(phone: Page) -> str:
    press(phone, "Show my recovery sheet")
    return phone.locator(".sheet-code").inner_text()


def end_invitation(phone: Page) -> None:
    """Makes the node forget the code, as it does after ten minutes or a restart."""
    origin, code = phone.url.partition("/app/")[0], phone.url.partition("code=")[2]
    assert phone.request.post(f"{origin}/v1/cosignings/{code}/cancel").ok


def test_a_waiting_phone_has_its_sheet_and_continues_after_a_reload(
    devices: Devices, desk: Page, officer: Page
) -> None:
    phone = new_phone(devices, desk)
    compared = compare(desk, phone)
    agree(phone)
    shows(phone, WAITING)
    sheet = read_sheet(phone)
    devices.guard(wallet_from_sheet(sheet))
    end_invitation(phone)
    phone.reload()
    shows(phone, WAITING, compared)
    expect(phone.get_by_role("button", name="Show my recovery sheet")).to_have_count(0)
    approve_change(officer, "First phone", patient_at(desk))
    shows(phone, "Your key works")
    check(phone)
    unlock(phone)
    assert read_sheet(phone) == sheet
    press(phone, "Open the record")
    shows(phone, REMINDER)


def test_a_rejection_reaches_the_phone_also_after_the_code_has_expired(
    devices: Devices, desk: Page, officer: Page
) -> None:
    phone = new_phone(devices, desk)
    compare(desk, phone)
    agree(phone)
    shows(phone, WAITING)
    end_invitation(phone)
    found = case(officer, "First phone", patient_at(desk))
    press(found, "Reject")
    shows(phone, "was rejected")
    expect(phone.get_by_role("button", name="Show my recovery sheet")).to_have_count(0)
    phone.goto("about:blank")
    phone.goto(devices.url(None))
    shows(phone, "How do I sign in?", "was rejected")
    check(phone)
    press(phone, "Remove this key")
    expect(phone.get_by_text("With your new key")).to_have_count(0)
    shows(phone, "I am new here")


def test_a_lost_response_to_the_signature_saves_the_key_once(devices: Devices, desk: Page) -> None:
    phone = new_phone(devices, desk)
    compare(desk, phone)
    phone.route("**/signature", lambda route: route.fetch() and route.abort(), times=1)
    agree(phone)
    expect(phone.get_by_role("alert")).to_be_visible()
    press(phone, "I agree")
    shows(phone, WAITING)
    phone.goto("about:blank")
    phone.goto(devices.url(None))
    expect(phone.get_by_text("With your new key")).to_have_count(1)


def test_a_reload_before_the_key_is_saved_blames_no_stranger(devices: Devices, desk: Page) -> None:
    phone = new_phone(devices, desk)
    shows(phone, "Is this the right device?")
    phone.reload()
    press(phone, "Create my key")
    shows(phone, "reloaded before your key was saved")


def test_a_trusted_person_gets_the_sheet_after_a_reload(
    devices: Devices, consortium: Consortium
) -> None:
    own = Patient(consortium, devices).open("appoint")
    press(own, "Show the code")
    phone = new_phone(devices, own)
    compare(own, phone)
    agree(phone)
    shows(phone, "You can now act for this person")
    phone.reload()
    unlock(phone)
    assert wallet_from_sheet(read_sheet(phone)).kind == "proxy"


@pytest.mark.parametrize("is_durable", [False, True])
def test_warns_before_a_key_is_made_unless_the_browser_keeps_it(
    devices: Devices, desk: Page, is_durable: bool
) -> None:
    phone = devices.open(None)
    if is_durable:
        tools = phone.context.new_cdp_session(phone)
        context = tools.send("Target.getTargetInfo")["targetInfo"]["browserContextId"]
        grant = {"permissions": ["durableStorage"], "browserContextId": context}
        tools.send("Browser.grantPermissions", grant)
    for url, text in (
        (link_on(desk), "Create my key"),
        (devices.url(None, "account/restore"), "I have my recovery sheet"),
    ):
        phone.goto(url)
        shows(phone, text)
        assert phone.evaluate("navigator.storage.persist()") is is_durable
        check(phone)
        expect(phone.get_by_text(WARNING)).to_have_count(int(not is_durable))
        expect(phone.get_by_text("Add to Home Screen")).to_have_count(int(not is_durable))


def test_home_reminds_until_the_current_key_has_a_sheet(
    devices: Devices, consortium: Consortium
) -> None:
    phone = own_device(Patient(consortium, devices), devices, "patient/home")
    shows(phone, REMINDER)
    check(phone)
    go(phone, REMINDER)
    unlock(phone, consortium.passphrase)
    shows(phone, WARNING)
    read_sheet(phone)
    press(phone, "I have printed it or written it down")
    shows(phone, "Your sheet is ready")
    phone.goto("about:blank")
    phone.goto(devices.url(None, "patient/home"))
    unlock(phone, consortium.passphrase)
    shows(phone, "amoxicillin")
    loaded(phone)
    expect(phone.get_by_text(REMINDER)).to_have_count(0)
    go(phone, "Keys")
    shows(phone, WARNING)
    go(phone, "Replace my key")
    unlock(phone, consortium.passphrase)
    press(phone, "Replace my key")
    shows(phone, "You have a new key")
    go(phone, "My health")
    shows(phone, REMINDER)
