"""Records that the caller may see, but that do not open.

Any member can write such a record, and any author's node can be down. Neither may hide the rest of
a patient's records, and neither may pass for "there is nothing".
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from gateway.errors import ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.http import errors
from gateway.fhir.model.outcome import Issue
from gateway.records.reading import Opened


class OmittedRecords:
    """Those of one search. `undecided`: see `visibility.RowFilter.incomplete`."""

    def __init__(self) -> None:
        self.undecided = False
        self._refusals: dict[bytes, ReadError] = {}

    def __contains__(self, record: bytes) -> bool:
        return record in self._refusals

    def sift(self, outcomes: Iterable[tuple[bytes, Opened | ReadError]]) -> dict[bytes, Opened]:
        """Returns the records that opened, and notes those that should have."""
        opened = {}
        for record, outcome in outcomes:
            self._refusals.pop(record, None)
            if isinstance(outcome, Opened):
                opened[record] = outcome
            elif isinstance(outcome, Unavailable | Unreadable | TooLarge):
                self._refusals[record] = outcome
        return opened

    def raise_if_unavailable(self) -> None:
        """Raises `Unavailable` if a record may open later. For answers that would be empty."""
        for refusal in self._refusals.values():
            if isinstance(refusal, Unavailable):
                raise refusal

    def warnings(self) -> Iterator[Issue]:
        """One for each cause."""
        if self.undecided:
            text = "some patient's records were not searched: their consents are not evaluated"
            fix = "search again; if this lasts, read by id and tell the operator"
            yield Issue("incomplete", "search.incomplete", text, ("http.request",), fix, "warning")
        causes = Counter(errors.to_problem(each).issues[0] for each in self._refusals.values())
        for cause, count in causes.items():
            text = f"records left out: {count}; {cause.text}"
            yield Issue(
                "incomplete", "search.incomplete", text, ("http.request",), cause.fix, "warning"
            )
