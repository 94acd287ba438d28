"""Mutation testing of validation code: deletes one condition at a time and expects a test to fail.

Everything is imported once. Each mutant is a fork of that process in which one function has
different bytecode, so no file changes and a mutant costs only its tests. See `scripts/mutate`.
"""

import ast
import inspect
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from types import CodeType, FunctionType
from typing import Any, Final, NamedTuple

import click
import pytest

ROOT: Final = Path(__file__).parents[1]
MODULES: Final = (
    "node/blocks/authentication.py",
    "node/blocks/engine.py",
    "node/blocks/proposals.py",
    "node/blocks/execution.py",
    "node/blocks/admission.py",
    "consensus/view_change.py",
    "ledger/prepare.py",
    "chain/transaction.py",
    "chain/readiness.py",
    "chain/certificate.py",
)
"""The modules that decide whether a node accepts a message, a proposal or a transaction."""
TESTS: Final = (
    "tests/node/blocks/test_signatures.py",
    "tests/node/blocks/test_invalid_proposals.py",
    "tests/node/blocks/test_engine.py",
    "tests/node/blocks/test_admission.py",
    "tests/node/blocks/test_useless_transactions.py",
    "tests/chain/test_suites.py",
    "tests/ledger/test_prepare.py",
    "tests/ledger/governance/test_amendments.py",
    "tests/ledger/governance/test_restores.py",
    "tests/node/test_amendments.py",
    "tests/node/test_checkpoints.py",
    "tests/node/test_lost_quorum.py",
    "tests/consensus/test_view_change.py",
    "tests/consensus/test_rules.py",
)
"""The tests to run. None may depend on real time: a spurious failure would hide a surviving
mutant."""
CHECKS: Final = re.compile(r"_?(check|verify|authenticate|await_attachments)")
"""Matches the names of functions that are called only to validate something."""
TIMEOUT_FACTOR: Final = 5
"""A mutant that runs this many times longer than the unmodified tests counts as caught."""
CAUGHT: Final = 10
"""A fork in which a test fails exits with this number plus the index of that file in `TESTS`."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


class Deletion(NamedTuple):
    """A condition in `function`. Calling `delete` removes it from the module's syntax tree."""

    path: str
    function: str
    line: int
    text: str
    delete: Callable[[], None]

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.text}"


def deletions(path: str, tree: ast.Module) -> Iterator[Deletion]:
    """Yields every condition that can be deleted from a module."""
    scopes = [("", tree.body)]
    scopes += [(f"{each.name}.", each.body) for each in tree.body if isinstance(each, ast.ClassDef)]
    for prefix, body in scopes:
        for function in body:
            if isinstance(function, Function):
                for node in ast.walk(function):
                    for line, text, delete in _within(node, function):
                        yield Deletion(path, prefix + function.name, line, text, delete)


Found = tuple[int, str, Callable[[], None]]


def _within(node: ast.AST, function: Function) -> Iterator[Found]:
    match node:
        case ast.If(body=[*_, last]) if _rejects(last):
            yield from _conditions(node.test, partial(setattr, node, "test"), verdict=False)
        case ast.Return(value=ast.BoolOp() | ast.Compare() | ast.UnaryOp() as value) if (
            isinstance(function.returns, ast.Name) and function.returns.id == "bool"
        ):
            yield from _conditions(value, partial(setattr, node, "value"), verdict=True)
        case ast.ExceptHandler(body=[*_, last]) | ast.match_case(body=[*_, last]) if _rejects(last):
            yield _replaced(last, node, "body", [ast.Pass()])
        case ast.Expr(value=ast.Yield() | ast.YieldFrom()):
            nothing = ast.YieldFrom(ast.Tuple([], ast.Load()))
            yield _replaced(node, node, "value", nothing)
        case ast.Expr(value=ast.Call() | ast.Await()) if any(map(_is_check, ast.walk(node))):
            yield _replaced(node, node, "value", ast.Constant(None))
        case ast.Match(cases=[*cases, ast.match_case(pattern=ast.MatchAs(pattern=None)) as rest]):
            # Skip exhaustive matches, in which `assert_never` reports a missing case.
            for case in cases if "assert_never" not in ast.unparse(rest) else ():
                others = [each for each in node.cases if each is not case]
                yield _replaced(case.pattern, node, "cases", others, "case ")


def _rejects(statement: ast.stmt) -> bool:
    match statement:
        case (
            ast.Raise()
            | ast.Return(
                value=None
                | ast.Constant(value=None | False)
                | ast.List(elts=[])
                | ast.Tuple(elts=[])
            )
        ):
            return True
        case _:
            return False


def _is_check(node: ast.AST) -> bool:
    name = node.id if isinstance(node, ast.Name) else getattr(node, "attr", "")
    return CHECKS.match(name) is not None


def _replaced(shown: Any, holder: ast.AST, name: str, new: Any, before: str = "") -> Found:
    text = before + ast.unparse(shown).partition("\n")[0]
    return shown.lineno, text, lambda: setattr(holder, name, new)


