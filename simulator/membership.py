"""Makes simulated administrators add and remove validators and rotate their keys, with retries."""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final, Literal

from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.validators import faults_max
from ledger.governance.rates import KEY_CHANGES
from ledger.schema.consortium import ValidatorAdmit, ValidatorRemove
from simulator.administrators import Administrators, Attempts
from simulator.cluster import Cluster
from simulator.consortium import announce_action

ChangeKind = Literal["announce", "rotate", "admit", "remove"]
PENDING_MAX: Final = 3
"""The maximum number of membership changes pending at a time. It is small because each admission or
removal can double the number of validator sets that could result, all of which are checked for
safety."""

_WEIGHTED: Final[tuple[ChangeKind, ...]] = (
    "announce", "announce", "announce", "admit", "admit", "admit", "remove", "rotate",
)  # fmt: skip
"""The kinds of membership change to draw from. A kind is repeated to make it more likely."""


@dataclass(slots=True, eq=False)
class Change:
    """A pending node announcement, key rotation, validator admission or validator removal."""

    kind: ChangeKind
    member: str
    forced: bool = False
    key: bytes = b""
    proposal: bytes = b""
    attempts: Attempts = field(default_factory=dict)


class Membership:
    """Adds and removes simulated validators and rotates their consensus keys. `restart` is a
    callback that restarts a member's running machines."""

    def __init__(
        self, cluster: Cluster, administrators: Administrators, restart: Callable[[str], None]
    ) -> None:
        self._cluster = cluster
        self._administrators = administrators
        self._restart = restart
        self._is_ticking = False
        self._is_stopped = False
        self._pending: list[Change] = []
        self._rotations: Counter[str] = Counter()

    def announce(self, member: str) -> None:
        """Registers the node of `member` on the ledger with its newest consensus key."""
        self._request("announce", member)

    def rotate(self, member: str) -> None:
        """Generates a new consensus key, restarts the node to load it, and announces the key."""
        self._cluster.consortium.keys[member].make_next(self._administrators.announced_key(member))
        self._rotations[member] += 1
        self._restart(member)
        self._request("rotate", member)

    def admit(self, member: str) -> None:
        """Makes the other members vote to add `member` to the validator set."""
        self._request("admit", member)

    def remove(self, member: str, *, forced: bool = False) -> None:
        """Makes the other members vote to remove `member` from the validator set. With `forced`,
        the votes omit the remaining validators' statements that they are ready to vote."""
        self._request("remove", member, forced=forced)

    def _request(self, kind: ChangeKind, member: str, *, forced: bool = False) -> None:
        assert not self._is_stopped, "validators cannot change while the network heals"
        proposal = self._administrators.new_proposal()
        key = self._cluster.consortium.keys[member].newest.public
        self._pending.append(Change(kind, member, forced, key, proposal))
        self._cluster.fault(kind, member, "forced" if forced else "")
        if not self._is_ticking:
            self._is_ticking = True
            self._administrators.schedule(self._tick)

    def stop(self) -> None:
        """Stops retrying validator and key changes. Transactions already submitted may still
        commit."""
        self._is_stopped = True

    @property
    def pending(self) -> list[Change]:
        """The validator and key changes that no honest machine has committed yet."""
        self._pending = [change for change in self._pending if not self._is_settled(change)]
        return self._pending

    def reachable(self, *more: tuple[ChangeKind, str]) -> list[frozenset[str]]:
        """Returns every validator set that could result from the pending admissions and removals.
        The arguments are further (kind, member) changes to treat as pending."""
        sets = [frozenset(self._cluster.validators.current.members)]
        for kind, member in (*((change.kind, change.member) for change in self.pending), *more):
            if kind == "admit":
                sets += [members | {member} for members in sets]
            elif kind == "remove":
                sets += [left for members in sets if (left := members - {member})]
        return sets

    def allows(self, kind: ChangeKind, member: str, faulty: Collection[str]) -> bool:
        """Returns whether it is safe to add the change `kind` for `member` to the pending changes:
        no validator set that could result has more of the `faulty` members than it tolerates."""
        sets = self.reachable((kind, member))
        return all(
            len(members.intersection(faulty)) <= faults_max(len(members)) for members in sets
        )

    def draw_change(self, rng: Random) -> tuple[ChangeKind, str] | None:
        """Picks a random membership change, as (kind, member), for a member that has none pending.
        Returns None if too many changes are pending or none is possible."""
        validators = self._cluster.validators.current.members
        busy = [change.member for change in self.pending]
        if len(busy) >= PENDING_MAX:
            return None
        idle = [name for name in self._cluster.consortium.names if name not in busy]
        known = [name for name in idle if self._administrators.is_known(name)]
        choices: dict[ChangeKind, list[str]] = {
            "announce": [name for name in idle if name not in known],
            "admit": [name for name in known if name not in validators],
            "remove": [name for name in known if name in validators],
            "rotate": [name for name in known if self._rotations[name] < KEY_CHANGES.most],
        }
        kinds = [kind for kind in _WEIGHTED if choices[kind]]
        if not kinds:
            return None
        kind = rng.choice(kinds)
        return kind, rng.choice(choices[kind])

    def _tick(self) -> None:
        pending = self.pending
        self._is_ticking = bool(pending) and not self._is_stopped
        if not self._is_ticking:
            return
        for change in list(pending):
            if change.kind in {"announce", "rotate"}:
                self._announce(change)
            else:
                self._decide(change)
        self._administrators.schedule(self._tick)

    def _is_settled(self, change: Change) -> bool:
        match change.kind:
            case "announce" | "rotate":
                return self._administrators.announced_key(change.member) == change.key
            case "admit":
                return change.member in self._cluster.validators.current.members
            case "remove":
                return change.member not in self._cluster.validators.current.members

    def _announce(self, change: Change) -> None:
        """Submits the transaction that registers a member's node and consensus key. For a
        validator, it includes a readiness statement from the node. A non-validator's node may not
        be connected yet, so the transaction then proves only that the member has the key."""
        member = change.member
        if member in self._cluster.validators.current.members:
            ready = self._administrators.readiness({member: change.key})
        else:
            ready = self._proof_of_possession(change)
        if ready:
            action = announce_action(ready[0], self._cluster.genesis.hash)
            self._administrators.act(member, action, change.attempts)

    def _decide(self, change: Change) -> None:
        subject = (
            ValidatorAdmit(change.member)
            if change.kind == "admit"
            else ValidatorRemove(change.member, change.forced)
        )
        get_readiness = partial(self._readiness, change)
        self._administrators.decide(change.proposal, subject, get_readiness, change.attempts)

    def _readiness(self, change: Change) -> tuple[SignedReadiness, ...]:
        """Collects the nodes' statements of readiness to vote that a validator `change` needs: the
        new validator's for an admission, or the remaining validators' for a removal."""
        administrators, member = self._administrators, change.member
        if change.kind == "admit":
            return administrators.readiness({member: administrators.announced_key(member)})
        return () if change.forced else administrators.readiness_of_validators(excluding=member)

    def _proof_of_possession(self, change: Change) -> tuple[SignedReadiness, ...]:
        """Signs a readiness statement with the member's new consensus key, without asking its node.
        The statement therefore proves only that the member has the key."""
        cluster, machine = self._cluster, self._cluster.machines[change.member]
        key = cluster.consortium.keys[change.member].of(change.key)
        at_ms = max(machine.clock.wall_ms(), cluster.signing_ms(*cluster.running))
        statement = Readiness(change.member, key.public, machine.tip[0], at_ms, 3)
        return (sign_readiness(statement, key, cluster.genesis.hash),)
