"""Plans the capture of an EPCIS document, for both the gateway and the command line.

The plan says which events are captured, in which order, and which substitute events are captured
if the ledger rejects them. The module does no I/O.
"""

import dataclasses
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import groupby
from typing import Annotated, Final, cast

from msgspec import Meta
from msgspec.structs import replace

from chain import errors
from chain.genesis import MEMBERS_MAX
from chain.types import Hash, MemberId, Milliseconds, RecordId, Unsigned
from client.epcis.digital_link import DOMAIN
from client.epcis.document import DOCUMENT_BYTES_MAX, parse_document
from client.epcis.events import Action, Event, EventType
from client.epcis.facts import capture_of, is_adverse, products_named
from client.epcis.faults import Fault, InvalidDocument
from client.epcis.identifiers import parse_identifier
from client.epcis.identity import event_identity, is_same
from client.epcis.keys import Identifier, Kind
from client.epcis.parts import Division, derived_id, is_divided, parts_of
from client.event_capture import NO_CONTENT, Visibility, standalone
from client.fhir_json import Number, Value, canonical
from client.redacted import Redacted
from client.supply.dispensing import tags_of
from client.wallets.wallet import PRIVATE_KEYS_MAX, Wallet
from ledger.schema.goods import NEVER, EventContent, ProductLabel, SupplyCapture
from ledger.schema.supply_fields import NO_PATIENT, QUANTITIES_MAX, DispenseTag
from ledger.supply.events.event_context import FUTURE_MS
from ledger.supply.events.steps import is_given, is_on_ward, is_packing, rule_of
from ledger.supply.quality.conditions import DISPOSITIONS
from ledger.supply.quality.holds import HOLD_CODES
from ledger.supply.queries.evidence import EARLY

EVENT_LIST: Final = "/epcisBody/eventList"
PLAN_BYTES_MAX: Final = 32 << 20
"""The maximum total size of a document's events, each including its JSON-LD contexts."""

EVENT_TOO_LARGE: Final = "epcis.event_too_large"
BEHIND: Final = "capture.behind"
"""The code for an event that was not tried, because an earlier one about its goods is waiting."""
DIFFERS: Final = "supply.declaration_differs"
"""The code for an error declaration whose ID belongs to another binding event."""
REJECTED_PACKING: Final = "urn:medlock:rejected-packing:"
"""The start of the ID of a recording that only recalls use. Queries omit such a recording."""
_NO_PRODUCT_KEY: Final = "product.key_not_shared"
_NOT_FOR_DEVICES: Final = "sender.wrong_kind"
"""This rejects only some of a device's events, so the reports in their document still apply."""
_ABOUT_GOODS: Final = (
    *("supply.", "facts.", "capture.", "return."),
    *(_NO_PRODUCT_KEY, _NOT_FOR_DEVICES, EVENT_TOO_LARGE),
)
_ABOUT_ONE_ITEM: Final = (
    *("supply.unknown_item", "supply.final", "supply.not_custodian", "supply.not_receiver"),
    *("supply.in_transit", "supply.not_in_transit", "supply.not_in_container", "supply.contested"),
)
"""The error codes that mean an event was rejected because of a single item or lot in it."""
_LIMITS: Final = (EVENT_TOO_LARGE, "supply.too_many_")
HELD: Final = ("supply.quarantined", "supply.held_inside")
"""The rejections that an event can get if it arrives before the release of its goods."""
_WAITING: Final = (*EARLY, *HELD, "return.")
"""The starts of the codes with which an event, or its whole document, can wait."""
_KEEPING: Final = ("observe", "receive", "accept", "pack", "unpack")
"""The effects that leave goods with their member, who could use them while the event waits."""
_DISPOSED: Final = ("destroyed", "disposed", "inactive", "unknown")
"""The dispositions of a write-off that say nothing about the condition of its goods."""
_DISPUTED_MAX: Final = 200
"""The most items in one dispute, which then fits in a transaction under any parameters."""
_MISDATED: Final = "supply.future_event"
_MEASURED: Final = ("type", "value", "minValue", "maxValue", "meanValue", "uom")

Tags = Annotated[tuple[DispenseTag, ...], Meta(max_length=PRIVATE_KEYS_MAX)]
"""An event's patient tags, one for each of the organization's keys, the active key's first."""


