"""Questions with which a clinician finds a person at other hospitals, and who can be found."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.fields import ItemId, Purpose
from ledger.schema.table import Table, binary, terminated, uint32, uint64

SERVICES_ASK_FROM: Final = 3
"""The rules version that adds a question's `user`, without which no service can ask."""
ASKED_MAX: Final = 32
"""How many members one question can ask."""
ASKED_ROUTINELY_MAX: Final = 3
"""How many members a question can ask outside an emergency."""
HITS_MAX: Final = 4
ANSWER_MS_MAX: Final = 60_000
"""How long a question can be answered, if it is not closed earlier."""

Grade = Literal["certain", "probable", "possible"]
AskedMembers = Annotated[tuple[MemberId, ...], Meta(min_length=1, max_length=ASKED_MAX)]


class Hit(Record, frozen=True):
    """A patient who may be the person in a question. A hit links nothing and permits nothing."""

    patient: PrincipalId
    grade: Grade


Hits = Annotated[tuple[Hit, ...], Meta(max_length=HITS_MAX)]


class DiscoverySet(Record, frozen=True, tag="discovery.set"):
    """Turns finding patients on or off for a member, or hides or unhides a patient. `owner` is the
    member's owner id or the patient's id. Members start off, and patients findable.

    Sender: for a member, its administrator. To hide a patient: the patient, a proxy who may
    consent, or a clinician, administrator, auditor or gateway of the patient's hospital. To unhide:
    the patient or, if they have no keys, an auditor of that hospital with a wallet.
    """

    owner: PrincipalId
    findable: bool


class DiscoveryAsk(Record, frozen=True, tag="discovery.ask"):
    """Asks `members` whether they know the person whom `note`, which is sealed to them, describes.

    `actor` is the clinician or service that asks. `purpose` is TREAT, for up to three members, or
    ETREAT. A service can ask only for TREAT, and `user` stands for the person for whom it does.

    Sender: the gateway of the actor's organization.
    """

    question: ItemId
    actor: PrincipalId
    purpose: Purpose
    members: AskedMembers
    note: Hash
    user: PrincipalId | None = None


class DiscoveryAnswer(Record, frozen=True, tag="discovery.answer"):
    """Answers a question within a minute. Each hit is logged as an access by the question's
    actor. Hits are sorted by patient, and if there are several, all are only `possible`.

    Sender: the gateway of a member that was asked, once.
    """

    question: ItemId
    hits: Hits


class DiscoveryClose(Record, frozen=True, tag="discovery.close"):
    """Ends a question, and erases its note.

    Sender: the gateway of the organization that asked.
    """

    question: ItemId


DiscoveryAction: TypeAlias = DiscoverySet | DiscoveryAsk | DiscoveryAnswer | DiscoveryClose


class FindableEntry(Record, frozen=True):
    """The latest `discovery.set` for a member or a patient."""

    findable: bool
    set_by: PrincipalId
    set_ms: Milliseconds


class MemberAnswer(Record, frozen=True):
    """One member's answer to a question."""

    member: MemberId
    hits: Hits


class QuestionEntry(Record, frozen=True):
    """A question that the gateway `signer` asked for `actor`, and the answers so far. `note` is
    erased once `closed_ms` is set. `user` stands for the person for whom a service asked."""

    organization: MemberId
    actor: PrincipalId
    signer: PrincipalId
    purpose: Purpose
    members: AskedMembers
    note: Hash
    asked_ms: Milliseconds
    answers: Annotated[tuple[MemberAnswer, ...], Meta(max_length=ASKED_MAX)] = ()
    closed_ms: Milliseconds | None = None
    user: PrincipalId | None = None

    @property
    def missing(self) -> tuple[str, ...]:
        """The members that were asked and have not answered."""
        answered = {answer.member for answer in self.answers}
        return tuple(member for member in self.members if member not in answered)

    def is_open(self, at_ms: int) -> bool:
        """Returns True if an answer still counts at block time `at_ms`."""
        return self.closed_ms is None and at_ms < self.asked_ms + ANSWER_MS_MAX


class ListedQuestionEntry(Record, frozen=True):
    """An index entry that points to a question."""

    question: ItemId


class QuestionCountEntry(Record, frozen=True):
    """How many questions a clinician or an organization asked for one purpose on one day."""

    asked: Unsigned


FINDABLE: Final = Table("findable/", FindableEntry, binary("owner"))
"""The members that have turned finding patients on or off, and the patients who are hidden."""
QUESTION: Final = Table("question/", QuestionEntry, binary("question"))
"""Questions to other hospitals, and their answers."""
QUESTION_OPEN: Final = Table(
    "question-open/", ListedQuestionEntry, binary("organization") + binary("question")
)
"""The questions whose notes are not erased yet, by the organization that asked."""
QUESTION_HISTORY: Final = Table(
    "question-history/", ListedQuestionEntry, uint64("time") + binary("question")
)
"""All questions, by time."""
QUESTION_COUNT: Final = Table(
    "question-count/",
    QuestionCountEntry,
    binary("asker") + uint32("day") + terminated("purpose"),
)
"""Questions by UTC day since 1970. The asker is a clinician, or the organization as a whole."""
