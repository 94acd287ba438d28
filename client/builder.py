"""Builds and signs transactions, with their ledger actions and sealed attachments.

The module does no I/O and reads no clock; randomness is passed in. A builder collects the actions
of one transaction, which the ledger accepts or rejects as a whole.
"""

import hmac
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey, SigningKey
from chain.ownership import attachment_hash, owned
from chain.readiness import SignedReadiness
from chain.transaction import (
    BODY,
    SIGNED,
    Approval,
    AttachmentRef,
    SignedTransaction,
    Transaction,
    approval_payload,
    sign_transaction,
)
from client.crypto.category import (
    CategoryKey,
    CategoryName,
    Recipient,
    SealedAttachment,
    new_category_key,
)
from client.crypto.category import seal_category_key as seal_to
from client.crypto.content import ContentId, DataKey, SealedContent, content_id_of, seal_content
from client.crypto.label import NO_LABEL, label_of
from client.crypto.note import seal_note
from client.crypto.product_key import KEY_BYTES, seal_product_key
from client.crypto.sealing import Random, seeded
from client.crypto.shares import Custodians, commitment_of, split
from client.errors import UsageError
from client.transfers import transfer_s
from client.wallets.handover import seal_handover
from client.wallets.wallet import Wallet
from ledger.actions import ACTION, Action
from ledger.ids import (
    RANDOM_BYTES,
    event_record,
    new_case_id,
    new_consent_id,
    new_record_id,
    organization_owner,
    owner_of,
)
from ledger.schema.care import CarePlanPropose, EmergencyOpen, ErasureRequest, HoldPlace
from ledger.schema.consent import (
    STAFF_PURPOSES,
    AccessLog,
    AccessRequest,
    ConsentGrant,
    ProxyAppoint,
    ProxyKeys,
    RequestEntry,
)
from ledger.schema.consortium import ProposalOpen, ProposalVote, Subject
from ledger.schema.custodians import KeySplit, ShareGrant, Split
from ledger.schema.fields import (
    BasisKind,
    Deferred,
    Effect,
    Period,
    Permission,
    Purpose,
    Side,
    StandingKey,
)
from ledger.schema.goods import EventContent, ProductRegister, ProductShare
from ledger.schema.identity import KeyRotate, PatientRegister, PrincipalEnroll
from ledger.schema.identity_change import IdentityApprove
from ledger.schema.record import (
    CategoryOpen,
    CategoryRotate,
    Files,
    KeyGrant,
    RecordAmend,
    RecordEntry,
    RecordPut,
    RecordReseal,
    RecordRetract,
    SourcePut,
)
from ledger.schema.recovery import KeyReseal, PatientActivate
from ledger.schema.succession import HandoverOffer, KeyInherited

NONCE_BYTES: Final = 16
CATEGORY_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Network:
    """The chain ID and genesis hash that tie signatures and ciphertexts to one Medlock network."""

    chain_id: str
    genesis_hash: bytes


@dataclass(frozen=True, slots=True)
class BuiltTransaction:
    """A signed transaction. Submitting it again is safe, because its ID stays the same."""

    signed: SignedTransaction
    attachments: tuple[bytes, ...]
    left_out: tuple[bytes, ...] = ()
    """The IDs of intended recipients who were skipped because their encryption key is unusable."""

    @property
    def id(self) -> bytes:
        return self.signed.id

    @property
    def hashes(self) -> tuple[bytes, ...]:
        """The hashes of `attachments`, followed by those of the attachments uploaded earlier."""
        return tuple(attachment.hash for attachment in BODY.decode(self.signed.body).attachments)

    @property
    def raw(self) -> bytes:
        return SIGNED.encode(self.signed)


@dataclass(frozen=True, slots=True)
class Provision:
    """The terms of a consent: whether it permits or denies reading, for which purposes, categories
    and periods. An empty field means no restriction, except that a permission covers research and
    restricted records only if it names them."""

    effect: Effect = "permit"
    purposes: tuple[Purpose, ...] = ()
    categories: tuple[bytes, ...] = ()
    data_period: Period | None = None
    valid_from_ms: int | None = None
    valid_until_ms: int | None = None


