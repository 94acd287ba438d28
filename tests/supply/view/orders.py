"""Commits a story's events in other orders than that in which it lists them."""

from msgspec.structs import replace

from tests.supply.view.telling import Told
from tests.support.randomness import rng

SHUFFLES = 12


def other_orders(entries):
    """Yields the events by their times, and shuffled, all committed at the time of the last one.
    Decisions and recalls follow them in their own order, because they depend on commit order."""
    events = [entry for entry in entries if isinstance(entry, Told)]
    end_ms = max(event.committed_ms for event in events)
    events = [event.at(end_ms) for event in events]
    decisions = [entry for entry in entries if not isinstance(entry, Told)]
    decisions = [replace(fact, committed_ms=max(end_ms, fact.committed_ms)) for fact in decisions]
    yield sorted(events, key=lambda event: event.action.event_time_ms) + decisions
    for _ in range(SHUFFLES):
        yield rng.sample(events, len(events)) + decisions
