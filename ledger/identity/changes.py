"""The procedure for all identity changes (invariant 17 of docs/internals/ledger.md, ADR 0040).

One person proposes first keys, a key recovery, a merge, a separation or a join, and a privacy
officer approves. If an affected patient has keys, the change then waits until they agree or their
time to object is over. A join always needs their agreement, and its undoing never does. Every step
checks again that the change is still permitted.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS, MILLISECONDS_MAX
from ledger.access.care_relationships import named_categories
from ledger.access.consents import copy_denials, denials
from ledger.access.decision import Actor, Target, decide
from ledger.access.hiding import copy_hiding
from ledger.authority import (
    PRIVACY_OFFICER_KINDS,
    is_data_controller,
    is_organization_suspended,
    may_review,
    organization_of,
    treats_patients,
    was_suspended_since,
)
from ledger.identity import persons, recoveries
from ledger.identity.links import person_of, record_recovery
from ledger.identity.patients import PROPOSER_KINDS, REGISTRAR_KINDS, check_hospital
from ledger.identity.proxies import check_registered, is_active
from ledger.ids import organization_owner, owner_of
from ledger.records.moves import check_movable
from ledger.records.scopes import check_not_erased
from ledger.records.writers import ANY_CATEGORY
from ledger.request import Request, check_purpose, was_blocked_since
from ledger.schema.care import CaseEntry
from ledger.schema.consent import APPOINTMENT
from ledger.schema.identity import PRINCIPAL, PrincipalEntry
from ledger.schema.identity_change import (
    CHANGE_HISTORY,
    CHANGE_OPEN,
    IDENTITY_CHANGE,
    OBJECTION,
    UNDOING,
    ChangeKind,
    IdentityApprove,
    IdentityCancel,
    IdentityChangeEntry,
    IdentityComplete,
    IdentityOverrule,
    PatientJoin,
    Signer,
)
from ledger.schema.person import PatientMerge, PatientSeparate
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.state import EntryReader
from ledger.succession import acting_for

DECISION_MS_MAX: Final = 30 * DAY_MS
"""How long a privacy officer has to approve an identity change, or to resume it after an objection.
The change then expires, because its new keys may belong to an impostor."""
WEIGHT: Final = 192
"""The maximum number of state writes that an identity change can cause when it takes effect."""


def propose_keys(request: Request, action: PatientActivate | RecoveryOpen) -> None:
    """Proposes a patient's first keys or a key recovery."""
    kind: ChangeKind = "first_keys" if isinstance(action, PatientActivate) else "recovery"
    # A test network's gateway creates demo wallets for the patients that it registers.
    is_demo = (
        request.parameters.second_person_waived == 1
        and request.registered == owner_of(action.change)
        and request.principal.gateway
        and action.actor == request.sender
    )
    entry = _new(request, action.change, kind, None if is_demo else action.actor)
    entry = replace(entry, signing_key=action.signing_key, encryption_key=action.encryption_key)
    _check_grounds(request, entry)
    request.require_proof(entry.patients[0], action.signing_key, "signing_key")
    _write(request, action.change, _start(request, action.change, entry) if is_demo else entry)


def propose_merge(request: Request, action: PatientMerge) -> None:
    """Proposes a merge. An admission feed's merge of patients without keys takes effect at once."""
    entry = _new(request, action.change, "merge", action.actor, action.into)
    _check_grounds(request, entry)
    if action.actor is None and persons.are_separated(request.state, *entry.patients[:2]):
        raise Rejected("identity.needs_person", "actor")
    if action.actor is None and not _holders(request.state, entry):
        entry = replace(entry, status="unconfirmed", due_ms=MILLISECONDS_MAX)
        persons.merge(request, action.change, entry)
    _write(request, action.change, entry)


