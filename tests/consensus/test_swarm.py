"""Randomized runs with message loss, partitions, crashes between effects, and Byzantine twins.

The cluster checks agreement and *persist before send* at every step. Then the network heals, and a
random surviving quorum must commit everything that was submitted.
"""

from random import Random

import pytest

from chain.validators import faults_max
from tests.consensus.builders import NAMES
from tests.consensus.cluster import Cluster, Faults, member_of

pytestmark = pytest.mark.slow

SEEDS_A_BATCH = 24


def run_with_faults(seed: int, *, twins: bool) -> Cluster:
    """Returns a cluster after twelve random faults."""
    rng = Random(seed)
    n = rng.randint(4 if twins else 1, 7)
    byzantine = tuple(rng.sample(NAMES[:n], faults_max(n))) if twins else ()
    cluster = Cluster(n, seed=seed, twins=byzantine)
    cluster.faults = Faults(
        loss=rng.choice([0.0, 0.1, 0.3]),
        duplicate=rng.choice([0.0, 0.3]),
        crash=rng.choice([0.0, 0.003, 0.01]),
        delay_s=rng.choice([0.01, 0.1, 1.5]),
    )
    for step in range(12):
        cluster.submit(b"%d" % step)
        name = rng.choice(cluster.names)
        event = rng.random()
        if event < 0.25:
            cluster.isolate(name)
        elif event < 0.4:
            cluster.partition(cluster.names[: rng.randint(0, n)])
        elif event < 0.6:
            cluster.heal()
        elif event < 0.9 and name in cluster.up():
            cluster.crash(name)
        elif name not in cluster.up():
            cluster.start(name)
        cluster.run(rng.choice([0.05, 0.5, 3.0, 8.0]))
    return cluster


def recover(cluster: Cluster, seed: int, *, twins: bool) -> float:
    """Heals the cluster, keeps a random quorum (all nodes, with twins) and waits for all
    commits."""
    rng = Random(seed)
    cluster.faults = Faults()
    cluster.heal()
    dead = () if twins else rng.sample(cluster.names, rng.randint(0, faults_max(cluster.n)))
    for name in cluster.names:
        if name in dead and name in cluster.up():
            cluster.crash(name)
        elif name not in dead and name not in cluster.up():
            cluster.start(name)
    cluster.submit(b"last")
    return cluster.run_until_committed(*cluster.pending, within=300 if twins else 60)


def views_of(cluster: Cluster) -> set[int]:
    return {
        certificate.view
        for name in cluster.names
        if member_of(name) not in cluster.twins
        for _, certificate in cluster.nodes[name].chain
    }


@pytest.mark.parametrize("batch", range(8))
@pytest.mark.long
def test_survives_crashes_partitions_and_loss(batch: int) -> None:
    goals: set[int] = set()
    for seed in range(batch * SEEDS_A_BATCH, (batch + 1) * SEEDS_A_BATCH):
        cluster = run_with_faults(seed, twins=False)
        recover(cluster, seed, twins=False)
        goals |= views_of(cluster)
    assert goals >= {0, 1, 2}, "the faults are too mild to cause view changes"


@pytest.mark.parametrize("batch", range(4))
def test_survives_byzantine_twins(batch: int) -> None:
    for seed in range(batch * SEEDS_A_BATCH // 3, (batch + 1) * SEEDS_A_BATCH // 3):
        recover(run_with_faults(seed, twins=True), seed, twins=True)


def test_same_seed_gives_the_same_run() -> None:
    one, other = (run_with_faults(7, twins=False) for _ in range(2))
    assert [node.chain for node in one.nodes.values()] == [
        node.chain for node in other.nodes.values()
    ]
    assert one.now == other.now
