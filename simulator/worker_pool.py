"""A process pool that replaces dead or hung workers and reports which task they had."""

import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing import get_context, resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.context import SpawnProcess
from typing import Any, Final

DEATHS_IN_A_ROW_MAX: Final = 8
"""The pool stops replacing workers after this many deaths with no result in between."""
START_S_MAX: Final = 120.0
"""The time limit for a worker to become ready for its first task."""
_LOOK_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class WorkerFailure[Task]:
    """A worker ended without a result. `task` is None if it had not received one yet."""

    task: Task | None
    cause: str


@dataclass(slots=True, eq=False)
class _Worker[Task]:
    process: SpawnProcess
    connection: Connection
    since_s: float
    task: Task | None = None
    """The task that the worker is running, or None while it is starting."""
    killed: bool = False


def results[Task, Result](
    tasks: Sequence[Task],
    work: Callable[[Task], Result],
    *,
    jobs: int,
    prepare: Callable[[], None],
    seconds_max: float,
) -> Iterator[Result | WorkerFailure[Task]]:
    """Yields the result of `work` or a `WorkerFailure` for each task, in order of completion.

    At most `jobs` workers run. Each calls `prepare` once, and is killed if a task takes longer than
    `seconds_max`.
    """
    pool = _Pool(list(reversed(tasks)), work, prepare, seconds_max)
    try:
        for _ in range(min(jobs, len(tasks))):
            pool.start_worker()
        yield from pool.run()
    finally:
        pool.close()


class _Pool[Task, Result]:
    def __init__(
        self,
        tasks: list[Task],
        work: Callable[[Task], Result],
        prepare: Callable[[], None],
        seconds_max: float,
    ) -> None:
        self._tasks = tasks
        self._work = work
        self._prepare = prepare
        self._seconds_max = seconds_max
        self._workers: list[_Worker[Task]] = []
        self._deaths = 0
        self._last_cause = ""

    def start_worker(self) -> None:
        context = get_context("spawn")
        ours, theirs = context.Pipe()
        process = context.Process(target=_serve, args=(theirs, self._work, self._prepare))
        resource_tracker.ensure_running()  # Starting it below would unblock SIGINT again.
        # The worker inherits the blocked SIGINT, so Ctrl-C cannot hit it during startup. The parent
        # unblocks it only after registering the worker, so it can always kill it.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            process.start()
            theirs.close()
            self._workers.append(_Worker(process, ours, time.monotonic()))
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def run(self) -> Iterator[Result | WorkerFailure[Task]]:
        while self._workers:
            ready = wait([worker.connection for worker in self._workers], _LOOK_S)
            for worker in [worker for worker in self._workers if worker.connection in ready]:
                yield from self._listen(worker)
            self._kill_late()
        while self._tasks:
            yield WorkerFailure(self._tasks.pop(), self._last_cause)

    def close(self) -> None:
        for worker in self._workers:
            worker.process.kill()
        for worker in self._workers:
            worker.process.join()
            worker.connection.close()
        self._workers.clear()

    def _listen(self, worker: _Worker[Task]) -> Iterator[Result | WorkerFailure[Task]]:
        task = worker.task
        try:
            result = worker.connection.recv()
        except EOFError, OSError:
            self._replace_dead(worker)
            yield WorkerFailure(task, self._last_cause)
            return
        self._assign(worker)
        if task is not None:
            self._deaths = 0
            yield result

    def _assign(self, worker: _Worker[Task]) -> None:
        if not self._tasks:
            self._stop(worker)
            return
        worker.task = self._tasks.pop()
        worker.since_s = time.monotonic()
        # A dead worker is detected when its result is read.
        with suppress(OSError):
            worker.connection.send(worker.task)

    def _stop(self, worker: _Worker[Task]) -> None:
        worker.connection.close()
        worker.process.join()
        self._workers.remove(worker)

    def _replace_dead(self, worker: _Worker[Task]) -> None:
        self._stop(worker)
        self._last_cause = self._cause(worker)
        self._deaths += 1
        if self._tasks and self._deaths < DEATHS_IN_A_ROW_MAX:
            self.start_worker()

    def _cause(self, worker: _Worker[Task]) -> str:
        if worker.killed:
            return f"the worker was killed after {self._limit_s(worker):g} wall-clock seconds"
        code = worker.process.exitcode or 0
        how = f"signal {-code}" if code < 0 else f"exit code {code}"
        return f"the worker process died ({how})"

    def _limit_s(self, worker: _Worker[Task]) -> float:
        return self._seconds_max if worker.task is not None else START_S_MAX

    def _kill_late(self) -> None:
        for worker in self._workers:
            late_s = time.monotonic() - worker.since_s - self._limit_s(worker)
            if late_s > 0 and not worker.killed:
                worker.killed = True
                worker.process.kill()


def _serve(
    connection: Connection, work: Callable[[Any], object], prepare: Callable[[], None]
) -> None:
    """Calls `prepare` once, and then `work` for each task that arrives on `connection`. SIGINT is
    ignored, because the parent process kills its workers."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    prepare()
    # A broken pipe means that the parent is gone, so exit quietly.
    with suppress(EOFError, BrokenPipeError, ConnectionResetError):
        connection.send(None)
        while True:
            connection.send(_done(work, connection.recv()))


def _done(work: Callable[[Any], object], task: object) -> object:
    """Returns `work(task)`. Pipe errors from `work` become `RuntimeError`, so that the worker does
    not take them as a sign that its parent process has died."""
    try:
        return work(task)
    except (EOFError, BrokenPipeError, ConnectionResetError) as error:
        raise RuntimeError(f"the task raised {type(error).__name__}") from error
