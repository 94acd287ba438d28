"""Notices the updates that overtake a request.

A request first fetches the records that the index lacks, or warns of them, and then searches the
index. If a record is updated in between, the index hides the old version and lacks the new one.
"""

from collections.abc import Iterable

from gateway.index.record_index_view import View
from gateway.index.replacements import Replacements
from ledger.ids import owner_of


class Watch:
    """The records that one request counts on finding in the index."""

    def __init__(self) -> None:
        self.since: int | None = None
        """The count of `Replacements` from before the request looked for what the index lacks."""
        self._ids: set[bytes] = set()
        self._covers_everyone = False

    def add(self, ids: Iterable[bytes]) -> None:
        """Watches the records with these IDs, and all records of the patients with these IDs."""
        self._ids.update(ids)

    def add_everyone(self) -> None:
        self._covers_everyone = True

    def is_overtaken(self, view: View, replacements: Replacements) -> bool:
        """Returns whether `view` lacks a watched record that was replaced since the request began,
        and that its requester may read. Blocking."""
        assert self.since is not None, "a context starts its watch when it is created"
        if not (self._ids or self._covers_everyone):
            return False
        replaced = replacements.since(self.since)
        if replaced is None:
            return True
        return view.lacks_any(sorted(filter(self._covers, replaced)))

    def _covers(self, record: bytes) -> bool:
        return self._covers_everyone or record in self._ids or owner_of(record) in self._ids
