"""A member that forges or misdates events cannot take or copy a pack unnoticed (ADR 0076)."""

import cProfile
from random import Random

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import EXPORT, SupplyCapture
from ledger.state import decoded
from ledger.supply.contradictions import is_taken_from
from ledger.supply.queries.alerts import CORRECTED_MS, alerts
from ledger.supply.queries.recalled import indexed
from ledger.supply.timeline import LATE_MS, LOOK_BACK_MAX, Timeline
from tests.ledger.supply.events.stories import Ledger, Row, parse
from tests.ledger.supply.events.totes import ITEMS, MEMBERS, PACKS, World, event_of
from tests.ledger.supply.harness import SupplyHarness, lot, pack, quantities
from tests.support.campaign import rounds, seed

DELIVERED = "0 M packing K a b, 1 M shipping K H, 2 H receiving K"
GAPS = {
    "a pack is sold alone and in its case": (
        "0 M packing K a b, 5 M shipping a H, 2 M shipping K W, 3 W receiving K",
        "1 M unpacking K a",
    ),
    "a sold pack is packed into a delivered case": (
        "0 M packing K b, 5 M shipping a H, 3 M shipping K W, 4 W receiving K, 1 M packing K a",
        "2 M unpacking K a",
    ),
    "a receipt makes room for a second sale": (
        "4 M receiving a, 5 M shipping a H, 6 H receiving a, 1 M shipping a W, 2 W receiving a",
        "3 W shipping a M",
    ),
    "a delivered pack is reported as returned": (
        "0 M shipping a W, 3 M receiving a returned, 1 W receiving a",
        "2 W shipping a M",
    ),
    "a pack is voided out of a delivered case": (
        "0 M packing K a b, 1 M shipping K W, 4 M void_shipping a W, 2 W receiving K",
        "3 W shipping a M",
    ),
    "a delivery is announced again and voided": (
        "4 M shipping a W, 0 M shipping a W, 5 M void_shipping a W, 1 W receiving a",
        "2 W shipping a M",
    ),
    "a dispensed pack refills its own tote": (
        (
            f"{DELIVERED}, 4 H dispensing K, 6 H receiving K returned, 5 H packing K a, "
            "7 H shipping K W"
        ),
        "3 H unpacking K a",
    ),
    "a sold pack refills its own tote": (
        "0 M packing K a b, 3 M packing K a, 2 M shipping K outside, 4 M shipping K W",
        "1 M unpacking K a",
    ),
    "a used pack is shipped in a new tote": (
        (
            f"{DELIVERED}, 6 H packing L a, 4 H dispensing K, 5 H receiving K returned, "
            "7 H shipping L W"
        ),
        "3 H unpacking K a",
    ),
}
"""Stories that cheat the wholesaler, each with the missing event that would make it honest."""


@pytest.mark.parametrize("name", GAPS)
def test_a_gap_raises_an_alert_until_it_is_closed(name: str) -> None:
    ledger = Ledger()
    for story, is_open in zip(GAPS[name], (True, False), strict=True):
        assert ledger.play(parse(story)) == []
        for member in ("wholesaler", "manufacturer", "regulator"):
            assert ("shipment.unbacked" in ledger.warnings(member)) == is_open, member
        assert not ledger.warnings("pharmacy")


@pytest.mark.parametrize(
    "story",
    [
        "0 M packing K b, 5 M shipping K W, 4 W receiving a, 1 M packing K a",
        "0 M packing K a b, 5 M shipping a W, 3 M unpacking K a, 2 W receiving a",
        "3 M packing K a, 4 M shipping K W, 2 W receiving K",
        (
            "0 M packing K b, 2 M packing P K c, 3 M shipping b H, 4 M shipping P H, "
            "5 M shipping a W, 1 M packing K a"
        ),
    ],
)
def test_slow_clocks_and_unreported_unpackings_accuse_no_one(story: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse(story)) == []
    assert not ledger.warnings("regulator")


