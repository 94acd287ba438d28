"""Compares the outcome of every edge-case value in every action field with `edge_cases.txt`.

`tests/network/validation/test_edge_cases.py` commits the accepted values on real nodes. After a
change, review each difference: can every node, client and user handle a newly accepted value? Then
regenerate the file with `--rewrite-transcripts`.
"""

import json
from itertools import groupby
from pathlib import Path
from typing import Any, get_args

import pytest

from chain.keys import EncryptionKey
from ledger.actions import Action
from tests.ledger.edge_cases.trials import Trial, try_all
from tests.ledger.edge_cases.values import fields_of

OUTCOMES = Path(__file__).with_name("edge_cases.txt")


@pytest.fixture(scope="module")
def tried() -> list[Trial]:
    return try_all()


def test_every_action_field_is_tried_with_edge_cases(tried: list[Trial]) -> None:
    fields = {
        f"{kind.__struct_config__.tag} {field}"
        for kind in get_args(Action)
        for field in fields_of(kind)
    }
    assert fields - {f"{each.tag} {each.case.field}" for each in tried} == set(), (
        "add an example of each new action to SCENARIOS in tests/ledger/edge_cases/scenarios.py"
    )


def test_edge_case_outcomes_are_unchanged(
    tried: list[Trial], request: pytest.FixtureRequest
) -> None:
    now = "".join(
        f"\n{tag}\n" + "".join(map(described, group(of_kind, lambda each: each.case.field)))
        for tag, of_kind in group(tried, lambda each: each.tag)
    ).lstrip()
    if request.config.getoption("--rewrite-transcripts"):
        OUTCOMES.write_text(now, "utf-8")
    assert now == OUTCOMES.read_text("utf-8"), (
        "run this file with --rewrite-transcripts, and review the diff of edge_cases.txt"
    )


def group(tried: list[Trial], key: Any) -> list[tuple[str, list[Trial]]]:
    return [(name, list(each)) for name, each in groupby(sorted(tried, key=key), key)]


def described(field: tuple[str, list[Trial]]) -> str:
    """Formats a field as one heading line and one line per outcome."""
    name, tried = field
    lines = [f"  {name}\n"]
    for outcome, values in group(tried, lambda each: each.outcome):
        abbreviated = dict.fromkeys(abbreviate(each.value) for each in values)
        lines.append(f"    {outcome}: {' '.join(abbreviated)}\n")
    return "".join(lines)


def abbreviate(value: Any) -> str:
    """Formats a value in a few characters."""
    match value:
        case bytes():
            return abbreviate_bytes(value)
        case str() if len(value) > 30:
            return f'"{value[0]}"*{len(value)}'
        case tuple():
            return f"[{len(value)}]"
        case EncryptionKey(suite, public):
            return f"{suite}:{abbreviate_bytes(public)}"
        case _:
            return json.dumps(value)


def abbreviate_bytes(value: bytes) -> str:
    """Formats bytes in hex, collapsing a repeated last byte: `01 00*31`."""
    start = value.rstrip(value[-1:])
    repeated = f"{value[-1]:02x}*{len(value) - len(start)}" if value else "empty"
    return f"{start[:4].hex()}{'…' * (len(start) > 4)}{'.' * bool(start)}{repeated}"
