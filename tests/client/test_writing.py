"""Choosing the key for new records before and after a revocation, and reading with earlier epochs
and granted keys."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import msgspec
import pytest

from client.api import Client, connect
from client.builder import AccessClaim, Provision, TransactionBuilder
from client.crypto.sealing import Random
from client.errors import ApiError, NotARecipient
from client.reading import RecordReader
from client.transport import RetryPolicy
from client.wallets.wallet import Wallet, card, new_wallet
from client.writing import CategoryTarget, category_target, organization_recipient
from ledger.ids import access_id, emergency_summary, organization_owner
from ledger.schema.consent import ConsentRevoke
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger, Node
from tests.support.decrypting import decrypt
from tests.support.waiting import TIMEOUT_S

QUICK = RetryPolicy(TIMEOUT_S, TIMEOUT_S, 0.0, 0.0)
PATIENT = {"resourceType": "Patient", "id": "p-1"}
HOSPITAL_B = organization_owner("hospital-b")


@dataclass
class Harness:
    """A ledger with one patient registered by hospital A, and one block per second."""

    consortium: Consortium
    ledger: Ledger
    rng: Random
    api: Client
    wallet: Wallet
    patient: Wallet

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.consortium.network, sender, self.rng)

    def commit(self, builder: TransactionBuilder) -> None:
        built = builder.sign(VALID_UNTIL_MS)
        result = self.ledger.commit(built.raw, built.attachments)
        assert result.ok, result
        self.ledger.now_ms += 1_000
        self.ledger.tip_ms = self.ledger.now_ms

    @property
    def general(self) -> bytes:
        return self.patient.category_keys[0].name.category

    def reader(self, wallet: Wallet | None = None) -> RecordReader:
        return RecordReader(self.api, wallet or self.wallet, "net")

    async def place(
        self, wallet: Wallet | None = None, category: bytes | None = None
    ) -> CategoryTarget:
        chosen = self.general if category is None else category
        return await category_target(self.api, self.reader(wallet), self.patient.principal, chosen)

    async def put(self, wallet: Wallet | None = None) -> bytes:
        """Puts a record in the general category."""
        wallet = wallet or self.wallet
        place = await self.place(wallet)
        builder = self.builder(wallet)
        key = place.write_key(builder)
        record = builder.put(b"content", key)
        self.commit(builder)
        return record

    def granted(self, *, standing: bool = False) -> bytes:
        builder = self.builder(self.patient)
        keys = self.patient.category_keys if standing else ()
        reader = organization_recipient(self.consortium.members[1])
        consent = builder.grant_consent(
            self.patient.principal, HOSPITAL_B, Provision(), keys, reader
        )
        self.commit(builder)
        return consent

    def revoke(self, consent: bytes) -> None:
        builder = self.builder(self.patient)
        builder.add(ConsentRevoke(consent))
        self.commit(builder)


@pytest.fixture
async def harness(consortium: Consortium, ledger: Ledger, rng: Random) -> AsyncIterator[Harness]:
    node, service = Node(ledger), consortium.wallets["hospital-a"]
    patient = new_wallet("patient", None, rng)
    async with (
        node.serving(),
        connect(node.base, (service.principal, service.signing_key), QUICK) as api,
    ):
        made = Harness(consortium, ledger, rng, api, service, patient)
        builder = made.builder(service)
        author = organization_recipient(consortium.members[0])
        key = builder.register_patient(card(patient), patient.signing_key, author)
        made.commit(builder)
        made.patient = patient.with_category_key(key)
        yield made


async def test_uses_current_epoch_until_a_revocation(
    harness: Harness,
) -> None:
    place = await harness.place()
    assert place.current is not None
    assert place.key == harness.patient.category_keys[0]
    record = await harness.put()
    assert (await harness.reader(harness.patient).open(record)).content == b"content"


async def test_next_record_after_a_revocation_opens_a_new_epoch(
    harness: Harness,
) -> None:
    harness.revoke(harness.granted(standing=True))
    place = await harness.place()
    assert place.key is None
    assert {each.id for each in place.recipients} == {
        harness.patient.principal,
        harness.wallet.author,
    }
    record = await harness.put()
    opened = await harness.reader(without_keys(harness.patient)).open(record)
    assert opened.key.name.epoch == 1
    again = await harness.place()
    assert again.key == opened.key, "nothing was revoked since the epoch opened"
    with pytest.raises(NotARecipient):
        await decrypt(harness.api, harness.consortium.wallets["hospital-b"], "net", record)


async def test_remaining_standing_readers_get_the_next_epoch(harness: Harness) -> None:
    harness.granted(standing=True)
    builder = harness.builder(harness.patient)
    other = builder.grant_consent(
        harness.patient.principal, organization_owner("wholesaler"), Provision()
    )
    harness.commit(builder)
    harness.revoke(other)
    record = await harness.put()
    reader = harness.consortium.wallets["hospital-b"]
    assert (await decrypt(harness.api, reader, "net", record)).key.name.epoch == 1


async def test_new_author_opens_an_existing_category_under_its_id(harness: Harness) -> None:
    summary = emergency_summary(harness.patient.principal)
    place = await harness.place(category=summary)
    assert (place.current, place.key) == (None, None)
    builder = harness.builder(harness.wallet)
    key = place.write_key(builder)
    assert key.name.category == summary
    record = builder.put(b"summary", key)
    harness.commit(builder)
    assert (await harness.reader(harness.patient).open(record)).content == b"summary"
    # Another hospital writes in the same category, under a key of its own.
    theirs = await harness.place(harness.consortium.wallets["hospital-b"], summary)
    assert theirs.current is None


async def test_opens_a_new_epoch_if_the_sealed_key_cannot_be_decrypted(harness: Harness) -> None:
    """The key was sealed to a key that the wallet has lost, or a colleague sealed garbage."""
    other_keys = harness.consortium.wallets["hospital-b"].organization_keys
    wallet = msgspec.structs.replace(harness.wallet, organization_keys=other_keys)
    record = await harness.put(wallet)
    assert (await harness.reader(harness.patient).open(record)).key.name.epoch == 1


async def test_cannot_write_for_an_unknown_patient(harness: Harness) -> None:
    with pytest.raises(ApiError) as caught:
        await category_target(harness.api, harness.reader(), b"x" * 16, None)
    assert caught.value.status == 404


async def test_patient_reads_records_of_an_earlier_epoch(harness: Harness) -> None:
    record = await harness.put()
    harness.revoke(harness.granted())
    await harness.put()
    opened = await harness.reader(without_keys(harness.patient)).open(record)
    assert (opened.content, opened.key.name.epoch) == (b"content", 0)


async def test_granted_key_works_only_for_its_reader(harness: Harness) -> None:
    record = await harness.put()
    consent = harness.granted()
    reader = harness.consortium.wallets["hospital-b"]
    with pytest.raises(NotARecipient) as caught:
        await decrypt(harness.api, reader, "net", record)
    assert caught.value.code == "key.not_sealed_to_us"
    builder = harness.builder(reader)
    claim = AccessClaim(
        harness.patient.principal, reader.principal, "TREAT", "consent", consent, (record,)
    )
    access = access_id(builder.log_access(claim), harness.ledger.now_ms)
    harness.commit(builder)
    builder = harness.builder(harness.wallet)
    builder.grant_key(
        access,
        harness.patient.category_keys[0],
        organization_recipient(harness.consortium.members[1]),
    )
    harness.commit(builder)
    assert (await decrypt(harness.api, reader, "net", record)).content == b"content"
    with pytest.raises(NotARecipient):
        await decrypt(harness.api, harness.consortium.wallets["wholesaler"], "net", record)


def without_keys(wallet: Wallet) -> Wallet:
    return msgspec.structs.replace(wallet, category_keys=())
