"""Webhook subscriptions, which deliver a named query's new results immediately or on a schedule.

Events are delivered in chain order and at least once, because progress is stored only after the
receiver confirms. A failed delivery is retried with exponential backoff until the subscription is
deleted, and the API shows the last error.
"""

import asyncio
import base64
import hmac
import logging
from collections.abc import Collection, Mapping
from functools import partial
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from chain.exact_json import Number, Value, canonical
from chain.types import MILLISECONDS_MAX
from gateway.core.chain import Chain
from gateway.core.locks import TimedSemaphore
from gateway.core.retry import run_with_retries
from gateway.core.shared_map import SharedMap
from gateway.core.siblings import REPORT_S
from gateway.core.webhooks import RETRY_S_MAX, DeliveryError, Fault, Terms, Webhooks, check_target
from gateway.epcis.model.documents import EpcFormat, ResultEvent, instant, query_document
from gateway.epcis.model.facets import time_ms
from gateway.epcis.model.schedule import invalid_controls, schedule_of
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.service.events import Events
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.queries import Queries
from gateway.epcis.service.stored_queries import (
    SUBSCRIPTION,
    SUBSCRIPTION_ID_BYTES,
    TOKEN_CHARACTERS_MAX,
    NamedQuery,
    Subscription,
)
from ledger import queries as ledger_queries
from ledger.supply.lookups import event
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.clock import Clock

_LOG: Final = logging.getLogger("medlock.gateway")
SUBSCRIPTIONS_MAX: Final = 256
SENT_EVENTS_MAX: Final = 100
"""Maximum number of events per webhook request."""
WAIT_S_MAX: Final = 1.0
"""The longest sleep before a scheduled subscription rechecks the clock, which can jump."""
SIGNATURE: Final = "GS1-Signature"
_FIELDS: Final = frozenset(
    {"dest", "signatureToken", "reportIfEmpty", "initialRecordTime", "schedule", "stream"}
)
TERMS: Final = Terms(
    setting="epcis_hosts",
    field="dest",
    target="epcis.target",
    refused="epcis.receiver_",
    slow="epcis.receiver_slow",
    unreachable="epcis.receiver_unreachable",
)


