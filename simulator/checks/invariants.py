"""Checkers for the safety invariants, including S1 to S9 of docs/internals/simulator.md. Each
checker is notified of everything that the simulated nodes do.

The checkers are independent of the code under test: for example, they compute quorums themselves. A
simulation stops at the first violation.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

from chain.certificate import COMMIT, Commit
from chain.keys import Domain, payload
from chain.transaction import BODY, SIGNED, Transaction
from consensus.messages import (
    DOMAINS,
    MESSAGE,
    Message,
    Prepare,
    PreparedCertificate,
    Signed,
    Status,
    ViewChange,
)
from consensus.votes import Accepted, VoteRecord
from simulator.checks.observers import Observer
from simulator.cluster import Violation
from simulator.runtime.machine import Committed, Machine
from simulator.runtime.signatures import is_signed
from storage import keyspace
from storage.blocks import BlockReader

_NON_VOTING_PHASES: Final = {"abstaining", "observing"}


def quorum_of(n: int) -> int:
    """Returns the quorum size for `n` validators: any two quorums share an honest validator."""
    byzantine_max = (n - 1) // 3
    return next(size for size in range(1, n + 1) if 2 * size - n > byzantine_max)


class Invariant(Observer):
    """Base class of invariant checkers. `name` identifies the invariant in reports."""

    name: str

    def fail(self, node: str, height: int, description: str) -> None:
        """Reports that `node` violated this invariant, so that the simulation raises
        `Violation`."""
        self.simulation.report(Violation(self.name, node, height, description))


class OneBlockPerHeight(Invariant):
    """Invariant S1: no two honest nodes commit different blocks at one height."""

    name = "S1"

    def __init__(self) -> None:
        self._blocks: dict[int, tuple[str, bytes]] = {}

    def committed(self, machine: Machine, committed: Committed) -> None:
        if not machine.honest:
            return
        header = committed.block.header
        first, block_hash = self._blocks.setdefault(header.height, (machine.name, header.hash))
        if block_hash != header.hash:
            self.fail(
                machine.name,
                header.height,
                f"the node committed {_short(header.hash)}, but {first} committed "
                f"{_short(block_hash)}",
            )


class PrefixChains(Invariant):
    """Invariant S2: each block extends its node's tip, and a restart never loses a durable block. A
    block's timestamp is later than its parent's and not too far ahead of the honest clocks."""

    name = "S2"

    def __init__(self) -> None:
        self._tips: dict[str, tuple[int, bytes]] = {}
        self._times_ms: dict[bytes, int] = {}

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        before = self._tips.get(machine.name)
        if before is not None and machine.honest and not machine.data_lost and height < before[0]:
            self.fail(
                machine.name,
                before[0],
                f"the node restarted at height {height}, but {before[0]} was on disk",
            )
        self._tips[machine.name] = (height, block_hash)

    def committed(self, machine: Machine, committed: Committed) -> None:
        if not machine.honest:
            return
        header = committed.block.header
        height, block_hash = self._tips[machine.name]
        parent_ms = self._times_ms.get(header.parent_hash)
        self._times_ms[header.hash] = header.timestamp_ms
        if header.height != height + 1:
            self.fail(machine.name, header.height, f"the node's tip was at height {height}")
        elif header.parent_hash != block_hash:
            self.fail(
                machine.name,
                header.height,
                (
                    f"the block's parent is {_short(header.parent_hash)}, but the tip is "
                    f"{_short(block_hash)}"
                ),
            )
        elif parent_ms is not None and header.timestamp_ms <= parent_ms:
            self.fail(machine.name, header.height, "the block is not newer than its parent")
        elif header.timestamp_ms > max(self._latest_ms(header.height), (parent_ms or 0) + 1):
            self.fail(machine.name, header.height, "the block's timestamp is ahead of all clocks")
        self._tips[machine.name] = (header.height, header.hash)

    def _latest_ms(self, height: int) -> int:
        """Returns the latest timestamp that a block at `height` can have.

        An honest validator accepts a timestamp only up to a set limit ahead of its own clock. At
        least f+1 honest validators accepted the block, so the result is that limit plus the time on
        the (f+1)th fastest honest clock.
        """
        simulation = self.simulation
        honest = [
            machine.clock.latest_ms() for machine in simulation.machines.values() if machine.honest
        ]
        fastest = sorted(honest, reverse=True)
        limit_ms = simulation.parameters.at(height).timestamp_drift_ms_max
        return fastest[min(simulation.validators.at(height).f, len(fastest) - 1)] + limit_ms


class EqualEffects(Invariant):
    """Safety invariant S3: a block writes the same results, indexes and state on every node."""

    name = "S3"

    def __init__(self) -> None:
        self._effects: dict[bytes, tuple[str, bytes]] = {}

    def committed(self, machine: Machine, committed: Committed) -> None:
        if not machine.honest:
            return
        header = committed.block.header
        first, effects = self._effects.setdefault(header.hash, (machine.name, committed.effects))
        if effects != committed.effects:
            self.fail(machine.name, header.height, f"the block's writes differ from {first}'s")


class NoEquivocation(Invariant):
    """Invariant S4: an honest node never sends two different messages of one type for a height and
    view, nor a message for a view that it has left. This holds across restarts."""

    name = "S4"

    def __init__(self) -> None:
        self._sent: dict[tuple[str, type[Message], int, int], Message] = {}
        self._requested_views: dict[tuple[str, int], int] = {}

    def sent(self, machine: Machine, signed: Signed) -> None:
        message = signed.message
        if not machine.honest or isinstance(message, Status):
            return
        key = (machine.name, type(message), message.height, message.view)
        first = self._sent.setdefault(key, message)
        if first != message:
            kind = type(message).__name__
            self.fail(
                machine.name,
                message.height,
                f"the node sent two different {kind}s in view {message.view}",
            )
        at = (machine.name, message.height)
        requested = self._requested_views.get(at, 0)
        if isinstance(message, ViewChange):
            self._requested_views[at] = max(requested, message.view)
        elif message.view < requested:
            kind = type(message).__name__
            self.fail(
                machine.name,
                message.height,
                f"the node sent a {kind} in view {message.view} after requesting view {requested}",
            )


class Certified(Invariant):
    """Invariant S5: a committed block is signed by a quorum of the validators at its height, and
    its header has the hashes of the validator sets for that height and the next. Half of the
    validators suffice for the blocks of a recovery statement that the node has installed."""

    name = "S5"

    def __init__(self) -> None:
        self._verified: set[bytes] = set()

    def committed(self, machine: Machine, committed: Committed) -> None:
        certificate, header = committed.certificate, committed.block.header
        if not machine.honest:
            return
        if (certificate.height, certificate.block_hash) != (header.height, header.hash):
            self.fail(machine.name, header.height, "the certificate is for another block")
            return
        validators, height = self.simulation.validators, header.height
        named = (header.validators_hash, header.next_validators_hash)
        if named != (validators.at(height).hash, validators.at(height + 1).hash):
            self.fail(machine.name, height, "the header names the wrong validator set")
            return
        fingerprint = b"".join(seal.signature for seal in certificate.seals)
        if fingerprint in self._verified:
            return
        self._verified.add(fingerprint)
        commit = Commit(certificate.height, certificate.view, certificate.block_hash)
        installed = machine.later_members.checkpoint.recoveries if machine.later_members else ()
        is_recovery = certificate.is_recovery and any(
            header.hash in {recovery.header.hash, recovery.header.parent_hash}
            for recovery in installed
        )
        domain = Domain.RECOVERY if is_recovery else Domain.COMMIT
        signed = payload(self.simulation.genesis.hash, domain, COMMIT.encode(commit))
        keys = {validator.member: validator.public_key for validator in validators.at(height)}
        valid = {
            seal.validator
            for seal in certificate.seals
            if seal.validator in keys and is_signed(keys[seal.validator], seal.signature, signed)
        }
        needed = (len(keys) + 1) // 2 if is_recovery else quorum_of(len(keys))
        if len(valid) < needed:
            self.fail(
                machine.name,
                header.height,
                f"the block has {len(valid)} valid signatures; {needed} of {len(keys)} are needed",
            )


class LockedValue(Invariant):
    """Invariant S6: once a block could have been decided, no honest node prepares another one.

    A block could have been decided in a view if the honest Commits for it, together with the
    Byzantine validators, make a quorum.
    """

    name = "S6"

    def __init__(self) -> None:
        self._committers: dict[tuple[int, int, bytes], set[str]] = {}
        self._locked: dict[int, list[tuple[int, bytes]]] = {}
        self._prepared: dict[int, list[tuple[int, bytes, str]]] = {}

    def sent(self, machine: Machine, signed: Signed) -> None:
        if not machine.honest:
            return
        match signed.message:
            case Commit(height=height, view=view, block_hash=block_hash):
                self._commit(machine.member, height, view, block_hash)
            case Prepare(height=height, view=view, block_hash=block_hash):
                self._prepared.setdefault(height, []).append((view, block_hash, machine.name))
                for at, locked in self._locked.get(height, ()):
                    self._compare(height, (at, locked), (view, block_hash, machine.name))
            case _:
                pass

    def _commit(self, member: str, height: int, view: int, block_hash: bytes) -> None:
        voters = self.simulation.validators.at(height).members
        if member not in voters:
            return
        committers = self._committers.setdefault((height, view, block_hash), set())
        committers.add(member)
        enough = quorum_of(len(voters)) - len(self.simulation.byzantine.intersection(voters))
        locks = self._locked.setdefault(height, [])
        if len(committers) >= enough and (view, block_hash) not in locks:
            locks.append((view, block_hash))
            for prepared in self._prepared.get(height, ()):
                self._compare(height, (view, block_hash), prepared)

    def _compare(
        self, height: int, lock: tuple[int, bytes], prepared: tuple[int, bytes, str]
    ) -> None:
        view, block_hash, node = prepared
        if view > lock[0] and block_hash != lock[1]:
            self.fail(
                node,
                height,
                f"the node voted for {_short(block_hash)} in view {view}, although "
                f"{_short(lock[1])} could have been decided in view {lock[0]}",
            )


class PersistBeforeSend(Invariant):
    """Invariant S7: a node sends a vote only after the vote and all earlier blocks are durable."""

    name = "S7"

    def __init__(self) -> None:
        self._records: dict[str, VoteRecord] = {}
        self._heights: dict[str, int] = {}

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del block_hash
        self._heights[machine.name] = height
        if machine.stored_record is None:
            self._records.pop(machine.name, None)
        else:
            self._records[machine.name] = machine.stored_record

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        if durable:
            self._records[machine.name] = record

    def committed(self, machine: Machine, committed: Committed) -> None:
        self._heights[machine.name] = committed.block.header.height

    def sent(self, machine: Machine, signed: Signed) -> None:
        message = signed.message
        if not machine.honest:
            return
        durable = self._heights[machine.name]
        if message.height > durable + 1:
            self.fail(
                machine.name,
                message.height,
                f"the node sent {_name(message)} while its last block on disk was {durable}",
            )
        elif not isinstance(message, Status) and not _covers(
            self._records.get(machine.name), signed
        ):
            self.fail(
                machine.name,
                message.height,
                f"the node sent {_name(message)} in view {message.view} before saving it to disk",
            )


class ValidatorsOnly(Invariant):
    """A node sends consensus messages only while it is a validator, and with the correct key."""

    name = "validator"

    def sent(self, machine: Machine, signed: Signed) -> None:
        message = signed.message
        if not machine.honest:
            return
        validators = {
            validator.member: validator.public_key
            for validator in self.simulation.validators.at(message.height)
        }
        key = validators.get(signed.sender)
        canonical = MESSAGE.encode(message)
        signed_bytes = payload(self.simulation.genesis.hash, DOMAINS[type(message)], canonical)
        if key is None:
            self.fail(machine.name, message.height, f"an observer sent {_name(message)}")
        elif not is_signed(key, signed.signature, signed_bytes):
            description = f"the node signed {_name(message)} with the wrong key for that height"
            self.fail(machine.name, message.height, description)


class OwnVotes(Invariant):
    """Invariant: an honest node never concludes that another machine votes with its key. A node
    whose vote record was rolled back must conclude so when it commits a block whose certificate has
    a vote that it has forgotten."""

    name = "own"

    def __init__(self) -> None:
        self._commit_heights: dict[str, set[int]] = {}
        """The heights at which each machine's current process has signed a Commit."""
        self._unnoticed: dict[str, int] = {}

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del height, block_hash
        self._commit_heights[machine.name] = set()
        self._unnoticed.pop(machine.name, None)

    def signed(self, machine: Machine, message: Message) -> None:
        if isinstance(message, Commit):
            self._commit_heights.setdefault(machine.name, set()).add(message.height)

    def contradicted(self, machine: Machine) -> None:
        self._unnoticed.pop(machine.name, None)
        if machine.honest:
            self.fail(machine.name, machine.height, "the node took its own vote for a copy's")

    def committed(self, machine: Machine, committed: Committed) -> None:
        name, certificate = machine.name, committed.certificate
        if name in self._unnoticed:
            self.fail(name, self._unnoticed[name], "the node missed that its vote record is stale")
        record, process = machine.stored_record, machine.process
        if not machine.has_stale_votes or process is None:
            return
        is_own = any(seal.validator == machine.peer_name for seal in certificate.seals)
        is_unknown = certificate.height > (0 if record is None else record.height)
        is_unknown = is_unknown and certificate.height not in self._commit_heights[name]
        if is_own and is_unknown and process.node.engine.replica.phase not in _NON_VOTING_PHASES:
            self._unnoticed[name] = certificate.height


