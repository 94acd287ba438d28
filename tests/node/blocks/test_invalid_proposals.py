"""Every code with which a validator rejects a proposal.

For each code, a block with exactly that fault is rejected, and the same block without it passes.
"""

import ast
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Final
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from chain.block import Block, transaction_root
from chain.ownership import attachment_hash, owned
from chain.transaction import SIGNED, AttachmentRef, SignedTransaction
from chain.types import DAY_MS
from ledger.ids import new_case_id
from ledger.schema.care import EmergencyOpen
from ledger.schema.consortium import OrganizationSuspend, ProposalOpen
from ledger.schema.goods import PartyRegister
from ledger.schema.identity import PrincipalEnroll
from node.blocks.authentication import check_body
from node.blocks.execution import Executed, InvalidBlock
from node.blocks.proposals import TIMEOUTS_MAX
from p2p.wire import TransactionBatch, TransactionItem
from simulator.consortium import administrator_id
from tests.ledger.planted import plant, raising
from tests.node.lone_validator import LoneValidator
from tests.support.signatures import BLANK_SIGNATURE

NODE: Final = Path(__file__).parents[3] / "node"
Proposal = Callable[[LoneValidator, bool], Executed]
"""Has the validator check a block, which is faulty if the second argument is true."""
OTHER_HASH: Final = b"\7" * 32
PROPOSALS: Final[list[tuple[str, Proposal]]] = []


def rejected_as(code: str) -> Callable[[Proposal], Proposal]:
    def add(proposal: Proposal) -> Proposal:
        PROPOSALS.append((code, proposal))
        return proposal

    return add


def validate(one: LoneValidator, block: Block, *, certified: bool = False) -> Executed:
    work = one.node.validate(block, fresh=not certified, certified=certified)
    return one.result(work)


# Header fields.


def with_header(name: str, value: object, *, certified: bool = False) -> Proposal:
    """Returns a case in which the header field `name` has the wrong `value`."""

    def proposal(one: LoneValidator, faulty: bool) -> Executed:
        block = one.executed(one.transaction()).block
        if faulty:
            block = Block(replace(block.header, **{name: value}), block.transactions)
        return validate(one, block, certified=certified)

    proposal.__name__ = name
    return proposal


rejected_as("block.other_chain")(with_header("chain_id", "other"))
rejected_as("block.other_chain")(with_header("chain_id", "other", certified=True))
rejected_as("block.other_parent")(with_header("height", 2))
rejected_as("block.other_parent")(with_header("parent_hash", OTHER_HASH))
rejected_as("block.other_validators")(with_header("validators_hash", OTHER_HASH))
for root in ("transaction_root", "result_root", "state_root", "next_validators_hash"):
    rejected_as("block.other_root")(with_header(root, OTHER_HASH))
rejected_as("block.other_root")(with_header("history_root", OTHER_HASH))
rejected_as("block.other_root")(with_header("history_root", OTHER_HASH, certified=True))


# Time.


@rejected_as("block.time_not_increasing")
def timestamp_equals_parent(one: LoneValidator, faulty: bool) -> Executed:
    tip_ms = one.node.engine.tip.header.timestamp_ms
    return validate(one, one.executed(one.transaction(), time_ms=tip_ms + (not faulty)).block)


@rejected_as("block.time_off")
def timestamp_beyond_clock_skew(one: LoneValidator, faulty: bool) -> Executed:
    latest_ms = one.now_ms + one.node.parameters.timestamp_drift_ms_max
    return validate(one, one.executed(one.transaction(), time_ms=latest_ms + faulty).block)


@rejected_as("block.time_off")
def clock_has_jumped(one: LoneValidator, faulty: bool) -> Executed:
    if faulty:
        one.simulation.shift_clock("d", DAY_MS)
    return validate(one, one.executed(one.transaction()).block)


@rejected_as("block.time_off")
def emergency_in_a_feigned_standstill(one: LoneValidator, faulty: bool) -> Executed:
    at_ms = one.node.engine.tip.header.timestamp_ms + (1 if faulty else 2)
    return validate(one, one.executed(emergency(one), time_ms=at_ms).block)


@rejected_as("block.time_off")
def emergency_unless_the_standstill_is_real(one: LoneValidator, faulty: bool) -> Executed:
    raw, at_ms = emergency(one), one.node.engine.tip.header.timestamp_ms + 1
    if not faulty:
        one.simulation.shift_clock("d", -DAY_MS)
    return validate(one, one.executed(raw, time_ms=at_ms).block)


def emergency(one: LoneValidator) -> bytes:
    owner = administrator_id("a")
    note = AttachmentRef(attachment_hash(b"note", owner), 4)
    opening = EmergencyOpen(new_case_id(bytes(16), bytes(16), owner), (), note.hash)
    raw = one.simulation.consortium._signed("a", bytes(16), one.now_ms, (opening,), (note,))
    one.hold(b"note")
    return raw


# Size.


