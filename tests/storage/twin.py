"""A state tree on a simulated disk, and a naive model to compare it with."""

from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path

from simulator.runtime.disk import MachineDisk, SimulatedDisk
from simulator.runtime.keyvalues import MachineKeyValues, Tables
from simulator.runtime.power_loss import Power
from storage import keyspace
from storage.segments import Segments
from storage.state import StagedTree, StateTree

DATA = Path("/node/data")


def root_by_definition(pairs: list[bytes], depth: int = 0) -> bytes:
    """Computes the root from scratch, as `chain.state_proof` defines it."""
    if len(pairs) <= 128:
        return sha256(b"\0" + b"".join(sorted(pairs))).digest()
    groups: list[list[bytes]] = [[] for _ in range(16)]
    for pair in pairs:
        groups[int(pair.hex()[depth], 16)].append(pair)
    return sha256(b"\1" + b"".join(root_by_definition(each, depth + 1) for each in groups)).digest()


class Twin:
    """Commits blocks to a tree as a store would, and keeps the entries in a dict."""

    def __init__(self, journal_changes: int) -> None:
        self.journal_changes = journal_changes
        self.device = SimulatedDisk()
        self.tables = Tables(self.device.faults)
        self.model: dict[bytes, bytes] = {}
        self.start()

    def start(self, *, quick: bool = False) -> None:
        """Opens the tree again, and reads all of it unless `quick` is set."""
        self.power = Power(lambda: None)
        self.disk = MachineDisk(self.device, self.power)
        self.pairs = MachineKeyValues(self.tables, self.power)
        self.tree = StateTree(self.pairs, Segments(self.disk, DATA), self.journal_changes)
        self.height = int.from_bytes(self.pairs.get(keyspace.TIP) or b"", "big")
        assert quick or sum(map(len, self.tree.buckets())) == 64 * self.tree.entries

    def commit(self, staged: StagedTree) -> None:
        step = self.tree.step(self.height + 1, staged)
        self.pairs.write_batch([*step.batch, (keyspace.TIP, (self.height + 1).to_bytes(8, "big"))])
        self.tree.apply(staged, step)
        self.height += 1

    def write(self, writes: Mapping[bytes, bytes | None]) -> None:
        self.commit(self.tree.stage(writes))
        merged = {**self.model, **writes}
        self.model = {key: value for key, value in merged.items() if value is not None}

    def expected_root(self) -> bytes:
        entries = self.model.items()
        return root_by_definition([sha256(k).digest() + sha256(v).digest() for k, v in entries])

    def files(self) -> dict[str, bytearray]:
        """Returns each segment's content, which the caller may damage."""
        return {name: self.device.file(DATA / name).content for name in self.disk.names(DATA)}
