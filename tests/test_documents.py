"""The files, folders and tests that the documentation refers to exist."""

import re
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[1]
DOCUMENTS: Final = sorted(
    path.relative_to(ROOT)
    for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))
    if path.name != "CHANGELOG.md"
)
_TEST: Final = re.compile(r"`(?:pytest )?(tests/[A-Za-z0-9_/.]+)(?:::([a-z0-9_]+))?")
_LINK: Final = re.compile(r"\]\((?!https?:)([^)#]+)(?:#[^)]*)?\)")


@pytest.mark.parametrize("document", DOCUMENTS, ids=str)
def test_a_document_names_tests_and_links_to_files_that_exist(document: Path) -> None:
    text = (ROOT / document).read_text()
    wrong = []
    for path, name in _TEST.findall(text):
        file = ROOT / path
        if not file.exists() or (name and f"def {name}(" not in file.read_text()):
            wrong.append(f"{path}::{name}" if name else path)
    wrong += [
        target for target in _LINK.findall(text) if not (ROOT / document.parent / target).exists()
    ]
    assert not wrong


def test_every_privacy_guarantee_names_its_test() -> None:
    """The last column of every table row must name a test function. Naming a file is not enough,
    because the file still exists after the relevant test has been deleted."""
    page = (ROOT / "docs" / "privacy.md").read_text()
    tables = re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE)
    rows = [row for table in tables for row in table.splitlines()[2:]]
    assert len(rows) > 40
    named = {row: _TEST.findall(row.split("|")[-2]) for row in rows}
    assert [row for row, tests in named.items() if not tests] == []
    assert [
        path for tests in named.values() for path, name in tests if not name.startswith("test_")
    ] == []
