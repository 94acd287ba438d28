"""Fills a node's disk, as far as a node with a storage quota can tell."""

from node.operator.directory import Directory
from node.process.disk_space import disk_capacity

QUOTA_BYTES = 1 << 30
RESERVE_BYTES = 16 << 20


def fill_up(directory: Directory, percent: float) -> None:
    """Fills the node's quota until `percent` of it is free."""
    ballast = directory.path / "ballast"
    ballast.unlink(missing_ok=True)
    _, free = disk_capacity(directory.path, QUOTA_BYTES)
    with ballast.open("wb") as file:
        file.truncate(free - int(QUOTA_BYTES * percent / 100))