def above(limit: str, size: Callable[[Executed], int]) -> Proposal:
    """Returns a case in which the block's `size` exceeds the parameter `limit` by one."""

    def proposal(one: LoneValidator, faulty: bool) -> Executed:
        built = one.executed(one.transaction(), one.transaction())
        one.node.parameters = replace(one.node.parameters, **{limit: size(built) - faulty})
        return validate(one, built.block)

    proposal.__name__ = limit
    return proposal


rejected_as("block.too_many_transactions")(
    above("block_transactions_max", lambda built: len(built.prepared))
)
rejected_as("block.too_large")(
    above("block_bytes_max", lambda built: sum(len(each.raw) for each in built.prepared))
)
rejected_as("block.too_heavy")(
    above("block_weight_max", lambda built: sum(each.weight for each in built.prepared))
)


@rejected_as("block.too_heavy")
def weight_of_transactions_in_the_mempool(one: LoneValidator, faulty: bool) -> Executed:
    pooled = [one.pool(one.transaction()).prepared for _ in range(2)]
    limit = sum(prepared.weight for prepared in pooled) - faulty
    one.node.parameters = replace(one.node.parameters, block_weight_max=limit)
    return validate(one, one.executed(*(prepared.raw for prepared in pooled)).block)


# Transactions.


@rejected_as("block.bad_transaction")
def id_of_another_sender(one: LoneValidator, faulty: bool) -> Executed:
    owner = administrator_id("b" if faulty else "a")
    opening = ProposalOpen(owned(bytes(16), owner), OrganizationSuspend("c"))
    raw = one.simulation.consortium.transaction("a", one.now_ms, opening)
    return validate(one, one.executed(raw).block)


@rejected_as("block.repeated_transaction")
def twice_in_one_block(one: LoneValidator, faulty: bool) -> Executed:
    raw = one.transaction()
    return validate(one, one.executed(raw, raw if faulty else one.transaction()).block)


@rejected_as("block.repeated_transaction")
def decided_before(one: LoneValidator, faulty: bool) -> Executed:
    raw = one.transaction()
    one.decide(one.executed(raw).block)
    return validate(one, one.executed(raw if faulty else one.transaction()).block)


@rejected_as("block.bad_transaction")
def invalid_signature(one: LoneValidator, faulty: bool) -> Executed:
    signed = SIGNED.decode(one.transaction())
    forged = SignedTransaction(signed.body, (), BLANK_SIGNATURE) if faulty else signed
    return validate(one, one.executed(SIGNED.encode(forged)).block)


@rejected_as("block.inadmissible")
def expired_in_the_mempool(one: LoneValidator, faulty: bool) -> Executed:
    entry = one.pool(one.transaction(valid_ms=1_000))
    time_ms = entry.prepared.transaction.valid_until_ms - (not faulty)
    return validate(one, one.executed(entry.prepared.raw, time_ms=time_ms).block)


@rejected_as("block.inadmissible")
def decided_before_and_again_in_the_mempool(one: LoneValidator, faulty: bool) -> Executed:
    """This happens if admission finishes after the block that committed the transaction."""
    entry = one.pool(one.transaction())
    one.decide(one.executed(entry.prepared.raw if faulty else one.transaction()).block)
    one.node.parts.mempool.add(entry)
    return validate(one, one.executed(entry.prepared.raw).block)


@rejected_as("block.inadmissible")
def signed_with_rotated_key(one: LoneValidator, faulty: bool) -> Executed:
    entry = one.pool(one.transaction())
    if faulty:
        entry.key = bytes(32)
    return validate(one, one.executed(entry.prepared.raw).block)


@rejected_as("block.inadmissible")
def expired_and_certified(one: LoneValidator, faulty: bool) -> Executed:
    raw = one.transaction(valid_ms=1_000)
    block = one.executed(raw, time_ms=one.now_ms + 999 + faulty).block
    return validate(one, block, certified=True)


@rejected_as("block.malformed_transaction")
def malformed_and_certified(one: LoneValidator, faulty: bool) -> Executed:
    block = one.executed(one.transaction()).block
    if faulty:
        block = Block(
            block.header, (SIGNED.encode(SignedTransaction(b"no body", (), BLANK_SIGNATURE)),)
        )
    return validate(one, block, certified=True)


# Attachments.


@rejected_as("block.repeated_attachment")
def shared_attachment(one: LoneValidator, faulty: bool) -> Executed:
    contents = (b"one", b"one" if faulty else b"other")
    for each in contents:
        one.hold(each)
    return validate(one, one.executed(*map(one.naming, contents)).block)


@rejected_as("block.attachment_committed")
def attachment_from_earlier_block(one: LoneValidator, faulty: bool) -> Executed:
    """The node admitted the transaction before that block was committed."""
    raw = one.naming(b"sealed")
    one.hold(b"sealed")
    one.pool(raw)
    if faulty:
        one.node.parts.attachments.mark_committed(
            [attachment_hash(b"sealed", administrator_id("a"))]
        )
    return validate(one, one.executed(raw).block)


