"""Everyday stories, and what the view must answer after each."""

from typing import NamedTuple

from tests.supply.view.asking import (
    approved,
    capture_reports,
    findings,
    not_blamed,
    recall_lists,
    refused,
    stock,
)
from tests.supply.view.telling import (
    BAG,
    CASE,
    CASE_2,
    CASE_3,
    COLD_PACK,
    HOSPITAL,
    KIT,
    LOT,
    MAKER,
    PHARMACY,
    TOTE,
    UNIT_DOSES,
    VACCINE,
    WHOLESALER,
    A,
    B,
    C,
    administer,
    declare_error,
    deliver,
    dispense,
    event,
    fill,
    inspect,
    lift,
    make,
    read_logger,
    recall,
    receive,
    send_to_ward,
    ship,
    take_stock,
    transform,
    unpack,
    write_off,
)


class Story(NamedTuple):
    """The answers in `as_listed` hold only if the entries are committed in this order. The events
    in `parked` are committed last, and the view has yet to apply them."""

    entries: tuple
    expect: list
    as_listed: list
    parked: list


STORIES = {}


def story(title, *entries, expect, as_listed=(), parked=()):
    STORIES[title] = Story(entries, expect, list(as_listed), list(parked))


# Ordinary work

story(
    "A case is delivered, and a pack is dispensed from it",
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    *deliver(HOSPITAL, CASE),
    dispense(HOSPITAL, "05:00", A),
    expect=[
        stock(HOSPITAL, 1),
        approved(HOSPITAL, B),
        refused(HOSPITAL, A),
        refused(PHARMACY, B),
        findings(MAKER),
        findings(HOSPITAL),
        recall_lists(1),
    ],
)
story(
    "A pack is not collected, goes back to stock, and is dispensed again",
    make(A),
    *deliver(PHARMACY, A),
    dispense(PHARMACY, "05:00", A),
    receive(PHARMACY, "2d 18:40", A, disposition="returned"),
    dispense(PHARMACY, "3d 11:20", A),
    expect=[stock(PHARMACY, 0), findings(PHARMACY), recall_lists(2)],
)
story(
    "A ward gets ten, gives three doses, and returns four",
    make((LOT, 40)),
    *deliver(HOSPITAL, (LOT, 40)),
    send_to_ward("05:00", (LOT, 10)),
    administer("06:40", (LOT, 1)),
    administer("07:40", (LOT, 1)),
    administer("08:40", (LOT, 1)),
    receive(HOSPITAL, "15:00", (LOT, 4), disposition="returned"),
    expect=[stock(HOSPITAL, 34), findings(HOSPITAL), recall_lists(4)],
)
story(
    "A pack goes to a ward in a tote, and is administered",
    make(A, B),
    *deliver(HOSPITAL, A, B),
    fill(HOSPITAL, "04:10", TOTE, A),
    send_to_ward("04:20", TOTE),
    administer("05:00", A),
    expect=[stock(HOSPITAL, 1), findings(HOSPITAL), recall_lists(2)],
)
story(
    "Three patients share a vial, and its rest is destroyed",
    make(A),
    *deliver(HOSPITAL, A),
    *(
        administer(time, A, disposition="partially_dispensed")
        for time in ("05:00", "06:00", "07:00")
    ),
    write_off("15:00", A, step="destroying"),
    expect=[stock(HOSPITAL, 0), findings(HOSPITAL), recall_lists(3)],
)
story(
    "A ward reports its doses from a vial as `dispensing`",
    make(A),
    *deliver(HOSPITAL, A),
    send_to_ward("05:00", A),
    *(
        dispense(HOSPITAL, time, A, disposition="partially_dispensed")
        for time in ("06:00", "07:00")
    ),
    write_off("15:00", A, step="destroying"),
    expect=[stock(HOSPITAL, 0), findings(HOSPITAL), recall_lists(3)],
)
story(
    "A vial is compounded into a bag, which a patient gets",
    make(A),
    *deliver(HOSPITAL, A),
    transform("05:00", [A], [BAG]),
    administer("06:40", BAG),
    expect=[findings(HOSPITAL), recall_lists(1)],
)
story(
    "A hospital repackages a bottle into unit doses under its own GTIN",
    make(A),
    *deliver(HOSPITAL, A),
    transform("05:00", [A], [(UNIT_DOSES, 100)]),
    dispense(HOSPITAL, "06:00", (UNIT_DOSES, 1)),
    expect=[
        stock(HOSPITAL, 99, of=UNIT_DOSES),
        approved(HOSPITAL, UNIT_DOSES),
        findings(HOSPITAL),
        recall_lists(1),
    ],
)
story(
    "The bottle's lot is then recalled",
    make(A),
    *deliver(HOSPITAL, A),
    transform("05:00", [A], [(UNIT_DOSES, 100)]),
    recall("07:00", LOT),
    expect=[refused(HOSPITAL, UNIT_DOSES, "recalled")],
)
story(
    "It does so without the right to that GTIN, so the repackaging is only a recording",
    make(A),
    *deliver(HOSPITAL, A),
    transform("05:00", [A], [(UNIT_DOSES, 100)], binding=False),
    dispense(HOSPITAL, "06:00", (UNIT_DOSES, 1)),
    expect=[refused(HOSPITAL, UNIT_DOSES), findings(HOSPITAL, "not_enough"), recall_lists(1)],
)
story(
    "Ten of 100 never arrive, and the sender voids them",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "03:20", (LOT, 90)),
    event(MAKER, "15:00", "void_shipping", (LOT, 10), receiver=HOSPITAL),
    expect=[stock(HOSPITAL, 90), stock(MAKER, 10), findings(MAKER), findings(HOSPITAL)],
)
story(
    "A sale to an outside customer is voided in part",
    make(A, B),
    *deliver(WHOLESALER, A, B),
    ship(WHOLESALER, "05:00", None, A, B),
    event(WHOLESALER, "06:00", "void_shipping", A),
    expect=[
        stock(WHOLESALER, 1),
        approved(WHOLESALER, A),
        refused(WHOLESALER, B),
        findings(WHOLESALER),
        recall_lists(1),
    ],
)

