"""The documentation builds, the files that it names exist, and its guarantees have tests."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest
from markdown.extensions.toc import slugify

from docs.generated.evidence import LABEL, NUMBER, NUMBERED_PAGES, covered_modules, marked_tests
from tests.support.guarantees import command_or_request_required, is_end_to_end

ROOT: Final = Path(__file__).parents[1]
DOCUMENTS: Final = sorted(
    path.relative_to(ROOT) for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))
)
_PACKAGES: Final = "|".join(path.parent.name for path in ROOT.glob("*/__init__.py"))
_PATH: Final = re.compile(
    rf"`(?:pytest )?((?:tests|scripts|configs|{_PACKAGES})/[\w/.-]*)(?:::(\w+))?[` ]"
)
_LINK: Final = re.compile(r"\]\((?!https?:)([^)#]+)(?:#[^)]*)?\)")
_CITATION: Final = re.compile(r'(?:"([A-Z][^"\n]+)" in )?docs/([\w/-]+\.md)(?:#([\w-]+))?')
MANUAL: Final = {path.name for path in ROOT.glob("docs/*.md")}
WITHOUT_TASK: Final = {"ARCHITECTURE.md", "concepts.md", "index.md", "limits.md", "privacy.md"}
WITHOUT_COMMAND: Final = {
    "C24": "It is a statement about the documentation.",
    "G1": "Byzantine validators exist only in the simulator.",
    "G6": "It needs a defective rule, which no request can add.",
    "H4": "It needs ten minutes of a peer's clock. Its tests use real TLS connections.",
    "L4": "It needs forks and lying signers, which the simulator provides.",
    "L9": "It needs a power loss at an exact moment, which the simulator provides.",
}
"""The statements that have no end-to-end test, and why."""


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


def read(*pages: str) -> str:
    return "\n".join((ROOT / "docs" / page).read_text("utf-8") for page in pages)


@pytest.mark.guarantee("C24")
def test_every_number_has_one_statement_and_a_test() -> None:
    numbers, tests = LABEL.findall(read(*NUMBERED_PAGES)), marked_tests()
    assert set(numbers) == set(tests)
    assert [number for number in numbers if numbers.count(number) > 1] == []
    assert [test for each in tests.values() for test in each if "::test_" not in test] == []
    assert set(re.findall(NUMBER, read("../SECURITY.md"))) <= set(numbers)


def test_every_number_is_tested_through_a_command_or_request() -> None:
    lacking = {
        number
        for number, tests in marked_tests().items()
        if not any(is_end_to_end(*each) for each in tests.items())
    }
    assert lacking == set(WITHOUT_COMMAND), (
        "see docs/internals/testing.md for what such a test needs"
    )


@pytest.mark.parametrize(
    ("folder", "source"),
    [
        ("ledger", ""),
        ("node/api", 'monkeypatch.setattr(authentication, "sender_keys", no_keys)'),
        ("cli", 'with patch("ledger.rules.RULES"):'),
        ("gateway/http", "harness.state.entries[key] = blocked"),
    ],
)
def test_unit_test_or_patched_test_is_not_end_to_end(folder: str, source: str) -> None:
    assert not is_end_to_end(f"tests/{folder}/test_it.py::test_it", source)


def test_evidence_without_a_command_or_request_fails() -> None:
    with pytest.raises(AssertionError, match="runs no command"), command_or_request_required():
        pass


def test_evidence_names_only_modules_that_exist() -> None:
    tests = ["tests/client/crypto/test_content.py::test_a", "tests/test_documents.py::test_b"]
    assert covered_modules(tests) == ["client/crypto/content.py"]


@pytest.mark.slow
@pytest.mark.gate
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
        "gateway_codes": "the clocks changed at this time",
        "health": "backup.missing",
        "actions": "record.put",
        "evidence": "test_receipts.py::test_a_receipt_verifies_offline",
        "state": "recall-named/",
    }.items():
        assert text in (tmp_path / "reference" / page / "index.html").read_text("utf-8")


def broken_pointers(text: str) -> list[str]:
    """Returns the pages and sections that `text` names, and that do not exist."""
    broken = []
    for title, page, anchor in _CITATION.findall(text):
        if not (ROOT / "docs" / page).exists():
            broken.append(page)
            continue
        headings = re.findall(r"^#+ (.*)", read(page), re.MULTILINE)
        anchors = [slugify(heading, "-") for heading in headings]
        if (title and title not in headings) or (anchor and anchor not in anchors):
            broken.append(f"{page}: {title or anchor}")
    return broken


def joined(source: str) -> str:
    """Returns `source` without the line breaks inside strings, docstrings and comments."""
    source = re.sub(r"""["']\n\s*f?["']""", "", source)
    return re.sub(r"\n\s*(?:# )?", " ", source)


@pytest.mark.parametrize(
    ("source", "is_broken"),
    [
        ('"see docs/backups.md#make-a-backup"', False),
        ('"see docs/no-such-page.md"', True),
        ('"see docs/reference/clocks.md#no-such-section"', True),
        ("""'follow "No such section" in '\n    "docs/backups.md\"""", True),
    ],
)
def test_a_broken_pointer_is_found(source: str, *, is_broken: bool) -> None:
    assert bool(broken_pointers(joined(source))) == is_broken


@pytest.mark.parametrize("folder", [*_PACKAGES.split("|"), "configs", "scripts"])
def test_pages_and_sections_that_messages_and_comments_name_exist(folder: str) -> None:
    tracked = subprocess.check_output(["git", "ls-files", folder], cwd=ROOT, text=True).splitlines()
    broken = {}
    for path in set(tracked) - {"tests/test_documents.py"}:
        source = (ROOT / path).read_bytes()
        if b"docs/" in source and not path.startswith("tests/compatibility/"):
            broken[path] = broken_pointers(joined(source.decode()))
    assert {path: names for path, names in broken.items() if names} == {}


def test_the_manual_is_all_of_its_folder_and_all_that_the_readme_links_to() -> None:
    manual = (ROOT / "mkdocs.yml").read_text("utf-8").split("- Manual:")[1].split("- Reference:")[0]
    pages = {f"docs/{page}" for page in re.findall(r"[\w/-]+\.md", manual)}
    assert pages == {str(path.relative_to(ROOT)) for path in ROOT.glob("docs/*.md")}
    linked = set(_LINK.findall(read("../README.md")))
    assert linked - pages == {"SECURITY.md", "docs/reference/index.md"}


@pytest.mark.parametrize("page", sorted(MANUAL - WITHOUT_TASK))
def test_a_task_page_starts_with_commands_and_ends_with_the_reference(page: str) -> None:
    text = read(page)
    assert "\n## Learn more\n" in text
    assert re.search(r"\]\((reference|internals)/", text.partition("\n## Learn more\n")[2])
    before_commands = text.partition("```")[0]
    assert len(re.findall(r"^## ", before_commands, re.MULTILINE)) <= 1
