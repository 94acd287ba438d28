"""Lets blocking code call coroutines, even from a thread that already runs an event loop."""

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from functools import cached_property
from typing import Any, TypeVar

from client.wallet_client import WalletClient

T = TypeVar("T")


class LoopThread:
    """An event loop in a thread of its own. Closing it also closes the contexts on its `stack`."""

    def __init__(self) -> None:
        self.stack = AsyncExitStack()
        self._closing = asyncio.Event()
        self._loop: Future[asyncio.AbstractEventLoop] = Future()
        self._thread = threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True)
        self._thread.start()

    async def _serve(self) -> None:
        self._loop.set_result(asyncio.get_running_loop())
        async with self.stack:
            await self._closing.wait()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs `coroutine` on the loop, and blocks until it has a result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop.result()).result()

    def close(self) -> None:
        self._loop.result().call_soon_threadsafe(self._closing.set)
        self._thread.join()


def block(coroutine: Coroutine[Any, Any, T]) -> T:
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

    async def __aenter__(self) -> WalletClient:
        self._check()
        return await self._entered.enter_async_context(self._connect())

    async def __aexit__(self, *_: object) -> None:
        await self._entered.aclose()

    @cached_property
    def _client(self) -> WalletClient:
        self._check()
        return self._thread.run(self._thread.stack.enter_async_context(self._connect()))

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


async def _collect(items: AsyncIterator[T]) -> list[T]:
    return [each async for each in items]
