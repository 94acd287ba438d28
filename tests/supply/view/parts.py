"""Stories about decisions, recalls, devices, units and the terms of lots. Events are committed
in the order of their times, and the decisions in between."""

from chain.types import DAY_MS
from ledger.ids import member_owned
from ledger.supply.events.facts import facts_of
from supply.view.answers.checks import refusal_of
from supply.view.captures import capture_facts
from supply.view.facts import ClaimDecision, EventId, Limits, RecallLift, Strike
from tests.ledger.supply.harness import COLD, GTIN, lot, pack
from tests.supply.view.asking import (
    Expected,
    approved,
    capture_reports,
    findings,
    listed,
    locate,
    not_blamed,
    recall_lists,
    refused,
    stock,
)
from tests.supply.view.telling import (
    BAG,
    CARRIER,
    CASE,
    CASE_2,
    COLD_PACK,
    HOSPITAL,
    HOUR_MS,
    KIT,
    LOT,
    MAKER,
    PHARMACY,
    REGULATOR,
    TOTE,
    UNIT_DOSES,
    UNIT_GTIN,
    VACCINE,
    WHOLESALER,
    A,
    B,
    C,
    Told,
    administer,
    decide,
    declare_error,
    deliver,
    dispense,
    event,
    fill,
    inspect,
    lift,
    make,
    measure,
    ms,
    read_logger,
    reading,
    recall,
    receive,
    register,
    ship,
    take_in,
    take_stock,
    transform,
    unpack,
)

PARTS = {}


def part(title, *entries, expect):
    PARTS[title] = entries, expect


def node_answers(entry, code=None):
    """Whether the node refuses a further entry before its commit."""

    def ask(chain):
        facts = capture_facts(*entry) if isinstance(entry, Told) else [entry]
        refusal = chain.ask(refusal_of, facts)
        return refusal and refusal.code

    return Expected(("node", entry), ask, code)


def lists(scope, certain=0, possible=0):
    def ask(chain):
        found = list(chain.ask(listed, scope).values())
        return found.count(True), found.count(False)

    return Expected(("recall", scope), ask, (certain, possible))


def lies_in(name, *containers):
    return Expected(
        ("containers", name), lambda chain: chain.ask(locate, name)[2], list(containers)
    )


def strike(time, told):
    event_id = capture_facts(*told)[-1].id
    return Strike(member=REGULATOR, committed_ms=ms(time), events=(event_id,))


def decide_claim(time, told, is_upheld):
    claim = {"claimant": told.member, "claim": facts_of(told.action), "is_upheld": is_upheld}
    return ClaimDecision(member=REGULATOR, committed_ms=ms(time), **claim)


PRODUCT = f"01/{GTIN}"
AT_HOSPITAL = (make(A, B), fill(MAKER, "00:01", CASE, A, B), *deliver(HOSPITAL, CASE))
SHARED_LOT = (
    make((LOT, 20)),
    *deliver(HOSPITAL, (LOT, 10)),
    *deliver(PHARMACY, (LOT, 10)),
)

# Quarantines, suspect reports and decisions

