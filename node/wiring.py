"""Connects the components of a node to each other."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from chain.errors import InvalidMessage, Rejected
from chain.genesis import Parameters
from consensus.tip import Tip
from ledger.access.task_queries import has_late_review
from node.backend import Busy
from node.blocks.active_parameters import ActiveParameters
from node.blocks.admission import Admission
from node.blocks.engine import Engine
from node.blocks.execution import Executor
from node.blocks.mempool import Entry
from node.blocks.objects import unreached_content
from node.blocks.proposals import Proposals
from node.blocks.waiting import Waiting
from node.health.activity import ActivityLog
from node.health.warnings import NodeWarning
from node.network.gossip import Gossip
from node.network.read_index import ReadIndex
from node.network.replication import Replication
from node.network.requests import Requests
from node.network.serving import Serving
from node.network.sync import Sync
from node.parts import Parts
from node.readiness import Health
from node.supply.upkeep import Upkeep
from node.validators.evidence_pool import EvidencePool
from node.validators.other_history import HistoryWatch


@dataclass(frozen=True)
class Hooks:
    """What the components ask of the node that hosts them. The engine is made after them."""

    engine: Callable[[], Engine]
    active: Callable[[], ActiveParameters]
    parameters: Callable[[], Parameters]
    validators: Callable[[], Sequence[str]]
    trusts_clock: Callable[[], bool]
    work_arrived: Callable[[], None]
    attachments_arrived: Callable[[Sequence[bytes]], None]
    fetch_attachments: Callable[[Sequence[Entry], Sequence[bytes]], Awaitable[None]]
    is_replicated: Callable[[Entry], bool]
    dropped: Callable[[bytes, InvalidMessage | Rejected | Busy], None]


class Components:
    """The components of a node whose latest block is at `height`."""

    def __init__(self, parts: Parts, hooks: Hooks, height: int) -> None:
        self.parts = parts
        self.waiting = Waiting(height)
        self.admission = Admission(
            parts.genesis, parts.store, parts.attachments, parts.clock.wall_ms, parts.metrics
        )
        self.activity = ActivityLog(parts.metrics, parts.clock)
        self.requests = Requests(parts.mesh)
        self.serving = Serving(parts.metrics)
        self.replication = Replication(
            me=parts.name,
            mesh=parts.mesh,
            attachments=parts.attachments,
            requests=self.requests,
            workers=parts.workers,
            serving=parts.api_workers,
            objects=parts.objects,
            arrived=hooks.attachments_arrived,
            served=lambda hashes: parts.mempool.served(hashes, parts.clock.monotonic_s()),
            declared_size=parts.mempool.declared_size,
            bytes_max=lambda: hooks.active().highest.attachment_bytes_max,
        )
        self.gossip = Gossip(
            mesh=parts.mesh,
            mempool=parts.mempool,
            admission=self.admission,
            parameters=hooks.parameters,
            missing=self.replication.want,
            resolved=self.replication.resolved,
            work_arrived=hooks.work_arrived,
            clock=parts.clock,
            workers=parts.api_workers,
            metrics=parts.metrics,
        )
        self.proposals = Proposals(
            me=parts.name,
            executor=Executor(parts.genesis, parts.store, parts.metrics, parts.checkpoint),
            admission=self.admission,
            mempool=parts.mempool,
            attachments=parts.attachments,
            take_from_inbox=self.gossip.take_from_inbox,
            fetch_attachments=hooks.fetch_attachments,
            is_replicated=hooks.is_replicated,
            dropped=hooks.dropped,
            clock=parts.clock,
            workers=parts.workers,
            metrics=parts.metrics,
        )
        self.sync = Sync(
            mesh=parts.mesh,
            store=parts.store,
            requests=self.requests,
            workers=parts.workers,
            serving=parts.api_workers,
            height=lambda: hooks.engine().replica.height,
            deliver=lambda certified: hooks.engine().offer(certified),
            candidate=lambda digest: hooks.engine().replica.block(digest),  # noqa: PLW0108 - later
            validators=hooks.validators,
        )
        self.read_index = ReadIndex(
            parts.mesh, lambda: hooks.engine().replica, parts.clock.wall_ms()
        )
        self.health = Health(
            keeps_all=parts.keeps_all,
            mesh=parts.mesh,
            store=parts.store,
            attachments=parts.attachments,
            mempool=parts.mempool,
            clock=parts.clock,
            metrics=parts.metrics,
            replica=lambda: hooks.engine().replica,
            trusts_clock=hooks.trusts_clock,
            vote_record=lambda: hooks.engine().vote_record,
            syncing=lambda: self.sync.active or hooks.engine().is_before_checkpoint,
            needs_statement=lambda: hooks.engine().needs_statement,
            active=hooks.active,
            genesis_hash=parts.genesis.hash,
        )
        self.history = HistoryWatch(parts.store, parts.genesis, parts.workers)
        self.evidence_pool = EvidencePool(
            me=parts.name,
            genesis=parts.genesis,
            store=parts.store,
            mesh=parts.mesh,
            metrics=parts.metrics,
            deliver=lambda member, raw: hooks.engine().receive(member, raw),
        )
        self.unreached = partial(
            unreached_content, parts.store, parts.name, parts.attachments, parts.objects
        )
        self.supply = Upkeep(parts.store, self.waiting, parts.view_host)
        self.health.warning_sources += [
            self.history.warnings,
            self.evidence_pool.warnings,
            self._unreached_warnings,
            lambda: self._review_warnings(hooks.engine().tip),
            self.supply.warnings,
        ]

    def _unreached_warnings(self) -> Iterator[NodeWarning]:
        if not self.health.is_behind():
            yield from self.unreached()

    def _review_warnings(self, tip: Tip) -> Iterator[NodeWarning]:
        parts = self.parts
        if self.health.is_behind():
            return  # A later block may have the review.
        now_ms = max(parts.clock.wall_ms(), tip.header.timestamp_ms)
        if has_late_review(parts.store.state, parts.me, now_ms):
            yield NodeWarning(
                "emergency.review_overdue",
                "an emergency that this member opened or must review is overdue for review",
                "ask a privacy officer to run medlock emergency list, with and without --opened",
            )
