"""Registers, merges and joins people, and opens pages about them."""

import json
from dataclasses import dataclass

from playwright.sync_api import Page

from client.builder import ProxyScope
from tests.support.randomness import random_bytes
from tests.web.checks import loaded
from tests.web.harness import Consortium, wait
from tests.web.patients import Patient, press

BORN = "1980-02-03"
ACTIVE = {
    "coding": [
        {
            "system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical",
            "code": "active",
        }
    ]
}
ON_CARD = ("--category", "emergency-summary")


def do(consortium: Consortium, who: str, *arguments: object, stdin: str = ""):
    """Runs a command once every node has the blocks so far."""
    wait(consortium.wait_for_agreement())
    done = consortium.do(who, *arguments, stdin=stdin)
    wait(consortium.wait_for_agreement())
    return done


def put(consortium: Consortium, member: str, resource: dict, *options: str) -> dict:
    file = consortium.path.parent / "person.json"
    file.write_text(json.dumps(resource))
    return do(consortium, member, "record", "put", file, *options)["records"][0]


@dataclass
class Registered:
    id: str
    number: str

    @property
    def wallet(self) -> str:
        return f"patient-{self.id}"


def new_family() -> str:
    return "Berg" + "".join(chr(ord("a") + byte % 26) for byte in random_bytes(6))


def register(
    consortium: Consortium, given: str, family: str, *options: str, member: str = "hospital-a"
) -> Registered:
    """Registers a Patient who lists a maiden name and an insurer's number first."""
    number = f"MRN-{random_bytes(4).hex()}"
    resource = {
        "resourceType": "Patient",
        "name": [
            {"use": "maiden", "given": [given], "family": f"Schmidt{family}"},
            {"use": "official", "given": [given], "family": family},
        ],
        "identifier": [
            {"system": "urn:example:insurer", "value": f"INS-{random_bytes(4).hex()}"},
            {"system": f"urn:example:{member}:mrn", "value": number},
        ],
        "gender": "male",
        "birthDate": BORN,
    }
    return Registered(put(consortium, member, resource, *options)["patient"], number)


def enroll_staff(consortium: Consortium) -> dict[str, str]:
    """Returns the wallets of a new "clinician a", "auditor a", and the same for hospital B."""
    return {
        f"{kind} {letter}": consortium.new_staff(kind, f"hospital-{letter}")
        for kind in ("clinician", "auditor")
        for letter in "ab"
    }


def write(
    consortium: Consortium,
    person: Registered,
    kind: str,
    text: str,
    *options: str,
    member: str = "hospital-a",
    **fields: object,
) -> dict:
    """Writes an entry about a person, whose code is `text`."""
    about = {"reference": f"Patient/{person.id}"}
    resource = {
        "AllergyIntolerance": {"patient": about, "code": {"text": text}, "clinicalStatus": ACTIVE},
        "Condition": {"subject": about, "code": {"text": text}},
        "Observation": {"subject": about, "code": {"text": text}, "status": "final"},
        "MedicationRequest": {
            "subject": about,
            "status": "active",
            "intent": "order",
            "medicationCodeableConcept": {"text": text},
            "dosageInstruction": [{"text": "One tablet twice a day"}],
        },
    }[kind] | fields
    given = {name: value for name, value in resource.items() if value is not None}
    return put(consortium, member, {"resourceType": kind, **given}, *options)


def merge(
    consortium: Consortium, staff: dict, old: Registered, kept: Registered, at: str = "a"
) -> None:
    proposal = do(
        consortium, staff[f"clinician {at}"], "patient", "merge", old.id, "--into", kept.id
    )
    do(consortium, staff[f"auditor {at}"], "identity", "approve", proposal["change"])
    do(consortium, kept.wallet, "identity", "complete", proposal["change"], "--yes")


def joined(
    consortium: Consortium, staff: dict, card: Registered, family: str, *options: str
) -> Registered:
    """Returns hospital B's own record of the person, joined to their `card`."""
    own = register(consortium, "Jonas", family, "--no-demo-wallet", *options, member="hospital-b")
    join(consortium, staff, own, card)
    return own


def join(consortium: Consortium, staff: dict, own: Registered, card: Registered) -> None:
    do(consortium, card.wallet, "consent", "grant", "hospital-b")
    proposal = do(consortium, staff["clinician b"], "patient", "join", own.id, "--into", card.id)
    do(consortium, staff["auditor b"], "identity", "approve", proposal["change"])
    do(consortium, card.wallet, "identity", "complete", proposal["change"], "--yes")


def appoint(consortium: Consortium, person: Registered, known: str | None = None) -> str:
    """Appoints a new trusted person, or the owner of the wallet `known`, who may read."""
    return Appointing(consortium, person).appoint(ProxyScope(("read",)), known)


class Appointing(Patient):
    """Lends a `Patient`'s steps to a person who is already registered."""

    def __init__(self, consortium: Consortium, person: Registered) -> None:
        self.consortium, self.id, self.name = consortium, person.id, person.wallet


def visit(page: Page, address: str) -> None:
    page.evaluate("(address) => { location.hash = `#/${address}`; }", address)
    page.wait_for_function("() => document.querySelector('main')?.dataset.address == location.hash")
    loaded(page)


def search(page: Page, name: str) -> None:
    page.get_by_label("Name", exact=True).fill(name)
    press(page, "Search")


def show_all(page: Page) -> None:
    """Expands every list, because other tests' cases may fill its first part."""
    loaded(page)
    more = page.get_by_role("button", name="Show more")
    while more.count():
        more.first.click()
