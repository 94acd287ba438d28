"""What the campaign's clients were told, and the check that the consortium kept its word."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

PROTOCOLS = ("FHIR", "HL7 v2", "EPCIS")
LOSSES = ("restore", "wipe")
"""The faults that cost a node its latest data and its vote record."""
FAULTS = ("partition", "kill", "pause", "slow link", "clock jump", *LOSSES)


class Write(NamedTuple):
    protocol: str
    marker: str
    """A text that occurs in this write and in no other."""


class Read(NamedTuple):
    reader: str
    record: str


class Sighting(NamedTuple):
    """The version of a subject in a node's answer to a write, read or search."""

    node: str
    subject: str
    version: int
    """Later versions have higher numbers. 0 means that the node found nothing."""
    asked_s: float
    answered_s: float


def steps_back(sightings: list[Sighting]) -> Iterator[str]:
    """Yields each answer that is older than one which its node gave before it was asked."""
    answers = defaultdict(list)
    for sighting in sightings:
        answers[sighting.node, sighting.subject].append(sighting)
    for (node, subject), series in answers.items():
        for later in series:
            before = (earlier.version for earlier in series if earlier.answered_s < later.asked_s)
            if later.version < (newest := max(before, default=0)):
                yield f"went back: {subject} at {node}, from {newest} to {later.version}"


@dataclass
class History:
    """The clients' threads only append to these lists, so they need no lock."""

    acknowledged: list[Write] = field(default_factory=list)
    served: list[Read] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    unavailable: list[str] = field(default_factory=list)
    """The cause of each failure that a fault excuses, such as a timeout."""
    errors: list[str] = field(default_factory=list)
    """The responses that no fault excuses."""
    planned: tuple[str, ...] = FAULTS
    """The kinds of faults that must occur."""
    sightings: list[Sighting] = field(default_factory=list)

    def refusals_in_recovery(self) -> int:
        return sum("node.recovering" in cause for cause in self.unavailable)

    def violations(self, stored: list[Write], logged: list[Read]) -> Iterator[str]:
        """Compares the history with the final records and access logs. A write without an
        acknowledgment may be stored, and a read that was not served may be logged."""
        copies = Counter(stored)
        yield from (f"lost: {write}" for write in self.acknowledged if write not in copies)
        yield from (f"doubled: {write}" for write, count in copies.items() if count > 1)
        yield from (f"not logged: {read}" for read in Counter(self.served) - Counter(logged))
        yield from (f"wrong response: {error}" for error in self.errors)
        yield from steps_back(self.sightings)
        if set(LOSSES) & set(self.faults) and not self.refusals_in_recovery():
            yield "never refused: a request to a recovering node"
        used = {write.protocol for write in self.acknowledged}
        yield from (f"never acknowledged: {each}" for each in PROTOCOLS if each not in used)
        yield from (f"never injected: {each}" for each in self.planned if each not in self.faults)
        if not self.served:
            yield "never served: a read"
