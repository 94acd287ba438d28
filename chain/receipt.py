"""Receipts: proof that a transaction was committed with a given result, verifiable offline.

Verification trusts only the consortium's genesis file and an optional checkpoint, not the node that
issued the receipt (see `chain.lineage`).
"""

from typing import Annotated, Final

from msgspec import Meta

from chain.block import RESULT, Header, Result
from chain.certificate import Certificate
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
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

    `signatures` and `validators` are counts. `replaced` says whether the validator set changed
    between the block and the verifier's checkpoint. It is None if no checkpoint reaches the block.
    """

    transaction_id: Hash
    height: Unsigned
    block_hash: Hash
    timestamp_ms: Unsigned
    result: Result
    signatures: Unsigned
    validators: Unsigned
    signers: tuple[MemberId, ...]
    replaced: bool | None


def verify_receipt(
    receipt: Receipt,
    genesis: Genesis,
    trusted: tuple[int, bytes] | None = None,
    *,
    checkpoint: Checkpoint | None = None,
) -> Verified:
    """Verifies every hash and signature in `receipt` against `genesis`.

    `trusted` is a (height, block hash) pair known from another source. A receipt that contradicts
    it or `checkpoint` is rejected. Raises `InvalidMessage` (`receipt.*`, `lineage.*`,
    `certificate.*`, `checkpoint.*`) if verification fails.
    """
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
    _check_trusted(receipt, trusted)
    return Verified(
        signed.id,
        header.height,
        header.hash,
        header.timestamp_ms,
        receipt.result,
        len(receipt.certificate.seals),
        validators.n,
        receipt.certificate.signers,
        None if checkpoint is None else checkpoint.has_replaced(header.height),
    )


def _check_trusted(receipt: Receipt, trusted: tuple[int, bytes] | None) -> None:
    if trusted is None:
        return
    shown = {step.header.height: step.header.hash for step in receipt.lineage}
    shown[receipt.header.height] = receipt.header.hash
    height, block_hash = trusted
    if height not in shown:
        raise InvalidMessage(
            "receipt.trusted_not_shown",
            "trusted",
            "the trusted block is not in the receipt; pass a trusted hash for the receipt's height",
        )
    if shown[height] != block_hash:
        raise InvalidMessage(
            "receipt.other_history", "trusted", "the receipt contradicts the trusted block"
        )