story(
    "A quantity in a case is received by lot, and used five minutes later",
    make((LOT, 50)),
    fill(MAKER, "00:01", CASE, (LOT, 50)),
    ship(MAKER, "00:10", HOSPITAL, CASE),
    receive(HOSPITAL, "03:30", (LOT, 50)),
    dispense(HOSPITAL, "03:35", (LOT, 5)),
    expect=[stock(HOSPITAL, 45), findings(HOSPITAL)],
)

# Slips

story(
    "A wholesaler ships B, reports A, and corrects that",
    make(A, B),
    *deliver(WHOLESALER, A, B),
    wrong := ship(WHOLESALER, "05:00", HOSPITAL, A),
    receive(HOSPITAL, "08:20", B),
    declare_error(wrong, "10:00"),
    ship(WHOLESALER, "05:00", HOSPITAL, B, sent="10:01"),
    *deliver(PHARMACY, A, sender=WHOLESALER, shipped="11:40", received="15:00"),
    expect=[
        approved(PHARMACY, A),
        approved(HOSPITAL, B),
        not_blamed(WHOLESALER),
        not_blamed(HOSPITAL),
        not_blamed(PHARMACY),
    ],
)
story(
    "A pharmacy scans the wrong pack, and corrects that",
    make(A, B),
    *deliver(PHARMACY, A, B),
    wrong := dispense(PHARMACY, "05:00", A),
    declare_error(wrong, "05:20"),
    dispense(PHARMACY, "05:00", B, sent="05:21"),
    expect=[approved(PHARMACY, A), refused(PHARMACY, B), findings(PHARMACY), recall_lists(1)],
)
story(
    "A shipping is sent again, dated after its receipt",
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    *deliver(HOSPITAL, CASE),
    ship(MAKER, "1d 00:00", HOSPITAL, CASE),
    expect=[
        approved(HOSPITAL, A),
        stock(HOSPITAL, 2),
        findings(HOSPITAL),
        findings(MAKER, "not_custodian"),
    ],
)
story(
    "A tote comes back unreported, and is refilled for another member",
    make(A, B),
    *deliver(WHOLESALER, A, B),
    fill(WHOLESALER, "05:00", TOTE, A),
    *deliver(HOSPITAL, TOTE, sender=WHOLESALER, shipped="05:10", received="08:30"),
    fill(WHOLESALER, "1d 05:00", TOTE, B),
    *deliver(PHARMACY, TOTE, sender=WHOLESALER, shipped="1d 05:10", received="1d 08:30"),
    expect=[
        approved(HOSPITAL, A),
        approved(PHARMACY, B),
        stock(HOSPITAL, 1),
        findings(HOSPITAL),
        findings(WHOLESALER),
    ],
)
story(
    "A hospital lends a pack without reporting the shipping",
    make(A),
    *deliver(HOSPITAL, A),
    receive(PHARMACY, "05:00", A),
    dispense(PHARMACY, "05:20", A),
    expect=[findings(HOSPITAL), recall_lists(1)],
)

