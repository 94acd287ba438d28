"""A simulated machine and the production node that runs on it.

`Machine` has what survives a restart: software, keys, disk, databases and clock. `NodeProcess` has
what lasts from one start to the next stop or crash.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Final, Literal, NamedTuple

from chain.block import ZERO_HASH, Block
from chain.certificate import Certificate
from chain.genesis import Genesis
from chain.keys import Domain, SigningKey
from chain.peers import node_name, replica_of
from client.genesis_file import MemberList
from consensus.messages import MESSAGE, Message
from consensus.votes import VOTE_RECORD, VoteRecord
from ledger.schema.identity import VALIDATOR_SET
from node.assembly import assemble, begin_chain
from node.blocks.mempool import Mempool, MempoolLimits
from node.health.metrics import Metrics
from node.member import MemberNode
from node.node_backend import NodeBackend
from node.operator.directory import check_extends
from node.operator.software import installed_software
from node.parts import Parts
from node.process.peer_events import PeerEvents
from node.supply.memory_host import MemoryHost
from simulator.runtime.clocks import InlineWorkers, MachineClock
from simulator.runtime.disk import Files, Loss, MachineDisk, SimulatedDisk
from simulator.runtime.keyvalues import Batch, MachineKeyValues, Tables
from simulator.runtime.loop import OWNER, Owner, VirtualLoop
from simulator.runtime.mesh import MachineMesh
from simulator.runtime.network import Endpoint, Network
from simulator.runtime.power_loss import Power, PowerCut
from simulator.runtime.processor import Processor
from storage import keyspace
from storage.attachments import AttachmentStore
from storage.blocks import BlockReader
from storage.errors import StoreProblem
from storage.integrity import create_over, mark_path, open_over
from storage.keyspace import at_height
from storage.marks import HighWaterMark
from storage.protocols import Store
from storage.votes import StoredVotes, VoteStore

OldVotes = Literal["kept", "slots", "image", "forgotten"]
"""How much of the vote record is rolled back when a backup is restored.

- `kept`: nothing.
- `slots`: everything except the high-water mark, which lets the node detect the rollback. If the
  mark is no newer than the backup, this is the same as `image`.
- `image`: everything. The node cannot detect this, and so counts as Byzantine.
- `forgotten`: everything, but the operator runs `medlock votes forget`, so the node stays honest.
"""
ROOT: Final = Path("/node")
VOTES: Final = ROOT / "votes"
DATA: Final = ROOT / "data"
ATTACHMENTS: Final = ROOT / "attachments"
JOURNAL_CHANGES: Final = 32
"""The state tree is saved after this many changes, so that even a short run saves it often."""
LOG_HALF_BYTES: Final = 48 << 10
"""The size of each of the vote log's two copies. It is small, so that short runs fill the log."""
MEMPOOL: Final = MempoolLimits(bytes_max=1 << 20, transactions_max=2_000)
_NODE_SPECIFIC_KEYS: Final = (keyspace.CERTIFICATE, keyspace.JOURNAL, keyspace.SAVED_TREE)
"""Database key prefixes whose values may differ between honest nodes, such as certificates."""
_VALIDATORS: Final = keyspace.STATE + VALIDATOR_SET.key()
_VOTE_FILES: Final = tuple(VOTES / name for name in ("slot-0", "slot-1", "log"))
_UNREPORTED_DOMAINS: Final = {Domain.STATUS, Domain.READINESS}
_NEVER_MS: Final = 1 << 62


class Committed(NamedTuple):
    """A block that became durable at a node.

    `batch` has all its writes, and `effects` is a digest of those that must match on every node.
    `validators` is the encoded validator set of the next height, if the block changed it.
    """

    block: Block
    certificate: Certificate
    effects: bytes
    transaction_ids: Sequence[bytes]
    validators: bytes | None = None
    batch: Sequence[tuple[bytes, bytes | None]] = ()

    def written(self, prefix: bytes) -> list[bytes]:
        """Returns the state values that the block wrote under keys starting with `prefix`."""
        prefix = keyspace.STATE + prefix
        return [value for key, value in self.batch if key.startswith(prefix) and value is not None]