class ExecutedOnce(Invariant):
    """Invariant S8: a transaction is executed at most once."""

    name = "S8"

    def __init__(self) -> None:
        self._heights: dict[bytes, int] = {}
        self._seen: set[bytes] = set()

    def committed(self, machine: Machine, committed: Committed) -> None:
        header = committed.block.header
        if not machine.honest or header.hash in self._seen:
            return
        self._seen.add(header.hash)
        for identifier in committed.transaction_ids:
            height = self._heights.setdefault(identifier, header.height)
            if height != header.height:
                self.fail(
                    machine.name,
                    header.height,
                    f"transaction {_short(identifier)} was already executed at height {height}",
                )
        if len(set(committed.transaction_ids)) != len(committed.transaction_ids):
            self.fail(machine.name, header.height, "the block has a duplicate transaction")


class OnlySigned(Invariant):
    """Every executed transaction was signed, byte for byte, by a simulated client."""

    name = "valid"

    def committed(self, machine: Machine, committed: Committed) -> None:
        if not machine.honest:
            return
        for raw in committed.block.transactions:
            if raw not in self.simulation.consortium.signed:
                height = committed.block.header.height
                self.fail(machine.name, height, "the node executed a forged transaction")


class WithinLimits(Invariant):
    """Invariant S9: queues, vote tables and buffers stay within their limits."""

    name = "S9"

    def sampled(self) -> None:
        for machine in self.simulation.machines.values():
            if machine.process is None or not machine.honest:
                continue
            node = machine.process.node
            for table in node.usage():
                if table.used > table.limit:
                    self.fail(
                        machine.name,
                        node.engine.replica.height,
                        f"{table.name} uses {table.used}, above its limit of {table.limit}",
                    )


