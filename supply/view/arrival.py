"""What the view works out about a fact when it arrives, from the facts that came before."""

from collections.abc import Iterator

from msgspec.structs import replace

from supply.view.engine.batch import Batch
from supply.view.engine.keys import key_decoder, prefix_of
from supply.view.engine.tables import Tables
from supply.view.facts import ClaimDecision, Event, Fact, Withdrawal
from supply.view.indexes import Naming, OfClaim
from supply.view.rules.judge import named_by
from supply.view.rules.rows import Objection


def with_rivals(tables: Tables[Fact], decision: ClaimDecision) -> ClaimDecision:
    """Fills in the events that an upheld claim strikes: other members' intakes of its items."""
    if not decision.is_upheld:
        return decision
    items: list[str] = []
    for number in tables.numbers(OfClaim(decision.claimant, decision.claim)):
        claim = tables.fact(number)
        if isinstance(claim, Event):
            items.extend(filter(None, (claim.parent, *claim.items)))
    rivals = []
    for number in sorted(tables.numbers_under_any(map(Naming, items))):
        event = tables.fact(number)
        if isinstance(event, Event) and event.is_intake and event.member != decision.claimant:
            rivals.append(event.id)
    return replace(decision, rivals=tuple(rivals))


def caused_findings(batch: Batch[Fact], facts: list[Fact]) -> Iterator[tuple[int, bytes]]:
    """Yields the findings that one member's `facts` have newly given to its earlier events. Each is
    the number of the fact that is taken to be the cause, and the key of the finding."""
    member, first = facts[0].member, facts[0].number
    prefix = prefix_of(Objection, member)
    decode = key_decoder(Objection).decode
    removed = [decode(key) for key in batch.removed_rows if key.startswith(prefix)]
    troubled = {(objection.number, objection.subject) for objection in removed}
    naming: dict[str, list[int]] = {}
    suspects: list[int] = []
    for key in batch.added_rows:
        if not key.startswith(prefix):
            continue
        objection = decode(key)
        if objection.number >= first or (objection.number, objection.subject) in troubled:
            continue
        if not suspects:
            naming = _by_name(facts)
            suspects = [fact.number for fact in facts if isinstance(fact, Event | Withdrawal)]
        for cause in naming.get(objection.subject, suspects[:1]):
            yield cause, key


def _by_name(facts: list[Fact]) -> dict[str, list[int]]:
    numbers: dict[str, list[int]] = {}
    for fact in facts:
        if isinstance(fact, Event):
            for name in named_by(fact):
                numbers.setdefault(name, []).append(fact.number)
    return numbers
