"""Reports what the view says about captured events: whether each succeeded, waits or failed."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from chain.errors import Kind, MedlockError, Rejected
from client.capture.committing import Captured
from client.capture.failures import CaptureFailed
from client.capture.ledger import Ledger
from client.models.findings import EventFinding
from ledger.codes import explanation_of

BEHIND: Final = "supply.behind"
"""The code with which an event waits until the view has judged it."""
NOT_JUDGED: Final = "the event is on the chain, but this node has not judged it yet"
WITHDRAWN: Final = "epcis.withdrawn"
CORRECT_RECORDED: Final = (
    "The event is on the chain. If it is wrong, declare it an error, and send its correction with "
    "a new eventID."
)
"""The advice for an event with a finding."""
VIEW_WAIT_S: Final = 5.0
"""How long a capture waits for the view. A truckload takes it a few seconds."""


class Withdrawn(MedlockError):  # noqa: N818 - named after the condition, like `Rejected`
    """A dose was sent in spite of its error declaration."""

    kind = Kind.CONFLICT
    code = WITHDRAWN
    cause = "the event has been declared an error, so sending it again has no effect"
    fix = "If the goods were given out after all, send the event with a new eventID."
    field = "eventID"


class Wait(NamedTuple):
    """Why a captured event waits: the `code` of a finding about `goods`, or `BEHIND`. `field`
    points to those goods in the event. Only the wait for a missing event has an end."""

    captured: Captured
    code: str
    detail: str
    goods: str = ""
    field: str = ""
    until_ms: int | None = None


@dataclass(slots=True)
class Judgment:
    """The captured events that the view has `confirmed`, and why the others wait or have failed.
    An event with several findings can do both."""

    confirmed: list[Captured] = field(default_factory=list)
    waits: list[Wait] = field(default_factory=list)
    failures: list[CaptureFailed] = field(default_factory=list)


async def judge(
    ledger: Ledger, captured: Sequence[Captured], wait_s: float = VIEW_WAIT_S
) -> Judgment:
    """Returns the present state of the `captured` events, waiting up to `wait_s` for the view."""
    judgment = Judgment()
    if not captured:
        return judgment
    numbers = [sent.number for sent in captured]
    answers = await ledger.findings(numbers, wait_s)
    own_numbers = set(numbers)
    for sent, answer in zip(captured, answers, strict=True):
        if not answer.is_judged:
            judgment.waits.append(Wait(sent, BEHIND, NOT_JUDGED))
        elif answer.is_withdrawn_dose and not sent.event.is_declared:
            # Its sender may mean that the dose was given after all.
            judgment.failures.append(CaptureFailed(Withdrawn(), sent.event))
        else:
            # Another event of the same capture reports its findings itself.
            findings = [
                finding
                for finding in answer.findings
                if finding.event == sent.number or finding.event not in own_numbers
            ]
            _add(judgment, sent, findings)
    return judgment


def _add(judgment: Judgment, sent: Captured, findings: Sequence[EventFinding]) -> None:
    if not findings:
        judgment.confirmed.append(sent)
        return
    waiting, final = [], []
    for finding in findings:
        if sent.event.may_wait and finding.waits_until_ms is not None:
            waiting.append(finding)
        else:
            final.append(finding)
    if waiting:
        first = waiting[0]
        detail = _detail(sent, waiting)
        wait = Wait(sent, first.code, detail, first.goods, first.field, first.waits_until_ms)
        judgment.waits.append(wait)
    if final:
        error = Rejected(final[0].code, final[0].field, _detail(sent, final))
        judgment.failures.append(CaptureFailed(error, sent.event, final[0].goods, sent.number))


def _detail(sent: Captured, findings: Sequence[EventFinding]) -> str:
    """Explains the first of `findings`, and says where to look up any others."""
    first = findings[0]
    detail = explanation_of(Rejected(first.code)).rule
    if first.event != sent.number and sent.event.is_declared:
        detail = (
            f"The error declaration has taken effect, but your event {first.event} depended on the "
            "withdrawn one. Send the correction with the withdrawn event's time."
        )
    elif first.event != sent.number:
        detail = f"Because of this event, your event {first.event} does not add up. {detail}"
    if len(findings) > 1:
        detail += f" GET /v1/supply/findings?events={sent.number} lists {len(findings) - 1} more."
    return detail
