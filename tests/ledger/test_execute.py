"""Execution is atomic and deterministic, and rejects inadmissible transactions."""

import os
import subprocess
import sys
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import get_args

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage, Rejected
from chain.genesis import Parameters
from ledger.actions import Action
from ledger.execute import BlockContext, admissible, check, execute
from ledger.prepare import Prepared, prepare
from ledger.schema.goods import GoodsAction
from ledger.schema.quality import QualityAction
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.schema.stock import NoticePost
from ledger.state import DecodedState
from tests.ledger.care_scenario import (
    RECORD,
    care_scenario,
    scenario_digest,
)
from tests.ledger.harness import (
    GENERAL,
    DictState,
    Harness,
    digest,
    encoded,
    key,
    opening,
    person,
    put,
    record_of,
)

FIRST_STATE = "c4870db43646321ffb724278bc612c65a83a2b603131c1fcc4a34733441a882e"


def test_scenario_covers_all_care_actions_and_both_outcomes() -> None:
    harness = Harness()
    blocks = care_scenario(harness)
    results = [harness.commit(*block).results for block in blocks]
    assert [[result.code for result in block] for block in results] == [
        ["ok", "ok", "record.exists"],
        ["ok", "ok", "ok", "record.not_author", "ok"],
        ["ok"],
        ["ok"],
        ["ok", "ok", "ok", "ok", "proxy.not_appointed"],
        ["ok", "ok", "ok", "ok", "key.granted_already"],
        ["ok", "ok", "ok", "ok"],
        ["ok", "ok", "ok", "ok", "ok"],
        ["ok", "ok", "ok", "identity.not_due", "ok"],
        ["ok"] * 11,
        ["ok", "ok", "erasure.on_hold", "ok", "ok", "ok", "ok", "ok", "storage.declared", "ok"],
        ["ok", "proposal.concerned", "ok", "ok"],
        ["ok", "ok", "ok", "validator.not_ready", "ok", "proposal.ended"],
        ["ok", "ok", "ok", "ok"],
        ["ok", "ok", "ok", "ok", "ok", "ok", "ok", "ok", "scope.erased"],
        ["ok", "ok"],
        ["ok", "ok", "record.not_separated", "ok", "ok", "ok", "ok", "ok"],
        ["ok"],
    ], "this list needs a row for each block of care_scenario, with a code for each transaction"
    kinds = {type(action) for block in blocks for each in block for action in each.actions}
    assert kinds == set(get_args(Action)) - set(
        get_args(GoodsAction | QualityAction | NoticePost)
    ), "add each new action to tests/ledger/care_scenario.py, and its result to the list above"


def test_first_blocks_produce_the_known_state() -> None:
    """Blocks from before consents existed still replay to the same bytes."""
    harness = Harness()
    for block in care_scenario(Harness())[:3]:
        harness.commit(*block)
    names = (b"record/", b"record-version/", b"category/", b"principal/" + person("anna"))
    entries = {
        name: value for name, value in harness.state.entries.items() if name.startswith(names)
    }
    digest_of_all = sha256()
    for name in sorted(entries):
        digest_of_all.update(repr((name, entries[name])).encode())
    assert digest_of_all.hexdigest() == FIRST_STATE


