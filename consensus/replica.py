"""The PBFT replica: one height in flight, views within it, a sticky primary.

Inputs go in, effects come out, and `deadline` says when to call `on_timeout`. The replica reads no
clock, checks no signature, knows no transaction. Rule numbers are those of docs/consensus.md.

How it works. What is known of the height being decided is one `HeightState`, which the next height
replaces as a whole. An input only adds to it. Then `_apply_rules` applies the rules (accept, prepare,
decide, jump, lead) until none of them has anything left to do, so it does not matter in which order
messages arrive. At one height a replica goes through these phases:

    new ─ valid proposal ─▶ accepted ─ quorum of Prepares ─▶ prepared ─ quorum of Commits ─▶ decided
     └──── time-out, or f+1 validators above: ViewChange ─▶ view_change ─ valid NewView ─▶ accepted

Invariants:
- Whatever is signed follows from the vote record (`HeightState.record`). `_apply_rules` puts one
  `Persist` of it in front of everything that an input sends.
- Within a height the record's view only rises, and its prepared certificate is only replaced by one
  of a higher view.
- `_can_vote` is the one condition under which a vote is signed, and `adopt` the one way to the next
  height.

What a crash leaves:
- before `Persist` is done: nothing of this input was sent, and the others send theirs again;
- after it, whatever was sent by then: `_resume` signs the same votes again, which gives the same
  bytes, and `on_timeout` sends them;
- between `Finalize` and `adopt`: either the block is durable, and the next start begins above it
  with a record that lies below the tip; or it is not, and the height is decided once more, by the
  Commits or the certificate of the others.
"""

from collections.abc import Iterable, Mapping
from typing import Final, assert_never

from msgspec.structs import replace

