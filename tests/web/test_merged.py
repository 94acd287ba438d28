"""One decision covers all IDs of a merged person, and their record reads as one."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.gateway.fhir.http.subjects import PUBLIC
from tests.web.checks import loaded
from tests.web.harness import Consortium, wait
from tests.web.patients import press, shows
from tests.web.people import (
    ON_CARD,
    Registered,
    do,
    merge,
    new_family,
    register,
    show_all,
    visit,
    write,
)
from tests.web.staff import approve_erasure, case, open_emergency


@pytest.fixture
def pair(consortium: Consortium) -> tuple[Registered, Registered]:
    """A duplicate with an allergy, and the record with a condition that is to be kept."""
    family = new_family()
    old = register(consortium, "Jonas", family, "--no-demo-wallet")
    kept = register(consortium, "Jonas", family)
    write(consortium, old, "AllergyIntolerance", "Latex", *ON_CARD)
    write(consortium, kept, "Condition", "Gout")
    return old, kept


def transfer(consortium: Consortium, staff: dict, person: Registered) -> None:
    options = ("--to", "hospital-b", "--reason", "Surgery")
    do(consortium, staff["clinician a"], "patient", "transfer", person.id, *options)


def test_an_erasure_is_one_case_with_one_decision(consortium, devices, staff, pair) -> None:
    def reported() -> int:
        visit(officer, "privacy/proof")
        visit(officer, "privacy/report")
        row = officer.get_by_role("table", name="erasure").locator("tbody tr").first
        return int(row.locator("td").first.inner_text())

    old, kept = pair
    merge(consortium, staff, old, kept)
    officer = devices.open(staff["auditor a"], "privacy/proof")
    before = reported()
    do(consortium, kept.wallet, "erasure", "request")
    assert reported() == before + 1
    visit(officer, "privacy/todo")
    show_all(officer)
    expect(case(officer, "Request for erasure", kept.id)).to_have_count(1)
    expect(case(officer, "Request for erasure", old.id)).to_have_count(0)
    approve_erasure(officer, kept.id)
    (request,) = do(consortium, kept.wallet, "erasure", "list")["erasures"]
    assert {part["patient"] for part in request["parts"] if part["hashes"]} == {old.id, kept.id}


@pytest.mark.parametrize("withdrawer", ["auditor a", "clinician a", "patient"])
def test_one_withdrawal_ends_the_transfers_of_both_ids(
    consortium, devices, staff, pair, withdrawer
) -> None:
    old, kept = pair
    transfer(consortium, staff, old)
    merge(consortium, staff, old, kept)
    transfer(consortium, staff, kept)
    receiver = devices.open(staff["clinician b"], "clinician/find")
    show_all(receiver)
    either = f"[href$='{old.id}'], [href$='{kept.id}']"
    expect(receiver.get_by_role("region", name="Transferred to us").locator(either)).to_have_count(
        1
    )
    visit(receiver, f"clinician/read?patient={kept.id}")
    shows(receiver, "Latex", "Gout", "Access: transfer")

    if withdrawer == "patient":
        page = devices.open(kept.wallet, "patient/permissions")
        press(page, "Stop this permission")
    elif withdrawer == "auditor a":
        page = devices.open(staff[withdrawer], "privacy/accesses")
        show_all(page)
        rows = page.get_by_role("region", name="Transfers").locator("tr")
        press(
            rows.filter(has_text=re.compile(f"{old.id[:6]}|{kept.id[:6]}", re.IGNORECASE)),
            "Withdraw",
        )
    else:
        page = devices.open(staff[withdrawer], f"clinician/transfer?patient={kept.id}")
        press(page, "Withdraw")
    shows(page, "has ended")
    wait(consortium.wait_for_agreement())
    for person in pair:
        visit(receiver, f"clinician/read?patient={person.id}")
        shows(receiver, "You do not have access to this record")


@pytest.mark.parametrize("scanned", [0, 1])
def test_an_emergency_elsewhere_raises_no_alarm(consortium, devices, staff, pair, scanned) -> None:
    merge(consortium, staff, *pair)
    page = devices.open(staff["clinician b"], f"clinician/read?patient={pair[scanned].id}")
    open_emergency(page, "Unconscious")
    shows(page, "Latex")
    loaded(page)
    expect(page.locator("main .notice.bad")).to_have_count(0)
    expect(page.get_by_role("main")).not_to_contain_text("may be missing")


def test_personal_details_appear_once_with_the_earlier_number(
    consortium, devices, staff, pair
) -> None:
    old, kept = pair
    merge(consortium, staff, old, kept)
    chart = devices.open(staff["clinician a"], f"clinician/read?patient={kept.id}")
    record, printed = (devices.open(kept.wallet, "patient/record") for _ in range(2))
    loaded(printed)
    printed.evaluate("dispatchEvent(new Event('beforeprint'))")
    printed.emulate_media(media="print")
    for page in (chart, record, printed):
        shows(page, "Gout")
        loaded(page)
        folds = page.locator("main details:not(.resource, .resource *)")
        folds.evaluate_all("(all) => all.forEach((it) => it.open = true)")
        expect(page.get_by_text("Earlier number", exact=True)).to_have_count(1)
        expect(page.locator("dd", has_text=old.number).first).to_be_visible()
        expect(page.get_by_role("heading", name="Personal details")).to_have_count(1)
        expect(page.get_by_role("main")).not_to_contain_text("replaced-by")


def references_in(value) -> list[str]:
    if isinstance(value, list):
        return [found for each in value for found in references_in(each)]
    if not isinstance(value, dict):
        return []
    own = [value["reference"]] if isinstance(value.get("reference"), str) else []
    return own + references_in(list(value.values()))


def test_every_reference_of_the_download_resolves(consortium, devices, staff, pair) -> None:
    old, kept = pair

    async def share_drug() -> str:
        async with consortium.api("hospital-a", "hospital-a") as api:
            drug = {"resourceType": "Medication", "code": {"text": "Apixaban"}, "meta": PUBLIC}
            return (await api.post_json("/fhir/R4/Medication", drug))["id"]

    named = {"reference": f"Medication/{wait(share_drug())}"}
    write(
        consortium,
        old,
        "MedicationRequest",
        "",
        medicationCodeableConcept=None,
        medicationReference=named,
    )
    merge(consortium, staff, old, kept)
    page = devices.open(kept.wallet, "patient/record")
    loaded(page)
    with page.expect_download() as saved:
        press(page, "Download (FHIR)")
    entries = json.loads(saved.value.path().read_bytes())["entry"]
    resources = {entry["fullUrl"]: entry["resource"] for entry in entries}
    for url, resource in resources.items():
        for reference in references_in(resource):
            base = url.rsplit("/", 2)[0]
            assert reference in resources or f"{base}/{reference}" in resources, (url, reference)
    kinds = [resource["resourceType"] for resource in resources.values()]
    assert kinds.count("Medication") == 1
    links = [link["type"] for each in resources.values() for link in each.get("link", ())]
    assert sorted(links) == ["replaced-by", "replaces"]
