"""Decides whether a node is ready and, if it is not, gives the reasons.

`/readyz`, `medlock status`, `medlock why-stalled` and the metrics all show these same reasons. The
functions are pure; `node.readiness` gathers their inputs.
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
    "store.damaged",
    "votes.lost",
    "votes.unknown",
    "votes.sealed",
    "quorum.out_of_reach",
    "quorum.recovered",
    "chain.behind",
    "chain.recovering",
    "transactions.stalled",
    "clock.jumped",
    "clock.differs",
    "proposal.rejected",
    "attachments.missing",
    "gateway.database",
    "gateway.foreign_key",
    "gateway.behind",
    "gateway.stalled",
    "replica.keys_outdated",
    "replica.removed",
]
CODES: Final[tuple[Code, ...]] = get_args(Code)
CUT_OFF: Final = frozenset[Code](
    (
        "member.not_admitted",
        "member.former",
        "quorum.out_of_reach",
        "quorum.recovered",
        "chain.behind",
    )
)
"""The reasons for not being ready that keep this node's transactions from being committed."""
SILENT: Final = CUT_OFF | {"votes.lost", "votes.unknown", "votes.sealed", "clock.jumped"}
"""The reasons for not being ready that keep the node from voting on the next block."""
WRONG_CLOCK: Final = frozenset[Code](("clock.jumped", "clock.differs"))
"""The reasons for not being ready that make the node reject the timestamps of new blocks."""

Freshness = Literal["current", "behind", "recovering"]
"""Whether a node may lack blocks. One that is `behind` is cut off or catching up, but has all that
it has ever acknowledged. One that is `recovering` may have lost some of that."""

BEHIND_S: Final = 2.0
"""How long a node may lack decided blocks before it counts as not ready. Brief lags are normal."""
STALLED_TIMEOUTS: Final = 20
"""How many base view timeouts without a block count as a stall. The timeout doubles with each view,
so this allows for four failed primaries in a row."""
RECENT_S: Final = 600.0
"""How long a node reports that it disagreed with a quorum about a proposed block."""
CONSUMER_STALLED_S: Final = 60.0
"""How long a block consumer may be stuck behind the tip before the node counts as not ready."""


