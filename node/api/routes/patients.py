"""Routes for a patient's access requests, proxies, emergencies, care plans, erasures, legal holds
and identity changes."""

from collections.abc import Callable, Iterator
from itertools import starmap
from typing import Any, Final, get_args

from client import endpoints
from client.models.paging import Page
from client.models.patients import (
    Appointment,
    Counterpart,
    IdentityStatus,
    LinkedId,
    LinkStatus,
    ListedAppointment,
    ListedChange,
    ListedErasure,
    MemberAttestation,
)
from ledger.access import patient_queries
from ledger.access.consents import revokers
from ledger.access.patient_queries import (
    appointments_of,
    attestations,
    erasure_parts,
    is_erasure_complete,
    status_of,
)
from ledger.access.task_queries import identity_changes
from ledger.authority import PRIVACY_OFFICER_KINDS, treats_patients
from ledger.identity import key_changes
from ledger.identity.changes import may_object
from ledger.identity.links import category_pairs, person_of
from ledger.identity.persons import survivor
from ledger.identity.proxies import check_registered
from ledger.ids import organization_owner, owner_of
from ledger.records import careplans
from ledger.records.erasure_requests import home_of, obstacle_of
from ledger.schema.care import CARE_PLAN, EMERGENCY, GOAL_REPORT, HOLD, CarePlanEntry
from ledger.schema.consent import ACCESS_REQUEST, APPOINTMENT
from ledger.schema.fields import Permission
from ledger.schema.identity import PROXY_KINDS
from ledger.schema.identity_change import (
    CHANGE_CURSOR_BYTES,
    IDENTITY_CHANGE,
    OBJECTION,
    ChangeKind,
)
from ledger.schema.table import Table
from ledger.state import EntryReader, ScannedState, StateReader, decoded
from ledger.succession import acting_for
from node.api.auth.access import PATIENT_DATA, Scope
from node.api.auth.visibility import (
    check_owner,
    confirm_appointment,
    is_or_acts_for,
    may_see,
    only_author,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state, to_page
from node.api.server.parameters import AFTER_VERSION, LIMIT, PATIENT, identifier, paginated
from node.api.server.problems import not_found
from node.api.server.routing import Router
from storage.protocols import StateSnapshot

ROUTES: Final = Router()
_PLAN_ID: Final = identifier("id", 32, "the care plan's ID")
_BY_CASE: Final = (PATIENT, *paginated(32))


async def _patient_page[T](
    call: Call, table: Table[Any, *tuple[Any, ...]], item: Callable[..., T], permission: Permission
) -> Page[T]:
    """Returns a page of the entries in `table` for the patient in the URL, each converted by
    `item`. A caller who is the patient's proxy needs `permission` or permission to read."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, permission)
    return await read_page(call, lambda state, *page: table.page(state, owner, *page), item)


@ROUTES.get(endpoints.REQUESTS, PATIENT_DATA, *_BY_CASE)
async def list_access_requests(call: Call) -> Page[Any]:
    """Lists the requests for access to a patient's records, with the patient's responses.

    Staff who may not see the patient get only the requests of their own organization.
    """
    owner, caller = call.arguments["owner"], call.authenticated
    if caller.kind in PROXY_KINDS or await may_see(call, owner, "consent"):
        return await _patient_page(call, ACCESS_REQUEST, endpoints.REQUESTS.item, "consent")
    own = await read_page(
        call,
        lambda state, *page: ACCESS_REQUEST.page(state, owner, *page),
        endpoints.REQUESTS.item,
        lambda row: row[1].organization == caller.member,
    )
    if not (own.items or own.next or call.arguments["after"]):
        raise not_found("owner", "path.owner")
    return own


@ROUTES.get(endpoints.EMERGENCIES, PATIENT_DATA, *_BY_CASE)
async def list_emergencies(call: Call) -> Page[Any]:
    """Lists the break-glass accesses to a patient's records, with their reviews."""
    return await _patient_page(call, EMERGENCY, endpoints.EMERGENCIES.item, "consent")


@ROUTES.get(endpoints.HOLDS, PATIENT_DATA, *_BY_CASE)
async def list_holds(call: Call) -> Page[Any]:
    """Lists the legal holds on a patient's ID and those merged with it, including lifted ones."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, "erasure")

    def rows(state: StateReader, limit: int, after: bytes) -> list[tuple[Any, ...]]:
        merged = sorted(person_of(decoded(state), owner).merged(owner))
        return [row for merged_id in merged for row in HOLD.page(state, merged_id, limit, after)][
            :limit
        ]

    return await read_page(call, rows, endpoints.HOLDS.item)


@ROUTES.get(endpoints.PROXIES, PATIENT_DATA, PATIENT, *paginated(16))
async def list_proxies(call: Call) -> Page[ListedAppointment]:
    """Lists a patient's proxies, including those whose appointment has ended."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, "consent")
    rows = _appointment_rows(call, lambda state, *page: APPOINTMENT.page(state, owner, *page))

    def named(state: StateSnapshot, limit: int, after: bytes) -> Iterator[tuple[Any, ...]]:
        for row in rows(state, limit, after):
            known = patient_queries.reader(state, owner, row[0])
            yield *row, known and known.note

    return await read_page(call, lambda *page: list(named(*page)), ListedAppointment)


def _appointment_rows(call: Call, query: Callable[..., Any]) -> Callable[..., list[Any]]:
    """Returns a query that adds the status to each (ID, appointment) that `query` finds."""

    def rows(state: StateSnapshot, limit: int, after: bytes) -> list[Any]:
        at_ms = call.next_block_ms(state)
        return [(key, entry, status_of(entry, at_ms)) for key, entry in query(state, limit, after)]

    return rows


@ROUTES.get(
    endpoints.APPOINTMENTS, PATIENT_DATA, identifier("id", 16, "the proxy's ID"), *paginated(16)
)
async def list_appointments(call: Call) -> Page[Appointment]:
    """Lists the patients for whom a person is or was a proxy."""
    proxy = call.arguments["id"]
    # This list links patients to each other, so permission to see one of them is not enough.
    if proxy != call.authenticated.principal and not call.may(Scope.LEDGER_READ):
        raise not_found("principal", "path.id")
    rows = _appointment_rows(call, lambda state, *page: appointments_of(state, proxy, *page))
    return await read_page(call, rows, Appointment)


@ROUTES.get(endpoints.CARE_PLANS, PATIENT_DATA, *_BY_CASE)
async def list_care_plans(call: Call) -> Page[Any]:
    """Lists the current versions of a patient's care plans, with the patient's responses."""
    owner = call.arguments["owner"]
    author = await only_author(call, owner, "care")
    return await read_page(
        call,
        lambda state, *page: [
            (plan, _plan_now(call, state, entry))
            for plan, entry in CARE_PLAN.page(state, owner, *page)
        ],
        endpoints.CARE_PLANS.item,
        (lambda row: organization_owner(row[1].organization) == author) if author else None,
    )


def _plan_now(call: Call, state: StateSnapshot, entry: CarePlanEntry) -> CarePlanEntry:
    return careplans.as_of(decoded(state), entry, call.next_block_ms(state))


async def _check_plan(call: Call, plan: bytes) -> None:
    found = await read_state(call, lambda state: CARE_PLAN.get(decoded(state), plan))
    if found is None or not await may_see(
        call, owner_of(plan), "care", author=organization_owner(found.organization)
    ):
        raise not_found("careplan", "path.id")


@ROUTES.get(endpoints.PLAN_VERSIONS, PATIENT_DATA, _PLAN_ID, AFTER_VERSION, LIMIT)
async def list_plan_versions(call: Call) -> Page[CarePlanEntry]:
    """Lists the versions of a care plan, oldest first, with the patient's responses."""
    plan, limit, after = (call.arguments[name] for name in ("id", "limit", "after"))
    await _check_plan(call, plan)
    found = await read_state(
        call,
        lambda state: [
            _plan_now(call, state, version)
            for version in patient_queries.care_plan_versions(state, plan, limit + 1, after)
        ],
    )
    return to_page(found, limit, lambda entry: entry.version)


@ROUTES.get(endpoints.GOAL_REPORTS, PATIENT_DATA, _PLAN_ID, *paginated(16))
async def list_goal_reports(call: Call) -> Page[Any]:
    """Lists the progress reports on a care plan's goals."""
    plan, item = call.arguments["id"], endpoints.GOAL_REPORTS.item
    await _check_plan(call, plan)
    return await read_page(call, lambda state, *page: GOAL_REPORT.page(state, plan, *page), item)


@ROUTES.get(endpoints.ERASURES, PATIENT_DATA, *_BY_CASE)
async def list_erasures(call: Call) -> Page[ListedErasure]:
    """Lists the parts of a patient's erasure requests, and the members that have attested to each.

    A request has a part for each of the person's IDs, and more if some records must be kept.
    """
    owner = call.arguments["owner"]
    await check_owner(call, owner, "erasure")

    def rows(state: StateSnapshot, limit: int, after: bytes) -> list[tuple[Any, ...]]:
        view, now_ms = ScannedState(state), call.next_block_ms(state)
        parts = erasure_parts(state, owner, limit, after)
        requests = {entry.request for _, entry in parts}
        complete = {request: is_erasure_complete(state, request, owner) for request in requests}
        return [
            (
                part,
                entry,
                tuple(starmap(MemberAttestation, attestations(state, part))),
                acting_for(view, home := home_of(view, part)) or home,
                obstacle_of(view, part, entry, now_ms),
                complete[entry.request],
            )
            for part, entry in parts
        ]

    return await read_page(call, rows, ListedErasure)


@ROUTES.get(endpoints.IDENTITY, PATIENT_DATA, PATIENT)
async def get_identity(call: Call) -> IdentityStatus:
    """Returns the IDs that are linked to a patient's ID, and when its keys last changed.

    Records, consents and accesses are listed by ID. To cover the person, also request the lists of
    each linked ID whose status is `governed`.
    """
    owner = call.arguments["owner"]
    if call.authenticated.kind not in PROXY_KINDS or not await is_or_acts_for(call, owner):
        await check_owner(call, owner, "consent")

    def read(state: StateSnapshot) -> IdentityStatus:
        view = decoded(state)
        changed_ms = key_changes.changed_ms(view, owner) or None
        linked = tuple(linked_ids(view, owner, call.next_block_ms(state)))
        return IdentityStatus(changed_ms, linked, is_retired=survivor(view, owner) != owner)

    return await read_state(call, read)


def linked_ids(state: EntryReader, owner: bytes, at_ms: int) -> Iterator[LinkedId]:
    """Yields the other IDs that `owner` covers at `at_ms`, and the card that it is joined to."""
    person = person_of(state, owner)
    card = () if (own := person.join(owner)) is None else (own.other,)
    for linked_id in (*person.covered(owner)[1:], *card):
        right, join = person.authority(owner, linked_id), person.join(linked_id)
        status: LinkStatus = "other_card"
        if right is not None and right.from_ms <= at_ms:
            status = "governed"
        elif right is not None or linked_id in person.merged(owner):
            status = "waiting"
        elif join is not None and join.other == owner:
            status = "lapsed"
        yield LinkedId(
            linked_id,
            check_registered(state, linked_id, "owner").organization,
            status,
            right.others_ms if right and right.from_ms <= at_ms < right.others_ms else None,
            owner in revokers(state, linked_id, at_ms),
            tuple(Counterpart(*pair) for pair in category_pairs(state, owner, linked_id).items()),
            is_retired=person.survivor(linked_id) != linked_id,
        )


@ROUTES.get(endpoints.IDENTITY_CHANGES, PATIENT_DATA, PATIENT, *paginated(CHANGE_CURSOR_BYTES))
async def list_identity_changes(call: Call) -> Page[ListedChange]:
    """Lists a patient's first keys, key recoveries, merges, separations and joins, oldest first.

    The caller must be allowed to see the patient's consents, or be a proxy appointed as guardian.
    If someone has objected to a change, the privacy officers of any organization that treats
    patients may also see the list.
    """
    owner = call.arguments["owner"]
    if not await _may_see_changes(call, owner):
        raise not_found("owner", "path.owner")
    return await read_page(
        call,
        lambda state, *page: identity_changes(state, owner, *page),
        lambda _, *row: ListedChange(*row),
    )


@ROUTES.get(endpoints.IDENTITY_CHANGE, PATIENT_DATA, identifier("id", 32, "the change's ID"))
async def get_identity_change(call: Call) -> ListedChange:
    """Returns one identity change, such as a key recovery or a merge of two patients.

    The caller must have proposed the change, or be allowed to list the identity changes of a
    patient whom it concerns.
    """
    change = call.arguments["id"]
    found = await read_state(call, lambda state: IDENTITY_CHANGE.get(decoded(state), change))
    entry = or_404(found, "change", "path.id")
    # Try the caller's own ID first, because it is the only one that needs no quorum.
    for patient in sorted(entry.patients, key=lambda named: named != call.authenticated.principal):
        is_proposer = entry.proposer.principal == call.authenticated.principal
        if is_proposer or await _may_see_changes(call, patient):
            return ListedChange(change, entry)
    raise not_found("change", "path.id")


async def _may_see_changes(call: Call, patient: bytes) -> bool:
    caller = call.authenticated
    if caller.kind in PROXY_KINDS:
        await confirm_appointment(call, patient)

    def is_involved(state: StateSnapshot) -> bool:
        view = decoded(state)
        return may_object(view, patient, caller.principal, call.next_block_ms(state)) or (
            caller.kind in PRIVACY_OFFICER_KINDS
            and treats_patients(view, caller.member)
            and any(OBJECTION.get(view, patient, kind) for kind in get_args(ChangeKind))
        )

    return await read_state(call, is_involved) or await may_see(call, patient, "consent")
