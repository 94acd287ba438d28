"""Calculates stock lists from the accepted events alone, without the ledger's state or indexes.

It models packs and amounts without a unit, in histories shorter than 28 days. An event about a box
must list the packs in it instead.
"""

from collections import Counter, defaultdict
from fractions import Fraction

import pytest

from chain.types import DAY_MS
from ledger.schema.goods import CONTAINER, ITEM, SupplyCapture
from ledger.schema.stock import BLOCKED
from ledger.supply.amounts import millionths
from node.api.routes.stock_list import stock_list
from tests.ledger.harness import START_MS
from tests.ledger.supply.brute_force import names
from tests.ledger.supply.harness import ROLES, SupplyHarness

Place = tuple[str, str]
"""A member, and `in hand`, a final status, or `to` and the member that goods are shipped to."""
IN_HAND = "in hand"
ENDS = {"dispensing": "dispensed", "decommissioning": "decommissioned", "destroying": "destroyed"}


class StockReference:
    """Call `add` with each accepted event, and `compare` at any time."""

    def __init__(self) -> None:
        self.packs: dict[str, tuple[Place, str]] = {}
        """The place and the lot of each pack."""
        self.amounts: Counter[tuple[Place, str]] = Counter()
        self.damaged: set[str] = set()
        self.recalled: dict[str, int] = {}
        """When each lot was recalled."""
        self.expiry: dict[str, int] = {}
        self.used: Counter[tuple[str, str]] = Counter()
        self.days: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        """The days on which each member had usable stock of each product, or used some."""
        self._day: int | None = None
        self._sent: list[tuple[Place, str]] = []
        """Each unserialized piece that was shipped and has not arrived, oldest first."""

    def goods(self) -> Counter[tuple[Place, str]]:
        """Returns the number of packs and unserialized pieces by place and lot."""
        return Counter(self.packs.values()) + self.amounts

    def add(self, who: str, event: SupplyCapture, at_ms: int) -> None:
        self._pass_days(at_ms)
        used, sources = self.used.copy(), set[Place | None]()
        for item in names(event.items):
            source, lot = self.packs.get(item) or (None, f"{item[:17]}/10/{self._lot(event)}")
            # A receiver's voiding gives the pack back to its sender, on hold.
            holder = source[0] if source and event.step == "void_shipping" else who
            self.packs[item] = self._target(holder, event), lot
            self._note(holder, event, source, lot, 1)
            sources.add(source)
            if event.disposition == "damaged" or holder != who:
                self.damaged.add(item)
        for each in event.quantities:
            lot, left = each.item_class, each.amount.mantissa
            if event.step == "shipping":
                self._sent += [(self._target(who, event), lot)] * left
            for source in self._sources(who, event, lot):
                count = left if source is None else min(left, self.amounts[source, lot])
                if source is not None and source[1].startswith("to ") and count:
                    count = 1
                    self._sent.remove((source, lot))
                if source is not None:
                    self.amounts[source, lot] -= count
                self.amounts[self._target(who, event), lot] += count
                self._note(who, event, source, lot, count)
                sources.update([source] if count else [])
                left -= count
            assert left == 0, "the ledger accepted an event for goods that are not there"
        if event.step == "commissioning" or (event.step == "receiving" and len(sources) > 1):
            self.used = used  # The chain does not say how much came from each place.
        self._pass_days(at_ms)

    @staticmethod
    def _lot(event: SupplyCapture) -> str:
        assert event.lot is not None
        return event.lot.lot

    @staticmethod
    def _target(who: str, event: SupplyCapture) -> Place:
        if event.step == "shipping":
            return who, "exported" if event.receiver is None else f"to {event.receiver}"
        return who, ENDS.get(event.step, IN_HAND)

    def _sources(self, who: str, event: SupplyCapture, lot: str) -> list[Place | None]:
        """Returns where an amount comes from, in order. None stands for new goods."""
        if event.step == "commissioning":
            return [None]  # The histories take in only goods whose manufacturer is not a member.
        if event.step == "void_shipping":
            return [at for at, it in self._sent if (at, it) == ((who, f"to {event.receiver}"), lot)]
        if event.step != "receiving":
            return [(who, IN_HAND)]
        arriving: list[Place | None] = [
            at for at, it in self._sent if (at[1], it) == (f"to {who}", lot)
        ]
        if "mismatch_quantity" in event.conditions:
            return [(who, each) for each in ("decommissioned", "dispensed", "exported")]
        if event.vouched:
            return [(who, "exported")]
        own: list[Place | None] = [(who, "dispensed"), (who, "decommissioned")]
        return own + arriving if event.disposition == "returned" else arriving

    def _note(
        self, who: str, event: SupplyCapture, source: Place | None, lot: str, count: int
    ) -> None:
        def is_use(place: Place | None) -> bool:
            if place is None or place[0] != who:
                return False
            has_left = place[1] == "exported" or (place[1][:3] == "to " and place[1][3:] != who)
            is_supplier = ROLES[who] in {"manufacturer", "wholesaler"}
            return place[1] == "dispensed" or (has_left and is_supplier)

        change = count * (is_use(self._target(who, event)) - is_use(source))
        self.used[who, lot[:17]] += change
        if change > 0 and self._day is not None:
            self.days[who, lot[:17]].add(self._day)
        if event.lot is not None and event.lot.expires_ms is not None:
            self.expiry[lot] = event.lot.expires_ms

    def _pass_days(self, at_ms: int) -> None:
        today = at_ms // DAY_MS
        for (member, state), lot in self.goods() - Counter(self.packs[it] for it in self.damaged):
            if state == IN_HAND:
                end_ms = min(self.expiry[lot], self.recalled.get(lot, at_ms + 1), at_ms + 1)
                days = range(self._day or today, (end_ms - 1) // DAY_MS + 1)
                self.days[member, lot[:17]].update(days)
        self._day = today

    def rows(
        self, who: str, now_ms: int, rates: dict[str, float]
    ) -> dict[str, tuple[Fraction | int | None, ...]]:
        """Returns (usable, held, on the way, daily use, days of supply, will expire) by product.
        The listed `rates` may also count days between two deliveries as days with stock."""
        self._pass_days(now_ms)
        goods, found = self.goods(), {}
        damaged = Counter(self.packs[each] for each in self.damaged)
        for product in {lot[:17] for _, lot in goods}:
            ours = {key: count for key, count in goods.items() if key[1].startswith(product)}
            in_hand = {lot: count for (at, lot), count in ours.items() if at == (who, IN_HAND)}
            coming = sum(count for (at, _), count in ours.items() if at[1] == f"to {who}")
            usable = sorted(
                (Fraction(self.expiry[lot] - now_ms, DAY_MS), count - damaged[(who, IN_HAND), lot])
                for lot, count in in_hand.items()
                if self.expiry[lot] > now_ms and lot not in self.recalled
            )
            used, stocked = self.used[who, product], len(self.days[who, product]) or 1
            if rates.get(product):
                most = now_ms // DAY_MS - START_MS // DAY_MS + 1
                stocked = max(min(round(used / rates[product]), most), stocked)
            rate = Fraction(used, stocked)
            total = sum(count for _, count in usable)
            # The worst backlog at any expiry date is what can never be used.
            lost = max(
                [0, *(sum(n for at, n in usable if at <= end) - rate * end for end, _ in usable)]
            )
            days = (total - lost) / rate if rate else None
            if in_hand or coming or rate:
                found[product] = (total, sum(in_hand.values()) - total, coming, rate, days, lost)
        return found

    def compare(self, chain: SupplyHarness) -> None:
        """Asserts that every member's stock list has the calculated rows for its products."""
        for who in ROLES:
            listed = stock_list(chain.state, who, chain.timestamp_ms, chain.recent(who))
            rows = [it for it in listed if it.id != it.group]
            expected = self.rows(who, chain.timestamp_ms, {it.id: it.use_per_day for it in rows})
            assert {it.id for it in rows} == expected.keys(), who
            for it in rows:
                found = (it.usable, it.held, it.on_the_way, it.use_per_day, it.days_of_supply)
                wanted = [None if each is None else float(each) for each in expected[it.id]]
                assert [*found, it.will_expire] == pytest.approx(wanted, abs=1e-5), (
                    who,
                    it,
                )


def check_blocked(chain: SupplyHarness) -> None:
    """Asserts that the counts of blocked goods equal what is found by visiting every item."""
    expected: Counter[tuple[bytes, str]] = Counter()
    for name, _ in ITEM.scan(chain.state):
        found = chain.custody(name.decode())
        if found.holds and found.status == "active" and found.shipment is None:
            expected[f"{found.custodian}\0{found.entry.lot}".encode(), "packs"] += bool(
                found.entry.lot
            )
            raw = chain.state.get(CONTAINER.key(found.item))
            for each in () if raw is None else CONTAINER.decode(raw).loose:
                assert each.amount is not None
                key = f"{found.custodian}\0{each.item_class}".encode()
                expected[key, "amount"] += millionths(each.amount)
    counted: Counter[tuple[bytes, str]] = Counter()
    for key, entry in BLOCKED.scan(chain.state):
        counted.update({(key, "packs"): entry.pieces, (key, "amount"): entry.count})
    assert +counted == +expected
