"""Model-based test of invariants 11, 12 and 14 of docs/ledger.md. It tries to move held goods,
report from unattached devices, and hide patients from a recall."""

from dataclasses import dataclass, field

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from chain.block import Result
from ledger.execute import execute
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import Disposal, Verdict
from ledger.supply.queries.recalled import progress_of
from ledger.supply.queries.summaries import item_summary
from tests.ledger.harness import person
from tests.ledger.supply.harness import (
    COLD,
    TAG,
    SupplyHarness,
    lot,
    pack,
    reading,
)
from tests.ledger.supply.quality_harness import (
    acknowledgment,
    closing,
    disposal,
    pieces,
    quarantine,
    quarantine_lift,
    quarantines_of,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.support import campaign

PRODUCT = f"01/{COLD}"
LOTS = ("L1", "L2")
CASES = ("urn:box:1", "urn:box:2")
HOLDERS = ("manufacturer", "wholesaler", "pharmacy", "hospital")
DISPENSERS = ("pharmacy", "hospital")
STAFF = (*HOLDERS, "regulator", "rival")
EXPIRES_IN_MS = 30_000_000
STEP_MS = 1_500_000
HELD = {
    "supply.recalled",
    "supply.expired",
    "supply.suspect",
    "supply.excursion",
    "supply.quarantined",
    "supply.held_inside",
}


@dataclass
class ModelItem:
    """The model of a pack or case: its custodian, receiver, container and own holds."""

    custodian: str
    receiver: str | None = None
    case: str | None = None
    lot: str | None = None
    status: str = "active"
    bits: set[str] = field(default_factory=set)
    """The item's holds: "suspect", "excursion", "adverse" (from an event), or a quarantine role."""
    placed: dict[str, str] = field(default_factory=dict)
    """The item's own quarantines, as the role of each organization that placed one."""
    condemned: bool = False
    reporters: set[str] = field(default_factory=set)
    """The members whose suspect reports hold the item once it is shipped to them."""


RIGHTS = ("custodian", "manufacturer", "regulator")


class Quality(RuleBasedStateMachine):
    """Refrigerated packs of two lots, loose and in cases, moving among four members."""

    def __init__(self) -> None:
        super().__init__()
        self.chain = SupplyHarness()
        self.count = 0
        self.items: dict[str, ModelItem] = {}
        self.lots: dict[str, dict[str, str]] = {lot(each, COLD): {} for each in LOTS}
        self.recalls: dict[str, tuple[str, ...]] = {}
        self.closed: set[str] = set()
        self.statement: dict[tuple[str, str], int] = {}
        self.first_expiry_ms = self.chain.timestamp_ms + EXPIRES_IN_MS

    @initialize()
    def begin(self) -> None:
        """Sets up packs at the pharmacy, and a full case at both wholesaler and manufacturer."""
        self.commission("L1", 3)
        self.commission("L2", 3)
        packs = self.free()
        for case, inside in ((CASES[0], packs[1:3]), (CASES[1], packs[4:])):
            assert self.chain.pack("manufacturer", case, *inside).ok
            self.items[case] = ModelItem("manufacturer")
            for each in inside:
                self.items[each].case = case
        for name, buyer in ((packs[0], "pharmacy"), (CASES[0], "wholesaler")):
            assert self.chain.ship("manufacturer", buyer, name).ok
            assert self.chain.receive(buyer, name).ok
            self.items[name].custodian = buyer

    # Model queries.

    def name(self) -> str:
        self.count += 1
        return str(self.count)

    def inside(self, case: str) -> list[str]:
        return sorted(name for name, each in self.items.items() if each.case == case)

    def of_class(self, item_class: str) -> set[str]:
        """Returns the holds on a lot as of the next block."""
        found = set()
        if any({item_class, PRODUCT} & set(scope) for scope in self.recalls.values()):
            found.add("recalled")
        expired = self.chain.next_block.timestamp_ms >= self.first_expiry_ms
        if item_class == lot("L1", COLD) and expired:
            found.add("expired")
        if self.lots[item_class]:
            found.add("quarantined")
        return found

    def own(self, name: str) -> set[str]:
        quarantined = (*RIGHTS, "adverse")
        return {"quarantined" if each in quarantined else each for each in self.items[name].bits}

    def holds(self, name: str) -> set[str]:
        """Returns the holds on an item, its case, its lot and its product."""
        model = self.items[name]
        found = self.own(name)
        if model.lot is not None:
            found |= self.of_class(model.lot)
        if model.case is not None:
            found |= self.own(model.case)
        return found

    def stopped(self, name: str) -> bool:
        """Returns True if the item or any of its contents is held."""
        return bool(self.holds(name)) or any(self.holds(each) for each in self.inside(name))

    def custodian(self, name: str) -> str:
        model = self.items[name]
        return model.custodian if model.case is None else self.items[model.case].custodian

    def in_transit(self, name: str) -> bool:
        model = self.items[name]
        return (model if model.case is None else self.items[model.case]).receiver is not None

    def free(self, *, cases: bool = True) -> list[str]:
        """Returns the active items that are neither packed nor in transit."""
        return sorted(
            name
            for name, each in self.items.items()
            if each.case is None
            and each.receiver is None
            and each.status == "active"
            and (cases or each.lot is not None)
        )

    def active(self) -> list[str]:
        return sorted(name for name, each in self.items.items() if each.status == "active")

    def rights(self, who: str, name: str) -> list[str]:
        """Returns the roles in which a member may quarantine an item, strongest first."""
        made = self.items[name].lot is not None or bool(self.inside(name))
        found = ["regulator"] if who == "regulator" else []
        if who == "manufacturer" and made:
            found.append("manufacturer")
        if who in {self.custodian(name), self.items[self.items[name].case or name].receiver}:
            found.append("custodian")
        return found

    def attempt(self, who: str, *actions: SupplyCapture) -> Result:
        """Returns the result that a transaction would have in the next block."""
        prepared = self.chain.prepared(f"{who}-service", *actions)
        return execute(self.chain.state, self.chain.next_block, [prepared]).results[0]

    def shipping(self, name: str, to: str) -> SupplyCapture:
        return self.chain.event("object", "OBSERVE", "shipping", [name], receiver=to)

    # Actions.

    @rule(which=st.sampled_from(LOTS), many=st.integers(1, 3))
    def commission(self, which: str, many: int) -> None:
        packs = [pack(self.name(), COLD) for _ in range(many)]
        expires_ms = self.first_expiry_ms if which == "L1" else None
        assert self.chain.commission("manufacturer", *packs, lot=which, expires_ms=expires_ms).ok
        for each in packs:
            self.items[each] = ModelItem("manufacturer", lot=lot(which, COLD))

    @precondition(lambda self: self.free(cases=False))
    @rule(data=st.data(), case=st.sampled_from(CASES))
    def fill(self, data: st.DataObject, case: str) -> None:
        name = data.draw(st.sampled_from(self.free(cases=False)))
        model = self.items[name]
        known = self.items.get(case)
        allowed = known is None or (
            (known.receiver or known.custodian) == model.custodian and known.status == "active"
        )
        assert self.chain.pack(model.custodian, case, name).ok == allowed
        if allowed:
            box = self.items.setdefault(case, ModelItem(model.custodian))
            box.custodian, box.receiver = model.custodian, None
            model.case = case

    @rule(data=st.data(), case=st.sampled_from(CASES), at_once=st.booleans())
    def empty(self, data: st.DataObject, case: str, at_once: bool) -> None:
        inside, known = self.inside(case), self.items.get(case)
        if known is None or not inside or known.receiver is not None or known.status != "active":
            return
        out = inside if at_once else [data.draw(st.sampled_from(inside))]
        assert self.chain.unpack(known.custodian, case, *([] if at_once else out)).ok
        for each in out:
            model = self.items[each]
            model.case, model.custodian = None, known.custodian
            model.condemned |= known.condemned and not at_once and "excursion" not in model.bits
            model.bits |= known.bits
        if not self.inside(case):
            known.bits.discard("excursion")
            known.condemned = False

    @precondition(lambda self: self.free())
    @rule(data=st.data(), receiver=st.sampled_from(HOLDERS), back=st.booleans())
    def ship(self, data: st.DataObject, receiver: str, back: bool) -> None:
        name = data.draw(st.sampled_from(self.free()))
        model = self.items[name]
        if receiver == model.custodian:
            return
        stopped = self.stopped(name) and not back
        result = self.chain.ship(
            model.custodian, receiver, name, disposition="returned" if back else None
        )
        assert (result.code in HELD) == stopped, result
        assert result.ok != stopped
        if result.ok:
            model.receiver = receiver
            for each in (self.items[it] for it in (name, *self.inside(name))):
                if receiver in each.reporters:
                    each.bits.add("suspect")

    @rule(data=st.data(), who=st.sampled_from(HOLDERS))
    def receive(self, data: st.DataObject, who: str) -> None:
        sent = sorted(name for name, each in self.items.items() if each.receiver)
        if not sent:
            return
        name = data.draw(st.sampled_from(sent))
        model = self.items[name]
        assert self.chain.receive(who, name).ok == (who == model.receiver)
        if who == model.receiver:
            model.custodian, model.receiver = who, None

    @precondition(lambda self: self.free(cases=False))
    @rule(
        data=st.data(),
        step=st.sampled_from(("dispensing", "administering", "retail_selling")),
        tagged=st.booleans(),
    )
    def give(self, data: st.DataObject, step: str, tagged: bool) -> None:
        """Dispenses an item, which needs an authorized member, no holds and a tag."""
        name = data.draw(st.sampled_from(self.free(cases=False)))
        model = self.items[name]
        allowed = model.custodian in DISPENSERS and tagged and not self.holds(name)
        result = self.chain.observe(model.custodian, step, name, tag=TAG if tagged else None)
        assert result.ok == allowed, result
        if allowed:
            model.status = "administered" if step == "administering" else "dispensed"

    @precondition(lambda self: self.free(cases=False))
    @rule(data=st.data(), seldom=st.integers(0, 4))
    def destroy(self, data: st.DataObject, seldom: int) -> None:
        name = data.draw(st.sampled_from(self.free(cases=False)))
        if seldom:
            return
        model = self.items[name]
        assert self.chain.observe(model.custodian, "destroying", name).ok
        model.status = "destroyed"

    # Recalls.

    @rule(
        scope=st.sets(st.sampled_from((PRODUCT, *(lot(each, COLD) for each in LOTS))), min_size=1),
        who=st.sampled_from(("manufacturer", "regulator", "pharmacy")),
    )
    def issue_recall(self, scope: set[str], who: str) -> None:
        name = self.name()
        allowed = who != "pharmacy"
        assert self.chain.submit(f"{who}-admin", recall(*scope, name=name)).ok == allowed
        if allowed:
            self.recalls[name] = tuple(sorted(scope))

    @precondition(lambda self: self.recalls)
    @rule(data=st.data(), seldom=st.integers(0, 3))
    def end_recall(self, data: st.DataObject, seldom: int) -> None:
        name, lift = data.draw(st.sampled_from(sorted(self.recalls))), seldom == 0
        allowed = lift or name not in self.closed
        result = self.chain.submit("regulator-admin", closing(name, lift=lift))
        assert result.ok == allowed
        self.closed.add(name)
        if lift:
            del self.recalls[name]

    @precondition(lambda self: self.recalls)
    @rule(data=st.data(), who=st.sampled_from(STAFF), held=st.integers(0, 9))
    def acknowledge(self, data: st.DataObject, who: str, held: int) -> None:
        name = data.draw(st.sampled_from(sorted(self.recalls)))
        allowed = name not in self.closed
        result = self.chain.submit(f"{who}-nurse", acknowledgment(held, name=name))
        assert result.ok == allowed
        if allowed:
            self.statement[name, who] = held

    # Quarantines, suspect reports and excursions.

    @precondition(lambda self: self.active())
    @rule(data=st.data(), who=st.sampled_from(STAFF))
    def hold(self, data: st.DataObject, who: str) -> None:
        name = data.draw(st.sampled_from(self.active()))
        model, rights = self.items[name], self.rights(who, name)
        allowed = bool(rights) and who not in model.placed
        assert self.chain.submit(f"{who}-service", quarantine(name)).ok == allowed
        if allowed:
            model.placed[who] = rights[0]
            model.bits.add(rights[0])

    @precondition(lambda self: self.active())
    @rule(data=st.data(), by_others=st.booleans())
    def lift_quarantine(self, data: st.DataObject, by_others: bool) -> None:
        quarantined = [each for each in self.active() if self.items[each].bits & set(RIGHTS)]
        name = data.draw(st.sampled_from(quarantined or self.active()))
        model = self.items[name]
        placed_by = sorted(model.placed)
        who = data.draw(st.sampled_from(placed_by if placed_by and not by_others else STAFF))
        placed = model.placed.pop(who, None)
        if placed is not None:
            lifted = {placed} - set(model.placed.values())
        else:
            rights = set(RIGHTS) if who == "regulator" else set(self.rights(who, name))
            lifted = (rights & model.bits) - set(model.placed.values())
        if who in {"regulator", self.custodian(name)}:
            lifted |= {"adverse"} & model.bits
        result = self.chain.submit(f"{who}-nurse", quarantine_lift(name, who))
        assert result.ok == (placed is not None or bool(lifted)), result
        model.bits -= lifted

    @rule(
        which=st.sampled_from(LOTS),
        who=st.sampled_from(("manufacturer", "regulator", "carrier")),
        held=st.booleans(),
    )
    def hold_a_lot(self, which: str, who: str, held: bool) -> None:
        item_class = lot(which, COLD)
        placed = self.lots[item_class]
        if held:
            allowed = who != "carrier" and who not in placed
            assert self.chain.submit(f"{who}-admin", quarantine(item_class)).ok == allowed
            if allowed:
                placed[who] = who
        else:
            result = self.chain.submit(f"{who}-admin", quarantine_lift(item_class, who))
            assert result.ok == (who in placed)
            placed.pop(who, None)

    @precondition(lambda self: self.active())
    @rule(data=st.data(), who=st.sampled_from(STAFF))
    def suspect(self, data: st.DataObject, who: str) -> None:
        name = data.draw(st.sampled_from(self.active()))
        assert self.chain.submit(f"{who}-nurse", suspect_report(name, self.name())).ok
        if self.rights(who, name):
            self.items[name].bits.add("suspect")
        else:
            self.items[name].reporters.add(who)

    @precondition(lambda self: self.active())
    @rule(data=st.data(), verdict=st.sampled_from(("genuine", "unknown", "counterfeit")))
    def verify(self, data: st.DataObject, verdict: Verdict) -> None:
        suspected = [each for each in self.active() if "suspect" in self.items[each].bits]
        name, asked = data.draw(st.sampled_from(suspected or self.active())), self.name()
        model = self.items[name]
        made = model.lot is not None or bool(self.inside(name))
        assert self.chain.submit("wholesaler-service", verification_request(name, asked)).ok == made
        if made:
            if verdict == "genuine" and "suspect" in model.bits:
                assert not self.chain.submit(
                    "manufacturer-service", verification_response(verdict, asked)
                ).ok
            assert self.chain.submit("manufacturer-admin", verification_response(verdict, asked)).ok
            if verdict == "genuine":
                model.bits.discard("suspect")
                model.reporters.clear()
            elif verdict == "counterfeit":
                model.bits.add("suspect")

    @rule(case=st.sampled_from(CASES))
    def warm(self, case: str) -> None:
        """Attaches the custodian's logger, reports an excursion, and detaches it."""
        known = self.items.get(case)
        if known is None or not self.inside(case) or known.receiver is not None:
            return
        chain, who = self.chain, known.custodian
        loggers = (person(f"{who}-logger"),)
        on = chain.event("association", "ADD", "installing", parent=case, devices=loggers)
        assert chain.capture(who, on).ok
        for _ in range(3):
            from_ms = chain.timestamp_ms
            chain.pass_time(STEP_MS)
            measured = reading(f"{who}-logger", from_ms, from_ms + STEP_MS, 12_000, 12_000)
            reported = chain.event(
                "object", "OBSERVE", "sensor_reporting", [case], readings=(measured,)
            )
            assert chain.submit(f"{who}-logger", reported).ok
        off = chain.event("association", "DELETE", "removing", parent=case, devices=loggers)
        assert chain.capture(who, off).ok
        if "excursion" not in known.bits:
            known.condemned = False
        known.bits.add("excursion")

    @precondition(lambda self: self.active())
    @rule(data=st.data(), who=st.sampled_from(HOLDERS), sender=st.sampled_from(HOLDERS))
    def measure_remotely(self, data: st.DataObject, who: str, sender: str) -> None:
        """Reports without an attached device, so only a custodian's adverse reading counts."""
        name = data.draw(st.sampled_from(self.active()))
        now_ms = self.chain.timestamp_ms
        measured = reading(f"{who}-logger", now_ms, now_ms + 1, 90_000, 90_000)
        reported = self.chain.event(
            "object", "OBSERVE", "sensor_reporting", [name], readings=(measured,)
        )
        model, custodian = self.items[name], self.custodian(name)
        outer = model if model.case is None else self.items[model.case]
        is_cold = model.lot is not None or bool(self.inside(name))
        allowed = is_cold and sender in {custodian, outer.receiver}
        assert self.chain.submit(f"{sender}-logger", reported).ok == allowed
        if allowed and sender == custodian:
            model.bits.add("adverse")

    @precondition(lambda self: self.active())
    @rule(data=st.data(), who=st.sampled_from(HOLDERS), against=st.booleans())
    def report_condition(self, data: st.DataObject, who: str, against: bool) -> None:
        """Captures an adverse or a favorable event."""
        name = data.draw(st.sampled_from(self.active()))
        word = "damaged" if against else "sellable_accessible"
        allowed = "custodian" in self.rights(who, name) and (against or not self.in_transit(name))
        assert self.chain.observe(who, "inspecting", name, disposition=word).ok == allowed
        if allowed:
            self.items[name].bits -= {"adverse"}
            self.items[name].bits |= {"adverse"} if against else set()

    @precondition(lambda self: self.active())
    @rule(
        data=st.data(),
        who=st.sampled_from(
            ("manufacturer", "manufacturer", "manufacturer", "wholesaler", "regulator")
        ),
        what=st.sampled_from(("release", "release", "destroy")),
    )
    def decide(self, data: st.DataObject, who: str, what: Disposal) -> None:
        waiting = [each for each in self.active() if "excursion" in self.items[each].bits]
        name = data.draw(st.sampled_from(waiting or self.active()))
        model = self.items[name]
        made = model.lot is not None or bool(self.inside(name))
        allowed = (
            who == "manufacturer" and made and "excursion" in model.bits and not model.condemned
        )
        assert self.chain.submit(f"{who}-auditor", disposal(name, what)).ok == allowed
        if allowed and what == "destroy":
            model.condemned = True
        elif allowed:
            model.bits.discard("excursion")

    # Invariants.

    @invariant()
    def only_unheld_items_can_move(self) -> None:
        for name in self.free():
            who = self.items[name].custodian
            to = "pharmacy" if who != "pharmacy" else "hospital"
            result = self.attempt(who, self.shipping(name, to))
            assert (result.code in HELD) == self.stopped(name) == (not result.ok), result
            if who in DISPENSERS and self.items[name].lot is not None:
                given = self.chain.event("object", "OBSERVE", "dispensing", [name], tag=TAG)
                result = self.attempt(who, given)
                assert (result.code in HELD) == self.stopped(name) == (not result.ok), result

    @invariant()
    def unpacked_items_keep_their_holds(self) -> None:
        for case in CASES:
            known = self.items.get(case)
            if known is None or known.receiver is not None or known.status != "active":
                continue
            to = "pharmacy" if known.custodian != "pharmacy" else "hospital"
            for name in self.inside(case):
                for out in ([name], [], None):
                    opened = self.chain.event(
                        "aggregation", "DELETE", "unpacking", out or [], parent=case
                    )
                    steps = [] if out is None else [opened]  # Unpacking may be implied.
                    result = self.attempt(known.custodian, *steps, self.shipping(name, to))
                    held = bool(self.holds(name))
                    assert (result.code in HELD) == held == (not result.ok), result

    @invariant()
    def hold_reasons_match_model(self) -> None:
        now_ms = self.chain.next_block.timestamp_ms
        for name in self.active():
            found = item_summary(self.chain.state, name, now_ms)
            assert found is not None
            assert {each.hold for each in found.reasons} == self.holds(name), name
            assert self.chain.custody(name).custodian == self.custodian(name)
            placed = quarantines_of(self.chain.state, name)
            assert {each.organization: each.right for each in placed} == self.items[name].placed

    @invariant()
    def recalls_cover_all_goods_and_members(self) -> None:
        for name, scope in self.recalls.items():
            progress, _, _ = progress_of(self.chain.state, person(name))
            expected: dict[str, list[int]] = {}
            for item, each in self.items.items():
                if each.lot is not None and {each.lot, PRODUCT} & set(scope):
                    outer = each if each.case is None else self.items[each.case]
                    own = expected.setdefault(outer.receiver or self.custodian(item), [0, 0])
                    own[0] += each.status == "active"
                    own[1] += each.status in {"dispensed", "administered"}
            statement = {
                who: pieces(held) for (which, who), held in self.statement.items() if which == name
            }
            assert {each.organization for each in progress} == set(expected) | set(statement)
            for reported in progress:
                held, given = expected.get(reported.organization, (0, 0))
                assert (reported.held, reported.dispensed) == (pieces(held), pieces(given))
                stored = reported.acknowledgment
                assert (None if stored is None else stored.held) == statement.get(
                    reported.organization
                )


TestQuality = Quality.TestCase
TestQuality.settings = campaign.machine(10, steps=30)
