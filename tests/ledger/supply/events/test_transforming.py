"""Transformations need all inputs, make only the sender's products, and cannot evade a recall."""

import pytest

from chain.block import OK, Result
from ledger.schema.supply_fields import LotFacts
from ledger.supply.queries import items as queries
from tests.ledger.supply.harness import (
    COLD,
    RIVALS,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)

PACKS = tuple(pack(str(number)) for number in range(3))
MADE = pack("made", COLD)


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    assert (
        chain.commission("manufacturer", *PACKS, quantities=quantities((lot(), 5, 0, "KGM"))) == OK
    )
    return chain


def mix(
    chain: SupplyHarness, *items: str, who: str = "manufacturer", into: str = MADE, **fields: object
) -> Result:
    event = chain.event(
        "transformation", None, "commissioning", items, outputs=groups([into]), **fields
    )
    return chain.capture(who, event)


def test_consumes_inputs_and_commissions_outputs(made: SupplyHarness) -> None:
    out = quantities((lot(gtin=COLD), 3, 0, "LTR"))
    used = quantities((lot(), 25, -1, "KGM"))
    facts = LotFacts("L1", None)
    assert mix(made, *PACKS[:2], quantities=used, output_quantities=out, lot=facts) == OK
    assert made.custody(PACKS[0]).status == "consumed"
    assert made.custody(MADE).custodian == "manufacturer"
    assert [(place, each.pieces) for place, each in queries.holders(made.state, lot(), 9)] == [
        ("manufacturer", 1),
        ("manufacturer!consumed", 2),
    ]
    ((place, holder),) = queries.holders(made.state, lot(gtin=COLD), 9)
    assert (place, holder.pieces, holder.amount) == ("manufacturer", 1, out[0].amount)
    assert made.ship("manufacturer", "hospital", PACKS[0]).code == "supply.final"


def test_inputs_must_be_fully_available(made: SupplyHarness) -> None:
    six = quantities((lot(), 6, 0, "KGM"))
    assert mix(made, quantities=six) == Result(
        "supply.not_enough", "actions[0].quantities[0].amount"
    )
    assert mix(made, quantities=six, output_quantities=six).code == "supply.not_enough"
    assert mix(made, pack("none")).code == "supply.unknown_item"
    assert mix(made, PACKS[0], who="rival", into=pack("1", RIVALS)).code == "supply.not_custodian"


def test_outputs_must_be_the_senders_products(made: SupplyHarness) -> None:
    assert mix(made, PACKS[0], into=pack("1", RIVALS)) == Result(
        "supply.not_manufacturer", "actions[0].outputs[0].names[0]"
    )
    foreign = quantities((lot(gtin=RIVALS), 1, 0, ""))
    assert mix(made, PACKS[0], output_quantities=foreign) == Result(
        "supply.not_manufacturer", "actions[0].output_quantities[0].item_class"
    )
    assert mix(made, PACKS[0], into=PACKS[1]).code == "supply.already_commissioned"


def test_recalled_goods_cannot_be_transformed(made: SupplyHarness) -> None:
    made.hold(PACKS[0])
    assert mix(made, PACKS[0]).code == "supply.quarantined"
    made.recall(lot())
    assert mix(made, PACKS[1]).code == "supply.recalled"
    assert mix(made, quantities=quantities((lot(), 1, 0, "KGM"))).code == "supply.recalled"
