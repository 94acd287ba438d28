"""Detects changes to a node's directory."""

from hashlib import sha256
from pathlib import Path


def file_hashes(directory: Path) -> dict[Path, bytes]:
    """Returns the hash of every file, except for the lock and the logs, which any start writes."""
    return {
        path: sha256(path.read_bytes()).digest()
        for path in directory.rglob("*")
        if path.is_file() and path.relative_to(directory).parts[0] not in {"lock", "log"}
    }
