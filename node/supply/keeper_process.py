"""The node's end of a `supply.view.keeper`."""

import asyncio
import os
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import json

from node.supply.host import ViewError
from supply.view import keeper
from supply.view.keeper import LENGTH, Failure, Reply, Request

_REPLY: Final[json.Decoder[Reply | Failure]] = json.Decoder(Reply | Failure)
_IMPORT_ROOT: Final = Path(keeper.__file__).parents[keeper.__name__.count(".")]
"""The folder from which the node imported the keeper, whether it is installed or a checkout."""


def checked(reply: Reply | Failure) -> Reply:
    """Returns a keeper's reply, or raises its failure."""
    if isinstance(reply, Failure):
        raise ViewError(reply.kind, reply.detail)
    return reply


class KeeperProcess:
    """A running keeper. It inherits the descriptor `lock`, and so holds that lock until it ends."""

    def __init__(self, lock: int) -> None:
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        # The keeper needs no setting of the node, and one of them may be a passphrase.
        environment = {
            name: value for name, value in os.environ.items() if not name.startswith("MEDLOCK_")
        }
        environment["PYTHONPATH"] = str(_IMPORT_ROOT)
        with theirs:
            try:
                self._process = subprocess.Popen(  # noqa: S603 - our own module
                    [sys.executable, "-P", "-m", keeper.__name__],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env=environment,
                    pass_fds=[lock],
                    umask=0o077,
                )
            except OSError as error:
                self._socket.close()
                raise ViewError("stopped", f"cannot start ({error.strerror})") from None

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    async def call(self, request: Request) -> Reply:
        """Sends one request and returns its reply. Canceling the call ends the process."""
        if not self.is_running:
            raise ViewError("stopped", "has ended")
        raw = json.encode(request)
        try:
            await asyncio.get_running_loop().sock_sendall(self._socket, LENGTH.pack(len(raw)) + raw)
            (size,) = LENGTH.unpack(await self._receive(LENGTH.size))
            reply = await self._receive(size)
        except OSError, EOFError:
            self._process.kill()
            raise ViewError("stopped", "has ended") from None
        except asyncio.CancelledError:
            self._process.kill()
            raise
        return checked(_REPLY.decode(reply))

    async def _receive(self, size: int) -> bytes:
        receive = partial(asyncio.get_running_loop().sock_recv, self._socket)
        received = bytearray()
        while len(received) < size:
            chunk = await receive(size - len(received))
            if not chunk:
                raise EOFError
            received += chunk
        return bytes(received)

    def stop(self) -> None:
        """Ends the process and waits for that. Blocking. No call may be in progress."""
        self._process.kill()
        self._process.wait()
        self._socket.close()
