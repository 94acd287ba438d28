"""Parses HL7 v2 messages in their usual pipe-delimited encoding (HL7 v2.8, chapter 2).

Fields are split only when they are read, so that free text keeps delimiters that its sender did not
escape. Positions start at 1, as in the standard.
"""

import codecs
import dataclasses
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from chain import charsets
from chain.errors import InvalidMessage, Kind, MedlockError
from client.supply.scanned import SPELLED_SEPARATOR

MESSAGE_BYTES_MAX: Final = 8 << 20
SEGMENTS_MAX: Final = 10_000
DELIMITERS_MAX: Final = 500_000
REPETITIONS_MAX: Final = 100
HEADER_BYTES_MAX: Final = 4_096
_BYTE_ORDER_MARKS: Final = codecs.BOM_UTF8 + codecs.BOM_UTF16
NULL: Final = '""'
"""The value with which a sender deletes what the receiver has stored for a field."""

_BATCH: Final = re.compile(r"\A(?:[FB]HS[^\r\n]*[\r\n]+)+")
_HEADER: Final = re.compile(r"MSH([!#-/:-@\[-`{-~])([!#-/:-@\[-`{-~]{4,5}?)\1")
_SEGMENT_NAME: Final = re.compile(r"[A-Z][A-Z0-9]{2}")
_MAPPED: Final = (
    "MSH|EVN|PID|PD1|MRG|ARV|PV[12]|AL1|IAM|DG1|ORC|OB[RX]|NTE|PRT|TXA|RX[ACDEOR]|SPM|TQ1"
)
_FORMATTING: Final = re.compile(r"\.([a-z]{2}) ?([+-]?[0-9]{1,3})?", re.IGNORECASE)
_ESCAPED: Final = r"[FSRETHNP]|[CMX][0-9A-Fa-f]{2,}+|Z\w++|\.[A-Za-z]{2} ?[+-]?[0-9]*+"
"""Every well-formed escape sequence. If one were skipped, its end would start a false one."""
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")


@dataclass(frozen=True, slots=True)
class Problem:
    """The reason for a rejection or a warning. It never contains a value from the message.

    `code` is a stable error code, and `text` says what happened and how to fix it. `segment` (such
    as `PID`), `sequence` (which one of that name) and `field` locate it, or are "" or 0 if unknown.
    """

    code: str
    text: str
    segment: str = ""
    field: int = 0
    sequence: int = 0

    @property
    def place(self) -> str:
        sequence = f"[{self.sequence}]" if self.sequence > 1 else ""
        return f"{self.segment}{sequence}-{self.field}".removesuffix("-0")

    def __str__(self) -> str:
        return f"{self.place}: {self.text}".removeprefix(": ")


class Rejected(MedlockError):  # noqa: N818 - names the condition
    """Raised to reject a message for faulty content, or for an unsupported type or version."""

    def __init__(self, problem: Problem, kind: Kind = Kind.INVALID) -> None:
        self.kind = kind
        super().__init__(problem.code, problem.text, field=problem.place)
        self.problem = problem


class Encoding:
    """The five delimiters of a message, such as `|^~\\&`, and its escape sequences."""

    def __init__(self, delimiters: str = "|^~\\&", codec: str = "ascii") -> None:
        self.delimiters = delimiters
        self.field, self.component, self.repetition, self.escape, self.subcomponent = list(
            delimiters
        )
        self.codec = codec
        self._meanings = dict(zip("FSRET", delimiters, strict=True))
        self._meanings |= {"H": "", "N": "", "P": "#"}
        # FHIR text cannot hold the control character that separates the fields of a barcode.
        self._meanings |= dict.fromkeys(("X1D", "X1d"), SPELLED_SEPARATOR)
        escape = re.escape(self.escape)
        self._sequence = re.compile(rf"{escape}({_ESCAPED}){escape}")
        # The mapping reads a field several times, and a long one can be full of escapes.
        self._unescaped: dict[str, str] = {}

    def unescape(self, text: str) -> str:
        """Replaces the known escape sequences in `text`. The result is never longer than `text`."""
        if self.escape in text and text not in self._unescaped:
            self._unescaped[text] = self._sequence.sub(self._meaning, text)
        return self._unescaped.get(text, text)

    def _meaning(self, sequence: re.Match[str]) -> str:
        if sequence[1] in self._meanings:
            return self._meanings[sequence[1]]
        if command := _FORMATTING.fullmatch(sequence[1]):
            # A short message must not grow into a huge text.
            count = min(int(command[2] or 1), len(sequence[0]))
            match command[1].lower():
                case "br" | "ce" | "sp":
                    return "\n" * max(count, 1)
                case "sk" | "in" | "ti":
                    return " " * count
                case "fi" | "nf":
                    return ""
        elif sequence[1].startswith("X"):
            with suppress(ValueError):  # Bytes that are not text stay an escape sequence.
                text = bytes.fromhex(sequence[1][1:]).decode(self.codec)
                if not _CONTROL.search(text):
                    return text
        return sequence[0]


