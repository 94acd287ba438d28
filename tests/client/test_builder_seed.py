"""Builders with one seed repeat a ciphertext, but never use a data key for anything else."""

from itertools import product

from client.builder import Network, TransactionBuilder
from client.crypto.category import CategoryName, new_category_key
from client.crypto.content import HEADER_BYTES, _unwrap, content_id_of
from client.wallets.wallet import new_wallet
from tests.support.randomness import random_bytes


def test_a_data_key_depends_on_every_input() -> None:
    sender, record = new_wallet("clinician", "a", random_bytes), bytes(32)
    name = CategoryName(bytes(16), bytes(16), sender.author, 0)
    keys = [new_category_key(name, random_bytes) for _ in range(2)]
    cases = list(product((b"1", b"2"), (2, 3), (b"x", b"y"), keys))
    attachments, data_keys = set(), set()
    for seed, version, content, key in 2 * cases:
        builder = TransactionBuilder(Network("test", bytes(32)), sender, random_bytes, seed=seed)
        builder.amend(record, version, content, key)
        (raw,) = builder.sign(1).attachments
        content_id = content_id_of(key, "test", record, version)
        attachments.add(raw)
        data_keys.add(_unwrap(raw[:HEADER_BYTES], content_id, key).secret)
    assert len(attachments) == len(data_keys) == len(cases)
