"""Keeps on the chain the times of a message that confirms a record without changing it.

Such a message writes no version. Its transaction has a `gateway.mark` for the record instead, so
that a gateway which never saw the message still knows that an older one comes too late.
"""

from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from gateway.core.marks import VALUE_BYTES, ChainMarks
from gateway.hl7v2.resources import Converted
from ledger.schema.consortium import GatewayMark
from ledger.schema.record import SourcePut
from node.backend import FollowedAction

_TICK: Final = timedelta(microseconds=100)
"""The finest unit of an HL7 v2 timestamp."""
_EPOCH: Final = datetime.min.replace(tzinfo=UTC)
_LAST_TICK: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _TICK
_TICKS: Final = 1 << _LAST_TICK.bit_length()


class EventTimes(NamedTuple):
    """When an event happened, and when its message was sent."""

    event: datetime
    sent: datetime

    @staticmethod
    def of(converted: Converted) -> EventTimes:
        return EventTimes(converted.event_time.earliest, converted.message_time.earliest)


class TimeMarks:
    """Writes and reads the marks. Both times and a record's ID would not fit in one, so a mark has
    the record's position in the `source.put` of the same transaction."""

    def __init__(self, chain: Chain, key: bytes) -> None:
        self._marks = ChainMarks(chain, key)

    def of(self, position: int, times: EventTimes) -> GatewayMark:
        packed = position
        for moment in times:
            # A UTC offset can move a time of the year 1 or 9999 out of the calendar.
            ticks = min(max(0, (moment - _EPOCH) // _TICK), _LAST_TICK)
            packed = packed * _TICKS + ticks
        return self._marks.of(packed.to_bytes(VALUE_BYTES))

    def times_in(self, block: FollowedBlock) -> Iterator[tuple[bytes, EventTimes]]:
        """Yields each record that the gateway has marked in the single `block`, with its times."""
        transactions: defaultdict[int, list[FollowedAction]] = defaultdict(list)
        for followed in block.actions:
            transactions[followed.transaction].append(followed)
        for actions in transactions.values():
            sources = [step.action for step in actions if isinstance(step.action, SourcePut)]
            if not sources:
                continue
            for value in self._marks.values_in(block._replace(actions=tuple(actions))):
                rest, sent = divmod(int.from_bytes(value), _TICKS)
                position, event = divmod(rest, _TICKS)
                times = EventTimes(_EPOCH + event * _TICK, _EPOCH + sent * _TICK)
                yield sources[0].records[position], times
