"""Routes that tell a member without a node whether its events add up.

The gateway calls the same functions, so both report a capture in the same way.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from aiohttp import web

from chain.document import from_document
from chain.errors import InvalidMessage
from client import endpoints
from client.models.findings import (
    CHECK,
    EVENTS_ASKED_MAX,
    Check,
    CheckFinding,
    CheckResult,
    EventFinding,
    EventFindings,
    FindingsOfEvents,
)
from ledger.schema.goods import EVENT, SupplyCapture
from ledger.state import decoded
from ledger.supply.events.steps import is_given
from ledger.supply.naming import names_in
from ledger.wellformed import check_action
from node.api.auth.access import COMMON_DATA, SUBMITTERS
from node.api.routes.supply_parameters import actions_of
from node.api.server.bodies import in_utf8, parse_json, read_bounded
from node.api.server.calls import JSON, MSGPACK, Call
from node.api.server.limits import SUBMISSION_BODY_BYTES_MAX
from node.api.server.paging import read_state
from node.api.server.parameters import matching, named, number
from node.api.server.problems import not_found
from node.api.server.routing import BYTES, Media, Router, responds_with
from node.backend import Backend, ViewUnavailable
from storage.protocols import StateSnapshot
from supply.view.answers.findings import Finding, outcome_of
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()
_NUMBER: Final = "[1-9][0-9]{0,14}"
_EVENTS: Final = named(
    "events",
    matching(f"{_NUMBER}( {_NUMBER}){{0,{EVENTS_ASKED_MAX - 1}}}"),
    f"required; up to {EVENTS_ASKED_MAX} event numbers, separated by spaces",
)


@ROUTES.get(
    endpoints.FINDINGS,
    COMMON_DATA,
    _EVENTS,
    number("wait_ms", 0, 10_000, "how long to wait for this node's view", 2_000),
)
async def get_findings(call: Call) -> FindingsOfEvents:
    """Returns the present findings of committed events."""
    numbers = [int(text) for text in call.arguments["events"].split()]
    if not numbers:
        raise InvalidMessage("http.wrong_parameter", "query.events", "expected event numbers")
    last = await read_state(call, lambda state: EVENT.get(decoded(state), max(numbers)))
    if last is None:
        raise not_found("event", "query.events")
    found = await findings_of(
        call.backend,
        numbers,
        now_ms=await read_state(call, call.next_block_ms),
        grace_ms=call.api.grace_ms,
        wait_s=call.arguments["wait_ms"] / 1_000,
    )
    return FindingsOfEvents(tuple(found))


@ROUTES.route(
    f"POST {endpoints.CHECK_PATH}",
    SUBMITTERS,
    responds_with(CheckResult),
    body=(Media(MSGPACK, BYTES), Media(JSON, Check)),
    problems=(503,),
)
async def check_events(call: Call) -> web.Response:
    """Returns the findings that events would get if the caller captured them now.

    Nothing is recorded. The check does not include the rules of consensus, such as roles.
    """
    raw = await read_bounded(call.request, (MSGPACK, JSON), SUBMISSION_BODY_BYTES_MAX)
    actions = await call.backend.in_thread(lambda: _actions_in(call.request, raw))
    found = await findings_of_check(call.backend, call.authenticated.principal, actions)
    return call.reply(CheckResult(tuple(found)))


def _actions_in(request: web.Request, raw: bytes) -> Sequence[SupplyCapture]:
    if request.content_type == MSGPACK:
        return CHECK.decode(raw).actions
    return from_document(Check, parse_json(in_utf8(request, raw))).actions


async def findings_of(
    backend: Backend, numbers: Sequence[int], *, now_ms: int, grace_ms: int, wait_s: float
) -> list[EventFindings]:
    """Returns what the view says about the committed events with these `numbers`. None of them is
    judged if the view is unavailable, or still behind after `wait_s`."""
    action_at = actions_of(backend.store)

    def judged(snapshot: Snapshot, state: StateSnapshot, event: int) -> EventFindings:
        outcome = outcome_of(snapshot, event)
        if snapshot.is_behind or outcome is None or outcome.is_parked:
            return EventFindings(event, is_judged=False)
        entry = EVENT.get(decoded(state), event)
        assert entry is not None, "the view has an event that the state lacks"
        findings = (*outcome.findings, *outcome.caused)
        fields: Mapping[str, str] = {}
        if findings and (action := action_at(entry.transaction, entry.action_index)):
            fields = fields_of(action)
        shown = tuple(
            EventFinding(
                finding.event,
                finding.code,
                finding.subject,
                fields.get(finding.subject, ""),
                waits_until_ms(finding, now_ms, grace_ms),
            )
            for finding in findings
        )
        is_withdrawn = entry.error is not None and not entry.declares_error
        return EventFindings(event, True, shown, is_withdrawn and is_given(entry))

    def read(snapshot: Snapshot, state: StateSnapshot) -> list[EventFindings]:
        return [judged(snapshot, state, event) for event in numbers]

    try:
        return await backend.read_goods(read, wait_s=wait_s)
    except ViewUnavailable:
        # The events are on the chain, so an error would only make their sender repeat them.
        return [EventFindings(event, is_judged=False) for event in numbers]


def waits_until_ms(finding: Finding, now_ms: int, grace_ms: int) -> int | None:
    """Returns when the grace period of `finding` ends, or None if its event does not wait."""
    until_ms = finding.committed_ms + grace_ms
    if finding.may_wait and now_ms < until_ms:
        return until_ms
    return None


async def findings_of_check(
    backend: Backend, sender: bytes, actions: Sequence[SupplyCapture]
) -> list[CheckFinding]:
    """Tries `actions` against the view. Raises `InvalidMessage` or `ViewUnavailable`."""

    def check_form() -> None:
        for index, action in enumerate(actions):
            check_action(action, f"actions[{index}]")

    def located(findings: Sequence[Finding]) -> list[CheckFinding]:
        fields = {index: fields_of(actions[index]) for index in {found.event for found in findings}}
        return [
            CheckFinding(
                finding.event,
                finding.code,
                finding.subject,
                fields[finding.event].get(finding.subject, ""),
            )
            for finding in findings
        ]

    await backend.in_thread(check_form)
    tried = await backend.try_goods(sender, actions)
    return await backend.in_thread(lambda: located(tried))


def fields_of(action: SupplyCapture) -> dict[str, str]:
    """Maps each item and lot that `action` names to its path in the action."""
    fields: dict[str, str] = {}
    if action.parent is not None:
        fields[action.parent] = "parent"
    for field, groups in (("items", action.items), ("outputs", action.outputs)):
        for position, group in enumerate(groups):
            for index, name in enumerate(names_in((group,))):
                fields.setdefault(name, f"{field}[{position}].names[{index}]")
    lists = (("quantities", action.quantities), ("output_quantities", action.output_quantities))
    for field, quantities in lists:
        for index, quantity in enumerate(quantities):
            fields.setdefault(quantity.item_class, f"{field}[{index}]")
    return fields
