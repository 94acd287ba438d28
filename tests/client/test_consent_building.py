"""Building consents, accesses, key grants and notes, against the real ledger rules."""

import random
from dataclasses import dataclass

import pytest

from chain.errors import InvalidMessage
from client.builder import AccessClaim, BuiltTransaction, Provision, ProxyScope, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient, open_category_key
from client.crypto.content import content_id_of, reference_of
from client.crypto.note import NOTE, NOTE_BYTES_MAX, open_note, seal_note
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import NotARecipient, Tampered
from client.reading import open_record
from client.wallets.wallet import Wallet, card, new_wallet, recipient
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import access_id, organization_owner
from ledger.schema.care import ERASURE, CarePlanPropose, EmergencyOpen, ErasureRequest
from ledger.schema.consent import APPOINTMENT, ConsentRevoke
from ledger.schema.identity import PRINCIPAL, PrincipalEntry, ValidKey
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger

HOSPITAL_B = organization_owner("hospital-b")
TEXT = b"CANARY allergic to penicillin"


@dataclass
class Harness:
    """A ledger on which hospital A has registered a patient and written one record."""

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
def harness(consortium: Consortium, ledger: Ledger, rng: Random) -> Harness:
    patient = new_wallet("patient", None, rng)
    hospital = consortium.wallets["hospital-a"]
    builder = TransactionBuilder(consortium.network, hospital, rng)
    author = Recipient(organization_owner("hospital-a"), hospital.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, author)
    record = builder.put(TEXT, key)
    harness = Harness(consortium, ledger, rng, patient, key, record)
    harness.commit(builder)
    return harness


def claim(harness: Harness, consent: bytes) -> AccessClaim:
    return AccessClaim(
        harness.patient.principal,
        harness.consortium.wallets["hospital-b"].principal,
        "TREAT",
        "consent",
        consent,
        (harness.record,),
    )


def test_key_is_granted_after_the_access_log_but_not_after_revocation(
    harness: Harness,
) -> None:
    b = harness.consortium.wallets["hospital-b"]
    with pytest.raises(NotARecipient):
        harness.opened_by(b, seals_of(harness), harness.key)

    patient = harness.builder(harness.patient)
    treatment = Provision(purposes=("TREAT",), categories=(harness.key.name.category,))
    consent = patient.grant_consent(harness.patient.principal, HOSPITAL_B, treatment)
    harness.commit(patient)

    asking = harness.builder(b)
    access = asking.log_access(claim(harness, consent))
    at_ms = harness.ledger.now_ms
    harness.commit(asking)
    answering = harness.builder(harness.consortium.wallets["hospital-a"])
    answering.grant_key(access_id(access, at_ms), harness.key, harness.reader("hospital-b"))
    harness.commit(answering)
    (found,) = patient_queries.key_grants_of(harness.ledger, harness.patient.principal, 9)
    opened = harness.opened_by(b, found.entry.sealed, harness.key)
    assert harness.read(harness.record, opened) == TEXT

    ending = harness.builder(harness.patient)
    ending.add(ConsentRevoke(consent))
    harness.commit(ending)
    rotating = harness.builder(harness.consortium.wallets["hospital-a"])
    fresh = rotating.rotate_category(
        harness.key, (recipient(harness.patient), harness.reader("hospital-a"))
    )
    later = rotating.put(b"written after", fresh)
    harness.commit(rotating)
    name = fresh.name
    assert name == CategoryName(name.owner, name.category, name.author, 1)
    epoch = patient_queries.epoch(harness.ledger, name.owner, name.category, name.author, 1)
    assert epoch is not None
    with pytest.raises(NotARecipient):
        harness.opened_by(b, epoch.seals, fresh)
    with pytest.raises(Tampered):
        harness.read(later, opened)
    theirs = harness.opened_by(harness.patient, epoch.seals, fresh)
    assert harness.read(later, theirs) == b"written after"


