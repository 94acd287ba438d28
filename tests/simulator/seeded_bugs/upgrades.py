"""Bugs in how releases, rules and parameters change, with the stages on which some of them matter.

The others are played in the family "upgrade", in a small network with few other faults.
"""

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
from node import software
from node.active_parameters import ActiveParameters
from node.blocks.waiting import Waiting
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
from simulator.upgrade.invariants import ActiveParametersApply, upgrade_invariants
from simulator.upgrade.releases import Samples
from simulator.upgrade.run import require_responses
from storage import formats
from tests.simulator.seeded_bugs.bug import Bug
from tests.simulator.seeded_bugs.scripts import (
    HOUR_MS,
    lose,
    require_progress,
    scripted,
    start_connected,
)
from tests.simulator.upgrades import RELEASES, amended, upgrade
from tests.support.next_version import installed

SMALL: Final = FaultProfile(4, chaos_s=10, transactions=15, partitions=5)
SETTING: Final = "an upgrade of four"
OVERTAKEN: Final = "a transaction of the old rules waits while the new ones are activated"


def small_upgrade(seed: int) -> Outcome:
    """A seed of the family under `SMALL`."""
    return upgrade(seed, replace(SMALL))


def committed(simulation: Simulation) -> None:
    """One more block is decided."""
    submission = simulation.submit("b")
    simulation.until(lambda: submission.state == "acknowledged")


# Stages.


def overtaken(seed: int) -> Outcome:
    """A transaction that only the old rules take waits at one node, which cannot pass it on, until
    the new rules apply. Then that node is heard again, and proposes in its turn."""
    samples = Samples(RELEASES)

    def script(simulation: Simulation, views: DecisionViews) -> None:
        start_connected(simulation)
        amended(simulation, term_blocks=1)
        simulation.drop(Filter({"message": "transactions", "source": ["d"]}))
        simulation.drop(lambda frame, packet: frame.source == "d" and packet is not None)
        samples.submit(simulation, "d", RELEASES.old)
        simulation.amendments.activate(RELEASES.activation(1, forced=True))
        simulation.until(lambda: not simulation.amendments.pending)
        simulation.heal()
        for _ in simulation.names:
            committed(simulation)
        require_progress(simulation, views)
        require_responses(simulation)

    with installed():
        return scripted(script, invariants=(*INVARIANTS, *upgrade_invariants(samples)))(seed)


def shortest_timeout(simulation: Simulation, views: DecisionViews) -> None:
    """The members vote for the shortest time-out; then the primary's proposal is lost."""
    start_connected(simulation)
    amended(simulation, timeout_base_ms=PARAMETER_RANGES["timeout_base_ms"].lowest)
    lose(simulation, PrePrepare, view=0)
    lost_s = simulation.now_s
    committed(simulation)
    if simulation.now_s - lost_s >= PARAMETERS.timeout_base_ms / 1_000:
        raise Violation("live", "b", simulation.height("b"), "it waited as long as genesis says")
    simulation.heal()
    require_progress(simulation, views)


def repeated_late(simulation: Simulation, views: DecisionViews) -> None:
    """A transaction is committed that is valid for ten hours. The validity is lowered to one, all
    nodes restart, and the transaction comes again in its last hour."""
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
    # From a peer: a client would be told that the ledger rejects a second enrolment.
    peer = simulation.machines["b"].process
    assert peer is not None
    batch = encode(TransactionBatch((TransactionItem(raw, ()),)))
    simulation.network.inject(peer.endpoint, Frame("b", "a", Channel.BULK, *batch))
    simulation.advance(1)
    require_progress(simulation, views)


def crowded(simulation: Simulation, views: DecisionViews) -> None:
    """The members vote for blocks of one transaction; then several come at once."""
    start_connected(simulation)
    amended(simulation, block_transactions_max=1)
    for _ in range(20):
        simulation.submit("a")
    require_progress(simulation, views)


