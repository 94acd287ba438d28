"""Keeps the last minutes of the node's throughput, commit latency and mempool size in memory, for
the charts in the web app."""

from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from prometheus_client import Metric

from client.models.node import ActivitySample
from node.clock import Clock
from node.health.metrics import Metrics

INTERVAL_S: Final = 5
WINDOW_S: Final = 15 * 60
SAMPLES_MAX: Final = WINDOW_S // INTERVAL_S


class _Reading(NamedTuple):
    monotonic_s: float
    wall_ms: int
    transactions: float
    latency_sum_s: float
    latency_count: float


class ActivityLog:
    """The node's recent throughput, commit latency and mempool size, as a ring buffer of samples.
    Each sample covers the time between two readings of the node's metrics."""

    def __init__(self, metrics: Metrics, clock: Clock) -> None:
        self._metrics = metrics
        self._clock = clock
        self._samples: deque[ActivitySample] = deque(maxlen=SAMPLES_MAX)
        self._last = self._read()

    def measure(self) -> None:
        """Adds a sample of the node's metrics if five seconds have passed since the last one."""
        if self._clock.monotonic_s() - self._last.monotonic_s < INTERVAL_S:
            return
        last, now = self._last, self._read()
        self._last = now
        while self._samples and self._samples[-1].time_ms >= now.wall_ms:
            self._samples.pop()  # The clock was set back.
        elapsed_s = now.monotonic_s - last.monotonic_s
        if max(elapsed_s, abs(now.wall_ms - last.wall_ms) / 1_000) > 3 * INTERVAL_S:
            # The process was paused or the clock jumped, so nothing is known about this period.
            self._samples.append(ActivitySample(now.wall_ms, None, None, None))
            return
        blocks = now.latency_count - last.latency_count
        self._samples.append(
            ActivitySample(
                now.wall_ms,
                (now.transactions - last.transactions) / elapsed_s,
                1_000 * (now.latency_sum_s - last.latency_sum_s) / blocks if blocks else None,
                int(_total(self._metrics.mempool_transactions.collect(), "_transactions")),
            )
        )

    def samples(self) -> tuple[ActivitySample, ...]:
        """Returns the last 15 minutes of throughput, latency and mempool size, oldest first."""
        now_ms = self._clock.wall_ms()
        return tuple(
            sample for sample in self._samples if 0 <= now_ms - sample.time_ms <= WINDOW_S * 1_000
        )

    def _read(self) -> _Reading:
        latency = list(self._metrics.commit_latency.collect())
        return _Reading(
            self._clock.monotonic_s(),
            self._clock.wall_ms(),
            _total(self._metrics.transactions.collect(), "_total"),
            _total(latency, "_sum"),
            _total(latency, "_count"),
        )


def _total(families: Iterable[Metric], suffix: str) -> float:
    series = (sample for family in families for sample in family.samples)
    return sum(sample.value for sample in series if sample.name.endswith(suffix))
