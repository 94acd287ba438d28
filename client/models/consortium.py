"""Responses about organizations, principals and proposals."""

from collections.abc import Mapping

from chain.codec import Record
from chain.types import MemberId, PrincipalId, PrincipalKind, Role, Unsigned
from ledger.schema.consortium import (
    ProposalEntry,
    RulesActivate,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
    VoteEntry,
)
from ledger.schema.fields import ProposalId, Purposes
from ledger.schema.identity import OrganizationEntry, PrincipalEntry
from ledger.schema.succession import FormerMemberEntry


class OrganizationSummary(Record, frozen=True):
    """A current or former member. `owner` is the ID that represents it in records, key grants and
    consents. `acting` is the member now responsible for it: itself, a successor, or null."""

    id: MemberId
    owner: PrincipalId
    name: str
    role: Role
    former: bool
    acting: MemberId | None


class OrganizationList(Record, frozen=True):
    """All current and former members, without their keys, which take kilobytes each."""

    organizations: tuple[OrganizationSummary, ...]


class Consortium(Record, frozen=True):
    """The current `members`, the IDs of the `suspended` ones and of the `validators`, and the
    `former` members. Nodes of members that are not validators run as observers."""

    members: tuple[OrganizationEntry, ...]
    suspended: tuple[MemberId, ...]
    validators: tuple[MemberId, ...]
    former: tuple[FormerMemberEntry, ...] = ()

    def readiness_keys(self, subject: Subject) -> Mapping[str, bytes]:
        """Returns the consensus keys of the members that must declare their readiness before a
        proposal on `subject` can pass."""
        match subject:
            case ValidatorAdmit():
                required = {subject.organization}
            case ValidatorRemove():
                required = {*self.validators} - {subject.organization}
            case RulesActivate():
                required = {*self.validators}
            case _:
                required = set()
        return {
            member.id: member.node.consensus_key
            for member in self.members
            if member.id in required and member.node is not None
        }


class RemainingGoods(Record, frozen=True):
    """The goods that a member would leave behind if it were removed: its lots in stock, and the
    event numbers of the shipments in transit from and to it. If `is_complete` is false, at least
    one list has been shortened, or the node's supply view is behind."""

    lots: tuple[str, ...]
    shipments_from: tuple[Unsigned, ...]
    shipments_to: tuple[Unsigned, ...]
    is_complete: bool


class ProposedParameter(Record, frozen=True):
    """A parameter that a proposal would change, with its `meaning` in English."""

    name: str
    meaning: str
    current: Unsigned
    proposed: Unsigned


class CountedProposal(Record, frozen=True, rename={"entry": "proposal"}):
    """A proposal with its votes. `voters` is the number of members eligible to vote, and `needed`
    the number of votes required to pass. An open proposal omits the votes of members that were
    suspended after voting. `fingerprint` identifies the member card of an admission or a restore.
    If the proposal removes a member, `goods` lists its stock and open shipments.
    `parameters` has those that it would change."""

    id: ProposalId
    entry: ProposalEntry
    votes: tuple[VoteEntry, ...]
    voters: Unsigned
    needed: Unsigned
    fingerprint: str | None
    goods: RemainingGoods | None
    parameters: tuple[ProposedParameter, ...] = ()


class PrincipalDetails(Record, frozen=True):
    """A principal with its public keys. `card_code` is the text of the QR code that identifies a
    patient or proxy. It is null for staff, and for anyone who has no current keys.

    `governors` lists the IDs whose keys apply to a patient, starting with their own. `card` is the
    ID on the card that they are joined to, or else their own. An emergency that is opened for
    `card` covers the whole person. `merged_into` is the ID in use, if a merge has retired this one.
    """

    id: PrincipalId
    principal: PrincipalEntry
    card_code: str | None
    governors: tuple[PrincipalId, ...]
    card: PrincipalId
    merged_into: PrincipalId | None = None


class StaffMember(Record, frozen=True):
    """A person, device or service of an organization. `leased` is true if they get temporary keys
    by signing in through the organization's identity provider. `blocked` is true if an
    administrator or a restore has blocked them. `purposes` are those of an enrolled service."""

    id: PrincipalId
    kind: PrincipalKind
    leased: bool
    blocked: bool
    purposes: Purposes
