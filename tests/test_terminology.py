"""The repository uses the standard terms of docs/glossary.md instead of coined ones."""

import re
import subprocess
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
RETIRED: Final = re.compile(
    r"\b((un)?seat|bank|attendant|platter|companion|weather|knob|shelf(?! life)|shelves|mend|liar"
    r"|traitor|world|story|stories|hurried|witness|convict|punish|greet|overhear|surroundings"
    r"|patience|occupancy|filler|enact(?!ed)|steward|acquaintance|bury|buried|catalogue"
    r"|whereabouts|anew|whoever|in force|for good(?!s)|under way|processor time|organisation"
    r"|enrol|refusal|maker|spare|pour|doubt)(s|es|ed|ing)?\b"
)
STORED: Final = re.compile(
    r"basis_not_in_force|(emergency|quarantine)\.in_force|-in-force/|has_seat|principal\.enrol\b"
    r"""|[`"]burying[`"]|"catalogue"|tag="refusal"|shelf(?= =|, tag| \{text)"""
)
"""Spellings that are part of a signed or stored format, and therefore cannot change."""
NOT_OURS: Final = ("LICENSE", "*.png", "*lock.json", "*/r4/*.json", "tests/ledger/recorded")
GERMAN: Final = "web/static/locales/de.*.json"
"""Correct German includes words that would be British spellings in English."""


def test_no_file_or_file_name_uses_a_retired_term() -> None:
    excluded = (f":!{each}" for each in (*NOT_OURS, GERMAN, Path(__file__).relative_to(ROOT)))
    found = []
    for name in subprocess.check_output(
        ["git", "ls-files", *excluded], cwd=ROOT, text=True
    ).split():
        text = STORED.sub("", f"{name}\n{(ROOT / name).read_text('utf-8')}")
        words = re.sub(r"_|-|(?<=[a-z])(?=[A-Z])|\n[ #]*", " ", text).lower()
        found += [f"{name}: {match[0]}" for match in RETIRED.finditer(words)]
    assert found == []
