"""Lists the events of a member that have neither succeeded nor failed yet."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.capture.judging import BEHIND, NOT_JUDGED
from client.models.paging import Page
from client.models.supply import WaitingEvent
from gateway.core.chain import Chain
from gateway.epcis.service.jobs import Job
from gateway.epcis.service.supply import Supply
from ledger.codes import explanation_of
from ledger.schema.supply_fields import Amount
from ledger.state import decoded
from ledger.supply import lookups
from ledger.supply.amounts import totals_of
from ledger.supply.events.numbers import count_events
from node.api.routes.findings import waits_until_ms
from node.api.server.paging import to_page
from storage.protocols import StateSnapshot
from supply.epcis.facts import step_of
from supply.view.answers.balances import stated_amount
from supply.view.answers.findings import findings_since, outcome_of, parked_events
from supply.view.snapshot import Snapshot

_JOBS_FROM: Final = 1 << 52
"""Queued jobs come after all event numbers in the list."""


class _Reason(NamedTuple):
    code: str
    detail: str
    goods: str = ""
    until_ms: int | None = None
    amount: tuple[Amount, ...] = ()


async def unsettled_events(
    chain: Chain, supply: Supply, after: int, limit: int
) -> Page[WaitingEvent]:
    """Returns a page of the member's waiting events, followed by the gateway's queued jobs. Raises
    `ViewUnavailable`."""
    # Look at the jobs first, so that an event which is submitted meanwhile is in one of the lists.
    queued = {
        _JOBS_FROM + job.number: job.latest
        for job in supply.captures.queued.values()
        if job.latest.to_do
    }
    now_ms = chain.next_block_ms()

    def read(snapshot: Snapshot, state: StateSnapshot) -> dict[int, _Reason]:
        found = dict(_awaiting_others(snapshot, chain.member, now_ms, supply.grace_ms))
        for number in _unjudged(snapshot, state, chain.member):
            found[number] = _Reason(BEHIND, NOT_JUDGED)
        return found

    reasons = await chain.read_goods(read)
    places = sorted(place for place in (*reasons, *queued) if place > after)
    page = to_page(places, limit, lambda place: place)
    rows = await _event_rows(
        chain, supply, {place: reasons[place] for place in page.items if place in reasons}
    )
    jobs = [queued[place] for place in page.items if place in queued]
    rows += await chain.in_thread(lambda: [_job_row(job) for job in jobs])
    return Page(tuple(rows), page.next)


def _awaiting_others(
    snapshot: Snapshot, member: str, now_ms: int, grace_ms: int
) -> Iterator[tuple[int, _Reason]]:
    """Yields the events that a missing event could explain, each with its first such finding."""
    seen = set()
    for finding in findings_since(snapshot, max(0, now_ms - grace_ms), member):
        until_ms = waits_until_ms(finding, now_ms, grace_ms)
        if until_ms is not None and finding.event not in seen:
            seen.add(finding.event)
            detail = explanation_of(Rejected(finding.code)).rule
            event = snapshot.chain_event(finding.event)
            amount = totals_of(stated_amount(snapshot, event, finding.subject)) if event else ()
            yield finding.event, _Reason(finding.code, detail, finding.subject, until_ms, amount)


def _unjudged(snapshot: Snapshot, state: StateSnapshot, member: str) -> Iterator[int]:
    """Yields the events of `member` that the view has parked, or has not reached."""
    yield from parked_events(snapshot, member)
    if not snapshot.is_behind:
        return
    number = count_events(decoded(state))
    while number > 0 and outcome_of(snapshot, number) is None:
        entry = lookups.event(state, number)
        if entry is not None and entry.organization == member:
            yield number
        number -= 1


async def _event_rows(
    chain: Chain, supply: Supply, reasons: Mapping[int, _Reason]
) -> list[WaitingEvent]:
    if not reasons:
        return []
    opened = await supply.events.open(list(reasons))
    ids = {event.number: str(event.event.get("eventID", "")) for event in opened}

    def rows() -> list[WaitingEvent]:
        jobs = _jobs_by_event(supply.jobs.waiting())
        found = []
        for number, reason in reasons.items():
            entry = lookups.event(chain.state, number)
            assert entry is not None, "the view has an event that the state lacks"
            if job := jobs.get(number):
                job_id, caller = job.id.hex(), job.caller
            else:
                job_id, caller = "", chain.sender_of(entry.transaction)
            found.append(
                WaitingEvent(
                    id=ids.get(number, ""),
                    step=entry.step,
                    event_time_ms=entry.event_time_ms,
                    code=reason.code,
                    detail=reason.detail,
                    goods=reason.goods,
                    recorded=True,
                    events=1,
                    job=job_id,
                    caller=caller,
                    until_ms=reason.until_ms,
                    number=number,
                    amount=reason.amount,
                )
            )
        return found

    return await chain.in_thread(rows)


def _jobs_by_event(jobs: Sequence[Job]) -> dict[int, Job]:
    """Maps event numbers to the first of `jobs` that has sent them."""
    found: dict[int, Job] = {}
    for job in jobs:
        for sent in job.sent:
            found.setdefault(sent.number, job)
    return found


def _job_row(job: Job) -> WaitingEvent:
    planned = job.to_do[0]
    event = planned.parsed()
    return WaitingEvent(
        id=planned.id,
        step=step_of(event.biz_step),
        event_time_ms=event.event_time_ms,
        code="capture.queued",
        detail="the job waits for the network, or for the caller's earlier jobs",
        goods="",
        recorded=False,
        events=len(job.to_do),
        job=job.id.hex(),
        caller=job.caller,
        until_ms=None,
    )
