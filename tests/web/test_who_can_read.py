"""The patient's pages say who can read what, and a decision changes all of it at once."""

import json

import pytest
from playwright.sync_api import expect

from client.builder import Provision, ProxyScope
from client.wallets.wallet import recipient
from ledger.ids import emergency_summary, organization_owner, restricted_category
from ledger.schema.consent import ProxyRevoke
from ledger.schema.fields import Period
from tests.web.checks import check
from tests.web.patients import Patient, compare, go, new_phone, press, shows

SENSITIVE = "Also share especially sensitive entries"
DIAGNOSIS = "Alcohol dependence"


@pytest.fixture
def patient(consortium, devices):
    return Patient(consortium, devices)


def write(patient, resource, category=None):
    """Writes a resource as hospital A, whose gateway can grant its key, and returns its ID."""
    wallet = patient.consortium.wallet(patient.name)
    builder = patient.builder("hospital-a")
    recipients = (recipient(wallet), recipient(builder.sender))
    key = builder.open_category(wallet.principal, recipients, category)
    subject = {"subject": {"reference": f"Patient/{patient.id}"}}
    record = builder.put(json.dumps(resource | subject).encode(), key)
    patient.commit(builder)
    return record.hex()


def write_sensitive(patient):
    """Writes a restricted Condition, and an ordinary medicine whose reason names it."""
    condition = {"resourceType": "Condition", "code": {"text": DIAGNOSIS}}
    record = write(patient, condition, restricted_category(bytes.fromhex(patient.id)))
    medicine = {
        "resourceType": "MedicationStatement",
        "status": "active",
        "medicationCodeableConcept": {"text": "Thiamine"},
        "reasonReference": [{"reference": f"Condition/{record}", "display": DIAGNOSIS}],
    }
    write(patient, medicine)


def permit_everything(patient, *grantees):
    """Permits hospital B, and each of `grantees`, to read all entries, also the restricted ones."""
    owner = bytes.fromhex(patient.id)
    builder = patient.builder(patient.name)
    for grantee in (organization_owner("hospital-b"), *grantees):
        for categories in ((), (restricted_category(owner),)):
            builder.grant_consent(owner, grantee, Provision(categories=categories))
    patient.commit(builder)


def unrevoked(patient):
    listed = patient.do("consent", "list")["consents"]
    return [consent for consent in listed if consent["revoked_ms"] is None]


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_trusted_person_reads_sensitive_entries_only_if_the_box_is_checked(
    patient, devices, is_shared
):
    write_sensitive(patient)
    page = patient.open("appoint")
    page.get_by_label("decide on permissions").check()
    if is_shared:
        page.get_by_label(SENSITIVE).check()
    press(page, "Show the code")
    phone = new_phone(devices, page)
    compare(page, phone)
    for label in ("Choose a passphrase", "Type it again"):
        phone.get_by_label(label).fill("a long walk by the river at dawn")
    press(phone, "I agree")
    press(phone, "Open the record")
    go(phone, "My health")
    go(phone, "My record")
    shows(phone, "Thiamine")
    with phone.expect_download() as saving:
        press(phone, "Download (FHIR)")
    assert (DIAGNOSIS in saving.value.path().read_text("utf-8")) == is_shared
    assert (DIAGNOSIS in phone.get_by_role("main").inner_text()) == is_shared
    expect(phone.get_by_role("alert")).to_have_count(0)
    go(phone, "Permissions")
    extent = "including" if is_shared else "except"
    shows(phone, f"This covers your whole record ({extent} especially sensitive entries)")
    press(phone, "Give permission")
    shows(phone, "What may they read?")
    expect(phone.get_by_label(SENSITIVE)).to_have_count(int(is_shared))


def test_a_request_shows_what_the_reader_has_and_the_answer_replaces_it(patient, consortium):
    doctor = consortium.wallet(consortium.new_staff("clinician", "hospital-b"))
    permit_everything(patient, doctor.principal)
    patient.ask()
    page = patient.open("home")
    shows(page, "Your answer replaces", "Hospital B may read the part “Especially sensitive")
    check(page)
    press(page, "Choose what they may see")
    page.get_by_label("Only some parts").check()
    page.get_by_label("Emergency card").check()
    press(page, "Allow")
    shows(page, "Hospital B now has your permission")
    consents = patient.do("consent", "list", "--all")["consents"]
    (kept,) = [consent for consent in consents if consent["revoked_ms"] is None]
    assert {consent["revoked_ms"] for consent in consents} == {None, kept["granted_ms"]}

    patient.ask()
    shows(page, "Hospital B may read the part “Emergency card”")
    permit_everything(patient)  # On another device, so this page may not show it yet.
    press(page, "Say no")
    shows(page, "You said no")
    assert unrevoked(patient) == []


