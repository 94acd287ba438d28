"""Routes that say who can be found at other hospitals, and which questions were asked."""

from typing import Final

from client import endpoints
from client.models.discovery import DiscoveryMembers, Findable, ListedQuestion
from client.models.paging import Page
from ledger.access.hiding import hiding_of, members_on
from ledger.authority import organization_of
from ledger.ids import OWNER_BYTES, TIME_BYTES, organization_owner
from ledger.queries import principal
from ledger.schema.discovery import FINDABLE, QUESTION, QUESTION_HISTORY
from ledger.schema.table import time_bytes
from ledger.state import EntryReader, StateReader, decoded
from node.api.auth.access import PATIENT_DATA, Scope, scoped
from node.api.auth.visibility import check_owner
from node.api.routes.privacy import PERIOD
from node.api.server.calls import Call
from node.api.server.paging import read_page, read_state
from node.api.server.parameters import PATIENT, paginated
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Router

ROUTES: Final = Router()


@ROUTES.get(endpoints.FINDABLE, PATIENT_DATA, PATIENT)
async def get_findable(call: Call) -> Findable:
    """Says whether other hospitals can find a patient by name or number."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, "consent")

    def read(state: StateReader) -> Findable:
        entry = principal(state, owner)
        if entry is None or entry.kind != "patient":
            raise not_found("owner", "path.owner")
        hiding = hiding_of(decoded(state), owner)
        if hiding is None:
            return Findable(True)
        return Findable(False, hiding.set_by, hiding.set_ms)

    return await read_state(call, read)


@ROUTES.get(endpoints.DISCOVERY_MEMBERS, scoped(Scope.LEDGER_COMMON, Scope.RECORDS_READ))
async def get_discovery_members(call: Call) -> DiscoveryMembers:
    """Lists the members that can ask each other for a patient."""
    return DiscoveryMembers(await read_state(call, members_on))


@ROUTES.get(
    endpoints.QUESTIONS, scoped(Scope.LEDGER_AUDIT), *PERIOD, *paginated(TIME_BYTES + OWNER_BYTES)
)
async def list_questions(call: Call) -> Page[ListedQuestion]:
    """Lists the questions with which any member's clinicians searched for a patient, oldest first.

    The caller must work for a regulator, or for a member that takes part or once did.
    """
    member = call.authenticated.member
    if not await read_state(call, lambda state: _may_oversee(decoded(state), member)):
        raise Problem(
            403,
            "auth.organization",
            "the organization has never taken part in finding patients, and is not a regulator",
            fix="ask a privacy officer of a hospital that takes part, or of a regulator",
        )
    start, until_ms = time_bytes(call.arguments["from"]), call.arguments["until"]

    def rows(state: StateReader, limit: int, after: bytes) -> list[tuple[bytes, ListedQuestion]]:
        page = QUESTION_HISTORY.page(state, b"", limit, max(after, start))
        found = [(cursor, _listed(decoded(state), entry.question)) for cursor, entry in page]
        return [row for row in found if until_ms is None or row[1].asked_ms < until_ms]

    return await read_page(call, rows, lambda _, question: question)


def _may_oversee(state: EntryReader, member: str) -> bool:
    has_taken_part = FINDABLE.get(state, organization_owner(member)) is not None
    return has_taken_part or organization_of(state, member).role == "regulator"


def _listed(state: EntryReader, question: bytes) -> ListedQuestion:
    entry = QUESTION.get(state, question)
    assert entry is not None, "an indexed question is missing from the state"
    return ListedQuestion(
        id=question,
        asked_ms=entry.asked_ms,
        organization=entry.organization,
        clinician=entry.actor,
        purpose=entry.purpose,
        members=entry.members,
        missing=entry.missing,
        hits=sum(len(answer.hits) for answer in entry.answers),
        user=entry.user,
    )