class NoHonestPenalties(Invariant):
    """Invariant: no honest node penalizes another, because bans could partition the network."""

    name = "blame"

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        if machine.honest and member not in self.simulation.byzantine:
            height = machine.process.node.engine.replica.height if machine.process else -1
            self.fail(machine.name, height, f"the node penalized honest {member}: {reason}")


class NoDefects(Invariant):
    """Invariant: no transaction raises an unexpected error, which nodes would otherwise hide."""

    name = "defect"

    def sampled(self) -> None:
        for machine in self.simulation.machines.values():
            if machine.process is not None:
                # All simulated nodes share their metrics, so one look is enough.
                (failures,) = machine.process.node.parts.metrics.transaction_failures.collect()
                if failures.samples[0].value:
                    self.fail("", -1, "a transaction raised an unexpected error; see the log")
                return


class AttachmentsStored(Invariant):
    """A node stores a block's attachments before voting, and committed attachments never expire."""

    name = "held"

    def __init__(self) -> None:
        self._checked: set[tuple[str, int, Accepted]] = set()

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        """Checks that the node has the attachments of a block when it first votes for the block."""
        del durable
        if not machine.honest or machine.process is None or record.accepted is None:
            return
        vote = (machine.name, record.height, record.accepted)
        if vote in self._checked:
            return
        self._checked.add(vote)
        block = machine.process.node.engine.replica.block(record.accepted.block_hash)
        if block is None:
            return
        for transaction in map(_transaction, block.transactions):
            for ref in transaction.attachments:
                if machine.index.pairs.get(keyspace.ATTACHMENT + ref.hash) is None:
                    description = (
                        f"the node voted for a block without its attachment {_short(ref.hash)}"
                    )
                    self.fail(machine.name, record.height, description)

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        """Checks that a restarted node has marked the attachments of all its blocks as committed,
        even if a crash lost those marks. Unmarked attachments would expire."""
        del block_hash
        self._check_marked(machine, range(1, height + 1))

    def committed(self, machine: Machine, committed: Committed) -> None:
        """Checks, when a node commits a block, that it has marked the previous block's attachments
        as committed. Unmarked attachments would expire."""
        self._check_marked(machine, [committed.block.header.height - 1])

    def _check_marked(self, machine: Machine, heights: Iterable[int]) -> None:
        if not machine.honest or machine.process is None:
            return
        reader = BlockReader(machine.ledger.pairs)
        waiting = {
            attachment.hash for attachment in machine.process.node.parts.attachments.pending()
        }
        if not waiting:
            return
        for height in heights:
            block, results = reader.block(height), reader.results(height)
            if block is None or results is None:
                continue
            for raw, result in zip(block.transactions, results, strict=True):
                named = {ref.hash for ref in _transaction(raw).attachments} if result.ok else set()
                for attachment in sorted(named & waiting):
                    description = f"attachment {_short(attachment)} is still marked as uncommitted"
                    self.fail(machine.name, height, description)