class Reason(Value, frozen=True):
    """A reason that the node is not ready. `code` is stable, `cause` and `fix` are for people, and
    `values` has the numbers that appear in `cause`, so that clients can translate it."""

    code: Code
    cause: str
    fix: str
    values: dict[str, float] = msgspec.field(default_factory=dict)

    def document(self) -> dict[str, Any]:
        """Returns this reason for not being ready as JSON, for the API and `--json`."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        return document


DAMAGE_FIX: Final = (
    "stop the node, and run medlock inspect --deep --dir DIR, which prints the repair"
)
NOT_ADMITTED: Final = Reason(
    "member.not_admitted",
    "waiting to be admitted: no node of the consortium has connected to this one yet",
    (
        "send card.json to a member, who runs medlock consortium organization admit CARD; the node "
        "continues automatically after the vote. If the vote has passed, check that the members "
        "can reach this node's address, or stop it and run medlock node find-peers"
    ),
)
FORMER: Final = Reason(
    "member.former",
    (
        "this organization was removed from the consortium by a vote: the other nodes no longer "
        "connect to this one, and it receives no more blocks"
    ),
    "stop the node, and delete or keep its data as agreed with the consortium",
)
RECOVERING: Final = Reason(
    "chain.recovering",
    (
        "this node's chain is new or was restored, so it serves no data until a quorum has "
        "confirmed that it is up to date"
    ),
    "wait; if its height does not increase, run medlock peers to check its connections",
)
GATEWAY_BEHIND: Final = Reason(
    "gateway.behind",
    "the gateway is still indexing earlier blocks, so it serves no searches or writes",
    "wait; medlock status --all shows its progress under gateway.consumers and gateway.rebuild",
)
FOREIGN_KEY: Final = Reason(
    "gateway.foreign_key",
    "the gateway does not write, because it lacks the organization key that the ledger names",
    (
        "restore the newest service wallet; if someone else chose the key, have another "
        "administrator run medlock consortium organization rotate-key"
    ),
)
KEYS_OUTDATED: Final = Reason(
    "replica.keys_outdated",
    "this replica lacks keys that its member now uses",
    (
        "run medlock replica add on the member's own node, and medlock replica install here; if "
        "this is that node, restore its newest backup"
    ),
)
REPLICA_REMOVED: Final = Reason(
    "replica.removed",
    "this replica is not on its member's list, so erasures do not wait for it",
    "stop it and destroy its data, or list it again with medlock replica add",
)


class Refused(NamedTuple):
    """A block that a quorum decided `ago_s` seconds ago, although this node had found it invalid
    with the error `code`."""

    height: int
    code: str
    ago_s: float


class StuckConsumer(NamedTuple):
    """A block consumer that is behind the tip and has been at `height` for `for_s` seconds."""

    name: str
    height: int
    for_s: float


@dataclass(frozen=True, slots=True)
class Facts:
    """The measurements from which a node's readiness is decided.

    `in_reach` counts connected validators, including this node if it votes. `behind_s` is how long
    the node has been behind, or None. `vote_record` is the reason for an abstention, and
    `abstains_until` the height that ends it, once known. `stalled_s` is how long a transaction has
    waited without a new block, or None. `clock_ms` is how far the peers' clocks are ahead of this
    node's. `database` has the cause and fix of a problem with the gateway's database.
    `sealed_height` is the height of a recovery statement that the node has signed but not reached.
    `damage` describes the damage that a request has found in the store.
    """

    quorum: int
    in_reach: int
    is_admitted: bool = True
    is_former: bool = False
    is_recovering: bool = False
    needs_statement: str | None = None
    sealed_height: int | None = None
    behind_s: float | None = None
    vote_record: Condition = "ok"
    abstains_until: int | None = None
    timeout_s: float = 1.0
    stalled_s: float | None = None
    clock_ms: int = 0
    clock_jumped: bool = False
    clock_ms_max: int = 10_000
    refused: Refused | None = None
    attachments_missing: int = 0
    damage: str | None = None
    database: tuple[str, str] | None = None
    has_organization_key: bool = True
    is_gateway_behind: bool = False
    stuck: StuckConsumer | None = None
    replica_problem: Reason | None = None


def reasons(facts: Facts, *, behind_s: float = BEHIND_S) -> tuple[Reason, ...]:
    """Returns the reasons that a node with the measurements `facts` is not ready, most severe
    first. Being behind the other nodes for less than `behind_s` is not reported."""
    if facts.is_former:
        return (FORMER,)
    if not facts.is_admitted:
        return (NOT_ADMITTED,)
    return (
        *([] if facts.damage is None else [Reason("store.damaged", facts.damage, DAMAGE_FIX)]),
        *_participation_problems(facts, behind_s),
        *_disagreements(facts),
        *_missing_data(facts),
        *_gateway_problems(facts),
    )


def is_any(found: Sequence[Reason], codes: Collection[str]) -> bool:
    """Returns whether any of the reasons for not being ready in `found` has one of `codes`."""
    return any(reason.code in codes for reason in found)


def common_offset(offsets_ms: Collection[int], faulty_max: int) -> int:
    """Returns how many milliseconds the peers' clocks are ahead of this node's.

    This is the median or, for an even count, the value nearest to zero between the middle two. It
    is 0 for fewer than `2 * faulty_max` samples, as `faulty_max` Byzantine nodes could control it.
    """
    if not offsets_ms or len(offsets_ms) < 2 * faulty_max:
        return 0
    ordered = sorted(offsets_ms)
    middle = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    return 0 if middle[0] < 0 < middle[1] else min(middle, key=abs)


def _participation_problems(facts: Facts, behind_s: float) -> Iterator[Reason]:
    if facts.vote_record != "ok":
        until = "the other validators are connected and have committed two more blocks"
        if facts.abstains_until is not None:
            until = f"it has committed block {facts.abstains_until}, two past the others' last one"
        fix = (
            f"the node will vote again once {until}, and an idle chain adds empty blocks for it; "
            "if too few other validators are voting to reach that point, stop it and run medlock "
            "votes accept-loss --dir DIR"
        )
        if facts.vote_record == "contradicted":
            cause = (
                "this node is abstaining because peers have votes signed with its key that are "
                "not in its vote record"
            )
            yield Reason(
                "votes.unknown", cause, f"make sure that no other node uses this key; {fix}"
            )
        else:
            yield Reason(
                "votes.lost", "this node is abstaining because it lost its vote record", fix
            )
    if facts.sealed_height is not None:
        yield Reason(
            "votes.sealed",
            "this node does not vote, because it has signed a recovery statement for block "
            f"{facts.sealed_height}",
            "have the other survivors sign it, then run medlock quorum install FILE --dir DIR",
        )
    if facts.needs_statement is not None:
        fix = "check the statement with its signers, then run medlock quorum install FILE --dir DIR"
        yield Reason("quorum.recovered", facts.needs_statement, fix)
    elif facts.in_reach < facts.quorum:
        yield Reason(
            "quorum.out_of_reach",
            (
                f"only {facts.in_reach} validators are connected, counting this node if it votes; "
                f"{facts.quorum} are needed"
            ),
            "run medlock peers to see which nodes are unreachable and why",
            {"in_reach": facts.in_reach, "quorum": facts.quorum},
        )
    elif facts.behind_s is not None and facts.behind_s >= behind_s:
        yield Reason(
            "chain.behind",
            "this node is catching up with the others",
            "wait; if its height does not increase, run medlock peers to check its connections",
        )


def _disagreements(facts: Facts) -> Iterator[Reason]:
    """Yields the reasons for not being ready that suggest a disagreement with peers: no new blocks,
    a differing clock or rejected proposals. `facts` has the node's measurements."""
    if facts.stalled_s is not None and facts.stalled_s >= STALLED_TIMEOUTS * facts.timeout_s:
        yield Reason(
            "transactions.stalled",
            (
                "transactions are waiting, but no block has been committed for "
                f"{facts.stalled_s:.0f} s"
            ),
            "run medlock why-stalled to see which votes are missing",
            {"seconds": round(facts.stalled_s)},
        )
    if facts.clock_jumped:
        yield Reason(
            "clock.jumped",
            "this node is abstaining because its clock has jumped forward by more than an hour",
            "correct this machine's clock; only if the new time is right, restart the node",
        )
    if abs(facts.clock_ms) > facts.clock_ms_max:
        side = "behind" if facts.clock_ms > 0 else "ahead of"
        yield Reason(
            "clock.differs",
            (
                f"this node's clock is {abs(facts.clock_ms) / 1_000:.0f} s {side} the others' "
                f"(the limit is {facts.clock_ms_max / 1_000:g} s), so they reject each other's "
                "blocks"
            ),
            "correct this machine's clock and keep it synchronized with NTP",
            {"seconds": round(abs(facts.clock_ms) / 1_000), "allowed": facts.clock_ms_max / 1_000},
        )
    if facts.refused is not None and facts.refused.ago_s < RECENT_S:
        yield Reason(
            "proposal.rejected",
            (
                f"this node rejected block {facts.refused.height} ({facts.refused.code}), but a "
                "quorum accepted it"
            ),
            (
                "compare its clock and software version with those of the other nodes; see its "
                "log for details"
            ),
            {"height": facts.refused.height},
        )


