"""Measures the speed of this machine and the resource usage of its processes."""

import os
import time
from contextlib import suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryFile
from threading import Event, Thread

from chain.keys import SigningKey, verify

MESSAGE_BYTES = 300
METER_VERIFICATIONS = 12
METER_PAUSE_S = 0.05


class VerificationMeter:
    """Measures the CPU time of a signature verification in the background, using 2% of a core.

    Dividing other CPU times by this one cancels out changes in a shared machine's speed.
    """

    def __init__(self) -> None:
        self._key = SigningKey(bytes(32))
        self._stop = Event()
        self._thread = Thread(target=self._measure, name="verification-meter")
        self._spent_s = 0.0
        self._count = 0

    def __enter__(self) -> VerificationMeter:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    @property
    def us(self) -> float:
        """The mean CPU time to verify a signature, in microseconds. Stop the meter first."""
        return self._spent_s / self._count * 1e6

    def in_verifications(self, ms: float) -> float:
        """Returns how many signature verifications this machine can do in `ms` milliseconds."""
        return ms * 1_000 / self.us

    def per_kv(self, per_s: float) -> float:
        """Returns how many operations at the rate `per_s` (per second) fit in the time of a
        thousand signature verifications. The result is comparable between fast and slow
        machines."""
        return per_s * self.us / 1_000

    def _measure(self) -> None:
        message = bytes(MESSAGE_BYTES)
        signature = self._key.sign_raw(message)
        while True:
            started = time.thread_time()
            for _ in range(METER_VERIFICATIONS):
                assert verify(self._key.public, signature, message)
            self._spent_s += time.thread_time() - started
            self._count += METER_VERIFICATIONS
            if self._stop.wait(METER_PAUSE_S):
                return


def sync_ms(directory: Path) -> float:
    """Returns the median time to overwrite and sync one page of a file in `directory`."""
    taken = []
    with TemporaryFile(dir=directory) as file:
        for _ in range(21):
            started = time.perf_counter()
            os.pwrite(file.fileno(), os.urandom(4_096), 0)
            os.fdatasync(file.fileno())
            taken.append((time.perf_counter() - started) * 1_000)
    return median(taken)


def cores() -> int:
    return len(os.sched_getaffinity(0))


def resident_mb(pid: int, *, peak: bool = False) -> float:
    with open(f"/proc/{pid}/status", encoding="ascii") as status:  # noqa: PTH123 - not a real file
        for line in status:
            if line.startswith("VmHWM:" if peak else "VmRSS:"):
                return int(line.split()[1]) * 1_024 / 1e6
    raise AssertionError("the process status has no resident memory size")


def peak_with_children_mb(pid: int) -> float:
    """Returns the sum of the peak memory of process `pid` and of each of its running children."""
    total_mb = resident_mb(pid, peak=True)
    for folder in Path("/proc").glob("[0-9]*"):
        other = int(folder.name)
        with suppress(FileNotFoundError, ProcessLookupError):  # That process has just ended.
            state, parent, *_ = _stat_fields(other)
            if int(parent) == pid and state != b"Z":
                total_mb += resident_mb(other, peak=True)
    return total_mb


def written_bytes() -> int:
    """Returns the bytes that this thread has passed to `write` and its variants. Sockets use
    `send`, which Linux does not count."""
    lines = Path("/proc/thread-self/io").read_text().splitlines()
    counters = dict(line.split(": ") for line in lines)
    return int(counters["wchar"])


def cpu_time_s(pid: int) -> float:
    user_ticks, system_ticks = _stat_fields(pid)[11:13]
    return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")


def _stat_fields(pid: int) -> list[bytes]:
    """Returns the fields after the process's name, which is in parentheses and may have spaces."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
