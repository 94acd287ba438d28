"""Receipts: proof that a transaction was committed with a given result, verifiable offline.

Verification trusts only the consortium's genesis file and an optional checkpoint, not the node that
issued the receipt (see `chain.lineage`).

A receipt stores the side of each sibling in its audit path. RFC 9162 derives the sides from an
index and a tree size, but a header does not sign the size, and several sizes give the same sides.
With stored sides, every changed bit invalidates the receipt.
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.block import RESULT, Header, Result
from chain.certificate import Certificate
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.lineage import PROOF_BYTES_MAX, Checkpoint, Lineage, check_certified
from chain.merkle import verify_path
from chain.transaction import SIGNED, TRANSACTION_BYTES_MAX
from chain.types import Hash, MemberId, Unsigned

Path = Annotated[tuple[Hash, ...], Meta(max_length=32)]


class Receipt(Record, frozen=True):
    """Proof that a transaction was committed with `result`. The transaction and the result each
    have a Merkle path. The bit mask `sides` marks the left-hand siblings in both paths."""

    transaction: Annotated[bytes, Meta(max_length=TRANSACTION_BYTES_MAX + 128)]
    result: Result
    sides: Annotated[int, Meta(ge=0, lt=2**32)]
    transaction_path: Path
    result_path: Path
    header: Header
    certificate: Certificate
    lineage: Lineage


RECEIPT: Final = Codec[Receipt](Receipt, name="receipt", bytes_max=PROOF_BYTES_MAX)


class Verified(Record, frozen=True):
    """The facts that a valid receipt proves.

    `signatures` and `validators` are counts. `confirmed` says whether hashes link the block to the
    verifier's checkpoint. If not, the facts hold only if the validators' keys were never misused.
    """

    transaction_id: Hash
    height: Unsigned
    block_hash: Hash
    timestamp_ms: Unsigned
    result: Result
    signatures: Unsigned
    validators: Unsigned
    signers: tuple[MemberId, ...]
    confirmed: bool


def verify_receipt(
    receipt: Receipt,
    genesis: Genesis,
    *,
    checkpoint: Checkpoint | None = None,
    history: HistoryProof | None = None,
) -> Verified:
    """Verifies every hash and signature in `receipt` against `genesis`.

    A receipt that contradicts `checkpoint` is rejected. `history` proves that the checkpoint's
    chain has the receipt's block. Raises `InvalidMessage` (`receipt.*`, `lineage.*`,
    `certificate.*`, `checkpoint.*`, `history.*`) if verification fails.
    """
    if history is not None and checkpoint is None:
        raise InvalidMessage("history.no_checkpoint", "", "a history proof needs its checkpoint")
    signed = SIGNED.decode(receipt.transaction)
    header = receipt.header
    validators = check_certified(header, receipt.certificate, receipt.lineage, genesis, checkpoint)
    sides = receipt.sides
    if len(receipt.transaction_path) != len(receipt.result_path):
        raise InvalidMessage("receipt.wrong_path", "result_path")
    if not verify_path(
        receipt.transaction, sides, receipt.transaction_path, header.transaction_root
    ):
        raise InvalidMessage("receipt.wrong_path", "transaction_path")
    outcome = RESULT.encode(receipt.result)
    if not verify_path(outcome, sides, receipt.result_path, header.result_root):
        raise InvalidMessage("receipt.wrong_path", "result_path")
    return Verified(
        signed.id,
        header.height,
        header.hash,
        header.timestamp_ms,
        receipt.result,
        len(receipt.certificate.seals),
        validators.n,
        receipt.certificate.signers,
        checkpoint is not None and checkpoint.confirms(header, history),
    )
