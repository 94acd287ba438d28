"""Converts an HL7 v2 message to FHIR resources, without looking at what is stored."""

import re
from typing import Final

from chain.errors import Kind
from gateway.hl7v2 import codes
from gateway.hl7v2.admissions import add_admission, person
from gateway.hl7v2.builder import Builder, known_code
from gateway.hl7v2.coverage import unmapped
from gateway.hl7v2.medications import add_prescriptions, add_vaccinations
from gateway.hl7v2.message import Message, Rejected
from gateway.hl7v2.resources import Conversion, Person
from gateway.hl7v2.results import (
    add_document,
    add_other_goods,
    add_reports,
    warn_of_doses,
    with_joined_files,
)
from node.operator.hl7_senders import NEVER_IGNORED, Sender

MERGES: Final = ("ADT^A34", "ADT^A40", "ADT^A47")
_PERSONS_MAX: Final = 16
_ADMISSIONS: Final = [f"ADT^A{number:02}" for number in (*range(1, 9), 11, 12, 13, 28, 31, 38, 60)]
_ONLY_GOODS: Final = ("RAS^O01", "RAS^O17", "RDS^O01", "RDS^O13", "RGV^O01", "RGV^O15")
"""Administrations and dispensings, of which only the lots and barcodes are kept, for recalls."""
_MAPPERS: Final = {
    **dict.fromkeys(_ONLY_GOODS, warn_of_doses),
    **dict.fromkeys(_ADMISSIONS, add_admission),
    **dict.fromkeys((f"MDM^T{number:02}" for number in range(1, 12)), add_document),
    "ORU^R01": add_reports,
    "VXU^V04": add_vaccinations,
    "RDE^O01": add_prescriptions,
    "RDE^O11": add_prescriptions,
}
_COMMANDS: Final = {
    "ADT^A29": "erasure request",
    "ADT^A23": "erasure request",
    **dict.fromkeys((f"ADT^A{number}" for number in (37, 43, 44, 45)), "patient separate"),
}
"""The gateway rejects HL7 v2 events that staff must apply by hand. This maps each such event to the
`medlock` command that the error message suggests. The default is `patient merge`."""


def convert(message: Message, sender: Sender) -> Conversion:
    """Converts an HL7 v2 message to FHIR resources. A time without an offset has that of MSH-7,
    or else is in the sender's time zone.

    Raises `Rejected` with the acknowledgment code AR (rejected) for an unsupported message type or
    version, and AE (error) for faulty content.
    """
    header = message.header
    kind = header.value(9)
    event = f"{kind}^{message.trigger}"
    if event == "ADT^A34":  # Version 2.3.1 replaced this event.
        event = "ADT^A40"
    if event in NEVER_IGNORED and event not in MERGES:
        command = _COMMANDS.get(event, "patient merge")
        text = (
            f"this event moves or deletes records, so staff must apply it; use `medlock {command}`"
        )
        raise Rejected(header.problem("hl7v2.needs_staff", text, 9))
    if event not in MERGES and (kind in sender.ignore or event in sender.ignore):
        return Conversion(event)
    if event not in _MAPPERS and event not in MERGES:
        text = "the message type is not supported; stop sending it, or add it to the ignore setting"
        raise Rejected(header.problem("hl7v2.unsupported_type", text, 9), Kind.UNSUPPORTED)
    if not re.fullmatch(r"2\.[3-8](\.[0-9])?", header.value(12)):
        text = "the version is not supported; send a version from 2.3 to 2.8"
        raise Rejected(header.problem("hl7v2.unsupported_version", text, 12), Kind.UNSUPPORTED)
    if continued := message.all("ADD", "DSC"):
        text = "a segment or the message is continued, so a value would be cut; send it whole"
        raise Rejected(continued[0].problem("hl7v2.malformed", text))
    if event not in _ONLY_GOODS:
        _check_statuses(message)
    message = with_joined_files(message)
    builder = Builder(message, sender)
    persons = _persons(builder, message, event)
    if event in _MAPPERS:
        builder.patient = {"reference": persons[0].patient.placeholder}
        _MAPPERS[event](builder, message)
        has_results = _MAPPERS[event] not in (warn_of_doses, add_document)
        add_other_goods(builder, message, has_results=has_results)
    return Conversion(
        event,
        persons,
        builder.resources(),
        (*unmapped(message), *builder.warnings),
    )


def _check_statuses(message: Message) -> None:
    for segment in message.segments:
        for position, known in codes.STATUS_FIELDS.get(segment.name, {}).items():
            known_code(segment, position, known)


def _persons(builder: Builder, message: Message, event: str) -> tuple[Person, ...]:
    groups = message.groups("PID") or [Message([message.first("PID")])]
    if len(groups) > (_PERSONS_MAX if event == "ADT^A40" else 1):
        text = "the message is about too many patients; send one message for each"
        raise Rejected(groups[1].header.problem("hl7v2.several_patients", text))
    if event in MERGES and any(len(group.all("MRG")) > 1 for group in groups):
        text = "a PID is followed by several MRG segments; repeat the PID before each"
        raise Rejected(message.first("MRG").problem("hl7v2.malformed", text))
    return tuple(person(builder, group, is_merge=event in MERGES) for group in groups)
