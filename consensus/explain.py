"""Diagnostics for a replica: what its current height is waiting for, and its memory usage."""

from dataclasses import dataclass
from typing import Final, Literal

from chain.certificate import Certificate, Commit
from consensus.ballots import BALLOTS_PER_VALIDATOR_MAX, Ballots, Vote
from consensus.future import HEIGHTS_AHEAD_MAX, FutureVotes
from consensus.height_state import HeightState, Proposal
from consensus.messages import DOMAINS, Phase, Prepare, ViewChange
from consensus.peers import Peers
from consensus.timing import Timers
from limits.usage import Producer, Usage

Waiting = Literal[
    "work",
    "proposal",
    "block",
    "validation",
    "prepares",
    "commits",
    "view-changes",
    "new-view",
    "catch-up",
    "abstention",
    "disk",
]
Stage = Phase | Literal["observing"]
"""A replica's consensus phase at the current height, or `observing` for an observer."""
Timer = Literal["view", "idle", "none"]
VoteName = Literal["prepare", "commit", "view-change"]
_NAMES: Final[tuple[tuple[type[Vote], VoteName], ...]] = (
    (Commit, "commit"),
    (Prepare, "prepare"),
    (ViewChange, "view-change"),
)
_BY_PHASE: Final[dict[Stage, Waiting]] = {
    "abstaining": "abstention",
    "syncing": "catch-up",
    "accepted": "prepares",
    "prepared": "commits",
}


@dataclass(frozen=True, slots=True)
class Voter:
    """One validator as seen by this replica. Times are monotonic seconds.

    `view` is the highest view in its messages for this height; `vote` and `vote_view` describe its
    latest vote. `height`, `phase` and `hears` (the validators it is directly connected to) come
    from its latest Status heartbeat.
    """

    member: str
    connected: bool
    unreachable_since: float | None
    heard_at: float | None
    height: int | None
    view: int | None
    phase: Phase | None
    vote: VoteName | None
    vote_view: int | None
    hears: tuple[str, ...] | None
    prepared_view: int | None = None
    """The highest view in which this validator is known to have prepared a block at this height."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The reason that the current height is not decided yet.

    `waiting_for` is the next required step, `missing` the validators whose message for that step
    has not arrived, and `needed` how many of them are required. `timer` names the next timeout,
    which fires at `timer_at`, or is `none` if only peers or new transactions can cause progress.
    `abstains_until` is the height whose certificate ends an abstention, once known.
    """

    me: str
    height: int
    view: int
    phase: Stage
    primary: str
    quorum: int
    needed: int
    waiting_for: Waiting
    missing: tuple[str, ...]
    timer: Timer
    timer_at: float | None
    abstains_until: int | None
    voters: tuple[Voter, ...]


def explain(
    state: HeightState,
    peers: Peers,
    phase: Stage,
    timers: Timers,
    *,
    work_pending: bool,
    abstains_until: int | None,
) -> Explanation:
    """Returns why the replica has not decided its current height yet. `work_pending` is true if the
    node has a transaction to propose. `abstains_until` is the height that ends an abstention."""
    view_at, idle_at = timers.view, timers.idle
    timer: Timer = "view" if view_at is not None else "idle" if idle_at is not None else "none"
    waiting = _waiting_for(state, phase, work_pending=work_pending)
    received = _votes_received(state, waiting)
    return Explanation(
        me=state.me,
        height=state.height,
        view=state.view,
        phase=phase,
        primary=state.primary_of(state.view),
        quorum=state.quorum,
        needed=max(0, state.quorum - len(received)) if received is not None else 0,
        waiting_for=waiting,
        missing=_missing(state, waiting, received),
        timer=timer,
        timer_at=view_at if view_at is not None else idle_at,
        abstains_until=abstains_until,
        voters=tuple(_voter(member, state, peers) for member in state.tip.validators.members),
    )


