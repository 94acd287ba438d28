"""A clinician returns a result that a feed sent while two people were merged."""

import socket
from functools import partial

from playwright.sync_api import expect

from tests.support.waiting import until
from tests.web.checks import check
from tests.web.harness import Consortium, Devices
from tests.web.patients import press, shows

EVE = "PID|1||802^^^HOSP^MR||Sample^Eve||19750601|F"
UNIDENTIFIED = "PID|1||803^^^HOSP^MR||Trauma^Alpha|||F|||||||||||||||||||||||Y"
MESSAGES = (
    ("ADMISSIONS", "ADT^A01", EVE, "PV1|1|I|||||||||||||||||V802"),
    ("ADMISSIONS", "ADT^A01", UNIDENTIFIED, "PV1|1|E|||||||||||||||||V803"),
    ("ADMISSIONS", "ADT^A40", EVE, "MRG|803^^^HOSP^MR"),
    (
        "LABORATORY",
        "ORU^R01",
        UNIDENTIFIED,
        "OBR|1||B803|882-1^ABO and Rh^LN|||20260304090000||||||||||||||||||F",
        "OBX|1|ST|882-1^ABO and Rh^LN||O NEG||||||F",
    ),
)


def send(consortium: Consortium, minute: int, sender: str, event: str, *segments: str) -> bool:
    """Returns True once hospital A has accepted a message, and False if it must be sent again."""
    address = consortium.local.node("hospital-a").mllp_address
    header = f"MSH|^~\\&|{sender}||||2026030409{minute:02}00||{event}|M{minute}|P|2.5.1"
    with socket.create_connection(address, 60) as connection:
        connection.sendall("\r".join(("\x0b" + header, *segments, "\x1c\r")).encode())
        answer = b""
        while not answer.endswith(b"\x1c\r") and (part := connection.recv(4_096)):
            answer += part
    assert not answer or b"\rMSA|AA|" in answer, answer
    return bool(answer)


def test_page_shows_the_number_that_each_entry_named(
    devices: Devices, consortium: Consortium
) -> None:
    for minute, message in enumerate(MESSAGES):
        until(partial(send, consortium, minute, *message), "an acknowledgment")
    doctor = consortium.new_staff("clinician", "hospital-a")
    officer = consortium.new_staff("auditor", "hospital-a")
    merge = consortium.do(officer, "identity", "list")["changes"][-1]
    stranger, eve = merge["patients"][:2]
    undone = consortium.do(doctor, "patient", "separate", eve, "--other", stranger)
    consortium.do(officer, "identity", "approve", undone["change"])

    page = devices.open(doctor, f"clinician/repair?patient={eve}")
    page.get_by_label("Record number").fill("803")
    press(page, "Search")
    page.get_by_role("button", name="803").click()
    shows(page, "taken for one person")
    entries = page.get_by_label("written under 803")
    expect(entries).to_have_count(2)
    for entry in entries.all():
        entry.check()
    page.get_by_label("I have checked this").check()
    check(page)
    press(page, "Propose the move")
    shows(page, "You have proposed to move 2 entries.")
