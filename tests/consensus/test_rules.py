"""Every rule cited by number exists in docs/internals/consensus.md, and each citing file names that
page."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.simulator.seeded_bugs.catalog import BUGS

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = "consensus.md"
PACKAGES: Final = ("consensus", "node", "storage", "simulator", "testnet", "gateway", "tests")
"""The packages whose files may cite the protocol's rules."""
_NUMBERS: Final = re.compile(
    r"\b[Rr]ules?\s(\d+(?:(?:,| to| and|, and)\s\d+)*)"  # in prose, possibly across a line break
    r"|#rule-(\d+)"
    r"|class TestRule(\d+)"
    r"|def test_\w*rule_(\d+)"
)
_HEADING: Final = re.compile(r'^### <a id="rule-(\d+)"></a>Rule (\d+): ', re.MULTILINE)
_BUG: Final = re.compile(r'"([^"]+)"')
_REGRESSION: Final = re.compile(r"\bR(\d+)\b")


def citing_files() -> list[Path]:
    paths = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    paths += [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
    excluded = {PAGE, "CHANGELOG.md", "test_rules.py"}
    return sorted(path.relative_to(ROOT) for path in paths if path.name not in excluded)


def cited(text: str) -> set[int]:
    """Returns the numbers of all rules that `text` cites."""
    return {
        int(number)
        for groups in _NUMBERS.findall(text)
        for group in groups
        for number in re.findall(r"\d+", group)
    }


def sections() -> Iterator[tuple[int, str]]:
    """Yields each rule's number and its section of the page."""
    text = (ROOT / "docs" / "internals" / PAGE).read_text()
    places = [(int(match[1]), match.start()) for match in _HEADING.finditer(text)]
    ends = [start for _, start in places[1:]] + [len(text)]
    for (number, start), end in zip(places, ends, strict=True):
        yield number, text[start:end]


def test_rules_are_numbered_consecutively_with_matching_anchors() -> None:
    text = (ROOT / "docs" / "internals" / PAGE).read_text()
    found = _HEADING.findall(text)
    assert [int(number) for _, number in found] == list(range(1, len(found) + 1))
    assert all(anchor == number for anchor, number in found)
    assert cited(text) == {int(number) for _, number in found}


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("(rules 6 to 9 and 13 of docs/internals/consensus.md)", {6, 9, 13}),
        ("Rule\n26 of docs/internals/consensus.md.", {26}),
        ("[rule 7](../consensus.md#rule-8)", {7, 8}),
        ("class TestRule6TimeOut:", {6}),
        ("def test_rule_13_deposes_the_old_proposer() -> None:", {13}),
        ("the rules of 2 quorums, R12, and a table of 3 rules", set()),
    ],
)
def test_recognizes_citations(text: str, numbers: set[int]) -> None:
    assert cited(text) == numbers


def test_every_cited_rule_is_on_the_page_and_the_page_is_named() -> None:
    known = {number for number, _ in sections()}
    wrong = []
    for path in citing_files():
        text = (ROOT / path).read_text()
        numbers = cited(text)
        wrong += [f"{path}: there is no rule {number}" for number in sorted(numbers - known)]
        if numbers and PAGE not in text:
            wrong.append(f"{path}: cites rules and does not name {PAGE}")
    assert not wrong


def test_seeded_bugs_and_regression_tests_listed_for_each_rule_exist() -> None:
    broken_by = {bug.name: bug.breaks for bug in BUGS}
    regressions = (ROOT / "tests/simulator/regressions").glob("test_*.py")
    regression_numbers = {
        int(number)
        for path in regressions
        for number in re.findall(r"^def test_r(\d+)_", path.read_text(), re.MULTILINE)
    }
    for rule, text in sections():
        _, _, shown = text.partition("Tested by:")
        shown = " ".join(shown.partition("\n\n")[0].split())
        assert shown, f"no test is listed for rule {rule}"
        for name in _BUG.findall(shown):
            assert broken_by.get(name, "").startswith(f"rule {rule}: "), (
                f"no bug {name!r} breaks rule {rule}"
            )
        assert {int(number) for number in _REGRESSION.findall(shown)} <= regression_numbers
