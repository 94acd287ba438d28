"""Consents, accesses and keys as a member's software builds them, against the real rules."""

import random
from dataclasses import dataclass

import pytest

from chain.errors import InvalidMessage
from chain.keys import Suite
from client.builder import AccessClaim, BuiltTransaction, Provision, ProxyScope, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient, open_category_key
from client.crypto.content import content_id_of, reference_of
from client.crypto.note import NOTE, NOTE_BYTES_MAX, open_note, seal_note
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import NotForUs, Tampered
from client.reading import open_record
from client.wallets.wallet import Wallet, card, new_wallet, recipient
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import access_id, organization_owner
from ledger.schema.care import CarePlanPropose, EmergencyOpen, ErasureRequest
from ledger.schema.consent import ConsentRevoke
from ledger.schema.identity import PRINCIPAL, PrincipalEntry, ValidKey, principal_key
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger

HOSPITAL_B = organization_owner("hospital-b")
TEXT = b"CANARY allergic to penicillin"


@dataclass
class World:
    """Hospital A has registered a patient and written one record about her."""

    consortium: Consortium
    ledger: Ledger
    rng: Random
    patient: Wallet
    key: CategoryKey
    record: bytes

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.consortium.network, sender, self.rng)

    def commit(self, builder: TransactionBuilder) -> BuiltTransaction:
        built = builder.sign(VALID_UNTIL_MS)
        assert self.ledger.commit(built.raw, built.attachments).code == "ok"
        self.ledger.now_ms += 1_000
        return built

    def reader(self, name: str) -> Recipient:
        return Recipient(
            organization_owner(name), self.consortium.wallets[name].organization_keys[0].public
        )

    def opened_by(self, wallet: Wallet, seals: bytes, key: CategoryKey) -> CategoryKey:
        return open_category_key(self.ledger.attachments[seals], key.name, "net", wallet.keyring())

    def read(self, record: bytes, key: CategoryKey) -> bytes:
        entry = queries.record(self.ledger, record)
        assert entry is not None
        assert entry.content is not None
        attachment = self.ledger.attachments[entry.content.ciphertext]
        return open_record(attachment, record, entry, key, "net").content


@pytest.fixture
def world(consortium: Consortium, ledger: Ledger, rng: Random) -> World:
    patient = new_wallet("patient", None, rng)
    hospital = consortium.wallets["hospital-a"]
    builder = TransactionBuilder(consortium.network, hospital, rng)
    author = Recipient(organization_owner("hospital-a"), hospital.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, author)
    record = builder.put(TEXT, key)
    world = World(consortium, ledger, rng, patient, key, record)
    world.commit(builder)
    return world


def claim(world: World, consent: bytes) -> AccessClaim:
    return AccessClaim(
        world.patient.principal,
        world.consortium.wallets["hospital-b"].principal,
        "TREAT",
        "consent",
        consent,
        (world.record,),
    )


def test_a_key_reaches_its_reader_after_the_log_and_not_after_the_revocation(
    world: World,
) -> None:
    b = world.consortium.wallets["hospital-b"]
    with pytest.raises(NotForUs):
        world.opened_by(b, seals_of(world), world.key)

    patient = world.builder(world.patient)
    treatment = Provision(purposes=("TREAT",), categories=(world.key.name.category,))
    consent = patient.grant_consent(world.patient.principal, HOSPITAL_B, treatment)
    world.commit(patient)

    asking = world.builder(b)
    access = asking.log_access(claim(world, consent))
    at_ms = world.ledger.now_ms
    world.commit(asking)
    answering = world.builder(world.consortium.wallets["hospital-a"])
    answering.release_key(access_id(access, at_ms), world.key, world.reader("hospital-b"))
    world.commit(answering)
    (found,) = patient_queries.releases_of(world.ledger, world.patient.principal, 9)
    opened = world.opened_by(b, found.entry.sealed, world.key)
    assert world.read(world.record, opened) == TEXT

    ending = world.builder(world.patient)
    ending.add(ConsentRevoke(consent))
    world.commit(ending)
    rotating = world.builder(world.consortium.wallets["hospital-a"])
    fresh = rotating.rotate_category(
        world.key, (recipient(world.patient), world.reader("hospital-a"))
    )
    later = rotating.put(b"written after", fresh)
    world.commit(rotating)
    name = fresh.name
    assert name == CategoryName(name.owner, name.category, name.author, 1)
    epoch = patient_queries.epoch(world.ledger, name.owner, name.category, name.author, 1)
    assert epoch is not None
    with pytest.raises(NotForUs):
        world.opened_by(b, epoch.seals, fresh)
    with pytest.raises(Tampered):
        world.read(later, opened)
    theirs = world.opened_by(world.patient, epoch.seals, fresh)
    assert world.read(later, theirs) == b"written after"


