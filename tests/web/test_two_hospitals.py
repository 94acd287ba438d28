"""One person's records at two hospitals: joined after admissions by HL7 v2, and read by an app."""

import json
import re
import socket
from pathlib import Path
from typing import Any

from playwright.sync_api import Page, Route, expect

from client.builder import ProxyScope
from client.wallets.wallet import card_code
from ledger.ids import emergency_summary
from node.operator.config import split_address
from testnet.links import link_key
from testnet.state import load_testnet
from tests.support.npm import download
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, enroll_app, go, open_choices, open_file, press, shows
from tests.web.staff import approve_change, case, scan

FHIRCLIENT = (
    "fhirclient@2.6.3",
    (
        "sha512-CirZixcwWelbkIXxpxlNQx5+ZdJirl6F1s4y4yvA1X7hHAkr9n99aVHaMi0wX+97nATjKQ65X6NB5as/"
        "wZoJzg=="
    ),
)
TYPES = ("AllergyIntolerance", "Observation", "Patient")
READ = """async (path) => {
    const client = (window.client ??= await FHIR.oauth2.ready());
    return client.patient.request(path, {pageLimit: 0, flat: true}).catch((error) => error.status);
}"""


def send(consortium: Consortium, member: str, event: str, *segments: str) -> bool:
    """Returns True once `member` has accepted a message, and False if it must be sent again."""
    address = load_testnet(consortium.path).node(member).mllp
    assert address is not None
    header = f"MSH|^~\\&|ADMISSIONS||||20230301120000||{event}|1|P|2.5.1"
    with socket.create_connection(split_address(address), 60) as connection:
        connection.sendall("\r".join(("\x0b" + header, *segments, "\x1c\r")).encode())
        answer = b""
        while not answer.endswith(b"\x1c\r") and (part := connection.recv(4_096)):
            answer += part
    assert not answer or b"\rMSA|AA|" in answer, answer
    return bool(answer)


