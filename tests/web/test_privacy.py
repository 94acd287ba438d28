"""The privacy officer's pages: pending cases, staff accesses and the report."""

import json
import re
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from ledger.records.erasures import STEP_HASHES_MAX
from tests.web.checks import check, loaded
from tests.web.harness import SAMPLES, Consortium, Devices
from tests.web.patients import go, press, shows
from tests.web.staff import approve_erasure, case, decide, named_clinician

REASON = "Unconscious <img src=x> " + "x" * 200


@pytest.fixture(scope="module")
def officer(consortium: Consortium) -> str:
    return consortium.new_staff("auditor", "hospital-a")


def emergency(consortium: Consortium, doctor: str, patient: str) -> str:
    options = ("--patient", patient, "--note-file", "-")
    return consortium.do(doctor, "emergency", "open", *options, stdin=REASON)["emergency"]


def read_one(consortium: Consortium, doctor: str, patient: str) -> None:
    record = consortium.do(f"patient-{patient}", "record", "list")["records"][0]
    consortium.do(doctor, "record", "get", record["id"])


def figure(page: Page, table: str, row: str) -> int:
    found = page.get_by_role("table", name=table).get_by_role("row", name=row)
    return int(found.get_by_role("cell").inner_text().replace(",", ""))


def test_an_emergency_is_reviewed_after_its_end_and_counts_in_the_report(
    devices: Devices, consortium: Consortium, officer: str
) -> None:
    page = devices.open(officer, "privacy/report")
    rows = ("Total", "Found justified", "Found not justified", "Still open", "Deadline missed")
    before = [figure(page, "Reviews of others", row) for row in rows]
    patient, doctor = consortium.new_patient(), consortium.new_staff("clinician", "hospital-b")
    opened = emergency(consortium, doctor, patient)
    go(page, "To do")
    review = case(page, "Emergency access", patient)
    for text in ("7 days left", "Hospital B", REASON, "once it has ended"):
        expect(review).to_contain_text(text)
    consortium.do(doctor, "emergency", "close", opened)
    page.reload()
    press(review, "Record my final decision")
    expect(review.get_by_role("alert")).to_contain_text("Was the access justified?")
    check(page)
    decide(review, "No, not justified", "They were awake.")
    (seen,) = consortium.do(f"patient-{patient}", "emergency", "list")["emergencies"]
    assert (seen["outcome"], seen["review"]) == ("unjustified", "They were awake.")

    go(page, "Report")
    after = [figure(page, "Reviews of others", row) for row in rows]
    assert [b - a for a, b in zip(before, after, strict=True)] == [1, 0, 1, 0, 0]
    check(page)
    assert len(re.findall(rb"/Type /Page\b", page.pdf(format="A4"))) == 1
    page.get_by_label("Month").select_option(index=2)
    press(page, "Show")
    shows(page, "logged 0 accesses, and was involved in no emergency")


def test_another_organization_reviews_the_cases_of_the_patients_hospital(
    devices: Devices, consortium: Consortium, officer: str
) -> None:
    patient, doctor = consortium.new_patient(), consortium.new_staff("clinician", "hospital-a")
    read_one(consortium, doctor, patient)
    access = consortium.do(f"patient-{patient}", "access", "log")["accesses"][-1]["id"]
    consortium.do(f"patient-{patient}", "access", "dispute", access, "--note-file", "-", stdin="No")
    consortium.do(doctor, "emergency", "close", emergency(consortium, doctor, patient))
    own = devices.open(officer, "privacy/todo")
    loaded(own)
    expect(own.get_by_role("article", name=patient[:6])).to_have_count(0)

    page = devices.open(consortium.new_staff("auditor", "hospital-b"), "privacy/todo")
    cases = page.get_by_role("article", name=patient[:6])
    expect(cases).to_contain_text(["Emergency access", "Disputed access"])
    expect(cases.last).to_contain_text("locked for other people")
    check(page)
    decide(case(page, "Disputed access", patient), "Yes, justified", "")

    due = page.evaluate("Date.now()") - 1_000

    def overdue(route: Any) -> None:
        document = route.fetch().json()
        for each in document["items"]:
            each["emergency"] |= {"review_by_ms": due, "reviewer": "hospital-b"}
        route.fulfill(json=document)

    page.route("**/reviews?*", overdue)
    page.reload()
    shows(page, "overdue.", "Overdue since")
    decide(case(page, "Emergency access", patient), "Yes, justified", "")


