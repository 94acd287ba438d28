"""Verifies receipts and state proofs offline, against the genesis file and a checkpoint."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final, TypeVar

from chain.block import Header
from chain.certificate import NEEDS_STATEMENT, Certificate
from chain.errors import InvalidMessage, Kind
from chain.genesis import Genesis
from chain.lineage import Checkpoint, LineageStep, check_certified
from chain.receipt import RECEIPT, Verified
from chain.receipt import verify_receipt as verify_decoded
from chain.state_proof import StateProof, verify_state_proof
from chain.transaction import BODY, SIGNED, Transaction
from client.errors import ClientError
from client.wire import from_hex
from ledger.actions import ACTION, Action

T = TypeVar("T")
_FIXES: Final = {
    "checkpoint.contradicted": (
        "do not trust this proof, because former validators may have forged it; confirm the "
        "checkpoint with another member, and tell the network's operators"
    ),
    "checkpoint.later": "wait until the node has caught up, or ask another node",
    NEEDS_STATEMENT: "pass the statement as --checkpoint, or run medlock quorum install for a node",
}


class NotVerified(ClientError):  # noqa: N818 - says what is the matter
    """An invalid receipt or state proof. `code` names the failed check, and `field` the
    location."""

    kind = Kind.CORRUPT


def verify_receipt(
    raw: bytes,
    genesis: Genesis,
    trusted: tuple[int, bytes] | None = None,
    *,
    checkpoint: Checkpoint | None = None,
) -> Verified:
    """Verifies a receipt and returns the facts that it proves. Raises `NotVerified` if invalid.

    If given, `trusted` is a (height, block hash) pair from another source that the receipt must
    agree with. Without a `checkpoint`, former validators can use their old keys to forge a receipt
    for any height. Every byte of `raw` is checked: the encoding must be canonical, and every hash
    and signature is verified.
    """
    return _checked(
        "receipt",
        lambda: verify_decoded(RECEIPT.decode(raw), genesis, trusted, checkpoint=checkpoint),
    )


def verify_state(  # noqa: PLR0913 - the parts of a proof are passed by keyword
    *,
    key: bytes,
    value: bytes | None,
    header: Header,
    proof: StateProof,
    certificate: Certificate,
    lineage: Sequence[LineageStep],
    genesis: Genesis,
    checkpoint: Checkpoint | None = None,
) -> None:
    """Verifies that the state key `key` had `value` (None if absent) after the block `header`.

    Raises `NotVerified` if the proof or certificate is invalid, or if the block contradicts or
    precedes `checkpoint`. The value may have changed in later blocks; check `header.height` to see
    how recent it is.
    """

    def check() -> None:
        check_certified(header, certificate, lineage, genesis, checkpoint)
        # Former validators can sign other blocks for their own term, so an old state is no proof.
        if checkpoint is not None and header.height < checkpoint.header.height:
            raise InvalidMessage("checkpoint.later", "", "the proof is older than the checkpoint")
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
            _FIXES.get(error.code)
            or f"get the {what} again, and check that the genesis file is this network's",
            error.field,
        ) from None


def statement(verified: Verified) -> str:
    """Returns the summary of a verified receipt that `medlock receipt verify` prints."""
    result = "ok" if verified.result.ok else f"rejected {verified.result.code}"
    return (
        f"VALID height {verified.height}, "
        f"{verified.signatures} of {verified.validators} signatures, result {result}\n"
        f"{describe_signers(verified.signers, replaced=verified.replaced)}"
    )


def describe_signers(signers: Sequence[str], *, replaced: bool | None) -> str:
    """Returns text that names a block's signers and says whether the validator set has changed
    since (`replaced`, which is None if that is unknown)."""
    known = {
        None: (
            "Without a --checkpoint at or after this height, Medlock cannot know whether these "
            "validators were replaced."
        ),
        False: "The checkpoint shows that these validators had not been replaced.",
        True: (
            "These were the validators at this height, but the set has changed since. To rule out "
            "later use of their old keys, get this block's hash from a member and pass --trusted."
        ),
    }
    return f"Signed by {', '.join(signers)}.\n{known[replaced]}"


def contents(raw: bytes) -> tuple[Transaction, tuple[Action, ...]]:
    """Returns the transaction in the receipt `raw` and its actions, without verifying them."""
    signed = SIGNED.decode(RECEIPT.decode(raw).transaction)
    transaction = BODY.decode(signed.body)
    return transaction, tuple(ACTION.decode(each) for each in transaction.actions)


def parse_trusted(text: str) -> tuple[int, bytes]:
    """Parses the `--trusted HEIGHT:HASH` option, which names a block that the user knows to be on
    the chain. Raises `InvalidMessage` if it is malformed."""
    height, colon, block_hash = text.partition(":")
    if not colon or not (height.isascii() and height.isdigit()) or len(height) > 18:
        raise InvalidMessage("trusted.malformed", "trusted", "expected HEIGHT:HASH")
    return int(height), from_hex(block_hash, 32, "trusted")
