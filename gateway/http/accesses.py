"""What the own staff has read, for privacy officers, with what only the gateway knows: who the
readers are, and what is unusual."""

from typing import Final

from aiohttp import web

from chain.codec import Record
from gateway.http.app_key import gateway_of
from gateway.records.access_flags import AccessFlags, Flag
from ledger.ids import owner_of
from ledger.persons import same_person
from ledger.state import StateReader, decoded
from node.api.access import Scope, scoped
from node.api.calls import Call
from node.api.documents import AccessDocument
from node.api.duty_reads import access_page
from node.api.duty_routes import STAFF_ACCESS_PARAMETERS
from node.api.paging import ask
from node.api.problems import Problem
from node.api.routing import Route, answers


class FlaggedAccess(Record, frozen=True):
    """An access with its reader's `name`, if the organisation knows it. Only what people read has
    `flags`: the organisation has `no_encounter` with the patient within 30 days; the patient has
    the name of a `colleague`; reader and patient have the `same_family_name`."""

    logged: AccessDocument
    name: str | None
    flags: tuple[Flag, ...]


class FlaggedAccessPage(Record, frozen=True):
    """`next` is what to pass as `after`, null on the last page."""

    accesses: tuple[FlaggedAccess, ...]
    next: str | None


async def accesses(call: Call) -> web.Response:
    """What the staff of the gateway's organisation has read, oldest first."""
    gateway = gateway_of(call)
    member = gateway.submitter.member
    if call.authenticated.member != member:
        raise Problem(
            403,
            "auth.organization",
            "only its own privacy officers see the names of an organisation's staff",
            fix=f"ask the node of {call.authenticated.member}",
        )
    await gateway.indexed()

    def read(state: StateReader) -> FlaggedAccessPage:
        view, names = decoded(state), gateway.staff_names.current()
        flags = AccessFlags(gateway.catalogue, names.values())

        def flagged(each: AccessDocument) -> FlaggedAccess:
            name = names.get(each.access.actor)
            if each.reader.kind != "clinician":
                return FlaggedAccess(each, name, ())
            person = same_person(view, owner_of(each.id))
            return FlaggedAccess(each, name, tuple(flags.of(person, name, each.logged_ms)))

        page = access_page(view, member, call.arguments)
        return FlaggedAccessPage(tuple(map(flagged, page.accesses)), page.next)

    return call.reply(await ask(call, read))


ACCESS_ROUTES: Final = (
    Route(
        "GET",
        "/v1/gateway/accesses",
        "listFlaggedAccesses",
        "What the own staff has read, with their names and with what is unusual, oldest first",
        accesses,
        scoped(Scope.LEDGER_AUDIT),
        answers(FlaggedAccessPage),
        STAFF_ACCESS_PARAMETERS,
        problems=(503,),
    ),
)
