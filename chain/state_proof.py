"""Proofs that a key has a given value in the state, or is absent.

The state is a Merkle tree over hash buckets. The leading bits of SHA-256(key) select the bucket. A
bucket is a sorted list of pairs, each a 32-byte key hash and a 32-byte value hash. It hashes to
SHA-256(0x00 ‖ pairs). An inner node has 16 children and hashes to SHA-256(0x01 ‖ their digests). A
proof contains the whole bucket, so it can also prove absence.
"""

from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage

ARITY: Final = 16
ARITY_BITS: Final = 4
DIGEST_BYTES: Final = 32
PAIR_BYTES: Final = 64
LEVELS_MAX: Final = 6
BUCKET_BYTES_MAX: Final = 1 << 20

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
    StateProof, name="state_proof", bytes_max=BUCKET_BYTES_MAX + 4_096
)


def bucket_index(key_digest: bytes, levels: int) -> int:
    """Returns the index of the bucket for the state key whose SHA-256 hash is `key_digest`.
    `levels` is the number of levels that the state tree has above its buckets."""
    return int.from_bytes(key_digest[:4], "big") >> (32 - ARITY_BITS * levels)


def verify_state_proof(proof: StateProof, key: bytes, root: bytes) -> bytes | None:
    """Returns the SHA-256 hash of `key`'s value, or None if `proof` shows that `key` is absent.

    Raises `InvalidMessage` (`state_proof.*`) unless the proof is valid for the state `root`.
    """
    key_digest = sha256(key).digest()
    levels = len(proof.siblings)
    pairs = _pairs(proof.bucket, key_digest, levels)
    digest = sha256(b"\0" + proof.bucket).digest()
    index = bucket_index(key_digest, levels)
    for siblings in proof.siblings:
        offset = index % ARITY * DIGEST_BYTES
        digest = sha256(b"\1" + siblings[:offset] + digest + siblings[offset:]).digest()
        index //= ARITY
    if digest != root:
        raise InvalidMessage(
            "state_proof.wrong_root", "siblings", "the proof does not lead to the state root"
        )
    return pairs.get(key_digest)


def _pairs(bucket: bytes, key_digest: bytes, levels: int) -> dict[bytes, bytes]:
    """Parses a state bucket into (key digest, value digest) pairs.

    So that a forged state tree cannot hide a key, the pairs must be complete and sorted, and must
    belong in the same bucket as `key_digest` in a tree with `levels` levels.
    """
    if len(bucket) % PAIR_BYTES:
        raise InvalidMessage("state_proof.pairs", "bucket", "the last key-value pair is incomplete")
    digests = [bucket[i : i + DIGEST_BYTES] for i in range(0, len(bucket), PAIR_BYTES)]
    if any(digests[i] >= digests[i + 1] for i in range(len(digests) - 1)):
        raise InvalidMessage("state_proof.pairs", "bucket", "the key-value pairs are not sorted")
    index = bucket_index(key_digest, levels)
    if any(bucket_index(digest, levels) != index for digest in digests):
        raise InvalidMessage("state_proof.pairs", "bucket", "a key belongs in another bucket")
    values = range(DIGEST_BYTES, len(bucket), PAIR_BYTES)
    return {digest: bucket[i : i + DIGEST_BYTES] for digest, i in zip(digests, values, strict=True)}
