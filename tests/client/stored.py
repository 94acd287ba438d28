"""Builds transactions that store a file's resources, for tests of the client library."""

from typing import NamedTuple

from chain.exact_json import canonical
from client.builder import BuiltTransaction, TransactionBuilder
from client.bundle import read_entries
from client.crypto.sealing import Random
from client.wallets.wallet import Wallet, card, new_wallet
from client.writing import organization_recipient
from tests.client.harness import VALID_UNTIL_MS, Consortium


class StoredRecord(NamedTuple):
    id: bytes
    content: bytes


class Stored(NamedTuple):
    """A signed transaction, and the wallets of its author and patient with the new key."""

    transaction: BuiltTransaction
    records: list[StoredRecord]
    wallet: Wallet
    patient_wallet: Wallet | None


def store(raw: bytes, wallet: Wallet, consortium: Consortium, rng: Random) -> Stored:
    """Stores a file for a new patient if it has a Patient, and otherwise for all members."""
    resources = [each for _, each in read_entries(raw)]
    members = {each.id: organization_recipient(each) for each in consortium.members}
    builder, patient = TransactionBuilder(consortium.network, wallet, rng), None
    if any(each["resourceType"] == "Patient" for each in resources):
        patient, author = new_wallet("patient", None, rng), members[str(wallet.organization)]
        key = builder.register_patient(card(patient), patient.signing_key, author)
        patient = patient.with_category_key(key)
    else:
        key = builder.open_category(wallet.author, tuple(members.values()))
    records = [StoredRecord(builder.put(each, key), each) for each in map(canonical, resources)]
    return Stored(builder.sign(VALID_UNTIL_MS), records, wallet.with_category_key(key), patient)
