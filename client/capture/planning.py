"""Plans the capture of an EPCIS document, for both the gateway and the command line.

The plan says which events are captured, and in which order. The module does no I/O.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from chain import errors
from chain.exact_json import canonical
from chain.genesis import MEMBERS_MAX
from chain.types import Hash, MemberId, Milliseconds, RecordId, Unsigned
from client.capture.parts import Division, derived_id, is_divided, parts_of
from client.event_capture import NO_CONTENT, Visibility, standalone
from client.redacted import Redacted
from client.supply.dispensing import tags_of
from client.wallets.wallet import PRIVATE_KEYS_MAX, Wallet
from ledger.schema.goods import EventContent, ProductLabel, SupplyCapture
from ledger.schema.supply_fields import NO_PATIENT, QUANTITIES_MAX, DispenseTag
from supply.epcis.document import DOCUMENT_BYTES_MAX, parse_document
from supply.epcis.events import Action, Event, EventType
from supply.epcis.facts import capture_of
from supply.epcis.faults import Fault, InvalidDocument
from supply.epcis.identity import event_identity, is_same
from supply.epcis.keys import Kind

EVENT_LIST: Final = "/epcisBody/eventList"
PLAN_BYTES_MAX: Final = 32 << 20
"""The maximum total size of a document's events, each including its JSON-LD contexts."""

EVENT_TOO_LARGE: Final = "epcis.event_too_large"
REJECTED_PACKING: Final = "urn:medlock:rejected-packing:"
"""The start of the ID of a recording that only recalls use. Queries omit such a recording."""

Tags = Annotated[tuple[DispenseTag, ...], Meta(max_length=PRIVATE_KEYS_MAX)]
"""An event's patient tags, one for each of the organization's keys, the active key's first."""


@dataclass(frozen=True, slots=True)
class CaptureOptions:
    """The options for capturing a document.

    If `binding` is false, the events are recorded without changing custody. `visibility` says who
    can decrypt them. Unless the client `chose_visibility`, only an event's parties can decrypt its
    hidden serial numbers. `patient` is the organization's own identifier for the patient who gets
    the goods, and `no_patient` says that the goods went to a ward, for no patient in particular.
    `intake` says that the document comes from a supplier outside the consortium
    (`client.capture.outsiders`). `due_ms` is when the document's shipments should arrive. Unless
    the capture is `final`, an event waits while a missing event could explain its findings. With
    `check`, the document is first tried against the view, and refused for any finding.
    """

    binding: bool = True
    visibility: Visibility = "consortium"
    patient: str | None = None
    no_patient: bool = False
    intake: bool = False
    due_ms: int | None = None
    final: bool = False
    check: bool = False
    chose_visibility: bool = False


class CaptureTooLarge(errors.MedlockError):
    """A document, or one of its events, exceeds a limit for captures."""

    kind = errors.Kind.TOO_LARGE


