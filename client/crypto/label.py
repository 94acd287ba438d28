"""Record labels: short summaries for lists, encrypted in the header of a record's attachment so
that listing thousands of records does not require their content.

A label has the resource type, date, code and title as UTF-8 lines, cut or padded to a fixed size.
"""

from typing import Any, Final

import msgspec

LABEL_BYTES: Final = 128
NO_LABEL: Final = bytes(LABEL_BYTES)

_CONCEPTS: Final = ("code", "medicationCodeableConcept", "vaccineCode", "type", "description")
_DATES: Final = (
    "effectiveDateTime",
    "effectivePeriod",
    "performedDateTime",
    "performedPeriod",
    "occurrenceDateTime",
    "onsetDateTime",
    "authoredOn",
    "recordedDate",
    "period",
    "date",
    "created",
)
_DATE_CHARACTERS: Final = len("2025-12-31")
_SYSTEMS: Final = {"http://loinc.org": "loinc", "http://snomed.info/sct": "sct"}
"""The code systems whose codes are included in labels, with the short name used for each."""
_ELLIPSIS: Final = "…".encode()
_FIELDS: Final = ("resourceType", "title", *_CONCEPTS, *_DATES)
# Decodes only the fields that a label needs, because a resource can be megabytes in size.
_DECODER: Final = msgspec.json.Decoder(
    msgspec.defstruct("Labelled", [(name, object, None) for name in _FIELDS])
)


def encode_label(kind: str, date: str = "", code: str = "", title: str = "") -> bytes:
    """Encodes a record label from a FHIR resource's type (`kind`), clinical `date`, clinical `code`
    (such as `loinc-6301-6`) and `title`. Unknown parts are empty."""
    raw = "\n".join(" ".join(field.split()) for field in (kind, date, code, title)).encode()
    if len(raw) > LABEL_BYTES:
        raw = raw[: LABEL_BYTES - len(_ELLIPSIS)].decode(errors="ignore").encode() + _ELLIPSIS
    return raw.ljust(LABEL_BYTES, b"\0")


def label_of(content: bytes) -> bytes:
    """Returns the encoded record label for `content` if it is a FHIR resource in JSON. Any other
    content gets a blank label, filled with zeros."""
    try:
        resource = msgspec.structs.asdict(_DECODER.decode(content))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return NO_LABEL
    kind = _text(resource, "resourceType")
    if not kind:
        return NO_LABEL
    concept = next((resource[name] for name in _CONCEPTS if resource[name]), None)
    dates = (
        _text(resource, name) or _text(resource, name, "start") for name in _DATES if resource[name]
    )
    system = _SYSTEMS.get(_text(concept, "coding", "system"))
    return encode_label(
        kind,
        next(filter(None, dates), "")[:_DATE_CHARACTERS],
        "" if system is None else f"{system}-{_text(concept, 'coding', 'code')}",
        _text(resource, "title") or _text(concept, "text") or _text(concept, "coding", "display"),
    )


def _text(value: Any, *path: str) -> str:
    """Follows the given field names into the JSON `value`, taking the first item of any array on
    the way. Returns the string found there, or an empty string."""
    for name in path:
        first = value[0] if isinstance(value, list) and value else value
        value = first.get(name) if isinstance(first, dict) else None
    return value if isinstance(value, str) else ""
