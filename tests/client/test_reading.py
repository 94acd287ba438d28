"""Hospital A puts a bundle; the patient can read it at hospital B, and nobody else can."""

import json
from collections.abc import AsyncIterator

import msgspec
import pytest

from client.api import Client, connect
from client.builder import TransactionBuilder
from client.crypto.sealing import Random
from client.errors import ApiError, NotARecipient, Tampered
from client.reading import RecordReader, Retracted, open_record
from client.transport import RetryPolicy
from client.wallets.wallet import Wallet
from ledger.schema.record import RECORD
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger, Node
from tests.client.stored import Stored, store
from tests.support.decrypting import decrypt
from tests.support.patients import sample_patient
from tests.support.waiting import TIMEOUT_S

QUICK = RetryPolicy(TIMEOUT_S, TIMEOUT_S, 0.0, 0.0)
PATIENT = {"resourceType": "Patient", "id": "p-1", "name": [{"family": "CANARY"}]}
CONTENT = json.dumps(PATIENT, sort_keys=True, separators=(",", ":")).encode()


@pytest.fixture
async def node(ledger: Ledger) -> AsyncIterator[Node]:
    node = Node(ledger)
    async with node.serving():
        yield node


def put(raw: bytes, wallet: Wallet, consortium: Consortium, ledger: Ledger, rng: Random) -> Stored:
    submission = store(raw, wallet, consortium, rng)
    transaction = submission.transaction
    assert ledger.commit(transaction.raw, transaction.attachments).ok
    return submission


@pytest.fixture
def submission(consortium: Consortium, ledger: Ledger, rng: Random) -> Stored:
    wallet = consortium.wallets["hospital-a"]
    return put(json.dumps(PATIENT).encode(), wallet, consortium, ledger, rng)


@pytest.fixture
async def api(node: Node, consortium: Consortium) -> AsyncIterator[Client]:
    wallet = consortium.wallets["hospital-b"]
    async with connect(node.base, (wallet.principal, wallet.signing_key), QUICK) as api:
        yield api


def without_keys(wallet: Wallet) -> Wallet:
    return msgspec.structs.replace(wallet, category_keys=())


def patients_reader(api: Client, stored: Stored) -> RecordReader:
    assert stored.patient_wallet is not None
    return RecordReader(api, stored.patient_wallet, "net")


