"""The pages about a merged or joined person equal those about a person with one record."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page

from tests.support.waiting import until
from tests.web.checks import loaded
from tests.web.every_page import THEIRS
from tests.web.harness import Consortium, Devices, wait
from tests.web.people import (
    ON_CARD,
    Registered,
    appoint,
    do,
    enroll_staff,
    join,
    merge,
    register,
    search,
    visit,
    write,
)

HOME, OTHER = "hospital-b", "hospital-a"
SECTIONS = ("patient", "clinician", "privacy")
"""The other sections show nothing about patients."""
NEED_A_LINK = ("patient/connect", "clinician/open", "clinician/found")
CHART = ("read", "emergency", "plan", "transfer", "repair", "correct", "join", "desk")
SEARCHES = ("clinician/find", "clinician/desk")
LISTS = (*SEARCHES, "privacy/todo", "privacy/accesses")
VARYING = {
    r"\b(MRN|INS)-\w+": "NUMBER",
    r"\b[0-9A-Fa-f]{6}\b|\b[0-9a-f]{16,}\b": "ID",
    r"\d\d:\d\d": "TIME",
    r"\d+ \w+ \d{4}": "DATE",
    r"block \d+": "block N",
    r"Earlier number\n(NUMBER\n)+": "",
    # The receiver's software reads the transferred record, with one Patient for each ID.
    r"(?m)^[56] entries$": "the transferred entries",
}
MERGES_OWN = Counter(
    (
        "Hospital B joined this record with another",
        "Requested on DATE at TIME. If this is wrong, tell the hospital's privacy officer.",
        (
            "The hospital says that both records are yours. With this change, a phone that opens "
            "one of them also opens the other."
        ),
        "DATE",
        "A doctor or nurse at Hospital B",
        "At TIME, for your treatment:",
        "Name and address",
        "Allowed because their organization wrote it.",
        "What can I do?",
    )
)
"""The notice of the merge under Who looked, and the read with which a clinician proposed it."""


def tell_the_story(consortium: Consortium, staff: dict, history: str) -> tuple[Registered, str]:
    """Gives Jonas entries, a transfer, a permission, an emergency and an erasure request. Unless
    the history is plain, some entries are in another record. Returns his card and his own ID."""
    member = OTHER if history == "joined" else HOME
    first = card = register(consortium, "Jonas", "Berg", member=member)
    if history != "plain":
        first = register(consortium, "Jonas", "Berg", "--no-demo-wallet", member=HOME)
    own = first if history == "joined" else card
    write(consortium, first, "AllergyIntolerance", "Latex", *ON_CARD, member=HOME)
    write(consortium, first, "Condition", "Gout", member=HOME)
    write(consortium, own, "MedicationRequest", "Apixaban", *ON_CARD, member=HOME)
    write(consortium, own, "Observation", "Sodium", member=HOME, valueString="141")
    if history == "merged":
        merge(consortium, staff, first, card, at="b")
    if history == "joined":
        join(consortium, staff, first, card)
    staff["trusted"] = appoint(consortium, card)
    consortium.testnet("advance", "40d")  # The link becomes final, and is no longer news.
    transfer = ("patient", "transfer", own.id, "--to", OTHER, "--reason", "Surgery")
    do(consortium, staff["clinician b"], *transfer)
    do(consortium, card.wallet, "consent", "grant", "pharmacy")
    opening = ("emergency", "open", "--patient", own.id, "--note-file", "-")
    do(consortium, staff["clinician a"], *opening, stdin="Unconscious")
    do(consortium, card.wallet, "erasure", "request")
    return card, own.id


def wait_for_logs(consortium: Consortium) -> None:
    """Waits until every node knows of all reads. Repeated ones are committed a little later."""

    async def waiting_at(member: str) -> int:
        async with consortium.api(member, member) as api:
            return (await api.get_json("/v1/status"))["gateway"]["deferred"]["waiting"]

    def are_committed() -> bool:
        return not any(wait(waiting_at(member)) for member in (HOME, OTHER))

    until(are_committed, "the local logs")
    wait(consortium.wait_for_agreement())


def lines_of(page: Page) -> Counter[str]:
    """Counts a page's lines. Rows of the same moment are in the order of their random IDs."""
    text = page.inner_text("main")
    for pattern, name in VARYING.items():
        text = re.sub(pattern, name, text)
    return Counter(line for line in text.splitlines() if line.strip())


def pages_of(page: Page, patient: str) -> Iterator[str]:
    for each in page.evaluate(THEIRS):
        path = each["path"]
        if each["section"] not in SECTIONS or path in NEED_A_LINK:
            continue
        is_about_one = each["section"] == "clinician" and each["name"] in CHART
        if is_about_one:
            yield f"{path}?patient={patient}"
        if not (is_about_one and each.get("unlisted")):
            yield path
        if path == "clinician/read":
            yield f"{path}?patient={patient}&purpose=ETREAT"


@contextmanager
def network(browser: Browser, path: Path) -> Iterator[tuple[Consortium, Devices]]:
    consortium = Consortium(path / "testnet")
    consortium.up()
    devices = Devices(browser, consortium)
    try:
        yield consortium, devices
        assert devices.faults() == []
    finally:
        devices.close()
        consortium.down()


def all_pages(browser: Browser, path: Path, history: str) -> dict[tuple[str, str], Counter[str]]:
    """Returns the lines of each page, by role and address."""
    shown = {}
    with network(browser, path) as (consortium, devices):
        staff = enroll_staff(consortium)
        card, patient = tell_the_story(consortium, staff, history)
        roles = staff | {"patient": card.wallet}
        roles["regulator"] = consortium.new_staff("auditor", "regulator")
        for role, wallet in roles.items():
            if history == "joined" and not role.endswith(" b"):
                continue
            page = devices.open(wallet, "account/device", OTHER if role == "regulator" else None)
            loaded(page)
            for address in pages_of(page, patient):
                if not role.startswith("clinician"):
                    wait_for_logs(consortium)
                visit(page, address)
                if address in SEARCHES:
                    search(page, "Berg")
                    loaded(page)
                shown[role, address.replace(patient, "ID")] = lines_of(page)
            page.close()
    return shown


@pytest.fixture(scope="module")
def plain(browser: Browser, tmp_path_factory: pytest.TempPathFactory):
    return all_pages(browser, tmp_path_factory.mktemp("plain"), "plain")


def test_every_page_of_every_role_after_a_merge(browser, plain, tmp_path) -> None:
    merged = all_pages(browser, tmp_path, "merged")
    assert merged.keys() == plain.keys()
    assert {"Latex", "Gout", "Apixaban", "Sodium"} <= plain["patient", "patient/record"].keys()
    for (role, address), lines in plain.items():
        more = MERGES_OWN if address == "patient/accesses" else Counter()
        found = merged[role, address]
        assert (lines - found, found - lines - more) == ({}, {}), (role, address)


def test_the_joining_hospitals_lists_after_a_join(browser, plain, tmp_path) -> None:
    def rows(lines: Counter[str]) -> dict[str, int]:
        return {line: count for line, count in lines.items() if re.search("Patient ID|Jonas", line)}

    joined = all_pages(browser, tmp_path, "joined")
    lists = [(role, address) for role, address in joined if address in LISTS]
    assert len(lists) == len(LISTS)
    for place in lists:
        assert rows(joined[place]) == rows(plain[place]) != {}, place
