"""The shapes of the answers that only the routes for privacy officers give."""

from chain.codec import Record
from ledger.access.cases import Case
from ledger.access.task_queries import AccessCount
from ledger.schema.care import ErasureEntry
from ledger.schema.fields import CaseId


class OpenErasure(Record, frozen=True):
    """An erasure that waits for approval, or for its next step. While it is `held`, a legal hold
    prevents its approval."""

    id: CaseId
    erasure: ErasureEntry
    held: bool


class OpenErasurePage(Record, frozen=True):
    """`next` is what to pass as `after`, null on the last page."""

    erasures: tuple[OpenErasure, ...]
    next: str | None


class CasePage(Record, frozen=True):
    """`next` is what to pass as `after`, null on the last page."""

    cases: tuple[Case, ...]
    next: str | None


class AccessCountPage(Record, frozen=True):
    """Each page counts a part of the accesses: add up all pages. `complete` is false if the period
    begins before the oldest access that the ledger still lists by organization."""

    counts: tuple[AccessCount, ...]
    complete: bool
    next: str | None
