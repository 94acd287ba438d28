"""Saves the cost budgets, and compares new counts with them.

A folder of budgets has two files. `ceilings.json` decides the verdict. `calls.csv` only explains a
failure: it has the calls that each function made when the ceilings were set.
"""

import csv
import json
import sys
from collections.abc import Iterator, Mapping
from heapq import nlargest
from pathlib import Path
from typing import Final

from testnet.bench.cost.counts import Cost

CALLS_ARE_COMPARABLE: Final = sys.version_info[:2] == (3, 15)
"""Whether this is the Python version of the budgets. Others make a different number of calls."""
MARGIN: Final = 1.02
"""The ratio of a new ceiling to its count. A change that adds 3% must exceed the ceiling."""
MARGIN_MAX: Final = 1.05
"""The ratio above which a ceiling must be lowered, so that later changes cannot use up a gain."""
FUNCTIONS_SHOWN: Final = 10
_CEILINGS: Final = "ceilings.json"
_CALLS: Final = "calls.csv"


def save(folder: Path, costs: Mapping[str, Cost]) -> None:
    """Writes budgets for `costs` to `folder`.

    A ceiling rises only if its count exceeds it. Otherwise, each update would renew the margins of
    all operations, and many small increases would go unnoticed.
    """
    old = _read_ceilings(folder) if (folder / _CEILINGS).exists() else {}
    ceilings: dict[str, dict[str, float]] = {name: {} for name in costs}
    for name, cost in costs.items():
        for kind, count in cost.counts.items():
            before, new = old.get(name, {}).get(kind, 0), float(f"{count * MARGIN:.4g}")
            ceilings[name][kind] = before if count <= before <= new else new
        ceilings[name]["slept_ms"] = 0  # No operation may wait for a timer.
    rows = [f"  {json.dumps(name)}: {json.dumps(row)}" for name, row in ceilings.items()]
    (folder / _CEILINGS).write_text("{\n" + ",\n".join(rows) + "\n}\n")
    with (folder / _CALLS).open("w") as file:
        table = csv.writer(file, lineterminator="\n")
        table.writerow(["function", *costs])
        for function in sorted({name for cost in costs.values() for name in cost.by_function}):
            calls = [round(cost.by_function.get(function, 0), 1) for cost in costs.values()]
            if any(calls):
                table.writerow([function, *(f"{count:g}" if count else "" for count in calls)])


def problems(folder: Path, costs: Mapping[str, Cost]) -> Iterator[str]:
    """Yields lines that say which `costs` do not fit the budgets in `folder`, and why."""
    ceilings = _read_ceilings(folder)
    for name in sorted(ceilings.keys() - costs.keys()):
        yield f"{name}: the operation has a budget, but was not counted"
    for name, cost in costs.items():
        is_exceeded = False
        for kind, count in cost.counts.items():
            if kind == "calls" and not CALLS_ARE_COMPARABLE:
                continue
            ceiling = ceilings.get(name, {}).get(kind, 0)
            if count > ceiling:
                is_exceeded = True
                yield f"{name}: {kind} rose to {count:,g}, above the ceiling of {ceiling:,g}"
            elif ceiling > count * MARGIN_MAX:
                yield f"{name}: {kind} fell to {count:,g}, well below the ceiling of {ceiling:,g}"
        if is_exceeded:
            yield from _largest_growth(folder, name, cost)


def _read_ceilings(folder: Path) -> dict[str, dict[str, float]]:
    return dict(json.loads((folder / _CEILINGS).read_text()))


def _largest_growth(folder: Path, name: str, cost: Cost) -> Iterator[str]:
    with (folder / _CALLS).open() as file:
        before = {row["function"]: float(row.get(name) or 0) for row in csv.DictReader(file)}
    growth = [
        (round(now - before.get(function, 0), 1), function)
        for function, now in cost.by_function.items()
    ]
    for added, function in nlargest(FUNCTIONS_SHOWN, growth):
        if added > 0:
            yield f"{added:+12,.1f} calls from {function}"
