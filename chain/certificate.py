"""Commit certificates: the votes that make a block final, in a form anyone can verify."""

from collections.abc import Container
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import Domain, check_suite, payload, verify
from chain.types import Hash, Height, MemberId, Signature, Unsigned
from chain.validators import VALIDATORS_MAX, ValidatorSet

RECOVERY_VIEW: Final = 2**32 + 1
"""The view number that marks a certificate as part of a recovery statement. No vote uses it."""
NEEDS_STATEMENT: Final = "certificate.needs_statement"


class Commit(Record, frozen=True, tag="commit"):
    """A validator's final vote for a block. A quorum of these votes forms a certificate."""

    height: Height
    view: Unsigned
    block_hash: Hash


class Seal(Record, frozen=True):
    """One validator's signature on its `Commit` vote. The name is unrelated to encryption."""

    validator: MemberId
    signature: Signature


class Certificate(Record, frozen=True):
    """A quorum of signatures over the same `Commit` vote, ordered by validator."""

    height: Height
    view: Unsigned
    block_hash: Hash
    seals: Annotated[tuple[Seal, ...], Meta(max_length=VALIDATORS_MAX)]

    @property
    def signers(self) -> tuple[str, ...]:
        return tuple(seal.validator for seal in self.seals)

    @property
    def is_recovery(self) -> bool:
        """Whether this certificate belongs to a recovery statement: after a quorum was permanently
        lost, the surviving validators signed the block offline instead of voting."""
        return self.view == RECOVERY_VIEW


COMMIT: Final = Codec[Commit](Commit, name="commit", bytes_max=128)
CERTIFICATE: Final = Codec[Certificate](Certificate, name="certificate", bytes_max=16_384)


def check_certificate_shape(certificate: Certificate, validators: ValidatorSet) -> None:
    """Raises `InvalidMessage` unless the certificate's signers are sorted, distinct and form a
    quorum of `validators`. Does not verify their signatures."""
    names = [seal.validator for seal in certificate.seals]
    if names != sorted(set(names)):
        raise InvalidMessage("certificate.order", "certificate.seals", "must be sorted and unique")
    for index, name in enumerate(names):
        if name not in validators:
            raise InvalidMessage(
                "certificate.unknown_validator", f"certificate.seals[{index}].validator"
            )
    needed = validators.half if certificate.is_recovery else validators.quorum
    if len(names) < needed:
        raise InvalidMessage(
            "certificate.no_quorum",
            "certificate.seals",
            f"{len(names)} of {validators.n} validators signed; {needed} are required",
        )


def check_certificate(
    certificate: Certificate,
    validators: ValidatorSet,
    genesis_hash: bytes,
    recovered: Container[bytes] = (),
) -> None:
    """Raises `InvalidMessage` unless a quorum of `validators` signed and all signatures verify.

    A recovery certificate, signed offline after a quorum was lost, needs only half of the
    validators, so it is valid only for the block hashes in `recovered`, which must come from a
    trusted checkpoint and never from the network.
    """
    check_certificate_shape(certificate, validators)
    signed = payload(
        genesis_hash,
        Domain.RECOVERY if certificate.is_recovery else Domain.COMMIT,
        COMMIT.encode(Commit(certificate.height, certificate.view, certificate.block_hash)),
    )
    for index, seal in enumerate(certificate.seals):
        public_key = validators.key(seal.validator)
        assert public_key is not None, "a certificate's signer must be a validator"
        if not verify(public_key, seal.signature, signed):
            field = f"certificate.seals[{index}].signature"
            check_suite(seal.signature, field)
            raise InvalidMessage("certificate.wrong_signature", field)
    if certificate.is_recovery and certificate.block_hash not in recovered:
        cause = (
            f"block {certificate.height} was signed after a loss of quorum, and is valid only with "
            f"the recovery statement; get it from an operator of {' or '.join(certificate.signers)}"
            ", and use it as the checkpoint"
        )
        raise InvalidMessage(NEEDS_STATEMENT, "certificate", cause)
