"""The command, the route and the recall page give one answer to "who got the recalled goods?"."""

import json
import socket
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import requests
from playwright.sync_api import Page, expect

from testnet.goods import events, names
from tests.support.waiting import TIMEOUT_S, until
from tests.web.checks import check
from tests.web.goods import MANUFACTURER, capture, click
from tests.web.harness import Consortium, Devices, wait

A, B = "hospital-a", "hospital-b"
PRODUCT = names.gtin(30_113)
AT_MS = 1_700_000_000_000
CSV = 'Name;Number\r\n"Ames; Anna";101\r\nBell; 401\r\nCole;502\r\nDunn;601\r\n'


class Answer(NamedTuple):
    """`given` has each dispensing's patient number, and `recorded` each patient's family name."""

    patients: int
    complete: bool
    given: tuple[str, ...] = ()
    recorded: tuple[str, ...] = ()
    inbox: int = 0


CASES = {
    "EVENT": Answer(1, True, given=("101",)),
    "FHIR": Answer(1, True, recorded=("Fehr",)),
    "HL7V2": Answer(1, True, recorded=("Hale",)),
    "BOTH": Answer(1, True, given=("401",), recorded=("Bell",)),
    "TWO": Answer(2, True, given=("101",), recorded=("Tate",)),
    "MERGED": Answer(1, True, given=("501",), recorded=("Cole",)),
    "NOBODY": Answer(0, True),
    "INBOX": Answer(0, False, inbox=1),
    "UNKNOWN": Answer(1, False, given=("101", "?")),
    "DENIED": Answer(1, True, recorded=("Deny",)),  # The duty to treat overrides that denial.
}
"""By the name of the recalled lot."""
INHERITED = Answer(2, False, given=("601", f"601 of {B}"))


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A separate network, because a member leaves it."""
    network = Consortium(tmp_path_factory.mktemp("recipients") / "testnet")
    network.up()
    yield network
    network.down()


def lot_of(case):
    return f"{case}77"


def post(consortium, path, document):
    headers = {"Authorization": f"Bearer {consortium.local.token(A)}"}
    url = consortium.base(A) + path
    return requests.post(url, json=document, headers=headers, timeout=TIMEOUT_S)


def dispense(consortium, doses):
    """Makes, delivers and dispenses one pack for each (case, member, patient number)."""
    made, packs, receipts = [], [], defaultdict(list)
    for serial, (case, member, _) in enumerate(doses):
        packs.append([names.pack(PRODUCT, f"S{serial}")])
        made += [
            events.commissioning("manufacturer", packs[-1], lot_of(case), "2099-12-31", AT_MS),
            events.shipping("manufacturer", packs[-1], member, AT_MS + 1),
        ]
        receipts[member].append(events.receiving(member, packs[-1], AT_MS + 2))
    capture(consortium, "manufacturer", *made)
    for member, received in receipts.items():
        capture(consortium, member, *received)
    file = consortium.path.parent / "dose.json"
    for pack, (_, member, number) in zip(packs, doses, strict=True):
        dose = events.dispensing(member, pack, AT_MS + 3)
        file.write_text(json.dumps(events.document([dose], AT_MS)))
        consortium.do(member, "supply", "capture", file, "--patient", number)


def vaccinate(consortium, case, family, number):
    """Stores a patient with a FHIR dose, and returns their pseudonym."""
    patient = {
        "resourceType": "Patient",
        "identifier": [{"system": "urn:mrn", "value": number}],
        "name": [{"family": family}],
    }
    url = "urn:uuid:00000000-0000-4000-8000-000000000001"
    dose = {
        "resourceType": "Immunization",
        "status": "completed",
        "patient": {"reference": url},
        "vaccineCode": {"coding": [{"system": "https://www.gs1.org/gtin", "code": PRODUCT}]},
        "occurrenceDateTime": "2024-05-01",
        "lotNumber": lot_of(case),
    }
    entries = [
        {"fullUrl": url, "resource": patient, "request": {"method": "POST", "url": "Patient"}},
        {"resource": dose, "request": {"method": "POST", "url": "Immunization"}},
    ]
    file = consortium.path.parent / "bundle.json"
    file.write_text(json.dumps({"resourceType": "Bundle", "type": "transaction", "entry": entries}))
    return consortium.do(A, "record", "put", file)["records"][0]["id"][:32]


def send(consortium, event, number, family, *segments):
    """Sends an HL7 v2 message about a patient, and returns the acknowledgment's code."""
    header = f"MSH|^~\\&|ADMISSIONS|HOSP|MEDLOCK||20250314093000+0100||{event}|{number}|P|2.5.1"
    person = f"PID|1||{number}^^^HOSP^MR||{family}||19580702|M"
    message = "\r".join((header, person, *segments)).encode()
    with socket.create_connection(consortium.local.node(A).mllp_address, TIMEOUT_S) as connection:
        connection.sendall(b"\x0b" + message + b"\x1c\r")
        return connection.recv(4_096).decode().partition("MSA|")[2][:2]


def rxa(case, day="20230201"):
    return f"RXA|0|1|{day}||03^^CVX{'|' * 10}{lot_of(case)}"


