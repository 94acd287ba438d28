"""Generated supply chain volumes are deterministic and valid."""

import json
from itertools import count

import pytest

from client.epcis.document import parse_document
from ledger.schema.supply_fields import NAMES_MAX
from testnet.goods import events, names
from testnet.goods.volumes import EVENTS_CAPTURE_MAX, Volumes, rounds

PRODUCT = names.gtin(1)
SMALL = Volumes(lots=2, pallets=3, cases=4, packs=5, dispensed=2)


def summarize(volumes: Volumes, seed: int) -> list[tuple[str, int, int]]:
    """Returns the step, event count and pack count of each round."""
    clock = count(1_700_000_000_000)
    return [
        (
            each.step,
            sum(len(capture.events) for capture in each.captures),
            sum(capture.packs for capture in each.captures),
        )
        for each in rounds(volumes, PRODUCT, seed, lambda: next(clock))
    ]


def test_every_pack_is_delivered_and_some_are_dispensed() -> None:
    assert summarize(SMALL, 7) == 2 * [
        ("commissioning", 1, 60),
        ("packing cases", 12, 60),
        ("packing pallets", 3, 60),
        ("shipping", 3, 60),
        ("receiving", 3, 60),
        ("shipping", 3, 60),
        ("receiving", 3, 60),
        ("unpacking pallets", 3, 60),
        ("unpacking cases", 12, 60),
        ("dispensing", 6, 6),
    ]
    assert SMALL.all_packs == 120


def test_seed_determines_the_goods() -> None:
    def captures_for(seed: int) -> list[object]:
        return [each.captures for each in rounds(SMALL, PRODUCT, seed, lambda: 1_700_000_000_000)]

    assert captures_for(7) == captures_for(7)
    assert captures_for(7) != captures_for(8)


@pytest.mark.parametrize("volumes", [SMALL, Volumes(pallets=1, cases=3, packs=400, dispensed=0)])
def test_every_capture_is_valid_and_fits_in_a_transaction(volumes: Volumes) -> None:
    for each in rounds(volumes, PRODUCT, 7, lambda: 1_700_000_000_000):
        for capture in each.captures:
            assert 1 <= len(capture.events) <= EVENTS_CAPTURE_MAX
            document = json.dumps(events.document(capture.events, 1_700_000_000_000))
            for event in parse_document(document.encode()).events:
                assert len(event.epcs) + len(event.children) <= NAMES_MAX