def test_a_standing_key_opens_without_the_authors_node(harness: Harness) -> None:
    patient = harness.builder(harness.patient)
    standing = harness.opened_by(harness.patient, seals_of(harness), harness.key)
    patient.grant_consent(
        harness.patient.principal,
        HOSPITAL_B,
        Provision(),
        (standing,),
        harness.reader("hospital-b"),
    )
    harness.commit(patient)
    (found,) = patient_queries.key_grants_of(harness.ledger, harness.patient.principal, 9)
    b = harness.consortium.wallets["hospital-b"]
    assert (
        harness.read(harness.record, harness.opened_by(b, found.entry.sealed, harness.key)) == TEXT
    )


def seals_of(harness: Harness) -> bytes:
    name = harness.key.name
    entry = queries.category(harness.ledger, name.owner, name.category, name.author)
    assert entry is not None
    return entry.seals


def test_builder_sorts_and_deduplicates_sets(harness: Harness) -> None:
    patient = harness.builder(harness.patient)
    categories = (b"b" * 16, b"a" * 16, b"b" * 16)
    consent = patient.grant_consent(
        harness.patient.principal, HOSPITAL_B, Provision("deny", ("TREAT", "HRESCH"), categories)
    )
    harness.commit(patient)
    entry = patient_queries.consent(harness.ledger, consent)
    assert entry is not None
    assert (entry.effect, entry.purposes) == ("deny", ("HRESCH", "TREAT"))
    assert entry.categories == (b"a" * 16, b"b" * 16)


def test_a_new_proxy_cosigns_and_grants(harness: Harness) -> None:
    proxy = new_wallet("proxy", None, harness.rng)
    patient = harness.builder(harness.patient)
    patient.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read", "consent")), new=True)
    harness.commit(patient)
    acting = harness.builder(proxy)
    acting.grant_consent(harness.patient.principal, HOSPITAL_B, Provision())
    harness.commit(acting)
    ((found, entry),) = APPOINTMENT.page(harness.ledger, harness.patient.principal, 9)
    assert (found, entry.permissions) == (proxy.principal, ("consent", "read"))


def test_care_plan_reference_is_known_only_to_readers(harness: Harness) -> None:
    doctor = new_wallet("clinician", "hospital-a", harness.rng)
    enroll(harness, doctor)
    writing = harness.builder(harness.consortium.wallets["hospital-a"])
    record = writing.put(b"a care plan", harness.key)
    harness.commit(writing)
    reference = writing.reference(record)
    proposing = harness.builder(doctor)
    plan = proposing.new_case(harness.patient.principal)
    proposing.add(CarePlanPropose(plan, reference))
    harness.commit(proposing)
    entry = patient_queries.care_plan(harness.ledger, plan)
    found = queries.record(harness.ledger, record)
    assert entry is not None
    assert found is not None
    assert found.content is not None
    attachment = harness.ledger.attachments[found.content.ciphertext]
    assert reference_of(attachment, content_id_of(harness.key, "net", record, 1), harness.key) == (
        entry.document
    )
    assert entry.document != found.content.key_commitment
    with pytest.raises(Tampered):
        reference_of(attachment, content_id_of(harness.key, "net", harness.record, 1), harness.key)
    with pytest.raises(Tampered):
        reference_of(attachment[:10], content_id_of(harness.key, "net", record, 1), harness.key)


def enroll(harness: Harness, wallet: Wallet) -> None:
    """Enrolls a principal as hospital A's administrator, whose wallet the consortium lacks."""
    entry = card(wallet)
    harness.ledger.entries[PRINCIPAL.key(entry.id)] = PRINCIPAL.encode(
        PrincipalEntry(
            "hospital-a", entry.kind, (ValidKey(entry.signing_key, None),), entry.encryption_key
        )
    )


