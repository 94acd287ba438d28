"""Forges any action of `RULES` from its type, with the ids that an insider knows and their keys.

Fields are filled by name where a plausible value matters, and otherwise by type, so a new action
needs no code here unless `Forger.forge` says so.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any, Final, NamedTuple

from msgspec import inspect
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.genesis import NodeEntry
from chain.keys import Domain, EncryptionKey, SigningKey
from chain.ownership import owned
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import sign_transport_owner, transport_certificate
from chain.types import SIGNATURE_BYTES
from client.builder import BuiltTransaction, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient, seal_category_key
from client.crypto.content import content_id_of, seal_content
from client.crypto.sealing import new_private_key
from client.wallets.wallet import Wallet
from ledger.access.decision import target_of
from ledger.actions import Action
from ledger.identity.key_changes import changed_ms
from ledger.ids import (
    member_owned,
    new_record_id,
    organization_owner,
    restricted_category,
)
from ledger.ownership import NEW_IDS
from ledger.request import valid_keys
from ledger.rules import RULES, attachments_of
from ledger.schema.care import EMERGENCY
from ledger.schema.consent import ACCESS, ACCESS_REQUEST, CONSENT, AccessRequest, ConsentGrant
from ledger.schema.consortium import NodeAnnounce, OrganizationAdmit, ProposalOpen
from ledger.schema.discovery import QUESTION
from ledger.schema.identity import PRINCIPAL, STAFF_KINDS
from ledger.schema.identity_change import CHANGE_HISTORY
from ledger.schema.record import CATEGORY, RECORD, RECORD_VERSION
from ledger.state import decoded
from ledger.wellformed import check_action
from testnet.goods import names
from tests.gateway.harness import HOUR_MS
from tests.gateway.http.harness import Harness

ATTEMPTS_MAX: Final = 500
TEXTS: Final = (
    *("hospital-a", "hospital-b", "wholesaler", "recovery_wait_ms", "L1", "1.0", "9521149"),
    *(names.gln("hospital-a"), names.gtin(1), names.pack(names.gtin(1), "1")),
    names.lot(names.gtin(1), "L1"),
)


class Aim(NamedTuple):
    """A sender and a record, from which the fields of one action are derived so that they agree."""

    sender: Wallet
    record: bytes
    version: int
    name: CategoryName
    ciphertext: bytes


@cache
def shape_of(kind: type) -> Any:
    return inspect.type_info(kind)


@cache
def _fitting_texts(pattern: str, length_max: int | None) -> Sequence[str]:
    fitting = (each for each in TEXTS if re.match(pattern, each))
    return [each for each in fitting if len(each) <= (length_max or len(each))]


@dataclass
class Forger:
    """The staff member `wallet`, who is also the patient `as_patient` and has made extra keys."""

    harness: Harness
    wallet: Wallet
    as_patient: Wallet

    def __post_init__(self) -> None:
        random = self.harness.hospitals.random
        self.rng = Random(0)
        self.extra_seed, self.extra_id, self.category_secret = random(32), random(16), random(32)
        self.extra_key = new_private_key(random)
        self.accepted: dict[str, list[bytes]] = defaultdict(list)
        """The ids in the actions that the ledger accepted, by field name."""
        self.successes = Counter[type]()

    def wallets(self, patients: Sequence[bytes]) -> list[Wallet]:
        """Returns a wallet for everyone as whom the ledger now lets the insider sign."""
        state, now_ms = decoded(self.harness.solo.store.state), self.harness.clock.now_ms
        seeds = (self.wallet.signing_seed, self.as_patient.signing_seed, self.extra_seed)
        by_key = {SigningKey(seed).public: seed for seed in seeds}
        ids = (self.wallet.principal, self.as_patient.principal, self.extra_id, *patients)
        return [
            replace(self.wallet, principal=each, kind=entry.kind, signing_seed=by_key[key])
            for each in (*ids, *self._colleagues())
            if (entry := PRINCIPAL.get(state, each)) is not None
            for key in valid_keys(state, entry, now_ms)[-1:]
            if key in by_key
        ]

    def aim(self, sender: Wallet, record: bytes) -> Aim:
        state = decoded(self.harness.solo.store.state)
        entry, target = RECORD.get(state, record), target_of(state, record)
        assert entry is not None
        assert target is not None
        current = CATEGORY.get(state, target.patient, target.category, self.wallet.author)
        epoch = 0 if current is None else current.epoch
        name = CategoryName(target.patient, target.category, target.author, epoch)
        first = (RECORD_VERSION.get(state, record, 1) or entry).content
        assert first is not None
        return Aim(sender, record, entry.version, name, first.ciphertext)

    def forge(self, kind: type, aim: Aim) -> tuple[Action, BuiltTransaction]:
        """Returns a well-formed action and its transaction, which the extra key may co-sign."""
        action = next(self._well_formed(kind, aim), None)
        assert action is not None, f"cannot forge {kind.__name__}: add its fields to _plausible"
        if aim.sender.kind in STAFF_KINDS and self.rng.random() < 0.75:
            action = self._on_staff_terms(action, aim)
        elif isinstance(action, ConsentGrant) and self.rng.random() < 0.9:
            action = replace(action, request=None, reason=None)
        builder = self.harness.builder(aim.sender)
        if isinstance(action, NodeAnnounce):
            owner = (builder.network.genesis_hash, action.readiness.readiness.member)
            signature = sign_transport_owner(SigningKey(self.extra_seed), *owner)
            action = replace(action, transport_signature=signature)
        action = self._with_attachments(action, aim, builder)
        builder.add(action)
        extra, owners = SigningKey(self.extra_seed), ("principal", "proxy", "officer", "change")
        named = [getattr(action, each)[:16] for each in owners if hasattr(action, each)]
        if named and (hasattr(action, "signing_key") or self.rng.random() < 0.15):
            builder.approve_by(named[0], extra)
        return action, builder.sign(self.harness.clock.now_ms + HOUR_MS // 2)

    def _on_staff_terms(self, action: Action, aim: Aim) -> Action:
        """Makes a signed request, its approval or a transfer, whose terms chance rarely meets."""
        patient, rng = aim.name.owner, self.rng
        if isinstance(action, AccessRequest) and action.signed:
            return AccessRequest(action.request, ("TREAT",), (), None, rng.randbytes(32), True)
        if not isinstance(action, ConsentGrant):
            return action
        member, until_ms, case, reason = rng.choice(TEXTS[:3]), None, None, rng.randbytes(32)
        requests = ACCESS_REQUEST.page(self.harness.solo.store.state, patient, 100)
        if requests and (aim.sender.kind == "auditor" or rng.random() < 0.25):
            case, entry = rng.choice(requests)
            member, until_ms, reason = entry.organization, entry.valid_until_ms, None
        consent = patient + organization_owner(member) + rng.randbytes(16)
        return ConsentGrant(
            consent, "permit", ("TREAT",), (), None, None, until_ms, (), case, reason
        )

    def remember(self, action: Action) -> None:
        """Lets later actions refer to the ids in an accepted one."""
        self.successes[type(action)] += 1
        for field in action.__struct_fields__:
            if isinstance(value := getattr(action, field), bytes):
                self.accepted[field].append(value)

    def _well_formed(self, kind: type, aim: Aim) -> Iterator[Action]:
        for _ in range(ATTEMPTS_MAX):
            action = self._value("", shape_of(kind), aim)
            try:
                check_action(action, "action")
            except InvalidMessage:
                continue
            yield action

    def _value(self, name: str, kind: Any, aim: Aim) -> Any:  # noqa: PLR0911 - one visible match
        match kind:
            case inspect.Metadata():
                return self._value(name, kind.type, aim)
            case inspect.UnionType():
                return self._value(name, self.rng.choice(kind.types), aim)
            case inspect.VarTupleType():
                count = max(kind.min_length or 0, self.rng.randrange(2))
                return tuple(self._value(name, kind.item_type, aim) for _ in range(count))
            case inspect.TupleType():
                return tuple(self._value(name, each, aim) for each in kind.item_types)
            case inspect.StructType() if kind.cls is EncryptionKey:
                return self.extra_key.public
            case inspect.StructType() if kind.cls is NodeEntry:
                key = SigningKey(self.extra_seed)
                return NodeEntry(key.public, transport_certificate(key), ("127.0.0.1:2",))
            case inspect.StructType() if kind.cls is SignedReadiness:
                key, statement = (
                    SigningKey(self.extra_seed),
                    self._value("", shape_of(Readiness), aim),
                )
                statement = replace(statement, consensus_key=key.public)
                return sign_readiness(statement, key, self.harness.hospitals.genesis.hash)
            case inspect.StructType():
                return kind.cls(*(self._value(each.name, each.type, aim) for each in kind.fields))
            case inspect.NoneType():
                return None
            case _:
                return self.rng.choice(self._choices(name, kind, aim))

    def _choices(self, name: str, kind: Any, aim: Aim) -> Sequence[Any]:
        match kind:
            case inspect.BoolType():
                return (False, True)
            case inspect.LiteralType():
                return (*kind.values, *(each for each in ("TREAT",) * 7 if each in kind.values))
            case inspect.StrType():
                return _fitting_texts(kind.pattern or "", kind.max_length)
            case inspect.IntType():
                found = self._plausible(name, aim) or (0, 1, self.harness.clock.now_ms + HOUR_MS)
                return [each for each in found if kind.ge <= each <= kind.le] or (kind.ge,)
            case inspect.BytesType() if kind.min_length == SIGNATURE_BYTES:
                return (SigningKey(self.extra_seed).sign(bytes(32), Domain.APPROVAL, b""),)
            case _:
                size = kind.min_length or 32
                fresh = (aim.name.owner + self.rng.randbytes(size))[:size]
                found = self._plausible(name, aim) or (fresh, *self.accepted[name][-3:])
                longest = kind.max_length or size
                return [each for each in found if size <= len(each) <= longest] or (fresh,)

    def _plausible(self, name: str, aim: Aim) -> Sequence[Any]:  # noqa: C901, PLR0911, PLR0912
        """Returns the values that a field of this name is likely to be accepted with."""
        state, patient = self.harness.solo.store.state, aim.name.owner
        match name:
            case "patient" | "owner":
                others = (self.as_patient.principal, self.wallet.author)
                return (patient,) * 4 + (*others, organization_owner(self.rng.choice(TEXTS[:2])))
            case "into" | "other":
                return (self.as_patient.principal, self.extra_id)
            case "actor" | "officer" | "service":
                return (aim.sender.principal,) * 4 + self._colleagues()
            case "principal" | "proxy":
                mine = (aim.sender.principal, self.as_patient.principal, self.extra_id)
                return (*mine, patient, *self._colleagues()[:1])
            case "record" | "records" | "to":
                return (aim.record,) * 3 + (patient + self.rng.randbytes(16),)
            case "category" | "categories":
                return (aim.name.category,) * 6 + (self.extra_id, restricted_category(patient))
            case "author":
                return (aim.name.author,)
            case "epoch":
                return (aim.name.epoch, aim.name.epoch + 1)
            case "version":
                return (aim.version + 1, aim.version + 1, aim.version, 1)
            case "replaces":
                return (aim.ciphertext,)
            case "changed_ms":
                return (changed_ms(decoded(state), patient),)
            case "overlap_ms":
                return (0,)
            case "signing_key":
                return (SigningKey(self.extra_seed).public,)
            case "access":
                return [key for key, _ in ACCESS.page(state, patient, 8)]
            case "request":
                known = [key for key, _ in ACCESS_REQUEST.page(state, patient, 8)]
                return (*known, *(patient + self.rng.randbytes(16),) * (1 + len(known)))
            case "question":
                return (*(key for key, _ in QUESTION.page(state, b"", 8)), self.rng.randbytes(16))
            case "change":
                known = [each.case for _, each in CHANGE_HISTORY.scan(state, patient)]
                return (*known, patient + self.rng.randbytes(16))
            case "consent" | "cited":
                granted = patient + self.wallet.author + self.rng.randbytes(16)
                cases = (*CONSENT.page(state, patient, 8), *EMERGENCY.page(state, patient, 8))
                return (granted, *(key for key, _ in cases))
            case _:
                return ()

    def _colleagues(self) -> tuple[bytes, ...]:
        staff = self.harness.hospitals.staff[self.wallet.organization or ""]
        return (staff["clinician"].principal, staff["auditor"].principal)

    def _with_attachments(self, action: Any, aim: Aim, builder: TransactionBuilder) -> Any:
        """Attaches what `action` refers to, sealed so that honest readers accept it."""
        action = _with_own_id(action, builder.sender)
        category = getattr(action, "category", None) or aim.name.category
        owner = getattr(action, "owner", aim.name.owner)
        author = aim.sender.principal if aim.sender.kind == "patient" else self.wallet.author
        name = CategoryName(owner, category, author, getattr(action, "epoch", 0))
        key, chain_id = CategoryKey(name, self.category_secret), builder.network.chain_id
        for path, _ in attachments_of(action, RULES):
            if path == "ciphertext":
                record = getattr(action, "record", aim.record)  # A source names no single record.
                content_id = content_id_of(key, chain_id, record, getattr(action, "version", 1))
                sealed = seal_content(b'{"resourceType":"Basic"}', content_id, key, builder.random)
                action, raw = (
                    replace(action, key_commitment=sealed.key_commitment),
                    sealed.attachment,
                )
            elif path in {"seals", "sealed"}:
                raw = seal_category_key(key, chain_id, self._readers(owner)).raw
            else:
                raw = self.rng.randbytes(40)
            action = _with_field(action, re.findall(r"\w+", path), builder.attach(raw))
        return action

    def _readers(self, owner: bytes) -> list[Recipient]:
        member = self.wallet.organization or ""
        service = self.harness.hospitals.staff[member]["service"]
        readers = [Recipient(organization_owner(member), service.organization_keys[0].public)]
        entry = PRINCIPAL.get(decoded(self.harness.solo.store.state), owner)
        return readers if entry is None else [*readers, Recipient(owner, entry.encryption_key)]


def _with_own_id(action: Any, sender: Wallet) -> Any:
    """Gives each ID that `action` introduces its owner tag, so that it reaches the rules."""
    field = NEW_IDS.get(type(action))
    if field is None or (field == "proxy" and action.keys is None):
        return action
    if isinstance(action, ProposalOpen) and isinstance(action.subject, OrganizationAdmit):
        card = action.subject.card
        for index, each in enumerate(card.principals):
            path = ("subject", "card", "principals", str(index), "id")
            action = _with_field(action, path, member_owned(each.id, card.id))
    name = getattr(action, field)
    if field == "record" and len(name) == 32:
        # The insider's wallet keeps its organization when it signs as a patient.
        author = sender.author if sender.kind in STAFF_KINDS else sender.principal
        return replace(action, record=new_record_id(name[:16], name[16:], author, sender.principal))
    return replace(action, **{field: owned(name, sender.principal)})


def _with_field(value: Any, path: Sequence[str], new: bytes) -> Any:
    """Returns `value` with `new` at `path`, which consists of field names and indexes."""
    if not path:
        return new
    if path[0].isdigit():
        at = int(path[0])
        return (*value[:at], _with_field(value[at], path[1:], new), *value[at + 1 :])
    return replace(value, **{path[0]: _with_field(getattr(value, path[0]), path[1:], new)})