@rejected_as("block.attachment_missing")
def missing_attachment(one: LoneValidator, faulty: bool) -> Executed:
    """The node waits for the attachment until the height is decided."""
    if not faulty:
        one.hold(b"sealed")
    block = one.executed(one.naming(b"sealed")).block
    one.simulation.loop.call_later(1, one.node.replication.decided)
    return validate(one, block)


@rejected_as("block.attachment_missing")
def attachment_over_quota_until_decided(one: LoneValidator, faulty: bool) -> Executed:
    """Until the height is decided, the attachment is exempt from the quota."""
    one.node.parts.attachments._pending.budget.total = 0
    raw = one.naming(b"sealed")
    one.node.gossip.offered("a", TransactionBatch((TransactionItem(raw, (b"sealed",)),)))
    tip, block, parameters = one.node.engine.tip, one.executed(raw).block, one.node.parameters
    if faulty:
        return one.result(one.node.proposals.validate(tip, block, parameters, fresh=True))
    return validate(one, block)


@rejected_as("block.transaction_failed")
def transaction_hits_a_defect(one: LoneValidator, faulty: bool) -> Executed:
    block = one.executed(one.transaction()).block
    with plant(PrincipalEnroll, apply=raising(KeyError())) if faulty else nullcontext():
        return validate(one, block)


@rejected_as("block.transaction_failed")
def certified_transaction_hits_a_defect(one: LoneValidator, faulty: bool) -> Executed:
    block = one.executed(one.transaction()).block
    with plant(PrincipalEnroll, apply=raising(KeyError())) if faulty else nullcontext():
        return validate(one, block, certified=True)


def test_primary_leaves_out_only_the_transaction_that_hits_a_defect() -> None:
    with LoneValidator() as one:
        registration = PartyRegister("9520001000001")
        one.pool(one.simulation.consortium.transaction("a", one.now_ms, registration))
        good = one.pool(one.transaction())
        tip, parameters = one.node.engine.tip, one.node.parameters
        with plant(PartyRegister, apply=raising(KeyError())):
            built = one.result(one.node.proposals.build(tip, parameters, empty_allowed=True))
        assert built is not None
        assert [each.id for each in built.prepared] == [good.id]


def test_defect_in_the_check_of_limits_affects_only_its_transaction() -> None:
    with LoneValidator() as one:
        bad, good = one.pool(one.transaction()), one.pool(one.transaction())
        bad.prepared = replace(bad.prepared, parameters=None)
        tip, parameters = one.node.engine.tip, one.node.parameters
        built = one.result(one.node.proposals.build(tip, parameters, empty_allowed=True))
        assert built is not None
        assert [each.id for each in built.prepared] == [good.id]


def test_defect_in_an_empty_block_is_not_blamed_on_a_transaction() -> None:
    with LoneValidator() as one:
        block = one.executed().block
        with (
            patch.object(one.node.parts.store, "stage", raising(KeyError("a defect"))),
            pytest.raises(KeyError, match="a defect"),
        ):
            validate(one, block)


def test_proposal_is_in_progress_until_it_is_decided_or_abandoned() -> None:
    with LoneValidator() as one:

        def is_in_progress() -> bool:
            return one.node.proposals.is_in_progress(one.node.engine.tip, one.node.parameters)

        one.decide(validate(one, one.executed(one.transaction()).block).block)
        assert not is_in_progress()
        validate(one, one.executed().block)
        assert is_in_progress()
        one.simulation.advance(TIMEOUTS_MAX * one.node.parameters.timeout_base_ms / 1_000 + 0.1)
        assert not is_in_progress()


def test_backup_computes_the_transaction_root_once() -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        transaction_root.cache_clear()
        check_body(block)
        one.result(one.node.validate(block, fresh=False, certified=False))
        assert transaction_root.cache_info()[:2] == (1, 1), "one hit and one miss"


def test_every_rejection_code_has_a_test_case() -> None:
    calls = [
        call
        for path in NODE.rglob("*.py")
        if InvalidBlock.__name__ in (source := path.read_text("utf-8"))
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call)
        and isinstance(call.func, ast.Name)
        and call.func.id == InvalidBlock.__name__
    ]
    codes = {ast.literal_eval(call.args[0]) for call in calls}
    assert codes == {code for code, _ in PROPOSALS}


@pytest.mark.parametrize(
    ("code", "proposal"),
    [pytest.param(*each, id=f"{each[0]}-{each[1].__name__}") for each in PROPOSALS],
)
def test_block_is_rejected_only_with_the_fault_and_with_the_right_code(
    code: str, proposal: Proposal
) -> None:
    with LoneValidator() as one:
        assert proposal(one, False).block.header.height == one.node.engine.replica.height
    with LoneValidator() as one, pytest.raises(InvalidBlock) as refused:
        proposal(one, True)
    assert refused.value.code == code
