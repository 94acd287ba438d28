"""The reference pages that are generated from the code, one for each module.

A module's `page` yields its paragraphs. A link to the module's `SOURCE`, a file in the repository,
leads to that page on the site.
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


def table(titles: str, rows: Iterable[Iterable[object]]) -> str:
    """Returns a Markdown table. `titles` separates the column titles with `|`."""
    cells = ((" ".join(str(cell).replace("|", r"\|").split()) for cell in row) for row in rows)
    lines = [titles, re.sub(r"[^|]+", "---", titles), *map(" | ".join, cells)]
    return "\n".join(f"| {line} |" for line in lines)
