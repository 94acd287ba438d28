"""Attachments that a vote may still need survive an outage of hours in the middle of a height.

The tests simulate the outage by moving the wall clocks and then letting the periodic tasks run.
"""

from collections.abc import Callable
from functools import partial
from hashlib import sha256

import pytest
from msgspec.structs import replace

from chain.certificate import Commit
from chain.ownership import attachment_hash
from consensus.messages import Prepare
from simulator.clients import Submission
from simulator.consortium import PARAMETERS, administrator_id
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation

HOUR_MS = 3_600_000
PERIOD_S = 10
PERIODIC_TASKS_S = 2.5 * PERIOD_S
"""Long enough for two runs of each periodic task, and for silent connections to time out."""
SMALL, LARGE = 2_000, 300_000
"""Attachment sizes that are sent inline and uploaded in advance, respectively."""


@pytest.fixture(autouse=True)
def short_periods(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets attachments and transactions expire sooner than after the usual minute."""
    monkeypatch.setattr("node.housekeeping.ATTACHMENT_SWEEP_S", PERIOD_S)
    monkeypatch.setattr("node.housekeeping.KEPT_S_MIN", PERIOD_S)


def partition(simulation: ScriptedSimulation) -> None:
    simulation.partition(set(simulation.roles[:2]), set(simulation.roles[2:]))


def power_cut(simulation: ScriptedSimulation) -> None:
    """Cuts the power to all nodes and restarts them before the network is back."""
    for name in simulation.roles:
        simulation.crash(name, "torn")
    partition(simulation)
    simulation.start(*simulation.roles)


def restarts(simulation: ScriptedSimulation) -> None:
    """Restarts the nodes one by one while there is no quorum."""
    partition(simulation)
    for name in simulation.roles:
        simulation.crash(name, "kept")
        simulation.advance(1)
        simulation.start(name)


OUTAGES = (partition, power_cut, restarts)


def uploaded(simulation: ScriptedSimulation, name: str, size: int) -> tuple[Submission, bytes]:
    """Submits a transaction with an attachment of `size` bytes; returns it and the hash."""
    raw, content = simulation.consortium.with_attachment(name, simulation.now_ms, size)
    digest = attachment_hash(content, administrator_id(name))
    if size <= SMALL:
        return simulation.submit(name, raw=raw, attachments=(content,)), digest
    process = simulation.machines[name].process
    assert process is not None
    process.node.parts.attachments.put(digest, content)
    process.backend.uploaded(digest, size)
    simulation.until(
        lambda: all(has_attachment(simulation, each, digest) for each in simulation.roles), 10
    )
    return simulation.submit(name, raw=raw), digest


def has_attachment(simulation: ScriptedSimulation, name: str, digest: bytes) -> bool:
    process = simulation.machines[name].process
    return process is not None and process.node.parts.attachments.has(digest)


def pass_hours(simulation: ScriptedSimulation, hours: int) -> None:
    for name in simulation.roles:
        simulation.machines[name].clock.suspended_ms = hours * HOUR_MS
        simulation.shift_clock(name, hours * HOUR_MS)
    simulation.advance(PERIODIC_TASKS_S)


@pytest.mark.parametrize("outage", OUTAGES, ids=lambda outage: outage.__name__)
@pytest.mark.parametrize(("size", "hours"), [(SMALL, 24 * 5), (LARGE, 3)])
def test_prepared_block_commits_with_its_attachments_after_an_outage(
    outage: Callable[[ScriptedSimulation], None], size: int, hours: int, perturbation: Perturbation
) -> None:
    with ScriptedSimulation(perturbation) as simulation:
        height = simulation.begin()
        simulation.show_only(Commit, height=height)
        submission, digest = uploaded(simulation, simulation.roles[0], size)
        simulation.until(lambda: all(map(simulation.prepared, simulation.roles)), 10)
        outage(simulation)
        pass_hours(simulation, hours)
        simulation.heal()
        simulation.until(
            lambda: all(
                simulation.position(name, submission.id) is not None for name in simulation.roles
            ),
            60,
        )
        simulation.until(
            lambda: sum(has_attachment(simulation, name, digest) for name in simulation.roles) >= 3,
            10,
        )


def test_voter_keeps_attachments_of_a_block_it_lost_in_a_restart(
    perturbation: Perturbation,
) -> None:
    """The voters persisted only the block's hash, so they cannot know which attachments it
    needs."""
    with ScriptedSimulation(perturbation) as simulation:
        height = simulation.begin()
        preparer = simulation.roles[1]
        simulation.show_only(Prepare, to=[preparer], height=height)
        submission, digest = uploaded(simulation, simulation.roles[0], SMALL)
        simulation.until(lambda: simulation.prepared(preparer) is not None, 0.9)
        restarts(simulation)
        pass_hours(simulation, 3)
        assert all(has_attachment(simulation, name, digest) for name in simulation.roles)
        simulation.heal()
        simulation.until(
            lambda: all(
                simulation.position(name, submission.id) is not None for name in simulation.roles
            ),
            60,
        )


def test_attachment_is_kept_while_its_transaction_is_pending(
    perturbation: Perturbation,
) -> None:
    """No block is proposed, because the attachment cannot reach a quorum."""
    parameters = replace(PARAMETERS, validity_ms_max=24 * HOUR_MS)
    with ScriptedSimulation(perturbation, parameters=parameters) as simulation:
        simulation.begin()
        simulation.drop(
            lambda frame, _: simulation.network.describe(frame).what == "attachment-chunk"
        )
        author, later_ms = simulation.roles[0], simulation.now_ms + 4 * HOUR_MS
        raw, content = simulation.consortium.with_attachment(author, later_ms, LARGE)
        digest = attachment_hash(content, administrator_id(author))
        simulation.machines[author].process.node.parts.attachments.put(digest, content)
        submission = simulation.submit(author, raw=raw)
        simulation.until(lambda: submission.id != b"", 10)
        pass_hours(simulation, 3)
        assert set(simulation.heights().values()) == {1}
        assert [name for name in simulation.roles if has_attachment(simulation, name, digest)] == [
            author
        ]


def test_abandoned_uploads_expire_on_an_idle_chain(
    perturbation: Perturbation,
) -> None:
    with ScriptedSimulation(perturbation) as simulation:
        simulation.begin()
        content = b"abandoned"
        digest = sha256(content).digest()
        for name in simulation.roles:
            simulation.machines[name].process.node.parts.attachments.put(digest, content)
        simulation.advance(PERIODIC_TASKS_S)
        assert all(has_attachment(simulation, name, digest) for name in simulation.roles)
        pass_hours(simulation, 3)
        assert not any(has_attachment(simulation, name, digest) for name in simulation.roles)


@switches.cases(
    *(
        (
            f"outage, {outage.__name__}",
            partial(
                test_prepared_block_commits_with_its_attachments_after_an_outage,
                outage,
                SMALL,
                3,
            ),
            switches.expires_by_the_clock_alone,
            0,
        )
        for outage in OUTAGES
    ),
    (
        "outage, forgotten block",
        test_voter_keeps_attachments_of_a_block_it_lost_in_a_restart,
        switches.expires_by_the_clock_alone,
        0,
    ),
    (
        "outage, waiting transaction",
        test_attachment_is_kept_while_its_transaction_is_pending,
        switches.expires_by_the_clock_alone,
        0,
    ),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)
