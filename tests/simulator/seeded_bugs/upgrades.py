"""Seeded bugs in upgrades, rule activations and parameter changes, with their scripts."""

from dataclasses import replace
from typing import Final

import pytest
from msgspec import structs

from chain.genesis import PARAMETER_RANGES, Parameters
from consensus.messages import PrePrepare
from consensus.replica import Replica
from consensus.timing import Timing
from ledger.governance import membership
from ledger.prepare import Prepared
from ledger.queries import parameters_in
from ledger.schema.consortium import ActivationEntry
from ledger.state import EntryReader
from ledger.versions import RULE_SETS
from node.blocks.active_parameters import ActiveParameters
from node.blocks.waiting import Waiting
from node.operator import software
from p2p.mesh import Channel
from p2p.versions import SoftwareVersion
from p2p.wire import TransactionBatch, TransactionItem, encode
from simulator.checks.invariants import INVARIANTS
from simulator.cluster import Violation
from simulator.consortium import PARAMETERS
from simulator.faults.swarm import FaultProfile
from simulator.run import DecisionViews, Outcome
from simulator.runtime.filters import Filter
from simulator.runtime.network import Frame
from simulator.simulation import Simulation
from storage import formats
from tests.simulator.seeded_bugs.bug import Bug
from tests.simulator.seeded_bugs.scripts import (
    HOUR_MS,
    lose,
    require_progress,
    scripted,
    start_connected,
)
from tests.simulator.upgrade.invariants import ActiveParametersApply, upgrade_invariants
from tests.simulator.upgrade.releases import Samples
from tests.simulator.upgrade.run import require_responses
from tests.simulator.upgrades import RELEASES, amended, upgrade
from tests.support.next_version import installed

SMALL: Final = FaultProfile(4, chaos_s=10, transactions=15, partitions=5)
SETTING: Final = "an upgrade of four validators"
OVERTAKEN: Final = "an old-rules transaction is pending during the activation"


def small_upgrade(seed: int) -> Outcome:
    """Runs an upgrade seed with the `SMALL` profile."""
    return upgrade(seed, replace(SMALL))


def committed(simulation: Simulation) -> None:
    """Commits one more block."""
    submission = simulation.submit("b")
    simulation.until(lambda: submission.state == "acknowledged")


# Scripts


def overtaken(seed: int) -> Outcome:
    """Keeps an old-rules transaction at one node until the activation, then lets it propose."""
    samples = Samples(RELEASES)

    def script(simulation: Simulation, views: DecisionViews) -> None:
        start_connected(simulation)
        amended(simulation, term_blocks=1)
        simulation.drop(Filter({"message": "transactions", "source": ["d"]}))
        simulation.drop(lambda frame, packet: frame.source == "d" and packet is not None)
        samples.submit(simulation, "d", RELEASES.old)
        simulation.amendments.activate(RELEASES.activation(0, forced=True))
        simulation.until(lambda: not simulation.amendments.pending)
        simulation.heal()
        for _ in simulation.names:
            committed(simulation)
        require_progress(simulation, views)
        require_responses(simulation)

    with installed():
        return scripted(script, invariants=(*INVARIANTS, *upgrade_invariants(samples)))(seed)


def shortest_timeout(simulation: Simulation, views: DecisionViews) -> None:
    """Lowers the timeout to its minimum and then drops the primary's proposal."""
    start_connected(simulation)
    amended(simulation, timeout_base_ms=PARAMETER_RANGES["timeout_base_ms"].lowest)
    lose(simulation, PrePrepare, view=0)
    lost_s = simulation.now_s
    committed(simulation)
    if simulation.now_s - lost_s >= PARAMETERS.timeout_base_ms / 1_000:
        raise Violation("live", "b", simulation.height("b"), "the genesis timeout was still used")
    simulation.heal()
    require_progress(simulation, views)


def repeated_late(simulation: Simulation, views: DecisionViews) -> None:
    """Replays a ten-hour transaction in its last hour, after lowering the limit and restarting."""
    start_connected(simulation)
    amended(simulation, validity_ms_max=12 * HOUR_MS)
    raw = simulation.consortium.transaction("a", simulation.now_ms, valid_ms=10 * HOUR_MS)
    simulation.submit("a", raw=raw)
    amended(simulation, validity_ms_max=HOUR_MS)
    simulation.skip(9.5)
    committed(simulation)
    for name in simulation.names:
        simulation.crash(name, "kept")
    start_connected(simulation)
    # Send it as a peer, since the API would reject a client's duplicate enrollment.
    peer = simulation.machines["b"].process
    assert peer is not None
    batch = encode(TransactionBatch((TransactionItem(raw, ()),)))
    simulation.network.inject(peer.endpoint, Frame("b", "a", Channel.BULK, *batch))
    simulation.advance(1)
    require_progress(simulation, views)


def crowded(simulation: Simulation, views: DecisionViews) -> None:
    """Limits blocks to one transaction and then submits many together."""
    start_connected(simulation)
    amended(simulation, block_transactions_max=1)
    for _ in range(20):
        simulation.submit("a")
    require_progress(simulation, views)


