"""Two hospitals admit one person by HL7 v2, and join their records with the patient's consent."""

import json
import socket
from pathlib import Path

from playwright.sync_api import expect

from client.wallets.wallet import card_code
from node.operator.config import split_address
from testnet.state import load_testnet
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import go, press, shows
from tests.web.staff import approve_change, case, scan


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
    press(phone, "Agree without waiting")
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
