"""Model-based test of invariants 7 to 11 and 13 of docs/ledger.md, against a dict of items."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from ledger.schema.goods import CONTAINER, HELD_QUARANTINED, SupplyCapture
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, LotFacts
from ledger.state import DecodedState
from ledger.supply.custody import custody_of
from ledger.supply.queries import items
from tests.ledger.supply.harness import TAG, SupplyHarness, lot, pack
from tests.support import campaign

PACKS = tuple(pack(str(number)) for number in range(6))
BOXES = ("urn:box:1", "urn:box:2", "urn:tote")
THINGS = (*PACKS, *BOXES)
MEMBERS = ("manufacturer", "wholesaler", "pharmacy", "hospital")
SITES = ("pharmacy", "hospital")
LOTS = ("L1", "L2")


@dataclass(frozen=True)
class ModelItem:
    """The model of one item."""

    custodian: str
    lot: str | None
    receiver: str | None = None
    shipment: int | None = None
    parent: str | None = None
    status: str = "active"


@dataclass
class Implied:
    """The steps that an event implies, and the items and holds before them."""

    items: dict[str, ModelItem]
    held: set[str]
    picked: dict[str, str] = field(default_factory=dict)
    """The container that each item was taken from."""
    opened: set[str] = field(default_factory=set)
    arrived: dict[str, int | None] = field(default_factory=dict)
    """The shipment of each item whose arrival was implied."""
    repeated: list[str] = field(default_factory=list)
    """The items whose histories the event joins without changing them."""
    skipped: list[str] = field(default_factory=list)
    """The listed items that the event does not act on."""


@dataclass
class Event:
    """A past event, with the previous state of the items that it changed."""

    number: int
    who: str
    captured: SupplyCapture
    effect: str
    touched: tuple[str, ...]
    before: dict[str, ModelItem | None]
    implied: Implied


class Custody(RuleBasedStateMachine):
    """Random actions on a few packs and boxes, mostly by authorized members."""

    def __init__(self) -> None:
        super().__init__()
        self.chain = SupplyHarness()
        self.items: dict[str, ModelItem] = {}
        self.held: set[str] = set()
        self.events: list[Event] = []
        self.touches: dict[str, list[int]] = {name: [] for name in THINGS}
        self.number = 0
        self.implied = Implied({}, set())
        self.written: dict[str, int] = {}
        """The latest event in each item's history, even if it was reversed."""
        self.opened: dict[str, int] = {}
        self.drawn_from: set[int | None] = set()
        """The shipments with an implied arrival, which no error declaration reverses."""

    # Model queries.

    def around(self, name: str) -> list[str]:
        found = []
        parent = self.items[name].parent
        while parent is not None:
            found.append(parent)
            parent = self.items[parent].parent
        return found

    def inside(self, name: str) -> list[str]:
        return [each for each in self.items if name in self.around(each)]

    def outermost(self, name: str) -> ModelItem:
        return self.items[[name, *self.around(name)][-1]]

    def there(self, name: str) -> bool:
        return name in self.items and self.items[name].status == "active"

    def in_hand(self, who: str, name: str) -> bool:
        model = self.items.get(name)
        return (
            model is not None
            and model.status == "active"
            and model.parent is None
            and model.receiver is None
            and model.custodian == who
        )

    def reaches(self, who: str, name: str) -> bool:
        """Returns True if a member has an item, or may unpack and receive it by implication."""
        outer = self.outermost(name) if name in self.items else None
        return outer is not None and who == (outer.receiver or outer.custodian)

    def may_follow(self, step: str, name: str) -> bool:
        """Returns True if a business step applies to an item in spite of its final status."""
        model = self.items[name]
        if model.status == "dispensed" and step == "destroying":
            return model.lot is not None
        pairs = {("dispensed", "administering"), ("decommissioned", "destroying")}
        return (model.status, step) in pairs

    def free(self, name: str) -> bool:
        return not ({name, *self.inside(name)} & self.held)

    def unlabeled(self, name: str) -> bool:
        gone = name not in self.items or self.items[name].status == "decommissioned"
        return name in BOXES and gone

    def pick(
        self, data: st.DataObject, fits: Callable[[str, str], bool], most: int = 4
    ) -> tuple[str, list[str]]:
        """Draws a member and some items, usually a permitted combination."""
        able = {who: [name for name in THINGS if fits(who, name)] for who in MEMBERS}
        likely = [who for who in MEMBERS if able[who]]
        if likely and data.draw(st.integers(0, 4), label="rightly"):
            who = data.draw(st.sampled_from(likely))
            items = st.sampled_from(able[who])
        else:
            who, items = data.draw(st.sampled_from(MEMBERS)), st.sampled_from(THINGS)
        return who, data.draw(st.lists(items, min_size=1, max_size=most, unique=True))

    def repeats(self, who: str, name: str, effect: str, said: str | None) -> bool:
        """Returns True if `said`, a lot, container, receiver or status, is known of an item."""
        model, outer = self.items[name], self.outermost(name)
        active = outer.status == "active"
        known = {
            "commission": active and (name in BOXES or model.lot == said),
            "pack": active and model.parent == said,
            "unpack": model.parent is None,
            "ship": outer.receiver == said,
            "receiving": active and outer.receiver is None,
            "void_shipping": active and outer.receiver is None,
            "write off": outer.status in {said, "destroyed"},
        }
        return outer.custodian == who and known.get(effect, False)

    def imply(self, who: str, names: list[str], effect: str, said: str | None = None) -> list[str]:
        """Takes the steps that an event implies, and returns the items that it still acts on."""
        self.implied = Implied(dict(self.items), set(self.held))
        stays_inside = effect not in {"commission", "unpack"} and said != "decommissioned"
        known = [name for name in names if name in self.items and name != said]
        carried = [name for name in known if stays_inside and set(self.around(name)) & set(names)]
        repeated = [it for it in known if it not in carried and self.repeats(who, it, effect, said)]
        left = [name for name in names if name not in carried + repeated]
        self.implied.skipped = repeated + carried
        if effect != "commission":
            self.implied.repeated = repeated + carried if effect == "receiving" else repeated
        moved = [] if effect in {"commission", "unpack"} else list(left)
        # Even a repeated unpacking shows that its container has arrived.
        is_opened = effect == "unpack" and self.may_receive(who, said or "", effect)
        if effect in {"pack", "unpack"} and said is not None and (left or not names or is_opened):
            moved.append(said)
        moved = [name for name in dict.fromkeys(moved) if name in self.items]
        if effect == "write off":
            moved = [name for name in moved if not self.has_to_wait(who, name)]
        is_arrival = effect in {"receiving", "void_shipping"}
        for name in [] if is_arrival else list(moved):
            moved += self.around(name)[:-1] if self.outermost(name).status == "active" else []
        for name in moved:
            self.take_out(name)
        arriving = [] if is_arrival else list(moved)
        for first in list(self.implied.picked.values()):
            box: str | None = first
            while box is not None and not self.inside(box) and self.may_receive(who, box, effect):
                arriving += [] if box in left else [box]
                box = self.take_out(box)
        for name in dict.fromkeys(arriving):
            if self.may_receive(who, name, effect):
                self.implied.arrived[name] = self.items[name].shipment
                self.items[name] = replace(
                    self.items[name], custodian=who, receiver=None, shipment=None
                )
        return left

    def take_out(self, name: str) -> str | None:
        """Unpacks an item wherever it is, and returns the container that it was in, if any."""
        model = self.items[name]
        self.implied.opened.update(self.around(name))
        if set(self.around(name)) & self.held:
            self.held.add(name)
        self.items[name] = replace(self.outermost(name), lot=model.lot)
        if model.parent is not None:
            self.implied.picked[name] = model.parent
        return model.parent

    def attempt(
        self,
        who: str,
        event: SupplyCapture,
        allowed: bool,
        effect: str,
        changes: dict[str, ModelItem],
        touched: list[str],
    ) -> bool:
        result = self.chain.capture(who, event)
        assert result.ok == allowed, (result, effect, who, touched)
        implied = self.implied
        if not allowed:
            self.items, self.held = implied.items, implied.held
        else:
            self.number += 1
            before = {name: self.items.get(name) for name in touched}
            self.events.append(
                Event(self.number, who, event, effect, tuple(touched), before, implied)
            )
            self.items.update(changes)
            self.opened.update(dict.fromkeys(implied.opened, self.number))
            self.written.update(dict.fromkeys(implied.repeated, self.number))
            self.drawn_from.update(implied.arrived.values())
            for name in {*touched, *implied.arrived}:
                self.touches[name].append(self.number)
                self.written[name] = self.number
        return allowed

    def free_from(self, parent: str, who: str, names: list[str]) -> dict[str, ModelItem]:
        """Returns the unpacked items, which inherit the container's hold."""
        if parent in self.held:
            self.held.update(names)
        return {name: replace(self.items[name], parent=None, custodian=who) for name in names}

    # Actions.

    @initialize()
    def begin(self) -> None:
        facts = LotFacts("L1", None)
        event = self.chain.event("object", "ADD", "commissioning", PACKS[:4], lot=facts)
        made = {name: ModelItem("manufacturer", "L1") for name in PACKS[:4]}
        self.attempt("manufacturer", event, True, "commission", made, list(PACKS[:4]))

    def may_commission(self, who: str, name: str) -> bool:
        new = name not in self.items
        return self.unlabeled(name) or (name in PACKS and who == "manufacturer" and new)

    @rule(data=st.data(), lot_name=st.sampled_from(LOTS))
    def commission(self, data: st.DataObject, lot_name: str) -> None:
        who, names = self.pick(data, self.may_commission, most=2)
        facts = LotFacts(lot_name, None)
        event = self.chain.event("object", "ADD", "commissioning", names, lot=facts)
        names = self.imply(who, names, "commission", lot_name)
        allowed = all(self.may_commission(who, name) for name in names)
        made = {name: ModelItem(who, lot_name if name in PACKS else None) for name in names}
        self.attempt(who, event, allowed, "commission", made if allowed else {}, names)

    @rule(data=st.data(), parent=st.sampled_from((*BOXES, *BOXES, *THINGS)))
    def pack(self, data: st.DataObject, parent: str) -> None:
        who, names = self.pick(data, lambda who, name: self.reaches(who, name) and name != parent)
        event = self.chain.event("aggregation", "ADD", "packing", names, parent=parent)
        names = self.imply(who, names, "pack", parent)
        if not names:
            self.implied.repeated.append(parent)
            self.attempt(who, event, True, "repeat", {}, [])
            return
        self.reuse(who, parent)
        allowed = (
            parent not in names
            and (self.unlabeled(parent) or self.in_hand(who, parent))
            and all(self.in_hand(who, name) and self.may_nest(name) for name in names)
        )
        changes = {}
        if allowed:
            changes = {name: replace(self.items[name], parent=parent) for name in names}
            if self.unlabeled(parent):
                changes[parent] = ModelItem(who, None)
        self.attempt(who, event, allowed, "pack", changes, [*names, parent])

    def reuse(self, who: str, box: str) -> None:
        """Brings back a box that the member gave out. Its contents stay where they went."""
        model = self.items.get(box) if box in BOXES else None
        if model and model.custodian == who and model.status in {"dispensed", "administered"}:
            for name in [name for name, each in self.items.items() if each.parent == box]:
                self.items[name] = replace(model, lot=self.items[name].lot)
                self.held.update([name] * (box in self.held))
            self.items[box] = replace(model, status="active")

    def may_nest(self, name: str) -> bool:
        """A container keeps its greatest depth when items are picked, so swapping two adds up."""
        container = CONTAINER.get(DecodedState(self.chain.state), name)
        return container is None or container.levels < NESTED_LEVELS_MAX

    def may_unpack(self, who: str, name: str) -> bool:
        return self.reaches(who, name) and bool(self.inside(name))

    @rule(data=st.data(), wrong=st.sampled_from((True, False, False)), part=st.booleans())
    def unpack(self, data: st.DataObject, wrong: bool, part: bool) -> None:
        who, (parent,) = self.pick(data, self.may_unpack, most=1)
        children = [name for name in self.items if self.items[name].parent == parent]
        names = children[: 1 + len(children) // 2] if part else []
        if wrong:
            names = [*names, data.draw(st.sampled_from(THINGS))]
        names = list(dict.fromkeys(names))
        event = self.chain.event("aggregation", "DELETE", "unpacking", names, parent=parent)
        names = self.imply(who, names, "unpack", parent)
        if event.items and not names:
            self.attempt(who, event, True, "repeat", {}, [])
            return
        children = [name for name in self.items if self.items[name].parent == parent]
        allowed = self.in_hand(who, parent) and all(
            self.there(name) and self.items[name].parent == parent for name in names
        )
        freed = self.free_from(parent, who, names or children) if allowed else {}
        effect = "unpack" if names else "empty"
        self.attempt(who, event, allowed, effect, freed, [*names, parent])

    @rule(data=st.data(), receiver=st.sampled_from(MEMBERS), back=st.booleans())
    def ship(self, data: st.DataObject, receiver: str, back: bool) -> None:
        who, names = self.pick(data, self.reaches)
        event = self.chain.event(
            "object",
            "OBSERVE",
            "shipping",
            names,
            receiver=receiver,
            disposition="returned" if back else None,
        )
        names = self.imply(who, names, "ship", receiver)
        allowed = all(self.in_hand(who, name) and (back or self.free(name)) for name in names)
        sent = {
            name: replace(self.items[name], receiver=receiver, shipment=self.number + 1)
            for name in names
            if allowed
        }
        self.attempt(who, event, allowed, "ship", sent, names)

    def may_receive(self, who: str, name: str, step: str) -> bool:
        outer = self.outermost(name) if name in self.items else None
        return (
            outer is not None
            and outer.receiver is not None
            and who == (outer.custodian if step == "void_shipping" else outer.receiver)
        )

    @rule(data=st.data(), step=st.sampled_from(("receiving", "receiving", "void_shipping")))
    def receive(self, data: st.DataObject, step: str) -> None:
        who, names = self.pick(data, lambda who, name: self.may_receive(who, name, step))
        event = self.chain.event("object", "OBSERVE", step, names)
        names = self.imply(who, names, step)
        allowed = all(self.may_receive(who, name, step) for name in names)
        here = {
            name: replace(self.items[name], custodian=who, receiver=None, shipment=None)
            for name in names
            if allowed
        }
        self.attempt(who, event, allowed, step, here, names)

    def has_to_wait(self, who: str, name: str) -> bool:
        """Returns True for a shipped item, which its sender's final event can only put on hold."""
        return self.may_receive(who, name, "void_shipping") and not self.reaches(who, name)

    @rule(
        data=st.data(),
        step=st.sampled_from(("dispensing", "administering", "destroying", "decommissioning")),
    )
    def finish(self, data: st.DataObject, step: str) -> None:
        who, names = self.pick(data, self.reaches, most=2)
        event = self.chain.event("object", "OBSERVE", step, names, tag=TAG)
        status = {
            "dispensing": "dispensed",
            "administering": "administered",
            "destroying": "destroyed",
            "decommissioning": "decommissioned",
        }[step]
        is_given = step in {"dispensing", "administering"}
        listed, names = names, self.imply(who, names, "give" if is_given else "write off", status)
        allowed, waiting = True, []
        for name in names:
            model = self.items.get(name)
            if step in {"destroying", "decommissioning"} and self.has_to_wait(who, name):
                waiting.append(name)
            is_kept = model is not None and model.custodian == who and self.may_follow(step, name)
            allowed = allowed and (self.in_hand(who, name) or is_kept or name in waiting)
            if step in {"dispensing", "administering"}:
                allowed = allowed and who in SITES and self.free(name)
            if step == "decommissioning" and model is not None:
                children = any(each.parent == name for each in self.items.values())
                waiting += [name] * children
        ended = {
            name: replace(self.items[name], status=status)
            for name in names
            if allowed and name not in waiting
        }
        if self.attempt(who, event, allowed, "hold" if waiting else "finish", ended, names):
            self.held.update(name for name in listed if self.outermost(name).status == "active")

    @rule(name=st.sampled_from(THINGS), hold=st.booleans())
    def hold_or_lift(self, name: str, hold: bool) -> None:
        if not self.there(name):
            return
        if hold:
            self.chain.hold(name)
            self.held.add(name)
        else:
            self.chain.lift(name)
            self.held.discard(name)

    @rule(
        recent=st.integers(1, 3),
        who=st.sampled_from(MEMBERS),
        own=st.sampled_from((True, True, False)),
    )
    def reverse(self, recent: int, who: str, own: bool) -> None:
        if len(self.events) < recent:
            return
        event = self.events[-recent]
        if self.has_repeats(event):
            return
        who = event.who if own else who
        last = all(self.touches[name][-1:] == [event.number] for name in event.touched)
        was = [event.before[name] for name in event.touched]
        is_mixed = len({model.status for model in was if model is not None}) > 1
        standing = {each.number for each in self.events if each.number > event.number}
        allowed = who == event.who and (
            not event.touched
            or (
                last
                and not any(self.opened.get(name) in standing for name in event.touched)
                and self.is_intact(event)
                and event.effect not in {"empty", "hold"}
                and not (
                    event.effect in {"receiving", "void_shipping"}
                    and len({model.shipment for model in was if model is not None}) > 1
                )
                and not (
                    event.effect == "finish"
                    and (
                        (is_mixed and event.captured.step != "destroying")
                        or any(self.is_relabeled(name) for name in event.touched)
                    )
                )
            )
        )
        result = self.chain.declare(who, event.captured)
        assert result.ok == allowed, (result, event)
        if not allowed:
            return
        self.number += 1
        self.events.remove(event)
        for name in {*event.touched, *event.implied.arrived}:
            self.touches[name].remove(event.number)
        self.restore(event)
        self.put_back(event)
        self.written.update(dict.fromkeys(event.touched, self.number))

    def has_repeats(self, event: Event) -> bool:
        """Returns True if a repeat may take the place of a reversed event, or has done so. The
        model in `events/test_corrections.py` covers that."""
        later = (it.implied for it in self.events if it.number > event.number)
        involved = {*event.touched, *event.implied.opened, *event.implied.skipped}
        is_repeated = any(involved & {*it.skipped, *it.repeated} for it in later)
        return is_repeated or not all(name in self.items for name in event.implied.skipped)

    def is_intact(self, event: Event) -> bool:
        """Returns False if the steps that a later, reversed event implied are in the way."""
        if event.effect == "pack":
            return all(self.items[name].parent == event.touched[-1] for name in event.touched[:-1])
        sent = {name for name, model in self.items.items() if model.shipment == event.number}
        is_whole = sent == set(event.touched) and event.number not in self.drawn_from
        return event.effect != "ship" or is_whole

    def put_back(self, event: Event) -> None:
        """Repacks what a reversed event took out, unless the containers have had events since."""
        for name, box in event.implied.picked.items():
            model, chain = self.items[name], [name, box, *self.around(box)]
            is_there = replace(self.outermost(box), lot=model.lot) == model
            if is_there and all(self.written[each] <= event.number for each in chain):
                self.items[name] = replace(
                    model, parent=box, receiver=None, shipment=None, status="active"
                )

    def restore(self, event: Event) -> None:
        if event.effect == "pack":
            *names, parent = event.touched
            self.items.update(self.free_from(parent, event.who, names))
            return
        for name in event.touched:
            before = event.before[name]
            if before is None or (event.effect == "commission"):
                del self.items[name]
            else:
                self.items[name] = before

    def is_relabeled(self, name: str) -> bool:
        """Returns True if the item was decommissioned and labeled again, even by a reversed event.
        It then cannot be restored to its former custodian."""
        return name not in self.items or self.items[name].status == "active"

    # Invariants.

    @invariant()
    def custody_matches_model(self) -> None:
        state = DecodedState(self.chain.state)
        for name in THINGS:
            custody = custody_of(state, name)
            if name not in self.items:
                assert custody is None or custody.status == "undone"
                continue
            assert custody is not None
            model, outer = self.items[name], self.outermost(name)
            assert custody.containers == tuple(self.around(name))
            assert custody.custodian == outer.custodian
            assert (custody.shipment is not None) == (outer.receiver is not None)
            assert custody.status == (model.status if model.status != "active" else outer.status)
            held = bool({name, *self.around(name)} & self.held)
            assert bool(custody.holds & HELD_QUARANTINED) == held
            view = items.item(self.chain.state, name, self.chain.timestamp_ms)
            assert view is not None
            assert view.receiver == outer.receiver

    @invariant()
    def holdings_sum_to_commissioned_total(self) -> None:
        for name in LOTS:
            expected: Counter[str] = Counter()
            for each, model in self.items.items():
                if model.lot == name:
                    expected[self.place(each)] += 1
            holders = items.holders(self.chain.state, lot(name), limit=99)
            assert {place: held.pieces for place, held in holders} == dict(expected)
            entry = items.lot(self.chain.state, lot(name))
            assert (0 if entry is None else entry.pieces) == expected.total()

    def place(self, name: str) -> str:
        model, outer = self.items[name], self.outermost(name)
        if outer.receiver is not None:
            return f"{outer.custodian}>{outer.receiver}"
        status = model.status if model.status != "active" else outer.status
        return outer.custodian if status == "active" else f"{outer.custodian}!{status}"

    @invariant()
    def container_totals_match_contents(self) -> None:
        state = self.chain.state
        for key, raw in state.scan(CONTAINER.prefix):
            name, entry = key[len(CONTAINER.prefix) :].decode(), CONTAINER.decode(raw)
            if name not in self.items:
                assert entry.contents == ()
                continue
            inside = self.inside(name)
            children = [each for each in inside if self.items[each].parent == name]
            counted = Counter(
                lot(found) for each in inside if (found := self.items[each].lot) is not None
            )
            assert {each.item_class: each.pieces for each in entry.contents} == dict(counted)
            assert entry.children == len(children)
            assert entry.held == len(set(inside) & self.held)

    @invariant()
    def open_shipments_match_model(self) -> None:
        moving = Counter(
            model.receiver for model in self.items.values() if model.receiver is not None
        )
        for member in MEMBERS:
            shipments = items.shipments_to(self.chain.state, member, limit=99)
            assert sum(entry.items for _, entry in shipments) == moving[member]


TestCustody = Custody.TestCase
TestCustody.settings = campaign.machine(30, steps=40)
