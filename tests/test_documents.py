"""The documentation builds, and the files and tests that it names exist."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[1]
DOCUMENTS: Final = sorted(
    path.relative_to(ROOT) for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))
)
_PACKAGES: Final = "|".join(path.parent.name for path in ROOT.glob("*/__init__.py"))
_PATH: Final = re.compile(
    rf"`(?:pytest )?((?:tests|scripts|configs|{_PACKAGES})/[\w/.-]*)(?:::(\w+))?[` ]"
)
_LINK: Final = re.compile(r"\]\((?!https?:)([^)#]+)(?:#[^)]*)?\)")


@pytest.mark.parametrize("document", DOCUMENTS, ids=str)
def test_named_files_and_tests_exist(document: Path) -> None:
    text = (ROOT / document).read_text()
    missing = []
    for path, name in _PATH.findall(text):
        file = ROOT / path
        if not file.exists() or (name and f"def {name}(" not in file.read_text()):
            missing.append(f"{path}::{name}" if name else path)
    missing += [
        target for target in _LINK.findall(text) if not (ROOT / document.parent / target).exists()
    ]
    assert not missing


def test_every_privacy_guarantee_names_a_test() -> None:
    """Naming a file is not enough, because the file can outlive the relevant test."""
    page = (ROOT / "docs" / "privacy.md").read_text()
    tables = re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE)
    rows = [row for table in tables for row in table.splitlines()[2:]]
    assert len(rows) > 40
    named = {row: _PATH.findall(row.split("|")[-2]) for row in rows}
    assert [row for row, tests in named.items() if not tests] == []
    assert [
        path for tests in named.values() for path, name in tests if not name.startswith("test_")
    ] == []


def test_every_security_statement_about_validators_and_stolen_keys_names_a_test() -> None:
    statements = re.split(r"\n\n|\n- ", (ROOT / "SECURITY.md").read_text())
    topics = re.compile(r"validator|quorum|former|stolen|thief|attacker|vote record", re.IGNORECASE)
    relevant = [each for each in statements if topics.search(each) and not each.startswith("#")]
    assert len(relevant) > 10
    named = {each: [name for _, name in _PATH.findall(each)] for each in relevant}
    assert [each for each in named if not any(it.startswith("test_") for it in named[each])] == []


@pytest.mark.slow
def test_the_site_builds_in_strict_mode_with_its_references(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", tmp_path],
        cwd=ROOT,
        env=os.environ | {"NO_MKDOCS_2_WARNING": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    for page, text in {
        "commands": "medlock legal-hold place",
        "settings": "api.public_url",
        "errors": "supply.not_custodian",
        "actions": "record.put",
        "state": "shipment-due/",
    }.items():
        assert text in (tmp_path / "reference" / page / "index.html").read_text("utf-8")