# Contradictions

story(
    "A wholesaler sells one serial number to two members",
    make(A),
    *deliver(WHOLESALER, A),
    *deliver(HOSPITAL, A, sender=WHOLESALER, shipped="05:00", received="08:20"),
    *deliver(PHARMACY, A, sender=WHOLESALER, shipped="05:10", received="08:30"),
    dispense(HOSPITAL, "10:00", A),
    dispense(PHARMACY, "10:00", A),
    expect=[
        refused(HOSPITAL, A),
        refused(PHARMACY, A),
        not_blamed(HOSPITAL),
        not_blamed(PHARMACY),
        recall_lists(2),
    ],
)
story(
    "Two counters dispense one serial number, and the earlier event is committed second",
    make(A),
    *deliver(PHARMACY, A),
    dispense(PHARMACY, "05:01", A, sent="05:02"),
    second := dispense(PHARMACY, "05:00", A, sent="05:03"),
    expect=[findings(PHARMACY, "final"), recall_lists(2)],
    as_listed=[capture_reports(second, "final")],
)
story(
    "A destroyed pack is administered",
    make(A),
    *deliver(HOSPITAL, A),
    write_off("04:10", A, step="destroying"),
    administer("05:00", A),
    expect=[findings(HOSPITAL, "final"), recall_lists(1)],
)

# Clocks and very late events

