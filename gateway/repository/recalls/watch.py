"""Tells the other members which open recalls concern this organization's medical records.

They cannot search those records, and would otherwise take such a recall for answered. Every member
sees when a `recall.match` is sent, so a record's write must never be what triggers it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

from gateway.core.follower import READY_POLL_S, BlockConsumer, FollowedBlock
from gateway.core.retry import backoff
from gateway.repository.recalls.patients import recall_alerts
from gateway.repository.store import ResourceStore
from ledger.actions import Action
from ledger.schema.quality import ACKNOWLEDGMENT, RECALL, RecallMatch, RecallOpen
from ledger.state import StateReader, decoded
from ledger.supply.recalls import has_unanswered_match
from node.api.routes.recall_concerns import answered_until_ms
from node.backend import Busy, ViewUnavailable
from node.containment import in_short, is_local
from supply.view.answers.progress import progress_of
from supply.view.snapshot import Snapshot

_LOG: Final = logging.getLogger("medlock.gateway")
CHECK_S: Final = 600
_RETRY_S_MIN: Final = 1.0


class RecallWatch(BlockConsumer):
    """Checks a recall when it is opened or extended. It checks all open ones at startup, and
    whenever the clock reaches a multiple of `interval_s`."""

    name = "recall_watch"
    kinds = frozenset[type[Action]]({RecallOpen})

    def __init__(
        self,
        store: ResourceStore,
        load_keys: Callable[[], Awaitable[None]],
        key_of: Callable[[str], bytes | None],
        interval_s: int,
    ) -> None:
        """After `load_keys`, `key_of` returns the key that hides a GTIN's serial numbers."""
        self._store = store
        self._chain = store.chain
        self._load_keys = load_keys
        self._key_of = key_of
        self._interval_s = interval_s
        self._open: set[bytes] = set()
        self._due: set[bytes] = set()
        self._opened = asyncio.Event()

    async def consume(self, block: FollowedBlock) -> None:
        # A search can take seconds, for which the follower must not wait.
        for followed in block.actions:
            assert isinstance(followed.action, RecallOpen), "unexpected kind of action"
            self._due.add(followed.action.recall)
        self._opened.set()

    async def run(self) -> None:
        """Checks the recalls as they become due, until canceled."""
        self._due.update(await self._chain.in_thread(self._all_recalls))
        next_check_s = self._next_check_s()
        while True:
            self._opened.clear()
            await self._check_due()
            try:
                async with asyncio.timeout_at(next_check_s if self._open else None):
                    await self._opened.wait()
            except TimeoutError:
                self._due |= self._open
                next_check_s = self._next_check_s()

    def _all_recalls(self) -> list[bytes]:
        return [recall for recall, _ in RECALL.scan(self._chain.state)]

    def _next_check_s(self) -> float:
        elapsed_s = self._chain.clock.wall_ms() / 1_000 % self._interval_s
        return asyncio.get_running_loop().time() + self._interval_s - elapsed_s

    async def _check_due(self) -> None:
        pauses = backoff(_RETRY_S_MIN, self._interval_s)
        while self._due:
            await self._chain.siblings.until_first()
            due, self._due = self._due, set()
            try:
                await self._check(due)
            except Exception as error:
                if is_local(error):
                    raise
                _LOG.warning("will check the records for recalls again: %s", in_short(error))
                self._due |= due
                await asyncio.sleep(next(pauses))

    async def _check(self, recalls: set[bytes]) -> None:
        # A node that is catching up may lack the organization's latest answer.
        while not self._chain.can_commit():  # noqa: ASYNC110 - the node has no event for it
            await asyncio.sleep(READY_POLL_S)
        still_open = await self._chain.in_thread(partial(self._open_among, recalls))
        self._open = (self._open - recalls) | still_open
        if not still_open:
            return
        await self._load_keys()
        search = partial(self._chain.read_goods, partial(self._matching, still_open))
        try:
            await self._store.index_status.wait_until_resumed()
            matching = await self._store.index_status.while_complete(search)
        except Busy:  # An index that is being rebuilt rules nothing out, and its search says so.
            matching = await search()
        for recall in matching:
            await self._chain.commit_actions(RecallMatch(recall))

    def _open_among(self, recalls: Iterable[bytes]) -> set[bytes]:
        state = decoded(self._chain.state)
        found = set()
        for recall in recalls:
            entry = RECALL.get(state, recall)
            if entry is not None and entry.closed_ms is None:
                found.add(recall)
        return found

    def _matching(self, recalls: set[bytes], snapshot: Snapshot, state: StateReader) -> list[bytes]:
        """Returns the recalls that must wait for this organization, and do not say so yet."""
        search = recall_alerts(self._store, self._key_of, snapshot, state)
        if search is None:
            return []
        entries, owner = decoded(state), self._chain.owner
        matching = []
        for recall in sorted(recalls):
            if has_unanswered_match(entries, recall, owner):
                continue
            entry, progress = RECALL.get(entries, recall), progress_of(snapshot, recall)
            if entry is None or progress is None:
                raise ViewUnavailable("this node's supply view has yet to reach the recall's block")
            answer = ACKNOWLEDGMENT.get(entries, recall, owner)
            if search(progress.reach, answered_until_ms(entry, answer)):
                matching.append(recall)
        return matching
