"""The PBFT replica, which decides one height at a time, in one or more views per height.

The same validator stays primary from one height to the next until it is replaced.

Each input, such as a message or a timeout, returns a list of effects for the engine to perform.
`deadline` says when to call `on_timeout`. Rule numbers refer to docs/internals/consensus.md.

An input only adds to the current `HeightState`. `_apply_rules` then runs the rules (vote, decide,
follow others to a higher view, re-propose) until none applies, so the order in which messages
arrive does not matter. The phases of a height are:

    new ─ valid proposal ─▶ accepted ─ quorum of Prepares ─▶ prepared ─ quorum of Commits ─▶ decided
     └──── timeout, or f+1 validators ahead: ViewChange ─▶ view_change ─ valid NewView ─▶ accepted

Invariants:
- Every signed vote follows from the vote record (`HeightState.record`), and `_apply_rules` persists
  the record before anything is sent.
- Within a height, the record's view only increases, and its prepared certificate is replaced only
  by one from a higher view.
- Votes are signed only while `_can_vote` is true, and only `adopt` advances the height.

After a crash:
- Before `Persist` completes, nothing was sent for this input, and peers retransmit it.
- After `Persist`, `_resume` signs the same votes again, and `on_timeout` resends them.
- Between `Finalize` and `adopt`, either the block is durable and the replica restarts above it, or
  the height is decided again from the peers' Commits or certificate.

A height can be decided by counted votes or by a peer's certificate. Both end in `adopt`, so that a
block is neither delivered twice nor lost when the two coincide.

When f+1 validators are ahead, the replica joins the lowest of their views (rule 7). One of them is
honest, so it never passes every honest member. Waiting for f+1 requests for the same view could
keep members that restart in different views apart for hours.

Rule 13 exempts the member that would lead the next height. If it were merely cut off, it would
start a needless view change, and if it is dead, the others form a quorum without it.
"""

from collections.abc import Iterable, Mapping
from typing import Final, assert_never

from msgspec.structs import replace

from chain.block import Block, Header
from chain.certificate import Certificate, Commit
from consensus.abstention import Abstention
from consensus.effects import (
    Broadcast,
    CatchUp,
    Distrust,
    Effect,
    Finalize,
    PollPeers,
    Regossip,
    Send,
    SendDecided,
)
from consensus.explain import Explanation, Stage, explain, usage
from consensus.future import FutureVotes
from consensus.height_state import HeightState, Proposal, ProposalDue
from consensus.messages import (
    VIEW_MAX,
    Message,
    NewView,
    Packet,
    Phase,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    Status,
    ViewChange,
)
from consensus.own_votes import rules_out, sealed_by, votes_of
from consensus.peers import Peers
from consensus.timing import Backoff, Timers, Timing, is_due
from consensus.tip import Tip
from consensus.view_change import highest_prepared, is_valid_new_view
from consensus.vote_signer import Signer, VoteSigner
from consensus.votes import Accepted, VoteRecord
from limits.usage import Usage

_RESENT: Final = (PrePrepare, NewView, ViewChange, Prepare, Commit)


