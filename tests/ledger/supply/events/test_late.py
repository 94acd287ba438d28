"""A late event is judged as of its time, and never overrides a later one.

See invariant 9 in docs/ledger.md, and ADR 0076.
"""

from itertools import permutations
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.types import DAY_MS
from ledger.schema.goods import DISPENSING, EXPORT, SupplyCapture
from ledger.state import decoded
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.custody import holds_on
from ledger.supply.queries import items
from ledger.supply.queries.alerts import CORRECTED_MS, alerts
from ledger.supply.queries.daily_use import USAGE_DAYS
from ledger.supply.queries.recalled import dispensings
from ledger.supply.timeline import LATE_MS
from tests.ledger.harness import DictState
from tests.ledger.supply.harness import TAG, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    RECALL,
    quarantine,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)

MEMBERS = {"M": "manufacturer", "W": "wholesaler", "H": "hospital", "P": "pharmacy"}
ITEMS = {**{it: pack(it) for it in "abcd"}, "case": "urn:case", "pallet": "urn:pallet"}
DELIVERY = "M shipping case c 5 H, H receiving case c 5"
Story = list[tuple[str, SupplyCapture]]


def begin(chain: SupplyHarness, text: str) -> Story:
    """Gives the manufacturer pack c, 5 bags, and a case with packs a and b and 5 more bags. Returns
    the events in `text`, dated in their order. A number is an amount of bags."""
    at_ms, bags = chain.timestamp_ms - 100, quantities((lot(), 10, 0, ""))
    assert chain.commission("manufacturer", *map(pack, "abc"), quantities=bags, event_time_ms=0).ok
    story = []
    for index, line in enumerate(f"M packing case a b 5, {text}".split(", ")):
        who, step, *words = line.split()
        named = [ITEMS[each] for each in words if each in ITEMS]
        fields: dict[str, Any] = {
            "event_time_ms": at_ms + index,
            "quantities": quantities(*((lot(), int(it), 0, "") for it in words if it.isdigit())),
            "receiver": MEMBERS.get(words[-1]),
            "disposition": next((it for it in words if it.endswith(("ed", "ant"))), None),
            "vouched": "intake" in words,
            "tag": TAG if step in {"dispensing", "administering"} else None,
        }
        if step.endswith("packing"):
            action: Any = "ADD" if step == "packing" else "DELETE"
            event = chain.event("aggregation", action, step, named[1:], parent=named[0], **fields)
        else:
            event = chain.event("object", "OBSERVE", step, named, **fields)
        story.append((MEMBERS[who], event))
    assert chain.capture(*story[0]) == OK
    return story[1:]


def goods(chain: SupplyHarness) -> list[Any]:
    found = [chain.custody(pack(each)) for each in "abc"]
    return [
        [(each.containers, each.custodian, bool(each.shipment), each.status) for each in found],
        [(each.holds, each.entry.uses) for each in found if each.status == "active"],
        items.holders(chain.state, lot(), limit=9),
        [
            sorted(f"{it.pieces} {it.amount}" for _, it in table.scan(chain.state))
            for table in (DISPENSING, EXPORT)
        ],
    ]


CORRECTIONS = (
    "M packing case c 2, M shipping case H, H receiving case",
    "M unpacking case a 2, M shipping case H, H receiving case",
    "M unpacking case a, M shipping case H",
    "M shipping a W, M shipping case H, H receiving case",
    "M packing case c, M shipping case outside",
    "M unpacking case a, M shipping case outside",
    "M unpacking case a, M packing pallet case, M shipping pallet H",
    "M shipping a W, M shipping case H, H unpacking case",
)


@pytest.mark.parametrize(
    "text",
    [
        *CORRECTIONS,
        "M packing case c, M shipping case H, H unpacking case",
        "M shipping case H, H unpacking case, H shipping case M",
        "M packing case c, M unpacking case c, M shipping case H",
        "M shipping c W, W shipping c M, M receiving c, M shipping c H",
        "M shipping c H, H dispensing c dispensed, H receiving c returned",
        "M shipping c H, H dispensing c, H administering c",
        "M shipping c H, H dispensing c, H receiving c returned, H dispensing c",
        "M shipping c H, H dispensing c partially_dispensed, H destroying c",
    ],
)
def test_every_order_of_arrival_gives_the_same_goods(chain: SupplyHarness, text: str) -> None:
    story, results = begin(chain, text), []
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        results.append(goods(chain))
        assert (waiting, results[-1]) == ([], results[0]), [story.index(it) for it in order]


