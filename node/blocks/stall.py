"""Why nothing commits: the replica's account and what the node knows of its peers, in sentences.

A stall explains itself: which votes are missing, from whom, since when that member is unreachable,
and what the node does next. Pure: times come in.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from consensus.explain import Explanation, Stage, Voter
from node.blocks.overrides import VoteOverride
from p2p.mesh import Channel, PeerView

SENTENCES: Final[Mapping[str, str]] = {
    # What the replica waits for (`consensus.explain.Waiting`).
    "work": "Nothing waits to be committed.",
    "proposal": "The primary has not proposed a block.",
    "block": "A block is named that this node does not hold yet; it is being fetched.",
    "validation": "This node is executing the proposed block.",
    "prepares": "Prepare votes are missing.",
    "commits": "Commit votes are missing.",
    "view-changes": "The primary is given up; requests for the next view are missing.",
    "new-view": "A quorum asked for this view; its primary has not opened it.",
    "catch-up": "The others are ahead; this node is catching up.",
    "abstention": "This node does not know all its votes, and casts none until that is safe.",
    "disk": "A decided block is being written.",
    # Who decides.
    "observes": "This node observes: it has no seat under a key that it holds, counts votes and "
    "casts none.",
    "votes-needed": "{quorum} of {validators} validators decide; {needed} more needed.",
    "will-wait": "What comes now will wait: {quorum} of {validators} validators decide, and "
    "{in_reach} are in reach.",
    # Why a validator's vote is missing.
    "no-key": "{member}: this node's own seat, whose key it does not hold.",
    "itself": "{member}: this node itself.",
    "no-peer": "{member}: no peer yet.",
    "cut": "{member}: the link is cut by the development switch.",
    "never-reached": "{member}: unreachable since the start{error}.",
    "unreachable": "{member}: unreachable for {seconds} s{error}.",
    "not-voted": "{member}: connected, at height {height} in view {view} ({phase}), and has not "
    "voted.",
    "silent": "{member}: connected, and has said nothing yet.",
    # What happens next.
    "abstains": "It votes again when it is known how far the others are.",
    "abstains-until": "It votes again when block {until} is certified and here; it is at {height}.",
    "accept-loss": "Where too few others vote to get there, an operator may decide: stop the node, "
    "and `medlock votes accept-loss --dir DIR`.",
    "follows": "It goes on when the validators do.",
    "no-timer": "No timer runs: it goes on when a quorum is connected.",
    "next-view": "In {seconds} s this node asks for view {view}.",
}
"""By their stable codes. An operator's override has the code "override", and its own sentence."""


class Statement(NamedTuple):
    """A sentence in English, and the `code` and `values` from which others can translate it."""

    code: str
    values: Mapping[str, object]
    sentence: str


@dataclass(frozen=True, slots=True)
class Stall:
    """`stalled` is false where there is nothing to do; `statements` are for a person."""

    stalled: bool
    explanation: Explanation
    statements: tuple[Statement, ...]

    def document(self, now: float) -> dict[str, Any]:
        """For the API; durations in seconds. A `height` is that of a node's newest block."""
        explanation = self.explanation
        return {
            "stalled": self.stalled,
            "height": explanation.height - 1,
            "next_height": explanation.height,
            "view": explanation.view,
            "phase": explanation.phase,
            "primary": explanation.primary,
            "quorum": explanation.quorum,
            "votes_needed": explanation.needed,
            "waiting_for": explanation.waiting_for,
            "missing": list(explanation.missing),
            "timer": {
                "kind": explanation.timer,
                "fires_in_s": None
                if explanation.timer_at is None
                else round(max(0.0, explanation.timer_at - now), 3),
            },
            "abstains_until": explanation.abstains_until,
            "validators": [_voter(voter, now) for voter in explanation.voters],
            "explanation": [each.sentence for each in self.statements],
            "statements": [{"code": each.code, "values": each.values} for each in self.statements],
        }


def explain_stall(
    explanation: Explanation, peers: Sequence[PeerView], now: float, override: VoteOverride | None
) -> Stall:
    """Puts together the replica's account, the links, and the operator's override while the height
    is one at which it matters."""
    links = {peer.member: peer for peer in peers}
    found = [_statement(explanation.waiting_for)]
    decide = {"quorum": explanation.quorum, "validators": len(explanation.voters)}
    if explanation.phase == "observing":
        found.append(_statement("observes"))
    if explanation.needed and explanation.waiting_for != "work":
        found.append(_statement("votes-needed", **decide, needed=explanation.needed))
    voters = {voter.member: voter for voter in explanation.voters}
    absent = explanation.missing
    if explanation.waiting_for == "work":
        absent = tuple(member for member in voters if _is_out_of_reach(links.get(member)))
        if len(voters) - len(absent) < explanation.quorum:
            found.append(_statement("will-wait", **decide, in_reach=len(voters) - len(absent)))
    found += [
        _why_missing(voters[each], links.get(each), now, explanation.me, explanation.phase)
        for each in absent
    ]
    if explanation.waiting_for == "abstention":
        found += [_abstention_end(explanation), _statement("accept-loss")]
    elif explanation.waiting_for != "work":
        found.append(_next_step(explanation, now))
    if override is not None and (
        override.risky_to is None or explanation.height <= override.risky_to
    ):
        found.append(Statement("override", override.document(), override.sentence()))
    return Stall(explanation.waiting_for != "work", explanation, tuple(found))


def _statement(code: str, **values: object) -> Statement:
    return Statement(code, values, SENTENCES[code].format_map(values))


def _is_out_of_reach(link: PeerView | None) -> bool:
    """Never true of this node itself, to which there is no link."""
    return link is not None and (link.cut or Channel.CONSENSUS not in link.channels)


def _why_missing(
    voter: Voter, link: PeerView | None, now: float, me: str, phase: Stage
) -> Statement:
    about = partial(_statement, member=voter.member)
    if link is None:
        own = "no-key" if phase == "observing" else "itself"
        return about(own if voter.member == me else "no-peer")
    if link.cut:
        return about("cut")
    if not voter.connected:
        error = f" ({link.last_error})" if link.last_error else ""
        if voter.unreachable_since is None:
            return about("never-reached", error=error)
        return about("unreachable", seconds=round(now - voter.unreachable_since, 1), error=error)
    if voter.height is not None and voter.view is not None:
        return about("not-voted", height=voter.height - 1, view=voter.view, phase=voter.phase)
    return about("silent")


def _abstention_end(explanation: Explanation) -> Statement:
    if explanation.abstains_until is None:
        return _statement("abstains")
    return _statement(
        "abstains-until", until=explanation.abstains_until, height=explanation.height - 1
    )


def _next_step(explanation: Explanation, now: float) -> Statement:
    if explanation.phase == "observing":
        return _statement("follows")
    if explanation.timer == "none" or explanation.timer_at is None:
        return _statement("no-timer")
    return _statement(
        "next-view",
        seconds=round(max(0.0, explanation.timer_at - now), 1),
        view=explanation.view + 1,
    )


def _voter(voter: Voter, now: float) -> dict[str, Any]:
    return {
        "member": voter.member,
        "connected": voter.connected,
        "unreachable_s": None
        if voter.unreachable_since is None
        else round(now - voter.unreachable_since, 3),
        "heard_s": None if voter.heard_at is None else round(now - voter.heard_at, 3),
        "height": None if voter.height is None else voter.height - 1,
        "view": voter.view,
        "phase": voter.phase,
        "vote": voter.vote,
        "vote_view": voter.vote_view,
        "hears": voter.hears,
    }
