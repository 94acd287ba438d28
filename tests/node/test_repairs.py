"""What an operator is told to do about a damaged store: a safe command for each kind of damage."""

import ast
import re
import shlex
from pathlib import Path

import pytest

from node.operator.errors import store_error
from storage.errors import StoreDamaged

ROOT = Path(__file__).parents[2]
RAISED = frozenset(("StoreDamaged", "StoreMissing", "StoreTooNew", "StoreTooOld"))


def codes() -> list[str]:
    """Every code of damage that the source names."""
    return sorted(
        {
            str(ast.literal_eval(call.args[0]))
            for package in ("storage", "gateway", "node", "simulator")
            for path in (ROOT / package).rglob("*.py")
            for call in ast.walk(ast.parse(path.read_text("utf-8")))
            if isinstance(call, ast.Call)
            and isinstance(call.func, ast.Name)
            and call.func.id in RAISED
        }
    )


@pytest.mark.parametrize("code", codes())
def test_each_kind_of_damage_has_a_command_that_spares_votes_and_keys(code: str) -> None:
    error = store_error(StoreDamaged(code, "what is wrong"), "/srv/my node")
    assert f"({code})" in error.cause
    if error.code != "E051":
        return
    for command in re.findall(r"\b(?:rm|mv) [^(]*", error.fix):
        _, *paths = [word for word in shlex.split(command) if word != "-r"]
        assert paths
        assert {Path(each).parent for each in paths} == {Path("/srv/my node")}
        assert not {Path(each).name for each in paths} & {"votes", "keys", "my node"}
    assert "/srv/my node" in error.fix
    assert "backup" not in error.fix


def test_there_are_codes() -> None:
    assert len(codes()) > 20
