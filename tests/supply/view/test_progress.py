"""A recall's progress, its rows of dispensings, and what an acknowledgment answers for."""

import pytest
from msgspec.structs import replace

from supply.view.answers.dispensings import given_by
from supply.view.answers.progress import GIVEN, progress_of
from supply.view.answers.progress_cache import ProgressCache
from supply.view.facts import ONE, RecallLift
from supply.view.rules.goods import HERE
from tests.ledger.supply.harness import COLD, GTIN, TAG, lot, pack
from tests.supply.view.telling import (
    BAG,
    CASE,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    TOTE,
    UNIT_GTIN,
    WHOLESALER,
    A,
    B,
    C,
    Chain,
    declare_error,
    deliver,
    dispense,
    event,
    fill,
    make,
    ms,
    recall,
    ship,
    take_in,
    transform,
    unpack,
)

PRODUCT = f"01/{GTIN}"
OTHER_LOT, OTHER_PACK = lot("L2"), pack("Z")
FOREIGN_GTIN = "04012345123456"
BOUGHT, BOUGHT_A = lot("L1", FOREIGN_GTIN), pack("A", FOREIGN_GTIN)


def progress(*story, scope=LOT, by=MAKER):
    opened = recall("12:00", scope, by=by)
    return Chain(*story, opened).ask(progress_of, opened.recall)


def concerns(found):
    return {member: found.concerns(member) for member in found.members}


def rows(chain, opened, member=HOSPITAL, after=(0, "")):
    found = chain.ask(progress_of, opened.recall)
    return chain.ask(given_by, found, member, after, are_exports=False)


