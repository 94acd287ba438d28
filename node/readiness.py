"""Gathers the facts from which `node.health.condition` decides whether a node is ready."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Protocol

from chain.block import Header
from chain.errors import MedlockError
from chain.peers import member_of, replica_of
from consensus.replica import Replica
from ledger.queries import organization
from ledger.state import decoded
from ledger.succession import former_member
from node.backend import NotReady
from node.blocks.active_parameters import ActiveParameters
from node.blocks.execution import InvalidBlock
from node.blocks.mempool import Mempool
from node.clock import Clock, stands_still
from node.health.condition import (
    BEHIND_S,
    CUT_OFF,
    DAMAGE_FIX,
    KEYS_OUTDATED,
    SILENT,
    WRONG_CLOCK,
    Facts,
    Freshness,
    Reason,
    common_offset,
    is_any,
    reasons,
)
from node.health.metrics import Metrics
from node.health.observations import Observations
from node.health.warnings import NodeWarning
from node.operator.software import warnings_of
from p2p.mesh import Channel, Mesh
from storage.attachments import AttachmentStore
from storage.errors import StoreDamaged
from storage.protocols import Store
from storage.votes import Condition

_LOG: Final = logging.getLogger("medlock.node")
MOVING_S: Final = 1.0
"""If a block was committed this recently, the node is not stalled."""
SAMPLED_MAX: Final = 100
"""How many waiting transactions of each member are examined when looking for a stall."""


class _Database(Protocol):
    @property
    def problem(self) -> MedlockError | None: ...

    def explain_problem(self) -> tuple[str, str] | None: ...


class _IndexStatus(Protocol):
    def is_behind(self) -> bool: ...


class GatewayReport(Protocol):
    """What a gateway tells its node about itself."""

    @property
    def database(self) -> _Database:
        """The gateway's SQL database, which can report why it is failing."""

    @property
    def index_status(self) -> _IndexStatus:
        """The progress of the gateway's record index, for which requests wait."""

    def document(self) -> dict[str, Any]:
        """Returns the `gateway` section of the node's status."""

    def has_organization_key(self) -> bool:
        """Returns False if the gateway needs its member's current organization key, and its wallet
        lacks that key."""

    def replica_problem(self) -> Reason | None:
        """Returns why the gateway cannot stand in for its member's other replicas, if it has any.
        The answer is valid only while the node has all blocks."""

    def heights(self) -> dict[str, int]:
        """Returns the last block height that each block consumer has processed, by name."""