@pytest.mark.parametrize(
    ("text", "order"),
    [
        ("M shipping c W, W shipping c M, M receiving c, M packing pallet c", "3012"),
        ("M shipping case W, W shipping case M, M receiving case, M packing case c", "3012"),
        ("M shipping c outside, M receiving c returned", "10"),
        (
            (
                "M packing pallet a b, M shipping pallet H, H unpacking pallet, "
                "H shipping pallet M, M packing pallet c, M shipping pallet W, H dispensing a"
            ),
            "0134562",
        ),
        ("M shipping c outside, M receiving c returned intake, M shipping c H", "210"),
        (
            (
                "M shipping c outside, M receiving c returned, M packing pallet c, "
                "M unpacking pallet c"
            ),
            "0312",
        ),
        (
            (
                "M shipping c H, H dispensing c, H receiving c returned, H dispensing c, "
                "H receiving c returned"
            ),
            "01432",
        ),
        *(
            (
                (
                    "M shipping c H, H shipping c W, W shipping c M, M receiving c, "
                    "M shipping c H, H receiving c"
                ),
                order,
            )
            for order in ("412035", "451203")
        ),
        (
            (
                "M packing pallet case, M shipping pallet H, H receiving case, H shipping b M, "
                "M receiving b, M shipping b outside"
            ),
            "054123",
        ),
        (
            "M packing pallet c, M unpacking pallet c, M packing pallet c, M packing case pallet",
            "0132",
        ),
        (
            (
                "M packing pallet a, M packing case pallet, M unpacking case pallet, "
                "M packing pallet c"
            ),
            "3210",
        ),
        ("M packing pallet c, M unpacking pallet, M packing pallet c", "021"),
        (
            (
                "M packing pallet c, M shipping pallet H, H receiving pallet, H shipping pallet W, "
                "W unpacking pallet, W shipping c H, H receiving c"
            ),
            "0126345",
        ),
        ("M packing pallet c, M unpacking pallet, M packing pallet c", "210"),
        (
            (
                "M packing pallet a, M shipping pallet W, W receiving pallet, "
                "W shipping pallet M, M receiving pallet, M packing pallet c, "
                "M shipping pallet W, W receiving pallet"
            ),
            "56270134",
        ),
        ("M packing pallet c intake, M shipping pallet intake M, M destroying c", "201"),
    ],
)
def test_events_of_several_trips_may_overtake_each_other(
    chain: SupplyHarness, text: str, order: str
) -> None:
    story = [(who, replace(it, may_wait=not it.vouched)) for who, it in begin(chain, text)]
    start = dict(chain.state.scan(b""))
    assert all(chain.capture(*each).ok for each in story)
    expected, chain.state = goods(chain), DictState(start)
    waiting = [story[int(each)] for each in order]
    for _ in story:
        waiting = [each for each in waiting if not chain.capture(*each).ok]
    assert (waiting, goods(chain)) == ([], expected)


@pytest.mark.parametrize(("scan", "holder"), [("receiving", "wholesaler"), ("storing", "hospital")])
def test_only_a_receipt_of_its_contents_delivers_a_late_case(
    chain: SupplyHarness, scan: str, holder: str
) -> None:
    trips = "M shipping case W, W receiving case, W shipping case H, H shipping case W"
    story = begin(chain, f"{trips}, W {scan} a b")
    assert all(chain.capture(*story[each]).ok for each in (0, 1, 4, 2, 3))
    assert chain.custody(pack("a")).custodian == holder


@pytest.mark.parametrize(("item", "scan"), [("c", "c"), ("case", "case"), ("case", "a b")])
def test_a_declaration_undoes_a_delivery(chain: SupplyHarness, item: str, scan: str) -> None:
    trips = f"M shipping {item} W, W shipping {item} H, H receiving {item}, H shipping {item} P"
    first = "" if item == scan else f"W receiving {item}, "
    trips = trips.replace("W shipping", f"{first}W shipping")
    *story, late, receipt = begin(
        chain, f"{trips}, P receiving {item}, P shipping {item} W, W receiving {scan}"
    )
    story.insert(2 if first else 1, receipt)
    assert all(chain.capture(*each).ok for each in story)
    before = goods(chain)
    assert chain.capture(*late) == OK
    assert chain.custody(ITEMS[item]).custodian == "wholesaler"
    assert chain.declare(*late) == OK
    assert goods(chain) == before


def test_an_earlier_use_of_a_tote_takes_nothing_from_its_holder(chain: SupplyHarness) -> None:
    lies = "M packing pallet a, M unpacking pallet 2, M unpacking pallet c, M shipping pallet P"
    text = f"M shipping c 2 H, {lies}, H receiving pallet, H packing pallet c 2"
    shipping, filling, *thefts, receipt, refill = begin(chain, text)
    assert chain.capture(*shipping) == chain.capture(*refill) == OK
    assert chain.capture(*filling).code == "supply.not_custodian"
    assert chain.capture(*receipt) == chain.capture(*filling) == OK
    before = goods(chain)
    for each in thefts:
        chain.capture(*each)
        assert goods(chain) == before


def test_a_sender_cannot_unpack_what_the_receiver_packed(chain: SupplyHarness) -> None:
    text = "M shipping c H, M unpacking case c, M shipping case H, H packing case c"
    first, theft, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (first, *rest))
    assert chain.capture(*theft).code == "supply.not_custodian"


@pytest.mark.parametrize("opening", ["H unpacking pallet", "H dispensing a"])
def test_goods_that_were_unpacked_with_a_slow_clock_stay(
    chain: SupplyHarness, opening: str
) -> None:
    there = "M packing pallet case, M shipping pallet H"
    back = "H shipping pallet M, M receiving pallet, M shipping case P"
    early, *story, theft = begin(chain, f"{opening}, {there}, {back}")
    story.insert(2, early)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.capture(*theft).code == "supply.not_custodian"


def test_a_case_that_was_opened_before_its_pallet_left_stays_behind(chain: SupplyHarness) -> None:
    text = "M packing pallet case, M shipping a W, M shipping pallet H, H receiving case"
    *honest, theft = begin(chain, text)
    assert all(chain.capture(*each).ok for each in honest)
    assert chain.capture(*theft).code == "supply.not_in_transit"


@pytest.mark.parametrize("text", CORRECTIONS)
def test_a_correction_can_be_reversed_and_has_a_deadline(chain: SupplyHarness, text: str) -> None:
    (who, late), *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in rest)
    before, start = goods(chain), dict(chain.state.scan(b""))
    assert not chain.capture("pharmacy", late).ok
    assert chain.capture(who, late) == OK
    assert goods(chain) != before
    assert chain.declare(who, late) == OK
    assert goods(chain) == before
    chain.state = DictState(start)
    chain.timestamp_ms += LATE_MS
    assert not chain.capture(who, late).ok


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("M shipping c P, M shipping c H, H receiving c", "supply.not_custodian"),
        ("M shipping a P, M shipping case H, H receiving a", "supply.not_custodian"),
        ("M shipping c outside, M shipping c H, H receiving c", "supply.not_custodian"),
        ("W shipping c H, M shipping c H, H receiving c", "supply.not_custodian"),
        ("M packing case pallet, M packing pallet case", "supply.overtaken"),
    ],
)
def test_backdating_changes_no_later_fact(chain: SupplyHarness, text: str, code: str) -> None:
    late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in rest)
    assert chain.capture(*late).code == code


