"""Queries about recalls, quarantines, excursions, suspect items and verifications.

Pages are in key order. For the goods that a recall covers, see `ledger.supply.queries.recalled`.
"""

from itertools import islice
from typing import NamedTuple

from ledger.ids import OWNER_BYTES, organization_owner
from ledger.queries import organizations
from ledger.schema.goods import EVENT, SupplyCapture
from ledger.schema.quality import (
    ACKNOWLEDGMENT,
    EXCURSION,
    QUARANTINE,
    RECALL,
    SUSPECT,
    VERIFICATION,
    AcknowledgmentEntry,
    ExcursionEntry,
    QuarantineEntry,
    RecallEntry,
    SuspectEntry,
    VerificationEntry,
)
from ledger.state import StateReader, decoded
from ledger.supply.custody import container_of, custody_of, item_of, product_of
from ledger.supply.naming import names_in
from ledger.supply.quality.cold_chain import limits_of
from ledger.supply.quality.suspects import is_open
from ledger.supply.queries.items import event_number


class Quarantine(NamedTuple):
    """An active quarantine, with the item, lot or product that it applies to."""

    subject: str
    entry: QuarantineEntry


class Suspect(NamedTuple):
    """A suspect report. It is `open` until the manufacturer finds the item genuine."""

    report: bytes
    entry: SuspectEntry
    open: bool


def recall(state: StateReader, recall: bytes) -> RecallEntry | None:
    return RECALL.get(decoded(state), recall)


def recalls(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, RecallEntry], ...]:
    """Returns a page of (id, recall) pairs with ids greater than `after`, including closed ones."""
    return RECALL.page(state, b"", limit, after)


def acknowledgments(
    state: StateReader, recall: bytes
) -> tuple[tuple[str, AcknowledgmentEntry | None], ...]:
    """Returns (organization id, recall acknowledgment or None) pairs, sorted by id. Former members
    are included, so that patients who got recalled goods from them are not overlooked."""
    view = decoded(state)
    return tuple(
        (each.id, ACKNOWLEDGMENT.get(view, recall, organization_owner(each.id)))
        for each in organizations(state)
    )


def quarantines(
    state: StateReader, limit: int, after: tuple[str, str] = ("", "")
) -> tuple[Quarantine, ...]:
    """Returns a page of active quarantines, after the (quarantined goods, member) pair `after`."""
    subject, organization = after
    start = QUARANTINE.key(subject, organization_owner(organization)) if subject else b""
    found = islice(state.scan(QUARANTINE.prefix, start), limit)
    return tuple(Quarantine(_subject_of(key), QUARANTINE.decode(raw)) for key, raw in found)


def _subject_of(key: bytes) -> str:
    """Extracts the quarantined item, lot or product from a `quarantine/` state key."""
    return key[len(QUARANTINE.prefix) : -OWNER_BYTES - 1].decode("ascii")


def temperature_range(state: StateReader, name: str) -> tuple[int, int] | None:
    """Returns the (lowest, highest) permitted temperature of an item and its contents, or of a lot,
    in millidegrees Celsius. Returns None if there are no limits."""
    view = decoded(state)
    if (entry := item_of(view, name)) is not None:
        limits = limits_of(view, entry, container_of(view, name) if entry.contains else None)
        return None if limits is None else (limits.low_mc, limits.high_mc)
    product = product_of(view, name)
    return None if product is None else product.range_mc


def excursion(state: StateReader, item: str) -> ExcursionEntry | None:
    """Returns an item's latest temperature excursion, with any manufacturer's decision, or None."""
    return EXCURSION.get(decoded(state), item)


def excursions(
    state: StateReader, limit: int, after: str = ""
) -> tuple[tuple[str, ExcursionEntry], ...]:
    """Returns up to `limit` (item, latest excursion) pairs, sorted, after the item `after`."""
    found = EXCURSION.page(state, b"", limit, after.encode("ascii"))
    return tuple((item.decode("ascii"), entry) for item, entry in found)


def excursions_of_event(
    state: StateReader, action: SupplyCapture, organization: str
) -> tuple[str, ...]:
    """If an organization's event revealed a temperature excursion, returns those of its items and
    their containers that have one. If they have been repacked since, returns all of its goods."""
    view, number = decoded(state), event_number(state, action.event, organization, binding=True)
    entry = None if number is None else EVENT.get(view, number)
    if entry is None or not entry.excursion:
        return ()
    named = [*filter(None, [action.parent]), *names_in(action.items)]
    around = [it for item in named if (found := custody_of(view, item)) for it in found.containers]
    held = [it for it in dict.fromkeys(named + around) if EXCURSION.get(view, it)]
    return tuple(held or named + [each.item_class for each in action.quantities])


def suspect(state: StateReader, report: bytes) -> Suspect | None:
    entry = SUSPECT.get(decoded(state), report)
    return None if entry is None else _suspect(state, report, entry)


def suspects(state: StateReader, limit: int, after: bytes = b"") -> tuple[Suspect, ...]:
    """Returns up to `limit` suspect reports, sorted by id."""
    found = SUSPECT.page(state, b"", limit, after)
    return tuple(_suspect(state, report, entry) for report, entry in found)


def _suspect(state: StateReader, report: bytes, entry: SuspectEntry) -> Suspect:
    return Suspect(report, entry, is_open(decoded(state), entry))


def verification(state: StateReader, verification: bytes) -> VerificationEntry | None:
    return VERIFICATION.get(decoded(state), verification)