@dataclass(frozen=True, slots=True)
class CaptureOptions:
    """The options for capturing a document.

    If `binding` is false, the events are recorded without changing custody. `visibility` says who
    can decrypt them. `patient` is the organization's own identifier for the patient who gets the
    goods, and `no_patient` says that the goods went to a ward, for no patient in particular.
    `intake` says that the document comes from a supplier outside the consortium
    (`client.epcis.outsiders`). `due_ms` is when the document's shipments should arrive. Unless the
    capture is `final`, a rejection that a missing earlier event could explain is not published.
    """

    binding: bool = True
    visibility: Visibility = "consortium"
    patient: str | None = None
    no_patient: bool = False
    intake: bool = False
    due_ms: int | None = None
    final: bool = False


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
    An event `is_report` if it has temperatures, or says that its goods are unusable. A part
    has the `readers` of its whole event, so that it can be found without knowing its goods.
    All parts of an event have the same `part_of`, in every attempt. An event `is_declared` if its
    document also has its error declaration.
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
    despite_hold: bool = False
    may_wait: bool = False
    is_intake: bool = False
    is_from_outside: bool = False
    disputes: bool = False
    was_refused: bool = False
    is_report: bool = False
    stands_for: Hash | None = None
    readers: Annotated[tuple[MemberId, ...], Meta(max_length=MEMBERS_MAX)] = ()
    part_of: str = ""
    from_device: bool = False
    declares_error: bool = False
    is_declared: bool = False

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
            despite_hold=self.despite_hold,
            # An intake brings its own history, so it can lack only the sale of its goods.
            may_wait=self.may_wait and not self.is_intake,
            awaits_sale=self.binding and self.may_wait and (self.is_intake or self.is_from_outside),
            disputes=self.disputes,
            was_refused=self.was_refused,
            stands_for=self.stands_for,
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
            each = PlannedEvent(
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
                is_report=_is_report(event),
                readers=division.readers,
                part_of=part_of,
                declares_error=event.error_declaration is not None,
            )
            if options.patient is not None:
                each = replace(each, tags=tags_of(wallet, options.patient, event_id))
                each = replace(
                    each, fallback_tags=tags_of(wallet, options.patient, _fallback_id(each))
                )
            if not is_same(found.setdefault((event_id, declaration), each).document, document):
                pointer = each.pointer("eventID")
                cause = "another event in the document has the same ID"
                raise InvalidDocument((Fault("epcis.repeated_event_id", pointer, cause),))
    planned = found.values()
    declared = {it.id for it in planned if it.declares_error}
    return tuple([replace(it, is_declared=True) if it.id in declared else it for it in planned])


def _whole_id(event: Event, patient: str | None, wallet: Wallet) -> str:
    """Identifies a divided event. If its ID is used for two recipients, recalls must list both."""
    event_id, _ = standalone(event)
    tag = b"" if patient is None else tags_of(wallet, patient, event_id)[-1]
    return derived_id(
        event_id, " ".join([tag.hex(), *sorted(it.id.text for it in event.destinations)])
    )


