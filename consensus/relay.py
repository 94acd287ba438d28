"""Relaying, rule 12 of docs/consensus.md: a broken link costs latency, not liveness.

The shell feeds it links and the `heard` marks of Status messages, and asks to whom a message that
arrived has to be passed on. Knows nothing of what messages say.
"""

from typing import Final

from limits.table import FairTable

RELAYED_MESSAGES_MAX: Final = 4_096
INTERVAL_S: Final = 0.5
"""Half of what lies between two retransmissions (rule 11): one that a network has hurried is passed
on, a copy by another way is not (ADR 0033)."""


class RelayTable:
    """Who does not hear whom, and what was passed on in the last interval."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._heard: dict[str, tuple[str, ...] | None] = {}
        self._unlinked: dict[str, list[str]] = {}
        """By author: the peers that do not hear him, as far as somebody has asked; in order."""
        self._relayed: FairTable[str, tuple[bytes, str], float] = FairTable(RELAYED_MESSAGES_MAX)
        """By author."""

    def connected(self, peer: str) -> None:
        """A link is up. Until its first Status, a peer is taken to hear everyone."""
        self._heard.setdefault(peer, None)
        self._unlinked.clear()

    def disconnected(self, peer: str) -> None:
        """The link is down."""
        self._heard.pop(peer, None)
        self._unlinked.clear()

    def heard(self, peer: str, members: tuple[str, ...]) -> None:
        """`peer` says, directly, that it hears these members directly."""
        if peer in self._heard and self._heard[peer] != members:
            self._heard[peer] = members
            self._unlinked.clear()

    def targets(self, author: str, source: str, signature: bytes, now: float) -> tuple[str, ...]:
        """The peers to which a message of `author` that came from `source` is passed on.

        `signature` names the message. Each retransmission is passed on again, but to one peer at
        most once an `INTERVAL_S` (seconds of `now`).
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
