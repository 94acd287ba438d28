"""Counts the serialized packs that a member gave by lot, without naming them.

One pack can be reported twice, as dispensed and later as administered, and each time with or
without its serial number. The reports are therefore put in event time order, and an administration
uses a pack that is on a ward if it can. All quantities are in millionths of a pack.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import astuple

from ledger.schema.stock import DOSE_LINES_MAX, DoseLine, Doses, UnnamedEntry
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.usage import PIECE

NO_DOSES: Final = UnnamedEntry(Doses(0, 0, 0, 0, 0, 0), ())


def doses_of(opening: Doses, lines: Iterable[DoseLine]) -> Doses:
    """Returns the totals after `lines`."""
    issued, added, ward, named_ward, sold, matched = astuple(opening)
    for line in lines:
        issued += line.dispensed + line.sold
        ward += line.dispensed
        named_ward += line.named_dispensed
        sold += line.sold + line.named_sold + min(ward, 0) + min(named_ward, 0)
        # If a pack turns up that was neither on a ward nor sold, a matched dose was another pack.
        refuted = min(max(-sold, 0), matched)
        ward, named_ward, sold = max(ward, 0), max(named_ward, 0), max(sold, 0)
        # A pack that was still active can have been dispensed only by lot.
        drawn = max(min(ward, line.administered + line.named_administered), 0)
        named_drawn = max(min(named_ward, line.administered - drawn), 0)
        ward, named_ward = ward - drawn, named_ward - named_drawn
        matched += drawn + named_drawn - refuted
        added += line.administered + line.consumed
    return Doses(*map(_bounded, (issued, added, ward, named_ward, sold, matched)))


def given_by_lot(entry: UnnamedEntry) -> int:
    """Returns how many whole packs have left the stock although their serial numbers are active."""
    doses = doses_of(entry.opening, entry.lines)
    return max(doses.issued + doses.added - doses.matched, 0) // PIECE


def with_doses(entry: UnnamedEntry, new: DoseLine) -> UnnamedEntry:
    """Returns `entry` with the reports in `new`, added to any that have the same time."""
    by_time = {each.at_ms: each for each in entry.lines}
    old = by_time.get(new.at_ms, DoseLine(new.at_ms))
    pairs = zip(astuple(old)[1:], astuple(new)[1:], strict=True)
    by_time[new.at_ms] = DoseLine(new.at_ms, *[_bounded(sum(each)) for each in pairs])
    lines = tuple([by_time[at_ms] for at_ms in sorted(by_time)])
    return UnnamedEntry(doses_of(entry.opening, lines[:-DOSE_LINES_MAX]), lines[-DOSE_LINES_MAX:])


def is_too_late(entry: UnnamedEntry, new: DoseLine) -> bool:
    """Returns True if `new` may precede reports that are no longer kept, and the order matters."""
    if len(entry.lines) < DOSE_LINES_MAX or new.at_ms >= entry.lines[0].at_ms:
        return False
    old, lines = entry.opening, (new, *entry.lines)
    total = doses_of(old, lines)
    is_given = old.added or any(it.administered or it.named_administered for it in lines)
    is_dispensed = total.ward or total.named_ward or total.matched
    return bool((total.issued or total.added) and is_given and is_dispensed)


def _bounded(count: int) -> int:
    """Keeps a sum from overflowing, because no rule limits what a member reports by lot."""
    return max(min(count, LOT_MILLIONTHS_MAX), -LOT_MILLIONTHS_MAX)