def recordings(
    event: PlannedEvent,
    code: str,
    parties: Mapping[str, str],
    keyless: Collection[str],
    now_ms: int,
) -> tuple[PlannedEvent, ...]:
    """Returns the events to capture instead of `event`, which the ledger rejected with `code`.

    Goods that went to a patient, a product or a customer are gone even if the event is rejected, so
    a recall must still find them. For such an event, the result is two recordings, of which only
    one is to be captured. The first keeps the event's ID. If that ID is taken, use the second,
    whose ID derives from the content. For goods that were given under a quality hold, a binding
    event that takes them out of stock is tried before both.

    For a report of temperatures or of unusable goods, the result starts with its `_stand_ins`. For
    other events, for intakes, and if the sender lacks permission, it is empty. `parties` maps the
    event's GLNs to members. `keyless` has the GTINs whose serial numbers the member cannot hide.
    """
    parsed = event.parsed()
    if code == _NO_PRODUCT_KEY:
        parsed = replace(event, document=canonical(_by_product(parsed, keyless))).parsed()
    outline = event.outline(parsed)
    is_dose = is_given(outline)
    is_sold = parsed.biz_step == "shipping" and not any(
        each.id.gln in parties for each in parsed.destinations
    )
    if not is_about_goods(code) or event.vouched:
        return ()
    is_report = event.binding and event.is_report and not (is_dose or is_sold)
    observed = _stand_ins(event, parsed, code, now_ms) if is_report else ()
    is_mixed = parsed.type is EventType.TRANSFORMATION
    if not (is_dose or is_sold or is_mixed or set(event.tags) - {NO_PATIENT}):
        return observed
    if event.declares_error and code not in {"supply.unknown_event", DIFFERS, _NO_PRODUCT_KEY}:
        return ()  # The event that this error declaration corrects is not a recording.
    untagged = (NO_PATIENT,) if is_dose else ()
    recording = replace(event, binding=False, tags=event.tags or untagged)
    if is_mixed and event.binding:
        recording = replace(recording, was_refused=True)
    # Events without IDs are identical if two patients get the same medicine at the same time.
    fallback_id = _fallback_id(event)
    document = canonical({**parsed.raw, "eventID": fallback_id})
    fallback = replace(
        recording, id=fallback_id, document=document, tags=event.fallback_tags or untagged
    )
    if not (is_sold or is_mixed) and event.binding and code in HOLD_CODES:
        # A hold cannot keep goods on the shelf that a patient already has.
        return *observed, replace(recording, binding=True, despite_hold=True), recording, fallback
    return *observed, recording, fallback


def _stand_ins(
    event: PlannedEvent, parsed: Event, code: str, now_ms: int
) -> tuple[PlannedEvent, ...]:
    """Returns the observation, if any, that applies the report `event` in spite of the rejection
    `code`, which may concern another event of its document."""
    outline, has_items = event.outline(parsed), bool(_sighting(parsed)["epcList"])
    rule = rule_of(outline)
    details = (*_ABOUT_ONE_ITEM, _MISDATED, BEHIND, _NOT_FOR_DEVICES)
    is_detail = code in details or code.startswith(_LIMITS)
    is_waiting = event.may_wait and code.startswith(_WAITING) and not is_detail
    if is_waiting and rule.effect not in _KEEPING:
        return ()  # The scanner rejects goods that a waiting event takes away.
    if rule.effect == "transform" and (event.may_wait or not is_detail):
        return ()  # Its next attempt could not use inputs on hold. Its recording stops scans.
    terms = {outline.disposition or "", *outline.conditions}.difference(_DISPOSED)
    has_problem = bool(outline.readings) or any(DISPOSITIONS.get(it) == "hold" for it in terms)
    is_single = len(parsed.epcs) == 1 and not parsed.quantities
    is_spent = is_single and event.may_wait and code == "supply.final"
    if rule.is_write_off and (is_spent or not is_detail) and not has_problem:
        return ()  # No one can scan these goods, and a hold could block their earlier events.
    if code != _MISDATED and _latest_ms(parsed) <= now_ms + FUTURE_MS:
        now_ms = NEVER  # The ledger accepts these times, and each attempt must have the same ones.
    # An amount that is not there yet gets its hold when the event is accepted.
    is_arrival = rule.who in {"receiver", "sender"}
    is_early = is_arrival and event.may_wait and code in EARLY
    is_new = (is_arrival or rule.effect == "commission") and not is_detail
    is_moved = is_new or (is_waiting and rule.effect != "observe")
    amounts = _listed(parsed, "quantityList", "childQuantityList", "inputQuantityList")
    # A ward's goods have left the stock, so their hold would fall on others.
    is_gone = is_on_ward(outline) and not parsed.sensor_reports
    if (is_early and parsed.quantities) or ((is_moved or is_gone) and amounts):
        # A final rejection must still be able to hold the quantities, so this needs another ID.
        return (_observation(event, parsed, now_ms, "items", {}),) if has_items else ()
    return (_observation(event, parsed, now_ms, "holding", {"quantityList": amounts}),)


def intake_stand_in(event: PlannedEvent) -> PlannedEvent:
    """Returns the observation that applies a supplier's report, which can only be recorded itself.
    A file must not use up the member's goods, so items that it calls used go on hold instead. Its
    quantities may mean goods that the member never got."""
    parsed = event.parsed()
    is_spent = rule_of(event.outline(parsed)).spends_goods
    goods: dict[str, Value] = {"bizStep": "holding"} if is_spent else {}
    event = replace(event, binding=True, may_wait=False, file=b"", record=None)
    return _observation(event, parsed, NEVER, "holding", goods)


