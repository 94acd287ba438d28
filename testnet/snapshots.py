"""Saves copies of a stopped test network's directory, and puts them back.

All nodes go back together, with their vote records, so none of them can vote twice.
"""

import re
import shutil
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

from node.operator.errors import AlreadyExists, InvalidArgument
from testnet import faults
from testnet.processes import OWNER_PIPE
from testnet.state import STATE_FILE, Testnet, load_testnet, save_testnet

FOLDER: Final = "snapshots"
_LOGS: Final = "log"
_OUTSIDE: Final = (FOLDER, OWNER_PIPE, faults.STATE_FILE, faults.HISTORY_FILE)
"""What belongs to the present. The nodes' logs stay too, so that a timeline has no gap."""
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_UNFINISHED: Final = ".unfinished"


def names(testnet: Testnet) -> list[str]:
    folders = (testnet.path / FOLDER).glob("*")
    return sorted(folder.name for folder in folders if _NAME.fullmatch(folder.name))


def unused_name(testnet: Testnet) -> str:
    taken = names(testnet)
    candidates = (f"snapshot-{number}" for number in count(1))
    return next(name for name in candidates if name not in taken)


def check_new(testnet: Testnet, name: str) -> None:
    """Raises `OperatorError` unless a snapshot `name` can be saved, and would be complete."""
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"{name!r} cannot be the name of a snapshot",
            fix="use up to 64 letters, digits, dots, hyphens and underscores, as in loaded-1",
        )
    if name in names(testnet):
        raise AlreadyExists(
            f"there is already a snapshot named {name}",
            why="replacing it would lose the state that it has saved",
            fix=f"choose another name, or delete {testnet.path / FOLDER / name}",
        )
    for node in testnet.nodes:
        config = testnet.directory(node.name).load_config({}, {}).config
        if config.gateway_database is not None or config.storage_objects is not None:
            raise InvalidArgument(
                f"{node.name} keeps data in PostgreSQL or an object store",
                why="a snapshot has only the network's directory, so that data would not go back",
                fix="use a network without gateway.database and storage.objects",
            )


def check_known(testnet: Testnet, name: str) -> None:
    """Raises `InvalidArgument` unless there is a snapshot `name`."""
    known = names(testnet)
    if name not in known:
        fix = f"use one of {', '.join(known)}" if known else "take a snapshot first"
        raise InvalidArgument(f"there is no snapshot named {name!r}", fix=fix)


def save(testnet: Testnet, name: str) -> None:
    """Copies the directory of the stopped `testnet`."""
    unfinished = testnet.path / FOLDER / _UNFINISHED
    if unfinished.exists():
        shutil.rmtree(unfinished)
    left_out = {testnet.path / name for name in _OUTSIDE}
    left_out |= {testnet.directory(node.name).log_path for node in testnet.nodes}

    def ignored(folder: str, children: list[str]) -> list[str]:
        return [child for child in children if Path(folder, child) in left_out]

    shutil.copytree(testnet.path, unfinished, ignore=ignored)
    unfinished.rename(unfinished.with_name(name))
    faults.note(testnet, f"saved the snapshot {name}")


def restore(testnet: Testnet, name: str) -> None:
    """Replaces the contents of the stopped `testnet`. If this is interrupted, repeat it."""
    saved = testnet.path / FOLDER / name
    for child in testnet.path.iterdir():
        # `testnet up` takes a missing state file as the sign to stop the network.
        if child.name not in {*_OUTSIDE, STATE_FILE}:
            _delete(child, keeps_logs=(saved / child.name).exists())
    without_state = shutil.ignore_patterns(STATE_FILE)
    shutil.copytree(saved, testnet.path, ignore=without_state, dirs_exist_ok=True)
    pids = {node.name: node.pid for node in testnet.nodes}
    nodes = tuple(replace(node, pid=pids.get(node.name)) for node in load_testnet(saved).nodes)
    save_testnet(replace(testnet, nodes=nodes))
    faults.note(testnet, f"reverted to the snapshot {name}")


def _delete(path: Path, *, keeps_logs: bool = False) -> None:
    if path.is_symlink() or not path.is_dir():
        path.unlink()
    elif not keeps_logs:
        shutil.rmtree(path)
    else:
        for child in path.iterdir():
            if child.name != _LOGS:
                _delete(child)
