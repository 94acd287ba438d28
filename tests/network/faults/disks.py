"""Simulates power loss with an ext4 image on a loop device. Requires root.

Unsynced writes stay in the kernel's page cache, and the image has only what reached the device.
Mounting a copy of the image therefore shows what a machine finds after a power loss. Killing a
process does not show this, because the kernel keeps its writes.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.support.waiting import until

IMAGE_BYTES = 96 << 20
COMMIT_S = 3_600
"""The interval at which ext4 syncs by itself. It is far longer than a test, so only explicitly
synced data is durable."""
COPIES_MAX = 50


class Disk:
    """A disk image and its mount point."""

    def __init__(self, path: Path) -> None:
        self.image = path / "disk.img"
        self.mounted = path / "mounted"

    def make(self) -> None:
        """Creates and mounts an empty file system."""
        self.image.parent.mkdir(exist_ok=True)
        with self.image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        command("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", self.image)
        self.mounted.mkdir()
        self._mount()

    def copy(self) -> Path:
        """Returns a snapshot of the device. The caller must pause all writers first.

        Copying takes time, so the image is copied until two consecutive copies are equal.
        """
        copies = [self.image.with_name("first"), self.image.with_name("second")]
        shutil.copyfile(self.image, copies[0])
        for _ in range(COPIES_MAX):
            shutil.copyfile(self.image, copies[1])
            if copies[0].read_bytes() == copies[1].read_bytes():
                return copies[0]
            copies.reverse()
        raise AssertionError("the device keeps changing")

    def replace(self, copy: Path) -> None:
        """Mounts `copy` in place of the current image. No file may be open."""
        self.unmount()
        copy.replace(self.image)
        self._mount()

    def unmount(self) -> None:
        """Unmounts the disk, waiting for exiting processes to close their files."""
        unmount = partial(subprocess.run, ["umount", self.mounted], capture_output=True)
        until(lambda: unmount(check=False).returncode == 0, f"{self.mounted} to be unmounted")

    def _mount(self) -> None:
        command("mount", "-o", f"loop,commit={COMMIT_S}", self.image, self.mounted)


@contextmanager
def disk(path: Path) -> Iterator[Disk]:
    """Mounts a new disk in `path`, and unmounts it afterward."""
    made = Disk(path)
    made.make()
    try:
        yield made
    finally:
        made.unmount()


@contextmanager
def tmpfs(path: Path, size_bytes: int) -> Iterator[Path]:
    """Mounts a tmpfs of the given size on `path`."""
    path.mkdir(exist_ok=True)
    command("mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "medlock-test", path)
    try:
        yield path
    finally:
        command("umount", path)


def cannot_mount(path: Path) -> str | None:
    """Returns the reason why this machine cannot mount an image, or None if it can."""
    if os.geteuid() != 0:
        return "mounting needs root"
    if shutil.which("mkfs.ext4") is None:
        return "mkfs.ext4 is missing: apt-get install e2fsprogs"
    try:
        with disk(path):
            pass
    except (AssertionError, OSError) as error:
        return f"cannot mount an image: {error}"
    return None


def command(*arguments: str | Path) -> None:
    """Runs a command and asserts that it succeeds."""
    done = subprocess.run(arguments, capture_output=True, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, arguments))}: {done.stderr.decode().strip()}"