def test_a_copied_pack_does_not_keep_its_case_from_the_receiver() -> None:
    ledger = Ledger()
    story = "0 M packing K a b, 1 M packing P K, 9 M shipping a H, 3 M shipping P W"
    assert ledger.play(parse(f"{story}, 4 W receiving P")) == []
    assert ledger.custody(pack("b")).custodian == "wholesaler"
    assert "shipment.unbacked" in ledger.warnings("wholesaler")


@pytest.mark.parametrize("is_opened", [False, True])
def test_a_receiver_can_keep_or_dispute_the_case_of_a_late_pick(is_opened: bool) -> None:
    ledger = Ledger()
    story = "0 M packing K a b c, 1 M packing P K, 3 M shipping P H, 4 H receiving P"
    assert ledger.play(parse(story + ", 5 H dispensing c" * is_opened + ", 2 M shipping a W")) == []
    assert "shipment.corrected" in ledger.warnings("hospital")
    use = event_of(ledger, "H dispensing b", ledger.start_ms + 6)
    assert ledger.capture("hospital", use).ok == is_opened
    if not is_opened:
        assert ledger.capture("hospital", replace(use, binding=False, disputes=True)).ok
        assert ledger.custody(pack("b")).holds


@pytest.mark.parametrize("days", [0, 29])
def test_a_contradiction_alerts_whoever_gets_and_uses_the_pack_later(days: int) -> None:
    ledger = Ledger()
    assert ledger.play(parse(GAPS["a pack is sold alone and in its case"][0])) == []
    ledger.timestamp_ms += days * DAY_MS
    assert ledger.receive("hospital", pack("a")).ok
    assert ledger.ship("hospital", "pharmacy", pack("a")).ok
    assert ledger.warnings("pharmacy") == {"shipment.unbacked"}
    assert ledger.dispense("pharmacy", pack("a")).ok
    assert ledger.warnings("pharmacy") == {"shipment.unbacked"}


def test_a_contradiction_alerts_whoever_later_gets_a_tote_that_may_have_the_pack() -> None:
    ledger = Ledger()
    story = "0 M packing K a, 1 M unpacking K a, 6 M packing P a, 2 M shipping a outside"
    story += ", 3 M receiving a returned, 4 M shipping a H, 5 H receiving a"
    assert ledger.play(parse(story)) == []
    assert ledger.ship("manufacturer", "pharmacy", ITEMS["P"]).ok
    assert ledger.ship("hospital", "wholesaler", pack("a")).ok
    assert ledger.warnings("pharmacy") == {"shipment.unbacked"}


def test_a_postdated_shipping_excuses_no_emptying() -> None:
    ledger = Ledger()
    lies = "0 M packing K a, 1 M packing P K, 5 M unpacking P, 6 M shipping P W, 7 M receiving K"
    assert ledger.play(parse(f"{lies}, 2 W receiving P, 3 W receiving K")) == []
    assert "shipment.unbacked" in ledger.warnings("wholesaler")


@pytest.mark.parametrize("scan", ["storing a", "receiving a"])
def test_a_backdated_voiding_takes_no_delivered_pack(scan: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse(f"0 M shipping a W, 2 W {scan}, 1 M void_shipping a W")) == []
    assert ledger.custody(pack("a")).custodian == "wholesaler"
    assert "shipment.unbacked" in ledger.warnings("wholesaler")


@pytest.mark.parametrize("scan", ["storing a", "receiving a"])
def test_a_scan_that_is_backdated_into_a_closed_trip_is_noticed(scan: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse("1 M shipping a W, 3 M void_shipping a W, 4 M shipping a W")) == []
    ledger.timestamp_ms += 2 * LATE_MS
    assert ledger.play(parse(f"2 W {scan}")) == []
    assert "shipment.unbacked" in ledger.warnings("manufacturer")


def test_another_members_late_sale_blocks_no_reversal() -> None:
    ledger = Ledger()
    assert ledger.play(parse("4 M receiving a returned, 5 M shipping a W")) == []
    mistake = event_of(ledger, "W receiving a", ledger.start_ms + 6)
    assert ledger.capture("wholesaler", mistake).ok
    assert ledger.play(parse("2 M shipping a outside")) == []
    assert ledger.declare("wholesaler", mistake).ok


