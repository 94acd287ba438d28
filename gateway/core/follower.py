"""Follows the chain and delivers committed blocks to block consumers.

Each consumer has its own queue, task and durable cursor, so one that is waiting for a quorum does
not delay the others, and a new one starts at the first block. A cursor may lag behind the completed
work but is never ahead of it: after a crash, a consumer receives the latest blocks again and checks
the state for what remains to be done.

Blocks contain untrusted input from other members, so a consumer may fail on an action. That action
is saved and retried later, and the rest of the block is processed normally.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol, runtime_checkable

from chain.block import BLOCK
from chain.transaction import BODY, SIGNED
from gateway.core.chain import Chain, NoQuorum
from gateway.core.failures import FailurePosition, Failures
from gateway.core.on_demand import indexing_on_demand
from gateway.core.retry import backoff, run_with_retries
from gateway.database import DatabaseProblem
from ledger.actions import Action, decode_action, kind_of
from node.backend import Busy, FollowedAction, FreshBlock
from node.containment import failing, in_short, is_local

_LOG: Final = logging.getLogger("medlock.gateway")
QUEUED_BLOCKS_MAX: Final = 64
"""Capacity of each consumer's block queue. The follower waits while a queue is full."""
CHECKPOINT_BLOCKS: Final = 256
"""How many blocks a consumer processes between saves of its progress."""
READY_POLL_S: Final = 0.05
RETRY_S_MIN: Final = 0.1
RETRY_S_MAX: Final = 10.0
BUSY_S_MAX: Final = 60.0
"""How long to keep retrying an action that raises `Busy`, before it is set aside for later."""


class FollowedBlock(NamedTuple):
    """A committed block, reduced to the successful actions that consumers subscribe to."""

    height: int
    timestamp_ms: int
    actions: tuple[FollowedAction, ...]
    parts: tuple[FollowedBlock, ...] = ()
    """The blocks that were merged into this one for a `BatchConsumer`."""


def _reduced(block: FreshBlock | FollowedBlock, kinds: frozenset[type[Action]]) -> FollowedBlock:
    actions = [followed for followed in block.actions if type(followed.action) in kinds]
    return FollowedBlock(block.height, block.timestamp_ms, tuple(actions))


class BlockConsumer(Protocol):
    """A component that processes committed blocks. Its progress is stored under its `name`."""

    name: str
    kinds: frozenset[type[Action]]
    """The action types that the consumer subscribes to. It sees only those actions, and only
    blocks that have one. A consumer with no action types sees the time of every block."""

    def wants(self, block: FollowedBlock) -> bool:  # noqa: ARG002
        """Returns False if this block consumer has no work to do for `block`. Must be fast."""
        return True

    async def consume(self, block: FollowedBlock) -> None:
        """Processes `block`. Must be idempotent, because the call is repeated after a crash,
        `NoQuorum` or `Busy`. After another exception, the follower looks for the action that caused
        it by calling this method again with fewer and fewer of the block's actions."""
        ...


@runtime_checkable
class BatchConsumer(Protocol):
    """A `BlockConsumer` that can process the actions of several blocks in one database transaction.
    It receives them as one merged block with the first block's height and timestamp."""

    batch_actions: int
    """The maximum number of actions in a batch of merged blocks. A single block may have more."""


class CursorStore(Protocol):
    """Durably keeps the last height that each block consumer has processed. Blocking."""

    def cursor(self, name: str) -> int: ...

    def advance(self, name: str, height: int) -> None: ...


class _ConsumerState:
    """A consumer's block queue and progress. It has processed all blocks up to height `seen`."""

    def __init__(self, consumer: BlockConsumer) -> None:
        self.consumer = consumer
        self.batch_actions = consumer.batch_actions if isinstance(consumer, BatchConsumer) else 0
        self.queue: asyncio.Queue[FollowedBlock] = asyncio.Queue(QUEUED_BLOCKS_MAX)
        self.busy = False
        self.offered = 0
        self.done = 0
        self.durable = 0

    @property
    def seen(self) -> int:
        return self.done if self.busy or self.queue.qsize() else self.offered

    def batches(self, first: FollowedBlock) -> Iterator[list[FollowedBlock]]:
        """Yields lists of blocks to process together. They start with `first` and, if the consumer
        accepts batches, continue with the queued blocks."""
        if not self.batch_actions:
            yield [first]
            return
        batch, size = [first], len(first.actions)
        for _ in range(self.queue.qsize()):
            block = self.queue.get_nowait()
            if size + len(block.actions) > self.batch_actions:
                yield batch
                batch, size = [], 0
            batch.append(block)
            size += len(block.actions)
        yield batch


