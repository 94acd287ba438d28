"""Turns a profile into the counts of one operation."""

import sys
from collections import Counter
from cProfile import Profile
from functools import cache
from inspect import CO_OPTIMIZED
from pathlib import Path
from types import CodeType
from typing import Final, NamedTuple

COUNTED: Final = {
    "hops": ("OneThreadLoop.run_in_executor",),
    "sql": ("_Connection.all", "_Connection.many"),
    "syncs": (
        "<built-in method posix.fsync>",
        "<built-in method posix.fdatasync>",
        "_FileConnection._committed",
        "note_leveldb_sync",
    ),
    "decodings": ("<method 'decode' of 'msgspec.msgpack.Decoder' objects>",),
    "verifications": ("crypto_sign_open",),
}
"""The functions that take far longer than a typical call, and so have counts of their own."""
_ROOT: Final = Path(__file__).parents[3]


class Cost(NamedTuple):
    """The work that all nodes and the client do for one operation, on average.

    `counts` has `calls`, each key of `COUNTED`, `rows`, `bytes` and `slept_ms`.
    `by_function` has the calls that each of Medlock's functions and each library makes.
    """

    counts: dict[str, float]
    by_function: dict[str, float]


def note_leveldb_sync() -> None:
    """Stands in a profile for a sync inside LevelDB, which the profiler cannot see."""


def cost_of(profile: Profile, operations: int, rows: int, written: int, slept_s: float) -> Cost:
    """Returns the average cost of the `operations` that `profile` has recorded. Together, they have
    changed `rows` SQL rows, written `written` bytes to files and waited `slept_s` for timers."""
    received, made = Counter[str](), Counter[str]()
    for entry in profile.getstats():
        code = entry.code
        received[code if isinstance(code, str) else code.co_qualname] += entry.callcount
        made[_name(code)] += sum(callee.callcount for callee in entry.calls or ())
    totals = {
        "calls": received.total(),
        **{kind: sum(received[name] for name in names) for kind, names in COUNTED.items()},
        "rows": rows,
        "bytes": written,
        "slept_ms": slept_s * 1_000,
    }
    return Cost(
        {kind: round(total / operations, 3) for kind, total in totals.items()},
        {name: total / operations for name, total in made.items()},
    )


def _name(code: CodeType | str) -> str:
    """Returns a name for `code` that is the same on every machine. Nested functions count as their
    outer function, class bodies as their module, and the functions of a library as the library."""
    if isinstance(code, str) or code.co_filename.startswith("<"):
        return "(Python)"
    source = _source(code.co_filename)
    if source.endswith(".py") and code.co_flags & CO_OPTIMIZED:
        return f"{source}:{code.co_qualname.partition('.<')[0]}"
    return source


@cache
def _source(filename: str) -> str:
    """Returns the path of a file within Medlock, or else its library's name in parentheses."""
    path, roots = Path(filename), {_ROOT, *map(Path, sys.path)}
    root = next((parent for parent in path.parents if parent in roots), path.parent)
    below = path.relative_to(root)
    return str(below) if root == _ROOT else f"({below.parts[0].removesuffix('.py')})"