@dataclass(frozen=True, slots=True)
class ProxyScope:
    """What a proxy may do for a patient, in which record categories (empty for all), and when."""

    permissions: tuple[Permission, ...]
    categories: tuple[bytes, ...] = ()
    valid_from_ms: int | None = None
    valid_until_ms: int | None = None
    guardian: bool = False
    except_restricted: bool = False

    def appointment(self, proxy: GenesisPrincipal, *, new: bool) -> ProxyAppoint:
        """Returns the action that appoints `proxy`. Set `new` to also register the proxy's keys, if
        the proxy is not on the ledger yet."""
        return ProxyAppoint(
            proxy.id,
            ProxyKeys(proxy.signing_key, proxy.encryption_key) if new else None,
            tuple(sorted(set(self.permissions))),
            tuple(sorted(set(self.categories))),
            self.valid_from_ms,
            self.valid_until_ms,
            self.guardian,
            self.except_restricted,
        )


@dataclass(frozen=True, slots=True)
class AccessClaim:
    """The details of an access to log: who reads which patient's data, why, and on what grounds
    (`basis`). It covers either specific `records`, or all that `author` wrote in `category`."""

    patient: bytes
    actor: bytes
    purpose: Purpose
    basis: BasisKind
    cited: bytes | None = None
    records: tuple[bytes, ...] = ()
    category: bytes | None = None
    author: bytes | None = None
    user: bytes | None = None
    """The ID of the person for whom a service reads."""


