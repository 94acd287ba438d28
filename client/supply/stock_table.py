"""A stock list as a table of texts, which the command prints and the node serves as CSV."""

import csv
import io
from collections.abc import Sequence
from typing import Final

from client.models.stock import StockRow

FIGURES: Final = (
    *("name", "unit", "usable", "held", "on the way"),
    *("daily use", "days of supply", "will expire unused"),
)
TITLES: Final[tuple[str, ...]] = ("product or group", *FIGURES)
CSV_ENCODING: Final = "utf-8-sig"
"""Without a byte order mark, Excel on Windows does not read a file as UTF-8."""


def number_text(value: float | None) -> str:
    return "" if value is None else f"{value:.6f}".rstrip("0").rstrip(".")


def figures_of(row: StockRow) -> tuple[str, ...]:
    """Returns the cells for `FIGURES`."""
    unit = row.unit or ("doses" if row.id == row.group else "packs")
    estimates = (row.use_per_day, row.days_of_supply, row.will_expire)
    rounded = [
        None if estimate is None else round(estimate, 3 if row.unit else 1)
        for estimate in estimates
    ]
    name = f"{row.name} and equivalents" if row.id == row.group else row.name
    return name, unit, *map(number_text, (row.usable, row.held, row.on_the_way, *rounded))


def stock_lines(rows: Sequence[StockRow]) -> list[tuple[str, ...]]:
    """Returns the cells for `TITLES`, in one line for each row."""
    return [(row.id, *figures_of(row)) for row in rows]


def to_csv(lines: Sequence[Sequence[str]]) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n", quoting=csv.QUOTE_ALL)
    writer.writerows(map(_inert, line) for line in lines)
    return text.getvalue()


def _inert(cell: str) -> str:
    """Replaces control characters, and keeps a spreadsheet from running a cell as a formula."""
    printable = "".join(character if character.isprintable() else " " for character in cell)
    return f"'{printable}" if printable.startswith(("=", "+", "-", "@")) else printable