def _waiting_for(state: HeightState, phase: Stage, *, work_pending: bool) -> Waiting:
    if state.finalizing:
        return "disk"
    if phase == "observing" and state.certificate is not None:
        return _block_wanted(state, state.certificate)
    if (waiting := _BY_PHASE.get(phase)) is not None:
        return waiting
    if state.proposal is not None:
        # An observer does not execute a block until the validators have decided it.
        return "commits" if phase == "observing" else _block_wanted(state, state.proposal)
    if state.view == 0:
        return "proposal" if work_pending else "work"
    enough = len(state.ballots.view_changes(state.view)) >= state.quorum
    return "new-view" if enough else "view-changes"


def _block_wanted(state: HeightState, named: Proposal | Certificate) -> Waiting:
    has_block = state.candidates.block(named.block_hash) is not None
    return "validation" if has_block else "block"


def _votes_received(state: HeightState, waiting: Waiting) -> set[str] | None:
    """Returns the validators that have sent the kind of vote that the replica is `waiting` for, or
    None if it is not waiting for votes."""
    if waiting == "view-changes":
        return {signed.sender for signed in state.ballots.view_changes(state.view)}
    voted = state.accepted or state.proposal
    if waiting in {"prepares", "commits"} and voted is not None:
        kind = Prepare if waiting == "prepares" else Commit
        return state.ballots.voters(kind, state.view, voted.block_hash)
    return None


def _missing(state: HeightState, waiting: Waiting, received: set[str] | None) -> tuple[str, ...]:
    """Returns the validators whose message is still needed for the next consensus step."""
    if waiting in {"proposal", "new-view"}:
        return (state.primary_of(state.view),)
    if received is None:
        return ()
    return tuple(member for member in state.tip.validators.members if member not in received)


def _voter(member: str, state: HeightState, peers: Peers) -> Voter:
    status = peers.status(member)
    is_me = member == state.me
    vote, vote_view = _last_vote(member, state.ballots)
    hears = status.heard if status is not None and peers.is_connected(member) else None
    if is_me:
        hears = tuple(peer for peer in peers.connected if peer in state.tip.validators)
    return Voter(
        member=member,
        connected=is_me or peers.is_connected(member),
        unreachable_since=peers.lost_at(member),
        heard_at=peers.heard_at(member),
        height=state.height if is_me else status.height if status is not None else None,
        view=state.view if is_me else state.ballots.view_of(member),
        phase=status.phase if status is not None else None,
        vote=vote,
        vote_view=vote_view,
        hears=hears,
        prepared_view=state.ballots.prepared_view(member),
    )


def _last_vote(member: str, ballots: Ballots) -> tuple[VoteName | None, int | None]:
    """Returns the kind and view of the latest vote from `member` among the received `ballots`, or
    (None, None). Within a view, the order is ViewChange, Prepare, Commit."""
    last: VoteName | None = None
    last_view: int | None = None
    for kind, name in _NAMES:
        signed = ballots.vote(kind, member)
        if signed is not None and (last_view is None or signed.message.view > last_view):
            last, last_view = name, signed.message.view
    return last, last_view


VALIDATOR_CANDIDATES_MAX: Final = 2
"""The maximum number of blocks that one validator's messages can make a replica store at one
height."""
OWN_CANDIDATES_MAX: Final = 4
"""The maximum number of blocks that a replica's own votes refer to: proposed, accepted, prepared,
certified."""


def usage(state: HeightState, future: FutureVotes) -> tuple[Usage, ...]:
    """Returns how many votes and blocks are stored for this height (`state`) and for later ones
    (`future`), with their limits (rule 27 of docs/internals/consensus.md)."""
    n = state.tip.validators.n
    kinds = len(DOMAINS) - 1  # Status messages are never buffered
    candidates_max = VALIDATOR_CANDIDATES_MAX * n + OWN_CANDIDATES_MAX
    rows = (
        ("votes", len(state.ballots), BALLOTS_PER_VALIDATOR_MAX),
        ("future votes", len(future), HEIGHTS_AHEAD_MAX * kinds),
    )
    return (
        *(Usage(name, Producer.MEMBERS, held, share, share * n) for name, held, share in rows),
        # Only a primary can propose a block, and only a quorum can prove one prepared.
        Usage(
            "candidate blocks", Producer.NODE, len(state.candidates), candidates_max, candidates_max
        ),
    )
