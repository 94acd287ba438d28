"""Hypothesis repeats its inputs in every run, and the upgrade campaign notices a loss."""

import sys
from pathlib import Path
from types import ModuleType

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.upgrade.campaign import differences


def drawn() -> list[int]:
    found: list[int] = []

    @given(st.lists(st.integers(), min_size=5, max_size=5))
    def collect(numbers: list[int]) -> None:
        found.extend(numbers)

    collect()
    return found


def test_inputs_do_not_depend_on_imported_modules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = drawn()
    path = tmp_path / "literals.py"
    path.write_text(f"NUMBERS = {list(range(7_000, 7_500))}")
    module = ModuleType(path.stem)
    module.__file__ = str(path)
    monkeypatch.setitem(sys.modules, path.stem, module)
    assert drawn() == before


@pytest.mark.parametrize(
    ("name", "after", "is_allowed"),
    [
        ("versions", {"a": {"value": 1}}, True),
        ("versions", {"a": {"value": 2}}, False),
        ("versions", {"a": {"value": 1, "new": 2}}, False),
        ("consents", {"a": {"value": 1, "new": 2}}, True),
        ("consents", {"a": {}}, False),
        ("consents", {"a": {"value": 1}, "b": {}}, False),
        ("accesses", {"a": {"value": 1}, "b": {}}, True),
        ("accesses", {"b": {}}, False),
    ],
)
def test_an_upgrade_may_add_only_response_fields_and_accesses(
    name: str, after: dict[str, object], is_allowed: bool
) -> None:
    problems = list(differences({name: {"a": {"value": 1}}}, {name: after}))
    assert (not problems) == is_allowed


def test_an_empty_collection_proves_nothing() -> None:
    assert list(differences({"events": {}}, {"events": {}})) == ["events: nothing to compare"]
