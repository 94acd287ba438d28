"""The frame kinds, and the messages of the bulk channel with their limits.

Transactions, attachments, blocks and certificates are opaque bytes at this layer. A request for
blocks or attachments has a number that its response repeats.
"""

from enum import IntEnum
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from chain.block import BLOCK_BYTES_MAX
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.transaction import ATTACHMENTS_MAX, INLINE_ATTACHMENT_BYTES_MAX, TRANSACTION_BYTES_MAX
from chain.types import BlockHash, Hash, Height, Nonce, TransactionId, Unsigned, VersionName
from p2p.limits import BULK_FRAME_BYTES_MAX

BATCH_TRANSACTIONS_MAX: Final = 4_096
ANNOUNCED_IDS_MAX: Final = 4_096
RANGE_BLOCKS_MAX: Final = 512
CERTIFICATE_BYTES_MAX: Final = 65_536
ASKED_ATTACHMENTS_MAX: Final = 1_000
EVIDENCE_ITEMS_MAX: Final = 64
EVIDENCE_BYTES_MAX: Final = 1_024
REPORTED_ERASURES_MAX: Final = 256
REPORTED_POSITIONS_MAX: Final = 1_024
DAYS_LEFT_MAX: Final = 36_500
CHUNK_BYTES_MAX: Final = 4 << 20
"""The maximum number of bytes of attachment content in one response to a peer."""


class Kind(IntEnum):
    """The byte that identifies a frame's message type. Values below `frames.FIRST_KIND` are
    reserved."""

    PACKET = 16
    """A `consensus.messages.Packet`, sent on the consensus channel."""
    TRANSACTIONS = 32
    ANNOUNCE = 33
    REQUEST = 34
    BLOCK_REQUEST = 48
    BLOCK_BY_HASH_REQUEST = 49
    BLOCK_RANGE = 50
    READ_INDEX_REQUEST = 51
    READ_INDEX_RESPONSE = 52
    ATTACHMENT_REQUEST = 64
    ATTACHMENT_CHUNK = 65
    ATTACHMENT_HAVE = 66
    ATTACHMENT_OFFER = 67
    EVIDENCE = 80
    DISK_REPORT = 96
    REPLICA_REPORT = 97


DROPPABLE_KINDS: Final = frozenset(
    {Kind.ANNOUNCE, Kind.ATTACHMENT_HAVE, Kind.DISK_REPORT, Kind.REPLICA_REPORT}
)
"""The frames that a full send queue drops first, because each is repeated while it matters."""

RequestNumber = Annotated[int, Meta(ge=0, le=2**32 - 1)]
Ids = Annotated[tuple[TransactionId, ...], Meta(min_length=1, max_length=ANNOUNCED_IDS_MAX)]


class TransactionItem(Record, frozen=True):
    """An encoded `SignedTransaction` and its inline attachments, in order."""

    transaction: Annotated[bytes, Meta(min_length=1, max_length=TRANSACTION_BYTES_MAX + 128)]
    attachments: Annotated[
        tuple[Annotated[bytes, Meta(max_length=INLINE_ATTACHMENT_BYTES_MAX)], ...],
        Meta(max_length=ATTACHMENTS_MAX),
    ]

    @property
    def size(self) -> int:
        return len(self.transaction) + sum(map(len, self.attachments))


class TransactionBatch(Record, frozen=True):
    """A message with pending transactions that the receiving node may not have."""

    items: Annotated[
        tuple[TransactionItem, ...], Meta(min_length=1, max_length=BATCH_TRANSACTIONS_MAX)
    ]


class Announce(Record, frozen=True):
    """The IDs of transactions that the sender has."""

    ids: Ids


class Request(Record, frozen=True):
    """A request for transactions by ID. The response is a `TransactionBatch`."""

    ids: Ids


class BlockRequest(Record, frozen=True):
    """Requests up to `limit` certified blocks from `from_height` on. A `BlockRange` answers it."""

    request: RequestNumber
    from_height: Height
    limit: Annotated[int, Meta(ge=1, le=RANGE_BLOCKS_MAX)]


class BlockByHashRequest(Record, frozen=True):
    """A request for a block, decided or not. The response is a `BlockRange`, empty if unknown."""

    request: RequestNumber
    block_hash: BlockHash


