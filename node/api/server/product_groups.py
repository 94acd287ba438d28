"""Finds the products of a group of interchangeable products.

No rule needs that, so the index is in memory instead of in the state.
"""

from collections import defaultdict
from threading import Lock

from ledger.schema.goods import PRODUCT
from node.backend import Backend
from storage.protocols import Store


class ProductGroups:
    """An index of the latest state's products by group. The first lookup reads every product, and
    later ones read those that have changed. Threads can share an instance."""

    def __init__(self, store: Store) -> None:
        self._store, self._lock = store, Lock()
        self._height: int | None = None
        self._groups: dict[str, str] = {}
        self._gtins = defaultdict[str, set[str]](set)

    def gtins(self, group: str) -> tuple[str, ...]:
        """Returns the sorted GTINs in `group`. This call blocks."""
        self._update()
        with self._lock:
            return tuple(sorted(self._gtins.get(group, ())))

    async def run(self, backend: Backend) -> None:
        """Reads each new block's keys while the store still remembers them, until canceled.
        Otherwise, most lookups on a busy network would read every product again."""
        tip = self._store.tip()
        tip_height = tip.header.height if tip else 0
        async for height in backend.heights(tip_height):
            if self._height is not None and height > self._height:
                await backend.in_thread(self._update)

    def _update(self) -> None:
        # A snapshot from before the lock could be older than the index.
        with self._lock, self._store.snapshot() as state:
            keys = self._changed(state.header.height)
            rows = state.scan(PRODUCT.prefix) if keys is None else [(k, state.get(k)) for k in keys]
            for key, raw in rows:
                group = "" if raw is None else PRODUCT.decode(raw).group
                self._assign(key.removeprefix(PRODUCT.prefix).decode(), group)
            self._height = state.header.height

    def _changed(self, height: int) -> set[bytes] | None:
        """Returns the keys of the products that have changed up to `height`, or None if unknown."""
        if self._height is None:
            return None
        changed = set[bytes]()
        for new_height in range(self._height + 1, height + 1):
            if (keys := self._store.written_keys(new_height)) is None:
                return None
            changed.update([key for key in keys if key.startswith(PRODUCT.prefix)])
        return changed

    def _assign(self, gtin: str, group: str) -> None:
        if old := self._groups.pop(gtin, ""):
            self._gtins[old].remove(gtin)
            if not self._gtins[old]:
                del self._gtins[old]
        if group:
            self._groups[gtin] = group
            self._gtins[group].add(gtin)