@pytest.mark.parametrize("is_sold", [False, True])
def test_observations_do_not_decide_whether_a_repeat_can_be_reversed(is_sold: bool) -> None:
    ledger = Ledger()
    repeat = event_of(ledger, "M receiving a returned", ledger.start_ms + 4)
    assert ledger.capture("manufacturer", repeat).ok
    for count in range(2 * LOOK_BACK_MAX):
        assert ledger.observe("carrier", "transporting", pack("a")).ok
        if is_sold and count == LOOK_BACK_MAX - 3:
            assert ledger.play(parse("2 M shipping a outside")) == []
            assert ledger.custody(pack("a")).status == "active"
    assert ledger.declare("manufacturer", repeat).ok != is_sold


def test_a_postdated_shipping_cannot_be_voided_after_its_receipt() -> None:
    ledger, voiding = Ledger(), "10 M void_shipping K H"
    story = f"0 M packing K a b, 9 M shipping K H, 2 H receiving a b, 3 H packing K a b, {voiding}"
    assert ledger.play(parse(story)) == parse(voiding)
    assert ledger.custody(pack("a")).custodian == "hospital"


@pytest.mark.parametrize("shipped_at", [3, 7])
@pytest.mark.parametrize(
    "story",
    [
        "6 H receiving K, 5 H storing a",
        "8 H packing P K, 5 H storing a, 9 H dispensing P",
        "5 H receiving K, 5 H storing a",
    ],
)
@pytest.mark.parametrize("lie", ["1 M unpacking K a", "1 M shipping a H"])
def test_no_sender_takes_a_stored_pack_out_of_its_tote(
    shipped_at: int, story: str, lie: str
) -> None:
    ledger = Ledger()
    assert ledger.play(parse(f"0 M packing K a b, {shipped_at} M shipping K H")) == []
    assert [it for row in parse(story) for it in ledger.play([row])] == []
    assert ledger.play(parse(lie)) == parse(lie)


@pytest.mark.parametrize("lie", ["1 M unpacking K", "1 M unpacking K a b, 2 M shipping a b W"])
@pytest.mark.parametrize("then", ["6 W shipping K H", "6 W packing P K"])
def test_no_sender_hides_the_patient_of_a_tote_that_was_stored_late(then: str, lie: str) -> None:
    ledger = Ledger()
    story = f"0 M packing K a b, 3 M shipping K W, {then}, 5 W storing K a b"
    assert ledger.play(parse(story)) == []
    assert ledger.play(parse(lie)) == parse(lie)
    assert ledger.custody(pack("a")).containers[0] == ITEMS["K"]


@pytest.mark.parametrize(
    "scan", ["storing K a b", "receiving K a b", "receiving K, 5 W receiving a b"]
)
@pytest.mark.parametrize("then", ["W shipping K H", "W packing P K", "W inspecting K"])
@pytest.mark.parametrize("lie", ["1 M unpacking K", "1 M unpacking K a b", "1 M shipping a W"])
def test_no_sender_takes_scanned_packs_out_of_a_tote_unnoticed(
    scan: str, then: str, lie: str
) -> None:
    ledger = Ledger()
    assert ledger.play(parse(f"0 M packing K a b, 3 M shipping K W, 4 W {scan}, 6 {then}")) == []
    ledger.play(parse(lie))
    assert ITEMS["K"] in ledger.custody(pack("a")).containers or ledger.warnings("wholesaler")


@pytest.mark.parametrize("lie", ["4 M unpacking K a", "4 M shipping a W"])
def test_a_postdated_shipping_takes_no_stored_pack_from_an_emptied_tote(lie: str) -> None:
    ledger = Ledger()
    story = "0 M packing K a b, 5 M shipping K H, 6 H unpacking K, 3 H storing K a"
    assert ledger.play(parse(story)) == []
    assert ledger.play(parse(lie)) == parse(lie)


@pytest.mark.parametrize("lie", ["2 M shipping a H", "1 M unpacking K, 2 M shipping a H"])
def test_no_sender_hides_the_customer_of_a_received_pack(lie: str) -> None:
    ledger = Ledger()
    story = "0 M packing K a b, 3 M shipping K H, 4 H receiving K a, 5 H shipping K outside"
    assert ledger.play(parse(f"{story}, {lie}")) == []
    assert list(indexed(ledger.state, EXPORT, pack("a"), "hospital"))


