"""The chain of trust from the genesis file to the validator set of any height.

A header is certified if a quorum of its height's validators signed it. The genesis validators are
known. The lineage lists every later change, each signed by the previous validator set. Verification
does not trust the node that supplied the proof, and needs no clock or network.
"""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta

from chain.block import Header
from chain.certificate import Certificate, check_certificate
from chain.codec import Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.validators import ValidatorSet

LINEAGE_MAX: Final = 10_000


class LineageStep(Record, frozen=True):
    """Proof of one change to the validator set. `validators` is the encoded new set."""

    header: Header
    certificate: Certificate
    validators: Annotated[bytes, Meta(max_length=16_384)]


Lineage = Annotated[tuple[LineageStep, ...], Meta(max_length=LINEAGE_MAX)]


def check_certified(
    header: Header, certificate: Certificate, lineage: Sequence[LineageStep], genesis: Genesis
) -> ValidatorSet:
    """Verifies that a quorum signed `header`, and returns the validator set of its height.

    `lineage` lists the validator set changes since genesis. Raises `InvalidMessage` (`lineage.*`,
    `certificate.*`) if verification fails.
    """
    validators, height = genesis.validators, 0
    for index, step in enumerate(lineage):
        field = f"lineage[{index}]"
        if not height < step.header.height < header.height:
            raise InvalidMessage("lineage.order", f"{field}.header.height")
        _check_step(step.header, step.certificate, validators, genesis, f"{field}.")
        following = ValidatorSet.decode(step.validators)
        if following.hash != step.header.next_validators_hash or following == validators:
            raise InvalidMessage("lineage.validators", f"{field}.validators")
        validators, height = following, step.header.height
    _check_step(header, certificate, validators, genesis, "")
    return validators


def _check_step(
    header: Header,
    certificate: Certificate,
    validators: ValidatorSet,
    genesis: Genesis,
    prefix: str,
) -> None:
    if header.chain_id != genesis.chain_id:
        raise InvalidMessage("lineage.other_chain", f"{prefix}header.chain_id")
    if (certificate.height, certificate.block_hash) != (header.height, header.hash):
        raise InvalidMessage(
            "lineage.other_block", f"{prefix}certificate", "certifies another block"
        )
    if header.validators_hash != validators.hash:
        raise InvalidMessage(
            "lineage.other_validators",
            f"{prefix}header.validators_hash",
            "does not match the lineage",
        )
    check_certificate(certificate, validators, genesis.hash)
