"""The network shared by all tests that leave it intact."""

from collections.abc import Generator, Iterator

import pytest

from tests.network.harness import Testnet, running


@pytest.fixture(scope="package")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("network") / "testnet") as shared:
        yield shared


@pytest.fixture
def faulty_network(network: Testnet) -> Iterator[Testnet]:
    """The shared network, for a test that injects faults. It is restored after the test."""
    yield network
    network.local.reset()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """Adds the state and logs of a fixture's nodes to the error of a failed test."""
    try:
        return (yield)
    except Exception as error:
        for each in {each for each in item.funcargs.values() if isinstance(each, Testnet)}:
            error.add_note(each.local.report())
        raise
