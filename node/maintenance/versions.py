"""Refuses a node's directory that belongs to another release, before anything in it changes."""

import os
import shutil
from contextlib import closing, suppress
from typing import Final

from msgspec import DecodeError

from chain.block import Header
from chain.errors import InvalidMessage
from ledger.schema.consortium import ACTIVATION
from ledger.schema.identity import PARAMETERS
from ledger.switch import RETIRED_VERSION
from node.maintenance.inspection import unchanged_database
from node.maintenance.stored_rules import rules_version_in
from node.maintenance.switch import check_fresh_start, check_switch
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import store_error
from node.operator.software import check_software, installed_software
from storage import keyspace
from storage.disk import UnchangedDisk
from storage.errors import StoreDamaged, StoreMissing, StoreProblem
from storage.formats import check_format
from storage.integrity import open_over, open_store
from storage.protocols import KeyValues
from storage.store import LedgerStore

_SCRATCH: Final = "medlock-versions-"


def check_versions(directory: Directory, config: NodeConfig) -> None:
    """Raises `OperatorError` unless this software can continue the chain in `directory`, which the
    caller must have locked."""
    for left_by_a_crash in directory.path.glob(f"{_SCRATCH}*"):
        shutil.rmtree(left_by_a_crash)
    if not directory.data_path.exists():
        check_fresh_start(directory.genesis())
        return
    try:
        with unchanged_database(directory, directory.data_path, prefix=_SCRATCH) as pairs:
            if found := pairs.get(keyspace.FORMAT):
                check_format(found[0])
                _check_rules(directory, config, pairs)
    except StoreDamaged, StoreMissing, DecodeError:
        return  # Opening the store reports the damage.
    except StoreProblem as problem:
        raise store_error(problem, directory.path) from problem


def open_chain(directory: Directory) -> LedgerStore:
    """Opens the store of a locked `directory`. Raises as `check_versions` and `open_store` do."""
    check_versions(directory, directory.load_config({}, os.environ).config)
    return open_store(directory.data_path, directory.genesis().hash)


def retired_tip(directory: Directory) -> Header | None:
    """Returns the last header of a stopped node whose state has the retired rules, or else None.
    Changes nothing, and leaves a store that it cannot read for the node to report."""
    try:
        with unchanged_database(directory, directory.data_path, prefix=_SCRATCH) as pairs:
            if _stored_version(pairs) == RETIRED_VERSION:
                return _last_header(directory, pairs)
    except StoreDamaged, StoreMissing, DecodeError:
        return None
    return None


def _check_rules(directory: Directory, config: NodeConfig, pairs: KeyValues) -> None:
    version = _stored_version(pairs)
    if version == RETIRED_VERSION:
        check_switch(directory, _last_header(directory, pairs), config.switch_after)
        return
    activation = None
    # The activation only adds the release's name to the error, and may have a newer format.
    with suppress(InvalidMessage):
        latest = ACTIVATION.decode(pairs.get(keyspace.STATE + ACTIVATION.key()) or b"")
        activation = latest if latest.version == version else None
    check_software(installed_software(), version, activation)


def _stored_version(pairs: KeyValues) -> int:
    return rules_version_in(pairs.get(keyspace.STATE + PARAMETERS.key()) or b"")


def _last_header(directory: Directory, pairs: KeyValues) -> Header:
    try:
        store = open_over(pairs, directory.data_path, directory.genesis().hash, UnchangedDisk())
    except StoreProblem as problem:
        # Report damage here, so that no store can get past the check of the switch.
        raise store_error(problem, directory.path) from problem
    with closing(store):
        tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    return tip.header
