"""A receipt verifies with only the genesis file, and any change to it is detected."""

import msgspec
import pytest

from chain.certificate import Certificate, Seal
from chain.document import to_document
from chain.errors import InvalidMessage
from chain.lineage import LINEAGE_MAX, PROOF_BYTES_MAX, LineageStep
from chain.receipt import RECEIPT, verify_receipt
from chain.transaction import TRANSACTION_BYTES_MAX
from chain.validators import VALIDATORS, VALIDATORS_MAX, Validator, Validators, ValidatorSet
from tests.chain.harness import NAMES, Harness
from tests.support.signatures import BLANK_KEY, BLANK_SIGNATURE


def refused(call: object) -> str:
    with pytest.raises(InvalidMessage) as caught:
        call()  # type: ignore[operator]
    return caught.value.code


def test_valid_receipt_verifies_and_reports_its_facts(harness: Harness) -> None:
    for index in range(5):
        verified = verify_receipt(harness.receipt(index), harness.genesis)
        assert verified.transaction_id == harness.transactions[index].id
        assert (verified.height, verified.signatures, verified.validators) == (7, 3, 4)
        assert verified.result == harness.results[index]


FLIPS = (1, 2, 3, 4, 8, 16, 32, 64, 128, 255)
"""Masks that flip each single bit, two bits, and all bits of a byte."""


@pytest.mark.guarantee("C6", "C7", "C14")
@pytest.mark.slow
@pytest.mark.gate
def test_changing_any_byte_invalidates_a_receipt(harness: Harness) -> None:
    raw = RECEIPT.encode(harness.receipt())
    for place in range(len(raw)):
        bent = bytearray(raw)
        for flip in FLIPS:
            bent[place] = raw[place] ^ flip
            with pytest.raises(InvalidMessage):
                verify_receipt(RECEIPT.decode(bytes(bent)), harness.genesis)


@pytest.mark.guarantee("C7")
def test_rejects_a_certificate_without_a_quorum(harness: Harness) -> None:
    receipt = harness.receipt(signers=NAMES[:2])
    assert refused(lambda: verify_receipt(receipt, harness.genesis)) == "certificate.no_quorum"


def test_rejects_one_bad_signature_even_with_a_valid_quorum(harness: Harness) -> None:
    receipt = harness.receipt(signers=NAMES)
    seals = list(receipt.certificate.seals)
    seals[3] = msgspec.structs.replace(seals[3], signature=BLANK_SIGNATURE)
    bent = msgspec.structs.replace(
        receipt, certificate=msgspec.structs.replace(receipt.certificate, seals=tuple(seals))
    )
    assert refused(lambda: verify_receipt(bent, harness.genesis)) == "certificate.wrong_signature"


def test_rejects_a_duplicate_signer(harness: Harness) -> None:
    receipt = harness.receipt(signers=(NAMES[0], NAMES[0], NAMES[1]))
    assert refused(lambda: verify_receipt(receipt, harness.genesis)) == "certificate.order"


def test_rejects_a_receipt_from_another_consortium(harness: Harness) -> None:
    other = msgspec.structs.replace(harness.genesis, time_ms=1_001)
    code = refused(lambda: verify_receipt(harness.receipt(), other))
    assert code == "certificate.wrong_signature"


def with_lineage(harness: Harness, following: ValidatorSet, signers: tuple[str, ...]) -> object:
    first = harness.genesis.validators
    change = harness.header(3, first, following)
    step = LineageStep(change, harness.certify(change), following.encode())
    header = harness.header(7, following, following)
    return msgspec.structs.replace(
        harness.receipt(),
        header=header,
        certificate=harness.certify(header, signers),
        lineage=(step,),
    )


def test_lineage_carries_trust_to_new_validators(harness: Harness) -> None:
    three = ValidatorSet(harness.genesis.validators.validators[:3])
    receipt = with_lineage(harness, three, NAMES[:3])
    assert verify_receipt(receipt, harness.genesis).validators == 3  # type: ignore[arg-type]


def test_rejects_a_seal_from_a_removed_validator(harness: Harness) -> None:
    three = ValidatorSet(harness.genesis.validators.validators[:3])
    receipt = with_lineage(harness, three, (NAMES[0], NAMES[1], NAMES[3]))
    code = refused(lambda: verify_receipt(receipt, harness.genesis))  # type: ignore[arg-type]
    assert code == "certificate.unknown_validator"


def test_rejects_a_receipt_without_its_lineage(harness: Harness) -> None:
    three = ValidatorSet(harness.genesis.validators.validators[:3])
    receipt = msgspec.structs.replace(with_lineage(harness, three, NAMES[:3]), lineage=())  # type: ignore[type-var]
    code = refused(lambda: verify_receipt(receipt, harness.genesis))  # type: ignore[arg-type]
    assert code == "lineage.other_validators"


@pytest.mark.guarantee("G11")
def test_the_largest_lineage_fits_the_size_limits_of_proofs(harness: Harness) -> None:
    name, most, receipt = "n" * 32, 2**63 - 1, harness.receipt()
    header = msgspec.structs.replace(
        receipt.header, chain_id="c" * 48, height=most, timestamp_ms=most, proposer=name
    )
    certificate = Certificate(
        most, most, bytes(32), (Seal(name, BLANK_SIGNATURE),) * VALIDATORS_MAX
    )
    validators = VALIDATORS.encode(Validators((Validator(name, BLANK_KEY),) * VALIDATORS_MAX))
    step = LineageStep(header, certificate, validators)
    lineage_bytes = len(msgspec.msgpack.encode(step)) * LINEAGE_MAX
    rest = 4 * TRANSACTION_BYTES_MAX
    assert lineage_bytes + rest <= RECEIPT.bytes_max
    assert lineage_bytes * 4 // 3 + rest <= PROOF_BYTES_MAX, "a receipt in base64"
    as_json = msgspec.json.encode(to_document(step))
    assert len(as_json) * LINEAGE_MAX + rest <= PROOF_BYTES_MAX, "a state proof"
    longest = msgspec.structs.replace(
        receipt, lineage=(LineageStep(receipt.header, receipt.certificate, b""),) * LINEAGE_MAX
    )
    assert RECEIPT.decode(RECEIPT.encode(longest)) == longest
