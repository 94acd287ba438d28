"""Answers "who got the recalled goods?": the one join behind the gateway and the command.

It matches the patient tags of dispensing events with the caller's patient numbers, and adds the
patients whose records name the goods. All I/O goes through `Sources`, so the numbers stay in the
process that calls `find_recipients`.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Literal, Protocol

from chain.errors import MedlockError
from chain.types import MemberId, Unsigned
from client.errors import ApiError
from client.models.paging import AboutGoods, RecallPage
from client.models.recalls import Dispensing
from client.redacted import Redacted
from client.supply.dispensing import patients_of
from client.supply.recall_records import (
    AffectedPatient,
    AffectedPatients,
    RecordGap,
    RejectedMessage,
)
from ledger.schema.goods import EventEntry

Gap = Literal[RecordGap, "events", "handover", "records"]
NO_MATCH: Final = "patients.no_match"
UNREADABLE: Final = "patients.unreadable"
_CELL: Final = re.compile(r'"([^"]*)"|([^,;\t]+)')


class Dose(Redacted, frozen=True):
    """A dispensing of recalled goods, with the number of its `patient` or a code that says `why`
    that is unknown. The number is a former member's if there is a `predecessor`."""

    dispensing: Dispensing
    predecessor: MemberId | None
    patient: str | None
    why: str | None


class Recipients(AboutGoods, frozen=True):
    """Who got a recall's goods: the patients of the events (`given`), and those of the medical
    records (`recorded`). `patients` counts each of them once.

    The list is `complete` unless it has `gaps`, events whose patient is `unknown`, or matching
    records that are `unread`. Besides the gaps of a search of the records, `events` and `records`
    mean that reading those stopped with the error code in `causes`, and `handover` that a former
    member's keys are unavailable. `rejected` has the inbox entries that may name the goods.
    """

    complete: bool
    patients: Unsigned
    given: tuple[Dose, ...]
    recorded: tuple[AffectedPatient, ...]
    rejected: tuple[RejectedMessage, ...]
    unknown: Unsigned
    unread: Unsigned
    gaps: tuple[Gap, ...]
    causes: dict[str, str]


class Sources(Protocol):
    """One recall, as a caller sees it. A `predecessor` is a former member that the caller's
    organization took over, or None for the organization itself."""

    async def tag_keys(self) -> Mapping[str | None, Sequence[bytes]]:
        """Returns the keys of the organization's patient tags, and those of each predecessor. A
        predecessor whose handover cannot be opened has none."""

    def dispensings(self, predecessor: str | None) -> AsyncIterator[RecallPage[Dispensing]]: ...

    def event_ids(
        self, predecessor: str | None, entries: Mapping[int, EventEntry]
    ) -> AsyncIterator[tuple[int, str]]:
        """Yields the number and `eventID` of each event in `entries` that can be decrypted."""

    def records(self) -> AsyncIterator[AffectedPatients]: ...

    async def in_thread[T](self, work: Callable[[], T]) -> T: ...


@dataclass(slots=True)
class _Dispenser:
    """The organization or a predecessor. `tags` has the tag and ID of each event that was read."""

    predecessor: str | None
    keys: Sequence[bytes] = field(repr=False)
    dispensings: list[Dispensing] = field(default_factory=list)
    tags: dict[int, tuple[bytes, str]] = field(default_factory=dict)
    why_unread: str = UNREADABLE


def split_numbers(text: str) -> tuple[str, ...]:
    """Returns each line of `text` and each of its CSV cells, since any could be a patient's number.
    Only the number that was dispensed to matches a tag, so the others do no harm."""
    numbers: dict[str, None] = {}
    for line in text.removeprefix("\ufeff").splitlines():
        if line.strip():
            numbers[line] = None
        for quoted, bare in _CELL.findall(line):
            if cell := (quoted or bare).strip():
                numbers[cell] = None
    return tuple(numbers)