def test_a_standing_key_opens_without_the_authors_node(world: World) -> None:
    patient = world.builder(world.patient)
    standing = world.opened_by(world.patient, seals_of(world), world.key)
    patient.grant_consent(
        world.patient.principal, HOSPITAL_B, Provision(), (standing,), world.reader("hospital-b")
    )
    world.commit(patient)
    (found,) = patient_queries.releases_of(world.ledger, world.patient.principal, 9)
    b = world.consortium.wallets["hospital-b"]
    assert world.read(world.record, world.opened_by(b, found.entry.sealed, world.key)) == TEXT


def seals_of(world: World) -> bytes:
    name = world.key.name
    entry = queries.category(world.ledger, name.owner, name.category, name.author)
    assert entry is not None
    return entry.seals


def test_lists_that_mean_sets_are_put_in_order(world: World) -> None:
    patient = world.builder(world.patient)
    categories = (b"b" * 16, b"a" * 16, b"b" * 16)
    consent = patient.grant_consent(
        world.patient.principal, HOSPITAL_B, Provision("deny", ("TREAT", "HRESCH"), categories)
    )
    world.commit(patient)
    entry = patient_queries.consent(world.ledger, consent)
    assert entry is not None
    assert (entry.effect, entry.purposes) == ("deny", ("HRESCH", "TREAT"))
    assert entry.categories == (b"a" * 16, b"b" * 16)


def test_a_new_proxy_cosigns_and_grants(world: World) -> None:
    proxy = new_wallet("proxy", None, world.rng)
    patient = world.builder(world.patient)
    patient.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read", "consent")), new=True)
    world.commit(patient)
    acting = world.builder(proxy)
    acting.grant_consent(world.patient.principal, HOSPITAL_B, Provision())
    world.commit(acting)
    ((found, entry),) = patient_queries.proxies_of(world.ledger, world.patient.principal, 9)
    assert (found, entry.powers) == (proxy.principal, ("consent", "read"))


def test_a_care_plan_names_its_record_for_readers_only(world: World) -> None:
    doctor = new_wallet("clinician", "hospital-a", world.rng)
    enrol(world, doctor)
    writing = world.builder(world.consortium.wallets["hospital-a"])
    record = writing.put(b"a care plan", world.key)
    world.commit(writing)
    reference = writing.reference(record)
    proposing = world.builder(doctor)
    plan = proposing.new_case(world.patient.principal)
    proposing.add(CarePlanPropose(plan, reference))
    world.commit(proposing)
    entry = patient_queries.care_plan(world.ledger, plan)
    found = queries.record(world.ledger, record)
    assert entry is not None
    assert found is not None
    assert found.content is not None
    attachment = world.ledger.attachments[found.content.ciphertext]
    assert reference_of(attachment, content_id_of(world.key, "net", record, 1), world.key) == (
        entry.document
    )
    assert entry.document != found.content.key_commitment
    with pytest.raises(Tampered):
        reference_of(attachment, content_id_of(world.key, "net", world.record, 1), world.key)
    with pytest.raises(Tampered):
        reference_of(attachment[:10], content_id_of(world.key, "net", record, 1), world.key)


def enrol(world: World, wallet: Wallet) -> None:
    """Signed by hospital A's administrator, whose wallet this consortium does not keep."""
    entry = card(wallet)
    world.ledger.entries[principal_key(entry.id)] = PRINCIPAL.encode(
        PrincipalEntry(
            "hospital-a", entry.kind, (ValidKey(entry.signing_key, None),), entry.encryption_key
        )
    )


