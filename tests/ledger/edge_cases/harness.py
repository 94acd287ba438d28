"""An in-memory test network whose transactions have real signatures.

A scenario is a generator of steps, and receives the block time after each. Its last step is the
example under test, and the earlier ones set it up.
"""

from collections.abc import Generator
from contextlib import suppress
from itertools import count
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from chain.card import sign_card
from chain.errors import InvalidMessage, Rejected
from chain.genesis import Genesis, Member, NodeEntry, Parameters
from chain.keys import ED25519, SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transaction import (
    BODY,
    SIGNED,
    Approval,
    AttachmentRef,
    Transaction,
    approval_payload,
    sign_transaction,
)
from chain.transport import transport_certificate
from chain.types import PrincipalKind, Role
from ledger.access.local_log import next_head
from ledger.actions import Action
from ledger.execute import check
from ledger.genesis import genesis_writes
from ledger.ids import owner_of
from ledger.prepare import check_embedded_signatures, prepare
from ledger.schema.consent import AccessLog
from ledger.schema.consortium import (
    NodeAnnounce,
    OrganizationAdmit,
    OrganizationRestore,
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
)
from ledger.schema.fields import Deferred
from ledger.schema.record import KeyGrant
from ledger.schema.recovery import KeyReseal
from tests.ledger.governance_harness import keys_of
from tests.ledger.harness import (
    ENCRYPTION,
    START_MS,
    DictState,
    Harness,
    key,
    principal,
)
from tests.ledger.supply.harness import SupplyHarness

ROLES: Final[dict[str, Role]] = {
    "hospital-a": "hospital",
    "hospital-b": "hospital",
    "manufacturer": "manufacturer",
    "pharmacy": "pharmacy",
    "regulator": "regulator",
    "wholesaler": "wholesaler",
}
KINDS: Final[dict[str, PrincipalKind]] = {
    "admin": "administrator",
    "auditor": "auditor",
    "logger": "device",
    "nurse": "clinician",
    "service": "service",
}
"""Every organization has one principal of each kind: "hospital-a-nurse" is a clinician."""
SUSPENDED: Final = "pharmacy"
OBSERVER: Final = "regulator"
"""A member that has announced a node but is not a validator."""
NEWCOMER: Final = "laboratory"
LEAVING, FORMER = "closing-clinic", "closed-clinic"
"""Two clinics that are not validators. The second has left, with hospital B as its successor."""
GTIN, COLD = "09521141012345", "09521141012352"
SHORT_DELAY_MS: Final = 10
HOUR_MS: Final = 3_600_000


class Step(NamedTuple):
    """A transaction to send. `cosigners` maps a field of the last action, which begins with a
    principal's id, to a key."""

    sender: str
    actions: tuple[Action, ...]
    cosigners: dict[str, SigningKey]
    is_example: bool = False


Scenario: TypeAlias = Generator[Step, int]


def by(sender: str, *actions: Action, **cosigners: SigningKey) -> Step:
    return Step(sender, actions, cosigners)


def example(sender: str, *actions: Action, **cosigners: SigningKey) -> Step:
    """Marks a step as the example. Its last action is the one under test."""
    return Step(sender, actions, cosigners, is_example=True)