@pytest.mark.parametrize("who", ["hospital-a-administrator", "regulator-administrator"])
def test_legal_hold_defers_a_multistep_erasure(
    devices: Devices, consortium: Consortium, who: str, tmp_path: Path
) -> None:
    bundle = json.loads((SAMPLES / "patient.json").read_text("utf-8").replace("DEMO-", who))
    observation = {k: v for k, v in bundle["entry"][3]["resource"].items() if k != "id"}
    entry = {"resource": observation, "request": bundle["entry"][3]["request"]}
    bundle["entry"] += [entry] * STEP_HASHES_MAX
    (tmp_path / "large.json").write_text(json.dumps(bundle), "utf-8")
    put = consortium.do("hospital-a", "record", "put", tmp_path / "large.json")
    patient = put["records"][0]["id"][:32]
    erasure = consortium.do(f"patient-{patient}", "erasure", "request")["erasure"]

    page = devices.open(who, "privacy/todo", "hospital-a")
    request = case(page, "Request for erasure", patient)
    request.get_by_text("It must be kept").click()
    request.get_by_label("Why must it be kept?").fill("A lawsuit is pending.")
    check(page)
    press(request, "Place a legal hold")
    shows(page, "A lawsuit is pending.", "is on hold")
    expect(request).to_have_count(0)
    press(case(page, "Legal hold", patient), "Lift the hold")
    press(case(page, "Legal hold", patient), "Yes, lift the hold")
    approve_erasure(page, patient)
    assert consortium.do(f"patient-{patient}", "erasure", "status", erasure)["status"] == "erased"


def test_accesses_show_the_reader_and_flags(
    devices: Devices, consortium: Consortium, officer: str
) -> None:
    page = devices.open(officer, "privacy/report")
    before = figure(page, "Accesses by purpose", "Total")
    doctor = named_clinician(consortium, "hospital-a", "Dr Ida Vantongeren")
    read_one(consortium, doctor, consortium.new_patient())
    page.reload()
    assert figure(page, "Accesses by purpose", "Total") == before + 1
    go(page, "Accesses")
    go(page, "Dr Ida Vantongeren")
    shows(page, "One access in this period is unusual, out of 1.")
    for flag in ("No visit", "Same family name"):
        expect(page.get_by_role("cell", name=flag)).to_be_visible()
    page.get_by_text("What counts as unusual?").click()
    check(page)
    page.get_by_label("Last day").fill("2001-01-01")
    press(page, "Show")
    shows(page, "Nothing was read in this period.")
    assert not any(b"Odalys" in each for each in devices.proxy().received)


def test_night_and_burst_accesses_are_listed_first(devices: Devices) -> None:
    serials = count()

    def access(reader: str, minute: float, patient: int = 0, kind: str = "clinician") -> Any:
        at = datetime(2026, 1, 5, tzinfo=UTC) + timedelta(minutes=minute)
        logged = {"id": f"{patient:032}{next(serials)}", "logged_ms": at.timestamp() * 1_000}
        more = {"reader": {"kind": kind}, "access": {"actor": reader}, "person": f"{patient:032}"}
        return {"name": reader, "flags": [], "logged": logged | more}

    listed = [
        *(access("fast", 600 + n, n) for n in (-30, *range(10), 40)),
        *(access("slow", 600 + 1.2 * n, n) for n in range(20)),
        *(access("thorough", 600, n % 9) for n in range(20)),
        *(access("software", 0, n, "service") for n in range(20)),
        *(access(str(minute), minute) for minute in (299, 300, 1259, 1260)),
    ]
    found = devices.open(None, timezone_id="Europe/Berlin").evaluate(
        """async (listed) => (await import("/app/privacy/unusual.js")).unusualFirst(listed)
            .map(({ name, flags }) => [name, ...flags])""",
        listed,
    )
    assert found[:12] == [["1260", "night"], *[["fast", "series"]] * 10, ["299", "night"]]
    assert all(len(each) == 1 for each in found[12:])