class Keyring:
    """A member's consensus keys: the active one and, during a rotation, the next one."""

    def __init__(self, name: str) -> None:
        # Not cached, because a simulation may have replaced the signature scheme.
        self.held: tuple[SigningKey, ...] = (SigningKey(name.encode().ljust(32, b".")),)
        self._name = name
        self._made = 1

    @property
    def newest(self) -> SigningKey:
        """The member's latest consensus key, which may not be registered on the ledger yet."""
        return self.held[-1]

    def of(self, public_key: bytes | None) -> SigningKey:
        """Returns the private key for `public_key`, falling back to the member's oldest one."""
        return next((key for key in self.held if key.public == public_key), self.held[0])

    def make_next(self, in_use: bytes | None) -> SigningKey:
        """Generates a new key, and discards all old ones except that with public key `in_use`."""
        self._made += 1
        fresh = SigningKey(f"{self._name}{self._made}".encode().ljust(32, b"."))
        self.held = (self.of(in_use), fresh)
        return fresh


class MachineListener:
    """Receives a simulated machine's events, such as signing a vote or committing a block. The
    simulator's `Observer` class documents the methods of the same names."""

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None: ...

    def signed(self, machine: Machine, message: Message) -> None: ...

    def committed(self, machine: Machine, committed: Committed) -> None: ...

    def contradicted(self, machine: Machine) -> None: ...

    def cut(self, machine: Machine) -> None:
        """Called when a crash scheduled with `Power.crash_after` cuts the machine's power."""


class _WatchedVotes(VoteStore):
    """The production vote store, extended to report each completed save."""

    def __init__(self, machine: Machine, disk: MachineDisk, listener: MachineListener) -> None:
        super().__init__(VOTES, disk, machine.log_half_bytes)
        self._machine = machine
        self._listener = listener

    def load(self) -> StoredVotes:
        stored = super().load()
        record = stored.record
        self._machine.stored_record = VOTE_RECORD.decode(record) if record is not None else None
        return stored

    def save(
        self, record: bytes, blocks: Mapping[bytes, bytes], keep: Collection[bytes] = ()
    ) -> None:
        super().save(record, blocks, keep)
        durable = all(map(self._machine.device.is_durable, _VOTE_FILES))
        self._listener.persisted(self._machine, VOTE_RECORD.decode(record), durable=durable)

    def distrust(self) -> None:
        super().distrust()
        self._listener.contradicted(self._machine)


class _WatchedKey(SigningKey):
    """A signing key that reports the consensus messages it signs."""

    __slots__ = ("_listener", "_machine")

    def __init__(self, machine: Machine, key: SigningKey, listener: MachineListener) -> None:
        super().__init__(key.seed)
        self._machine = machine
        self._listener = listener

    def sign(self, genesis_hash: bytes, domain: Domain, canonical: bytes) -> bytes:
        signature = super().sign(genesis_hash, domain, canonical)
        if domain not in _UNREPORTED_DOMAINS:
            self._listener.signed(self._machine, MESSAGE.decode(canonical))
        return signature


class NodeProcess:
    """A node's process from one start to the next stop, with the state that a restart loses."""

    def __init__(self, machine: Machine, network: Network, cut: Callable[[], None]) -> None:
        self.power = Power(cut)
        self.owner = Owner(machine.name)
        self.context: Context = copy_context()
        self.context.run(OWNER.set, self.owner)
        self.events = PeerEvents()
        self.processor = Processor(
            machine.loop,
            self.owner,
            self.context,
            lambda: network.conditions.work_ms_per_mb * machine.slowness,
        )
        self.endpoint = Endpoint(
            machine.name,
            machine.peer_name,
            self.events,
            self.context,
            self.power,
            machine.clock.wall_ms,
            self.processor,
            release=machine.release,
        )
        self.mesh = MachineMesh(network, self.endpoint, machine.members)
        self.node: MemberNode
        self.backend: NodeBackend
        self.store: Store
        self.tasks: list[asyncio.Task[None]] = []
        self.held: tuple[bytes, ...] = tuple(key.public for key in machine.keyring.held)
        """The public consensus keys that the node loaded at startup."""
        self.sent_signatures: set[bytes] = set()
        """The signatures of the messages that this process has authored and sent."""

    @property
    def alive(self) -> bool:
        return self.power.on


