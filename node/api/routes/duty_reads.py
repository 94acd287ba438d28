"""What a privacy officer has to do, and what the staff of their organization has read, without
naming a patient."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, TypeVar

from aiohttp import web

from ledger import queries
from ledger.access import task_queries
from ledger.access.cases import cases_of
from ledger.records.erasures import is_on_hold
from ledger.state import StateReader, decoded
from node.api.routes.consent_reads import access_document
from node.api.routes.documents import (
    AccessPage,
    EmergencyDocument,
    EmergencyPage,
    HoldDocument,
    HoldPage,
)
from node.api.routes.duty_documents import AccessCountPage, CasePage, OpenErasure, OpenErasurePage
from node.api.server.calls import Call
from node.api.server.paging import or_404, page, read_state
from node.api.server.problems import Problem

T = TypeVar("T")
Query = Callable[[StateReader, str, int, bytes], tuple[Any, ...]]

COUNTED_MAX: Final = 5_000
"""Accesses that one page counts."""


async def reviews(call: Call) -> web.Response:
    """The emergencies that an organization has to review, by deadline."""
    return call.reply(EmergencyPage(*await _page(call, task_queries.reviews_due, _emergency)))


async def unreviewed(call: Call) -> web.Response:
    """The emergencies that an organization has opened and nobody has reviewed."""
    return call.reply(EmergencyPage(*await _page(call, task_queries.unreviewed_of, _emergency)))


async def disputes(call: Call) -> web.Response:
    """The disputes that an organization has to answer, oldest first."""

    def read(state: StateReader, member: str, limit: int, after: bytes) -> tuple[Any, ...]:
        found = task_queries.disputes_open(state, member, limit, after)
        return tuple(
            (each.cursor, access_document(state, each.access, each.entry)) for each in found
        )

    return call.reply(AccessPage(*await _page(call, read, lambda _, document: document)))


async def accesses(call: Call) -> web.Response:
    """What the staff of an organization has read, oldest first."""
    member = await _own_organization(call)
    return call.reply(
        await read_state(call, lambda state: access_page(state, member, call.arguments))
    )


def access_page(state: StateReader, member: str, given: Mapping[str, Any]) -> AccessPage:
    """The accesses by the staff of `member` that the arguments of a call ask for."""
    view = decoded(state)
    found = _staff_accesses(view, member, given["limit"], given)
    return AccessPage(tuple(access_document(view, *each) for each in found.accesses), _next(found))


async def access_counts(call: Call) -> web.Response:
    """How much the staff of an organization has read, by purpose and basis."""
    member = await _own_organization(call)

    def read(state: StateReader) -> AccessCountPage:
        found = _staff_accesses(state, member, COUNTED_MAX, call.arguments)
        complete = task_queries.lists_all_accesses(state, member, call.arguments["from"])
        return AccessCountPage(task_queries.access_counts(found), complete, _next(found))

    return call.reply(await read_state(call, read))


async def erasures(call: Call) -> web.Response:
    """The erasures that the patients of an organization wait for, oldest first."""

    def read(state: StateReader, member: str, limit: int, after: bytes) -> tuple[Any, ...]:
        view = decoded(state)
        return tuple(
            (cursor, OpenErasure(erasure, entry, is_on_hold(view, erasure, entry)))
            for cursor, erasure, entry in task_queries.erasures_open(view, member, limit, after)
        )

    return call.reply(OpenErasurePage(*await _page(call, read, lambda _, document: document)))


async def holds(call: Call) -> web.Response:
    """The legal holds in force on the patients of an organization, oldest first."""
    found = await _page(call, task_queries.holds_open, lambda _, *hold: HoldDocument(*hold))
    return call.reply(HoldPage(*found))


async def cases(call: Call) -> web.Response:
    """The emergencies, disputes and erasures that began in a period, as they stand now."""
    read = partial(cases_of, from_ms=call.arguments["from"], until_ms=call.arguments["until"])
    return call.reply(CasePage(*await _page(call, read, lambda _, case: case)))


def _staff_accesses(
    state: StateReader, member: str, limit: int, given: Mapping[str, Any]
) -> task_queries.StaffAccesses:
    return task_queries.staff_accesses(
        state,
        member,
        limit,
        actor=given["actor"],
        from_ms=given["from"],
        until_ms=given["until"],
        first=int.from_bytes(given["after"], "big"),
    )


def _next(found: task_queries.StaffAccesses) -> str | None:
    return None if found.following is None else found.following.to_bytes(8, "big").hex()


def _emergency(_: bytes, emergency: bytes, entry: Any) -> EmergencyDocument:
    return EmergencyDocument(emergency, entry)


async def _page(
    call: Call, query: Query, document: Callable[..., T]
) -> tuple[tuple[T, ...], str | None]:
    member = await _own_organization(call)
    return await page(
        call, lambda state, limit, after: query(state, member, limit, after), document
    )


async def _own_organization(call: Call) -> str:
    """The organization that the path names. Raises `Problem` (403) unless it is the caller's;
    regulators may ask about every one."""
    member: str = call.arguments["member"]
    own = call.authenticated.member
    asked, asking = await read_state(
        call, lambda state: (queries.organization(state, member), queries.organization(state, own))
    )
    or_404(asked, "organization", "path.member")
    if member != own and or_404(asking, "organization", "path.member").role != "regulator":
        raise Problem(
            403,
            "auth.organization",
            "a privacy officer sees the duties and accesses of their own organization",
            field="path.member",
            fix=f"ask about {own}",
        )
    return member