@pytest.mark.parametrize("scan", ["H receiving a", "H receiving case a", "H stocking a"])
def test_a_scanned_pack_cannot_be_taken_back(chain: SupplyHarness, scan: str) -> None:
    for late in ("M unpacking case a", "M unpacking case", "M shipping a P"):
        start = dict(chain.state.scan(b""))
        first, *rest = begin(chain, f"{late}, M shipping case H, H receiving case, {scan}")
        assert all(chain.capture(*each).ok for each in rest)
        chain.capture(*first)
        assert chain.custody(pack("a")).custodian == "hospital", late
        chain.state = DictState(start)


@pytest.mark.parametrize("taking", ["M unpacking case a", "M shipping a H"])
def test_a_postdated_shipping_hides_no_stand_in(chain: SupplyHarness, taking: str) -> None:
    """Otherwise, the sender could release the pack, if necessary after voiding its shipping."""
    story = f"{taking}, H holding a, M shipping case H, H receiving case"
    late, (who, held), *delivery = begin(chain, story)
    assert all(chain.capture(*each).ok for each in delivery)
    assert chain.capture(who, replace(held, stands_for=bytes(32))) == OK
    assert chain.capture(*late).code == "supply.overtaken"


@pytest.mark.parametrize("taking", ["M unpacking case a", "M shipping a H", "M shipping a P"])
@pytest.mark.parametrize("trip", ["H, H receiving case", "W, W shipping case H"])
def test_a_sender_cannot_take_back_a_destroyed_pack(
    chain: SupplyHarness, taking: str, trip: str
) -> None:
    story = f"{taking}, M void_shipping a, H holding a destroyed, M shipping case {trip}"
    story += ", M inspecting a conformant"
    late, voiding, (who, held), *delivery, release = begin(chain, story)
    assert all(chain.capture(*each).ok for each in delivery)
    assert chain.capture(who, replace(held, stands_for=bytes(32))) == OK
    keeper = who if "receiving" in trip else "wholesaler"
    for member, each in (late, voiding, release):
        chain.capture(member, replace(each, may_wait=True))
        found = chain.custody(pack("a"))
        assert (found.custodian, bool(found.holds)) == (keeper, True)


@pytest.mark.parametrize("is_withdrawn", [False, True])
@pytest.mark.parametrize("step", ["inspecting", "storing"])
def test_a_sender_cannot_release_a_pack_that_a_ward_has_reported(
    chain: SupplyHarness, step: str, *, is_withdrawn: bool
) -> None:
    story = f"M shipping a P, H dispensing a, H {step} a damaged, M shipping case W"
    story += ", W shipping case H, M void_shipping a, M inspecting a conformant"
    late, (who, dose), report, *delivery, voiding, release = begin(chain, story)
    for each in (*delivery, (who, replace(dose, binding=False)), report):
        assert chain.capture(*each) == OK
    keeper = who if chain.capture(*late).ok else "wholesaler"
    assert not is_withdrawn or chain.declare(*report) == OK
    for each in (voiding, release):
        chain.capture(*each)
        found = chain.custody(pack("a"))
        assert (found.custodian, bool(found.holds)) == (keeper, True)


def test_a_former_holder_gets_no_pack_by_postdating_a_report(chain: SupplyHarness) -> None:
    story = "M shipping a H, M shipping case W, W receiving case, W shipping case H"
    story += ", H receiving case, H holding a destroyed"
    story += ", W holding a destroyed, W stocking a conformant"
    events = begin(chain, story)
    for who, each in (events[int(it)] for it in "1267345"):
        key = bytes(32) if each.step == "holding" else None
        assert chain.capture(who, replace(each, stands_for=key)) == OK
    chain.capture(*events[0])
    assert chain.custody(pack("a")).custodian == "hospital"


def test_reports_about_received_packs_make_no_late_event_heavy(chain: SupplyHarness) -> None:
    story = "M packing pallet case, M unpacking pallet case, M shipping pallet H"
    story += ", H receiving pallet, H receiving a b" + ", H holding a b" * 17
    first, late, *rest = begin(chain, story)
    assert all(chain.capture(*each).ok for each in (first, *rest))
    assert chain.capture(*late) == OK


@pytest.mark.parametrize("use", ["H dispensing c", "H shipping c P", "H packing pallet c"])
def test_a_receipt_that_is_booked_late_overrides_nothing(chain: SupplyHarness, use: str) -> None:
    shipping, using, receipt = begin(chain, f"M shipping c H, {use}, H receiving c")
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    before = goods(chain)[0]
    assert chain.capture(*using) == OK
    assert goods(chain)[0] != before


def test_backdating_cannot_put_a_container_inside_itself(chain: SupplyHarness) -> None:
    (late,) = begin(chain, "M packing case pallet")
    attaching = chain.event("association", "ADD", "x", [ITEMS["case"]], parent=ITEMS["pallet"])
    assert chain.pack("manufacturer", ITEMS["case"], pack("c")) == OK
    assert chain.capture("manufacturer", attaching) == OK
    assert chain.capture(*late).code == "supply.overtaken"


def test_a_tote_that_came_back_is_emptied_and_filled_by_one_event(chain: SupplyHarness) -> None:
    text = "M shipping case outside, M packing case c, M shipping c P, M shipping case H"
    *first, late, last = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (*first, last, late))


