"""Routes for privacy officers: their open tasks across all patients, and their staff's accesses."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from client import endpoints
from client.models.paging import Page
from client.models.patients import (
    AccessCountPage,
    ListedAccess,
    ListedChange,
    ListedConsent,
    PendingErasure,
)
from ledger.access import task_queries
from ledger.access.care_relationships import may_know_of
from ledger.access.cases import CURSOR_BYTES, Case, cases_of
from ledger.identity.links import person_of
from ledger.identity.persons import id_in_use
from ledger.ids import owner_of
from ledger.records.erasure_requests import obstacle_of
from ledger.records.legal_holds import holds_on
from ledger.schema.care import HOLD
from ledger.schema.fields import ALWAYS, Period
from ledger.schema.identity_change import CHANGE_CURSOR_BYTES
from ledger.state import EntryReader, ScannedState, StateReader, decoded
from node.api.auth.access import COMMON_DATA, Scope, scoped
from node.api.auth.visibility import own_organization
from node.api.routes.consents import listed_access, listed_consent
from node.api.server.calls import Call
from node.api.server.paging import read_page, read_state
from node.api.server.parameters import LIMIT, MEMBER, NEXT, cursor, number, paginated
from node.api.server.routing import Router
from storage.protocols import StateSnapshot

ROUTES: Final = Router()
COUNTED_MAX: Final = 5_000
"""How many accesses one page of access statistics covers. Later pages count the rest."""
_AUDIT: Final = scoped(Scope.LEDGER_AUDIT)
_DATA_CONTROLLER: Final = scoped(Scope.LEDGER_AUDIT, Scope.LEDGER_READ, Scope.ORGANIZATION_READ)
"""The access rule for listing erasures, identity changes and legal holds, which admits privacy
officers, administrators and services."""
_TIME_MAX: Final = 2**53 - 1
PERIOD: Final = (
    number("from", 0, _TIME_MAX, "the start time, inclusive (UTC milliseconds)", 0),
    number("until", 0, _TIME_MAX, "the end time, exclusive (UTC milliseconds)"),
)
ACCESS_FILTERS: Final = (
    cursor("actor", 16, "list only the accesses of this person or service"),
    *PERIOD,
    cursor("after", 8, NEXT),
)


@ROUTES.get(endpoints.REVIEWS_DUE, _AUDIT, MEMBER, *paginated(40))
async def list_reviews_due(call: Call) -> Page[Any]:
    """Lists the break-glass accesses that an organization must review, most urgent first."""
    return await _page_by_person(call, task_queries.reviews_due, endpoints.REVIEWS_DUE.item)


@ROUTES.get(endpoints.UNREVIEWED, _AUDIT, MEMBER, *paginated(40))
async def list_unreviewed(call: Call) -> Page[Any]:
    """Lists an organization's own break-glass accesses that await review, oldest first."""
    return await _page_by_person(call, task_queries.unreviewed_of, endpoints.UNREVIEWED.item)


@ROUTES.get(endpoints.SIGNED_REQUESTS, _AUDIT, MEMBER, *paginated(40))
async def list_signed_requests(call: Call) -> Page[Any]:
    """Lists the open requests that a hospital's patients signed on paper, most urgent first."""

    def rows(state: StateSnapshot, *arguments: Any) -> Sequence[tuple[Any, ...]]:
        return task_queries.signed_requests(state, *arguments, at_ms=call.next_block_ms(state))

    return await _page_by_person(call, rows, endpoints.SIGNED_REQUESTS.item)


@ROUTES.get(endpoints.TRANSFERS, _AUDIT, MEMBER, *PERIOD, *paginated(56))
async def list_transfers(call: Call) -> Page[ListedConsent]:
    """Lists the transfers that a hospital's clinicians made, oldest first, including ended ones."""
    until_ms = call.arguments["until"]
    period = Period(call.arguments["from"], ALWAYS.end_ms if until_ms is None else until_ms)

    def rows(state: StateSnapshot, *arguments: Any) -> list[tuple[bytes, ListedConsent]]:
        found = task_queries.transfers_from(state, *arguments, period=period)
        return [
            (place, listed_consent(call, state, consent, entry)) for place, consent, entry in found
        ]

    return await _task_page(call, rows, lambda item: item)


@ROUTES.get(endpoints.INCOMING_TRANSFERS, COMMON_DATA, MEMBER, *paginated(56))
async def list_incoming_transfers(call: Call) -> Page[ListedConsent]:
    """Lists the open transfers to an organization, earliest end first. Staff get only those whose
    patient they may know of."""
    caller = call.authenticated

    def rows(state: StateSnapshot, member: str, limit: int, after: bytes) -> list[tuple[Any, ...]]:
        now_ms, found = call.next_block_ms(state), list[tuple[Any, ...]]()
        for place, consent, entry in task_queries.transfers_to(state, member, after, now_ms):
            patient = owner_of(consent)
            if call.may(Scope.LEDGER_READ) or may_know_of(state, caller.principal, patient, now_ms):
                found.append((place, listed_consent(call, state, consent, entry)))
            if len(found) == limit:
                break
        return found

    return await _task_page(call, rows, lambda item: item)


@ROUTES.get(endpoints.OPEN_DISPUTES, _AUDIT, MEMBER, *paginated(48))
async def list_open_disputes(call: Call) -> Page[ListedAccess]:
    """Lists the disputed accesses that an organization must resolve, oldest dispute first."""

    def rows(state: StateReader, member: str, *page: Any) -> list[tuple[bytes, ListedAccess]]:
        found = task_queries.disputes_open(state, member, *page)
        return [
            (place, listed_access(state, access, entry, member=member))
            for place, access, entry in found
        ]

    return await _task_page(call, rows, lambda item: item)