@pytest.mark.parametrize("scope", [LOT, PRODUCT, lot("l1")])
def test_each_member_has_its_own_concerns(scope):
    found = progress(
        make(A, B, C, (LOT, 10)),
        *deliver(HOSPITAL, A, B),
        dispense(HOSPITAL, "05:00", A),
        ship(MAKER, "06:00", PHARMACY, (LOT, 4)),
        ship(MAKER, "06:00", None, C),
        scope=scope,
    )
    assert concerns(found) == {
        MAKER: {"held": [LOT], "outgoing": [LOT], "exported": [LOT]},
        HOSPITAL: {"held": [LOT], "dispensed": [LOT]},
        PHARMACY: {"incoming": [LOT]},
    }
    held = {member: own.totals(HERE)[""] // ONE for member, own in found.members.items()}
    assert held == {MAKER: 6, HOSPITAL: 1, PHARMACY: 4}
    assert found.members[HOSPITAL].totals(GIVEN) == {"": ONE}


def test_a_recalled_pack_counts_alone():
    found = progress(make(A, B), ship(MAKER, "01:00", HOSPITAL, A, B), scope=A)
    assert concerns(found) == {HOSPITAL: {"incoming": [A]}, MAKER: {"outgoing": [A]}}


def test_a_pack_that_was_sold_by_lot_is_not_held():
    found = progress(make(A, B), *deliver(HOSPITAL, A, B), dispense(HOSPITAL, "05:00", (LOT, 1)))
    own = found.members[HOSPITAL]
    assert (own.totals(HERE), own.totals(GIVEN)) == ({"": ONE}, {"": ONE})


def test_goods_without_a_lot_are_unclear():
    found = progress(make((PRODUCT, 5), lot_number=""), *deliver(HOSPITAL, (PRODUCT, 5)))
    assert concerns(found) == {HOSPITAL: {"unclear": [PRODUCT]}}


def test_an_importers_recall_counts_only_the_members_that_its_goods_reach():
    opened = recall("12:00", BOUGHT, by=WHOLESALER)
    chain = Chain(
        take_in(WHOLESALER, (BOUGHT, 10)),
        *deliver(PHARMACY, (BOUGHT, 10), sender=WHOLESALER),
        take_in(HOSPITAL, (BOUGHT, 10)),
        dispense(PHARMACY, "05:00", (BOUGHT, 1)),
        dispense(HOSPITAL, "05:00", (BOUGHT, 1)),
        opened,
    )
    found = chain.ask(progress_of, opened.recall)
    assert concerns(found) == {PHARMACY: {"held": [BOUGHT], "dispensed": [BOUGHT]}}
    assert [row.is_certain for row in rows(chain, opened, PHARMACY)] == [True]
    assert [row.is_certain for row in rows(chain, opened, HOSPITAL)] == [False]


def test_an_importers_pack_counts_without_its_shipping():
    story = take_in(WHOLESALER, BOUGHT_A), dispense(HOSPITAL, "05:00", BOUGHT_A)
    assert progress(*story, scope=BOUGHT, by=WHOLESALER).concerns(HOSPITAL) == {
        "dispensed": [BOUGHT]
    }


@pytest.mark.parametrize("scope", [BOUGHT, BOUGHT_A])
def test_both_members_of_a_contested_intake_hold_the_pack(scope):
    story = take_in(WHOLESALER, BOUGHT_A), take_in(HOSPITAL, BOUGHT_A, time="01:00")
    found = progress(*story, scope=scope, by="regulator")
    assert concerns(found) == {WHOLESALER: {"held": [scope]}, HOSPITAL: {"held": [scope]}}


def test_a_successor_answers_for_its_predecessors_patients():
    found = progress(make(A, B), *deliver(HOSPITAL, A, B), dispense(HOSPITAL, "05:00", A))
    assert found.concerns(PHARMACY, predecessors=[HOSPITAL]) == {"dispensed": [LOT]}
    assert found.concerns(PHARMACY, ms("13:00"), [HOSPITAL]) == {}


OPENED = recall("12:00", LOT)
STOCKED = (
    make(A, B, C),
    make(OTHER_PACK, lot_number="L2"),
    *deliver(HOSPITAL, A, B, C, OTHER_PACK),
    dispense(HOSPITAL, "05:00", A),
)
NEWS = {
    "nothing": ((), (), False),
    "a dose": ((), [dispense(HOSPITAL, "06:00", B, sent="14:00")], True),
    "another lot's dose": ((), [dispense(HOSPITAL, "14:00", OTHER_PACK)], False),
    "a packing": (
        [fill(HOSPITAL, "06:00", TOTE, OTHER_PACK), dispense(HOSPITAL, "07:00", TOTE)],
        [fill(HOSPITAL, "06:00", TOTE, B, sent="14:00")],
        True,
    ),
    "an ingredient": (
        [
            transform("06:00", [OTHER_PACK], [BAG], transformation=bytes(32)),
            dispense(HOSPITAL, "07:00", BAG),
        ],
        [transform("05:30", [B], [], transformation=bytes(32), sent="14:00")],
        True,
    ),
    "a further lot": (
        [dispense(HOSPITAL, "06:00", OTHER_PACK)],
        [replace(OPENED, scope=(OTHER_LOT,), committed_ms=ms("14:00"))],
        True,
    ),
    "an unused lot": ((), [replace(OPENED, scope=(OTHER_LOT,), committed_ms=ms("14:00"))], False),
}


@pytest.mark.parametrize(("before", "after", "is_news"), NEWS.values(), ids=NEWS)
def test_an_acknowledgment_answers_only_for_what_was_listed(before, after, is_news):
    found = Chain(*STOCKED, *before, OPENED, *after).ask(progress_of, OPENED.recall)
    assert ("dispensed" in found.concerns(HOSPITAL, ms("13:00"))) == is_news
    assert "dispensed" not in found.concerns(HOSPITAL, ms("15:00"))


ROWS = {
    "a pack": ([dispense(HOSPITAL, "05:00", A)], (LOT, [A], 1, 0, True, False)),
    "a quantity": ([dispense(HOSPITAL, "05:00", (LOT, 2))], (LOT, [], 0, 2, True, False)),
    "a case": (
        [fill(HOSPITAL, "04:00", CASE, A, B), dispense(HOSPITAL, "05:00", CASE)],
        (LOT, [CASE], 2, 0, True, False),
    ),
    "a pack twice": (
        [dispense(HOSPITAL, "05:00", A), dispense(HOSPITAL, "06:00", A)],
        (LOT, [A], 1, 0, True, True),
    ),
    "another's pack": ([dispense(HOSPITAL, "05:00", C)], (LOT, [C], 1, 0, True, True)),
    "after the recall": ([dispense(HOSPITAL, "13:00", A)], (LOT, [A], 1, 0, True, True)),
    "a recording": ([dispense(HOSPITAL, "05:00", A, binding=False)], (LOT, [A], 1, 0, True, True)),
    "an unknown pack": (
        [dispense(HOSPITAL, "05:00", pack("X"))],
        (PRODUCT, [pack("X")], 1, 0, False, True),
    ),
    "another pack's finding": (
        [dispense(HOSPITAL, "05:00", A, OTHER_PACK)],
        (LOT, [A], 1, 0, True, False),
    ),
}


@pytest.mark.parametrize(("story", "expected"), ROWS.values(), ids=ROWS)
def test_a_row_describes_the_goods_and_its_doubts(story, expected):
    made = make(A, B, C, (LOT, 5)), make(OTHER_PACK, lot_number="L2")
    chain = Chain(*made, *deliver(HOSPITAL, A, B, (LOT, 5)), OPENED, *story)
    row = rows(chain, OPENED)[-1]
    described = (row.lot, row.items, row.pieces, row.amount // ONE, row.is_certain, row.is_refused)
    assert described == expected


KIT, DILUENT = pack("K", COLD), pack("W", UNIT_GTIN)
FOUND = {
    "an unknown step": [event(HOSPITAL, "05:00", "other", A, tag=TAG)],
    "an unknown step and pack": [event(HOSPITAL, "05:00", "other", pack("X"), tag=TAG)],
    "a part of an implant": [fill(HOSPITAL, "05:00", OTHER_PACK, A, tag=TAG)],
    "an implant with a new part": [fill(HOSPITAL, "05:00", A, OTHER_PACK, tag=TAG)],
    "the last step of a mixture": [
        transform("05:00", [A], [], transformation=bytes(32)),
        transform("06:00", [], [BAG], transformation=bytes(32), tag=TAG),
    ],
    "an export": [ship(HOSPITAL, "05:00", None, A, tag=TAG)],
    "another product of its kit": [
        make(KIT, DILUENT),
        fill(MAKER, "00:05", KIT, C, DILUENT, kind="association"),
        *deliver(HOSPITAL, KIT),
        dispense(HOSPITAL, "05:00", DILUENT),
    ],
}


@pytest.mark.parametrize("story", FOUND.values(), ids=FOUND)
def test_a_patient_is_found_without_a_dose_of_the_recalled_goods(story):
    made = make(A, C), make(OTHER_PACK, lot_number="L2")
    chain = Chain(*made, *deliver(HOSPITAL, A, OTHER_PACK), *story, OPENED)
    assert {row.event for row in rows(chain, OPENED)} == {chain.number(story[-1])}


def test_a_recalled_pack_is_certain_while_it_is_in_the_dispensed_container():
    opened = recall("12:00", B)
    packing = fill(HOSPITAL, "06:00", TOTE, B, C)
    chain = Chain(*STOCKED, packing, dispense(HOSPITAL, "07:00", TOTE), opened)
    assert [(row.items, row.is_certain) for row in rows(chain, opened)] == [([B], True)]
    chain.commit(unpack(HOSPITAL, "06:30", TOTE, B))
    assert rows(chain, opened) == []


def test_a_page_continues_within_an_event():
    opened = recall("12:00", PRODUCT)
    dose = dispense(HOSPITAL, "06:00", B, OTHER_PACK)
    chain = Chain(*STOCKED, dose, opened)
    following = rows(chain, opened, after=(chain.number(dose), LOT))
    assert [row.lot for row in following] == [OTHER_LOT]


def test_a_lifted_recall_still_lists_its_patients():
    lifted = RecallLift(member=MAKER, committed_ms=ms("13:00"), recall=OPENED.recall)
    assert len(rows(Chain(*STOCKED, OPENED, lifted), OPENED)) == 1


def test_the_cache_follows_new_and_parked_facts():
    chain, cache = Chain(*STOCKED, OPENED), ProgressCache()

    def count_uses():
        return len(chain.ask(cache.progress_of, OPENED.recall).reach.uses)

    first = chain.ask(cache.progress_of, OPENED.recall)
    assert chain.ask(cache.progress_of, OPENED.recall) is first
    dose = dispense(HOSPITAL, "06:00", B)
    chain.commit(dose)
    assert count_uses() == 2
    chain.park(declare_error(dose, "13:00"))
    assert count_uses() == 2
    chain.view.catch_up()
    assert count_uses() == 1