@pytest.mark.parametrize("scan", ["H receiving a", "H stocking a", "H stocking case"])
@pytest.mark.parametrize("lie", ["unpacking pallet", "unpacking pallet case", "shipping case P"])
def test_a_scan_protects_a_case_on_a_pallet(chain: SupplyHarness, lie: str, scan: str) -> None:
    text = f"M packing pallet case, M {lie}, M shipping pallet H, H receiving pallet, {scan}"
    packing, late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (packing, *rest))
    chain.capture(*late)
    assert chain.custody(pack("a")).custodian == "hospital"


@pytest.mark.parametrize(
    "lie", ["shipping a P", "destroying a", "unpacking case", "unpacking case 2", "packing case c"]
)
@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("M shipping case H", "H"),
        ("M shipping case H, H receiving case", "H"),
        ("M shipping case H, H destroying case", "H"),
        ("M shipping case W, W shipping case H", "WH"),
        ("M shipping case W, W shipping case outside", "W"),
        ("M packing pallet case", ""),
    ],
)
def test_a_correction_alerts_those_whose_goods_it_changes(
    chain: SupplyHarness, lie: str, text: str, told: str
) -> None:
    late, *rest = begin(chain, f"M {lie}, {text}")
    assert all(chain.capture(*each).ok for each in (*rest, late))
    if text.endswith(("destroying case", "outside")) and not lie.endswith((" 2", " c")):
        told = f"M{told}"  # The manufacturer learns of packs that come back from such a case.
    for wait_ms, members in ((0, told), (CORRECTED_MS, "")):
        assert [
            (letter, it.subject, it.details)
            for letter, member in MEMBERS.items()
            for it in alerts(chain.state, member, chain.timestamp_ms + wait_ms, 9).alerts
            if it.kind == "shipment.corrected"
        ] == [(each, lot(), ("manufacturer",)) for each in members]


@pytest.mark.parametrize(
    ("text", "member"),
    [
        ("W unpacking case a, W shipping case H, H receiving case", "hospital"),
        ("W unpacking case 2, W shipping case H", "hospital"),
        ("W packing case c, W shipping case H", "wholesaler"),
        ("W packing case 2, W shipping case outside", "wholesaler"),
    ],
)
def test_backdating_takes_nothing_out_of_ones_own_quarantine(
    chain: SupplyHarness, text: str, member: str
) -> None:
    story = begin(chain, f"M shipping case c 2 W, W receiving case c 2, {text}")
    late = story.pop(2)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.submit(f"{member}-admin", quarantine(lot())) == OK
    assert chain.capture(*late).code == ("supply.overtaken" if member == late[0] else "ok")


def is_told(chain: SupplyHarness, member: str) -> bool:
    found = alerts(chain.state, member, chain.timestamp_ms, 99).alerts
    return any(it.kind == "shipment.corrected" for it in found)


def check_sale_is_held(chain: SupplyHarness, who: str, sale: SupplyCapture, told: str) -> None:
    """Checks that goods cannot be sold now, and that an earlier sale does not free them."""
    timely = replace(sale, event_time_ms=chain.timestamp_ms, event=bytes(32))
    assert chain.capture(who, timely).code == "supply.quarantined"
    assert chain.capture(who, sale) == OK
    found = alerts(chain.state, told, chain.timestamp_ms, 99).alerts
    assert ("shipment.corrected", chain.timestamp_ms) in {(it.kind, it.since_ms) for it in found}
    assert chain.declare(who, sale) == OK
    assert chain.capture(who, timely).code == "supply.quarantined"


@pytest.mark.parametrize(
    ("taking", "scan"),
    [
        *((it, "pallet") for it in ("case a", "case", "case 2", "pallet case", "pallet")),
        *((it, "pallet case") for it in ("case a", "case", "case 2")),
    ],
)
@pytest.mark.parametrize("subject", [lot(), ITEMS["case"], ITEMS["pallet"]])
@pytest.mark.parametrize("member", ["hospital", "regulator"])
def test_a_quarantine_follows_goods_that_are_taken_back(
    chain: SupplyHarness, member: str, subject: str, taking: str, scan: str
) -> None:
    *story, sale = begin(
        chain,
        "M packing pallet case, M shipping pallet W, W receiving pallet, "
        f"W unpacking {taking}, W shipping pallet H, H receiving {scan}, "
        f"W shipping {'2' if '2' in taking else 'a'} outside",
    )
    late = story.pop(3)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.submit(f"{member}-admin", quarantine(subject)) == OK
    # Amounts can leave a quarantined container only if it stays with the member that held it.
    stays = (member, subject, scan) == ("hospital", ITEMS["case"], "pallet case")
    if subject == lot() or stays or taking not in {"case", "case 2"}:
        assert chain.capture(*late) == OK
        if member == "hospital" and (subject == lot() or "2" in taking):  # That hold has no date.
            assert chain.capture(*sale).code == "supply.quarantined"
        else:
            check_sale_is_held(chain, *sale, told=member)
    else:
        assert chain.capture(*late).code == "supply.quarantined"


def test_a_manufacturer_does_not_decide_its_own_dispute(chain: SupplyHarness) -> None:
    late, *trip = begin(chain, "M unpacking case a, M shipping case H, H receiving case")
    assert all(chain.capture(*each).ok for each in (*trip, late))
    for who in ("hospital", "manufacturer"):  # The second report must not hide the dispute.
        assert chain.submit(f"{who}-admin", suspect_report(pack("a"), who)) == OK
    seen = [it.kind for it in alerts(chain.state, "regulator", chain.timestamp_ms, 9).alerts]
    for who, code in (("manufacturer", "verification.own_dispute"), ("regulator", "ok")):
        assert chain.submit(f"{who}-admin", verification_request(pack("a"), who)) == OK
        assert chain.submit(f"{who}-admin", verification_response("genuine", who)).code == code
    assert (seen, chain.custody(pack("a")).holds) == (["suspect"], 0)