from chain.block import Block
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
    """One member's part in the protocol. Without a seat at this height, under a key that it holds,
    it observes: it counts votes, decides and catches up as the others do, and says nothing.

    Every method that takes `now` (seconds, monotonic) returns what the shell must do, in this
    order, to the end, before its next call.
    """

    def __init__(  # noqa: PLR0913 - all that a replica depends on, and nothing is fetched elsewhere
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
        """`record` and `blocks` are what was persisted last; None and nothing on a new node.

        `signer` gives what signs among the validators of a height, where this member has a seat
        there and its key is held here.

        `abstaining` tells that the record is not to be trusted; it is then not looked at. The
        Status messages count from `first_sequence`, which has to be higher at every start.
        `unrecorded_ms`: votes that were cast up to this time of the chain may be missing in the
        record, by an operator's word.
        """
        self.me = me
        self._timing = timing
        self._term_blocks = term_blocks
        self._signer = VoteSigner(me, signer, first_sequence)
        self._abstention = Abstention(me) if abstaining else None
        self._saved_record = None if abstaining else record
        self._saved_blocks = () if abstaining else tuple(blocks.values())
        self.unrecorded_ms = unrecorded_ms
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

    # What the shell reads.

    @property
    def tip(self) -> Tip:
        """The decided block below the height being decided."""
        return self._state.tip

    @property
    def height(self) -> int:
        """The height being decided."""
        return self._state.height

    @property
    def view(self) -> int:
        """The current view of it."""
        return self._state.view

    @property
    def primary(self) -> str:
        """The primary of the current view."""
        return self._state.primary_of(self._state.view)

    @property
    def phase(self) -> Stage:
        """How far this replica has come at (height, view)."""
        if self._abstention is None and not self._signer.can_sign:
            return "observing"
        return self._phase

    @property
    def _phase(self) -> Phase:
        """What a validator's Status says."""
        if self._abstention is not None:
            return "abstaining"
        return "syncing" if self._is_below_record else self._state.phase

    @property
    def validators_in_sync(self) -> int:
        """How many validators are connected and, by their last Status, no further than this
        replica; itself included where it has a seat."""
        return self._signer.can_sign + self._peers.count_not_ahead(self.tip.validators, self.height)

    def quorum_has_decided(self, height: int) -> bool:
        """Whether a quorum of the validators says that it has decided `height`."""
        validators = self.tip.validators
        return self._peers.count_ahead(validators, height) >= validators.quorum

    @property
    def abstains_until(self) -> int | None:
        """The height whose certificate ends an abstention, once that is known."""
        return self._abstention.ends_at if self._abstention is not None else None

    @property
    def deadline(self) -> float | None:
        """When to call `on_timeout`, in seconds of `now`; None before `start`."""
        catch_up = self._catch_up.next_at if self._catch_up is not None else None
        return self._timers.first(self._state.candidates.deadline, catch_up)

    @property
    def proposal_due(self) -> ProposalDue | None:
        """The block that this replica wants to be given by `propose` (rules 2 and 8)."""
        return self._state.proposal_due(work_pending=self._work_pending) if self._can_vote else None

    def block(self, block_hash: bytes) -> Block | None:
        """A block of the height being decided, for members that fetch it."""
        return self._state.candidates.block(block_hash)

    def explain(self) -> Explanation:
        """Why nothing commits, as far as it can be seen from here."""
        known = (self._state, self._peers, self.phase, self._timers)
        until = self.abstains_until
        return explain(*known, work_pending=self._work_pending, abstains_until=until)

    def usage(self) -> tuple[Usage, ...]:
        """What this replica holds beside what no input may exceed."""
        return usage(self._state, self._future)

    # Inputs.

    def start(self, now: float) -> list[Effect]:
        """Begins, or continues from the vote record."""
        self._started_at = now
        if self._signer.can_sign:
            self._broadcast_status(now)
        return self._apply_rules(now)

    def propose(self, block: Block, now: float) -> list[Effect]:
        """Proposes a block that the shell built on the tip and executed. Ignored where it is no
        longer due."""
        # Asked again: a prepared certificate may have arrived while the block was built, and then
        # no fresh one may be proposed (rule 8).
        due = self.proposal_due
        if due is not None and block.header.height == due.height:
            assert block.transactions or due.empty_allowed, "an empty block without need"
            assert block.header.proposer == self.me, "another's block is proposed by rule 8 only"
            assert self.tip.extended_by(block), "built on the tip"
            self._state.candidates.add(block)
            self._state.candidates.trust(block.header.hash)
            self._send_proposal(block, now, fresh=True)
        return self._apply_rules(now)

    def receive(self, packet: Packet, now: float, *, direct: bool) -> list[Effect]:
        """A message whose every signature, nested ones included, the shell has verified; so it has
        that a block beside it matches its own header.

        `direct`: it came over a connection with its author, made since this start. Whatever else
        comes may be older than that, and told again.
        """
        signed, state = packet.signed, self._state
        message = signed.message
        if signed.sender not in state.tip.validators or message.view > VIEW_MAX:
            return []
        if signed.sender == self.me:
            # Told by others: nothing new, or nothing that this replica has said.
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
        """`member` itself says what the shell cannot verify: at its height it may have another seat
        or key. Nothing is believed, but one that is behind is answered, one ahead asked for more.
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
        """The answer to `Validate`. Ignored where the question is no longer open."""
        self._state.candidates.record_verdict(block_hash, ok)
        return self._apply_rules(now)

    def fetched(self, block: Block, now: float) -> list[Effect]:
        """An answer to `FetchBlock`, its body matching its header. Ignored where nobody asked."""
        if self._state.candidates.is_fetching(block.header.hash):
            self._state.candidates.add(block)
        return self._apply_rules(now)

    def configure(self, timing: Timing, term_blocks: int) -> None:
        """For the height that the next `adopt` begins, and those after it. All replicas have to
        change `term_blocks` at the same height, since it decides who is primary."""
        self._timing, self._term_blocks = timing, term_blocks

    def adopt(self, tip: Tip, now: float) -> list[Effect]:
        """`tip` is durably committed, be it after `Finalize` or by catching up; the next height
        begins. Ignored where it is already below the tip."""
        before = self._state
        # Own votes and catching up may both decide a height; the second time changes nothing.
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
            self._request_view(1)
        self._suspected = None
        return self._apply_rules(now)

    def set_work(self, pending: bool, now: float) -> list[Effect]:  # noqa: FBT001
        """Whether there is a transaction that this replica could propose now."""
        self._work_pending = pending
        return self._apply_rules(now)

    def connected(self, member: str, now: float) -> list[Effect]:
        """A link to `member` is up: it gets what was said at this (height, view) (rule 11)."""
        self._peers.connect(member)
        if self._signer.can_sign:
            for packet in (self._status(), *self._retransmissions()):
                self._emit(Send(member, packet))
            soon = now + self._timing.links_status_s
            self._timers.status = min(self._timers.status or soon, soon)
        return self._apply_rules(now)

    def disconnected(self, member: str, now: float) -> list[Effect]:
        """The link to `member` is down."""
        self._peers.disconnect(member, now)
        return self._apply_rules(now)

    def suspect_primary(self, primary: str, now: float) -> list[Effect]:
        """`primary` leaves out transactions: ask for view 1 at the next height, if it leads it."""
        self._suspected = primary
        return self._apply_rules(now)

    def on_timeout(self, now: float) -> list[Effect]:
        """`deadline` has come. Harmless when called early."""
        if is_due(self._timers.view, now):
            self._emit(Regossip())
            self._request_view(self.view + 1)
        elif is_due(self._timers.idle, now) and self._can_vote:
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
        """`member` itself says this now."""
        self._peers.mark_alive(member, now)
        if isinstance(message, Status):
            if self._abstention is not None:
                self._abstention.prove(member, message, self.tip)
            for vote in self._state.denied_votes(member, message):
                self._emit(Send(member, vote))

    # Messages of the height being decided.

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
        """Rule 3: above view 0, a proposal counts only inside a NewView."""
        if message.view == 0 and self.view == 0 and sender == self.primary:
            self._state.consider(Proposal(0, message.block_hash, fresh=True), block)

    def _on_new_view(self, sender: str, message: NewView, block: Block | None) -> None:
        """Rule 9; for rules 6 and 7 it counts as the quorum inside it."""
        state = self._state
        state.ballots.observe_new_view(sender, message)
        # `<`: who asked for a view is in it already, and its NewView is still to come.
        if message.view < max(1, self.view) or sender != state.primary_of(message.view):
            return
        if not is_valid_new_view(message, state.tip.validators):
            return
        if message.view > self.view:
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
        # Of what others pass on, only a newer Status shows that its author lives (rule 20).
        self._peers.mark_alive(sender, now)
        if status.height == state.height:
            state.ballots.observe_view(sender, status.view)
            self._resend_missing(sender, status, now)
        elif status.tip is not None:
            self._on_certificate(sender, status.tip)

    def _on_certificate(self, source: str, certificate: Certificate) -> None:
        """Only a certificate of this very height proves that the replica is behind."""
        if certificate.height > self.height:
            self._emit(CatchUp(certificate, source))
        elif self._state.certificate is None:
            self._state.certificate, self._state.source = certificate, source

    # Own votes, told by others.

    def _detect_unrecorded_votes(self, votes: Iterable[Message]) -> None:
        """Rule 28: own votes of the height being decided, which the record has to know."""
        for vote in votes:
            is_recorded = (
                self._signer.can_sign and self._abstention is None and not self._is_below_record
            )
            is_excused = self.tip.header.timestamp_ms <= self.unrecorded_ms
            if is_recorded and not is_excused and rules_out(self._state.record, vote):
                self._abstention = Abstention(self.me)
                self._state.own.clear()
                self._emit(Distrust(vote))

    # What follows, by the rules.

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
            # Rule 16: in front of every vote, and made last, so that it holds all of them.
            effects.insert(0, self._state.persist())
        return effects

    def _accept(self, now: float) -> bool:
        """Rule 3."""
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
        """Rule 4."""
        state, accepted = self._state, self._state.accepted
        if accepted is None or state.is_prepared or not self._can_vote:
            return False
        # Of the current view alone: the ViewChange that left an earlier one has said what was
        # prepared there, and that must stay true.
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
        """Rule 5; the certificate may also be another's proof."""
        state = self._state
        if state.finalizing:
            return False
        # Kept even where the block is missing here: from now on `_can_vote` is false.
        state.certificate = certificate = state.certificate or state.ballots.certificate()
        if certificate is None:
            return False
        block = state.candidates.block(certificate.block_hash)
        if block is None:
            self._await_block(now)
        elif state.candidates.check(certificate.block_hash, now, fresh=False) is not None:
            # Refused or not: the shell executes what is certified, and can say what differs.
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
        """Asks for the block that the certificate of this height names: whoever proved the height
        decided is asked for the decided block first."""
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
        """The certificate has silenced this replica, and what it waits for has not come. Its source
        may keep the block back, while others hold it undecided and wait for this very vote; and a
        verdict may wait for attachments, which a certified block does not need."""
        state, certificate = self._state, self._state.certificate
        assert certificate is not None, "only a certificate makes a replica wait so"
        block = state.candidates.block(certificate.block_hash)
        if block is not None:
            self._finalize(block, certificate)
            return
        self._emit(state.catch_up())
        state.candidates.fetch(certificate.block_hash, now)

    def _jump(self) -> bool:
        """Rule 7."""
        state = self._state
        above = state.ballots.views_above(state.view, self.me)
        # More than f, so that an honest one is among them; the lowest view is at most that one's.
        has_jumped = len(above) > state.tip.validators.f and self._can_vote
        if has_jumped:
            self._request_view(above[0])
        return has_jumped

    def _repropose(self, now: float) -> bool:
        """Rule 8 where a block is proposed again; a fresh one is wanted by `proposal_due`."""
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
        """Sends the proposal of this view, and votes for it."""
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
        """Sends the ViewChange for `view` and leaves the current one (rules 6, 7, 13)."""
        if not self._can_vote or view > VIEW_MAX:
            return
        # First: it forgets the own messages of the view that is left, and the ViewChange has to be
        # kept, to be sent again.
        self._move(view)
        state = self._state
        prepared = state.record.prepared
        block = state.candidates.block(prepared.block_hash) if prepared is not None else None
        signed = self._broadcast_vote(ViewChange(state.height, view, prepared), block)
        # `prepared` stays: the block may have been decided (rule 4).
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
        """Continues from exactly what was persisted, where that is of this height; signing again,
        with the key of this height, gives the same bytes. A record below the tip is of a height
        that others decided. Where the key is gone, nothing of it is said again."""
        self._signer.begin_height(self.tip.validators)
        # A record above the tip is kept until its height comes; `_can_vote` is false up to there.
        if self._saved_record is None or self._saved_record.height > self.height:
            return
        if self._saved_record.height == self.height and self._signer.can_sign:
            for vote in self._state.resume(self._saved_record, self._saved_blocks):
                self._sign_and_count(vote)
        self._saved_record, self._saved_blocks = None, ()

    @property
    def _is_below_record(self) -> bool:
        return self._saved_record is not None and self._saved_record.height > self.height

    @property
    def _can_vote(self) -> bool:
        """Behind, abstaining, below what it voted in before, or an observer, it casts no vote."""
        return (
            self._signer.can_sign
            and self._abstention is None
            and not self._is_below_record
            and self._state.certificate is None
        )

    # Sending.

    def _emit(self, effect: Effect) -> None:
        self._effects.append(effect)

    def _broadcast_vote(self, message: Message, block: Block | None = None) -> Signed:
        """Sends a vote to all, behind the record that holds it, and counts it here."""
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
        """Rule 11; without blocks, which `_resend_missing` adds for whoever lacks them."""
        own = self._state.own
        return tuple(Packet(own[kind], None) for kind in _RESENT if kind in own)

    def _status(self) -> Packet:
        return self._signer.status(self._state, self._phase, self._peers.connected)

    def _broadcast_status(self, now: float) -> None:
        """Status to all; more often as the first primary, whose silence the others watch."""
        is_watched = self.view == 0 and self._state.is_primary
        interval_s = self._timing.primary_status_s if is_watched else self._timing.status_s
        self._timers.status = now + interval_s
        self._emit(Broadcast(self._status()))

    def _send_decided(self, author: str, height: int, now: float) -> None:
        """Rule 10. Genesis needs no answer."""
        if height > 0 and self._peers.may_send_decided(author, height, now):
            self._emit(SendDecided(author, height))

    def _resend_missing(self, member: str, status: Status, now: float) -> None:
        packet = self._state.missing_proposal(status)
        if packet is not None and self._peers.may_push(member, now):
            self._emit(Send(member, packet))

    # Time.

    def _set_timers(self, now: float) -> None:
        state, can_vote = self._state, self._can_vote
        if not can_vote or not self._has_work():
            self._timers.view = None
        # Set once a view: else whoever keeps sending anything puts the time-out off for ever.
        elif self._timers.view is None:
            self._timers.view = now + self._timing.view_timeout_s(state.view)
        self._timers.idle = self._idle_deadline(can_vote=can_vote)
        if not state.own or state.tip.validators.n == 1:
            self._timers.resend = None
        elif self._timers.resend is None:
            self._timers.resend = now + self._timing.retransmit_s

    def _has_work(self) -> bool:
        """In view 0 something to agree on; above, a quorum to agree with (rule 6)."""
        state = self._state
        if state.view > 0:
            return state.has_quorum_in_view
        return self._work_pending or state.proposal is not None

    def _idle_deadline(self, *, can_vote: bool) -> float | None:
        if not self._signer.can_sign:
            # It may know nobody's key any more, and nobody sees it waiting: it asks by itself.
            return self._started_at + self._timing.idle_s
        state = self._state
        if not can_vote or state.view > 0 or state.is_primary:
            return None
        heard_at = self._peers.heard_at(state.primary_of(0)) or self._started_at
        return max(heard_at, self._started_at) + self._timing.idle_s
