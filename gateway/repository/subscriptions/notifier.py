"""Follows the chain for one subscription, and tells its receiver of the matches.

Examining and delivering are separate tasks, joined by one stored time. A receiver that is down
therefore builds no queue, and hears of everything that it missed in one request.
"""

import asyncio
import logging
import threading
from bisect import bisect_right
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from gateway.core.errors import Erased
from gateway.core.failures import Failures
from gateway.core.follower import BlockConsumer, FollowedBlock, Follower
from gateway.core.retry import run_with_retries
from gateway.core.siblings import REPORT_S
from gateway.core.webhooks import Webhooks
from gateway.database.encrypted_map import EncryptedMap
from gateway.fhir.identity import instant
from gateway.records.permissions import Requester
from gateway.repository.caller import Caller
from gateway.repository.context import Context
from gateway.repository.incoming import is_shared_by_staff
from gateway.repository.store import ResourceStore
from gateway.repository.subscriptions.criteria import (
    CONSENTS,
    RECORDS_MAX,
    Criteria,
    WrittenVersion,
    earliest_match,
)
from gateway.repository.subscriptions.stored import SINCE_HEADER, STORED, FhirSubscription
from ledger import queries
from ledger.records.scopes import scope_of
from ledger.schema.consent import ConsentGrant
from ledger.schema.record import RecordAmend, RecordPut
from node.api.auth.fhir_scopes import FHIR_ALL

_LOG: Final = logging.getLogger("medlock.gateway")
CONSUMER_PREFIX: Final = "subscription "
CHECK_S: Final = 1.0
"""Seconds between the checks for whether a subscription has ended."""


