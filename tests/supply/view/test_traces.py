"""Histories and traces of items and lots."""

import pytest

from supply.view.answers import traces
from supply.view.answers.histories import history, is_unmeasured, latest_events
from supply.view.answers.traces import trace
from tests.ledger.supply.harness import pack
from tests.supply.view.telling import (
    BAG,
    CASE,
    CASE_2,
    COLD_PACK,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    UNIT_DOSES,
    A,
    B,
    Chain,
    declare_error,
    deliver,
    dispense,
    fill,
    inspect,
    make,
    measure,
    read_logger,
    reading,
    receive,
    ship,
    transform,
    unpack,
)


def levels(chain, name):
    return [(entry.event, entry.level) for entry in chain.ask(history, name)]


@pytest.mark.parametrize("step", [1, -1], ids=["in order", "reversed"])
def test_a_pack_has_the_events_of_its_containers_only_while_it_was_inside(step):
    story = [
        (make(A, B), 0),
        (fill(MAKER, "01:00", CASE, B), None),
        (inspect(MAKER, "01:30", "active", CASE), None),
        (fill(MAKER, "02:00", CASE, A), 0),
        (fill(MAKER, "03:00", CASE_2, CASE), 1),
        (ship(MAKER, "04:00", HOSPITAL, CASE_2), 2),
        (receive(HOSPITAL, "05:00", CASE_2), 2),
        (unpack(HOSPITAL, "06:00", CASE_2), 2),
        (ship(HOSPITAL, "06:30", MAKER, CASE_2), None),
        (unpack(HOSPITAL, "07:00", CASE, B), None),
        (dispense(HOSPITAL, "08:00", A), 0),
        (inspect(HOSPITAL, "09:00", "active", CASE), None),
    ]
    chain = Chain(*[told for told, _ in story][::step])
    expected = [(chain.number(told), level) for told, level in story if level is not None]
    assert levels(chain, A) == expected


def test_a_lot_has_the_events_of_a_container_while_some_of_it_was_inside():
    chain = Chain(
        make((LOT, 10)),
        fill(MAKER, "00:05", CASE, (LOT, 10)),
        *deliver(HOSPITAL, CASE),
        dispense(HOSPITAL, "04:00", (LOT, 10)),
        inspect(HOSPITAL, "05:00", "active", CASE),
    )
    assert levels(chain, LOT) == [(1, 0), (2, 0), (3, 1), (4, 1), (5, 0)]


def test_recordings_and_events_that_are_withdrawn_parked_or_wrong_stay_visible():
    shipping = ship(MAKER, "01:00", HOSPITAL, A)
    chain = Chain(
        make(A),
        shipping,
        dispense(PHARMACY, "02:00", A),
        dispense(HOSPITAL, "03:00", A, binding=False),
        declare_error(shipping, "04:00"),
    )
    chain.park(inspect(MAKER, "05:00", "active", A))
    assert [event for event, _ in levels(chain, A)] == [1, 2, 5, 3, 4, 6]
    assert chain.ask(latest_events, A, 3) == [6, 5, 4]
    assert chain.ask(trace, B) is None


def test_a_logger_that_is_read_after_the_unpacking_counts_for_its_period():
    chain = Chain(
        make(COLD_PACK),
        fill(MAKER, "00:05", CASE, COLD_PACK),
        *deliver(HOSPITAL, CASE),
        unpack(HOSPITAL, "04:00", CASE),
        measure(HOSPITAL, "06:00", CASE, reading("05:00", "06:00", 5)),
    )
    assert chain.ask(is_unmeasured, COLD_PACK)
    logger = read_logger("07:00", CASE, "01:00", "03:00")
    chain.commit(logger)
    assert levels(chain, COLD_PACK)[-1] == (chain.number(logger), 1)
    assert not chain.ask(is_unmeasured, COLD_PACK)


def test_the_parts_of_a_divided_event_show_once():
    whole = bytes(32)
    chain = Chain(
        make(A, B),
        fill(MAKER, "00:05", CASE, A, B),
        ship(MAKER, "01:00", HOSPITAL, CASE, part_of=whole),
        ship(MAKER, "01:00", HOSPITAL, A, part_of=whole),
    )
    assert levels(chain, A) == [(1, 0), (2, 0), (4, 0)]
    assert levels(chain, B) == [(1, 0), (2, 0), (3, 1)]


def test_legs_follow_transformations_without_turning_back():
    job = bytes(32)
    chain = Chain(
        make(A, B),
        *deliver(HOSPITAL, A, B),
        transform("04:00", [A], [], transformation=job),
        transform("04:01", [B], [BAG], transformation=job),
        transform("05:00", [BAG], [(UNIT_DOSES, 5)]),
    )

    def legs(name):
        return [(leg.subject, leg.way, leg.of) for leg in chain.ask(trace, name).legs]

    assert legs(A) == [(A, "itself", 0), (BAG, "outcome", 0), (UNIT_DOSES, "outcome", 1)]
    assert legs(UNIT_DOSES) == [
        (UNIT_DOSES, "itself", 0),
        (BAG, "origin", 0),
        (A, "origin", 1),
        (B, "origin", 1),
    ]


def test_too_many_inputs_mark_the_trace_as_cut():
    packs = [pack(str(serial)) for serial in range(traces.LEGS_MAX)]
    chain = Chain(make(*packs), *deliver(HOSPITAL, *packs), transform("04:00", packs, [BAG]))
    found = chain.ask(trace, BAG)
    assert (len(found.legs), found.cut, found.after) == (traces.LEGS_MAX, True, None)


@pytest.mark.parametrize(("readings", "size"), [(1, traces.STEPS_MAX), (64, 65)])
def test_pages_have_each_event_once(readings, size):
    period = [reading("01:00", "01:01", 5)] * readings
    events = [measure(MAKER, "02:00", A, *period) for _ in range(size + 5)]
    chain = Chain(make(A))
    chain.park(*events)
    first = chain.ask(trace, A)
    assert (len(first.legs[0].entries), first.cut, first.after) == (size, True, size)
    rest = chain.ask(trace, A, first.after)
    assert [entry.event for entry in rest.legs[0].entries] == list(range(size + 1, size + 7))
    assert (rest.cut, rest.after) == (False, None)
