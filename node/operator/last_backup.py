"""Records when a node's directory was last backed up, and with which key files."""

from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Final

import msgspec

from client.files import write_atomically
from node.health.warnings import NodeWarning
from node.operator.directory import Directory

_FIX: Final = "run medlock backup create FILE --dir DIR --passphrase-file FILE"


class LastBackup(msgspec.Struct, frozen=True):
    """When a node was last backed up (UTC milliseconds), and each saved file's hash by name."""

    time_ms: int
    hashes: dict[str, bytes]


def key_files(directory: Directory) -> dict[str, bytes]:
    """Reads the files in `keys/`, except for locks and temporary files. The result is keyed by
    their paths below the node's directory."""
    found = (path for path in directory.keys_path.glob("[!.]*") if path.is_file())
    return {f"keys/{path.name}": path.read_bytes() for path in sorted(found)}


def record_backup(directory: Directory, time_ms: int, files: Mapping[str, bytes]) -> None:
    hashes = {name: sha256(raw).digest() for name, raw in files.items()}
    write_atomically(directory.last_backup_path, msgspec.json.encode(LastBackup(time_ms, hashes)))


def last_backup(directory: Directory) -> LastBackup | None:
    """Returns the latest backup, or None if there is no readable record of one."""
    try:
        return msgspec.json.decode(directory.last_backup_path.read_bytes(), type=LastBackup)
    except OSError, msgspec.DecodeError:
        return None


def backup_warnings(directory: Directory) -> Iterator[NodeWarning]:
    """Yields a warning if there is no backup, or if a key file or the object store has changed
    since the last one."""
    last = last_backup(directory)
    if last is None:
        yield NodeWarning("backup.missing", "this node's keys have never been backed up", _FIX)
        return
    try:
        files = key_files(directory)
        if directory.objects_path.exists():
            files["objects"] = directory.objects_path.read_bytes()
    except OSError as error:
        cause = f"cannot compare {error.filename} with the last backup: {error.strerror}"
        yield NodeWarning("backup.outdated", cause, f"check the file's permissions, and {_FIX}")
        return
    new = [name for name, raw in files.items() if last.hashes.get(name) != sha256(raw).digest()]
    if new:
        names = ("storage.objects" if name == "objects" else name for name in new)
        cause = f"the last backup does not have the current {', '.join(names)}"
        yield NodeWarning("backup.outdated", cause, _FIX)
