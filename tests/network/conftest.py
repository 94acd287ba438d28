"""One network for all tests that leave it as they found it."""

from collections.abc import Iterator

import pytest

from tests.network.harness import Testnet


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    shared = Testnet(tmp_path_factory.mktemp("network") / "testnet")
    shared.up()
    yield shared
    shared.down()


@pytest.fixture
def faulty_network(network: Testnet) -> Iterator[Testnet]:
    """The shared network for a test that breaks it; mended afterwards, however the test ended."""
    yield network
    network.testnet("heal")
    network.up()