class PlannedEvent(Redacted, frozen=True):
    """An event that is ready for capture. It does not name the patient, so it can be stored.

    `index` is its position in the submitted document, and `document` is its self-contained JSON.
    `tags` are its patient tags. Tags depend on the event's ID, so `fallback_tags` replace them if
    that ID is taken and another is used. If any event is `stepwise`, the document is captured up
    to its first rejection. `vouched` marks goods from outside the consortium. The first event of
    an intake carries the supplier's original `file` and the ID of the `record` that will store it.
    A recording in an intake `is_report` if it says that its items are used or unusable. A part
    has the `readers` of its whole event, so that it can be found without knowing its goods.
    All parts of an event have the same `part_of`, in every attempt. An event `is_declared` if its
    document also has its error declaration. If it `hides_serials`, it is private whatever its
    `visibility`, except as the error declaration of a public event.

    The fields named `reserved` only keep their places in the capture jobs that 0.1.0rc1 stored.
    """

    index: Unsigned
    id: str
    document: bytes
    binding: bool
    visibility: Visibility
    tags: Tags
    fallback_tags: Tags = ()
    stepwise: bool = False
    is_export: bool = False
    vouched: bool = False
    labels: Annotated[tuple[ProductLabel, ...], Meta(max_length=QUANTITIES_MAX)] = ()
    file: Annotated[bytes, Meta(max_length=DOCUMENT_BYTES_MAX)] = b""
    record: RecordId | None = None
    due_ms: Milliseconds | None = None
    place: str = ""
    reserved_1: bool = False
    may_wait: bool = False
    is_intake: bool = False
    reserved_2: bool = False
    reserved_3: bool = False
    reserved_4: bool = False
    is_report: bool = False
    reserved_5: Hash | None = None
    readers: Annotated[tuple[MemberId, ...], Meta(max_length=MEMBERS_MAX)] = ()
    part_of: str = ""
    from_device: bool = False
    declares_error: bool = False
    is_declared: bool = False
    hides_serials: bool = False

    @property
    def label(self) -> str:
        """Names the event in an error message, with its line if the document is XML."""
        return f"events[{self.index}]" + (f" ({self.place})" if self.place else "")

    def pointer(self, *path: str) -> str:
        """Returns the event's position in the submitted document, for error messages. To point to a
        field within the event, pass the field names that lead to it."""
        if self.place:
            return ".".join((self.label, *path))
        return "/".join((f"{EVENT_LIST}/{self.index}", *path))

    def parsed(self) -> Event:
        (event,) = parse_document(self.document).events
        return event

    def outline(self, event: Event) -> SupplyCapture:
        """Returns a partial action for `event`, the parsed form of this planned event. It is enough
        to tell which ledger rule applies and which lot the event concerns. Never raises."""
        dated = dataclasses.replace(event, event_time_ms=max(event.event_time_ms, 0))
        tag = next(iter(self.tags), None)
        return capture_of(dated, bytes(32), NO_CONTENT, {}, binding=False, tag=tag)

    def action(
        self,
        event: Event,
        named: bytes,
        content: EventContent,
        parties: Mapping[str, str],
        hidden: Mapping[str, bytes],
    ) -> SupplyCapture:
        """Returns the `supply.capture` action for `event`, the parsed form of this planned event.
        `named` is its ledger key, `content` refers to its encrypted document, `parties` maps GLNs
        to members, and `hidden` maps GTINs to product keys. Raises `InvalidMessage` if the ledger
        cannot represent a binding event."""
        tag = self.tags[0] if self.tags else None
        action = capture_of(
            event, named, content, parties, binding=self.binding, tag=tag, hidden=hidden
        )
        return replace(
            action,
            vouched=self.vouched,
            labels=self.labels,
            due_ms=self.due_ms,
            may_wait=self.may_wait,
            from_device=self.from_device,
        )


def plan(
    events: Sequence[Event],
    options: CaptureOptions,
    wallet: Wallet,
    divisions: Mapping[int, Division] | None = None,
) -> tuple[PlannedEvent, ...]:
    """Prepares the `events` of an EPCIS document for capture. Drops duplicates, sorts the events
    into the order in which they take effect, and divides those that are too large.

    `wallet` has the keys for patient tags, the oldest last (`without_pending_organization_keys`).
    `divisions` says how to divide the events at some positions.
    Raises `InvalidDocument` if different events have the same ID, or `CaptureTooLarge` if their
    total size exceeds the limit.
    """
    found: dict[tuple[str, bytes], PlannedEvent] = {}
    size = 0
    for index, event in in_order(events):
        declaration = canonical(event.raw.get("errorDeclaration"))
        stepwise = is_divided(event)
        division = (divisions or {}).get(index, Division())
        part_of = _whole_id(event, options.patient, wallet) if stepwise else ""
        for event_id, document in parts_of(event, division):
            size += len(document)
            if size > PLAN_BYTES_MAX:  # A large context is copied into every event.
                raise CaptureTooLarge(
                    "epcis.events_too_large",
                    f"the events exceed {PLAN_BYTES_MAX >> 20} MiB when each includes its @context",
                    "send fewer events, or use a smaller @context",
                    EVENT_LIST,
                )
            planned = PlannedEvent(
                index,
                event_id,
                document,
                options.binding,
                options.visibility,
                (NO_PATIENT,) if options.no_patient else (),
                stepwise=stepwise,
                due_ms=options.due_ms,
                place=event.place,
                may_wait=options.binding and not options.final,
                is_intake=options.intake,
                readers=division.readers,
                part_of=part_of,
                declares_error=event.error_declaration is not None,
            )
            if options.patient is not None:
                planned = replace(planned, tags=tags_of(wallet, options.patient, event_id))
                planned = replace(
                    planned, fallback_tags=tags_of(wallet, options.patient, fallback_id(planned))
                )
            if not is_same(found.setdefault((event_id, declaration), planned).document, document):
                pointer = planned.pointer("eventID")
                cause = "another event in the document has the same ID"
                raise InvalidDocument((Fault("epcis.repeated_event_id", pointer, cause),))
    declared = {planned.id for planned in found.values() if planned.declares_error}
    return tuple(replace(planned, is_declared=planned.id in declared) for planned in found.values())


