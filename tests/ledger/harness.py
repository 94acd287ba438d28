"""A small in-memory consortium, with helpers to build and commit transactions."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from hashlib import sha256
from itertools import count

from msgspec.structs import replace

from chain.block import Result
from chain.errors import Rejected
from chain.genesis import Genesis, GenesisPrincipal, Member, NodeEntry, Parameters
from chain.keys import SigningKey
from chain.transaction import (
    BODY,
    SIGNED,
    Approval,
    AttachmentRef,
    SignedTransaction,
    Transaction,
)
from chain.transport import transport_certificate
from chain.types import PrincipalKind, Role
from ledger import queries
from ledger.actions import ACTION, Action
from ledger.execute import BlockContext, Execution, admissible, check_standing, execute
from ledger.genesis import genesis_writes
from ledger.ids import member_owned, organization_owner, owner_of, restored_principal
from ledger.prepare import Prepared, prepare
from ledger.rules import attachments_of
from ledger.schema.identity import (
    ORGANIZATION,
    PARAMETERS,
    PRINCIPAL,
    SUSPENSION,
    PatientRegister,
    SuspensionEntry,
)
from ledger.schema.identity_change import ChangeStep, IdentityApprove, PatientJoin
from ledger.schema.person import PatientMerge, PatientSeparate
from ledger.schema.record import CategoryOpen, RecordPut
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.state import decoded
from ledger.switch import RETIRED_VERSION
from ledger.versions import RULE_SETS
from tests.support.encryption import hybrid_key
from tests.support.signatures import BLANK_SIGNATURE

START_MS = 1_700_000_000_000
BLOCK_MS = 1_000
GENERAL = b"general".ljust(16, b".")
ENCRYPTION = hybrid_key(b"e" * 32)


class DictState:
    """A `StateReader` backed by a dict."""

    _index: tuple[list[bytes], list[bytes]] = ([], [])
    """The keys at the last scan, in the order of `entries` and sorted."""

    def __init__(self, entries: dict[bytes, bytes] | None = None) -> None:
        self.entries = dict(entries or {})

    def get(self, key: bytes) -> bytes | None:
        return self.entries.get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        keys = self._sorted_keys()
        for position in range(bisect_left(keys, max(prefix, after + b"\0")), len(keys)):
            if not (key := keys[position]).startswith(prefix):
                return
            yield key, self.entries[key]

    def _sorted_keys(self) -> list[bytes]:
        """Compares the keys on every call, because tests also change `entries` directly."""
        current, (known, ordered) = list(self.entries), self._index
        if current[: len(known)] != known:
            ordered = sorted(current)
        elif added := current[len(known) :]:
            ordered = sorted(ordered + added)
        self._index = current, ordered
        return ordered

    def apply(self, writes: dict[bytes, bytes | None]) -> None:
        for key, value in writes.items():
            if value is None:
                self.entries.pop(key, None)
            else:
                self.entries[key] = value


class FrozenState(DictState):
    """A copy of `entries` that must not change, so that scans are fast even if it is large."""

    def __init__(self, entries: dict[bytes, bytes]) -> None:
        super().__init__(entries)
        self._keys = sorted(entries)

    def _sorted_keys(self) -> list[bytes]:
        return self._keys


class CountingState(DictState):
    """Counts lookups, scans and scanned entries."""

    reads = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        self.reads += 1
        for pair in super().scan(prefix, after):
            self.reads += 1
            yield pair


def person(name: str) -> bytes:
    """Derives a principal id from a name. A name like "restored x" is for a restore card, and
    "x admin" and "x service" are for the card of the member x."""
    if name.startswith("restored "):
        return restored_principal(genesis().hash, key(name).public)
    derived = sha256(name.encode()).digest()[:16]
    member, _, use = name.partition(" ")
    return member_owned(derived, member) if use in {"admin", "service"} else derived


def key(name: str) -> SigningKey:
    """Derives a signing key from a name."""
    return SigningKey(sha256(b"key of " + name.encode()).digest())


def digest(text: str) -> bytes:
    """Derives a 32-byte hash or commitment from a text."""
    return sha256(text.encode()).digest()


def principal(name: str, kind: PrincipalKind) -> GenesisPrincipal:
    return GenesisPrincipal(person(name), kind, key(name).public, ENCRYPTION)


def member(name: str, role: Role, *principals: GenesisPrincipal) -> Member:
    certificate = transport_certificate(key(f"{name} connects"))
    node = NodeEntry(key(f"{name} votes").public, certificate, ("127.0.0.1:7000",))
    return Member(name, name.title(), role, ENCRYPTION, principals, node)


def members() -> tuple[Member, ...]:
    """Returns two hospitals, a wholesaler and a regulator without a node. "admin-b" is hospital B's
    administrator, and so on."""
    return (
        member(
            "hospital-a",
            "hospital",
            principal("admin-a", "administrator"),
            principal("doctor-a", "clinician"),
            principal("nurse-a", "clinician"),
            principal("gateway-a", "service"),
            principal("sensor-a", "device"),
            principal("auditor-a", "auditor"),
            principal("guardian-a", "proxy"),
        ),
        member(
            "hospital-b",
            "hospital",
            principal("admin-b", "administrator"),
            principal("doctor-b", "clinician"),
            principal("nurse-b", "clinician"),
            principal("gateway-b", "service"),
            principal("auditor-b", "auditor"),
        ),
        Member(
            "regulator",
            "Regulator",
            "regulator",
            ENCRYPTION,
            (
                principal("admin-r", "administrator"),
                principal("auditor-r", "auditor"),
            ),
            None,
        ),
        member(
            "wholesaler",
            "wholesaler",
            principal("admin-w", "administrator"),
            principal("gateway-w", "service"),
        ),
    )


def with_rules(parameters: Parameters | None) -> Parameters:
    """Returns `parameters` with the newest released rules, unless they name a version."""
    parameters = parameters or Parameters()
    if parameters.rules_version == RETIRED_VERSION:
        return replace(parameters, rules_version=3)
    return parameters


def genesis(parameters: Parameters | None = None) -> Genesis:
    return Genesis("net", START_MS, with_rules(parameters), members(), "hospital-a")


class Harness:
    """An in-memory ledger. `submit` commits one transaction per block, and `commit` several."""

    def __init__(self, parameters: Parameters | None = None) -> None:
        self.parameters = with_rules(parameters)
        self.state = DictState(dict(genesis_writes(genesis(self.parameters))))
        self.height = 0
        self.timestamp_ms = START_MS
        self.stands_still = False
        self._nonces = count()

    @property
    def next_block(self) -> BlockContext:
        step_ms = 1 if self.stands_still else BLOCK_MS
        return BlockContext(self.height + 1, self.timestamp_ms + step_ms, self.stands_still)

    def transaction(self, sender: str, *actions: Action, valid_for_ms: int = 60_000) -> Transaction:
        """Builds a transaction that lists exactly the attachments that its actions reference."""
        rules = RULE_SETS[max(RULE_SETS)].rules
        named = dict.fromkeys(
            attachment for action in actions for _, attachment in attachments_of(action, rules)
        )
        return Transaction(
            person(sender),
            next(self._nonces).to_bytes(16, "big"),
            self.next_block.timestamp_ms + valid_for_ms,
            tuple(ACTION.encode(action) for action in actions),
            tuple(AttachmentRef(attachment, 100) for attachment in named),
        )

    def prepared(
        self,
        sender: str,
        *actions: Action,
        approvals: Sequence[tuple[str, SigningKey]] = (),
        valid_for_ms: int = 60_000,
    ) -> Prepared:
        body = self.transaction(sender, *actions, valid_for_ms=valid_for_ms)
        cosigners = [(person(who), by.public) for who, by in approvals]
        return prepare(encoded(body, *cosigners), self.parameters)

    def submit(
        self,
        sender: str,
        *actions: Action,
        approvals: Sequence[tuple[str, SigningKey]] = (),
    ) -> Result:
        """Commits a transaction in the next block and returns its result. If the sender may not
        send it, the block stays empty, and the result is the node's reason for refusing it."""
        prepared = self.prepared(sender, *actions, approvals=approvals)
        try:
            admissible(self.state, self.next_block, prepared)
            check_standing(decoded(self.state), self.next_block, prepared)
        except Rejected as error:
            self.commit()
            return Result(error.code, error.field)
        (result,) = self.commit(prepared).results
        return result

    def bars(self, action: Action, *senders: str) -> bool:
        """Returns True if `action` is rejected for each sender because of the sender's kind."""
        barred = Result("sender.wrong_kind", "actions[0].type")
        return all(self.submit(each, action) == barred for each in senders)

    def commit(self, *transactions: Prepared) -> Execution:
        """Commits a block."""
        block = self.next_block
        execution = execute(self.state, block, transactions)
        self.state.apply(execution.writes)
        if PARAMETERS.key() in execution.writes:
            self.parameters = queries.parameters(self.state)
        self.height, self.timestamp_ms = block.height, block.timestamp_ms
        return execution

    def set_parameters(self, **values: int) -> None:
        """Writes parameters directly to the state, even outside their ranges."""
        self.parameters = replace(self.parameters, **values)
        self.state.entries[PARAMETERS.key()] = PARAMETERS.encode(self.parameters)

    def set_role(self, member: str, role: str) -> None:
        """Writes a member's role directly to the state."""
        name = ORGANIZATION.key(member)
        entry = ORGANIZATION.decode(self.state.entries[name])
        self.state.entries[name] = ORGANIZATION.encode(replace(entry, role=role))

    def suspend(self, subject: bytes) -> None:
        """Blocks a principal, or suspends an organization by its owner id, as a vote would."""
        if (staff := PRINCIPAL.get(decoded(self.state), subject)) is not None:
            blocked = replace(staff, blocked=True)
            self.state.entries[PRINCIPAL.key(subject)] = PRINCIPAL.encode(blocked)
            return
        entry = SuspensionEntry(self.timestamp_ms)
        self.state.entries[SUSPENSION.key(subject)] = SUSPENSION.encode(entry)

    def pass_time(self, ms: int) -> None:
        """Delays the next block by `ms`."""
        self.timestamp_ms += ms

    def register(self, patient: str, registrar: str = "gateway-a") -> Result:
        """Registers a patient with keys, whose general category has the id `GENERAL`."""
        (result,) = self.commit(self.registering(patient, registrar)).results
        return result

    def registering(self, patient: str, registrar: str = "gateway-a", *more: Action) -> Prepared:
        """Returns a transaction that registers a patient, gives them keys and then does `more`."""
        keys = first_keys(
            patient, registrar.replace("gateway", "doctor").replace("service", "nurse")
        )
        officer = self.officer_of(registrar)
        actions = (registration(patient), keys, IdentityApprove(keys.change, person(officer)))
        signers = [(each, key(each)) for each in (patient, officer)]
        return self.prepared(registrar, *actions, *more, approvals=signers)

    def officer_of(self, staff: str) -> str:
        """Returns the privacy officer of the organization of `staff`, or else the regulator's."""
        entry = queries.principal(self.state, person(staff))
        member = "regulator" if entry is None else entry.organization
        names = (f"auditor-{member[-1]}", f"{member}-auditor")
        found = (name for name in names if queries.principal(self.state, person(name)))
        return next(found, "auditor-r")

    def approved(self, sender: str, proposal: ChangeStep, *signers: str) -> Result:
        """Proposes an identity change, co-signed by the hospital's officer and by `signers`. The
        patients who co-sign agree to it, so that it needs no waiting period."""
        officer = self.officer_of(sender)
        approvals = [(each, key(each)) for each in (officer, *signers)]
        approval = IdentityApprove(proposal.change, person(officer))
        return self.submit(sender, proposal, approval, approvals=approvals)

    def give_keys(
        self, sender: str, proposal: PatientActivate | RecoveryOpen, phone: str
    ) -> Result:
        """Proposes and approves the keys of `phone`, and so starts the waiting period."""
        officer = self.officer_of(sender)
        approval = IdentityApprove(proposal.change, person(officer))
        signed = encoded(
            self.transaction(sender, proposal, approval),
            (person(officer), key(officer).public),
            (owner_of(proposal.change), key(phone).public),
        )
        return self.commit(prepare(signed, self.parameters)).results[0]


