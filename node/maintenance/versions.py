"""Refuses a node's directory that belongs to another release, before anything in it changes."""

import shutil
from contextlib import suppress
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from chain.errors import InvalidMessage
from ledger.schema.consortium import ACTIVATION
from ledger.schema.identity import PARAMETERS
from node.maintenance.inspection import unchanged_database
from node.operator.directory import Directory
from node.operator.errors import store_error
from node.operator.software import check_software, installed_software
from storage import keyspace
from storage.errors import StoreDamaged, StoreMissing, StoreProblem
from storage.formats import check_format
from storage.integrity import open_store
from storage.protocols import KeyValues
from storage.store import LedgerStore

_SCRATCH: Final = "medlock-versions-"


class _AnyParameters(Struct):
    """The part of the parameters that every release can decode."""

    rules_version: int = 1


def check_versions(directory: Directory) -> None:
    """Raises `OperatorError` unless this software supports the store format and the active rules
    in `directory`, which the caller must have locked."""
    for left_by_a_crash in directory.path.glob(f"{_SCRATCH}*"):
        shutil.rmtree(left_by_a_crash)
    try:
        with unchanged_database(directory, directory.data_path, prefix=_SCRATCH) as pairs:
            if found := pairs.get(keyspace.FORMAT):
                check_format(found[0])
                _check_rules(pairs)
    except (StoreDamaged, StoreMissing, DecodeError):
        return  # Opening the store reports the damage, with the real names of its files.
    except StoreProblem as problem:
        raise store_error(problem, directory.path) from problem


def open_chain(directory: Directory) -> LedgerStore:
    """Opens the store of a locked `directory`. Raises as `check_versions` and `open_store` do."""
    check_versions(directory)
    return open_store(directory.data_path, directory.genesis().hash)


def _check_rules(pairs: KeyValues) -> None:
    parameters = pairs.get(keyspace.STATE + PARAMETERS.key()) or b""
    version = msgpack.decode(parameters[1:], type=_AnyParameters).rules_version
    activation = None
    # The activation only adds the release's name to the error, and may have a newer format.
    with suppress(InvalidMessage):
        latest = ACTIVATION.decode(pairs.get(keyspace.STATE + ACTIVATION.key()) or b"")
        activation = latest if latest.version == version else None
    check_software(installed_software(), version, activation)
