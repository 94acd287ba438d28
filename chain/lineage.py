"""The chain of trust from the genesis file to the validator set of any height.

A header is certified if a quorum of its height's validators signed it. The genesis validators are
known. The lineage lists every later change, each signed by the previous validator set. Verification
does not trust the node that supplied the proof, and needs no clock or network.

Former validators still have their keys, and can sign a history in which they were never replaced.
Only a checkpoint from a trusted source exposes such a history. A checkpoint is also needed to trust
a recovery statement, after which the chain continues without a quorum of the previous validators.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta

from chain.block import Header
from chain.certificate import Certificate, check_certificate
from chain.codec import Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.keys import Domain, check_suite, payload, verify
from chain.merkle import EMPTY_ROOT
from chain.transaction import Approval
from chain.types import Hash, MemberId
from chain.validators import VALIDATORS_MAX, ValidatorSet

LINEAGE_MAX: Final = 10_000
"""The maximum number of changes to the validator set in a network's lifetime. The ledger rejects
any further change."""
PROOF_BYTES_MAX: Final = 256 << 20
"""The size limit of a receipt or state proof. It fits the longest lineage, in binary or JSON."""


class LineageStep(Record, frozen=True):
    """Proof of one change to the validator set. `validators` is the encoded new set."""

    header: Header
    certificate: Certificate
    validators: Annotated[bytes, Meta(max_length=16_384)]


Lineage = Annotated[tuple[LineageStep, ...], Meta(max_length=LINEAGE_MAX)]


class Recovery(Record, frozen=True):
    """A recovery statement (ADR 0056). `header` belongs to an empty block that makes the
    `survivors` the only validators, and declares the others permanently gone. In `approvals`, one
    administrator of each survivor signs that block's hash."""

    header: Header
    survivors: Annotated[tuple[MemberId, ...], Meta(min_length=1, max_length=VALIDATORS_MAX)]
    approvals: Annotated[tuple[Approval, ...], Meta(max_length=VALIDATORS_MAX)]

    def is_signed(self, genesis_hash: bytes) -> bool:
        """Returns whether the recovery statement has one valid signature per survivor.

        The ledger checks separately that the signing keys belong to the survivors' administrators.
        Raises `InvalidMessage` for a key or signature of an unknown suite.
        """
        for index, approval in enumerate(self.approvals):
            check_suite(approval.public_key, f"approvals[{index}].public_key")
            check_suite(approval.signature, f"approvals[{index}].signature")
        signed = payload(genesis_hash, Domain.RECOVERY, self.header.hash)
        return len(self.approvals) == len(self.survivors) and all(
            verify(approval.public_key, approval.signature, signed) for approval in self.approvals
        )


class Checkpoint(Record, frozen=True):
    """A block that is known to be on the chain, with all validator set changes before it.

    Call `verify` once before you use a checkpoint. The `check` methods raise `InvalidMessage`
    (`checkpoint.*`).
    """

    genesis_hash: Hash
    header: Header
    certificate: Certificate
    lineage: Lineage
    recoveries: Annotated[tuple[Recovery, ...], Meta(max_length=LINEAGE_MAX)] = ()

    def verify(self, genesis: Genesis) -> None:
        """Raises `InvalidMessage` unless the lineage leads from `genesis` to this block."""
        if self.genesis_hash != genesis.hash:
            raise InvalidMessage(
                "checkpoint.other_network", "", "the checkpoint is for another genesis file"
            )
        if not all(recovery.is_signed(genesis.hash) for recovery in self.recoveries):
            cause = "a survivor has not signed the recovery statement, or a signature is invalid"
            raise InvalidMessage("checkpoint.unsigned_recovery", "recoveries", cause)
        try:
            _check_lineage(self.header, self.certificate, self.lineage, genesis, recovered(self))
        except InvalidMessage as error:
            cause = (
                f"the checkpoint's lineage does not lead from genesis to its block: {error.code}"
            )
            raise InvalidMessage("checkpoint.broken_lineage", error.field, cause) from None
        self.check_recoveries()

    def check_signatures(self, genesis: Genesis) -> None:
        """Like `verify`, but takes a recovery on the word of the half of the validators that signed
        it. That shows that an honest validator accepted the block's time, not that it is final."""
        headers = (*(step.header for step in self.lineage), self.header)
        vouched = frozenset(header.hash for header in headers)
        _check_lineage(self.header, self.certificate, self.lineage, genesis, vouched)

    def check_recoveries(self) -> None:
        """Raises `InvalidMessage` if this checkpoint has a recovery statement that its lineage does
        not confirm. Without this check, a statement from a fork could validate blocks that the
        network never accepted and that only half of the validators signed."""
        steps: list[LineageStep | Checkpoint] = [*self.lineage, self]
        signed = [step.header for step in steps if step.certificate.is_recovery]
        # The lineage omits a statement whose adopted block has already removed the lost validators.
        adopted = {
            (header.height + 1, header.hash)
            for header in signed
            if header.transaction_root != EMPTY_ROOT
        }
        height = 0
        for header in (recovery.header for recovery in self.recoveries):
            is_known = header in signed or (header.height, header.parent_hash) in adopted
            if not is_known or not height < header.height <= self.header.height:
                cause = f"the recovery statement for block {header.height} is not in the lineage"
                raise InvalidMessage("checkpoint.stray_recovery", "recoveries", cause)
            height = header.height

    def check_header(self, header: Header) -> None:
        """Raises `InvalidMessage` if `header` cannot be on the same chain as the blocks in this
        checkpoint."""
        known = range(len(self.lineage) + 1)
        index = bisect_left(known, header.height, key=lambda step: self._known(step).height)
        fits = index == 0 or _can_precede(self._known(index - 1), header)
        if index in known and (after := self._known(index)) != header:
            is_same_set = (
                header.validators_hash == header.next_validators_hash == after.validators_hash
            )
            fits = fits and is_same_set and _can_precede(header, after)
        if not fits:
            raise self._contradicted(header)

    def check_history(self, header: Header, lineage: Sequence[LineageStep]) -> None:
        """Raises `InvalidMessage` unless `header` and its `lineage` agree with the checkpoint and
        omit none of its validator set changes."""
        shown = {step.header.height: step.header for step in lineage}
        for shown_header in (*shown.values(), header):
            self.check_header(shown_header)
        if any(height < header.height and height not in shown for height in self._change_heights()):
            raise self._contradicted(header)

    def confirms(self, header: Header, history: HistoryProof | None = None) -> bool:
        """Returns whether hashes alone show that `header` is this checkpoint's block or precedes
        it. Such a block is genuine, whoever has its validators' keys now.

        `history` links the earlier of the two blocks to the later one. Raises `InvalidMessage` if
        that proof is invalid (`history.*`) or shows another block (`checkpoint.contradicted`).
        """
        if history is None:
            # The lineage confirms no block, because only signatures tie it to the checkpoint.
            return header.hash in (self.header.hash, self.header.parent_hash)
        earlier, later = sorted((header, self.header), key=lambda compared: compared.height)
        if history.proven_hash(earlier.height, later) != earlier.hash:
            raise self._contradicted(header)
        return header.height < self.header.height

    def complete(self, header: Header, lineage: Sequence[LineageStep]) -> Sequence[LineageStep]:
        """Returns the `lineage` of `header`, preceded by any of this checkpoint's validator set
        changes that lead up to it."""
        first = lineage[0].header if lineage else header
        earlier = [step for step in self.lineage if step.header.height < first.height]
        if earlier and earlier[-1].header.next_validators_hash == first.validators_hash:
            return (*earlier, *lineage)
        return lineage

    def _known(self, index: int) -> Header:
        return self.lineage[index].header if index < len(self.lineage) else self.header

    def _change_heights(self) -> list[int]:
        known = (*(step.header for step in self.lineage), self.header)
        return [
            header.height
            for header in known
            if header.validators_hash != header.next_validators_hash
        ]

    def _contradicted(self, header: Header) -> InvalidMessage:
        cause = f"block {header.height} contradicts the checkpoint at height {self.header.height}"
        return InvalidMessage("checkpoint.contradicted", "", cause)


