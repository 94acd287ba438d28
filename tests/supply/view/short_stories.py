"""Short histories, with what the hospital's scanner refuses, who is blamed and what a recall lists.

They hold in any order of the commits.
"""

from typing import NamedTuple

from supply.view.facts import Limits
from tests.ledger.supply.harness import COLD, GTIN, pack
from tests.supply.view.asking import codes_of_scan, listed, objections
from tests.supply.view.telling import (
    BAG,
    CASE,
    CASE_2,
    HOSPITAL,
    HOUR_MS,
    LOT,
    MAKER,
    PHARMACY,
    UNIT_GTIN,
    WHOLESALER,
    A,
    B,
    Chain,
    administer,
    declare_error,
    dispense,
    fill,
    make,
    measure,
    reading,
    receive,
    register,
    ship,
    take_in,
    transform,
    unpack,
)
from tests.support.randomness import rng

COLD_1, COLD_2, KIT = pack("C", COLD), pack("D", COLD), pack("K", UNIT_GTIN)
PRODUCTS = (
    register(GTIN),
    register(UNIT_GTIN),
    register(COLD, limits=Limits(2_000, 8_000, HOUR_MS // 2)),
)


class ShortStory(NamedTuple):
    """`recalled` has the indexes of the events that a recall of LOT lists."""

    entries: tuple
    approved: tuple = ()
    refused: tuple = ()
    blamed: tuple = ()
    recalled: tuple = ()
    products: tuple = PRODUCTS


def warm(start, end):
    return {"readings": (reading(start, end, 20),)}


_WITHDRAWN_DOSE = dispense(HOSPITAL, "02:00", A)

SHORT_STORIES = {
    "a delivery was warm for too long": ShortStory(
        (
            make(A, COLD_1, COLD_2),
            fill(MAKER, "01:00", CASE, A, COLD_1),
            ship(MAKER, "02:00", HOSPITAL, CASE, COLD_2),
            receive(HOSPITAL, "03:00", CASE, COLD_2, **warm("02:20", "03:00")),
        ),
        approved=(A,),
        refused=(COLD_1, COLD_2),
    ),
    "warm periods add up across containers": ShortStory(
        (
            make(COLD_1, COLD_2),
            fill(MAKER, "01:00", CASE, COLD_1, COLD_2),
            measure(MAKER, "02:00", CASE, reading("01:40", "02:00", 20)),
            fill(MAKER, "03:00", CASE_2, COLD_1),
            ship(MAKER, "04:00", HOSPITAL, CASE_2, COLD_2),
            receive(HOSPITAL, "05:00", CASE_2, **warm("04:40", "05:00")),
            receive(HOSPITAL, "06:00", COLD_2),
        ),
        approved=(COLD_2,),
        refused=(COLD_1,),
    ),
    "a logger is read after a pack has left": ShortStory(
        (
            make(COLD_1, COLD_2),
            fill(MAKER, "01:00", CASE, COLD_1, COLD_2),
            ship(MAKER, "02:00", HOSPITAL, CASE),
            unpack(HOSPITAL, "03:00", CASE, COLD_1),
            measure(HOSPITAL, "04:00", CASE, reading("02:20", "04:00", 20)),
        ),
        refused=(COLD_1, COLD_2),
    ),
    "the wrong pack was reported": ShortStory(
        (
            make(A, B),
            ship(MAKER, "01:00", HOSPITAL, A, B),
            _WITHDRAWN_DOSE,
            declare_error(_WITHDRAWN_DOSE, "03:00"),
            dispense(HOSPITAL, "04:00", B),
        ),
        approved=(A,),
        refused=(B,),
        recalled=(4,),
    ),
    "a kit is given": ShortStory(
        (
            make(A, KIT),
            fill(MAKER, "01:00", KIT, A),
            ship(MAKER, "02:00", HOSPITAL, KIT),
            administer("03:00", KIT),
        ),
        refused=(A, KIT),
        recalled=(3,),
    ),
    "a compounded bag is given": ShortStory(
        (
            make(A, COLD_1, (LOT, 9)),
            ship(MAKER, "01:00", HOSPITAL, COLD_1, (LOT, 5)),
            transform("02:00", (COLD_1, (LOT, 1)), (BAG,)),
            administer("03:00", BAG),
        ),
        refused=(A, COLD_1, BAG),
        recalled=(3,),
    ),
    "an import is sold abroad": ShortStory(
        (
            take_in(HOSPITAL, A, B),
            fill(HOSPITAL, "01:00", CASE, A, B, vouched=True),
            ship(HOSPITAL, "02:00", HOSPITAL, CASE, vouched=True),
            receive(HOSPITAL, "03:00", CASE),
            ship(HOSPITAL, "04:00", None, A),
        ),
        approved=(B,),
        refused=(A,),
        recalled=(4,),
        products=(),
    ),
    "an export comes back": ShortStory(
        (
            make(A, B),
            ship(MAKER, "01:00", None, A, B),
            ship(HOSPITAL, "02:00", HOSPITAL, A, vouched=True),
            receive(HOSPITAL, "03:00", A),
        ),
        approved=(A,),
        refused=(B,),
        recalled=(1,),
    ),
    "a stranger sells a copy": ShortStory(
        (
            make(A, B),
            ship(MAKER, "01:00", HOSPITAL, A, B),
            ship(WHOLESALER, "02:00", PHARMACY, A),
            dispense(PHARMACY, "03:00", A),
        ),
        approved=(A, B),
        blamed=((PHARMACY, "not_custodian"), (WHOLESALER, "not_custodian")),
        recalled=(3,),
    ),
    "a pack is sold twice": ShortStory(
        (
            make(A, B),
            ship(MAKER, "01:00", WHOLESALER, A, B),
            ship(WHOLESALER, "02:00", HOSPITAL, A, B),
            ship(WHOLESALER, "03:00", PHARMACY, A),
        ),
        approved=(B,),
        refused=(A,),
        blamed=((WHOLESALER, "not_custodian"),),
    ),
    "a pack is dispensed twice": ShortStory(
        (
            make(A, B),
            ship(MAKER, "01:00", HOSPITAL, A, B),
            dispense(HOSPITAL, "02:00", A),
            dispense(HOSPITAL, "03:00", A),
        ),
        approved=(B,),
        refused=(A,),
        blamed=((HOSPITAL, "final"),),
        recalled=(2, 3),
    ),
}


def short_stories():
    for title, story in SHORT_STORIES.items():
        chain = Chain(*rng.sample(story.entries, len(story.entries)), products=story.products)
        chain.assert_equals_fold()
        names = (*story.approved, *story.refused)
        refused = {name for name in names if codes_of_scan(chain, HOSPITAL, name)}
        if refused != set(story.refused):
            yield title, "refused", refused
        blamed = {(member, code) for member, code, _, blames in chain.ask(objections) if blames}
        if blamed != set(story.blamed):
            yield title, "blamed", blamed
        recalled = chain.ask(listed, LOT).keys()
        if recalled != {chain.number(story.entries[index]) for index in story.recalled}:
            yield title, "recalled", recalled
