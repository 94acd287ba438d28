"""Creates, lists and deletes the gateway's FHIR subscriptions, and runs a notifier for each."""

import asyncio
from collections.abc import Collection
from functools import partial
from typing import Final

from gateway.core.failures import Failures
from gateway.core.locks import TimedSemaphore
from gateway.core.retry import RETRY_S_MAX, run_with_retries
from gateway.core.shared_map import SharedMap
from gateway.core.webhooks import Webhooks
from gateway.fhir.names import Resource
from gateway.fhir.outcome import problem
from gateway.index.used_keys import key_reused
from gateway.repository.context import Context
from gateway.repository.errors import unknown
from gateway.repository.store import ResourceStore
from gateway.repository.subscriptions import stored
from gateway.repository.subscriptions.criteria import CONSENTS
from gateway.repository.subscriptions.notifier import CONSUMER_PREFIX, Notifier
from gateway.repository.subscriptions.stored import (
    CONSENTS_NAMESPACE,
    NAMESPACE,
    STORED,
    TERMS,
    FhirSubscription,
)
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.backend import Busy

SUBSCRIPTIONS_MAX: Final = 32


class FhirSubscriptions:
    """The gateway's FHIR subscriptions, whose receivers must be on `hosts`. Without any, nothing
    follows the chain."""

    name = "subscriptions"

    def __init__(self, store: ResourceStore, failures: Failures, hosts: Collection[str]) -> None:
        self._store = store
        self._chain = store.chain
        self._failures = failures
        self._hosts = hosts
        self._storage = SharedMap(store.vault.database, NAMESPACE, store.shared)
        self._consents_storage = SharedMap(store.vault.database, CONSENTS_NAMESPACE, store.shared)
        self.webhooks = Webhooks(store.chain.clock, hosts, TERMS)
        self._notifiers: dict[bytes, Notifier] = {}
        self._new: asyncio.Queue[Notifier] = asyncio.Queue()
        self._changing = TimedSemaphore()
        self._outdated = asyncio.Event()
        """Set while the database may have other subscriptions than those that run."""
        self._outdated.set()
        store.shared.on_outside_change(self._outdated.set)

    def __len__(self) -> int:
        return len(self._notifiers)

    def usage(self) -> Usage:
        return self._quota().usage("FHIR subscriptions", Producer.CALLERS)

    def _quota(self) -> FairBudget:
        callers = [notifier.subscription.caller for notifier in self._notifiers.values()]
        return FairBudget.among(SUBSCRIPTIONS_MAX, callers)

    def is_failing(self) -> bool:
        return bool(self.webhooks.errors)

    def heights(self) -> dict[str, int]:
        """Returns the height that all subscriptions have examined, if there are any."""
        notifiers = tuple(self._notifiers.values())
        heights = [notifier.follower.heights()[notifier.name] for notifier in notifiers]
        return {self.name: min(heights)} if heights else {}

    # Requests. They raise `Busy` while the database is down.

    async def create(self, context: Context, resource: Resource) -> Resource:
        """Subscribes the caller, and returns the Subscription. Raises `FhirProblem`."""
        await self._load()
        # Otherwise, blocks from before the request would count.
        if not await self._chain.is_current():
            raise self._chain.unanswered("confirm the latest block")
        read = partial(stored.from_resource, context, resource, self._hosts)
        subscription = await context.in_search_thread(read)
        async with self._changing:
            if earlier := self._notifiers.get(subscription.id):
                if not stored.is_repeat(subscription, earlier.subscription):
                    raise key_reused()
                return stored.to_resource(subscription, self.webhooks.errors.get(subscription.id))
            if self._quota().available((subscription.caller,)) < 1:
                text = (
                    f"you have used your share of this gateway's {SUBSCRIPTIONS_MAX} subscriptions"
                )
                fix = "delete one of your subscriptions first"
                raise problem(429, "subscription.too_many", text, "http.request", fix=fix)
            raw = STORED.encode_checked(subscription)
            await self._store.shared.change(
                partial(self._storage_of(subscription).add, subscription.id, raw)
            )
            self._start(subscription)
        return stored.to_resource(subscription, None)

    async def of_caller(self, caller: bytes) -> dict[str, Resource]:
        """Returns the Subscriptions that `caller` has created, by id."""
        await self._load()
        return {
            name.hex(): stored.to_resource(notifier.subscription, self.webhooks.errors.get(name))
            for name, notifier in self._notifiers.items()
            if notifier.subscription.caller == caller
        }

    async def read(self, caller: bytes, fhir_id: str) -> Resource:
        """Returns a Subscription of `caller`, or raises `FhirProblem` (404)."""
        found = (await self.of_caller(caller)).get(fhir_id)
        if found is None:
            raise unknown()
        return found

    async def delete(self, caller: bytes, fhir_id: str) -> None:
        """Durably deletes a subscription of `caller`, or raises `FhirProblem` (404)."""
        await self.read(caller, fhir_id)
        name = bytes.fromhex(fhir_id)
        await self._store.shared.change(partial(self._remove, name))
        if notifier := self._notifiers.pop(name, None):
            notifier.stop()

    def forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> None:
        """Deletes the stored subscriptions that name an erased patient, before the erasure is
        attested. Their notifiers end by themselves. Blocking."""
        if category is None and record is None:
            for subscription in self._storage.values(STORED.decode):
                if owner in subscription.patients:
                    self._storage.remove(subscription.id)

    def _storage_of(self, subscription: FhirSubscription) -> SharedMap:
        return self._consents_storage if subscription.criteria == CONSENTS else self._storage

    def _all_stored(self) -> list[FhirSubscription]:
        return self._storage.values(STORED.decode) + self._consents_storage.values(STORED.decode)

    def _remove(self, name: bytes) -> None:
        self._storage.remove(name)
        self._consents_storage.remove(name)

    # Background work.

    async def run(self) -> None:
        await self._load_patiently()
        await self._drop_failures_of_deleted()
        with self._chain.siblings.reporting(self._positions):
            async with self.webhooks.opened(), asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_database())
                while True:
                    notifier = await self._new.get()
                    tasks.create_task(self._serve(notifier), name=notifier.name)

    def _positions(self) -> dict[str, int]:
        return {notifier.name: notifier.delivered_ms() for notifier in self._notifiers.values()}

    async def _follow_database(self) -> None:
        while True:
            await self._outdated.wait()
            await self._load_patiently()

    async def _load_patiently(self) -> None:
        while True:
            try:
                return await self._load()
            except Busy:
                await asyncio.sleep(RETRY_S_MAX)

    async def _load(self) -> None:
        """Runs exactly the subscriptions that the database has."""
        async with self._changing:
            if not self._outdated.is_set():
                return
            self._outdated.clear()
            try:
                found = await self._chain.in_thread(self._all_stored)
            except BaseException:
                self._outdated.set()
                raise
            for name in self._notifiers.keys() - {subscription.id for subscription in found}:
                self._notifiers.pop(name).stop()
            for subscription in found:
                if subscription.id not in self._notifiers:
                    self._start(subscription)

    def _start(self, subscription: FhirSubscription) -> None:
        storage = self._storage_of(subscription)
        notifier = Notifier(subscription, self._store, storage, self.webhooks, self._failures)
        self._notifiers[subscription.id] = notifier
        self._new.put_nowait(notifier)

    async def _serve(self, notifier: Notifier) -> None:
        name = notifier.subscription.id
        await notifier.run()
        await run_with_retries(self._chain, partial(self._remove, name))
        self._notifiers.pop(name, None)
        self.webhooks.errors.pop(name, None)
        await self._drop_failures_of_deleted()

    async def _drop_failures_of_deleted(self) -> None:
        await self._failures.load()
        current = {notifier.name for notifier in self._notifiers.values()}
        await self._failures.drop(
            lambda name: name.startswith(CONSUMER_PREFIX) and name not in current
        )
