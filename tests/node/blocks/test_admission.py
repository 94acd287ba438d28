"""Admission, which is strict for API clients and lenient for gossip."""

import asyncio
import gc
import threading
import weakref
from contextlib import closing

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from chain.ownership import attachment_hash
from chain.transaction import INLINE_ATTACHMENT_BYTES_MAX, SIGNED, AttachmentRef
from ledger.ids import organization_owner
from ledger.schema.record import CategoryOpen
from node.blocks.admission import (
    SMALL_BYTES,
    SMALL_COUNT,
    SMALL_WEIGHT,
    Admitted,
    Offered,
    OnChain,
    Outcome,
    is_light,
)
from node.workers import ThreadWorkers
from simulator.consortium import administrator_id, enroll_action
from tests.node.lone_validator import LoneValidator


def admitted(one: LoneValidator, raw: bytes, *attachments: bytes, strict: bool = True) -> Outcome:
    offered = [Offered(raw, attachments)]
    (outcome,) = one.node.admission.admit(offered, one.node.parameters, strict=strict)
    return outcome


def code_and_field(outcome: Outcome) -> tuple[str, str]:
    assert isinstance(outcome, InvalidMessage | Rejected), outcome
    return outcome.code, outcome.field


def test_client_gets_a_ledger_rejection_immediately() -> None:
    with LoneValidator() as one:
        first, second = (
            one.simulation.consortium.transaction("a", one.now_ms, enroll_action(bytes(16)))
            for _ in range(2)
        )
        one.decide(one.executed(first).block)
        assert code_and_field(admitted(one, second)) == ("principal.exists", "actions[0].principal")
        assert isinstance(admitted(one, second, strict=False), Admitted)
        assert isinstance(admitted(one, first), OnChain)


@pytest.mark.parametrize("fault", ["malformed", "expired"])
def test_a_refused_transaction_is_not_kept_in_memory(fault: str) -> None:
    with LoneValidator() as one:
        raw = b"malformed" if fault == "malformed" else one.transaction(valid_ms=-60_000)
        refusal = weakref.ref(admitted(one, raw))
        gc.collect()
        assert refusal() is None


def test_client_is_told_which_attachment_is_missing() -> None:
    with LoneValidator() as one:
        raw = one.naming(b"sealed")
        missing = ("transaction.attachment_missing", "attachments[0]")
        assert code_and_field(admitted(one, raw)) == missing
        assert isinstance(admitted(one, raw, strict=False), Admitted)
        assert isinstance(admitted(one, raw, b"sealed"), Admitted)


@pytest.mark.parametrize("strict", [True, False])
def test_inline_attachments_must_be_named_and_within_the_size_limit(strict: bool) -> None:
    with LoneValidator() as one:
        raw = one.naming(b"sealed")
        unnamed = ("transaction.attachment_wrong", "attachments")
        assert code_and_field(admitted(one, raw, b"sealed", b"more", strict=strict)) == unnamed
        too_large = ("transaction.attachments_too_large", "attachments")
        largest = bytes(INLINE_ATTACHMENT_BYTES_MAX + 1)
        assert (
            code_and_field(admitted(one, one.naming(largest), largest, strict=strict)) == too_large
        )
        one.node.parameters = replace(one.node.parameters, inline_attachment_bytes_max=5)
        outcome = admitted(one, raw, b"sealed", strict=strict)
        if strict:
            assert code_and_field(outcome) == too_large
        else:
            assert isinstance(outcome, Admitted), "a peer may have admitted it under a higher limit"


def test_attachment_must_have_the_declared_size() -> None:
    with LoneValidator() as one:
        digest, consortium = (
            attachment_hash(b"sealed", administrator_id("a")),
            one.simulation.consortium,
        )
        opening = CategoryOpen(organization_owner("a"), bytes(16), digest)
        named = (AttachmentRef(digest, 1),)
        raw = consortium._signed("a", bytes(16), one.now_ms + 60_000, (opening,), named)
        assert code_and_field(admitted(one, raw, b"sealed"))[0] == "transaction.attachment_wrong"


def test_rejects_an_expired_transaction_unless_it_is_committed() -> None:
    with LoneValidator() as one:
        kept, late = one.transaction(valid_ms=1_000), one.transaction(valid_ms=1_000)
        one.decide(one.executed(kept).block)
        one.simulation.advance(1)
        one.decide(one.executed(one.transaction()).block)
        one.node.parts.store.remember_recent(0)
        assert not one.node.parts.store.is_recent(SIGNED.decode(kept).id)
        assert isinstance(admitted(one, kept), OnChain)
        assert code_and_field(admitted(one, late)) == ("transaction.expired", "valid_until_ms")


@pytest.mark.parametrize(
    ("count", "weight", "size", "expected"),
    [
        (SMALL_COUNT, SMALL_WEIGHT // SMALL_COUNT, SMALL_BYTES // SMALL_COUNT, True),
        (SMALL_COUNT + 1, 1, 1, False),
        (2, SMALL_WEIGHT // 2 + 1, 1, False),
        (2, 1, SMALL_BYTES // 2 + 1, False),
    ],
    ids=["at every limit", "too many", "too heavy together", "too large together"],
)
def test_transactions_above_any_limit_need_a_worker_thread(
    count: int, weight: int, size: int, expected: bool
) -> None:
    with LoneValidator() as one:
        (prepared,) = one.executed(one.transaction()).prepared
    assert is_light([replace(prepared, weight=weight, raw=bytes(size))] * count) is expected


@pytest.mark.threads
def test_expired_transaction_is_not_searched_for_in_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    threads = []
    with LoneValidator() as one, closing(ThreadWorkers(1)) as workers:
        node, offered = one.node, [Offered(one.transaction(valid_ms=0), ())]
        monkeypatch.setattr(
            node.parts.store, "find_transaction", lambda _: threads.append(threading.get_ident())
        )
        (outcome,) = asyncio.run(node.admission.run(workers, offered, node.parameters, strict=True))
    assert code_and_field(outcome)[0] == "transaction.expired"
    (thread,) = threads
    assert thread != threading.get_ident()