class Health:
    """Collects a node's observations about itself and reports its readiness."""

    def __init__(  # noqa: PLR0913 - dependencies are injected by keyword
        self,
        *,
        mesh: Mesh,
        store: Store,
        attachments: AttachmentStore,
        mempool: Mempool,
        clock: Clock,
        metrics: Metrics,
        replica: Callable[[], Replica],
        trusts_clock: Callable[[], bool],
        vote_record: Callable[[], Condition],
        syncing: Callable[[], bool],
        needs_statement: Callable[[], str | None],
        active: Callable[[], ActiveParameters],
        genesis_hash: bytes,
        keeps_all: bool = True,
    ) -> None:
        self._keeps_all = keeps_all
        self._mesh = mesh
        self._store = store
        self._attachments = attachments
        self._mempool = mempool
        self._clock = clock
        self._metrics = metrics
        self._replica = replica
        self._trusts_clock = trusts_clock
        self._vote_record = vote_record
        self._syncing = syncing
        self._needs_statement = needs_statement
        self._active = active
        self._genesis_hash = genesis_hash
        self.gateway: GatewayReport | None = None
        self.replica_certificate: bytes | None = None
        """The transport certificate that this node presents, if it is a replica."""
        self._damage: str | None = None
        self.is_recovering = False
        """Whether the node may have lost blocks that it had (`node.process.recovery`)."""
        self.warning_sources: list[Callable[[], Iterable[NodeWarning]]] = [self._chain_warnings]
        """Functions that yield the current warnings. They run every second on the event loop."""
        self._warned: tuple[NodeWarning, ...] = ()
        self._observed = Observations(clock.monotonic_s())

    def reasons(self) -> tuple[Reason, ...]:
        """Returns the reasons that the node is not ready; empty if it is healthy."""
        found = reasons(self._facts())
        if self._replica().can_sign:
            return found
        # An observer needs its vote record only to become a validator: see `check_voting`.
        return tuple(reason for reason in found if reason.code != "votes.lost")

    def freshness(self) -> Freshness:
        """Returns whether this node may lack blocks, as far as it knows without asking."""
        if self.is_recovering:
            return "recovering"
        return "current" if self.can_commit() else "behind"

    def can_commit(self) -> bool:
        """Returns whether a transaction that is submitted to this node can be committed now."""
        replica = self._replica()
        # The usual cases, without gathering all facts: this runs several times for every block, and
        # every block consumer polls it while the node catches up.
        behind_s = self._observed.behind_s(self._clock.monotonic_s(), is_behind=self.is_behind())
        if behind_s is None and (replica.me in replica.tip.validators or replica_of(replica.me)):
            return True
        if behind_s is not None and behind_s >= BEHIND_S:
            return False
        return not is_any(self.reasons(), CUT_OFF)

    def is_behind(self) -> bool:
        """Returns whether this node lacks decided blocks right now, or too few validators are
        connected to rule that out."""
        replica = self._replica()
        return (
            self._syncing()
            or replica.phase == "syncing"
            or replica.validators_in_sync < replica.tip.validators.quorum
        )

    def check_voting(self) -> None:
        """Raises `NotReady` if this node cannot vote on the next block. Even a brief lag counts."""
        for reason in reasons(self._facts(), behind_s=0.0):
            if reason.code in SILENT:
                raise NotReady(cause=reason.cause)

    def warnings(self) -> tuple[NodeWarning, ...]:
        """Returns the problems that need an operator's attention even if the node is ready."""
        return tuple(warning for source in self.warning_sources for warning in source())

    def _chain_warnings(self) -> Iterator[NodeWarning]:
        active, peers = self._active(), self._mesh.peers()
        yield from warnings_of(active.software, self._genesis_hash, active.activation, peers)
        replica = self._replica()
        if stands_still(self._clock.wall_ms(), replica.tip.header, active.parameters):
            yield NodeWarning(
                "chain.ahead",
                "block time is ahead of this node's clock; until the clocks catch up, no consent "
                "or emergency expires, no waiting period ends, and emergencies have no limits",
                "check this machine's clock; if it is right, follow docs/reference/clocks.md",
            )
        if self._observed.has_lost_proposals(self._clock.monotonic_s()):
            yield NodeWarning(
                "proposals.not_accepted",
                "the last blocks that this node proposed were not accepted",
                "check this node's link, and look for rejected proposals in the other nodes' logs",
            )
        lacks_key = replica.me in replica.tip.validators and not replica.can_sign
        if lacks_key and not self._keeps_all and not self.is_behind():
            yield NodeWarning(
                "validator.own_content",
                'this validator does not vote, because storage.keep is "own"',
                'set keep = "all" under [storage] in node.toml, and restart the node',
            )
        elif lacks_key and not self.is_behind():
            yield NodeWarning(
                "validator.missing_key",
                "this validator cannot vote, because keys/node.keys lacks its consensus key",
                (
                    'restore a newer backup, or see "Recover from a loss" in '
                    "docs/reference/membership.md"
                ),
            )

    def quorum_warnings(self) -> Iterator[NodeWarning]:
        """Yields a warning if so many validators are not voting that no other one may fail."""
        replica = self._replica()
        validators = replica.tip.validators
        absent = replica.validators_not_voting(self._clock.monotonic_s())
        spare = len(validators.members) - len(absent) - validators.quorum
        if absent and spare <= 0:
            effect = "too few validators vote" if spare else "one more failure would stop the chain"
            yield NodeWarning(
                "quorum.at_risk",
                f"{effect}; not voting: {', '.join(absent)}",
                "ask their operators to run medlock status, and stop no other validator",
            )

    def measure(self) -> None:
        """Updates the health metrics and what heartbeats say about the clock, and logs each
        operator warning when it begins or ends."""
        found = self.reasons()
        self._replica().clock_is_wrong = is_any(found, WRONG_CLOCK)
        warnings = self.warnings()
        self._metrics.set_problems(
            [reason.code for reason in found], [warning.code for warning in warnings]
        )
        self._metrics.rules_version.set(self._active().parameters.rules_version)
        header = self._replica().tip.header
        self._metrics.height.set(header.height)
        self._metrics.block_time.set(header.timestamp_ms / 1_000)
        self._metrics.state_entries.set(self._store.state_entries())
        if self.gateway is not None:
            for name, height in self.gateway.heights().items():
                self._metrics.consumer_lag.labels(name).set(max(0, header.height - height))
        for warning in warnings:
            if warning not in self._warned:
                _LOG.warning("%s; %s", warning.cause, warning.fix, extra={"code": warning.code})
        for warning in self._warned:
            if warning not in warnings:
                _LOG.info("resolved: %s", warning.cause, extra={"code": warning.code})
        self._warned = warnings

    @contextmanager
    def recording_verdict(self, header: Header) -> Iterator[None]:
        """A context manager that records whether a proposed block passed validation, for the node's
        health report. A failure can be the fault of the proposal or of this node."""
        try:
            yield
        except InvalidBlock as error:
            tip = self._store.tip()
            assert tip is not None, "the store has no genesis block"
            # If the height was decided meanwhile, validation ran against the wrong state.
            if tip.header.height < header.height:
                self._refused(header, error)
            raise
        self._observed.record_verdict(header.hash, None)

    def _refused(self, header: Header, error: InvalidBlock) -> None:
        self._observed.record_verdict(header.hash, error.code)
        self._metrics.refused_proposals.labels(error.code).inc()
        # Pass a string: the log omits exception messages unless it knows that they are safe.
        _LOG.warning("rejected the proposal for height %d: %s", header.height, str(error))

    def found_damage(self, problem: StoreDamaged) -> None:
        """Makes the node not ready until it restarts, which checks the store again."""
        if self._damage is None:
            _LOG.error("%s; %s", problem.cause, DAMAGE_FIX, extra={"code": problem.code})
            self._damage = problem.public_cause

    def proposed(self, block_hash: bytes) -> None:
        """Records that this node built a block for the current height."""
        self._observed.proposed(block_hash)

    def decided(self, height: int, block_hash: bytes, missing: Sequence[bytes]) -> None:
        """Notes a committed block, and its attachments `missing` locally, for the health report."""
        self._observed.decided(height, block_hash, missing, self._clock.monotonic_s())

    def _facts(self) -> Facts:
        replica, parameters, observed = self._replica(), self._active().parameters, self._observed
        validators, now_s = replica.tip.validators, self._clock.monotonic_s()
        peers = self._mesh.peers()
        connected = [
            peer.member
            for peer in peers
            if Channel.CONSENSUS in peer.channels and peer.member in validators
        ]
        offsets_ms = self._mesh.clock_offsets_ms()
        reported_ms = [offsets_ms[peer] for peer in connected if peer in offsets_ms]
        attachments, gateway = self._attachments, self.gateway
        in_reach = replica.can_sign + len(connected)
        behind_s = observed.behind_s(now_s, is_behind=self.is_behind())
        # Block consumers wait on purpose while the node cannot commit.
        is_cut_off = in_reach < validators.quorum or (behind_s or 0.0) >= BEHIND_S
        consumers = {} if gateway is None or is_cut_off else gateway.heights()
        is_indexing = gateway is not None and not is_cut_off and gateway.index_status.is_behind()
        # A recovery statement that the others ignore must not stop a quorum that can still vote.
        has_quorum = replica.validators_in_sync >= validators.quorum
        return Facts(
            quorum=validators.quorum,
            in_reach=in_reach,
            # Peers connect only to members, so a connected node is admitted even if it is behind.
            is_admitted=any(peer.channels for peer in peers)
            or organization(self._store.state, member_of(replica.me)) is not None,
            is_former=former_member(decoded(self._store.state), member_of(replica.me)) is not None,
            is_recovering=self.is_recovering,
            needs_statement=None if has_quorum else self._needs_statement(),
            sealed_height=None if replica.sealed is None else replica.sealed.height,
            behind_s=behind_s,
            vote_record=self._vote_record(),
            abstains_until=replica.abstains_until,
            timeout_s=parameters.timeout_base_ms / 1_000,
            stalled_s=self._stalled_s(now_s),
            clock_ms=common_offset(reported_ms, validators.f),
            clock_jumped=replica.can_sign and not self._trusts_clock(),
            clock_ms_max=parameters.timestamp_drift_ms_max,
            refused=observed.refused(now_s),
            attachments_missing=observed.late(attachments.missing, attachments.is_awaited, now_s),
            damage=self._damage,
            database=None if gateway is None else gateway.database.explain_problem(),
            has_organization_key=gateway is None or gateway.has_organization_key(),
            is_gateway_behind=is_indexing,
            stuck=observed.stuck(consumers, replica.tip.header.height, now_s),
            replica_problem=self._replica_problem(is_cut_off=is_cut_off),
        )

    def _replica_problem(self, *, is_cut_off: bool) -> Reason | None:
        if self.is_recovering or self.gateway is None:
            return None
        if self.replica_certificate is not None:  # An outdated one is why peers drop the node.
            entry = organization(self._store.state, member_of(self._replica().me))
            if (
                entry
                and entry.node
                and entry.node.transport_certificate != self.replica_certificate
            ):
                return KEYS_OUTDATED
        return None if is_cut_off else self.gateway.replica_problem()

    def _stalled_s(self, now_s: float) -> float | None:
        """Returns for how many seconds a transaction has waited without a new block, or None if
        none waits or a block was just committed. Only transactions that this node could propose, or
        that were submitted to it, count. Sending their attachments is not waiting."""
        idle_s = self._observed.idle_s(now_s)
        if idle_s < MOVING_S:
            return None
        waiting = [*self._mempool.oldest_per_sender(now_s, SAMPLED_MAX)]
        if (own := self._mempool.oldest_own) is not None:
            waiting.append(own)
        waiting_s = max(
            (now_s - max(entry.received_s, entry.served_s) for entry in waiting), default=None
        )
        return None if waiting_s is None else min(idle_s, waiting_s)