def test_a_late_release_does_not_lift_a_later_hold(chain: SupplyHarness) -> None:
    text = "M inspecting c conformant, M inspecting c damaged, M storing c conformant, M storing c"
    early, damage, release, last = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (damage, last, early))
    assert chain.custody(pack("c")).holds
    assert chain.capture(*release) == OK
    assert not chain.custody(pack("c")).holds


def test_a_late_release_does_not_lift_a_later_hold_on_a_quantity(chain: SupplyHarness) -> None:
    text = "M inspecting 5 conformant, M inspecting 5 damaged, M storing 5 conformant"
    early, damage, release, sale = begin(chain, f"{text}, M shipping 10 outside")
    assert all(chain.capture(*each).ok for each in (damage, early))
    assert not chain.capture(*sale).ok
    assert chain.capture(*release) == chain.capture(*sale) == OK


@pytest.mark.parametrize("seen", ["", "damaged"])
def test_a_late_release_does_not_lift_a_suspect_report(chain: SupplyHarness, seen: str) -> None:
    text = f"M shipping 5 W, W receiving 5 {seen}, W storing 5 conformant, W shipping 5 outside"
    *delivery, release, sale = begin(chain, text)
    assert all(chain.capture(*each).ok for each in delivery)
    assert chain.submit("wholesaler-admin", suspect_report(lot())) == chain.capture(*release) == OK
    check_sale_is_held(chain, *sale, told="regulator")


def test_a_late_release_does_not_lift_the_hold_of_a_case(chain: SupplyHarness) -> None:
    text = "M unpacking case 5, M storing 5 conformant, M storing case damaged, M shipping 10 out"
    unpacking, release, damage, sale = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (damage, unpacking, release))
    assert chain.capture(*sale).code == "supply.quarantined"


@pytest.mark.parametrize("scope", [lot("L2"), pack("d")])
@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("H shipping case outside, H receiving case returned", 1),
        ("H shipping case outside, H packing case c", 1),
        ("H packing pallet case, H shipping pallet outside, H receiving pallet returned", 1),
        ("H dispensing case, H receiving case returned", 1),
        ("H unpacking case, H packing case c, H shipping case outside", 0),
        ("H shipping d P, H shipping case outside, H receiving case returned", 0),
        ("H packing pallet case c, H unpacking pallet case, H shipping pallet outside", 0),
    ],
)
def test_a_recall_finds_who_got_a_container_that_is_packed_late(
    chain: SupplyHarness, text: str, count: int, scope: str
) -> None:
    assert chain.commission("manufacturer", pack("d"), lot="L2", event_time_ms=0).ok
    story = begin(chain, f"M shipping case c d H, H receiving case c d, H packing case d, {text}")
    late = story.pop(2)
    assert all(chain.capture(*each).ok for each in (*story, late))
    assert recipients(chain, scope) == count


