"""Assembles the gateway's supply chain components and runs their background tasks."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chain.errors import InvalidMessage
from chain.types import DAY_MS
from client.crypto.category import CategoryKey
from client.epcis_reading import compare
from client.event_capture import Visibility
from gateway.core.chain import Chain
from gateway.core.fair_executor import FairExecutor
from gateway.core.locks import TimedSemaphore
from gateway.core.retry import RETRY_S_MAX
from gateway.core.shared_map import SharedMap
from gateway.core.shared_state import SharedState
from gateway.epcis.service.captures import Captures
from gateway.epcis.service.event_documents import EventDocuments
from gateway.epcis.service.event_index import EventIndex
from gateway.epcis.service.events import Events
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.jobs import JobStore
from gateway.epcis.service.local_ledger import LocalLedger, parties_of
from gateway.epcis.service.product_keys import ProductKeys
from gateway.epcis.service.queries import Queries
from gateway.epcis.service.shipments import Shipments
from gateway.epcis.service.subscriptions import Subscriptions
from gateway.index.inbox import Inbox
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.records.writing import RecordWriter
from ledger.schema.goods import EventEntry
from limits.usage import Usage
from node.backend import Busy
from p2p.wire import ReplicaReport
from supply.epcis.document import parse_document

QUERIES_NAMESPACE: Final = "queries"
SUBSCRIPTIONS_NAMESPACE: Final = "subscriptions"
_QUEUED_JOBS: Final = "queued capture jobs"
_TOKENS_KEY: Final = b"epcis tokens"


@dataclass(frozen=True, slots=True)
class EpcisSettings:
    """The operator's EPCIS settings. If `binding` is true, captured events change the custody and
    status of goods on the ledger. Otherwise, they are only recorded. `hosts` are the allowed
    webhook hosts, and `visibility` is the default for who can decrypt captured events."""

    binding: bool = True
    hosts: tuple[str, ...] = ()
    visibility: Visibility = "consortium"
    parties_file: Path | None = None
    """The JSON file with the trading partners' names and addresses, for shipment files."""
    affirms: bool = False
    """Whether shipment files include the statement of compliance that US law (DSCSA) requires."""
    grace_ms: int = DAY_MS
    """How long an event waits for a missing one that could explain its findings."""


DEFAULTS: Final = EpcisSettings()


class Supply:
    """The gateway's EPCIS services: capture, indexing, queries and subscriptions."""

    def __init__(  # noqa: PLR0913 - one argument per dependency
        self,
        chain: Chain,
        vault: Vault,
        keyring: Keyring,
        writer: RecordWriter,
        executor: FairExecutor,
        settings: EpcisSettings,
        *,
        inbox: Inbox,
        shared: SharedState,
    ) -> None:
        self._chain = chain
        self.executor = executor
        self.products = ProductKeys(chain)
        self.binding = settings.binding
        self.visibility = settings.visibility
        self.grace_ms = settings.grace_ms
        self.token_key = vault.derive(_TOKENS_KEY)
        database, documents = vault.database, EventDocuments(chain, keyring)
        self.index = EventIndex(database)
        self.events = Events(chain, documents, self.index, executor)
        self.indexer = EventIndexer(chain, documents, self.index, self._differs)
        ledger = LocalLedger(
            chain, keyring, writer, self.products, self.events, self.indexer, self.grace_ms
        )
        self.jobs = JobStore(database)
        self.captures = Captures(chain, ledger, self.events, self.jobs, inbox)
        self.shipments = Shipments(
            chain,
            self.events,
            self.products,
            settings.parties_file,
            settings.affirms,
        )
        self.queries = Queries(chain, SharedMap(database, QUERIES_NAMESPACE, shared))
        self.subscriptions = Subscriptions(
            chain,
            self.events,
            self.indexer,
            self.queries,
            SharedMap(database, SUBSCRIPTIONS_NAMESPACE, shared),
            hosts=settings.hosts,
        )
        self._loading = TimedSemaphore()
        self._loaded = False
        self._outdated = asyncio.Event()
        """Set when the database may have other queries or subscriptions than those in memory."""
        shared.on_outside_change(self._outdated.set)

    async def load(self) -> None:
        """Loads the named queries, subscriptions and queued capture jobs on first use, because
        a node must start even if its database is down. Raises `Busy` while it is down."""
        async with self._loading:
            if self._loaded:
                await self._reload_if_outdated()
                return
            await self.indexer.load()
            await self.queries.load()
            queued = await self._chain.in_thread(self.jobs.running)
            await self.subscriptions.load()
            self.captures.resume(queued)
            self._loaded = True

    async def _reload_if_outdated(self) -> None:
        if not self._outdated.is_set():
            return
        self._outdated.clear()
        try:
            await self.queries.load()
            await self.subscriptions.load()
        except BaseException:
            self._outdated.set()
            raise

    async def _follow_database(self) -> None:
        while True:
            await self._outdated.wait()
            try:
                await self.load()
            except Busy:
                await asyncio.sleep(RETRY_S_MAX)

    async def run(self) -> None:
        while not self._loaded:
            try:
                await self.load()
            except Busy:
                await asyncio.sleep(RETRY_S_MAX)
        with self._chain.siblings.reporting(self._positions):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.indexer.run(), name="awaited events")
                tasks.create_task(self.captures.run(), name="capture jobs")
                tasks.create_task(self.subscriptions.run(), name="subscriptions")
                tasks.create_task(self._follow_database(), name="shared queries")

    def _positions(self) -> dict[str, int]:
        return self.subscriptions.positions() | {_QUEUED_JOBS: len(self.captures.queued)}

    def is_capturing(self, member: str) -> bool:
        """Returns whether `member` may have accepted events that are not on the chain yet."""
        if member != self._chain.member:
            return False
        if not self._loaded or self.captures.queued:
            return True
        # A job is known only to the replica that accepted it, and a silent one may have some.
        siblings = self._chain.siblings
        reports = siblings.running()
        is_one_silent = reports.keys() != siblings.others()
        return is_one_silent or any(_has_queued_jobs(report) for report in reports.values())

    def usage(self) -> Iterator[Usage]:
        for table in (self.captures, self.queries, self.subscriptions):
            yield table.usage()

    def document(self) -> dict[str, Any]:
        """Returns the `gateway.epcis` section of the node status."""
        seen, settled, indexed = self.indexer.progress
        return {
            "events": indexed,
            "awaited_event": settled + 1 if settled < seen else None,
            "subscriptions": len(self.subscriptions),
            "failing_subscriptions": self.subscriptions.failing(),
        }

    def _differs(self, document: bytes, entry: EventEntry, key: CategoryKey) -> bool:
        """Returns whether an event's `document` is invalid or contradicts its ledger `entry`."""
        try:
            (event,) = parse_document(document).events
            parties = parties_of(self._chain.state, event)
            hidden = self.products.readable(event)
            return bool(compare(event, document, entry, key, parties, hidden).differs)
        except InvalidMessage, ValueError:
            return True


def _has_queued_jobs(report: ReplicaReport) -> bool:
    return report.positions.get(_QUEUED_JOBS, 0) > 0