class CertifiedBlock(Record, frozen=True):
    """An encoded block and its certificate, which is None if the block is undecided."""

    block: Annotated[bytes, Meta(min_length=1, max_length=BLOCK_BYTES_MAX)]
    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)] | None


class BlockRange(Record, frozen=True):
    """Blocks at consecutive heights. It is empty if the responder has none of them."""

    request: RequestNumber
    blocks: Annotated[tuple[CertifiedBlock, ...], Meta(max_length=RANGE_BLOCKS_MAX)]


class ReadIndexRequest(Record, frozen=True):
    """Asks a validator for the highest height that it has committed or sent a Commit vote for."""

    round: Unsigned


class ReadIndexResponse(Record, frozen=True):
    """The highest height that the sender has committed or sent a Commit vote for."""

    round: Unsigned
    height: Height


class AttachmentRequest(Record, frozen=True):
    """A request for the content of the attachments in `hashes`, up to `length` bytes in total.
    `offset` is the byte position to start at in the first. The response is an `AttachmentChunk`."""

    request: RequestNumber
    hashes: Annotated[tuple[Hash, ...], Meta(min_length=1, max_length=ASKED_ATTACHMENTS_MAX)]
    offset: Annotated[int, Meta(ge=0, le=2**48)]
    length: Annotated[int, Meta(ge=1, le=CHUNK_BYTES_MAX)]


class AttachmentPart(Record, frozen=True):
    """Part of an attachment. `size` is its full size, or None if the responder lacks it."""

    size: Annotated[int, Meta(ge=0, le=2**48)] | None
    content: Annotated[bytes, Meta(max_length=CHUNK_BYTES_MAX)]


class AttachmentChunk(Record, frozen=True):
    """The requested attachments in order, up to the requested size. The last may be truncated."""

    request: RequestNumber
    parts: Annotated[
        tuple[AttachmentPart, ...], Meta(min_length=1, max_length=ASKED_ATTACHMENTS_MAX)
    ]


class AttachmentHave(Record, frozen=True):
    """An announcement of attachments that the sender has on disk."""

    hashes: Annotated[tuple[Hash, ...], Meta(min_length=1, max_length=ANNOUNCED_IDS_MAX)]


class AttachmentOffer(Record, frozen=True):
    """Announces a new attachment, so that peers can copy it before a transaction refers to it."""

    hash: Hash
    size: Annotated[int, Meta(ge=0, lt=2**48)]


class EvidenceShare(Record, frozen=True):
    """Encoded evidence of equivocation that the receiver may lack."""

    items: Annotated[
        tuple[Annotated[bytes, Meta(max_length=EVIDENCE_BYTES_MAX)], ...],
        Meta(min_length=1, max_length=EVIDENCE_ITEMS_MAX),
    ]


DiskLevel = Literal["enough", "scarce", "low", "full"]
"""Free disk space. A node warns at `scarce`, rejects writes at `low` and stops at `full`."""


class DiskReport(Record, frozen=True):
    """A node's report of its free disk space. `days_left` estimates when the node will start
    rejecting writes, and is None if its disk usage has not been seen to grow."""

    level: DiskLevel
    free_percent: Annotated[int, Meta(ge=0, le=100)]
    days_left: Annotated[int, Meta(ge=0, le=DAYS_LEFT_MAX)] | None


_Name = Annotated[str, Meta(max_length=64)]


class ReplicaReport(Record, frozen=True):
    """What a gateway tells the other replicas of its member. No other node gets it.

    `instance` is a random ID that changes on restart, and `works` says that the sender can do
    duties. `positions` has how far each duty has come. `erased` lists the erasures that the sender
    has carried out, and that its member has yet to attest. `problem` is the code of the first
    reason that the sender is not ready, and `files` has a hex hash of each operator's file.
    `latest_issued_ms` is the latest `iat` of any sign-in assertion that it may have accepted.
    """

    instance: Nonce
    works: bool
    positions: Annotated[dict[_Name, Unsigned], Meta(max_length=REPORTED_POSITIONS_MAX)]
    erased: Annotated[tuple[Hash, ...], Meta(max_length=REPORTED_ERASURES_MAX)]
    height: Height
    software: VersionName
    problem: _Name | None
    files: Annotated[dict[_Name, _Name], Meta(max_length=16)]
    latest_issued_ms: Unsigned


