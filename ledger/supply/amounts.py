"""Exact arithmetic on decimal amounts, which the rules count in whole millionths of a unit.

The rules never round. Clients that read amounts from a document round them once, with `rounded`.
"""

from collections.abc import Mapping
from typing import Final

from ledger.schema.supply_fields import EXPONENT_MIN, LOT_AMOUNT_MAX, MANTISSA_MAX, Amount

LOT_MILLIONTHS_MAX: Final[int] = LOT_AMOUNT_MAX * 10**-EXPONENT_MIN
"""The largest amount of a lot in one event, in millionths of its unit."""


def millionths(amount: Amount) -> int:
    scale: int = 10 ** (amount.exponent - EXPONENT_MIN)
    return amount.mantissa * scale


def amount_of(count: int, unit: str) -> Amount | None:
    """Converts `count` millionths of `unit` to an `Amount` in canonical form, or None for 0."""
    if count == 0:
        return None
    mantissa, exponent = count, EXPONENT_MIN
    while exponent < 0 and mantissa % 10 == 0:
        mantissa //= 10
        exponent += 1
    return Amount(mantissa, exponent, unit)


def total_of(count: int, unit: str) -> Amount | None:
    """Converts a sum over several lots, in millionths, to an `Amount` for display. A very large sum
    loses decimal places, so rules must not use the result."""
    step = 1
    while count // step > MANTISSA_MAX:
        step *= 10
    return amount_of(count - count % step, unit)


def totals_of(counts: Mapping[str, int]) -> tuple[Amount, ...]:
    """Converts `counts`, each unit's quantity in millionths, to `Amount`s sorted by unit."""
    found = [total_of(counts[unit], unit) for unit in sorted(counts)]
    return tuple([amount for amount in found if amount is not None])


def is_canonical(amount: Amount) -> bool:
    """Returns True if an amount has no trailing zeros after the decimal point."""
    return amount.exponent == 0 or amount.mantissa % 10 != 0


def rounded(mantissa: int, exponent: int, unit: str) -> Amount | None:
    """Rounds `mantissa` × 10^`exponent` down to millionths, so that the parts of a whole, such as
    three doses of 2/3, never add up to more. Returns None for 0."""
    if exponent >= EXPONENT_MIN:
        return amount_of(mantissa * 10 ** (exponent - EXPONENT_MIN), unit)
    divisor = 10 ** (EXPONENT_MIN - exponent)
    # A sender's floating-point arithmetic can turn 3 into 2.9999999999999996.
    return amount_of((mantissa + divisor // 1_000) // divisor, unit)
