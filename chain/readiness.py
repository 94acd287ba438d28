"""Readiness statements: a node's signed claim of how much of the chain it has.

A statement proves that a running node had the consensus key at a given time. The ledger decides
whose key it is and whether the statement is recent enough.
"""

from typing import Final

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.keys import Domain, SigningKey, check_suite, payload, verify
from chain.types import MemberId, Milliseconds, PublicKey, RulesVersion, Signature, Unsigned


class Readiness(Record, frozen=True):
    """A node's claim that it has `consensus_key`, stores the chain up to `height` and supports
    rules up to `rules_version`. `at_ms` is the later of its clock and the latest block time.
    `has_all_content` says that the node stores all attachments and keeps all new ones, which it
    must do to become a validator."""

    member: MemberId
    consensus_key: PublicKey
    height: Unsigned
    at_ms: Milliseconds
    rules_version: RulesVersion
    has_all_content: bool = True


class SignedReadiness(Record, frozen=True):
    """A readiness statement and its signature, made with the consensus key that it names."""

    readiness: Readiness
    signature: Signature


READINESS: Final = Codec[Readiness](Readiness, name="readiness", bytes_max=512)


def sign_readiness(readiness: Readiness, key: SigningKey, genesis_hash: bytes) -> SignedReadiness:
    """Signs a readiness statement. `key` must match the statement's `consensus_key`."""
    assert readiness.consensus_key == key.public, "the statement must name the key that signs it"
    signature = key.sign(genesis_hash, Domain.READINESS, READINESS.encode(readiness))
    return SignedReadiness(readiness, signature)


def check_readiness(signed: SignedReadiness, genesis_hash: bytes) -> None:
    """Raises `InvalidMessage` unless the statement's `consensus_key` signed it for this network."""
    canonical = READINESS.encode(signed.readiness)
    message = payload(genesis_hash, Domain.READINESS, canonical)
    if not verify(signed.readiness.consensus_key, signed.signature, message):
        check_suite(signed.readiness.consensus_key, "readiness.consensus_key")
        check_suite(signed.signature, "signature")
        raise InvalidMessage("readiness.wrong_signature", "signature", "the signature is invalid")
