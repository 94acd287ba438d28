"""Evidence of equivocation: kept on disk, told to every member, shown to operators.

A member that signs two different votes where one is allowed (rule 26 of docs/consensus.md) convicts
itself by them: whoever has both can check it. So each node keeps what it found or was told, and
tells it to whoever connects. Each author has a small share of what is kept: a few pairs say as much
as a thousand.
"""

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from chain.errors import InvalidMessage
from chain.genesis import Genesis
from consensus.evidence import EVIDENCE, EVIDENCE_AUTHOR_MAX, Evidence, VerifiedEvidence
from consensus.messages import PACKET, Packet, Signed
from limits.usage import Producer, Usage
from node.blocks.authentication import check_signature
from node.metrics import Metrics
from node.validator_sets import validators_at
from p2p.mesh import Channel, Mesh
from p2p.wire import EVIDENCE_ITEMS_MAX, EvidenceShare, encode
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.node")
EARLY_S_MAX: Final = 86_400.0
"""How long evidence waits for its height. Whoever has checked it tells it again on reconnecting."""


class EvidencePool:
    """All in the event loop; what is new is written at once, and there is little of it."""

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
        """`deliver` gives the engine a packet that a member has passed on."""
        self._me = me
        self._genesis = genesis
        self._store = store
        self._mesh = mesh
        self._metrics = metrics
        self._deliver = deliver
        self._early: defaultdict[str, deque[tuple[float, Evidence]]] = defaultdict(
            lambda: deque(maxlen=EVIDENCE_ITEMS_MAX)
        )
        """By peer: of heights whose validators are not known here yet, with the time of arrival."""
        self._known: dict[str, dict[bytes, Evidence]] = defaultdict(dict)
        """By author and key in the store."""
        for raw in store.evidence():
            evidence = EVIDENCE.decode(raw)
            self._known[evidence.author][evidence.slot] = evidence

    @property
    def authors(self) -> tuple[str, ...]:
        """The members that evidence convicts."""
        return tuple(sorted(self._known))

    def __len__(self) -> int:
        return sum(map(len, self._known.values()))

    def list_evidence(self) -> tuple[VerifiedEvidence, ...]:
        """All evidence, by author, height and view."""
        found = []
        for author in self.authors:
            for _, evidence in sorted(self._known[author].items()):
                key = validators_at(self._store, self._genesis, evidence.height).key(author)
                assert key is not None, "it was checked before it was kept"
                found.append(VerifiedEvidence(evidence, key))
        return tuple(found)

    def usage(self) -> tuple[Usage, ...]:
        """What others can make grow here."""
        early = sum(map(len, self._early.values()))
        rows = (
            ("kept evidence", len(self), EVIDENCE_AUTHOR_MAX, len(self._known)),
            ("early evidence", early, EVIDENCE_ITEMS_MAX, len(self._early)),
        )
        return tuple(
            Usage(name, Producer.MEMBERS, held, share, share * owners)
            for name, held, share, owners in rows
        )

    # What comes.

    def found(self, evidence: Evidence) -> None:
        """This node has seen both messages."""
        self._add_valid(self._me, [evidence])

    def on_connect(self, member: str) -> None:
        """Tells a member that has just connected what it may have missed."""
        every = [each for slots in self._known.values() for each in slots.values()]
        for start in range(0, len(every), EVIDENCE_ITEMS_MAX):
            self._mesh.send(
                member, Channel.BULK, *_share_frame(every[start : start + EVIDENCE_ITEMS_MAX])
            )

    def on_share(self, member: str, share: EvidenceShare) -> None:
        """`member` passes evidence on. `InvalidMessage` where it is none."""
        for raw in share.items:
            evidence = EVIDENCE.decode(raw)
            if not evidence.is_contradiction:
                raise InvalidMessage("evidence.none", "items", "honest members may say both")
            self._add(member, evidence)

    def decided(self) -> None:
        """A block is committed: the validators of one more height are known."""
        for member, early in self._early.items():
            due = [each for each in early if self._can_check(each[1])]
            for each in due:
                early.remove(each)
            self._add_valid(member, [evidence for _, evidence in due])

    def expire(self) -> None:
        """Drops evidence for heights that have not come in time."""
        before_s = asyncio.get_running_loop().time() - EARLY_S_MAX
        for early in self._early.values():
            while early and early[0][0] < before_s:
                early.popleft()

    def _can_check(self, evidence: Evidence) -> bool:
        tip = self._store.tip()
        assert tip is not None, "a running node has a genesis block"
        return evidence.height <= tip.header.height + 1

    def _add_valid(self, member: str, waiting: Iterable[Evidence]) -> None:
        for evidence in waiting:
            # Signed for a height that came to have other validators, or keys, it convicts nobody.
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
            # At the present height, the own vote record may show that it was not this node.
            for signed in votes:
                self._deliver(member, PACKET.encode(Packet(signed, None)))

    def _is_new(self, evidence: Evidence) -> bool:
        known = self._known.get(evidence.author, {})
        return evidence.slot not in known and len(known) < EVIDENCE_AUTHOR_MAX

    def _keep(self, evidence: Evidence) -> None:
        """Durable first: whoever is told relies on its coming from somewhere."""
        author = evidence.author
        self._store.keep_evidence(author.encode() + evidence.slot, EVIDENCE.encode(evidence))
        self._known[author][evidence.slot] = evidence
        self._metrics.evidence.inc()
        whose = "this node's own key" if author == self._me else author
        _LOG.error(
            "equivocation: %s signed two contradicting messages for height %d, view %d",
            whose,
            evidence.height,
            evidence.first.message.view,
        )
        self._mesh.broadcast(Channel.BULK, *_share_frame([evidence]))


def _share_frame(evidence: Sequence[Evidence]) -> tuple[int, bytes]:
    return encode(EvidenceShare(tuple([EVIDENCE.encode(each) for each in evidence])))
