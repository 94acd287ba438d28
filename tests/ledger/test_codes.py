"""Error codes and their explanations match, and the ledger's source is deterministic."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from chain.codec import NEWER_FORMAT
from ledger.codes import INVALID, REJECTIONS
from ledger.governance.rates import RATES
from ledger.supply.codes import RESERVED_CODES
from ledger.supply.view_codes import VIEW_CODES

ROOT = Path(__file__).parents[2]
LEDGER = sorted((ROOT / "ledger").rglob("*.py"))
FORMATS = [
    ROOT / "chain" / f"{name}.py"
    for name in ("card", "codec", "keys", "readiness", "text", "transaction", "transport")
]
OF_CARDS = {"genesis.no_administrator", "genesis.repeated_principal"}
"""The genesis checks that also apply to a member card."""


def raised(paths: list[Path], blame: str) -> set[str]:
    """Returns the codes with which the exception `blame` is raised in the source files."""
    return {
        node.args[0].value
        for path in paths
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id == blame
        and isinstance(node.args[0], ast.Constant)
    }


def test_explanations_match_the_rejection_codes() -> None:
    of_consensus = raised(LEDGER, "Rejected") | {rate.code for rate in RATES}
    assert REJECTIONS.keys() - VIEW_CODES.keys() == of_consensus


def test_reserved_codes_are_not_reused() -> None:
    assert not set(RESERVED_CODES) & {*REJECTIONS, *INVALID}


def test_explanations_match_the_invalid_input_codes() -> None:
    decoding = raised(FORMATS, "invalid_field") | {NEWER_FORMAT}
    assert set(INVALID) == raised(LEDGER + FORMATS, "InvalidMessage") | decoding | OF_CARDS


def test_codes_fit_a_result_and_explanations_are_sentences() -> None:
    for table in (REJECTIONS, INVALID):
        assert list(table) == sorted(table)
        for code, explanation in table.items():
            assert len(code) <= 64
            assert explanation.rule.endswith(".")
            assert explanation.fix.endswith(".")


def test_every_rule_has_a_test_that_names_its_code() -> None:
    tests = "".join(path.read_text() for path in Path(__file__).parent.rglob("test_*.py"))
    untested = [code for code in REJECTIONS if code not in VIEW_CODES and f'"{code}"' not in tests]
    assert untested == [], "test each of these codes in tests/ledger"


def floating(tree: ast.AST) -> Iterator[int]:
    """Yields the lines that create a float, use a seeded hash or iterate over a set."""
    for node in ast.walk(tree):
        match node:
            case ast.Constant(value=float()) | ast.BinOp(op=ast.Div()):
                yield node.lineno
            case ast.Call(func=ast.Name(id="float" | "hash" | "frozenset" | "id" | "round")):
                yield node.lineno
            case ast.For(iter=ast.Set() | ast.SetComp() | ast.Call(func=ast.Name(id="set"))):
                yield node.lineno
            case _:
                pass


@pytest.mark.parametrize("path", LEDGER, ids=lambda path: str(path.relative_to(ROOT)))
def test_source_uses_no_floats_seeded_hashes_or_set_iteration(path: Path) -> None:
    assert list(floating(ast.parse(path.read_text()))) == []


def test_nondeterminism_check_finds_violations() -> None:
    for line in ("1.5", "1 / 2", "float(1)", "hash(1)", "for _ in set(()): pass"):
        assert list(floating(ast.parse(line))) == [1]