def recovered(checkpoint: Checkpoint | None) -> frozenset[bytes]:
    """Returns the hashes of the blocks whose certificates need only half of the validators.

    These are the block of each recovery statement in `checkpoint`, and its parent. The parent is
    included because it may have had no certificate until the survivors signed it.
    """
    headers = () if checkpoint is None else [recovery.header for recovery in checkpoint.recoveries]
    return frozenset(named for header in headers for named in (header.hash, header.parent_hash))


def _can_precede(earlier: Header, later: Header) -> bool:
    """Returns whether the block `earlier` can come before the block `later` on the same chain."""
    if later.height == earlier.height + 1 and later.parent_hash != earlier.hash:
        return False
    return earlier.height < later.height


def check_certified(
    header: Header,
    certificate: Certificate,
    lineage: Sequence[LineageStep],
    genesis: Genesis,
    checkpoint: Checkpoint | None = None,
) -> ValidatorSet:
    """Verifies that a quorum signed `header`, and returns the validator set of its height.

    `lineage` lists the validator set changes since genesis, or at least those since `checkpoint`.
    Raises `InvalidMessage` (`lineage.*`, `certificate.*`, `checkpoint.*`) if verification fails.
    """
    if checkpoint is not None:
        lineage = checkpoint.complete(header, lineage)
    validators = _check_lineage(header, certificate, lineage, genesis, recovered(checkpoint))
    if checkpoint is not None:
        checkpoint.check_history(header, lineage)
    return validators


def _check_lineage(
    header: Header,
    certificate: Certificate,
    lineage: Sequence[LineageStep],
    genesis: Genesis,
    vouched: frozenset[bytes],
) -> ValidatorSet:
    validators, height = genesis.validators, 0
    for index, step in enumerate(lineage):
        field = f"lineage[{index}]"
        if not height < step.header.height < header.height:
            raise InvalidMessage("lineage.order", f"{field}.header.height")
        check_step(step.header, step.certificate, validators, genesis, vouched, f"{field}.")
        following = ValidatorSet.decode(step.validators)
        if following.hash != step.header.next_validators_hash or following == validators:
            raise InvalidMessage("lineage.validators", f"{field}.validators")
        validators, height = following, step.header.height
    check_step(header, certificate, validators, genesis, vouched, "")
    return validators


def check_step(
    header: Header,
    certificate: Certificate,
    validators: ValidatorSet,
    genesis: Genesis,
    vouched: frozenset[bytes],
    prefix: str,
) -> None:
    if header.chain_id != genesis.chain_id:
        raise InvalidMessage("lineage.other_chain", f"{prefix}header.chain_id")
    if (certificate.height, certificate.block_hash) != (header.height, header.hash):
        raise InvalidMessage(
            "lineage.other_block", f"{prefix}certificate", "the certificate is not for this header"
        )
    if header.validators_hash != validators.hash:
        raise InvalidMessage(
            "lineage.other_validators",
            f"{prefix}header.validators_hash",
            "the header's validator set differs from the one that the lineage proves",
        )
    check_certificate(certificate, validators, genesis.hash, vouched)
