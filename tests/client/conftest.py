"""Fixtures for the client tests: a small consortium, its ledger, and a minimal node."""

import random

import pytest

from client.crypto.sealing import Random
from client.wallets.encrypted_file import KdfLimits
from tests.client.harness import FAST, Consortium, Ledger, found_consortium


@pytest.fixture(scope="session")
def consortium() -> Consortium:
    return found_consortium(random.Random(7).randbytes)


@pytest.fixture
def ledger(consortium: Consortium) -> Ledger:
    return Ledger(consortium.genesis)


@pytest.fixture
def rng() -> Random:
    return random.Random(11).randbytes


@pytest.fixture
def fast() -> KdfLimits:
    return FAST
