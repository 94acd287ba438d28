"""Checks that the attachments and new ids in a transaction belong to its sender (ADR 0060).

Like a signature, this is checked when a node admits a transaction or validates a proposed block.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from chain.codec import Record
from chain.errors import InvalidMessage
from chain.ownership import owned
from ledger.actions import Action
from ledger.ids import (
    HAS_SENDER,
    OWNER_BYTES,
    RECORD_TAG_BYTES,
    gateway_owner,
    member_owned,
    new_record_id,
    organization_owner,
)
from ledger.prepare import Prepared
from ledger.schema import care, consent, identity, identity_change, person, quality, recovery
from ledger.schema.consortium import OrganizationAdmit, ProposalOpen
from ledger.schema.discovery import DiscoveryAsk
from ledger.schema.record import RecordPut
from ledger.state import EntryReader

NEW_IDS: Final[Mapping[type[Record], str]] = {
    RecordPut: "record",
    ProposalOpen: "proposal",
    identity.PatientRegister: "patient",
    identity.PrincipalEnroll: "principal",
    identity.KeyLease: "principal",
    identity_change.PatientJoin: "change",
    person.PatientMerge: "change",
    person.PatientSeparate: "change",
    recovery.PatientActivate: "change",
    recovery.RecoveryOpen: "change",
    consent.ProxyAppoint: "proxy",
    consent.ConsentGrant: "consent",
    consent.AccessLog: "access",
    consent.AccessRequest: "request",
    care.EmergencyOpen: "emergency",
    care.CarePlanPropose: "plan",
    care.GoalReport: "report",
    care.ErasureRequest: "erasure",
    care.HoldPlace: "hold",
    DiscoveryAsk: "question",
    quality.RecallOpen: "recall",
    quality.SuspectReport: "report",
    quality.VerificationRequest: "verification",
}
"""The field in which an action introduces an id. The ids of categories and events are not listed,
because their state keys include the author."""


def check_ownership(state: EntryReader, prepared: Prepared) -> None:
    """Raises `InvalidMessage` if a transaction has an attachment or introduces an id that does not
    belong to its sender, who must exist in `state`."""
    for field in _foreign_fields(state, prepared):
        raise InvalidMessage(
            "transaction.not_owner", field, "the id or hash does not have the sender's owner tag"
        )


def _foreign_fields(state: EntryReader, prepared: Prepared) -> Iterator[str]:
    sender = prepared.transaction.sender
    entry = identity.PRINCIPAL.get(state, sender)
    assert entry is not None, "admissible"
    for index, attachment in enumerate(prepared.transaction.attachments):
        if attachment.hash != owned(attachment.hash, sender):
            yield f"attachments[{index}].hash"
    for index, action in enumerate(prepared.actions):
        if (field := NEW_IDS.get(type(action))) is not None:
            name = getattr(action, field)
            is_own = _is_own(name, action, sender, entry) or _is_cosigned(prepared, name)
            if not (is_own or _exists(state, action)):
                yield f"actions[{index}].{field}"
            if isinstance(action, ProposalOpen):
                yield from _foreign_on_card(action, index)


def _is_own(name: bytes, action: Action, sender: bytes, entry: identity.PrincipalEntry) -> bool:
    """Returns whether `name`, the new id in `action`, has a tag that `sender` may use."""
    if isinstance(action, RecordPut):
        is_staff = entry.kind in identity.STAFF_KINDS
        author = organization_owner(entry.organization) if is_staff else sender
        owner, chosen = name[:OWNER_BYTES], name[OWNER_BYTES:]
        if chosen[RECORD_TAG_BYTES] & HAS_SENDER:
            return name == new_record_id(owner, chosen, author, sender)
        return (entry.gateway or not is_staff) and name == new_record_id(owner, chosen, author)
    if name == owned(name, sender):
        return True
    if isinstance(action, identity.PrincipalEnroll):
        # A new wallet does not know which administrator will enroll it.
        return name == member_owned(name, entry.organization)
    return entry.gateway and name == owned(name, gateway_owner(entry.organization))


def _is_cosigned(prepared: Prepared, principal: bytes) -> bool:
    """Returns whether a new patient or proxy has co-signed with the key that owns their id."""
    return any(
        approval.principal == principal == owned(principal, approval.public_key)
        for approval in prepared.signed.approvals
    )


def _exists(state: EntryReader, action: Action) -> bool:
    """Returns whether the id in `action` exists already."""
    match action:
        case quality.RecallOpen():
            return quality.RECALL.get(state, action.recall) is not None
        case consent.ProxyAppoint():
            return action.keys is None
        case _:
            return False


def _foreign_on_card(action: ProposalOpen, index: int) -> Iterator[str]:
    """A proposal to admit a member reserves the ids on its card, so that member must own them."""
    if isinstance(action.subject, OrganizationAdmit):
        member = action.subject.card.member
        for position, principal in enumerate(member.principals):
            if principal.id != member_owned(principal.id, member.id):
                yield f"actions[{index}].subject.card.principals[{position}].id"
