"""Amounts have one canonical form, and are rounded once."""

from decimal import Decimal
from fractions import Fraction

from hypothesis import example, given
from hypothesis import strategies as st

from ledger.schema.supply_fields import Amount
from ledger.supply.amounts import amount_of, is_canonical, millionths, rounded

COUNTS = st.integers(1, 10**15)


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
