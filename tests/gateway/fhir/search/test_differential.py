"""The index in SQL answers as the one in memory does.

The order within one millisecond is fixed but arbitrary in both, so the old index is given that of
the new one: by a hash, and reversed for `_sort=_lastUpdated`.
"""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.database import Database
from gateway.fhir.search.evaluation import Visible
from gateway.fhir.search.index import Index
from gateway.index import matches
from tests.gateway.fhir.search.archive import NOW_MS
from tests.gateway.fhir.search.stored import Sees, Stored
from tests.gateway.fhir.search.test_visibility import _HIDDEN, OWNERS, _answers, listings, questions


def _order_like(old: Index, new: Stored, *, ascending: bool) -> None:
    for slot, document in old._documents.by_slot.items():
        number = new.index.keys.place(document.record, document.updated_ms)
        within = number & 0xFFFFF if ascending else ~number & 0xFFFFF
        old._documents.order[slot] = old._documents.order[slot][:8] + within.to_bytes(4, "big")


@pytest.mark.parametrize("probed", [0, 10_000])
def test_both_agree(database: Database, probed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matches, "PROBED_ROWS_MAX", probed)

    @settings(max_examples=25, deadline=None)
    @given(
        st.lists(listings(), min_size=10, max_size=24),
        _HIDDEN,
        st.lists(questions(), min_size=10, max_size=20),
    )
    def run(data: Any, hidden: Any, asked: Any) -> None:
        old, new = Index(), Stored(database)
        for each in data:
            old.add(each)
        new.add(*data[:6])
        new.add(*data[6:])
        sees = Sees(lambda *it: it not in hidden.groups, lambda it: it not in hidden.records)
        visible = Visible(*sees)
        for kind, text in asked:
            ascending = "_sort=_lastUpdated" in text
            _order_like(old, new, ascending=ascending)
            for paged in {text, text if "_count" in text else f"{text}&_count=1"}:
                before, after = (
                    [
                        replace(
                            each,
                            next=each.next and each.next[:3],
                            included=sorted(each.included) if ascending else each.included,
                        )
                        for each in _answers(index, kind, paged, reader)
                    ]
                    for index, reader in ((old, visible), (new, sees))
                )
                assert before == after, (kind, paged)
        _order_like(old, new, ascending=False)
        for owner in OWNERS:
            mine = old.compartment(owner, visible, NOW_MS + 2)
            assert mine == new.compartment(owner, sees, NOW_MS + 2)
            assert old.referenced(mine, visible) == new.referenced(mine, sees)

    run()
