"""Registering locations and products, and sharing product keys."""

import pytest

from chain.block import OK, Result
from client.epcis.keys import KEYS
from ledger.ids import organization_owner
from ledger.schema.goods import PRODUCT_SHARE, PartyRegister, ProductRegister, ProductShare
from ledger.supply.queries import items
from tests.ledger.harness import digest
from tests.ledger.supply.harness import COLD, GTIN, PREFIXES, SupplyHarness

GLN = "9521146000019"
NEW = "09521141099999"


def registration(gtin: str = NEW, seals: bytes | None = None) -> ProductRegister:
    return ProductRegister(gtin, (2_000, 8_000), 60_000, None, True, None, seals)


def test_a_location_belongs_to_one_organization(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-admin", PartyRegister(GLN)) == OK
    assert items.organization_at(chain.state, GLN) == "pharmacy"
    assert items.organization_at(chain.state, "0" * 13) is None
    for who, code in (("hospital", "supply.foreign_prefix"), ("pharmacy", "party.exists")):
        assert chain.submit(f"{who}-service", PartyRegister(GLN)) == Result(code, "actions[0].gln")


def test_administrators_and_services_register(chain: SupplyHarness) -> None:
    for who in ("manufacturer-nurse", "manufacturer-logger", "manufacturer-auditor"):
        assert chain.submit(who, PartyRegister(GLN)) == Result(
            "sender.wrong_kind", "actions[0].type"
        )
        assert chain.submit(who, registration()) == Result("sender.wrong_kind", "actions[0].type")


def test_a_gtin_belongs_to_one_manufacturer(chain: SupplyHarness) -> None:
    assert chain.submit("wholesaler-admin", registration()) == Result(
        "product.not_manufacturer", "actions[0].gtin"
    )
    assert chain.submit("manufacturer-admin", registration()) == OK
    assert chain.submit("rival-admin", registration()) == Result(
        "product.exists", "actions[0].gtin"
    )
    entry = items.product(chain.state, NEW)
    assert entry is not None
    assert (entry.manufacturer, entry.range_mc, entry.holds, entry.recalls) == (
        "manufacturer",
        (2_000, 8_000),
        0,
        (),
    )


def test_the_manufacturer_shares_a_products_key(chain: SupplyHarness) -> None:
    share = ProductShare(COLD, "wholesaler", digest("sealed"))
    assert chain.submit("manufacturer-service", share) == OK
    raw = chain.state.entries[PRODUCT_SHARE.key(COLD, organization_owner("wholesaler"))]
    assert PRODUCT_SHARE.decode(raw).sealed == digest("sealed")
    assert chain.submit("rival-service", share) == Result(
        "supply.not_manufacturer", "actions[0].gtin"
    )
    unknown = ProductShare(NEW, "wholesaler", digest("sealed"))
    assert chain.submit("manufacturer-service", unknown) == Result(
        "supply.unknown_product", "actions[0].gtin"
    )
    nobody = ProductShare(GTIN, "nobody", digest("sealed"))
    assert chain.submit("manufacturer-service", nobody) == Result(
        "product.unknown_organization", "actions[0].organization"
    )
    assert chain.submit("manufacturer-service", registration()) == OK
    keyless = ProductShare(NEW, "wholesaler", digest("sealed"))
    assert chain.submit("manufacturer-service", keyless) == Result(
        "product.no_key", "actions[0].gtin"
    )


@pytest.mark.parametrize("prefix", ["4012345", "9521141"], ids=["a non-member's", "a member's"])
def test_gs1_keys_are_registered_only_under_own_prefixes(chain: SupplyHarness, prefix: str) -> None:
    for action in (PartyRegister(f"{prefix}000014"), registration(f"1{prefix}000011")):
        assert chain.submit("rival-admin", action).code == "supply.foreign_prefix"
    for identifier in KEYS.keys() - {"01"}:
        extension = "0" if identifier in {"00", "8003", "8006"} else ""
        own, foreign = (f"{identifier}/{extension}{each}01" for each in (PREFIXES["rival"], prefix))
        assert chain.commission("rival", foreign).code == "supply.foreign_prefix", foreign
        assert chain.commission("rival", own) == OK
        assert chain.pack("rival", foreign, own).code == "supply.foreign_prefix", foreign


def test_prefix_must_be_at_its_place_in_the_key(chain: SupplyHarness) -> None:
    own = PREFIXES["rival"]
    for action in (PartyRegister(f"0{own}".ljust(13, "0")), registration(own.ljust(14, "0"))):
        assert chain.submit("rival-admin", action).code == "supply.foreign_prefix"