def propose_separation(request: Request, action: PatientSeparate) -> None:
    """Proposes a separation, with the records that it moves."""
    entry = _new(request, action.change, "separation", action.actor, action.other)
    entry = replace(entry, records=action.records)
    _check_grounds(request, entry)
    check_movable(request, entry, entry.records, "records")
    _write(request, action.change, entry)


def propose_join(request: Request, action: PatientJoin) -> None:
    """Proposes a join, which links a hospital's id for a patient to the id on their card.

    `action.corrections` lists the staff who last edited the patient's name or birth date. It is
    stored for the privacy officer who decides on the join.
    """
    entry = _new(request, action.change, "join", action.actor, action.into)
    _check_grounds(request, entry)
    _write(request, action.change, replace(entry, corrections=action.corrections))


def check_join(state: EntryReader, actor: Actor, patient: bytes, into: bytes, at_ms: int) -> None:
    """Raises `Rejected` unless `actor` may, at block time `at_ms`, join their hospital's id
    `patient` to `into`, the id on the same person's card."""
    check_not_erased(state, patient, "change")
    check_not_erased(state, into, "into")
    persons.check_joinable(state, patient, into, at_ms)
    # Deciding for an unknown author leaves only permissions that no provisional key signed.
    categories = (ANY_CATEGORY, *sorted(named_categories(state, actor, into)))
    targets = (Target(into, category, bytes(16), None, at_ms) for category in categories)
    card = check_registered(state, into, "change")
    if (
        card.encryption_key is None
        or card.provisional
        or not any(decide(state, actor, target, "TREAT", at_ms).permit for target in targets)
    ):
        raise Rejected("patient.join_not_permitted", "into")


def _check_responsible(request: Request, kind: ChangeKind, named: tuple[bytes, ...]) -> bool:
    """Rejects an identity change of the patients `named` unless the sender's organization may
    propose it. Returns True if the change undoes a join."""
    state = request.state
    if kind == "separation" and persons.is_joined_to(state, named[1], named[0]):
        home = check_registered(state, named[1], "other").organization
        if acting_for(state, home) is not None or not is_data_controller(request, home):
            check_hospital(state, request.principal, named[1])
        return True
    # Once their hospital has separated two patients, other hospitals can move what they wrote.
    is_move = kind == "separation" and persons.are_separated(state, *named)
    if not (is_move and treats_patients(state, request.member)):
        hospital_patients = named
        if kind == "join":
            hospital_patients = named[:1]
        for patient in hospital_patients:
            check_hospital(state, request.principal, patient)
    return False


def _new(
    request: Request, change: bytes, kind: ChangeKind, actor: bytes | None, *other: bytes
) -> IdentityChangeEntry:
    """Checks that `actor` may propose an identity change of this `kind`, and returns a new entry to
    store under its id, `change`. If `actor` is None, the sending gateway is the proposer."""
    state, named, member = request.state, (owner_of(change), *other), request.member
    undoes_join = _check_responsible(request, kind, named)
    if named[0] in other:
        raise Rejected("patient.same", "change")
    if actor != request.sender and not request.principal.gateway:
        raise Rejected("identity.not_proposer", "actor")
    staff = PRINCIPAL.get(state, actor or request.sender)
    if staff is None or (
        actor and (staff.organization != member or staff.kind not in PROPOSER_KINDS)
    ):
        raise Rejected("identity.not_proposer", "actor")
    if IDENTITY_CHANGE.get(state, change) is not None:
        raise Rejected("identity.exists", "change")
    merged = (
        merged_id for patient in named for merged_id in person_of(state, patient).merged(patient)
    )
    patients, now_ms = tuple(dict.fromkeys((*named, *merged))), request.block.timestamp_ms
    for owner in (*patients, organization_owner(member)):
        CHANGE_HISTORY.put(state, owner, now_ms, change, entry=CaseEntry(change))
    proposer = Signer(actor or request.sender, now_ms)
    entry = IdentityChangeEntry(
        kind,
        patients,
        member,
        proposer,
        "proposed",
        now_ms + DECISION_MS_MAX,
        undoes_join=undoes_join,
    )
    return _with_agreement(request, entry)


