"""Converts between ledger ids and FHIR ids. Each `to_…` parser returns None for invalid text.

A FHIR id has 1 to 64 characters from A-Z a-z 0-9 - . (FHIR R4 §2.24.0.1). A record id is exactly 64
hex digits. Other ledger ids use unpadded base64, with `-` and `.` in place of `+` and `/`. Only the
canonical form of each id is accepted.
"""

import re
from base64 import b64decode, b64encode
from binascii import Error
from datetime import UTC, datetime
from typing import Final

from ledger.ids import owner_of

OWNER_BYTES: Final = 16
RECORD_BYTES: Final = 32
CASE_BYTES: Final = 32
CONSENT_BYTES: Final = 48
ACCESS_BYTES: Final = 40

FOREVER_MS: Final = 253_402_300_800_000
"""The start of the year 10000 in Unix ms. FHIR cannot express this or any later time."""

IMPORT_ID_DIGITS: Final = 40
"""The number of hex digits in the ids that imports assign. The gateway's own have 32 or 64."""
PATIENT_ALIAS: Final = "alias-of-patient-"
"""The id prefix of a Basic resource that gives a patient another id. With the id
`alias-of-patient-X`, it makes references to `Patient/X` resolve to the patient that it is about."""
ID: Final = re.compile(r"[A-Za-z0-9\-.]{1,64}\Z")
_HEX: Final = re.compile(r"(?:[0-9a-f]{2})+\Z")
_VERSION: Final = re.compile(r"[1-9][0-9]{0,9}\Z")
_VERSION_MAX: Final = 2**32 - 1


def record_id(record: bytes) -> str:
    """Returns the FHIR id of a 32-byte record id."""
    assert len(record) == RECORD_BYTES
    return record.hex()


def to_record(text: str) -> bytes | None:
    return _unhex(text, RECORD_BYTES)


def pseudonym(patient: bytes) -> str:
    """Returns a 16-byte pseudonym in hex, which also serves as an id of the Patient resource."""
    assert len(patient) == OWNER_BYTES
    return patient.hex()


def to_pseudonym(text: str) -> bytes | None:
    return _unhex(text, OWNER_BYTES)


def to_owner(text: str) -> bytes | None:
    """Parses a record id or pseudonym, and returns the id of its patient or organization."""
    record = to_record(text)
    return to_pseudonym(text) if record is None else owner_of(record)


def consent_id(consent: bytes) -> str:
    """Returns the 64-character FHIR id of a 48-byte consent id."""
    assert len(consent) == CONSENT_BYTES
    return _to_base64(consent)


def to_consent(text: str) -> bytes | None:
    return _from_base64(text, CONSENT_BYTES)


def case_id(case: bytes) -> str:
    """Returns the 43-character FHIR id of an access request, care plan, emergency or erasure."""
    assert len(case) == CASE_BYTES
    return _to_base64(case)


def to_case(text: str) -> bytes | None:
    return _from_base64(text, CASE_BYTES)


def access_id(access: bytes) -> str:
    """Returns the 54-character AuditEvent id of a 40-byte access id."""
    assert len(access) == ACCESS_BYTES
    return _to_base64(access)


def to_access(text: str) -> bytes | None:
    return _from_base64(text, ACCESS_BYTES)


def provenance_id(record: bytes, version: int) -> str:
    """Returns the Provenance id for a record's version: 43 characters, `.`, then the version."""
    assert len(record) == RECORD_BYTES
    return f"{_to_base64(record)}.{version}"


def to_provenance(text: str) -> tuple[bytes, int] | None:
    """Parses a Provenance id into its record and version."""
    width = _width(RECORD_BYTES)
    record, version = _from_base64(text[:width], RECORD_BYTES), to_version(text[width + 1 :])
    if record is None or version is None or text[width : width + 1] != ".":
        return None
    return record, version


def is_ledger_id(resource_type: str, text: str) -> bool:
    """Returns whether `text` has the form of the id of a resource that is built from the ledger."""
    parsers = {
        "AuditEvent": (to_access,),
        "Consent": (to_consent, to_case),
        "Provenance": (to_provenance,),
    }.get(resource_type, ())
    return to_record(text) is None and any(parser(text) for parser in parsers)


def version_id(version: int) -> str:
    return str(version)


def to_version(text: str) -> int | None:
    """Parses a versionId, or an ETag without its quotes."""
    if not _VERSION.match(text) or int(text) > _VERSION_MAX:
        return None
    return int(text)


def etag(version: int) -> str:
    """Returns the weak ETag of a version, such as W/"3" (FHIR R4 §3.1.0.1.3)."""
    return f'W/"{version}"'


def to_etag(text: str) -> int | None:
    """Parses a weak or strong ETag into a version number."""
    inside = text.removeprefix("W/")
    if len(inside) < 3 or inside[0] != '"' or inside[-1] != '"':
        return None
    return to_version(inside[1:-1])


def instant(at_ms: int) -> str:
    """Formats UTC milliseconds as a FHIR `instant` (FHIR R4 §2.24.0.1), capped at the year 9999."""
    seconds, milliseconds = divmod(min(at_ms, FOREVER_MS - 1), 1_000)
    timestamp = datetime.fromtimestamp(seconds, UTC)
    return f"{timestamp:%Y-%m-%dT%H:%M:%S}.{milliseconds:03d}Z"


def to_milliseconds(text: str) -> int | None:
    """Parses a `dateTime` into UTC milliseconds, which are negative before 1970. Returns None if it
    lacks a time or zone, or is a leap second."""
    if "T" not in text:
        return None
    try:
        timestamp = datetime.fromisoformat(text)
    except ValueError:
        return None
    if timestamp.tzinfo is None:
        return None
    since = timestamp - datetime(1970, 1, 1, tzinfo=UTC)
    return (since.days * 86_400 + since.seconds) * 1_000 + since.microseconds // 1_000


def _unhex(text: str, width: int) -> bytes | None:
    if len(text) != 2 * width or not _HEX.match(text):
        return None
    return bytes.fromhex(text)


def _to_base64(raw: bytes) -> str:
    return b64encode(raw, b"-.", padded=False).decode()


def _from_base64(text: str, width: int) -> bytes | None:
    if len(text) != _width(width) or not ID.match(text):
        return None
    try:
        raw = b64decode(text, b"-.", validate=True, padded=False)
    except Error:
        return None
    return raw if _to_base64(raw) == text else None


def _width(raw_bytes: int) -> int:
    return (raw_bytes * 4 + 2) // 3
