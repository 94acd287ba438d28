"""The pytest plugin that provides `medlock_network`. See docs/testing-on-medlock.md.

pytest loads this module in every project that has Medlock installed, so it must not import anything
heavy or affect tests that do not use the fixture. It reads every name in a plugin, and so would
resolve a lazy import at once.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from testnet.local import LocalNetwork

_MARKER: Final = "medlock_network(validators=4, settings={}, replicas={})"
_NETWORK: Final = pytest.StashKey["LocalNetwork"]()
"""The shared network in the session's stash, and the network that a test uses in the test's."""
_STARTED: Final = pytest.StashKey[datetime]()
"""When a test got its network."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{_MARKER}: gives the test a new network of its own")


@pytest.fixture
def medlock_network(request: pytest.FixtureRequest) -> Iterator[LocalNetwork]:
    """Provides a `medlock.LocalNetwork` without faults. The tests of one process share it, with the
    contents of its ledger, unless they have the marker `medlock_network`."""
    from testnet.clocks import advanced_ms  # noqa: PLC0415 - see above
    from testnet.local import LocalNetwork  # noqa: PLC0415 - see above
    from testnet.state import load_testnet  # noqa: PLC0415 - see above

    if marker := request.node.get_closest_marker("medlock_network"):
        if marker.args or marker.kwargs.keys() - {"validators", "settings", "replicas"}:
            raise pytest.UsageError(f"expected the marker {_MARKER}, got {marker}")
        with LocalNetwork(**marker.kwargs) as own:
            request.node.stash[_NETWORK] = own
            request.node.stash[_STARTED] = datetime.now(UTC)
            yield own
        return
    session = request.session
    if (shared := session.stash.get(_NETWORK, None)) is None:
        shared = session.stash[_NETWORK] = LocalNetwork().__enter__()
        session.addfinalizer(shared.close)
    request.node.stash[_NETWORK] = shared
    request.node.stash[_STARTED] = datetime.now(UTC)
    yield shared
    is_reusable = False
    try:
        # Only the test's own revert turns the clocks back.
        if not advanced_ms(load_testnet(shared.path)):
            shared.reset()
            is_reusable = True
    finally:
        # A test that broke the network gets the error, and the next one gets a new network.
        if not is_reusable:
            del session.stash[_NETWORK]
            shared.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the state of the nodes and the test's timeline to the report of a failed test."""
    report = yield
    if report.failed and report.when != "teardown" and _NETWORK in item.stash:
        text = item.stash[_NETWORK].report(item.stash[_STARTED])
        report.sections.append(("Medlock network", text))
    return report
