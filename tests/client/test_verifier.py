"""Receipt verification needs only the genesis file, and rejects every altered receipt."""

import pytest

from chain.receipt import RECEIPT
from client.verifier import NotVerified, statement, verify_receipt
from tests.chain.harness import Harness


@pytest.fixture(scope="module")
def harness() -> Harness:
    return Harness()


def test_summarizes_a_receipt_and_names_its_signers(harness: Harness) -> None:
    accepted = verify_receipt(RECEIPT.encode(harness.receipt(0)), harness.genesis)
    verdict, signers, caveat = statement(accepted).splitlines()
    assert verdict == "VALID height 7, 3 of 4 signatures, result ok"
    assert signers == "Signed by hospital-a, hospital-b, manufacturer."
    assert "cannot know whether these validators were replaced" in caveat
    failure_of = verify_receipt(RECEIPT.encode(harness.receipt(1)), harness.genesis)
    assert statement(failure_of).splitlines()[0].endswith("result rejected record.exists")


def test_rejects_every_flipped_byte(harness: Harness) -> None:
    raw = RECEIPT.encode(harness.receipt(3))
    for place in range(len(raw)):
        leaf_paths = bytearray(raw)
        leaf_paths[place] ^= 0xFF
        with pytest.raises(NotVerified):
            verify_receipt(bytes(leaf_paths), harness.genesis)


@pytest.mark.parametrize("raw", [b"", b"\x01", b"VALID", bytes(1_000)])
def test_rejects_malformed_receipt(harness: Harness, raw: bytes) -> None:
    with pytest.raises(NotVerified) as caught:
        verify_receipt(raw, harness.genesis)
    assert caught.value.code.startswith("codec.")
    assert caught.value.fix


def test_rejects_trailing_bytes(harness: Harness) -> None:
    with pytest.raises(NotVerified):
        verify_receipt(RECEIPT.encode(harness.receipt()) + b"\0", harness.genesis)
