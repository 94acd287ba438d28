"""What the open recalls ask of a member, by its goods and by its medical records."""

from ledger import queries
from ledger.ids import organization_owner
from ledger.schema.quality import ACKNOWLEDGMENT, RecallEntry
from ledger.state import StateReader, decoded
from node.api.server.calls import Call
from supply_view.answers.progress import Concern
from supply_view.snapshot import Snapshot


class RecallConcerns:
    """Answers for one member and one request. It blocks, so use it inside `Backend.read_goods`."""

    def __init__(self, call: Call, snapshot: Snapshot, state: StateReader, member: str) -> None:
        self._cache = call.api.recalls
        self._snapshot = snapshot
        self._state = state
        self._member = member
        self._predecessors = tuple(queries.predecessors(state, member))
        self._search_records = None
        is_own = member == call.authenticated.member  # Medical records are not common data.
        if is_own and member in call.api.recorded_goods:
            self._search_records = call.api.recorded_goods[member](snapshot, state)

    def of(self, recall: bytes, entry: RecallEntry) -> dict[Concern, list[str]]:
        """Returns the member's concerns in a recall, each with its sorted lots or packs."""
        if entry.closed_ms is not None:
            return {}
        progress = self._cache.progress_of(self._snapshot, recall)
        if progress is None:  # The view has yet to reach the recall's block.
            return {"unclear": list(entry.scope)}
        owner = organization_owner(self._member)
        answer = ACKNOWLEDGMENT.get(decoded(self._state), recall, owner)
        acknowledged_ms = 0 if answer is None else answer.acknowledged_ms
        concerns = progress.concerns(self._member, acknowledged_ms, self._predecessors)
        if self._search_records is None:
            return concerns
        if answer is not None and answer.covered != entry.covered:
            acknowledged_ms = 0  # Older records can name the goods that were added since.
        if concern := self._search_records(progress.reach, acknowledged_ms):
            concerns.setdefault(concern, list(entry.scope))
        return concerns
