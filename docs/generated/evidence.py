"""The tests of each numbered statement, and the modules that they cover."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from docs.generated import ROOT

SOURCE: Final = "tests/support/guarantees.py"
NUMBERED_PAGES: Final = (
    "reference/guarantees.md",
    "reference/hardening.md",
    "privacy.md",
    "reference/safeguards.md",
    "reference/access-log.md",
    "reference/competitors.md",
    "reference/erasure-rules.md",
    "reference/compliance.md",
)
NUMBER: Final = r"\b[GLHPC][1-9]\d*\b"
LABEL: Final = re.compile(rf"\*\*({NUMBER})\*\*")
"""The number at the start of a statement."""


def page() -> Iterator[str]:
    yield "# Evidence"
    yield "These tests check each numbered statement. Run one with `scripts/test all FILE::NAME`."
    yield "The folders under `tests/` mirror the packages, so a test's path leads to the code."
    tests = marked_tests()
    for page in NUMBERED_PAGES:
        title, _, text = (ROOT / "docs" / page).read_text("utf-8").partition("\n")
        yield f"#{title}"
        for number in LABEL.findall(text):
            yield f'#### <a id="{number}"></a>[{number}](../{page}#{number})'
            yield "\n".join(f"- `{test}`" for test in tests[number])
            if modules := covered_modules(tests[number]):
                yield "Modules under test: " + ", ".join(f"`{module}`" for module in modules)


def covered_modules(tests: Iterable[str]) -> list[str]:
    """Returns the paths of the modules after which the files of these test IDs are named."""
    modules = set()
    for test in tests:
        file = test.partition("::")[0]
        module = file.removeprefix("tests/").replace("/test_", "/")
        if (ROOT / module).is_file():
            modules.add(module)
    return sorted(modules)


def marked_tests() -> dict[str, dict[str, str]]:
    """Returns the source code of the tests for each number, by test ID. Collecting them with pytest
    is much slower."""
    tests: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for path in sorted(ROOT.glob("tests/**/test_*.py")):
        text = path.read_text("utf-8")
        if "mark.guarantee" not in text:
            continue
        lines = text.splitlines()
        for name, test in _functions(ast.parse(text), str(path.relative_to(ROOT))):
            for mark in map(ast.unparse, test.decorator_list):
                if mark.startswith("pytest.mark.guarantee("):
                    for number in re.findall(r"'(\w+)'", mark):
                        tests[number][name] = "\n".join(lines[test.lineno - 1 : test.end_lineno])
    return dict(tests)


def _functions(
    scope: ast.Module | ast.ClassDef, prefix: str
) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(node, f"{prefix}::{node.name}")
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}::{node.name}", node