def approve(request: Request, action: IdentityApprove) -> None:
    """Records a privacy officer's approval, and starts the waiting period if one is needed."""
    entry = _entry(request, action.change, "proposed", "unconfirmed")
    officer = PRINCIPAL.get(request.state, action.officer)
    if officer is None or not _is_officer(request.state, officer, entry):
        raise Rejected("identity.not_approver", "officer")
    if not request.is_signed_by(action.officer):
        raise Rejected("approval.missing", "officer")
    approver = Signer(action.officer, request.block.timestamp_ms)
    entry = _with_agreement(request, replace(entry, approver=approver))
    if entry.status == "unconfirmed":
        _check_signer(request, entry, approver)
        entry = replace(
            entry, status="completed", due_ms=_due_ms(request), ended_ms=approver.signed_ms
        )
        persons.confirm(request, entry)
    else:
        _check_grounds(request, entry)
        entry = _start(request, action.change, entry)
    _write(request, action.change, entry)


def _is_officer(state: EntryReader, staff: PrincipalEntry, entry: IdentityChangeEntry) -> bool:
    """Returns True if `staff` may approve the identity change `entry`: a privacy officer of the
    proposing hospital or of a regulator, who signs with a wallet and not a leased key."""
    is_own = staff.organization == acting_for(state, entry.organization)
    is_responsible = is_own or organization_of(state, staff.organization).role == "regulator"
    return staff.kind in PRIVACY_OFFICER_KINDS and not staff.leased and is_responsible


def _start(request: Request, change: bytes, entry: IdentityChangeEntry) -> IdentityChangeEntry:
    """Starts an approved identity change's waiting period, or completes a change without one."""
    if entry.kind != "first_keys":
        needs_wait = not _all_agree(request.state, entry)
    elif needs_wait := request.registered != entry.patients[0]:
        recoveries.set_keys(request, entry, provisional=True)
    if needs_wait:
        return _waiting(request, entry)
    return _finish(request, change, entry)


def _waiting(request: Request, entry: IdentityChangeEntry) -> IdentityChangeEntry:
    """Starts the time in which patients can object. A join keeps its deadline, and expires then."""
    due_ms = entry.due_ms if entry.kind == "join" else _due_ms(request)
    return replace(entry, status="waiting", due_ms=due_ms)


def complete(request: Request, action: IdentityComplete) -> None:
    """Completes an identity change whose waiting period has ended, or records that an affected
    patient agrees to it."""
    entry = _with_agreement(request, _entry(request, action.change, "proposed", "waiting"))
    is_holder = request.sender in _holders(request.state, entry)
    if not is_holder and request.organization != acting_for(request.state, entry.organization):
        raise Rejected("identity.not_hospital", "change")
    _check_grounds(request, entry)
    is_due = entry.due_ms <= request.block.timestamp_ms
    if entry.status == "waiting" and (is_due or _all_agree(request.state, entry)):
        entry = _finish(request, action.change, entry)
    elif not is_holder:
        raise Rejected("identity.not_due", "change")
    _write(request, action.change, entry)


def _finish(request: Request, change: bytes, entry: IdentityChangeEntry) -> IdentityChangeEntry:
    patient, now_ms = entry.patients[0], request.block.timestamp_ms
    match entry.kind:
        case "merge":
            persons.merge(request, change, entry)
        case "separation" if entry.undoes_join:
            persons.undo_join(request, entry.patients[1])
        case "separation":
            if entry.records:
                copy_denials(request, patient, entry.patients[1])
                copy_hiding(request, patient, entry.patients[1])
            for merge in persons.separate(request, change, entry):
                _withdraw_unconfirmed(request, merge)
        case "join":
            persons.join(request, change, entry)
        case "recovery":
            provisional = check_registered(request.state, patient, "change").provisional
            recoveries.set_keys(request, entry, provisional=provisional)
            record_recovery(request, patient)
        case "first_keys":
            recoveries.confirm_keys(request, entry)
    return replace(entry, status="completed", due_ms=now_ms, ended_ms=now_ms)


