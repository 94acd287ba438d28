"""Amounts add up exactly, have one canonical form, and are rounded once."""

import ast
from collections.abc import Iterator
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Final

from hypothesis import example, given
from hypothesis import strategies as st

from ledger.schema.supply_fields import Amount
from ledger.supply.amounts import amount_of, is_canonical, millionths, rounded
from ledger.supply.tallies import Tally

COUNTS = st.integers(1, 10**15)
ROOT: Final = Path(__file__).parents[3]
PIECES_ALONE: Final = {
    ("ledger/supply/events/gaps.py", "_withdraw_packing"),  # It counts events, not goods.
    ("ledger/supply/tallies.py", "count"),
    ("node/api/routes/supply.py", "_dispensed_items"),
    ("ledger/supply/holdings.py", "_count_unnamed"),
    ("ledger/supply/events/event_context.py", "_note_named_doses"),
    ("ledger/supply/late/refills.py", "recount_doses"),
    ("ledger/supply/queries/alerts.py", "_overdrafts"),
}
"""The functions that may read pieces without amounts, because they only add or name them, or deal
only with serialized packs that were dispensed by lot."""


@given(COUNTS)
def test_every_count_has_one_canonical_form(count: int) -> None:
    amount = amount_of(count, "KGM")
    assert amount is not None
    assert is_canonical(amount)
    assert millionths(amount) == count
    assert Fraction(amount.mantissa) * Fraction(10) ** amount.exponent == Fraction(count, 10**6)


def test_zero_is_none_and_trailing_zeros_are_not_canonical() -> None:
    assert amount_of(0, "") is None
    assert not is_canonical(Amount(10, -1, ""))
    assert is_canonical(Amount(10, 0, ""))
    assert is_canonical(Amount(1, -6, ""))


@given(st.integers(0, 10**12), st.integers(-12, 3))
@example(29_999_999_999_999_996, -16)
def test_amounts_round_down_apart_from_floating_point_errors(mantissa: int, exponent: int) -> None:
    exact = Decimal(mantissa).scaleb(exponent)
    expected = int((exact + Decimal("1e-9")).scaleb(6))
    amount = rounded(mantissa, exponent, "LTR")
    assert (0 if amount is None else millionths(amount)) == expected


@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(1, 9), COUNTS), max_size=9))
def test_adding_and_subtracting_leaves_nothing(parts: list[tuple[str, int, int]]) -> None:
    tally = Tally()
    for item_class, pieces, count in parts:
        amount = amount_of(count, "KGM")
        assert amount is not None
        tally.count(item_class, pieces)
        tally.add_amount(item_class, amount)
    contents = tally.contents()
    assert [each.item_class for each in contents] == sorted({part[0] for part in parts})
    tally.add(contents, -1)
    assert tally.contents() == ()
    assert Tally(contents).contents() == contents


def test_code_that_reads_pieces_also_reads_amounts() -> None:
    """Goods are tracked either by serial number or by amount. Code that reads only one of them
    misses the patients and the stock of the other."""
    found = {
        (str(path.relative_to(ROOT)), function)
        for package in ("ledger", "node", "client", "gateway", "cli", "testnet")
        for path in (ROOT / package).rglob("*.py")
        if "supply" in str(path.relative_to(ROOT)) or "goods" in str(path.relative_to(ROOT))
        for function, names in _read_in(path)
        if "pieces" in names and not names & {"amount", "amounts", "count"}
    }
    assert found == PIECES_ALONE


def _read_in(path: Path) -> Iterator[tuple[str, set[object]]]:
    """Yields each function with the attributes and keys that it reads."""
    for function in ast.walk(ast.parse(path.read_text())):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            inside = list(ast.walk(function))
            names: set[object] = {each.attr for each in inside if isinstance(each, ast.Attribute)}
            for each in inside:
                if isinstance(each, ast.Subscript) and isinstance(each.slice, ast.Constant):
                    names.add(each.slice.value)
            yield function.name, names
