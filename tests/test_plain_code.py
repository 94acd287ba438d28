"""Rules for readable source code that ruff does not have."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = sorted(path.parent.name for path in ROOT.glob("*/__init__.py"))
VAGUE_NAMES = {"it", "each", "one"}
VAGUE = "name the variable after what it is"
CONDITIONAL = "choose the value in an `if` statement first"


def faults(source: str) -> Iterator[tuple[int, str]]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name) if name in VAGUE_NAMES:
                yield node.lineno, VAGUE
            case (
                ast.AugAssign(value=value)
                | ast.For(iter=value)
                | ast.AsyncFor(iter=value)
                | ast.comprehension(iter=value)
            ) if any(isinstance(part, ast.IfExp) for part in ast.walk(value)):
                yield value.lineno, CONDITIONAL


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("for each in rows: pass", [VAGUE]),
        ("[key for key, it in rows]", [VAGUE]),
        ("lambda one: one", [VAGUE]),
        ("rows += [row] if row else []", [CONDITIONAL]),
        ("for row in (*rows, *(more if wanted else ())): pass", [CONDITIONAL]),
        ("[row for row in (rows if wanted else ())]", [CONDITIONAL]),
        ("for row in rows.one(): total = row if row else 0", []),
    ],
)
def test_finds_vague_names_and_hidden_conditions(source: str, expected: list[str]) -> None:
    assert [advice for _, advice in faults(source)] == expected


@pytest.mark.gate
@pytest.mark.parametrize("package", [name for name in PACKAGES if name != "tests"])
def test_the_source_has_none(package: str) -> None:
    found = []
    for path in sorted((ROOT / package).rglob("*.py")):
        for line, advice in faults(path.read_text("utf-8")):
            found.append(f"{path.relative_to(ROOT)}:{line}: {advice}")
    assert not found, "\n".join(found)
