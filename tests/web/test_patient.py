"""Decisions that patients and proxies make in the web app take effect on the ledger."""

import json
from pathlib import Path

import pytest
from playwright.sync_api import expect

from client.builder import AccessClaim, ProxyScope
from ledger.ids import emergency_summary, organization_owner
from tests.support.waiting import until
from tests.web.checks import check, loaded
from tests.web.harness import SAMPLES, Consortium, Devices
from tests.web.patients import REQUEST, Patient, go, open_choices, press, shows


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    return Patient(consortium, devices)


def test_patient_grants_one_request_in_part_and_denies_the_next(
    patient: Patient,
) -> None:
    page = patient.open("home")
    shows(page, "Nothing is waiting")
    patient.ask()
    shows(page, "One thing is waiting", "Hospital B asks", REQUEST)
    press(page, "Choose what they may see")
    page.get_by_label("Only some parts").check()
    press(page, "Allow")
    shows(page, "Choose at least one part")
    page.get_by_label("Main record").check()
    check(page)
    press(page, "Allow")
    shows(page, "Hospital B now has your permission", "Nothing is waiting")
    expect(page.get_by_role("status")).to_be_focused()
    (consent,) = patient.do("consent", "list")["consents"]
    assert (consent["purposes"], len(consent["categories"])) == (["TREAT"], 1)
    assert round((consent["valid_until_ms"] - consent["valid_from_ms"]) / 86_400_000) == 30
    go(page, "Permissions")
    shows(page, "Hospital B may read the part “Main record (Hospital A)” for your treatment")
    go(page, "Home")
    patient.ask()
    press(page, "Say no")
    shows(page, "You said no")
    answers = [each["effect"] for each in patient.do("access", "requests")["requests"]]
    assert sorted(answers) == ["deny", "permit"]
    assert patient.do("consent", "list")["consents"] == []


def test_the_home_page_stays_current_at_a_node_without_a_free_stream(
    patient: Patient, devices: Devices
) -> None:
    page = devices.new()
    page.route("**/v1/events", lambda route: route.fulfill(status=503, json={"code": "busy"}))
    with page.expect_response("**/v1/events"):
        page.goto(devices.url(patient.name, "patient/home"))
    patient.ask()
    shows(page, REQUEST)


def test_patient_sees_stops_and_disputes_a_reader(
    patient: Patient, consortium: Consortium, devices: Devices
) -> None:
    doctor = consortium.new_staff("clinician", "hospital-b")
    with (consortium.path / "hospital-b" / "staff.toml").open("a") as staff:
        staff.write(f'\n{consortium.wallet(doctor).principal.hex()} = "Dr Bo Lind"\n')
    patient.do("consent", "grant", "hospital-b", "--node", "hospital-b")
    records = [each["id"] for each in patient.do("record", "list")["records"]]
    for record in records:
        consortium.do(doctor, "record", "get", record)
    consortium.do("hospital-a", "record", "get", records[0])

    def logged_reads() -> int:
        log = patient.run_about("hospital-a", "access", "log")["accesses"]
        return sum(each["reads"] for each in log if each["organization"] == "hospital-b")

    until(lambda: logged_reads() == len(records), "the repeated reads")
    page = patient.open("accesses")
    expect(page.get_by_role("heading", level=3)).to_have_text(
        ["Dr Bo Lind at Hospital B", "Software at Hospital A"]
    )
    shows(page, "for your treatment", "Blood clotting test", "because you said yes on")
    expect(page.get_by_role("main")).not_to_contain_text("times")
    check(page)
    open_choices(page)
    press(page, "Stop their access")
    shows(page, "cannot be taken back")
    assert patient.do("consent", "list")["consents"] == []

    note_text = "I have never met this doctor."
    devices.secrets.append(note_text.encode())
    open_choices(page)
    page.get_by_role("button", name="This looks wrong").first.click()
    page.get_by_label("What looks wrong?").fill(note_text)
    press(page, "Send to a privacy officer")
    shows(page, "A privacy officer has not answered yet", note_text)
    log = patient.run_about("hospital-a", "access", "log")["accesses"]
    (disputed,) = [each for each in log if each["dispute"]]
    assert (disputed["organization"], disputed["dispute"]["note"]) == ("hospital-b", note_text)
    officer = consortium.new_staff("auditor", "hospital-a")
    consortium.do(officer, "access", "resolve", disputed["id"], "--outcome", "unjustified")
    page.reload()
    shows(page, "found that it was not justified")
    check(page)

    go(page, "Permissions")
    press(page, "Block someone")
    page.get_by_label("Who should be").select_option(consortium.wallet(doctor).principal.hex())
    press(page, "Block")
    shows(page, "Dr Bo Lind at Hospital B is blocked")