@dataclass(frozen=True, slots=True, repr=False)
class Field:
    """One value of a field in a segment. A field can have several, called repetitions."""

    raw: str
    encoding: Encoding

    def component(self, position: int = 1, subcomponent: int = 0) -> str:
        """Returns a whole component or one of its subcomponents, unescaped and trimmed. The result
        is empty if the component is missing or null."""
        if not self.raw:  # Most fields are empty.
            return ""
        text = _part(self.raw, self.encoding.component, position)
        if subcomponent:
            text = _part(text, self.encoding.subcomponent, subcomponent)
        return "" if text.strip() == NULL else self.encoding.unescape(text).strip()

    def text(self) -> str:
        """Returns the unescaped text of all components, with the delimiters between them."""
        return self.encoding.unescape(self.raw)


@dataclass(frozen=True, slots=True, repr=False)
class Segment:
    """One line of a message, such as `PID|…`. `sequence` is its position among the segments with
    the same name, from 1. It is 0 for the empty stand-in for a missing segment."""

    name: str
    fields: list[str]
    encoding: Encoding
    sequence: int = 0
    _read: set[int] = dataclasses.field(default_factory=set, compare=False)

    def is_unread(self, position: int) -> bool:
        """Returns whether the field at `position` has a value that no other method has read."""
        if position in self._read or position >= len(self.fields):
            return False
        return bool(self.fields[position].strip(f' "{self.encoding.delimiters}'))

    def raw(self, position: int) -> str:
        """Returns a field as it was sent, or "" if it is missing."""
        self._read.add(position)
        return self.fields[position] if position < len(self.fields) else ""

    def field(self, position: int) -> Field:
        """Returns the field at `position` or, if it repeats, its first value."""
        first, _, _ = self.raw(position).partition(self.encoding.repetition)
        return Field(first, self.encoding)

    def value(self, position: int, component: int = 1) -> str:
        """Returns the given `component` of the first value of the field at `position`."""
        return self.field(position).component(component)

    def repetitions(self, position: int) -> list[Field]:
        """Returns the nonempty values of field `position`. Raises `Rejected` if it has too many."""
        parts = self.raw(position).split(self.encoding.repetition, REPETITIONS_MAX)
        if len(parts) > REPETITIONS_MAX:
            text = f"the field has over {REPETITIONS_MAX} repetitions; send fewer"
            raise Rejected(self.problem("hl7v2.too_large", text, position))
        blank = f' "{self.encoding.delimiters}'
        return [Field(part, self.encoding) for part in parts if part.strip(blank)]

    def text(self, position: int, *, lines: bool = False) -> str:
        """Returns the field at `position` as text. With `lines`, each of its values is a line."""
        raw = "" if self.is_null(position) else self.raw(position)
        return self.encoding.unescape(raw.replace(self.encoding.repetition, "\n") if lines else raw)

    def is_null(self, position: int) -> bool:
        return self.raw(position).strip() == NULL

    def problem(self, code: str, text: str, position: int = 0) -> Problem:
        return Problem(code, text, self.name, position, self.sequence)


@dataclass(frozen=True, slots=True, repr=False)
class Message:
    """The segments of a message or of a part of it, in order."""

    segments: list[Segment]

    @property
    def header(self) -> Segment:
        """The first segment. In a whole message, this is the message header (MSH)."""
        return self.segments[0]

    @property
    def trigger(self) -> str:
        """The code of the event that caused the message, such as A01 for an admission. Older
        senders give it only in the event segment (EVN)."""
        return self.header.value(9, 2) or self.first("EVN").value(1)

    def all(self, *names: str) -> list[Segment]:
        return [segment for segment in self.segments if segment.name in names]

    def first(self, name: str) -> Segment:
        """Returns the first segment called `name`, or an empty one if there is none."""
        found = self.all(name)
        return found[0] if found else Segment(name, [], self.header.encoding)

    def split(self, *names: str) -> list[Message]:
        """Splits the message into parts, starting a new one at each segment named in `*names`."""
        groups = [[self.header]]
        for segment in self.segments[1:]:
            if segment.name in names:
                groups.append([])
            groups[-1].append(segment)
        return [Message(group) for group in groups]

    def groups(self, name: str) -> list[Message]:
        """Returns one part of the message for each segment called `name`. A part runs from that
        segment up to the next one with the same name."""
        return [group for group in self.split(name) if group.header.name == name]

    def by_patient(self) -> list[bytes]:
        """Returns one message for each PID, with its group and the segments before the first."""
        shared, *groups = self.split("PID")
        encoding = self.header.encoding

        def line(segment: Segment) -> bytes:
            start = 2 if segment.name == "MSH" else 1  # MSH-1 is the separator itself.
            text = encoding.field.join((segment.name, *segment.fields[start:]))
            return text.encode(encoding.codec)

        return [b"\r".join(map(line, shared.segments + group.segments)) for group in groups]


