"""Collects what a request's results have left out, and words the warnings about it."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from gateway.core.errors import Locked, ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.outcome import Issue, incomplete
from gateway.index.inbox import NAMED_MAX
from gateway.records.decrypting import Opened
from gateway.repository.errors import to_problem

OTHER_AUTHORS: Final = incomplete(
    "other-authors",
    "this list may lack permitted records that other authors wrote",
    "search by each patient's id, or read their $everything without _since",
)
_UNDECIDED: Final = incomplete(
    "unavailable",
    "some patients' records were not searched because their consents are not evaluated yet",
    "search again; if this persists, read by id and contact the operator",
)
_UNCONFIRMED: Final = incomplete(
    "unavailable",
    "records that need a consent were not searched because no quorum answered",
    "search again later; if this persists, contact the operator",
)
_UNOPENED: Final = incomplete(
    "other-authors",
    "no known patient has these details, or some records were not searched",
    "find the Patient first, then search by their id",
    "http.query",
)
_OVERTAKEN: Final = incomplete(
    "unavailable", "a record may be missing because it was being updated", "search again"
)
_ENDED_PLANS: Final = incomplete(
    "ended-plans",
    "declined and replaced care plans were searched by the status that they had before",
    "search without status or with status=active, and look at each plan's status",
    "http.status",
)
_CHANGED: Final = incomplete(
    "unavailable",
    "the results changed while they were read, so these pages may lack a resource",
    "start again from the first page",
    "http._page",
)


def unchecked_at(members: Iterable[str]) -> Issue:
    """Returns the warning that the inboxes of `members` have an entry about a patient."""
    named = sorted(members)
    text = f"a message about this patient awaits a check at {', '.join(named)}"
    warning = incomplete("unchecked", text, "ask that hospital what it says", "http.query")
    return replace(warning, members=tuple(("unchecked-at", member) for member in named))


def _other_patient(patient: bytes, member: str) -> Issue:
    text = (
        f"{member} shares records of Patient/{patient.hex()}, whose name and birth date fit this "
        "patient; they were not searched"
    )
    fix = "check that this is the same person, and read that patient's $everything for TREAT"
    warning = incomplete("other-patient", text, fix, "http.query")
    return replace(warning, members=(("shared-by", member),), other_patients=(patient,))


def _unidentified(member: str) -> Issue:
    text = f"{member} has shared a patient whose name cannot be read yet, and who may be this one"
    fix = "if this patient came from that hospital, search again later or call it"
    warning = incomplete("unidentified", text, fix, "http.query")
    return replace(warning, members=(("shared-by", member),))


class OmittedRecords:
    """Collects the reasons why a search result may be incomplete, to report them as warnings.

    It lists the records that could not be read, for example because they are corrupt or their
    author's node is down. It also has these flags:

    - `undecided`: some consents have not been evaluated yet.
    - `unconfirmed`: the node may have missed the revocation of a consent.
    - `unopened`: the patient may have records that this gateway has not indexed.
    - `unfetched`: a poll or a list across patients may lack permitted records of other authors.
    - `withheld`: the caller may not read the records under one of a person's linked pseudonyms.
    - `lacks_emergency`: no open emergency covers such a pseudonym.
    - `overtaken`: a record left the index during the request, because it was updated.
    - `ended_plans`: the index has the status of a care plan that has since ended on the ledger.
    - `changed`: earlier pages of the result are out of date.

    `unstored` has some of the inbox's entries about the patients, and `lost` some of those that
    may be about anyone. `flagging` has the other members whose inbox has entries about them.
    `other_patients` maps the pseudonyms that may be the same person to the members who use them.
    `unidentified` has the members who have shared a patient whose details are not known yet.
    """

    def __init__(self) -> None:
        self.undecided = False
        self.unconfirmed = False
        self.unopened = False
        self.unfetched = False
        self.withheld = False
        self.lacks_emergency = False
        self.overtaken = False
        self.ended_plans = False
        self.changed = False
        self.unstored: list[bytes] = []
        self.lost: list[bytes] = []
        self.flagging: set[str] = set()
        self.other_patients: dict[bytes, str] = {}
        self.unidentified: set[str] = set()
        self._errors: dict[bytes, ReadError] = {}

    def __contains__(self, record: bytes) -> bool:
        return record in self._errors

    def keep_opened(
        self, outcomes: Iterable[tuple[bytes, Opened | ReadError]]
    ) -> dict[bytes, Opened]:
        """Returns the decrypted records among `outcomes`, which are (record ID, read result) pairs.
        Remembers the unavailable, corrupt or oversized ones, to warn about them."""
        opened = {}
        for record, outcome in outcomes:
            self._errors.pop(record, None)
            if isinstance(outcome, Opened):
                opened[record] = outcome
            elif isinstance(outcome, Unavailable | Unreadable | TooLarge):
                self._errors[record] = outcome
        return opened

    def raise_if_unavailable(self) -> None:
        """Raises `Unavailable` if an omitted record is only temporarily unavailable."""
        for error in self._errors.values():
            if isinstance(error, Unavailable):
                raise error

    def raise_if_unopened(self, records: Iterable[bytes]) -> None:
        """Raises the error of any omitted one of `records`, unless it is too large to search."""
        for record in records:
            error = self._errors.get(record)
            if error is not None and not isinstance(error, TooLarge):
                raise error

    def check_empty_list(self) -> None:
        """Like `raise_if_unavailable`, for a list without results. A key that was not granted only
        causes a warning, so that another member's outage does not take this one's lists away."""
        for error in self._errors.values():
            if isinstance(error, Unavailable) and not isinstance(error, Locked):
                raise error

    def warnings(self) -> Iterator[Issue]:
        """Yields one warning for each reason why records were omitted."""
        flagged = (
            (self.undecided, _UNDECIDED),
            (self.unconfirmed, _UNCONFIRMED),
            (self.unopened, _UNOPENED),
            (self.unfetched, OTHER_AUTHORS),
            (self.overtaken, _OVERTAKEN),
            (self.ended_plans, _ENDED_PLANS),
            (self.changed, _CHANGED),
        )
        yield from (warning for is_set, warning in flagged if is_set)
        if self.withheld:
            text = "this person has records under a linked id that the reader may not see"
            fix = "ask the patient for access"
            if self.lacks_emergency:
                fix += ", or open an emergency for the id on their card"
            yield incomplete("linked-id", text, fix, "http.query")
        for patient, member in sorted(self.other_patients.items()):
            yield _other_patient(patient, member)
        for member in sorted(self.unidentified):
            yield _unidentified(member)
        if self.unstored or self.lost or self.flagging:
            yield self._about_inbox()
        causes = Counter(to_problem(error).issues[0] for error in self._errors.values())
        for cause, count in causes.items():
            text = f"at least {count} record(s) omitted: {cause.text}"
            yield replace(incomplete("unavailable", text, cause.fix), members=cause.members)

    def _about_inbox(self) -> Issue:
        """Returns one warning for all unchecked messages, however many there are and wherever."""
        elsewhere = unchecked_at(self.flagging)
        if not (self.unstored or self.lost):
            return elsewhere
        reasons = []
        if count := len(self.unstored):
            reasons.append(f"at least {count} message(s) about this patient need a check")
        if self.lost:
            reasons.append("the gateway has lost data, so messages may be missing")
        if self.flagging:
            reasons.append(elsewhere.text)
        fix = "have a clinician open the entries in the web app's inbox, or with medlock inbox show"
        entries = (*self.lost, *self.unstored)[:NAMED_MAX]
        return replace(elsewhere, text="; ".join(reasons), fix=fix, inbox_entries=entries)
