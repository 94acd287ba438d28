"""What a shipment contained when it left."""

from functools import partial
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from chain.block import Result
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import ClassQuantity
from ledger.supply.amounts import millionths
from ledger.supply.queries import items
from ledger.supply.queries.manifests import Load, Manifest
from ledger.supply.timeline import LOOK_BACK_MAX, READS_MAX
from tests.ledger.supply import bags
from tests.ledger.supply.events.totes import ITEMS, MEMBERS, PACKS, Gateways, World, event_of
from tests.ledger.supply.harness import SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import CASE
from tests.support import campaign
from tests.support.calls import count_calls

ONE, TWO = pack("1"), pack("2")


class Shipper(SupplyHarness):
    """A harness that requires each event to succeed, and remembers its action."""

    def __init__(self) -> None:
        super().__init__()
        self.actions: dict[bytes, SupplyCapture] = {}

    def capture(self, who: str, event: SupplyCapture) -> Result:
        result = super().capture(who, event)
        entry = items.event(self.state, len(self.actions) + 1)
        assert entry is not None, result
        self.actions[entry.transaction] = event
        return result

    def loads(self, number: int) -> list[Load]:
        manifest = Manifest(self.state, lambda transaction, _: self.actions[transaction], number)
        return list(manifest.loads())

    def shipped(self, number: int) -> dict[str, tuple[str, ...]]:
        return {each.container: each.items for each in self.loads(number)}


@pytest.fixture
def chain() -> Shipper:
    chain = Shipper()
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    return chain


def test_omits_a_pack_that_was_stocked_without_an_unpacking_event(chain: Shipper) -> None:
    chain.ship("manufacturer", "wholesaler", CASE)
    chain.observe("wholesaler", "stocking", ONE)
    chain.observe("wholesaler", "inspecting", ONE)
    chain.ship("wholesaler", "pharmacy", CASE)
    assert chain.shipped(6) == {"": (CASE,), CASE: (TWO,)}
    chain.ship("wholesaler", "hospital", ONE)
    assert chain.shipped(6) == {"": (CASE,), CASE: (TWO,)}


def test_omits_the_exported_contents_of_a_case_that_came_back_without_them(chain: Shipper) -> None:
    chain.ship("manufacturer", None, CASE)
    chain.commission("wholesaler", ONE, vouched=True)
    chain.pack("wholesaler", CASE, ONE, vouched=True)
    chain.ship("wholesaler", None, CASE)
    chain.commission("pharmacy", ONE, vouched=True)
    assert chain.shipped(6) == {"": (CASE,), CASE: (ONE,)}
    assert chain.shipped(3) == {"": (CASE,), CASE: (ONE, TWO)}


def test_omits_an_amount_that_was_taken_without_an_unpacking_event(chain: Shipper) -> None:
    def units(count: int) -> tuple[ClassQuantity, ...]:
        return quantities((lot("L2"), count, 0, ""))

    chain.commission("manufacturer", lot=None, quantities=units(101))
    chain.pack("manufacturer", CASE, quantities=units(101))
    chain.ship("manufacturer", "pharmacy", quantities=units(32))
    chain.ship("manufacturer", "wholesaler", CASE)
    assert chain.loads(6)[1].amounts == units(69)
    chain.receive("wholesaler", CASE)
    chain.unpack("wholesaler", CASE)
    assert chain.loads(6)[1].amounts == units(69)


def test_lists_an_amount_that_was_taken_after_the_shipping(chain: Shipper) -> None:
    units = quantities((lot("L2"), 7, 0, ""))
    chain.commission("manufacturer", lot=None, quantities=units)
    chain.pack("manufacturer", CASE, quantities=units)
    chain.ship("manufacturer", "wholesaler", CASE)
    chain.ship("wholesaler", "pharmacy", quantities=units)
    assert chain.loads(5)[1].amounts == units


