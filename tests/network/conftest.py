"""One network for all tests that leave it as they found it."""

from collections.abc import Iterator

import pytest

from tests.network.harness import Testnet, running


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("network") / "testnet") as shared:
        yield shared


@pytest.fixture
def faulty_network(network: Testnet) -> Iterator[Testnet]:
    """The shared network for a test that breaks it; mended afterwards, however the test ended."""
    yield network
    network.testnet("heal")
    network.up()