def test_emergency_reason_is_sealed_to_those_concerned(harness: Harness) -> None:
    doctor = new_wallet("clinician", "hospital-a", harness.rng)
    enroll(harness, doctor)
    opening = harness.builder(doctor)
    case = opening.new_case(harness.patient.principal)
    words = "CANARY found unconscious"
    readers = (recipient(harness.patient), harness.reader("hospital-a"))
    opening.add(EmergencyOpen(case, (), opening.note(words, harness.patient.principal, readers)))
    built = harness.commit(opening)
    entry = patient_queries.emergency(harness.ledger, case)
    assert entry is not None
    note = harness.ledger.attachments[entry.note]
    for wallet in (harness.patient, harness.consortium.wallets["hospital-a"]):
        assert open_note(note, "net", harness.patient.principal, wallet.keyring()) == words
    b = harness.consortium.wallets["hospital-b"]
    with pytest.raises(NotARecipient):
        open_note(note, "net", harness.patient.principal, b.keyring())
    assert b"CANARY" not in built.raw + b"".join(built.attachments)


def test_requests_an_erasure(harness: Harness) -> None:
    asking = harness.builder(harness.patient)
    asking.add(ErasureRequest(asking.new_case(harness.patient.principal), None, ()))
    harness.commit(asking)
    ((_, entry),) = ERASURE.page(harness.ledger, harness.patient.principal, 9)
    assert entry.status == "requested"


# Notes.


@pytest.fixture
def keys() -> dict[bytes, PrivateKey]:
    rng = random.Random(3).randbytes
    return {bytes([each]) * 16: new_private_key(rng) for each in range(2)}


def sealed(keys: dict[bytes, PrivateKey], words: str) -> bytes:
    recipients = [Recipient(each, key.public) for each, key in keys.items()]
    return seal_note(words, "net", PATIENT, recipients, random.Random(4).randbytes).raw


PATIENT = b"p" * 16


@pytest.mark.parametrize("words", ["x", "ünïcödé", "x" * NOTE_BYTES_MAX])
def test_every_recipient_can_read_a_note(keys: dict[bytes, PrivateKey], words: str) -> None:
    note = sealed(keys, words)
    for each in keys.items():
        assert open_note(note, "net", PATIENT, [each]) == words


def test_note_size_is_padded(keys: dict[bytes, PrivateKey]) -> None:
    assert len(sealed(keys, "no")) == len(sealed(keys, "x" * 200))


def test_note_opens_only_in_its_own_context(keys: dict[bytes, PrivateKey]) -> None:
    note, keyring = sealed(keys, "words"), list(keys.items())
    for chain_id, patient in (("other", PATIENT), ("net", b"q" * 16)):
        with pytest.raises(Tampered):
            open_note(note, chain_id, patient, keyring)


def test_altered_note_does_not_open(keys: dict[bytes, PrivateKey]) -> None:
    note, keyring = sealed(keys, "words"), list(keys.items())
    for index in range(0, len(note), 7):
        leaf_paths = bytearray(note)
        leaf_paths[index] ^= 1
        # A reader whose own seal is intact can still read, but never gets altered text.
        assert {opens(bytes(leaf_paths), each) for each in keyring} in ({None}, {None, "words"})


def opens(note: bytes, reader: tuple[bytes, PrivateKey]) -> str | None:
    try:
        return open_note(note, "net", PATIENT, [reader])
    except Tampered, NotARecipient, InvalidMessage:
        return None


@pytest.mark.parametrize("words", ["", "x" * (NOTE_BYTES_MAX + 1)])
def test_note_must_not_be_empty_or_too_long(keys: dict[bytes, PrivateKey], words: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        sealed(keys, words)
    assert caught.value.code == "note.size"


def test_note_needs_distinct_recipients(keys: dict[bytes, PrivateKey]) -> None:
    reader = Recipient(min(keys), keys[min(keys)].public)
    for recipients in ([], [reader, reader], [reader] * 33):
        with pytest.raises(InvalidMessage):
            seal_note("x", "net", PATIENT, recipients, random.Random(4).randbytes)
    assert NOTE.decode(sealed(keys, "x")).suite == 1
