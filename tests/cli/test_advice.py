"""Where the API tells programs to use a route, a command tells its user what to type."""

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
    """Code and fix of each, from the source of the node's API."""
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


def test_no_refusal_that_a_command_prints_names_a_route() -> None:
    assert "transaction.timeout" in dict(problems_that_name_a_route())
    assert [each.cause for each in printed() if ROUTE.search(each.why + each.fix)] == []


def test_the_commands_that_refusals_name_exist() -> None:
    for each in printed():
        for named in re.findall(r"medlock ([a-z].*)", each.fix):
            assert any(named.startswith(name) for name in COMMANDS), each.fix


def test_a_vote_without_readiness_is_told_the_option_that_fetches_it() -> None:
    assert "--ask URL" in rejection_error("validator.not_ready", "actions[0].readiness").fix