# Bugs.


def _readiness_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "check_upgraded", lambda *_: None)


def _any_version_is_ready(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "_version_needed", lambda *_: 1)


def _newest_rules(patch: pytest.MonkeyPatch) -> None:
    for module in ("ledger.prepare", "ledger.execute"):
        patch.setattr(f"{module}.rule_set", lambda _: RULE_SETS[max(RULE_SETS)])


def _not_checked_again(patch: pytest.MonkeyPatch) -> None:
    def relabelled(prepared: Prepared, parameters: Parameters) -> Prepared:
        return structs.replace(prepared, rules_version=parameters.rules_version)

    patch.setattr("node.active_parameters.prepare_again", relabelled)


def _dropped_silently(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Waiting, "refused", lambda *_: None)


def _never_stops(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("node.active_parameters.check_software", lambda *_: None)


def _stops_at_the_vote(patch: pytest.MonkeyPatch) -> None:
    def patched(own: SoftwareVersion, version: int, activation: ActivationEntry | None) -> None:
        software.check_software(own, activation.version if activation else version, activation)

    patch.setattr("node.active_parameters.check_software", patched)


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

    patch.setattr("node.active_parameters.parameters_in", parameters)


def _window_follows(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        ActiveParameters, "window_ms", property(lambda self: 2 * self.parameters.validity_ms_max)
    )


BUGS: Final = (
    *(
        Bug(name, breaks, patch, caught_by, seed, small_upgrade, SETTING)
        for name, breaks, patch, caught_by, seed in (
            (
                "activated without readiness",
                "the deciding vote shows that the validators have the rules",
                _readiness_unchecked,
                "ready",
                0,
            ),
            (
                "the readiness of an old release counts",
                "the deciding vote shows that the validators have the rules",
                _any_version_is_ready,
                "ready",
                0,
            ),
            (
                "a new action before its activation",
                "a block follows the rules that the state names",
                _newest_rules,
                "rules",
                0,
            ),
            (
                "an old node votes after the activation",
                "a node stops before the first block whose rules it lacks",
                _never_stops,
                "release",
                0,
            ),
            (
                "an old node stops at the deciding vote",
                "a node works up to the last block of its rules",
                _stops_at_the_vote,
                "stopped",
                0,
            ),
            (
                "the store is converted before the activation",
                "until the activation an operator can go back",
                _converts_early,
                "release",
                0,
            ),
            (
                "the version of the wire is not negotiated",
                "a connection has the highest version that both ends have",
                _own_wire,
                "blame",
                0,
            ),
            (
                "terms stay those of the start",
                "parameters apply from the next height on",
                _initial_terms_kept,
                "parameters",
                1,
            ),
        )
    ),
    Bug(
        "what waits is not checked by the new rules",
        "what was accepted is committed, or refused with a code",
        _not_checked_again,
        "live",
        0,
        overtaken,
        OVERTAKEN,
    ),
    Bug(
        "what no longer fits is dropped in silence",
        "what was accepted is committed, or refused with a code",
        _dropped_silently,
        "live",
        0,
        overtaken,
        OVERTAKEN,
    ),
    Bug(
        "time-outs stay those of the start",
        "parameters apply from the next height on",
        _initial_timeouts_kept,
        "live",
        0,
        scripted(shortest_timeout),
        "the time-out is lowered, and a proposal is lost",
    ),
    Bug(
        "the limit of a block stays that of genesis",
        "parameters apply from the next height on",
        _limit_of_genesis,
        "parameters",
        0,
        scripted(crowded, invariants=(*INVARIANTS, ActiveParametersApply)),
        "the limit is lowered, and several transactions come at once",
    ),
    Bug(
        "the window for repeated transactions follows a lowered validity",
        "a transaction executes at most once",
        _window_follows,
        "S8",
        0,
        scripted(repeated_late),
        "a transaction that was valid for ten hours comes again in its last one",
    ),
)
