"""Rules for care plans. A clinician proposes one, the patient responds, and both report progress.

A plan's text is a record, which the chain cites only by a keyed hash of its id. Only that record's
readers can tell which record it is, and therefore which category contains care plans.

Writing a plan's record and proposing the plan in the same minute still reveals that category,
and `medlock careplan propose` does both at once.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.decision import Target
from ledger.identity.proxies import check_registered, has_ended, require_governor
from ledger.ids import owner_of
from ledger.notes import keep_note
from ledger.records.scopes import check_not_erased
from ledger.records.writers import ANY_CATEGORY, check_permitted, may_change, may_change_all
from ledger.request import Request
from ledger.schema.care import (
    CARE_PLAN,
    CARE_PLAN_VERSION,
    GOAL_REPORT,
    CarePlanEntry,
    CarePlanPropose,
    CarePlanRespond,
    CarePlanRevise,
    GoalReport,
    GoalReportEntry,
)
from ledger.state import EntryReader

FIRST_VERSION: Final = 1


def propose(request: Request, action: CarePlanPropose) -> None:
    patient = owner_of(action.plan)
    check_registered(request.state, patient, "plan")
    check_not_erased(request.state, patient, "plan")
    check_permitted(request, request.sender, patient, ANY_CATEGORY, "plan")
    own_records = Target(patient, ANY_CATEGORY, request.author, None, request.block.timestamp_ms)
    if not may_change(request, request.sender, own_records):
        raise Rejected("careplan.not_reader", "plan")
    if CARE_PLAN.get(request.state, action.plan) is not None:
        raise Rejected("careplan.exists", "plan")
    entry = _version(request, FIRST_VERSION, action.document)
    CARE_PLAN.put(request.state, action.plan, entry=entry)


def revise(request: Request, action: CarePlanRevise) -> None:
    """Adds the next version of a care plan, to which the patient must respond again."""
    entry = _current(request, action.plan)
    if request.organization != entry.organization:
        raise Rejected("careplan.not_author", "plan")
    _check_reader(request, owner_of(action.plan))
    if action.version != entry.version + 1:
        raise Rejected("careplan.version_out_of_order", "version")
    CARE_PLAN_VERSION.put(request.state, action.plan, entry.version, entry=entry)
    following = _version(request, action.version, action.document)
    CARE_PLAN.put(request.state, action.plan, entry=following)


def _check_reader(request: Request, patient: bytes) -> None:
    """Rejects a change to a care plan unless the clinician who sends it may read all that their
    organization wrote about the patient. The ledger does not know which category has the plan."""
    check_permitted(request, request.sender, patient, ANY_CATEGORY, "plan")
    if not may_change_all(request, patient):
        raise Rejected("careplan.not_reader", "plan")


def _version(request: Request, version: int, document: bytes) -> CarePlanEntry:
    assert request.organization is not None, "a clinician must belong to an organization"
    now_ms = request.block.timestamp_ms
    return CarePlanEntry(
        version, request.organization, request.sender, now_ms, document, None, None, None, None
    )


def _current(request: Request, plan: bytes) -> CarePlanEntry:
    entry = CARE_PLAN.get(request.state, plan)
    if entry is None:
        raise Rejected("careplan.unknown", "plan")
    check_not_erased(request.state, owner_of(plan), "plan")
    return as_of(request.state, entry, request.block.timestamp_ms)


def as_of(state: EntryReader, entry: CarePlanEntry, at_ms: int) -> CarePlanEntry:
    """Returns a version of a plan as it stands at block time `at_ms`. If a proxy accepted it
    under an appointment that has ended, it awaits a response again."""
    if entry.answer != "accept" or not has_ended(state, entry.mandate, at_ms):
        return entry
    return replace(entry, answer=None, answered_by=None, answered_ms=None, note=None, mandate=None)


def respond(request: Request, action: CarePlanRespond) -> None:
    """Records the patient's response to a care plan's current version, replacing an earlier one."""
    entry = _current(request, action.plan)
    patient = owner_of(action.plan)
    mandate = require_governor(request, patient, "care", None, "plan")
    if action.version != entry.version:
        raise Rejected("careplan.version_out_of_order", "version")
    if mandate is not None and entry.answer == "decline" and entry.mandate is None:
        raise Rejected("proxy.patient_denied", "answer")
    answered = replace(
        entry,
        answer=action.answer,
        answered_by=request.sender,
        answered_ms=request.block.timestamp_ms,
        note=action.note,
        mandate=mandate,
    )
    CARE_PLAN.put(request.state, action.plan, entry=answered)
    keep_note(request, patient, action.note)


def report_goal(request: Request, action: GoalReport) -> None:
    """Adds a progress report to a plan that the patient has accepted."""
    entry = _current(request, action.plan)
    if request.organization != entry.organization or request.principal.kind != "clinician":
        require_governor(request, owner_of(action.plan), "care", None, "plan")
    else:
        _check_reader(request, owner_of(action.plan))
    if entry.answer != "accept":
        raise Rejected("careplan.not_accepted", "plan")
    if GOAL_REPORT.get(request.state, action.plan, action.report) is not None:
        raise Rejected("goal.exists", "report")
    now_ms = request.block.timestamp_ms
    report = GoalReportEntry(action.document, entry.version, request.sender, now_ms)
    GOAL_REPORT.put(request.state, action.plan, action.report, entry=report)
