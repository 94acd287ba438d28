"""Builders and helpers for governance actions."""

from collections.abc import Iterable

from chain.block import OK, Result
from chain.card import Card, sign_card
from chain.genesis import Member, NodeEntry
from chain.keys import SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import sign_transport_owner, transport_certificate
from chain.types import Role
from ledger import queries
from ledger.authority import is_organization_suspended
from ledger.schema.consortium import (
    NodeAnnounce,
    OrganizationAdmit,
    OrganizationReinstate,
    OrganizationRemove,
    OrganizationRestore,
    OrganizationSuspend,
    ParametersChange,
    ParameterValue,
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
    RulesActivate,
    RulesCancel,
    ValidatorAdmit,
    ValidatorRemove,
)
from ledger.schema.fields import Side
from ledger.schema.succession import HandoverAccept, HandoverOffer
from ledger.state import decoded
from tests.ledger.harness import (
    ENCRYPTION,
    Harness,
    digest,
    genesis,
    key,
    member,
    person,
    principal,
)
from tests.support.encryption import hybrid_key

ADMINISTRATORS = {
    "hospital-a": "admin-a",
    "hospital-b": "admin-b",
    "regulator": "admin-r",
    "wholesaler": "admin-w",
}


def suspension(name: str, member: str) -> ProposalOpen:
    """Builds a proposal to suspend `member`, with an id derived from `name`."""
    return ProposalOpen(person(name), OrganizationSuspend(member))


def reinstatement(name: str, member: str) -> ProposalOpen:
    return ProposalOpen(person(name), OrganizationReinstate(member))


def admission(name: str, member: str) -> ProposalOpen:
    return ProposalOpen(person(name), ValidatorAdmit(member))


def removal(name: str, member: str, *, forced: bool = False) -> ProposalOpen:
    return ProposalOpen(person(name), ValidatorRemove(member, forced))


def keys_of(name: str) -> list[SigningKey]:
    """Returns the signing keys in the card of a non-genesis organization."""
    return [key(f"{name} {use}") for use in ("admin", "service", "votes", "connects")]


def card_of(name: str, role: Role = "clinic") -> Card:
    """Returns a non-genesis organization's card. Its administrator is named "<name> admin"."""
    staff = principal(f"{name} admin", "administrator"), principal(f"{name} service", "service")
    return sign_card(member(name, role, *staff), keys_of(name))


def restore_card(name: str, role: Role, suffix: str = "") -> Card:
    """Returns a member's restore card. Its administrator is named "restored <name> admin"."""
    admin, service, votes, connects = names = [
        f"restored {name} {use}{suffix}" for use in ("admin", "service", "votes", "connects")
    ]
    staff = principal(admin, "administrator"), principal(service, "service")
    node = NodeEntry(key(votes).public, transport_certificate(key(connects)), (f"{name}:7000",))
    content = Member(name, name.title(), role, hybrid_key(digest(admin)[:-1] + b"r"), staff, node)
    return sign_card(content, map(key, names))


def restoration(name: str, member: str, card: Card) -> ProposalOpen:
    return ProposalOpen(person(name), OrganizationRestore(member, card))


def joining(name: str, card: Card) -> ProposalOpen:
    return ProposalOpen(person(name), OrganizationAdmit(card))


def departure(name: str, member: str, successor: str | None = None) -> ProposalOpen:
    loss = "" if successor else "its records"
    return ProposalOpen(person(name), OrganizationRemove(member, successor, loss))


def change(name: str, **values: int) -> ProposalOpen:
    changed = tuple(ParameterValue(*each) for each in sorted(values.items()))
    return ProposalOpen(person(name), ParametersChange(changed))


def activation(
    name: str,
    version: int,
    after_ms: int = 3_000,
    *,
    forced: bool = False,
    at_ms: int | None = None,
) -> ProposalOpen:
    subject = RulesActivate(version, f"0.{version - 2}.0", after_ms, forced, at_ms)
    return ProposalOpen(person(name), subject)


def cancellation(name: str, version: int) -> ProposalOpen:
    return ProposalOpen(person(name), RulesCancel(version))


def recount(name: str, *readiness: SignedReadiness) -> ProposalRecount:
    return ProposalRecount(person(name), readiness)


