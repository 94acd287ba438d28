"""The program that writes a view's file for a node, so that judging goods cannot delay a vote.

The node sends one request at a time over the socket that is this program's standard input. Each
message is JSON, after its length. The program ends as soon as the node closes that socket or dies.
"""

import os
import signal
import socket
import struct
import threading
import traceback
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Literal

import apsw
from msgspec import Struct, json

from supply.view.answers.findings import Finding
from supply.view.facts import BlockFacts, Fact
from supply.view.snapshot import Progress
from supply.view.view import UnusableViewError, View, copy_file

LENGTH: Final = struct.Struct(">I")
_NODE_SIGNALS: Final = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2")
"""Terminals and service managers send these to all of a node's processes. The node acts on them."""
_DISK_ERRORS: Final = (
    OSError,
    apsw.BusyError,
    apsw.CantOpenError,
    apsw.FullError,
    apsw.IOError,
    apsw.ReadOnlyError,
)


class Open(Struct, tag=True):
    """Makes the file at `path` the view that later requests are about."""

    path: str


class Add(Struct, tag=True):
    blocks: list[BlockFacts]


class Load(Struct, tag=True):
    blocks: list[BlockFacts]


class CatchUp(Struct, tag=True):
    work_max: int | None = None


class Trial(Struct, tag=True):
    facts: list[Fact]


class Copy(Struct, tag=True):
    """Copies the view at `source`, which another keeper is writing, and opens the copy."""

    source: str
    target: str


class Follow(Struct, tag=True):
    """Adds to the open copy the facts that the view at `source` has got since it was copied."""

    source: str


class Rename(Struct, tag=True):
    """Gives the open view's file the name `target`."""

    target: str


class Adopt(Struct, tag=True):
    """Adds the open view's latest facts to its `copy`, and continues with that, named `target`."""

    copy: str
    target: str


class Close(Struct, tag=True):
    pass


Request = Open | Add | Load | CatchUp | Trial | Copy | Follow | Rename | Adopt | Close


class Reply(Struct, tag=True):
    """Where the view stands after a request. `parked` counts facts. `findings` are a trial's."""

    progress: Progress = Progress(0, b"")
    parked: int = 0
    findings: list[Finding] | None = None


class Failure(Struct, tag=True):
    """Why a request failed. Only an `unusable` view has to be rebuilt."""

    kind: Literal["unusable", "disk", "defect"]
    detail: str


def failure_of(error: Exception) -> Failure:
    """Describes an error of a view for the node's log, without quoting any event."""
    if isinstance(error, UnusableViewError | apsw.CorruptError | apsw.NotADBError):
        return Failure("unusable", "is damaged or from another release")
    if isinstance(error, _DISK_ERRORS):
        return Failure("disk", getattr(error, "strerror", None) or str(error))
    place = traceback.extract_tb(error.__traceback__)[-1]
    name = Path(place.filename).name
    return Failure("defect", f"{type(error).__name__} at {name}:{place.lineno}")


class Keeper:
    """Carries out requests on one view at a time. Blocking."""

    def __init__(self) -> None:
        self._view: View | None = None
        self._path = Path()

    def answer(self, request: Request) -> Reply | Failure:
        try:
            findings = self._carry_out(request)
            if self._view is None:
                return Reply()
            return Reply(self._view.progress, self._view.parked_count, findings)
        except Exception as error:  # noqa: BLE001 - the node reports it and decides what to do
            return failure_of(error)

    def _carry_out(self, request: Request) -> list[Finding] | None:  # noqa: C901 - one match
        match request:
            case Open():
                self._open(Path(request.path))
            case Add():
                self._opened().add(request.blocks)
            case Load():
                self._opened().load(request.blocks)
            case CatchUp():
                self._opened().catch_up(request.work_max)
            case Trial():
                return self._opened().trial(request.facts)
            case Copy():
                copy_file(Path(request.source), Path(request.target))
                self._open(Path(request.target))
            case Follow():
                with closing(View(Path(request.source))) as original:
                    self._opened().follow(original)
            case Rename():
                self._close()
                _rename(self._path, Path(request.target))
                self._open(Path(request.target))
            case Adopt():
                with closing(View(Path(request.copy))) as copy:
                    copy.follow(self._opened())
                _rename(Path(request.copy), Path(request.target))
                self._open(Path(request.target))
            case Close():
                self._close()
        return None

    def _opened(self) -> View:
        assert self._view is not None, "no view is open"
        return self._view

    def _open(self, path: Path) -> None:
        self._close()
        self._view = View(path)
        self._path = path

    def _close(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()


def _rename(source: Path, target: Path) -> None:
    """Renames a closed view. Closing does not report a failure to merge the write-ahead log."""
    if Path(f"{source}-wal").exists():
        raise OSError("a write-ahead log could not be merged")
    source.rename(target)


def _receive(connection: socket.socket, requests: SimpleQueue[bytes]) -> None:
    """Queues the node's requests, and ends the process when the node is gone. That is safe in the
    middle of a request, because SQLite rolls back an unfinished write."""
    try:
        with connection.makefile("rb") as stream:
            while prefix := stream.read(LENGTH.size):
                requests.put(stream.read(LENGTH.unpack(prefix)[0]))
    finally:
        os._exit(0)


def main() -> None:
    for name in _NODE_SIGNALS:
        signal.signal(signal.Signals[name], signal.SIG_IGN)
    connection = socket.socket(fileno=0)
    requests: SimpleQueue[bytes] = SimpleQueue()
    threading.Thread(target=_receive, args=(connection, requests), daemon=True).start()
    decoder: json.Decoder[Request] = json.Decoder(Request)
    keeper = Keeper()
    while True:
        reply = json.encode(keeper.answer(decoder.decode(requests.get())))
        connection.sendall(LENGTH.pack(len(reply)) + reply)


if __name__ == "__main__":
    main()
