"""Keys and signatures of an unknown suite are rejected with that reason (ADR 0062)."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from chain.card import check_card
from chain.certificate import COMMIT, Certificate, Commit, Seal, check_certificate
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import Parameters
from chain.keys import Domain, SigningKey, verify
from chain.readiness import Readiness, SignedReadiness, check_readiness, sign_readiness
from chain.signatures import Claim, verdicts
from chain.transaction import SIGNED, Approval
from chain.validators import VALIDATORS, Validator, Validators, ValidatorSet
from consensus.messages import PACKET, Packet, Signed
from ledger.prepare import check_embedded_signatures, prepare
from node.blocks.authentication import authenticate
from simulator.consortium import enroll_action
from tests.ledger.governance_harness import announcement, card_of
from tests.ledger.harness import Harness, genesis

Change = Callable[[bytes], bytes]
KEY = SigningKey(b"k" * 32)
NETWORK = bytes(32)
ALONE = ValidatorSet((Validator("a", KEY.public),))
VOTE = Commit(1, 0, bytes(32))
SIGNATURE = KEY.sign(NETWORK, Domain.COMMIT, COMMIT.encode(VOTE))
CHANGES: dict[str, Change] = {
    "suite 0": lambda value: b"\0" + value[1:],
    "suite 2": lambda value: b"\2" + value[1:],
    "no suite": lambda value: value[1:],
    "empty": lambda _: b"",
    "padded": lambda value: value + b"\0",
    "as long as ML-DSA": lambda _: b"\2" + bytes(4_627),
}


def sender(change: Change) -> None:
    signed = Harness().prepared("admin-a", enroll_action(bytes(16))).signed
    prepare(
        SIGNED.encode(replace(signed, signature=change(signed.signature))),
        Parameters(rules_version=3),
    )


def approval(change: Change) -> None:
    signed = Harness().prepared("admin-a", enroll_action(bytes(16))).signed
    approvals = (Approval(bytes(16), KEY.public, change(SIGNATURE)),)
    prepare(SIGNED.encode(replace(signed, approvals=approvals)), Parameters(rules_version=3))


def transport_owner(change: Change) -> None:
    harness = Harness()
    action = announcement(harness, "hospital-a")
    changed = replace(action, transport_signature=change(action.transport_signature))
    check_embedded_signatures(harness.prepared("admin-a", changed), genesis().hash)


def enrolled_key(change: Change) -> None:
    Harness().prepared("admin-a", replace(enroll_action(bytes(16)), signing_key=change(KEY.public)))


def validator_key(change: Change) -> None:
    raw = VALIDATORS.encode(Validators((Validator("a", change(KEY.public)),)))
    ValidatorSet(VALIDATORS.decode(raw).validators)


def vote(change: Change) -> None:
    raw = PACKET.encode(Packet(Signed("a", VOTE, change(SIGNATURE)), None))
    authenticate(PACKET.decode(raw), ALONE, NETWORK)


def certificate(change: Change) -> None:
    document = to_document(Certificate(1, 0, bytes(32), (Seal("a", change(SIGNATURE)),)))
    check_certificate(from_document(Certificate, document), ALONE, NETWORK)


def readiness(change: Change) -> None:
    signed = sign_readiness(Readiness("a", KEY.public, 0, 0, 1), KEY, NETWORK)
    document = to_document(replace(signed, signature=change(signed.signature)))
    check_readiness(from_document(SignedReadiness, document), NETWORK)


def readiness_key(change: Change) -> None:
    signed = sign_readiness(Readiness("a", KEY.public, 0, 0, 1), KEY, NETWORK)
    changed = replace(signed.readiness, consensus_key=change(KEY.public))
    document = to_document(replace(signed, readiness=changed))
    check_readiness(from_document(SignedReadiness, document), NETWORK)


def card(change: Change) -> None:
    signed = card_of("other")
    document = to_document(replace(signed, signatures=tuple(map(change, signed.signatures))))
    check_card(from_document(type(signed), document), "card")


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(
    "check",
    [
        *(sender, approval, transport_owner, enrolled_key, validator_key),
        *(vote, certificate, readiness, readiness_key, card),
    ],
)
def test_unknown_suite_is_rejected_with_its_reason(
    check: Callable[[Change], None], change: Change
) -> None:
    check(lambda value: value)
    with pytest.raises(InvalidMessage) as caught:
        check(change)
    assert caught.value.code == "key.unknown_suite"


def test_only_the_original_suite_verifies() -> None:
    signature = KEY.sign_raw(b"text")
    for number in range(256):
        other_key, other = (bytes([number]) + each[1:] for each in (KEY.public, signature))
        pairs = (KEY.public, other), (other_key, signature), (other_key, other)
        claims = [Claim(*pair, b"text") for pair in pairs]
        assert verdicts(claims) == [verify(*each) for each in claims] == [number == 1] * 3


def test_bytes_cannot_move_from_the_message_to_the_signature() -> None:
    assert not verify(KEY.public, KEY.sign_raw(b"text") + b"t", b"ext")
