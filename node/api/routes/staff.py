"""The route that lists the people, devices and services of an organization."""

from typing import Final

from aiohttp import web

from chain.codec import Record
from chain.types import PrincipalId, PrincipalKind
from ledger import queries
from ledger.state import StateReader
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.limits import RECORDS_PAGE_MAX
from node.api.server.paging import or_404, page, read_state
from node.api.server.parameters import cursor, member, number
from node.api.server.routing import Route, responds_with


class StaffDocument(Record, frozen=True):
    """A principal whose keys are `leased` signs in with the organization's identity provider."""

    id: PrincipalId
    kind: PrincipalKind
    leased: bool


class StaffPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    staff: tuple[StaffDocument, ...]
    next: str | None


async def staff(call: Call) -> web.Response:
    """Those of its card, and those who were enrolled since."""
    wanted: str = call.arguments["member"]
    found = await read_state(call, lambda state: queries.organization(state, wanted))
    or_404(found, "organization", "path.member")

    def rows(state: StateReader, limit: int, after: bytes) -> list[tuple[bytes, str, bool]]:
        ids = queries.staff_of(state, wanted, limit, after)
        found = [(each, queries.principal(state, each)) for each in ids]
        return [(each, entry.kind, entry.leased) for each, entry in found if entry is not None]

    return call.reply(StaffPage(*await page(call, rows, StaffDocument)))


STAFF_ROUTE: Final = Route(
    "GET",
    "/v1/organizations/{member}/staff",
    "listStaff",
    "The people, devices and services of an organization",
    staff,
    scoped(Scope.LEDGER_READ),
    responds_with(StaffPage),
    (
        member("the organization"),
        cursor("after", 16, "`next` of the page before"),
        number("limit", 1, RECORDS_PAGE_MAX, "entries on a page", 50),
    ),
    problems=(404,),
)