def test_a_long_log_is_shown_page_by_page(patient: Patient, consortium: Consortium) -> None:
    record = patient.do("record", "list")["records"][0]["id"]
    consortium.do(consortium.new_staff("clinician", "hospital-a"), "record", "get", record)
    builder, owner = patient.builder("hospital-a"), bytes.fromhex(patient.id)
    part = {"category": emergency_summary(owner), "author": organization_owner("hospital-a")}
    for _ in range(205):
        builder.log_access(AccessClaim(owner, builder.sender.principal, "TREAT", "author", **part))
    patient.commit(builder)
    page = patient.open("accesses")
    shows(page, "Everything in the part “Emergency card”")
    readers = page.get_by_role("heading", level=3)
    expect(readers).to_have_text(["Software at Hospital A"])
    press(page, "Show earlier ones")
    expect(readers).to_have_text(["A doctor or nurse at Hospital A", "Software at Hospital A"])
    expect(page.get_by_role("main")).not_to_contain_text("times")


def test_an_emergency_appears_with_its_reason_and_then_its_review(
    patient: Patient, consortium: Consortium
) -> None:
    doctor = consortium.new_staff("clinician", "hospital-b")
    page = patient.open("home")
    loaded(page)
    opened = patient.run_about(doctor, "emergency", "open", note="Unconscious, <b>bleeding</b>.")
    shows(page, "Hospital B used emergency access", "<b>bleeding</b>", "ends automatically")
    check(page)
    consortium.do(doctor, "emergency", "close", opened["emergency"])
    officer = consortium.new_staff("auditor", "hospital-a")
    consortium.do(officer, "emergency", "review", opened["emergency"], "--outcome", "justified")
    shows(page, "The access has ended", "found it justified")


def test_block_revokes_permissions_that_would_override_it(patient: Patient) -> None:
    page = patient.open("permissions")
    for member in ("hospital-a", "hospital-b"):
        press(page, "Give permission")
        page.get_by_label("Who may read?").select_option(member)
        page.get_by_label("For research").check()
        page.get_by_label("Until I stop it").check()
        press(page, "Allow")
    shows(page, "Hospital B may read your whole record (except especially sensitive entries) for")
    shows(page, "for research and your treatment, until you")
    press(page, "Block someone")
    page.get_by_label("Who should be blocked?").select_option("hospital-b")
    press(page, "Block")
    shows(page, "Hospital A has your permission", "Hospital B is blocked", "they can still open")
    check(page)
    press(page, "Stop this permission")
    press(page, "Lift this block")
    shows(page, "No organization has", "You have not blocked anyone", "3 that have ended")


