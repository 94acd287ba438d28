"""Monitors free disk space and degrades the node in stages as it runs out.

All members store the same data on similar disks, which tend to fill up in the same week. So a node
first warns, then rejects new records and supply events, and finally shuts down
cleanly. It sets space aside in a reserve file, which the operator can delete to restart the node.
"""

import asyncio
import logging
import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from chain.errors import InvalidMessage
from chain.genesis import PARAMETER_RANGES
from chain.transaction import BODY, SIGNED
from ledger.actions import kind_of
from ledger.schema.goods import SupplyCapture
from ledger.schema.person import RecordMove
from ledger.schema.record import RecordPut
from node.backend import Busy
from node.health.warnings import NodeWarning
from node.member import MemberNode
from node.node_backend import NodeBackend
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import DiskFull
from p2p.wire import DAYS_LEFT_MAX, DiskLevel, DiskReport

_LOG: Final = logging.getLogger("medlock.disk")
WARN_PERCENT: Final = 15
WARN_DAYS: Final = 30
LOW_PERCENT: Final = 5
FULL_PERCENT: Final = 1
CHECK_S: Final = 2.0
RETRY_S: Final = 60
_HOUR_S: Final = 3_600
_DAY_S: Final = 24 * _HOUR_S
_WEEK_HOURS: Final = 7 * 24
SMALL_UPLOAD_BYTES: Final = PARAMETER_RANGES["attachment_bytes_max"].lowest
"""The largest upload that a nearly full disk accepts. Sealed keys and notes fit in it."""


class Growth:
    """Estimates how fast a disk is filling from hourly samples over the last week."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque(maxlen=_WEEK_HOURS)
        self._bytes_a_day = 0.0

    def observe(self, now_s: float, used_bytes: int) -> None:
        """Records the disk's used bytes and updates the growth rate, at most once an hour."""
        if self._samples and now_s - self._samples[-1][0] < _HOUR_S:
            return
        self._samples.append((now_s, used_bytes))
        # Measure over at least a day, so that one busy hour is not a trend. Take the steepest rate,
        # so that deleted files do not hide the growth since.
        rates = (
            (used_bytes - then_bytes) * _DAY_S / (now_s - then_s)
            for then_s, then_bytes in self._samples
            if now_s - then_s >= _DAY_S
        )
        self._bytes_a_day = max(rates, default=0.0)

    def days_for(self, size: int) -> int | None:
        """Returns the days until usage grows by `size` bytes, or None if it is not growing."""
        if self._bytes_a_day <= 0:
            return None
        return min(int(max(size, 0) / self._bytes_a_day), DAYS_LEFT_MAX)


