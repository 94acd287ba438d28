"""The source of the pages: its words in all languages, its types and its format."""

import json
import re
import subprocess
from typing import Any

import pytest

from web.libraries import STATIC, VENDOR, npm

SOURCE = "\n".join(
    path.read_text("utf-8")
    for path in STATIC.rglob("*.js")
    if VENDOR not in path.relative_to(STATIC).parts
)


def flat(group: dict[str, Any], prefix: str = "") -> dict[str, str]:
    found = {}
    for name, value in group.items():
        found |= (
            flat(value, f"{prefix}{name}.") if isinstance(value, dict) else {prefix + name: value}
        )
    return found


WORDS: dict[str, dict[str, str]] = {}
for part in STATIC.glob("locales/*.json"):
    WORDS.setdefault(part.name.partition(".")[0], {}).update(flat(json.loads(part.read_bytes())))


@pytest.mark.parametrize("language", sorted(WORDS.keys() - {"en"}))
def test_a_language_has_every_text_with_the_same_values(language: str) -> None:
    def values(words: dict[str, str]) -> dict[str, set[str]]:
        return {key: set(re.findall(r"\{(\w+)\}", text)) - {"count"} for key, text in words.items()}

    assert values(WORDS[language]) == values(WORDS["en"])


def test_every_text_and_problem_that_the_code_names_has_words() -> None:
    named = re.findall(r'\bt\(\s*"([^"]+)"', SOURCE)
    named += [f"problems.{code}" for code in re.findall(r'new Problem\(\s*"([^"]+)"', SOURCE)]
    assert [key for key in named if not {key, f"{key}.other"} & WORDS["en"].keys()] == []


def test_no_text_is_ever_read_as_markup() -> None:
    assert (
        re.findall(r"(?i)innerHTML|outerHTML|insertAdjacentHTML|srcdoc|document\.write", SOURCE)
        == []
    )


@pytest.mark.long
def test_types_and_format() -> None:
    done = subprocess.run(
        [*npm(), "run", "check"], cwd=STATIC.parent, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
