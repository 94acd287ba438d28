"""The order in which the rules see facts: by event time, and then by commit."""

from typing import Final

from chain.types import DAY_MS, MINUTE_MS
from supply.view.facts import Decision, DeviceReport, Event, Fact, LotStatement, Withdrawal

SKEW_MS: Final = 10 * MINUTE_MS
"""How much clocks usually differ."""
DELAYS_MS: Final = (0, SKEW_MS, DAY_MS)
"""How long after its own time each try of a fact runs."""
LAST_TRY: Final = len(DELAYS_MS) - 1

# Facts that are about other facts come before all events. Each of these reads what the earlier ones
# have written: a withdrawal can be struck, and a lot's statement can be withdrawn.
_STRIKES_MS: Final = 0
_WITHDRAWALS_MS: Final = 1
_LOTS_MS: Final = 2
_EVENTS_MS: Final = 3
_FIELD_BYTES: Final = 6


def believed_time(at_ms: int, committed_ms: int) -> int:
    """Returns the time at which an event counts. One dated in the future counts when committed."""
    if at_ms > committed_ms + SKEW_MS:
        return committed_ms
    return at_ms


def position_of(fact: Fact) -> bytes:
    match fact:
        case Event():
            return _position(max(fact.at_ms, _EVENTS_MS), fact.number, fact.tries)
        case Decision():
            return _position(max(fact.committed_ms, _EVENTS_MS), fact.number, fact.tries)
        case DeviceReport():
            return _position(max(fact.at_ms, _EVENTS_MS), fact.number)
        case LotStatement():
            return _position(_LOTS_MS, fact.number)
        case Withdrawal():
            return _position(_WITHDRAWALS_MS, fact.number)
        case _:
            return _position(_STRIKES_MS, fact.number)


def position_at(at_ms: int) -> bytes:
    """Returns the position just before all steps at a time."""
    return _position(max(at_ms, 0), 0)


def time_at(position: bytes) -> int:
    return int.from_bytes(position[:_FIELD_BYTES])


def number_at(position: bytes) -> int:
    """Returns the number of the fact that runs at a position."""
    return int.from_bytes(position[_FIELD_BYTES : 2 * _FIELD_BYTES])


def _position(at_ms: int, number: int, tries: int = 0) -> bytes:
    tried_ms = at_ms + DELAYS_MS[tries]
    return tried_ms.to_bytes(_FIELD_BYTES) + number.to_bytes(_FIELD_BYTES) + bytes([tries])
