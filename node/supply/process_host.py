"""Keeps the supply view in a file, which a process of its own writes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Final

from node.supply.folder import Folder
from node.supply.host import ViewError
from node.supply.keeper_process import KeeperProcess, checked
from node.workers import ThreadWorkers
from supply.view import keeper
from supply.view.answers.findings import Finding
from supply.view.facts import BlockFacts, Fact
from supply.view.keeper import Keeper, Reply, Request
from supply.view.snapshot import Progress, Snapshot
from supply.view.view import WORK_PER_SECOND

WATCH_S: Final = 1.0
ADD_S_MAX: Final = 300.0
"""A keeper that takes longer to add a batch hangs, because the largest one takes seconds."""


class ProcessHost:
    """A `ViewHost`. The process starts with the first goods. Until then there is nothing to judge,
    and the node itself records its position in the empty view."""

    is_in_memory = False

    def __init__(
        self, path: Path, is_disk_low: Callable[[], bool], work_max: int = WORK_PER_SECOND
    ) -> None:
        """Keeps the view in the folder `path`. No rebuild or copy runs while `is_disk_low`, because
        filling the disk would stop the node. Parked facts that need over `work_max` run on a copy.
        """
        self.parked = 0
        self._folder = Folder(path)
        self._is_disk_low = is_disk_low
        self._work_max = work_max
        self._thread = ThreadWorkers(1, "supply")
        self._local = Keeper()
        self._process: KeeperProcess | None = None
        self._open_path: Path | None = None
        self._is_drafting = False
        self._turn = asyncio.Lock()
        """Is held for each request to the keeper, and while the keeper or its file is changed."""

    async def open(self, *, has_goods: bool) -> Progress:
        async with self._turn:
            await self._on_files(self._start_over)
            path = await self._on_files(self._folder.find)
            if path is None:
                raise ViewError("unusable", "is missing")
            self._open_path = path
            if has_goods:
                await self._start_process()
            reply = await self._call(keeper.Open(str(path)))
            await self._switch(path)
            return reply.progress

    async def rebuild(self, batches: AsyncIterator[list[BlockFacts]]) -> None:
        async with self._turn:
            await self._on_files(self._start_over)
            await self._switch(None)
            self._is_drafting = True
            try:
                self._open_path = await self._on_files(self._folder.new_draft)
                await self._call(keeper.Open(str(self._open_path)))
                async for blocks in batches:
                    if _has_facts(blocks):
                        self._check_room()
                        await self._start_process()
                    await self._call(keeper.Load(blocks))
                await self._call(keeper.CatchUp())
                path = self._folder.new_name()
                await self._call(keeper.Rename(str(path)))
                await self._switch(path)
            except BaseException:
                await self._on_files(self._give_up_draft)
                raise
            finally:
                self._is_drafting = False

    async def add(self, blocks: list[BlockFacts]) -> None:
        async with self._turn:
            try:
                async with asyncio.timeout(ADD_S_MAX):
                    if _has_facts(blocks):
                        await self._start_process()
                    await self._call(keeper.Add(blocks))
            except TimeoutError:
                raise ViewError("stopped", "does not answer") from None

    async def trial(self, facts: list[Fact]) -> list[Finding] | None:
        # A client that hangs up cancels this call, which must not end the process.
        task = asyncio.create_task(self._trial(facts))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(task)

    async def _trial(self, facts: list[Fact]) -> list[Finding] | None:
        async with self._turn:
            await self._start_process()
            return (await self._call(keeper.Trial(facts))).findings

    async def run_parked(self) -> None:
        async with self._turn:
            await self._start_process()
            await self._call(keeper.CatchUp(self._work_max))
            if not self.parked:
                return
        self._check_room()
        self._is_drafting = True
        try:
            await self._run_parked_on_copy()
        finally:
            self._is_drafting = False
            await self._on_files(self._folder.delete_drafts)

    async def _run_parked_on_copy(self) -> None:
        draft = str(await self._on_files(self._folder.new_draft))
        source = str(self._open_path)
        copier = KeeperProcess(self._folder.lock)
        try:
            await copier.call(keeper.Copy(source, draft))
            await copier.call(keeper.CatchUp())
            # The keeper must follow too, but new blocks wait while it does.
            await copier.call(keeper.Follow(source))
            await copier.call(keeper.Close())
        finally:
            await self._on_files(copier.stop)
        async with self._turn:
            path = self._folder.new_name()
            await self._call(keeper.Adopt(draft, str(path)))
            await self._switch(path)

    def snapshot(self) -> AbstractContextManager[Snapshot]:
        return self._folder.snapshot()

    async def prepare[T](self, work: Callable[[], T]) -> T:
        return await self._thread.run(work)

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(WATCH_S)
            process = self._process
            if process is not None and not process.is_running:
                raise ViewError("stopped", "has ended")
            if not self._is_drafting:
                async with self._turn:
                    await self._check_files()
            elif process is not None:
                self._check_room()

    def close(self) -> None:
        """Ends the process and closes the files. Blocking."""
        self._thread.close()
        self._folder.close_readers()
        self._stop_keeper()
        self._folder.release()

    async def _check_files(self) -> None:
        if not await self._on_files(self._folder.is_intact):
            raise ViewError("unusable", "was deleted")

    def _check_room(self) -> None:
        if self._is_disk_low():
            raise ViewError("disk", "it is too full for a rebuild or a copy")

    async def _call(self, request: Request) -> Reply:
        if self._process is None:
            reply = checked(await self._thread.run(partial(self._local.answer, request)))
        else:
            reply = await self._process.call(request)
        self.parked = reply.parked
        return reply

    async def _start_process(self) -> None:
        """Hands the open view over to a process, unless one has it."""
        if self._process is not None:
            return
        if self._open_path is None:
            raise ViewError("stopped", "is being restarted")
        await self._check_files()
        process = KeeperProcess(self._folder.lock)
        try:
            await process.call(keeper.Open(str(self._open_path)))
        except BaseException:
            await self._on_files(process.stop)
            raise
        self._process = process
        await self._on_files(partial(self._local.answer, keeper.Close()))

    async def _switch(self, path: Path | None) -> None:
        self._open_path = path
        await self._on_files(partial(self._folder.switch, path))

    def _start_over(self) -> None:
        self._stop_keeper()
        self._folder.claim()

    def _give_up_draft(self) -> None:
        self._stop_keeper()
        self._folder.delete_drafts()

    def _stop_keeper(self) -> None:
        process, self._process = self._process, None
        self._open_path = None
        if process is not None:
            process.stop()
        self._local.answer(keeper.Close())

    async def _on_files[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in the host's only thread, and so after all earlier work, even if that was
        canceled."""
        try:
            return await self._thread.run(work)
        except OSError as error:
            raise ViewError("disk", error.strerror or str(error)) from None


def _has_facts(blocks: list[BlockFacts]) -> bool:
    return any(block.facts for block in blocks)
