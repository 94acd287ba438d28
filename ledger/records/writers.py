"""Decides which staff may write about a patient, and who may change what is already written.

Both decisions test for read access with the purpose of use "treatment". Break-glass access has a
different purpose, "emergency treatment", and so never permits a change.
"""

from typing import Final

from chain.errors import Rejected
from ledger.access.care_relationships import named_categories
from ledger.access.decision import (
    Actor,
    Target,
    applicable_consents,
    decide_for_staff,
    permits,
    reader_blocking_reason,
)
from ledger.authority import treats_patients
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.state import EntryReader

ANY_CATEGORY: Final = bytes(16)
"""A placeholder category id, used to test access to the categories that no consent names."""


def check_permitted(
    request: Request, actor: bytes, owner: bytes, category: bytes, field: str
) -> None:
    """Rejects a write about the patient `owner` by a member that does not treat patients, unless
    the patient's consent lets `actor` read `category` for treatment."""
    member, now_ms = request.organization, request.block.timestamp_ms
    if member is not None and owner != request.author:
        request.state.check_once(_check_staff, member, actor, owner, category, now_ms, field)


def _check_staff(
    state: EntryReader,
    member: str,
    actor: bytes,
    owner: bytes,
    category: bytes,
    at_ms: int,
    field: str,
) -> None:
    if treats_patients(state, member):
        return
    target = Target(owner, category, organization_owner(member), None, at_ms)
    if not permits(applicable_consents(state, Actor(actor, member), target, "TREAT", at_ms)):
        raise Rejected("owner.not_permitted", field)


def may_change(request: Request, actor: bytes, target: Target) -> bool:
    """Returns True if `actor` may change `target`, which the sender's organization wrote. Changing
    a record requires permission to read it for treatment."""
    if request.organization is None or target.patient == request.author:
        return True
    reader, now_ms = Actor(actor, request.organization), request.block.timestamp_ms
    return (
        reader_blocking_reason(request.state, reader, "TREAT") is None
        and decide_for_staff(request.state, reader, target, "TREAT", now_ms).permit
    )


def may_change_all(request: Request, patient: bytes) -> bool:
    """Returns True if the sender may change everything that their organization wrote about
    `patient`, which requires permission to read it."""
    named = named_categories(request.state, Actor(request.sender, request.organization), patient)
    return all(
        may_change(request, request.sender, Target(patient, category, request.author, None, None))
        for category in (ANY_CATEGORY, *sorted(named))
    )