def _is_report(event: Event) -> bool:
    is_measured = any(each.type == "Temperature" for each in event.sensor_reports)
    return event.error_declaration is None and (is_measured or is_adverse(event))


def report_about(event: PlannedEvent, items: Collection[Identifier]) -> PlannedEvent:
    """Returns an observation that repeats the captured report `event` for only some `items`."""
    parsed = event.parsed()
    listed = cast("list[str]", _sighting(parsed)["epcList"])
    kept: dict[str, Value] = {"epcList": [it for it in listed if parse_identifier(it) in items]}
    if "bizStep" in parsed.raw and DISPOSITIONS.get(parsed.disposition or "") == "hold":
        kept["bizStep"] = parsed.raw["bizStep"]  # Traces show the step that the member reported.
    label = " ".join(sorted(it.text for it in items))
    # The ledger has accepted the report's times, so they stay even if its clock is fast.
    return _observation(replace(event, stepwise=False), parsed, NEVER, label, kept)


def is_about_goods(code: str) -> bool:
    """Returns True if a rejection concerns an event's content, not its sender's permissions."""
    return code.startswith(_ABOUT_GOODS) and code != "supply.not_dispenser"


def packing_recording(event: PlannedEvent, code: str, withdrawn: int) -> PlannedEvent | None:
    """Returns the recording that lets recalls follow the container of `event`, if that is a packing
    which was rejected with `code`. Of a packing's error declaration, it returns the recording's.
    An ID can be used only once, so it depends on how many recordings were `withdrawn` before."""
    parsed = event.parsed()
    if not is_packing(event.outline(parsed)):
        return None
    event_id = REJECTED_PACKING + _fallback_id(event).removeprefix("urn:uuid:")
    event_id += f":{withdrawn}" if withdrawn else ""
    content = _by_product(parsed, products_named(parsed)) if code == _NO_PRODUCT_KEY else parsed.raw
    document = canonical({**content, "eventID": event_id})
    # The event's patient tags would match nobody under this ID.
    recording = PlannedEvent(event.index, event_id, document, False, event.visibility, ())
    return replace(
        recording,
        vouched=event.vouched,
        was_refused=True,
        from_device=event.from_device,
        declares_error=event.declares_error,
    )


def disputes(event: PlannedEvent, code: str) -> list[PlannedEvent]:
    """Returns recordings which insist that the member has the items of `event`, if its rejection
    `code` is final and can mean that a late event took them. The ledger accepts such a recording
    only if one did, and then holds those items as suspect."""
    if event.may_wait or event.vouched or not event.binding or code not in EARLY:
        return []
    if event.declares_error:
        return []
    seen, base_id, found = _sighting(event.parsed()), _fallback_id(event), []
    items = cast("list[Value]", seen["epcList"])
    for start in range(0, len(items), _DISPUTED_MAX):
        event_id = derived_id(base_id, f"dispute {start}")
        part = {**seen, "eventID": event_id, "epcList": items[start : start + _DISPUTED_MAX]}
        recording = PlannedEvent(
            event.index, event_id, canonical(part), False, event.visibility, ()
        )
        found.append(replace(recording, disputes=True))
    return found


def _sighting(event: Event) -> dict[str, Value]:
    """Returns the JSON of an inspection of the items of `event`, at the same time and place."""
    raw, kept = event.raw, ("eventTime", "eventTimeZoneOffset", "readPoint", "bizLocation")
    parent = [raw["parentID"]] if event.parent else []
    return {
        **{name: raw[name] for name in kept if name in raw},
        "@context": list(event.context),
        "type": "ObjectEvent",
        "action": "OBSERVE",
        "bizStep": "inspecting",
        # A rejected transformation has made no outputs, so the ledger still has only its inputs.
        "epcList": _listed(event, "epcList", "childEPCs", "inputEPCList") + parent,
    }


def _listed(event: Event, *names: str) -> list[Value]:
    return [each for name in names for each in cast("list[Value]", event.raw.get(name, []))]