def test_the_reason_of_an_emergency_is_for_those_whom_it_concerns(world: World) -> None:
    doctor = new_wallet("clinician", "hospital-a", world.rng)
    enrol(world, doctor)
    opening = world.builder(doctor)
    case = opening.new_case(world.patient.principal)
    words = "CANARY found unconscious"
    readers = (recipient(world.patient), world.reader("hospital-a"))
    opening.add(EmergencyOpen(case, (), opening.note(words, world.patient.principal, readers)))
    built = world.commit(opening)
    entry = patient_queries.emergency(world.ledger, case)
    assert entry is not None
    note = world.ledger.attachments[entry.note]
    for wallet in (world.patient, world.consortium.wallets["hospital-a"]):
        assert open_note(note, "net", world.patient.principal, wallet.keyring()) == words
    b = world.consortium.wallets["hospital-b"]
    with pytest.raises(NotForUs):
        open_note(note, "net", world.patient.principal, b.keyring())
    assert b"CANARY" not in built.raw + b"".join(built.attachments)


def test_an_erasure_is_asked_for(world: World) -> None:
    asking = world.builder(world.patient)
    asking.add(ErasureRequest(asking.new_case(world.patient.principal), None, None))
    world.commit(asking)
    ((_, entry),) = patient_queries.erasures_of(world.ledger, world.patient.principal, 9)
    assert entry.status == "requested"


# Notes.


@pytest.fixture
def keys() -> dict[bytes, PrivateKey]:
    rng = random.Random(3).randbytes
    return {bytes([each]) * 16: new_private_key(Suite.X25519, rng) for each in range(2)}


def sealed(keys: dict[bytes, PrivateKey], words: str) -> bytes:
    recipients = [Recipient(each, key.public) for each, key in keys.items()]
    return seal_note(words, "net", PATIENT, recipients, random.Random(4).randbytes).raw


PATIENT = b"p" * 16


@pytest.mark.parametrize("words", ["x", "ünïcödé", "x" * NOTE_BYTES_MAX])
def test_a_note_is_read_by_each_of_its_readers(keys: dict[bytes, PrivateKey], words: str) -> None:
    note = sealed(keys, words)
    for each in keys.items():
        assert open_note(note, "net", PATIENT, [each]) == words


def test_a_notes_size_tells_little(keys: dict[bytes, PrivateKey]) -> None:
    assert len(sealed(keys, "no")) == len(sealed(keys, "x" * 200))


def test_a_note_opens_in_its_own_place_only(keys: dict[bytes, PrivateKey]) -> None:
    note, keyring = sealed(keys, "words"), list(keys.items())
    for chain_id, patient in (("other", PATIENT), ("net", b"q" * 16)):
        with pytest.raises(Tampered):
            open_note(note, chain_id, patient, keyring)


def test_a_changed_note_does_not_open(keys: dict[bytes, PrivateKey]) -> None:
    note, keyring = sealed(keys, "words"), list(keys.items())
    for index in range(0, len(note), 7):
        bent = bytearray(note)
        bent[index] ^= 1
        # A reader whose own seal is whole still reads, but never other words.
        assert {opens(bytes(bent), each) for each in keyring} in ({None}, {None, "words"})


def opens(note: bytes, reader: tuple[bytes, PrivateKey]) -> str | None:
    try:
        return open_note(note, "net", PATIENT, [reader])
    except (Tampered, NotForUs, InvalidMessage):
        return None


@pytest.mark.parametrize("words", ["", "x" * (NOTE_BYTES_MAX + 1)])
def test_a_note_says_something_and_not_too_much(keys: dict[bytes, PrivateKey], words: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        sealed(keys, words)
    assert caught.value.code == "note.size"


def test_a_note_has_readers_each_once(keys: dict[bytes, PrivateKey]) -> None:
    reader = Recipient(min(keys), keys[min(keys)].public)
    for recipients in ([], [reader, reader], [reader] * 33):
        with pytest.raises(InvalidMessage):
            seal_note("x", "net", PATIENT, recipients, random.Random(4).randbytes)
    assert NOTE.decode(sealed(keys, "x")).suite == 1