def test_lists_an_amount_whose_packing_arrives_after_the_emptying(chain: Shipper) -> None:
    units = quantities((lot("L2"), 7, 0, ""))
    chain.commission("manufacturer", lot=None, quantities=units)
    at_ms = chain.timestamp_ms - 1
    chain.ship("manufacturer", "wholesaler", CASE)
    chain.unpack("wholesaler", CASE)
    chain.pack("manufacturer", CASE, quantities=units, event_time_ms=at_ms)
    manifest = Manifest(chain.state, lambda it, _: chain.actions[it], 4)
    assert list(manifest.loads())[1].amounts == units


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_omits_a_case_that_a_pick_took_off_its_pallet(order: tuple[int, ...]) -> None:
    chain, maker, pallet, spare = Shipper(), "manufacturer", "urn:pallet", pack("3")
    at_ms = chain.timestamp_ms - 900
    chain.commission(maker, ONE, TWO, spare, event_time_ms=0)
    chain.pack(maker, CASE, ONE, TWO, event_time_ms=at_ms)
    chain.pack(maker, pallet, spare, event_time_ms=at_ms)
    steps = (
        partial(chain.pack, maker, pallet, CASE),
        partial(chain.ship, maker, "hospital", ONE),
        partial(chain.ship, maker, "wholesaler", pallet),
    )
    for each in order:
        steps[each](event_time_ms=at_ms + 1 + each)
    manifest = Manifest(chain.state, lambda it, _: chain.actions[it], 4 + order.index(2))
    assert [it.items for it in manifest.loads()] == [(pallet,), (spare,)]


@pytest.mark.parametrize("is_received", [False, True])
def test_keeps_a_case_whose_receiver_has_a_slow_clock(chain: Shipper, is_received: bool) -> None:
    pallet, at_ms = "urn:pallet", chain.timestamp_ms
    chain.pack("manufacturer", pallet, CASE, event_time_ms=at_ms)
    chain.ship("manufacturer", "hospital", pallet, event_time_ms=at_ms + 9)
    if is_received:
        chain.receive("hospital", pallet, event_time_ms=at_ms + 1)
    chain.dispense("hospital", ONE, event_time_ms=at_ms + 2)
    manifest = Manifest(chain.state, lambda it, _: chain.actions[it], 4)
    assert [it.items for it in manifest.loads()][:2] == [(pallet,), (CASE,)]


def test_omits_a_case_that_an_earlier_sender_kept(chain: Shipper) -> None:
    pallet, spare, at_ms = "urn:pallet", pack("3"), chain.timestamp_ms
    chain.commission("manufacturer", spare, event_time_ms=0)
    chain.pack("manufacturer", pallet, CASE, spare, event_time_ms=at_ms)
    chain.ship("manufacturer", "wholesaler", pallet, event_time_ms=at_ms + 2)
    chain.ship("wholesaler", "hospital", pallet, event_time_ms=at_ms + 3)
    chain.ship("manufacturer", None, ONE, event_time_ms=at_ms + 1)
    manifest = Manifest(chain.state, lambda it, _: chain.actions[it], 6)
    assert [it.items for it in manifest.loads()] == [(pallet,), (spare,)]


def test_events_with_the_same_time_count_in_their_order_of_arrival() -> None:
    story = """M packing K a b, M packing P K a b, M shipping P K a b W, W receiving P K a b,
        W unpacking P K, W shipping K a b M, M receiving K a b, M unpacking K a, M shipping K H,
        H unpacking K"""
    chain, lines = Shipper(), [it.strip() for it in story.split(",")]
    chain.commission("manufacturer", *map(pack, PACKS), event_time_ms=0)
    at_ms = chain.timestamp_ms
    for line in lines:
        chain.capture(MEMBERS[line[0]], event_of(chain, line, at_ms))
    assert chain.shipped(10) == {"": (ITEMS["K"],), ITEMS["K"]: (ITEMS["b"],)}


def test_a_late_event_counts_however_long_the_history_grows(chain: Shipper) -> None:
    at_ms = chain.timestamp_ms
    chain.ship("manufacturer", "wholesaler", CASE, event_time_ms=at_ms + 2)
    chain.ship("manufacturer", "hospital", ONE, event_time_ms=at_ms + 1)
    chain.receive("wholesaler", CASE)
    for _ in range(LOOK_BACK_MAX):
        chain.observe("wholesaler", "inspecting", CASE)
    assert chain.shipped(3) == {"": (CASE,), CASE: (TWO,)}


