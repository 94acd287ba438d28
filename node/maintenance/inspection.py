"""Checks a stopped node's directory for damage, without changing it.

Everything is read in place. Opening a store normally repairs it, so LevelDB's writes are redirected
to a temporary directory, and all other writes are discarded.
"""

import os
import shutil
import tempfile
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chain.errors import InvalidMessage
from consensus.votes import VOTE_RECORD
from ledger.schema.identity import PARAMETERS
from node.blocks.objects import connect, fix_for
from node.maintenance.stored_rules import check_state, rules_version_in
from node.operator.directory import Directory, read_members
from node.operator.errors import OperatorError, store_error
from node.operator.keys import SERVICE_WALLET
from storage.attachments import AttachmentStore
from storage.disk import UnchangedDisk
from storage.errors import AttachmentDamaged, ObjectStoreProblem, StoreDamaged, StoreProblem
from storage.integrity import open_over
from storage.leveldb import LevelKeyValues
from storage.protocols import Store
from storage.votes import StoredVotes, VoteStore

STEPS: Final = 256
"""The number of steps in which progress is reported while checking attachments for damage."""
SCRATCH_BYTES_MIN: Final = 256 << 20
"""The free space needed to put temporary files in a node's directory while checking it."""
LISTED_MAX: Final = 10
"""The maximum number of damaged attachments that a report lists."""


@dataclass(frozen=True, slots=True)
class Part:
    """The result of checking one part of a node's directory. `problem` is None if intact."""

    name: str
    found: dict[str, Any]
    problem: str | None
    fix: str = ""


def inspect_directory(
    directory: Directory, progress: Callable[[int], None], *, deep: bool = False
) -> list[Part]:
    """Checks the chain, vote record, checkpoint and attachments. With `deep`, also reads the whole
    of both databases, the keys and the contents of the attachments, and calls `progress` with the
    number of steps done, out of `STEPS`."""
    directory.genesis()  # Without it, nothing can be judged.
    chain = _chain(directory, deep=deep)
    attachments = _attachments(directory, progress, deep=deep)
    found, warnings = attachments.found, []
    if chain.problem is None and found.get("height", 0) > chain.found.get("height", 0):
        warnings.append(
            "attachments/ has content of blocks that data/ lacks, which no erasure reaches. If "
            "those blocks are lost, move DIR/attachments away and start the node. Keep that copy "
            "until the node has fetched all content, and you have recovered the records you need."
        )
    if "unnamed_objects" in found:
        warnings.append(
            "No known block refers to the unnamed objects, so no erasure reaches them. If the node "
            "has caught up, delete them from the object store once their records are recovered."
        )
    if warnings:
        found["warning"] = " ".join(warnings)
    parts = [chain, _votes(directory)]
    if directory.members_path.exists():
        parts.append(_checkpoint(directory))
    if deep and directory.has_node():
        parts.append(_keys(directory))
    return [*parts, attachments]


def _checkpoint(directory: Directory) -> Part:
    try:
        saved = read_members(directory.members_path, directory.genesis())
    except OperatorError as error:
        return Part("checkpoint", {}, error.cause, error.fix)
    return Part("checkpoint", {"height": saved.checkpoint.header.height}, None)


def _keys(directory: Directory) -> Part:
    """Decrypts the keys that the node needs to start, which also authenticates their files."""
    config = directory.load_config({}, os.environ).config
    if not directory.has_passphrase(config):
        return Part("keys", {"contents": "not read, because the passphrase file is missing"}, None)
    try:
        directory.load_keys(config)
        if (directory.keys_path / SERVICE_WALLET).exists():
            directory.load_wallet(config)
    except OperatorError as error:
        return Part("keys", {}, error.cause, error.fix)
    return Part("keys", {}, None)


@contextmanager
def unchanged_database(
    directory: Directory, path: Path, *, deep: bool = False, prefix: str = "medlock-inspect-"
) -> Iterator[LevelKeyValues]:
    """Opens the database at `path` without changing it, in a temporary directory whose name starts
    with `prefix`. With `deep`, first reads all of it. Raises `StoreProblem`."""
    # LevelDB may start a compaction, which can be too large for a temporary directory in memory.
    has_room = shutil.disk_usage(directory.path).free >= SCRATCH_BYTES_MIN
    parent = directory.path if has_room and os.access(directory.path, os.W_OK) else None
    with (
        tempfile.TemporaryDirectory(prefix=prefix, dir=parent) as scratch,
        closing(LevelKeyValues.open_unchanged(path, Path(scratch))) as pairs,
    ):
        if deep:
            # LevelDB verifies a checksum only when it reads that part of a table.
            deque(pairs.scan(b"", None), maxlen=0)
        yield pairs


@contextmanager
def unchanged_store(directory: Directory, *, deep: bool = False) -> Iterator[Store]:
    """Opens a stopped node's blocks and state without changing them. Raises `StoreProblem`."""
    path, genesis = directory.data_path, directory.genesis()
    with (
        unchanged_database(directory, path, deep=deep) as pairs,
        closing(open_over(pairs, path, genesis.hash, UnchangedDisk())) as store,
    ):
        yield store


