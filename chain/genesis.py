"""Genesis: the initial members, parameters and validators of a consortium.

The genesis hash (SHA-256 of the canonical encoding) is part of everything signed on the network, so
it also identifies the network.
"""

from collections.abc import Iterable
from functools import cached_property
from hashlib import sha256
from itertools import pairwise
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from chain.block import BLOCK_TRANSACTIONS_MAX
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import EncryptionKey, check_encryption_key, check_public_key
from chain.text import check_text
from chain.transaction import (
    ACTIONS_MAX,
    ATTACHMENTS_MAX,
    INLINE_ATTACHMENT_BYTES_MAX,
    TRANSACTION_BYTES_MAX,
)
from chain.transport import check_address, check_transport_certificate
from chain.types import (
    DAY_MS,
    HOUR_MS,
    ChainId,
    MemberId,
    Milliseconds,
    PrincipalId,
    PrincipalKind,
    PublicKey,
    Role,
    Unsigned,
)
from chain.validators import Validator, ValidatorSet

GENESIS_BYTES_MAX: Final = 4 << 20
MEMBERS_MAX: Final = 1_000
Positive = Annotated[int, Meta(ge=1, le=2**53)]
Switch = Annotated[int, Meta(ge=0, le=1)]


class Parameters(Record, frozen=True, array_like=False):
    """The consortium's limits and timeouts. `PARAMETER_RANGES` lists those open to a vote.

    `rules_version` changes only when the members activate new rules.

    The encoding names only the values that differ from these defaults, so a new parameter changes
    neither the genesis hash nor the state.
    """

    rules_version: Positive = 1
    actions_max: Unsigned = 512
    attachments_max: Unsigned = 1_024
    transaction_bytes_max: Unsigned = 262_144
    transaction_weight_max: Unsigned = 2_048
    inline_attachment_bytes_max: Unsigned = 262_144
    attachment_bytes_max: Unsigned = 1 << 30
    validity_ms_max: Unsigned = 3_600_000
    block_bytes_max: Unsigned = 2 << 20
    block_transactions_max: Unsigned = 1_024
    block_weight_max: Unsigned = 2_048
    key_overlap_ms_max: Unsigned = 2_592_000_000
    term_blocks: Unsigned = 1_000
    timeout_base_ms: Unsigned = 1_000
    timeout_ms_max: Unsigned = 30_000
    idle_timeout_ms: Unsigned = 5_000
    censorship_ms: Unsigned = 5_000
    timestamp_drift_ms_max: Unsigned = 10_000
    recovery_wait_ms: Unsigned = 259_200_000
    retention_ms: Unsigned = 0
    emergency_ms: Unsigned = 4 * HOUR_MS
    emergency_review_ms: Unsigned = 7 * DAY_MS
    emergencies_max: Unsigned = 500
    research_opt_out: Switch = 0
    duty_to_treat: Switch = 1
    emergency_beyond_summary: Switch = 0
    second_person_waived: Switch = 0
    discoveries_max: Unsigned = 500
    transfer_days: Unsigned = 0


class Range(NamedTuple):
    """A consortium parameter's lowest and highest allowed values, and its description."""

    lowest: int
    highest: int
    meaning: str


