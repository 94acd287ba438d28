"""Lets blocking code call coroutines, even from a thread that already runs an event loop."""

import asyncio
import inspect
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from functools import cached_property
from typing import Any

from client.wallet_client import WalletClient
from node.operator.errors import NoTestnet


class LoopThread:
    """An event loop in a thread of its own."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()
        self._closing = asyncio.Event()
        self._loop: Future[asyncio.AbstractEventLoop] = Future()
        self._thread = threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True)
        self._thread.start()

    async def _serve(self) -> None:
        self._loop.set_result(asyncio.get_running_loop())
        async with self._stack:
            await self._closing.wait()

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs `coroutine` on the loop, and blocks until it has a result."""
        if self._closing.is_set():
            coroutine.close()
            raise NoTestnet(
                "the network has been closed", fix="use its clients only inside its with block"
            )
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop.result())
        try:
            return future.result()
        finally:
            future.cancel()  # A call that a test's timeout interrupts must not keep running.

    def enter[T](self, context: AbstractAsyncContextManager[T], owner: object) -> T:
        """Enters `context`, and leaves it when `owner` is discarded or the loop is closed."""
        stack = self._stack.push_async_exit(AsyncExitStack())
        weakref.finalize(owner, self._leave, stack)
        return self.run(stack.enter_async_context(context))

    def _leave(self, stack: AsyncExitStack) -> None:
        if not self._closing.is_set():
            asyncio.run_coroutine_threadsafe(stack.aclose(), self._loop.result())

    def close(self) -> None:
        self._loop.result().call_soon_threadsafe(self._closing.set)
        self._thread.join()


def block[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Works like `asyncio.run`, but can also be called from asynchronous code."""
    with closing(LoopThread()) as thread:
        return thread.run(coroutine)


class BlockingClient:
    """A `WalletClient` whose methods block, and return lists instead of asynchronous iterators.

    `async with` gives the asynchronous `WalletClient` instead. `check` runs before each use.
    """

    def __init__(
        self,
        connect: Callable[[], AbstractAsyncContextManager[WalletClient]],
        thread: LoopThread,
        check: Callable[[], None],
    ) -> None:
        self._connect = connect
        self._thread = thread
        self._check = check
        self._entered = AsyncExitStack()
        self._blocks = 0

    async def __aenter__(self) -> WalletClient:
        self._check()
        client = await self._entered.enter_async_context(self._connect())
        self._blocks += 1
        return client

    async def __aexit__(self, *_: object) -> None:
        self._blocks -= 1
        if not self._blocks:  # Concurrent tasks can leave their blocks in any order.
            await self._entered.pop_all().aclose()

    def forget_connection(self) -> None:
        """Makes the next call connect anew, without the keys and writes that it remembers."""
        vars(self).pop("_client", None)

    @cached_property
    def _client(self) -> WalletClient:
        self._check()
        return self._thread.enter(self._connect(), owner=self)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Debuggers probe such names, which must not open a connection.
            raise AttributeError(name)
        attribute = getattr(self._client, name)

        def call(*arguments: object, **options: object) -> Any:
            self._check()
            result = attribute(*arguments, **options)
            if inspect.isasyncgen(result):
                result = _collect(result)
            return self._thread.run(result) if inspect.iscoroutine(result) else result

        return call if callable(attribute) else attribute


async def _collect[T](items: AsyncIterator[T]) -> list[T]:
    return [item async for item in items]
