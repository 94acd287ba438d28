"""Hypothesis generates the same inputs in every run of the suite."""

import sys
from pathlib import Path
from types import ModuleType

import pytest
from hypothesis import given
from hypothesis import strategies as st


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
