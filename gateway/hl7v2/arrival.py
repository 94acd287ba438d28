"""Describes an HL7 v2 message that is about to be stored."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from gateway.hl7v2.history import MessageHistory
from gateway.hl7v2.resources import Conversion, Person
from gateway.patients.repairs import PatientRepairs
from gateway.records.sources import Sources
from node.operator.hl7_senders import Sender


class Services(Protocol):
    """What a comparison needs of the intake."""

    history: MessageHistory
    sources: Sources
    repairs: PatientRepairs
    senders: Mapping[str, Sender]


@dataclass(repr=False)
class Arrival:
    """What a message says about one `person`. `digest` is the whole message's hash, and `data` is
    the part of it that concerns that person. `confirmed` is the pseudonym of the patient whom staff
    have confirmed the message to be about, whatever its details."""

    intake: Services
    sender: Sender
    digest: bytes
    data: bytes
    conversion: Conversion
    person: Person
    confirmed: bytes | None = field(default=None, kw_only=True)