BulkMessage = (
    TransactionBatch
    | Announce
    | Request
    | BlockRequest
    | BlockByHashRequest
    | BlockRange
    | ReadIndexRequest
    | ReadIndexResponse
    | AttachmentRequest
    | AttachmentChunk
    | AttachmentHave
    | AttachmentOffer
    | EvidenceShare
    | DiskReport
    | ReplicaReport
)
_IDS_BYTES_MAX: Final = ANNOUNCED_IDS_MAX * 34 + 16

CODECS: Final[dict[Kind, Codec[Any]]] = {
    Kind.TRANSACTIONS: Codec(TransactionBatch, name="transactions", bytes_max=8 << 20),
    Kind.ANNOUNCE: Codec(Announce, name="announce", bytes_max=_IDS_BYTES_MAX),
    Kind.REQUEST: Codec(Request, name="request", bytes_max=_IDS_BYTES_MAX),
    Kind.BLOCK_REQUEST: Codec(BlockRequest, name="block_request", bytes_max=64),
    Kind.BLOCK_BY_HASH_REQUEST: Codec(BlockByHashRequest, name="block_by_hash", bytes_max=64),
    Kind.BLOCK_RANGE: Codec(BlockRange, name="block_range", bytes_max=BULK_FRAME_BYTES_MAX),
    Kind.READ_INDEX_REQUEST: Codec(ReadIndexRequest, name="read_index_request", bytes_max=64),
    Kind.READ_INDEX_RESPONSE: Codec(ReadIndexResponse, name="read_index_response", bytes_max=64),
    Kind.ATTACHMENT_REQUEST: Codec(
        AttachmentRequest, name="attachment_request", bytes_max=ASKED_ATTACHMENTS_MAX * 34 + 64
    ),
    Kind.ATTACHMENT_CHUNK: Codec(
        AttachmentChunk,
        name="attachment_chunk",
        bytes_max=CHUNK_BYTES_MAX + ASKED_ATTACHMENTS_MAX * 24 + 64,
    ),
    Kind.ATTACHMENT_HAVE: Codec(AttachmentHave, name="attachment_have", bytes_max=_IDS_BYTES_MAX),
    Kind.ATTACHMENT_OFFER: Codec(AttachmentOffer, name="attachment_offer", bytes_max=64),
    Kind.EVIDENCE: Codec(
        EvidenceShare, name="evidence", bytes_max=EVIDENCE_ITEMS_MAX * (EVIDENCE_BYTES_MAX + 3) + 16
    ),
    Kind.DISK_REPORT: Codec(DiskReport, name="disk_report", bytes_max=64),
    Kind.REPLICA_REPORT: Codec(ReplicaReport, name="replica_report", bytes_max=128 << 10),
}
_KINDS: Final[dict[type[Record], Kind]] = {
    TransactionBatch: Kind.TRANSACTIONS,
    Announce: Kind.ANNOUNCE,
    Request: Kind.REQUEST,
    BlockRequest: Kind.BLOCK_REQUEST,
    BlockByHashRequest: Kind.BLOCK_BY_HASH_REQUEST,
    BlockRange: Kind.BLOCK_RANGE,
    ReadIndexRequest: Kind.READ_INDEX_REQUEST,
    ReadIndexResponse: Kind.READ_INDEX_RESPONSE,
    AttachmentRequest: Kind.ATTACHMENT_REQUEST,
    AttachmentChunk: Kind.ATTACHMENT_CHUNK,
    AttachmentHave: Kind.ATTACHMENT_HAVE,
    AttachmentOffer: Kind.ATTACHMENT_OFFER,
    EvidenceShare: Kind.EVIDENCE,
    DiskReport: Kind.DISK_REPORT,
    ReplicaReport: Kind.REPLICA_REPORT,
}


def encode(message: BulkMessage) -> tuple[int, bytes]:
    kind = _KINDS[type(message)]
    return kind, CODECS[kind].encode(message)


def decode(kind: int, payload: bytes) -> BulkMessage:
    """Decodes a frame from the bulk channel. Raises `InvalidMessage` if it is malformed."""
    try:
        codec = CODECS[Kind(kind)]
    except ValueError, KeyError:
        raise InvalidMessage(
            "frame.unknown_kind", "frame.kind", "wrong frame kind for this channel"
        ) from None
    message: BulkMessage = codec.decode(payload)
    return message
