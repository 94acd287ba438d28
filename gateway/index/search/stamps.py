"""Gives index changes increasing numbers (*stamps*), so that paging can detect new matches.

A record is stamped when it is indexed. Records with the same owner, category and author are stamped
together when someone may have gained access to them. A page token has the latest stamp, so the next
page needs to check only the records that were stamped after it.
"""

import time
from collections.abc import Collection

from gateway.database import Rows
from gateway.fhir.search.index import Group
from gateway.index.search.tables import records_of


def latest_stamp(rows: Rows) -> int:
    """Returns the stamp of the latest change to the index. Clients must not see it, because it
    would reveal activity in records that they may not read."""
    tables = ("resource", "stamped_group")
    return max(rows.value(f"SELECT max(stamp) FROM {table}") or 0 for table in tables)


def next_stamp(rows: Rows) -> int:
    """Returns the stamp for a new change to the index. It is based on the clock, so that it keeps
    increasing even after rows are deleted or a backup is restored."""
    return max(latest_stamp(rows) + 1, time.time_ns() // 1_000)


def stamp_row(rows: Rows, number: int) -> None:
    rows.run("UPDATE resource SET stamp = ? WHERE id = ?", (next_stamp(rows), number))


def stamp_groups(rows: Rows, groups: Collection[Group]) -> None:
    if groups:
        stamp = next_stamp(rows)
        rows.many(
            "INSERT INTO stamped_group VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (low, category, author) DO UPDATE SET stamp = excluded.stamp",
            [(*records_of(owner), category, author, stamp) for owner, category, author in groups],
        )