@pytest.mark.parametrize("packed_at", [2, 9])
@pytest.mark.parametrize("then", ["7 H storing a", "6 H shipping P W, 7 H storing a"])
def test_no_sender_takes_a_stored_pack_out_of_a_case_from_an_emptied_pallet(
    packed_at: int, then: str
) -> None:
    ledger, lie = Ledger(), parse("1 M shipping a H")
    story = f"0 M packing K a b, {packed_at} M packing P K, 3 M shipping P H, 4 H receiving P"
    for row in parse(f"{story}, 5 H unpacking P, {then}"):
        assert ledger.play([row]) == []
    assert ledger.play(lie) == lie


@pytest.mark.parametrize("lie", ["1 M shipping a H", "1 M unpacking K a, 2 M shipping a H"])
@pytest.mark.parametrize(
    "use",
    [
        "6 H dispensing K",
        "6 H shipping K outside",
        "6 H destroying K",
        "6 H dispensing K, 7 H receiving K returned",
    ],
)
def test_no_sender_makes_a_used_pack_new_again_unnoticed(use: str, lie: str) -> None:
    ledger = Ledger()
    story = f"0 M packing K a b, 3 M shipping K H, 4 H receiving K, 5 H receiving a, {use}"
    assert ledger.play(parse(f"{story}, {lie}")) == []
    for member in ("hospital", "manufacturer"):
        assert "shipment.corrected" in ledger.warnings(member), member


@pytest.mark.parametrize(
    "lies",
    [
        "3 M shipping K a W, 1 M packing L a, 6 M void_shipping a W",
        "0 M packing L c, 3 M shipping L W, 1 M packing L a, 6 M void_shipping L W",
    ],
)
def test_no_sender_puts_a_delivered_pack_back_in_transit_unnoticed(lies: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse(f"0 M packing K a b, 2 M shipping K W, 4 W receiving K, {lies}")) == []
    assert ledger.warnings("wholesaler")


def test_no_sender_puts_a_delivered_case_of_bags_back_in_transit_unnoticed() -> None:
    ledger, bags = Ledger(), quantities((lot("bags"), 10, 0, ""))
    assert ledger.commission("manufacturer", lot="bags", quantities=bags, event_time_ms=0).ok
    assert ledger.pack("manufacturer", ITEMS["K"], quantities=bags, event_time_ms=1).ok
    story = "0 M packing P K, 2 M shipping P W, 4 W receiving P, 3 M shipping P K W"
    assert ledger.play(parse(f"{story}, 1 M packing L K")) == []
    assert ledger.warnings("wholesaler")


@pytest.mark.parametrize("flood", ["1 M inspecting K", "1 M inspecting a", "4 M receiving a"])
@pytest.mark.parametrize("place", [2, 3, 4])
def test_a_flood_of_events_hides_no_gap(flood: str, place: int) -> None:
    ledger = Ledger()
    rows = parse("0 M packing K a b, 4 M packing L a, 2 M shipping K W, 3 W receiving K")
    rejected = ledger.play([*rows[:place], *parse(flood) * 70, *rows[place:]])
    assert not set(rejected) & set(rows)
    assert ledger.warnings("wholesaler")
    assert is_taken_from(decoded(ledger.state), pack("a"), "wholesaler")


