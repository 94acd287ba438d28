"""Registering locations and products, and sharing product keys."""

from chain.block import OK, Result
from ledger.ids import organization_owner
from ledger.schema.goods import PRODUCT_SHARE, PartyRegister, ProductRegister, ProductShare
from ledger.supply.queries import items
from tests.ledger.harness import digest
from tests.ledger.supply.harness import COLD, GTIN, SupplyHarness

GLN = "9521141000018"
NEW = "09521141099999"


def registration(gtin: str = NEW, seals: bytes | None = None) -> ProductRegister:
    return ProductRegister(gtin, (2_000, 8_000), 60_000, None, True, None, seals)


def test_a_location_belongs_to_one_organization(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-admin", PartyRegister(GLN)) == OK
    assert items.organization_at(chain.state, GLN) == "pharmacy"
    assert items.organization_at(chain.state, "0" * 13) is None
    for who in ("hospital-admin", "pharmacy-service"):
        assert chain.submit(who, PartyRegister(GLN)) == Result("party.exists", "actions[0].gln")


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
    assert chain.submit("rival-admin", registration()) == OK
    assert chain.submit("manufacturer-admin", registration()) == Result(
        "product.exists", "actions[0].gtin"
    )
    entry = items.product(chain.state, NEW)
    assert entry is not None
    assert (entry.manufacturer, entry.range_mc, entry.holds, entry.recalls) == (
        "rival",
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
