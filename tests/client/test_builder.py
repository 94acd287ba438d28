"""Building transactions for bundles, record versions and key rotation, against the real ledger."""

import json
from pathlib import Path

import msgspec
import pytest

from chain.errors import InvalidMessage
from chain.keys import SigningKey
from chain.transaction import BODY, SIGNED, Transaction, sign_transaction
from client.builder import TransactionBuilder
from client.crypto.category import CategoryName, Recipient, open_category_key
from client.crypto.sealing import Random, new_private_key
from client.errors import NotARecipient
from client.wallets.wallet import Wallet, card, new_wallet
from client.writing import organization_recipient
from ledger import queries
from ledger.actions import ACTION
from ledger.ids import organization_owner, owner_of
from ledger.schema.identity import PatientRegister
from ledger.schema.record import CategoryOpen, RecordPut
from ledger.schema.recovery import PatientActivate
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger
from tests.client.stored import Stored, store
from tests.support.samples import bundles

PATIENT = {"resourceType": "Patient", "id": "p-1", "name": [{"family": "CANARY-Kowalczyk"}]}


def prepare(document: object, wallet: Wallet, consortium: Consortium, rng: Random) -> Stored:
    return store(json.dumps(document).encode(), wallet, consortium, rng)


def commit(submission: Stored, ledger: Ledger) -> str:
    transaction = submission.transaction
    return ledger.commit(transaction.raw, transaction.attachments).code


def kinds(submission: Stored) -> list[type]:
    body = BODY.decode(SIGNED.decode(submission.transaction.raw).body)
    return [type(ACTION.decode(each)) for each in body.actions]


