"""Captures EPCIS events: the one algorithm behind the gateway and `medlock supply capture`.

Capturing a document again is harmless, even while an earlier attempt may still be committed, so
nothing is saved between attempts (ADR 0008). All I/O goes through a `Ledger`.
"""

import re
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from hmac import compare_digest
from typing import Final, NamedTuple, Protocol, TypeVar

from msgspec import msgpack, structs

from chain.codec import Codec
from chain.errors import InvalidMessage, Kind, MedlockError, Rejected
from chain.genesis import Parameters
from client.builder import TransactionBuilder
from client.committed_events import only_event
from client.crypto.category import CategoryKey
from client.crypto.product_key import not_shared
from client.epcis.document import Document, parse_document
from client.epcis.events import Event
from client.epcis.facts import ledger_name, parties_named
from client.epcis.faults import TOO_MANY_EVENTS, Fault, InvalidDocument
from client.epcis.identity import event_identity, is_same
from client.epcis.keys import Identifier
from client.epcis.nesting import Nesting
from client.epcis.outsiders import addressed, as_intake, check_return, glns_of, is_return, with_file
from client.epcis.parts import Division, is_divided, items_of, outline_of, part_id, parts_of
from client.epcis.planning import (
    BEHIND,
    DIFFERS,
    EVENT_LIST,
    EVENT_TOO_LARGE,
    CaptureOptions,
    CaptureTooLarge,
    PlannedEvent,
    disputes,
    in_order,
    intake_stand_in,
    is_about_goods,
    packing_recording,
    plan,
    recordings,
    report_about,
)
from client.event_capture import (
    EVENTS_MAX,
    NO_CONTENT,
    EventToCapture,
    add_event,
    event_key,
    event_names,
    readers_of,
    standalone,
)
from client.fhir_json import canonical
from client.wallets.key_replacement import without_pending_organization_keys
from client.wallets.wallet import Wallet
from ledger.ids import event_category
from ledger.rules import weight_of
from ledger.schema.goods import (
    EVENT_NUMBER,
    IMPLIED,
    PARTY,
    REMARK,
    EventContent,
    EventEntry,
    SupplyCapture,
)
from ledger.schema.identity import ORGANIZATION_KEY
from ledger.schema.supply_fields import NAMES_MAX, Amount
from ledger.supply.events.facts import facts_of, key_of
from ledger.supply.events.steps import is_given, rule_of
from ledger.supply.naming import subjects_at
from ledger.supply.queries.evidence import EARLY

T = TypeVar("T")
Readers = tuple[str, ...]
"""The members that may read a private event, which is one with the visibility `parties`."""
Waiting = Callable[[str], Sequence[PlannedEvent]]
"""Returns the events with an ID that wait at the gateway."""

EVENT_EXISTS: Final = "supply.event_exists"
CONTESTED: Final = "supply.contested"
KEEP_CAPTURED: Final = (
    "When you send the file again, do not change the events that have taken effect, or their IDs, "
    "because they can count twice. If one is wrong, declare it an error first."
)
"""The advice for a document that has failed halfway."""
WITHDRAWN: Final = "epcis.withdrawn"
_HEAVY: Final = "supply.heavy_event"
_NOT_ATTACHED: Final = "supply.device_not_attached"
_UNKNOWN_EVENT: Final = "supply.unknown_event"
_STALE_KEY: Final = ("category.epoch_", "category.already_open")
_ACTION: Final = re.compile(r"actions\[(\d+)\]\.?")
_RESERVE: Final = 8
"""Events leave an eighth of a transaction free for new keys and a supplier's file."""


class Owners(NamedTuple):
    """The members that have registered some GLNs (`parties`) and GTINs (`manufacturers`)."""

    parties: Mapping[str, str]
    manufacturers: Mapping[str, str]


class Stored(NamedTuple):
    """An event on the chain. `document` is None if the caller cannot read it."""

    entry: EventEntry
    document: bytes | None


class Captured(NamedTuple):
    """An event that is on the chain under the ledger `key`. If it `is_new`, this capture put it
    there. If it `is_withdrawn`, it is a dose that an error declaration has ended for good."""

    event: PlannedEvent
    key: bytes
    is_new: bool
    is_withdrawn: bool = False