class DiskSpace:
    """Monitors the disk that contains a node's directory."""

    def __init__(
        self, directory: Directory, config: NodeConfig, monotonic_s: Callable[[], float]
    ) -> None:
        self.report: DiskReport | None = None
        """The result of the latest check of free disk space, or None if checks are disabled."""
        self._monotonic_s = monotonic_s
        self._growth = Growth()
        self._path = directory.path
        self._reserve = directory.reserve_path
        self._reserve_bytes = config.storage_reserve_bytes
        self._quota_bytes = config.storage_quota_bytes

    @property
    def level(self) -> DiskLevel:
        """The last measured free space, from most to least: `enough`, `scarce`, `low`, `full`."""
        return "enough" if self.report is None else self.report.level

    @property
    def is_low(self) -> bool:
        """Whether the disk is so full that the node avoids large writes."""
        return self.level in {"low", "full"}

    def check(self) -> None:
        """Measures free space and, if there is room, creates the file that reserves space for
        emergencies. Blocking. Raises `DiskFull` if the disk is too full to run a node."""
        if not self._reserve_bytes:
            return
        total, free = disk_capacity(self._path, self._quota_bytes)
        if not self._reserve.exists() and 100 * (free - self._reserve_bytes) > WARN_PERCENT * total:
            _allocate(self._reserve, self._reserve_bytes)
            free -= self._reserve_bytes
        self._growth.observe(self._monotonic_s(), total - free)
        days_left = self._growth.days_for(free - LOW_PERCENT * total // 100)
        # Some network file systems report over 100% free, which peers would reject.
        percent = min(100 * free // total, 100)
        self.report = DiskReport(self._level_for(total, free, days_left), percent, days_left)
        if self.level == "full":
            raise DiskFull(
                f"{self._path} is on a disk with {free >> 20} MiB free",
                fix=(
                    "free up space on that disk; if that requires a running node, first delete "
                    f"{self._reserve}"
                ),
            )

    async def run(self, on_report: Callable[[DiskReport], None]) -> None:
        """Reports the free space to `on_report` regularly. Raises `DiskFull` once it runs out."""
        while True:
            if self.report is not None:
                on_report(self.report)
            await asyncio.sleep(CHECK_S)
            await asyncio.to_thread(self.check)

    def warnings(self) -> Iterator[NodeWarning]:
        """Yields a warning if the disk is filling up or nearly full."""
        fix = "enlarge the disk or free up space on it"
        if self.level == "scarce":
            yield NodeWarning("disk.scarce", "the disk is filling up", fix)
        elif self.level != "enough":
            cause = "the disk is nearly full, so the node rejects new records and supply events"
            yield NodeWarning("disk.low", cause, fix)

    def check_writable(self, upload_bytes: int | None) -> None:
        """Raises `Busy` if there is too little space for new records or, if `upload_bytes` is
        given, for an attachment of that size whose transaction is not known yet."""
        is_small = upload_bytes is not None and upload_bytes <= SMALL_UPLOAD_BYTES
        if self.is_low and not is_small:
            raise Busy("storage.low", "the node's disk is nearly full", RETRY_S)

    def _level_for(self, total: int, free: int, days_left: int | None) -> DiskLevel:
        full_bytes = FULL_PERCENT * total // 100
        if not self._reserve.exists():  # the operator deleted it to gain space
            full_bytes = min(full_bytes, self._reserve_bytes // 4)
        if free < full_bytes:
            return "full"
        if 100 * free < LOW_PERCENT * total:
            return "low"
        ends_soon = days_left is not None and days_left < WARN_DAYS
        return "scarce" if ends_soon or 100 * free < WARN_PERCENT * total else "enough"


class DiskAwareBackend(NodeBackend):
    """A wrapper around a node that, while the disk is nearly full, rejects new records and supply
    events. It still serves reads, so it must accept everything that takes access away."""

    def __init__(self, node: MemberNode, config: NodeConfig, space: DiskSpace) -> None:
        super().__init__(node, config)
        self._space = space
        self.health.warning_sources.append(space.warnings)

    async def submit_many(
        self, submissions: Sequence[tuple[bytes, Sequence[bytes]]]
    ) -> list[bytes | Exception]:
        """Submits transactions. If the disk is nearly full, returns `Busy` for each one that adds
        records or supply events."""
        try:
            self._space.check_writable(None)
        except Busy as busy:
            taken = [submission for submission in submissions if not adds_content(submission[0])]
            outcomes = iter(await super().submit_many(taken) if taken else ())
            return [busy if adds_content(raw) else next(outcomes) for raw, _ in submissions]
        return await super().submit_many(submissions)


def adds_content(raw: bytes) -> bool:
    """Returns whether a transaction adds records or supply events. Returns False if it is
    malformed, so that admission reports the real error.

    A record's new version does not count, because it can restrict the record. Neither does the copy
    that moves a record away from the wrong patient, because each move erases one original.
    """
    try:
        kinds = [kind_of(action) for action in BODY.decode(SIGNED.decode(raw).body).actions]
    except InvalidMessage:
        return False
    return SupplyCapture in kinds or kinds.count(RecordPut) > kinds.count(RecordMove)


def disk_capacity(path: Path, quota_bytes: int) -> tuple[int, int]:
    """Returns the total and free bytes of the disk at `path`. If `quota_bytes` is not 0, treats the
    directory `path` as a disk of that size instead."""
    if not quota_bytes:
        usage = shutil.disk_usage(path)
        return usage.total, usage.free
    used = 0
    for file in path.rglob("*"):
        with suppress(FileNotFoundError):  # LevelDB has just replaced the file
            used += file.stat().st_size
    return quota_bytes, max(0, quota_bytes - used)


def _allocate(path: Path, size: int) -> None:
    """Creates a file that occupies `size` bytes on disk, not a sparse one."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.posix_fallocate(descriptor, 0, size)
    except OSError as error:
        path.unlink()
        _LOG.warning("cannot create the file that reserves disk space: %s", error.strerror)
    finally:
        os.close(descriptor)
