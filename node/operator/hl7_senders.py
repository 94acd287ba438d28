"""The settings of the systems that send HL7 v2 messages to a node."""

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec

from chain.charsets import codec_of
from node.operator.errors import InvalidSetting, UnknownSetting

NEVER_IGNORED: Final = frozenset(
    f"ADT^A{event}" for event in (18, 23, 24, 29, 30, *range(34, 38), *range(39, 52))
)
"""The HL7 v2 message types that merge, move, unlink or delete data. They cannot be ignored, because
that would leave wrong records."""


@dataclass(frozen=True, slots=True)
class Sender:
    """A system that sends HL7 v2 messages, as configured under `[hl7v2.senders.NAME]`."""

    name: str
    certificate: str | None = None
    """The PEM file with the sender's TLS certificate, relative to the node's directory."""
    application: str | None = None
    """The sender's application name (field MSH-3.1), which identifies it if TLS is off."""
    master: bool = False
    """Whether the sender may update existing patients' details and merge patients."""
    numbers: Mapping[str, str] = field(default_factory=dict)
    """Maps each issuer of patient numbers, as named in field PID-3.4, to its FHIR system URI."""
    code_systems: Mapping[str, str] = field(default_factory=dict)
    """The URI for each of the sender's local coding systems."""
    charset: str = "UNICODE UTF-8"
    """The character set of messages whose MSH-18 is empty."""
    time_zone: str | None = None
    """The zone of the times that have no UTC offset. Without it, such times are rejected."""
    result_category: Literal["laboratory", "imaging", "procedure", "vital-signs"] | None = None
    """The category of the results whose report names no known department (OBR-24)."""
    placeholder_names: tuple[str, ...] = ()
    """The family names of unidentified patients, and the given names of unnamed newborns."""
    ignore: tuple[str, ...] = ()
    """The message types, such as "SIU" or "ADT^A20", that are acknowledged but not stored."""
    principal: str | None = None
    """The ID of the service that stands for the sender on the ledger, so that it can be blocked."""
    term: int = 0
    """The term of `principal` for which the sender's certificate is valid."""


def parse_senders(value: Any) -> dict[str, Sender]:
    """Parses a TOML table into a {name: sender} dict. Raises `ValueError` or `OperatorError`."""
    if not isinstance(value, dict) or not all(isinstance(table, dict) for table in value.values()):
        raise ValueError("a table for each sender, such as [hl7v2.senders.laboratory]")
    return {name: _sender(name, table) for name, table in value.items()}


def with_time_zone(senders: Mapping[str, Sender], default: str | None) -> dict[str, Sender]:
    """Returns `senders`, with the node's zone as the `default` for those that have none."""
    return {
        name: replace(sender, time_zone=sender.time_zone or default)
        for name, sender in senders.items()
    }


def parse_time_zone(value: Any) -> str:
    """Returns the name of an IANA time zone. Raises `ValueError`, which says what is expected."""
    try:
        return ZoneInfo(value).key
    except ZoneInfoNotFoundError, ValueError, OSError, TypeError:
        raise ValueError("the name of a time zone, such as America/Los_Angeles") from None


def _sender(name: str, table: dict[str, Any]) -> Sender:
    where = f"hl7v2.senders.{name}"
    if not re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,63}", name):
        raise ValueError("sender names of up to 64 lowercase letters, digits, - and _")
    known = [field.name for field in fields(Sender)[1:]]
    for key in sorted(table.keys() - known):
        close = difflib.get_close_matches(key, known, n=1, cutoff=0)
        raise UnknownSetting(f"unknown key {key!r} in {where}", fix=f"did you mean {close[0]}?")
    try:
        sender = msgspec.convert(table | {"name": name}, Sender)
    except msgspec.ValidationError as error:
        raise InvalidSetting(f"invalid {where}: {error}") from None
    _check_values(sender, where)
    return sender


def _check_values(sender: Sender, where: str) -> None:
    codec = codec_of(sender.charset)
    if codec is None or codec.startswith(
        "utf-16"
    ):  # UTF-16 can contain the bytes that end a frame.
        examples = "UNICODE UTF-8, ASCII, 8859/1 or Windows-1252"
        raise InvalidSetting(f"invalid {where}.charset: expected a name such as {examples}")
    if sender.time_zone is not None:
        try:
            parse_time_zone(sender.time_zone)
        except ValueError as expected:
            raise InvalidSetting(f"invalid {where}.time_zone: expected {expected}") from None
    if (sender.certificate or "").startswith("sha256:"):
        raise InvalidSetting(f"invalid {where}.certificate: expected a PEM file, not its hash")
    if sender.principal is not None and not re.fullmatch(r"[0-9a-f]{32}", sender.principal):
        raise InvalidSetting(f"invalid {where}.principal: expected 32 lowercase hex digits")
    for entry in sender.ignore:
        if entry in NEVER_IGNORED or not re.fullmatch(r"[A-Z0-9]{3}(\^[A-Z0-9]{3})?", entry):
            raise InvalidSetting(
                f"{where}.ignore cannot contain {entry!r}",
                fix='list types such as "SIU" or "ADT^A20", but none that moves or deletes data',
            )


def check_senders(senders: Mapping[str, Sender], systems: tuple[str, ...], *, tls: bool) -> None:
    """Raises `InvalidSetting` unless each HL7 v2 sender can be identified and its patient numbers
    map to the gateway's identifier `systems`. A sender is identified by its certificate if `tls` is
    true, and otherwise by its application name."""
    for name, sender in senders.items():
        where = f"hl7v2.senders.{name}"
        if not (sender.certificate if tls else sender.application):
            raise InvalidSetting(
                f"{where} has no {'certificate' if tls else 'application'}",
                fix="set each sender's certificate or, without TLS, set application to its MSH-3",
            )
        if not sender.numbers or not set(sender.numbers.values()) <= set(systems):
            raise InvalidSetting(
                f"{where}.numbers is empty or names a system that gateway.patient_systems lacks",
                fix='map PID-3.4 to one of those systems, as in numbers = { HOSP = "urn:a:mrn" }',
            )
