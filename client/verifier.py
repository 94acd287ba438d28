"""Verifies receipts and state proofs offline, against the genesis file and a checkpoint."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final

from chain.block import Header
from chain.certificate import NEEDS_STATEMENT, Certificate
from chain.codec import NEWER_FORMAT
from chain.errors import InvalidMessage, Kind
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.lineage import Checkpoint, LineageStep, check_certified
from chain.receipt import RECEIPT, Verified
from chain.receipt import verify_receipt as verify_decoded
from chain.state_proof import StateProof, verify_state_proof
from chain.transaction import BODY, SIGNED, Transaction
from client.errors import ClientError
from client.models.node import TimeProof
from ledger.actions import ACTION, Action

_GET_HISTORY: Final = (
    "get the proof for this block and checkpoint with medlock chain history; if that fails too, "
    "confirm the checkpoint with another member"
)
_FIXES: Final = {
    NEWER_FORMAT: "install a newer version of Medlock; if there is none, the proof is damaged",
    "history.no_checkpoint": "pass the checkpoint for which the history proof was made",
    "history.other_block": _GET_HISTORY,
    "history.other_checkpoint": _GET_HISTORY,
    "history.wrong_path": _GET_HISTORY,
    "lineage.other_validators": (
        "check that the genesis file is this network's; if the lineage starts at a checkpoint, "
        "pass that checkpoint or a later one"
    ),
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
    *,
    checkpoint: Checkpoint | None = None,
    history: HistoryProof | None = None,
) -> Verified:
    """Verifies a receipt and returns the facts that it proves. Raises `NotVerified` if invalid.

    Without a `checkpoint`, former validators can use their old keys to forge a receipt for any
    height. With one, they can do so only for their own term, and a `history` proof for the
    receipt's block rules that out too. Every byte of `raw` is checked: the encoding must be
    canonical, and every hash and signature is verified.
    """
    return _checked(
        "receipt",
        lambda: verify_decoded(
            RECEIPT.decode(raw), genesis, checkpoint=checkpoint, history=history
        ),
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
        _check_not_before(header, checkpoint)
        shown = verify_state_proof(proof, key, header.state_root)
        if shown != (None if value is None else sha256(value).digest()):
            raise InvalidMessage(
                "state_proof.other_value", "value", "the proof is for another value"
            )

    _checked("state proof", check)


def verify_time(proof: TimeProof, genesis_hash: bytes, known: Checkpoint | None = None) -> int:
    """Returns a block time, in UTC milliseconds, that the network `genesis_hash` has reached.

    Raises `NotVerified` if the proof is invalid, or contradicts or precedes the checkpoint `known`.
    """

    def check() -> int:
        tip = proof.checkpoint
        if proof.genesis.hash != genesis_hash:
            raise InvalidMessage("checkpoint.other_network", "", "the time is another network's")
        tip.check_signatures(proof.genesis)
        if known is not None:
            known.check_history(tip.header, tip.lineage)
        _check_not_before(tip.header, known)
        return tip.header.timestamp_ms

    return _checked("proof of block time", check)


def verify_tip(tip: Checkpoint, genesis: Genesis, known: Checkpoint | None) -> None:
    """Raises `NotVerified` unless a quorum signed the block of `tip`, and it neither contradicts
    nor precedes the checkpoint `known`. Only the recovery statements in `known` count."""

    def check() -> None:
        check_certified(tip.header, tip.certificate, tip.lineage, genesis, known)
        if known is not None:
            # Unlike a receipt, a checkpoint may not omit the start of its lineage.
            known.check_history(tip.header, tip.lineage)
        _check_not_before(tip.header, known)

    _checked("checkpoint", check)


def verify_history(history: HistoryProof, header: Header, checkpoint: Checkpoint) -> None:
    """Raises `NotVerified` unless `history` shows `header` and `checkpoint` on the same chain."""
    _checked("history proof", lambda: checkpoint.confirms(header, history))


def _check_not_before(header: Header, checkpoint: Checkpoint | None) -> None:
    # Former validators can sign other blocks for their own term, so an old block is no proof.
    if checkpoint is not None and header.height < checkpoint.header.height:
        raise InvalidMessage("checkpoint.later", "", "the proof is older than the checkpoint")


def _checked[T](what: str, check: Callable[[], T]) -> T:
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


def statement(verified: Verified, checkpoint: Checkpoint | None = None) -> str:
    """Returns the summary of a verified receipt that `medlock receipt verify` prints."""
    result = "ok" if verified.result.ok else f"rejected {verified.result.code}"
    assumed = assumption(verified.height, checkpoint, confirmed=verified.confirmed)
    return (
        f"VALID height {verified.height}, "
        f"{verified.signatures} of {verified.validators} signatures, result {result}\n"
        f"{describe_signers(verified.signers, assumed)}"
    )


def assumption(height: int, checkpoint: Checkpoint | None, *, confirmed: bool) -> str | None:
    """Returns what a verifier had to assume about block `height`, and how to avoid that. Returns
    None if `checkpoint` has `confirmed` the block."""
    if confirmed:
        return None
    if checkpoint is None or checkpoint.header.height < height:
        return (
            "This result assumes that no quorum of current or former validators has misused its "
            "keys. Without a --checkpoint at or after this height, Medlock cannot know whether "
            "these validators were replaced."
        )
    return (
        "This result assumes that the keys of this height's validators have not signed a second "
        f"block for it since. To rule that out, run medlock chain history {height} with this "
        "checkpoint, and pass the file as --history."
    )


def describe_signers(signers: Sequence[str], assumed: str | None) -> str:
    """Returns text that names a block's signers and says what the verifier has `assumed`."""
    basis = assumed or "The checkpoint confirms this block, whoever has these validators' keys now."
    return f"Signed by {', '.join(signers)}.\n{basis}"


def contents(raw: bytes) -> tuple[Transaction, tuple[Action, ...]]:
    """Returns the transaction in the receipt `raw` and its actions, without verifying them."""
    signed = SIGNED.decode(RECEIPT.decode(raw).transaction)
    transaction = BODY.decode(signed.body)
    return transaction, tuple(ACTION.decode(action) for action in transaction.actions)