def _whole_id(event: Event, patient: str | None, wallet: Wallet) -> str:
    """Identifies a divided event. If its ID is used for two recipients, recalls must list both."""
    event_id, _ = standalone(event)
    tag = b"" if patient is None else tags_of(wallet, patient, event_id)[-1]
    return derived_id(
        event_id,
        " ".join([tag.hex(), *sorted(destination.id.text for destination in event.destinations)]),
    )


def fallback_id(event: PlannedEvent) -> str:
    """Returns a substitute ID under which to record `event` if its own ID is taken.

    The ID derives from the event's content and patient tag. It uses the tag computed with the
    oldest organization key, so that the ID stays the same when the organization gets a new key.
    """
    patient = b"".join(event.tags[-1:]).hex()
    return derived_id(event.id, f"{event_identity(event.document).event} {patient}")


def in_order(events: Sequence[Event]) -> Iterator[tuple[int, Event]]:
    """Yields each event with its original position, sorted by `eventTime`. Ties keep their order.

    An error declaration repeats the time of the event that it corrects, so it is not sorted: it
    stays in place, and the events before and after it are sorted separately. If it is listed after
    one of its corrective events, it moves ahead of that, along with its own event. The corrective
    event would otherwise contradict its predecessor until the next transaction. Declarations that
    are listed oldest first are reversed, because later events depend on earlier ones.
    """
    first = {event.event_id: index for index, event in reversed(list(enumerate(events)))}
    limits: dict[str, int] = {}
    for event in events:
        if not event.error_declaration:
            continue
        for name in event.error_declaration.corrective_event_ids:
            limit = limits.get(event.event_id, len(events))
            limits[event.event_id] = min(limit, first.get(name, limit))

    def place(numbered: tuple[int, Event]) -> tuple[int, bool]:
        index, event = numbered
        return min((index, True), (limits.get(event.event_id, len(events)), False))

    listed = sorted(enumerate(events), key=place)
    runs = groupby(listed, lambda numbered: numbered[1].error_declaration is None)
    for is_sortable, run in runs:
        given = list(run)
        times = [event.event_time_ms for _, event in given]
        if is_sortable:
            given = _by_time(given) if times != sorted(times) else given
        elif times == sorted(times) and times[0] < times[-1]:
            given.reverse()
        yield from given


def _by_time(listed: list[tuple[int, Event]]) -> list[tuple[int, Event]]:
    """Sorts events by time, but keeps a pack's commissioning ahead of the events that are listed
    after it. The systems of a packaging line can date it after the pack's own packing."""
    first_ms, times = dict[str, int](), dict[int, int]()
    for index, event in reversed(listed):
        named = (*event.epcs, *event.children, *event.inputs, *filter(None, [event.parent]))
        packs = [identifier.text for identifier in named if identifier.kind is Kind.SGTIN]
        at_ms = event.event_time_ms
        is_new = (event.type, event.action) == (EventType.OBJECT, Action.ADD)
        created = event.epcs if is_new else event.outputs
        made = (identifier.text for identifier in created)
        times[index] = at_ms = min([at_ms, *(first_ms.get(name, at_ms) for name in made)])
        if not is_new:
            first_ms |= {pack: min(first_ms.get(pack, at_ms), at_ms) for pack in packs}
    return sorted(listed, key=lambda numbered: times[numbered[0]])