class Replica:
    """One member's protocol state. Unless the member is a validator and has the current key, the
    replica is an observer: it counts votes, decides and catches up, but signs nothing.

    Every method that takes `now` (monotonic seconds) returns effects, which the engine must
    complete in order before its next call.
    """

    def __init__(  # noqa: PLR0913 - all dependencies are injected
        self,
        me: str,
        tip: Tip,
        timing: Timing,
        term_blocks: int,
        signer: Signer,
        record: VoteRecord | None,
        blocks: Mapping[bytes, Block],
        *,
        abstaining: bool = False,
        first_sequence: int = 0,
        unrecorded_ms: int = 0,
    ) -> None:
        """Restores the replica from the persisted `record` and `blocks`, if there are any.

        The primary changes every `term_blocks` blocks. `signer` returns the signing function for a
        validator set. If `abstaining`, the record is untrusted and ignored. Heartbeats are numbered
        from `first_sequence`, which must increase with every restart. If an operator has ended an
        abstention by hand, the record may lack votes cast up to the block time `unrecorded_ms`.
        """
        self.me = me
        self._timing = timing
        self._term_blocks = term_blocks
        self._signer = VoteSigner(me, signer, first_sequence)
        self._abstention = Abstention(me) if abstaining else None
        self._saved_record = None if abstaining else record
        self._saved_blocks = () if abstaining else tuple(blocks.values())
        self.unrecorded_ms = unrecorded_ms
        self.clock_is_wrong = False
        """Set by the node while its clock makes it reject new blocks. Heartbeats pass it on."""
        self.view_cause = "it resumed the view in its vote record"
        """Why this replica last left a view, for the node's log. No rule reads it."""
        self._peers = Peers(timing)
        self._future = FutureVotes()
        self._work_pending = False
        self._suspected: str | None = None
        self._effects: list[Effect] = []
        self._dirty = False
        self._started_at = 0.0
        self._timers = Timers()
        self._catch_up: Backoff | None = None
        self._state = HeightState(me, tip, term_blocks, timing, self._emit)
        self._resume()

    # Queries.

    @property
    def tip(self) -> Tip:
        return self._state.tip

    @property
    def height(self) -> int:
        """The height being decided."""
        return self._state.height

    @property
    def view(self) -> int:
        return self._state.view

    @property
    def primary(self) -> str:
        return self._state.primary_of(self._state.view)

    @property
    def phase(self) -> Stage:
        """This replica's consensus phase in the current view, or `observing` for an observer."""
        if self._abstention is None and not self._signer.can_sign:
            return "observing"
        return self._phase

    @property
    def _phase(self) -> Phase:
        if self._abstention is not None:
            return "abstaining"
        return "syncing" if self.is_below_record else self._state.phase

    @property
    def can_sign(self) -> bool:
        """Whether this replica has the key of a validator at its height."""
        return self._signer.can_sign

    @property
    def validators_in_sync(self) -> int:
        """The number of connected validators that are not ahead of this replica, plus this replica
        itself if it is a validator."""
        return self._signer.can_sign + self._peers.count_not_ahead(self.tip.validators, self.height)

    def validators_not_voting(self, now: float) -> list[str]:
        """Returns the validators that are disconnected, behind, abstaining, or without their key or
        a correct clock."""
        is_silent = self.clock_is_wrong or self._phase in {"abstaining", "syncing"}
        votes = self.can_sign and not is_silent
        return [
            member
            for member in self.tip.validators.members
            if not (votes if member == self.me else self._peers.is_voting(member, self.height, now))
        ]

    def quorum_has_decided(self, height: int) -> bool:
        """Returns whether a quorum of validators reports having decided `height`."""
        validators = self.tip.validators
        return self._peers.count_ahead(validators, height) >= validators.quorum

    @property
    def abstains_until(self) -> int | None:
        """The height after which this abstaining replica may vote again, or None if unknown."""
        return self._abstention.ends_at if self._abstention is not None else None

    @property
    def sealed(self) -> Header | None:
        """The block of the signed recovery statement that keeps this replica from voting."""
        return None if self._saved_record is None else self._saved_record.sealed_from(self.height)

    @property
    def deadline(self) -> float | None:
        """The time at which to call `on_timeout`, or None before `start`."""
        catch_up = self._catch_up.next_at if self._catch_up is not None else None
        return self._timers.first(self._state.candidates.deadline, catch_up)

    @property
    def proposal_due(self) -> ProposalDue | None:
        """The height and view for which this replica must propose a block, or None if it need
        not."""
        return self._state.proposal_due(work_pending=self._work_pending) if self._can_vote else None

    def block(self, block_hash: bytes) -> Block | None:
        """Returns the block with this hash if it is stored for the current height, or else None."""
        return self._state.candidates.block(block_hash)

    @property
    def read_index(self) -> int | None:
        """The highest height that this validator has committed or sent a Commit vote for. A peer
        asks for it before serving a read, to check that its own chain is up to date (rule 30). None
        for an observer, or if the vote record may be incomplete or is ahead of the chain."""
        if not self._is_recorded:
            return None
        return self.height if self._state.record.prepared is not None else self.height - 1

    def explain(self) -> Explanation:
        """Returns what this replica is waiting for before it can decide the current height."""
        known = (self._state, self._peers, self.phase, self._timers)
        until = self.abstains_until
        return explain(*known, work_pending=self._work_pending, abstains_until=until)

    def usage(self) -> tuple[Usage, ...]:
        """Returns how many votes and blocks this replica stores, with their limits."""
        return usage(self._state, self._future)

    # Inputs.

    def start(self, now: float) -> list[Effect]:
        """Starts the replica, continuing from the vote record if there is one."""
        self._started_at = now
        if self._signer.can_sign:
            self._broadcast_status(now)
        return self._apply_rules(now)

    def propose(self, block: Block, now: float) -> list[Effect]:
        """Proposes a block that the engine has built, unless the height or view has moved on."""
        # Check again: a prepared certificate may have arrived while the block was being built,
        # which forbids a fresh proposal (rule 8).
        due = self.proposal_due
        if due is not None and block.header.height == due.height:
            assert block.transactions or due.empty_allowed, "a block in view 0 must not be empty"
            assert block.header.proposer == self.me, "a fresh block must be built by its proposer"
            assert self.tip.extended_by(block), "the block must extend the tip"
            self._state.candidates.add(block)
            self._state.candidates.trust(block.header.hash)
            self._send_proposal(block, now, fresh=True)
        return self._apply_rules(now)

    def receive(self, packet: Packet, now: float, *, direct: bool) -> list[Effect]:
        """Handles a packet. The engine must have verified all signatures, including nested ones,
        and that any block matches its header.

        `direct` means that the packet arrived on a current connection to its author. Anything else
        may be a replay.
        """
        signed, state = packet.signed, self._state
        message = signed.message
        if signed.sender not in state.tip.validators or message.view > VIEW_MAX:
            return []
        if signed.sender == self.me:
            # A relayed message with our own signature matters only if we never cast it (rule 28).
            if message.height == state.height:
                self._detect_unrecorded_votes(votes_of(self.me, signed))
            return self._apply_rules(now)
        if direct:
            self._on_direct_message(signed.sender, message, now)
        if isinstance(message, Status):
            self._on_message(packet, now)
        elif message.height < state.height:
            self._send_decided(signed.sender, message.height, now)
        elif message.height > state.height:
            keep_block = state.is_next_proposal(signed)
            self._future.add(packet, state.height, keep_block=keep_block)
        elif not state.finalizing:
            self._on_message(packet, now)
        return self._apply_rules(now)

    def receive_unverified(self, member: str, message: Message, now: float) -> list[Effect]:
        """Handles a message from `member` that cannot be verified against the current validator
        set.

        Its content is not trusted. A member that is behind is sent the block for the message's
        height, and one that claims to be ahead is asked for blocks.
        """
        if message.height < self.height:
            self._send_decided(member, message.height, now)
        elif (
            isinstance(message, Status)
            and message.tip is not None
            and self._peers.may_follow_hint(now)
        ):
            self._emit(CatchUp(message.tip, member))
        return self._apply_rules(now)

    def validated(self, block_hash: bytes, ok: bool, now: float) -> list[Effect]:  # noqa: FBT001
        """Handles the engine's answer to a `Validate` effect. `ok` is true for a valid block."""
        self._state.candidates.record_verdict(block_hash, ok)
        return self._apply_rules(now)

    def fetched(self, block: Block, now: float) -> list[Effect]:
        """Handles a block fetched from a peer. Its transactions must match its header."""
        if self._state.candidates.is_fetching(block.header.hash):
            self._state.candidates.add(block)
        return self._apply_rules(now)

    def configure(self, timing: Timing, term_blocks: int) -> None:
        """Sets the consensus parameters for the next height. The primary rotates every
        `term_blocks` blocks, so all replicas must switch to a new value at the same height."""
        self._timing, self._term_blocks = timing, term_blocks

    def adopt(self, tip: Tip, now: float) -> list[Effect]:
        """Moves on to the height after `tip`, a block on disk. Ignores blocks already adopted."""
        before = self._state
        # Voting and catching up can both decide the same height.
        if tip.header.height < before.height:
            return []
        if tip.certificate is not None and tip.certificate.height == before.height:
            self._detect_unrecorded_votes(sealed_by(self.me, tip.certificate))
        self._begin(tip, now)
        if self._abstention is not None and self._abstention.reach(before.tip, tip):
            self._abstention = None
            self._dirty = True
        for packet in self._future.reach(self.height, before.tip.validators, tip.validators):
            self._on_message(packet, now)
        proposer = tip.header.proposer
        deposed = self.primary == proposer and before.keeps_old_proposer(tip.certificate, proposer)
        if (
            self.view == 0
            and not self._state.is_primary
            and (deposed or self.primary == self._suspected)
        ):
            self.view_cause = "the primary has just been replaced, or seems to censor transactions"
            self._request_view(1)
        self._suspected = None
        return self._apply_rules(now)

    def set_work(self, pending: bool, now: float) -> list[Effect]:  # noqa: FBT001
        """Records whether this node has a transaction that it could propose now."""
        self._work_pending = pending
        return self._apply_rules(now)

    def request_block(self) -> None:
        """Asks the other validators, in the next heartbeat, to decide this height even if there is
        no transaction (rule 18)."""
        self._state.needs_block = True

    def connected(self, member: str, now: float) -> list[Effect]:
        """Sends this replica's messages for the current view to a newly connected `member`."""
        self._peers.connect(member)
        if self._signer.can_sign:
            for packet in (self._status(), *self._retransmissions()):
                self._emit(Send(member, packet))
            soon = now + self._timing.links_status_s
            self._timers.status = min(self._timers.status or soon, soon)
        return self._apply_rules(now)

    def disconnected(self, member: str, now: float) -> list[Effect]:
        self._peers.disconnect(member, now)
        return self._apply_rules(now)

    def suspect_primary(self, primary: str, now: float) -> list[Effect]:
        """Marks `primary` as censoring transactions, and requests a view change if it is still the
        primary."""
        self._suspected = primary
        return self._apply_rules(now)

    def on_timeout(self, now: float) -> list[Effect]:
        """Runs the timers that are due. It is safe to call this before `deadline`."""
        if is_due(self._timers.view, now):
            self._emit(Regossip())
            self.view_cause = "no block was decided in time"
            self._request_view(self.view + 1)
        elif is_due(self._timers.idle, now) and self._can_vote:
            self.view_cause = "the primary has been silent"
            self._request_view(1)
        elif is_due(self._timers.idle, now):
            self._started_at = now
            self._emit(PollPeers())
        if is_due(self._timers.resend, now):
            self._timers.resend = None
            for packet in self._retransmissions():
                self._emit(Broadcast(packet))
        if is_due(self._timers.status, now):
            self._broadcast_status(now)
        self._state.candidates.retry_fetches(now)
        if self._catch_up is not None and self._catch_up.passed(now, self._timing.backoff_s_max):
            self._retry_catch_up(now)
        return self._apply_rules(now)

    def _on_direct_message(self, member: str, message: Message, now: float) -> None:
        """Handles a message that came straight from its author, and so is not a replay."""
        self._peers.mark_alive(member, now)
        if isinstance(message, Status):
            if self._abstention is not None:
                self._abstention.prove(member, message, self.tip)
            for vote in self._state.denied_votes(member, message):
                self._emit(Send(member, vote))

    # Messages for the current height.

    def _on_message(self, packet: Packet, now: float) -> None:
        signed, block = packet.signed, packet.block
        message = signed.message
        self._detect_unrecorded_votes(votes_of(self.me, signed))
        match message:
            case PrePrepare():
                self._on_pre_prepare(signed.sender, message, block)
            case Prepare() | Commit():
                self._state.ballots.add(signed)
            case ViewChange():
                self._state.add_view_change(signed, message, block)
            case NewView():
                self._on_new_view(signed.sender, message, block)
            case Status():
                self._on_status(signed.sender, message, now)
            case _:
                assert_never(message)

    def _on_pre_prepare(self, sender: str, message: PrePrepare, block: Block | None) -> None:
        """Handles a proposal in view 0. In later views, proposals arrive in a NewView message."""
        if message.view == 0 and self.view == 0 and sender == self.primary:
            self._state.consider(Proposal(0, message.block_hash, fresh=True), block)

    def _on_new_view(self, sender: str, message: NewView, block: Block | None) -> None:
        """Validates a new primary's NewView message, and moves to the view that it starts."""
        state = self._state
        state.ballots.observe_new_view(sender, message)
        # Strictly `<`: a replica enters a view when it requests it, before the NewView arrives.
        if message.view < max(1, self.view) or sender != state.primary_of(message.view):
            return
        if not is_valid_new_view(message, state.tip.validators):
            return
        if message.view > self.view:
            self.view_cause = "a quorum has started that view"
            self._move(message.view)
        fresh = highest_prepared(message.view_changes) is None
        state.consider(Proposal(message.view, message.block_hash, fresh), block)

    def _on_status(self, sender: str, status: Status, now: float) -> None:
        state = self._state
        tip_height = status.tip.height if status.tip is not None else 0
        if status.height != tip_height + 1 or not self._peers.update_status(sender, status):
            return
        if status.height < state.height:
            self._send_decided(sender, status.height, now)
            return
        # Among relayed messages, only a newer Status proves that the author is alive (rule 20).
        self._peers.mark_alive(sender, now)
        if status.height == state.height:
            state.ballots.observe_view(sender, status.view)
            self._resend_missing(sender, status, now)
            is_waiting = status.needs_block or status.phase == "abstaining"
            if is_waiting and self._peers.may_request_block(sender, self.height, now):
                state.is_awaited = True
        elif status.tip is not None:
            self._on_certificate(sender, status.tip)

    def _on_certificate(self, source: str, certificate: Certificate) -> None:
        """Handles the `certificate` of the latest block of the peer `source`. One for the current
        height decides it and ends voting. One for a later height makes this replica catch up."""
        if certificate.height > self.height:
            self._emit(CatchUp(certificate, source))
        elif self._state.certificate is None:
            self._state.certificate, self._state.source = certificate, source

    def _detect_unrecorded_votes(self, votes: Iterable[Message]) -> None:
        """Stops voting if a vote signed with this node's key contradicts the node's vote record."""
        for vote in votes:
            if self._is_recorded and rules_out(self._state.record, vote):
                self._abstention = Abstention(self.me)
                self._state.own.clear()
                self._emit(Distrust(vote))

    # Protocol rules.

    def _apply_rules(self, now: float) -> list[Effect]:
        while (
            self._accept(now)
            or self._prepare(now)
            or self._decide(now)
            or self._jump()
            or self._repropose(now)
        ):
            pass
        self._set_timers(now)
        effects, self._effects = self._effects, []
        if self._dirty:
            self._dirty = False
            # Persist before send (rule 16). The record is captured last, so that it covers every
            # vote above, and is placed first, so that a crash cannot forget a vote that was sent.
            effects.insert(0, self._state.persist())
        return effects

    def _accept(self, now: float) -> bool:
        """Sends a Prepare vote for the first valid proposal of this view."""
        state, proposal = self._state, self._state.proposal
        if proposal is None or state.accepted is not None or not self._can_vote:
            return False
        block = state.candidates.block(proposal.block_hash)
        if block is not None and proposal.fresh and not state.is_valid_fresh_block(block):
            return False
        if not state.candidates.check(proposal.block_hash, now, fresh=proposal.fresh):
            return False
        self._vote_for(proposal.block_hash)
        return True

    def _vote_for(self, block_hash: bytes) -> None:
        state = self._state
        accepted = Accepted(state.view, block_hash)
        state.record = replace(state.record, view=state.view, accepted=accepted)
        self._broadcast_vote(Prepare(state.height, state.view, block_hash))

    def _prepare(self, now: float) -> bool:
        """Sends a Commit vote once a quorum has sent Prepare votes for the proposed block (PBFT
        §4.2)."""
        state, accepted = self._state, self._state.accepted
        if accepted is None or state.is_prepared or not self._can_vote:
            return False
        # Count the current view only. Our ViewChange told the next primary what we had prepared in
        # earlier views, and that statement must stay true.
        prepares = state.ballots.prepares(state.view, accepted.block_hash)
        if len(prepares) < state.quorum:
            return False
        if not state.candidates.check(accepted.block_hash, now, fresh=False):
            return False
        prepared = PreparedCertificate(state.view, accepted.block_hash, prepares)
        state.record = replace(state.record, prepared=prepared, committed=True)
        self._broadcast_vote(Commit(state.height, state.view, accepted.block_hash))
        return True

    def _decide(self, now: float) -> bool:
        """Asks the engine to store the block once a quorum's Commit votes for it are known."""
        state = self._state
        if state.finalizing:
            return False
        # Store the certificate even if the block is missing, so that `_can_vote` becomes false.
        state.certificate = certificate = state.certificate or state.ballots.certificate()
        if certificate is None:
            return False
        block = state.candidates.block(certificate.block_hash)
        if block is None:
            self._await_block(now)
        elif state.candidates.check(certificate.block_hash, now, fresh=False) is not None:
            # Finalize even an invalid block: the engine re-executes it and reports the divergence.
            self._finalize(block, certificate)
        elif self._catch_up is None:
            interval_s = self._timing.backoff_s_max
            self._catch_up = Backoff(now + interval_s, interval_s)
        return False

    def _finalize(self, block: Block, certificate: Certificate) -> None:
        self._state.finalizing = True
        self._catch_up = None
        self._emit(Finalize(block, certificate))

    def _await_block(self, now: float) -> None:
        """Requests the block that a certificate has decided but this replica lacks. Asks the peer
        that sent the certificate, if there is one."""
        state = self._state
        if self._catch_up is not None:
            return
        interval_s = self._timing.retransmit_s
        self._catch_up = Backoff(now + interval_s, interval_s)
        if state.source is not None:
            self._emit(state.catch_up())
        elif state.certificate is not None:
            state.candidates.fetch(state.certificate.block_hash, now)

    def _retry_catch_up(self, now: float) -> None:
        """Retries finalizing a certified block that is still missing or not yet validated.

        The replica no longer votes at this height, so it must not wait forever. The peer that sent
        the certificate may be withholding the block, or validation may be waiting for attachments.
        """
        state, certificate = self._state, self._state.certificate
        assert certificate is not None, "catching up requires a certificate"
        block = state.candidates.block(certificate.block_hash)
        if block is not None:
            self._finalize(block, certificate)
            return
        self._emit(state.catch_up())
        state.candidates.fetch(certificate.block_hash, now)

    def _jump(self) -> bool:
        """If at least f+1 other validators are in higher views, requests the lowest of those views.
        Returns whether it did."""
        state = self._state
        above = state.ballots.views_above(state.view, self.me)
        # Any f+1 validators include an honest one, so the lowest of their views is no higher than
        # an honest validator's. Byzantine nodes alone cannot force a view change (PBFT §4.5.2).
        has_jumped = len(above) > state.tip.validators.f and self._can_vote
        if has_jumped:
            self.view_cause = "other validators have asked for it"
            self._request_view(above[0])
        return has_jumped

    def _repropose(self, now: float) -> bool:
        """As a new primary, proposes again the block that was prepared in an earlier view, if
        any."""
        state = self._state
        if state.view == 0 or not state.is_primary or state.has_proposed or not self._can_vote:
            return False
        if (prepared := state.required_certificate(now)) is None:
            return False
        block = state.candidates.block(prepared.block_hash)
        if block is None or not state.candidates.check(prepared.block_hash, now, fresh=False):
            return False
        self._send_proposal(block, now, fresh=False)
        return True

    def _send_proposal(self, block: Block, now: float, *, fresh: bool) -> None:
        """As the primary, broadcasts `block` as this view's proposal, and votes for it. `fresh` is
        false if the block comes from an earlier view."""
        state = self._state
        block_hash = block.header.hash
        pre_prepare = PrePrepare(state.height, state.view, block_hash)
        message: PrePrepare | NewView = pre_prepare
        if state.view > 0:
            view_changes = state.usable_view_changes()
            signature = self._signer.signature(pre_prepare)
            message = NewView(state.height, state.view, view_changes, block_hash, signature)
        state.proposal = Proposal(state.view, block_hash, fresh)
        state.record = replace(state.record, proposal=self._broadcast_vote(message, block))
        self._vote_for(block_hash)
        self._peers.start_pushing(now)

    def _request_view(self, view: int) -> None:
        """Leaves the current view, and sends a ViewChange that asks the others to move to
        `view`."""
        if not self._can_vote or view > VIEW_MAX:
            return
        # Move first: moving clears the retransmission buffer, which must keep the ViewChange.
        self._move(view)
        state = self._state
        prepared = state.record.prepared
        block = state.candidates.block(prepared.block_hash) if prepared is not None else None
        signed = self._broadcast_vote(ViewChange(state.height, view, prepared), block)
        # Keep `prepared`: another replica may already have decided that block (rule 4).
        state.record = replace(
            state.record, view=view, view_change=signed, accepted=None, proposal=None
        )

    def _move(self, view: int) -> None:
        self._state.move(view)
        self._timers.view = self._timers.resend = None

    # Heights.

    def _begin(self, tip: Tip, now: float) -> None:
        self._state = HeightState(self.me, tip, self._term_blocks, self._timing, self._emit)
        self._peers.decided(tip.header.height, tip.validators, now)
        self._started_at = now
        self._timers.view = self._timers.resend = None
        self._catch_up = None
        self._resume()
        if self._signer.can_sign != (self._timers.status is not None):
            self._timers.status = now if self._signer.can_sign else None

    def _resume(self) -> None:
        """Restores the votes in the vote record, if they are for this height and signing key.

        Signatures are deterministic, so signing the votes again yields the same bytes (rule 17). A
        record for an already committed height is discarded.
        """
        self._signer.begin_height(self.tip.validators)
        # Keep a record above the tip until its height comes; `_can_vote` is false until then.
        if self._saved_record is None or self.is_below_record:
            return
        if self._saved_record.height == self.height and self._signer.can_sign:
            for vote in self._state.resume(self._saved_record, self._saved_blocks):
                self._sign_and_count(vote)
        self._saved_record, self._saved_blocks = None, ()

    @property
    def is_below_record(self) -> bool:
        """Whether the vote record is ahead of the chain, or awaits a recovery statement."""
        record = self._saved_record
        return record is not None and (record.height > self.height or self.sealed is not None)

    @property
    def _is_recorded(self) -> bool:
        """Whether the vote record is known to have all of this validator's votes at this height."""
        return (
            self._signer.can_sign
            and self._abstention is None
            and not self.is_below_record
            and self.tip.header.timestamp_ms > self.unrecorded_ms
        )

    @property
    def _can_vote(self) -> bool:
        """Whether voting is safe. False for an observer, during an abstention, if the vote record
        is for a later height or has sealed this one, or once this height has a certificate."""
        return (
            self._signer.can_sign
            and self._abstention is None
            and not self.is_below_record
            and self._state.certificate is None
        )

    # Sending.

    def _emit(self, effect: Effect) -> None:
        self._effects.append(effect)

    def _broadcast_vote(self, message: Message, block: Block | None = None) -> Signed:
        """Signs, counts and broadcasts a vote. The vote record is written to disk before
        sending."""
        signed = self._sign_and_count(message)
        self._dirty = True
        self._timers.resend = None
        self._emit(Broadcast(Packet(signed, block)))
        return signed

    def _sign_and_count(self, message: Message) -> Signed:
        signed = self._signer.sign(message)
        self._state.count(signed)
        return signed

    def _retransmissions(self) -> tuple[Packet, ...]:
        """Returns this replica's messages in the current view, without their blocks, for
        resending."""
        own = self._state.own
        return tuple(Packet(own[kind], None) for kind in _RESENT if kind in own)

    def _status(self) -> Packet:
        return self._signer.status(
            self._state, self._phase, self._peers.connected, clock_is_wrong=self.clock_is_wrong
        )

    def _broadcast_status(self, now: float) -> None:
        """Broadcasts a heartbeat and schedules the next one. The primary sends them more often."""
        is_watched = self.view == 0 and self._state.is_primary
        interval_s = self._timing.primary_status_s if is_watched else self._timing.status_s
        self._timers.status = now + interval_s
        self._emit(Broadcast(self._status()))

    def _send_decided(self, author: str, height: int, now: float) -> None:
        """Sends a decided block to a member that is behind, subject to rate limits."""
        if height > 0 and self._peers.may_send_decided(author, height, now):
            self._emit(SendDecided(author, height))

    def _resend_missing(self, member: str, status: Status, now: float) -> None:
        packet = self._state.missing_proposal(status)
        if packet is not None and self._peers.may_push(member, now):
            self._emit(Send(member, packet))

    # Timers.

    def _set_timers(self, now: float) -> None:
        state, can_vote = self._state, self._can_vote
        if not can_vote or not self._has_work():
            self._timers.view = None
        # Set it once per view, or a peer could postpone the timeout forever by sending messages.
        elif self._timers.view is None:
            self._timers.view = now + self._timing.view_timeout_s(state.view)
        self._timers.idle = self._idle_deadline(can_vote=can_vote)
        if not state.own or state.tip.validators.n == 1:
            self._timers.resend = None
        elif self._timers.resend is None:
            self._timers.resend = now + self._timing.retransmit_s

    def _has_work(self) -> bool:
        """Returns whether the view timeout should run. After a view change it runs only once a
        quorum is in the new view, so that an isolated replica does not race ahead (PBFT §4.5.2).
        """
        state = self._state
        if state.view > 0:
            return state.has_quorum_in_view
        return self._work_pending or state.proposal is not None or state.is_awaited

    def _idle_deadline(self, *, can_vote: bool) -> float | None:
        if not self._signer.can_sign:
            # An observer may not know the current keys, and no peer sees it waiting, so it polls.
            return self._started_at + self._timing.idle_s
        state = self._state
        if not can_vote or state.view > 0 or state.is_primary:
            return None
        heard_at = self._peers.heard_at(state.primary_of(0)) or self._started_at
        return max(heard_at, self._started_at) + self._timing.idle_s
