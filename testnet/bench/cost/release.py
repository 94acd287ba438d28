"""Shows counts beside those of the last release.

Ceilings move with each accepted change, which hides how much the changes add up to. `release.json`
in the folder of budgets does not: it has the counts of one version of Medlock, on one of Python.
"""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from testnet.bench.cost.counts import Cost

_FILE: Final = "release.json"
_ROW: Final = "{:<24}{:<15}{:>14}{:>14}{:>9}"


def comparison(folder: Path, costs: Mapping[str, Cost]) -> Iterator[str]:
    """Yields the lines of a table. A dash stands for a count that the release does not have."""
    release: dict[str, Any] = {"version": "release", "counts": {}}
    if (folder / _FILE).exists():
        release = json.loads((folder / _FILE).read_text())
    yield _ROW.format("operation", "count", "now", release["version"], "change")
    for name, cost in costs.items():
        for kind, count in cost.counts.items():
            then = release["counts"].get(name, {}).get(kind)
            yield _ROW.format(name, kind, _number(count), _number(then), _change(count, then))
    if "python" in release:
        yield f"The calls of {release['version']} were counted on Python {release['python']}."


def _number(count: float | None) -> str:
    if count is None:
        return "-"
    if count >= 1_000:
        return f"{count:,.0f}"
    return f"{count:.4g}"


def _change(count: float, then: float | None) -> str:
    if not then:
        return "-"
    return f"{count / then - 1:+.1%}"