def test_an_answer_leaves_permissions_for_other_purposes(patient):
    permit_everything(patient)
    before = unrevoked(patient)
    patient.run_about("hospital-b", "access", "request", "--purpose", "HRESCH", note="A study")
    page = patient.open("home")
    press(page, "Say no")
    shows(page, "You said no")
    assert unrevoked(patient) == before


@pytest.mark.parametrize(
    ("given", "asked", "answer", "expected"),
    [
        (("HPAYMT", "TREAT"), "HPAYMT", "Allow", [["HPAYMT"], ["TREAT"]]),
        (("HPAYMT", "HRESCH", "TREAT"), "TREAT", "Say no", [["HPAYMT", "HRESCH"]]),
        ((), "HPAYMT", "Say no", [["TREAT"]]),
    ],
)
def test_an_answer_keeps_a_permissions_other_purposes(patient, given, asked, answer, expected):
    owner, builder = bytes.fromhex(patient.id), patient.builder(patient.name)
    period = Period(1_000, 2_000)
    terms = Provision(purposes=given, categories=(emergency_summary(owner),), data_period=period)
    builder.grant_consent(owner, organization_owner("hospital-b"), terms)
    patient.commit(builder)
    (before,) = unrevoked(patient)
    patient.run_about("hospital-b", "access", "request", "--purpose", asked, note="A question")
    page = patient.open("home")
    if answer == "Allow":
        press(page, "Choose what they may see")
    press(page, answer)
    shows(page, "now has your permission" if answer == "Allow" else "You said no")
    after = sorted(unrevoked(patient), key=lambda consent: consent["purposes"])
    assert [consent["purposes"] for consent in after] == expected
    for term in ("categories", "data_period", "valid_until_ms"):
        assert after[-1][term] == before[term]


def test_one_decision_is_stopped_at_once(patient):
    page = patient.open("permissions")
    press(page, "Give permission")
    page.get_by_label("Who may read?").select_option("hospital-b")
    page.get_by_label(SENSITIVE).check()
    press(page, "Allow")
    shows(page, "may read your whole record", "may read the part “Especially sensitive entries”")
    check(page)
    page.get_by_role("button", name="Stop this permission").first.click()
    shows(page, "The permission has ended")
    assert unrevoked(patient) == []
    shows(page, "No organization has your permission")


def test_an_open_page_checks_the_appointment_again(patient, consortium, devices):
    letter = {
        "resourceType": "DocumentReference",
        "status": "current",
        "description": "Discharge letter",
        "content": [{"attachment": {"contentType": "text/plain", "data": "RGVhciBjb2xsZWFndWU="}}],
    }
    write(patient, letter)
    proxy = patient.appoint(ProxyScope(("read",)))
    page = devices.open(proxy, "patient/record")
    page.get_by_role("searchbox").fill("Discharge letter")
    for summary in page.locator("details:not([open]) > summary", has_text="Document").all():
        summary.click()
    shows(page, "Open the document")
    builder = patient.builder(patient.name)
    builder.add(ProxyRevoke(bytes.fromhex(patient.id), consortium.wallet(proxy).principal))
    patient.commit(builder)
    downloads = []
    page.on("download", lambda download: downloads.append(download.url))
    for count, button in enumerate(("Download", "Print", "Open the document"), 1):
        page.get_by_role("button", name=button).first.click()
        expect(page.get_by_text("This appointment has ended")).to_have_count(count)
    assert downloads == []
    expect(page.get_by_text("Dear colleague")).to_have_count(0)


def test_after_a_part_and_then_everything_is_erased_the_pages_say_so(patient, consortium):
    def have_erased():
        page.get_by_label("cannot be undone").check()
        press(page, "Ask for erasure")
        shows(page, "Hospital A has not decided yet")
        listed = patient.do("erasure", "list")["erasures"]
        (waiting,) = [request["id"] for request in listed if request["status"] == "requested"]
        consortium.do("hospital-a-administrator", "erasure", "approve", waiting)

    permit_everything(patient)
    page = patient.open("erase")
    page.get_by_label("One part").check()
    page.get_by_label("Which part?").select_option("Main record (Hospital A)")
    have_erased()
    shows(page, "patient numbers were kept")
    page.get_by_label("My whole record").check()
    have_erased()
    shows(page, "Your record has been erased")
    expect(page.get_by_role("main")).not_to_contain_text("were kept")
    expect(page.get_by_role("main")).not_to_contain_text("Only some of the entries")
    go(page, "Permissions")
    shows(page, "No organization has your permission", "until your record was erased")
