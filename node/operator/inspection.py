"""Checks a stopped node's directory for damage, without changing it.

LevelDB repairs a database when it opens it, so only copies are opened. Table files are immutable,
so they are hard-linked instead of copied where the file system allows.
"""

import os
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chain.errors import InvalidMessage
from chain.genesis import Genesis
from consensus.votes import VOTE_RECORD
from node.operator.directory import Directory
from node.operator.errors import store_error
from storage.attachments import AttachmentStore
from storage.errors import StoreProblem
from storage.integrity import mark_path, open_store
from storage.votes import VoteStore

TABLE_SUFFIXES: Final = (".ldb", ".sst")


@dataclass(frozen=True, slots=True)
class Part:
    """The result of checking the chain, votes or attachments. `problem` is None if all is
    intact."""

    name: str
    found: dict[str, Any]
    problem: str | None
    fix: str = ""


def inspect_directory(directory: Directory, progress: Callable[[int], None]) -> list[Part]:
    """Checks the chain, vote record and attachments. `progress` gets the number of checks done."""
    genesis = directory.genesis()
    checks: tuple[Callable[[Directory, Genesis, Path], Part], ...] = (_chain, _votes, _attachments)
    parts = []
    for index, check in enumerate(checks):
        with tempfile.TemporaryDirectory(prefix="medlock-inspect-") as scratch:
            parts.append(check(directory, genesis, Path(scratch)))
        progress(index + 1)
    return parts


def _chain(directory: Directory, genesis: Genesis, scratch: Path) -> Part:
    if not directory.data_path.exists():
        return Part("chain", {}, None, "the node has not run yet")
    copy = scratch / directory.data_path.name
    _mirror(directory.data_path, copy)
    if (mark := mark_path(directory.data_path)).exists():
        shutil.copyfile(mark, mark_path(copy))
    try:
        store = open_store(copy, genesis.hash, use_digests=False)
    except StoreProblem as problem:
        return _damaged("chain", {}, problem, directory)
    try:
        tip = store.tip()
        assert tip is not None, "the store has no genesis block"
        found = {
            "chain_id": tip.header.chain_id,
            "height": tip.header.height,
            "block_hash": tip.header.hash.hex(),
            "state_root": tip.header.state_root.hex(),
            "timestamp_ms": tip.header.timestamp_ms,
            "proposer": tip.header.proposer,
            "validator_changes": store.lineage(tip.header.height + 1),
        }
        return Part("chain", found, None)
    finally:
        store.close()


def _votes(directory: Directory, _: Genesis, scratch: Path) -> Part:
    copy = scratch / "votes"
    if directory.votes_path.exists():
        _mirror(directory.votes_path, copy)
    votes = VoteStore(copy)
    try:
        stored = votes.load()
    finally:
        votes.close()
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


def _attachments(directory: Directory, _: Genesis, scratch: Path) -> Part:
    source = directory.attachments_path
    sizes = [each.stat().st_size for each in source.rglob("*") if each.is_file()]
    found: dict[str, Any] = {"files": len(sizes), "bytes": sum(sizes)}
    if not sizes:
        return Part("attachments", found, None, "the node has not run yet")
    copy = scratch / "attachments"
    _mirror(source, copy)
    try:
        attachments = AttachmentStore.open(copy, lambda: 0)
    except StoreProblem as problem:
        return _damaged("attachments", found, problem, directory)
    missing = found["missing"] = attachments.missing
    attachments.close()
    if missing:
        problem_text = f"{missing} attachments referenced by blocks are missing"
        return Part(
            "attachments", found, problem_text, "start the node to fetch them from its peers"
        )
    return Part("attachments", found, None)


def _mirror(source: Path, copy: Path) -> None:
    """Makes a working copy of `source`, hard-linking the immutable files."""
    shutil.copytree(source, copy, copy_function=_link_or_copy)


def _link_or_copy(source: str, target: str) -> str:
    if source.endswith(TABLE_SUFFIXES):
        try:
            os.link(source, target)
        except OSError:
            pass
        else:
            return target
    return shutil.copy2(source, target)