def test_a_recall_finds_the_patient_of_a_kit_that_was_changed_since(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", pack("d"), lot="L2", event_time_ms=0).ok
    uses = "H dispensing case, H receiving case returned, H unpacking case d"
    story = begin(chain, f"M packing case d, M shipping case H, H receiving case, {uses}")
    late = story.pop(3)
    assert all(chain.capture(*each).ok for each in (*story, late))
    assert recipients(chain, lot("L2")) == 1


def test_a_recall_finds_a_pack_whose_case_was_filled_on_its_pallet(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", pack("d"), lot="L2", event_time_ms=0).ok
    text = "M packing pallet case, M packing case d, M shipping pallet H, H dispensing pallet"
    late, filling, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (filling, late, *rest))
    assert recipients(chain, pack("d")) == 1


def recipients(chain: SupplyHarness, scope: str) -> int:
    """Recalls `scope`, and counts the hospital's patients and outside customers that it finds."""
    assert chain.submit("manufacturer-admin", recall(scope)) == OK
    pages = (dispensings(chain.state, RECALL, "hospital", 9, index=i) for i in (DISPENSING, EXPORT))
    return sum(len(each.dispensings) for each in pages)


@pytest.mark.parametrize("scan", ["H receiving a", "H stocking a"])
@pytest.mark.parametrize("lie", ["unpacking case a", "unpacking pallet", "shipping a P"])
def test_postdating_takes_back_no_scanned_pack(chain: SupplyHarness, lie: str, scan: str) -> None:
    truth = f"M packing pallet case, H receiving pallet, {scan}"
    story = begin(chain, f"{truth}, M packing pallet c, M {lie}, M shipping pallet H")
    assert all(chain.capture(*story[each]).ok for each in (0, 3, 5, 1, 2))
    chain.capture(*story[4])
    assert chain.custody(pack("a")).custodian == "hospital"


def test_a_false_packing_reopens_no_postdated_shipment(chain: SupplyHarness) -> None:
    truth = "M shipping case H, H receiving case, H receiving c, M shipping c H"
    story = begin(chain, f"M packing case c, {truth}")
    assert all(chain.capture(*story[each]).ok for each in (1, 2, 4, 3))
    chain.capture(*story[0])
    assert chain.custody(pack("c")).custodian == "hospital"


@pytest.mark.parametrize("lie", ["unpacking case a", "shipping a P"])
def test_a_member_can_hold_a_pack_that_was_taken_from_it(chain: SupplyHarness, lie: str) -> None:
    late, *rest = begin(chain, f"M {lie}, M shipping case H, H receiving case")
    assert all(chain.capture(*each).ok for each in (*rest, late))
    for who, item, is_held in (("W", "a", False), ("H", "c", False), ("H", "a", True)):
        assert chain.submit(f"{MEMBERS[who]}-admin", suspect_report(pack(item), who + item)) == OK
        assert bool(chain.custody(pack(item)).holds) == is_held


@pytest.mark.parametrize("late", ["M shipping case pallet outside", "M packing c case pallet"])
def test_containers_that_were_nested_since_are_indexed_once(
    chain: SupplyHarness, late: str
) -> None:
    most, sold = quantities((lot("L2"), 10**15 - 1, -6, "")), "c" if " c " in late else "b"
    assert chain.commission("manufacturer", lot="L2", quantities=most, event_time_ms=0).ok
    before = "M packing case 1, M packing pallet a, M unpacking case b"
    after = f"M shipping {sold} outside, M receiving {sold} case pallet returned"
    (who, filling), *story = begin(chain, f"{before}, {late}, {after}, M packing pallet case")
    story.append(story.pop(2))
    for each in ((who, replace(filling, quantities=most)), *story):
        assert chain.capture(*each) == OK
    amounts = [it.amount for _, it in EXPORT.scan(chain.state) if it.amount]
    assert max(map(millionths, amounts)) == LOT_MILLIONTHS_MAX - 1


@pytest.mark.parametrize("step", ["receiving c", "shipping c H"])
def test_a_pack_that_was_sent_back_between_two_corrections_is_no_loss(
    chain: SupplyHarness, step: str
) -> None:
    story = begin(
        chain,
        "M shipping c W, W shipping c M, M unpacking case a, M unpacking case b, "
        f"M shipping case W, W receiving case, M {step}",
    )
    for index in (0, 1, 4, 5, 2, 6, 3):
        assert chain.capture(*story[index]) == OK
    for name in "abc":
        assert chain.submit("wholesaler-service", suspect_report(pack(name), name=name)) == OK
    assert [name for name in "abc" if chain.custody(pack(name)).holds] == ["a", "b"]


def test_withdrawing_a_false_receipt_completes_the_shipping(chain: SupplyHarness) -> None:
    shipping, mistake, use = begin(chain, "M shipping c case H, M receiving c, H dispensing c")
    assert chain.capture(*mistake) == chain.capture(*shipping) == chain.declare(*mistake) == OK
    assert chain.custody(pack("c")).shipment == chain.custody("urn:case").shipment is not None
    assert chain.capture(*use) == OK
    found = alerts(chain.state, "hospital", chain.timestamp_ms, 9).alerts
    assert [it.details for it in found if it.kind == "shipment.corrected"] == [("manufacturer",)]


@pytest.mark.parametrize("cover", ["M storing a", "M receiving c", "M unpacking case c"])
def test_a_copy_that_may_be_a_round_trip_raises_an_alert(chain: SupplyHarness, cover: str) -> None:
    text = f"M shipping c P, P receiving c, {cover}, M shipping c H, H receiving c, P dispensing c"
    (who, copy), receipt, lie, *genuine, use = begin(chain, text)
    assert all(chain.capture(*each).ok for each in genuine)
    before = goods(chain)
    assert chain.capture(who, replace(copy, may_wait=True)) == OK
    chain.capture(*receipt)
    chain.capture(*lie)
    assert not chain.capture(*use).ok
    assert goods(chain) == before
    assert [
        (letter, it.subject, it.details)
        for letter, member in MEMBERS.items()
        for it in alerts(chain.state, member, chain.timestamp_ms, 9).alerts
        if it.kind == "shipment.unbacked"
    ] == [(each, lot(), (who, pack("c"))) for each in "MHP"]


@pytest.mark.parametrize("then", ["M storing case", "M shipping case H", "M unpacking case"])
def test_a_late_return_restocks_a_refilled_tote(chain: SupplyHarness, then: str) -> None:
    text = f"M shipping case outside, M receiving case returned, M packing case c 2, {then}"
    sale, late, *rest = story = begin(chain, text)
    start = dict(chain.state.scan(b""))
    assert all(chain.capture(*each).ok for each in story)
    expected, chain.state = goods(chain), DictState(start)
    assert all(chain.capture(*each).ok for each in (sale, *rest, late))
    assert goods(chain) == expected
    assert chain.declare(*late).code == "supply.not_undoable"


@pytest.mark.parametrize(
    "text",
    [
        "H packing case c 2, H dispensing case, H administering 6",
        "H unpacking case a 2, H dispensing case, H administering 4",
        "H unpacking case a 2, H shipping case outside, H packing case c 1",
        "H dispensing case, H packing case c 1, H dispensing case, H administering 7",
        "H dispensing case, H receiving case returned, H packing case c 1, H unpacking case",
        "H unpacking case, H decommissioning case, H packing case c, H shipping a 6 P",
    ],
)
def test_a_container_ends_the_same_in_every_order(chain: SupplyHarness, text: str) -> None:
    shipping, receipt, *story = begin(chain, f"{DELIVERY}, {text}")
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    start, results = dict(chain.state.scan(b"")), []
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [
                (who, it)
                for who, it in waiting
                if not chain.capture(who, replace(it, may_wait=True)).ok
            ]
        results.append(goods(chain)[:3])
        assert (waiting, results[-1]) == ([], results[0]), [story.index(it) for it in order]


@pytest.mark.parametrize("scope", [lot(), pack("a")])
@pytest.mark.parametrize("lie", ["unpacking case a b 5", "unpacking case", "shipping a P"])
@pytest.mark.parametrize("use", ["administering case", "dispensing case, H packing case c"])
def test_backdating_hides_no_patient_and_can_be_disputed(
    chain: SupplyHarness, use: str, lie: str, scope: str
) -> None:
    late, *rest = begin(chain, f"M {lie}, {DELIVERY}, H {use}")
    assert all(chain.capture(*each).ok for each in (*rest, late))
    found = alerts(chain.state, "hospital", chain.timestamp_ms, 9).alerts
    assert [it.details for it in found if it.kind == "shipment.corrected"] == [("manufacturer",)]
    assert chain.submit("hospital-admin", suspect_report(pack("a"))) == OK
    assert chain.custody(pack("a")).holds
    # A recall of one pack also lists the bags of its lot, which may include it.
    assert recipients(chain, scope) == (1 if scope == lot() else 2)


@pytest.mark.parametrize("scan", ["receiving a", "stocking a"])
def test_a_backdated_sale_of_a_tote_takes_no_scanned_pack(chain: SupplyHarness, scan: str) -> None:
    text = (
        f"M shipping case outside, M packing case 1, M shipping case H, H receiving case, H {scan}"
    )
    late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in rest)
    chain.capture(*late)
    assert chain.custody(pack("a")).custodian == "hospital"