def read_header(data: bytes) -> Segment:
    """Returns the header segment (MSH) of a received message, even a malformed one, to identify the
    sender and address the acknowledgment.

    Each byte is read as one character (Latin-1), so that it can be echoed. The headers of a batch
    (FHS, BHS) are skipped. If the rest does not start with MSH, all fields are empty.
    """
    # Without its zeros and byte order mark, the header is ASCII in any encoding.
    start = (
        data[:HEADER_BYTES_MAX]
        .replace(b"\0", b"")
        .lstrip(_BYTE_ORDER_MARKS)
        .lstrip()
        .decode("latin-1")
    )
    start = _BATCH.sub("", start)
    if found := _HEADER.match(start):
        # Some senders double the backslash. A fifth encoding character only marks truncation.
        delimiters = found[1] + found[2].replace("\\\\", "\\")[:4]
        if len(set(delimiters)) == len("FSRET"):
            return next(_segments(re.split("[\r\n]", start, maxsplit=1), Encoding(delimiters)))
    return Segment("MSH", [], Encoding())


def parse(data: bytes, charset: str = "UTF-8") -> Message:
    """Parses one message. `charset` names the character set to assume if the message header
    (MSH-18) names none.

    Raises `Rejected` if the message is malformed, too large or not in its character set.
    """
    header = read_header(data)
    if not header.sequence:
        text = "the message does not start with MSH and five different delimiters, such as |^~\\&"
        raise Rejected(header.problem("hl7v2.malformed", text), Kind.UNSUPPORTED)
    if len(data) > MESSAGE_BYTES_MAX:
        text = "the message has over 8 MiB; upload its files with POST /fhir/R4/Binary, attach "
        text += "them to a DocumentReference, and send any other content without them"
        raise Rejected(Problem("hl7v2.too_large", text))
    delimiters = header.encoding.delimiters
    counts = [data.count(delimiter) for delimiter in delimiters.encode()]
    # A repetition takes about as long to convert as a segment.
    if sum(counts) > DELIMITERS_MAX or counts[2] > SEGMENTS_MAX:
        text = f"the message has over {DELIMITERS_MAX} delimiters or {SEGMENTS_MAX} "
        text += "repetitions; send it in parts"
        raise Rejected(Problem("hl7v2.too_large", text))
    content = decoded(data, charset)
    if _CONTROL.search(content):
        text = "the message contains a control character; remove it, or correct MSH-18"
        raise Rejected(header.problem("hl7v2.charset", text, 18))
    codec = charsets.codec_of(header.value(18) or charset)
    assert codec is not None, "the message has been decoded"
    if _BATCH.match(content):
        text = "batches are not supported; send each message in its own frame, without FHS and BHS"
        raise Rejected(header.problem("hl7v2.malformed", text), Kind.UNSUPPORTED)
    message = Message(list(_segments(_lines(content, delimiters[0]), Encoding(delimiters, codec))))
    if len(message.all("MSH")) > 1 or content.count(f"MSH{delimiters[:3]}") > 1:
        text = "the frame has several MSH segments; send each message in its own frame"
        raise Rejected(header.problem("hl7v2.several_messages", text))
    return message


def decoded(data: bytes, charset: str) -> str:
    """Returns the text of a message, in the character set of MSH-18 or else in `charset`. Raises
    `Rejected` if it is not in that set."""
    header = read_header(data)
    declared = header.value(18)
    try:
        content = charsets.decode(data, declared or charset)
    except InvalidMessage as error:
        fix = (
            "correct MSH-18" if declared else "send MSH-18, or correct the sender's charset setting"
        )
        raise Rejected(header.problem("hl7v2.charset", f"{error.cause}; {fix}", 18)) from None
    # FHIR does not allow the form feeds that separate the pages of a report.
    return content.replace("\f", "\n").lstrip()


def _lines(content: str, separator: str) -> list[str]:
    if re.match(r"[^\r\n]*+\r", content):
        # If segments end in CR, a line feed is part of a text, unless a mapped segment follows it.
        ending = rf"\r[\r\n]*|\n(?=(?:{_MAPPED}){re.escape(separator)})"
    else:
        ending = r"[\r\n]+"
    lines = re.split(ending, content.rstrip("\r\n"), maxsplit=SEGMENTS_MAX)
    if len(lines) > SEGMENTS_MAX:
        text = f"the message has over {SEGMENTS_MAX} segments; send it in several parts"
        raise Rejected(Problem("hl7v2.too_large", text))
    return [line.lstrip() for line in lines if line.strip()]


def _segments(lines: Iterable[str], encoding: Encoding) -> Iterator[Segment]:
    counts: dict[str, int] = {}
    for number, line in enumerate(lines, 1):
        fields = line.split(encoding.field)
        name = fields[0]
        if not _SEGMENT_NAME.fullmatch(name):
            text = f"line {number} is not a segment; send a line break in a text as \\.br\\"
            raise Rejected(Problem("hl7v2.malformed", text))
        if name == "MSH":
            fields.insert(1, encoding.field)
        counts[name] = counts.get(name, 0) + 1
        yield Segment(name, fields, encoding, counts[name])


def _part(text: str, separator: str, position: int) -> str:
    parts = text.split(separator, position)
    return parts[position - 1] if position <= len(parts) else ""
