"""Routes that show privacy officers the record reads and identity changes by their own staff. The
gateway adds staff names, and flags unusual reads, such as reading a colleague's record.

A flag is a reason to investigate, not proof. The data behind a flag is never disclosed.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal

from aiohttp import web

from chain.codec import Record
from chain.types import DAY_MS
from client.models.paging import Page
from client.models.patients import ListedAccess, ListedChange
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.text import fold
from gateway.http.app_keys import CHAIN, RESOURCES, STAFF_NAMES
from gateway.index.record_index import RecordIndex
from ledger.access import task_queries
from ledger.identity.links import person_of
from ledger.ids import organization_owner, owner_of
from ledger.schema.identity_change import CHANGE_CURSOR_BYTES
from ledger.state import StateReader, decoded
from node.api.auth.access import Scope, scoped
from node.api.routes.privacy import ACCESS_FILTERS, PERIOD, access_page
from node.api.server.calls import Call
from node.api.server.paging import read_page, read_state
from node.api.server.parameters import LIMIT, paginated
from node.api.server.problems import Problem
from node.api.server.routing import Router, responds_with

Flag = Literal["no_encounter", "colleague", "same_family_name"]

ENCOUNTER_MARGIN_MS: Final = 30 * DAY_MS
"""A clinician's read is flagged unless it is within this time of an encounter with the patient."""
ACCESS_ROUTES: Final = Router()


class AccessFlags:
    """Flags suspicious record reads. `staff` lists all staff names. Its methods are blocking."""

    def __init__(self, record_index: RecordIndex, staff: Iterable[str]) -> None:
        self._record_index = record_index
        self._staff = tuple(_words(name) for name in staff)

    def of(self, pseudonyms: Sequence[bytes], reader: str | None, at_ms: int) -> Iterator[Flag]:
        """Yields the reasons why a read at `at_ms` by the staff member named `reader` looks
        suspicious. `pseudonyms` are all of the patient's pseudonyms."""
        if not any(
            start - ENCOUNTER_MARGIN_MS <= at_ms < end + ENCOUNTER_MARGIN_MS
            for encounter in self._record_index.own_entries(pseudonyms, "Encounter")
            for start, end in encounter.dates.get("date", ())
        ):
            yield "no_encounter"
        patients = self._record_index.own_entries(pseudonyms, "Patient")
        families, given = _names(patients, "family"), _names(patients, "given")
        if any(_has_one(name, families) and _has_one(name, given) for name in self._staff):
            yield "colleague"
        if reader is not None and _has_one(_words(reader), families):
            yield "same_family_name"


def _names(patients: Iterable[Entry], parameter: str) -> list[frozenset[str]]:
    found = (_words(name) for patient in patients for name in patient.strings.get(parameter, ()))
    return [words for words in found if words]


def _words(name: str) -> frozenset[str]:
    return frozenset(re.findall(r"\w+", fold(name)))


def _has_one(name: frozenset[str], parts: Iterable[frozenset[str]]) -> bool:
    return any(part <= name for part in parts)


class FlaggedAccess(Record, frozen=True):
    """A logged access with the reader's `name`, if known. Only reads by clinicians have `flags`:
    `no_encounter` (no encounter with the patient within 30 days), `colleague` (the patient has the
    name of a staff member) and `same_family_name` (reader and patient share a family name).
    `only_details` is true if a clinician read nothing but Patients, as a search by name does."""

    logged: ListedAccess
    name: str | None
    flags: tuple[Flag, ...]
    only_details: bool = False


class NamedChange(ListedChange, frozen=True):
    """An identity change, with the `name` of the staff member who proposed it, if known."""

    name: str | None


@ACCESS_ROUTES.route(
    "GET /v1/gateway/accesses",
    scoped(Scope.LEDGER_AUDIT),
    responds_with(Page[FlaggedAccess]),
    *ACCESS_FILTERS,
    LIMIT,
    problems=(503,),
)
async def list_flagged_accesses(call: Call) -> web.Response:
    """Lists record accesses by this organization's staff, with names and anomaly flags."""
    member = own_organization(call)
    await call.request.app[RESOURCES].index_status.wait_until_current()

    def read(state: StateReader) -> Page[FlaggedAccess]:
        view, names = decoded(state), call.request.app[STAFF_NAMES].current()
        store = call.request.app[RESOURCES]
        flags = AccessFlags(store.record_index, names.values())

        def flagged(access: ListedAccess) -> FlaggedAccess:
            name = names.get(access.entry.actor)
            if access.entry.user is not None:
                name = call.request.app[STAFF_NAMES].reader_of(access.entry)
            if access.reader.kind != "clinician":
                return FlaggedAccess(access, name, ())
            person = person_of(view, owner_of(access.id)).ids
            reasons = tuple(flags.of(person, name, access.logged_ms))
            records = access.entry.records
            only_details = bool(records) and all(map(store.persons.entry, records))
            return FlaggedAccess(access, name, reasons, only_details)

        found = access_page(view, member, call.arguments)
        return Page(tuple(map(flagged, found.items)), found.next)

    return call.reply(await read_state(call, read))


@ACCESS_ROUTES.route(
    "GET /v1/gateway/identity-changes",
    scoped(Scope.LEDGER_AUDIT),
    responds_with(Page[NamedChange]),
    *PERIOD,
    *paginated(CHANGE_CURSOR_BYTES),
)
async def list_named_changes(call: Call) -> web.Response:
    """Lists the identity changes that this organization's staff proposed, oldest first.

    These are patients' first keys, key recoveries, merges, separations and joins.
    """
    owner = organization_owner(own_organization(call))
    names = await call.backend.in_thread(call.request.app[STAFF_NAMES].current)
    from_ms, until_ms = call.arguments["from"], call.arguments["until"]
    found = await read_page(
        call,
        lambda state, limit, after: task_queries.identity_changes(
            state, owner, limit, after, from_ms=from_ms, until_ms=until_ms
        ),
        lambda _, change, entry: NamedChange(change, entry, names.get(entry.proposer.principal)),
    )
    return call.reply(found)


def own_organization(call: Call) -> str:
    """Returns the gateway's organization. Raises `Problem` (403) if the caller is from another."""
    member = call.request.app[CHAIN].member
    if call.authenticated.member != member:
        raise Problem(
            403,
            "auth.organization",
            "names are visible only to the organization's own privacy officers",
            fix=f"send this request to the node of {call.authenticated.member}",
        )
    return member
