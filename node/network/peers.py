"""Determines which nodes this node connects to: those of all members, validators or not."""

from collections.abc import Iterable, Mapping

from chain.peers import node_name
from client.genesis_file import MemberList
from ledger.queries import members
from ledger.schema.identity import OrganizationEntry
from p2p.mesh import PeerAddress
from storage.protocols import Store


def known_members(store: Store, later: MemberList | None) -> tuple[OrganizationEntry, ...]:
    """Returns the consortium's members according to the state. `later` is the member list saved in
    the node directory, if any. If it is from a block above the tip, its members are returned
    instead, because members may since have left or changed their addresses."""
    if later is not None and store.header(later.checkpoint.header.height) is None:
        return later.members
    return members(store.state)


def peer_addresses(
    known: Iterable[OrganizationEntry], me: str, addresses: Mapping[str, str]
) -> list[PeerAddress]:
    """Returns how to reach the node of each `known` member other than `me`. `addresses` overrides
    the addresses on the chain, by member ID."""
    return [
        PeerAddress(
            member.id,
            member.node.transport_certificate,
            (addresses[member.id],) if member.id in addresses else member.node.addresses,
            member.node.consensus_key,
        )
        for member in known
        if member.node is not None and member.id != me
    ]


def replica_addresses(
    known: Iterable[OrganizationEntry],
    me: str,
    listed: Mapping[int, str],
    addresses: Mapping[str, str],
) -> list[PeerAddress]:
    """Returns how to reach the replicas of the member `me`, which are `listed` by number.
    `addresses` overrides where they are, by node name."""
    node = next((member.node for member in known if member.id == me), None)
    if node is None:
        return []
    named = {node_name(me, number): address for number, address in listed.items()}
    return [
        PeerAddress(name, node.transport_certificate, (addresses.get(name, address),))
        for name, address in named.items()
    ]