def _withdraw_unconfirmed(request: Request, merge: bytes) -> None:
    """Withdraws an admission feed's merge if no privacy officer has confirmed it yet. A separation
    has undone the merge, so there is nothing left to confirm."""
    entry = IDENTITY_CHANGE.get(request.state, merge)
    if entry is not None and entry.status == "unconfirmed":
        ended = replace(entry, status="withdrawn", ended_ms=request.block.timestamp_ms)
        _write(request, merge, ended)


def cancel(request: Request, action: IdentityCancel) -> None:
    """Records a patient's objection to an identity change, or its withdrawal by staff.

    If the change has already given the patient provisional keys and is still permitted, two staff
    members must each send this action. The first is recorded, and the second withdraws the change.
    """
    check_purpose(request.principal, "TREAT", "type")
    entry = _entry(request, action.change, "proposed", "waiting", "objected")
    state, now_ms = request.state, request.block.timestamp_ms
    objecting = [
        holder
        for holder in _holders(state, entry)
        if may_object(state, holder, request.sender, now_ms)
    ]
    if objecting and entry.overruled_by is not None:
        raise Rejected("identity.overruled", "change")
    if objecting:
        if entry.status == "objected" and entry.objected_by in objecting:
            raise Rejected("identity.not_pending", "change")
        OBJECTION.put(state, objecting[0], entry.kind, entry=CaseEntry(action.change))
        due_ms = now_ms + DECISION_MS_MAX
        entry = replace(entry, status="objected", objected_by=objecting[0], due_ms=due_ms)
    elif _may_withdraw(request, entry) or _confirms_withdrawal(request, entry):
        if _has_set_keys(entry):
            recoveries.remove_keys(request, entry.patients[0])
        entry = replace(entry, status="withdrawn", ended_ms=now_ms)
    else:
        entry = replace(entry, withdrawal=Signer(request.sender, now_ms))
    _write(request, action.change, entry)


def may_object(state: EntryReader, patient: bytes, person: bytes, at_ms: int) -> bool:
    """Returns True if `person` may object to an identity change, as `patient` or a guardian."""
    entry = APPOINTMENT.get(state, patient, person)
    return person == patient or (entry is not None and entry.guardian and is_active(entry, at_ms))


def _may_withdraw(request: Request, entry: IdentityChangeEntry) -> bool:
    """Returns True if the sender can withdraw an identity change without a second person's request.

    If the patient would not lose provisional keys, privacy officers and the proposer can, as can
    the gateway after the change's deadline. Privacy officers and the hospital's staff can also
    withdraw a change that is no longer permitted.
    """
    sender = request.principal
    is_officer = _is_officer(request.state, sender, entry)
    hospital = acting_for(request.state, entry.organization)
    if not is_officer and (sender.kind not in REGISTRAR_KINDS or sender.organization != hospital):
        return False
    is_due = sender.gateway and entry.due_ms <= request.block.timestamp_ms
    is_proposer = request.sender == entry.proposer.principal
    if (is_officer or is_due or is_proposer) and not _has_set_keys(entry):
        return True
    try:
        _check_grounds(request, entry)
    except Rejected:
        return entry.status != "objected"
    return False