def _conditions(
    expression: ast.expr, put: Callable[[ast.expr], None], *, verdict: bool
) -> Iterator[Found]:
    """Yields each condition whose deletion makes `expression` equal `verdict` more often."""
    decisive = ast.Or if verdict else ast.And
    match expression:
        case ast.BoolOp(op=op, values=values):
            for index, value in enumerate(values):
                if not isinstance(op, decisive) or isinstance(value, ast.BoolOp):
                    put_operand = partial(values.__setitem__, index)
                    yield from _conditions(value, put_operand, verdict=verdict)
            if not isinstance(op, decisive):
                return
        case ast.UnaryOp(op=ast.Not(), operand=ast.BoolOp() as operand):
            put_operand = partial(setattr, expression, "operand")
            yield from _conditions(operand, put_operand, verdict=not verdict)
            return
        case ast.Compare(left=ast.Tuple(elts=left), ops=[op], comparators=[ast.Tuple(elts=right)]):
            for index, pair in enumerate(zip(left, right, strict=True)):
                text = ast.unparse(ast.Compare(pair[0], [op], [pair[1]]))
                yield expression.lineno, text, partial(_delete, index, left, right)
            return
        case _:
            pass
    yield expression.lineno, ast.unparse(expression), lambda: put(ast.Constant(verdict))


def _delete(index: int, *lists: list[ast.expr]) -> None:
    for each in lists:
        del each[index]


def install(deletion: Deletion, tree: ast.Module) -> None:
    """Replaces the function's code in this process with the mutated code."""
    deletion.delete()
    module = compile(ast.fix_missing_locations(tree), deletion.path, "exec")
    code = next(each for each in _codes(module) if each.co_qualname == deletion.function)
    found: Any = import_module(deletion.path.removesuffix(".py").replace("/", "."))
    for name in deletion.function.split("."):
        found = inspect.getattr_static(found, name)
    function = getattr(found, "fget", None) or getattr(found, "__func__", found)
    assert isinstance(function, FunctionType), deletion.function
    function.__code__ = code


def _codes(code: CodeType) -> Iterator[CodeType]:
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield each
            yield from _codes(each)


def _file(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


class Mutation:
    """A pytest plugin that runs the selected tests once per mutant."""

    def __init__(self, paths: Sequence[str], jobs: int) -> None:
        self._trees = {path: ast.parse((ROOT / path).read_text("utf-8")) for path in paths}
        self.found = [each for path, tree in self._trees.items() for each in deletions(path, tree)]
        self._jobs = jobs
        self._running: dict[int, Deletion] = {}
        self._survivors: list[Deletion] = []
        self._files = list(TESTS)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Replaces pytest's main loop."""
        if session.testsfailed:
            return False
        started_s = time.monotonic()
        if os.waitpid(self._fork(session, None, 0), 0)[1]:
            raise pytest.UsageError("the tests fail without any mutant")
        limit_s = int(TIMEOUT_FACTOR * (time.monotonic() - started_s)) + TIMEOUT_FACTOR
        click.echo(f"\n{len(self.found)} conditions")
        for deletion in self.found:
            if len(self._running) == self._jobs:
                self._reap()
            self._running[self._fork(session, deletion, limit_s)] = deletion
        while self._running:
            self._reap()
        click.echo(f"\n{len(self._survivors)} of {len(self.found)} mutants survived")
        session.testsfailed = len(self._survivors)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Prints failures immediately, because a fork exits before pytest prints its summary."""
        if report.failed:
            click.echo(f"{report.nodeid}\n{report.longreprtext}")

    def _reap(self) -> None:
        pid, status = os.wait()
        deletion = self._running.pop(pid)
        code = os.waitstatus_to_exitcode(status)
        assert code != 2, f"cannot create the mutant for {deletion}"
        if code >= CAUGHT:  # The same file will probably catch the next mutant, so it runs first.
            self._files.sort(key=lambda file: file != TESTS[code - CAUGHT])
        elif code == 0:
            self._survivors.append(deletion)
        click.echo("." if status else f"\nno test fails without {deletion}", nl=status == 0)

    def _fork(self, session: pytest.Session, deletion: Deletion | None, limit_s: int) -> int:
        """Forks a process that exits with 0 if all tests pass, and returns its pid."""
        sys.stdout.flush()
        if pid := os.fork():
            return pid
        outcome = 2
        try:
            signal.alarm(limit_s)
            if deletion is not None:
                silence = os.open(os.devnull, os.O_WRONLY)
                os.dup2(silence, 1)
                os.dup2(silence, 2)
                install(deletion, self._trees[deletion.path])
            items = sorted(session.items, key=lambda item: self._files.index(_file(item)))
            for item, following in zip(items, [*items[1:], None], strict=True):
                session.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
                if session.testsfailed:
                    outcome = CAUGHT + TESTS.index(_file(item))
                    break
            else:
                outcome = 0
        finally:
            os._exit(outcome)


@click.command()
@click.argument("modules", nargs=-1, metavar="[MODULE]...")
@click.option("--jobs", default=2, show_default=True, help="Number of parallel mutants.")
@click.option("--list", "only_list", is_flag=True, help="List the conditions and exit.")
def main(modules: tuple[str, ...], jobs: int, *, only_list: bool) -> None:
    """Delete each condition that rejects a message, a proposal or a transaction, one at a time, and
    check that a test fails.

    MODULE is a file such as chain/certificate.py. The default is every module that decides what a
    node accepts. Exits with 1 if a mutant survives.
    """
    mutation = Mutation(modules or MODULES, jobs)
    if only_list:
        click.echo("\n".join(map(str, mutation.found)))
        return
    with TemporaryDirectory() as folder:
        os.environ["PYTEST_DEBUG_TEMPROOT"] = folder  # Mutants exit without cleaning up.
        arguments = ["-q", "-s", "-p", "no:cacheprovider", *TESTS]
        sys.exit(pytest.main(arguments, plugins=[mutation]))


if __name__ == "__main__":
    main(prog_name="scripts/mutate")
