"""Needs, offers and shortages."""

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from ledger.schema.stock import NOTICE, NOTICE_END, NoticeKind
from ledger.schema.supply_fields import Amount
from ledger.state import decoded
from tests.ledger.supply.harness import SupplyHarness, lot, pack
from tests.ledger.supply.stock_harness import SMALL, notice, register_group

PRODUCT = f"01/{SMALL}"


def stored_counts(chain: SupplyHarness) -> tuple[int, int]:
    """Returns the number of notices, and the number of entries in their index."""
    return len(list(NOTICE.scan(chain.state))), len(list(NOTICE_END.scan(chain.state)))


def test_a_notice_is_replaced_or_ended_only_by_its_member(chain: SupplyHarness) -> None:
    register_group(chain)
    for count in (5, 8):
        assert chain.submit("hospital-nurse", notice(chain, "need", PRODUCT, count)).ok
    entry = NOTICE.get(decoded(chain.state), "hospital", "need", PRODUCT)
    assert entry is not None
    assert entry.quantity == Amount(8, 0, "")
    assert stored_counts(chain) == (1, 1)

    ending = replace(notice(chain, "need", PRODUCT), until_ms=None)
    assert chain.submit("pharmacy-nurse", ending).code == "notice.unknown"
    assert chain.submit("hospital-nurse", ending).ok
    assert stored_counts(chain) == (0, 0)


@pytest.mark.parametrize(
    ("who", "kind", "subject"),
    [
        ("manufacturer", "shortage", PRODUCT),
        ("regulator", "shortage", PRODUCT),
        ("hospital", "offer", lot("L1", SMALL)),
    ],
)
def test_a_notice_needs_no_stock(
    chain: SupplyHarness, who: str, kind: NoticeKind, subject: str
) -> None:
    register_group(chain)
    assert chain.submit(f"{who}-admin", notice(chain, kind, subject, days=90)).ok


def test_bad_notices_are_rejected_and_change_nothing(chain: SupplyHarness) -> None:
    register_group(chain)
    for who, action, code in (
        ("hospital", notice(chain, "shortage", PRODUCT), "notice.not_permitted"),
        ("rival", notice(chain, "shortage", PRODUCT), "notice.not_permitted"),
        ("hospital", notice(chain, "need", PRODUCT, days=3_650), "notice.wrong_end"),
        ("hospital", notice(chain, "need", PRODUCT, days=0), "notice.wrong_end"),
        ("hospital", notice(chain, "need", PRODUCT, None), "notice.no_quantity"),
        ("hospital", notice(chain, "need", "01/09521141019993"), "notice.unknown_goods"),
        ("hospital", notice(chain, "need", pack("1", SMALL)), "notice.unknown_goods"),
    ):
        assert chain.submit(f"{who}-admin", action).code == code, action
    for text in ("\x1b[2J", "a\u202eb", "two\nlines"):
        with pytest.raises(InvalidMessage, match=r"text\.unclear"):
            chain.submit("hospital-admin", replace(notice(chain, "need", PRODUCT), text=text))
    assert stored_counts(chain) == (0, 0)
