"""Registering locations and products, transferring them, and sharing product keys."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from ledger.ids import organization_owner
from ledger.schema.goods import (
    PRODUCT_SHARE,
    LotAmend,
    PartyRegister,
    ProductRegister,
    ProductShare,
    RegisterAssign,
)
from ledger.supply import lookups
from ledger.wellformed import check_action
from supply.epcis.keys import KEYS
from tests.ledger.harness import digest
from tests.ledger.supply.harness import COLD, GTIN, PREFIXES, SupplyHarness, groups, lot, pack

GLN = "9521146000019"
NEW = "09521141099999"


def registration(gtin: str = NEW, seals: bytes | None = None) -> ProductRegister:
    return ProductRegister(gtin, (2_000, 8_000), 60_000, None, True, None, seals)


def lacked_right(chain: SupplyHarness, member: str, item: str) -> str:
    """Commissions an item. Returns the code of the check that made this a recording, if any."""
    assert chain.commission(member, item) == OK
    assert chain.entry().binding == (not chain.entry().failed_right)
    return chain.entry().failed_right


def test_a_location_belongs_to_one_organization(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-admin", PartyRegister(GLN)) == OK
    assert lookups.organization_at(chain.state, GLN) == "pharmacy"
    assert lookups.organization_at(chain.state, "0" * 13) is None
    assert chain.submit("hospital-service", PartyRegister(GLN)) == Result(
        "supply.foreign_prefix", "actions[0].gln"
    )
    assert chain.submit("pharmacy-service", PartyRegister(GLN)) == OK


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
    entry = lookups.product(chain.state, NEW)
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


@pytest.mark.guarantee("G22", "P21")
@pytest.mark.parametrize("prefix", ["4012345", "9521141"], ids=["a non-member's", "a member's"])
def test_gs1_keys_are_registered_only_under_own_prefixes(chain: SupplyHarness, prefix: str) -> None:
    for action in (PartyRegister(f"{prefix}000014"), registration(f"1{prefix}000011")):
        assert chain.submit("rival-admin", action).code == "supply.foreign_prefix"
    for identifier in KEYS.keys() - {"01"}:
        extension = "0" if identifier in {"00", "8003", "8006"} else ""
        own, foreign = (f"{identifier}/{extension}{each}01" for each in (PREFIXES["rival"], prefix))
        assert lacked_right(chain, "rival", foreign) == "supply.foreign_prefix", foreign
        assert not lacked_right(chain, "rival", own)
        assert chain.pack("rival", foreign, own) == OK
        assert chain.entry().has_foreign_parent, foreign


def test_prefix_must_be_at_its_place_in_the_key(chain: SupplyHarness) -> None:
    own = PREFIXES["rival"]
    for action in (PartyRegister(f"0{own}".ljust(13, "0")), registration(own.ljust(14, "0"))):
        assert chain.submit("rival-admin", action).code == "supply.foreign_prefix"


def test_repeated_registration_replaces_limits_and_keeps_recalls(chain: SupplyHarness) -> None:
    corrected = replace(registration(GTIN), name="Insulin 100 units/mL", group="311041", units=5)
    chain.recall(GTIN)
    assert chain.submit("manufacturer-admin", corrected) == OK
    entry = lookups.product(chain.state, GTIN)
    assert entry is not None
    assert (entry.name, entry.group, entry.units) == ("Insulin 100 units/mL", "311041", 5)
    assert entry.range_mc == (2_000, 8_000)
    assert (len(entry.recalls), entry.seals) == (1, digest("seals"))


def test_key_for_serial_numbers_cannot_be_changed(chain: SupplyHarness) -> None:
    """With another key, a pack would have a second name and could be commissioned twice."""
    assert chain.submit("manufacturer-admin", registration()) == OK
    for gtin in (GTIN, NEW):
        result = chain.submit("manufacturer-admin", registration(gtin, digest("sealed")))
        assert result == Result("product.key_fixed", "actions[0].seals")


@pytest.mark.parametrize("who", ["manufacturer", "regulator"])
def test_product_is_assigned_in_two_steps(chain: SupplyHarness, who: str) -> None:
    assert chain.submit(f"{who}-admin", RegisterAssign(GTIN, "rival")) == OK
    assert chain.submit("manufacturer-admin", registration(GTIN)) == OK
    assert lacked_right(chain, "rival", pack("1")) == "supply.not_manufacturer"
    assert chain.submit("rival-admin", registration(GTIN)).code == "product.key_missing"
    assert chain.submit("manufacturer-admin", ProductShare(GTIN, "rival", digest("sealed"))) == OK
    assert chain.submit("rival-admin", replace(registration(GTIN), packs_expire=False)) == OK

    assert not lacked_right(chain, "rival", pack("1"))
    assert lacked_right(chain, "manufacturer", pack("2")) == "supply.not_manufacturer"
    assert chain.submit("manufacturer-admin", registration(GTIN)).code == "product.exists"
    entry = lookups.product(chain.state, GTIN)
    assert entry is not None
    assert (entry.seals, entry.assignment) == (digest("sealed"), None)
    shares = dict(lookups.product_shares(chain.state, GTIN))
    assert shares[organization_owner("manufacturer")].sealed == digest("seals")


def test_assigned_location_stays_with_its_new_owner(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-admin", PartyRegister(GLN), RegisterAssign(GLN, "hospital")) == OK
    assert lookups.organization_at(chain.state, GLN) == "pharmacy"
    assert chain.submit("wholesaler-admin", PartyRegister(GLN)).code == "supply.foreign_prefix"
    assert chain.submit("hospital-admin", PartyRegister(GLN)) == OK
    assert chain.submit("pharmacy-admin", PartyRegister(GLN)).code == "party.exists"
    assert lookups.organization_at(chain.state, GLN) == "hospital"


@pytest.mark.guarantee("G22")
def test_only_owner_or_regulator_assigns_a_key(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-admin", PartyRegister(GLN)) == OK
    for who, key, to, code in (
        ("rival", GTIN, "rival", "assignment.not_permitted"),
        ("hospital", GLN, "wholesaler", "assignment.not_permitted"),
        ("regulator", GLN, "regulator", "assignment.not_permitted"),
        ("manufacturer", NEW, "rival", "assignment.unknown_key"),
        ("regulator", "0" * 13, "rival", "assignment.unknown_key"),
        ("manufacturer", GTIN, "nobody", "product.unknown_organization"),
    ):
        assert chain.submit(f"{who}-admin", RegisterAssign(key, to)).code == code, (who, key, to)


def test_owner_withdraws_its_own_offer_but_not_a_regulators(chain: SupplyHarness) -> None:
    offer, withdrawal = RegisterAssign(GLN, "hospital"), RegisterAssign(GLN, "pharmacy")
    assert chain.submit("pharmacy-admin", PartyRegister(GLN), offer, withdrawal) == OK
    assert chain.submit("hospital-admin", PartyRegister(GLN)).code == "supply.foreign_prefix"
    assert chain.submit("regulator-admin", offer) == OK
    assert chain.submit("pharmacy-admin", withdrawal).code == "assignment.not_permitted"
    assert chain.submit("hospital-admin", PartyRegister(GLN)) == OK


def test_any_member_registers_its_own_gtin_for_outputs_only(chain: SupplyHarness) -> None:
    unit_dose = f"0{PREFIXES['hospital']}000017"
    dose = pack("1", unit_dose)
    assert chain.submit("hospital-admin", registration(unit_dose)) == OK

    repacking = chain.event("transformation", None, "x", [pack("1")], outputs=groups([dose]))
    assert chain.capture("hospital", repacking) == OK
    assert chain.entry().binding
    assert lacked_right(chain, "hospital", pack("2", unit_dose)) == "supply.not_manufacturer"


def test_only_a_manufacturer_takes_over_another_companys_product(chain: SupplyHarness) -> None:
    assert chain.submit("manufacturer-admin", registration(), RegisterAssign(NEW, "hospital")) == OK
    assert chain.submit("hospital-admin", registration()).code == "product.not_manufacturer"


@pytest.mark.parametrize("text", ["\x1b[2J", "a\nb", "\x9b2J", "\u202eabc", "\t=1"])
def test_names_and_reasons_cannot_contain_control_characters(text: str) -> None:
    for action in (replace(registration(), name=text), LotAmend(lot(), 1, text)):
        with pytest.raises(InvalidMessage, match=r"text\.unclear"):
            check_action(action, "actions[0]")
