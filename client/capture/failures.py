"""The errors of a capture."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from chain.errors import InvalidMessage, MedlockError, Rejected
from client.capture.planning import PlannedEvent

EVENT_EXISTS: Final = "supply.event_exists"
KEEP_CAPTURED: Final = (
    "When you send the file again, do not change the events that have taken effect, or their IDs, "
    "because they can count twice. If one is wrong, declare it an error first."
)
"""The advice for a document that has failed halfway."""
_ACTION: Final = re.compile(r"actions\[(\d+)\]\.?")


class CaptureFailed(MedlockError):  # noqa: N818 - named after the condition, like `Rejected`
    """A capture did not succeed because of `error`. If it concerns one `event`, its field is a path
    within that event. `goods` is the item or lot of a finding.

    `recorded` says that the chain has something of the request all the same. That is the event
    itself if it has a `number`, and otherwise the recordings that recalls need.
    """

    def __init__(
        self,
        error: MedlockError,
        event: PlannedEvent | None = None,
        goods: str = "",
        number: int | None = None,
    ) -> None:
        self.kind = error.kind
        super().__init__(error.code, error.cause, error.fix, error.field)
        self.error = error
        self.event = event
        self.goods = goods
        self.number = number
        self.recorded = number is not None


@contextmanager
def blaming(event: PlannedEvent | None) -> Iterator[None]:
    """Turns a rejection into a failure of `event`."""
    try:
        yield
    except (Rejected, InvalidMessage) as error:
        raise CaptureFailed(error, event) from None


@contextmanager
def blaming_actions(events: Mapping[int, PlannedEvent]) -> Iterator[None]:
    """Turns the rejection of an action into a failure of its event. `events` are given by the
    positions of their actions."""
    try:
        yield
    except (Rejected, InvalidMessage) as error:
        path = _ACTION.match(error.field)
        if path is None or int(path[1]) not in events:
            raise CaptureFailed(error) from None
        error.field = error.field[path.end() :]
        raise CaptureFailed(error, events[int(path[1])]) from None
