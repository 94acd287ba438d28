"""Relays messages around broken links (rule 12 of docs/internals/consensus.md).

The engine reports this node's connections and those listed in peers' heartbeats, and asks where to
forward each incoming message. A broken link then slows consensus but does not stop it.

A message is relayed to a peer at most twice per retransmission interval. With a limit of once,
network jitter would suppress about half of the retransmissions.
"""

from typing import Final

from limits.table import FairTable

RELAYED_MESSAGES_MAX: Final = 4_096
INTERVAL_S: Final = 0.5
"""The minimum time between relaying the same message twice. It is half the retransmission interval,
so retransmissions are relayed but duplicates from another route are not."""


class RelayTable:
    """Decides when to forward a consensus message to peers that have no link to its author."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._heard: dict[str, tuple[str, ...] | None] = {}
        self._unlinked: dict[str, list[str]] = {}
        """For each validator, a cached list of the peers that are not directly connected to it."""
        self._relayed: FairTable[str, tuple[bytes, str], float] = FairTable(RELAYED_MESSAGES_MAX)
        """The time at which each message was last relayed to each peer, by author."""

    def connected(self, peer: str) -> None:
        """Adds a peer, which is assumed to reach all nodes until its first heartbeat says
        otherwise."""
        self._heard.setdefault(peer, None)
        self._unlinked.clear()

    def disconnected(self, peer: str) -> None:
        self._heard.pop(peer, None)
        self._unlinked.clear()

    def heard(self, peer: str, members: tuple[str, ...]) -> None:
        """Records the members that `peer` reports being directly connected to."""
        if peer in self._heard and self._heard[peer] != members:
            self._heard[peer] = members
            self._unlinked.clear()

    def targets(self, author: str, source: str, signature: bytes, now: float) -> tuple[str, ...]:
        """Returns the peers to which to relay a message by `author` that came from `source`.

        `signature` identifies the message. Repeats are relayed too, but rate-limited for each peer.
        """
        if author == self._me:
            return ()
        unlinked = self._unlinked.get(author)
        if unlinked is None:
            unlinked = self._unlinked[author] = self._peers_without_link(author)
        chosen = []
        for peer in unlinked:
            at = self._relayed.get(author, (signature, peer))
            if peer != source and (at is None or now - at >= INTERVAL_S):
                self._relayed.put(author, (signature, peer), now)
                chosen.append(peer)
        return tuple(chosen)

    def _peers_without_link(self, author: str) -> list[str]:
        return sorted(
            peer
            for peer, heard in self._heard.items()
            if heard is not None and author not in heard and peer != author
        )