class NoCopies(Invariant):
    """No block takes an ID or an attachment from a pending transaction. The victim therefore stays
    pending, and the liveness check at the end of a run requires it to commit."""

    name = "owned"

    def committed(self, machine: Machine, committed: Committed) -> None:
        block = committed.block
        if machine.honest and not self.simulation.consortium.copies.isdisjoint(block.transactions):
            description = "a transaction uses an ID or an attachment of another sender"
            self.fail(machine.name, block.header.height, description)


INVARIANTS: Final[tuple[Callable[[], Invariant], ...]] = (
    OneBlockPerHeight,
    PrefixChains,
    EqualEffects,
    NoEquivocation,
    Certified,
    LockedValue,
    PersistBeforeSend,
    ValidatorsOnly,
    OwnVotes,
    ExecutedOnce,
    OnlySigned,
    NoCopies,
    WithinLimits,
    AttachmentsStored,
    NoHonestPenalties,
    NoDefects,
)


def _covers(record: VoteRecord | None, signed: Signed) -> bool:
    """Returns whether the saved vote `record` accounts for the message `signed`, so that a node
    that restarts from this record would not send a conflicting message."""
    message = signed.message
    if record is None or record.height != message.height:
        return False
    if isinstance(message, Commit):
        return record.committed and _matches(record.prepared, message, above=True)
    if record.view > message.view or isinstance(message, Status):
        return True
    if isinstance(message, Prepare):
        return _matches(record.accepted, message)
    held = record.view_change if isinstance(message, ViewChange) else record.proposal
    return held is not None and held.message == message


def _matches(
    vote: Accepted | PreparedCertificate | None, message: Prepare | Commit, *, above: bool = False
) -> bool:
    """Returns whether `vote` has the same view and block as `message`. If `above` is true, any vote
    from a later view also matches."""
    if vote is None:
        return False
    is_same = (vote.view, vote.block_hash) == (message.view, message.block_hash)
    return is_same or (above and vote.view > message.view)


@lru_cache(maxsize=1_024)
def _transaction(raw: bytes) -> Transaction:
    return BODY.decode(SIGNED.decode(raw).body)


def _name(message: Message) -> str:
    return f"a {type(message).__name__} of height {message.height}"


def _short(digest: bytes) -> str:
    return digest.hex()[:8]
