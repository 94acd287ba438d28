"""The node's Prometheus metrics. Names end with the unit and, for counters, `_total`.

Labels must never contain the ID of a person, record or transaction.
"""

from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from limits.usage import Usage
from node.health.condition import CODES
from node.health.warnings import WARNING_CODES

_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)


class TableCollector(Collector):
    """A Prometheus collector for the size and limit of each bounded queue and cache."""

    def __init__(self, tables: Iterable[Usage]) -> None:
        self._tables = tables

    def collect(self) -> Iterator[GaugeMetricFamily]:
        used = GaugeMetricFamily(
            "medlock_table_used",
            "Current usage of each size-limited table in memory",
            labels=["table"],
        )
        limit = GaugeMetricFamily(
            "medlock_table_limit", "Capacity of each bounded table", labels=["table"]
        )
        for table in self._tables:
            used.add_metric([table.name], table.used)
            limit.add_metric([table.name], table.limit)
        yield from (used, limit)


class Metrics:
    """A node's metrics, in a private registry so that several nodes can share a process."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.height = Gauge(
            "medlock_height_blocks", "Height of the last committed block", registry=self.registry
        )
        self.block_time = Gauge(
            "medlock_last_block_timestamp_seconds",
            "Timestamp of the last committed block",
            registry=self.registry,
        )
        self.state_entries = Gauge(
            "medlock_state_entries",
            "Estimated number of entries in the ledger's state",
            registry=self.registry,
        )
        self.consumer_lag = Gauge(
            "medlock_consumer_lag_blocks",
            "Committed blocks that a block consumer has yet to process",
            ["consumer"],
            registry=self.registry,
        )
        self.view = Gauge(
            "medlock_consensus_view",
            "Current view (attempt) in deciding the next block",
            registry=self.registry,
        )
        self.view_changes = Counter(
            "medlock_consensus_decided_above_view_zero_total",
            "Blocks that took more than one view to decide",
            registry=self.registry,
        )
        self.observing = Gauge(
            "medlock_observing",
            "1 if this node is not a validator or lacks its consensus key",
            registry=self.registry,
        )
        self.peers = Gauge(
            "medlock_peers_connected", "Peers with a consensus connection", registry=self.registry
        )
        self.transactions = Counter(
            "medlock_transactions_committed_total",
            "Committed transactions by result",
            ["result"],
            registry=self.registry,
        )
        self.refused_proposals = Counter(
            "medlock_proposals_refused_total",
            "Proposed blocks that this node rejected",
            ["code"],
            registry=self.registry,
        )
        self.refused = Counter(
            "medlock_transactions_refused_total",
            "Transactions that were not admitted to the mempool",
            ["code"],
            registry=self.registry,
        )
        self.failed_messages = Counter(
            "medlock_messages_failed_total",
            "Peer messages that caused an unexpected error",
            registry=self.registry,
        )
        self.transaction_failures = Counter(
            "medlock_transaction_failures_total",
            "Times that checking or executing a transaction caused an unexpected error",
            registry=self.registry,
        )
        self.mempool_bytes = Gauge(
            "medlock_mempool_bytes", "Bytes waiting for a block", registry=self.registry
        )
        self.mempool_transactions = Gauge(
            "medlock_mempool_transactions",
            "Transactions waiting for a block",
            registry=self.registry,
        )
        self.execution = Histogram(
            "medlock_block_execution_seconds",
            "Time to execute a block",
            buckets=_SECONDS,
            registry=self.registry,
        )
        self.commit = Histogram(
            "medlock_block_commit_seconds",
            "Time to write a block to disk",
            buckets=_SECONDS,
            registry=self.registry,
        )
        self.commit_latency = Histogram(
            "medlock_commit_latency_seconds",
            "Longest time that one of a block's transactions spent in this node's mempool",
            buckets=_SECONDS,
            registry=self.registry,
        )
        self.block_transactions = Histogram(
            "medlock_block_transactions",
            "Transactions in a block",
            buckets=(0, 1, 10, 50, 100, 250, 500, 1_000, 2_500, 5_000),
            registry=self.registry,
        )
        self.evidence = Counter(
            "medlock_evidence_total",
            "Proofs seen that a validator signed conflicting votes",
            registry=self.registry,
        )
        self.not_ready = Gauge(
            "medlock_not_ready",
            "1 for each reason that this node is not ready",
            ["reason"],
            registry=self.registry,
        )
        self.warnings = Gauge(
            "medlock_warnings",
            "Current warnings in this node's status, by code",
            ["code"],
            registry=self.registry,
        )
        self.rules_version = Gauge(
            "medlock_rules_version", "The active version of the rules", registry=self.registry
        )
        self.objects_backlog = Gauge(
            "medlock_objects_backlog",
            "Attachments on the local disk that are waiting to move to the object store",
            registry=self.registry,
        )
        self.attachments_missing = Gauge(
            "medlock_attachments_missing",
            "Committed attachments that are still to be fetched",
            registry=self.registry,
        )
        self.supply_view_height = Gauge(
            "medlock_supply_view_height_blocks",
            "Height of the last block that the supply view has",
            registry=self.registry,
        )
        self.supply_view_parked = Gauge(
            "medlock_supply_view_parked_facts",
            "Facts that the supply view has stored and has yet to run",
            registry=self.registry,
        )
        self._problems: tuple[list[str], list[str]] | None = None

    def set_problems(self, reasons: list[str], warnings: list[str]) -> None:
        """Updates the gauges `not_ready` and `warnings`, given the codes of the `reasons` that the
        node is not ready and of its current `warnings`."""
        if (reasons, warnings) == self._problems:
            return  # Setting dozens of gauges every second would be much of an idle node's work.
        self._problems = reasons, warnings
        for code in CODES:
            self.not_ready.labels(code).set(code in reasons)
        for warned in WARNING_CODES:
            self.warnings.labels(warned).set(warnings.count(warned))
