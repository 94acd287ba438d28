"""Converts the HL7 v2 segments for test results and documents to FHIR."""

import base64
import hashlib
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, Final

from chain.exact_json import Number
from gateway.fhir.goods import goods_in
from gateway.fhir.goods_hints import hints_in
from gateway.hl7v2 import codes, datatypes
from gateway.hl7v2.builder import DELETED, Builder, comment, is_restricted, key_of, required
from gateway.hl7v2.datatypes import Element, coded, identity
from gateway.hl7v2.devices import (
    BARCODE_FIELDS,
    DRUG_FIELDS,
    LOT_FIELDS,
    coded_goods,
    goods_part,
    has_unread_goods,
    unread_goods,
    with_drug,
)
from gateway.hl7v2.message import SEGMENTS_MAX, Field, Message, Rejected, Segment
from gateway.hl7v2.report_context import ReportContext
from gateway.hl7v2.report_text import LINES, line_with_status, stable_sub_id
from gateway.hl7v2.resources import ADDENDUM, NO_CONTENT, UNNAMED, Fact, placeholder_of
from gateway.hl7v2.values import CODED, document_line, reference_range, result_text, result_value

_NUMBER_LENGTH_MAX: Final = 256
_WITHDRAWN: Final = ("D", "W")
_AMENDING: Final = frozenset("ABCDMNUWX")
"""The statuses (OBR-25, OBX-11) that refer to an earlier report or result."""
_CORRECTING: Final = frozenset("ABCDMW")
_DOCUMENT_CHANGES: Final = ("T03", "T04", "T07", "T08", "T11")
_DEFAULTS: Final = {"status": "unknown", "code": {"text": UNNAMED}}
_DOCUMENT_DEFAULTS: Final = {"status": "current", "content": NO_CONTENT}
_WITH_CONTENT: Final = ("T02", "T04", "T06", "T08", "T10")
_SIGNATURES: Final = ("JVBER", "iVBOR", "/9j/", "R0lGOD", "SUkq", "TU0A", "e1xydG")
"""How PDF, PNG, JPEG, GIF, TIFF (in either byte order) and RTF files start in Base64."""


def with_joined_files(message: Message) -> Message:
    """Returns `message` with split files reassembled. Senders may split a large Base64 file across
    several observation segments (OBX), which this function replaces with one."""
    segments: list[Segment] = []
    parts: dict[int, list[str]] = {}
    start, first = None, message.header
    for segment in map(_with_file_type, message.segments):
        if start is not None and (part := _next_part(first, parts[start][-1], segment)):
            parts[start].append(part)
            continue
        if (
            segment.name == "OBX"
            and segment.value(2) == "ED"
            and segment.value(5, 4).lower() == "base64"
        ):
            # Each later part is compared with this one, so only the start of the data is kept.
            start, first = len(segments), _with_value(segment, segment.raw(5)[:1_024])
            parts[start] = [segment.raw(5)]
        elif segment.name != "NTE":
            start = None
        segments.append(segment)
    for index, texts in parts.items():
        segments[index] = _with_value(segments[index], "".join(texts))
    return Message(segments)


def _with_file_type(segment: Segment) -> Segment:
    """Returns `segment` with the data type of a file (ED) if it has one, but declares a code."""
    is_coded = segment.name == "OBX" and segment.value(2) in CODED
    if is_coded and segment.value(5, 4).lower() == "base64":
        return replace(segment, fields=[*segment.fields[:2], "ED", *segment.fields[3:]])
    return segment


def _with_value(obx: Segment, value: str) -> Segment:
    return replace(obx, fields=[*obx.fields[:5], value, *obx.fields[6:]])


def _next_part(first: Segment, last: str, obx: Segment) -> str:
    """Returns the next piece of a Base64 file that is split across observation segments (OBX), or
    "" if `obx` does not continue the file.

    `first` is the segment that starts the file, and `last` is the previous piece. HL7 v2 does not
    mark continuations, so they are inferred from matching fields and from the data.
    """
    if obx.name != "OBX" or any(
        obx.raw(position) != first.raw(position) for position in (2, 3, 11)
    ):
        return ""
    *head, data = obx.raw(5).split(obx.encoding.component, 4)
    is_same_type = not head or all(
        obx.value(5, component) in ("", first.value(5, component)) for component in (3, 4)
    )
    if not is_same_type or obx.encoding.repetition in obx.raw(5) or data.startswith(_SIGNATURES):
        return ""
    if obx.is_null(5) or len(head) not in (0, 4):
        return ""
    is_open = obx.raw(4) == first.raw(4) and not last.endswith("=")
    return data if is_open or first.value(5, 5).startswith(_SIGNATURES) else ""