def _missing_data(facts: Facts) -> Iterator[Reason]:
    """Yields the reasons for not being ready that concern data which the node should have."""
    if facts.is_recovering:
        yield RECOVERING
    if missing := facts.attachments_missing:
        what = "committed attachment has" if missing == 1 else "committed attachments have"
        yield Reason(
            "attachments.missing",
            f"{missing} {what} not been fetched yet",
            (
                "wait; if the number does not fall, no connected node has them: run medlock "
                "peers to see which nodes are unreachable"
            ),
            {"count": missing},
        )


def _gateway_problems(facts: Facts) -> Iterator[Reason]:
    if facts.replica_problem is not None and facts.replica_problem != GATEWAY_BEHIND:
        yield facts.replica_problem  # The gateway's other problems follow from that.
        return
    if facts.database is not None:
        yield Reason("gateway.database", *facts.database)
    elif facts.is_gateway_behind or facts.replica_problem == GATEWAY_BEHIND:
        yield GATEWAY_BEHIND
    if not facts.has_organization_key:
        yield FOREIGN_KEY
    if (stuck := facts.stuck) is not None and stuck.for_s >= CONSUMER_STALLED_S:
        yield Reason(
            "gateway.stalled",
            (
                f"the gateway's block consumer `{stuck.name}` has not advanced past block "
                f"{stuck.height} for {stuck.for_s:.0f} s"
            ),
            "the node's log and the gateway section of medlock status show what it is waiting for",
            {"height": stuck.height, "seconds": round(stuck.for_s)},
        )