@ROUTES.get(endpoints.STAFF_ACCESSES, _AUDIT, MEMBER, *ACCESS_FILTERS, LIMIT)
async def list_staff_accesses(call: Call) -> Page[ListedAccess]:
    """Lists the accesses by an organization's staff, oldest first."""
    member = await own_organization(call)
    return await read_state(call, lambda state: access_page(state, member, call.arguments))


@ROUTES.get(endpoints.ACCESS_COUNTS, _AUDIT, MEMBER, *ACCESS_FILTERS)
async def count_staff_accesses(call: Call) -> AccessCountPage:
    """Counts an organization's reads and looks, by purpose of use and legal basis."""
    member = await own_organization(call)

    def read(state: StateReader) -> AccessCountPage:
        found, following = _staff_accesses(state, member, COUNTED_MAX, call.arguments)
        complete = task_queries.lists_all_accesses(state, member, call.arguments["from"])
        counts = task_queries.access_counts(state, found, call.arguments["from"])
        return AccessCountPage(counts, following, complete)

    return await read_state(call, read)


@ROUTES.get(endpoints.CASES, _AUDIT, MEMBER, *PERIOD, *paginated(CURSOR_BYTES))
async def list_cases(call: Call) -> Page[Case]:
    """Lists the break-glass accesses, disputes and erasures that began in a given period and
    involve an organization's staff or patients, with their current status."""
    rows = partial(cases_of, from_ms=call.arguments["from"], until_ms=call.arguments["until"])
    return await _task_page(call, rows, lambda case: case)


@ROUTES.get(endpoints.PENDING_ERASURES, _DATA_CONTROLLER, MEMBER, *paginated(40))
async def list_pending_erasures(call: Call) -> Page[PendingErasure]:
    """Lists the unfinished erasures of an organization's patients, oldest first."""

    def rows(state: StateSnapshot, *arguments: Any) -> list[tuple[Any, ...]]:
        view, now_ms = ScannedState(state), call.next_block_ms(state)
        found = task_queries.erasures_open(state, *arguments)
        return [
            (place, part, entry, obstacle_of(view, part, entry, now_ms), _holders(view, part))
            for place, part, entry in found
        ]

    return await _page_by_person(call, rows, PendingErasure)


def _holders(state: EntryReader, part: bytes) -> tuple[str, ...]:
    """Returns the members with a legal hold on an ID that is joined with that of an erasure."""
    person = person_of(state, owner_of(part))
    joined = set(person.ids).difference(person.merged(owner_of(part)))
    holds = (HOLD.get(state, scope.hold) for other in joined for scope in holds_on(state, other))
    return tuple(sorted({hold.organization for hold in holds if hold}))


@ROUTES.get(endpoints.OPEN_CHANGES, _DATA_CONTROLLER, MEMBER, *paginated(CHANGE_CURSOR_BYTES))
async def list_open_identity_changes(call: Call) -> Page[ListedChange]:
    """Lists a hospital's unfinished identity changes, earliest due date first."""
    return await _task_page(call, task_queries.identity_changes_open, ListedChange)


@ROUTES.get(endpoints.ACTIVE_HOLDS, _DATA_CONTROLLER, MEMBER, *paginated(40))
async def list_active_holds(call: Call) -> Page[Any]:
    """Lists the active legal holds on an organization's patients and records, oldest first."""
    return await _page_by_person(call, task_queries.holds_open, endpoints.ACTIVE_HOLDS.item)


def access_page(state: StateReader, member: str, filters: Mapping[str, Any]) -> Page[ListedAccess]:
    """Returns a page of the logged accesses by `member`'s staff that match the query `filters`."""
    view = decoded(state)
    found, following = _staff_accesses(view, member, filters["limit"], filters)
    listed = (listed_access(view, *row, filters["from"]) for row in found.accesses)
    return Page(tuple(listed), following)


def _staff_accesses(
    state: StateReader, member: str, limit: int, filters: Mapping[str, Any]
) -> tuple[task_queries.StaffAccesses, str | None]:
    found = task_queries.staff_accesses(
        state,
        member,
        limit,
        actor=filters["actor"],
        from_ms=filters["from"],
        until_ms=filters["until"],
        first=int.from_bytes(filters["after"]),
    )
    return found, None if found.following is None else found.following.to_bytes(8).hex()


async def _page_by_person[T](
    call: Call, query: Callable[..., Any], item: Callable[..., T]
) -> Page[T]:
    """Like `_task_page`, for rows of a cursor, an ID and more. `item` gets the person last."""

    def rows(state: StateSnapshot, member: str, *page: Any) -> list[tuple[Any, ...]]:
        view, found = decoded(state), query(state, member, *page)
        return [(*row, id_in_use(view, owner_of(row[1]), member)) for row in found]

    return await _task_page(call, rows, item)


async def _task_page[T](call: Call, query: Callable[..., Any], item: Callable[..., T]) -> Page[T]:
    """Returns a page of a privacy officer's open tasks for the organization in the URL. `query`
    reads them from the state, and `item` converts each one for the response."""
    member = await own_organization(call)
    return await read_page(
        call, lambda state, *page: query(state, member, *page), lambda _, *row: item(*row)
    )