def vote(name: str, side: Side = "for", *readiness: SignedReadiness) -> ProposalVote:
    return ProposalVote(person(name), side, readiness)


def votes_of(member: str, number: int = 0) -> str:
    """Returns the name of a member's consensus key. Number 0 is the genesis key."""
    return f"{member} votes" + (f" {number}" if number else "")


def node_of(member: str, number: int = 0) -> NodeEntry:
    """Returns a member's node with the consensus key of that number."""
    certificate = transport_certificate(key(f"{member} connects"))
    return NodeEntry(key(votes_of(member, number)).public, certificate, (f"{member}:7000",))


def ready(
    harness: Harness,
    member: str,
    number: int = 0,
    *,
    behind: int = 0,
    late_ms: int = 0,
    rules: int = 3,
) -> SignedReadiness:
    """Returns a node's readiness statement for the next block, signed with key `number`. The node
    is `behind` the tip, its clock is `late_ms` ahead, and it supports versions up to `rules`."""
    signing = key(votes_of(member, number))
    at_ms = harness.next_block.timestamp_ms + late_ms
    readiness = Readiness(member, signing.public, harness.height - behind, at_ms, rules)
    return sign_readiness(readiness, signing, genesis().hash)


def announcement(harness: Harness, member: str, number: int = 0) -> NodeAnnounce:
    return announcing(node_of(member, number), ready(harness, member, number))


def announcing(node: NodeEntry, statement: SignedReadiness) -> NodeAnnounce:
    """Returns an announcement that is signed with the transport key of the statement's member."""
    member = statement.readiness.member
    signature = sign_transport_owner(key(f"{member} connects"), genesis().hash, member)
    return NodeAnnounce(node, statement, signature)


def decide(
    harness: Harness,
    proposal: ProposalOpen,
    voters: Iterable[str],
    shown: Iterable[SignedReadiness] = (),
) -> Result:
    """Opens `proposal` as the first of `voters`, has them all vote for it with the given readiness
    statements, and returns the result of the last vote."""
    result = OK
    for number, voter in enumerate(voters):
        opened = () if number else (proposal,)
        result = harness.submit(
            voter, *opened, ProposalVote(proposal.proposal, "for", tuple(shown))
        )
    return result


def administrator_of(harness: Harness, member: str) -> str:
    """Returns the name of a member's administrator, in any harness."""
    names = (ADMINISTRATORS.get(member, ""), f"{member}-admin", f"{member} admin")
    return next(each for each in names if queries.principal(harness.state, person(each)))


def agree(harness: Harness, proposal: ProposalOpen, concerned: str) -> None:
    """Opens `proposal`, and has the other members vote for it until it passes."""
    voters = [
        administrator_of(harness, each.id)
        for each in queries.members(harness.state)
        if each.id != concerned and not is_organization_suspended(decoded(harness.state), each.id)
    ]
    assert harness.submit(voters[0], proposal) == OK
    subject = proposal.subject
    if isinstance(subject, OrganizationRemove) and subject.successor is not None:
        voters.sort(key=lambda each: each != administrator_of(harness, subject.successor))
    codes = [harness.submit(each, ProposalVote(proposal.proposal, "for")).code for each in voters]
    assert set(codes) <= {"ok", "proposal.ended"}, codes
    if isinstance(subject, OrganizationRemove) and subject.successor is not None:
        hand_over(harness, proposal.proposal, concerned, subject.successor)


def hand_over(harness: Harness, proposal: bytes, member: str, successor: str) -> None:
    sealed = digest(f"keys of {member}")
    offer = HandoverOffer(proposal, (ENCRYPTION.hash,), sealed)
    accept = HandoverAccept(proposal, sealed)
    assert harness.submit(administrator_of(harness, member), offer) == OK
    assert harness.submit(administrator_of(harness, successor), accept) == OK


def remove_validator(harness: Harness, member: str) -> None:
    if member in queries.validators(harness.state):
        agree(harness, removal(f"validator {member}", member, forced=True), member)


def leave(harness: Harness, member: str, successor: str | None = None) -> None:
    """Removes the member from the validator set and then from the consortium."""
    remove_validator(harness, member)
    agree(harness, departure(f"departure of {member}", member, successor), member)
    assert member in [each.organization for each in queries.former_members(harness.state)]