def prepare(consortium, clinician):
    consortium.do(MANUFACTURER, "supply", "product", "register", PRODUCT)
    for member in ("manufacturer", A, B):
        consortium.do(f"{member}-administrator", "supply", "party", "register", names.gln(member))
    own = {"EVENT": "101", "BOTH": "401", "TWO": "101", "MERGED": "501", "UNKNOWN": "101"}
    doses = [(case, A, number) for case, number in own.items()]
    doses += [("UNKNOWN", A, "999"), ("FORMER", A, "601"), ("FORMER", B, "601")]
    dispense(consortium, doses)
    vaccinate(consortium, "FHIR", "Fehr", "201")
    vaccinate(consortium, "BOTH", "Bell", "401")
    vaccinate(consortium, "TWO", "Tate", "701")
    for case, number, grantee in (
        ("DENIED", "801", A),
        ("HIDDEN", "802", consortium.wallet(clinician).principal.hex()),
    ):
        denier = vaccinate(consortium, case, "Deny", number)
        consortium.do(f"patient-{denier}", "consent", "grant", grantee, "--deny")
    assert send(consortium, "VXU^V04", "301", "Hale", rxa("HL7V2")) == "AA"
    assert send(consortium, "ADT^A28", "501", "Cole") == "AA"
    assert send(consortium, "ADT^A40", "502", "Cole", "MRG|501^^^HOSP^MR") == "AA"
    assert send(consortium, "VXU^V04", "901", "Ings", rxa("INBOX", "20231301")) == "AE"


def approve(consortium, *proposing):
    """Makes a proposal, votes until it is decided, and returns its ID."""
    proposal = consortium.do("regulator-administrator", "consortium", *proposing)["proposal"]
    for voter in (A, "manufacturer", "wholesaler", "pharmacy"):
        wait(consortium.wait_for_agreement())
        vote = ("consortium", "proposal", "vote", proposal, "for")
        if consortium.do(f"{voter}-administrator", *vote)["status"] != "open":
            break
    wait(consortium.wait_for_agreement())
    return proposal


def hand_over(consortium):
    """Removes hospital B, with hospital A as its successor."""
    approve(consortium, "validator", "remove", B)
    proposal = approve(consortium, "organization", "remove", B, "--successor", A)
    consortium.do(B, "consortium", "organization", "hand-over", proposal, "--to", A)
    until(lambda: bool(wait(consortium.get(A, "/v1/members"))["former"]), "the removal")


def answer_of(document: dict[str, Any], patients: int) -> Answer:
    given = []
    for dose in document["given"]:
        former = f" of {dose['predecessor']}" if dose["predecessor"] else ""
        given.append((dose["patient"] or "?") + former)
    recorded = tuple(patient["name"] for patient in document["recorded"])
    return Answer(patients, document["complete"], tuple(given), recorded, len(document["rejected"]))


def answer_on(page: Page) -> Answer:
    shown = page.locator(".recipients")
    verdict = shown.locator(".notice", has_text="patient").first
    expect(verdict).to_be_visible()
    rows: dict[bool, list[str]] = {True: [], False: []}
    for table in shown.get_by_role("table").all():
        is_given = "Amount" in table.locator("thead").inner_text()
        for cell in table.locator("tbody tr > :first-child").all_inner_texts():
            text = cell.replace("Not on your list", "?").replace("Hospital B", B)
            first, *notes = text.strip().splitlines()
            former = [note.removeprefix("A patient") for note in notes if "patient of" in note]
            rows[is_given].append(first.partition(",")[0].strip() + "".join(former))
    is_green = shown.locator(".notice.good").count() > 0
    assert is_green == ("All patients have been identified" in verdict.inner_text())
    return Answer(
        int(page.get_by_label("Patients found").input_value()),
        is_green,
        tuple(rows[True]),
        tuple(rows[False]),
        shown.get_by_role("link", name="in the inbox").count(),
    )


def open_recall(consortium, page, case):
    """Recalls the lot of a case, shows that recall on `page`, and returns its ID."""
    opening = ("supply", "recall", "open", names.lot(PRODUCT, lot_of(case)), "--class", "I")
    recall = consortium.do(MANUFACTURER, *opening, "--yes")["recall"]
    path = f"/v1/recalls/{recall}/recipients"
    until(lambda: post(consortium, path, {}).ok, "the recall to reach hospital A")
    page.evaluate("id => { location.hash = `#/goods/recalls?id=${id}` }", recall)
    expect(page.get_by_text(f"Lot {lot_of(case)} ").first).to_be_visible()
    return recall


def answers(consortium, page, case):
    """Returns what each entrance says about a case."""
    recall = open_recall(consortium, page, case)
    file = consortium.path.parent / "patients.csv"
    file.write_bytes(CSV.encode())
    printed = consortium.do(A, "supply", "recall", "patients", recall, "--patients", file)
    served = post(consortium, f"/v1/recalls/{recall}/recipients", {"patients": CSV}).json()
    assert printed["gap_codes"] == served["gaps"], case
    page.get_by_label("Your list of patients").fill(CSV)
    click(page, "Find the patients")
    return {
        "command": answer_of(printed, printed["counts"]["resolved"]),
        "route": answer_of(served, served["patients"]),
        "page": answer_on(page),
    }


def test_all_three_entrances_give_the_same_list(consortium: Consortium, devices: Devices) -> None:
    clinician = consortium.new_staff("clinician", A)
    prepare(consortium, clinician)
    page = devices.open(clinician, "goods/recalls")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Which recalls")
    for case, expected in CASES.items():
        found = answers(consortium, page, case)
        assert found == dict.fromkeys(found, expected), case

    # Only a clinician can be denied the hospital's own records, and the command needs a service.
    open_recall(consortium, page, "HIDDEN")
    with page.expect_response("**/recipients") as response:
        click(page, "Find the patients")
    served = response.value.json()
    assert answer_on(page) == answer_of(served, served["patients"]) == Answer(0, False)
    expect(page.get_by_text("One matching record could not be opened")).to_be_visible()

    # This comes last, because a successor's lists always lack its predecessor's records.
    hand_over(consortium)
    found = answers(consortium, page, "FORMER")
    assert found == dict.fromkeys(found, INHERITED)
    check(page)
