"""Hands out loopback ports to the test networks on this machine.

A port looks free until its node starts, and whenever the node is down. So a network reserves its
ports in a file that all of a user's processes share, until it is stopped or deleted.
"""

import fcntl
import os
import secrets
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from node.operator.directory import file_error
from node.operator.errors import CannotListen, FileUnusable

HOST: Final = "127.0.0.1"
PORTS: Final = range(10_240, 32_768)
"""The ports to choose from. They are below the ephemeral range, which outgoing connections use."""


class _Reservations(msgspec.Struct):
    turn: int
    """Counts the ports tried. Going round keeps a stopped network's ports free for the longest."""
    networks: dict[int, bytes]
    """The directory of the network that has reserved each port."""

    def check_unreserved(self, port: int, network: bytes) -> None:
        if (holder := self.networks.get(port, network)) != network:
            raise CannotListen(
                f"port {port} belongs to the test network in {os.fsdecode(holder)}",
                fix=f"stop that network with medlock testnet down --dir {os.fsdecode(holder)}",
            )

    def next_free(self) -> int:
        for _ in PORTS:
            self.turn += 1
            port = PORTS[self.turn % len(PORTS)]
            if port not in self.networks and _can_listen(port):
                return port
        raise CannotListen(f"no port between {PORTS[0]} and {PORTS[-1]} is free")


def free_ports(count: int) -> list[int]:
    """Returns `count` free ports, which no other caller gets until all others have had a turn."""
    with _reservations() as reservations:
        return [reservations.next_free() for _ in range(count)]


def check_free(ports: Sequence[int]) -> None:
    """Raises `CannotListen` if a program listens on one of `ports`."""
    for port in ports:
        if not _can_listen(port):
            raise CannotListen(f"port {port} is in use")


def reserve(path: Path, ports: Sequence[int]) -> None:
    """Reserves all of `ports` for the network in the existing directory `path`. Raises
    `CannotListen` and reserves none if another network has one of them."""
    network = bytes(path.resolve())
    with _reservations() as reservations:
        for port in ports:
            reservations.check_unreserved(port, network)
            reservations.networks[port] = network


def release(path: Path) -> None:
    """Gives up the ports of the network in `path`."""
    network = bytes(path.resolve())
    with _reservations() as reservations:
        held = reservations.networks.items()
        reservations.networks = {port: holder for port, holder in held if holder != network}


def _can_listen(port: int) -> bool:
    try:
        # Like a node's listener, this ignores the closed connections of an earlier network.
        socket.create_server((HOST, port)).close()
    except OSError:
        return False
    return True


@contextmanager
def _reservations() -> Iterator[_Reservations]:
    """Locks and yields the reservations, and saves them unless the block raises an exception."""
    # Processes with different values of TMPDIR still share the machine's ports.
    folder = "/tmp" if os.access("/tmp", os.W_OK) else tempfile.gettempdir()  # noqa: S108 - see st_uid
    path = Path(folder, f"medlock-ports-{os.geteuid()}")
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        raise file_error(path, error) from None
    with os.fdopen(descriptor, "r+b") as file:
        if os.fstat(descriptor).st_uid != os.geteuid():
            raise FileUnusable(f"{path} belongs to another user", fix="have its owner delete it")
        fcntl.flock(file, fcntl.LOCK_EX)
        try:
            saved = msgspec.json.decode(file.readline(), type=_Reservations)
        except msgspec.DecodeError:  # The file is new, or the machine crashed while writing it.
            saved = _Reservations(secrets.randbelow(len(PORTS)), {})
        existing = set(filter(os.path.isdir, set(saved.networks.values())))
        saved.networks = {
            port: holder for port, holder in saved.networks.items() if holder in existing
        }
        yield saved
        file.seek(0)
        file.write(msgspec.json.encode(saved) + b"\n")
        file.truncate()
