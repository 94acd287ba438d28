"""Accessibility and layout checks that apply to every page in every state."""

from playwright.sync_api import Page, expect

from tests.support.waiting import until
from tests.web.harness import ROOT

expect.set_options(timeout=30_000)

AXE = ROOT / "web" / "node_modules" / "axe-core" / "axe.min.js"
PHONE = {"width": 375, "height": 740}
FINDINGS = """async (options) => (await axe.run({...options, resultTypes: ["violations"]}))
    .violations.flatMap((rule) => rule.nodes.map((node) => `${rule.id}: ${node.html}`))"""
CRAMPED_MENUS = """[...document.querySelectorAll("header nav")].filter((menu) =>
    menu.scrollWidth > menu.clientWidth || menu.offsetHeight > 72).map((menu) => menu.innerText)"""
LANDMARKS = ("banner", "main", "contentinfo")


def loaded(page: Page) -> None:
    """Waits until the page shows its first sentence and has finished loading."""
    expect(page.locator("h1 + .answer")).not_to_be_empty()
    expect(page.locator("[aria-busy=true], [aria-disabled=true]")).to_have_count(0)


def check(page: Page) -> None:
    """Checks for axe-core findings on a light desktop and a dark phone, for horizontal scrolling
    and menus that do not fit one row on the phone, and for a sensible screen reader order."""
    loaded(page)
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text("utf-8"))
    assert page.evaluate(FINDINGS, {}) == []
    size = page.viewport_size
    page.set_viewport_size(PHONE)
    page.emulate_media(color_scheme="dark")
    assert page.evaluate(FINDINGS, {"rules": {"target-size": {"enabled": True}}}) == []
    width = page.evaluate("document.documentElement.scrollWidth")
    assert width <= PHONE["width"], f"{page.url} scrolls sideways"
    assert page.evaluate(CRAMPED_MENUS) == []
    page.set_viewport_size(size)
    page.emulate_media(color_scheme="light")
    _check_order(page)


def _check_order(page: Page) -> None:
    """Checks that the accessibility tree runs menu, content, footer, and that the content starts
    with its title and answer."""
    tools = page.context.new_cdp_session(page)  # Detaching would remove the passkeys.
    tree = tools.send("Accessibility.getFullAXTree")["nodes"]
    nodes = {node["nodeId"]: node for node in tree}
    waiting, order = [tree[0]], []
    while waiting:
        node = waiting.pop()
        waiting += [nodes[child] for child in reversed(node["childIds"]) if child in nodes]
        if not node["ignored"]:
            order.append(node["role"]["value"])
    assert tuple(role for role in order if role in LANDMARKS) == LANDMARKS
    unspoken = ("StaticText", "InlineTextBox", "generic")
    content = [role for role in order[order.index("main") :] if role not in unspoken]
    title = content.index("heading")
    assert content[title + 1] == "paragraph"
    assert not {"button", "link", "textbox"} & set(content[:title])


def wait_until_cached(page: Page) -> None:
    """Waits until the service worker has cached the web app."""
    is_cached = "caches.match('files.json', {ignoreVary: true}).then(Boolean)"
    until(lambda: page.evaluate(is_cached), "the service worker's cache")