@pytest.mark.parametrize("is_gap", [False, True])
def test_only_recent_gaps_cost_other_members_anything(is_gap: bool) -> None:
    chain, packs = SupplyHarness(), [pack(str(it)) for it in range(500)]
    at_ms = chain.timestamp_ms - 9
    assert chain.commission("manufacturer", *packs, event_time_ms=at_ms).ok
    assert chain.ship("manufacturer", "hospital", *packs, event_time_ms=at_ms + 3).ok
    assert chain.receive("hospital", *packs, event_time_ms=at_ms + 4).ok
    assert chain.pack("manufacturer", "urn:K", *packs, event_time_ms=at_ms + 1).ok
    if is_gap:
        assert chain.ship(
            "manufacturer", "wholesaler", "urn:K", event_time_ms=at_ms + 2, heavy=True
        ).ok
    assert alerts(chain.state, "pharmacy", chain.timestamp_ms, 9) == ((), None)
    with cProfile.Profile() as profile:
        alerts(chain.state, "pharmacy", chain.timestamp_ms + is_gap * CORRECTED_MS, 9)
    assert sum(it.callcount for it in profile.getstats()) < 2 * len(packs)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("alibi", ["M unpacking K a", "M unpacking P K", "M unpacking P"])
def test_withdrawing_an_alibi_hides_no_copy(alibi: str, is_late: bool) -> None:
    ledger = Ledger()
    rows = parse("0 M packing K a b, 1 M packing P K c, 5 M shipping a H, 3 M shipping P W")
    unpacking = event_of(ledger, alibi, ledger.start_ms + 2)
    assert ledger.play(rows[: 4 if is_late else 2]) == []
    assert ledger.capture("manufacturer", unpacking).ok
    assert ledger.play(rows[4 if is_late else 2 :]) == []
    is_withdrawn = ledger.declare("manufacturer", unpacking).ok
    assert ("shipment.unbacked" in ledger.warnings("wholesaler")) == is_withdrawn


@pytest.mark.parametrize("ending", ["dispensing K", "dispensing K a", "shipping K a outside"])
@pytest.mark.parametrize("pick", ["H dispensing a", "H packing L a", "H shipping a W"])
def test_withdrawing_a_pick_leaves_the_pack_with_its_case(pick: str, ending: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse(DELIVERED)) == []
    picking = event_of(ledger, pick, ledger.start_ms + 4)
    assert ledger.capture("hospital", picking).ok
    assert ledger.play([(3, f"H {ending}")]) == []
    assert ledger.declare("hospital", picking).ok
    assert ledger.custody(pack("a")).status == ledger.custody(pack("b")).status != "active"
    assert ledger.warnings("manufacturer") == set()


@pytest.mark.parametrize(
    "story",
    [
        "4 H packing P K, 5 H packing L a, 3 H dispensing K a, 6 H dispensing a",
        "4 H packing P K, 5 H dispensing a, 3 H dispensing K a",
        "4 H packing P K, 5 H shipping a W, 3 H shipping K a outside",
        "4 H dispensing a, 3 H destroying K a",
    ],
)
def test_listing_a_pack_beside_its_case_hides_no_second_use(story: str) -> None:
    ledger = Ledger()
    rows = parse(f"0 M packing K a, 1 M shipping K H, 2 H receiving K, {story}")
    rejected = [it for row in rows for it in ledger.play([row])]
    assert rejected or ledger.warnings("manufacturer")


@pytest.mark.parametrize("given", ["K", "K a"])
@pytest.mark.parametrize("scan", ["receiving a", "receiving K a", "void_shipping K a W"])
def test_a_scan_hides_no_second_use(scan: str, given: str) -> None:
    ledger = Ledger()
    story = f"6 H dispensing a, 5 H {scan}, 4 H packing K c, 3 H dispensing {given}"
    rows = parse(f"0 M packing K a, 0 M shipping c H, 1 M shipping K H, 2 H receiving K c, {story}")
    assert ledger.play(rows) == []
    assert "shipment.unbacked" in ledger.warnings("manufacturer")


def test_the_moves_of_one_packing_can_be_compared() -> None:
    ledger = Ledger()
    assert ledger.play(parse("0 M packing K a")) == []
    timeline = Timeline(decoded(ledger.state))
    assert timeline.after(ITEMS["K"], 0) < timeline.after(pack("a"), 0)


