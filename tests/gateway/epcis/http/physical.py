"""Generates what physically happens to some goods, and the events in which members report it.

The history knows nothing of the ledger, so tests can compare the ledger's answers with the truth.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import count
from typing import Any

from supply.epcis.keys import check_digit
from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS
from tests.support.randomness import rng

MANUFACTURER, WHOLESALER, HOSPITAL = "manufacturer", "wholesaler", "hospital-b"
MEMBERS = (MANUFACTURER, WHOLESALER, HOSPITAL)
EXPIRY = "2031-06-30"
ADMINISTERING = {"bizStep": "https://ward.example/administering"}
TAKE_HOME = {"bizStep": "retail_selling"}
PARTLY = {"disposition": "partially_dispensed"}
RETURNED = {"disposition": "returned"}
Amounts = dict[str, int]


@dataclass(frozen=True)
class Report:
    """An event and its author. `recipient` is the patient or outside customer that got goods, and
    `implied` marks a step that the ledger must not demand. `by_lot` is the same event from a
    system that knows no serial numbers."""

    member: str
    event: events.Event
    recipient: str | None = None
    implied: bool = False
    by_lot: events.Event | None = None


class History:
    """Two lots of serialized packs in cases on a pallet, and two lots without serial numbers.

    Members deliver, return, repackage, sell and count them. The hospital also compounds them, sends
    them to its ward and gives them to patients. Its staff record packs by serial number or by lot.
    If the history `is_ambiguous`, they also administer straight from the store while the ward has
    the same lot. Without serial numbers, that gives the same events as a dose from the ward.
    If it `has_busy_ward`, the ward also shares, compounds and discards the packs that it scans.
    If it `has_damage`, members also put packs and cases on hold.
    """

    def __init__(
        self,
        number: int,
        steps: int,
        *,
        is_ambiguous: bool = False,
        has_busy_ward: bool = False,
        has_damage: bool = False,
    ) -> None:
        self._is_ambiguous = is_ambiguous
        self.products = names.gtin(2 * number + 1), names.gtin(2 * number + 2)
        self.lots = [names.lot(gtin, lot) for gtin in self.products for lot in ("A", "B")]
        self.reports: list[Report] = []
        self.reached: defaultdict[str, set[str]] = defaultdict(set)
        """The patients and customers that physically got some of each lot."""
        self.lot_of: dict[str, str] = {}
        self.place: dict[str, str] = {}
        """The member that has each item, until it is used or sold."""
        self.journeys: defaultdict[str, list[int]] = defaultdict(list)
        """The times at which each item was shipped, received, compounded or given."""
        self.given: list[str] = []
        """The packs that were scanned when they went into a patient."""
        self.holders: defaultdict[str, set[str]] = defaultdict(set)
        self.had_ms: dict[str, int] = {}
        """The time just after the wholesaler last got each item."""
        self._parent: dict[str, str] = {}
        self._bulk: Counter[tuple[str, str]] = Counter()
        self._ward: list[tuple[list[str], Amounts]] = []
        self._unsellable: set[str] = set()
        self._labels = count(100 * number)
        self._make()
        usual = (self._deliver, self._deliver, self._give) * 2
        others = [self._sell, self._repackage, self._compound, self._supply_ward, self._use_on_ward]
        others += [self._handle_on_ward] * 3 * has_busy_ward + [self._inspect] * 3 * has_damage
        for _ in range(steps):
            rng.choice((*usual, *others, self._count))()

    def stock(self, member: str, lot: str) -> int:
        """Returns how many units of a lot are in a member's store, which excludes the ward."""
        packs = [each for each, place in self.place.items() if place == member]
        return self._bulk[member, lot] + [self.lot_of.get(each) for each in packs].count(lot)

    def frauds(self) -> dict[str, Report]:
        """Returns, by pack, what a dishonest wholesaler reports after everything has happened: it
        sells copies of packs that patients got, and ships packs that others have. It may backdate
        a claim on a pack that it never had, which no honest event can resemble."""
        others = [it for it in self.lot_of if self.place.get(it, WHOLESALER) != WHOLESALER]
        found = {}
        for pack in (*self.given[:2], *rng.sample(others, min(len(others), 3))):
            earlier = 0 if WHOLESALER in self.holders[pack] else rng.randrange(len(self.reports))
            at_ms = self.now - 1_000 * earlier + 1 + len(found)
            found[pack] = Report(WHOLESALER, events.shipping(WHOLESALER, [pack], HOSPITAL, at_ms))
        return found

    def second_sales(self) -> dict[str, Report]:
        """Returns, by pack, the sale of a copy by a dishonest wholesaler that has passed the pack
        on to another member. The sale is backdated to when the wholesaler had the pack."""
        found = {}
        for pack, at_ms in self.had_ms.items():
            holder = HOSPITAL if pack in self.given else self.place.get(pack, WHOLESALER)
            if pack in self.lot_of and holder != WHOLESALER:
                buyer = MANUFACTURER if holder == HOSPITAL else HOSPITAL
                found[pack] = Report(WHOLESALER, events.shipping(WHOLESALER, [pack], buyer, at_ms))
        return found

    def _make(self) -> None:
        for lot in self.lots[:2]:
            packs = [names.pack(self.products[0], f"{lot[-1]}{each}") for each in range(6)]
            self.lot_of |= dict.fromkeys(packs, lot)
            self._report(
                MANUFACTURER, events.commissioning(MANUFACTURER, packs, lot[-1], EXPIRY, self.now)
            )
        for lot in self.lots[2:]:
            self._bulk[MANUFACTURER, lot] = 40
            self._report(MANUFACTURER, events.making(MANUFACTURER, lot, "40", "", EXPIRY, self.now))
        packs = rng.sample(sorted(self.lot_of), len(self.lot_of))
        self.place = dict.fromkeys(packs, MANUFACTURER)
        cases = [self._pack(MANUFACTURER, packs[at : at + 3]) for at in range(0, len(packs), 3)]
        self._pack(MANUFACTURER, cases[:3])
        # Half of each lot without serial numbers reaches the hospital in a box.
        box, amounts = names.sscc(next(self._labels)), dict.fromkeys(self.lots[2:], 20)
        packing = events.packing(MANUFACTURER, box, [], self.now)
        self._report(MANUFACTURER, packing | _quantities(amounts, "childQuantityList"))
        self._report(MANUFACTURER, events.shipping(MANUFACTURER, [box], HOSPITAL, self.now))
        self._report(HOSPITAL, events.receiving(HOSPITAL, [box], self.now), implied=True)
        self._report(HOSPITAL, events.unpacking(HOSPITAL, box, self.now), implied=True)
        self._take_out(MANUFACTURER, [], amounts)
        self._put(HOSPITAL, [], amounts)

    def _deliver(self) -> None:
        sender, receiver = sorted(rng.sample(MEMBERS, 2), key=MEMBERS.index)
        marks = {}
        if rng.random() < 0.3:
            sender, receiver, marks = receiver, sender, rng.choice(({}, RETURNED))
        items, amounts = self._pick(sender, containers=True, most=15)
        if not (items or amounts) or self._unsellable.intersection(items):
            return
        self._take_out(sender, items, amounts)
        shipping = events.shipping(sender, items, receiver, self._moving(items))
        shipping |= _quantities(amounts) | marks
        self.reports.append(Report(sender, shipping, by_lot=self._by_lot(shipping, items, amounts)))
        # The receiver scans either the container or everything directly inside it.
        inside = [each for each, parent in self._parent.items() if parent in items]
        scanned = inside if inside and rng.random() < 0.3 else items
        receipt = events.receiving(receiver, scanned, self._moving(items))
        receipt |= _quantities(amounts) | marks
        by_lot = self._by_lot(receipt, items, amounts)
        self.reports.append(Report(receiver, receipt, implied=True, by_lot=by_lot))
        self._put(receiver, items, amounts)
        if scanned is inside:
            del self.place[items[0]]
            for each in inside:
                del self._parent[each]

    def _repackage(self) -> None:
        """Moves a pack or case into a new container, or a pack into one that is in use."""
        member = rng.choice(MEMBERS)
        items, _ = self._pick(member, containers=True, most=1)
        if not items or self._unsellable.intersection(items):
            return
        self._take_out(member, items, {})
        used = [it for it, place in self.place.items() if place == member and it not in self.lot_of]
        parent = rng.choice([None, *used]) if items[0] in self.lot_of else None
        self._pack(member, items, parent)

    def _give(self) -> None:
        """Gives goods to a patient to take home, through the pharmacy, or at the bedside."""
        items, amounts = self._issue(most=2)
        if not items and not amounts:
            return
        ways = [[TAKE_HOME], [{}, ADMINISTERING]]
        alike = {lot for it in self._ward for lot in (it[1] if items else self._lots(*it))}
        if self._is_ambiguous or alike.isdisjoint(self._lots(items, amounts)):
            ways.append([ADMINISTERING])
        self._treat(items, amounts, *rng.choice(ways))

    def _issue(self, most: int) -> tuple[list[str], Amounts]:
        """Takes goods from the hospital's store, and returns them as its staff record them."""
        first = len(self.reports)
        items, amounts = self._pick(HOSPITAL, containers=False, most=most)
        self._take_out(HOSPITAL, items, amounts)
        self._remove(items)
        lots = self._lots(items, amounts)
        if rng.random() >= 0.4:
            return items, amounts
        # An event that names only the lot cannot imply the unpacking of a pack.
        self.reports[first:] = [replace(each, implied=False) for each in self.reports[first:]]
        return [], lots

    def _treat(self, items: list[str], amounts: Amounts, *steps: dict[str, str]) -> None:
        patient = self._patient(self._lots(items, amounts))
        for step in steps:
            event = events.dispensing(HOSPITAL, items, self._moving(items)) | _quantities(amounts)
            self._report(HOSPITAL, event | step, patient)
        self.given += items

    def _supply_ward(self) -> None:
        items, amounts = self._issue(most=3)
        if items or amounts:
            self._ward.append((items, amounts))
            event = events.dispensing(HOSPITAL, items, self._moving(items))
            self._report(HOSPITAL, event | _quantities(amounts))

    def _use_on_ward(self) -> None:
        """Administers goods from the ward's stock, or returns them to the pharmacy."""
        if not self._ward:
            return
        items, amounts = self._ward.pop(rng.randrange(len(self._ward)))
        if rng.random() < 0.5:
            self._treat(items, amounts, ADMINISTERING)
            return
        event = events.receiving(HOSPITAL, items, self._moving(items))
        self._report(HOSPITAL, event | _quantities(amounts) | RETURNED)
        self._put(HOSPITAL, items, amounts)
        self._unsellable.update(items)

    def _handle_on_ward(self) -> None:
        """Gives doses from a pack on the ward. Its rest is compounded, discarded or kept."""
        self._supply_ward()
        if not self._ward or not (items := self._ward[-1][0]):
            return
        for _ in range(rng.randrange(3)):
            dose = events.dispensing(HOSPITAL, items, self._moving(items)) | ADMINISTERING | PARTLY
            self._report(HOSPITAL, dose, self._patient(self._lots(items, {})))
        ending = rng.choice(("compounded", "discarded", "kept"))
        if ending == "compounded":
            self._mix(*self._ward.pop())
        elif ending == "discarded":
            event = events.receiving(HOSPITAL, self._ward.pop()[0], self._moving(items))
            self._report(HOSPITAL, event | {"bizStep": "destroying"})

    def _inspect(self) -> None:
        """Reports a pack or case as damaged. It is then released, destroyed or sent back."""
        member = rng.choice(MEMBERS)
        items, _ = self._pick(member, containers=True, most=1)
        if not items:
            return
        self._observe(member, items, "inspecting", disposition="damaged")
        ending = rng.choice(("released", "released", "destroyed", "sent back"))
        if ending == "released":
            self._observe(member, items, "inspecting", disposition="conformant")
            return
        self._take_out(member, items, {})
        if ending == "sent back" and member != MANUFACTURER:
            shipping = events.shipping(member, items, MANUFACTURER, self._moving(items))
            self._report(member, shipping | RETURNED)
            self._observe(member := MANUFACTURER, items, "receiving", **RETURNED)
        self._observe(member, items, "destroying")
        self._remove(items)

    def _observe(self, member: str, items: list[str], step: str, **marks: str) -> None:
        event = events.receiving(member, items, self._moving(items))
        self._report(member, event | {"bizStep": step} | marks)

    def _compound(self) -> None:
        items, amounts = self._pick(HOSPITAL, containers=False, most=2)
        if items or amounts:
            self._take_out(HOSPITAL, items, amounts)
            self._remove(items)
            self._mix(items, amounts)

    def _mix(self, items: list[str], amounts: Amounts) -> None:
        """Mixes goods into an infusion, or shares a vial between two, and gives them."""
        for _ in range(rng.randint(1, 2) if items else 1):
            bag = f"urn:infusion:{len(self.reports)}"
            dated = events.receiving(HOSPITAL, [], self._moving(items))
            mixing = {
                **{name: dated[name] for name in ("eventTime", "eventTimeZoneOffset")},
                "type": "TransformationEvent",
                "inputEPCList": [names.link(each) for each in items],
                "outputEPCList": [bag],
            }
            self._report(HOSPITAL, mixing | _quantities(amounts, "inputQuantityList"))
            giving = events.dispensing(HOSPITAL, [], self.now) | {"epcList": [bag]} | ADMINISTERING
            self._report(HOSPITAL, giving, self._patient(self._lots(items, amounts)))

    def _count(self) -> None:
        """Counts a lot without serial numbers, of which a unit may have been lost unnoticed."""
        member, lot = rng.choice(MEMBERS), rng.choice(self.lots[2:])
        if self._bulk[member, lot] > 1:
            self._bulk[member, lot] -= rng.randint(0, 1)
            event = events.receiving(member, [], self.now) | {"bizStep": "stock_taking"}
            event["disposition"] = "completeness_verified"
            self._report(member, event | _quantities({lot: self._bulk[member, lot]}))

    def _sell(self) -> None:
        seller = rng.choice((MANUFACTURER, WHOLESALER, WHOLESALER))
        items, amounts = self._pick(seller, containers=True, most=5)
        if not items and not amounts:
            return
        self._take_out(seller, items, amounts)
        self._remove(items)
        body = f"0614141{len(self.reports):05}"
        customer = body + check_digit(body)
        for lot in self._lots(items, amounts):
            self.reached[lot].add(customer)
        destination = {"type": "owning_party", "destination": names.link(f"417/{customer}")}
        event = events.shipping(seller, items, seller, self._moving(items)) | _quantities(amounts)
        event["destinationList"] = [destination]
        by_lot = self._by_lot(event, items, amounts)
        self.reports.append(Report(seller, event, customer, by_lot=by_lot))

    def _by_lot(self, event: events.Event, items: list[str], amounts: Amounts) -> events.Event:
        return event | {"epcList": []} | _quantities(self._lots(items, amounts))

    def _lots(self, items: list[str], amounts: Amounts) -> Amounts:
        packs = [each for each in self._with_contents(items) if each in self.lot_of]
        return amounts | Counter(self.lot_of[each] for each in packs)

    def _pick(self, member: str, *, containers: bool, most: int) -> tuple[list[str], Amounts]:
        """Returns one item or one amount that `member` has, or nothing."""
        here = [each for each, place in self.place.items() if place == member]
        units = [each for each in here if each not in self.lot_of and self._lots([each], {})]
        packs = [each for each in here if each in self.lot_of]
        items = units if containers and units and rng.random() < 0.6 else packs
        if items and rng.random() < 0.7:
            return [rng.choice(items)], {}
        lot = rng.choice(self.lots[2:])
        amount = min(rng.randint(1, most), self._bulk[member, lot])
        return [], {lot: amount} if amount else {}

    def _take_out(self, member: str, items: list[str], amounts: Amounts) -> None:
        """Takes amounts out of stock, and items out of their containers."""
        self._bulk.subtract({(member, lot): amount for lot, amount in amounts.items()})
        for item in items:
            self._unpack(member, item)

    def _put(self, member: str, items: list[str], amounts: Amounts) -> None:
        for each in self._with_contents(items):
            self.place[each] = member
            self.holders[each].add(member)
            if member == WHOLESALER:
                self.had_ms[each] = self.now - 500
        self._bulk.update({(member, lot): amount for lot, amount in amounts.items()})

    def _remove(self, items: list[str]) -> None:
        for each in self._with_contents(items):
            del self.place[each]

    def _pack(self, member: str, items: list[str], parent: str | None = None) -> str:
        parent = parent or names.sscc(next(self._labels), member)
        self._unpack(member, parent)
        self.place[parent] = member
        self._parent |= dict.fromkeys(items, parent)
        self._report(member, events.packing(member, parent, items, self.now))
        return parent

    def _unpack(self, member: str, item: str) -> None:
        """Unpacks from the outermost container inwards."""
        if parent := self._parent.pop(item, None):
            self._unpack(member, parent)
            event = events.unpacking(member, parent, self.now)
            event["childEPCs"] = [names.link(item)]
            self._report(member, event, implied=True)

    def _patient(self, lots: Iterable[str]) -> str:
        patient = f"patient {len(self.reports)}"
        for lot in lots:
            self.reached[lot].add(patient)
        return patient

    def _moving(self, items: list[str]) -> int:
        """Adds the current time to the journeys of `items` and their contents, and returns it."""
        for each in self._with_contents(items):
            self.journeys[each].append(self.now)
        return self.now

    def _with_contents(self, items: list[str]) -> list[str]:
        inside = [each for each, parent in self._parent.items() if parent in items]
        return items + (self._with_contents(inside) if inside else [])

    @property
    def now(self) -> int:
        return AT_MS - 3_600_000 + 1_000 * len(self.reports)

    def _report(
        self, member: str, event: events.Event, recipient: str | None = None, implied: bool = False
    ) -> None:
        self.reports.append(Report(member, event, recipient, implied))


def lagging(reports: list[Report]) -> list[Report]:
    """Returns `reports` as they arrive if each member has one system per business step, and each
    system is behind by its own number of events."""
    lags: defaultdict[tuple[str, Any], int] = defaultdict(lambda: rng.choice((0, 0, 5, 20, 100)))
    due = [at + lags[each.member, each.event.get("bizStep")] for at, each in enumerate(reports)]
    return [reports[at] for at in sorted(range(len(reports)), key=due.__getitem__)]


def shuffled(reports: list[Report]) -> list[Report]:
    return rng.sample(reports, len(reports))


def _quantities(amounts: Amounts, field: str = "quantityList") -> dict[str, Any]:
    listed = [{"epcClass": names.link(lot), "quantity": amount} for lot, amount in amounts.items()]
    return {field: listed} if listed else {}
