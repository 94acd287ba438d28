"""The ordered events of a run, with a hash that depends only on the seed and the source code."""

import json
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final, Literal, TextIO

from msgspec import msgpack
from msgspec.structs import asdict

from chain.codec import Value

EventKind = Literal[
    "send",
    "deliver",
    "drop",
    "connect",
    "disconnect",
    "sign",
    "persist",
    "commit",
    "view",
    "submit",
    "acknowledge",
    "start",
    "crash",
    "stop",
    "pause",
    "resume",
    "partition",
    "heal",
    "fault",
    "penalize",
    "note",
]
"""The type of a trace event. Those about two nodes, such as `send`, set `Event.peer`.

`persist` and `commit` mean that a vote record or block became durable. `stop` means that the
process ended by itself, `fault` is an injected fault, and `note` is free text.
"""

LAST_EVENTS: Final = 40
"""The number of events printed for a failure."""
_HASHED_TOGETHER: Final = 256
"""The number of events hashed per batch, which is faster than hashing them one by one."""
_ENCODE: Final = msgpack.Encoder().encode
_TRAVEL: Final = frozenset({"deliver", "drop"})
_CHATTER: Final = frozenset({"status"})


class Event(Value, frozen=True, array_like=True):
    """One event in a simulation's trace. `what` is the message type, `block` the first 8 hex digits
    of a block hash, and a height or view of -1 means none."""

    at_us: int
    kind: EventKind
    node: str
    peer: str = ""
    what: str = ""
    height: int = -1
    view: int = -1
    block: str = ""
    note: str = ""

    def __str__(self) -> str:
        place = f" {self.height}/{self.view}" if self.height >= 0 else ""
        to = {"send": " → ", "deliver": " ← ", "drop": " ↛ "}.get(self.kind, " ~ ")
        peer = f"{to}{self.peer}" if self.peer else ""
        rest = " ".join(part for part in (self.what, self.block, self.note) if part)
        at_s = f"{self.at_us / 1e6:12.6f}"
        return f"{at_s}  {self.kind:<11} {self.node}{peer}{place}  {rest}".rstrip()


class Trace:
    def __init__(self, *, keep_all: bool = False) -> None:
        """Creates an empty trace, which stores only the latest events unless `keep_all` is true.
        Its hash always covers all events."""
        self._keep_all = keep_all
        self.events: list[Event] | deque[Event] = [] if keep_all else deque(maxlen=LAST_EVENTS)
        self.faults: Counter[str] = Counter()
        """The number of injected faults by kind."""
        self._running = sha256()
        self._unhashed: list[Event] = []

    def add(self, event: Event) -> None:
        if self._keep_all or (event.kind not in _TRAVEL and event.what not in _CHATTER):
            self.events.append(event)
        self._unhashed.append(event)
        if len(self._unhashed) == _HASHED_TOGETHER:
            self._hash_waiting()

    def _hash_waiting(self) -> None:
        self._running.update(b"".join(map(_ENCODE, self._unhashed)))
        self._unhashed.clear()

    @property
    def hash(self) -> str:
        """The hex digest of all events so far."""
        self._hash_waiting()
        return self._running.hexdigest()

    def last(self, count: int = LAST_EVENTS) -> list[Event]:
        """Returns the latest events in order, omitting frame deliveries, drops and heartbeats."""
        chosen = [
            event
            for event in self.events
            if event.kind not in _TRAVEL and event.what not in _CHATTER
        ]
        return chosen[-count:]

    def __iter__(self) -> Iterator[Event]:
        return iter(self.events)

    def __len__(self) -> int:
        return len(self.events)


def write_lines(events: Iterable[Event], file: TextIO) -> None:
    """Writes each event as a line of JSON, omitting empty fields."""
    for event in events:
        document = {name: value for name, value in asdict(event).items() if value not in {"", -1}}
        file.write(json.dumps(document, ensure_ascii=False) + "\n")
