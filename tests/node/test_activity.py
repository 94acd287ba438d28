"""The node's record of its recent activity."""

from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import astuple

from node.health.activity import INTERVAL_S, SAMPLES_MAX, WINDOW_S, ActivityLog
from node.health.metrics import Metrics
from tests.node.cluster import cluster
from tests.support.waiting import async_until


@dataclass
class Clock:
    now_s: float = 0
    offset_s: float = 1_000_000

    def monotonic_s(self) -> float:
        return self.now_s

    def boot_ms(self) -> int:
        return int(self.now_s * 1_000)

    def cpu_s(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return round((self.now_s + self.offset_s) * 1_000)


def run(log: ActivityLog, clock: Clock, seconds: int) -> list[tuple[float | None, ...]]:
    """Measures once a second, and returns the samples without their times."""
    for _ in range(seconds):
        clock.now_s += 1
        log.measure()
    return [astuple(each)[1:] for each in log.samples()]


def test_each_sample_covers_only_its_own_period() -> None:
    metrics, clock = Metrics(), Clock()
    metrics.transactions.labels(result="ok").inc(1_000)
    metrics.commit_latency.observe(9)
    log = ActivityLog(metrics, clock)
    metrics.transactions.labels(result="ok").inc(7)
    metrics.transactions.labels(result="rejected").inc(3)
    metrics.commit_latency.observe(0.25)
    metrics.commit_latency.observe(0.5)
    metrics.mempool_transactions.set(4)
    assert run(log, clock, 2 * INTERVAL_S) == [(2, 375, 4), (0, None, 4)]


def test_keeps_only_the_last_15_minutes() -> None:
    clock = Clock()
    log = ActivityLog(Metrics(), clock)
    assert len(run(log, clock, WINDOW_S + 60)) == SAMPLES_MAX
    clock.now_s += WINDOW_S + 1
    assert log.samples() == ()


def test_a_pause_or_a_clock_jump_leaves_a_gap_and_keeps_the_order() -> None:
    for pause_s, jump_s in ((60, 0), (0, 60), (0, -60)):
        metrics, clock = Metrics(), Clock()
        log = ActivityLog(metrics, clock)
        run(log, clock, 100)
        metrics.transactions.labels(result="ok").inc(50)
        clock.now_s += pause_s
        clock.offset_s += jump_s
        rates = [rate for rate, _, _ in run(log, clock, 70)]
        assert rates.count(None) == 1
        assert rates[0] == rates[-1] == 0
        assert set(rates) == {0, None}
        times = [each.time_ms for each in log.samples()]
        assert times == sorted(set(times))


async def test_a_node_measures_the_latency_of_each_block(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        running = four.nodes["wholesaler"]
        clock, value = running.node.parts.clock, running.backend.registry.get_sample_value
        started_s = clock.monotonic_s()
        transaction_id = await running.backend.submit(four.transaction(), ())
        assert await running.backend.committed(transaction_id, 30)
        # The block is in the store a moment before the node counts it.
        assert await async_until(lambda: value("medlock_commit_latency_seconds_count")) == 1
        latency_s = value("medlock_commit_latency_seconds_sum")
        assert latency_s is not None
        assert 0 < latency_s <= clock.monotonic_s() - started_s
