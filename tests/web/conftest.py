"""Chromium and a shared test network for the web app's tests."""

import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import Browser, Page, Playwright, sync_playwright

from tests.web.checks import loaded
from tests.web.harness import CHROMIUM, NO_CHROMIUM, Consortium, Devices, launch
from tests.web.people import enroll_staff


def pytest_itemcollected(item: pytest.Item) -> None:
    if "playwright" in getattr(item, "fixturenames", ()):
        item.add_marker("long")


@pytest.fixture(scope="package")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A shared network. Each test creates its own users and leaves the nodes connected."""
    shared = Consortium(tmp_path_factory.mktemp("pages") / "testnet")
    shared.up()
    yield shared
    shared.down()


@pytest.fixture(scope="module")
def staff(consortium: Consortium) -> dict[str, str]:
    return enroll_staff(consortium)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """The URL and the folder of a plain file server."""
    folder = tmp_path_factory.mktemp("site")
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)
    ) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield f"http://localhost:{server.server_port}", str(folder)
        server.shutdown()


@pytest.fixture(scope="package")
def playwright() -> Iterator[Playwright]:
    """Ends with this folder, because no async test can run while Playwright is active."""
    if CHROMIUM is None:
        pytest.skip(NO_CHROMIUM)
    with sync_playwright() as started:
        yield started


@pytest.fixture(scope="module")
def browser(playwright: Playwright) -> Iterator[Browser]:
    with launch(playwright) as launched:
        yield launched


@pytest.fixture
def devices(browser: Browser, consortium: Consortium) -> Iterator[Devices]:
    opened = Devices(browser, consortium)
    yield opened
    opened.close()
    assert not opened.faults(), "\n".join(opened.faults())


@pytest.fixture(scope="module")
def page(browser: Browser, consortium: Consortium) -> Iterator[Page]:
    """A page far from UTC, into which `record_view.show` renders records that are on no chain."""
    devices = Devices(browser, consortium)
    tab = devices.open(None, timezone_id="Pacific/Honolulu")
    loaded(tab)
    yield tab
    devices.close()
    assert devices.faults() == []