def add_reports(builder: Builder, message: Message) -> None:
    """Adds to `builder` the DiagnosticReports and Observations of a results (ORU) message."""
    context = ReportContext(builder, message)
    for order in message.split("ORC"):
        orc, restricted = order.first("ORC"), is_restricted(order.all("ORC", "TXA"))
        own, requested = _order_number(orc, 3), _order_number(orc, 2)
        for group in order.split("OBR"):
            if group.header.name != "OBR":
                add_observations(builder, group, "", {}, per_patient=True, is_restricted=restricted)
                continue
            filler = _order_number(group.header, 3) or own
            placer = _order_number(group.header, 2) or requested
            numbers = {
                kind: number for kind, number in (("FILL", filler), ("PLAC", placer)) if number
            }
            _add_report(builder, group, numbers, context, restricted=restricted)


def _order_number(segment: Segment, position: int) -> tuple[str, str] | None:
    """Returns the order number in the field at `position`, and a hash of it and its issuer by which
    later messages find the order. Returns None if the field is empty."""
    value = segment.value(position)
    if len(value) > _NUMBER_LENGTH_MAX:  # Each report of the order stores a copy of the number.
        text = f"the order number has over {_NUMBER_LENGTH_MAX} characters; send a shorter one"
        raise Rejected(segment.problem("hl7v2.too_large", text, position))
    return (value, key_of(str(position), value, segment.value(position, 2))) if value else None


def _add_report(
    builder: Builder,
    group: Message,
    numbers: dict[str, tuple[str, str]],
    context: ReportContext,
    *,
    restricted: bool,
) -> None:
    obr = group.header
    number = next(iter(numbers.values()), ("", ""))
    value = required(number[0], obr, 3, "order number")
    # The susceptibility reports of one culture differ only in their parent result.
    parent = (obr.field(26).component(1, 1), obr.value(26, 2))
    series = key_of(number[1], identity(obr.field(4)), *parent)
    options: Element = {"event_time": builder.past_moment(obr, 22), "is_restricted": restricted}
    code = builder.concept(obr, 4)
    shared = {"effectiveDateTime": builder.time(obr, 7), "issued": builder.instant(obr, 22)}
    of_report, of_results = context.elements(group)
    statuses = {obr.value(25).upper(), *(obx.value(11).upper() for obx in group.all("OBX"))}
    plain = {kind: number[0] for kind, number in numbers.items()}
    amends, corrects = bool(statuses & _AMENDING), bool(statuses & _CORRECTING)
    fact = Fact(plain, amends=amends, corrects=corrects, series=series)
    key, fact = builder.in_series("DiagnosticReport", fact, _collected(shared))
    files = _Files(builder, key)
    results, readings = [], set()
    for result, text in context.text(group).results():
        if not files.add(result.header):
            is_reading = result.header.value(14) not in ("", obr.value(7))
            own = options | {"parent": key_of("DiagnosticReport", key) if is_reading else ""}
            parent_fact = replace(fact, text=text)
            results.append(_add_observation(builder, result, parent_fact, shared | of_results, own))
            if is_reading:
                readings.add(results[-1]["reference"])
    comments = [
        segment for part in group.split("OBX") if files.covers(part) for segment in part.segments
    ]
    elements = {
        **shared,
        "identifier": [{"value": value}],
        "status": builder.code(obr, 25, codes.REPORT_STATUSES),
        **of_report,
        "code": code,
        "subject": builder.patient,
        "result": results,
        "conclusion": comment(Message(comments)),
        "presentedForm": files.attachments,
    }
    is_final = {obx.value(11) for obx in group.all("OBX")} == {"F"}
    defaults = _DEFAULTS | {"status": "final" if is_final else "unknown"}
    options |= {"defaults": defaults, "binaries": files.binaries, "readings": readings}
    builder.add(group, "DiagnosticReport", key, elements, fact=fact, **options)


