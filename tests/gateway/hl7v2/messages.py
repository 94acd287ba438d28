"""Builds HL7 v2 messages and maps them to FHIR resources."""

from collections import defaultdict
from dataclasses import replace
from typing import Any

from gateway.fhir.validation import validate
from gateway.hl7v2.conversion import convert
from gateway.hl7v2.message import parse
from gateway.hl7v2.record_update import RecordUpdate, Target
from gateway.hl7v2.replay import Statement
from gateway.hl7v2.resources import Conversion, stamped
from node.operator.hl7_senders import Sender

MRN = "urn:example:mrn"
SENDER = Sender(
    "lab",
    numbers={"HOSP": MRN},
    placeholder_names=("Trauma",),
    ignore=("SIU",),
    time_zone="Europe/Berlin",
)
ARRIVED_MS = 1_900_000_000_000
PID = "PID|1||7^^^HOSP^MR||Doe^Ann||19800101|F"
OBR = "OBR|1||F1|CBC^Blood count"
TXA = "TXA|1|DS||||||||||D1"
PDF = "OBX|1|ED|REP^Report||^AP^PDF^Base64^JVBERg=="


def segment(name: str, **fields: str) -> str:
    """Returns a segment with the given fields, such as `f5="text"`."""
    last = max(int(each[1:]) for each in fields)
    return "|".join([name, *(fields.get(f"f{each}", "") for each in range(1, last + 1))])


def frame(event: str, *segments: str, at: str = "20240301100000", pid: str = PID) -> bytes:
    return "\r".join((f"MSH|^~\\&|||||{at}||{event}|1|P|2.5", pid, *segments)).encode()


def converted(data: bytes, sender: Sender = SENDER) -> Conversion:
    return convert(parse(data, sender.charset), sender)


class Store:
    """Applies messages to resources in memory, and validates everything that is written."""

    def __init__(self, *messages: bytes, sender: Sender = SENDER) -> None:
        self.resources: dict[str, Any] = {}
        self.marked: dict[str, Any] = {}
        """The resources, each with the time of its latest event, even if that changed nothing."""
        self.histories: defaultdict[str, list[Statement]] = defaultdict(list)
        self.sender = sender
        for each in messages:
            self.send(each)

    def send(self, data: bytes) -> list[str]:
        """Returns the types of the resources that the message writes."""
        conversion = converted(data, self.sender)
        stated = (*(person.patient for person in conversion.persons), *conversion.resources)
        statements = [Statement(said, {}, ARRIVED_MS) for said in stated]
        targets = {
            name: Target(self.marked[name], self.histories[name])
            for name in self.marked.keys() & {said.placeholder for said in stated}
        }
        update = RecordUpdate(targets, lambda *_: False)
        update.apply(statements, {}, {})
        for resource in update.writes.values():
            assert validate(resource) is None
        self.resources |= update.writes
        self.marked |= update.writes
        for said in update.latest:
            self.marked[said.placeholder] = stamped(said, self.marked[said.placeholder])
        for statement in statements:
            self.histories[statement.converted.placeholder].append(statement)
        return [str(resource["resourceType"]) for resource in update.writes.values()]

    def all(self, kind: str) -> list[Any]:
        return [each for each in self.resources.values() if each["resourceType"] == kind]

    def one(self, kind: str) -> Any:
        (found,) = self.all(kind)
        return found


def sender_of(data: bytes) -> Sender:
    patients = parse(data).all("PID", "MRG")
    numbers = [each.field(3 if each.name == "PID" else 1) for each in patients]
    return replace(SENDER, numbers={each.component(4, 1): MRN for each in numbers})


RESULT = "OBX|1|NM|K||1"
