"""Verifies receipts and state proofs offline, using only the consortium's genesis file."""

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
    """An invalid receipt or state proof. `code` names the failed check, and `field` the
    location."""


def verify_receipt(
    raw: bytes, genesis: Genesis, trusted: tuple[int, bytes] | None = None
) -> Verified:
    """Verifies a receipt and returns the facts that it proves. Raises `NotVerified` if invalid.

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
    """Verifies that the state key `key` had `value` (None if absent) after the block `header`.

    Raises `NotVerified` if the proof or certificate is invalid. The value may have changed in later
    blocks; check `header.height` to see how recent it is.
    """

    def check() -> None:
        check_certified(header, certificate, lineage, genesis)
        shown = verify_state_proof(proof, key, header.state_root)
        if shown != (None if value is None else sha256(value).digest()):
            raise InvalidMessage(
                "state_proof.other_value", "value", "the proof is for another value"
            )

    _checked("state proof", check)


def _checked(what: str, check: Callable[[], T]) -> T:
    try:
        return check()
    except InvalidMessage as error:
        raise NotVerified(
            error.code,
            error.cause or f"the {what} failed verification",
            f"get the {what} again, and check that the genesis file is this network's",
            error.field,
        ) from None


def statement(verified: Verified) -> str:
    """Returns the line that `medlock receipt verify` prints."""
    result = "ok" if verified.result.ok else f"rejected {verified.result.code}"
    return (
        f"VALID height {verified.height}, "
        f"{verified.signatures} of {verified.validators} signatures, result {result}"
    )


def contents(raw: bytes) -> tuple[Transaction, tuple[Action, ...]]:
    """Decodes a receipt's transaction and actions for display, without verifying them."""
    signed = SIGNED.decode(RECEIPT.decode(raw).transaction)
    transaction = BODY.decode(signed.body)
    return transaction, tuple(ACTION.decode(each) for each in transaction.actions)


def parse_trusted(text: str) -> tuple[int, bytes]:
    """Parses the `HEIGHT:HASH` of `--trusted`. Raises `InvalidMessage` if it is malformed."""
    height, colon, block_hash = text.partition(":")
    if not colon or not (height.isascii() and height.isdigit()) or len(height) > 18:
        raise InvalidMessage("trusted.malformed", "trusted", "expected HEIGHT:HASH")
    return int(height), from_hex(block_hash, 32, "trusted")
