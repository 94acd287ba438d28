"""The cost of a state change and of a start stays small in a large state."""

from typing import Any
from unittest.mock import patch

import pytest

from storage.segments import Segments
from testnet.bench.state_tree import measure_state_tree


@pytest.mark.parametrize("entries", [10**8, 10**9])
def test_change_costs_at_most_three_verifications_and_16_kilobytes(entries: int) -> None:
    cost, written, _ = measure_state_tree(entries, blocks=4)["figures"]
    assert cost["value"] <= 3
    assert 0 < written["value"] <= 16_384


def test_start_reads_only_the_root_of_a_large_tree(on_disk: Any) -> None:
    on_disk.store._tree.journal_changes = 1
    on_disk.grow({b"key %d" % i: b"value" for i in range(400)})
    with (
        patch("storage.store.KNOWN_KEYS_MAX", 10),
        patch.object(Segments, "read", autospec=True, side_effect=Segments.read) as read,
    ):
        on_disk.restart()
    assert read.call_count == 1
    state = on_disk.store.state
    assert (state.get(b"key 100"), state.get(b"absent")) == (b"value", None)
