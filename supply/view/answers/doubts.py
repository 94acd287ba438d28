"""Why the scanner must not approve goods, although the rules have no objection to them."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from supply.view.answers.stays import Stay, Stays, annulment_of
from supply.view.facts import (
    ClaimDecision,
    Decision,
    Event,
    EventId,
    Fact,
    LotStatement,
    Replacement,
    Strike,
    Withdrawal,
)
from supply.view.indexes import Deciding, Naming, OfJob, Overseeing, WithId
from supply.view.names import product_of
from supply.view.rules.cold_chain import HostOf
from supply.view.rules.goods import HERE, ITEMS, Children, Contents, Stock
from supply.view.rules.judge import named_by
from supply.view.rules.lots import manufacturer_of
from supply.view.rules.rows import Lifted, MadeBy, Objection, Unapplied, Unjudged
from supply.view.snapshot import Snapshot

WALK_MAX: Final = 100_000
"""The most facts that a query follows before it gives a cautious answer."""


class TooLongError(Exception):
    """Raised when a walk has visited more than `WALK_MAX` facts."""


class Walk:
    """Counts the facts that a query visits."""

    def __init__(self, snapshot: Snapshot, limit: int = WALK_MAX) -> None:
        self.snapshot = snapshot
        self._left = limit

    def events(self, numbers: Iterable[int]) -> Iterator[Event]:
        for number in numbers:
            self._left -= 1
            if self._left < 0:
                raise TooLongError
            yield self.snapshot.event(number)

    def naming(self, name: str) -> list[Event]:
        return list(self.events(self.snapshot.numbers(Naming(name))))


# The member's own word.


class _Path(NamedTuple):
    """A pack and the containers that it was reported in, with its stays and its latest release."""

    names: tuple[str, ...]
    stays: tuple[Stay, ...]
    released_ms: int


def own_report(walk: Walk, member: str, pack: str) -> Event | None:
    """Returns a member's report of a problem with a pack or its container, or its use that could
    not take the pack, unless the member has released the pack since (convention 16)."""
    snapshot, stays = walk.snapshot, Stays(walk.snapshot)
    paths = [_Path((pack,), (), 0)]
    for path in paths:
        name = path.names[-1]
        events = walk.naming(name)
        own = [event for event in events if event.member == member]
        released_ms = max([path.released_ms, *_releases(snapshot, member, name, own)])
        unapplied = {key.number for key in snapshot.row_keys(Unapplied, name)}
        for event in own:
            is_report = event.reports_problem or event.number in unapplied
            is_current = is_report and event.at_ms > released_ms
            if not is_current or annulment_of(snapshot, event).struck:
                continue
            if all(stay.covers(event) for stay in path.stays):
                return event
        for event in events:
            if event.step != "pack" or not event.parent or event.parent in path.names:
                continue
            if not _is_by_stranger(snapshot, event, name):
                for stay in stays.begun_by(event, {name}):
                    paths.append(
                        _Path((*path.names, event.parent), (*path.stays, stay), released_ms)
                    )
    return None


def _is_by_stranger(snapshot: Snapshot, packing: Event, name: str) -> bool:
    """Returns whether a packing has failed because its member never had the item."""
    if not any(snapshot.rows(Objection, packing.member, packing.number)):
        return False
    tree = snapshot.tree(packing.member)
    location = tree.locate(name)
    return location is not None and tree.standing(location) == "stranger"


def _releases(snapshot: Snapshot, member: str, name: str, own: list[Event]) -> Iterator[int]:
    for event in own:
        if event.releases:
            yield event.at_ms
    for decision in decisions_on(snapshot, name):
        if decision.kind != "lift" or _has_ended_another_hold(snapshot, decision):
            continue
        if member in decision.acts_for or decision.is_from_regulator:
            yield decision.committed_ms


def _has_ended_another_hold(snapshot: Snapshot, lift: Decision) -> bool:
    """One lift ends one hold, so it ends a report only if nothing came first (convention 18)."""
    return any(kind != "reported" for _, kind in snapshot.rows(Lifted, lift.number))


def decisions_on(snapshot: Snapshot, item: str) -> list[Decision]:
    facts = map(snapshot.fact, snapshot.numbers(Deciding(item)))
    return [fact for fact in facts if isinstance(fact, Decision)]


def own_suspicion(snapshot: Snapshot, member: str, item: str) -> Decision | None:
    """Returns a member's open suspect report on an item. One that came before the item itself has
    placed no hold."""
    report = None
    for decision in decisions_on(snapshot, item):
        if decision.kind == "suspect" and member in decision.acts_for:
            report = decision
        elif decision.kind == "genuine" and decision.is_from_quality_unit:
            report = None
    return report


# Facts that the view has not applied.


def unapplied_facts(walk: Walk, member: str, name: str) -> set[str]:
    """Returns `behind` if a parked fact could concern the scanned goods, and `unjudged` if a fact
    on which a rule has failed could. Only those of the member and of the goods' holders count."""
    snapshot = walk.snapshot
    unjudged = [snapshot.fact(key.number) for key in snapshot.row_keys(Unjudged)]
    authors = list(snapshot.parked_members())
    if not authors and not unjudged:
        return set()
    related = _related(walk, name)
    codes = set()
    for author in authors:
        # A stranger's facts are not even read, so a flood of them slows no scan.
        if names := _open_to(snapshot, author, member, related):
            parked = map(snapshot.fact, snapshot.parked_by(author))
            if any(not names.isdisjoint(_names_in(snapshot, fact)) for fact in parked):
                codes.add("behind")
    for fact in unjudged:
        if _open_to(snapshot, fact.member, member, related) & _names_in(snapshot, fact):
            codes.add("unjudged")
    return codes


