"""The validator set, its quorum size and the rotation of the primary.

Of n validators, at most f = (n-1)//3 are Byzantine. The quorum, (n+f)//2 + 1, is the smallest size
for which any two quorums share an honest validator (rule 14 of docs/internals/consensus.md). The
PBFT paper's 2f+1 is unsafe unless n = 3f+1.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import check_public_key
from chain.types import MemberId, PublicKey

VALIDATORS_MAX: Final = 100


def faults_max(n: int) -> int:
    """Returns f, the most Byzantine validators that a set of `n` tolerates."""
    return (n - 1) // 3


def quorum(n: int) -> int:
    """Returns the number of distinct validators, out of `n`, that a certificate requires."""
    return (n + faults_max(n)) // 2 + 1


class Validator(Record, frozen=True):
    """A voting member and its consensus key."""

    member: MemberId
    public_key: PublicKey


class Validators(Record, frozen=True):
    """The stored and transmitted form of a validator set. `ValidatorSet` validates it."""

    validators: Annotated[tuple[Validator, ...], Meta(min_length=1, max_length=VALIDATORS_MAX)]


VALIDATORS: Final = Codec[Validators](Validators, name="validators", bytes_max=16_384)


class ValidatorSet:
    """The validators of one height, ordered by member ID. Each has one vote."""

    def __init__(self, validators: tuple[Validator, ...]) -> None:
        """Builds the validator set. Raises `InvalidMessage` if it is empty or has duplicates or bad
        keys."""
        ordered = tuple(sorted(validators, key=lambda validator: validator.member))
        if not 1 <= len(ordered) <= VALIDATORS_MAX:
            raise InvalidMessage("validators.count", "validators", "expected 1 to 100 validators")
        if len({validator.member for validator in ordered}) != len(ordered):
            raise InvalidMessage("validators.repeated_member", "validators")
        if len({validator.public_key for validator in ordered}) != len(ordered):
            raise InvalidMessage("validators.repeated_key", "validators")
        for index, validator in enumerate(ordered):
            check_public_key(validator.public_key, f"validators[{index}].public_key")
        self.validators = ordered
        self.n: Final = len(ordered)
        self.f: Final = faults_max(self.n)
        """The maximum number of Byzantine validators that the set tolerates."""
        self._keys = {validator.member: validator.public_key for validator in ordered}

    @property
    def quorum(self) -> int:
        return quorum(self.n)

    @property
    def half(self) -> int:
        """Half of the validators, rounded up: the number that must sign a recovery statement. A
        group of that size shares a validator with every quorum."""
        return (self.n + 1) // 2

    @cached_property
    def members(self) -> tuple[str, ...]:
        return tuple(validator.member for validator in self.validators)

    def key(self, member: str) -> bytes | None:
        """Returns the consensus key of `member`, or None if it is not a validator."""
        return self._keys.get(member)

    def __contains__(self, member: str) -> bool:
        return member in self._keys

    def __iter__(self) -> Iterator[Validator]:
        return iter(self.validators)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ValidatorSet) and other.validators == self.validators

    def __hash__(self) -> int:
        raise TypeError("a validator set is not hashable; use its `hash` property")

    @cached_property
    def hash(self) -> bytes:
        """SHA-256 of the canonical encoding, by which block headers refer to this validator set."""
        return sha256(self.encode()).digest()

    def encode(self) -> bytes:
        return VALIDATORS.encode(Validators(self.validators))

    @staticmethod
    def decode(raw: bytes) -> ValidatorSet:
        """Decodes a validator set. Raises `InvalidMessage` unless it is canonical, sorted and
        valid."""
        wire = VALIDATORS.decode(raw)
        result = ValidatorSet(wire.validators)
        if result.validators != wire.validators:
            raise InvalidMessage("codec.not_canonical", "validators", "the set is not sorted")
        return result

    def successor(self, member: str, offset: int) -> str:
        """Returns the validator `offset` positions after `member` in ID order, wrapping around. If
        `member` is no longer a validator, the next one in that order takes its position."""
        members = self.members
        return members[(bisect_left(members, member) + offset) % len(members)]

    def primary(self, height: int, view: int, parent_proposer: str, term_blocks: int) -> str:
        """Returns the primary for `height` and `view` (rule 15 of docs/internals/consensus.md).

        In view 0, the primary is `parent_proposer`, who proposed the previous block. The next
        validator takes over if that member has left the set. The primary also changes every
        `term_blocks` blocks, which limits how long a slow or biased one can stay.
        """
        term_over = height % term_blocks == 0 and parent_proposer in self
        return self.successor(parent_proposer, view + term_over)
