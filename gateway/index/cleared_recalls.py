"""Remembers the open recalls that match no medical record, so that alerts can skip them.

A check reads some keys of the state, and searches the record index for some terms. Its result holds
until a block writes one of those keys, or a record has one of those terms. Only memory is used.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from threading import RLock
from typing import Final, NamedTuple

from gateway.core.chain import Chain
from gateway.fhir.search.parameters import HAS_GOODS, WITHOUT_GTIN
from gateway.index.record_index import RecordIndex
from ledger.schema.quality import LINEAGE, RECALL
from ledger.state import StateReader, decoded
from ledger.supply.lineage import recall_in, sources_of
from ledger.supply.naming import ANY_GOODS

INPUTS_MAX: Final = 500_000
"""The most keys and terms that are remembered, counted once for each recall that has them."""
NEW_RECORDS_MAX: Final = 5_000
"""With this many new records, it costs less to check every recall again than to read them."""
_OPEN: Final = LINEAGE.prefix_for(ANY_GOODS)
_EVERY: Final = ""
MATCH_ANY: Final = ((HAS_GOODS, "cut"), (WITHOUT_GTIN, "true"))
"""The terms of goods that any recall may concern."""

Input = bytes | tuple[str, str]
"""A key or key prefix of the state, or a (search parameter, code) of the record index."""


class Start(NamedTuple):
    """What a query started from, and the `recalls` that it must check, as lineage sources."""

    generation: int
    height: int
    stamp: int
    recalls: set[str]


class ClearedRecalls:
    """Tracks the recalls that must be checked. Its synchronous methods are blocking."""

    def __init__(self, chain: Chain, index: RecordIndex) -> None:
        self._chain, self._index, self._lock = chain, index, RLock()
        self._generation = self._height = self._stamp = self._count = 0
        self._unchecked: dict[bytes, str] | None = None
        self._readers: dict[int, tuple[str, ...]] = {}
        """The recalls that depend on each input, by its hash. A collision only costs a check."""
        self._lengths = defaultdict[bytes, set[int]](set)
        """The lengths of the key prefixes among the inputs, by table."""

    async def run(self) -> None:
        """Reads each new block's keys while the store still remembers them, until canceled."""
        async for height in self._chain.heights(self._chain.tip().height):
            if self._readers and height > self._height:
                await self._chain.in_thread(partial(self._follow, height))

    def start(self, state: StateReader, height: int) -> Start:
        """Begins a query of `state`, which is that of the block at `height`."""
        with self._lock:
            self._follow(height)
            stamp, entries = self._index.goods_since(
                self._stamp, NEW_RECORDS_MAX * bool(self._readers)
            )
            if len(entries) == NEW_RECORDS_MAX or stamp < self._stamp:
                self.forget()
            self._wake(
                (name, code) for it in entries for name in it.tokens for _, code in it.tokens[name]
            )
            if self._unchecked is None:
                self._unchecked = {recall_in(it): it for it in sources_of(state, ANY_GOODS)}
                self._height = height
            self._stamp, recalls = stamp, set[str]()
            for recall, source in list(self._unchecked.items()):
                # Only a later block than this query's can have a recall that `state` lacks.
                if (entry := RECALL.get(decoded(state), recall)) and entry.closed_ms is None:
                    recalls.add(source)
                elif entry:
                    del self._unchecked[recall]
            return Start(self._generation, height, stamp, recalls)

    def clear(self, start: Start, recall: bytes, own: set[Input], shared: set[Input]) -> None:
        """Notes that a recall needs no check until its `own` inputs change. The `shared` inputs
        concern all recalls, and a query needs to pass each of them only once."""
        with self._lock:
            if self._unchecked is None or start.generation != self._generation:
                return
            if self._count + len(shared) > INPUTS_MAX:
                # The query's other recalls would be cleared without these inputs.
                self._generation += 1
                return
            self._depend(_EVERY, (*shared, *MATCH_ANY))
            if self._count + len(own) <= INPUTS_MAX and (source := self._unchecked.pop(recall, "")):
                self._depend(source, own)
            # The check has not seen what happened since its query started, so read that again.
            self._height = min(self._height, start.height)
            self._stamp = min(self._stamp, start.stamp)

    def _depend(self, source: str, inputs: Iterable[Input]) -> None:
        for each in inputs:
            if source not in (known := self._readers.get(hash(each), ())):
                self._readers[hash(each)] = (*known, source)
                self._count += 1
            if isinstance(each, bytes):
                self._lengths[each.partition(b"/")[0]].add(len(each))

    def _follow(self, height: int) -> None:
        with self._lock:
            while self._unchecked is not None and self._height < height:
                self._height += 1
                if (keys := self._chain.written_keys(self._height)) is None:
                    return self.forget()
                for source in (it[len(_OPEN) :].decode() for it in keys if it.startswith(_OPEN)):
                    self._unchecked[recall_in(source)] = source
                lengths = self._lengths.get
                self._wake([it[:n] for it in keys for n in lengths(it.partition(b"/")[0], ())])
        return None

    def _wake(self, inputs: Iterable[Input]) -> None:
        woken = [it for each in inputs for it in self._readers.pop(hash(each), ())]
        self._count -= len(woken)
        for source in set(woken):
            if source == _EVERY:
                self.forget()
            elif self._unchecked is not None:
                self._unchecked[recall_in(source)] = source

    def forget(self) -> None:
        """Makes the next query check every recall."""
        with self._lock:
            self._generation += 1
            self._unchecked, self._count = None, 0
            self._readers.clear()
            self._lengths.clear()