story(
    "A receipt is dated midnight, eight hours before its shipping",
    make((LOT, 100)),
    ship(MAKER, "1d 08:00", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "1d 00:00", (LOT, 100), sent="1d 15:00"),
    expect=[stock(HOSPITAL, 100), findings(HOSPITAL)],
)
story(
    "A receipt is dated midnight, and a count follows",
    make((LOT, 100)),
    ship(MAKER, "1d 08:00", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "1d 00:00", (LOT, 100), sent="1d 15:00"),
    take_stock("2d 00:00", 100),
    expect=[stock(HOSPITAL, 100), findings(HOSPITAL)],
)
story(
    "A shipping is stamped by the evening batch, after its receipt and a dispensing",
    make(A, B),
    ship(MAKER, "18:00", HOSPITAL, A, B),
    receive(HOSPITAL, "14:00", A, B, sent="18:20"),
    dispense(HOSPITAL, "15:00", A, sent="18:21"),
    expect=[stock(HOSPITAL, 1), refused(HOSPITAL, A), findings(HOSPITAL), recall_lists(1)],
)
story(
    "A shipping is stamped after its receipt and the reading of its logger",
    make(COLD_PACK),
    fill(MAKER, "00:01", CASE, COLD_PACK),
    ship(MAKER, "18:00", HOSPITAL, CASE),
    receive(HOSPITAL, "14:00", CASE, sent="18:20"),
    read_logger("14:30", CASE, "10:00", "13:00", sent="18:21"),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion"), findings(HOSPITAL)],
)
story(
    "A receipt that says `conformant` is stamped before its shipping, and damage is found later",
    make(A),
    ship(MAKER, "18:00", HOSPITAL, A),
    receive(HOSPITAL, "14:00", A, disposition="conformant", sent="18:20"),
    inspect(HOSPITAL, "19:00", "damaged", A),
    expect=[stock(HOSPITAL, 0, held=1), findings(HOSPITAL)],
)
story(
    "A shipping is 35 days late",
    make((LOT, 100)),
    receive(HOSPITAL, "03:20", (LOT, 100)),
    administer("1d 00:00", (LOT, 10)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100), sent="35d 00:00"),
    expect=[stock(HOSPITAL, 90), findings(HOSPITAL)],
)
story(
    "A count from before 60 doses is 35 days late",
    make((LOT, 100)),
    *deliver(HOSPITAL, (LOT, 100)),
    administer("2d 00:00", (LOT, 60)),
    take_stock("1d 00:00", 100, sent="36d 00:00"),
    expect=[stock(HOSPITAL, 40)],
)
story(
    "An old commissioning is loaded a day after its packing",
    fill(MAKER, "00:01", CASE, A, B, sent="60d 00:00"),
    make(A, B, sent="61d 00:00"),
    *deliver(HOSPITAL, CASE, shipped="62d 00:00", received="62d 03:20"),
    expect=[approved(HOSPITAL, A), findings(MAKER)],
)

# Holds

