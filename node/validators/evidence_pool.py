"""Stores evidence of equivocation, shares it with peers and lists it for operators.

Anyone can verify a pair of conflicting votes (rule 26 of docs/internals/consensus.md), so each node
stores the pairs it finds or receives and sends them to every peer that connects. Only a few are
kept for each validator, since one pair is already proof.
"""

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from chain.errors import InvalidMessage
from chain.genesis import Genesis
from consensus.evidence import EVIDENCE, EVIDENCE_AUTHOR_MAX, Evidence, VerifiedEvidence
from consensus.messages import PACKET, Packet, Signed
from limits.usage import Producer, Usage
from node.blocks.authentication import check_signature
from node.health.metrics import Metrics
from node.health.warnings import NodeWarning
from node.validators.sets import validators_at
from p2p.mesh import Channel, Mesh
from p2p.wire import EVIDENCE_ITEMS_MAX, EvidenceShare, encode
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.node")
EARLY_S_MAX: Final = 86_400.0
"""How long evidence for a future height is kept. Peers resend it when they reconnect."""


class EvidencePool:
    """This node's evidence of equivocation. Evidence is rare, so it is saved synchronously."""

    def __init__(
        self,
        *,
        me: str,
        genesis: Genesis,
        store: Store,
        mesh: Mesh,
        metrics: Metrics,
        deliver: Callable[[str, bytes], None],
    ) -> None:
        """Loads the stored evidence. `deliver(member, packet)` passes a consensus packet to the
        engine as if it came from that peer."""
        self._me = me
        self._genesis = genesis
        self._store = store
        self._mesh = mesh
        self._metrics = metrics
        self._deliver = deliver
        self._early: defaultdict[str, deque[tuple[float, Evidence]]] = defaultdict(
            lambda: deque(maxlen=EVIDENCE_ITEMS_MAX)
        )
        """Evidence from each peer that cannot be verified until this node reaches its height."""
        self._known: dict[str, dict[bytes, Evidence]] = defaultdict(dict)
        """The stored evidence of equivocation, by offender, then by height, view and vote type."""
        for raw in store.evidence():
            evidence = EVIDENCE.decode(raw)
            self._known[evidence.author][evidence.slot] = evidence

    @property
    def authors(self) -> tuple[str, ...]:
        return tuple(sorted(self._known))

    def warnings(self) -> Iterator[NodeWarning]:
        """Yields a warning for each member against which there is evidence."""
        for member in self.authors:
            yield NodeWarning(
                "validator.equivocated",
                f"{member} has signed conflicting votes",
                "run medlock node evidence, and ask the member if its key was stolen or copied",
            )

    def __len__(self) -> int:
        return sum(map(len, self._known.values()))

    def list_evidence(self) -> tuple[VerifiedEvidence, ...]:
        """Returns all evidence, ordered by offending validator, height and view."""
        found = []
        for author in self.authors:
            for _, evidence in sorted(self._known[author].items()):
                key = validators_at(self._store, self._genesis, evidence.height).key(author)
                assert key is not None, "stored evidence must be signed by a validator"
                found.append(VerifiedEvidence(evidence, key))
        return tuple(found)

    def usage(self) -> tuple[Usage, ...]:
        """Returns the size and limit of two lists of equivocation evidence: the stored evidence,
        and the evidence for future heights, which cannot be verified yet."""
        early = sum(map(len, self._early.values()))
        rows = (
            ("kept evidence", len(self), EVIDENCE_AUTHOR_MAX, len(self._known)),
            ("early evidence", early, EVIDENCE_ITEMS_MAX, len(self._early)),
        )
        return tuple(
            Usage(name, Producer.MEMBERS, held, share, share * owners)
            for name, held, share, owners in rows
        )

    def found(self, evidence: Evidence) -> None:
        """Adds evidence of equivocation that this node detected itself."""
        self._add_valid(self._me, [evidence])

    def on_connect(self, member: str) -> None:
        """Sends all stored evidence to a member that has just connected."""
        every = [evidence for slots in self._known.values() for evidence in slots.values()]
        for start in range(0, len(every), EVIDENCE_ITEMS_MAX):
            self._mesh.send(
                member, Channel.BULK, *_share_frame(every[start : start + EVIDENCE_ITEMS_MAX])
            )

    def on_share(self, member: str, share: EvidenceShare) -> None:
        """Adds evidence received from `member`. Raises `InvalidMessage` if it is bogus."""
        for raw in share.items:
            evidence = EVIDENCE.decode(raw)
            if not evidence.is_contradiction:
                raise InvalidMessage("evidence.none", "items", "the two votes do not conflict")
            self._add(member, evidence)

    def decided(self) -> None:
        """After a block is decided, verifies the evidence that peers sent for a future height, if
        that height's validators are now known."""
        for member, early in self._early.items():
            due = [received for received in early if self._can_check(received[1])]
            for received in due:
                early.remove(received)
            self._add_valid(member, [evidence for _, evidence in due])

    def expire(self) -> None:
        """Drops unverified evidence for future heights once it is a day old."""
        before_s = asyncio.get_running_loop().time() - EARLY_S_MAX
        for early in self._early.values():
            while early and early[0][0] < before_s:
                early.popleft()

    def _can_check(self, evidence: Evidence) -> bool:
        tip = self._store.tip()
        assert tip is not None, "the store has no genesis block"
        return evidence.height <= tip.header.height + 1

    def _add_valid(self, member: str, waiting: Iterable[Evidence]) -> None:
        for evidence in waiting:
            # If the height ended up with other validators or keys, the evidence proves nothing.
            with suppress(InvalidMessage):
                self._add(member, evidence)

    def _add(self, member: str, evidence: Evidence) -> None:
        if not self._is_new(evidence):
            return
        if not self._can_check(evidence):
            self._early[member].append((asyncio.get_running_loop().time(), evidence))
            return
        validators = validators_at(self._store, self._genesis, evidence.height)
        votes = [
            Signed(vote.sender, vote.message, vote.signature)
            for vote in (evidence.first, evidence.second)
        ]
        for signed in votes:
            check_signature(signed, validators, self._genesis.hash)
        self._keep(evidence)
        if evidence.author == self._me:
            # Let the replica compare them with its vote record; another node may have our key.
            for signed in votes:
                self._deliver(member, PACKET.encode(Packet(signed, None)))

    def _is_new(self, evidence: Evidence) -> bool:
        known = self._known.get(evidence.author, {})
        return evidence.slot not in known and len(known) < EVIDENCE_AUTHOR_MAX

    def _keep(self, evidence: Evidence) -> None:
        """Stores the evidence durably and then broadcasts it, so that a crash cannot lose it."""
        author = evidence.author
        self._store.keep_evidence(author.encode() + evidence.slot, EVIDENCE.encode(evidence))
        self._known[author][evidence.slot] = evidence
        self._metrics.evidence.inc()
        whose = "this node's own key" if author == self._me else author
        _LOG.error(
            "equivocation: %s signed two conflicting messages for height %d, view %d",
            whose,
            evidence.height,
            evidence.first.message.view,
        )
        self._mesh.broadcast(Channel.BULK, *_share_frame([evidence]))


def _share_frame(evidence: Sequence[Evidence]) -> tuple[int, bytes]:
    return encode(EvidenceShare(tuple([EVIDENCE.encode(proof) for proof in evidence])))
