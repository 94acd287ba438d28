"""Repeated randomness gives no share or key to a second holder (ADR 0067)."""

from itertools import product

import pytest
from msgspec.structs import replace

from client.builder import Network, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.crypto.sealing import new_private_key
from client.crypto.shares import Custodians, split
from client.wallets.wallet import new_wallet
from ledger import queries
from tests.ledger.harness import Harness
from tests.support.randomness import random_bytes


@pytest.fixture
def pairs() -> list[Custodians]:
    a, b, *_ = (
        replace(each, encryption_key=new_private_key(random_bytes).public)
        for each in queries.members(Harness().state)
    )
    rekeyed = replace(b, encryption_key=new_private_key(random_bytes).public)
    return [Custodians(each, "unrestricted") for each in ((a, b), (b, a), (a, rekeyed))]


@pytest.mark.guarantee("G32")
def test_shares_depend_on_every_input(pairs: list[Custodians]) -> None:
    names = [CategoryName(bytes(16), bytes(16), bytes(16), epoch) for epoch in range(2)]
    commitments = [
        share.commitment
        for name, secret, chain_id, pair in product(names, (b"x", b"y"), "ab", pairs)
        for share in split(CategoryKey(name, secret * 32), chain_id, pair, bytes)[1]
    ]
    assert len(set(commitments)) == len(commitments)


@pytest.mark.guarantee("G34")
def test_retry_for_other_custodians_has_another_key(pairs: list[Custodians]) -> None:
    sender, secrets = new_wallet("service", "a", random_bytes), set()
    author = Recipient(sender.author, new_private_key(random_bytes).public)
    for pair in 2 * pairs:
        builder = TransactionBuilder(Network("test", bytes(32)), sender, random_bytes, seed=b"1")
        builder.custodians = pair
        secrets.add(builder.open_category(bytes(16), (author,), category=bytes(16)).secret)
    assert len(secrets) == len(pairs)