def _confirms_withdrawal(request: Request, entry: IdentityChangeEntry) -> bool:
    """Returns True if the sender is the second of the two people who must ask to withdraw a
    patient's provisional keys, and False if they are the first.

    One of the two must be a privacy officer, and the other can be a clinician or administrator of
    the hospital. Rejects all other senders.
    """
    state, sender, first = request.state, request.principal, entry.withdrawal
    hospital = acting_for(state, entry.organization)
    is_officer = _is_officer(state, sender, entry)
    is_colleague = sender.kind in PROPOSER_KINDS and sender.organization == hospital
    if not _has_set_keys(entry) or not (is_officer or is_colleague):
        raise Rejected("identity.not_party", "change")
    if first is None or is_void(state, first):
        return False
    has_officer = is_officer or _is_officer(state, _staff(state, first), entry)
    if first.principal == request.sender or not has_officer:
        raise Rejected("identity.needs_second_person", "change")
    return True


def overrule(request: Request, action: IdentityOverrule) -> None:
    """Overrules a patient's objection to an identity change.

    If the change has not ended, it resumes, and no one can object again. Without this rule, someone
    who stole the old keys could object to every key recovery and lock the patient out.
    """
    entry = IDENTITY_CHANGE.get(request.state, action.change)
    if entry is None or entry.objected_by is None or entry.overruled_by is not None:
        raise Rejected("identity.not_objected", "change")
    if not may_review(request, None, entry.organization):
        raise Rejected("identity.not_independent", "change")
    for patient in entry.patients:
        if OBJECTION.get(request.state, patient, entry.kind) == CaseEntry(action.change):
            OBJECTION.put(request.state, patient, entry.kind, entry=None)
    entry = replace(entry, overruled_by=request.organization)
    if entry.status == "objected" and request.block.timestamp_ms < entry.due_ms:
        entry = replace(entry, status="proposed")
        if entry.approver is not None:
            entry = _waiting(request, entry)
    _write(request, action.change, entry)


def _check_grounds(request: Request, entry: IdentityChangeEntry) -> None:
    """Rejects an identity change that may no longer proceed, for example because it has expired, a
    patient has objected, or its proposer or approver has been suspended."""
    state = request.state
    if was_suspended_since(state, entry.organization, entry.proposer.signed_ms):
        raise Rejected("identity.void", "change")
    can_expire = entry.status != "waiting" or entry.kind == "join"
    if can_expire and entry.due_ms <= request.block.timestamp_ms:
        raise Rejected("identity.expired", "change")
    for signer in filter(None, (entry.proposer, entry.approver)):
        _check_signer(request, entry, signer)
    if _has_set_keys(entry):
        return
    for holder in _holders(state, entry):
        is_settled = holder in entry.agreed or entry.overruled_by is not None
        if not is_settled and OBJECTION.get(state, holder, entry.kind) is not None:
            raise Rejected("identity.objected", "change")
    _check_patients(state, entry, request.block.timestamp_ms)


def _check_patients(state: EntryReader, entry: IdentityChangeEntry, at_ms: int) -> None:
    """Rejects an identity change that conflicts with the current keys, merges or separations of the
    patients that it affects."""
    match entry.kind:
        case "merge":
            persons.check_merge(state, entry, at_ms)
        case "separation":
            persons.check_separation(state, entry)
        case "join":
            actor = Actor(entry.proposer.principal, entry.organization)
            patient, card = entry.patients[:2]
            check_join(state, actor, patient, card, at_ms)
            # The proposer saw the holder of the old keys, and so did not vouch for the new ones.
            if entry.proposer.signed_ms <= person_of(state, card).recovered_ms(card):
                raise Rejected("identity.void", "change")
        case _:
            first = entry.kind == "first_keys"
            recoveries.check_keys(state, entry.patients[0], at_ms, first=first)
    # An id that was merged in since then has had no notice of this change.
    merged = {
        merged_id
        for patient in entry.patients
        for merged_id in person_of(state, patient).merged(patient)
    }
    if not entry.undoes_join and not merged <= set(entry.patients):
        raise Rejected("identity.void", "change")