story(
    "Ten of 100 arrive broken",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "03:20", (LOT, 90)),
    receive(HOSPITAL, "03:21", (LOT, 10), disposition="damaged"),
    take_stock("05:00", 100),
    expect=[stock(HOSPITAL, 90, held=10), findings(HOSPITAL), findings(MAKER)],
)
DAMAGED_AFTER_RECEIPT = (
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    *deliver(HOSPITAL, CASE),
    receive(HOSPITAL, "03:40", A, disposition="damaged"),
)
story(
    "A case is received, and then one of its packs is scanned as damaged",
    *DAMAGED_AFTER_RECEIPT,
    expect=[
        refused(HOSPITAL, A, "quarantined"),
        approved(HOSPITAL, B),
        stock(HOSPITAL, 1, held=1),
        findings(HOSPITAL),
    ],
)
story(
    "The pharmacist releases that pack again",
    *DAMAGED_AFTER_RECEIPT,
    inspect(HOSPITAL, "05:00", "conformant", A),
    expect=[approved(HOSPITAL, A), stock(HOSPITAL, 2)],
)
story(
    "A case's logger is read after its pack was unpacked",
    make(COLD_PACK),
    fill(MAKER, "00:01", CASE, COLD_PACK),
    *deliver(HOSPITAL, CASE),
    unpack(HOSPITAL, "03:35", CASE),
    read_logger("04:30", CASE, "00:20", "03:20"),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
VACCINE_UNPACKED = (
    make((VACCINE, 100)),
    fill(MAKER, "00:01", CASE, (VACCINE, 100)),
    *deliver(HOSPITAL, CASE),
    unpack(HOSPITAL, "03:35", CASE),
)
THREE_WARM_HOURS = read_logger("04:30", CASE, "00:20", "03:20")
story(
    "A case's logger is read after its quantity was unpacked",
    *VACCINE_UNPACKED,
    THREE_WARM_HOURS,
    expect=[refused(HOSPITAL, VACCINE), stock(HOSPITAL, 0, held=100, of=VACCINE)],
)
story(
    "The same, with the logger's event dated in transit",
    *VACCINE_UNPACKED,
    read_logger("03:20", CASE, "00:20", "03:20", sent="04:30"),
    expect=[refused(HOSPITAL, VACCINE), stock(HOSPITAL, 0, held=100, of=VACCINE)],
)
story(
    "The same, with only half a warm hour",
    *VACCINE_UNPACKED,
    read_logger("04:30", CASE, "00:20", "00:50"),
    expect=[approved(HOSPITAL, VACCINE), stock(HOSPITAL, 100, of=VACCINE)],
)
story(
    "Some of a stopped lot is lent to a pharmacy",
    *VACCINE_UNPACKED,
    THREE_WARM_HOURS,
    *deliver(PHARMACY, (VACCINE, 10), sender=HOSPITAL, shipped="06:00", received="07:00"),
    expect=[refused(PHARMACY, VACCINE), stock(PHARMACY, 0, held=10, of=VACCINE)],
)
story(
    "A person lifts the stop of a lot",
    *VACCINE_UNPACKED,
    THREE_WARM_HOURS,
    lift("09:00", VACCINE),
    expect=[approved(HOSPITAL, VACCINE), stock(HOSPITAL, 100, of=VACCINE)],
)
story(
    "A bag is made from an expired vial",
    make(A, expires="04:10"),
    *deliver(HOSPITAL, A),
    transform("05:00", [A], [BAG]),
    expect=[refused(HOSPITAL, BAG), findings(HOSPITAL, "expired")],
)
story(
    "A bag is made from an expired quantity, in two events of one transformation",
    make((LOT, 5), expires="04:10"),
    *deliver(HOSPITAL, (LOT, 5)),
    transform("05:00", [(LOT, 1)], [], transformation=b"t" * 32),
    transform("05:30", [], [BAG], transformation=b"t" * 32),
    expect=[refused(HOSPITAL, BAG), refused(HOSPITAL, LOT, "expired")],
)
story(
    "A bag is made from an unknown vial",
    make(A),
    *deliver(HOSPITAL, A),
    transform("05:00", [C], [BAG]),
    expect=[refused(HOSPITAL, BAG), findings(HOSPITAL, "unknown_item")],
)
BAG_FROM_WASTE = (
    make(A),
    *deliver(HOSPITAL, A),
    write_off("04:10", A, disposition="damaged"),
    transform("05:00", [A], [BAG]),
)
story(
    "A bag is made from a vial that was written off as damaged",
    *BAG_FROM_WASTE,
    expect=[refused(HOSPITAL, BAG), findings(HOSPITAL, "final")],
)
story(
    "The pharmacist releases that bag",
    *BAG_FROM_WASTE,
    inspect(HOSPITAL, "06:00", "conformant", BAG),
    expect=[approved(HOSPITAL, BAG)],
)
story(
    "A kit has an expired part",
    make(A, expires="04:10"),
    make(KIT, lot_number="K1"),
    fill(MAKER, "00:01", KIT, A),
    *deliver(HOSPITAL, KIT),
    expect=[refused(HOSPITAL, KIT, "expired")],
)
story(
    "A case of expired packs is shipped",
    make(A, expires="04:10"),
    fill(MAKER, "00:01", CASE, A),
    *deliver(WHOLESALER, CASE),
    *deliver(HOSPITAL, CASE, sender=WHOLESALER, shipped="06:40", received="10:00"),
    expect=[findings(WHOLESALER, "expired"), refused(HOSPITAL, A, "expired")],
)

# Counts and missing goods

TWO_OF_THREE_CASES = (
    make((LOT, 150)),
    *(fill(MAKER, "00:01", case, (LOT, 50)) for case in (CASE, CASE_2, CASE_3)),
    ship(MAKER, "00:10", HOSPITAL, CASE, CASE_2, CASE_3),
    receive(HOSPITAL, "03:30", CASE, CASE_2),
)
story(
    "Two of three cases arrive, and are counted as 10 and then as 100",
    *TWO_OF_THREE_CASES,
    take_stock("05:00", 10),
    take_stock("05:05", 100),
    expect=[stock(HOSPITAL, 100, on_the_way=50), findings(HOSPITAL)],
)
story(
    "After those counts the third case arrives, and all is shipped on",
    *TWO_OF_THREE_CASES,
    take_stock("05:00", 10),
    take_stock("05:05", 100),
    receive(HOSPITAL, "1d 09:00", CASE_3),
    ship(HOSPITAL, "1d 10:00", PHARMACY, (LOT, 150)),
    expect=[stock(HOSPITAL, 0), stock(PHARMACY, 0, on_the_way=150), findings(HOSPITAL)],
)
story(
    "A count that is too high does not receive the missing case",
    *TWO_OF_THREE_CASES,
    take_stock("05:00", 110),
    expect=[stock(HOSPITAL, 110, on_the_way=50)],
)
story(
    "A count that is too high does not receive the rest of a short delivery",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "03:20", (LOT, 90)),
    take_stock("05:00", 95),
    expect=[stock(HOSPITAL, 95, on_the_way=10)],
)
story(
    "A count does not receive a delivery for which no receipt is reported",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    take_stock("05:00", 100),
    expect=[stock(HOSPITAL, 100, on_the_way=100), findings(HOSPITAL)],
)
story(
    "110 arrive of an announced 100, and 110 are counted",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "03:30", (LOT, 110)),
    take_stock("05:00", 110),
    expect=[stock(HOSPITAL, 100, held=10)],
)
story(
    "A count is far too low, and is corrected after a dispensing of more than was counted",
    make((LOT, 300)),
    *deliver(HOSPITAL, (LOT, 300)),
    take_stock("05:00", 30),
    dispense(HOSPITAL, "05:10", (LOT, 50)),
    take_stock("05:20", 250),
    expect=[stock(HOSPITAL, 250)],
)
story(
    "A dose from before the first count is reported after it",
    make((LOT, 300)),
    take_stock("05:00", 290),
    dispense(HOSPITAL, "04:50", (LOT, 7), sent="05:10"),
    expect=[stock(HOSPITAL, 290)],
)
SECOND_DELIVERY = (
    make((LOT, 300)),
    *deliver(HOSPITAL, (LOT, 100)),
    ship(MAKER, "04:00", HOSPITAL, (LOT, 200)),
)
for too_many in (110, 1_000):
    counts = (take_stock("05:00", too_many), take_stock("05:05", 100))
    story(
        f"A count of {too_many} is corrected while a delivery is on the way",
        *SECOND_DELIVERY,
        *counts,
        expect=[stock(HOSPITAL, 100, on_the_way=200)],
    )
    story(
        f"A count of {too_many} is corrected, and then a delivery arrives",
        *SECOND_DELIVERY,
        *counts,
        receive(HOSPITAL, "09:00", (LOT, 200)),
        expect=[stock(HOSPITAL, 300), findings(HOSPITAL)],
    )
