"""In-memory buckets for testing a state tree without a store."""

from storage.buckets import Pairs, with_changes
from storage.state import StagedTree


class HeldBuckets(dict[int, bytes]):
    """Implements `BucketReader` with a dict of buckets by index."""

    def after(self, index: int, changes: Pairs) -> bytes:
        return with_changes(self.get(index, b""), changes)

    def apply(self, staged: StagedTree) -> None:
        for index, changes in staged.changes.items():
            self[index] = self.after(index, changes)