@pytest.mark.parametrize("is_shuffled", [False, True])
@pytest.mark.parametrize("seed", sorted({*range(campaign.examples(6)), 36, 185}))
def test_lists_the_packs_of_a_generated_history(seed: int, is_shuffled: bool) -> None:
    random = Random(seed)
    quirks = random.choice([(), ("stored", "slow"), ("split", "slow")])
    world = World(random, 12 if quirks else 20, random.choice([0, 0.5, 1]), quirks)
    lines, order = world.lines, list(range(len(world.lines)))
    if is_shuffled:
        random.shuffle(order)
    gateways = Gateways(lines)
    gateways.deliver(order)
    for index, places in world.shipped.items():
        manifest = gateways.manifest(index)
        found = sorted((it, load.container) for load in manifest.loads() for it in load.items)
        real = sorted((ITEMS[it], ITEMS.get(tote, "")) for it, tote in places.items())
        assert found == real, (index, lines, order)
        assert is_shuffled or not manifest.is_uncertain, (index, lines)
        if "dispensing" in lines[index]:
            # Daily use omits a dispensing that arrives after its goods' later events.
            used, count = gateways.dispensed()[index], len(places.keys() & PACKS)
            assert used <= count if is_shuffled else used == count, (index, lines, order)


@pytest.mark.parametrize("is_shuffled", [False, True])
@pytest.mark.parametrize("seed", sorted({*range(campaign.examples(6)), 52, 162}))
def test_lists_the_bags_of_a_generated_history(seed: int, is_shuffled: bool) -> None:
    random, chain, real = Random(seed), SupplyHarness(), bags.Bags()
    more = random.choice([bags.PALLETS, bags.ENDINGS, bags.VOIDS])
    lines, _ = bags.history(random, bags.LOOSE + bags.CASES * 3 + more * 2, 14)
    story, waiting = bags.begin(chain, ", ".join(lines)), list[int]()
    order = random.sample(range(len(lines)), len(lines)) if is_shuffled else range(len(lines))
    for turn, index in enumerate([*order, *sorted(order)]):
        if turn < len(order):
            waiting = sorted([*waiting, index])
        else:  # The grace period runs out.
            story[index] = story[index][0], replace(story[index][1], may_wait=False)
        while (done := next((it for it in waiting if chain.capture(*story[it]).ok), -1)) >= 0:
            waiting.remove(done)
    assert not waiting, (lines, order)
    for line, (_, event) in zip(lines, story, strict=True):
        _, step, subject, *_ = line.split()
        if step == "shipping" and subject in bags.CONTAINERS:
            manifest = chain.manifest(event)
            found = {
                load.container.removeprefix("urn:"): millionths(it.amount) / 10**6
                for load in manifest.loads()
                for it in load.amounts
            }
            assert found == real.contents(subject), (line, lines, order)
            assert is_shuffled or not manifest.is_uncertain, (line, lines)
        assert real.happen(line)


def test_repacking_a_pack_again_and_again_takes_linear_work(chain: Shipper) -> None:
    def calls_after(rounds: int) -> int:
        for _ in range(rounds):
            chain.pack("manufacturer", CASE, ONE)
            chain.unpack("manufacturer", CASE, ONE)
        chain.observe("manufacturer", "inspecting", CASE)
        number = len(chain.actions)
        chain.observe("manufacturer", "inspecting", ONE)
        found, calls = count_calls(lambda: chain.shipped(number))
        assert found[CASE] == (TWO,)
        return calls

    chain.unpack("manufacturer", CASE, ONE)
    assert 5 * calls_after(20) > calls_after(60)


@pytest.mark.slow
def test_gives_up_rereading_a_long_history_for_each_case_and_says_so() -> None:
    chain, packs, cases = Shipper(), [*map(pack, "abc")], [f"urn:{it:02}" for it in range(100)]
    chain.commission("manufacturer", *packs)
    for case in cases:
        chain.pack("manufacturer", case, *packs)
        chain.unpack("manufacturer", case, *packs)
    chain.pack("manufacturer", cases[-1], *packs)
    chain.ship("manufacturer", "hospital", *cases, *packs)
    manifest = chain.manifest([*chain.actions.values()][-1])
    loads, calls = count_calls(manifest.loads)
    assert [list(it.items) for it in loads] == [cases, packs]
    assert calls < 50 * READS_MAX
    assert manifest.is_uncertain
