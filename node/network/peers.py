"""The nodes to which this node connects: those in the state, whether they are validators or not."""

from collections.abc import Iterable, Mapping

from client.genesis_file import MemberList
from ledger.queries import members
from ledger.schema.identity import OrganizationEntry
from p2p.mesh import PeerAddress
from storage.protocols import Store


def known_members(store: Store, later: MemberList | None) -> tuple[OrganizationEntry, ...]:
    """Those of the state; below its height those of `later`, since the nodes that the state names
    may be gone or have moved by now."""
    if later is not None and store.header(later.height) is None:
        return later.members
    return members(store.state)


def peer_addresses(
    known: Iterable[OrganizationEntry], me: str, addresses: Mapping[str, str]
) -> list[PeerAddress]:
    """The other members' nodes; `addresses` replace what the chain says for some of them."""
    return [
        PeerAddress(
            member.id,
            member.node.transport_certificate,
            (addresses[member.id],) if member.id in addresses else member.node.addresses,
        )
        for member in known
        if member.node is not None and member.id != me
    ]