story(
    "A wholesaler that reports no receipts counts its goods, and sells them on",
    make((LOT, 100)),
    ship(MAKER, "00:10", WHOLESALER, (LOT, 100)),
    event(WHOLESALER, "05:00", "stock_taking", (LOT, 100), disposition="completeness_verified"),
    *deliver(HOSPITAL, (LOT, 100), sender=WHOLESALER, shipped="09:00", received="13:00"),
    expect=[stock(WHOLESALER, 0), stock(HOSPITAL, 100), findings(WHOLESALER)],
)
story(
    "A supplier releases a pack that came back as damaged",
    make(A),
    *deliver(HOSPITAL, A),
    inspect(HOSPITAL, "04:00", "damaged", A),
    *deliver(MAKER, A, sender=HOSPITAL, shipped="05:00", received="09:00"),
    inspect(MAKER, "13:00", "conformant", A),
    *deliver(PHARMACY, A, shipped="17:00", received="21:00"),
    expect=[approved(PHARMACY, A)],
)
story(
    "A hospital finds nothing wrong with a pack that the manufacturer has reported as stolen",
    make(A),
    *deliver(HOSPITAL, A),
    inspect(MAKER, "04:00", "stolen", A),
    inspect(HOSPITAL, "09:00", "conformant", A),
    expect=[refused(HOSPITAL, A)],
)
story(
    "A lot of which only missing goods remain is scanned",
    make((LOT, 100)),
    ship(MAKER, "00:10", HOSPITAL, (LOT, 100)),
    receive(HOSPITAL, "03:20", (LOT, 60)),
    dispense(HOSPITAL, "05:00", (LOT, 60)),
    expect=[refused(HOSPITAL, LOT, "not_received"), stock(HOSPITAL, 0, on_the_way=40)],
)
story(
    "A pack of a missing case is scanned",
    make(A, B),
    fill(MAKER, "00:01", CASE, A),
    fill(MAKER, "00:01", CASE_2, B),
    ship(MAKER, "00:10", HOSPITAL, CASE, CASE_2),
    receive(HOSPITAL, "03:30", CASE),
    expect=[
        approved(HOSPITAL, A),
        refused(HOSPITAL, B, "not_received"),
        stock(HOSPITAL, 1, on_the_way=1),
    ],
)
ONE_OF_151_DAMAGED = (
    make((LOT, 151)),
    *deliver(HOSPITAL, (LOT, 151)),
    inspect(HOSPITAL, "04:00", "damaged", (LOT, 1)),
)
story(
    "A lot of 151 is counted as 0, and counted again",
    *ONE_OF_151_DAMAGED,
    take_stock("05:00", 0),
    take_stock("05:05", 151),
    expect=[stock(HOSPITAL, 150, held=1), findings(HOSPITAL)],
)
story(
    "A lot of 151 is counted as 0, and that count is declared an error",
    *ONE_OF_151_DAMAGED,
    wrong := take_stock("05:00", 0),
    declare_error(wrong, "05:05"),
    expect=[stock(HOSPITAL, 150, held=1), findings(HOSPITAL)],
)
story(
    "Three serialized packs are counted as three",
    make(A, B, C),
    *deliver(HOSPITAL, A, B, C),
    take_stock("05:00", 3),
    expect=[stock(HOSPITAL, 3), findings(HOSPITAL)],
)
story(
    "Three serialized packs are counted as two, and the missing one is written off",
    make(A, B, C),
    *deliver(HOSPITAL, A, B, C),
    take_stock("05:00", 2),
    write_off("05:30", C, disposition="unknown"),
    expect=[stock(HOSPITAL, 2), findings(HOSPITAL, "count_unclear")],
)