def _check_signer(request: Request, entry: IdentityChangeEntry, signer: Signer) -> None:
    """Rejects an identity change if its proposer or approver, `signer`, is suspended, has had their
    signing keys invalidated since signing, or is denied access by an affected patient."""
    state, now_ms = request.state, request.block.timestamp_ms
    staff = _staff(state, signer)
    if is_void(state, signer):
        raise Rejected("identity.void", "change")
    if _has_set_keys(entry):
        return  # The new keys signed any denials, and must not be withdrawn because of them.
    if entry.undoes_join:
        return  # The card may belong to the wrong person.
    # Denying the hospital denies all its officers. Its staff can still propose to a regulator.
    needs_regulator = signer is entry.approver and staff.organization == entry.organization
    hospital = organization_owner(entry.organization)
    covering = (
        covering_id
        for named in entry.patients[:2]
        for covering_id in person_of(state, named).covering(named)
    )
    for patient in dict.fromkeys(covering):
        if denials(state, patient, signer.principal, now_ms):
            raise Rejected("identity.denied", "change")
        if needs_regulator and any(
            not denial.purposes or "TREAT" in denial.purposes
            for denial in denials(state, patient, hospital, now_ms)
        ):
            raise Rejected("identity.needs_regulator", "change")


def is_void(state: EntryReader, signer: Signer) -> bool:
    """Returns True if a staff member's signature on a two-person change no longer counts, because
    they are suspended or their keys have been blocked since they signed."""
    staff = _staff(state, signer)
    was_blocked = was_blocked_since(state, staff, signer.signed_ms)
    return was_blocked or is_organization_suspended(state, staff.organization)


def _staff(state: EntryReader, signer: Signer) -> PrincipalEntry:
    staff = PRINCIPAL.get(state, signer.principal)
    assert staff is not None, "the signer of an identity change is missing from the state"
    return staff


def _has_set_keys(entry: IdentityChangeEntry) -> bool:
    return entry.kind == "first_keys" and entry.status == "waiting"


def _holders(state: EntryReader, entry: IdentityChangeEntry) -> list[bytes]:
    """Returns the patient ids in an identity change that have keys, and so can agree or object.

    The list is empty if the change gives a patient their first keys or undoes a join. An id that is
    merged with the card has no say in a join, because it gains nothing.
    """
    ids = () if entry.kind == "first_keys" or entry.undoes_join else entry.patients
    if entry.kind == "join":
        ids = (ids[1], *person_of(state, ids[0]).merged(ids[0]))
    return [patient for patient in ids if persons.has_keys(state, patient)]


def _with_agreement(request: Request, entry: IdentityChangeEntry) -> IdentityChangeEntry:
    signing = filter(request.is_signed_by, _holders(request.state, entry))
    return replace(entry, agreed=tuple(sorted({*entry.agreed, *signing})))


def _all_agree(state: EntryReader, entry: IdentityChangeEntry) -> bool:
    return entry.kind != "first_keys" and set(_holders(state, entry)) <= set(entry.agreed)


def _due_ms(request: Request) -> int:
    return request.block.timestamp_ms + request.parameters.recovery_wait_ms


def _entry(request: Request, change: bytes, *statuses: str) -> IdentityChangeEntry:
    entry = IDENTITY_CHANGE.get(request.state, change)
    if entry is None or entry.status not in statuses:
        raise Rejected("identity.not_pending", "change")
    return entry


def _write(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Stores an identity change, and updates the index of those that have not ended."""
    state, hospital = request.state, organization_owner(entry.organization)
    before = IDENTITY_CHANGE.get(state, change)
    if before is not None and before.ended_ms is None:
        CHANGE_OPEN.put(state, hospital, before.due_ms, change, entry=None)
    if entry.ended_ms is None:
        CHANGE_OPEN.put(state, hospital, entry.due_ms, change, entry=CaseEntry(change))
    if entry.undoes_join:
        listed = CaseEntry(change) if entry.ended_ms is None else None
        UNDOING.put(state, entry.patients[1], (before or entry).due_ms, change, entry=listed)
    IDENTITY_CHANGE.put(state, change, entry=entry)
