"""A hospital takes goods off a pallet without reporting it, and its events arrive in any order."""

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.state import decoded
from ledger.supply.custody import custody_of
from testnet.goods import names
from tests.gateway.epcis.http.market import PRODUCT, THIRD, Market, attempts, read, stock
from tests.gateway.epcis.http.stories import CONTAINERS, NESTED, PALLET, SKEWED, play, play_in_order
from tests.support import campaign
from tests.support.randomness import rng

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""]),
]

PACKED = {
    PALLET: {"#a": "case", "#b": "case", "#c": "pallet", "case": "pallet"},
    NESTED: {"#a": "case", "#b": "case", "#c": "tote", "#d": "pallet"}
    | {"case": "tote", "tote": "pallet"},
}
PACKED[SKEWED] = PACKED[PALLET]
WARD = ("active", "dispensed")
# Each step has the statuses that it needs, and its result.
STEPS = {
    "H dispensing {}": (("active",), "dispensed"),
    "H administering {} @4711": ((*WARD, "decommissioned"), "administered"),
    "H destroying {}": (WARD, "destroyed"),
    "H decommissioning {} unknown": (WARD, "decommissioned"),
    "H receiving {} returned": (("dispensed", "decommissioned"), "active"),
    "H shipping {} >customer": (("active",), "exported"),
    "H receiving {} returned <customer": (("exported",), "active"),
    "H shipping {} >W": (("active",), "shipped"),
    "H void_shipping {} >W": (("shipped",), "active"),
    "W receiving {}": (("shipped",), "delivered"),
    "H packing bin {}": (("active",), "active"),
    "H unpacking {}": (("active",), "active"),
}


class World:
    """Where the goods really are. A packed item has the status of its outermost container."""

    def __init__(self, start: str) -> None:
        self.goods = tuple(PACKED[start])
        self.serials = [it for it in self.goods if it[0] == "#"]
        self.parents = dict(PACKED[start])
        self.statuses: dict[str, str] = {}
        self.used: set[str] = set()

    def around(self, item: str) -> list[str]:
        parent = self.parents.get(item)
        return [parent, *self.around(parent)] if parent else []

    def status(self, item: str) -> str:
        return self.statuses.get([item, *self.around(item)][-1], "active")

    def packs(self, item: str) -> set[str]:
        return {it for it in self.serials if item in (it, *self.around(it))}

    def steps(self) -> dict[str, tuple[str, str]]:
        """Returns the events that can happen next, each with its step and item."""
        items = [it for it in (*self.goods, "pallet", "bin") if self.packs(it)]
        return {
            step.format(item): (step, item)
            for step in STEPS
            for item in items
            if self._allows(step, item)
        }

    def _allows(self, step: str, item: str) -> bool:
        name, status = step.split()[1], self.status(item)
        is_pack, is_new = item in self.serials, not self.packs(item) & self.used
        fits = {
            "administering": is_pack,
            "decommissioning": is_pack,
            "destroying": is_pack or status == "active",
            "packing": is_new and item in self.goods and "bin" not in self.around(item),
            "receiving": step[0] == "H" or item not in self.parents,
            "shipping": is_new,
            "unpacking": not is_pack,
        }
        is_open = name != "packing" or self.status("bin") == "active"
        return status in STEPS[step][0] and fits.get(name, True) and is_open

    def apply(self, line: str) -> None:
        step, item = self.steps()[line]
        is_pick = self.status(item) == "active"
        # No one can reach into a case that is still on its pallet.
        for each in (item, *(self.around(item) if is_pick else ())):
            self.parents.pop(each, None)
            self.statuses[each] = "active"
        self.statuses[item] = STEPS[step][1]
        if "dispensing" in step:
            self.used |= self.packs(item)
        elif "unpacking" in step:
            for each in [it for it, parent in self.parents.items() if parent == item]:
                del self.parents[each]
        elif "packing" in step:
            self.parents[item] = "bin"


async def check(market: Market, story: str, order: tuple[int, ...], start: str = PALLET) -> None:
    world = World(start)
    for line in story.split(", "):
        world.apply(line)
    assert [it async for it in play(market, start)] == []
    await play_in_order(market, story, order)
    for pack in world.serials:
        found = custody_of(decoded(market.harness.solo.store.state), names.pack(PRODUCT, pack[1]))
        assert found is not None
        status = "delivered" if found.custodian == THIRD else found.status
        assert ("shipped" if found.shipment else status) == world.status(pack), (story, order, pack)
        if status in {"active", "delivered"}:
            known = (
                list(found.containers),
                bool(found.entry.uses or found.outer.uses),
                found.holds,
            )
            real = ([CONTAINERS[it] for it in world.around(pack)], pack in world.used, 0)
            assert known == real, (story, order, pack)
    usable = [world.status(it) for it in world.serials].count("active")
    assert (await stock(market.b), await attempts(market)) == ((usable, 0, 0), []), (story, order)
    alerts = (await read(market.b, "/v1/supply/alerts"))["alerts"]
    assert "shipment.unbacked" not in [it["kind"] for it in alerts], (story, order)