# No value in these ranges may halt the chain or disable a safety function. The lower bounds admit
# the largest vote, recall, key rotation and gateway batch. The upper bounds of timeout_base_ms,
# censorship_ms and timestamp_drift_ms_max add up to less than the validity of a gateway's
# transactions, which a faulty primary could otherwise keep out of the chain until they expire.
PARAMETER_RANGES: Final = {
    "actions_max": Range(64, ACTIONS_MAX, "maximum actions per transaction"),
    "attachments_max": Range(64, ATTACHMENTS_MAX, "maximum attachments per transaction"),
    "transaction_bytes_max": Range(262_144, TRANSACTION_BYTES_MAX, "maximum size of a transaction"),
    "transaction_weight_max": Range(1_024, 16_384, "maximum state writes per transaction"),
    "inline_attachment_bytes_max": Range(
        65_536, INLINE_ATTACHMENT_BYTES_MAX, "maximum attachment bytes sent with a transaction"
    ),
    "attachment_bytes_max": Range(1_280 << 10, 1 << 30, "maximum size of an attachment"),
    "validity_ms_max": Range(3_600_000, 86_400_000, "how long a transaction may be valid"),
    "block_bytes_max": Range(TRANSACTION_BYTES_MAX, 8 << 20, "maximum size of a block"),
    "block_transactions_max": Range(1, BLOCK_TRANSACTIONS_MAX, "maximum transactions per block"),
    "block_weight_max": Range(1_024, 32_768, "maximum state writes per block"),
    "key_overlap_ms_max": Range(3_600_000, 366 * DAY_MS, "how long a replaced key may stay valid"),
    "term_blocks": Range(1, 1_000_000, "blocks that one primary proposes in a row"),
    "timeout_base_ms": Range(100, 15_000, "timeout of the first attempt to decide a block"),
    "timeout_ms_max": Range(5_000, 600_000, "longest timeout of an attempt to decide a block"),
    "idle_timeout_ms": Range(2_000, 600_000, "how long an idle primary may be silent"),
    "censorship_ms": Range(1_000, 15_000, "how long a primary may leave a transaction out"),
    "timestamp_drift_ms_max": Range(5_000, 20_000, "allowed drift of a block's timestamp"),
    "recovery_wait_ms": Range(DAY_MS, 30 * DAY_MS, "how long a patient can object to new keys"),
    "retention_ms": Range(0, 150 * 366 * DAY_MS, "how long a member's records cannot be erased"),
    "emergency_ms": Range(HOUR_MS, DAY_MS, "how long emergency access lasts"),
    "emergency_review_ms": Range(DAY_MS, 30 * DAY_MS, "time allowed to review an emergency"),
    "transfer_days": Range(0, 90, "how many days a transfer shares a record (0: no transfers)"),
    "emergencies_max": Range(50, 100_000, "maximum emergencies per member and day"),
    "discoveries_max": Range(50, 100_000, "maximum patient searches per member, purpose and day"),
}
"""The allowed range and the description of each parameter that a vote can change, by name."""
FIXED_PARAMETERS: Final = {
    "research_opt_out": "members may use their own records for research unless a patient objects",
    "duty_to_treat": "a denied hospital or clinic may still read its own records for treatment",
    "emergency_beyond_summary": "emergency access may cover more than the emergency summary",
    "second_person_waived": "demo wallets and key custodians need no approval (test networks only)",
}
"""What the value 1 means for each switch. Patients rely on these, so no vote can change them."""
TESTNET_PARAMETERS: Final = {"recovery_wait_ms": 60_000, "second_person_waived": 1}
"""The parameter values that a test network uses instead of the defaults. A genesis file may contain
them, although they are outside the ranges that a vote may set."""
_AT_LEAST: Final = {
    "timeout_ms_max": "timeout_base_ms",
    "block_weight_max": "transaction_weight_max",
}


class GenesisPrincipal(Record, frozen=True):
    """A person, device or service of a member, with its keys."""

    id: PrincipalId
    kind: PrincipalKind
    signing_key: PublicKey
    encryption_key: EncryptionKey


class NodeEntry(Record, frozen=True):
    """A member's node: its consensus key, transport certificate and network addresses."""

    consensus_key: PublicKey
    transport_certificate: Annotated[bytes, Meta(min_length=1, max_length=4_096)]
    addresses: Annotated[
        tuple[Annotated[str, Meta(min_length=3, max_length=256)], ...],
        Meta(min_length=1, max_length=4),
    ]


Gs1Prefixes = Annotated[
    tuple[Annotated[str, Meta(pattern=r"^[0-9]{4,12}\Z")], ...], Meta(max_length=32)
]
"""The GS1 company prefixes under which a member may register GLNs, GTINs and other GS1 keys."""


class Member(Record, frozen=True):
    """An organization as described by its card. In genesis, a member with a node is a validator."""

    id: MemberId
    name: Annotated[str, Meta(min_length=1, max_length=128)]
    role: Role
    encryption_key: EncryptionKey
    principals: Annotated[tuple[GenesisPrincipal, ...], Meta(min_length=1, max_length=1_000)]
    node: NodeEntry | None
    gs1_prefixes: Gs1Prefixes = ()