def _observation(
    event: PlannedEvent, parsed: Event, now_ms: int, label: str, goods: Mapping[str, Value]
) -> PlannedEvent:
    """Returns an OBSERVE event to capture instead of `event`, a rejected report about the condition
    of goods. `parsed` is the parsed form of `event`. The new ID derives from `label`. The new event
    lists the same items and no quantities, unless `goods` has an `epcList` or `quantityList`.

    If the report says that the goods are unusable, the new event places a quality hold on the ones
    in the member's custody. Otherwise, the new event repeats the temperature readings, so that
    the ledger checks them against the product's limits.
    """
    raw, event_id = parsed.raw, derived_id(_fallback_id(event), label)
    own = "disposition" if is_adverse(parsed) else "sensorElementList"
    holding: dict[str, Value] = {
        **_sighting(parsed),
        "eventID": event_id,
        **({own: raw[own]} if own in raw else {}),
        "bizStep": "holding" if is_adverse(parsed) else "inspecting",
        **goods,
    }
    if parsed.event_time_ms > now_ms:
        holding["eventTime"] = datetime.fromtimestamp(now_ms // 1_000, UTC).isoformat()
    if "sensorElementList" in holding and _latest_ms(parsed) > now_ms:
        # Without their times and devices, readings cannot prove that the goods were in range.
        reports: list[Value] = [
            {name: report[name] for name in _MEASURED if name in report}
            for each in cast("list[dict[str, list[dict[str, Value]]]]", raw["sensorElementList"])
            for report in each["sensorReport"]
            if "type" in report
        ]
        holding["sensorElementList"] = [{"sensorReport": reports}]
    return replace(event, id=event_id, document=canonical(holding), tags=(), due_ms=None)


def _latest_ms(event: Event) -> int:
    return max([event.event_time_ms, *(each.until_ms or 0 for each in event.sensor_reports)])


def _by_product(event: Event, gtins: Collection[str]) -> dict[str, Value]:
    """Returns the JSON of `event` with a count instead of the packs of each of `gtins`. This lets a
    member record the event even if it lacks the product key for hashing the serial numbers."""
    raw = dict(event.raw)
    for items, item_list, amount_list in (
        (event.epcs, "epcList", "quantityList"),
        (event.children, "childEPCs", "childQuantityList"),
        (event.inputs, "inputEPCList", "inputQuantityList"),
    ):
        if counts := Counter(each.gtin for each in items if each.gtin in gtins):
            amounts: list[Value] = [
                {"epcClass": f"{DOMAIN}01/{gtin}", "quantity": Number(str(count))}
                for gtin, count in counts.items()
            ]
            raw[amount_list] = amounts + cast("list[Value]", raw.get(amount_list, []))
            listed = cast("list[str]", raw[item_list])
            raw[item_list] = [it for it in listed if parse_identifier(it).gtin not in gtins]
    return raw


def _fallback_id(event: PlannedEvent) -> str:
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
    event could otherwise wait for it forever. Declarations that are listed oldest first, as in a
    copy of the wrong document, are reversed, because later events depend on earlier ones.
    """
    first = {event.event_id: index for index, event in reversed(list(enumerate(events)))}
    limits: dict[str, int] = {}
    for event in events:
        for name in event.error_declaration.corrective_event_ids if event.error_declaration else ():
            limit = limits.get(event.event_id, len(events))
            limits[event.event_id] = min(limit, first.get(name, limit))

    def place(each: tuple[int, Event]) -> tuple[int, bool]:
        index, event = each
        return min((index, True), (limits.get(event.event_id, len(events)), False))

    listed = sorted(enumerate(events), key=place)
    runs = groupby(listed, lambda each: each[1].error_declaration is None)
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
        packs = [it.text for it in named if it.kind is Kind.SGTIN]
        at_ms = event.event_time_ms
        is_new = (event.type, event.action) == (EventType.OBJECT, Action.ADD)
        made = (it.text for it in (event.epcs if is_new else event.outputs))
        times[index] = at_ms = min([at_ms, *(first_ms.get(it, at_ms) for it in made)])
        if not is_new:
            first_ms |= {it: min(first_ms.get(it, at_ms), at_ms) for it in packs}
    return sorted(listed, key=lambda it: times[it[0]])