class BlockReader:
    """Extracts the successful actions of the given types from committed blocks."""

    def __init__(self, chain: Chain, kinds: frozenset[type[Action]]) -> None:
        self._chain = chain
        self._kinds = kinds
        self._tags = tuple(str(kind.__struct_config__.tag).encode() for kind in kinds)

    def from_memory(self, block: FreshBlock) -> FollowedBlock:
        """Returns the successful actions in `block` that consumers subscribe to."""
        return _reduced(block, self._kinds)

    def read(self, height: int) -> FollowedBlock:
        """Reads the block at `height` from disk, and returns those of its successful actions that
        consumers subscribe to."""
        encoded, header = self._chain.block_bytes(height), self._chain.header(height)
        assert encoded is not None, "a committed block is missing from the store"
        assert header is not None, "a committed block's header is missing"
        # Most transactions only write records, so skip decoding unless a wanted tag occurs.
        if not self._contains_tag(encoded):
            return FollowedBlock(height, header.timestamp_ms, ())
        block, results = BLOCK.decode(encoded), self._chain.results(height)
        assert results is not None, "the results of a committed block are missing"
        followed = []
        for number, (raw, result) in enumerate(zip(block.transactions, results, strict=True)):
            if not result.ok or not self._contains_tag(raw):
                continue
            body = BODY.decode(SIGNED.decode(raw).body)
            followed += [
                FollowedAction(number, position, body.sender, decode_action(encoded, "actions"))
                for position, encoded in enumerate(body.actions)
                if kind_of(encoded) in self._kinds
            ]
        return FollowedBlock(height, header.timestamp_ms, tuple(followed))

    def _contains_tag(self, encoded: bytes) -> bool:
        return any(tag in encoded for tag in self._tags)