def _open_to(
    snapshot: Snapshot, author: str, member: str, related: dict[str, set[str]]
) -> set[str]:
    """Returns the names in `related` about which the word of `author` can count."""
    if author == member or any(snapshot.entries(Overseeing, author)):
        return set(related)
    names = set()
    for name, meant in related.items():
        if any(_has_made_or_had(snapshot, author, goods) for goods in meant):
            names.add(name)
    return names


def _names_in(snapshot: Snapshot, fact: Fact) -> set[str]:
    ids: tuple[EventId, ...] = ()
    names: set[str] = set()
    match fact:
        case Event():
            names.update(named_by(fact))
            hosts = (snapshot.cell(HostOf(reading.device)) for reading in fact.readings)
            names.update(host.item for host in hosts if host is not None)
        case Decision():
            names.add(fact.subject)
        case LotStatement():
            names.update(stated.lot for stated in fact.lots)
        case Withdrawal() | Replacement():
            ids = (EventId(fact.member, fact.key),)
        case Strike(events=events) | ClaimDecision(rivals=events):
            ids = events
    for event_id in ids:
        for event in snapshot.events(WithId(event_id)):
            names.update(named_by(event))
    return names


def _related(walk: Walk, name: str) -> dict[str, set[str]]:
    """Returns the scanned goods, all inside them, all that those were made from, and each container
    that any of these was ever reported in. The keys are the names by which a fact can mean them."""
    sources = _sources(walk, name)
    related: dict[str, set[str]] = {}
    tree = walk.snapshot.tree()
    for source in sources:
        item = tree.find(source)
        if item is not None and item.lot:
            related.setdefault(item.lot, set()).add(source)
    seen = set(sources)
    for inner in sources:
        related.setdefault(inner, set()).add(inner)
        for event in walk.naming(inner):
            if event.step == "pack" and event.parent not in seen:
                seen.add(event.parent)
                sources.append(event.parent)
    return related


def _sources(walk: Walk, name: str) -> list[str]:
    snapshot, tree = walk.snapshot, walk.snapshot.tree()
    sources, seen = [name], {name}
    for source in sources:
        item = tree.find(source)
        more = list(snapshot.sums(Children(source)))
        contents = snapshot.sums(Contents(source))
        more.extend(graded.lot for graded in contents if graded.grade not in ITEMS)
        lot = source if item is None else item.lot
        for made in snapshot.row_keys(MadeBy, lot):
            for event in walk.events(snapshot.numbers(OfJob(made.job))):
                more.extend(event.items)
                more.extend(quantity.lot for quantity in event.quantities)
        sources.extend(set(more) - seen)
        seen.update(more)
    return sources


def _has_made_or_had(snapshot: Snapshot, member: str, goods: str) -> bool:
    tree = snapshot.tree(member)
    if manufacturer_of(tree.step, goods, snapshot.next_number) == member:
        return True
    location = tree.locate(goods)
    if location is not None:
        return tree.standing(location) != "stranger"
    for state in HERE:
        if any(snapshot.additions(Stock(member, state, product_of(goods), goods))):
            return True
    return False