def add_observations(
    builder: Builder, group: Message, parent: str, shared: Element, **options: Any
) -> None:
    """Adds to `builder` the observation segments (OBX) in `group` that are not part of a report, as
    Observations or, for files, DocumentReferences. `parent` is a string that identifies the visit,
    vaccination or order that they belong to, if any. Every Observation gets the `shared` elements.
    """
    for result in _results(group):
        obx = result.header
        key = key_of(parent, obx.value(14))
        own = builder.numbered("file", key, identity(obx.field(3)), obx.value(4))
        files = _Files(builder, own)
        if not files.add(obx):
            # Another lot or device must not replace the one that a recall may have to find.
            is_goods = bool(goods_part(obx))
            series = key_of(parent, result_text(result)) if is_goods else parent
            status = obx.value(11).upper()
            if is_goods and (status == "C" or (status in _WITHDRAWN and not obx.value(5))):
                text = "an earlier lot or barcode stays; to withdraw it, repeat it with status W"
                builder.warn(obx, 11, "hl7v2.left_out", text)
            _add_observation(builder, result, Fact(series=series), shared, options)
        else:
            status = "current" if files.binaries else "entered-in-error"
            elements = {"status": status, "type": builder.concept(obx, 3)}
            files.add_document(result, elements, **options)


def warn_of_doses(builder: Builder, message: Message) -> None:
    """Tells the sender of a RAS, RDS or RGV message how little is stored."""
    text = "doses are not stored, only lots and barcodes for recalls; use the FHIR API for doses"
    builder.warn(message.header, 9, "hl7v2.left_out", text)
    for segment in filter(_may_be_given, message.all(*LOT_FIELDS)):
        if not (has_unread_goods(segment) or any(coded_goods(segment))):
            text = "the drug has no lot or barcode, so no recall can find the patient; send its lot"
            builder.warn(segment, LOT_FIELDS[segment.name], "hl7v2.left_out", text)


def add_other_goods(builder: Builder, message: Message, *, has_results: bool) -> None:
    """Adds an Observation for each device or drug that belongs to no result or vaccination.
    `has_results` is false if the message's OBX and RXA segments become no resources."""
    options = {"per_patient": True, "is_restricted": is_restricted(message.segments)}
    starts = (tq1.value(7) for tq1 in message.all("TQ1"))
    planned = max(starts, default="") or message.header.value(7)
    dosed, dose = "", None
    for segment in message.all("OBX", "PRT", *DRUG_FIELDS):
        dose = segment if segment.name in LOT_FIELDS else dose
        # A component (RXC) shares the status and time of the dose before it.
        whole = dose if dose is not None and segment.name == "RXC" else segment
        if not _may_be_given(whole):
            continue
        if segment is dose:  # An RXG is an order, so its time is only a planned one.
            dosed = (segment.value(3, 4) or planned) if segment.name == "RXG" else segment.value(3)
        named = [] if has_results else list(coded_goods(segment))
        for used in (*unread_goods([segment]), *named):
            text = ", ".join(f"{part['url']} {part['valueString']}" for part in used["extension"])
            kind, time = "Goods" if named else "Device", None  # An OBX can name either.
            if drug := DRUG_FIELDS.get(segment.name):
                kind, text = "Drug", f"{datatypes.label(segment.field(drug)) or UNNAMED}, {text}"
                time = None if whole.name in ("RXC", "RXG") else builder.time(whole, 3)
            # Another dose of a lot is new care, even after an erasure or an acknowledgment.
            key = text if kind == "Device" else key_of(text, dosed)
            elements: Element = {
                "extension": [used] if used in named else with_drug(used, segment),
                "status": "final",
                "code": {"text": f"{kind} named in a message"},
                "subject": builder.patient,
                "effectiveDateTime": time,
                "valueString": text,
            }
            if any(goods_in(elements)) or any(hints_in(elements)):
                builder.add(Message([segment]), "Observation", key, elements, **options)
            elif position := BARCODE_FIELDS.get(segment.name):
                warning = (
                    f"no resource has the device in {segment.name}-{position}; "
                    "send its GS1 UDI, lot or serial number"
                )
                builder.warn(segment, position, "hl7v2.left_out", warning)


def _may_be_given(segment: Segment) -> bool:
    if segment.name != "RXA":
        return True
    status = codes.VACCINATION_STATUSES.get(segment.value(20))
    return status != "not-done" and segment.value(21) != "D"


def _results(group: Message) -> Iterator[Message]:
    """Yields each observation segment (OBX) outside a report, with its comments and participants.
    Consecutive segments that hold the lines of one text are yielded together."""

    def same_text(result: Message) -> object:
        obx = result.header
        if obx.value(2) not in LINES:
            return obx.sequence
        return identity(obx.field(3)), obx.value(4), obx.value(11), obx.value(14)

    for _, results in groupby(group.groups("OBX"), same_text):
        yield Message(
            [segment for result in results for segment in result.all("OBX", "NTE", "PRT")]
        )