class Follower:
    """Delivers blocks to a set of block consumers. Runs in the event loop and reads blocks in
    threads."""

    def __init__(
        self,
        chain: Chain,
        cursors: CursorStore,
        consumers: Sequence[BlockConsumer],
        failures: Failures,
        lag_s: float = 0.0,
        changed: asyncio.Event | None = None,
        *,
        duties: Collection[str] = (),
    ) -> None:
        """`cursors` stores each consumer's progress, and `failures` the actions to retry. Each new
        block is delayed by `lag_s`, so that low-priority consumers handle several blocks together
        and leave the CPU to requests. The follower sets `changed` whenever a consumer has
        advanced or has to wait.

        The consumers named in `duties` act for the whole member. Its replicas run them in turn."""
        self._duties = duties
        self._changed = changed or asyncio.Event()
        self._chain = chain
        self._lag_s = lag_s
        self._awaited = 0
        self._cursors = cursors
        self._failures = failures
        self._states = [_ConsumerState(consumer) for consumer in consumers]
        kinds = frozenset[type[Action]]().union(*(consumer.kinds for consumer in consumers))
        self._blocks = BlockReader(chain, kinds)

    def expedite(self, height: int) -> None:
        """Delivers the blocks up to `height` at once, because a request is waiting for them.
        Normally, new blocks are delayed briefly so that several can be processed together."""
        if height > self._awaited:
            self._awaited = height
            self._changed.set()

    def heights(self) -> dict[str, int]:
        """Returns the last block height that each consumer has processed, by consumer name."""
        return {state.consumer.name: state.seen for state in self._states}

    def height(self, name: str) -> int:
        """Returns the last block height that the consumer `name` has processed, or 0 if this
        follower has no such consumer."""
        for state in self._states:
            if state.consumer.name == name:
                return state.seen
        return 0

    def _duty_heights(self) -> dict[str, int]:
        return {name: height for name, height in self.heights().items() if name in self._duties}

    async def run(self) -> None:
        """Delivers blocks to the consumers until canceled, then saves each consumer's progress."""
        with self._chain.siblings.reporting(self._duty_heights):
            await self._run()

    async def _run(self) -> None:
        stored = await run_with_retries(self._chain, self._load_cursors)
        for state, height in zip(self._states, stored, strict=True):
            state.offered = state.done = state.durable = height
        self._changed.set()
        await self._failures.load()
        try:
            async with asyncio.TaskGroup() as tasks:
                for state in self._states:
                    tasks.create_task(self._serve(state), name=f"consumer {state.consumer.name}")
                # A consumer that rebuilds its tables must not keep new blocks from the others.
                recent = max(1, max(stored, default=0) - CHECKPOINT_BLOCKS)
                current = [state for state in self._states if state.offered >= recent]
                behind = [state for state in self._states if state.offered < recent]
                for states in filter(None, (current, behind)):
                    tasks.create_task(self._follow(states), name="follower")
        finally:
            self._save_cursors(self._unsaved_cursors())

    def _unsaved_cursors(self) -> list[tuple[_ConsumerState, int]]:
        """Returns the consumers whose progress has not been saved yet, with their heights. Must be
        called from the event loop."""
        return [(state, state.seen) for state in self._states if state.seen > state.durable]

    def _save_cursors(self, seen: Sequence[tuple[_ConsumerState, int]]) -> None:
        # Safe to ignore: the database reports its own errors, and a stale cursor only repeats work.
        with suppress(DatabaseProblem):
            for state, height in seen:
                self._cursors.advance(state.consumer.name, height)
                state.durable = height

    def _load_cursors(self) -> list[int]:
        return [self._cursors.cursor(state.consumer.name) for state in self._states]

    async def _follow(self, states: Sequence[_ConsumerState]) -> None:
        start = min(state.offered for state in states)
        await self._wait_until_caught_up()
        async for height in self._chain.heights(start):
            await self._wait_until_caught_up()
            fresh = self._chain.fresh(height)
            if fresh is None:
                block = await self._chain.in_thread(partial(self._blocks.read, height))
            else:
                block = self._blocks.from_memory(fresh)
                await asyncio.sleep(0)  # Yields to other tasks between blocks.
            await self._offer(block, states)
            if height % CHECKPOINT_BLOCKS == 0:
                seen = self._unsaved_cursors()
                await self._chain.in_thread(partial(self._save_cursors, seen))

    async def _offer(self, block: FollowedBlock, states: Sequence[_ConsumerState]) -> None:
        """Queues each consumer's part of `block`, if the consumer wants it."""
        present = {type(followed.action) for followed in block.actions}
        for state in states:
            if block.height <= state.offered:
                continue
            kinds = state.consumer.kinds
            if not kinds or kinds & present:
                part = _reduced(block, kinds)
                if _wants(state.consumer, part):
                    state.done = state.seen
                    self._changed.set()  # Other consumers have advanced, and the queue may be full.
                    await state.queue.put(part)
            state.offered = block.height
        self._changed.set()

    async def _wait_until_caught_up(self) -> None:
        """Waits until the node has caught up with its peers, so that its state is current."""
        while not self._chain.can_commit():  # noqa: ASYNC110 - the node has no event for it
            await asyncio.sleep(READY_POLL_S)

    async def _serve(self, state: _ConsumerState) -> None:
        """Feeds queued blocks to one block consumer. Between blocks, retries the actions that the
        consumer failed to process earlier."""
        await self._wait_until_caught_up()
        while True:
            failure = self._failures.next(state.consumer.name)
            try:
                async with asyncio.timeout_at(None if failure is None else failure[0]):
                    block = await state.queue.get()
            except TimeoutError:
                pass
            else:
                state.busy, state.done = True, block.height - 1
                self._changed.set()
                await self._pause(block.height)
                for batch in state.batches(block):
                    await self._await_turn(state.consumer, batch[-1].height)
                    if len(batch) == 1 or not await _try_batch(state.consumer, batch):
                        for single_block in batch:
                            await self._consume(state.consumer, single_block)
                    state.done = batch[-1].height
                    self._changed.set()
                state.busy = False
            if failure is not None and failure[0] <= asyncio.get_running_loop().time():
                await self._retry(state, failure[1], failure[2])

    async def _await_turn(self, consumer: BlockConsumer, height: int) -> None:
        # It would pass over the records that only the new keys open, and never return to them.
        while self._chain.is_outdated_replica():  # noqa: ASYNC110 - it lasts until a restart
            await asyncio.sleep(READY_POLL_S)
        if consumer.name in self._duties:
            await self._chain.siblings.until_turn(consumer.name, height)

    async def _pause(self, height: int) -> None:
        """Waits briefly before processing the newest block, so that several blocks can be processed
        together. Does not wait if a request needs the block at `height`."""
        if self._lag_s and height >= self._chain.tip().height:
            await wait_until(lambda: self._awaited >= height, self._changed, self._lag_s)

    async def _consume(self, consumer: BlockConsumer, block: FollowedBlock) -> None:
        """Returns once every action in `block` has been processed or stored for a later retry."""
        busy_until_s = asyncio.get_running_loop().time() + BUSY_S_MAX
        for part, error in await self._find_failures(consumer, block, busy_until_s):
            transaction, position, sender = (
                (part[0].transaction, part[0].position, part[0].sender)
                if part
                else (None, None, b"")
            )
            _LOG.error(
                "%s failed at height %d, transaction %s, action %s, and will retry it later: %s",
                consumer.name,
                block.height,
                transaction,
                position,
                in_short(error),
                exc_info=error,
            )
            place = FailurePosition(consumer.name, block.height, transaction, position)
            await self._failures.add(place, sender, in_short(error))

    async def _retry(self, state: _ConsumerState, place: FailurePosition, sender: bytes) -> None:
        consumer = state.consumer
        if place.height > state.seen:
            # The block will be delivered again in order. Retrying now could skip earlier blocks.
            await self._failures.remove(place, sender)
            return
        block = await self._chain.in_thread(partial(self._blocks.read, place.height))
        same = [
            followed
            for followed in block.actions
            if (followed.transaction, followed.position) == (place.transaction, place.action)
        ]
        failed = await self._find_failures(consumer, block._replace(actions=tuple(same)), 0.0)
        if failed:
            await self._failures.add(place, sender, in_short(failed[0][1]))
        else:
            await self._failures.remove(place, sender)
            _LOG.info("%s successfully retried an action at height %d", consumer.name, place.height)

    async def _find_failures(
        self, consumer: BlockConsumer, block: FollowedBlock, busy_until_s: float
    ) -> list[tuple[Sequence[FollowedAction], Exception]]:
        """Runs `consumer` on `block` and returns each action that fails, with its exception. `Busy`
        errors are retried until the event loop's clock reaches `busy_until_s`."""

        async def consume(actions: Sequence[FollowedAction]) -> None:
            part = block._replace(actions=tuple(actions))
            await self._consume_with_retries(consumer, part, busy_until_s)

        return await failing(consume, block.actions)

    async def _consume_with_retries(
        self, consumer: BlockConsumer, block: FollowedBlock, busy_until_s: float
    ) -> None:
        """Passes `block` to `consumer`, retrying with exponential backoff while there is no quorum
        or database. Other `Busy` errors can be permanent (such as an attachment that is never
        found), so they are retried only until the event loop time `busy_until_s`."""
        pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
        while True:
            try:
                return await indexing_on_demand(partial(consumer.consume, block))
            except (NoQuorum, Busy) as unavailable:
                may_be_permanent = not isinstance(unavailable, NoQuorum | DatabaseProblem)
                if may_be_permanent and asyncio.get_running_loop().time() >= busy_until_s:
                    raise
                _LOG.info(
                    "%s is waiting at height %d: %s", consumer.name, block.height, unavailable.code
                )
            self._changed.set()
            await asyncio.sleep(next(pauses))


async def _try_batch(consumer: BlockConsumer, blocks: Sequence[FollowedBlock]) -> bool:
    """Processes `blocks` as one batch. Returns False on failure, so that the caller can repeat them
    one by one and attribute the failure to the right block."""
    actions = tuple([followed for block in blocks for followed in block.actions])
    try:
        await consumer.consume(blocks[0]._replace(actions=actions, parts=tuple(blocks)))
    except Exception as error:
        if is_local(error):
            raise
        return False
    return True


async def wait_until(
    condition: Callable[[], bool], changed: asyncio.Event, timeout_s: float
) -> bool:
    """Waits until `condition` is true, checking it whenever `changed` is set. Returns False if it
    is still false after `timeout_s`."""
    if condition():
        return True
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                changed.clear()
                await changed.wait()
                if condition():
                    return True
    return condition()


def _wants(consumer: BlockConsumer, block: FollowedBlock) -> bool:
    """Returns `consumer.wants(block)`, or True if that raises, so that the block is not skipped."""
    try:
        return consumer.wants(block)
    except Exception as error:  # noqa: BLE001 - no block ends the node
        _LOG.error("%s cannot inspect block %d: %s", consumer.name, block.height, in_short(error))
        return True
