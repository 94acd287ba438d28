"""Imports a chain export into a stopped node, without executing its transactions.

The source is not trusted: the blocks must have certificates, and the state must match the last
block. The store's indexes are rebuilt locally.
"""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from pathlib import Path
from typing import NoReturn

from chain.block import Header
from chain.errors import InvalidMessage
from chain.genesis import GENESIS, Genesis
from ledger.schema.identity import PARAMETERS
from ledger.versions import RULE_SETS
from node.assembly import begin_chain
from node.blocks.chain_file import ChainReader, export_frames
from node.maintenance.certified_blocks import CertifiedBlocks
from node.maintenance.chain_verification import execute_export
from node.maintenance.inspection import unchanged_database
from node.maintenance.stored_rules import check_state, rules_version_in
from node.operator.config import NodeConfig
from node.operator.directory import Directory, describe_invalid
from node.operator.errors import (
    ChainExists,
    DiskFull,
    NewerFile,
    ObsoleteStoreFormat,
    StoreCorrupt,
    VerificationFailed,
    store_error,
)
from node.operator.software import VERSION
from node.process.disk_space import disk_capacity
from storage import keyspace
from storage.blocks import BlockReader
from storage.errors import StoreDamaged, StoreProblem
from storage.formats import check_format
from storage.protocols import KeyValueReader
from storage.unfinished import UnfinishedStore


class ChainImport:
    """Imports a chain into `directory`, resuming any interrupted import. Call `add_blocks`,
    `add_state` and `finish` in this order. Each raises `VerificationFailed` for a bad source."""

    def __init__(self, directory: Directory, config: NodeConfig) -> None:
        """Raises `ChainExists` if `directory` already has a chain."""
        if directory.data_path.exists():
            raise ChainExists(f"{directory.data_path} already exists")
        self._genesis, self._members = directory.genesis(), directory.members()
        self._config, self._directory = config, directory
        self._store = UnfinishedStore(
            directory.data_path,
            partial(begin_chain, genesis=self._genesis),
            "snappy" if config.leveldb_compression == "snappy" else None,
        )
        self._checkpoint = None if self._members is None else self._members.checkpoint
        self._blocks = CertifiedBlocks(self._store, self._genesis, self._checkpoint)

    @property
    def tip(self) -> Header:
        """The header of the last block that has been verified and stored."""
        return self._blocks.tip

    def add_blocks(self, reader: ChainReader, progress: Callable[[int], None]) -> None:
        """Verifies and stores the blocks not yet imported. Calls `progress` with each height.
        Raises `NewerFile` if this software could not continue the chain."""
        reader.check_network(self._genesis)
        if (needed := reader.head.rules_version) > max(RULE_SETS):
            raise NewerFile(
                f"the export needs version {needed} of the rules, which Medlock {VERSION} lacks"
            )
        if self._store.genesis() != GENESIS.encode(self._genesis):
            raise VerificationFailed(f"{self._store.path} belongs to another network")
        if reader.head.height < self.tip.height:
            raise reader.failure(f"the source has only {reader.head.height} blocks")
        for height, entry in reader.blocks():
            if height > self.tip.height:
                try:
                    self._blocks.add(entry)
                except InvalidMessage as error:
                    raise reader.failure(describe_invalid(error)) from None
            progress(height)
        self._check_history()

    def add_state(self, reader: ChainReader, advance: Callable[[int], None]) -> None:
        """Stores the export's state entries, which `finish` verifies later. `advance` is called
        with the number of entries in each page.

        The state's size is not known in advance, so a hostile source could send entries forever.
        Raises `DiskFull` once less than `storage.reserve_bytes` is free.
        """
        for page in reader.state():
            _, free = disk_capacity(self._directory.path, self._config.storage_quota_bytes)
            if free < self._config.storage_reserve_bytes:
                raise DiskFull(
                    f"{reader.place}: the disk has only {free >> 20} MiB free",
                    why="the disk is too small for the state, or the source sends invalid data",
                    fix=f"enlarge the disk or use another source, and delete {self._store.path}",
                )
            self._store.add_state(page)
            advance(len(page))

    def finish(self, rules_version: int, progress: Callable[[int], None]) -> bool:
        """Returns whether the imported state matches the last block's state root. If it does, makes
        the imported store the node's `data/` directory. The state is hashed in 256 parts, and
        `progress` is called with the number of parts done.

        Raises `ObsoleteStoreFormat` if the state matches, but no release of its `rules_version`
        could have written it.
        """
        if not self._store.build_tree(progress):
            return False
        try:
            check_state(self._store.state(), rules_version)
        except ObsoleteStoreFormat:
            self._store.discard()  # No other source of this chain would do better.
            raise
        # The copy can be older than a chain that this node has lost.
        self._directory.mark_recovering()
        self._store.finish()
        return True

    def reject_state(self, rules_version: int, progress: Callable[[int], None]) -> NoReturn:
        """Explains why the imported state does not match the last block, by raising
        `VerificationFailed` for its first incorrect entry.

        Finding that entry requires executing all blocks, so it is not named if this software no
        longer has their rules. `rules_version` is from the export's header, and `progress` is
        called with each height.
        """
        store, genesis, last = self._store, self._genesis, self.tip.height

        def frames() -> Iterator[bytes]:
            exported = export_frames(
                store, genesis, range(1, last + 1), store.state(), rules_version
            )
            for number, frame in enumerate(exported):
                progress(min(number, last))
                yield frame

        if genesis.parameters.rules_version in RULE_SETS:
            execute_export(ChainReader(frames()), genesis, self._checkpoint, store.path)
        raise VerificationFailed(f"the state does not match block {last}")

    def how_to_continue(self) -> str:
        """Returns advice that tells the operator how to resume or restart a failed import."""
        return (
            "run the command again, preferably with another member's node or export; it continues "
            f"after block {self.tip.height}. To start from genesis, delete {self._store.path}"
        )

    def discard_if_empty(self) -> None:
        """Deletes the partly built store, unless it has blocks that another attempt can use."""
        if not self.tip.height and self._store.path.exists():
            self._store.discard()

    def close(self) -> None:
        self._store.close()

    def _check_history(self) -> None:
        """Checks all imported blocks against the directory's checkpoint. This includes blocks from
        an interrupted import, which may have run without it."""
        if self._members is not None:
            checkpoint = self._members.checkpoint
            header = self._store.header(checkpoint.header.height) or self.tip
            try:
                checkpoint.check_history(header, self._store.lineage_steps(header.height))
            except InvalidMessage as error:
                raise VerificationFailed(error.cause) from None