@pytest.mark.parametrize("subject", [lot(), pack("a")])
def test_a_refill_does_not_hide_the_sale_of_held_goods(chain: SupplyHarness, subject: str) -> None:
    late, refill = begin(chain, "M shipping case outside, M packing case c")
    assert chain.capture(*refill) == chain.submit("regulator-admin", quarantine(subject)) == OK
    assert chain.capture(*late) == OK
    assert is_told(chain, "regulator")
    assert holds_on(decoded(chain.state), chain.custody(pack("a")), 0) == ("quarantined",)


@pytest.mark.parametrize("is_recalled_first", [False, True])
def test_a_recall_reaches_what_was_made_of_a_case_that_is_packed_late(
    chain: SupplyHarness, *, is_recalled_first: bool
) -> None:
    assert chain.commission("manufacturer", pack("d"), lot="L2", event_time_ms=0).ok
    late, *rest = begin(chain, f"M packing case d, {DELIVERY}")
    made = groups(["urn:infusion"])
    mixing = chain.event("transformation", None, "commissioning", [ITEMS["case"]], outputs=made)
    assert all(chain.capture(*each).ok for each in (*rest, ("hospital", mixing)))
    assert is_recalled_first or chain.capture(*late).ok
    assert chain.submit("manufacturer-admin", recall(lot("L2"), outcomes=True)) == OK
    assert not is_recalled_first or chain.capture(*late).ok
    assert chain.ship("hospital", "pharmacy", "urn:infusion").code == "supply.recalled"


def test_a_tote_with_a_long_history_can_be_emptied_late(chain: SupplyHarness) -> None:
    trips = "M unpacking case a b, M packing case a b, " * 33
    *story, late, refill = begin(chain, f"{trips}M unpacking case, M packing case c")
    assert all(chain.capture(*each).ok for each in (*story, refill, late))
    assert [bool(chain.custody(pack(it)).containers) for it in "abc"] == [False, False, True]


@pytest.mark.parametrize("theft", ["M shipping case P", "M packing case a", "M shipping a P"])
def test_a_case_is_taken_back_without_its_scanned_packs(chain: SupplyHarness, theft: str) -> None:
    trip = "M shipping pallet H, H receiving pallet, H receiving a"
    text = f"M packing pallet case, M unpacking pallet case, {theft}, {trip}"
    first, late, lie, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (first, *rest))
    before = goods(chain)
    assert chain.capture(*late) == OK
    taken = dict(chain.state.scan(b""))
    chain.capture(*lie)
    assert [chain.custody(pack(it)).custodian for it in "ab"] == ["hospital", "manufacturer"]
    chain.state = DictState(taken)
    assert chain.declare(*late) == OK
    assert goods(chain) == before


def test_a_late_packing_leaves_the_refill_of_a_sold_tote_alone(chain: SupplyHarness) -> None:
    late, *rest = begin(chain, "M packing case 1, M shipping case outside, M packing case 3")
    assert all(chain.capture(*each).ok for each in (*rest, late))
    assert chain.ship("manufacturer", "hospital", ITEMS["case"]) == OK
    ((_, shipment),) = items.shipments_to(chain.state, "hospital", limit=9)
    assert [it.amount and millionths(it.amount) for it in shipment.shipped] == [3_000_000]


@pytest.mark.parametrize(
    "trip",
    [
        "M shipping case outside, M packing case 3",
        "M shipping case 3 H, H receiving case 3, H dispensing case, H packing case 3",
    ],
)
def test_late_contents_left_with_a_tote_that_came_back_empty(
    chain: SupplyHarness, trip: str
) -> None:
    late, *rest = story = begin(chain, f"M packing case c 1, {trip}")
    start = dict(chain.state.scan(b""))
    assert all(chain.capture(*each).ok for each in story)
    expected, chain.state = goods(chain)[:3], DictState(start)
    assert all(chain.capture(*each).ok for each in rest)
    before = goods(chain)[:3]
    assert chain.capture(*late) == OK
    assert goods(chain)[:3] == expected
    assert chain.declare(*late) == OK
    assert goods(chain)[:3] == before


def alerted(chain: SupplyHarness, kind: str) -> str:
    """Returns the letters of the members that have an alert of this kind."""
    return "".join(
        letter
        for letter, member in MEMBERS.items()
        if any(it.kind == kind for it in alerts(chain.state, member, chain.timestamp_ms, 9).alerts)
    )


@pytest.mark.parametrize("lie", ["unpacking case a", "unpacking case", "shipping a outside"])
@pytest.mark.parametrize(
    "use",
    [
        "administering case",
        "destroying case",
        "shipping case outside",
        "dispensing case, H packing case c",
        "dispensing case, H receiving case returned",
    ],
)
def test_getting_back_ones_own_used_pack_raises_an_alert(
    chain: SupplyHarness, use: str, lie: str
) -> None:
    story = begin(chain, f"{DELIVERY}, H {lie}, H {use}")
    late = story.pop(2)
    assert all(chain.capture(*each).ok for each in story)
    assert not alerted(chain, "shipment.corrected")
    assert chain.capture(*late) == OK
    assert alerted(chain, "shipment.corrected") == "MH"