class Ledger(Protocol):
    """The chain, as seen by the principal who captures events."""

    @property
    def wallet(self) -> Wallet: ...

    def now_ms(self) -> int: ...

    def builder(self) -> TransactionBuilder: ...

    async def in_thread(self, work: Callable[[], T]) -> T: ...

    async def value(self, key: bytes, codec: Codec[T]) -> T | None:
        """Returns an entry of the state."""

    async def parameters(self) -> Parameters: ...

    async def has_record(self, record: bytes) -> bool: ...

    async def containers_of(self, names: Sequence[str]) -> list[str | None]:
        """Returns the container that each item is directly in, if any."""

    async def owners(self, events: Sequence[Event]) -> Owners:
        """Looks up the GLNs and GTINs in `events`."""

    async def product_keys(self, events: Sequence[Event]) -> list[dict[str, bytes | None]]:
        """Returns, for each event, the keys that hide its serial numbers, by GTIN. A key that the
        wallet lacks is None."""

    async def find(self, event_id: str, names: Sequence[bytes], /) -> list[Stored]:
        """Returns the organization's events with this ID. They must include those that are stored
        under one of the ledger keys `names`."""

    def exports(self, name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
        """See `client.epcis.outsiders.Exports`."""

    async def keys(self, readers: Readers) -> list[CategoryKey]:
        """Returns the current and past keys of `readers` that the wallet can decrypt."""

    async def write_key(
        self, readers: Readers | None, builder: TransactionBuilder, /
    ) -> CategoryKey:
        """Returns the key for new events of `readers` (None for all members). It may add a new key
        to `builder`, but one that replaces a key for private events must already be committed."""

    async def commit(self, builder: TransactionBuilder, events: Sequence[Captured], /) -> None:
        """Commits `events`. Raises `Rejected` or `InvalidMessage` if it had no effect."""


class CaptureFailed(MedlockError):  # noqa: N818 - named after the condition, like `Rejected`
    """Events were not captured because of `error`. If it concerns one `event`, its field is a path
    within that event. `recorded` says that substitute events were captured instead. `goods` is the
    item or lot that the ledger objected to, if any."""

    def __init__(
        self, error: MedlockError, event: PlannedEvent | None = None, goods: str = ""
    ) -> None:
        self.kind = error.kind
        super().__init__(error.code, error.cause, error.fix, error.field)
        self.error = error
        self.event = event
        self.goods = goods
        self.recorded = False

    @property
    def is_early(self) -> bool:
        """Whether the event should be sent again later. The rejection was not published."""
        if self.event is None or not self.event.may_wait:
            return False
        if self.event.is_intake:
            return self.code == "supply.not_sold"
        return self.code in {*EARLY, BEHIND} or self.code.startswith("return.")


class Withdrawn(MedlockError):  # noqa: N818 - named after the condition, like `Rejected`
    """A dose was sent again after its error declaration. `others` counts further such doses."""

    kind = Kind.CONFLICT

    def __init__(self, others: int) -> None:
        cause = "the event has been declared an error, so sending it again has no effect"
        cause += f"; the same applies to {others} more" if others else ""
        fix = "If the goods were given out after all, send the event with a new eventID."
        super().__init__(WITHDRAWN, cause, fix, "eventID")


@dataclass(slots=True)
class Outcome:
    """The events that were `captured`, the `failure` that stopped the others, and the `record` that
    keeps the supplier's file of an intake. If a captured report skipped items that have yet to
    arrive, one of the `leftovers` has the event that will hold them, to be sent again later."""

    captured: list[Captured] = field(default_factory=list)
    failure: CaptureFailed | None = None
    record: bytes | None = None
    leftovers: list[CaptureFailed] = field(default_factory=list)


@dataclass(slots=True, repr=False)
class _Pending:
    """An event with what the ledger knows about it. An error declaration `corrects` an event, and
    any other event `replaces` its recording. `addressed_ms` is when a source or destination last
    got a new owner. `weight` and `size`, in bytes, are those of its action."""

    planned: PlannedEvent
    event: Event
    parties: Mapping[str, str]
    product_keys: Mapping[str, bytes | None]
    involved: Readers
    corrects: EventEntry | None = None
    replaces: EventEntry | None = None
    addressed_ms: int = 0
    captured: Captured | None = None
    weight: int = 0
    size: int = 0
    must_be_first: bool = False
    heavy: bool = False
    may_wait: bool = True
    part_of: bytes | None = None

    @property
    def readers(self) -> Readers | None:
        # An error declaration repeats its event, whose outside partner may have joined since.
        was_private = self.corrects and self.corrects.content.category != event_category()
        return self.involved if was_private or self.planned.visibility == "parties" else None

    def possible_readers(self, member: str) -> list[Readers]:
        """Returns the readers that `member` may have given the event when it was first sent. Its
        partners or manufacturers may have become members since."""
        partners = {self.parties[it] for it in parties_named(self.event) if it in self.parties}
        makers = set(self.involved) - partners
        groups = (set(self.involved), partners & set(self.involved), makers, set[str]())
        return list(dict.fromkeys(tuple(sorted({member, *it})) for it in groups))

    def action(self, named: bytes = bytes(32), content: EventContent = NO_CONTENT) -> SupplyCapture:
        """Returns the event's action. With the default arguments, it is only for inspection."""
        hidden = {}
        for gtin, secret in self.product_keys.items():
            if secret is None:
                raise CaptureFailed(not_shared(gtin), self.planned)
            hidden[gtin] = secret
        action = self.planned.action(self.event, named, content, self.parties, hidden)
        if (earlier := self.corrects or self.replaces) and earlier.tag in self.planned.tags:
            # The ledger compares tags, and the organization may have got a new key since.
            action = structs.replace(action, tag=earlier.tag)
        if self.corrects:
            action = self.as_addressed(action, self.corrects) or action
        if self.replaces and self.replaces.event != named:
            action = structs.replace(action, replaces=self.replaces.event)
        may_wait = action.may_wait and self.may_wait
        return structs.replace(action, heavy=self.heavy, may_wait=may_wait, part_of=self.part_of)

    def as_addressed(self, action: SupplyCapture, entry: EventEntry) -> SupplyCapture | None:
        """Returns `action` with the parties that it had when `entry` was captured, or None if it
        has other facts. The state does not say who owned a GLN before its current owner."""
        options = [action]
        if self.addressed_ms > entry.recorded_ms:
            then = structs.replace(action, receiver=entry.receiver, vouched=entry.vouched)
            options += then, structs.replace(then, shipper=None)
        return next((it for it in options if facts_of(it) == entry.facts), None)


async def read_document(
    ledger: Ledger, raw: bytes, options: CaptureOptions, waiting: Waiting = lambda _: ()
) -> tuple[PlannedEvent, ...]:
    """Returns the events of the EPCIS document `raw`, in the order of capture. Raises
    `InvalidDocument`, `CaptureTooLarge` or `CaptureFailed`."""

    def parsed() -> tuple[Document, bool]:
        document = parse_document(raw)
        return document, any(map(is_divided, document.events))

    try:
        document, has_large = await ledger.in_thread(parsed)
    except InvalidDocument as error:
        if error.code != TOO_MANY_EVENTS:
            raise
        raise CaptureTooLarge(error.code, error.cause, "split the document", EVENT_LIST) from None
    if not document.events:
        fault = Fault("epcis.no_event", EVENT_LIST, "expected at least one event")
        raise InvalidDocument((fault,))
    wallet = ledger.wallet
    member = wallet.organization or ""
    if options.intake or options.patient is not None:
        keys = (ORGANIZATION_KEY.key(member, each.public.hash) for each in wallet.organization_keys)
        entries = [await ledger.value(each, ORGANIZATION_KEY) for each in keys]
        wallet = without_pending_organization_keys(wallet, entries)
    owners = await ledger.owners([it for it in document.events if it.sources or it.destinations])
    divisions = {}
    if has_large:
        divisions = await _divisions(ledger, document.events, waiting, binding=options.binding)

    def planned() -> tuple[PlannedEvent, ...]:
        events = plan(document.events, options, wallet, divisions)
        if options.intake:
            events = as_intake(events, raw, document.products, wallet)
        return addressed(events, member, owners.parties)

    return await ledger.in_thread(planned)


async def _divisions(
    ledger: Ledger, events: Sequence[Event], waiting: Waiting, *, binding: bool
) -> dict[int, Division]:
    """Returns how to divide those of a document's `events` that are too large, by position."""
    ordered = await ledger.in_thread(lambda: [(*it, is_divided(it[1])) for it in in_order(events)])
    nesting, earlier = Nesting(ledger.containers_of), list[Event]()
    found, by_id = {}, dict[str, Division]()  # An error declaration needs the parts of its event.
    for index, event, is_large in ordered:
        if is_large:
            event_id, _ = await ledger.in_thread(partial(standalone, event))
            division = await _division(ledger, event, event_id, waiting)
            if binding and rule_of(outline_of(event)).effect != "commission":
                *keys, own = await ledger.product_keys([*earlier, event])
                for each in zip(earlier, keys, strict=True):
                    await nesting.expect(*each)
                earlier.clear()
                division = replace(division, around=await nesting.around(items_of(event), own))
            found[index] = by_id.setdefault(event_id, division)
        earlier.append(event)
    return found


async def _division(ledger: Ledger, event: Event, event_id: str, waiting: Waiting) -> Division:
    """Looks up the readers of `event`, and the parts of its earlier attempts."""
    readers = readers_of(event, ledger.wallet.organization or "", *await ledger.owners([event]))
    keys, captured, number = await ledger.keys(readers), dict[int, Event](), 0
    pending, applied = dict[int, Event](), list[set[Identifier]]()
    # Rejected parts leave gaps. Keeping containers whole can double the number of parts.
    gap_max = 2 * await ledger.in_thread(lambda: len(list(parts_of(event))))
    while (number := number + 1) <= max(captured, default=0) + gap_max:
        named = replace(event, event_id=part_id(event_id, number))
        found = await ledger.find(named.event_id, event_names(named, keys))
        for entry, document in sorted(found, key=lambda it: it.entry.binding):
            # A recording does not bind the next attempt, but has to be withdrawn as it is.
            part = await ledger.in_thread(partial(only_event, document)) if document else None
            if part and (entry.binding or event.error_declaration):
                captured[number] = part
            if part and entry.binding and not entry.declares_error and items_of(part):
                applied.append(set(items_of(part)))
        if not any(it.entry.binding for it in found):
            for each in waiting(named.event_id)[:1]:
                pending[number] = await ledger.in_thread(each.parsed)
    items = set(items_of(event))
    if event.error_declaration and len({it <= items for it in applied}) > 1:
        raise CaptureFailed(Rejected("supply.only_a_part", "eventID"))
    # Only an identical part repeats or withdraws a waiting one. The rest of an event is
    # divided anew if it was corrected, or is stuck halfway.
    known = dict(sorted((captured | pending).items()))
    listed = {it for part in known.values() for it in items_of(part)}
    if event.error_declaration or (not captured and listed == items):
        captured = known
    return Division({}, captured, readers)


async def check_limits(ledger: Ledger, events: Sequence[PlannedEvent]) -> None:
    """Raises `CaptureFailed` ahead of `capture_events` if an event is too large, or needs a
    product key that the wallet lacks. To answer quickly, it checks only the first events."""
    try:
        await _prepare(ledger, events[:EVENTS_MAX])
    except CaptureFailed as failure:
        failure.recorded = await _substitute(ledger, events, failure.code)
        raise


async def capture_events(ledger: Ledger, events: Sequence[PlannedEvent]) -> Outcome:
    """Commits those of `events` that are not on the chain yet. If they fit in one transaction and
    none is `stepwise`, it commits all or none. Otherwise, it stops at the first rejected event.
    A contested intake is recorded to its end. Only errors such as a timeout are raised. After one,
    call it again."""
    outcome, first = Outcome(), events[0]
    try:
        await _commit_all(ledger, events, outcome)
    except CaptureFailed as failure:
        rejected = events[len(outcome.captured) :]
        if failure.code == _UNKNOWN_EVENT and failure.event:
            if not failure.event.may_wait or await _is_recorded(ledger, failure.event):
                failure.event = structs.replace(failure.event, may_wait=False)
                failure.recorded = await withdraw_packings(ledger, rejected)
            else:  # The error declaration can be recorded only once, so it waits for its event.
                rejected = [each for each in rejected if each.id != failure.event.id]
        failure.recorded |= await _substitute(ledger, rejected, failure.code)
        outcome.failure = await _explained(ledger, failure)
    if first.record is not None and await ledger.has_record(first.record):
        outcome.record = first.record
    return await _complete_reports(ledger, _report_withdrawn(outcome))


def _report_withdrawn(outcome: Outcome) -> Outcome:
    """Reports the withdrawn doses in `outcome` as errors, because their sender may mean that they
    were given after all. It skips a dose whose document also has the declaration. The other events
    take effect, because a file is sent again as a whole after a restore."""
    ended = (it.event for it in outcome.captured if it.is_withdrawn)
    withdrawn = {it.index: it for it in ended if not it.is_declared}
    if withdrawn and outcome.failure is None:
        outcome.failure = CaptureFailed(Withdrawn(len(withdrawn) - 1), withdrawn[min(withdrawn)])
        outcome.captured = [it for it in outcome.captured if it.event.index not in withdrawn]
    return outcome


async def _fallback(ledger: Ledger, event: PlannedEvent) -> PlannedEvent | None:
    """Returns the recording of `event` under a derived ID, if recalls need one."""
    options = await _recordings(ledger, event, DIFFERS)
    return options[-1] if options and not options[-1].binding else None


async def _explained(ledger: Ledger, failure: CaptureFailed) -> CaptureFailed:
    """Returns `failure`, or the reason why its error declaration could not reverse a recording."""
    if failure.code == _UNKNOWN_EVENT and failure.event:
        recording = await withdrawal_of(ledger, failure.event)
        was_tried = bool(await _recordings(ledger, failure.event, failure.code))
        try:
            if was_tried and not await _reverses_nothing(ledger, recording):
                await _commit(ledger, [recording])  # If it has succeeded, this sends nothing.
        except CaptureFailed as reason:
            reason.event, reason.recorded = failure.event, failure.recorded
            return reason
    return failure


async def capture_each(ledger: Ledger, events: Sequence[PlannedEvent]) -> list[Outcome]:
    """Has the effect of calling `capture_events` for each of `events` until one fails, but shares
    transactions. It can stop earlier, and returns an outcome for each event that it has dealt with.
    None of them may be an intake or an error declaration."""
    steps = [structs.replace(each, stepwise=True) for each in events]
    outcome, stopped = Outcome(), list[Outcome]()
    try:
        await _commit_all(ledger, steps, outcome)
    except CaptureFailed as failure:
        if failure.event and failure.event.id == events[len(outcome.captured)].id:
            failure.recorded = await _substitute(ledger, [failure.event], failure.code)
            stopped.append(Outcome(failure=failure))
    done = (_report_withdrawn(Outcome([it])) for it in outcome.captured)
    return [await _complete_reports(ledger, it) for it in done] + stopped


async def _complete_reports(ledger: Ledger, outcome: Outcome) -> Outcome:
    """Repeats the reports in `outcome` for the items that they have skipped. The ledger applies a
    report to the member's own items, and the others will be just as damaged when they arrive.
    Also applies the reports that an intake could only record."""
    for each in (it for it in outcome.captured if not it.is_withdrawn):
        if each.event.is_intake and each.event.is_report and not each.event.binding:
            await _commit_parts(
                ledger, await ledger.in_thread(partial(intake_stand_in, each.event))
            )
        report, is_report = each, each.event.binding and each.event.is_report
        while is_report and (items := await _skipped(ledger, report)):
            rest = await ledger.in_thread(partial(report_about, report.event, items))
            try:
                (report,) = await _commit(ledger, [rest])
            except CaptureFailed as failure:
                outcome.leftovers += [failure] if failure.is_early else []
                break
    return outcome


async def _skipped(ledger: Ledger, report: Captured) -> set[Identifier]:
    """Returns the items that the ledger skipped in a captured observation. Returns none if it
    skipped everything, because repeating that observation would never end."""
    event = await ledger.in_thread(report.event.parsed)
    items = set(filter(None, (event.parent, *event.epcs, *event.children)))
    count, effect = len(items) + len(event.quantities), rule_of(report.event.outline(event)).effect
    if count < 2 or effect != "observe" or report.event.vouched:
        return set()
    key = EVENT_NUMBER.key(report.key, ledger.wallet.author, True)
    stored, (keys,) = await ledger.value(key, EVENT_NUMBER), await ledger.product_keys([event])
    assert stored is not None, "a captured event is missing from the state"
    skipped = set()
    for item in items:
        place = stored.number, ledger_name(item, keys.get)
        is_unchanged = await ledger.value(IMPLIED.key(*place), IMPLIED) is not None
        # A remark says that the event has dealt with the item in some other way.
        if is_unchanged and await ledger.value(REMARK.key(*place), REMARK) is None:
            skipped.add(item)
    return skipped if len(skipped) < count else set()


async def _is_recorded(ledger: Ledger, declaration: PlannedEvent) -> bool:
    """Returns whether the chain has a recording of the event that `declaration` corrects."""
    packing = await ledger.in_thread(partial(packing_recording, declaration, "", 0))
    return any([await _namesakes(ledger, it) for it in (declaration, packing) if it])


async def _namesakes(ledger: Ledger, event: PlannedEvent) -> list[EventEntry]:
    """Returns the events on the chain that have the ID of `event`, except error declarations."""
    parsed, member = await ledger.in_thread(event.parsed), ledger.wallet.organization or ""
    readers = event.readers or readers_of(parsed, member, *await ledger.owners([parsed]))
    keys = await ledger.keys(readers)
    found = await ledger.find(event.id, event_names(parsed, keys))
    return [it.entry for it in found if not it.entry.declares_error]


async def _is_taken(ledger: Ledger, event: PlannedEvent) -> bool:
    return any(each.binding for each in await _namesakes(ledger, event))


async def _packing_recording(
    ledger: Ledger, event: PlannedEvent, code: str
) -> tuple[PlannedEvent | None, EventEntry | None]:
    """Returns the first `packing_recording` of `event` that has not been withdrawn, and its entry
    if it is on the chain."""
    withdrawn = 0
    while recording := await ledger.in_thread(partial(packing_recording, event, code, withdrawn)):
        entry = next(iter(await _namesakes(ledger, recording)), None)
        if entry is None or entry.error is None:
            return recording, entry
        withdrawn += 1
    return None, None


async def withdraw_packings(ledger: Ledger, events: Sequence[PlannedEvent]) -> bool:
    """Reverses the recordings of the rejected packings that `events` declare to be errors. Returns
    whether there were any."""
    withdrawn = False
    for event in events:
        if event.declares_error:
            declaration, entry = await _packing_recording(ledger, event, "")
            if declaration and entry:
                declaration = structs.replace(declaration, vouched=entry.vouched)
                withdrawn |= await _commit_parts(ledger, declaration)
    return withdrawn


async def withdraw_rejected_parts(
    ledger: Ledger, events: Sequence[PlannedEvent]
) -> tuple[PlannedEvent, ...]:
    """Lets the error declarations among `events` reverse divided events that failed halfway.
    Withdraws the recordings of the parts that never took effect, and returns the other events."""
    begun, rejected = set[int](), list[PlannedEvent]()
    for each in (it for it in events if it.part_of and it.binding):
        if each.declares_error:
            if await _is_taken(ledger, each):
                begun.add(each.index)
            elif sum(it.id == each.id for it in events) == 1:  # Or the file has the part itself.
                rejected.append(each)
    rejected = [it for it in rejected if it.index in begun]
    for each in rejected:
        if not await _reverses_nothing(ledger, recording := await withdrawal_of(ledger, each)):
            await _commit(ledger, [recording])
    await withdraw_packings(ledger, rejected)
    return tuple(it for it in events if it not in rejected)


async def is_captured(ledger: Ledger, events: Sequence[PlannedEvent]) -> bool:
    """Returns whether all of `events` are on the chain."""
    try:
        for each in events:
            if await _missing(ledger, await _prepare(ledger, [each])):
                return False
    except CaptureFailed:  # A different event may have the same ID.
        return False
    return True


async def postpone(ledger: Ledger, events: Sequence[PlannedEvent], item: str) -> Outcome:
    """Commits only the substitutes for `events`, which must follow a waiting event about `item`."""
    error = InvalidMessage(BEHIND, "", "an earlier event about the same goods is waiting")
    failure = CaptureFailed(error, events[0], item)
    failure.recorded = await _substitute(ledger, events, BEHIND)
    return Outcome(failure=failure)


async def _commit_all(ledger: Ledger, events: Sequence[PlannedEvent], outcome: Outcome) -> None:
    """Adds `events` to `outcome` as they are committed. Raises the failure that stops them."""
    steps = deque(await _transactions(ledger, events) if len(events) > 1 else [events])
    is_atomic = len(steps) == 1 and not any(each.stepwise for each in events)
    stopped = None
    while steps:
        step = with_file(events, steps.popleft())
        try:
            outcome.captured += await _commit(ledger, step)
        except CaptureFailed as failure:
            if failure.code == _HEAVY and len(step) > 1:
                steps.extendleft([each] for each in reversed(step))
            elif failure.code != CONTESTED or events[0].record is None:
                # The rejected event is not sent again, since members would see a second attempt.
                before = step[: step.index(failure.event)] if failure.event else []
                stopped, steps = failure, deque([before] if before and not is_atomic else [])
            elif len(step) > 1:
                steps.extendleft([each] for each in reversed(step))
            else:
                failure.recorded = True
                outcome.failure = outcome.failure or failure
    if stopped is not None:
        raise stopped


async def _transactions(
    ledger: Ledger, events: Sequence[PlannedEvent]
) -> list[Sequence[PlannedEvent]]:
    """Divides `events` into as few transactions as possible, keeping their order."""
    limits = await ledger.parameters()
    weight_max, bytes_max, actions_max = (
        each - each // _RESERVE
        for each in (
            limits.transaction_weight_max,
            limits.transaction_bytes_max,
            min(limits.actions_max, limits.attachments_max),
        )
    )
    steps, weight, size = [list[PlannedEvent]()], 0, 0
    for start in range(0, len(events), EVENTS_MAX):
        for each in await _prepare(ledger, events[start : start + EVENTS_MAX]):
            event, weight, size = each.planned, weight + each.weight, size + each.size
            is_full = len(steps[-1]) == min(EVENTS_MAX, actions_max)
            if is_full or weight > weight_max or size > bytes_max or each.must_be_first:
                steps.append([])
                weight, size = each.weight, each.size
            steps[-1].append(event)
    return [each for each in steps if each]


async def _substitute(ledger: Ledger, events: Sequence[PlannedEvent], code: str) -> bool:
    """Commits substitutes for `events`, which were rejected with `code`, so that a recall still
    finds their goods. Returns whether any substitute is on the chain."""
    if is_about_goods(code):
        await _record_packings(ledger, events, code)
    recorded = False
    for event in events:
        options = await _recordings(ledger, event, code)
        claims = await ledger.in_thread(partial(disputes, event, code))
        if (options or claims) and event.binding and await is_captured(ledger, [event]):
            continue
        for substitute in (*claims, *options):
            if code in {DIFFERS, _UNKNOWN_EVENT} and await _reverses_nothing(ledger, substitute):
                continue  # It may just be a bad copy of its event.
            is_stand_in = substitute.binding and substitute.id != event.id
            if is_stand_in and code == EVENT_EXISTS and await _is_taken(ledger, event):
                continue  # The event on the chain is probably the same report, and counts already.
            key = await _report_key(ledger, event) if is_stand_in else None
            if await _commit_parts(ledger, structs.replace(substitute, stands_for=key)):
                recorded = True
                if substitute.id == event.id:
                    break  # The remaining options stand for the same event.
    return recorded


async def _recordings(ledger: Ledger, event: PlannedEvent, code: str) -> Sequence[PlannedEvent]:
    parsed = [await ledger.in_thread(event.parsed)]
    (parties, _), (keys,) = await ledger.owners(parsed), await ledger.product_keys(parsed)
    keyless, now_ms = {gtin for gtin, key in keys.items() if key is None}, ledger.now_ms()
    return await ledger.in_thread(partial(recordings, event, code, parties, keyless, now_ms))


async def withdrawal_of(ledger: Ledger, declaration: PlannedEvent) -> PlannedEvent:
    """Returns the recording that withdraws the recorded event of an error `declaration`. If another
    event had taken its ID, that event was recorded under a derived one."""
    derived = await _fallback(ledger, declaration)
    if derived and not await _reverses_nothing(ledger, derived):
        return derived
    return structs.replace(declaration, binding=False)


async def _reverses_nothing(ledger: Ledger, recording: PlannedEvent) -> bool:
    """Returns whether `recording` is an error declaration whose ID no recorded event has."""
    if not recording.declares_error:
        return False
    return all(each.binding for each in await _namesakes(ledger, recording))


async def _report_key(ledger: Ledger, event: PlannedEvent) -> bytes | None:
    """Returns the hash by which the ledger will know `event`, or None if it cannot be sent."""
    try:
        (pending,) = await _prepare(ledger, [event])
        with _blaming(event):
            named = event_key(event.id, await ledger.write_key(pending.readers, ledger.builder()))
        return await ledger.in_thread(lambda: key_of(named, facts_of(pending.action())))
    except (CaptureFailed, InvalidMessage):
        return None


async def _record_packings(ledger: Ledger, events: Sequence[PlannedEvent], code: str) -> None:
    """Records the packings among `events`. A file can have thousands, so they share transactions
    unless one is rejected."""
    packings: list[PlannedEvent] = []
    for event in events:
        if event.binding and not event.declares_error:
            recording, entry = await _packing_recording(ledger, event, code)
            if recording and entry is None and not await is_captured(ledger, [event]):
                packings.append(recording)
    try:
        if packings:
            await _commit_all(ledger, packings, Outcome())
    except CaptureFailed:
        for each in packings:
            await _commit_parts(ledger, each)


async def _commit_parts(ledger: Ledger, substitute: PlannedEvent) -> bool:
    """Commits each part of `substitute` that the ledger accepts, and returns whether any was. If it
    is a report that was committed before, it now applies to the items that have arrived since."""
    committed = []
    for own_id, document in await ledger.in_thread(lambda: list(parts_of(substitute.parsed()))):
        part = structs.replace(substitute, id=own_id, document=document)
        with suppress(CaptureFailed):  # The caller reports the original failure.
            committed += await _commit(ledger, [part])
    await _complete_reports(ledger, Outcome(committed))  # The original event waits for the rest.
    return bool(committed)


async def _commit(ledger: Ledger, events: Sequence[PlannedEvent]) -> list[Captured]:
    """Commits, in one transaction, those of `events` that are not on the chain yet."""
    pending = await _prepare(ledger, events)
    missing, may_retry = await _missing(ledger, pending), True
    while missing:
        try:
            await _write(ledger, missing)
        except CaptureFailed as failure:
            if failure.code == _HEAVY and await _make_heavy(ledger, missing, failure.event):
                continue
            if failure.code == _NOT_ATTACHED and _skip_attachment(missing, failure.event):
                continue
            # An earlier attempt may have been committed in the meantime, or a key replaced.
            before, missing = missing, await _missing(ledger, missing)
            if len(missing) == len(before):
                if not (may_retry and failure.code.startswith(_STALE_KEY)):
                    raise
                may_retry = False
        else:
            break
    return [each.captured for each in pending if each.captured is not None]


async def _make_heavy(
    ledger: Ledger, pending: Sequence[_Pending], event: PlannedEvent | None
) -> bool:
    """Marks `event` as heavy. Returns whether it is worth sending all of `pending` again."""
    found = next((each for each in pending if each.planned is event and not each.heavy), None)
    if found is None:
        return False
    found.heavy = True
    found.weight = weight_of(await ledger.in_thread(found.action))
    maximum = (await ledger.parameters()).transaction_weight_max
    return len(pending) == 1 or sum(it.weight for it in pending) <= maximum - maximum // _RESERVE


def _skip_attachment(pending: Sequence[_Pending], event: PlannedEvent | None) -> bool:
    """Stops the readings `event` from waiting for their logger's attachment if other steps would
    have to wait with them. No substitute can hold goods whose packing is one of those. Returns
    whether it is worth sending all of `pending` again."""
    readings = [it for it in pending if it.event.biz_step == "sensor_reporting"]
    found = next((it for it in readings if it.planned is event and it.may_wait), None)
    if found is None or len(readings) == len(pending) or found.planned.stepwise:
        return False
    found.may_wait = False
    return found.planned.may_wait


async def _prepare(ledger: Ledger, events: Sequence[PlannedEvent]) -> list[_Pending]:
    """Looks up what `events` need, and checks that each fits in a transaction."""
    parsed = await ledger.in_thread(lambda: [each.parsed() for each in events])
    owners, product_keys = await ledger.owners(parsed), await ledger.product_keys(parsed)
    maximum = (await ledger.parameters()).transaction_weight_max
    member = ledger.wallet.organization or ""

    def checked() -> list[_Pending]:
        pending = [
            _Pending(planned, event, owners.parties, keys, readers_of(event, member, *owners))
            for planned, event, keys in zip(events, parsed, product_keys, strict=True)
        ]
        for each in pending:
            each.involved = each.planned.readers or each.involved
            each.weight, each.size = _weight_and_size(each, maximum)
            # A return is checked against the exports and returns that are already committed.
            each.must_be_first = each.planned.stepwise and is_return(each.planned)
        return pending

    return await ledger.in_thread(checked)


def _weight_and_size(each: _Pending, maximum: int) -> tuple[int, int]:
    try:
        action = each.action()
    except InvalidMessage as error:
        if error.code == "facts.too_many":
            raise _too_large(each.planned, error.cause) from None
        return 0, 0  # The error is reported when the event is written, like a rejection.
    if (weight := weight_of(action)) > maximum:
        raise _too_large(each.planned, "the event changes too much for one ledger transaction")
    return weight, len(msgpack.encode(action))


def _too_large(event: PlannedEvent, cause: str) -> CaptureFailed:
    """Returns the error for an event that does not fit in one transaction."""
    fix = f"split the event into several with at most {NAMES_MAX:,} individual items each"
    fix += ", or name a container without listing its contents"
    return CaptureFailed(CaptureTooLarge(EVENT_TOO_LARGE, cause, fix), event)


async def _missing(ledger: Ledger, pending: Sequence[_Pending]) -> list[_Pending]:
    """Returns the events that are not on the chain yet with either visibility, and marks the others
    as captured. Raises `CaptureFailed` if a different event has the same ID."""
    member, keys = ledger.wallet.organization or "", dict[Readers, list[CategoryKey]]()
    for each in pending:
        groups = each.possible_readers(member)
        keys |= {it: await ledger.keys(it) for it in groups if it not in keys}
        names = event_names(each.event, [key for it in groups for key in keys[it]])
        if found := await ledger.find(each.planned.id, names):
            for gln in glns_of([*each.event.sources, *each.event.destinations]):
                if gln in each.parties and (party := await ledger.value(PARTY.key(gln), PARTY)):
                    each.addressed_ms = max(each.addressed_ms, party.registered_ms)
            await ledger.in_thread(partial(_match, each, found))
            if each.captured is None and each.corrects is None and each.planned.binding:
                await _match_recordings(ledger, each, found)
    return [each for each in pending if each.captured is None]


async def _match_recordings(ledger: Ledger, each: _Pending, found: Sequence[Stored]) -> None:
    """Finds the recording that a binding event replaces, which may have an older key. Also
    recognizes the repeat of a dose that was withdrawn before it took effect, or of its error
    declaration. Such a dose must not start over. It could not be recorded again, and a repeated
    declaration would reverse it."""
    event = each.planned

    def is_copy(entry: EventEntry, document: bytes | None) -> bool:
        if entry.binding or entry.declares_error != event.declares_error or document is None:
            return False
        return entry.tag in (event.tags or (None,)) and is_same(event.document, document)

    copies = await ledger.in_thread(lambda: [it.entry for it in found if is_copy(*it)])
    each.replaces = next((it for it in copies if it.error is None), None)
    if not event.declares_error and (derived := await _fallback(ledger, event)):
        copies += await _namesakes(ledger, derived)
    ended = next((it for it in copies if it.error is not None and is_given(it)), None)
    if ended and not event.part_of:  # The unchanged parts of a corrected event must take effect.
        recording = structs.replace(event, binding=False) if event.declares_error else event
        each.captured = Captured(
            recording, ended.event, is_new=False, is_withdrawn=not event.declares_error
        )


def _match(each: _Pending, found: Sequence[Stored]) -> None:
    """Finds the copy of an event, or the event that it corrects, among those with the same ID."""
    event, declaration = each.planned, each.event.raw.get("errorDeclaration")
    for entry, document in sorted(found, key=lambda it: it.entry.binding):
        if event.binding and not entry.binding:
            continue  # A recording never blocks a binding event.
        # Each error declaration shares the ID of its event, but is a separate event.
        if entry.declares_error != (declaration is not None):
            if not entry.declares_error and entry.binding == event.binding:
                each.corrects = entry
            continue
        theirs = event_identity(document).declaration if declaration and document else None
        if theirs not in {None, canonical(declaration)}:
            continue
        if difference := _difference(each, entry, document):
            raise CaptureFailed(Rejected(EVENT_EXISTS, "eventID", difference), event)
        is_withdrawn = entry.error is not None and not entry.declares_error and is_given(entry)
        each.captured = Captured(event, entry.event, is_new=False, is_withdrawn=is_withdrawn)
        return


def _difference(each: _Pending, entry: EventEntry, document: bytes | None) -> str:
    """Describes how an event differs from the one on the chain, or returns `""`."""
    event = each.planned
    if document is None:
        return "this wallet cannot read the event on the chain to compare it"
    if not is_same(event.document, document):
        return "the event on the chain has different content"
    if entry.binding != event.binding:
        return "the event on the chain was captured as binding"
    if event.tags and not any(compare_digest(each, entry.tag or b"") for each in event.tags):
        return "the event on the chain was captured for another patient, or for none"
    if not _has_facts_of(each, entry, document):
        return "the facts on the chain, such as the items or the receiver, differ from the event's"
    return ""


def _has_facts_of(each: _Pending, entry: EventEntry, document: bytes) -> bool:
    """Returns whether the ledger applied what `document` says. The ledger cannot read documents, so
    a colleague can capture the right one with other facts."""
    stored = replace(each, event=structs.replace(each.planned, document=document).parsed())
    try:
        # The event may predate the key that hides its serial numbers.
        actions = stored.action(), replace(stored, product_keys={}).action()
    except InvalidMessage:
        return False  # No action can have these facts.
    tagged = (structs.replace(it, tag=entry.tag, vouched=entry.vouched) for it in actions)
    return any(each.as_addressed(it, entry) for it in tagged)


async def _write(ledger: Ledger, pending: Sequence[_Pending]) -> None:
    """Encrypts and commits events, with the supplier's file of an intake unless it is stored."""
    for each in await ledger.in_thread(lambda: [it for it in pending if is_return(it.planned)]):
        with _blaming(each.planned):
            await check_return(each.event, await ledger.in_thread(each.action), ledger.exports)

    builder, first = ledger.builder(), pending[0].planned
    ourselves = (ledger.wallet.organization or "",)
    has_file = first.record is not None and not await ledger.has_record(first.record)
    groups = [each.readers for each in pending] + ([ourselves] if has_file else [])
    with _blaming(None):
        keys = {each: await ledger.write_key(each, builder) for each in dict.fromkeys(groups)}

    # The ledger recognizes a repeated private event only under the same key. An attempt under an
    # older key can no longer be committed, but may have been since the lookup.
    private = [each for each in pending if each.readers is not None]
    if len(await _missing(ledger, private)) < len(private):
        raise CaptureFailed(Rejected(EVENT_EXISTS))

    for each in (it for it in pending if it.planned.part_of):
        # The oldest key gives the same result if the key is replaced between two parts.
        past = await ledger.keys(each.readers) if each.readers else []
        each.part_of = event_key(each.planned.part_of, [*past, keys[each.readers]][0])

    def compose() -> dict[int, Captured]:
        actions = {}
        for each in pending:
            event, index = each.planned, builder.size
            corrects = each.corrects.event if each.corrects else None
            content = EventToCapture(event.id, event.document, each.action, corrects)
            with _blaming(event):
                added = add_event(builder, content, keys[each.readers])
            actions[index] = Captured(event, added.key, is_new=True)
        if has_file:
            builder.put(first.file, keys[ourselves], first.record)
        return actions

    actions = await ledger.in_thread(compose)
    try:
        await ledger.commit(builder, list(actions.values()))
    except (Rejected, InvalidMessage) as error:
        found = _ACTION.match(error.field)
        if found is None or int(found[1]) not in actions:
            raise CaptureFailed(error) from None
        error.field = error.field[found.end() :]
        blamed = pending[list(actions).index(int(found[1]))]
        goods = subjects_at(await ledger.in_thread(blamed.action), error.field)
        raise CaptureFailed(error, blamed.planned, *goods) from None
    for each, captured in zip(pending, actions.values(), strict=True):
        await _check_applied(ledger, captured)
        each.captured = captured


async def _check_applied(ledger: Ledger, captured: Captured) -> None:
    """Raises `CaptureFailed` if the ledger only recorded a committed intake, as a claim."""
    event, key = captured.event, EVENT_NUMBER.key(captured.key, ledger.wallet.author, True)
    if event.vouched and event.binding and await ledger.value(key, EVENT_NUMBER) is None:
        raise CaptureFailed(Rejected(CONTESTED, "event"), event)


@contextmanager
def _blaming(event: PlannedEvent | None) -> Iterator[None]:
    try:
        yield
    except (Rejected, InvalidMessage) as error:
        raise CaptureFailed(error, event) from None
