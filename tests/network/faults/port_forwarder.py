"""Forwards a loopback port to the same loopback port inside a network namespace. Requires root.

    python -m tests.network.faults.port_forwarder NAMESPACE PORT

Prints a line once it is listening. A socket stays in the namespace in which it was created, so one
process can listen outside, call `setns`, and then connect inside.
"""

import asyncio
import ctypes
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path

CLONE_NEWNET = 0x40000000
CHUNK_BYTES = 1 << 16


def enter(namespace: str) -> None:
    """Moves this process into the named network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/run/netns", namespace).open("rb") as file:
        if libc.setns(file.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies everything from `reader` to `writer`, then closes `writer`."""
    with suppress(OSError):
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()
    writer.close()


async def pass_through(listener: socket.socket, port: int) -> None:
    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(pump(reader, inner_writer), pump(inner_reader, writer))

    server = await asyncio.start_server(connected, sock=listener)
    sys.stdout.write("open\n")
    sys.stdout.flush()
    await server.serve_forever()


def main() -> None:
    namespace, port = sys.argv[1], int(sys.argv[2])
    listener = socket.create_server(("127.0.0.1", port))
    enter(namespace)
    asyncio.run(pass_through(listener, port))


if __name__ == "__main__":
    main()
