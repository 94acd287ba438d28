"""What the open recalls ask of a member, by its goods and by its medical records."""

from ledger import queries
from ledger.ids import organization_owner
from ledger.schema.quality import ACKNOWLEDGMENT, AcknowledgmentEntry, RecallEntry
from ledger.state import StateReader, decoded
from ledger.supply.recalls import has_unanswered_match
from node.api.server.calls import Call
from supply.view.answers.progress import Concern, Progress
from supply.view.snapshot import Snapshot


def answered_until_ms(entry: RecallEntry, answer: AcknowledgmentEntry | None) -> int:
    """Returns the time before which `answer` covers a member's medical records. After a recall is
    extended it covers none, because older records can name the added goods."""
    if answer is None or answer.covered != entry.covered:
        return 0
    return answer.acknowledged_ms


class RecallConcerns:
    """Answers for one member and one request. It blocks, so use it inside `Backend.read_goods`."""

    def __init__(self, call: Call, snapshot: Snapshot, state: StateReader, member: str) -> None:
        self._cache = call.api.recalls
        self._snapshot = snapshot
        self._entries = decoded(state)
        self._member = member
        self._owner = organization_owner(member)
        self._predecessors = tuple(queries.predecessors(state, member))
        self._search_records = None
        self._is_own = member == call.authenticated.member  # Medical records are not common data.
        if self._is_own and member in call.api.recorded_goods:
            self._search_records = call.api.recorded_goods[member](snapshot, state)

    def of(self, recall: bytes, entry: RecallEntry) -> dict[Concern, list[str]]:
        """Returns the member's concerns in a recall, each with its sorted lots or packs."""
        if entry.closed_ms is not None:
            return {}
        progress = self._cache.progress_of(self._snapshot, recall)
        if progress is None:  # The view has yet to reach the recall's block.
            return {"unclear": list(entry.scope)}
        answer = ACKNOWLEDGMENT.get(self._entries, recall, self._owner)
        concerns = self._by_events(progress, answer)
        if concern := self._by_records(recall, entry, progress, answer):
            concerns.setdefault(concern, list(entry.scope))
        return concerns

    def is_awaited(self, recall: bytes, entry: RecallEntry, progress: Progress) -> bool:
        """Returns whether a recall waits for the member's first answer, or for another one."""
        if entry.closed_ms is not None:
            return False
        answer = ACKNOWLEDGMENT.get(self._entries, recall, self._owner)
        concerns = self._by_events(progress, answer)
        if answer is None:
            has_had_goods = self._member in progress.members
            may_be_missed = self._is_own and progress.reach.is_cut
            is_open = bool(concerns) or has_had_goods or may_be_missed
        elif answer.covered != entry.covered:
            is_open = bool(concerns)
        else:  # An answer reports the stock, so only later recipients are open.
            is_open = "dispensed" in concerns or "exported" in concerns
        return is_open or self._by_records(recall, entry, progress, answer) is not None

    def _by_events(
        self, progress: Progress, answer: AcknowledgmentEntry | None
    ) -> dict[Concern, list[str]]:
        acknowledged_ms = 0 if answer is None else answer.acknowledged_ms
        return progress.concerns(self._member, acknowledged_ms, self._predecessors)

    def _by_records(
        self,
        recall: bytes,
        entry: RecallEntry,
        progress: Progress,
        answer: AcknowledgmentEntry | None,
    ) -> Concern | None:
        if self._search_records is not None:
            concern = self._search_records(progress.reach, answered_until_ms(entry, answer))
            if concern is not None:
                return concern
        # This counts at the member's own node too, which must know that the others wait for it.
        if has_unanswered_match(self._entries, recall, self._owner):
            return "unclear"
        if answer is not None and answer.incomplete:
            return "unclear"
        return None
