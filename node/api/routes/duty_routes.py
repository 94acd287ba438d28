"""The part of the table of routes that is for privacy officers: their duties, and their staff."""

from typing import Final

from ledger.access.cases import CURSOR_BYTES
from ledger.schema.recovery import GIVEN_KEYS_CURSOR_BYTES
from node.api.auth.access import Scope, scoped
from node.api.routes import duty_reads
from node.api.routes.documents import AccessPage, EmergencyPage, HoldPage
from node.api.routes.duty_documents import AccessCountPage, CasePage, OpenErasurePage
from node.api.server.limits import RECORDS_PAGE_MAX
from node.api.server.parameters import cursor, member, number
from node.api.server.routing import Route, responds_with

_AUDIT: Final = scoped(Scope.LEDGER_AUDIT)
_STEWARD: Final = scoped(Scope.LEDGER_AUDIT, Scope.LEDGER_READ)
"""Administrators decide about erasures and holds too."""
_LIMIT: Final = number("limit", 1, RECORDS_PAGE_MAX, "entries on a page", 50)
_MEMBER: Final = member("the organization")
_TIME_MAX: Final = 2**53 - 1
_PERIOD: Final = (
    number("from", 0, _TIME_MAX, "only from this time on (UTC milliseconds)", 0),
    number("until", 0, _TIME_MAX, "only before this time (UTC milliseconds)"),
)
_ACCESSES: Final = (
    cursor("actor", 16, "only what this person, or this software, has read"),
    *_PERIOD,
    cursor("after", 8, "`next` of the page before"),
)
STAFF_ACCESS_PARAMETERS: Final = (*_ACCESSES, _LIMIT)
GIVEN_KEYS_PARAMETERS: Final = (
    *_PERIOD,
    cursor("after", GIVEN_KEYS_CURSOR_BYTES, "`next` of the page before"),
    _LIMIT,
)

DUTY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/organizations/{member}/reviews",
        "listReviewsDue",
        "The emergencies that an organization has to review, the most urgent first",
        duty_reads.reviews,
        _AUDIT,
        responds_with(EmergencyPage),
        (_MEMBER, cursor("after", 40, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/emergencies",
        "listUnreviewed",
        "The emergencies that an organization has opened and nobody has reviewed, oldest first",
        duty_reads.unreviewed,
        _AUDIT,
        responds_with(EmergencyPage),
        (_MEMBER, cursor("after", 40, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/disputes",
        "listDisputesOpen",
        "The disputed accesses that an organization has to judge, oldest dispute first",
        duty_reads.disputes,
        _AUDIT,
        responds_with(AccessPage),
        (_MEMBER, cursor("after", 48, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/accesses",
        "listStaffAccesses",
        "What the staff of an organization has read, oldest first",
        duty_reads.accesses,
        _AUDIT,
        responds_with(AccessPage),
        (_MEMBER, *STAFF_ACCESS_PARAMETERS),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/access-counts",
        "countStaffAccesses",
        "How much the staff of an organization has read, by purpose and basis",
        duty_reads.access_counts,
        _AUDIT,
        responds_with(AccessCountPage),
        (_MEMBER, *_ACCESSES),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/cases",
        "listCases",
        "The emergencies, disputes and erasures of an organization's staff and patients, by time",
        duty_reads.cases,
        _AUDIT,
        responds_with(CasePage),
        (_MEMBER, *_PERIOD, cursor("after", CURSOR_BYTES, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/erasures",
        "listErasuresOpen",
        "The erasures that the patients of an organization wait for, oldest first",
        duty_reads.erasures,
        _STEWARD,
        responds_with(OpenErasurePage),
        (_MEMBER, cursor("after", 40, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/organizations/{member}/holds",
        "listHoldsInForce",
        "The legal holds in force on the patients of an organization, oldest first",
        duty_reads.holds,
        _STEWARD,
        responds_with(HoldPage),
        (_MEMBER, cursor("after", 40, "`next` of the page before"), _LIMIT),
        problems=(404,),
    ),
)
