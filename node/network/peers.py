"""The nodes to which this node connects: those in the state, whether they are validators or not."""

from collections.abc import Mapping

from client.genesis_file import MemberList
from ledger.queries import members
from p2p.mesh import PeerAddress
from storage.protocols import Store


def peer_addresses(
    store: Store, me: str, addresses: Mapping[str, str], later: MemberList | None = None
) -> list[PeerAddress]:
    """The other members' nodes; `addresses` replace what the chain says for some of them.

    Below its height, `later` stands in for the state, whose nodes may be gone or have moved by now.
    """
    known = members(store.state)
    if later is not None and store.header(later.height) is None:
        known = later.members
    return [
        PeerAddress(
            member.id,
            member.node.transport_certificate,
            (addresses[member.id],) if member.id in addresses else member.node.addresses,
        )
        for member in known
        if member.node is not None and member.id != me
    ]
