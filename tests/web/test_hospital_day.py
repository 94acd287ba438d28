"""A hospital's own system links to a chart, and the patient sees for whom it reads."""

import json
from typing import Any
from urllib.parse import urlencode

from playwright.sync_api import expect

from tests.support.randomness import random_bytes
from tests.web.checks import check
from tests.web.harness import Consortium, Devices
from tests.web.patients import press, shows


def register(consortium: Consortium, family: str, system: str, number: str) -> str:
    person: dict[str, Any] = {"resourceType": "Patient", "name": [{"family": family}]}
    person["identifier"] = [{"system": system, "value": number}]
    entry = {"resource": person, "request": {"method": "POST", "url": "Patient"}}
    file = consortium.path.parent / "numbered.json"
    file.write_text(json.dumps({"resourceType": "Bundle", "type": "transaction", "entry": [entry]}))
    return str(consortium.do("hospital-a", "record", "put", file)["records"][0]["id"][:32])


def test_link_opens_the_chart_after_sign_in(devices: Devices, consortium: Consortium) -> None:
    number, shared = random_bytes(6).hex(), random_bytes(6).hex()
    patient = register(consortium, "Linked", "urn:ward", number)
    register(consortium, "Ott", "urn:ward", shared)
    register(consortium, "Ulm", "urn:clinic", shared)
    doctor = consortium.new_staff("clinician", "hospital-a")
    page = devices.open(None, f"clinician/open?number={number}")
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    page.get_by_label("Key file").set_input_files(consortium.path / "wallets" / f"{doctor}.wallet")
    page.get_by_label("Passphrase of the file").fill(consortium.passphrase)
    press(page, "Open the file")
    shows(page, "Linked")
    assert page.url.endswith(f"#/clinician/read?patient={patient}")

    rows = [
        ({"number": shared}, "More than one patient has this record number"),
        ({"number": f"{number},{shared}"}, "No patient whom you may see"),
        ({"number": shared, "system": "urn:clinic"}, "Ulm"),
        ({"number": number, "system": "urn:clinic"}, "No patient whom you may see"),
    ]
    for query, text in rows:
        page.evaluate(
            "(query) => { location.hash = `#/clinician/open?${query}`; }", urlencode(query)
        )
        shows(page, text)
        assert ("clinician/read" in page.url) == (text == "Ulm")
    check(page)
    assert not [url for url in urls if number in url or shared in url]


def test_patient_sees_an_officers_lookup(devices: Devices, consortium: Consortium) -> None:
    number = random_bytes(6).hex()
    patient = register(consortium, "Looked", "urn:ward", number)
    officer = consortium.new_staff("auditor", "hospital-a")
    consortium.do(officer, "access", "log", "--number", f"urn:ward|{number}")
    page = devices.open(f"patient-{patient}", "patient/accesses")
    shows(page, "A privacy officer at Hospital A", "and this list. They read nothing else")
    expect(page.get_by_role("alert")).to_have_count(0)
    check(page)
    # The network is shared, so other tests' unusual reads fill the first page of the whole list.
    own = f"privacy/accesses?actor={consortium.wallet(officer).principal.hex()}"
    shows(devices.open(officer, own), "Lookup by a privacy officer")