def _add_observation(
    builder: Builder, result: Message, parent: Fact, shared: Element, options: Element
) -> Element:
    obx = result.header
    value = result_value(builder, result)
    status_line = line_with_status(result)
    unit = datatypes.unit_name(obx.field(6)) if isinstance(value.get("valueString"), str) else ""
    elements = {
        **shared,
        **value,
        "status": builder.code(status_line, 11, codes.RESULT_STATUSES),
        "code": builder.concept(obx, 3),
        "subject": builder.patient,
        "effectiveDateTime": builder.time(obx, 14) or shared.get("effectiveDateTime"),
        "referenceRange": [reference_range(builder, obx, value)],
        "interpretation": _flags(builder, result),
        "extension": list(unread_goods(result.segments)),
        "performer": builder.each(obx, 16, datatypes.staff),
        "note": [{"text": comment(result)}, {"text": unit and f"Unit: {unit}"}],
    }
    if "focus" in shared and isinstance(elements["code"], dict):  # Few readers show the focus.
        name, parent_name = datatypes.label(obx.field(3)), shared["focus"][0]["display"]
        elements["code"]["text"] = f"{elements['code']['text'] or name} ({parent_name})"
    series = key_of(parent.series, identity(obx.field(3)), stable_sub_id(obx, parent.text))
    status = status_line.value(11).upper()
    fact = Fact(
        parent.numbers,
        amends=status in _AMENDING if status else parent.amends,
        corrects=status in _CORRECTING if status else parent.corrects,
        text=parent.text,
        is_untimed=not obx.value(14),
        series=series,
        report=parent.series,
    )
    key, fact = builder.in_series("Observation", fact, _collected(elements))
    return builder.add(
        result, "Observation", key, elements, fact=fact, defaults=_DEFAULTS, **options
    )


def _collected(elements: Element) -> str:
    """Returns the collection time in a form that does not depend on its UTC offset, or ""."""
    time = elements["effectiveDateTime"]
    if not isinstance(time, str):
        return ""
    return datetime.fromisoformat(time).astimezone(UTC).isoformat() if "T" in time else time


def _flags(builder: Builder, result: Message) -> list[Any]:
    """Returns the different flags (OBX-8) on all lines of `result`."""
    flags = (flag for obx in result.all("OBX") for flag in builder.each(obx, 8, _interpretation))
    return list({repr(flag): flag for flag in flags}.values())


def _interpretation(field: Field) -> Element:
    if field.component() in codes.INTERPRETATIONS:
        return coded("v3-ObservationInterpretation", field.component())
    return {"text": datatypes.label(field)}


def add_document(builder: Builder, message: Message) -> None:
    """Adds to `builder` a DocumentReference for a medical document (MDM) message. The message's
    text lines and each embedded file become Binaries that it links to, with the text first."""
    txa = message.first("TXA")
    (number, key), (parent, parent_key) = _document_number(txa, 12), _document_number(txa, 13)
    required(number, txa, 12, "document number")
    files = _Files(builder, key)
    subjects = {identity(obx.field(3)) for obx in message.all("OBX") if obx.value(2) != "ED"}
    lines: list[str] = []
    names: list[str] = []
    for result in message.groups("OBX"):
        if not files.add(result.header) and result.header.value(11) not in _WITHDRAWN:
            name = datatypes.label(result.header.field(3))
            is_new_subject = len(subjects) > 1 and names[-1:] != [name]
            names.append(name)
            lines.append(document_line(builder, result, is_new_subject=is_new_subject))
        lines += [nte.text(3, lines=True) for nte in result.all("NTE")]
    if (text := "\n".join(lines)).strip():
        title = ", ".join(dict.fromkeys(filter(None, names)))
        files.attach("text/plain; charset=utf-8", text.encode(), title, position=0)
    if not files.binaries and message.trigger in _WITH_CONTENT:
        warning = "the document has no content; send it in OBX-5"
        raise Rejected(message.first("OBX").problem("hl7v2.no_content", warning, 5))
    elements = {
        "masterIdentifier": {"value": number},
        "status": builder.code(txa, 19, codes.DOCUMENT_AVAILABILITIES),
        "docStatus": builder.code(txa, 17, codes.DOCUMENT_STATUSES),
        "type": builder.concept(txa, 2),
        "date": builder.instant(txa, 6) or builder.instant(txa, 4),
        "author": builder.each(txa, 9, datatypes.staff),
    }
    source = Message([txa, *message.all("ORC", "TXA")])
    if message.trigger == "T11":
        elements["status"] = "entered-in-error"
    if parent not in ("", number) and message.trigger in ("T02", "T05", "T06", "T09", "T10"):
        code = "replaces" if message.trigger in ("T09", "T10") else "appends"
        elements["relatesTo"] = [{"code": code, "target": {"identifier": {"value": parent}}}]
        if code == "replaces":
            replaced = {"masterIdentifier": {"value": parent}, "status": "superseded"}
            original = Fact({"": parent}, amends=True)
            _Files(builder, parent_key).add_document(source, replaced, fact=original)
    inherited = key_of("DocumentReference", parent_key) if parent not in ("", number) else ""
    is_addendum = message.trigger == "T06" and not inherited
    fact = Fact({"": number}, amends=is_addendum or message.trigger in _DOCUMENT_CHANGES)
    files.add_document(source, elements, fact=fact, is_addendum=is_addendum, parent=inherited)


