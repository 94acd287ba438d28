"""Which labels a recall's scope covers."""

import pytest

from ledger.supply.scopes import RecallScope
from tests.ledger.supply.harness import RIVALS, lot, pack

EACH, CASE = "09521141101018", "59521141101013"


@pytest.mark.parametrize(
    ("name", "label", "expected"),
    [
        (f"01/{EACH}", (CASE, None, None), "yes"),
        (f"01/{EACH}", (None, "L1", "1"), "no"),
        (lot("L1", EACH), (CASE, "L1", None), "yes"),
        (lot("L1", EACH), (EACH, "L2", None), "no"),
        (lot("L1", EACH), (EACH, None, "1"), "possibly"),
        (lot("L1", EACH), (None, "L1", None), "possibly"),
        (lot("L1", EACH), (RIVALS, "L1", None), "no"),
        (pack("1", EACH), (EACH, None, "1"), "yes"),
        (pack("1", EACH), (EACH, "1", "2"), "no"),
        (pack("1", EACH), (EACH, "L1", None), "possibly"),
        (pack("1", EACH), (CASE, None, "1"), "no"),
        ("made/1", (None, "1", "1"), "no"),
    ],
)
def test_covers(name: str, label: tuple[str, str, str], expected: str) -> None:
    assert RecallScope([name]).covers(*label) == expected