def with_lies(random: Random, lines: list[str], liar: str) -> list[Row]:
    """Returns a history's events, of which the liar delays or misdates some, and its forgeries."""
    end = 10 * len(lines) + 30
    times = random.sample([it for it in range(end) if it % 10], len(lines) + 6)
    rows = []
    for index, line in enumerate(lines):
        is_delayed, is_misdated = (line[0] == liar and random.random() < 0.2 for _ in range(2))
        at = times.pop() if is_misdated else 10 * index
        rows.append((random.randrange(end) if is_delayed else 10 * index, at, line))
    for _ in range(6):
        item, tote = random.choice("aabKKP"), random.choice("KKLP")
        other = random.choice([it for it in MEMBERS if it != liar])
        forgeries = [
            *(f"unpacking {tote}", f"unpacking {tote} {item}", f"packing {tote} {item}"),
            *(f"shipping {item} {other}", f"void_shipping {item} {other}"),
            *(f"receiving {item}", f"receiving {item} returned"),
            *(f"shipping {item} outside", f"dispensing {item}", f"destroying {item}"),
        ]
        rows.append((random.randrange(end), times.pop(), f"{liar} {random.choice(forgeries)}"))
    return [(at, line) for _, at, line in sorted(rows)]


def test_no_lie_takes_a_received_pack_unnoticed() -> None:
    checked = 0
    for number in range(rounds(100)):
        random, ledger = Random(number + 1_000_000 * (seed() - 1)), Ledger()
        lines = World(random, 9).lines
        liar = random.choice(lines)[0]
        rows = with_lies(random, lines, liar)
        kept: dict[str, set[str]] = {it: set() for it in MEMBERS if it != liar}
        for _, line in sorted(set(rows) - set(ledger.play(rows))):
            member, step, *words = line.split()
            if member != liar and step == "receiving":
                kept[member] |= set(words) & set(PACKS)
            elif member != liar and step == "shipping":
                kept[member].clear()
        for member, name in ((MEMBERS[key], it) for key, names in kept.items() for it in names):
            checked += 1
            assert ledger.custody(pack(name)).custodian == member or ledger.warnings(member), rows
    assert checked


def insider_story(random: Random) -> list[Row]:
    """Returns a hospital's forged events, with repeats, and reversals that name an event's time."""
    rows = parse(random.choice(["5 H packing K a", "5 H packing K a b", "5 H packing P b"]))
    for at in random.sample(range(10, 60), random.randint(3, 9)):
        item, tote = random.choice("aaabK"), random.choice("KKKP")
        named = random.choice([item, tote, tote, f"{tote} {item}"])
        forgeries = [
            *(f"packing {tote} {item}", f"dispensing {named}") * 3,
            *(f"unpacking {tote} {item}", f"unpacking {tote}", f"storing {item}"),
            *(f"shipping {named} outside", f"destroying {named}"),
            *(f"receiving {named}", f"receiving {named} returned"),
            *(f"shipping {named} W", f"void_shipping {named} W"),
        ]
        earlier_at, earlier = random.choice([it for it in rows if it[1] != "H reversal"])
        options = [(at, f"H {random.choice(forgeries)}"), (at, earlier)]
        rows += random.choices([*options, (earlier_at, "H reversal")], (2, 1, 1))
    return rows


def is_handover(line: str) -> bool:
    return "dispensing" in line or "outside" in line


def goods_of(events: dict[int, str], until: int) -> set[str]:
    """Returns what the event at a time concerns, if one believes the `events` before it."""
    totes, gone = dict[str, str](), set[str]()

    def within(item: str) -> set[str]:
        return {item}.union(*(within(it) for it, tote in totes.items() if tote == item))

    for at, line in sorted(events.items()):
        _, step, *words = line.split()
        first, *rest = named = [it for it in words if it in ITEMS]
        if at == until:
            return set().union(*map(within, named))
        if step == "storing" or (step == "receiving" and "returned" not in words):
            continue
        inside = [it for it, tote in totes.items() if tote == first]
        taken = [first, *(rest or inside if step == "unpacking" else set(rest) - within(first))]
        if step == "packing" and first in gone:  # It came back empty.
            taken += inside
        gone = gone | within(first) if is_handover(line) else gone - within(first)
        while taken:  # A case from which something is taken leaves its pallet.
            taken = [totes.pop(it) for it in taken if it in totes]
        if step == "packing":
            totes |= {it: first for it in rest if first not in within(it)}
    raise AssertionError(until)


