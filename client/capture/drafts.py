"""Looks up what planned events need in order to become actions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from msgspec import msgpack
from msgspec.structs import replace

from chain.errors import InvalidMessage
from client.capture.failures import CaptureFailed
from client.capture.ledger import Ledger, Readers, Stored
from client.capture.outsiders import is_return
from client.capture.planning import EVENT_TOO_LARGE, CaptureTooLarge, PlannedEvent
from client.crypto.product_key import not_shared
from client.event_capture import NO_CONTENT, readers_of
from ledger.ids import event_category
from ledger.rules import weight_of
from ledger.schema.goods import EventContent, EventEntry, SupplyCapture
from ledger.schema.supply_fields import NAMES_MAX, NO_PATIENT
from ledger.supply.events.facts import facts_of
from supply.epcis.events import Event
from supply.epcis.facts import parties_named


@dataclass(slots=True, repr=False)
class Draft:
    """An event with what the ledger knows about it. `involved` are the members that it concerns.

    An error declaration `corrects` an event. If an earlier attempt `lacked_right`, this is its
    recording. `addressed_ms` is when a source or destination last got a new owner. `weight` and
    `size`, in bytes, are those of its action. Once the event is known to be on the chain, it has a
    `number` and a ledger `key`, and it `is_new` if this capture put it there.
    """

    planned: PlannedEvent
    event: Event
    parties: Mapping[str, str]
    product_keys: Mapping[str, bytes | None]
    involved: Readers
    is_return: bool
    corrects: EventEntry | None = None
    lacked_right: Stored | None = None
    addressed_ms: int = 0
    weight: int = 0
    size: int = 0
    part_of: bytes | None = None
    number: int | None = None
    key: bytes = b""
    is_new: bool = False

    @property
    def readers(self) -> Readers | None:
        """The members that may read the event, or None for all."""
        # An error declaration repeats its event, whose outside partner may have joined since.
        was_private = self.corrects and self.corrects.content.category != event_category()
        if was_private or self.planned.visibility == "parties":
            return self.involved
        # Whoever can read an event must be able to read that it is wrong.
        if self.planned.hides_serials and self.corrects is None:
            return self.involved
        return None

    @property
    def is_binding(self) -> bool:
        """Whether the action is binding. A declaration is sent in the same way as its event."""
        if self.corrects and not (self.corrects.binding or self.corrects.failed_right):
            return False
        return self.planned.binding

    @property
    def corrected_key(self) -> bytes | None:
        """The ledger key of the event that an error declaration withdraws, if that is known."""
        if self.corrects is None:
            return None
        return self.corrects.event

    def note_stored(self, stored: Stored) -> None:
        """Notes that the chain has this event already."""
        self.number = stored.number
        self.key = stored.entry.event

    def possible_readers(self, member: str) -> list[Readers]:
        """Returns the readers that `member` may have given the event when it was first sent. Its
        partners or manufacturers may have become members since."""
        partners = {self.parties[gln] for gln in parties_named(self.event) if gln in self.parties}
        makers = set(self.involved) - partners
        groups = (set(self.involved), partners & set(self.involved), makers, set[str]())
        return list(dict.fromkeys(tuple(sorted({member, *group})) for group in groups))

    def action(self, named: bytes = bytes(32), content: EventContent = NO_CONTENT) -> SupplyCapture:
        """Returns the event's action. With the default arguments, it is only for inspection."""
        hidden = {}
        for gtin, secret in self.product_keys.items():
            if secret is None:
                raise CaptureFailed(not_shared(gtin), self.planned)
            hidden[gtin] = secret
        planned = replace(self.planned, binding=self.is_binding)
        action = planned.action(self.event, named, content, self.parties, hidden)
        if self.corrects:
            if self.corrects.tag in (planned.tags or (NO_PATIENT,)):
                # The ledger compares tags. The organization may have got a new key since, and a
                # dose without a tag is recorded as one for no patient.
                action = replace(action, tag=self.corrects.tag)
            action = self.as_addressed(action, self.corrects) or action
        return replace(action, part_of=self.part_of)

    def as_addressed(self, action: SupplyCapture, entry: EventEntry) -> SupplyCapture | None:
        """Returns `action` with the parties that it had when `entry` was captured, or None if it
        has other facts. The state does not say who owned a GLN before its current owner."""
        options = [action]
        if self.addressed_ms > entry.recorded_ms:
            then = replace(action, receiver=entry.receiver, vouched=entry.vouched)
            options += then, replace(then, shipper=None)
        return next((option for option in options if facts_of(option) == entry.facts), None)


async def drafts_of(ledger: Ledger, events: Sequence[PlannedEvent]) -> list[Draft]:
    """Looks up what `events` need. Raises `CaptureFailed` if one does not fit in a transaction, or
    needs a product key that the wallet lacks."""
    parsed = await ledger.in_thread(lambda: [planned.parsed() for planned in events])
    owners = await ledger.owners(parsed)
    product_keys = await ledger.product_keys(parsed)
    weight_max = (await ledger.parameters()).transaction_weight_max
    member = ledger.wallet.organization or ""

    def measured() -> list[Draft]:
        drafts = []
        for planned, event, keys in zip(events, parsed, product_keys, strict=True):
            involved = planned.readers or readers_of(event, member, *owners)
            draft = Draft(planned, event, owners.parties, keys, involved, is_return(planned))
            _measure(draft, weight_max)
            drafts.append(draft)
        return drafts

    return await ledger.in_thread(measured)


def _measure(draft: Draft, weight_max: int) -> None:
    try:
        action = draft.action()
    except InvalidMessage as error:
        if error.code == "facts.too_many":
            raise _too_large(draft.planned, error.cause) from None
        return  # The error is reported when the event is written, like a rejection.
    draft.weight = weight_of(action)
    draft.size = len(msgpack.encode(action))
    if draft.weight > weight_max:
        raise _too_large(draft.planned, "the event changes too much for one ledger transaction")


def _too_large(event: PlannedEvent, cause: str) -> CaptureFailed:
    fix = (
        f"split the event into several with at most {NAMES_MAX:,} individual items each, "
        "or name a container without listing its contents"
    )
    return CaptureFailed(CaptureTooLarge(EVENT_TOO_LARGE, cause, fix), event)