@pytest.mark.parametrize("back", ["a returned", "case returned, H unpacking case"])
def test_a_pack_is_used_again_if_its_alibi_is_withdrawn(chain: SupplyHarness, back: str) -> None:
    story = begin(chain, f"{DELIVERY}, H unpacking case a, H dispensing case, H receiving {back}")
    late = story.pop(2)
    assert all(chain.capture(*each).ok for each in (*story, late))
    assert alerted(chain, "shipment.corrected") == "MH"
    assert chain.declare(*late) == OK
    assert chain.ship("hospital", "pharmacy", pack("a")).code == "supply.in_use"


@pytest.mark.parametrize("cover", ["M shipping c P", "M receiving c", "M packing case c"])
def test_voiding_a_delivered_shipment_takes_nothing(chain: SupplyHarness, cover: str) -> None:
    text = f"M shipping c H, M void_shipping c H, {cover}, H receiving c"
    shipping, (who, voiding), lie, receipt = begin(chain, text)
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    before = goods(chain)
    assert not chain.capture(who, voiding).ok
    assert chain.capture(who, replace(voiding, may_wait=True)) == OK
    chain.capture(*lie)
    told = "MHP" if cover.endswith("P") else "MH"
    assert (goods(chain), alerted(chain, "shipment.unbacked")) == (before, told)


def test_a_backdated_receipt_does_not_make_a_used_pack_new(chain: SupplyHarness) -> None:
    text = "M shipping c H, H dispensing c, H receiving c, H receiving c returned"
    *first, late, back = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (*first, back, late))
    assert chain.ship("hospital", "pharmacy", pack("c")).code == "supply.in_use"
    assert chain.declare(*back) == OK


@pytest.mark.parametrize("order", [(0, 1, 4, 2, 3), (0, 4, 1, 2, 3)])
def test_goods_keep_the_other_holds_of_a_destroyed_case(
    chain: SupplyHarness, order: tuple[int, ...]
) -> None:
    trip = "M shipping case H, H inspecting case damaged, M void_shipping case H"
    story = begin(chain, f"{trip}, M unpacking case, M destroying case")
    assert all(chain.capture(*story[each]).ok for each in order)
    assert chain.custody(pack("a")).holds


@pytest.mark.parametrize("escape", ["H unpacking case", "H shipping a W", "M void_shipping a H"])
def test_taking_a_pack_from_a_written_off_case_raises_an_alert(
    chain: SupplyHarness, escape: str
) -> None:
    shipping, late, write_off = begin(chain, f"M shipping case H, {escape}, M destroying case")
    assert all(chain.capture(*each).ok for each in (shipping, write_off, late))
    assert "M" in alerted(chain, "shipment.corrected")


def test_an_old_write_off_holds_whatever_the_date(chain: SupplyHarness) -> None:
    shipping, late, write_off = begin(chain, "M shipping c H, H dispensing c, M destroying c")
    assert all(chain.capture(*each).ok for each in (shipping, write_off))
    chain.timestamp_ms += LATE_MS + 1
    assert chain.capture(*late).code == "supply.quarantined"


@pytest.mark.parametrize(
    ("text", "order", "code"),
    [
        ("M shipping c H, M storing c, M shipping c W", "102", "supply.in_transit"),
        (
            (
                "H dispensing c, M shipping c H, H dispensing c, H receiving c returned, "
                "H dispensing c"
            ),
            "10342",
            "supply.final",
        ),
        (
            (
                "M shipping c H, H receiving c, H packing pallet c, H dispensing pallet, "
                "H void_shipping c W, H dispensing c"
            ),
            "014235",
            "supply.final",
        ),
        (
            (
                "M shipping case H, H dispensing case, H receiving case returned, "
                "H packing pallet a, H shipping a W"
            ),
            "03124",
            "supply.in_use",
        ),
        (
            (
                "M shipping case H, H dispensing case, H receiving case returned, "
                "H unpacking case, H receiving case returned, H shipping a W"
            ),
            "043125",
            "supply.in_use",
        ),
    ],
)
def test_no_order_of_arrival_frees_a_pack_for_another_use(
    chain: SupplyHarness, text: str, order: str, code: str
) -> None:
    story = begin(chain, text)
    *first, last = (story[int(each)] for each in order)
    assert all(chain.capture(*each).ok for each in first)
    assert chain.capture(*last).code == code


def test_a_postdated_shipping_does_not_let_its_sender_void_a_refilled_tote(
    chain: SupplyHarness,
) -> None:
    use = "M shipping a H, H receiving a, M packing pallet c, H receiving c, H packing pallet a"
    story = begin(chain, f"{use}, M shipping pallet H, M void_shipping pallet H")
    assert all(chain.capture(*story[each]).ok for each in (0, 1, 2, 5, 3, 4))
    assert chain.capture(*story[6]).code == "supply.not_in_transit"


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_use_before_a_delivery_shows_older_stock(
    chain: SupplyHarness, order: tuple[int, ...]
) -> None:
    """The days in stock, by which daily use is divided, go by event time."""
    story = begin(chain, "M shipping c H, H receiving c, H dispensing c, M shipping case H")
    assert all(chain.capture(*each).ok for each in story[:2])
    chain.timestamp_ms += 40 * DAY_MS
    for index in order:
        member, event = story[2 + index]
        at_ms = event.event_time_ms + 40 * DAY_MS
        assert chain.capture(member, replace(event, event_time_ms=at_ms)).ok
    (product,) = chain.recent("hospital").products.values()
    assert product.spans == {lot(): (USAGE_DAYS, 0)}