class Notifier(BlockConsumer):
    """The block consumer of one subscription. It has its own follower, so that it waits for no
    other subscriber, and keeps its progress in the subscription, so that a backup has it."""

    batch_actions = RECORDS_MAX

    def __init__(
        self,
        subscription: FhirSubscription,
        store: ResourceStore,
        storage: EncryptedMap,
        webhooks: Webhooks,
        failures: Failures,
    ) -> None:
        self.name = CONSUMER_PREFIX + subscription.id.hex()
        self.subscription = subscription
        is_of_consents = subscription.criteria == CONSENTS
        self.kinds = frozenset({ConsentGrant} if is_of_consents else {RecordPut, RecordAmend})
        self.follower = Follower(store.chain, self, [self], failures)
        self._chain = store.chain
        self._storage = storage
        self._webhooks = webhooks
        # The scopes were checked when the subscription was created.
        requester = Requester(subscription.caller, "TREAT")
        self._context = Context(store, Caller(requester, True, FHIR_ALL, subscription.base))
        self._saving = threading.Lock()
        self._unsent_ms: int | None = None
        """The earliest match since the current attempt to deliver began."""
        self._latest_ms = max(subscription.examined_ms, subscription.pending_ms or 0)
        """No match that has been found is later than this."""
        self._examining_ms = 0
        """The time of the last block of the batch that is being examined."""
        self._matched = asyncio.Event()
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        self._stopped.set()

    async def run(self) -> None:
        """Examines and delivers until the subscription is stopped or has ended."""
        # A node that is catching up may not even know the subscriber yet.
        while self._chain.tip().timestamp_ms < self.subscription.examined_ms:
            if await self._is_stopped_soon():
                return
        async with asyncio.TaskGroup() as tasks:
            work = [tasks.create_task(self.follower.run()), tasks.create_task(self._deliver())]
            while not await self._chain.in_thread(self._has_ended):
                await self._is_stopped_soon()
            for task in work:
                task.cancel()

    async def _is_stopped_soon(self) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), CHECK_S)
        return self._stopped.is_set()

    def _has_ended(self) -> bool:
        subscription = self.subscription
        is_due = (
            subscription.end_ms is not None and subscription.end_ms <= self._chain.clock.wall_ms()
        )
        if is_due or self._stopped.is_set():
            return True
        with self._chain.snapshot() as state:
            is_erased = any(scope_of(state, patient).erased for patient in subscription.patients)
            return is_erased or not queries.is_active(state, subscription.caller, subscription.term)

    # Examining.

    async def consume(self, block: FollowedBlock) -> None:
        """Stores the time of the earliest match in `block`, for delivery."""
        if await self._chain.in_thread(self._has_ended):
            return
        self._examining_ms = (block.parts or (block,))[-1].timestamp_ms
        if self.subscription.criteria == CONSENTS:
            await self._examine_consents(block)
        else:
            await self._examine_records(block)

    async def _examine_consents(self, block: FollowedBlock) -> None:
        for part in block.parts or (block,):
            actions = (followed.action for followed in part.actions)
            if any(is_shared_by_staff(action, self._chain.owner) for action in actions):
                await self._report(part.timestamp_ms)
                return

    async def _examine_records(self, block: FollowedBlock) -> None:
        try:
            criteria = await self._chain.in_thread(
                partial(Criteria, self._context, self.subscription.criteria)
            )
        except Erased:
            _LOG.warning("a subscription ends, because a separation has moved its patient")
            self.stop()
            return
        versions = []
        for followed in block.actions:
            match followed.action:
                case RecordPut(record=record):
                    versions.append(WrittenVersion(record, 1))
                case RecordAmend(record=record, version=version):
                    versions.append(WrittenVersion(record, version))
        for start in range(0, len(versions), RECORDS_MAX):
            part = versions[start : start + RECORDS_MAX]
            at_ms = await earliest_match(self._context, criteria, part)
            if at_ms is not None:
                await self._report(at_ms)

    async def _report(self, at_ms: int) -> None:
        await self._chain.in_thread(partial(self._note, at_ms))
        self._matched.set()

    def cursor(self, name: str) -> int:  # noqa: ARG002 - the follower has no other consumer
        heights = range(1, self._chain.tip().height + 1)
        return bisect_right(heights, self.subscription.examined_ms, key=self._time_of)

    def advance(self, name: str, height: int) -> None:  # noqa: ARG002
        with self._saving:
            self._save(replace(self.subscription, examined_ms=self._time_of(height)))

    def _time_of(self, height: int) -> int:
        header = self._chain.header(height)
        assert header is not None, "a committed block's header is missing"
        return header.timestamp_ms

    # Delivering.

    def delivered_ms(self) -> int:
        """Returns the block time up to which the receiver has acknowledged every match."""
        examined_ms = self._time_of(self.follower.heights()[self.name])
        pending_ms = self.subscription.pending_ms
        return examined_ms if pending_ms is None else min(examined_ms, pending_ms - 1)

    async def _deliver(self) -> None:
        """Every replica examines the blocks, but only the first one delivers."""
        subscription, siblings = self.subscription, self._chain.siblings
        while True:
            self._matched.clear()
            is_first, delivered_ms = siblings.is_first(), siblings.furthest(self.name)
            since_ms = await self._chain.in_thread(partial(self._begin_attempt, delivered_ms))
            if since_ms is None:
                await self._matched.wait()
                continue
            if not is_first:
                await asyncio.sleep(REPORT_S)
                continue
            headers = (*subscription.headers, (SINCE_HEADER, instant(since_ms)))
            fault = await self._webhooks.post(
                subscription.caller, subscription.endpoint, headers, b""
            )
            if fault is None:
                self._webhooks.errors.pop(subscription.id, None)
                await run_with_retries(self._chain, self._acknowledge)
            else:
                await self._webhooks.back_off(subscription.id, fault)

    # These methods block. Each changes `pending_ms` or `_unsent_ms` in one step.

    def _note(self, at_ms: int) -> None:
        with self._saving:
            self._latest_ms = max(self._latest_ms, self._examining_ms)
            self._unsent_ms = min(at_ms, self._unsent_ms or at_ms)
            pending_ms = min(at_ms, self.subscription.pending_ms or at_ms)
            self._save(replace(self.subscription, pending_ms=pending_ms))

    def _begin_attempt(self, delivered_ms: int) -> int | None:
        """Returns the time to deliver, if any. Another replica has come up to `delivered_ms`."""
        with self._saving:
            self._unsent_ms = None
            pending_ms = self.subscription.pending_ms
            if pending_ms is not None and pending_ms <= delivered_ms:
                rest_ms = None if self._latest_ms <= delivered_ms else delivered_ms + 1
                self._save(replace(self.subscription, pending_ms=rest_ms))
            return None if self._has_ended() else self.subscription.pending_ms

    def _acknowledge(self) -> None:
        # The receiver may have searched before the matches that were found during the attempt.
        with self._saving:
            self._save(replace(self.subscription, pending_ms=self._unsent_ms))

    def _save(self, changed: FhirSubscription) -> None:
        if changed != self.subscription:
            self._storage.update(changed.id, STORED.encode(changed))
            self.subscription = changed