@dataclass(slots=True)
class TransactionBuilder:
    """A builder for one sender's transaction. Add actions, then call `sign`."""

    network: Network
    sender: Wallet
    random: Random
    actor: bytes | None = None
    """The staff member for whom a service writes records, or None if it writes for itself."""
    custodians: Custodians | None = None
    """Who gets shares of the covered keys that this builder creates. Only a gateway may set it."""
    seed: bytes | None = field(default=None, repr=False)
    """A secret with which another builder encrypts the same records to the same attachments,
    and gives the same consents the same IDs."""
    nonce: bytes | None = field(default=None, init=False)
    """The transaction's nonce, if it must not be random."""
    built: BuiltTransaction | None = field(default=None, init=False, repr=False)
    """The transaction that `Client.commit` has signed. Every later commit sends the same bytes."""
    copies_sent: int = field(default=0, init=False)
    """The number of commits in which a node may have accepted `built`."""
    _actions: list[Action] = field(default_factory=list)
    _attachments: dict[bytes, bytes] = field(default_factory=dict, repr=False)
    _uploaded: dict[bytes, int] = field(default_factory=dict)
    _approvers: dict[bytes, SigningKey] = field(default_factory=dict)
    _approvals: list[Approval] = field(default_factory=list)
    _valid_until_ms: int | None = None
    _references: dict[tuple[bytes, int], bytes] = field(default_factory=dict, repr=False)
    _left_out: dict[bytes, None] = field(default_factory=dict)

    def add(self, action: Action) -> None:
        """Adds a ready-made action to the transaction. Any note or co-signature that it needs must
        be added separately."""
        self._actions.append(action)

    @property
    def size(self) -> int:
        return len(self._actions)

    @property
    def transfer_ms(self) -> int:
        """How much longer the transaction must stay valid so that its attachments can be copied."""
        size = sum(map(len, self._attachments.values())) + sum(self._uploaded.values())
        return 1_000 * transfer_s(size)

    def new_id(self) -> bytes:
        """Returns a new random ID that only this sender can introduce, for a recall, a proposal, a
        report or a verification request."""
        return owned(self.random(RANDOM_BYTES), self.sender.principal)

    def new_case(self, patient: bytes) -> bytes:
        """Returns a new random ID for a ledger entry about `patient`, such as a logged access, an
        access request, a break-glass access, a care plan, an erasure or a legal hold."""
        return new_case_id(patient, self.random(RANDOM_BYTES), self.sender.principal)

    def open_proposal(self, subject: Subject) -> bytes:
        """Opens a governance proposal for the change `subject` and returns its ID. Does not cast a
        vote."""
        proposal = self.new_id()
        self.add(ProposalOpen(proposal, subject))
        return proposal

    def vote(
        self, proposal: bytes, side: Side, readiness: tuple[SignedReadiness, ...] = ()
    ) -> None:
        """Votes for or against (`side`) a proposal on behalf of the sender's organization. The
        deciding vote on a change of validators or rules must include `readiness` statements."""
        self.add(ProposalVote(proposal, side, readiness))

    def note(self, text: str, patient: bytes, recipients: tuple[Recipient, ...]) -> bytes:
        """Attaches `text` as a note about `patient` that only `recipients` can decrypt. Returns the
        note's hash, to use in the `note` field of an action."""
        return self._attach_sealed(
            seal_note(text, self.network.chain_id, patient, recipients, self.random)
        )

    def register_product(self, action: ProductRegister, recipients: tuple[Recipient, ...]) -> bytes:
        """Registers the product that `action` describes, with hidden serial numbers. Returns its
        new product key, which is sealed to `recipients`, who act for the manufacturer."""
        secret = self.random(KEY_BYTES)
        sealed = seal_product_key(secret, action.gtin, self.network.chain_id, recipients)
        self._actions.append(replace(action, seals=self._attach_sealed(sealed)))
        return secret

    def share_product(self, gtin: str, secret: bytes, member: str, reader: Recipient) -> None:
        """Shares `secret`, the product key of `gtin`, with `member`. `reader` is that member's ID
        and public encryption key, to which the secret is sealed."""
        sealed = seal_product_key(secret, gtin, self.network.chain_id, (reader,))
        self._actions.append(ProductShare(gtin, member, self._attach_sealed(sealed)))

    def register_patient(
        self,
        patient: GenesisPrincipal,
        patient_key: SigningKey,
        author: Recipient,
        officer: Wallet | None = None,
    ) -> CategoryKey:
        """Registers a patient with their first keys, and returns their general category's key.

        The patient co-signs with `patient_key`. Except on a test network, the builder's `actor`
        must be the staff member who proposes the keys, and a privacy `officer` must co-sign. The
        category key is sealed to the patient and to `author`, the sender's organization.
        """
        key = new_category_key(self._new_category(patient.id), self.random)
        seals = self._seal(key, (Recipient(patient.id, patient.encryption_key), author))
        self.add(PatientRegister(patient.id, key.name.category, seals))
        change, keys = self.new_case(patient.id), (patient.signing_key, patient.encryption_key)
        self.add(PatientActivate(change, self.actor or self.sender.principal, *keys))
        self.approve_by(patient.id, patient_key)
        if officer is not None:
            self.approve_change(change, officer)
        return self._with_shares(key)

    def approve_change(self, change: bytes, officer: Wallet) -> None:
        """Approves an identity change. The privacy `officer` co-signs unless they are the
        sender."""
        self.add(IdentityApprove(change, officer.principal))
        if officer.principal != self.sender.principal:
            self.approve_by(officer.principal, officer.signing_key)

    def register_without_keys(self, patient: bytes, author: Recipient) -> CategoryKey:
        """Registers a patient who has no keys yet, and returns their general category's key. That
        key is sealed only to `author`, the sender's organization. `patient` comes from `new_id`."""
        category = self._random_for(b"category", patient)(CATEGORY_BYTES)
        key = self._first_key(self._new_category(patient, category), (author,))
        seals = self._seal(key, (author,))
        self._actions.append(PatientRegister(patient, key.name.category, seals))
        return self._with_shares(key)

    def identify_patient(self, record: bytes) -> None:
        """Names `record` as the one that says who its patient is, if this transaction registers
        them."""
        for position, action in enumerate(self._actions):
            if isinstance(action, PatientRegister) and record.startswith(action.patient):
                self._actions[position] = replace(action, identity=record)

    def reseal_key(
        self, key: CategoryKey, patient: Recipient, changed_ms: int, predecessor: str | None = None
    ) -> None:
        """Seals a category key to a patient's new encryption key, which dates from `changed_ms`.
        The category key's author must be the sender's organization or, if given, `predecessor`, a
        former member whose patients that organization took over."""
        name, sealed = key.name, self._seal(key, (patient,))
        self._add_key_action(
            KeyReseal(patient.id, changed_ms, name.category, name.epoch, sealed), predecessor
        )

    def open_category(
        self, owner: bytes, recipients: tuple[Recipient, ...], category: bytes | None = None
    ) -> CategoryKey:
        """Creates the sender's first key (epoch 0) for one of `owner`'s categories, and returns it.

        The key is sealed to `recipients`. If `category` is None, a new category is created.
        Otherwise the sender becomes an additional author in that category.
        """
        name = self._new_category(owner, category)
        key = self._first_key(name, recipients)
        self._actions.append(CategoryOpen(owner, name.category, self._seal(key, recipients)))
        return self._with_shares(key)

    def rotate_category(self, key: CategoryKey, recipients: tuple[Recipient, ...]) -> CategoryKey:
        """Replaces the category key `key` with a new one for the next epoch, and returns it.

        `recipients` are those who may still read: the owner, the author, and readers with a
        standing key.
        """
        return self.open_next_epoch(key.name, recipients)

    def open_next_epoch(self, name: CategoryName, recipients: tuple[Recipient, ...]) -> CategoryKey:
        """Starts a new epoch of the category key `name`, seals the new key to `recipients` and
        returns it. Unlike `rotate_category`, this does not need the old key itself."""
        following = CategoryName(name.owner, name.category, name.author, name.epoch + 1)
        fresh = new_category_key(following, self.random)
        seals = self._seal(fresh, recipients)
        self._actions.append(CategoryRotate(name.owner, name.category, following.epoch, seals))
        return self._with_shares(fresh)

    def _with_shares(self, key: CategoryKey) -> CategoryKey:
        if self.custodians is not None and self.custodians.covers(key.name):
            self.split_key(key, self.custodians)
        return key

    def split_key(self, key: CategoryKey, custodians: Custodians) -> None:
        """Seals a new share of a category key to each custodian, which erases earlier shares."""
        raw, shares = split(key, self.network.chain_id, custodians, self.random)
        self.add(KeySplit(*key.name.parts, Split(self.attach(raw), shares)))

    def grant_share(self, access: bytes, share: CategoryKey, reader: Recipient) -> None:
        """Seals the sender's share of a category key to `reader`, who made the logged `access`."""
        name = share.name
        grant = KeyGrant(access, name.category, name.epoch, self._seal(share, (reader,)))
        self.add(ShareGrant(name.author, commitment_of(share), grant))

    def grant_key(
        self, access: bytes, key: CategoryKey, reader: Recipient, predecessor: str | None = None
    ) -> None:
        """Seals a category key to `reader`, who made the logged `access`. The key's author must be
        the sender's organization or, if given, `predecessor`, a former member that it replaced."""
        sealed = self._seal(key, (reader,))
        self._add_key_action(
            KeyGrant(access, key.name.category, key.name.epoch, sealed), predecessor
        )

    def _add_key_action(self, action: KeyGrant | KeyReseal, predecessor: str | None) -> None:
        self._actions.append(action if predecessor is None else KeyInherited(predecessor, action))

    def hand_over(self, proposal: bytes, successor: EncryptionKey) -> None:
        """Seals the encryption keys of the sender's organization, which is leaving, to `successor`,
        the public key of the member that takes over under the approved `proposal`."""
        keys, member = self.sender.organization_keys, self.sender.organization
        assert member is not None, "only a member's wallet has organization keys"
        sealed = self.attach(seal_handover(keys, self.network.chain_id, member, successor))
        hashes = tuple(key.public.hash for key in keys)
        self._actions.append(HandoverOffer(proposal, hashes, sealed))

    def appoint_proxy(
        self, proxy: GenesisPrincipal, proxy_key: SigningKey, scope: ProxyScope, *, new: bool
    ) -> None:
        """Appoints `proxy` to act for the sender, a patient, with the permissions in `scope`. The
        proxy co-signs with `proxy_key`. Set `new` if the proxy is not on the ledger yet."""
        self._actions.append(scope.appointment(proxy, new=new))
        self.approve_by(proxy.id, proxy_key)

    def grant_consent(
        self,
        patient: bytes,
        grantee: bytes,
        provision: Provision,
        standing: tuple[CategoryKey, ...] = (),
        reader: Recipient | None = None,
    ) -> bytes:
        """Adds a consent for `grantee` with the terms in `provision`, and returns its ID.

        `grantee` is a clinician's ID or an organization's owner ID. `standing` lists category keys
        to share with the consent. They are sealed to `reader`, the grantee's organization.
        """
        random = self._random_for(b"consent", self.size, provision)
        chosen = new_consent_id(patient, grantee, random(RANDOM_BYTES))
        consent = owned(chosen, self.sender.principal)
        assert reader is not None or not standing, "standing keys require a reader to seal them to"
        keys = tuple(
            StandingKey(
                key.name.category, key.name.author, key.name.epoch, self._seal(key, (reader,))
            )
            for key in standing
            if reader is not None
        )
        self._actions.append(
            ConsentGrant(
                consent,
                provision.effect,
                tuple(sorted(set(provision.purposes))),
                tuple(sorted(set(provision.categories))),
                provision.data_period,
                provision.valid_from_ms,
                provision.valid_until_ms,
                keys,
            )
        )
        return consent

    def log_access(self, claim: AccessClaim, deferred: Deferred | None = None) -> bytes:
        """Adds the read that `claim` describes to the patient's access log. The transaction must be
        committed before the records are read, unless it is `deferred` (from the local log).

        Returns only part of the access's ID, because the full ID includes the block's timestamp.
        After the commit, build the full ID with `ledger.ids.access_id`.
        """
        access = self.new_case(claim.patient)
        self._actions.append(
            AccessLog(
                access,
                claim.actor,
                claim.category,
                claim.author,
                tuple(sorted(set(claim.records))),
                claim.purpose,
                claim.basis,
                claim.cited,
                deferred,
                claim.user,
            )
        )
        return access

    def request_access(
        self,
        patient: bytes,
        purposes: tuple[Purpose, ...],
        categories: tuple[bytes, ...] = (),
        valid_until_ms: int | None = None,
        note: bytes | None = None,
        *,
        signed: bool = False,
    ) -> bytes:
        """Requests the patient's consent for the sender's organization, and returns the request's
        ID. `note` is the hash of a note that explains the request. `signed` says that a patient
        without keys has signed a form, which the note must name."""
        request = self.new_case(patient)
        named = tuple(sorted(set(categories)))
        wanted = tuple(sorted(set(purposes)))
        self._actions.append(AccessRequest(request, wanted, named, valid_until_ms, note, signed))
        return request

    def approve_signed(self, request: bytes, entry: RequestEntry) -> bytes:
        """Permits the signed `request`, whose ledger entry is `entry`, as a privacy officer.
        Returns the ID of the consent."""
        patient = owner_of(request)
        return self._record_consent(
            patient, entry.organization, entry.valid_until_ms, request=request
        )

    def transfer(
        self, patient: bytes, receiver: str, reason: bytes, valid_until_ms: int | None = None
    ) -> bytes:
        """Transfers a patient of the sender's hospital to the member `receiver`, and returns the ID
        of the consent. `reason` is the hash of a note. By default, it lasts `transfer_days`."""
        return self._record_consent(patient, receiver, valid_until_ms, reason=reason)

    def _record_consent(
        self, patient: bytes, member: str, valid_until_ms: int | None, **grounds: bytes
    ) -> bytes:
        provision = Provision("permit", STAFF_PURPOSES, valid_until_ms=valid_until_ms)
        consent = self.grant_consent(patient, organization_owner(member), provision)
        self._actions[-1] = replace(self._actions[-1], **grounds)
        return consent

    def open_emergency(
        self, patient: bytes, note: bytes, categories: tuple[bytes, ...] = ()
    ) -> bytes:
        """Starts a break-glass access and returns its ID. `note` is the hash of a note with the
        reason. Without `categories`, the access covers the emergency summary."""
        emergency = self.new_case(patient)
        self._actions.append(EmergencyOpen(emergency, tuple(sorted(set(categories))), note))
        return emergency

    def propose_plan(self, patient: bytes, document: bytes) -> bytes:
        """Proposes a care plan and returns its ID. `document` is the keyed hash that refers to the
        record in which the plan is written (see `TransactionBuilder.reference`)."""
        plan = self.new_case(patient)
        self._actions.append(CarePlanPropose(plan, document))
        return plan

    def request_erasure(
        self, patient: bytes, category: bytes | None = None, records: Sequence[bytes] = ()
    ) -> bytes:
        """Requests the erasure of `records`, a category or, if neither is given, all of the
        patient's records. Returns the erasure's ID."""
        erasure = self.new_case(patient)
        self._actions.append(ErasureRequest(erasure, category, tuple(sorted(set(records)))))
        return erasure

    def place_hold(
        self, patient: bytes, category: bytes | None = None, note: bytes | None = None
    ) -> bytes:
        """Places a legal hold on a patient's records in `category`, or on all of them if it is
        None, and returns the hold's ID. `note` is the hash of a note with the reason."""
        hold = self.new_case(patient)
        self._actions.append(HoldPlace(hold, category, note))
        return hold

    def put(
        self, content: bytes, key: CategoryKey, record: bytes | None = None, files: Files = ()
    ) -> bytes:
        """Encrypts `content` as a new record under the category `key`, and returns its ID.

        `record` is the ID to use, from `ledger.ids.new_record_id`. By default, one is generated.
        `files` are the IDs of the records that must be erased together with this one.
        """
        if record is None:
            sender = self.sender
            random_part = self.random(16)
            record = new_record_id(key.name.owner, random_part, sender.author, sender.principal)
        version = 1
        content_id = content_id_of(key, self.network.chain_id, record, version)
        sealed = self._encrypt(content, content_id, key, label_of(content))
        digest = self.attach(sealed.attachment)
        self._references[record, version] = sealed.reference
        action = RecordPut(
            record=record,
            category=key.name.category,
            epoch=key.name.epoch,
            ciphertext=digest,
            key_commitment=sealed.key_commitment,
            actor=self.actor,
            files=files,
        )
        self._actions.append(action)
        return record

    def put_source(
        self, source: bytes, records: tuple[bytes, ...], content: bytes, key: CategoryKey
    ) -> None:
        """Encrypts `content` under `key` as the message `source`, which states `records`."""
        content_id = content_id_of(key, self.network.chain_id, source, 1)
        sealed = self._encrypt(content, content_id, key, NO_LABEL)
        self.add(SourcePut(source, records, self.attach(sealed.attachment), sealed.key_commitment))

    def seal_event(self, event: bytes, document: bytes, key: CategoryKey) -> EventContent:
        """Encrypts and attaches the `document` of an EPCIS event. Returns the category, epoch,
        attachment hash and key commitment for the event's `supply.capture` action."""
        name = key.name
        record = event_record(name.author, event)
        content_id = content_id_of(key, self.network.chain_id, record, 1)
        sealed = self._encrypt(document, content_id, key, NO_LABEL)
        digest = self.attach(sealed.attachment)
        return EventContent(name.category, name.epoch, digest, sealed.key_commitment)

    def put_uploaded(self, data_key: DataKey, key: CategoryKey, digest: bytes, size: int) -> None:
        """Adds a record whose content was already encrypted under `data_key` and `key`, and
        uploaded as the attachment with this `digest` and `size`."""
        name, record = key.name, data_key.content_id.record
        self._uploaded[digest] = size
        self._references[record, 1] = data_key.reference
        self._actions.append(
            RecordPut(record, name.category, name.epoch, digest, data_key.commitment, self.actor)
        )

    def reference(self, record: bytes, version: int = 1) -> bytes:
        """Returns the keyed hash by which a ledger entry, such as a care plan, can refer to
        `record` without revealing its ID. The record must have been added to this builder.

        Use the hash only in a later transaction: in this one, it would give the record away.
        """
        return self._references[record, version]

    def amend(
        self, record: bytes, version: int, content: bytes, key: CategoryKey, files: Files = ()
    ) -> None:
        """Adds `content` as a new version of `record`, encrypted under the category `key`.
        `version` must be the current version number plus one. See `put` for `files`."""
        content_id = content_id_of(key, self.network.chain_id, record, version)
        sealed = self._encrypt(content, content_id, key, label_of(content))
        digest = self.attach(sealed.attachment)
        self._references[record, version] = sealed.reference
        name = key.name
        self._actions.append(
            RecordAmend(
                record,
                version,
                name.category,
                name.epoch,
                digest,
                sealed.key_commitment,
                self.actor,
                files,
            )
        )

    def reseal(self, record: bytes, entry: RecordEntry, content: bytes, key: CategoryKey) -> None:
        """Encrypts an earlier version of `record` again under `key`. When a record becomes
        restricted, this moves its earlier versions to the restricted category too. `entry` is the
        version's ledger entry, and `content` is its plaintext."""
        assert entry.content is not None, "a retraction has nothing to reseal"
        content_id = content_id_of(key, self.network.chain_id, record, entry.version)
        sealed = seal_content(content, content_id, key, self.random, label_of(content))
        new = (key.name.category, key.name.epoch, self.attach(sealed.attachment))
        old = entry.content.ciphertext
        self._actions.append(RecordReseal(record, entry.version, *new, sealed.key_commitment, old))

    def retract(self, record: bytes, version: int) -> None:
        """Marks `record` as entered in error. `version` must be the next version number."""
        self._actions.append(RecordRetract(record, version, self.actor))

    def enroll(self, principal: GenesisPrincipal, purposes: Iterable[Purpose] = ()) -> None:
        """Enrolls a person, device or service of the sender's organization. A service can read
        records only for `purposes`, and needs TREAT to write them.

        Raises `InvalidMessage` for a patient or a proxy.
        """
        if principal.kind in {"patient", "proxy"}:
            raise InvalidMessage(
                "principal.kind",
                "kind",
                "patients must be registered and proxies appointed, not enrolled",
            )
        kind, keys = principal.kind, (principal.signing_key, principal.encryption_key)
        self._actions.append(
            PrincipalEnroll(principal.id, kind, *keys, tuple(sorted(set(purposes))))
        )

    def rotate_keys(
        self,
        principal: bytes,
        signing_key: SigningKey | None,
        encryption_key: EncryptionKey | None,
        overlap_ms: int,
    ) -> None:
        """Replaces each key of `principal` for which a new one is given. The old signing key stays
        valid for `overlap_ms`, and the new one co-signs the transaction."""
        public = None if signing_key is None else signing_key.public
        self._actions.append(KeyRotate(principal, public, encryption_key, overlap_ms))
        if signing_key is not None:
            self.approve_by(principal, signing_key)

    def approve_by(self, principal: bytes, key: SigningKey) -> None:
        """Adds `principal` as a co-signer of the whole transaction, using `key`."""
        self._approvers[principal] = key

    def add_approval(self, approval: Approval, nonce: bytes, valid_until_ms: int) -> None:
        """Adds a co-signature that another device made. The transaction will use the `nonce` and
        the expiry, `valid_until_ms`, that the device signed together with the actions."""
        self._approvals.append(approval)
        self.nonce, self._valid_until_ms = nonce, valid_until_ms

    def sign(self, valid_until_ms: int, nonce: bytes | None = None) -> BuiltTransaction:
        """Signs the transaction, which expires at `valid_until_ms` (UTC). Networks limit that to an
        hour ahead by default. `nonce` is random by default. The values given to `add_approval`
        override both arguments."""
        assert self._actions, "a transaction needs at least one action"
        actions = tuple(ACTION.encode(action) for action in self._actions)
        # An approval that was signed elsewhere covers its own nonce and expiry, so those win.
        nonce = self.nonce or nonce or self.random(NONCE_BYTES)
        valid_until_ms = self._valid_until_ms or valid_until_ms
        attached = (AttachmentRef(digest, len(raw)) for digest, raw in self._attachments.items())
        uploaded = (AttachmentRef(digest, size) for digest, size in self._uploaded.items())
        transaction = Transaction(
            self.sender.principal, nonce, valid_until_ms, actions, (*attached, *uploaded)
        )
        genesis_hash = self.network.genesis_hash
        approvals = tuple(self._approvals)
        for principal, key in self._approvers.items():
            covered = approval_payload(genesis_hash, BODY.encode(transaction))
            approvals += (Approval(principal, key.public, key.sign_raw(covered)),)
        signed = sign_transaction(transaction, self.sender.signing_key, genesis_hash, approvals)
        return BuiltTransaction(signed, tuple(self._attachments.values()), tuple(self._left_out))

    def sign_once(self, valid_until_ms: int) -> BuiltTransaction:
        """Signs the transaction on the first call, and returns the same one from then on. Raises
        `UsageError` if anything was added in between."""
        if (built := self.built) is None:
            self.built = self.sign(valid_until_ms)
            return self.built
        body = BODY.decode(built.signed.body)
        if self.sign(body.valid_until_ms, body.nonce).signed != built.signed:
            raise UsageError(
                "builder.changed",
                f"the builder was changed after it was sent as transaction {built.id.hex()}",
                "put only the new actions in a new builder; Client.transaction returns the "
                "outcome of the earlier ones",
            )
        return built

    def _new_category(self, owner: bytes, category: bytes | None = None) -> CategoryName:
        chosen = self.random(CATEGORY_BYTES) if category is None else category
        return CategoryName(owner, chosen, self.sender.author, 0)

    def _random_for(self, *inputs: object) -> Random:
        """Returns a source of random bytes that repeats only for the same `seed` and `inputs`."""
        if self.seed is None:
            return self.random
        return seeded(hmac.digest(self.seed, msgpack.encode(inputs), "sha256"))

    def _first_key(self, name: CategoryName, recipients: tuple[Recipient, ...]) -> CategoryKey:
        # Former custodians may have seen their shares in an attempt that never committed.
        return new_category_key(name, self._random_for(b"key", name, recipients, self.custodians))

    def _encrypt(
        self, content: bytes, content_id: ContentId, key: CategoryKey, label: bytes
    ) -> SealedContent:
        # The data key depends on every input, so no key and nonce ever encrypt two plaintexts.
        random = self._random_for(b"content", content, content_id, key.secret, label)
        return seal_content(content, content_id, key, random, label)

    def _seal(self, key: CategoryKey, recipients: tuple[Recipient, ...]) -> bytes:
        return self._attach_sealed(seal_to(key, self.network.chain_id, recipients))

    def _attach_sealed(self, sealed: SealedAttachment) -> bytes:
        self._left_out.update(dict.fromkeys(sealed.left_out))
        return self.attach(sealed.raw)

    def attach(self, raw: bytes) -> bytes:
        """Attaches content that is already encrypted, and returns its hash for an action."""
        digest = attachment_hash(raw, self.sender.principal)
        self._attachments[digest] = raw
        return digest
