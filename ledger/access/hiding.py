"""Decides which members and patients can be found, and has the rule that changes it."""

from chain.errors import Rejected
from ledger.access.consents import denials, revokers
from ledger.authority import PRIVACY_OFFICER_KINDS, is_organization_suspended, treats_patients
from ledger.identity.links import person_of
from ledger.identity.persons import has_keys
from ledger.identity.proxies import check_registered, require_patient
from ledger.ids import organization_owner
from ledger.queries import organizations
from ledger.records.scopes import scope_of
from ledger.request import Request
from ledger.schema.discovery import FINDABLE, DiscoverySet, FindableEntry, QuestionEntry
from ledger.schema.identity import OWNER, PRINCIPAL, PROXY_KINDS
from ledger.state import EntryReader, StateReader, decoded
from ledger.succession import acting_for


def is_on(state: EntryReader, member: str) -> bool:
    """Returns True if `member` can ask and be asked: it has turned that on and is not suspended."""
    entry = FINDABLE.get(state, organization_owner(member))
    return entry is not None and entry.findable and not is_organization_suspended(state, member)


def members_on(state: StateReader) -> tuple[str, ...]:
    """Returns the members that can ask and be asked, sorted by id."""
    view = decoded(state)
    return tuple(member.id for member in organizations(state) if is_on(view, member.id))


def hiding_of(state: EntryReader, patient: bytes) -> FindableEntry | None:
    """Returns the entry that hides `patient`, or None. Like a denial, it may be a linked id's."""
    for linked in person_of(state, patient).covering(patient):
        if (entry := FINDABLE.get(state, linked)) is not None:
            return entry
    return None


def may_name(
    state: EntryReader, question: QuestionEntry, member: str, patient: bytes, at_ms: int
) -> bool:
    """Returns True if `member` may answer `question` with the id `patient` at block time `at_ms`.

    A gateway must leave out the other ids before it submits an answer, because a rejected
    transaction can still disclose them.
    """
    entry = PRINCIPAL.get(state, patient)
    if entry is None or entry.kind != "patient" or entry.organization != member:
        return False
    person = person_of(state, patient)
    if person.survivor(patient) != patient or scope_of(state, patient).erased:
        return False
    if hiding_of(state, patient) is not None:
        return False
    return not any(_denies(state, linked, question, at_ms) for linked in person.covering(patient))


def _denies(state: EntryReader, patient: bytes, question: QuestionEntry, at_ms: int) -> bool:
    if denials(state, patient, question.actor, at_ms):
        return True
    of_hospital = denials(state, patient, organization_owner(question.organization), at_ms)
    denies_treatment = any("TREAT" in denial.covered_purposes for denial in of_hospital)
    return question.purpose == "TREAT" and denies_treatment


def set_findable(request: Request, action: DiscoverySet) -> None:
    """Turns a member on or off, or hides or unhides a patient. Repeating it changes nothing."""
    if OWNER.get(request.state, action.owner) is not None:
        _set_member(request, action)
    elif action.findable:
        _unhide(request, action.owner)
    else:
        _hide(request, action.owner)


def _set_member(request: Request, action: DiscoverySet) -> None:
    if request.principal.kind != "administrator" or action.owner != request.author:
        raise Rejected("discovery.not_administrator", "owner")
    if not treats_patients(request.state, request.member):
        raise Rejected("discovery.not_treating", "owner")
    # Only a member that has taken part has an entry.
    if action.findable != is_on(request.state, request.member):
        entry = FindableEntry(action.findable, request.sender, request.block.timestamp_ms)
        FINDABLE.put(request.state, action.owner, entry=entry)


def _hide(request: Request, patient: bytes) -> None:
    if request.principal.kind in PROXY_KINDS:
        require_patient(request, patient, "consent", None, "owner")
    elif not _is_own_hospital(request, patient):
        raise Rejected("discovery.not_hospital", "owner")
    if FINDABLE.get(request.state, patient) is None:
        entry = FindableEntry(False, request.sender, request.block.timestamp_ms)
        FINDABLE.put(request.state, patient, entry=entry)


def _unhide(request: Request, patient: bytes) -> None:
    """Removes the hiding of `patient`, and of the linked ids for which the sender decides too."""
    state = request.state
    check_registered(state, patient, "owner")
    if not _may_unhide(request, patient):
        raise Rejected("discovery.may_not_unhide", "owner")
    for linked in person_of(state, patient).covered(patient):
        if FINDABLE.get(state, linked) is not None and _may_unhide(request, linked):
            FINDABLE.put(state, linked, entry=None)
    if hiding_of(state, patient) is not None:
        raise Rejected("discovery.hidden_by_link", "owner")


def _may_unhide(request: Request, patient: bytes) -> bool:
    state, sender = request.state, request.principal
    if sender.kind == "patient":
        return request.sender in revokers(state, patient, request.block.timestamp_ms)
    if sender.kind not in PRIVACY_OFFICER_KINDS or sender.leased:
        return False
    can_decide_alone = any(has_keys(state, linked) for linked in person_of(state, patient).ids)
    return _is_own_hospital(request, patient) and not can_decide_alone


def _is_own_hospital(request: Request, patient: bytes) -> bool:
    home = check_registered(request.state, patient, "owner").organization
    return request.member == acting_for(request.state, home)


def copy_hiding(request: Request, patient: bytes, other: bytes) -> None:
    """Hides the id `other` if `patient`, whose records are being moved to it, is hidden."""
    entry = hiding_of(request.state, patient)
    if entry is not None and FINDABLE.get(request.state, other) is None:
        FINDABLE.put(request.state, other, entry=entry)