async def find_recipients(sources: Sources, numbers: Sequence[str]) -> Recipients:
    """Finds who got the recalled goods. `numbers` are the patients to compare with the events.

    It raises if the dispensings cannot be listed. Any later failure becomes a gap, because the
    patients who were found must still be notified.
    """
    search = _Search(sources)
    await search.list_dispensings()
    # Each page of records waits for a block that logs its reads, so read the events meanwhile.
    await asyncio.gather(search.read_records(), search.read_events())
    return await sources.in_thread(partial(search.join, numbers))


class _Search:
    """Collects what the sources say, and joins it."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._dispensers: list[_Dispenser] = []
        self._recorded: list[AffectedPatient] = []
        self._rejected: list[RejectedMessage] = []
        self._unread = 0
        self._gaps: set[Gap] = set()
        self._causes: dict[str, str] = {}

    async def list_dispensings(self) -> None:
        for predecessor, keys in (await self._sources.tag_keys()).items():
            dispenser = _Dispenser(predecessor, keys)
            self._dispensers.append(dispenser)
            if not keys:
                self._gaps.add("handover")
            async for page in self._sources.dispensings(predecessor):
                dispenser.dispensings += page.items
                if page.gaps:  # A list of dispensings has no other gap.
                    self._gaps.add("behind")

    async def read_records(self) -> None:
        try:
            async for page in self._sources.records():
                self._recorded += page.items
                self._rejected += page.rejected
                self._unread += page.unread
                self._gaps.update(page.gaps)
        except MedlockError as error:
            self._stopped("records", error)

    async def read_events(self) -> None:
        for dispenser in self._dispensers:
            if not dispenser.keys:
                continue
            entries = {row.number: row.event for row in dispenser.dispensings}
            opened = self._sources.event_ids(dispenser.predecessor, entries)
            try:
                async for number, event_id in opened:
                    tag = entries[number].tag
                    assert tag is not None, "a dispensing event must have a patient tag"
                    dispenser.tags[number] = tag, event_id
            except MedlockError as error:  # Each further read could time out too.
                self._stopped("events", error)
                dispenser.why_unread = error.code

    def _stopped(self, gap: Gap, error: MedlockError) -> None:
        # An answer must not describe the files or keys of the process that gives it.
        if error.is_private and not isinstance(error, ApiError):
            raise error
        self._gaps.add(gap)
        self._causes[gap] = error.code

    def join(self, numbers: Sequence[str]) -> Recipients:
        aliases = {alias for patient in self._recorded for alias in patient.aliases}
        given: list[Dose] = []
        for dispenser in self._dispensers:
            candidates = list(numbers)
            # A list of current patients lacks the numbers that they had before a merge. Those mean
            # nothing to a predecessor, since two members can use one number for different people.
            if dispenser.predecessor is None:
                candidates += sorted(aliases)
            given += _doses(dispenser, candidates)
        unknown, only_in_events = set(), set()
        for dose in given:
            if dose.patient is None:
                unknown.add(dose.dispensing.number)
            elif dose.predecessor is not None or dose.patient not in aliases:
                only_in_events.add((dose.predecessor, dose.patient))
        return Recipients(
            complete=not (self._gaps or unknown or self._unread),
            patients=len(self._recorded) + len(only_in_events),
            given=tuple(given),
            recorded=tuple(self._recorded),
            rejected=tuple(self._rejected),
            unknown=len(unknown),
            unread=self._unread,
            gaps=tuple(sorted(self._gaps)),
            causes=self._causes,
        )


def _doses(dispenser: _Dispenser, candidates: Sequence[str]) -> list[Dose]:
    patients = patients_of(dispenser.keys, dispenser.tags, candidates)
    doses = []
    for dispensing in dispenser.dispensings:
        why = None
        if dispensing.number not in dispenser.tags:
            why = dispenser.why_unread
        elif dispensing.number not in patients:
            why = NO_MATCH
        doses.append(Dose(dispensing, dispenser.predecessor, patients.get(dispensing.number), why))
    return doses