class Insider(Ledger):
    """Plays a hospital's events, and then tries to dispense its packs."""

    def __init__(self, rows: list[Row]) -> None:
        super().__init__()
        assert self.play(parse("0 M shipping a b H, 1 H receiving a b")) == []
        self._accepted: dict[int, SupplyCapture] = {}
        self._lines, self._standing = dict[int, str](), dict[int, str]()
        self._known_then: dict[int, dict[int, str]] = {}
        for at, line in (*rows, (98, "H dispensing a"), (99, "H dispensing b")):
            if line != "H reversal":
                self._send(at, line)
            elif at in self._standing and self.declare("hospital", self._accepted[at]).ok:
                self._withdraw(at)

    def _send(self, at: int, line: str) -> None:
        event = event_of(self, line, self.start_ms + at)
        if any(self.capture("hospital", replace(event, may_wait=it)).ok for it in (True, False)):
            self._accepted[at], self._known_then[at] = event, dict(self._standing)
            self._lines[at] = self._standing[at] = line

    def _withdraw(self, at: int) -> None:
        step = self._standing.pop(at).split()[1]
        for it in self._standing.keys() - self._known_then[at].keys():
            is_repeat = it > at and step == self._lines[it].split()[1]
            if is_repeat and step in {"packing", "destroying"}:
                del self._standing[it]

    def _packs_of(self, at: int, used_at: int = 99) -> set[str]:
        # A reversal does not change what an event was accepted for, but a withdrawn packing is no
        # evidence that a pack came back after its use at `used_at`.
        known = self._known_then[at].items()
        believed = {it: line for it, line in known if it < used_at or " packing" not in line}
        goods, arrivals = goods_of(believed | self._standing, at), list(self._lines)
        for earlier in set(arrivals[: arrivals.index(at)]) - self._standing.keys():
            _, step, *words = self._lines[earlier].split()
            if step != "packing" or words[0] not in goods:  # A withdrawn pick can stay unpacked.
                goods -= set(words) - set(self._lines[at].split())
        return goods & set(PACKS)

    def unnoticed_copies(self) -> set[str]:
        """Returns the packs that two standing events have used up with no return in between, unless
        they are alerted or held."""
        used, copies = dict[str, int](), set[str]()
        for at, line in sorted(self._standing.items()):
            if "returned" in line:
                used.clear()
            elif is_handover(line) or "destroying" in line:
                again = {it for it in used if it in self._packs_of(at, used[it])}
                copies |= again if is_handover(line) else set()
                used = dict.fromkeys(self._packs_of(at), at) | used
        is_alerted = self.warnings("manufacturer") or self.warnings("regulator")
        return {it for it in copies if not (is_alerted or self.custody(pack(it)).holds)}


@pytest.mark.parametrize(
    "story",
    [
        "12 H packing K a, 11 H dispensing K, 10 H reversal",
        "12 H packing K a, 11 H dispensing K a, 10 H reversal",
        "12 H packing K a, 11 H shipping K outside, 12 H reversal",
        "12 H receiving K returned, 11 H shipping K outside, 12 H reversal",
        "12 H receiving a returned, 11 H shipping K outside, 12 H reversal",
        "12 H packing P a, 11 H destroying K",
        "9 H packing K b, 13 H receiving K, 12 H unpacking K, 11 H dispensing K b",
        "12 H destroying K, 11 H destroying K, 12 H reversal",
        "12 H packing K b, 13 H unpacking K, 11 H destroying K",
        "10 H reversal, 12 H shipping K outside, 13 H packing K a, 13 H reversal, 11 H packing K a",
        "12 H packing K a, 11 H shipping a outside, 13 H shipping K outside, 12 H reversal",
    ],
)
def test_an_insider_cannot_use_a_pack_twice_unnoticed(story: str) -> None:
    assert not Insider(parse(f"10 H packing K a, {story}")).unnoticed_copies()


def test_no_generated_insider_uses_a_pack_twice_unnoticed() -> None:
    random = Random(seed())
    for _ in range(rounds(100)):
        rows = insider_story(random)
        assert not Insider(rows).unnoticed_copies(), rows