@pytest.mark.parametrize("hash_seed", ["0", "1"])
def test_same_blocks_same_writes_under_any_hash_seed(hash_seed: str) -> None:
    root = Path(__file__).parents[2]
    program = "from tests.ledger.care_scenario import scenario_digest; print(scenario_digest())"
    there = subprocess.run(
        [sys.executable, "-c", program],
        cwd=root,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert there.stdout.strip() == scenario_digest()


def test_block_equals_its_transactions_in_sequence(harness: Harness) -> None:
    """Later transactions see the writes of earlier ones in the block, and nothing else differs."""
    together, apart = DictState(harness.state.entries), DictState(harness.state.entries)
    block = harness.next_block
    transactions = [
        harness.registering("anna", "gateway-a"),
        harness.prepared("gateway-a", put(RECORD, "one")),
        harness.prepared("gateway-a", put(RECORD, "two")),
        harness.prepared("gateway-a", RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k"))),
        harness.prepared("gateway-a", RecordRetract(RECORD, 3)),
    ]
    execution = execute(together, block, transactions)
    together.apply(execution.writes)
    results = []
    for each in transactions:
        alone = execute(apart, block, [each])
        apart.apply(alone.writes)
        results += alone.results
    assert execution.results == tuple(results)
    assert [result.code for result in results] == ["ok", "ok", "record.exists", "ok", "ok"]
    assert together.entries == apart.entries


@pytest.mark.parametrize("position", range(5))
def test_failed_action_rolls_back_its_transaction(harness: Harness, position: int) -> None:
    harness.register("anna")
    harness.submit("gateway-a", put(RECORD))
    actions: list[Action] = [
        RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k")),
        put(record_of("anna", "second")),
        opening(person("anna"), b"imaging".ljust(16, b".")),
        RecordRetract(RECORD, 3),
    ]
    actions.insert(position, put(record_of("nobody", "x")))
    before = dict(harness.state.entries)
    execution = harness.commit(harness.prepared("gateway-a", *actions))
    assert execution.results == (Result("owner.unknown", f"actions[{position}].record"),)
    assert execution.writes == {}
    assert harness.state.entries == before
    actions.pop(position)
    assert harness.submit("gateway-a", *actions) == OK


def test_rejected_transaction_does_not_affect_others(harness: Harness) -> None:
    harness.register("anna")
    execution = harness.commit(
        harness.prepared("gateway-a", put(RECORD, "one")),
        harness.prepared("gateway-a", put(record_of("anna", "b")), put(RECORD, "two")),
        harness.prepared("gateway-a", put(record_of("anna", "b"), "b")),
    )
    assert [result.code for result in execution.results] == ["ok", "record.exists", "ok"]
    assert len(execution.writes) == 2


def test_invalid_approval_rolls_back_the_transaction(harness: Harness) -> None:
    harness.register("anna")
    before = dict(harness.state.entries)
    assert not harness.submit("gateway-a", put(RECORD), approvals=[("ben", key("ben"))]).ok
    assert harness.state.entries == before


def test_each_key_is_written_once_per_block(harness: Harness) -> None:
    harness.register("anna")
    execution = harness.commit(
        harness.prepared("gateway-a", put(RECORD)),
        harness.prepared("gateway-a", RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k"))),
        harness.prepared("gateway-a", RecordRetract(RECORD, 3)),
    )
    assert len(execution.writes) == 3


def test_no_transaction_writes_more_than_its_weight(harness: Harness) -> None:
    for block in care_scenario(harness):
        at = harness.next_block
        for each in block:
            assert len(execute(harness.state, at, [each]).writes) <= each.weight
        harness.commit(*block)


def test_execution_has_no_side_effects(harness: Harness) -> None:
    before = dict(harness.state.entries)
    shared = DecodedState(harness.state)
    transaction = harness.registering("anna", "gateway-a")
    first = execute(shared, harness.next_block, [transaction])
    assert harness.state.entries == before
    assert execute(shared, harness.next_block, [transaction]) == first


def test_an_empty_block_changes_nothing(harness: Harness) -> None:
    execution = execute(harness.state, harness.next_block, [])
    assert (execution.results, execution.writes) == ((), {})


def inadmissible(harness: Harness, prepared: Prepared, block: BlockContext) -> str:
    """Returns the error code, after checking that all three entry points agree on it."""
    codes = []
    for ask in (
        lambda: admissible(harness.state, block, prepared),
        lambda: check(harness.state, block, prepared),
        lambda: execute(harness.state, block, [prepared]),
    ):
        with pytest.raises(InvalidMessage) as caught:
            ask()
        codes.append(caught.value.code)
    assert all(one == other for one, other in pairwise(codes))
    return codes[0]


def test_enforces_the_validity_period(harness: Harness) -> None:
    block = harness.next_block
    longest_ms = harness.parameters.validity_ms_max
    for valid_for_ms, code in (
        (-1, "transaction.expired"),
        (0, "transaction.expired"),
        (longest_ms + 1, "transaction.valid_too_long"),
    ):
        prepared = harness.prepared("gateway-a", put(RECORD), valid_for_ms=valid_for_ms)
        assert inadmissible(harness, prepared, block) == code
    for valid_for_ms in (1, longest_ms):
        prepared = harness.prepared("gateway-a", put(RECORD), valid_for_ms=valid_for_ms)
        assert admissible(harness.state, block, prepared) == (key("gateway-a").public,)


def test_rejects_an_unknown_sender(harness: Harness) -> None:
    prepared = harness.prepared("nobody", put(RECORD))
    assert inadmissible(harness, prepared, harness.next_block) == "transaction.unknown_sender"


def test_organization_owner_id_cannot_send(harness: Harness) -> None:
    transaction = harness.transaction("gateway-a", put(RECORD))
    forged = type(transaction)(
        record_of("hospital-a", "x")[:16],
        transaction.nonce,
        transaction.valid_until_ms,
        transaction.actions,
        transaction.attachments,
    )
    prepared = prepare(encoded(forged), harness.parameters)
    assert inadmissible(harness, prepared, harness.next_block) == "transaction.unknown_sender"


@pytest.mark.parametrize(
    ("limits", "code"),
    [
        (Parameters(actions_max=1), "transaction.too_many_actions"),
        (Parameters(attachments_max=1), "transaction.too_many_attachments"),
        (Parameters(transaction_weight_max=1), "transaction.too_heavy"),
        (Parameters(transaction_bytes_max=512), "transaction.too_large"),
        (Parameters(attachment_bytes_max=99), "transaction.attachment_too_large"),
    ],
)
def test_limits_are_rechecked_at_execution(limits: Parameters, code: str) -> None:
    """A vote can lower the limits while a transaction is in the mempool."""
    earlier, now = Harness(), Harness(limits)
    actions = [put(record_of("anna", name), name) for name in ("one", "two", "three")]
    prepared = earlier.prepared("gateway-a", *actions)
    assert inadmissible(now, prepared, now.next_block) == code


def test_rejects_a_duplicate_transaction_in_a_block(harness: Harness) -> None:
    harness.register("anna")
    prepared = harness.prepared("gateway-a", put(RECORD))
    with pytest.raises(InvalidMessage) as caught:
        harness.commit(prepared, prepared)
    assert (caught.value.code, caught.value.field) == ("transaction.repeated", "transactions[1]")


def test_check_agrees_with_execution(harness: Harness) -> None:
    harness.register("anna")
    fine = harness.prepared("gateway-a", put(RECORD))
    check(harness.state, harness.next_block, fine)
    harness.commit(fine)
    second = harness.prepared("gateway-a", put(RECORD, "other"))
    before = dict(harness.state.entries)
    with pytest.raises(Rejected) as caught:
        check(harness.state, harness.next_block, second)
    assert harness.state.entries == before
    (result,) = harness.commit(second).results
    assert (caught.value.code, caught.value.field) == (result.code, result.field)