def test_phone_and_summary_show_the_results_of_both_hospitals(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    number = random_bytes(4).hex()
    family = f"Ames{number}"

    def deliver(member: str, event: str, *segments: str, born: str = "19700517") -> None:
        person = f"PID|1||{number}^^^^MR||{family}^Anna||{born}|F"
        until(lambda: send(consortium, member, event, person, *segments), "an acknowledgment")

    def report(member: str, test: str, value: str) -> None:
        order = f"OBR|1||{number}-{test}|{test}^{test}^L|||20230301110000{'|' * 18}F"
        deliver(member, "ORU^R01", order, f"OBX|1|NM|{test}^{test}^L||{value}|mmol/L|||||F")

    # A feed gives no keys, so hospital A has registered her with a phone at an earlier visit.
    identifier = {"system": "urn:example:hospital-a:mrn", "value": number}
    file = tmp_path / "patient.json"
    file.write_text(json.dumps({"resourceType": "Patient", "identifier": [identifier]}))
    card = consortium.do("hospital-a", "record", "put", file)["records"][0]["id"][:32]
    visit = f"PV1|1|I{'|' * 17}{number}"
    deliver("hospital-a", "ADT^A01", visit)
    report("hospital-a", "Sodium", "141")
    deliver("hospital-b", "ADT^A01", visit, born="19700518")
    deliver("hospital-b", "ADT^A08", visit)
    report("hospital-b", "Potassium", "4.7")

    wait(consortium.wait_for_agreement())
    doctor = consortium.new_staff("clinician", "hospital-b")
    desk, wallet = devices.open(doctor, "clinician/desk"), consortium.wallet(f"patient-{card}")
    desk.get_by_label("Name", exact=True).fill(family)
    press(desk, "Search")
    desk.get_by_role("link", name=family).click()
    shows(desk, "Do you have a card?")
    check(desk)
    guest = desk.url.rpartition("patient=")[2][:32]
    scan(desk, card_code(wallet.principal, wallet.encryption_keys[0].public))
    shows(desk, "You do not have access to this record")
    consortium.do(f"patient-{card}", "consent", "grant", "hospital-b")
    wait(consortium.wait_for_agreement())
    press(desk, "Check again")
    go(desk, "Join our record")
    desk.get_by_label("Name", exact=True).fill(family)
    press(desk, "Search")
    expect(desk.get_by_role("button", name="Propose the join")).to_be_visible()
    check(desk)
    press(desk, "Propose the join")
    shows(desk, "You have proposed the join.")

    officer = devices.open(consortium.new_staff("auditor", "hospital-b"), "privacy/todo")
    expect(case(officer, "Join", guest)).to_contain_text("changed the name or date of birth")
    check(officer)
    phone = devices.open(f"patient-{card}", "patient/home")
    shows(phone, "Hospital B asked to add its own entries to your record")
    check(phone)
    press(phone, "This is correct")
    press(phone, "Join the records")
    shows(phone, "You have agreed to this change.")
    approve_change(officer, "Join", guest)
    shows(phone, "Hospital B added its own entries to your record")
    report("hospital-b", "Calcium", "2.31")

    async def summary() -> str:
        async with consortium.api("hospital-b", doctor) as api:
            return json.dumps(await api.get_json(f"/fhir/R4/Patient/{card}/$summary"))

    wait(consortium.wait_for_agreement())
    text = wait(summary())
    assert all(each in text for each in ("Sodium", "Potassium", "Calcium"))
    go(phone, "My record")
    shows(phone, "141", "4.7", "2.31", "Sodium", "Potassium", "Calcium")


class Diary:
    """A patients' app that uses SMART's own JavaScript client, on an origin of its own."""

    def __init__(self, consortium: Consortium, devices: Devices, site: tuple[str, str]) -> None:
        origin, folder = site
        with download(*FHIRCLIENT) as files:
            script = files.extractfile("package/build/fhir-client.min.js").read()
        Path(folder, "client.js").write_bytes(script)
        Path(folder, "index.html").write_text('<script src="client.js"></script>')
        self.url, node = f"{origin}/", consortium.base("hospital-a")
        devices.origins += [origin, node]
        self._options = {
            "iss": f"{node}/fhir/R4",
            "clientId": enroll_app(consortium, self.url),
            "redirectUri": self.url,
            "scope": " ".join(
                ("launch/patient offline_access", *(f"patient/{it}.rs" for it in TYPES))
            ),
        }

    def launch(self, page: Page) -> None:
        page.goto(self.url)
        page.evaluate("(it) => void setTimeout(() => FHIR.oauth2.authorize(it))", self._options)
        page.wait_for_url(re.compile("#/patient/connect"))

    def approve(self, page: Page) -> None:
        press(page, "Connect the app")
        page.wait_for_url(lambda url: url.startswith(f"{self.url}?code="))


def result(name: str, patient: str) -> dict[str, Any]:
    subject = {"reference": f"Patient/{patient}"}
    code = {"text": name}
    return {"resourceType": "Observation", "status": "final", "code": code, "subject": subject}


def results(app: Page) -> set[str]:
    found = app.evaluate(READ, "Observation")
    assert not [each["issue"] for each in found if "issue" in each], "the search has a warning"
    return {each["code"].get("text") for each in found}


def test_app_reads_entries_under_more_keys_than_one_consent_holds(
    devices: Devices, consortium: Consortium, site: tuple[str, str], tmp_path: Path
) -> None:
    patient, diary = Patient(consortium, devices), Diary(consortium, devices, site)
    categories, file = {f"{each:032x}" for each in range(1, 18)}, tmp_path / "result.json"
    for each in sorted(categories):
        file.write_text(json.dumps(result(each, patient.id)))
        patient.run_about(patient.name, "record", "put", file, "--category", each)
    wait(consortium.wait_for_agreement())
    app = devices.new()
    diary.launch(app)
    open_file(app, consortium.path / "wallets" / f"{patient.name}.wallet", consortium.passphrase)
    diary.approve(app)
    assert results(app) >= categories


def test_fhirclient_reads_both_hospitals_until_the_patient_disconnects_it(
    devices: Devices, consortium: Consortium, site: tuple[str, str], tmp_path: Path
) -> None:
    patient, diary = Patient(consortium, devices), Diary(consortium, devices, site)
    for hospital in ("hospital-a", "hospital-b"):
        patient.do("consent", "grant", hospital)
    wait(consortium.wait_for_agreement())
    authors = {"Sodium": "hospital-a", "Potassium": "hospital-b", "Pulse": patient.name}
    for name, author in authors.items():
        (tmp_path / "result.json").write_text(json.dumps(result(name, patient.id)))
        patient.run_about(author, "record", "put", tmp_path / "result.json")
    wait(consortium.wait_for_agreement())

    app = devices.new()
    diary.launch(app)
    open_file(app, consortium.path / "wallets" / f"{patient.name}.wallet", consortium.passphrase)
    shows(app, "Heart Diary asks to read", "Test results", "Personal details")
    shows(app, "Hospital A passes your entries", "The hospital's server will be able to open")
    expect(app.get_by_label("90 days")).to_be_checked()
    check(app)
    diary.approve(app)
    phone = patient.open("permissions")
    shows(phone, "Heart Diary (app) may read your whole record")

    assert results(app) >= authors.keys()
    assert app.evaluate("client.patient.read()")["name"][0]["family"] == "Vantongeren"
    assert app.evaluate(READ, "Condition") == 403
    app.evaluate("client.refresh()")
    assert results(app) >= authors.keys()

    consents = f"/v1/patients/{patient.id}/consents"

    async def is_named() -> bool:
        async with consortium.api("hospital-a", patient.name) as api:
            return any(it["grantee"]["name"] for it in (await api.get_json(consents))["items"])

    until(lambda: wait(is_named()), "the app's sealed name")
    go(phone, "Who looked")
    expect(phone.locator(".answer")).to_contain_text("Heart Diary (app)")
    line = phone.locator(".access", has_text="Heart Diary (app)")
    expect(line).to_contain_text("Allowed because you said yes")
    check(phone)
    open_choices(line)
    press(line, "Disconnect this app")
    shows(phone, "The app is disconnected")
    assert app.evaluate(READ, "Observation") == 401
    go(phone, "Permissions")
    shows(phone, "Hospital A may read", "Hospital B may read", "One that has ended")

    # A proxy for two people may connect the app for only one, and shares one part of that record.
    other = Patient(consortium, devices)
    proxy = other.appoint(ProxyScope(("read", "consent")), patient.appoint(ProxyScope(("read",))))
    app = devices.new()
    diary.launch(app)
    shows(app, "With a key file")
    with app.expect_event("load"):
        app.goto(f"{app.url}&key={link_key(consortium.wallet(proxy))}", wait_until="commit")
    app.get_by_label("Whose record?").select_option(patient.id)
    shows(app, "you must be allowed both to read this record and to decide")
    press(app, "Back to the app")
    app.wait_for_url(lambda url: url.startswith(f"{diary.url}?error=access_denied"))
    diary.launch(app)
    app.get_by_label("Whose record?").select_option(other.id)
    app.get_by_label("Only some parts").check()
    press(app, "Connect the app")
    shows(app, "Choose at least one part")
    app.get_by_label("Emergency card").check()
    check(app)
    diary.approve(app)
    [allergy] = app.evaluate(READ, "AllergyIntolerance")
    assert allergy["id"].startswith(other.id)
    assert results(app) == set()

    phone = other.open("permissions")
    shows(phone, "Heart Diary (app) may read the part “Emergency card”")
    check(phone)
    press(phone, "Disconnect this app")
    shows(phone, "The app is disconnected")
    assert app.evaluate(READ, "AllergyIntolerance") == 401

    # A proxy for one part can share only that part, and has no page on which to disconnect.
    part = emergency_summary(bytes.fromhex(other.id))
    proxy = other.appoint(ProxyScope(("read", "consent"), (part,)))
    app = devices.new()
    diary.launch(app)
    shows(app, "With a key file")
    with app.expect_event("load"):
        app.goto(f"{app.url}&key={link_key(consortium.wallet(proxy))}", wait_until="commit")
    app.get_by_label("Emergency card").check()
    expect(app.locator("form input[name=categories], form input[name=extent]")).to_have_count(1)

    # A failed approval takes its consent back, or says that it could not.
    app.route("**/approval", lambda route: route.fulfill(status=503, json={}))
    with app.expect_response("**/approval"):
        press(app, "Connect the app")
    expect(app.get_by_role("alert")).to_be_visible()
    phone = other.open("permissions")
    shows(phone, "2 that have ended")

    def lose_the_node(route: Route) -> None:
        app.route("**/v1/time", lambda it: it.abort())
        route.abort()

    app.route("**/approval", lose_the_node)
    press(app, "Connect the app")
    shows(app, "its permission could not be taken back")
    shows(app, "You cannot disconnect the app here", diary.url.split("/")[2])
    app.unroute_all()
    diary.approve(app)
    assert len(app.evaluate(READ, "AllergyIntolerance")) == 1
    assert results(app) == set()
