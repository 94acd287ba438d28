"""Blocks that change the validator set, from admission and execution to offline verification."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.errors import InvalidMessage
from chain.readiness import SignedReadiness
from chain.receipt import RECEIPT, verify_receipt
from chain.validators import ValidatorSet
from ledger.prepare import prepare
from node.api.routes.blocks import _block
from node.blocks.admission import Admitted
from node.blocks.execution import InvalidBlock
from node.blocks.mempool import Entry
from node.maintenance.chain_verification import verify_chain
from node.operator.errors import OperatorError
from tests.ledger.governance_harness import (
    admission,
    announcement,
    announcing,
    node_of,
    ready,
    removal,
    vote,
    votes_of,
)
from tests.ledger.harness import key
from tests.node.chain_builder import FIRST, FOUR, GENESIS, Chain, admit_regulator, plain
from tests.support.signatures import BLANK_SIGNATURE


@pytest.fixture
def chain(tmp_path: Path) -> Chain:
    return Chain(tmp_path)


def test_new_validator_set_applies_from_the_block_after_the_admission(
    chain: Chain,
) -> None:
    change = admit_regulator(chain)
    header = change.block.header
    assert change.results == (OK,)
    assert header.validators_hash == GENESIS.validators.hash
    assert chain.validators.members == FOUR
    assert header.next_validators_hash == chain.validators.hash
    following = chain.commit(plain(chain))
    assert following.block.header.validators_hash == chain.validators.hash
    assert following.block.header.next_validators_hash == chain.validators.hash
    for store in chain.stores:
        assert store.lineage(100) == [header.height]
        (step,) = store.lineage_steps(100)
        assert ValidatorSet.decode(step.validators).members == FOUR
        served = (_block(store, header.height + n) for n in (-1, 0, 1))
        assert [each.next_validators for each in served if each] == [None, step.validators, None]


def test_receipt_after_a_change_verifies_against_genesis(chain: Chain) -> None:
    admit_regulator(chain)
    sent = plain(chain)
    chain.commit(sent, seals=("hospital-b", "regulator", "wholesaler"))
    verified = verify_receipt(RECEIPT.decode(chain.receipt(sent)), GENESIS)
    assert (verified.signatures, verified.validators) == (3, 4)


def test_receipt_of_the_change_is_certified_by_the_old_validators(chain: Chain) -> None:
    chain.commit(chain.signed("admin-r", announcement(chain, "regulator")))
    chain.commit(chain.signed("admin-a", admission("in", "regulator"), vote("in")))
    chain.commit(chain.signed("admin-b", vote("in")))
    deciding = chain.signed("admin-w", vote("in", "for", ready(chain, "regulator")))
    chain.commit(deciding)
    receipt = RECEIPT.decode(chain.receipt(deciding))
    assert receipt.lineage == ()
    assert verify_receipt(receipt, GENESIS).validators == 3


def error_code(receipt: bytes) -> str:
    with pytest.raises(InvalidMessage) as refused:
        verify_receipt(RECEIPT.decode(receipt), GENESIS)
    return refused.value.code


@pytest.mark.guarantee("L10")
def test_only_the_new_key_counts_after_a_rotation(chain: Chain) -> None:
    chain.commit(chain.signed("admin-a", announcement(chain, "hospital-a", 1)))
    by_the_old_key = plain(chain)
    chain.commit(by_the_old_key, seals=FIRST)
    assert error_code(chain.receipt(by_the_old_key)) == "certificate.wrong_signature"
    chain.keys["hospital-a"] = key(votes_of("hospital-a", 1))
    by_the_new_key = plain(chain)
    chain.commit(by_the_new_key, seals=FIRST)
    verified = verify_receipt(RECEIPT.decode(chain.receipt(by_the_new_key)), GENESIS)
    assert (verified.signatures, verified.validators) == (3, 3)


def test_removed_validator_cannot_certify(chain: Chain) -> None:
    for voter, more in (("admin-a", [removal("out", "wholesaler", forced=True)]), ("admin-b", [])):
        chain.commit(chain.signed(voter, *more, vote("out")))
    chain.commit(chain.signed("admin-r", vote("out")))
    assert chain.validators.members == ("hospital-a", "hospital-b")
    with_the_removed = plain_of_two(chain)
    chain.commit(with_the_removed, seals=FIRST)
    assert error_code(chain.receipt(with_the_removed)) == "certificate.unknown_validator"
    by_two = plain_of_two(chain)
    chain.commit(by_two, seals=("hospital-a", "hospital-b"))
    assert verify_receipt(RECEIPT.decode(chain.receipt(by_two)), GENESIS).validators == 2


def plain_of_two(chain: Chain) -> bytes:
    return chain.signed("admin-a", removal(f"{chain.height}", "hospital-b"))


def test_change_reverted_within_a_block_is_not_recorded(chain: Chain) -> None:
    there = chain.signed("admin-a", announcement(chain, "hospital-a", 1))
    back = chain.signed("admin-a", announcement(chain, "hospital-a"))
    executed = chain.commit(there, back)
    assert executed.results == (OK, OK)
    header = executed.block.header
    assert header.next_validators_hash == header.validators_hash
    assert chain.stores[0].lineage(100) == []
    sent = plain(chain)
    chain.commit(sent)
    assert verify_receipt(RECEIPT.decode(chain.receipt(sent)), GENESIS).validators == 3


def test_rejects_a_proposal_with_the_wrong_next_validators(
    chain: Chain,
) -> None:
    executed, entries = chain.built(chain.signed("admin-a", announcement(chain, "hospital-a", 1)))
    tip = chain.stores[1].tip()
    assert tip is not None
    header = replace(executed.block.header, next_validators_hash=GENESIS.validators.hash)
    lying = replace(executed.block, header=header)
    with pytest.raises(InvalidBlock) as refused:
        chain.follower.validate(tip.header, GENESIS.validators, lying, entries)
    assert (refused.value.code, refused.value.cause) == ("block.other_root", "next_validators_hash")


def test_export_with_validator_changes_verifies(chain: Chain) -> None:
    admit_regulator(chain)
    chain.commit(
        chain.signed("admin-b", announcement(chain, "hospital-b", 1)),
        seals=("hospital-a", "regulator", "wholesaler"),
    )
    chain.keys["hospital-b"] = key(votes_of("hospital-b", 1))
    chain.commit(plain(chain), seals=("hospital-b", "regulator", "wholesaler"))
    verified = verify_chain(chain.export(), GENESIS, lambda _: None)
    assert (verified.header.height, verified.rejected) == (6, 0)


@pytest.mark.guarantee("C21")
def test_export_certified_by_the_old_validators_does_not_verify(chain: Chain) -> None:
    admit_regulator(chain)
    chain.commit(plain(chain), seals=FIRST[:2])
    with pytest.raises(OperatorError) as refused:
        verify_chain(chain.export(), GENESIS, lambda _: None)
    assert "certificate.no_quorum" in refused.value.cause


def forged(chain: Chain) -> bytes:
    """Returns a validly signed transaction that contains a forged readiness statement."""
    said = SignedReadiness(ready(chain, "regulator").readiness, BLANK_SIGNATURE)
    return chain.signed("admin-r", announcing(node_of("regulator"), said))


def test_export_with_a_forged_readiness_statement_does_not_verify(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    def trusting(raw: bytes) -> Entry:
        return Entry(prepare(raw, GENESIS.parameters), key("admin-r").public, "hospital-a", 0.0)

    monkeypatch.setattr(chain, "admitted", trusting)
    chain.commit(forged(chain))
    with pytest.raises(OperatorError) as refused:
        verify_chain(chain.export(), GENESIS, lambda _: None)
    assert "readiness.wrong_signature at actions[0].readiness" in refused.value.cause


@pytest.mark.parametrize("strict", [True, False])
def test_admission_rejects_a_forged_readiness_statement(chain: Chain, strict: bool) -> None:
    outcome = chain.offered(forged(chain), strict=strict)
    assert isinstance(outcome, InvalidMessage)
    assert (outcome.code, outcome.field) == (
        "readiness.wrong_signature",
        "actions[0].readiness.signature",
    )
    by_itself = chain.signed("admin-r", announcement(chain, "regulator"))
    assert isinstance(chain.offered(by_itself, strict=strict), Admitted)