def _document_number(txa: Segment, position: int) -> tuple[str, str]:
    """Returns the document number at `position` in the document header segment (TXA), or "" if
    there is none, and a hash by which later messages find the same document."""
    parts = [txa.value(position, component) for component in (1, 2, 3)]
    return identity(txa.field(position)) or parts[2], key_of(*parts)


class _Files:
    """Collects the files embedded in one report or document. `owner` is the string from which its
    FHIR identifier is derived. Each file becomes a Binary, and an Attachment that links to it."""

    def __init__(self, builder: Builder, owner: str) -> None:
        self.binaries: dict[str, Element] = {}
        self.attachments: list[Any] = []
        self._builder = builder
        self._owner = owner
        self._sequences: set[int] = set()

    def add(self, obx: Segment) -> bool:
        """Collects the files in an observation segment. Returns False if it has none, or if any of
        them is malformed."""
        if obx.value(2) != "ED":
            return False
        try:
            files = [_decoded(repetition) for repetition in obx.repetitions(5)]
        except ValueError:
            return False
        if obx.value(11) in _WITHDRAWN:
            self.attachments.append(DELETED)
        elif files:
            title = datatypes.label(obx.field(3))
            for media_type, data in files:
                self.attach(media_type, data, title, len(self.attachments))
        else:
            return False
        self._sequences.add(obx.sequence)
        return True

    def covers(self, group: Message) -> bool:
        """Returns whether the comment segments in `group` are about the whole report and not one
        result. They are if they precede the first result or follow an embedded file."""
        return group.header.name != "OBX" or group.header.sequence in self._sequences

    def attach(self, media_type: str, data: bytes, title: str, position: int) -> None:
        # The id depends on the content, so that a later message can find the stored Binary.
        url = placeholder_of(key_of(self._owner, media_type, hashlib.sha256(data).hexdigest()))
        if url not in self.binaries:
            self.binaries[url] = {
                "resourceType": "Binary",
                "contentType": media_type,
                "securityContext": self._builder.patient,
                "data": base64.b64encode(data).decode(),
            }
            link = {"id": url.removeprefix("urn:uuid:"), "url": url, "size": Number(str(len(data)))}
            self.attachments.insert(position, {**link, "contentType": media_type, "title": title})

    def add_document(
        self, source: Message, elements: Element, *, is_addendum: bool = False, **options: Any
    ) -> None:
        """Adds a DocumentReference with the collected files and `elements` to the message's
        resources. `source` is the part of the message that describes the document. `is_addendum`
        marks the files as an addendum. Without files, a stored document keeps its content."""
        content = [
            {"id": ADDENDUM + attachment["id"] if is_addendum else None, "attachment": attachment}
            for attachment in self.attachments
            if attachment is not DELETED
        ]
        elements = {**elements, "subject": self._builder.patient, "content": content}
        options |= {"defaults": _DOCUMENT_DEFAULTS, "binaries": self.binaries}
        self._builder.add(source, "DocumentReference", self._owner, elements, **options)


def _decoded(field: Field) -> tuple[str, bytes]:
    """Returns the media type and bytes of a file that is embedded in a field (data type ED). Raises
    `ValueError` if it is malformed."""
    encoding = field.component(4).lower()
    text = field.encoding.unescape(field.raw.split(field.encoding.component, 4)[-1])
    if encoding == "base64":
        # Each part of a joined file can have its own padding.
        compact = text.encode().translate(None, b" \t\r\n")
        parts = re.split(rb"(?<==)(?!=)", compact, maxsplit=SEGMENTS_MAX)
        data = b"".join(base64.b64decode(part, validate=True) for part in parts)
    else:
        data = bytes.fromhex(text) if encoding == "hex" else text.encode()
    if encoding not in ("base64", "hex", "a") or not field.component(5) or not data:
        raise ValueError
    subtype = field.component(3).lower().rpartition("/")[2]
    return codes.MEDIA_TYPES.get(subtype, "application/octet-stream"), data
