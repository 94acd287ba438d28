"""Every kind of store damage comes with a repair command that is safe to run."""

import ast
import re
import shlex
from pathlib import Path

from node.operator.errors import store_error
from storage.errors import StoreDamaged

ROOT = Path(__file__).parents[2]
RAISED = frozenset(("StoreDamaged", "StoreMissing", "StoreTooNew", "StoreTooOld"))


def damage_codes() -> set[str]:
    """Returns every error code that the product passes to one of the `RAISED` exceptions."""
    sources = (
        path.read_text("utf-8")
        for package in ("storage", "gateway", "node", "simulator")
        for path in (ROOT / package).rglob("*.py")
    )
    return {
        str(ast.literal_eval(call.args[0]))
        for source in sources
        if any(name in source for name in RAISED)
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id in RAISED
    }


def test_no_repair_command_touches_votes_or_keys() -> None:
    codes = damage_codes()
    assert len(codes) > 20
    for code in sorted(codes):
        error = store_error(StoreDamaged(code, "what is wrong"), "/srv/my node")
        assert f"({code})" in error.cause
        if error.number != "E051":
            continue
        assert not re.search(r"\b(rm|delete|remove)\b", error.fix), code
        moves = re.findall(r"`mv -T (.*?)`", error.fix)
        assert moves, code
        for paths in map(shlex.split, moves):
            assert {Path(each).parent for each in paths} == {Path("/srv/my node")}, code
            assert not {Path(each).name for each in paths} & {"votes", "keys", "my node"}, code
        assert "/srv/my node" in error.fix, code
        assert "backup" not in error.fix, code
