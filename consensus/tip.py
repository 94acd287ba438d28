"""The latest decided block, and the header checks for extending it (rule 3 of
docs/internals/consensus.md)."""

from dataclasses import dataclass
from functools import cached_property

from chain.block import Block, Header
from chain.certificate import Certificate
from chain.validators import ValidatorSet


@dataclass(frozen=True)
class Tip:
    """The latest decided block, with the validator set of the *next* height.

    `certificate` is None only for the genesis block.
    """

    header: Header
    certificate: Certificate | None
    validators: ValidatorSet

    def __post_init__(self) -> None:
        assert self.header.next_validators_hash == self.validators.hash, (
            "the validator set does not match the one in the header"
        )
        assert (self.certificate is None) == (self.header.height == 0), "missing certificate"

    @cached_property
    def hash(self) -> bytes:
        return self.header.hash

    def extended_by(self, block: Block) -> bool:
        """Returns whether the header of `block` makes it a valid successor of this tip."""
        header = block.header
        return (
            header.chain_id == self.header.chain_id
            and header.height == self.header.height + 1
            and header.parent_hash == self.hash
            and header.timestamp_ms > self.header.timestamp_ms
            and header.proposer in self.validators
            and header.validators_hash == self.header.next_validators_hash
        )
