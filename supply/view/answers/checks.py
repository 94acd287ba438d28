"""What a node refuses before the commit: a decision without standing, and the shipping of recalled,
expired or held goods that have yet to leave."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.actions import Action
from ledger.schema.goods import ClaimDecide, SupplyCapture
from ledger.schema.quality import RecallOpen
from ledger.supply.events.steps import rule_of
from ledger.supply.naming import is_class, packaging_levels
from supply.view.answers.doubts import TooLongError, Walk, own_report
from supply.view.answers.orders import Orders, in_force, is_importers
from supply.view.conversion import DECISIONS
from supply.view.engine.fold import Fold
from supply.view.engine.keys import AFTER_ALL
from supply.view.engine.step import Step
from supply.view.facts import ClaimDecision, Decision, Event, Fact, Recall
from supply.view.indexes import OfClaim
from supply.view.names import product_of
from supply.view.order import LAST_TRY, SKEW_MS
from supply.view.rules.judge import JUDGE
from supply.view.rules.lots import Importers
from supply.view.rules.rows import Objection, Refused
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot

_ALWAYS_CHECKED: Final = frozenset((*DECISIONS, RecallOpen, ClaimDecide))
_REFUSED: Final = ("recalled", "expired", "suspect", "quarantined")
_SUBJECT_FIELDS: Final = {
    "amend": "lot",
    "release": "item",
    "condemn": "item",
    "genuine": "verdict",
}


class Refusal(NamedTuple):
    """The index of the refused action, a code of `ledger.codes`, and the field at fault. If the
    action is a shipping, `subject` is the item or lot."""

    action: int
    code: str
    field: str
    subject: str = ""


def needs_check(actions: Sequence[Action], now_ms: int) -> bool:
    for action in actions:
        if type(action) in _ALWAYS_CHECKED:
            return True
        if isinstance(action, SupplyCapture) and _is_fresh_shipping(action, now_ms):
            return True
    return False


def _is_fresh_shipping(action: SupplyCapture, now_ms: int) -> bool:
    if not action.binding or action.declares_error:
        return False
    return action.event_time_ms > now_ms - SKEW_MS and rule_of(action).effect == "ship"


def refusal_of(snapshot: Snapshot, facts: Sequence[Fact]) -> Refusal | None:
    """Tries proposed facts against the present, and returns the first reason to refuse them."""
    fold = Fold(JUDGE, snapshot)
    for number, proposed in enumerate(facts, snapshot.next_number):
        fact = replace(proposed, number=number)
        refusals: Iterator[Refusal] = iter(())
        match fact:
            case Event():
                refusals = _try_event(snapshot, fold, replace(fact, is_trial=True))
            case Decision():
                refusals = _try_decision(snapshot, fold, replace(fact, tries=LAST_TRY))
            case Recall():
                refusals = _try_recall(snapshot, fact)
            case ClaimDecision() if not snapshot.numbers(OfClaim(fact.claimant, fact.claim)):
                return Refusal(fact.event, "claim.unknown", "claim")
            case _:
                fold.apply(fact, AFTER_ALL)
        if refusal := next(refusals, None):
            return refusal
    return None


def _try_event(snapshot: Snapshot, fold: Fold[Fact], event: Event) -> Iterator[Refusal]:
    is_fresh = event.at_ms > event.committed_ms - SKEW_MS
    is_shipping = event.step in {"ship", "export"} and not event.is_recording
    # A supplier outside the consortium has already sent the goods of an intake.
    if not is_fresh or not is_shipping or event.is_unsellable or event.is_intake:
        fold.apply(event, AFTER_ALL)
        return
    orders = Orders(snapshot, Tree(Step(fold, AFTER_ALL), event.member, event.at_ms, event.number))
    found: list[tuple[str, str]] = []
    for name in event.items:
        found.extend((order.kind, name) for order in in_force(orders.on_item(name, event.member)))
    lots = [quantity.lot for quantity in event.quantities]
    for lot in lots:
        found.extend((order.kind, lot) for order in in_force(orders.on_lot(lot, event.member)))
    rows = fold.apply(event, AFTER_ALL).rows
    found.extend((row.code, row.subject) for row in rows if isinstance(row, Objection))
    for refused in _REFUSED:
        for code, subject in found:
            if code == refused:
                field = "quantities" if subject in lots else "items"
                yield Refusal(event.event, f"supply.{code}", field, subject)


def _try_decision(snapshot: Snapshot, fold: Fold[Fact], decision: Decision) -> Iterator[Refusal]:
    code = fold.apply(decision, AFTER_ALL).rows.get(Refused(decision.number))
    if code is None or decision.kind == "suspect":  # Anyone can report any item, if not hold it.
        return
    if decision.kind == "lift" and ends_own_report(snapshot, decision):
        return
    yield Refusal(decision.event, code, _SUBJECT_FIELDS.get(decision.kind, "subject"))


def ends_own_report(snapshot: Snapshot, lift: Decision) -> bool:
    """Returns whether the member's scanner refuses an item on its own word, without a hold."""
    if is_class(lift.subject):
        return False
    try:
        return own_report(Walk(snapshot), lift.organization, lift.subject) is not None
    except TooLongError:
        return True


def _try_recall(snapshot: Snapshot, recall: Recall) -> Iterator[Refusal]:
    """A member can recall a product without a manufacturer only if it has taken some of it in."""
    tree = snapshot.tree()
    for index, name in enumerate(recall.scope):
        if not is_importers(tree.step, recall, name):
            continue
        item = tree.find(name)
        if item is not None and item.voucher == recall.member:
            continue
        if is_class(name) and _has_taken_in(snapshot, recall.member, name):
            continue
        yield Refusal(recall.event, "recall.not_permitted", f"scope[{index}]")


def _has_taken_in(snapshot: Snapshot, member: str, name: str) -> bool:
    for level in packaging_levels(name):
        for key in snapshot.counters(Importers, product_of(level)):
            if level in {key.lot, key.product} and member in snapshot.sums(key):
                return True
    return False