# Bugs


def _readiness_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "check_upgraded", lambda *_: None)


def _any_version_is_ready(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "_version_needed", lambda *_: 3)


def _newest_rules(patch: pytest.MonkeyPatch) -> None:
    for module in ("ledger.prepare", "ledger.execute"):
        patch.setattr(f"{module}.rule_set", lambda _: RULE_SETS[max(RULE_SETS)])


def _not_checked_again(patch: pytest.MonkeyPatch) -> None:
    def relabelled(prepared: Prepared, parameters: Parameters) -> Prepared:
        return structs.replace(prepared, parameters=parameters)

    patch.setattr("node.blocks.active_parameters.prepare_again", relabelled)


def _dropped_silently(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Waiting, "refused", lambda *_: None)


def _never_stops(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("node.blocks.active_parameters.check_software", lambda *_: None)


def _stops_at_the_vote(patch: pytest.MonkeyPatch) -> None:
    def patched(own: SoftwareVersion, version: int, activation: ActivationEntry | None) -> None:
        software.check_software(own, activation.version if activation else version, activation)

    patch.setattr("node.blocks.active_parameters.check_software", patched)


def _converts_early(patch: pytest.MonkeyPatch) -> None:
    convert = formats.convert
    patch.setattr(formats, "convert", lambda pairs, _: convert(pairs, max(RULE_SETS)))


def _own_wire(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("simulator.runtime.network.common_version", lambda ours, _: ours.wire_max)


def _initial_terms_kept(patch: pytest.MonkeyPatch) -> None:
    def configure(self: Replica, timing: Timing, _: int) -> None:
        self._timing = timing

    patch.setattr(Replica, "configure", configure)


def _initial_timeouts_kept(patch: pytest.MonkeyPatch) -> None:
    def configure(self: Replica, _: Timing, term_blocks: int) -> None:
        self._term_blocks = term_blocks

    patch.setattr(Replica, "configure", configure)


def _limit_of_genesis(patch: pytest.MonkeyPatch) -> None:
    def parameters(state: EntryReader) -> Parameters:
        limit = PARAMETERS.block_transactions_max
        return structs.replace(parameters_in(state), block_transactions_max=limit)

    patch.setattr("node.blocks.active_parameters.parameters_in", parameters)


def _window_follows(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        ActiveParameters, "window_ms", property(lambda self: 2 * self.parameters.validity_ms_max)
    )


BUGS: Final = (
    *(
        Bug(name, breaks, patch, caught_by, seed, small_upgrade, SETTING)
        for name, breaks, patch, caught_by, seed in (
            (
                "activation without readiness statements",
                "the deciding vote proves that the validators support the rules",
                _readiness_unchecked,
                "ready",
                0,
            ),
            (
                "readiness statement for an old version is counted",
                "the deciding vote proves that the validators support the rules",
                _any_version_is_ready,
                "ready",
                0,
            ),
            (
                "new action accepted before its activation",
                "a block follows the rules version in the state",
                _newest_rules,
                "rules",
                0,
            ),
            (
                "old node votes after the activation",
                "a node stops before the first block whose rules it lacks",
                _never_stops,
                "release",
                0,
            ),
            (
                "old node stops at the deciding vote",
                "a node runs up to the last block of its rules",
                _stops_at_the_vote,
                "stopped",
                0,
            ),
            (
                "store converted before the activation",
                "an operator can downgrade until the activation",
                _converts_early,
                "release",
                0,
            ),
            (
                "wire version not negotiated",
                "a connection uses the highest version that both ends support",
                _own_wire,
                "blame",
                0,
            ),
            (
                "term length is never updated",
                "parameter changes apply from the next height",
                _initial_terms_kept,
                "parameters",
                1,
            ),
        )
    ),
    Bug(
        "pending transactions not revalidated under new rules",
        "an accepted transaction is committed or rejected with a code",
        _not_checked_again,
        "live",
        0,
        overtaken,
        OVERTAKEN,
    ),
    Bug(
        "invalidated transactions are dropped silently",
        "an accepted transaction is committed or rejected with a code",
        _dropped_silently,
        "live",
        0,
        overtaken,
        OVERTAKEN,
    ),
    Bug(
        "timeouts are never updated",
        "parameter changes apply from the next height",
        _initial_timeouts_kept,
        "live",
        0,
        scripted(shortest_timeout),
        "the timeout is lowered, and a proposal is lost",
    ),
    Bug(
        "block size limit is never updated",
        "parameter changes apply from the next height",
        _limit_of_genesis,
        "parameters",
        0,
        scripted(crowded, invariants=(*INVARIANTS, ActiveParametersApply)),
        "the limit is lowered, and many transactions arrive together",
    ),
    Bug(
        "replay window shrinks with a lowered validity",
        "a transaction executes at most once",
        _window_follows,
        "S8",
        0,
        scripted(repeated_late),
        "a ten-hour transaction is replayed in its last hour",
    ),
)
