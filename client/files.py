"""File helpers: atomic replacement, bounded reads and locks."""

import errno
import fcntl
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

PRIVATE_MODE: Final = 0o600
LOCK_S_MAX: Final = 60.0
LOCK_POLL_S: Final = 0.01


def write_atomically(path: Path, content: bytes, mode: int = PRIVATE_MODE) -> None:
    """Replaces `path` with `content` durably. A crash leaves either the old file or the new one."""
    try:
        descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    except OSError as error:
        raise type(error)(error.errno, error.strerror, str(path)) from None
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(file.fileno(), mode)
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        Path(temporary).replace(path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    _sync_folder(path.parent)


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """Reads at most one byte more than `bytes_max`, so that the caller can detect an oversize
    file."""
    with path.open("rb") as file:
        return file.read(bytes_max + 1)


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Locks `path` against other Medlock processes, using a lock file next to it. Raises
    `TimeoutError` if another process keeps the lock for a minute."""
    descriptor = os.open(
        path.with_name(f".{path.name}.lock"), os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, PRIVATE_MODE
    )
    try:
        deadline_s = time.monotonic() + LOCK_S_MAX
        while not _try_lock(descriptor):
            if time.monotonic() >= deadline_s:
                cause = "locked by another medlock process; let it finish or stop it"
                raise TimeoutError(errno.ETIMEDOUT, cause, str(path))
            time.sleep(LOCK_POLL_S)
        yield
    finally:
        os.close(descriptor)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _sync_folder(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