def test_a_care_plan_is_read_questioned_and_accepted(
    patient: Patient, consortium: Consortium, devices: Devices, tmp_path: Path
) -> None:
    doctor = consortium.new_staff("clinician", "hospital-a")
    plan = patient.run_about(doctor, "careplan", "propose", SAMPLES / "care-plan.json")["plan"]
    page = patient.open("home")
    go(page, "Read the plan")
    shows(page, "Anticoagulation at home", "(INR) · Scheduled · When: once a week")
    check(page)
    note_text = "May I still go swimming?"
    devices.secrets.append(note_text.encode())
    press(page, "Ask a question")
    page.get_by_label("Your question").fill(note_text)
    press(page, "Send the question")
    shows(page, "You asked a question")
    assert consortium.do("hospital-a", "careplan", "show", plan)["versions"][0]["note"] == note_text
    revised = consortium.do(doctor, "careplan", "revise", plan, SAMPLES / "care-plan.json")
    press(page, "Accept the plan")
    expect(page.get_by_role("alert")).to_contain_text("changed")
    page.reload()
    press(page, "Accept the plan")
    shows(page, "Changed by Hospital A", "You accepted this plan")
    stored = consortium.do("hospital-a", "record", "get", revised["record"])
    labeled = stored | {"id": revised["record"], "meta": {"security": [{"code": "R"}]}}
    entry = {"resource": labeled, "request": {"method": "PUT", "url": f"CarePlan/{labeled['id']}"}}
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}
    (file := tmp_path / "labeled.json").write_text(json.dumps(bundle))
    consortium.do(doctor, "record", "put", file)
    page.reload()
    shows(page, "Anticoagulation at home", "You accepted this plan")


def test_erases_one_entry_and_then_everything_after_a_legal_hold(
    patient: Patient, consortium: Consortium
) -> None:
    administrator = "hospital-a-administrator"

    def have_erased() -> None:
        page.get_by_label("cannot be undone").check()
        press(page, "Ask for erasure")
        shows(page, "Hospital A has not decided yet")
        listed = patient.do("erasure", "list")["erasures"]
        (waiting,) = [each["id"] for each in listed if each["status"] == "requested"]
        consortium.do(administrator, "erasure", "approve", waiting)

    hold = patient.run_about(administrator, "legal-hold", "place")["hold"]
    page = patient.open("erase")
    shows(page, "Not at the moment", "Hospital A has placed a legal hold")
    consortium.do(administrator, "legal-hold", "lift", hold)
    page.get_by_label("One entry").check()
    page.get_by_label("Which entry?").select_option("Blood clotting test (INR), 2 September 2025")
    have_erased()
    shows(page, "4 of 4")
    check(page)
    go(page, "My record")
    shows(page, "has 6 entries")
    go(page, "Erase")
    page.get_by_label("My whole record").check()
    have_erased()
    shows(page, "Your record has been erased")
    go(page, "My record")
    shows(page, "has no entries")


def test_a_proxy_reads_and_decides_until_the_patient_ends_it(
    patient: Patient, devices: Devices
) -> None:
    patient.ask()
    theirs = devices.open(patient.appoint(ProxyScope(("consent", "read"))), "patient/home")
    shows(theirs, "You are acting for", "your key does not open it")
    press(theirs, "Say no")
    shows(theirs, "You said no")
    assert patient.run_about("hospital-a", "access", "log")["accesses"] == []
    go(theirs, "My record")
    shows(theirs, "Blood clotting test (INR): 2.4")
    check(theirs)
    go(theirs, "Erase")
    shows(theirs, "What is kept")
    expect(theirs.get_by_role("button", name="Ask for erasure")).to_have_count(0)
    own = patient.open("accesses")
    shows(own, "A trusted person", "because you appointed")
    go(own, "Permissions")
    press(own, "End this appointment")
    shows(own, "Nobody acts for you")
    go(theirs, "My record")
    shows(theirs, "You do not currently act for anyone")


def test_patient_acting_as_proxy_sees_only_the_permitted_category(
    patient: Patient, consortium: Consortium, devices: Devices
) -> None:
    other = Patient(consortium, devices)
    other.appoint(
        ProxyScope(("read",), (emergency_summary(bytes.fromhex(other.id)),)), patient.name
    )
    page = patient.open("record")
    shows(page, "has 7 entries")
    page.get_by_label("Whose record?").select_option(other.id)
    shows(page, "have 3 entries", "Allergy to amoxicillin")
    go(page, "Who looked")
    shows(page, "does not cover this page")
