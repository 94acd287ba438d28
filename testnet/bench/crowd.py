"""Times a workload of several users, each of whom waits for an answer before sending again.

`--users` and `--other-users` need two idle cores. For each workload, they report the nodes' CPU
time for a request, the rate, and the median and 99th percentile of the time until the answer.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from testnet.bench.figure import Figure, Progress, rate_figure, time_figure
from testnet.bench.machine import VerificationMeter
from testnet.bench.measures import total_cpu_time_s, until_idle
from testnet.state import Testnet


@dataclass(slots=True)
class Stopwatch:
    """Collects the time of each request."""

    taken_ms: list[float] = field(default_factory=list)

    async def time[T](self, request: Awaitable[T]) -> T:
        started_s = time.perf_counter()
        answer = await request
        self.taken_ms.append((time.perf_counter() - started_s) * 1_000)
        return answer


type Job = Callable[[Stopwatch], Awaitable[object]]
"""What one user does before taking the next job. It times each of its requests."""


def job_of[**P](send: Callable[P, Awaitable[object]], *given: P.args, **named: P.kwargs) -> Job:
    """Returns the job of one request."""
    return lambda stopwatch: stopwatch.time(send(*given, **named))


async def work_through(jobs: Iterable[Job], users: int) -> list[float]:
    """Has `users` users do `jobs`, and returns the requests' times in ascending order."""
    waiting, stopwatch = iter(jobs), Stopwatch()

    async def work() -> None:
        for job in waiting:
            await job(stopwatch)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(users):
            tasks.create_task(work())
    return sorted(stopwatch.taken_ms)


@dataclass(frozen=True, slots=True)
class Crowd:
    """The `users` of a network. `scale` multiplies the number of jobs in each workload."""

    testnet: Testnet
    users: int
    scale: float
    progress: Progress

    def scaled(self, count: int) -> int:
        return max(2, round(count * self.scale))

    async def measure(
        self, name: str, jobs: Iterable[Job], aim: float | None = None, units: int | None = None
    ) -> list[Figure]:
        """Returns the nodes' CPU time for each request, the rate, and two percentiles. `aim` is the
        target for the CPU time. With `units`, the first two count those instead of requests."""
        self.progress(f"measuring {name} with {self.users} users")
        await until_idle(self.testnet)
        before_s = total_cpu_time_s(self.testnet)
        with VerificationMeter() as meter:
            started_s = time.perf_counter()
            taken_ms = await work_through(jobs, self.users)
            elapsed_s = time.perf_counter() - started_s
        await until_idle(self.testnet)
        count = units or len(taken_ms)
        cpu_ms = (total_cpu_time_s(self.testnet) - before_s) * 1_000 / count
        return [
            time_figure(f"{name}, CPU", cpu_ms, meter, aim),
            rate_figure(f"{name}, rate", count / elapsed_s, meter, None),
            time_figure(f"{name}, p50", taken_ms[len(taken_ms) // 2], meter, None),
            time_figure(f"{name}, p99", taken_ms[len(taken_ms) * 99 // 100], meter, None),
        ]
