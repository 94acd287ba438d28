"""Queries about what consensus keeps of the supply chain. The supply view answers all others.

Pages are in key order: `limit` is the page size, and `after` the last element of the previous page.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ledger.ids import OWNER_BYTES, organization_owner
from ledger.queries import organizations
from ledger.schema.goods import (
    EVENT,
    EVENT_NUMBER,
    PRODUCT,
    PRODUCT_SHARE,
    EventEntry,
    ProductEntry,
    ShareEntry,
)
from ledger.schema.quality import (
    ACKNOWLEDGMENT,
    QUARANTINE,
    RECALL,
    RECALL_COVERED,
    SUSPECT,
    SUSPECT_REPORT,
    VERIFICATION,
    VERIFICATION_OPEN,
    AcknowledgmentEntry,
    CoveredEntry,
    QuarantineEntry,
    RecallEntry,
    SuspectEntry,
    VerificationEntry,
)
from ledger.state import StateReader, decoded
from ledger.supply.levels import recalled_levels
from ledger.supply.naming import gtin_of, packaging_levels, product_name
from ledger.supply.products import party_at
from ledger.supply.suspects import times_cleared

_TIME_BYTES: Final = 8


class Quarantine(NamedTuple):
    """A quarantine, with the goods that it applies to."""

    subject: str
    entry: QuarantineEntry


class Suspect(NamedTuple):
    """A suspect report. It is `open` until its goods are found genuine."""

    report: bytes
    entry: SuspectEntry
    open: bool


def product(state: StateReader, gtin: str) -> ProductEntry | None:
    return PRODUCT.get(decoded(state), gtin)


def product_shares(state: StateReader, gtin: str) -> tuple[tuple[bytes, ShareEntry], ...]:
    """Returns (organization's binary ID, encrypted key) for each organization that was given the
    secret key with which a product's serial numbers are hashed."""
    return tuple(PRODUCT_SHARE.scan(state, gtin.encode()))


def organization_at(state: StateReader, gln: str) -> str | None:
    """Returns the organization that has a valid registration of a Global Location Number."""
    entry = party_at(decoded(state), gln)
    if entry is None:
        return None
    return entry.organization


def event(state: StateReader, number: int) -> EventEntry | None:
    return EVENT.get(decoded(state), number)


def event_number(
    state: StateReader, event: bytes, organization: str, *, binding: bool
) -> int | None:
    """Returns the number of the organization's event with the ledger key `event`, or None.
    `binding` selects the accepted event or the recording, as both can exist."""
    entry = EVENT_NUMBER.get(decoded(state), event, organization_owner(organization), binding)
    if entry is None:
        return None
    return entry.number


def recording_number(state: StateReader, entry: EventEntry) -> int | None:
    """Returns the number of the recording that an event replaces, or else that has its key."""
    return event_number(state, entry.replaces or entry.event, entry.organization, binding=False)


def is_replaced(state: StateReader, entry: EventEntry) -> bool:
    """Returns True if `entry` is the recording of an event that has also been accepted."""
    if entry.binding:
        return False
    number = event_number(state, entry.event, entry.organization, binding=True)
    if number is None:
        return False
    accepted = event(state, number)
    return accepted is not None and accepted.facts == entry.facts


def recall(state: StateReader, recall: bytes) -> RecallEntry | None:
    return RECALL.get(decoded(state), recall)


def recalls(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, RecallEntry], ...]:
    """Returns a page of (id, recall) pairs, including closed and lifted ones."""
    return RECALL.page(state, b"", limit, after)


def covered(state: StateReader, recall: bytes) -> Iterator[CoveredEntry]:
    """Yields the goods that a recall names, in the order of their addition. One from rules version
    1 also lists packaging levels, and derived lots with their `source`. Goods can repeat."""
    for _, entry in RECALL_COVERED.scan(state, recall):
        yield entry


def recalls_naming(state: StateReader, names: Iterable[str]) -> list[tuple[bytes, RecallEntry]]:
    """Returns the unlifted recalls that name any of these packs, lots or products, or their
    products, at any packaging level. A pack's name does not say its lot, so pass both.

    This reads every recall, misses most derived goods, and includes each importer's recall
    whoever took in the goods. Use it only while the supply view is unavailable.
    """
    wanted = _covering_names(state, names)
    found = []
    for recall_id, entry in RECALL.scan(state):
        if not entry.lifted and any(row.item_class in wanted for row in covered(state, recall_id)):
            found.append((recall_id, entry))
    return found


def _covering_names(state: StateReader, names: Iterable[str]) -> set[str]:
    """Returns the names whose recall would cover any of `names`."""
    goods = []
    for name in names:
        goods.append(name)
        if gtin := gtin_of(name):
            goods.append(product_name(gtin))
    reader = decoded(state)
    found = set()
    for name in goods:
        for level in packaging_levels(name):
            if name in recalled_levels(reader, level):
                found.add(level)
    return found


def acknowledgments(
    state: StateReader, recall: bytes
) -> tuple[tuple[str, AcknowledgmentEntry | None], ...]:
    """Returns (organization id, its response to a recall or None) pairs, sorted by id. Former
    members are included, so that patients who got recalled goods from them are not overlooked."""
    reader = decoded(state)
    return tuple(
        (member.id, ACKNOWLEDGMENT.get(reader, recall, organization_owner(member.id)))
        for member in organizations(state)
    )


def quarantines(state: StateReader, subject: str | None = None) -> Iterator[Quarantine]:
    """Yields the quarantines of one lot or product, or else all. Those of items are listed only if
    rules version 1 placed them."""
    prefix = QUARANTINE.prefix
    if subject is not None:
        prefix = QUARANTINE.prefix_for(subject)
    for key, raw in state.scan(prefix):
        name = key[len(QUARANTINE.prefix) : -OWNER_BYTES - 1]
        yield Quarantine(name.decode("ascii"), QUARANTINE.decode(raw))


def suspect(state: StateReader, report: bytes) -> Suspect | None:
    entry = SUSPECT.get(decoded(state), report)
    if entry is None:
        return None
    return _suspect(state, report, entry)


def suspects(state: StateReader, limit: int, after: bytes = b"") -> tuple[Suspect, ...]:
    """Returns a page of suspect reports, including closed ones."""
    page = SUSPECT.page(state, b"", limit, after)
    return tuple(_suspect(state, report, entry) for report, entry in page)


def open_reports(state: StateReader, item: str) -> Iterator[Suspect]:
    """Yields the open suspect reports about an item, lot or product."""
    reader = decoded(state)
    prefix = SUSPECT_REPORT.prefix_for(item, times_cleared(reader, item))
    for key, _ in state.scan(prefix):
        found = suspect(reader, key[len(prefix) :])
        assert found is not None, "an indexed report is missing from the state"
        yield found


def _suspect(state: StateReader, report: bytes, entry: SuspectEntry) -> Suspect:
    is_open = entry.cleared == times_cleared(decoded(state), entry.item)
    return Suspect(report, entry, is_open)


def verification(state: StateReader, verification: bytes) -> VerificationEntry | None:
    return VERIFICATION.get(decoded(state), verification)


def open_verifications(
    state: StateReader, member: str
) -> Iterator[tuple[bytes, VerificationEntry]]:
    """Yields (id, request) for the unanswered requests to `member`, oldest first. Those to a former
    member stay under its name."""
    for key, _ in VERIFICATION_OPEN.scan(state, organization_owner(member)):
        request_id = key[_TIME_BYTES:]
        entry = verification(state, request_id)
        assert entry is not None, "an indexed request is missing from the state"
        yield request_id, entry
