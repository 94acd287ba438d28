"""Puts the API's questions to the supply view: reads, trials, and the check of submissions."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol

import apsw

from chain.errors import InvalidMessage, Rejected
from ledger.actions import Action
from ledger.prepare import Prepared
from node.backend import VIEW_WAIT_S, ViewUnavailable
from node.blocks.admission import Admitted, OnChain, Outcome
from node.containment import transaction_failed
from node.health.metrics import Metrics
from node.supply.host import ViewError
from node.supply.upkeep import Upkeep
from storage.protocols import StateSnapshot, Store
from supply.view.answers.checks import needs_check, refusal_of
from supply.view.answers.findings import Finding
from supply.view.conversion import proposed_facts
from supply.view.snapshot import Snapshot
from supply.view.view import UnusableViewError

TRIAL_S_MAX: Final = 30.0
"""How long a trial may take, including its wait for earlier ones."""


class _Node(Protocol):
    store: Store

    def in_thread[T](self, work: Callable[[], T]) -> Awaitable[T]: ...

    def pending(self, transaction_id: bytes) -> bool: ...


class Questions:
    """Use it from the event loop. `Backend` describes `read` and `trial`."""

    def __init__(
        self, node: _Node, upkeep: Upkeep, wall_ms: Callable[[], int], metrics: Metrics
    ) -> None:
        self._node = node
        self._upkeep = upkeep
        self._wall_ms = wall_ms
        self._metrics = metrics
        self._trying = asyncio.Lock()

    async def read[T](self, read: Callable[[Snapshot, StateSnapshot], T], wait_s: float) -> T:
        is_current = await self._wait_for_last_block(wait_s)
        host = self._upkeep.host

        def work() -> T:
            # The view is taken first, so that the state has every event that it names.
            with host.snapshot() as snapshot, self._node.store.snapshot() as state:
                snapshot.is_behind = not is_current
                return read(snapshot, state)

        try:
            if host.is_in_memory:
                return work()
            return await self._node.in_thread(work)
        except ViewError as fault:
            self._upkeep.report(fault)
            raise ViewUnavailable(fault.cause) from None

    async def _wait_for_last_block(self, wait_s: float) -> bool:
        """Returns whether the view got there in time. Raises `ViewUnavailable` if there is none."""
        tip = self._node.store.tip()
        assert tip is not None, "the store has no genesis block"
        is_current = await self._upkeep.wait_for(tip.header.height, wait_s)
        if self._upkeep.is_readable:
            return is_current
        if (fault := self._upkeep.fault) is not None:
            raise ViewUnavailable(fault.cause)
        raise ViewUnavailable("this node's supply view is still starting")

    async def trial(self, sender: bytes, actions: Sequence[Action]) -> list[Finding]:
        try:
            # One at a time, so that a block never waits behind more than one trial.
            async with asyncio.timeout(TRIAL_S_MAX), self._trying:
                findings = await self._run_trial(sender, actions)
        except TimeoutError:
            raise ViewUnavailable("this node's supply view is too busy to try events") from None
        except ViewError as fault:
            self._upkeep.report(fault)
            raise ViewUnavailable(fault.cause) from None
        if findings is None:
            error = ViewUnavailable("these events change too much later history to be tried first")
            error.fix = "send them without the check, and then read their findings"
            raise error
        return findings

    async def _run_trial(self, sender: bytes, actions: Sequence[Action]) -> list[Finding] | None:
        state = self._node.store.state
        convert = partial(proposed_facts, state, sender, actions, self._wall_ms())
        facts = await self._node.in_thread(convert)
        if not await self._wait_for_last_block(VIEW_WAIT_S):
            raise ViewUnavailable("this node's supply view is behind its chain")
        return await self._upkeep.host.trial(facts)

    async def screened(self, outcomes: list[Outcome]) -> list[Outcome]:
        """Returns the `outcomes` of admission, with an error for each transaction that the view
        refuses. A view that is behind or unavailable refuses nothing, so that no event is lost."""
        now_ms = self._wall_ms()
        checked = [
            outcome.prepared
            for outcome in outcomes
            if isinstance(outcome, Admitted) and needs_check(outcome.prepared.actions, now_ms)
        ]
        if not checked:
            return outcomes
        try:
            errors = await self.read(partial(self._refusals, checked, now_ms), VIEW_WAIT_S)
        except ViewUnavailable:
            errors = {}
        return [self._after_check(outcome, errors) for outcome in outcomes]

    def _refusals(
        self, checked: list[Prepared], now_ms: int, snapshot: Snapshot, state: StateSnapshot
    ) -> dict[bytes, Rejected | InvalidMessage]:
        errors: dict[bytes, Rejected | InvalidMessage] = {}
        if snapshot.is_behind:
            return errors
        for prepared in checked:
            sender = prepared.transaction.sender
            try:
                facts = proposed_facts(state, sender, prepared.actions, now_ms)
                refusal = refusal_of(snapshot, facts)
            except apsw.Error, UnusableViewError:
                raise
            except Exception as error:  # noqa: BLE001 - it must not fail the other transactions
                errors[prepared.id] = transaction_failed(error, self._metrics)
                continue
            if refusal is not None:
                field = f"actions[{refusal.action}].{refusal.field}"
                errors[prepared.id] = Rejected(refusal.code, field)
        return errors

    def _after_check(
        self, outcome: Outcome, errors: dict[bytes, Rejected | InvalidMessage]
    ) -> Outcome:
        """A transaction may have come in by another way while it waited for the view."""
        if not isinstance(outcome, Admitted):
            return outcome
        transaction_id = outcome.prepared.id
        if self._node.store.is_recent(transaction_id):
            return OnChain(transaction_id)
        if self._node.pending(transaction_id):
            return outcome
        return errors.get(transaction_id, outcome)
