"""Verifies receipts and state proofs offline, with the consortium's genesis only."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import TypeVar

from chain.block import Header
from chain.certificate import Certificate
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import LineageStep, check_certified
from chain.receipt import RECEIPT, Verified
from chain.receipt import verify_receipt as verify_decoded
from chain.state_proof import StateProof, verify_state_proof
from chain.transaction import BODY, SIGNED, Transaction
from client.errors import ClientError
from client.wire import from_hex
from ledger.actions import ACTION, Action

T = TypeVar("T")


class NotVerified(ClientError):  # noqa: N818 - says what is the matter
    """The receipt or state proof is not valid: `code` says which check failed, `field` where."""


def verify_receipt(
    raw: bytes, genesis: Genesis, trusted: tuple[int, bytes] | None = None
) -> Verified:
    """What the receipt in `raw` proves; raises `NotVerified` if it is not valid.

    `trusted` is a (height, block hash) known from another source. Every byte of `raw` is checked:
    the encoding must be canonical, and every hash and signature is verified.
    """
    return _checked("receipt", lambda: verify_decoded(RECEIPT.decode(raw), genesis, trusted))


def verify_state(
    *,
    key: bytes,
    value: bytes | None,
    header: Header,
    proof: StateProof,
    certificate: Certificate,
    lineage: Sequence[LineageStep],
    genesis: Genesis,
) -> None:
    """Raises `NotVerified` unless a quorum signed that `key` has `value` (None: is absent) in the
    state after the block of `header`.

    This says nothing about later blocks: `header.height` tells how old the block is.
    """

    def check() -> None:
        check_certified(header, certificate, lineage, genesis)
        shown = verify_state_proof(proof, key, header.state_root)
        if shown != (None if value is None else sha256(value).digest()):
            raise InvalidMessage("state_proof.other_value", "value", "not the one proven")

    _checked("state proof", check)


def _checked(what: str, check: Callable[[], T]) -> T:
    try:
        return check()
    except InvalidMessage as error:
        raise NotVerified(
            error.code,
            error.cause or f"a check of the {what} failed",
            f"get the {what} again, and check that the genesis file is this network's",
            error.field,
        ) from None


def statement(verified: Verified) -> str:
    """The line that `receipt verify` prints."""
    result = "ok" if verified.result.ok else f"rejected {verified.result.code}"
    return (
        f"VALID height {verified.height}, "
        f"{verified.signatures} of {verified.validators} signatures, result {result}"
    )


def contents(raw: bytes) -> tuple[Transaction, tuple[Action, ...]]:
    """The transaction in a receipt and its actions, for display; call `verify_receipt` first."""
    signed = SIGNED.decode(RECEIPT.decode(raw).transaction)
    transaction = BODY.decode(signed.body)
    return transaction, tuple(ACTION.decode(each) for each in transaction.actions)


def parse_trusted(text: str) -> tuple[int, bytes]:
    """`HEIGHT:HASH` from `--trusted`; raises `InvalidMessage` for anything else."""
    height, colon, block_hash = text.partition(":")
    if not colon or not (height.isascii() and height.isdigit()) or len(height) > 18:
        raise InvalidMessage("trusted.malformed", "trusted", "HEIGHT:HASH expected")
    return int(height), from_hex(block_hash, 32, "trusted")
