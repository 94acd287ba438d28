"""Describes an HL7 v2 message that was not stored or needs a check, for the inbox."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from chain.charsets import codec_of
from client.inbox import Details
from gateway.fhir.demographics import format_number
from gateway.hl7v2.admissions import patient_numbers
from gateway.hl7v2.builder import is_restricted
from gateway.hl7v2.codes import SEXES
from gateway.hl7v2.conversion import convert
from gateway.hl7v2.matching import UNCLEAR
from gateway.hl7v2.message import Problem, Rejected, Segment, parse, read_header
from gateway.hl7v2.resources import Conversion
from gateway.hl7v2.traffic import CONTROL_ID_MAX
from gateway.index.inbox import Content, Rejection
from gateway.index.inbox_names import number_name, order_name
from node.operator.hl7_senders import Sender

IGNORED: Final = Problem(
    "hl7v2.ignored",
    "the message names goods, but the sender's ignore setting lists its type; store its doses in "
    "another way, and dismiss it",
)
_NUMBER_FIELDS: Final = {"PID": 3, "MRG": 1}
_PATIENT_SEGMENTS_MAX: Final = 1_000
_SEGMENT_BYTES_MAX: Final = 4_096
"""These limit the work for a frame with a whole batch. The numbers come early in a segment."""


def rejection_of(sender: Sender, data: bytes, problems: Sequence[Problem]) -> Rejection:
    """Returns the entry for the message `data`, which need not be well formed. It has the code of
    the first of `problems`, and explains them all. Blocking."""
    code, error = problems[0].code, ". ".join(map(str, problems))
    header = read_header(data)
    charset = header.value(18) or sender.charset
    names, written = set[str](), list[Details]()
    for segment in _patient_segments(data, header, charset):
        numbers = []
        with suppress(Rejected):  # The entry then has no patient.
            numbers = list(patient_numbers(sender, segment, _NUMBER_FIELDS[segment.name]))
        names.update(number_name(format_number(*number)) for number in numbers)
        if segment.name == "PID":
            written.append(_details(segment, tuple(number.value for number in numbers)))
    if code == UNCLEAR.code:
        names |= order_names(convert(parse(data, sender.charset), sender))
    content = Content(data, charset, error, names=tuple(names), written=tuple(written))
    label, is_shared = header.value(10)[:CONTROL_ID_MAX], _is_unrestricted(sender, data)
    return Rejection("hl7v2", sender.name, label, code, content, is_shared=is_shared)


def _is_unrestricted(sender: Sender, data: bytes) -> bool:
    """Returns whether the message can be parsed, and has no code that restricts a part of it."""
    try:
        return not is_restricted(parse(data, sender.charset).segments)
    except Rejected:
        return False


def order_names(conversion: Conversion) -> set[str]:
    """Returns the inbox's names for the numbers of a message's orders, visits and documents."""
    facts = [resource.fact for resource in conversion.resources]
    return {order_name(number) for fact in facts for number in fact.numbers.values() if number}


def _patient_segments(data: bytes, header: Segment, charset: str) -> list[Segment]:
    """Returns the lines that start with PID or MRG. A fault elsewhere must not hide the patient."""
    separator = header.encoding.field
    start = rb"[\r\n] *((?:PID|MRG)%b[^\r\n]*)" % re.escape(separator.encode())
    segments = []
    for line in islice(re.finditer(start, data), _PATIENT_SEGMENTS_MAX):
        text = line[1][:_SEGMENT_BYTES_MAX].decode(codec_of(charset) or "ascii", "replace")
        fields = text.split(separator)
        if fields[0] in _NUMBER_FIELDS:
            segments.append(Segment(fields[0], fields, header.encoding))
    return segments


def _details(pid: Segment, numbers: tuple[str, ...]) -> Details:
    born = re.sub(r"^([0-9]{4})([0-9]{2})([0-9]{2}).*", r"\1-\2-\3", pid.value(7))
    sex = SEXES.get(pid.value(8).upper(), pid.value(8))
    return Details(numbers, pid.field(5).component(1, 1), pid.value(5, 2), born, sex)