class Genesis(Record, frozen=True, dict=True, gc=True):
    """The content of the genesis file. `first_proposer` is the member that proposes the first
    block."""

    chain_id: ChainId
    time_ms: Milliseconds
    parameters: Parameters
    members: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=MEMBERS_MAX)]
    first_proposer: MemberId

    @cached_property
    def hash(self) -> bytes:
        """The genesis hash, which identifies the network."""
        return sha256(GENESIS.encode(self)).digest()

    @cached_property
    def validators(self) -> ValidatorSet:
        return ValidatorSet(
            tuple(
                Validator(member.id, member.node.consensus_key)
                for member in self.members
                if member.node is not None
            )
        )


GENESIS: Final = Codec[Genesis](Genesis, name="genesis", bytes_max=GENESIS_BYTES_MAX)
MEMBER: Final = Codec[Member](Member, name="member", bytes_max=65_536)


def check_genesis(genesis: Genesis) -> None:
    """Raises `InvalidMessage` naming the bad field unless a network can start from `genesis`."""
    parameters = genesis.parameters
    check_parameters(parameters)
    ids = [member.id for member in genesis.members]
    if ids != sorted(set(ids)):
        raise InvalidMessage("genesis.members", "members", "member IDs must be sorted and unique")
    principals: set[bytes] = set()
    for index, member in enumerate(genesis.members):
        check_member(member, f"members[{index}]", principals)
    certificates = [member.node.transport_certificate for member in genesis.members if member.node]
    if len(set(certificates)) != len(certificates):
        raise InvalidMessage(
            "genesis.repeated_certificate", "members", "two nodes share a certificate"
        )
    if prefixes_overlap(prefix for member in genesis.members for prefix in member.gs1_prefixes):
        cause = "a GS1 company prefix repeats or begins with another one"
        raise InvalidMessage("genesis.prefixes_overlap", "members", cause)
    if genesis.first_proposer not in genesis.validators:
        raise InvalidMessage("genesis.proposer", "first_proposer", "must be a validator")


def prefixes_overlap(prefixes: Iterable[str]) -> bool:
    """Returns True if the GS1 company prefixes are ambiguous, because one begins with another."""
    return any(longer.startswith(shorter) for shorter, longer in pairwise(sorted(prefixes)))


def check_parameters(parameters: Parameters) -> None:
    """Raises `InvalidMessage` naming a parameter that is outside its allowed range."""
    for name, (lowest, highest, _) in PARAMETER_RANGES.items():
        value = getattr(parameters, name)
        if name in _AT_LEAST and value < getattr(parameters, _AT_LEAST[name]):
            cause = f"must be at least {_AT_LEAST[name]}"
        elif not lowest <= value <= highest and value != TESTNET_PARAMETERS.get(name):
            cause = f"must be between {lowest} and {highest}"
        else:
            continue
        raise InvalidMessage("parameters.out_of_range", f"parameters.{name}", cause)


def check_node(node: NodeEntry, field: str) -> None:
    """Raises `InvalidMessage` unless the node's key, certificate and addresses are valid."""
    check_public_key(node.consensus_key, f"{field}.consensus_key")
    check_transport_certificate(node.transport_certificate, f"{field}.transport_certificate")
    for index, address in enumerate(node.addresses):
        check_address(address, f"{field}.addresses[{index}]")


def check_member(member: Member, field: str, principals: set[bytes]) -> None:
    """Raises `InvalidMessage` unless the member's name, keys and node are valid. `principals` is
    the set of IDs already in use; this member's IDs are added to it."""
    check_text(member.name, f"{field}.name")
    if member.node is not None:
        check_node(member.node, f"{field}.node")
    check_encryption_key(member.encryption_key, f"{field}.encryption_key")
    for index, principal in enumerate(member.principals):
        pointer = f"{field}.principals[{index}]"
        if principal.id in principals:
            raise InvalidMessage("genesis.repeated_principal", f"{pointer}.id")
        principals.add(principal.id)
        check_public_key(principal.signing_key, f"{pointer}.signing_key")
        check_encryption_key(principal.encryption_key, f"{pointer}.encryption_key")
    if not any(principal.kind == "administrator" for principal in member.principals):
        raise InvalidMessage(
            "genesis.no_administrator", f"{field}.principals", "every member needs an administrator"
        )