class Machine:
    """A member's simulated machine. `name` equals `member`, except for a twin such as `a2`
    and a replica such as `a/1`."""

    def __init__(
        self,
        name: str,
        member: str,
        *,
        genesis: Genesis,
        keyring: Keyring,
        loop: VirtualLoop,
        rng: Random,
        listener: MachineListener,
    ) -> None:
        self.name = name
        self.member = member
        self.replica = replica_of(name)
        self.peer_name = node_name(member, self.replica)
        """The name by which other nodes know this one. A twin has that of the original."""
        self.genesis = genesis
        self.members = genesis.validators.members
        self.keyring = keyring
        self.release = installed_software()
        """The installed software version, which changes only while the node is stopped."""
        self.later_members: MemberList | None = None
        """The member list and checkpoint that the node loads at its next start."""
        self.clock = MachineClock(loop)
        self.device = SimulatedDisk()
        self.ledger = Tables(self.device.faults)
        self.index = Tables(self.device.faults)
        self.view_host = MemoryHost()
        """The supply view. It survives a wipe or restore, after which the node must rebuild it."""
        self.slowness = 1.0
        self.honest = True
        self.data_lost = False
        """Whether data was damaged or deleted, so that the chain may be shorter than before."""
        self.votes_lost = False
        """Whether the vote record was damaged, deleted or rolled back."""
        self.has_stale_votes = False
        """Whether the entire vote record was rolled back, which the node cannot detect locally."""
        self.ignores_own_votes = False
        """Whether the node keeps voting after it sees that another machine votes with its key."""
        self.damaged = False
        """Whether synced data was ever damaged, deleted or replaced."""
        self.failed_to_start = False
        self.outdated = False
        """Whether the node stopped or failed to start because the chain needs newer software."""
        self.process: NodeProcess | None = None
        self.stored_record: VoteRecord | None = None
        """The vote record that the node loaded at its last start."""
        self.log_half_bytes = LOG_HALF_BYTES
        self._backup: tuple[Files, Tables, Tables] | None = None
        self.loop = loop
        self._rng = rng
        self._listener = listener
        self._initialize()

    def _initialize(self) -> None:
        """Creates an empty vote record, as `medlock init` does."""
        self.device.make_directory(ROOT)
        self.vote_store(self.device).create()

    def vote_store(self, device: SimulatedDisk) -> VoteStore:
        """Opens the vote record's store on the simulated disk `device`, without a running node."""
        return VoteStore(VOTES, MachineDisk(device, Power(_never)), self.log_half_bytes)

    def stopped_store(self) -> Store:
        """Opens the ledger store without a running node, as an operator's command does."""
        power = Power(_never)
        return self._open_store(power, MachineDisk(self.device, power))

    def save_members(self, members: MemberList) -> None:
        """Replaces the member list and checkpoint, like `Directory.save_members`."""
        if self.later_members is not None:
            check_extends(members.checkpoint, self.later_members.checkpoint)
        self.later_members = members

    def boot(self, network: Network, metrics: Metrics) -> NodeProcess:
        """Opens the stores and assembles a node, as the daemon does.

        Raises `StoreProblem`, `OSError` or `OperatorError` if the node refuses to start, and
        `PowerCut` if a scheduled crash occurs during startup.
        """
        process = self.process = NodeProcess(self, network, partial(self._listener.cut, self))
        process.context.run(self._assemble, process, metrics)
        return process

    def _assemble(self, process: NodeProcess, metrics: Metrics) -> None:
        disk = MachineDisk(self.device, process.power)
        votes = _WatchedVotes(self, disk, self._listener)
        process.store = self._open_store(process.power, disk)
        attachments = self._open_attachments(process.power, disk)
        workers, api_workers = (
            InlineWorkers(process.power, self._rng, lambda: self.slowness, process.processor)
            for _ in range(2)
        )
        parts = Parts(
            self.member,
            self.genesis,
            process.store,
            attachments,
            process.mesh,
            Mempool(MEMPOOL),
            self.clock,
            workers,
            api_workers,
            metrics,
            later_members=self.later_members,
            save_members=self.save_members,
            software=self.release,
            view_host=self.view_host,
            replica=self.replica,
        )
        process.endpoint.slowness = self.slowness
        held = () if self.replica else self.keyring.held
        keys = tuple(_WatchedKey(self, key, self._listener) for key in held)
        process.node = process.events.node = assemble(parts, keys, votes)
        if self.ignores_own_votes:
            process.node.engine.replica.unrecorded_ms = _NEVER_MS
        process.backend = NodeBackend(process.node)

    def _open_store(self, power: Power, disk: MachineDisk) -> Store:
        pairs = MachineKeyValues(self.ledger, power, self._written)
        if self.ledger.pairs.get(keyspace.FORMAT) is None and not self._has_keys():
            self.data_lost = self.data_lost or disk.exists(mark_path(DATA))
            begin_chain(
                create_over(
                    pairs,
                    DATA,
                    disk,
                    journal_changes=JOURNAL_CHANGES,
                ),
                self.genesis,
            )
        return open_over(pairs, DATA, self.genesis.hash, disk, journal_changes=JOURNAL_CHANGES)

    def _has_keys(self) -> bool:
        """Returns whether the ledger database has any entries, which tells a damaged database from
        one that was never initialized."""
        return next(iter(self.ledger.pairs.scan(b"", None)), None) is not None

    def _open_attachments(self, power: Power, disk: MachineDisk) -> AttachmentStore:
        pairs = MachineKeyValues(self.index, power)
        if not disk.names(ATTACHMENTS):
            AttachmentStore.create(ATTACHMENTS, self.clock.wall_ms, disk=disk, pairs=pairs).close()
        return AttachmentStore.open(ATTACHMENTS, self.clock.wall_ms, disk=disk, pairs=pairs)

    def _written(self, batch: Batch) -> None:
        """Tells the listener that a block was committed, if the database `batch` advances the
        tip."""
        key, tip = batch[-1]
        if key != keyspace.TIP or tip is None or not int.from_bytes(tip, "big"):
            return
        height = int.from_bytes(tip, "big")
        reader = BlockReader(self.ledger.pairs)
        block, certificate = reader.block(height), reader.certificate(height)
        assert block is not None, "the block that was just written is missing"
        assert certificate is not None, "the block that was just written is missing"
        effects, validators = sha256(), None
        for name, value in batch:
            if not name.startswith(_NODE_SPECIFIC_KEYS):
                effects.update(name + b"\0" + (value or b"\0"))
            if name == _VALIDATORS:
                validators = value
        ids = reader.transaction_ids(height)
        self._listener.committed(
            self, Committed(block, certificate, effects.digest(), ids, validators, batch)
        )

    def lose_power(self, loss: Loss) -> int:
        """Simulates a power loss, in which unsynced writes are `kept`, `lost` or `torn` according
        to `loss`. Returns the count of half-written files."""
        self.ledger.lose_power(loss, self._rng)
        self.index.lose_power(loss, self._rng)
        if loss == "torn":
            self.view_host = MemoryHost()  # The view is not synced, so this is the worst case.
        return self.device.lose_power(loss, self._rng)

    def wipe_data(self) -> None:
        """Deletes the chain, state and attachments, but keeps the vote record."""
        self.data_lost = self.damaged = True
        self.ledger = Tables(self.device.faults)
        self.index = Tables(self.device.faults)
        self.device.wipe(DATA)
        self.device.wipe(ATTACHMENTS)
        self.device.remove(mark_path(DATA))

    def wipe_votes(self) -> None:
        self.votes_lost = self.damaged = True
        self.device.wipe(VOTES)

    def back_up(self) -> None:
        """Saves a copy of all durable data for `restore_backup`."""
        self._backup = (self.device.copy(ROOT), self.ledger.copy(), self.index.copy())

    @property
    def has_backup(self) -> bool:
        return self._backup is not None

    def restore_backup(self, votes: OldVotes) -> None:
        """Reverts the machine's disk to the copy that `back_up` saved. `votes` says how much of the
        vote record reverts with it (see `OldVotes`)."""
        assert self._backup is not None, "there is no backup to restore"
        files, ledger, index = self._backup
        self.ledger, self.index = ledger.copy(), index.copy()
        self.data_lost = self.damaged = True
        votes_now = self.device.copy(VOTES)
        self.device.restore(ROOT, files)
        if votes == "kept":
            self.device.restore(VOTES, votes_now)
            return
        self.votes_lost = True
        if votes == "forgotten":
            self.vote_store(self.device).forget()
            return
        # A mark that a power loss set back to the backup or further cannot reveal anything.
        if votes == "image" or self._marked(votes_now, load=False) <= self._marked(
            files, load=True
        ):
            self.honest, self.has_stale_votes = False, True
            return
        for path, names in self.device.copy(VOTES).items():
            marks = {name: file for name, file in votes_now.get(path, {}).items() if name == "mark"}
            self.device.restore(Path(path), {path: names | marks})

    def _marked(self, files: Files, *, load: bool) -> float:
        """Returns the high-water mark of the vote store in `files`, as a number that grows with
        each saved vote. A node uses the mark to detect that its vote record was rolled back.

        `load` is set for a backup: loading its vote store advances the mark to the last saved vote.
        An unreadable mark gives minus infinity for a backup, and infinity otherwise. Either way the
        backup compares as older, which is right because a node also detects damage.
        """
        device = SimulatedDisk()
        device.restore(ROOT, files)
        if not load or self.vote_store(device).load().condition == "ok":
            with suppress(StoreProblem):
                return HighWaterMark(MachineDisk(device, Power(_never)), VOTES / "mark").mark.number
        return -math.inf if load else math.inf

    def rot(self) -> str:
        """Corrupts the vote record or the ledger database, and returns text that says which."""
        self.data_lost = self.votes_lost = self.damaged = True
        files = self.device.files_below(VOTES)
        draw = self._rng.random()
        if files and draw < 0.5:
            self._rng.choice(files).flip(self._rng.randrange(1 << 20))
            return "in the vote record"
        keys = [key for key, _ in self.ledger.pairs.scan(b"", None)]
        if self.process is None and keyspace.FORMAT in keys:
            keys = [keyspace.FORMAT]  # A start reads so few keys that it would miss a random one.
        if keys:
            self.ledger.corrupted.add(self._rng.choice(keys))
        return "in the ledger's database"

    @property
    def is_sound(self) -> bool:
        """Whether the machine's synced data is undamaged, in which case its node must be able to
        start."""
        return not (self.damaged or self.ledger.corrupted)

    @property
    def is_before_checkpoint(self) -> bool:
        """Whether the node must fetch blocks up to its checkpoint before it can vote."""
        saved = self.later_members
        return saved is not None and self.height < saved.checkpoint.header.height

    @property
    def height(self) -> int:
        """The height of the durable tip."""
        return int.from_bytes(self.ledger.pairs.get(keyspace.TIP) or b"", "big")

    @property
    def tip(self) -> tuple[int, bytes]:
        """The height and hash of the durable tip."""
        height = self.height
        header = self.ledger.pairs.get(at_height(keyspace.HEADER, height))
        return (height, sha256(header).digest()) if header is not None else (0, ZERO_HASH)


def _never() -> None:
    """The crash callback for disk access outside a node process, where no crash is scheduled."""
    raise PowerCut