async def test_only_the_patient_can_decrypt_bundles_byte_for_byte(
    api: Client, consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    for number in range(3):
        raw = json.dumps(sample_patient(number)).encode()
        submitted = put(raw, consortium.wallets["hospital-a"], consortium, ledger, rng)
        patient = submitted.patient_wallet
        assert patient is not None
        reader = RecordReader(api, without_keys(patient), "net")
        written = [each.content for each in submitted.records]
        opened = [(await reader.open(each.id)).content for each in submitted.records]
        assert opened == written
        for outsider in ("hospital-b", "wholesaler"):
            with pytest.raises(NotARecipient):
                await decrypt(api, consortium.wallets[outsider], "net", submitted.records[0].id)


async def test_all_members_can_decrypt_an_organizations_own_records(
    api: Client, consortium: Consortium, ledger: Ledger, rng: Random
) -> None:
    raw = json.dumps({"resourceType": "Practitioner", "name": [{"family": "Okafor"}]}).encode()
    submitted = put(raw, consortium.wallets["hospital-a"], consortium, ledger, rng)
    last = submitted.records[-1]
    for wallet in consortium.wallets.values():
        opened = await decrypt(api, wallet, "net", last.id)
        assert opened.content == last.content


async def test_author_decrypts_with_its_organization_key(
    api: Client, consortium: Consortium, submission: Stored
) -> None:
    opened = await decrypt(api, consortium.wallets["hospital-a"], "net", submission.records[0].id)
    assert opened.content == CONTENT


async def test_unsealed_key_is_cached(api: Client, node: Node, submission: Stored) -> None:
    assert submission.patient_wallet is not None
    reader = RecordReader(api, without_keys(submission.patient_wallet), "net")
    await reader.open(submission.records[0].id)
    assert reader.wallet.category_keys == submission.patient_wallet.category_keys
    node.requests.clear()
    await reader.open(submission.records[0].id)
    assert not any("categories" in each for each in node.requests)


async def test_each_version_opens_except_a_retraction(
    api: Client,
    consortium: Consortium,
    ledger: Ledger,
    submission: Stored,
    rng: Random,
) -> None:
    record = submission.records[0].id
    builder = TransactionBuilder(consortium.network, submission.wallet, rng)
    key = submission.wallet.category_keys[0]
    builder.amend(record, 2, b"second", key)
    builder.retract(record, 3)
    built = builder.sign(VALID_UNTIL_MS)
    assert ledger.commit(built.raw, built.attachments).ok
    reader = patients_reader(api, submission)
    assert (await reader.open(record, 1)).content == CONTENT
    assert (await reader.open(record, 2)).content == b"second"
    with pytest.raises(Retracted):
        await reader.open(record)
    with pytest.raises(Retracted):
        await reader.open(record, 3)
    with pytest.raises(NotARecipient) as caught:
        await reader.open(record, 4)
    assert caught.value.code == "record.unknown_version"


async def test_detects_substituted_ciphertext(
    api: Client, ledger: Ledger, submission: Stored
) -> None:
    reader = patients_reader(api, submission)
    for digest, raw in list(ledger.attachments.items()):
        ledger.attachments[digest] = raw[:-1] + bytes([raw[-1] ^ 1])
    with pytest.raises(Tampered) as caught:
        await reader.open(submission.records[0].id)
    assert caught.value.code == "attachment.other_bytes"


def test_attachment_must_match_the_hash_on_the_chain(ledger: Ledger, submission: Stored) -> None:
    record = submission.records[0].id
    entry = RECORD.decode(ledger.entries[RECORD.key(record)])
    assert entry.content is not None
    raw = ledger.attachments[entry.content.ciphertext]
    key = submission.wallet.category_keys[0]
    assert open_record(raw, record, entry, key, "net").content == CONTENT
    with pytest.raises(Tampered) as caught:
        open_record(raw + b"\0", record, entry, key, "net")
    assert caught.value.code == "attachment.other_bytes"


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("key_commitment", b"x" * 32, "content.other_key"),
        ("epoch", 1, "category.unknown"),
        ("category", b"x" * 16, "category.unknown"),
    ],
)
async def test_detects_substituted_entry(
    api: Client,
    ledger: Ledger,
    submission: Stored,
    field: str,
    value: object,
    code: str,
) -> None:
    record = submission.records[0].id
    entry = RECORD.decode(ledger.entries[RECORD.key(record)])
    assert entry.content is not None
    leaf_paths = msgspec.structs.replace(
        entry, content=msgspec.structs.replace(entry.content, **{field: value})
    )
    ledger.entries[RECORD.key(record)] = RECORD.encode(leaf_paths)
    with pytest.raises((Tampered, NotARecipient, ApiError)) as caught:
        await patients_reader(api, submission).open(record)
    assert caught.value.code == code or caught.value.status == 404


async def test_record_does_not_open_with_another_records_entry(
    api: Client, ledger: Ledger, consortium: Consortium, rng: Random
) -> None:
    entries = [{"resource": each} for each in (PATIENT, {"resourceType": "Observation"})]
    both = json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries})
    made = put(both.encode(), consortium.wallets["hospital-a"], consortium, ledger, rng)
    first_id, second_id = (each.id for each in made.records)
    ledger.entries[RECORD.key(first_id)] = ledger.entries[RECORD.key(second_id)]
    with pytest.raises(Tampered) as caught:
        await patients_reader(api, made).open(first_id)
    assert caught.value.code == "content.wrong_place"


async def test_repr_does_not_show_content(api: Client, submission: Stored) -> None:
    opened = await patients_reader(api, submission).open(submission.records[0].id)
    assert b"CANARY" in opened.content
    assert "CANARY" not in repr(opened)
