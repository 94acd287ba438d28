"""The chores that a node does at regular intervals."""

import asyncio
from itertools import islice
from typing import Final

from consensus.tip import Tip
from node.member import WATCH_AFTER_S, MemberNode
from p2p.wire import ANNOUNCED_IDS_MAX

HOUSEKEEPING_S: Final = 1.0
ATTACHMENT_SWEEP_S: Final = 60.0
REANNOUNCE_S: Final = 10.0
"""How often a node announces the uploaded attachments of pending transactions again."""
KEPT_S_MIN: Final = 60.0
"""How long a transaction stays in the mempool before it can be dropped as expired according to this
node's clock, which may be wrong."""
PENDING_ATTACHMENT_MS_MAX: Final = 7_200_000
"""How long an attachment may wait for its transaction. This is twice the longest time for which a
transaction can be valid by default."""


async def run_housekeeping(node: MemberNode) -> None:
    """Drops failing transactions and expired data, and updates the metrics, until canceled."""
    parts = node.parts
    sweep_s = announced_s = parts.clock.monotonic_s()
    while True:
        before = node.engine.tip
        await asyncio.sleep(HOUSEKEEPING_S)
        await _drop_failing(node, before)
        _expire_transactions(node)
        _measure(node)
        node.replication.retain(parts.mempool.named)
        node.evidence_pool.expire()
        if (now_s := parts.clock.monotonic_s()) >= sweep_s:
            sweep_s = now_s + ATTACHMENT_SWEEP_S
            await _expire_attachments(node)
        if now_s >= announced_s + REANNOUNCE_S:
            _announce_again(node, announced_s)
            announced_s = now_s


async def _drop_failing(node: MemberNode, before: Tip) -> None:
    """Drops the transactions that fail, if blocks skip some or none has followed `before`."""
    is_slow = node.proposals.is_in_progress(before, node.parameters)
    skipped = node.take_skipped()
    if (node.engine.tip is before and not is_slow) or skipped:
        # The primary may have dropped a transaction that hits a defect. A node that kept it would
        # blame one primary after another, and never answer the waiting client. A block that is
        # merely slow must not cause this, since it would add to the load.
        since_s = node.parts.clock.monotonic_s() - WATCH_AFTER_S
        await node.proposals.drop_failing(node.engine.tip, node.parameters, skipped, since_s)


def _measure(node: MemberNode) -> None:
    metrics = node.parts.metrics
    mempool = node.parts.mempool
    metrics.mempool_bytes.set(mempool.bytes)
    metrics.mempool_transactions.set(len(mempool))
    metrics.view.set(node.engine.replica.view)
    metrics.peers.set(len(node.connected()))
    metrics.observing.set(node.engine.replica.phase == "observing")
    metrics.attachments_missing.set(node.replication.missing)
    supply_view = node.supply.status()
    metrics.supply_view_height.set(supply_view["height"])
    metrics.supply_view_parked.set(supply_view["parked"])
    node.health.measure()
    node.activity.measure()


def _announce_again(node: MemberNode, received_s: float) -> None:
    """Announces the stored, uploaded attachments of the transactions that have been pending
    since `received_s`. A validator that missed the announcement would never propose them."""
    store = node.parts.attachments
    late = (
        entry
        for entry in node.parts.mempool
        if entry.inline is None and entry.received_s < received_s
    )
    named = (digest for entry in late for digest in entry.attachments)
    durable = (digest for digest in named if store.has(digest) and not store.needs_sync([digest]))
    node.replication.announce(list(islice(durable, ANNOUNCED_IDS_MAX)))


def _expire_transactions(node: MemberNode) -> None:
    """Drops the transactions that have expired by block time or by this node's clock. Block
    time alone is not enough: it stands still if no pending transaction can be proposed."""
    mempool, clock = node.parts.mempool, node.parts.clock
    own_ms = clock.wall_ms() - node.parameters.timestamp_drift_ms_max
    mempool.expire(node.engine.tip.header.timestamp_ms)
    mempool.expire(own_ms, clock.monotonic_s() - KEPT_S_MIN)


async def _expire_attachments(node: MemberNode) -> None:
    replica, parts = node.engine.replica, node.parts
    named = parts.mempool.named
    before_ms = parts.clock.wall_ms() - PENDING_ATTACHMENT_MS_MAX
    if replica.view == 0 and replica.phase in {"new", "observing"}:
        await parts.api_workers.run(lambda: parts.attachments.expire(before_ms, named))
        return
    expired = await parts.api_workers.run(lambda: parts.attachments.expired(before_ms, named))
    if expired and replica.view > 0:
        # A block at this height may be prepared and must then be re-proposed, however long that
        # takes (rule 4 of docs/internals/consensus.md). After a restart this node may know only the
        # block's hash, so any attachment could belong to it. Deciding the height ends that.
        replica.request_block()
