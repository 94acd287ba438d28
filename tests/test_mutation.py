"""`scripts/mutate` finds every rejecting condition, and deleting one lets its input through."""

import ast
import sys
from importlib import import_module
from pathlib import Path

import pytest

from tests.mutation import deletions, install

SOURCE = """
class Door:
    def open(self, name: str, age: int) -> bool:
        if not name or age < 18:
            raise PermissionError
        self.check_guest(name)
        return True

    @staticmethod
    def check_guest(name: str) -> None:
        match name:
            case "nobody":
                raise PermissionError

    def fits(self, one: int, other: int) -> bool:
        if (one % 2, other % 2) != (0, 0):
            return False
        return one > 0 and (other < 9 or one > 99)
"""
REJECTED = {
    "not name": ("open", "", 20),
    "age < 18": ("open", "Ada", 3),
    "self.check_guest(name)": ("open", "nobody", 20),
    "raise PermissionError": ("open", "nobody", 20),
    "one % 2 != 0": ("fits", 1, 0),
    "other % 2 != 0": ("fits", 2, 1),
    "one > 0": ("fits", 0, 0),
    "other < 9 or one > 99": ("fits", 10, 10),
}
"""For each condition, a call that only this condition rejects."""


def rejects(function: str, *arguments: object) -> bool:
    try:
        return not getattr(import_module("door").Door(), function)(*arguments)
    except PermissionError:
        return True


def test_a_deleted_condition_no_longer_rejects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "door.py").write_text(SOURCE, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    for text, call in REJECTED.items():
        monkeypatch.delitem(sys.modules, "door", raising=False)
        tree = ast.parse(SOURCE)
        found = {each.text: each for each in deletions("door.py", tree)}
        assert found.keys() == REJECTED.keys()
        assert rejects(*call)
        install(found[text], tree)
        assert not rejects(*call), text