def export_folder(directory: Directory, folder: Path) -> Generator[bytes]:
    """Yields an export of `folder`, a copy of `data/`, without changing it. This reads only the
    blocks and the state, so an import into `directory` replaces a damaged state tree."""
    try:
        with unchanged_database(directory, folder) as pairs:
            yield from _export_database(pairs, directory.genesis())
    except StoreProblem as problem:
        error = store_error(problem, directory.path)
        if isinstance(error, StoreCorrupt):
            error.fix = f"keep {folder}, and import from a member's node, an export or a snapshot"
        raise error from problem


def _export_database(pairs: KeyValueReader, genesis: Genesis) -> Iterator[bytes]:
    store_format = pairs.get(keyspace.FORMAT)
    if store_format is not None:
        check_format(store_format[0])
    tip = pairs.get(keyspace.TIP)
    parameters = pairs.get(keyspace.STATE + PARAMETERS.key())
    if tip is None or parameters is None:
        raise StoreDamaged("store.no_chain", "the folder has no chain")
    if pairs.get(keyspace.GENESIS) != GENESIS.encode(genesis):
        raise VerificationFailed("the folder and the genesis file belong to different networks")
    heights = range(1, int.from_bytes(tip, "big") + 1)
    stored = pairs.scan(keyspace.STATE, keyspace.after_prefix(keyspace.STATE))
    state = ((key.removeprefix(keyspace.STATE), value) for key, value in stored)
    return export_frames(BlockReader(pairs), genesis, heights, state, rules_version_in(parameters))
