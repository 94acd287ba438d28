"""Which key encrypts new records about a patient, before and after a revocation; and how a reader
finds the keys of earlier epochs and those released to them."""

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass

import msgspec
import pytest

from client.api import Api, connect
from client.builder import AccessClaim, Provision, TransactionBuilder
from client.bundle import read_bundle
from client.crypto.sealing import Random
from client.errors import ApiError, NotForUs
from client.reading import RecordReader
from client.submission import organization_recipient, prepare_at
from client.transport import RetryPolicy
from client.wallets.wallet import Wallet, card, new_wallet
from client.writing import CategoryTarget, category_target
from ledger.ids import access_id, emergency_summary, organization_owner
from ledger.schema.consent import ConsentRevoke
from ledger.schema.identity import PRINCIPAL, PrincipalEntry, ValidKey, principal_key
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger, Node

QUICK = RetryPolicy(5.0, 2.0, 0.0, 0.0)
PATIENT = {"resourceType": "Patient", "id": "p-1"}
NOTE = {"resourceType": "Observation", "subject": {"reference": "Patient/p-1"}}
HOSPITAL_B = organization_owner("hospital-b")


@dataclass
class World:
    """Hospital A has registered a patient; one block per second."""

    consortium: Consortium
    ledger: Ledger
    rng: Random
    api: Api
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
        """Puts a record in the general category, as `record put` does."""
        wallet = wallet or self.wallet
        place = await self.place(wallet)
        builder = self.builder(wallet)
        key = place.key_in(builder)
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
async def world(consortium: Consortium, ledger: Ledger, rng: Random) -> AsyncIterator[World]:
    node, service = Node(ledger), consortium.wallets["hospital-a"]
    patient = new_wallet("patient", None, rng)
    async with (
        node.serving(),
        connect(node.base, (service.principal, service.signing_key), QUICK) as api,
    ):
        made = World(consortium, ledger, rng, api, service, patient)
        builder = made.builder(service)
        author = organization_recipient(consortium.members[0])
        key = builder.register_patient(card(patient), patient.signing_key, author)
        made.commit(builder)
        made.patient = patient.with_category_key(key)
        yield made


async def test_the_current_epoch_is_written_under_while_nothing_was_revoked(world: World) -> None:
    place = await world.place()
    assert place.current is not None
    assert place.key == world.patient.category_keys[0]
    record = await world.put()
    assert (await world.reader(world.patient).open(record)).content == b"content"


async def test_after_a_revocation_the_next_epoch_is_opened_with_the_next_record(
    world: World,
) -> None:
    world.revoke(world.granted(standing=True))
    place = await world.place()
    assert place.key is None
    assert {each.id for each in place.recipients} == {world.patient.principal, world.wallet.author}
    record = await world.put()
    opened = await world.reader(without_keys(world.patient)).open(record)
    assert opened.key.name.epoch == 1
    again = await world.place()
    assert again.key == opened.key, "fresh: nothing was revoked since"
    with pytest.raises(NotForUs):
        await world.reader(world.consortium.wallets["hospital-b"]).open(record)


async def test_whose_standing_consent_remains_is_given_the_next_epoch(world: World) -> None:
    world.granted(standing=True)
    builder = world.builder(world.patient)
    other = builder.grant_consent(
        world.patient.principal, organization_owner("wholesaler"), Provision()
    )
    world.commit(builder)
    world.revoke(other)
    record = await world.put()
    reader = world.reader(world.consortium.wallets["hospital-b"])
    assert (await reader.open(record)).key.name.epoch == 1


async def test_a_category_that_the_author_has_not_is_opened_under_its_id(world: World) -> None:
    summary = emergency_summary(world.patient.principal)
    place = await world.place(category=summary)
    assert (place.current, place.key) == (None, None)
    builder = world.builder(world.wallet)
    key = place.key_in(builder)
    assert key.name.category == summary
    record = builder.put(b"summary", key)
    world.commit(builder)
    assert (await world.reader(world.patient).open(record)).content == b"summary"
    # Another hospital writes in the same category, under a key of its own.
    theirs = await world.place(world.consortium.wallets["hospital-b"], summary)
    assert theirs.current is None


async def test_a_clinician_writes_under_a_key_that_was_sealed_to_him_or_opens_the_next(
    world: World,
) -> None:
    doctor = enrolled(world)
    place = await world.place(doctor)
    assert place.current is not None
    assert place.key is None, "the first epoch is sealed to the organisation, not to the clinician"
    record = await world.put(doctor)
    for wallet in (doctor, world.wallet, world.patient):
        assert (await world.reader(wallet).open(record)).content == b"content"
    assert (await world.place(doctor)).key is not None


async def test_about_nobody_nothing_is_written(world: World) -> None:
    with pytest.raises(ApiError) as caught:
        await category_target(world.api, world.reader(), b"x" * 16, None)
    assert caught.value.status == 404


async def test_a_patient_opens_what_was_written_under_an_earlier_epoch(world: World) -> None:
    record = await world.put()
    world.revoke(world.granted())
    await world.put()
    opened = await world.reader(without_keys(world.patient)).open(record)
    assert (opened.content, opened.key.name.epoch) == (b"content", 0)


async def test_a_released_key_opens_and_only_for_whom_it_was_released(world: World) -> None:
    record = await world.put()
    consent = world.granted()
    reader = world.consortium.wallets["hospital-b"]
    with pytest.raises(NotForUs) as caught:
        await world.reader(reader).open(record)
    assert caught.value.code == "key.not_sealed_to_us"
    builder = world.builder(reader)
    claim = AccessClaim(
        world.patient.principal, reader.principal, "TREAT", "consent", consent, (record,)
    )
    access = access_id(builder.log_access(claim), world.ledger.now_ms)
    world.commit(builder)
    builder = world.builder(world.wallet)
    builder.release_key(
        access, world.patient.category_keys[0], organization_recipient(world.consortium.members[1])
    )
    world.commit(builder)
    assert (await world.reader(reader).open(record)).content == b"content"
    with pytest.raises(NotForUs):
        await world.reader(world.consortium.wallets["wholesaler"]).open(record)


async def test_a_bundle_is_put_where_it_is_told(world: World) -> None:
    place = await world.place()
    numbered = NOTE | {"subject": {"reference": "Patient?identifier=urn:hospital|4711"}}
    bundle = read_bundle(json.dumps(numbered).encode())
    made = prepare_at(
        place, bundle, world.wallet, world.consortium.network, VALID_UNTIL_MS, world.rng
    )
    built = made.transaction
    assert world.ledger.commit(built.raw, built.attachments).ok
    assert made.patient_wallet is None
    (record,) = made.records
    assert (record.patient, record.type) == (world.patient.principal, "Observation")
    opened = json.loads((await world.reader(world.patient).open(record.id)).content)
    assert opened["subject"]["reference"] == f"Patient/{world.patient.principal.hex()}"


def enrolled(world: World) -> Wallet:
    """A clinician of hospital A, enrolled on the ledger."""
    doctor = new_wallet("clinician", "hospital-a", world.rng)
    entry = PrincipalEntry(
        "hospital-a",
        "clinician",
        (ValidKey(doctor.signing_key.public, None),),
        doctor.encryption_keys[0].public,
    )
    world.ledger.entries[principal_key(doctor.principal)] = PRINCIPAL.encode(entry)
    return doctor


def without_keys(wallet: Wallet) -> Wallet:
    return msgspec.structs.replace(wallet, category_keys=())
