"""Rules for asking other hospitals whether they know a person, and for their answers."""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.access.accesses import write_access
from ledger.access.decision import TREATMENT
from ledger.access.hiding import is_on, may_name
from ledger.ids import access_id, owner_of
from ledger.records.scopes import set_tombstone
from ledger.request import Request, is_blocked
from ledger.schema.care import TOMBSTONE, TombstoneEntry
from ledger.schema.consent import AccessEntry
from ledger.schema.discovery import (
    ASKED_ROUTINELY_MAX,
    QUESTION,
    QUESTION_COUNT,
    QUESTION_HISTORY,
    QUESTION_OPEN,
    DiscoveryAnswer,
    DiscoveryAsk,
    DiscoveryClose,
    ListedQuestionEntry,
    MemberAnswer,
    QuestionCountEntry,
    QuestionEntry,
)
from ledger.schema.fields import Purpose
from ledger.schema.identity import PRINCIPAL
from ledger.state import EntryReader

CLINICIAN_SHARES: Final = 10
"""One clinician may ask this fraction of the organization's questions."""


def ask(request: Request, action: DiscoveryAsk) -> None:
    """Records a question to other members, within the day's limits."""
    state, now_ms = request.state, request.block.timestamp_ms
    check_asker(state, request.member, action.actor, action.purpose, action.user)
    if action.purpose == "TREAT" and len(action.members) > ASKED_ROUTINELY_MAX:
        raise Rejected("discovery.too_many_members", "members")
    for index, member in enumerate(action.members):
        if member == request.member or not is_on(state, member):
            raise Rejected("discovery.not_askable", f"members[{index}]")
    if QUESTION.get(state, action.question) is not None:
        raise Rejected("discovery.exists", "question")
    limit = request.parameters.discoveries_max
    # A service asks for many people, so only its member's limit applies to it.
    is_clinician = action.user is None
    if is_clinician and _count(request, action.actor, action.purpose) > limit // CLINICIAN_SHARES:
        raise Rejected("discovery.share_used", "question")
    if _count(request, request.author, action.purpose) > limit:
        raise Rejected("discovery.too_many", "question")
    entry = QuestionEntry(
        request.member,
        action.actor,
        request.sender,
        action.purpose,
        action.members,
        action.note,
        now_ms,
        user=action.user,
    )
    QUESTION.put(state, action.question, entry=entry)
    listed = ListedQuestionEntry(action.question)
    QUESTION_OPEN.put(state, request.author, action.question, entry=listed)
    QUESTION_HISTORY.put(state, now_ms, action.question, entry=listed)


def check_asker(
    state: EntryReader, member: str, actor: bytes, purpose: Purpose, user: bytes | None
) -> None:
    """Raises `Rejected` unless `actor` may ask other members on behalf of `member`. A service must
    name the `user` for whom it asks, and a clinician must not."""
    staff = PRINCIPAL.get(state, actor)
    kind = "clinician" if user is None else "service"
    if staff is None or staff.kind != kind or staff.organization != member:
        raise Rejected("discovery.not_clinician", "actor")
    if is_blocked(state, staff):
        raise Rejected("access.reader_suspended", "actor")
    if not is_on(state, member):
        raise Rejected("discovery.off", "question")
    if purpose not in TREATMENT:
        raise Rejected("discovery.wrong_purpose", "purpose")
    if kind == "service" and (purpose != "TREAT" or not staff.has_purpose(purpose)):
        raise Rejected("discovery.wrong_purpose", "purpose")


def _count(request: Request, asker: bytes, purpose: str) -> int:
    """Counts a question, and returns the day's total. Each purpose has its own, so that routine
    searches cannot use up what an emergency needs."""
    key = QUESTION_COUNT.key(asker, request.block.timestamp_ms // DAY_MS, purpose)
    earlier = request.state.read(key, QUESTION_COUNT) or QuestionCountEntry(0)
    request.state.write(key, QUESTION_COUNT, QuestionCountEntry(earlier.asked + 1))
    return earlier.asked + 1


def answer(request: Request, action: DiscoveryAnswer) -> None:
    """Records a member's answer, and logs each hit as an access by whoever asked."""
    state, now_ms = request.state, request.block.timestamp_ms
    question = _read(request, action.question)
    if request.member not in question.missing:
        raise Rejected("discovery.not_awaited", "question")
    if not question.is_open(now_ms):
        raise Rejected("discovery.closed", "question")
    if not is_on(state, request.member):
        raise Rejected("discovery.off", "question")
    # Without contents, the access lets no one be granted a key.
    access = AccessEntry(
        actor=question.actor,
        organization=question.organization,
        signer=question.signer,
        contents=(),
        records=(),
        purpose=question.purpose,
        basis="discovery",
        cited=None,
        deferred=None,
        user=question.user,
    )
    for index, logged in enumerate(hit_accesses(action, now_ms)):
        if not may_name(state, question, request.member, owner_of(logged), now_ms):
            raise Rejected("discovery.not_findable", f"hits[{index}].patient")
        write_access(request, logged, access, "question")
    answers = (*question.answers, MemberAnswer(request.member, action.hits))
    QUESTION.put(state, action.question, entry=replace(question, answers=answers))


def hit_accesses(action: DiscoveryAnswer, timestamp_ms: int) -> tuple[bytes, ...]:
    """Returns the ids of the accesses that an answer logs in a block with this timestamp."""
    return tuple(access_id(hit.patient + action.question, timestamp_ms) for hit in action.hits)


def close(request: Request, action: DiscoveryClose) -> None:
    """Ends a question, and makes every node delete its note."""
    state = request.state
    question = _read(request, action.question)
    if request.member != question.organization:
        raise Rejected("discovery.not_asker", "question")
    if question.closed_ms is not None:
        raise Rejected("discovery.closed", "question")
    closed = replace(question, closed_ms=request.block.timestamp_ms)
    QUESTION.put(state, action.question, entry=closed)
    QUESTION_OPEN.put(state, request.author, action.question, entry=None)
    if TOMBSTONE.get(state, question.note) is None:
        set_tombstone(request, question.note, TombstoneEntry(request.author + action.question))


def _read(request: Request, question: bytes) -> QuestionEntry:
    entry = QUESTION.get(request.state, question)
    if entry is None:
        raise Rejected("discovery.unknown", "question")
    return entry
