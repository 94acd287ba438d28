"""A readiness statement is signed by the key it names, for one network and one purpose."""

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.keys import ED25519, Domain, SigningKey
from chain.readiness import (
    READINESS,
    Readiness,
    SignedReadiness,
    check_readiness,
    sign_readiness,
)
from tests.support.signatures import BLANK_SIGNATURE

KEY = SigningKey(b"k" * 32)
OTHER = SigningKey(b"o" * 32)
GENESIS = bytes(range(32))
SAID = Readiness("hospital-a", KEY.public, 7, 1_700_000_000_000, 1)
SIGNED = sign_readiness(SAID, KEY, GENESIS)


def refused(signed: SignedReadiness, genesis_hash: bytes = GENESIS) -> tuple[str, str]:
    with pytest.raises(InvalidMessage) as caught:
        check_readiness(signed, genesis_hash)
    return caught.value.code, caught.value.field


def test_signed_statement_verifies_and_round_trips() -> None:
    check_readiness(SIGNED, GENESIS)
    assert SIGNED.readiness == READINESS.decode(READINESS.encode(SAID))


@pytest.mark.parametrize(
    "changed",
    [
        {"member": "hospital-b"},
        {"consensus_key": OTHER.public},
        {"height": 8},
        {"at_ms": 1_700_000_000_001},
    ],
)
def test_signature_covers_every_field(changed: dict[str, object]) -> None:
    bent = SignedReadiness(replace(SAID, **changed), SIGNED.signature)
    assert refused(bent) == ("readiness.wrong_signature", "signature")


def test_signature_is_bound_to_the_network_and_message_kind() -> None:
    assert refused(SIGNED, bytes(32)) == ("readiness.wrong_signature", "signature")
    for domain in Domain:
        signature = KEY.sign(GENESIS, domain, READINESS.encode(SAID))
        if domain is not Domain.READINESS:
            assert refused(SignedReadiness(SAID, signature))[0] == "readiness.wrong_signature"


def test_cannot_sign_with_a_different_key_than_the_one_named() -> None:
    with pytest.raises(AssertionError):
        sign_readiness(SAID, OTHER, GENESIS)


def test_rejects_a_statement_with_a_small_order_key() -> None:
    nothing = replace(SAID, consensus_key=ED25519 + b"\x01" + bytes(31))
    assert refused(SignedReadiness(nothing, BLANK_SIGNATURE))[0] == "readiness.wrong_signature"
