"""Commit certificates: the votes that make a block final, in a form anyone can verify."""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import Domain, payload, verify
from chain.types import Hash, Height, MemberId, Signature, Unsigned
from chain.validators import VALIDATORS_MAX, ValidatorSet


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
        """The IDs of the validators that signed."""
        return tuple(seal.validator for seal in self.seals)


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
    if len(names) < validators.quorum:
        raise InvalidMessage(
            "certificate.no_quorum",
            "certificate.seals",
            f"{len(names)} of {validators.n} validators signed; {validators.quorum} are required",
        )


def check_certificate(
    certificate: Certificate, validators: ValidatorSet, genesis_hash: bytes
) -> None:
    """Raises `InvalidMessage` unless a quorum of `validators` signed and all signatures verify."""
    check_certificate_shape(certificate, validators)
    signed = payload(
        genesis_hash,
        Domain.COMMIT,
        COMMIT.encode(Commit(certificate.height, certificate.view, certificate.block_hash)),
    )
    for index, seal in enumerate(certificate.seals):
        public_key = validators.key(seal.validator)
        assert public_key is not None, "a certificate's signer must be a validator"
        if not verify(public_key, seal.signature, signed):
            raise InvalidMessage(
                "certificate.wrong_signature", f"certificate.seals[{index}].signature"
            )
