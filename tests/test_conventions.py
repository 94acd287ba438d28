"""Rules for the layout of the repository and for its tests."""

import re
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
UNSEEDED: Final = re.compile(
    r"\bos\.urandom\b|\bsecrets\.(?:token_|rand|choice)"
    r"|^from secrets |^from os import .*\burandom\b"
    r"|^import random$(?s:.*)(?<![\w.])random\.(?:choice|rand|sample|shuffle|uniform)",
    re.MULTILINE,
)
TEST_IMPORT: Final = re.compile(r"^ *(?:from|import) tests\b.*\btest_", re.MULTILINE)


def test_nothing_tells_a_user_to_install_medlock_from_an_index() -> None:
    """Medlock is not published, so anyone could claim its name there."""
    sources = (path for each in ROOT.glob("*/__init__.py") for path in each.parent.rglob("*.py"))
    paths = (*sources, *ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("configs/*.toml"))
    by_name = re.compile(r"pip install ['\"]?medlock(?!-)|[Ii]nstall (?:the )?['\"`]?medlock\[")
    assert [str(path) for path in paths if by_name.search(path.read_text("utf-8"))] == []


def matching_tests(pattern: re.Pattern[str]) -> list[str]:
    paths = sorted((ROOT / "tests").rglob("*.py"))
    return [
        str(path.relative_to(ROOT)) for path in paths if pattern.search(path.read_text("utf-8"))
    ]


def test_tests_use_only_seeded_randomness() -> None:
    assert not matching_tests(UNSEEDED), "use tests.support.randomness instead"


def test_runbooks_are_played_with_certificates() -> None:
    without = re.compile(r"\A(?=.*\brunbook\()(?!.*\bRunbookShell\()", re.DOTALL)
    assert not matching_tests(without), "use tests.network.transcript.RunbookShell"


def test_no_test_module_is_imported() -> None:
    assert not matching_tests(TEST_IMPORT), "move the shared code into a helper module"


def test_commands_call_declared_endpoints() -> None:
    paths = sorted((ROOT / "cli").rglob("*.py"))
    spelled = [path.name for path in paths if '"/v1/' in path.read_text("utf-8")]
    assert not spelled, "declare the route in client.endpoints instead"


def test_the_source_leaves_to_python_what_it_does_itself() -> None:
    sources = (path for each in ROOT.glob("*/__init__.py") for path in each.parent.rglob("*.py"))
    outdated = re.compile(r"MappingProxyType|\bTypeVar|ParamSpec|noqa: PLC0415(?! - )")
    found = [
        str(path.relative_to(ROOT))
        for path in sources
        if path != Path(__file__) and outdated.search(path.read_text("utf-8"))
    ]
    assert not found, "use frozendict, def f[T] or a lazy import, or say why the import stays"
