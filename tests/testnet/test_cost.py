"""The cost budgets: a change that makes a common operation 3% more expensive fails here."""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from testnet.bench.cost import budgets, release
from testnet.bench.cost.counts import Cost

ROOT: Final = Path(__file__).parents[2]
BUDGETS: Final = Path(__file__).with_name("budgets")
WASTE: Final = {
    "gateway/index/search/index.py": """
def wasteful_add(self, rows, listings, *more, add=Index.add):
    for _ in (listings := list(listings)):
        rows.all("SELECT 1")
        rows.run("UPDATE medlock SET value = value")
    add(self, rows, listings, *more)
Index.add = wasteful_add
""",
    # Only the one node that receives a transaction from the client runs this.
    "node/api/routes/batch.py": """
import os, time
def _decode(frame, decode=_decode):
    with open(os.devnull, "wb") as file:
        file.write(frame)
    time.sleep(1e-5)
    decode(frame)
    return decode(frame)
""",
}
"""Code to append: SQL for each resource, and a write, pause and decoding per transaction."""


def check(checkout: Path) -> subprocess.CompletedProcess[str]:
    command = [
        "env",
        "TZ=Asia/Tokyo",
        sys.executable,
        "-m",
        "testnet.bench.cost",
        "--check",
        BUDGETS,
    ]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_operations_stay_within_their_budgets() -> None:
    checked = check(ROOT)
    if checked.returncode:
        pytest.fail(checked.stderr, pytrace=False)
    assert checked.stdout.split()[:5] == ["operation", "count", "now", "0.1.0rc1", "change"]


@pytest.mark.long
def test_planted_waste_fails_the_check_and_is_named(tmp_path: Path) -> None:
    for package in (each.parent for each in ROOT.glob("*/__init__.py")):
        ignored = shutil.ignore_patterns("node_modules", "ed25519.so*")
        shutil.copytree(package, tmp_path / package.name, ignore=ignored)
    for module, code in WASTE.items():
        (tmp_path / module).write_text((ROOT / module).read_text() + code)
    checked = check(tmp_path)
    assert checked.returncode == 1
    for count in ("sql", "rows"):
        assert f"\nFHIR resource: {count} rose" in checked.stderr
        assert f"\nimported resource: {count} rose" in checked.stderr
    for count in ("decodings", "bytes", "slept_ms"):
        assert f"transaction under load: {count} rose" in checked.stderr
    assert "node start" not in checked.stderr
    if budgets.CALLS_ARE_COMPARABLE:
        assert "calls from gateway/index/search/index.py:wasteful_add" in checked.stderr
        assert "calls from node/api/routes/batch.py:_decode" in checked.stderr


def costs(sql: float, slept_ms: float = 0, name: str = "read") -> dict[str, Cost]:
    return {name: Cost({"sql": sql, "slept_ms": slept_ms}, {"query": sql, "parse": 500})}


@pytest.mark.parametrize(
    ("saved", "now", "expected"),
    [
        ([costs(100)], costs(101), []),
        ([costs(100)], costs(98), []),
        ([costs(100)], costs(103), ["sql rose to 103", "+3.0 calls from query"]),
        ([costs(100)], costs(96), ["sql fell to 96"]),
        ([costs(100), costs(101.5)], costs(103), ["ceiling of 102", "+1.5 calls from query"]),
        ([costs(100), costs(110)], costs(110), []),
        ([costs(100), costs(90)], costs(93), ["ceiling of 91.8", "+3.0 calls from query"]),
        ([costs(100, slept_ms=9)], costs(100, slept_ms=9), ["slept_ms rose to 9"]),
        ([costs(1)], costs(1, name="write"), ["not counted", "ceiling of 0", "parse", "query"]),
    ],
)
def test_verdict_after_budgets_were_saved(
    tmp_path: Path, saved: list[dict[str, Cost]], now: dict[str, Cost], expected: list[str]
) -> None:
    for each in saved:
        budgets.save(tmp_path, each)
    for line, part in zip(budgets.problems(tmp_path, now), expected, strict=True):
        assert part in line


@pytest.mark.parametrize(
    ("released", "expected"),
    [
        ({"read": {"sql": 2_000}}, "2,200 2,000 +10.0%"),
        ({"read": {"sql": 0}}, "2,200 0 -"),
        ({"read": {}}, "2,200 - -"),
        ({}, "2,200 - -"),
    ],
)
def test_a_count_is_shown_beside_that_of_the_release(
    tmp_path: Path, released: dict[str, dict[str, float]], expected: str
) -> None:
    document = {"version": "1.0", "python": "3.14", "counts": released}
    (tmp_path / "release.json").write_text(json.dumps(document))
    _, row, _, note = release.comparison(tmp_path, costs(2_200))
    assert row.split() == ["read", "sql", *expected.split()]
    assert "Python 3.14" in note
