"""Why this node cannot do its work: one list of reasons, which `/readyz`, `status`, `why-stalled`,
the metrics and the commands show as it is. Nothing else decides whether a node is ready.

Pure: what the node knows of itself comes in as `Facts` (`node.observations` gathers it).
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple, get_args

import msgspec

from chain.codec import Value
from storage.votes import Condition

Code = Literal[
    "member.not_admitted",
    "member.former",
    "votes.lost",
    "votes.unknown",
    "quorum.out_of_reach",
    "chain.behind",
    "transactions.stalled",
    "clock.differs",
    "proposal.refused",
    "proposals.not_accepted",
    "attachments.missing",
]
CODES: Final[tuple[Code, ...]] = get_args(Code)
CUT_OFF: Final = frozenset[Code](
    ("member.not_admitted", "member.former", "quorum.out_of_reach", "chain.behind")
)
"""While one of these holds, nothing that is submitted here can be committed."""
SILENT: Final = CUT_OFF | {"votes.lost", "votes.unknown"}
"""While one of these holds, the node would not vote on the next block."""

BEHIND_S: Final = 2.0
"""Others are a block ahead for a moment all the time."""
STALLED_TIMEOUTS: Final = 20
"""So many time-outs of view 0 let four primaries fail one after the other."""
RECENT_S: Final = 600.0
"""What others refused, or this node did, says nothing of the present any more after that."""
UNACCEPTED_MIN: Final = 2
"""One proposal is lost with any change of the view."""


class Reason(Value, frozen=True):
    """`code` is stable; `cause` and `fix` are sentences for a person; `values` are the numbers
    in `cause`, for those who translate it."""

    code: Code
    cause: str
    fix: str
    values: dict[str, float] = msgspec.field(default_factory=dict)

    def document(self) -> dict[str, Any]:
        """For the API and `--json`."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        return document


NOT_ADMITTED: Final = Reason(
    "member.not_admitted",
    "waiting to be admitted: no node of the consortium has connected with this one yet",
    "send card.json to a member, who runs medlock consortium organization admit CARD; the node goes on by "
    "itself after the vote. If that is over, check that the members can reach its address, or "
    "run medlock node find-peers",
)
FORMER: Final = Reason(
    "member.former",
    "a vote has released this organization from the consortium: the other nodes no longer connect "
    "with this one, and its chain ends there",
    "stop the node, and delete or keep its data as agreed with the consortium",
)


class Refused(NamedTuple):
    """A quorum decided the block of `height`, which this node had refused `ago_s` seconds ago;
    `code` says why."""

    height: int
    code: str
    ago_s: float


class Unaccepted(NamedTuple):
    """The last `blocks` proposals of this node were passed over, the latest `ago_s` seconds ago."""

    blocks: int
    ago_s: float


@dataclass(frozen=True, slots=True)
class Facts:
    """What a node knows of itself.

    `in_reach` counts the validators that are connected, itself included where it has a seat.
    `behind_s` is how long too few of them have been no further than this node; None where enough
    are. `vote_record` is what makes the node abstain, `abstains_until` the block that ends it, once
    that is known. `stalled_s` is how long neither the chain nor a transaction held here has moved;
    None where none waits.
    `clock_ms` is how far the clocks of the others are ahead (`common_offset`).
    """

    quorum: int
    in_reach: int
    is_admitted: bool = True
    is_former: bool = False
    behind_s: float | None = None
    vote_record: Condition = "ok"
    abstains_until: int | None = None
    timeout_s: float = 1.0
    stalled_s: float | None = None
    clock_ms: int = 0
    clock_ms_max: int = 10_000
    refused: Refused | None = None
    unaccepted: Unaccepted | None = None
    attachments_missing: int = 0


def reasons(facts: Facts, *, behind_s: float = BEHIND_S) -> tuple[Reason, ...]:
    """All reasons, the gravest first; none where the node does its work. `behind_s` is how long it
    may be behind without a word."""
    if facts.is_former:
        return (FORMER,)
    if not facts.is_admitted:
        return (NOT_ADMITTED,)
    return (
        *_participation_problems(facts, behind_s),
        *_disagreements(facts),
        *_missing_data(facts),
    )


