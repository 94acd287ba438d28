"""Proposals, votes, and the nodes that members announce.

The subject of a proposal says what it would do, with one tagged shape for each kind of decision. To
add one, add its shape here and to `Subject`, and its effect in `ledger.governance.proposals`.
"""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.card import Card
from chain.codec import Record
from chain.genesis import NodeEntry, Parameters
from chain.readiness import SignedReadiness
from chain.types import (
    Height,
    MemberId,
    Milliseconds,
    PrincipalId,
    RulesVersion,
    Unsigned,
    VersionName,
)
from chain.validators import VALIDATORS_MAX
from ledger.schema.fields import ProposalId, ProposalStatus, Side
from ledger.schema.succession import Loss
from ledger.schema.table import (
    SINGLETON,
    Table,
    binary,
)

ACTIVATION_BLOCKS: Final = 1_000
"""The usual number of blocks from the deciding vote to the first block of new rules."""
ACTIVATION_BLOCKS_MAX: Final = 1_000_000


class OrganizationAdmit(Record, frozen=True, tag="organization.admit"):
    """Makes the organization a member. Its node becomes a peer, without a seat."""

    card: Card


class OrganizationRelease(Record, frozen=True, tag="organization.release"):
    """Makes the organization a former member, for good. Either a `successor` takes over its
    patients and its keys, or `loss` says what is lost with it."""

    organization: MemberId
    successor: MemberId | None
    loss: Loss


class OrganizationSuspend(Record, frozen=True, tag="organization.suspend"):
    """Suspends the organization: what is signed for it is rejected."""

    organization: MemberId


class OrganizationReinstate(Record, frozen=True, tag="organization.reinstate"):
    """Lifts the organization's suspension."""

    organization: MemberId


class ValidatorAdmit(Record, frozen=True, tag="validator.admit"):
    """Makes the organization's node a validator, from the next height on."""

    organization: MemberId


class ValidatorRemove(Record, frozen=True, tag="validator.remove"):
    """The organization's node is no longer a validator, from the next height on. The organization
    stays a member, and its node an observer.

    `forced`: even if the remaining validators do not show that they are ready.
    """

    organization: MemberId
    forced: bool


class ParameterValue(Record, frozen=True):
    """A field of `Parameters`, and its new value."""

    name: Annotated[str, Meta(pattern=r"^[a-z_]{1,32}\Z")]
    value: Unsigned


class ParametersChange(Record, frozen=True, tag="parameters.change"):
    """Sets parameters, from the next height on. `values` are sorted by name; parameters that they
    do not name keep the value that they have then."""

    values: Annotated[tuple[ParameterValue, ...], Meta(min_length=1, max_length=32)]


class RulesActivate(Record, frozen=True, tag="rules.activate"):
    """The rules of `version` apply from `after_blocks` blocks after the deciding vote on.

    `release` is the first release that has them, for the operators of older ones. `forced`: a
    quorum of the validators, and not each of them, has to show that it has them.
    """

    version: RulesVersion
    release: VersionName
    after_blocks: Annotated[int, Meta(ge=1, le=ACTIVATION_BLOCKS_MAX)]
    forced: bool


Subject: TypeAlias = (
    OrganizationAdmit
    | OrganizationRelease
    | OrganizationSuspend
    | OrganizationReinstate
    | ValidatorAdmit
    | ValidatorRemove
    | ParametersChange
    | RulesActivate
)
"""What a proposal would do."""


def concerned(subject: Subject) -> str | None:
    """The organization that `subject` is about, which does not vote on it; None if it is about the
    whole consortium."""
    match subject:
        case OrganizationAdmit():
            return subject.card.id
        case ParametersChange() | RulesActivate():
            return None
        case _:
            return subject.organization


class ProposalOpen(Record, frozen=True, tag="proposal.open"):
    """An administrator puts a subject to the vote. Opening a proposal is not a vote for it."""

    proposal: ProposalId
    subject: Subject


class ProposalVote(Record, frozen=True, tag="proposal.vote"):
    """A member's vote, which is final. The deciding vote enacts the proposal in its own block.

    If the subject changes the validators or the rules, the deciding vote carries the `readiness` of
    the nodes that have to be ready for it.
    """

    proposal: ProposalId
    side: Side
    readiness: Annotated[tuple[SignedReadiness, ...], Meta(max_length=VALIDATORS_MAX)] = ()


class NodeAnnounce(Record, frozen=True, tag="node.announce"):
    """An administrator names, or replaces, the node of its own organization.

    `readiness` is signed with `node.consensus_key`, which proves possession.
    """

    node: NodeEntry
    readiness: SignedReadiness


ConsortiumAction: TypeAlias = ProposalOpen | ProposalVote | NodeAnnounce
"""Every kind of action of this module."""


class ProposalEntry(Record, frozen=True):
    """A proposal. It accepts votes while it is `open` and block time < `expires_ms`."""

    subject: Subject
    organization: MemberId
    opened_by: PrincipalId
    opened_ms: Milliseconds
    expires_ms: Milliseconds
    status: ProposalStatus
    decided_ms: Milliseconds | None

    def is_open(self, at_ms: int) -> bool:
        """True if it accepts votes at block time `at_ms`."""
        return self.status == "open" and at_ms < self.expires_ms


class VoteEntry(Record, frozen=True):
    """A member's vote, and which of its administrators cast it."""

    organization: MemberId
    signer: PrincipalId
    side: Side
    voted_ms: Milliseconds


class ActivationEntry(Record, frozen=True):
    """The latest activation that was decided: `height` is that of the first block of `version`."""

    version: RulesVersion
    release: VersionName
    height: Height


ACTIVATION: Final = Table("activation", ActivationEntry, SINGLETON)
"""The most recently approved rules version, and the height at which it takes effect."""
HIGHEST_PARAMETERS: Final = Table("highest-parameters", Parameters, SINGLETON)
"""The highest value each parameter has ever had. Absent until a parameter changes."""
PROPOSAL: Final = Table("proposal/", ProposalEntry, binary("proposal"))
"""Governance proposals."""
VOTE: Final = Table("vote/", VoteEntry, binary("proposal") + binary("organization"))
"""Members' votes on proposals."""
