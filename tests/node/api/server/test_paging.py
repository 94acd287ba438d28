"""A filtered list is complete, and its cursors do not reveal the rows that it leaves out."""

from functools import partial
from random import Random

import pytest

from node.api.server import paging


@pytest.mark.parametrize("visible_count", [0, 3, 100])
def test_cursor_is_never_the_id_of_a_hidden_row(
    monkeypatch: pytest.MonkeyPatch, visible_count: int
) -> None:
    monkeypatch.setattr(paging, "RECORDS_SCAN_MAX", 10)
    random = Random(1)
    rows = sorted((b"patient" + random.randbytes(16),) for _ in range(300))
    visible = sorted(random.sample(rows, visible_count))
    hidden = {row[0][:12] for row in rows if row not in visible}

    def query(after: bytes, count: int) -> list[tuple[bytes]]:
        return [row for row in rows if row[0] > after][:count]

    listed: list[tuple[bytes]] = []
    cursor: str | int | None = ""
    while isinstance(cursor, str):
        after = bytes.fromhex(cursor)
        assert after[:12] not in hidden
        assert len(after) in {0, len(rows[0][0])}
        page = paging.scan_page(partial(query, after), 3, visible.__contains__)
        listed += page.items
        assert page.next is None or str(page.next) > cursor
        cursor = page.next
    assert listed == visible
