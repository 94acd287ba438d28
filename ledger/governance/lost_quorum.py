"""Applies a recovery statement, which continues the chain after a quorum is permanently lost (ADR
0056). The statement is a block of its own, since transactions need a quorum."""

from collections.abc import Sequence

from chain.transaction import Approval
from chain.validators import ValidatorSet
from ledger.authority import is_organization_suspended
from ledger.governance.decisions import record_decision
from ledger.governance.membership import set_validators
from ledger.governance.proposals import set_suspension
from ledger.ids import organization_owner
from ledger.request import BlockContext, valid_keys
from ledger.schema.consortium import OrganizationSuspend, ValidatorRemove
from ledger.schema.identity import PRINCIPAL, SuspensionEntry
from ledger.schema.succession import GONE, GoneEntry
from ledger.state import EntryReader, Overlay
from ledger.switch import record_switch


def recover(
    state: Overlay, block: BlockContext, validators: ValidatorSet, survivors: Sequence[str]
) -> None:
    """Applies a recovery statement that the members in `survivors` signed. All other `validators`
    leave the validator set, are suspended, and no longer count in votes on proposals.

    Raises `Rejected` if the validator set has changed too often.
    """
    record_switch(state)
    remaining = ValidatorSet(
        tuple(validator for validator in validators if validator.member in survivors)
    )
    set_validators(state, remaining.validators)
    for member in validators.members:
        if member in remaining:
            continue
        set_suspension(state, member, SuspensionEntry(block.timestamp_ms))
        entry = GoneEntry(block.height, remaining.members)
        GONE.put(state, organization_owner(member), entry=entry)
        for subject in (OrganizationSuspend(member), ValidatorRemove(member, forced=True)):
            record_decision(state, subject, block.timestamp_ms)
    state.keep()


def member_of(state: EntryReader, approval: Approval, at_ms: int) -> str | None:
    """Returns the member whose administrator signed `approval`. Returns None if the key is not a
    valid key of an administrator, or if the member is suspended."""
    entry = PRINCIPAL.get(state, approval.principal)
    if entry is None or entry.kind != "administrator":
        return None
    if is_organization_suspended(state, entry.organization):
        return None
    return entry.organization if approval.public_key in valid_keys(state, entry, at_ms) else None
