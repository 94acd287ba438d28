"""Files the goods that have open *inquiries*, so that alerts can start from a member's own goods.

An inquiry is a suspect report, an excursion, a quarantine, a claim or a contradiction. A lot has a
contradiction if a member has given out more of it by lot than it has left. An inquiry's goods are
filed under the members that it names, and under a lot that their custodian must have too. Moving
goods therefore changes nothing here, unless they have no lot. Only alerts read the index, and they
check each inquiry that they find.
"""

from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import CONTAINER, ITEM, NumberEntry
from ledger.schema.quality import FILING, INQUIRY, INQUIRY_MEMBERS_MAX, FilingEntry, InquiryKind
from ledger.schema.supply_fields import LOT_NAME_MAX
from ledger.state import EntryReader, Overlay
from ledger.supply.naming import ANY_GOODS, gtin_of, is_class, wider_class

CONTRADICTION_MS: Final = 30 * DAY_MS
"""For how long a contradiction in an item's history is shown."""
_CONTRADICTION: Final = "contradiction/"


def contradiction_kinds(at_ms: int) -> tuple[InquiryKind, InquiryKind]:
    """Returns the kind of the contradictions found at a time, and that of the period before."""
    period = at_ms // CONTRADICTION_MS
    return f"{_CONTRADICTION}{period}", f"{_CONTRADICTION}{period - 1}"


def concerns_past_holders(kind: InquiryKind) -> bool:
    """Returns True for an inquiry about a possible copy, which may have been used or passed on."""
    return kind == "dispute" or kind.startswith(_CONTRADICTION)


def concerns_regulators(kind: InquiryKind) -> bool:
    return kind in {"claim", "suspect", "excursion"} or concerns_past_holders(kind)


def has_inquiry(state: EntryReader, name: str, *kinds: InquiryKind) -> bool:
    known = FILING.get(state, name)
    return known is not None and any(it in kinds for it in known.kinds)


def open_inquiry(state: Overlay, kind: InquiryKind, name: str, *members: str) -> None:
    """Notes that an item, lot or product has an inquiry which concerns its custodians, its
    manufacturer and `members`. Among those, `ANY_GOODS` stands for all members."""
    known = FILING.get(state, name) or FilingEntry((), _subject(state, name), ())
    # A new contradiction leads to the item's earlier ones too.
    kept = [
        it
        for it in known.kinds
        if not (it.startswith(_CONTRADICTION) and kind.startswith(_CONTRADICTION))
    ]
    kinds, named = sorted({*kept, kind}), tuple(dict.fromkeys((*known.members, *members)))
    _save(state, name, FilingEntry(tuple(kinds), known.subject, named[:INQUIRY_MEMBERS_MAX]))
    for member in named[INQUIRY_MEMBERS_MAX:]:
        INQUIRY.put(state, kind, member, name, entry=NumberEntry(0))


def close_inquiries(state: Overlay, kind: InquiryKind, name: str) -> None:
    """Notes that an item, lot or product has no more inquiries of one kind."""
    if known := FILING.get(state, name):
        _save(state, name, replace(known, kinds=tuple([it for it in known.kinds if it != kind])))


def refile(state: Overlay, item: str, lot: str | None = None) -> None:
    """Updates the index after a change of an item's first lot inside, for its new `lot`, or after
    a move of an item that has no lot."""
    if known := FILING.get(state, item):
        _save(state, item, replace(known, subject=_subject(state, item, lot)))


def held_by(member: str) -> str:
    """Returns the name under which a member's items are filed if they have no lot."""
    return f"held/{member}"


def _subject(state: Overlay, name: str, lot: str | None = None) -> str:
    if is_class(name):
        return name[:LOT_NAME_MAX]  # Only a lot that does not exist has a longer name.
    if (container := CONTAINER.get(state, name)) and container.first_lot:
        return container.first_lot
    if (entry := ITEM.get(state, name)) is None:
        return wider_class(name) if gtin_of(name) else held_by("")
    # Its holder can change without a write while it is packed or in transit.
    is_at_rest = entry.packed is None and entry.shipment is None
    return lot or entry.lot or (held_by(entry.custodian) if is_at_rest else ANY_GOODS)


def _save(state: Overlay, name: str, entry: FilingEntry) -> None:
    if (known := FILING.get(state, name)) == entry:
        return
    FILING.put(state, name, entry=entry if entry.kinds else None)
    before, after = _rows(known) if known else set(), _rows(entry)
    for row in sorted(before ^ after):
        INQUIRY.put(state, *row, name, entry=NumberEntry(0) if row in after else None)


def _rows(entry: FilingEntry) -> set[tuple[InquiryKind, str]]:
    return {(kind, it) for kind in entry.kinds for it in (entry.subject, *entry.members)}