# The scanner, while a fact is parked

CASE_UNPACKED = (
    make(A, B, C),
    fill(MAKER, "00:01", CASE, A, B),
    *deliver(HOSPITAL, CASE, C),
    unpack(HOSPITAL, "03:35", CASE),
)
story(
    "A former holder's report about an emptied case is parked",
    *CASE_UNPACKED,
    transform("05:00", [B], [BAG]),
    parked=[inspect(MAKER, "00:05", "damaged", CASE, sent="07:00")],
    expect=[
        refused(HOSPITAL, A, "behind"),
        refused(HOSPITAL, BAG, "behind"),
        approved(HOSPITAL, C),
    ],
)
story(
    "A logger file about an unpacked quantity is parked",
    *VACCINE_UNPACKED,
    parked=[THREE_WARM_HOURS],
    expect=[refused(HOSPITAL, VACCINE, "behind")],
)
story(
    "An error declaration for a shipping is parked",
    make(A),
    wrong := ship(MAKER, "00:10", HOSPITAL, A),
    parked=[declare_error(wrong, "07:00")],
    expect=[refused(HOSPITAL, A, "behind")],
)
story(
    "A stranger's report is parked",
    *CASE_UNPACKED,
    parked=[inspect(PHARMACY, "00:05", "damaged", CASE, A, (LOT, 1), sent="07:00")],
    expect=[approved(HOSPITAL, A)],
)
