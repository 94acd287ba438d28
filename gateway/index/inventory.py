"""Caches which of a patient's records are not indexed, so that searches need not check each one.

The first request for a patient lists their records. Later requests examine only those that blocks
have changed since. The cache is in memory and grants no access: the requester's permissions are
still checked for every record.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from client.inbox_flags import is_inbox_flag
from gateway.core.chain import Chain
from gateway.core.follower import BlockReader, FollowedBlock
from gateway.index.search.index import IndexedRecord
from gateway.records.emergency_details import original_of
from gateway.records.permissions import PAGE, Permissions, ReadPlan
from gateway.records.permitted_periods import GroupKey
from ledger import queries
from ledger.access.decision import author_of
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import ErasureApprove
from ledger.schema.person import RecordMove
from ledger.schema.record import RECORD, RecordAmend, RecordEntry, RecordPut, RecordRetract
from ledger.state import DecodedState

OWNERS_MAX: Final = 2_048
NOTED_MAX: Final = 1 << 18
"""The maximum number of record IDs that are cached. Beyond that, the least recently used owners are
dropped."""
BEHIND_BLOCKS_MAX: Final = 256
"""The cache of unindexed records is discarded if it falls more than this many blocks behind."""
_WRITES: Final = (RecordPut, RecordAmend, RecordRetract, RecordMove)


@dataclass(slots=True, repr=False)
class _Holdings:
    """What is cached about one owner's records: a sample record for each category and author, and
    the records that may be missing from the index."""

    samples: dict[GroupKey, bytes] | None = None
    unindexed: dict[GroupKey, set[bytes]] = field(default_factory=dict)
    changed: set[bytes] = field(default_factory=set)
    copies: set[bytes] = field(default_factory=set)
    """The copies of Patients' details. They are no samples, because most readers omit them."""
    size: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)


class Inventory:
    """Tracks each owner's unindexed records. Synchronous methods are blocking and thread-safe.
    Those with `permissions` raise `Erased`, `Unknown` or `Denied` if the owner may not be read."""

    def __init__(
        self, chain: Chain, known: Callable[[Sequence[bytes]], Mapping[bytes, IndexedRecord]]
    ) -> None:
        self._chain = chain
        self._known = known
        self._blocks = BlockReader(chain, frozenset({*_WRITES, ErasureApprove}))
        self._owners: OrderedDict[bytes, _Holdings] = OrderedDict()
        self._height = 0
        self._lock = threading.Lock()

    def missing(self, permissions: Permissions, owner: bytes) -> tuple[bytes, ...]:
        """Returns the records of `owner` that the requester may read, but whose current version is
        not in the record index."""
        groups = permissions.readable_groups(owner)
        _, unindexed, _ = self._look(owner, [GroupKey(owner, *group) for group in groups])
        return tuple(plan.record for plan in permissions.plans_of(owner, sorted(unindexed)))

    def covering(self, permissions: Permissions, owner: bytes) -> list[ReadPlan]:
        """Returns the reads to log when the requester in `permissions` searches the records of
        `owner`: one per category and author or, if access is partial, one per readable record."""
        groups = permissions.readable_groups(owner)
        if all(group.permit for group in groups.values()):
            samples, _, copies = self._look(owner, ())
            wanted = {group: record for group, record in samples.items() if group[1:] in groups}
            plans = permissions.plans_of(owner, wanted.values())
            # The samples can be newer than the state that `permissions` uses.
            if {(owner, plan.category, plan.author) for plan in plans} == wanted.keys():
                return plans + permissions.plans_of(owner, copies)
        return permissions.plans_of(owner)

    def forget(self, owner: bytes) -> None:
        """Drops the cached list of the records of `owner`, so that the next request rebuilds it."""
        with self._lock:
            self._owners.pop(owner, None)

    async def run(self) -> None:
        """Follows the chain until canceled, and notes which of the cached patients' records each
        block changes, so that the next search checks again whether those are indexed."""
        async for height in self._chain.heights(self._chain.tip().height):
            if not self._owners or height <= self._height:
                continue
            if height == self._height + 1 and (fresh := self._chain.fresh(height)) is not None:
                self._note(self._blocks.from_memory(fresh))
            else:
                await self._chain.in_thread(self._catch_up)

    def _catch_up(self) -> None:
        tip = self._chain.tip().height
        with self._lock:
            if not self._owners or tip - self._height > BEHIND_BLOCKS_MAX:
                self._owners.clear()
                self._height = max(self._height, tip)
        while (height := self._height) < tip:
            self._note(self._blocks.read(height + 1))

    def _note(self, block: FollowedBlock) -> None:
        with self._lock:
            for action in (applied.action for applied in block.actions):
                if isinstance(action, ErasureApprove):  # An erasure can also restore records.
                    self._owners.pop(owner_of(action.erasure), None)
                elif isinstance(action, _WRITES) and owner_of(action.record) in self._owners:
                    self._owners[owner_of(action.record)].changed.add(action.record)
            self._height = max(self._height, block.height)
            if block.height % BEHIND_BLOCKS_MAX == 0:
                self._trim()

    def _trim(self) -> None:
        size = sum(held.size + len(held.changed) for held in self._owners.values())
        while size > NOTED_MAX or len(self._owners) > OWNERS_MAX:
            _, oldest = self._owners.popitem(last=False)
            size -= oldest.size + len(oldest.changed)

    def _look(
        self, owner: bytes, groups: Sequence[GroupKey]
    ) -> tuple[dict[GroupKey, bytes], list[bytes], list[bytes]]:
        """Updates the cached list of the records of `owner`. Returns a map from each (owner,
        category, author) group to the ID of any one of its records, the IDs of the unindexed
        records in `groups`, and those of the copies of Patients' details."""
        self._catch_up()
        with self._lock:
            if owner not in self._owners:
                self._trim()
            held = self._owners.setdefault(owner, _Holdings())
            self._owners.move_to_end(owner)
        with held.lock:
            with self._lock:
                changed, held.changed = held.changed, set()
            # If this fails halfway, the next request starts over.
            samples, held.samples = held.samples, None
            with self._chain.snapshot() as state:
                records: Iterable[tuple[bytes, RecordEntry | None]]
                if samples is None or any(
                    _group(state, record, queries.record(state, record)) != group
                    for group, record in samples.items()
                    if record in changed
                ):
                    samples, held.unindexed, records = {}, {}, RECORD.scan(state, owner)
                else:
                    changed.update(*(held.unindexed.pop(group, ()) for group in groups))
                    records = ((record, queries.record(state, record)) for record in changed)
                while page := dict(islice(records, PAGE)):
                    known = self._known(list(page))
                    for record, entry in page.items():
                        if entry is not None and (group := _group(state, record, entry)):
                            if original_of(state, record, entry):
                                held.copies.add(record)
                            else:
                                samples.setdefault(group, record)
                            if record not in known or known[record].version != entry.version:
                                held.unindexed.setdefault(group, set()).add(record)
            held.samples, held.size = samples, len(samples) + sum(map(len, held.unindexed.values()))
            unindexed = [record for group in groups for record in held.unindexed.get(group, ())]
            return dict(samples), unindexed, sorted(held.copies)


def _group(state: DecodedState, record: bytes, entry: RecordEntry | None) -> GroupKey | None:
    """Returns a record's (owner, category, author), or None if it is retracted or erased, or is an
    inbox's Flag, which no search reads."""
    if is_inbox_flag(record):
        return None
    if entry is None or entry.content is None or is_record_erased(state, record):
        return None
    return GroupKey(owner_of(record), entry.content.category, author_of(record, entry))
