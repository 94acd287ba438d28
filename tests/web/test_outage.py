"""Uses the default test network while the node of a record's author is down."""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from playwright.sync_api import expect

from client import endpoints
from client.reading import category_name
from gateway.fhir.outcome import Issue, outcome
from ledger.schema.custodians import KEY_SPLIT, covers
from tests.support.waiting import async_until
from tests.web.harness import Consortium, Devices
from tests.web.patients import press, shows
from tests.web.staff import open_emergency

CUSTODIANS = ("consortium", "organization", "custodians")


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    network = Consortium(tmp_path_factory.mktemp("outage") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


def wait_for_shares(consortium: Consortium, *patients: str) -> None:
    """Waits until the keys of all covered records are split, which can happen in the background."""

    async def wait(patient: bytes) -> None:
        async with consortium.api("hospital-a") as api:
            names = {
                category_name(each.id, each.entry, each.entry.content)
                async for each in api.items(endpoints.RECORDS, patient)
                if each.entry.content is not None
            }
            assert names
            for name in names:
                if name.author != patient and covers("unrestricted", patient, name.category):
                    split = partial(api.value, KEY_SPLIT.key(*name.parts), KEY_SPLIT)
                    await async_until(split, "a key's shares")

    with ThreadPoolExecutor(1) as thread:  # Playwright has this thread's event loop.
        for each in patients:
            thread.submit(asyncio.run, wait(bytes.fromhex(each))).result()


def test_records_open_while_their_author_is_down(devices: Devices, consortium: Consortium) -> None:
    # Hospital B has no key of a new patient, whereas it has read the sample patient.
    patient = consortium.new_patient()
    for hospital in ("hospital-a", "hospital-b"):
        named = consortium.do(f"{hospital}-administrator", *CUSTODIANS)
        assert named == {
            "members": ["wholesaler", "manufacturer"],
            "coverage": "unrestricted",
            "proposed": None,
        }
    demo = json.loads((consortium.path / "hospital-b" / "demo.json").read_bytes())
    record = consortium.do("hospital-a", "record", "list", "--patient", demo["patient"])["records"][
        0
    ]["id"]
    wait_for_shares(consortium, patient, demo["patient"])
    consortium.kill_and_wait("hospital-a")

    doctor = devices.open(None, node="hospital-b")
    doctor.get_by_role("link", name="Continue as the clinician").click()
    doctor.get_by_role("link", name="Switch user").wait_for()
    doctor.goto(devices.url(None, f"clinician/read?patient={patient}", "hospital-b"))
    open_emergency(doctor, "Unconscious")
    shows(doctor, "amoxicillin", "written by Hospital A")
    shows(
        devices.open(f"patient-{patient}", "patient/accesses", "hospital-b"),
        "Hospital B",
        "mergency",
    )

    proxy = devices.open("demo-proxy", "patient/record", "hospital-b")
    proxy.get_by_text("penicillin").first.wait_for()
    assert consortium.do("demo-proxy", "record", "get", record, "--node", "hospital-b")


def test_names_the_member_that_an_uncovered_record_needs(
    devices: Devices, consortium: Consortium
) -> None:
    consortium.up()
    assert consortium.do("hospital-a-administrator", *CUSTODIANS, "--none")["members"] == []
    patient = consortium.new_patient()
    consortium.kill_and_wait("hospital-a")
    doctor = devices.open("demo-emergency-doctor", f"clinician/emergency?patient={patient}")
    doctor.get_by_label("Reason").fill("Unconscious")
    press(doctor, "Open emergency access")
    doctor.get_by_text("The server of Hospital A").wait_for()
    shows(doctor, "Some may be missing")
    expect(doctor.get_by_role("main")).not_to_contain_text("no current entry on allergies")

    # Four validators have no quorum without both an author and a custodian, so this is simulated.
    members = (("awaited-custodian", "wholesaler"),)
    issue = Issue("transient", "key.not_granted", "any wording", members=members)
    doctor.route("**/*everything*", lambda it: it.fulfill(status=503, json=outcome([issue])))
    doctor.reload()
    doctor.get_by_text("Wholesaler, which helps unlock").wait_for()
