"""A node's API about the consortium, as typed calls; as in `client.api`, the node has to be
trusted."""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass

from chain.genesis import Parameters
from chain.readiness import SignedReadiness
from chain.types import MemberId
from client.api import Client, Listed, listed_as
from client.responses import part, shaped
from client.transport import unusable
from ledger.schema.consortium import (
    ProposalEntry,
    RulesActivate,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
    VoteEntry,
)
from ledger.schema.identity import PARAMETERS, OrganizationEntry
from ledger.schema.succession import FormerMemberEntry

_ID_BYTES = 16


@dataclass(frozen=True, slots=True)
class Consortium:
    """The members, and the ids of those that are suspended and of the validators; and the former
    members."""

    members: tuple[OrganizationEntry, ...]
    suspended: tuple[str, ...]
    validators: tuple[str, ...]
    former: tuple[FormerMemberEntry, ...] = ()

    def asked(self, subject: Subject) -> Mapping[str, bytes]:
        """The members whose readiness a vote on `subject` includes, with their consensus keys.

        A validator uses the key of its member's node.
        """
        match subject:
            case ValidatorAdmit():
                wanted = {subject.organization}
            case ValidatorRemove():
                wanted = {*self.validators} - {subject.organization}
            case RulesActivate():
                wanted = {*self.validators}
            case _:
                wanted = set()
        return {
            member.id: member.node.consensus_key
            for member in self.members
            if member.id in wanted and member.node is not None
        }


@dataclass(frozen=True, slots=True)
class Counted:
    """A proposal with its votes. If they were counted now, `needed` of the `voters` members that
    may vote would have to be in favour."""

    id: bytes
    entry: ProposalEntry
    votes: tuple[VoteEntry, ...]
    voters: int
    needed: int


class GovernanceApi:
    """One node's API about members, their proposals, and itself as a validator."""

    def __init__(self, api: Client) -> None:
        self._api = api

    async def consortium(self) -> Consortium:
        """The members and their status."""
        document = await self._api.get_json("/v1/members")
        suspended, validators = (
            shaped(tuple[MemberId, ...], part(document, name), name)
            for name in ("suspended", "validators")
        )
        members = shaped(tuple[OrganizationEntry, ...], part(document, "members"), "members")
        former = shaped(tuple[FormerMemberEntry, ...], part(document, "former"), "former")
        return Consortium(members, suspended, validators, former)

    async def parameters(self) -> Parameters:
        """The parameters of the next block."""
        found = await self._api.value(PARAMETERS.key(), PARAMETERS)
        if found is None:
            raise unusable("a state without parameters")
        return found

    async def proposals(self) -> AsyncIterator[Listed[ProposalEntry]]:
        """All proposals, by id, including decided and expired ones."""
        async for each in self._api.pages("/v1/proposals", "proposals"):
            yield listed_as(each, "proposal", ProposalEntry, _ID_BYTES)

    async def proposal(self, proposal: bytes) -> Counted:
        """A proposal with its votes."""
        document = await self._api.get_json(f"/v1/proposals/{proposal.hex()}")
        found = listed_as(document, "proposal", ProposalEntry, _ID_BYTES)
        votes = shaped(tuple[VoteEntry, ...], part(document, "votes"), "votes")
        voters, needed = (part(document, name) for name in ("voters", "needed"))
        if not isinstance(voters, int) or not isinstance(needed, int):
            raise unusable("a proposal without its count")
        return Counted(found.id, found.entry, votes, voters, needed)

    async def readiness(self) -> tuple[SignedReadiness, ...]:
        """The node's signed readiness, for each consensus key that it has."""
        return readiness_in(await self._api.get_json("/v1/readiness"))


def readiness_in(document: object) -> tuple[SignedReadiness, ...]:
    """The readiness in a response of `GET /v1/readiness`, which may come from a file."""
    found: tuple[SignedReadiness, ...] = shaped(
        tuple[SignedReadiness, ...], part(document, "readiness"), "readiness"
    )
    return found
