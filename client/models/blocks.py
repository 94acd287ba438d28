"""Responses about transactions, blocks, attachments and state entries."""

from chain.block import Header, Result
from chain.certificate import Certificate
from chain.codec import Record
from chain.lineage import Lineage
from chain.state_proof import StateProof
from chain.transaction import SignedTransaction
from chain.types import Hash, Height, MemberId, PrincipalId, TransactionId, Unsigned
from client.models.paging import AboutGoods, HexBytes
from client.models.patients import ExplainedExemption


class AcceptedTransaction(Record, frozen=True):
    """A transaction that the node has queued. `status` is always `accepted`."""

    id: TransactionId
    status: str


class CommittedTransaction(Record, frozen=True):
    """A committed transaction with its receipt. If the transaction adds a consent that denies
    access, `exemptions` lists the kinds of access that the denial does not block."""

    id: TransactionId
    height: Height
    index: Unsigned
    result: Result
    receipt: bytes
    exemptions: tuple[ExplainedExemption, ...]


class TransactionStatus(Record, frozen=True):
    """A transaction's `status`: `committed`, `pending` or `unknown`. The remaining fields are null
    until the transaction is committed."""

    id: TransactionId
    status: str
    height: Height | None = None
    index: Unsigned | None = None
    result: Result | None = None


class TransactionReceipt(Record, frozen=True):
    """A receipt in its canonical encoding. A client that asks for MessagePack gets only those
    bytes."""

    id: TransactionId
    receipt: bytes


class BlockTransaction(Record, frozen=True):
    """A transaction in a block, with its result."""

    id: TransactionId
    result: Result
    transaction: SignedTransaction


class RejectionCount(Record, frozen=True):
    """The number of transactions in a block that were rejected with `code`."""

    code: str
    count: Unsigned


class BlockSummary(Record, frozen=True):
    """A block header with its transaction count, which includes rejected transactions.

    `view` and `signers` come from this node's certificate; the genesis block has none. A
    certificate needs only a quorum, so a validator missing from `signers` may still have voted.
    """

    hash: Hash
    header: Header
    view: Unsigned | None
    signers: tuple[MemberId, ...]
    transactions: Unsigned
    rejected: tuple[RejectionCount, ...]


class BlockDetails(Record, frozen=True):
    """A block with its certificate (null for genesis) and results. If the validator set changes
    after this block, `next_validators` is the canonical encoding of the new set."""

    hash: Hash
    header: Header
    certificate: Certificate | None
    transactions: tuple[BlockTransaction, ...]
    next_validators: bytes | None


class StateEntry(Record, frozen=True):
    """The value of a state key, or null if the key is absent.

    `proof` links the value or its absence to `header.state_root`, `certificate` shows that a quorum
    signed the header (null at genesis), and `lineage` links those validators to the genesis file.
    All three are null unless a proof was requested.
    """

    key: HexBytes
    value: bytes | None
    header: Header
    proof: StateProof | None
    certificate: Certificate | None
    lineage: Lineage | None


class StoredAttachment(Record, frozen=True):
    """An uploaded attachment. The node eventually deletes it if no transaction refers to it."""

    hash: Hash
    size: Unsigned


class TransactionPosition(Record, frozen=True):
    """The position of a committed transaction on the chain."""

    id: TransactionId
    height: Height
    index: Unsigned


class PatientAlertEvent(Record, frozen=True):
    """A notification about an action on a patient's data. `subject` is the ID of the entry that it
    concerns, such as a consent or a logged access."""

    kind: str
    patient: PrincipalId
    subject: HexBytes
    transaction: TransactionPosition


class GoodsAlertEvent(AboutGoods, frozen=True):
    """A notification about a supply chain action. If the ledger rejected the action, `kind` starts
    with `rejected.` or is `shipment.unannounced`, and `code` gives the reason.

    `subject` is the ID of a recall, a suspect report, or a request that a manufacturer verify a
    pack. `things` are the affected items, lots and products.
    """

    kind: str
    code: str
    subject: HexBytes | None
    things: tuple[str, ...]
    organization: MemberId
    sender: PrincipalId
    transaction: TransactionPosition
