"""Requests and responses about findings, which say that an event does not add up."""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.types import Milliseconds, Unsigned
from client.wire import SUBMISSION_BYTES_MAX
from ledger.schema.goods import EventNumber, SupplyCapture

EVENTS_ASKED_MAX: Final = 32
"""How many events one request for findings can name."""
EVENTS_CHECKED_MAX: Final = 10_000
"""How many events one check can try."""


class EventFinding(Record, frozen=True):
    """The event with the number `event` does not add up, for the reason `code`.

    `goods` is the item or lot concerned, if any. `field` points to it in the action of the event
    that was asked about, such as `items[0].names[2]`, and is empty if that does not name it.
    `waits_until_ms` is the end of the grace period, as long as a missing event could still explain
    the finding. Otherwise, it is null.
    """

    event: EventNumber
    code: str
    goods: str
    field: str
    waits_until_ms: Milliseconds | None


class EventFindings(Record, frozen=True):
    """What this node's view says about the committed event with this `number`.

    Unless the event `is_judged`, nothing is known yet, so ask again later. `findings` has its own
    findings, followed by those that it has newly given to other events of its member.
    `is_withdrawn_dose` marks a dose that an error declaration has ended.
    """

    number: EventNumber
    is_judged: bool
    findings: tuple[EventFinding, ...] = ()
    is_withdrawn_dose: bool = False


class FindingsOfEvents(Record, frozen=True):
    """The findings of each requested event, in order."""

    events: tuple[EventFindings, ...]


class Check(Record, frozen=True):
    """The body of `POST /v1/supply/check`: the `supply.capture` actions to try, in order."""

    actions: Annotated[tuple[SupplyCapture, ...], Meta(min_length=1, max_length=EVENTS_CHECKED_MAX)]


CHECK: Final = Codec[Check](Check, name="check", bytes_max=SUBMISSION_BYTES_MAX)


class CheckFinding(Record, frozen=True):
    """A finding that the action at the position `index` would get. `goods` is the item or lot
    concerned, if any, and `field` points to it if the action names it."""

    index: Unsigned
    code: str
    goods: str
    field: str


class CheckResult(Record, frozen=True):
    """The `findings` that some events would get if they were captured now."""

    findings: tuple[CheckFinding, ...]
