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
    """The records that the caller may see but that failed to open during one search.

    Any member can write an unreadable record, and any author's node can be down. Neither may hide
    the patient's other records or look like an empty result. `undecided` mirrors
    `RowFilter.incomplete`.
    """

    def __init__(self) -> None:
        self.undecided = False
        self._refusals: dict[bytes, ReadError] = {}

    def __contains__(self, record: bytes) -> bool:
        return record in self._refusals

    def sift(self, outcomes: Iterable[tuple[bytes, Opened | ReadError]]) -> dict[bytes, Opened]:
        """Returns the records that opened, and remembers those that should have but did not."""
        opened = {}
        for record, outcome in outcomes:
            self._refusals.pop(record, None)
            if isinstance(outcome, Opened):
                opened[record] = outcome
            elif isinstance(outcome, Unavailable | Unreadable | TooLarge):
                self._refusals[record] = outcome
        return opened

    def raise_if_unavailable(self) -> None:
        """Raises `Unavailable` if a record may open later. Call this instead of returning
        nothing."""
        for refusal in self._refusals.values():
            if isinstance(refusal, Unavailable):
                raise refusal

    def warnings(self) -> Iterator[Issue]:
        """Yields one warning for each reason why records were omitted."""
        if self.undecided:
            text = (
                "some patients' records were not searched because their consents are not "
                "evaluated yet"
            )
            fix = "search again; if this persists, read by id and contact the operator"
            yield Issue("incomplete", "search.incomplete", text, ("http.request",), fix, "warning")
        causes = Counter(errors.to_problem(each).issues[0] for each in self._refusals.values())
        for cause, count in causes.items():
            text = f"{count} record(s) omitted: {cause.text}"
            yield Issue(
                "incomplete", "search.incomplete", text, ("http.request",), cause.fix, "warning"
            )
