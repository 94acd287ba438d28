"""A replica's state at one height: votes, blocks, proposal, view and vote record.

This module stores the state and answers queries; `Replica` makes the decisions. A new instance is
created for every height. Rule numbers refer to docs/internals/consensus.md.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from chain.block import Block
from chain.certificate import Certificate, Commit
from consensus.ballots import Ballots
from consensus.candidates import Candidates
from consensus.effects import CatchUp, Effect, Persist
from consensus.messages import (
    Message,
    NewView,
    Packet,
    Phase,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedViewChange,
    Status,
    ViewChange,
)
from consensus.timing import Timing
from consensus.tip import Tip
from consensus.view_change import highest_prepared, is_valid_view_change
from consensus.votes import Accepted, VoteRecord


@dataclass(frozen=True, slots=True)
class ProposalDue:
    """A request to the engine to build the block that this replica must propose at `height` in
    `view`. An empty block is allowed (`empty_allowed`) only after a view change."""

    height: int
    view: int
    empty_allowed: bool


@dataclass(frozen=True, slots=True)
class Proposal:
    """The block proposed in `view`. `fresh` is false if it was carried over from an older view."""

    view: int
    block_hash: bytes
    fresh: bool


class HeightState:
    """The state of one replica at the height after `tip`."""

    def __init__(
        self,
        me: str,
        tip: Tip,
        term_blocks: int,
        timing: Timing,
        emit: Callable[[Effect], None],
    ) -> None:
        self.me = me
        self.tip = tip
        self.height = tip.header.height + 1
        self.view = 0
        self.quorum = tip.validators.quorum
        self.ballots = Ballots(tip.validators)
        self.candidates = Candidates(tip, timing, emit)
        self.record = VoteRecord(self.height, 0)
        self.proposal: Proposal | None = None
        self.own: dict[type[Message], Signed] = {}
        """This replica's messages in the current view, kept for retransmission."""
        self.certificate: Certificate | None = None
        """The certificate that decided this height, built from Commits or received from the peer
        `source`."""
        self.source: str | None = None
        self.finalizing = False
        self.is_awaited = False
        """Whether another validator needs this height to be decided (rule 18)."""
        self.needs_block = False
        """Whether this node's heartbeats ask for this height to be decided without transactions."""
        self._term_blocks = term_blocks
        self._primaries = tuple(
            tip.validators.primary(self.height, view, tip.header.proposer, term_blocks)
            for view in range(tip.validators.n)
        )
        """The primaries of the first views, one per validator. Later views repeat the cycle."""

    def primary_of(self, view: int) -> str:
        return self._primaries[view % len(self._primaries)]

    @property
    def is_primary(self) -> bool:
        return self.primary_of(self.view) == self.me

    @property
    def accepted(self) -> Accepted | None:
        """The proposal that this replica voted for in the current view, if any."""
        accepted = self.record.accepted
        return accepted if accepted is not None and accepted.view == self.view else None

    @property
    def phase(self) -> Phase:
        """This replica's phase in the current view, assuming that it is allowed to vote."""
        if self.certificate is not None and not self.finalizing:
            return "syncing"
        if self.is_prepared:
            return "prepared"
        if self.accepted is not None:
            return "accepted"
        return "view_change" if ViewChange in self.own else "new"

    @property
    def is_prepared(self) -> bool:
        """Whether this replica has sent its Commit in the current view."""
        prepared = self.record.prepared
        return prepared is not None and prepared.view == self.view

    @property
    def has_proposed(self) -> bool:
        """Whether this replica, as primary, has sent the proposal of the current view."""
        proposal = self.record.proposal
        return proposal is not None and proposal.message.view == self.view

    @property
    def has_quorum_in_view(self) -> bool:
        """Whether a quorum of validators has reached this view or a higher one (PBFT §4.5.2)."""
        return self.ballots.others_at(self.view, self.me) + 1 >= self.quorum

    def proposal_due(self, *, work_pending: bool) -> ProposalDue | None:
        """Returns a request to build a block if this replica is the primary and must propose a new
        one, or else None. `work_pending` is true if the node has a transaction to propose."""
        if not self.is_primary or self.has_proposed:
            return None
        if self.view == 0:
            has_reason = work_pending and self.accepted is None
            return ProposalDue(self.height, 0, empty_allowed=False) if has_reason else None
        usable = self.usable_view_changes()
        if len(usable) < self.quorum or highest_prepared(usable) is not None:
            return None
        return ProposalDue(self.height, self.view, empty_allowed=True)

    def usable_view_changes(self) -> tuple[SignedViewChange, ...]:
        """Returns the ViewChange votes for this view, except those that report a prepared block
        which this node has not received."""
        return tuple(
            signed
            for signed in self.ballots.view_changes(self.view)
            if signed.view_change.prepared is None
            or self.candidates.block(signed.view_change.prepared.block_hash) is not None
        )

    def is_valid_fresh_block(self, block: Block) -> bool:
        """Returns whether a newly built block is from the primary and, in view 0, is not empty."""
        is_own = block.header.proposer == self.primary_of(self.view)
        return is_own and (self.view > 0 or len(block.transactions) > 0)

    def keeps_old_proposer(self, certificate: Certificate | None, proposer: str) -> bool:
        """Returns whether `certificate` decides this height after a view change, for a block that
        was carried over from an earlier primary, `proposer` (rule 13 of
        docs/internals/consensus.md)."""
        if certificate is None or certificate.height != self.height or certificate.view == 0:
            return False
        return proposer != self.primary_of(certificate.view)

    def is_next_proposal(self, signed: Signed) -> bool:
        """Returns whether `signed` proposes the block that follows the one being voted on.

        The next primary is often slightly ahead, so its proposal is allowed to arrive early.
        """
        message, expected = signed.message, self.certificate or self.accepted
        block = self.candidates.block(expected.block_hash) if expected is not None else None
        if block is None or not isinstance(message, PrePrepare):
            return False
        height = self.height + 1
        return message.height == height and signed.sender == self.tip.validators.primary(
            height, 0, block.header.proposer, self._term_blocks
        )

    def consider(self, proposal: Proposal, block: Block | None) -> None:
        """Stores a proposed block for voting, unless this view already has a proposal."""
        # Never replace it: an equivocating primary would get a vote for each block (rule 3).
        if self.proposal is None:
            self.proposal = proposal
        if self.proposal.block_hash == proposal.block_hash:
            self.store_block(proposal.block_hash, block)

    def store_block(self, block_hash: bytes, block: Block | None) -> None:
        """Stores the block sent with a message, if it has the hash that the message names."""
        if block is not None and block.header.hash == block_hash:
            self.candidates.add(block)

    def add_view_change(self, signed: Signed, asked: ViewChange, block: Block | None) -> None:
        """Counts the ViewChange `asked`, which is the message in `signed`. An invalid one shows
        which view its sender is in, but is not stored, so that it cannot replace a valid one."""
        if not is_valid_view_change(asked, self.height, self.tip.validators):
            self.ballots.observe_view(signed.sender, asked.view)
            return
        self.ballots.add(signed)
        if asked.prepared is not None and self.ballots.vote(ViewChange, signed.sender) == signed:
            self.store_block(asked.prepared.block_hash, block)

    def required_certificate(self, now: float) -> PreparedCertificate | None:
        """Returns the prepared certificate of the block that this view must propose again, and
        requests that block if it is missing. Returns None if no block was prepared, or if a quorum
        of ViewChanges and their blocks has not arrived yet."""
        for signed in self.ballots.view_changes(self.view):
            if signed.view_change.prepared is not None:
                self.candidates.fetch(signed.view_change.prepared.block_hash, now)
        usable = self.usable_view_changes()
        return highest_prepared(usable) if len(usable) >= self.quorum else None

    def move(self, view: int) -> None:
        """Moves to a higher view, and stops retransmitting the old view's messages."""
        assert view > self.view, "the view must increase"
        self.view = view
        self.proposal = None
        self.own.clear()
        # Keep every block that may have been decided, whatever is accepted later: the next primary
        # may have to fetch it from this replica.
        named = (self.record.prepared, self.record.accepted, self.certificate)
        wanted = {vote.block_hash for vote in named if vote is not None}
        self.candidates.retain(wanted | self.ballots.prepared_hashes())

    def count(self, signed: Signed) -> None:
        """Counts this replica's own message toward a quorum and keeps it for retransmission."""
        message = signed.message
        if message.view == self.view:
            self.own[type(message)] = signed
        if isinstance(message, Prepare | Commit | ViewChange):
            self.ballots.add(signed)

    def missing_proposal(self, status: Status) -> Packet | None:
        """Returns this replica's proposal with its block if a peer's heartbeat, `status`, shows
        that the peer lacks the proposal. Regular retransmissions omit the block to save
        bandwidth."""
        own = self.own.get(NewView if self.view > 0 else PrePrepare)
        lacks = status.view < self.view or status.phase in {"new", "view_change"}
        if own is None or self.proposal is None or not lacks:
            return None
        block = self.candidates.block(self.proposal.block_hash)
        return Packet(own, block) if block is not None else None

    def denied_votes(self, member: str, status: Status) -> tuple[Packet, ...]:
        """Returns the votes that `member` has sent but its heartbeat `status` denies having cast.
        Such votes suggest that its vote record was restored from an old copy."""
        if status.height != self.height or status.phase not in {"new", "view_change"}:
            return ()
        votes = [self.ballots.vote(kind, member) for kind in (ViewChange, Prepare, Commit)]
        return tuple(
            Packet(vote, None)
            for vote in votes
            # A member in a view already knows about its ViewChange for that view.
            if vote is not None
            and vote.message.view >= status.view + isinstance(vote.message, ViewChange)
        )

    def catch_up(self) -> CatchUp:
        """Returns the effect that downloads the certified block of this height from a peer."""
        certificate = self.certificate
        assert certificate is not None, "catching up requires a certificate"
        signers = (seal.validator for seal in certificate.seals if seal.validator != self.me)
        return CatchUp(certificate, self.source or next(signers, self.me))

    def resume(self, record: VoteRecord, blocks: Iterable[Block]) -> list[Prepare | Commit]:
        """Restores this height's state from the vote `record` and the `blocks` saved with it.
        Returns the votes to sign and resend."""
        self.record = record
        self.view = record.view  # set before `count`, which keeps only current-view messages
        for block in blocks:
            self.candidates.add(block)
        for own in (record.view_change, record.proposal):
            if own is not None:
                self.count(own)
        votes: list[Prepare | Commit] = []
        if self.accepted is not None:
            voted = self.accepted.block_hash
            self.proposal = Proposal(self.view, voted, fresh=False)
            votes.append(Prepare(self.height, self.view, voted))
        prepared = record.prepared
        if prepared is not None and record.committed:
            votes.append(Commit(self.height, prepared.view, prepared.block_hash))
        return votes

    def persist(self) -> Persist:
        """Returns the effect that persists the vote record and the blocks that it refers to.

        Another primary's block is written only once prepared, because no one relies on it earlier.
        """
        record = self.record
        named = [record.prepared.block_hash] if record.prepared is not None else []
        if record.proposal is not None:
            message = record.proposal.message
            assert isinstance(message, PrePrepare | NewView), "unexpected kind of proposal"
            named.append(message.block_hash)
        named = list(dict.fromkeys(named))
        blocks = [
            block
            for block_hash in named
            if (block := self.candidates.block(block_hash)) is not None
        ]
        here = {block.header.hash for block in blocks}
        return Persist(
            record,
            tuple(blocks),
            tuple(block_hash for block_hash in named if block_hash not in here),
        )