def encoded(transaction: Transaction, *cosigners: tuple[bytes, bytes]) -> bytes:
    """Encodes a transaction with dummy signatures, which the ledger does not check. Each co-signer
    is a principal and a public key."""
    approvals = tuple(Approval(*each, BLANK_SIGNATURE) for each in cosigners)
    return SIGNED.encode(SignedTransaction(BODY.encode(transaction), approvals, BLANK_SIGNATURE))


def registration(patient: str) -> PatientRegister:
    return PatientRegister(person(patient), GENERAL, digest(f"seals {patient}"))


def first_keys(patient: str, actor: str = "doctor-a") -> PatientActivate:
    return PatientActivate(new_change(patient), person(actor), key(patient).public, ENCRYPTION)


def recovery(patient: str, phone: str, actor: str = "doctor-a") -> RecoveryOpen:
    change = new_change(patient, phone, actor)
    return RecoveryOpen(change, person(actor), key(phone).public, hybrid_key(b"n" * 32))


def merger(patient: str, into: str, actor: str | None = "doctor-a", name: str = "") -> PatientMerge:
    change = new_change(patient, "merge", into, name)
    return PatientMerge(change, None if actor is None else person(actor), person(into))


def join_proposal(patient: str, into: str, actor: str = "doctor-b", name: str = "") -> PatientJoin:
    return PatientJoin(new_change(patient, "join", into, name), person(actor), person(into), ())


def separation(
    patient: str, other: str, *records: bytes, actor: str = "doctor-a", name: str = ""
) -> PatientSeparate:
    change = new_change(patient, "separation", other, name)
    return PatientSeparate(change, person(actor), person(other), tuple(sorted(records)))


def new_change(patient: str, *names: str) -> bytes:
    """Derives the id of a patient's identity change from `names`."""
    return record_of(patient, " ".join(("change", *names)))


def record_of(patient: str, name: str) -> bytes:
    """Returns the id of a patient's record."""
    return person(patient) + person(name)


def record_by(organization: str, name: str) -> bytes:
    """Returns the id of an organization's record."""
    return organization_owner(organization) + person(name)


def put(record: bytes, content: str = "content", category: bytes = GENERAL) -> RecordPut:
    return RecordPut(record, category, 0, digest(content), digest(f"commitment {content}"))


def opening(owner: bytes, category: bytes = GENERAL) -> CategoryOpen:
    return CategoryOpen(owner, category, digest("seals"))
