"""The record of a test network's faults, which every process reads from the network's directory.

`faults.json` has the faults of the links, and `faults.log` the history of all faults. Whether a
node is down, paused or about to lose a response is a property of its process, and is asked there.
"""

import fcntl
import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final

import msgspec

from client.files import write_atomically
from node.operator.errors import NoTestnet
from p2p.faults import LinkFault, LinkState
from testnet.state import Testnet

STATE_FILE: Final = "faults.json"
HISTORY_FILE: Final = "faults.log"


class Partition(msgspec.Struct, frozen=True):
    """Groups of nodes that cannot reach each other. If it is not `abrupt`, peers must time out."""

    groups: list[list[str]]
    abrupt: bool

    def separates(self, source: str, target: str) -> bool:
        return not any(source in group and target in group for group in self.groups)

    def __str__(self) -> str:
        title = "partition" if self.abrupt else "silent partition"
        return f"{title}: {' | '.join(map(', '.join, self.groups))}"


class Latency(msgspec.Struct, frozen=True):
    """A delay on all links of the nodes `names`, or of all nodes if there are none."""

    ms: int
    names: list[str]

    def covers(self, source: str, target: str) -> bool:
        return not self.names or source in self.names or target in self.names

    def __str__(self) -> str:
        return f"latency set to {self.ms} ms for {', '.join(self.names) or 'all nodes'}"


class _OneLink(msgspec.Struct, frozen=True):
    source: str
    target: str
    one_way: bool

    def covers(self, source: str, target: str) -> bool:
        if (source, target) == (self.source, self.target):
            return True
        return not self.one_way and (target, source) == (self.source, self.target)

    @property
    def ends(self) -> str:
        if self.one_way:
            return f"from {self.source} to {self.target}"
        return f"between {self.source} and {self.target}"


class Cut(_OneLink, frozen=True):
    """A broken link."""

    abrupt: bool

    @property
    def is_silent(self) -> bool:
        """Whether peers must time out. A connection cannot be closed in only one direction."""
        return self.one_way or not self.abrupt

    def __str__(self) -> str:
        return f"silent cut {self.ends}" if self.is_silent else f"cut {self.ends}"


class SlowLink(_OneLink, frozen=True):
    """A link with a delay, a rate limit, or both."""

    latency_ms: int
    bytes_per_s: int | None

    def __str__(self) -> str:
        rate = "" if self.bytes_per_s is None else f", {self.bytes_per_s:,} bytes/s"
        return f"slow link {self.ends}: {self.latency_ms} ms{rate}"


class Faults(msgspec.Struct):
    """The faults of a network's links. A later latency or slow link overrides an earlier one."""

    partition: Partition | None = None
    cuts: list[Cut] = []
    latencies: list[Latency] = []
    slow_links: list[SlowLink] = []

    def link(self, source: str, target: str) -> LinkFault:
        """Returns what the node `source` must do to its link to `target`."""
        latency_ms, bytes_per_s = 0, None
        for latency in self.latencies:
            if latency.covers(source, target):
                latency_ms = latency.ms
        for slow in reversed(self.slow_links):
            if slow.covers(source, target):
                latency_ms, bytes_per_s = max(latency_ms, slow.latency_ms), slow.bytes_per_s
                break
        return LinkFault(target, self.state(source, target), latency_ms, bytes_per_s)

    def state(self, source: str, target: str) -> LinkState:
        """Returns the state of the link to `target`, as the node `source` sees it."""
        cuts = [cut for cut in self.cuts if cut.covers(source, target)]
        if self.partition is not None and self.partition.separates(source, target):
            cuts.append(Cut(source, target, one_way=False, abrupt=self.partition.abrupt))
        if cuts:
            return "silent" if all(cut.is_silent for cut in cuts) else "cut"
        if any(cut.covers(target, source) for cut in self.cuts):
            return "unheard"
        return "open"

    def describe(self) -> list[str]:
        faults = (self.partition, *self.cuts, *self.latencies, *self.slow_links)
        return [str(fault) for fault in faults if fault is not None]


def has_faults(testnet: Testnet) -> bool:
    """Returns whether a link has been given a fault since the network was last healed."""
    return (testnet.path / STATE_FILE).exists()


def load_faults(testnet: Testnet) -> Faults:
    """Returns the current faults, whichever process has injected them."""
    path = testnet.path / STATE_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=Faults)
    except FileNotFoundError:
        return Faults()
    except msgspec.DecodeError:
        raise NoTestnet(f"{path} is damaged", fix="run medlock testnet heal") from None


def save_faults(testnet: Testnet, faults: Faults) -> None:
    write_atomically(testnet.path / STATE_FILE, msgspec.json.encode(faults), 0o644)


def forget_faults(testnet: Testnet) -> None:
    (testnet.path / STATE_FILE).unlink(missing_ok=True)


@contextmanager
def locked(testnet: Testnet) -> Iterator[None]:
    """Keeps other processes from changing the faults, so that none of their changes is lost."""
    with (testnet.path / HISTORY_FILE).open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def note(testnet: Testnet, event: str) -> None:
    """Adds `event` to the history, in the format of a node's log."""
    line = json.dumps({"time": log_time(datetime.now(UTC)), "level": "fault", "event": event})
    with (testnet.path / HISTORY_FILE).open("a", encoding="utf-8") as file:
        file.write(f"{line}\n")


def log_time(moment: datetime) -> str:
    """Formats a time as the nodes' logs do. Such texts sort by time."""
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