def test_registers_and_writes_a_new_patient_in_one_transaction(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    submission = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    assert kinds(submission) == [PatientRegister, PatientActivate, RecordPut]
    assert commit(submission, ledger) == "ok"
    (put,) = submission.records
    patient = submission.patient_wallet
    assert patient is not None
    assert owner_of(put.id) == patient.principal


def test_an_organizations_own_records_are_sealed_to_all_members(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    document = {"resourceType": "Organization", "id": "o-1"}
    submission = prepare(document, consortium.wallets["hospital-a"], consortium, rng)
    assert kinds(submission) == [CategoryOpen, RecordPut]
    assert commit(submission, ledger) == "ok"
    owner = organization_owner("hospital-a")
    ((category, author, entry),) = queries.categories_of(ledger, owner, 10)
    seals = ledger.attachments[entry.seals]
    name = CategoryName(owner, category, author, 0)
    opened = {
        open_category_key(seals, name, "net", wallet.keyring()).secret
        for wallet in consortium.wallets.values()
    }
    assert len(opened) == 1


def test_patients_key_is_sealed_only_to_patient_and_author(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    submission = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    assert commit(submission, ledger) == "ok"
    patient = submission.patient_wallet
    assert patient is not None
    ((category, author, entry),) = queries.categories_of(ledger, patient.principal, 10)
    seals = ledger.attachments[entry.seals]
    name = CategoryName(patient.principal, category, author, 0)
    for wallet in (patient, consortium.wallets["hospital-a"]):
        key = open_category_key(seals, name, "net", wallet.keyring())
        assert submission.wallet.category_key(name) == key
    for outsider in ("hospital-b", "wholesaler"):
        with pytest.raises(NotARecipient):
            open_category_key(seals, name, "net", consortium.wallets[outsider].keyring())


def test_transaction_contains_no_plaintext_content(consortium: Consortium, rng: Random) -> None:
    submission = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    sent = submission.transaction.raw + b"".join(submission.transaction.attachments)
    assert b"CANARY" not in sent
    assert b"p-1" not in sent
    assert "CANARY" not in repr((submission.transaction, submission.wallet))
    assert submission.wallet.signing_seed.hex() not in repr(
        (submission.transaction, submission.wallet)
    )


def test_same_nonce_gives_same_id(consortium: Consortium, rng: Random) -> None:
    builder = TransactionBuilder(consortium.network, consortium.wallets["hospital-a"], rng)
    builder.retract(b"r" * 32, 2)
    first, second = (builder.sign(VALID_UNTIL_MS, b"n" * 16) for _ in range(2))
    assert first.id == second.id
    assert builder.sign(VALID_UNTIL_MS).id != first.id


def test_versions_increase_until_a_retraction(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    first = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    commit(first, ledger)
    record = first.records[0].id
    key = first.wallet.current_key(owner_of(record))
    assert key is not None
    for change, code in (
        (lambda b: b.amend(record, 2, b"second", key), "ok"),
        (lambda b: b.amend(record, 2, b"again", key), "record.version_out_of_order"),
        (lambda b: b.retract(record, 3), "ok"),
        (lambda b: b.amend(record, 4, b"fourth", key), "record.retracted"),
    ):
        builder = TransactionBuilder(consortium.network, first.wallet, rng)
        change(builder)
        built = builder.sign(VALID_UNTIL_MS)
        assert ledger.commit(built.raw, built.attachments).code == code


def test_second_hospital_writes_under_its_own_key(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    first = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    commit(first, ledger)
    patient = first.patient_wallet
    assert patient is not None
    category = patient.category_keys[0].name.category
    builder = TransactionBuilder(consortium.network, consortium.wallets["hospital-b"], rng)
    recipients = (
        Recipient(patient.principal, card(patient).encryption_key),
        organization_recipient(consortium.members[1]),
    )
    key = builder.open_category(patient.principal, recipients, category)
    builder.put(b"{}", key)
    built = builder.sign(VALID_UNTIL_MS)
    assert ledger.commit(built.raw, built.attachments).code == "ok"
    assert key.secret != patient.category_keys[0].secret


def test_keys_rotate_with_proof_of_possession(
    consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    wallet = consortium.wallets["hospital-a"]
    fresh = SigningKey(rng(32))
    encryption = new_private_key(rng)
    builder = TransactionBuilder(consortium.network, wallet, rng)
    builder.rotate_keys(wallet.principal, fresh, encryption.public, 1_000)
    built = builder.sign(VALID_UNTIL_MS)
    assert ledger.commit(built.raw, built.attachments).code == "ok"
    entry = queries.principal(ledger, wallet.principal)
    assert entry is not None
    assert entry.signing_keys[-1].public_key == fresh.public
    assert entry.encryption_key == encryption.public


def test_only_staff_can_be_enrolled(consortium: Consortium, rng: Random) -> None:
    builder = TransactionBuilder(consortium.network, consortium.wallets["hospital-a"], rng)
    builder.enroll(card(new_wallet("clinician", "hospital-a", rng)))
    with pytest.raises(InvalidMessage):
        builder.enroll(card(new_wallet("patient", None, rng)))


def test_real_bundles_commit_in_full(
    fhir: Path, consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    wallet = consortium.wallets["hospital-a"]
    for path in bundles():
        submission = store(path.read_bytes(), wallet, consortium, rng)
        assert commit(submission, ledger) == "ok"
        wallet = submission.wallet
        ids = [each.id for each in submission.records]
        assert len(set(ids)) == len(json.loads(path.read_bytes())["entry"])
        assert all(queries.record(ledger, each) for each in ids)
        inline = sum(map(len, submission.transaction.attachments))
        assert inline <= consortium.genesis.parameters.inline_attachment_bytes_max


@pytest.mark.parametrize("field", Transaction.__struct_fields__)
def test_cosignature_covers_every_field(
    field: str, consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    submission = prepare(PATIENT, consortium.wallets["hospital-a"], consortium, rng)
    original = submission.transaction.signed
    body = BODY.decode(original.body)
    sender = consortium.wallets["hospital-b" if field == "sender" else "hospital-a"]
    changes = {
        "sender": sender.principal,
        "nonce": b"x" * 16,
        "valid_until_ms": body.valid_until_ms + 1,
        "actions": body.actions[::-1],
        "attachments": body.attachments[::-1],
    }
    other = msgspec.structs.replace(body, **{field: changes[field]})
    signed = SIGNED.encode(
        sign_transaction(other, sender.signing_key, consortium.genesis.hash, original.approvals)
    )
    with pytest.raises(InvalidMessage) as caught:
        ledger.commit(signed, submission.transaction.attachments)
    assert caught.value.code == "transaction.wrong_approval"