@contextmanager
def unchanged_attachments(directory: Directory, *, deep: bool = False) -> Iterator[AttachmentStore]:
    """Opens a stopped node's attachments without changing them. Raises `StoreProblem`."""
    path = directory.attachments_path
    with (
        unchanged_database(directory, path / "index", deep=deep) as pairs,
        closing(AttachmentStore.open(path, lambda: 0, disk=UnchangedDisk(), pairs=pairs)) as opened,
    ):
        yield opened


def unchanged_votes(directory: Directory) -> StoredVotes:
    """Reads a stopped node's vote record without changing it."""
    with closing(VoteStore(directory.votes_path, UnchangedDisk())) as votes:
        return votes.load()


def _chain(directory: Directory, *, deep: bool) -> Part:
    if not directory.data_path.exists():
        return Part("chain", {}, None, "the node has not run yet")
    try:
        with unchanged_store(directory, deep=deep) as store:
            tip = store.tip()
            assert tip is not None, "the store has no genesis block"
            changes = store.lineage(tip.header.height + 1)
            if deep:
                version = rules_version_in(store.state.get(PARAMETERS.key()) or b"")
                check_state(store.state.scan(b""), version)
    except StoreProblem as problem:
        return _damaged("chain", {}, problem, directory)
    except OperatorError as error:
        return Part("chain", {}, error.cause, error.fix)
    found = {
        "chain_id": tip.header.chain_id,
        "height": tip.header.height,
        "block_hash": tip.header.hash.hex(),
        "state_root": tip.header.state_root.hex(),
        "timestamp_ms": tip.header.timestamp_ms,
        "proposer": tip.header.proposer,
        "validator_changes": changes,
    }
    return Part("chain", found, None)


def _votes(directory: Directory) -> Part:
    stored = unchanged_votes(directory)
    if stored.condition != "ok":
        return Part(
            "votes",
            {"condition": stored.condition},
            f"the vote record is {stored.condition}",
            "the node abstains from voting until it is past every height at which it may have "
            "voted",
        )
    found: dict[str, Any] = {"condition": "ok", "blocks": len(stored.blocks)}
    if stored.record is not None:
        try:
            record = VOTE_RECORD.decode(stored.record)
        except InvalidMessage as error:
            return Part("votes", found, f"cannot decode the vote record: {error.code}")
        found |= {"height": record.height, "view": record.view, "committed": record.committed}
    return Part("votes", found, None)


def _damaged(name: str, found: dict[str, Any], problem: StoreProblem, directory: Directory) -> Part:
    explained = store_error(problem, directory.path)
    return Part(name, found, explained.cause, explained.fix)


def _attachments(directory: Directory, progress: Callable[[int], None], *, deep: bool) -> Part:
    source = directory.attachments_path
    sizes = [path.stat().st_size for path in source.rglob("*") if path.is_file()]
    found: dict[str, Any] = {"files": len(sizes), "bytes": sum(sizes)}
    if not sizes:
        return Part("attachments", found, None, "the node has not run yet")
    try:
        with unchanged_attachments(directory, deep=deep) as attachments:
            found["height"] = attachments.position.height
            missing = found["missing"] = attachments.missing
            found["contents"] = "hashed" if deep else "not read; use --deep to hash them"
            if deep and (unnamed := _open_objects(directory, attachments)):
                found["unnamed_objects"] = unnamed
            if deep and (damaged := _damaged_contents(attachments, progress)):
                found["damaged"] = damaged[:LISTED_MAX]
                what = f"{len(damaged)} attachments do not match their hashes"
                raise StoreDamaged("attachments.damaged", what)
    except StoreProblem as problem:
        return _damaged("attachments", found, problem, directory)
    except ObjectStoreProblem as problem:
        found["contents"] = "not all read"
        return Part(
            "attachments", found, f"cannot read the objects: {problem.cause}", fix_for(problem)
        )
    if missing:
        problem_text = f"{missing} attachments referenced by blocks are missing"
        return Part(
            "attachments", found, problem_text, "start the node to fetch them from its peers"
        )
    return Part("attachments", found, None)


def _open_objects(directory: Directory, attachments: AttachmentStore) -> list[str]:
    """Lets the attachment store `attachments` read from the node's object store, if there is one.
    Returns the hex hashes of the objects there that are not committed attachments."""
    if not (directory.objects_path.exists() or any(attachments.moved())):
        return []
    config = directory.load_config({}, os.environ).config
    if (objects := connect(directory, config, directory.card().id)) is None:
        return []
    objects.check()
    attachments.read_object = objects.read
    return [digest.hex() for digest, _ in objects.listing() if not attachments.committed([digest])]


def _damaged_contents(attachments: AttachmentStore, progress: Callable[[int], None]) -> list[str]:
    """Reads every attachment, and returns the hashes of those whose content is damaged."""
    damaged = []
    for digest in attachments.stored():
        progress(digest[0])
        try:
            deque(attachments.stream(digest), maxlen=0)
        except AttachmentDamaged:
            damaged.append(digest.hex())
    return damaged
