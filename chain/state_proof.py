"""Proofs that a key has a given value in the state, or is absent.

The state is a Merkle trie of pairs, each the SHA-256 hash of a key and that of its value. A node
with at most 128 pairs is a bucket, and hashes to SHA-256(0x00 ‖ the sorted pairs). Any other node
is a branch, which divides its pairs among 16 children by the next hexadecimal digit of the key's
hash, and hashes to SHA-256(0x01 ‖ their digests). So the root depends only on the entries. A proof
contains the whole bucket, so it can also prove absence.

The tree grows with the state, so no choice of keys can fill a bucket until its proof is too large.
"""

from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage

ARITY: Final = 16
DIGEST_BYTES: Final = 32
PAIR_BYTES: Final = 64
LEVELS_MAX: Final = 2 * DIGEST_BYTES
"""Each level takes one digit of a key's hash, so no choice of keys makes the tree deeper."""
BUCKET_ENTRIES_MAX: Final = 128
BUCKET_BYTES_MAX: Final = BUCKET_ENTRIES_MAX * PAIR_BYTES
BUCKET_TAG: Final = b"\0"
BRANCH_TAG: Final = b"\1"

_Siblings = Annotated[
    bytes,
    Meta(min_length=(ARITY - 1) * DIGEST_BYTES, max_length=(ARITY - 1) * DIGEST_BYTES),
]


class StateProof(Record, frozen=True):
    """A Merkle proof for one state key. `bucket` is the tree leaf that would contain the key, and
    `siblings` has the concatenated sibling digests of each level, from the bottom up."""

    bucket: Annotated[bytes, Meta(max_length=BUCKET_BYTES_MAX)]
    siblings: Annotated[tuple[_Siblings, ...], Meta(max_length=LEVELS_MAX)]


STATE_PROOF: Final = Codec[StateProof](
    StateProof, name="state_proof", bytes_max=BUCKET_BYTES_MAX + LEVELS_MAX * ARITY * DIGEST_BYTES
)


def path_of(key: bytes) -> list[int]:
    """Returns the index of the child that leads to a state key at each level, from the root."""
    return [int(digit, ARITY) for digit in sha256(key).hexdigest()]


def verify_state_proof(proof: StateProof, key: bytes, root: bytes) -> bytes | None:
    """Returns the SHA-256 hash of `key`'s value, or None if `proof` shows that `key` is absent.

    Raises `InvalidMessage` (`state_proof.*`) unless the proof is valid for the state `root`.
    """
    key_digest = sha256(key).digest()
    levels = len(proof.siblings)
    pairs = _pairs(proof.bucket, key_digest, levels)
    digest = sha256(BUCKET_TAG + proof.bucket).digest()
    for siblings, index in zip(proof.siblings, reversed(path_of(key)[:levels]), strict=True):
        offset = index * DIGEST_BYTES
        digest = sha256(BRANCH_TAG + siblings[:offset] + digest + siblings[offset:]).digest()
    if digest != root:
        raise InvalidMessage(
            "state_proof.wrong_root", "siblings", "the proof does not lead to the state root"
        )
    return pairs.get(key_digest)


def _pairs(bucket: bytes, key_digest: bytes, levels: int) -> dict[bytes, bytes]:
    """Parses a state bucket into (key digest, value digest) pairs.

    So that a forged state tree cannot hide a key, the pairs must be complete and sorted, and must
    belong in the same bucket as `key_digest`, which is `levels` levels below the root.
    """
    if len(bucket) % PAIR_BYTES:
        raise InvalidMessage("state_proof.pairs", "bucket", "the last key-value pair is incomplete")
    digests = [bucket[i : i + DIGEST_BYTES] for i in range(0, len(bucket), PAIR_BYTES)]
    if any(digests[i] >= digests[i + 1] for i in range(len(digests) - 1)):
        raise InvalidMessage("state_proof.pairs", "bucket", "the key-value pairs are not sorted")
    prefix = key_digest.hex()[:levels]
    if not all(digest.hex().startswith(prefix) for digest in digests):
        raise InvalidMessage("state_proof.pairs", "bucket", "a key belongs in another bucket")
    values = range(DIGEST_BYTES, len(bucket), PAIR_BYTES)
    return {digest: bucket[i : i + DIGEST_BYTES] for digest, i in zip(digests, values, strict=True)}