def is_any(found: Sequence[Reason], codes: Collection[str]) -> bool:
    """True where one of `found` has one of these codes."""
    return any(each.code in codes for each in found)


def common_offset(offsets_ms: Collection[int], faulty_max: int) -> int:
    """How far the clocks of the others are ahead of this node's, in milliseconds: the median, of
    two the one nearer to zero, so that `faulty_max` liars cannot move it. 0 where fewer than twice
    as many have told: then they could."""
    if not offsets_ms or len(offsets_ms) < 2 * faulty_max:
        return 0
    ordered = sorted(offsets_ms)
    middle = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    return 0 if middle[0] < 0 < middle[1] else min(middle, key=abs)


def _participation_problems(facts: Facts, behind_s: float) -> Iterator[Reason]:
    """It cannot take part."""
    if facts.vote_record != "ok":
        until = "it is known how far the others are"
        if facts.abstains_until is not None:
            until = f"block {facts.abstains_until} is certified and here"
        fix = (
            f"it votes again by itself when {until}; where too few others vote to get there, stop "
            "it, and medlock votes accept-loss --dir DIR"
        )
        if facts.vote_record == "contradicted":
            cause = (
                "others have votes under this node's key that its vote record lacks: it abstains"
            )
            yield Reason("votes.unknown", cause, f"make sure that no other node has its key; {fix}")
        else:
            yield Reason("votes.lost", "this node lost its vote record, and abstains", fix)
    if facts.in_reach < facts.quorum:
        yield Reason(
            "quorum.out_of_reach",
            f"{facts.in_reach} validators are connected, this node included; {facts.quorum} are "
            "needed",
            "medlock peers says who is unreachable, and why",
            {"in_reach": facts.in_reach, "quorum": facts.quorum},
        )
    elif facts.behind_s is not None and facts.behind_s >= behind_s:
        yield Reason(
            "chain.behind",
            "this node is catching up with the others",
            "wait; if its height does not rise, medlock peers says what is wrong with its links",
        )


def _disagreements(facts: Facts) -> Iterator[Reason]:
    """It takes part, and the others do not agree with it."""
    if facts.stalled_s is not None and facts.stalled_s >= STALLED_TIMEOUTS * facts.timeout_s:
        yield Reason(
            "transactions.stalled",
            f"transactions wait here, and no block has come for {facts.stalled_s:.0f} s",
            "medlock why-stalled says which votes are missing",
            {"seconds": round(facts.stalled_s)},
        )
    if abs(facts.clock_ms) > facts.clock_ms_max:
        side = "behind" if facts.clock_ms > 0 else "ahead of"
        yield Reason(
            "clock.differs",
            f"this node's clock is {abs(facts.clock_ms) / 1_000:.0f} s {side} the others', and "
            f"{facts.clock_ms_max / 1_000:g} s are allowed: they refuse its blocks, and it theirs",
            "set the clock of this machine, and keep it right with NTP",
            {"seconds": round(abs(facts.clock_ms) / 1_000), "allowed": facts.clock_ms_max / 1_000},
        )
    if facts.refused is not None and facts.refused.ago_s < RECENT_S:
        yield Reason(
            "proposal.refused",
            f"this node refused the block of height {facts.refused.height} "
            f"({facts.refused.code}), and a quorum decided it",
            "compare its clock and its version with those of the others; its log has the details",
            {"height": facts.refused.height},
        )
    unaccepted = facts.unaccepted
    if (
        unaccepted is not None
        and unaccepted.blocks >= UNACCEPTED_MIN
        and unaccepted.ago_s < RECENT_S
    ):
        yield Reason(
            "proposals.not_accepted",
            f"the last {unaccepted.blocks} blocks that this node proposed were not accepted",
            "the logs of the other nodes say why: look for proposals that they refused",
            {"blocks": unaccepted.blocks},
        )


def _missing_data(facts: Facts) -> Iterator[Reason]:
    """It does not hold what it should serve."""
    if missing := facts.attachments_missing:
        what = "attachment that a block names is" if missing == 1 else "attachments of blocks are"
        yield Reason(
            "attachments.missing",
            f"{missing} {what} still to be fetched",
            "wait; if the number does not fall, no connected node has them: medlock peers says who "
            "is unreachable",
            {"count": missing},
        )
