"""Rules for reporting goods as counterfeit, stolen, diverted or tampered with.

Any organization can report any goods, even unknown ones. A report stays open until they are found
genuine (`ledger.supply.verifications`). The supply view decides whether it holds them.
"""

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import HELD_SUSPECT, NumberEntry
from ledger.schema.quality import (
    SUSPECT,
    SUSPECT_REPORT,
    SUSPICION,
    SuspectEntry,
    SuspectReport,
    SuspicionEntry,
)
from ledger.state import EntryReader
from ledger.supply.products import flag_product
from ledger.supply.roles import manufacturer_of


def report(request: Request, action: SuspectReport) -> None:
    """Records a suspect report."""
    if SUSPECT.get(request.state, action.report) is not None:
        raise Rejected("suspect.exists", "report")
    save_report(request, action)


def save_report(request: Request, action: SuspectReport) -> None:
    """Stores an open report by the sender's organization."""
    state, item = request.state, action.item
    cleared = times_cleared(state, item)
    now_ms = request.block.timestamp_ms
    entry = SuspectEntry(request.member, item, action.reason, now_ms, cleared, action.note)
    SUSPECT.put(state, action.report, entry=entry)
    SUSPECT_REPORT.put(state, item, cleared, action.report, entry=NumberEntry(0))
    if request.member == manufacturer_of(state, item) or is_regulator(request):
        flag_product(state, item, HELD_SUSPECT, is_set=True)


def clear(request: Request, item: str) -> None:
    """Records that goods are genuine, which closes all of their reports with one write."""
    entry = SuspicionEntry(times_cleared(request.state, item) + 1, request.block.timestamp_ms)
    SUSPICION.put(request.state, item, entry=entry)
    flag_product(request.state, item, HELD_SUSPECT, is_set=False)


def times_cleared(state: EntryReader, item: str) -> int:
    """Returns how often goods were found genuine."""
    entry = SUSPICION.get(state, item)
    if entry is None:
        return 0
    return entry.cleared