SENT, SOLD = "H shipping pallet >W", "H shipping pallet >customer"
ROUND_TRIP = "H dispensing pallet, H receiving pallet returned"
LOST, FOUND = "H decommissioning #a unknown", "H receiving #a returned"
ORDERS = {
    # A late pick has taken the case off its pallet.
    f"H administering #b @4711, {SENT}, H destroying #a": "120",
    f"H destroying #b, {SENT}, H shipping #a >W": "120",
    f"H destroying #b, H destroying pallet, {LOST}": "120",
    "H dispensing #a, H destroying pallet, H destroying #a": "120",
    f"H shipping #b >customer, {SENT}, H dispensing #a, {LOST}": "1230",
    f"H administering #b @4711, {SENT}, H dispensing case, {FOUND}": "1230 3102",
    f"H administering #b @4711, {SOLD}, {LOST}, {FOUND}": "0132",
    # The goods were not on the pallet during its trip to a ward.
    f"H administering #a @4711, {ROUND_TRIP}, H shipping #b >W": "1230 1320",
    f"H shipping #a >customer, {ROUND_TRIP}, H unpacking case": "1230 3201",
    f"H unpacking case, {ROUND_TRIP}, H shipping #a >W": "3210",
    f"H destroying #b, H dispensing pallet, {LOST}, {FOUND}": "1320",
    f"H dispensing #a, {ROUND_TRIP}, H unpacking pallet": "0321",
    # The case was opened after its pallet had come back.
    f"{SOLD}, H receiving pallet returned <customer, H shipping #b >customer": "201",
    f"{ROUND_TRIP}, H administering #b @4711": "021",
    # The pack only seemed to have been shipped when it was written off.
    f"H unpacking case, {SENT}, {LOST}": "120",
    f"{SENT}, H void_shipping case >W, {LOST}": "021",
    f"{SENT}, H void_shipping pallet >W, {LOST}": "021",
    f"H unpacking case, {SENT}, {LOST}, {FOUND}": "1203 1230",
    f"H dispensing case, {SENT}, {LOST}, {FOUND}": "1203 1230",
    f"H dispensing #a, {SENT}, H destroying #a": "120",
    f"H dispensing #a, {SENT}, {LOST}, H dispensing #b": "3120",
    "H shipping case >customer, H destroying pallet, H receiving case returned <customer, "
    "H destroying #b": "1320",
    # A shipment was short of a packed item.
    "H shipping case >W, H void_shipping #b >W": "10",
    f"{SENT}, H void_shipping case >W, W receiving pallet": "102",
    f"H shipping case >W, H void_shipping #a >W, H dispensing #a, {FOUND}": "3021",
    f"{SENT}, H void_shipping #a >W, H void_shipping pallet >W, H shipping #a >W": "0231",
    f"{SENT}, H void_shipping #a >W, H destroying #a, H void_shipping case >W": "2310 3210",
    f"{SENT}, H void_shipping pallet >W, {SENT}, H void_shipping #b >W": "0132",
    # A customer's return arrived before the sale of its pallet.
    f"{SOLD}, H receiving case returned <customer, H dispensing case": "120",
}
NESTED_ORDERS = {
    "H dispensing pallet, H destroying #a, H receiving pallet returned, H dispensing #c": "1230",
    "H dispensing pallet, H destroying #a, H receiving pallet returned, H unpacking pallet, "
    "H dispensing #c": "12430",
    f"{SENT}, H void_shipping #a >W, H administering #a @4711, H void_shipping tote >W": "2310",
    f"H shipping #c >W, H shipping #a >customer, H dispensing pallet, {FOUND} <customer": "3201",
    f"H dispensing case, {SENT}, H receiving #b returned, H administering #c @4711": "1203",
    f"H administering #b @4711, {SENT}, H dispensing case, {FOUND}": "1230",
}


@pytest.mark.parametrize(
    ("story", "order"), [(it, order) for it, orders in ORDERS.items() for order in orders.split()]
)
async def test_difficult_orders(market: Market, story: str, order: str) -> None:
    await check(market, story, tuple(map(int, order)))


@pytest.mark.parametrize("story", NESTED_ORDERS)
async def test_difficult_orders_with_three_levels(market: Market, story: str) -> None:
    await check(market, story, tuple(map(int, NESTED_ORDERS[story])), NESTED)


@pytest.mark.parametrize("story", list(ORDERS)[::2])
async def test_a_commissioning_can_be_dated_after_its_packing(market: Market, story: str) -> None:
    await check(market, story, tuple(map(int, ORDERS[story].split()[0])), SKEWED)


@pytest.mark.parametrize("_round", range(40 * campaign.rounds(1)))
async def test_random_lives(market: Market, _round: int) -> None:
    world, lines = World(PALLET), list[str]()
    while len(lines) < 4 and (steps := world.steps()):
        lines.append(rng.choice(list(steps)))
        world.apply(lines[-1])
    await check(market, ", ".join(lines), tuple(rng.sample(range(len(lines)), len(lines))))
