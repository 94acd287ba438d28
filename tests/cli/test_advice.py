"""Errors that point programs to an API route point command-line users to a command instead."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from cli.error_mapping import explain, rejection_error
from client.errors import ApiError
from ledger.codes import REJECTIONS
from node.operator.errors import OperatorError
from tests.cli.command_tree import COMMANDS

ROOT = Path(__file__).parents[2]
ROUTE = re.compile(r"/v1/|\b(GET|POST|PUT) /")


def problems_that_name_a_route() -> Iterator[tuple[str, str]]:
    """Yields the code and fix of each API problem whose fix mentions a route."""
    for path in (ROOT / "node" / "api").rglob("*.py"):
        source = path.read_text("utf-8")
        if "fix" not in source or not ROUTE.search(source):
            continue
        for function in ast.walk(ast.parse(source)):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            local = {
                ast.unparse(each.targets[0]): ast.unparse(each.value)
                for each in ast.walk(function)
                if isinstance(each, ast.Assign)
            }
            for call in ast.walk(function):
                match call:
                    case ast.Call(ast.Name("Problem"), [_, ast.Constant(str(code)), *_], keywords):
                        for fix in (ast.unparse(it.value) for it in keywords if it.arg == "fix"):
                            if ROUTE.search(text := local.get(fix, fix)):
                                yield code, text


def printed() -> Iterator[OperatorError]:
    for code, explanation in REJECTIONS.items():
        yield rejection_error(code, "")
        yield explain(ApiError(code, explanation.rule, explanation.fix, status=422))
    for code, fix in problems_that_name_a_route():
        yield explain(ApiError(code, "", fix, status=400))


def test_printed_errors_never_mention_a_route() -> None:
    assert "transaction.timeout" in dict(problems_that_name_a_route())
    assert [each.cause for each in printed() if ROUTE.search(each.why + each.fix)] == []


def test_commands_mentioned_in_errors_exist() -> None:
    for each in printed():
        for named in re.findall(r"medlock ([a-z].*)", each.fix):
            assert any(named.startswith(name) for name in COMMANDS), each.fix


def test_not_ready_rejection_suggests_the_ask_option() -> None:
    assert "--ask URL" in rejection_error("validator.not_ready", "actions[0].readiness").fix
