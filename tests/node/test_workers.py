"""Small work stays in the event loop, which never waits for a lock."""

import asyncio
import threading

from node.workers import ThreadWorkers, run_sized


async def test_small_work_runs_in_the_event_loop_unless_its_lock_is_taken() -> None:
    workers, lock, here = ThreadWorkers(2), threading.RLock(), threading.get_ident()

    def locked() -> int:
        with lock:
            return threading.get_ident()

    assert await run_sized(workers, locked, is_small=True, lock=lock) == here
    assert await run_sized(workers, locked, is_small=False, lock=lock) != here
    taken, release = threading.Event(), threading.Event()

    def erase() -> None:
        with lock:
            taken.set()
            release.wait()

    erasure = asyncio.ensure_future(workers.run(erase))
    await asyncio.to_thread(taken.wait)
    waiting = asyncio.ensure_future(run_sized(workers, locked, is_small=True, lock=lock))
    await asyncio.sleep(0)  # This would never return if the event loop waited for the lock.
    release.set()
    assert await waiting != here
    await erasure
    workers.close()
