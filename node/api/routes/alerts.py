"""Derives alerts from transactions: actions on a patient's data, and recalls, quality holds,
suspect reports and rejected attempts involving goods.

Alerts are computed from committed transactions and permanent state, so nothing is stored per
listener. They contain only IDs; readers fetch the details through the API, with their own
permissions. `node.api.goods.judged_alerts` has those that need the supply view.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, TypeAlias, get_args

from chain.block import Result
from chain.codec import Record
from chain.transaction import BODY, SIGNED, Transaction
from ledger.access.discovery import hit_accesses
from ledger.access.patient_queries import consent as stored_consent
from ledger.access.patient_queries import emergency, in_surge, is_flagged
from ledger.actions import Action, decode_action, kind_of
from ledger.ids import access_id, owner_of
from ledger.queries import organization_of_owner, principal
from ledger.records.erasure_requests import load_part
from ledger.schema.care import (
    CarePlanPropose,
    CarePlanRevise,
    EmergencyClose,
    EmergencyOpen,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    ErasureCancel,
    HoldLift,
    HoldPlace,
)
from ledger.schema.consent import (
    AccessLog,
    AccessRequest,
    AccessResolve,
    ConsentGrant,
    ConsentRevoke,
)
from ledger.schema.discovery import DiscoveryAnswer
from ledger.schema.goods import SupplyCapture
from ledger.schema.identity_change import IDENTITY_CHANGE, ChangeStep
from ledger.schema.person import RecordMove
from ledger.schema.quality import (
    QuarantineLift,
    QuarantinePlace,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
from ledger.state import StateReader, decoded
from ledger.supply.lookups import covered, verification
from ledger.supply.naming import is_class, is_pack
from node.api.alerts.rejections import rejection_in
from node.containment import in_short, is_local

_LOG: Final = logging.getLogger("medlock.api")
SURGE: Final = "emergency.surge"
"""The kind of alert for an organization with unusually many recent emergencies and transfers."""
ALERTING: Final[tuple[type[Action], ...]] = (
    AccessLog,
    AccessRequest,
    AccessResolve,
    CarePlanPropose,
    CarePlanRevise,
    ConsentGrant,
    ConsentRevoke,
    DiscoveryAnswer,
    EmergencyClose,
    EmergencyOpen,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    ErasureCancel,
    HoldPlace,
    HoldLift,
    RecordMove,
    *get_args(ChangeStep),
)
GOODS: Final[tuple[type[Record], ...]] = (
    QuarantinePlace,
    QuarantineLift,
    RecallClose,
    RecallOpen,
    SupplyCapture,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
"""The kinds of actions that can cause an alert about goods."""

RECALLED_NAMED_MAX: Final = 256
"""The maximum number of lots and products listed in a recall alert. Directly recalled ones come
first."""

_Subject: TypeAlias = tuple[bytes | None, tuple[str, ...]]


@dataclass(frozen=True, slots=True)
class PatientAlert:
    """An alert that tells a patient about an action on their data.

    `kind` is the action's kind, or `emergency.surge` if an organization has made unusually many
    break-glass accesses. `subject` is the ID of the affected ledger entry, such as a consent.
    """

    kind: str
    patient: bytes
    subject: bytes


@dataclass(frozen=True, slots=True)
class GoodsAlert:
    """An alert about goods, caused by a transaction that `sender` signed for `organization`.

    `kind` is the kind of the action that caused the alert, or `excursion`. If the action was
    rejected or has a finding, `kind` is `shipment.unannounced` or starts with `rejected.`, and
    `code` says why. `subject` is the ID of the recall, suspect report or request to verify a pack,
    if any. `things` are the affected items, lots or products.
    """

    kind: str
    code: str
    subject: bytes | None
    things: tuple[str, ...]
    sender: bytes
    organization: str


Alert: TypeAlias = PatientAlert | GoodsAlert


class _Details(NamedTuple):
    kind: str
    subject: bytes | None
    things: tuple[str, ...]


def alerts_of(
    transaction: bytes, result: Result, timestamp_ms: int, state: StateReader
) -> Iterator[Alert]:
    """Yields the alerts for an encoded `SignedTransaction` in a block with this timestamp.

    `state` may be from any later height. A rejected transaction causes an alert only if it suggests
    counterfeit or misused goods. An action that raises an unexpected error is skipped, because it
    would otherwise break every client's event stream permanently.
    """
    body = BODY.decode(SIGNED.decode(transaction).body)
    found = {index: kind_of(raw) for index, raw in enumerate(body.actions)}
    if result.ok:
        for index, kind in found.items():
            if kind in ALERTING:
                yield from _contained(partial(_patient_alerts, body, index, timestamp_ms, state))
    goods = [index for index, kind in found.items() if kind in GOODS]
    # The result of a rejected transaction refers to one action, so examine them together.
    parts = [[index] for index in goods] if result.ok else [goods]
    for part in parts:
        if part:
            yield from _contained(partial(_goods_alerts, body, part, result, state))


def _contained(alerts: Callable[[], Iterable[Alert]]) -> list[Alert]:
    try:
        return list(alerts())
    except Exception as error:
        if is_local(error):
            raise
        _LOG.error("skipping the alerts of an action: %s", in_short(error), exc_info=error)
        return []


def _patient_alerts(
    body: Transaction, index: int, timestamp_ms: int, state: StateReader
) -> Iterator[Alert]:
    action = decode_action(body.actions[index], f"actions[{index}]")
    for subject in subjects_of(action, timestamp_ms, state):
        patient = owner_of(subject)
        yield PatientAlert(str(action.__struct_config__.tag), patient, subject)
        if (case := _case_to_review(action, state)) is not None:
            opened = emergency(state, case)
            assert opened is not None, "a committed emergency is missing from the state"
            if in_surge(opened):
                yield PatientAlert(SURGE, patient, case)


def _case_to_review(action: Action, state: StateReader) -> bytes | None:
    """Returns the ID among the emergencies that an emergency or a transfer has added."""
    if isinstance(action, EmergencyOpen):
        return action.emergency
    if isinstance(action, ConsentGrant) and action.reason is not None:
        entry = stored_consent(state, action.consent)
        assert entry is not None, "a committed consent is missing from the state"
        return entry.by_staff.case if entry.by_staff else None
    return None


def _goods_alerts(
    body: Transaction, indexes: Sequence[int], result: Result, state: StateReader
) -> Iterator[Alert]:
    sender = principal(state, body.sender)
    assert sender is not None, "a committed transaction's sender is unknown"
    actions = {index: decode_action(body.actions[index], f"actions[{index}]") for index in indexes}
    member = sender.organization
    if result.ok:
        details = list(_effects_of(actions, state))
    elif rejection := rejection_in(actions, result):
        details = [_Details(rejection.kind, None, rejection.subjects)]
    else:
        details = []
    for detail in details:
        yield GoodsAlert(
            detail.kind, result.code, detail.subject, detail.things, body.sender, member
        )


def subjects_of(action: Action, timestamp_ms: int, state: StateReader) -> tuple[bytes, ...]:
    """Returns one ID for each patient alert about `action`. The ID is that of the affected ledger
    entry, such as a consent or an access, or of the patient in an identity change. It always begins
    with the pseudonym of the patient to alert."""
    if (
        isinstance(action, AccessLog)
        and action.deferred
        and action.deferred.repeats
        and not is_flagged(state, action, timestamp_ms)
    ):
        return ()  # The patient was told about the first access.
    if isinstance(action, DiscoveryAnswer):
        return hit_accesses(action, timestamp_ms)
    if not isinstance(action, ChangeStep | RecordMove):
        subject = _subject_of(action, timestamp_ms)
        if isinstance(action, ErasureApprove | ErasureAttest | ErasureCancel):
            request = load_part(decoded(state), subject).request
            if owner_of(request) != owner_of(subject):
                return subject, request
        # An erasure can be about an organization's own records.
        return () if organization_of_owner(state, owner_of(subject)) else (subject,)
    change = IDENTITY_CHANGE.get(decoded(state), action.change)
    assert change is not None, "a committed identity change is missing from the state"
    # Keys that came with the registration replace nothing, so there is no one to warn.
    is_registration = change.kind == "first_keys" and change.due_ms == change.proposer.signed_ms
    return () if is_registration else change.patients


def _subject_of(action: Action, timestamp_ms: int) -> bytes:  # noqa: PLR0911 - one visible match
    match action:
        case AccessLog(access=access):
            return access_id(access, timestamp_ms)
        case AccessResolve(access=access):
            return access
        case AccessRequest(request=request):
            return request
        case CarePlanPropose(plan=plan) | CarePlanRevise(plan=plan):
            return plan
        case ConsentGrant(consent=consent) | ConsentRevoke(consent=consent):
            return consent
        case (
            EmergencyOpen(emergency=emergency)
            | EmergencyClose(emergency=emergency)
            | EmergencyReview(emergency=emergency)
        ):
            return emergency
        case (
            ErasureApprove(erasure=erasure)
            | ErasureAttest(erasure=erasure)
            | ErasureCancel(erasure=erasure)
        ):
            return erasure
        case HoldPlace(hold=hold) | HoldLift(hold=hold):
            return hold
        case _:
            raise AssertionError("unexpected kind of action")


def _effects_of(actions: Mapping[int, Action], state: StateReader) -> Iterator[_Details]:
    """Yields the kind, subject and goods of each alert that `actions` caused."""
    for action in actions.values():
        details = _subject_and_goods(action, state)
        if details is not None:
            yield _Details(str(action.__struct_config__.tag), *details)


def _subject_and_goods(action: Action, state: StateReader) -> _Subject | None:
    match action:
        case RecallOpen() | RecallClose():
            found = islice(covered(state, action.recall), RECALLED_NAMED_MAX)
            named = dict.fromkeys(entry.item_class for entry in found)
            return action.recall, tuple(name for name in named if is_class(name) or is_pack(name))
        case QuarantinePlace() | QuarantineLift():
            return None, (action.subject,)
        case SuspectReport():
            return action.report, (action.item,)
        case VerificationRequest():
            return action.verification, (action.item,)
        case VerificationRespond():
            request = verification(state, action.verification)
            return action.verification, () if request is None else (request.item,)
        case _:
            return None