class Subscriptions:
    """Manages the gateway's subscriptions and delivers their events. Runs in the event loop."""

    def __init__(
        self,
        chain: Chain,
        events: Events,
        indexer: EventIndexer,
        queries: Queries,
        storage: SharedMap,
        *,
        hosts: Collection[str],
    ) -> None:
        """Creates the subscription service. Webhooks may only target `hosts`."""
        self._chain = chain
        self._events = events
        self._queries = queries
        self._storage = storage
        self._hosts = hosts
        self._indexer = indexer
        self._subscriptions: dict[bytes, Subscription] = {}
        self._changing = TimedSemaphore()
        self.webhooks = Webhooks(chain.clock, hosts, TERMS)
        self._tasks: dict[bytes, asyncio.Task[None]] = {}
        self._queue: asyncio.Queue[bytes] = asyncio.Queue()

    async def load(self) -> None:
        """Runs exactly the stored subscriptions. Call it right after loading the queries."""
        async with self._changing:
            stored = await self._chain.in_thread(partial(self._storage.values, SUBSCRIPTION.decode))
            for name in self._subscriptions.keys() - {subscription.id for subscription in stored}:
                self._stop(name)
            for subscription in stored:
                if subscription.id not in self._subscriptions:
                    await self._resume(subscription)

    async def _resume(self, subscription: Subscription) -> None:
        if self._queries.find(subscription.query) is not None:
            self._subscriptions[subscription.id] = subscription
            self._queue.put_nowait(subscription.id)
        elif self._queries.has_damaged:
            self._subscriptions[subscription.id] = subscription  # It waits for `create_query`.
        elif not self._chain.siblings.others():  # Otherwise, its query may be about to arrive.
            # A write reported as failed may have been committed and outlived its query.
            await self.delete(subscription)

    def __len__(self) -> int:
        return len(self._subscriptions)

    def usage(self) -> Usage:
        return self._quota().usage("subscriptions", Producer.CALLERS)

    def _quota(self) -> FairBudget:
        return FairBudget.among(
            SUBSCRIPTIONS_MAX,
            (subscription.caller for subscription in self._subscriptions.values()),
        )

    def failing(self) -> int:
        """Returns the number of subscriptions whose delivery is currently failing."""
        return len(self.webhooks.errors)

    # Requests.

    async def create(
        self, caller: bytes, query: str, document: Mapping[str, Value], epc_format: EpcFormat
    ) -> Subscription:
        """Creates and stores a webhook subscription to a named query. Raises `EpcisProblem`, or
        `InvalidMessage` if the webhook URL is not allowed."""
        async with self._changing:
            self._queries.get(query)
            subscription = self._read(caller, query, document, epc_format)
            self._check_capacity(caller)
            # Earlier events are searched only if the client requests them.
            if "initialRecordTime" not in document:
                subscription = await self._after(subscription, self._indexer.progress.settled)
            raw = SUBSCRIPTION.encode_checked(subscription)
            await self._storage.shared.change(lambda: self._storage.add(subscription.id, raw))
            self._subscriptions[subscription.id] = subscription
        self._queue.put_nowait(subscription.id)
        return subscription

    def _check_capacity(self, caller: bytes) -> None:
        if self._quota().available((caller,)) < 1:
            raise EpcisProblem(
                429,
                "ImplementationException",
                "epcis.too_many_subscriptions",
                f"you have used your share of this gateway's {SUBSCRIPTIONS_MAX} subscriptions",
                fix="delete one of your subscriptions first",
            )

    def _read(
        self, caller: bytes, query: str, document: Mapping[str, Value], epc_format: EpcFormat
    ) -> Subscription:
        unknown = set(document) - _FIELDS
        if unknown:
            raise invalid_controls(f"only the fields {', '.join(sorted(_FIELDS))}", "body")
        target = document.get("dest")
        if not isinstance(target, str):
            raise invalid_controls("the webhook URL", "dest")
        check_target(target, self._hosts, TERMS)
        token = document.get("signatureToken", "")
        if not isinstance(token, str) or len(token) > TOKEN_CHARACTERS_MAX:
            raise invalid_controls(
                f"a string of at most {TOKEN_CHARACTERS_MAX} characters", "signatureToken"
            )
        report_if_empty = document.get("reportIfEmpty", False)
        if not isinstance(report_if_empty, bool):
            raise invalid_controls("true or false", "reportIfEmpty")
        now_ms = self._chain.clock.wall_ms()
        initial_ms = _initial(document.get("initialRecordTime"), now_ms)
        return Subscription(
            self._chain.random(SUBSCRIPTION_ID_BYTES),
            query,
            caller,
            now_ms,
            target,
            token,
            report_if_empty,
            controls(document),
            initial_ms,
            epc_format,
            sent=0,
            sent_ms=0,
            notified_ms=None,
            term=ledger_queries.term_of(self._chain.state, caller),
        )

    async def _after(self, subscription: Subscription, sent: int) -> Subscription:
        entry = await self._chain.in_thread(lambda: event(self._chain.state, sent))
        return replace(subscription, sent=sent, sent_ms=0 if entry is None else entry.recorded_ms)

    def get(self, query: str, name: bytes) -> Subscription:
        """Returns the query's subscription with the ID `name`, or raises `EpcisProblem` (404)."""
        found = self._subscriptions.get(name)
        if found is None or found.query != query:
            raise EpcisProblem(
                404,
                "NoSuchNameException",
                "epcis.no_such_subscription",
                "no such subscription",
                field="path.subscriptionID",
            )
        return found

    def of_query(self, query: str) -> list[Subscription]:
        """Returns all subscriptions to a named query, oldest first."""
        return [
            subscription
            for subscription in self._subscriptions.values()
            if subscription.query == query
        ]

    def to_json(self, subscription: Subscription) -> dict[str, Value]:
        """Returns the subscription's API representation, including any delivery error."""
        delivery_error = self.webhooks.errors.get(subscription.id)
        error: dict[str, Value] = (
            {} if delivery_error is None else {"deliveryError": _error_json(delivery_error)}
        )
        return {**subscription.to_json(), **error}

    async def delete(self, subscription: Subscription) -> None:
        """Durably deletes a subscription and stops its deliveries."""
        await self._storage.shared.change(lambda: self._storage.remove(subscription.id))
        self._stop(subscription.id)

    def _stop(self, name: bytes) -> None:
        self._subscriptions.pop(name, None)
        self.webhooks.errors.pop(name, None)
        task = self._tasks.pop(name, None)
        if task is not None:
            task.cancel()

    async def create_query(self, caller: bytes, document: Mapping[str, Value]) -> NamedQuery:
        """Creates a named query. If it replaces a damaged one, its subscriptions resume."""
        async with self._changing:
            query = await self._queries.create(caller, document)
            for subscription in self.of_query(query.name):
                self._queue.put_nowait(subscription.id)
        return query

    async def delete_query(self, name: str) -> None:
        """Deletes the named query and all subscriptions to it."""
        async with self._changing:
            for subscription in self.of_query(name):
                await self.delete(subscription)
            await self._queries.delete(name)

    # Delivery.

    def positions(self) -> dict[str, int]:
        """Returns the last event that each subscription has handled, for the other replicas."""
        return {_duty(name): stored.sent for name, stored in self._subscriptions.items()}

    async def run(self) -> None:
        async with self.webhooks.opened(), asyncio.TaskGroup() as tasks:
            while True:
                name = await self._queue.get()
                if name in self._subscriptions:
                    task = tasks.create_task(self._serve(name), name="subscription")
                    self._tasks[name] = task

    async def _serve(self, name: bytes) -> None:
        schedule = self._subscriptions[name].times()
        await self._rewind_other_history(self._subscriptions[name])
        due_ms = self._chain.clock.wall_ms()
        while name in self._subscriptions:
            if schedule is None:
                await self._indexer.wait_until_settled_past(self._subscriptions[name].sent)
            else:
                following = schedule.after(due_ms)
                if following is None:
                    return
                due_ms = following
                await until(self._chain.clock, due_ms)
            try:
                await self._take_over(name)
                await self._send_new(name)
            except Exception as error:  # noqa: BLE001 - one subscription does not end the node
                kind = type(error).__name__
                _LOG.error("a subscription failed with an unexpected error: %s", kind)
                await asyncio.sleep(RETRY_S_MAX)

    async def _take_over(self, name: bytes) -> None:
        """Waits until this replica is the one to deliver, and follows the others' progress."""
        while True:
            is_first = self._chain.siblings.is_first()
            await self._skip_delivered(name)
            if is_first:
                return
            await asyncio.sleep(REPORT_S)

    async def _skip_delivered(self, name: bytes) -> None:
        subscription = self._subscriptions.get(name)
        sent = self._chain.siblings.furthest(_duty(name))
        if subscription is None or sent <= subscription.sent:
            return
        await self._indexer.wait_until_settled_past(sent - 1)
        done = await self._after(subscription, sent)
        if name in self._subscriptions:
            self._subscriptions[name] = done
            # It is saved, because this replica may restart while the other is down.
            keep = partial(self._storage.update, name, SUBSCRIPTION.encode(done))
            await run_with_retries(self._chain, keep)

    async def _rewind_other_history(self, subscription: Subscription) -> None:
        """Restarts a subscription from its `initialRecordTime` if its last handled event is not on
        the chain. This happens if the network lost blocks and reused their event numbers, and the
        subscription was restored from a backup made before the loss."""

        while self._chain.tip().timestamp_ms < subscription.sent_ms:  # noqa: ASYNC110 - rare
            await asyncio.sleep(WAIT_S_MAX)
        if await self._after(subscription, subscription.sent) != subscription:
            _LOG.warning("a subscription starts over, because the chain lacks its last event")
            self._subscriptions[subscription.id] = replace(subscription, sent=0, sent_ms=0)

    async def _send_new(self, name: bytes) -> None:
        """Delivers the new results of the subscription with the ID `name`."""
        empty, maximum = True, SENT_EVENTS_MAX
        while (subscription := self._subscriptions.get(name)) is not None:
            query = self._queries.find(subscription.query)
            if query is None:
                return
            try:
                wanted = query.query(self._queries.this_year()).since(subscription.initial_ms)
            except EpcisProblem as problem:  # The release that stored it has checked less.
                detail = f"the named query is invalid at {problem.field}: {problem.cause}"
                await self.webhooks.back_off(name, Fault(problem.code, detail))
                continue
            # While the event index is rebuilt, it is behind what was already sent.
            bound = await self._indexer.wait_until_settled_past(subscription.sent - 1)
            page = await self._events.next_for_subscriber(
                subscription.caller, wanted, subscription.sent, bound, maximum
            )
            report = empty and page.next is None and subscription.report_if_empty
            deliver = bool(page.events) or (report and bool(subscription.schedule))
            notified_ms = subscription.notified_ms
            if deliver:
                if not await self._deliver(subscription, page.events):
                    maximum = max(1, maximum // 2)
                    continue
                empty, notified_ms = False, self._chain.clock.wall_ms()
            upto = bound if page.next is None else page.next.number
            done = replace(await self._after(subscription, upto), notified_ms=notified_ms)
            if name not in self._subscriptions:
                return
            self._subscriptions[name] = done
            if deliver:
                keep = partial(self._storage.update, name, SUBSCRIPTION.encode(done))
                await run_with_retries(self._chain, keep)
            if page.next is None:
                return

    async def _deliver(self, subscription: Subscription, events: tuple[ResultEvent, ...]) -> bool:
        """Posts `events` to the subscription's webhook, retrying until it accepts them. Returns
        False if it rejects two or more events as too large (413), so the caller can send fewer."""
        document = query_document(
            events,
            self._chain.clock.wall_ms(),
            subscription.epc_format,
            query=subscription.query,
            subscription=subscription.id.hex(),
        )
        body = await self._chain.in_thread(lambda: canonical(document))
        while fault := await self._attempt(subscription, body):
            if fault.code == "epcis.receiver_413" and len(events) > 1:
                return False
            await self.webhooks.back_off(subscription.id, fault)
        self.webhooks.errors.pop(subscription.id, None)
        return True

    async def _attempt(self, subscription: Subscription, body: bytes) -> Fault | None:
        """Posts `body` once. Returns None on success."""
        if not await self._chain.in_thread(lambda: self._is_authorized(subscription)):
            detail = "the subscriber was blocked or no longer has a valid key"
            return Fault("epcis.caller_ended", detail)
        headers = [("Content-Type", "application/json")]
        if subscription.signature_token:
            headers.append((SIGNATURE, signature(subscription.signature_token, body)))
        return await self.webhooks.post(subscription.caller, subscription.target, headers, body)

    def _is_authorized(self, subscription: Subscription) -> bool:
        state, caller = self._chain.state, subscription.caller
        keys = ledger_queries.sender_keys(state, caller, self._chain.next_block_ms())
        return bool(keys) and ledger_queries.is_active(state, caller, subscription.term)


def _duty(subscription: bytes) -> str:
    return f"events {subscription.hex()}"


async def until(clock: Clock, at_ms: int) -> None:
    """Sleeps until the wall time of `clock` reaches `at_ms` (Unix milliseconds)."""
    while (left_s := (at_ms - clock.wall_ms()) / 1_000) > 0:  # noqa: ASYNC110 - a clock may jump
        await asyncio.sleep(min(left_s, WAIT_S_MAX))


def signature(token: str, body: bytes) -> str:
    """Returns the `GS1-Signature` value: the base64 HMAC-SHA-256 of `body`, keyed with the
    subscriber's secret `token`."""
    return base64.b64encode(hmac.new(token.encode(), body, sha256).digest()).decode()


def controls(document: Mapping[str, Value]) -> dict[str, str]:
    """Validates the delivery options in a subscription request. Returns its schedule, or `{}` for
    immediate delivery."""
    schedule, stream = document.get("schedule"), document.get("stream")
    if (schedule is None) == (stream is None):
        raise invalid_controls("either a schedule or stream: true", "schedule")
    if schedule is None:
        if stream is not True:
            raise invalid_controls("true", "stream")
        return {}
    if not isinstance(schedule, dict):
        raise invalid_controls("an object", "schedule")
    if schedule_of(schedule, "schedule").after(0) is None:
        raise invalid_controls("a schedule that matches some date", "schedule")
    return {name: str(value) for name, value in schedule.items()}


def _initial(value: Value, now_ms: int) -> int:
    if value is None:
        return now_ms
    at_ms = time_ms(value) if isinstance(value, str) else None
    if at_ms is None or not 0 <= at_ms <= MILLISECONDS_MAX:
        raise invalid_controls("a time from 1970 to 9999 with a UTC offset", "initialRecordTime")
    return at_ms


def _error_json(error: DeliveryError) -> dict[str, Value]:
    return {
        "code": error.fault.code,
        "detail": error.fault.detail,
        "attempts": Number(str(error.attempts)),
        "since": instant(error.since_ms),
        "nextAttemptAt": instant(error.next_ms),
    }
