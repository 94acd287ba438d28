"""Visits every page in `sections.js`, starting from the address that `testnet up` prints."""

import re
from collections.abc import Iterator
from typing import Any

from playwright.sync_api import Page, expect

from tests.web.checks import loaded
from tests.web.harness import Devices

ROLES = ["Patient", "Clinician", "Pharmacist", "Privacy officer", "Operator"]
ALL = """async () => Object.entries((await import("/app/sections.js")).SECTIONS)
    .flatMap(([section, {pages}]) => Object.keys(pages).map((page) => `${section}/${page}`))"""
THEIRS = """async () => {
    const network = await (await import("/app/lib/node.js")).fetchNetwork();
    const session = await (await import("/app/lib/demo.js")).demoSession(network);
    return (await import("/app/sections.js")).pagesFor(session);
}"""
SUGGESTED = """(cards) => cards.map((card) => [...card.querySelectorAll("li a")]
    .map((link) => link.hash.slice(2).replace(/[?&]key=.*/, "")))"""


def every_page(
    devices: Devices, printed: str, locale: str, *, as_each_user: bool = False
) -> Iterator[tuple[str, Page]]:
    """Yields the address and tab of each page and of each suggestion on the start page, once or
    `as_each_user` who can open it. Fails if a page is not available to any demo user."""
    (address,) = re.findall(r"http\S+", printed)
    devices.origins.append(address.removesuffix("/app"))
    page = devices.new(locale=locale)
    page.goto(address)
    loaded(page)
    users = page.locator(".demo-users section")
    suggested = users.evaluate_all(SUGGESTED)
    assert len(suggested) == len(ROLES)
    queries = [each for links in suggested for each in links if "?" in each]
    visited: set[str] = set()
    yield "account/demo?", page
    for number, links in enumerate(suggested):
        with page.expect_event("load"):
            users.nth(number).locator("a.button").click()
        loaded(page)
        theirs = [
            f"{each['path']}?{_query(each, queries)}"
            for each in page.evaluate(THEIRS)
            if not (each.get("public") and number)
        ]
        for target in dict.fromkeys(theirs + [each + "?" * ("?" not in each) for each in links]):
            if target != "account/demo?" and (as_each_user or target not in visited):
                _open(page, target)
                yield target, page
            visited.add(target)
        page.locator("header a[href='#/account/demo']").click()
        expect(users).to_have_count(len(ROLES))
    assert {each.partition("?")[0] for each in visited} == set(page.evaluate(ALL))
    page.close()


def _query(entry: dict[str, Any], suggested: list[str]) -> str:
    """Returns a query for a page that is not in the menu, because it is about something such as a
    patient. The query is that of a suggestion for the page, or else for its section."""
    prefixes = (entry["path"], entry["section"]) if entry.get("unlisted") else ()
    found = (each for prefix in prefixes for each in suggested if each.startswith(prefix))
    return next(found, "").partition("?")[2]


def _open(page: Page, target: str) -> None:
    page.evaluate("(target) => { location.hash = `#/${target}`; }", target)
    expect(page.locator("main")).to_have_attribute("data-address", f"#/{target}")
    loaded(page)
    expect(page.get_by_role("alert"), target).to_have_count(0)
