"""Packs are commissioned once, by their manufacturer (invariant 7 of docs/ledger.md)."""

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage
from ledger.schema.goods import ProductRegister
from ledger.schema.supply_fields import LotFacts
from ledger.supply.queries import items
from tests.ledger.supply.harness import COLD, GTIN, SupplyHarness, groups, lot, pack, quantities

ONE, TWO = pack("1"), pack("2")
TOTE = "8003/095211430123451001"
DAY_MS = 86_400_000


def test_a_pack_is_commissioned_once(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", ONE, TWO) == OK
    assert chain.commission("manufacturer", TWO, lot="L2") == Result(
        "supply.already_commissioned", "actions[0].items[0].names[0]"
    )
    assert chain.dispense("hospital", ONE).code == "supply.not_custodian"
    assert chain.observe("manufacturer", "decommissioning", ONE) == OK
    assert chain.commission("manufacturer", ONE).code == "supply.already_commissioned"


def test_only_the_registered_manufacturer_commissions_a_gtin(chain: SupplyHarness) -> None:
    field = "actions[0].items[0].names[0]"
    assert chain.commission("rival", ONE) == Result("supply.not_manufacturer", field)
    assert chain.commission("wholesaler", ONE).code == "supply.not_manufacturer"
    unknown = pack("1", "00000000000000")
    assert chain.commission("manufacturer", unknown) == Result("supply.unknown_product", field)


def test_hidden_serial_is_treated_like_any_other(chain: SupplyHarness) -> None:
    hidden = pack("~AAAAAAAAAAAAAAAAAAAAAA")
    assert chain.commission("manufacturer", hidden) == OK
    assert chain.commission("manufacturer", hidden, lot="L2").code == "supply.already_commissioned"


def test_lot_records_its_pieces_and_expiry(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + 5 * DAY_MS
    assert chain.commission("manufacturer", ONE, expires_ms=expires_ms) == OK
    assert chain.commission("manufacturer", TWO) == OK
    entry = items.lot(chain.state, lot())
    assert entry is not None
    assert (entry.gtin, entry.pieces, entry.expires_ms) == (GTIN, 2, expires_ms)
    assert entry.history.events == (1, 2)
    assert chain.commission("manufacturer", pack("3"), expires_ms=expires_ms + 1) == Result(
        "supply.lot_expiry_differs", "actions[0].lot.expires_ms"
    )


def test_expiry_can_be_set_later(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + 5 * DAY_MS
    assert chain.commission("manufacturer", ONE) == OK
    assert chain.commission("manufacturer", TWO, expires_ms=expires_ms) == OK
    assert (
        chain.commission("manufacturer", pack("3"), expires_ms=1).code
        == "supply.lot_expiry_differs"
    )


def test_expiry_cannot_exceed_the_shelf_life(chain: SupplyHarness) -> None:
    made_ms = chain.timestamp_ms
    late = made_ms + 1_000_000_000 + 1
    assert chain.commission("manufacturer", ONE, expires_ms=late, event_time_ms=made_ms) == Result(
        "supply.beyond_shelf_life", "actions[0].lot.expires_ms"
    )
    assert chain.commission("manufacturer", ONE, expires_ms=late - 1, event_time_ms=made_ms) == OK


def test_packs_without_a_lot_belong_to_their_product(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", ONE, lot=None) == OK
    assert chain.custody(ONE).entry.lot == f"01/{GTIN}"
    entry = items.lot(chain.state, f"01/{GTIN}")
    assert entry is not None
    assert entry.pieces == 1


@pytest.mark.parametrize("by", ["commissioning", "a transformation"])
def test_medicine_packs_need_a_lot_and_an_expiry_date(chain: SupplyHarness, by: str) -> None:
    gtin = "09521141000901"
    medicine = ProductRegister(gtin, None, 0, None, True, None, None)
    assert chain.submit("manufacturer-service", medicine) == OK
    assert chain.commission("manufacturer", ONE) == OK
    dated = LotFacts("L7", chain.timestamp_ms + DAY_MS)

    def make(serial: str, facts: LotFacts | None) -> Result:
        packs = [pack(serial, gtin)]
        event = chain.event("object", "ADD", "commissioning", packs, lot=facts)
        if by != "commissioning":
            made = groups(packs)
            event = chain.event("transformation", None, "other", [ONE], outputs=made, lot=facts)
        return chain.capture("manufacturer", event)

    for facts in (None, LotFacts("L7", None)):
        assert make("1", facts) == Result("supply.no_expiry", "actions[0].lot")
    assert make("1", dated) == OK
    # A lot's second event does not have to repeat its expiry date.
    assert by != "commissioning" or make("2", LotFacts("L7", None)) == OK


def test_one_event_may_commission_packs_of_several_products(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", ONE, pack("1", COLD)) == OK
    assert chain.custody(pack("1", COLD)).entry.lot == lot(gtin=COLD)


def test_any_member_can_relabel_a_decommissioned_container(chain: SupplyHarness) -> None:
    assert chain.commission("wholesaler", TOTE, "urn:tote:1", lot=None) == OK
    assert chain.commission("pharmacy", TOTE).code == "supply.already_commissioned"
    assert chain.observe("wholesaler", "decommissioning", TOTE) == OK
    assert chain.commission("pharmacy", TOTE) == OK
    assert chain.custody(TOTE).custodian == "pharmacy"


def test_a_manufacturer_commissions_amounts_without_serials(chain: SupplyHarness) -> None:
    milligrams = quantities((lot(), 25, -1, "MGM"))
    assert chain.commission("manufacturer", quantities=milligrams) == OK
    assert chain.commission("manufacturer", quantities=milligrams) == OK
    ((place, holder),) = items.holders(chain.state, lot(), limit=9)
    assert (place, holder.amount) == ("manufacturer", quantities((lot(), 5, 0, "MGM"))[0].amount)
    field = "actions[0].quantities[0]"
    assert chain.commission("manufacturer", quantities=quantities((lot(), 1, 0, "KGM"))) == Result(
        "supply.unit_differs", f"{field}.amount.unit"
    )
    assert chain.commission("rival", quantities=milligrams) == Result(
        "supply.not_manufacturer", f"{field}.item_class"
    )


def test_lot_amount_is_limited(chain: SupplyHarness) -> None:
    most = quantities((lot(), 10**9, 0, ""))
    assert chain.commission("manufacturer", quantities=most) == OK
    assert chain.commission("manufacturer", quantities=quantities((lot(), 1, -6, ""))) == Result(
        "supply.amount_too_large", "actions[0].quantities[0].amount"
    )
    assert chain.commission(
        "manufacturer", quantities=quantities((lot("L2"), 10**9 + 1, 0, ""))
    ).code == ("supply.amount_too_large")


def test_lot_number_cannot_contain_a_slash_that_would_hide_it_from_recalls(
    chain: SupplyHarness,
) -> None:
    with pytest.raises(InvalidMessage) as caught:
        chain.commission("manufacturer", pack("1"), lot="A/1")
    assert caught.value.field == "actions[0].lot.lot"
    assert chain.commission("manufacturer", pack("1"), lot="A%2F1") == OK
    chain.recall(lot("A%2F1"))
    assert chain.ship("manufacturer", "pharmacy", pack("1")).code == "supply.recalled"
