"""Explains to an operator why blocks are not being committed.

The explanation says which votes are missing, how long their validators have been unreachable, and
what the node will do next. The caller supplies the time.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from consensus.explain import Explanation, Stage, Voter
from node.blocks.overrides import VoteOverride
from p2p.mesh import Channel, PeerView

SENTENCES: Final[Mapping[str, str]] = {
    # What the replica is waiting for (`consensus.explain.Waiting`).
    "work": "No transactions are waiting to be committed.",
    "proposal": "The primary has not proposed a block.",
    "block": "This node is fetching a block that it does not have yet.",
    "validation": "This node is executing the proposed block.",
    "prepares": "Prepare votes are missing.",
    "commits": "Commit votes are missing.",
    "view-changes": "The primary is being replaced; view-change votes are missing.",
    "new-view": (
        "A quorum of validators asked for a new primary, but that primary has not started its view."
    ),
    "catch-up": "This node is behind the others and is catching up.",
    "abstention": "This node's vote record is incomplete, so it abstains until voting is safe.",
    "disk": "A decided block is being written to disk.",
    # The quorum.
    "observes": (
        "This node is an observer and does not vote: it is not a validator, or it lacks its "
        "consensus key."
    ),
    "votes-needed": "A quorum is {quorum} of {validators} validators; {needed} more needed.",
    "will-wait": (
        "New transactions will have to wait: a quorum is {quorum} of {validators} "
        "validators, and only {in_reach} are reachable."
    ),
    # Why a validator's vote is missing.
    "no-key": "{member}: this node, which lacks its current consensus key.",
    "itself": "{member}: this node.",
    "no-peer": "{member}: not a known peer yet.",
    "cut": "{member}: the connection was cut for testing.",
    "never-reached": "{member}: unreachable since this node started{error}.",
    "unreachable": "{member}: unreachable for {seconds} s{error}.",
    "not-voted": "{member}: connected, at height {height} in view {view} ({phase}), but has not "
    "voted.",
    "silent": "{member}: connected, but has not sent its status yet.",
    # What happens next.
    "abstains": "This node must first learn the heights of the other validators.",
    "abstains-until": (
        "This node will vote again once it has committed block {until}; it is at block {height}."
    ),
    "accept-loss": (
        "If too few other validators are voting to reach that point, stop the node and run "
        "`medlock votes accept-loss --dir DIR`."
    ),
    "follows": "This node will continue when the validators do.",
    "no-timer": "No timer is running; consensus will resume when a quorum is connected.",
    "next-view": "This node will ask for a new primary (view {view}) in {seconds} s.",
}
"""Maps a code to the template of each sentence that can explain why no blocks are committed."""


class Statement(NamedTuple):
    """An English sentence, with the `code` and `values` that clients need to translate it."""

    code: str
    values: Mapping[str, object]
    sentence: str


@dataclass(frozen=True, slots=True)
class Stall:
    """Why the next block is not committed yet. `stalled` is false if there is nothing to commit."""

    stalled: bool
    explanation: Explanation
    statements: tuple[Statement, ...]

    def document(self, now: float) -> dict[str, Any]:
        """Returns this explanation as the response body of `GET /v1/consensus`."""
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
            "explanation": [statement.sentence for statement in self.statements],
            "statements": [
                {"code": statement.code, "values": statement.values}
                for statement in self.statements
            ],
        }


def explain_stall(
    explanation: Explanation, peers: Sequence[PeerView], now: float, override: VoteOverride | None
) -> Stall:
    """Explains why the next block is not committed yet, from the replica's own `explanation`, the
    peer connections and any operator override of a lost vote record."""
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
        _why_missing(voters[member], links.get(member), now, explanation.me, explanation.phase)
        for member in absent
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
    """Returns whether the peer `link` has no consensus connection. False for None (this node)."""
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
        "prepared_view": voter.prepared_view,
        "hears": voter.hears,
    }