part(
    "A quarantine holds a case with its packs",
    *AT_HOSPITAL,
    decide(HOSPITAL, "04:00", "quarantine", CASE),
    given := dispense(HOSPITAL, "05:00", A),
    expect=[
        refused(HOSPITAL, B, "quarantined"),
        capture_reports(given, "quarantined"),
        stock(HOSPITAL, 0, held=1),
        node_answers(decide(HOSPITAL, "06:00", "quarantine", CASE), "quarantine.exists"),
    ],
)
part(
    "A release by an event does not end a quarantine",
    *AT_HOSPITAL,
    decide(HOSPITAL, "04:00", "quarantine", A),
    inspect(HOSPITAL, "05:00", "conformant", A),
    expect=[refused(HOSPITAL, A, "quarantined")],
)
part(
    "One lift ends the member's own quarantine, and the next its report of a problem",
    *AT_HOSPITAL,
    decide(HOSPITAL, "04:00", "quarantine", A),
    inspect(HOSPITAL, "04:30", "damaged", A),
    lift("05:00", A),
    lift("05:01", A),
    expect=[approved(HOSPITAL, A), node_answers(lift("06:00", A), "quarantine.unknown")],
)
part(
    "A holder cannot lift the manufacturer's quarantine",
    *AT_HOSPITAL,
    decide(MAKER, "04:00", "quarantine", A),
    lift("05:00", A),
    expect=[
        refused(HOSPITAL, A, "quarantined"),
        node_answers(lift("06:00", A), "quarantine.unknown"),
        node_answers(decide(REGULATOR, "06:00", "lift", A, organization=MAKER)),
    ],
)
part(
    "A lift does not end a report that is committed after it",
    *AT_HOSPITAL,
    inspect(HOSPITAL, "04:00", "damaged", A),
    lift("05:00", A),
    inspect(MAKER, "00:05", "damaged", A, sent="06:00"),
    expect=[refused(HOSPITAL, A, "quarantined")],
)
part(
    "A lift of a lot does not free a quantity whose report is committed after it",
    *SHARED_LOT,
    inspect(HOSPITAL, "04:00", "damaged", (LOT, 1)),
    lift("05:00", LOT),
    inspect(HOSPITAL, "04:30", "damaged", (LOT, 2), sent="06:00"),
    expect=[stock(HOSPITAL, 7, held=3)],
)
part(
    "A lift of a lot frees the held quantity",
    *SHARED_LOT,
    inspect(HOSPITAL, "04:00", "damaged", (LOT, 1)),
    lift("05:00", LOT),
    expect=[stock(HOSPITAL, 10), node_answers(lift("06:00", LOT), "quarantine.unknown")],
)
part(
    "A quarantine waits for a shipping whose clock is a little ahead",
    make(A),
    ship(MAKER, "04:05", HOSPITAL, A, sent="04:00"),
    decide(HOSPITAL, "04:01", "quarantine", A),
    expect=[refused(HOSPITAL, A, "quarantined")],
)
part(
    "A holder's quarantine of a lot holds only its own goods",
    *SHARED_LOT,
    decide(HOSPITAL, "04:00", "quarantine", LOT),
    given := dispense(HOSPITAL, "05:00", (LOT, 1)),
    expect=[
        refused(HOSPITAL, LOT, "quarantined"),
        approved(PHARMACY, LOT),
        capture_reports(given, "quarantined"),
    ],
)
part(
    "The manufacturer's quarantine of a product holds everyone's goods, and what is made of them",
    *SHARED_LOT,
    transform("03:50", [(LOT, 1)], [BAG]),
    decide(MAKER, "04:00", "quarantine", PRODUCT),
    expect=[refused(HOSPITAL, BAG, "quarantined"), refused(PHARMACY, LOT, "quarantined")],
)
part(
    "A lifted quarantine of a lot still shows in the events of its time",
    *SHARED_LOT,
    decide(MAKER, "04:00", "quarantine", LOT),
    given := dispense(HOSPITAL, "04:30", (LOT, 1)),
    decide(MAKER, "05:00", "lift", LOT),
    later := dispense(HOSPITAL, "05:30", (LOT, 1)),
    expect=[approved(PHARMACY, LOT), capture_reports(given, "quarantined"), capture_reports(later)],
)
part(
    "A holder's suspect report holds a pack until the manufacturer finds it genuine",
    *AT_HOSPITAL,
    decide(HOSPITAL, "04:00", "suspect", A),
    decide(HOSPITAL, "04:01", "suspect", B),
    decide(MAKER, "05:00", "genuine", B),
    expect=[
        refused(HOSPITAL, A, "suspect"),
        approved(HOSPITAL, B),
        stock(HOSPITAL, 1, held=1),
        node_answers(
            decide(MAKER, "06:00", "genuine", A, is_from_quality_unit=False),
            "verification.not_quality_unit",
        ),
    ],
)
part(
    "A regulator's suspect report on a lot ends when that is found genuine",
    *SHARED_LOT,
    decide(REGULATOR, "04:00", "suspect", LOT),
    given := dispense(PHARMACY, "04:30", (LOT, 1)),
    decide(MAKER, "05:00", "genuine", LOT),
    expect=[approved(HOSPITAL, LOT), capture_reports(given, "suspect")],
)
part(
    "A suspect report on a pack that arrives days later stops the reporter's scanner",
    make(A),
    decide(HOSPITAL, "00:05", "suspect", A),
    *deliver(HOSPITAL, A, shipped="3d 00:00", received="3d 04:00"),
    expect=[refused(HOSPITAL, A, "suspect")],
)
WARM = (
    make(COLD_PACK),
    *deliver(HOSPITAL, COLD_PACK),
    read_logger("04:00", COLD_PACK, "00:20", "03:20"),
)
part(
    "The manufacturer releases a pack after an excursion",
    *WARM,
    decide(MAKER, "05:00", "release", COLD_PACK),
    read_logger("06:00", COLD_PACK, "05:10", "05:40"),
    expect=[
        approved(HOSPITAL, COLD_PACK),
        node_answers(decide(MAKER, "07:00", "release", COLD_PACK), "excursion.unknown"),
    ],
)
part(
    "A logger file that arrives after that decision holds the pack again",
    *WARM,
    decide(MAKER, "05:00", "release", COLD_PACK),
    read_logger("04:30", COLD_PACK, "00:00", "04:30", sent="06:00"),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
part(
    "An order to destroy a pack is final",
    *WARM,
    decide(MAKER, "05:00", "condemn", COLD_PACK),
    decide(MAKER, "06:00", "release", COLD_PACK),
    expect=[
        refused(HOSPITAL, COLD_PACK, "excursion"),
        node_answers(decide(MAKER, "07:00", "release", COLD_PACK), "excursion.decided_already"),
    ],
)

# Who may decide

part(
    "A stranger's decisions are refused, and ignored if they were committed anyway",
    *AT_HOSPITAL,
    decide(PHARMACY, "04:00", "quarantine", A),
    decide(PHARMACY, "04:00", "suspect", B),
    expect=[
        approved(HOSPITAL, A),
        approved(HOSPITAL, B),
        node_answers(decide(PHARMACY, "05:00", "quarantine", A), "quarantine.not_permitted"),
        node_answers(decide(HOSPITAL, "05:00", "quarantine", C), "supply.unknown_item"),
        node_answers(decide(PHARMACY, "05:00", "suspect", A)),
        node_answers(decide(REGULATOR, "05:00", "quarantine", A)),
    ],
)
part(
    "A stranger cannot talk a pack into a case that its holder has found damaged",
    make(A, B),
    fill(MAKER, "00:01", CASE, A),
    *deliver(HOSPITAL, CASE, B),
    fill(PHARMACY, "03:40", CASE, B),
    inspect(HOSPITAL, "04:00", "damaged", CASE),
    expect=[refused(HOSPITAL, A, "quarantined"), approved(HOSPITAL, B)],
)
part(
    "A holder cannot decide on an excursion",
    *WARM,
    decide(HOSPITAL, "05:00", "release", COLD_PACK),
    expect=[
        refused(HOSPITAL, COLD_PACK, "excursion"),
        node_answers(decide(HOSPITAL, "06:00", "release", COLD_PACK), "excursion.not_permitted"),
    ],
)

# The refusal of a shipping

part(
    "The node refuses a fresh shipping of recalled goods, unless it returns them",
    *AT_HOSPITAL,
    recall("04:00", LOT),
    expect=[
        node_answers(ship(HOSPITAL, "05:00", PHARMACY, CASE), "supply.recalled"),
        node_answers(ship(HOSPITAL, "05:00", None, A), "supply.recalled"),
        node_answers(ship(HOSPITAL, "05:00", MAKER, CASE, disposition="returned")),
        node_answers(ship(HOSPITAL, "05:00", PHARMACY, CASE, sent="05:11")),
    ],
)
part(
    "It refuses expired, suspect and quarantined goods, and records any other shipping",
    make(A, expires="04:00"),
    make(B, C, lot_number="L2"),
    decide(MAKER, "01:00", "suspect", B),
    decide(MAKER, "01:00", "quarantine", C),
    expect=[
        node_answers(ship(MAKER, "05:00", HOSPITAL, A), "supply.expired"),
        node_answers(ship(MAKER, "05:00", HOSPITAL, B), "supply.suspect"),
        node_answers(ship(MAKER, "05:00", HOSPITAL, C), "supply.quarantined"),
        node_answers(ship(MAKER, "05:00", HOSPITAL, pack("D"))),
    ],
)
part(
    "Only an event that is dated after a recall's commit is found to break it",
    *AT_HOSPITAL,
    recall("05:00", LOT),
    before := dispense(HOSPITAL, "04:00", A, sent="06:00"),
    after := dispense(HOSPITAL, "06:00", B),
    expect=[capture_reports(before), capture_reports(after, "recalled")],
)
part(
    "A recall that was lifted holds nothing",
    *AT_HOSPITAL,
    mistake := recall("05:00", LOT),
    given := dispense(HOSPITAL, "06:00", B),
    RecallLift(member=MAKER, committed_ms=ms("07:00"), recall=mistake.recall),
    expect=[approved(HOSPITAL, A), capture_reports(given)],
)
part(
    "A recall of one pack also stops its case",
    *AT_HOSPITAL,
    recall("05:00", A),
    expect=[
        refused(HOSPITAL, A, "recalled"),
        refused(HOSPITAL, CASE, "recalled"),
        approved(HOSPITAL, B),
    ],
)

# Disputes, claims and successors

SOLD_TWICE = (make(A), *deliver(HOSPITAL, A), ship(MAKER, "04:00", PHARMACY, A))
part(
    "A dispute shows as suspect, and a manufacturer that caused it must leave it to a regulator",
    *SOLD_TWICE,
    expect=[
        refused(HOSPITAL, A, "suspect"),
        node_answers(
            decide(MAKER, "05:00", "genuine", A, has_regulator=True), "verification.own_dispute"
        ),
    ],
)
part(
    "A dispute ends by `genuine`",
    *SOLD_TWICE,
    decide(MAKER, "05:00", "genuine", A),
    expect=[approved(HOSPITAL, A)],
)
part(
    "A dispute ends by a regulator's lift",
    *SOLD_TWICE,
    decide(REGULATOR, "05:00", "lift", A),
    expect=[approved(HOSPITAL, A)],
)
part(
    "A lift also ends the dispute that a later try of an earlier receipt makes",
    *SOLD_TWICE,
    receive(PHARMACY, "04:30", A),
    decide(REGULATOR, "05:00", "lift", A),
    expect=[approved(HOSPITAL, A)],
)
part(
    "A holder's lift does not end a dispute",
    *SOLD_TWICE,
    lift("05:00", A),
    expect=[refused(HOSPITAL, A, "suspect")],
)

OUTSIDE = "09529876001108"
IMPORTED, OTHER_IMPORTED, IMPORTED_LOT = pack("A", OUTSIDE), pack("B", OUTSIDE), lot("L1", OUTSIDE)
CONTESTED = (take_in(PHARMACY, IMPORTED), claimed := take_in(HOSPITAL, IMPORTED, time="01:00"))
part(
    "Of two intakes, the first committed wins",
    *CONTESTED,
    decide_claim("02:00", claimed, False),
    expect=[
        approved(PHARMACY, IMPORTED),
        refused(HOSPITAL, IMPORTED),
        findings(HOSPITAL, "contested"),
        not_blamed(HOSPITAL),
    ],
)
part(
    "An upheld claim strikes the rival's intake",
    *CONTESTED,
    decide_claim("02:00", claimed, True),
    expect=[
        approved(HOSPITAL, IMPORTED),
        refused(PHARMACY, IMPORTED),
        findings(HOSPITAL),
        node_answers(decide_claim("03:00", take_in(WHOLESALER, IMPORTED), True), "claim.unknown"),
    ],
)
part(
    "A regulator strikes a false report, with its hold",
    *AT_HOSPITAL,
    false := inspect(MAKER, "04:00", "damaged", A),
    strike("05:00", false),
    expect=[approved(HOSPITAL, A)],
)
part(
    "A regulator strikes an error declaration",
    make(A),
    sent := ship(MAKER, "00:10", HOSPITAL, A),
    receive(HOSPITAL, "03:30", A),
    withdrawn := declare_error(sent, "04:00"),
    Strike(
        member=REGULATOR,
        committed_ms=ms("05:00"),
        events=(EventId(MAKER, capture_facts(*withdrawn)[0].own_key),),
    ),
    expect=[approved(HOSPITAL, A), findings(HOSPITAL)],
)
part(
    "A struck dose stays on a recall's list",
    *AT_HOSPITAL,
    given := dispense(HOSPITAL, "04:00", A),
    strike("05:00", given),
    expect=[lists(LOT, possible=1)],
)
part(
    "A successor makes the former member's decisions, and no goods move",
    *WARM,
    decide(HOSPITAL, "04:30", "quarantine", COLD_PACK),
    decide(WHOLESALER, "05:00", "release", COLD_PACK, acts_for=(WHOLESALER, MAKER)),
    decide(
        PHARMACY, "05:00", "lift", COLD_PACK, acts_for=(PHARMACY, HOSPITAL), organization=HOSPITAL
    ),
    expect=[stock(HOSPITAL, 1, of=VACCINE), stock(PHARMACY, 0, of=VACCINE)],
)

# Repeats, and slips that blame no one

OF_ANOTHER = {"failed_right": "supply.not_manufacturer"}
part(
    "A wholesaler's file repeats how the manufacturer made and packed its goods",
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    *deliver(WHOLESALER, CASE, shipped="3d 00:00", received="4d 00:00"),
    make(A, B, by=WHOLESALER, sent="9d 00:00").knowing(**OF_ANOTHER),
    fill(WHOLESALER, "00:01", CASE, A, B, sent="9d 00:00"),
    *deliver(HOSPITAL, CASE, sender=WHOLESALER, shipped="9d 00:00", received="9d 04:00"),
    expect=[findings(WHOLESALER), findings(MAKER), stock(HOSPITAL, 2), approved(HOSPITAL, A)],
)
part(
    "Any other commissioning of another member's packs gets a finding, and holds nothing",
    *AT_HOSPITAL,
    unknown := make(C, by=PHARMACY).knowing(**OF_ANOTHER),
    later := make(A, by=PHARMACY, time="05:00").knowing(**OF_ANOTHER),
    other_lot := make(B, by=HOSPITAL, lot_number="L2", time="05:00").knowing(**OF_ANOTHER),
    expect=[
        *(capture_reports(forged, "not_manufacturer") for forged in (unknown, later, other_lot)),
        approved(HOSPITAL, A),
        refused(PHARMACY, C),
    ],
)
part(
    "A sender that reports a shipped pack stolen, or receives its own delivery, is not blamed",
    make(A, B),
    ship(MAKER, "00:10", HOSPITAL, A, B),
    event(MAKER, "01:00", "decommissioning", A, disposition="stolen"),
    receive(MAKER, "01:00", B),
    expect=[
        refused(HOSPITAL, A, "quarantined"),
        findings(MAKER, "not_custodian", "not_receiver"),
        not_blamed(MAKER),
    ],
)
part(
    "Nor is a hospital that sends back an implant, or gives a dose on a date's last evening",
    make(A, B, expires="12:00"),
    *deliver(HOSPITAL, A, B),
    administer("05:00", A),
    ship(HOSPITAL, "06:00", MAKER, A, disposition="returned"),
    administer("18:00", B),
    expect=[findings(HOSPITAL, "final", "expired"), not_blamed(HOSPITAL)],
)

# SSCCs, units and the checks of a lot

part(
    "An unknown SSCC is first filled only by its prefix's owner",
    make(A),
    *deliver(HOSPITAL, A),
    fill(HOSPITAL, "04:00", TOTE, A).knowing(has_foreign_parent=True),
    expect=[findings(HOSPITAL, "foreign_prefix"), lies_in(A)],
)
part(
    "A member can refill another's SSCC that it has been sent",
    *AT_HOSPITAL,
    unpack(HOSPITAL, "04:00", CASE),
    fill(HOSPITAL, "05:00", CASE, A).knowing(has_foreign_parent=True),
    expect=[findings(HOSPITAL), lies_in(A, CASE)],
)
part(
    "A quantity in another unit does not move, but its patient is listed",
    make((LOT, 500, "MLT")),
    *deliver(HOSPITAL, (LOT, 500, "MLT")),
    dispense(HOSPITAL, "04:00", (LOT, 1)),
    expect=[
        stock(HOSPITAL, 500),
        findings(HOSPITAL, "unit_differs"),
        recall_lists(1),
        approved(HOSPITAL, LOT),
    ],
)
part(
    "A lot has the unit that was committed first, whatever its date",
    make((LOT, 500, "MLT"), time="02:00"),
    make((LOT, 7), time="01:00", sent="03:00"),
    expect=[stock(MAKER, 500), findings(MAKER, "unit_differs")],
)
part(
    "Withdrawing a lot's first commissioning frees its unit",
    wrong := make((LOT, 500, "MLT")),
    declare_error(wrong, "01:00"),
    make((LOT, 7), sent="01:01"),
    expect=[stock(MAKER, 7), findings(MAKER)],
)
part(
    "A report in another unit stops the lot",
    make((LOT, 500, "MLT")),
    *deliver(HOSPITAL, (LOT, 500, "MLT")),
    inspect(HOSPITAL, "04:00", "damaged", (LOT, 1, "ZZ")),
    expect=[stock(HOSPITAL, 0, held=500)],
)
part(
    "A second date for a lot holds the new goods",
    make(A, expires="90d 00:00"),
    make(B, expires="99d 00:00"),
    *deliver(HOSPITAL, A, B),
    expect=[
        approved(HOSPITAL, A),
        refused(HOSPITAL, B, "suspect"),
        findings(MAKER, "lot_expiry_differs", "suspect"),
    ],
)
part(
    "A date beyond the shelf life, or a missing one, holds the new goods",
    register(GTIN, packs_expire=True, shelf_life_ms=30 * DAY_MS),
    make(A, expires="90d 00:00"),
    make(B, lot_number="L2"),
    expect=[
        findings(MAKER, "beyond_shelf_life", "no_expiry"),
        refused(MAKER, A),
        refused(MAKER, B),
    ],
)
part(
    "An intake of a product whose manufacturer does not allow that is held",
    take_in(HOSPITAL, A, (LOT, 5)),
    expect=[findings(HOSPITAL, "intake_not_allowed"), stock(HOSPITAL, 0, held=6)],
)
part(
    "An intake of new goods in the manufacturer's own lot is held",
    register(GTIN, allows_intake=True),
    make(A),
    take_in(HOSPITAL, B, time="01:00"),
    take_in(HOSPITAL, C, lot_number="L2"),
    expect=[
        findings(HOSPITAL, "not_manufacturer"),
        refused(HOSPITAL, B, "suspect"),
        approved(HOSPITAL, C),
    ],
)
part(
    "An intake brings back what was exported, and no more",
    make(A, (LOT, 10)),
    ship(MAKER, "00:10", None, A, (LOT, 6)),
    take_in(HOSPITAL, A, (LOT, 8), time="05:00"),
    expect=[approved(HOSPITAL, A), stock(HOSPITAL, 7, held=2), stock(MAKER, 4)],
)
part(
    "A supplier's file repeats how a member made and packed the goods that it exported",
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    ship(MAKER, "5d 00:00", None, CASE),
    take_in(HOSPITAL, A, B, sent="9d 00:00"),
    fill(HOSPITAL, "00:01", CASE, A, B, vouched=True, sent="9d 00:00"),
    ship(HOSPITAL, "9d 00:00", HOSPITAL, CASE, vouched=True),
    receive(HOSPITAL, "9d 08:00", CASE),
    expect=[findings(HOSPITAL), findings(MAKER), stock(HOSPITAL, 2), lies_in(A, CASE)],
)
part(
    "A refused delivery from outside is held",
    take_in(HOSPITAL, IMPORTED),
    ship(HOSPITAL, "01:00", HOSPITAL, IMPORTED, vouched=True),
    event(HOSPITAL, "02:00", "void_shipping", IMPORTED, receiver=HOSPITAL),
    expect=[refused(HOSPITAL, IMPORTED, "quarantined")],
)
part(
    "An exported pack that comes back under another lot is held",
    make(A),
    ship(MAKER, "00:10", None, A),
    take_in(HOSPITAL, A, lot_number="L2", time="05:00"),
    expect=[refused(HOSPITAL, A, "suspect"), findings(HOSPITAL, "lot_differs")],
)
part(
    "No one takes another's goods by an intake, a return or a count",
    *AT_HOSPITAL,
    take_in(PHARMACY, A, time="04:00"),
    receive(PHARMACY, "04:00", B, disposition="returned", vouched=True),
    event(PHARMACY, "04:00", "stock_taking", (LOT, 2), disposition="completeness_verified"),
    expect=[
        approved(HOSPITAL, A),
        approved(HOSPITAL, B),
        stock(HOSPITAL, 2),
        refused(PHARMACY, A),
        refused(PHARMACY, B),
        findings(PHARMACY, "contested"),
    ],
)
part(
    "A count with the action DELETE says that none is left",
    *SHARED_LOT,
    take_stock("05:00", 0),
    expect=[stock(HOSPITAL, 0)],
)

# Amendments and open vials

part(
    "The manufacturer's date replaces all dates of a lot",
    make(A, (LOT, 5), expires="04:00"),
    *deliver(HOSPITAL, A, (LOT, 5)),
    decide(MAKER, "05:00", "amend", LOT, expires_ms=ms("9d 00:00")),
    expect=[
        approved(HOSPITAL, A),
        approved(HOSPITAL, LOT),
        node_answers(
            decide(HOSPITAL, "06:00", "amend", LOT, expires_ms=1), "amendment.not_permitted"
        ),
        node_answers(
            decide(MAKER, "06:00", "amend", lot("L9"), expires_ms=1), "amendment.unknown_lot"
        ),
    ],
)
TWO_IMPORTERS = (
    take_in(HOSPITAL, IMPORTED, expires="01:00"),
    take_in(PHARMACY, OTHER_IMPORTED, expires="01:00"),
)
part(
    "An importer's date replaces only its own",
    *TWO_IMPORTERS,
    decide(HOSPITAL, "02:00", "amend", IMPORTED_LOT, expires_ms=ms("9d 00:00")),
    expect=[approved(HOSPITAL, IMPORTED), refused(PHARMACY, OTHER_IMPORTED, "expired")],
)
part(
    "A regulator's date replaces those of all importers",
    *TWO_IMPORTERS,
    decide(REGULATOR, "02:00", "amend", IMPORTED_LOT, expires_ms=ms("9d 00:00")),
    expect=[approved(HOSPITAL, IMPORTED), approved(PHARMACY, OTHER_IMPORTED)],
)
part(
    "No importer uses a quantity after the date that it has stated itself",
    take_in(PHARMACY, (IMPORTED_LOT, 5), expires="9d 00:00"),
    take_in(HOSPITAL, (IMPORTED_LOT, 5), expires="01:00"),
    expect=[approved(PHARMACY, IMPORTED_LOT), refused(HOSPITAL, IMPORTED_LOT, "expired")],
)
part(
    "A consumed pack gives doses and inputs for 28 days",
    *AT_HOSPITAL,
    transform("05:00", [A], [BAG]),
    in_time := administer("28d 04:00", A, disposition="partially_dispensed"),
    too_late := transform("28d 06:00", [A], ["urn:example:bag:2"]),
    expect=[
        capture_reports(in_time),
        capture_reports(too_late, "final"),
        refused(HOSPITAL, "urn:example:bag:2"),
    ],
)

# Devices, carriers and readings

LOGGER = member_owned(bytes(range(32)), MAKER)
MONITORED = register(COLD, limits=Limits(2_000, 8_000, HOUR_MS, HOUR_MS))
OTHER_COLD = pack("B", COLD)


def associate(member, time, container, action="ADD"):
    return event(
        member,
        time,
        "installing",
        kind="association",
        action=action,
        parent=container,
        devices=(LOGGER,),
    )


def log(time, goods, *readings, **fields):
    return measure(MAKER, time, goods, *(reading(*period, LOGGER) for period in readings), **fields)


LOGGED_CASE = (
    make(COLD_PACK),
    fill(MAKER, "00:01", CASE, COLD_PACK),
    associate(MAKER, "00:05", CASE),
)
part(
    "Readings count for the item that their device is attached to",
    *LOGGED_CASE,
    make(OTHER_COLD),
    fill(MAKER, "00:06", TOTE, CASE, OTHER_COLD),
    *deliver(HOSPITAL, TOTE),
    log("04:00", TOTE, ("00:10", "03:30", 20)),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion"), approved(HOSPITAL, OTHER_COLD)],
)
part(
    "Readings for an instant stand for the time since the one before, and add up",
    *LOGGED_CASE,
    *deliver(HOSPITAL, CASE),
    log("03:40", CASE, ("00:30", "00:30", 5), ("01:10", "01:10", 20)),
    log("03:41", CASE, ("01:40", "01:40", 20)),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
part(
    "One of them alone is within the allowance",
    *LOGGED_CASE,
    *deliver(HOSPITAL, CASE),
    log("03:40", CASE, ("00:30", "00:30", 5), ("01:10", "01:10", 20)),
    expect=[approved(HOSPITAL, COLD_PACK)],
)
part(
    "A single manual reading that is out of range is an excursion",
    make(COLD_PACK),
    *deliver(HOSPITAL, COLD_PACK),
    read_logger("04:00", COLD_PACK, "04:00", "04:00"),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
SILENT_TRIP = (
    MONITORED,
    *LOGGED_CASE,
    *deliver(HOSPITAL, CASE),
    associate(HOSPITAL, "03:35", CASE, "DELETE"),
    unpack(HOSPITAL, "03:40", CASE),
)
part(
    "A device that stays silent for too long holds its goods",
    *SILENT_TRIP,
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
part(
    "Its file, read after the unpacking, ends that hold",
    *SILENT_TRIP,
    log("04:00", CASE, ("00:00", "02:00", 5), ("02:30", "03:30", 5)),
    expect=[approved(HOSPITAL, COLD_PACK), findings(HOSPITAL)],
)
part(
    "A gap inside that file is an excursion",
    *SILENT_TRIP,
    log("04:00", CASE, ("00:00", "01:00", 5), ("02:30", "03:30", 5)),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
part(
    "Readings that another member makes up for the device fill no gap",
    *SILENT_TRIP,
    measure(HOSPITAL, "04:00", CASE, reading("00:00", "03:30", 5, LOGGER)).knowing(
        has_unsigned_readings=True
    ),
    expect=[refused(HOSPITAL, COLD_PACK, "excursion")],
)
part(
    "A device is attached to one item at a time",
    *LOGGED_CASE,
    associate(MAKER, "00:06", CASE_2),
    associate(MAKER, "00:07", CASE_2, "DELETE"),
    expect=[findings(MAKER, "device_attached", "device_not_attached")],
)
part(
    "A carrier's and a regulator's reports about goods on the way count like a holder's",
    make(A, B, C),
    ship(MAKER, "00:10", HOSPITAL, A, B, C),
    inspect(CARRIER, "01:00", "damaged", A),
    inspect(REGULATOR, "01:00", "damaged", B),
    receive(HOSPITAL, "03:30", A, B, C),
    inspect(CARRIER, "04:00", "damaged", C),
    expect=[
        refused(HOSPITAL, A, "quarantined"),
        refused(HOSPITAL, B, "quarantined"),
        approved(HOSPITAL, C),
    ],
)
part(
    "A carrier's report about a quantity stops it where it is on the way to",
    make((LOT, 20)),
    *deliver(PHARMACY, (LOT, 10), received="00:30"),
    *deliver(HOSPITAL, (LOT, 10)),
    inspect(CARRIER, "01:00", "damaged", (LOT, 1)),
    expect=[stock(HOSPITAL, 0, held=10), stock(PHARMACY, 10)],
)
part(
    "A reading of a loose quantity that is out of range is a report of a problem",
    make((VACCINE, 10)),
    *deliver(HOSPITAL, (VACCINE, 10)),
    measure(HOSPITAL, "04:00", (VACCINE, 3), reading("03:50", "03:51", 20)),
    measure(HOSPITAL, "04:10", (VACCINE, 7), reading("04:00", "04:01", 5)),
    expect=[stock(HOSPITAL, 7, held=3, of=VACCINE)],
)

# Packaging levels, cases and kits

CASE_GTIN = "19521141012342"
LABELED_CASE, CASE_LOT = pack("C1", CASE_GTIN), lot("L1", CASE_GTIN)
part(
    "A recall covers the other packaging levels of its lot",
    register(CASE_GTIN),
    *AT_HOSPITAL,
    dispense(HOSPITAL, "04:00", (CASE_LOT, 1)),
    recall("05:00", CASE_LOT),
    expect=[refused(HOSPITAL, A, "recalled"), lists(LOT, certain=1)],
)
part(
    "It does not cover a level that another member has registered",
    register(CASE_GTIN, WHOLESALER),
    *AT_HOSPITAL,
    dispense(HOSPITAL, "04:00", A),
    recall("05:00", CASE_LOT, by=WHOLESALER),
    expect=[approved(HOSPITAL, B), lists(CASE_LOT)],
)
KIT_LOT = lot("K1", COLD)
part(
    "A case with a GTIN is not stock, and its recall covers the lots that it was filled with",
    make(A, B),
    make(KIT, lot_number="K1"),
    fill(MAKER, "00:01", KIT, A),
    *deliver(HOSPITAL, KIT),
    *deliver(PHARMACY, B),
    dispense(PHARMACY, "04:00", B),
    recall("05:00", KIT_LOT),
    expect=[
        stock(HOSPITAL, 0, of=KIT_LOT),
        stock(HOSPITAL, 1),
        refused(HOSPITAL, A, "recalled"),
        lists(KIT_LOT, certain=1),
    ],
)
ASSEMBLED_KIT = (
    make(A, B, C),
    make(KIT, lot_number="K1"),
    fill(MAKER, "00:01", KIT, A, B, kind="association"),
    *deliver(HOSPITAL, KIT, C),
)
part(
    "A dose from a recalled kit gets a finding",
    *ASSEMBLED_KIT,
    recall("04:00", KIT_LOT),
    given := dispense(HOSPITAL, "05:00", A),
    expect=[capture_reports(given, "recalled")],
)
part(
    "Each use of a pack that was ever in a recalled kit is possible",
    *ASSEMBLED_KIT,
    unpack(HOSPITAL, "04:00", KIT),
    dispense(HOSPITAL, "05:00", A),
    dispense(HOSPITAL, "05:00", C),
    recall("06:00", KIT),
    expect=[
        lists(KIT, possible=1),
        lists(KIT_LOT, possible=1),
        refused(HOSPITAL, B, "recalled"),
        stock(HOSPITAL, 1, of=KIT_LOT),
    ],
)

part(
    "A packing with a wrong clock hides no patient from a recall",
    make(A),
    make(KIT, lot_number="K1"),
    *deliver(HOSPITAL, KIT),
    dispense(HOSPITAL, "05:00", KIT),
    fill(MAKER, "900d 00:00", KIT, A, sent="2d 00:00"),
    expect=[lists(LOT, possible=1)],
)

# An importer's recall

part(
    "An importer's recall holds the packs that it vouched for",
    take_in(WHOLESALER, IMPORTED),
    take_in(HOSPITAL, OTHER_IMPORTED),
    *deliver(HOSPITAL, IMPORTED, sender=WHOLESALER),
    recall("05:00", IMPORTED_LOT, by=WHOLESALER),
    expect=[
        refused(HOSPITAL, IMPORTED, "recalled"),
        approved(HOSPITAL, OTHER_IMPORTED),
        node_answers(recall("06:00", IMPORTED_LOT, by=PHARMACY), "recall.not_permitted"),
        node_answers(recall("06:00", IMPORTED_LOT, by=HOSPITAL)),
    ],
)
part(
    "It holds the lot's quantities at each member that its shippings lead to",
    take_in(WHOLESALER, (IMPORTED_LOT, 10)),
    take_in(CARRIER, (IMPORTED_LOT, 10)),
    *deliver(PHARMACY, (IMPORTED_LOT, 5), sender=WHOLESALER),
    *deliver(HOSPITAL, (IMPORTED_LOT, 2), sender=PHARMACY, shipped="04:00", received="04:30"),
    transform("04:40", [(IMPORTED_LOT, 1)], [BAG]),
    recall("05:00", IMPORTED_LOT, by=WHOLESALER),
    expect=[
        refused(HOSPITAL, IMPORTED_LOT, "recalled"),
        refused(HOSPITAL, BAG, "recalled"),
        approved(CARRIER, IMPORTED_LOT),
    ],
)

# Divided events, recordings and unit doses

WHOLE = b"w" * 32
part(
    "The items of a divided event's later part stay in the container that an earlier part lists",
    make(A, B),
    fill(MAKER, "00:01", CASE, A, B),
    ship(MAKER, "00:10", HOSPITAL, CASE, A, part_of=WHOLE),
    ship(MAKER, "00:10", HOSPITAL, B, part_of=WHOLE),
    receive(HOSPITAL, "03:30", CASE, part_of=WHOLE),
    receive(HOSPITAL, "03:30", A, B, part_of=WHOLE),
    expect=[
        lies_in(A, CASE),
        lies_in(B, CASE),
        stock(HOSPITAL, 2),
        findings(MAKER),
        findings(HOSPITAL),
    ],
)
part(
    "The scanner refuses an item that the member's own recording gave out",
    *AT_HOSPITAL,
    dispense(HOSPITAL, "04:00", A, binding=False),
    wrong := dispense(HOSPITAL, "04:00", B, binding=False),
    declare_error(wrong, "05:00"),
    dispense(PHARMACY, "04:00", B, binding=False),
    expect=[refused(HOSPITAL, A), approved(HOSPITAL, B), stock(HOSPITAL, 2), recall_lists(2)],
)
part(
    "A dose that fails a check of rights reports that, and counts for recalls",
    make(A),
    given := dispense(MAKER, "04:00", A).knowing(failed_right="supply.not_dispenser"),
    expect=[capture_reports(given, "not_dispenser"), stock(MAKER, 1), lists(LOT, certain=1)],
)
part(
    "A hospital that has registered its unit doses decides about them",
    register(UNIT_GTIN, HOSPITAL),
    *AT_HOSPITAL,
    transform("05:00", [A], [(UNIT_DOSES, 100)]),
    *deliver(PHARMACY, (UNIT_DOSES, 10), sender=HOSPITAL, shipped="06:00", received="07:00"),
    recall("08:00", UNIT_DOSES, by=HOSPITAL),
    expect=[refused(PHARMACY, UNIT_DOSES, "recalled"), approved(HOSPITAL, B), findings(HOSPITAL)],
)