class EdgeCaseHarness(SupplyHarness):
    """`SupplyHarness` with the members of a test network, and real signatures."""

    def __init__(self) -> None:
        Harness.__init__(self, Parameters(transfer_days=14))
        genesis = Genesis("net", START_MS, self.parameters, members(), "hospital-a")
        self.genesis_hash = genesis.hash
        self.state = DictState(dict(genesis_writes(genesis)))
        self._events = count()
        self.local_head = bytes(32)
        """The committed head of hospital A's local log."""
        self.contents: dict[bytes, bytes] = {}
        """Attachment contents by hash, for tests on real nodes."""
        self.inherited: tuple[KeyGrant | KeyReseal, ...] = ()
        """The key grants that the former member left unsigned."""
        self.gateways: dict[str, tuple[bytes, SigningKey]] = {}
        """The ids and keys that sign in place of the scenarios' gateways, on real nodes."""
        self.valid_for_ms = 60_000

    def signed(self, step: Step) -> bytes:
        """Returns the signed and encoded transaction."""
        actions = map(self._resigned, step.actions)
        bare = self.transaction(step.sender, *actions, valid_for_ms=self.valid_for_ms)
        refs = tuple(
            AttachmentRef(each.hash, len(self.contents.get(each.hash, b"?")))
            for each in bare.attachments
        )
        sender, signing_key = self.gateways.get(step.sender) or (bare.sender, key(step.sender))
        whole = Transaction(sender, bare.nonce, bare.valid_until_ms, bare.actions, refs)
        payload = approval_payload(self.genesis_hash, BODY.encode(whole))
        approvals = tuple(
            Approval(
                owner_of(getattr(step.actions[-1], field)), each.public, each.sign_raw(payload)
            )
            for field, each in step.cosigners.items()
        )
        return SIGNED.encode(sign_transaction(whole, signing_key, self.genesis_hash, approvals))

    def _resigned(self, action: Action) -> Action:
        """Recomputes the signatures and hashes that cover fields which a test may have changed."""
        match action:
            case NodeAnnounce():
                return replace(action, readiness=self._signed_readiness(action.readiness))
            case ProposalVote() | ProposalRecount():
                return replace(
                    action, readiness=tuple(map(self._signed_readiness, action.readiness))
                )
            case ProposalOpen(
                subject=OrganizationAdmit(card=card) | OrganizationRestore(card=card)
            ) if card.signatures == TO_SIGN:
                # A modified key cannot sign, so the card is sent unchanged.
                with suppress(KeyError):
                    card = sign_card(card.member, keys_of(NEWCOMER))
                return replace(action, subject=replace(action.subject, card=card))
            case AccessLog(deferred=Deferred(head=head) as deferred) if head == UNSIGNED[:32]:
                return replace(action, deferred=replace(deferred, head=next_head(action, deferred)))
            case _:
                return action

    def _signed_readiness(self, signed: SignedReadiness) -> SignedReadiness:
        node = key(f"{OBSERVER} votes")
        if signed.signature != UNSIGNED or signed.readiness.consensus_key != node.public:
            return signed
        return sign_readiness(signed.readiness, node, self.genesis_hash)

    def outcome(self, step: Step) -> str:
        """Returns the code with which a node would reject the transaction now, or "ok"."""
        try:
            prepared = prepare(self.signed(step), self.parameters)
            check_embedded_signatures(prepared, self.genesis_hash)
            check(self.state, self.next_block, prepared)
        except (InvalidMessage, Rejected) as rejection:
            return rejection.code
        return "ok"

    def run_until_example(self, scenario: Scenario) -> Step:
        """Commits the setup steps and returns the example."""
        step = next(scenario)
        while not step.is_example:
            self.apply(step)
            step = scenario.send(self.timestamp_ms)
        return step

    def apply(self, step: Step) -> None:
        """Commits a step that must succeed."""
        assert self.outcome(step) == "ok", f"{self.outcome(step)}: {step}"
        self.commit(prepare(self.signed(step), self.parameters))


def members() -> tuple[Member, ...]:
    return tuple(
        Member(
            name,
            name.title(),
            role,
            ENCRYPTION,
            tuple(principal(f"{name}-{word}", kind) for word, kind in KINDS.items()),
            None if name in {SUSPENDED, OBSERVER} else node_of(name),
            ("0000", "9521141") if name == "manufacturer" else (),
        )
        for name, role in ROLES.items()
    )


def node_of(member: str) -> NodeEntry:
    certificate = transport_certificate(key(f"{member} connects"))
    return NodeEntry(key(f"{member} votes").public, certificate, ("127.0.0.1:1",))


UNSIGNED: Final = ED25519 + b"to be signed".ljust(64)
TO_SIGN: Final = (UNSIGNED,) * 4
"""A placeholder for the newcomer's card signatures, which `EdgeCaseHarness.signed` fills in."""


def readiness(harness: Harness) -> SignedReadiness:
    """Returns the observer's readiness statement, which `EdgeCaseHarness.signed` signs."""
    public = key(f"{OBSERVER} votes").public
    at_ms = harness.next_block.timestamp_ms
    return SignedReadiness(Readiness(OBSERVER, public, harness.height, at_ms, 3), UNSIGNED)
