"""Ends the proposals and votes that a later decision has made obsolete, or overtaken (invariant 15
of docs/internals/ledger.md).

A passed proposal only increments a counter for the matter that it is about. An open proposal is
overtaken if that counter has grown since its opening. The deciding vote therefore costs the same no
matter how many proposals a hostile member has opened.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from chain.codec import Record
from chain.errors import Rejected
from ledger.authority import was_suspended_since
from ledger.request import Request
from ledger.schema.consortium import (
    DECISION,
    PROPOSAL,
    DecisionEntry,
    OrganizationAdmit,
    OrganizationPrefixes,
    OrganizationReinstate,
    OrganizationRemove,
    OrganizationRestore,
    OrganizationSuspend,
    ParametersChange,
    ProposalEntry,
    RulesActivate,
    RulesCancel,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
    VoteEntry,
    concerned,
)
from ledger.state import EntryReader, Overlay

OVERTAKEN_BY: Final[Mapping[type[Record], tuple[type[Record], ...]]] = {
    OrganizationAdmit: (),
    OrganizationRemove: (OrganizationReinstate, OrganizationRestore, ValidatorAdmit),
    OrganizationSuspend: (OrganizationRemove,),
    OrganizationReinstate: (OrganizationRemove, OrganizationRestore),
    OrganizationRestore: (OrganizationRemove, OrganizationReinstate),
    OrganizationPrefixes: (OrganizationRemove,),
    ValidatorAdmit: (OrganizationSuspend, OrganizationRemove),
    ValidatorRemove: (OrganizationRestore,),
    ParametersChange: (),
    RulesActivate: (RulesCancel,),
    RulesCancel: (RulesActivate,),
}
"""Maps each type of proposal to the other types that end it by passing for the same member, or for
any rules version. A passed proposal of the same type also ends it, and is not listed."""


def record_decision(state: Overlay, subject: Subject, now_ms: int) -> None:
    """Records that a proposal on `subject` has passed, which ends open ones on the same matter."""
    kind = _tag(type(subject))
    for name in _names(subject):
        before = DECISION.get(state, kind, name)
        entry = DecisionEntry(1 if before is None else before.count + 1, now_ms)
        DECISION.put(state, kind, name, entry=entry)


def count_decisions(state: EntryReader, subject: Subject) -> int:
    """Returns how many proposals have passed on the same matter as `subject`, such as the same
    member. An open proposal is overtaken when this number increases."""
    return sum(decision.count for decision in _related(state, subject))


def current_proposal(state: EntryReader, proposal: bytes) -> ProposalEntry | None:
    """Returns a proposal with its current status, or None."""
    entry = PROPOSAL.get(state, proposal)
    return None if entry is None else with_status(state, entry)


def with_status(state: EntryReader, entry: ProposalEntry) -> ProposalEntry:
    """Returns the proposal `entry` with its current status. `overtaken` is never stored, so this
    works it out from the proposals that have passed since."""
    if entry.status in {"enacted", "declined"}:
        return entry
    if count_decisions(state, entry.subject) == entry.prior_decisions:
        return entry
    decided_ms = max(decision.decided_ms for decision in _related(state, entry.subject))
    return replace(entry, status="overtaken", decided_ms=decided_ms)


def require_proposal(request: Request, proposal: bytes) -> ProposalEntry:
    """Returns a proposal. Raises `Rejected` if it does not exist or has been overtaken."""
    entry = current_proposal(request.state, proposal)
    if entry is None:
        raise Rejected("proposal.unknown", "proposal")
    if entry.status == "overtaken":
        raise Rejected("proposal.overtaken", "proposal")
    return entry


def is_void(state: EntryReader, vote: VoteEntry) -> bool:
    """Returns True if a vote on a proposal no longer counts, because the member that cast it has
    been suspended since. Reinstatement does not restore the vote: its key may have been stolen."""
    return was_suspended_since(state, vote.organization, vote.voted_ms)


def _related(state: EntryReader, subject: Subject) -> Iterator[DecisionEntry]:
    for kind in (type(subject), *OVERTAKEN_BY[type(subject)]):
        for name in _names(subject):
            if (entry := DECISION.get(state, _tag(kind), name)) is not None:
                yield entry


def _names(subject: Subject) -> list[str]:
    """Returns the names that identify what a proposal is about, to match it with other proposals:
    the parameters' names, the member's id, or `[""]` if it is about a rules version."""
    if isinstance(subject, ParametersChange):
        return [parameter.name for parameter in subject.values]
    return [concerned(subject) or ""]


def _tag(kind: type[Record]) -> str:
    return str(kind.__struct_config__.tag)
