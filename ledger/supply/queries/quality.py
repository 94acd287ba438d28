"""Queries about recalls, quarantines, excursions, suspect items and verifications.

Each works on any `StateReader`. Pages are sorted by key. What a recall covers is in
`ledger.supply.queries.recalled`.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import NamedTuple, TypeVar

from chain.codec import Codec
from ledger.ids import OWNER_BYTES, TIME_BYTES, organization_owner
from ledger.queries import organizations, predecessors
from ledger.schema.quality import (
    ACKNOWLEDGEMENT,
    EVENT_EXCURSION,
    EXCURSION,
    QUARANTINE,
    RECALL,
    SUSPECT,
    SUSPICION,
    VERIFICATION,
    VERIFICATION_OPEN,
    AcknowledgementEntry,
    ExcursionEntry,
    QuarantineEntry,
    RecallEntry,
    SuspectEntry,
    VerificationEntry,
)
from ledger.state import StateReader, decoded
from ledger.supply.queries.items import event_number

T = TypeVar("T")


class Quarantine(NamedTuple):
    """A quarantine in force, and the item or class that it holds."""

    subject: str
    entry: QuarantineEntry


class Suspect(NamedTuple):
    """A report; `open` until the manufacturer found the item genuine."""

    report: bytes
    entry: SuspectEntry
    open: bool


def recall(state: StateReader, recall: bytes) -> RecallEntry | None:
    """The recall with this id."""
    return RECALL.get(decoded(state), recall)


def recalls(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, RecallEntry], ...]:
    """Up to `limit` of (recall id, entry), closed ones included, by id."""
    return _page(state, RECALL.prefix, RECALL, limit, after)


def acknowledgements(
    state: StateReader, recall: bytes
) -> tuple[tuple[str, AcknowledgementEntry | None], ...]:
    """For every organization, by id, its acknowledgement; None if it is missing. Former members are
    included, because patients who got recalled goods from them must not be overlooked."""
    view = decoded(state)
    return tuple(
        (
            each.id,
            ACKNOWLEDGEMENT.get(view, recall, organization_owner(each.id)),
        )
        for each in organizations(state)
    )


def quarantines(
    state: StateReader, limit: int, after: tuple[str, str] = ("", "")
) -> tuple[Quarantine, ...]:
    """Up to `limit` quarantines in force, by subject, above (subject, organization)."""
    subject, organization = after
    start = QUARANTINE.key(subject, organization_owner(organization)) if subject else b""
    found = islice(state.scan(QUARANTINE.prefix, start), limit)
    return tuple(Quarantine(subject_of(key), QUARANTINE.decode(raw)) for key, raw in found)


def quarantines_of(state: StateReader, subject: str) -> tuple[QuarantineEntry, ...]:
    """The quarantines on one item, lot or product, without those on the containers around it."""
    return tuple(QUARANTINE.decode(raw) for _, raw in state.scan(QUARANTINE.prefix_for(subject)))


def subject_of(key: bytes) -> str:
    """The item or class in a `quarantine/` key."""
    return key[len(QUARANTINE.prefix) : -OWNER_BYTES - 1].decode("ascii")


def excursion(state: StateReader, item: str) -> ExcursionEntry | None:
    """The latest excursion of an item, decided or not."""
    return EXCURSION.get(decoded(state), item)


def excursions(
    state: StateReader, limit: int, after: str = ""
) -> tuple[tuple[str, ExcursionEntry], ...]:
    """Up to `limit` of (item, latest excursion), by item."""
    found = _page(state, EXCURSION.prefix, EXCURSION, limit, after.encode("ascii"))
    return tuple((item.decode("ascii"), entry) for item, entry in found)


def excursions_of_event(state: StateReader, event: bytes, organization: str) -> tuple[str, ...]:
    """The items for which an event that an organization captured revealed an excursion."""
    number = event_number(state, event, organization, binding=True)
    if number is None:
        return ()
    prefix = EVENT_EXCURSION.prefix_for(number)
    return tuple(key[len(prefix) :].decode("ascii") for key, _ in state.scan(prefix))


def suspect(state: StateReader, report: bytes) -> Suspect | None:
    """The report with this id."""
    entry = SUSPECT.get(decoded(state), report)
    return None if entry is None else _suspect(state, report, entry)


def suspects(state: StateReader, limit: int, after: bytes = b"") -> tuple[Suspect, ...]:
    """Up to `limit` reports, by id."""
    found = _page(state, SUSPECT.prefix, SUSPECT, limit, after)
    return tuple(_suspect(state, report, entry) for report, entry in found)


def _suspect(state: StateReader, report: bytes, entry: SuspectEntry) -> Suspect:
    return Suspect(report, entry, is_open(state, entry))


def is_open(state: StateReader, entry: SuspectEntry) -> bool:
    """True until the manufacturer's quality unit finds the item genuine after the report."""
    cleared = SUSPICION.get(decoded(state), entry.item)
    return entry.cleared == (0 if cleared is None else cleared.cleared)


def verification(state: StateReader, verification: bytes) -> VerificationEntry | None:
    """The question with this id, and its answer if there is one."""
    return VERIFICATION.get(decoded(state), verification)


def verifications_open(
    state: StateReader, manufacturer: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, VerificationEntry], ...]:
    """Up to `limit` of (verification id, question) that a manufacturer or its predecessors have not
    answered, oldest first, after the question `after`, which may be answered."""
    last = verification(state, after) if after else None

    def cursors(member: str) -> Iterator[bytes]:
        owner = organization_owner(member)
        prefix = VERIFICATION_OPEN.prefix_for(owner)
        start = b"" if last is None else VERIFICATION_OPEN.key(owner, last.requested_ms, after)
        return (key[len(prefix) :] for key, _ in state.scan(prefix, start))

    found = []
    asked = (manufacturer, *predecessors(state, manufacturer))
    for cursor in islice(merge(*map(cursors, asked)), limit):
        waiting = cursor[TIME_BYTES:]
        entry = verification(state, waiting)
        assert entry is not None, "the index names questions that exist"
        found.append((waiting, entry))
    return tuple(found)


def _page(
    state: StateReader, prefix: bytes, codec: Codec[T], limit: int, after: bytes
) -> tuple[tuple[bytes, T], ...]:
    """Up to `limit` of (id, entry) of one kind, above the id `after`."""
    found = islice(state.scan(prefix, prefix + after if after else b""), limit)
    return tuple((key[len(prefix) :], codec.decode(raw)) for key, raw in found)
