"""Runs `medlock` commands in forks of a process that has already imported the product.

Starting an interpreter takes over a second per command, and a fork a hundredth of that. `program`
returns an executable that passes its arguments, environment, working directory and streams to this
server, and exits with the command's exit code. It does not forward signals.
"""

import atexit
import ctypes
import gc
import importlib
import json
import os
import pkgutil
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).parents[2]
PRELOADED = ("cli", "client", "node", "gateway", "testnet")
PR_SET_CHILD_SUBREAPER = 36
CRASHED = 98
_PROGRAM = """#!{python} -IS
import json, os, socket, sys
with socket.socket(socket.AF_UNIX) as zygote:
    zygote.connect({path!r})
    request = json.dumps([sys.argv[1:], dict(os.environ), os.getcwd()]).encode()
    socket.send_fds(zygote, [b"\\0"], [0, 1, 2])
    zygote.sendall(request)
    zygote.shutdown(socket.SHUT_WR)
    code = zygote.recv(1)
sys.exit(code[0] if code else 99)
"""


@cache
def program() -> Path:
    """Returns the path of an executable named `medlock`. The first call starts the server."""
    folder = Path(tempfile.mkdtemp(prefix="medlock-zygote-"))
    path, address = folder / "medlock", str(folder / "socket")
    server = subprocess.Popen(
        [sys.executable, "-P", __file__, address],
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    atexit.register(shutil.rmtree, folder)
    atexit.register(server.communicate)
    assert server.stdout is not None
    assert server.stdout.readline() == b"ready\n"
    path.write_text(_PROGRAM.format(python=sys.executable, path=address), "utf-8")
    path.chmod(0o755)
    return path


def serve(address: str) -> None:
    """Runs commands until standard input closes, which happens even if the tests are killed."""
    for name in PRELOADED:
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            with suppress(ImportError):  # An optional dependency may be missing.
                importlib.import_module(module.name)
    gc.freeze()
    if sys.platform == "linux":
        # Adopt detached nodes, so that their CPU time is attributed to the tests.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, _reap)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen()
        os.write(1, b"ready\n")
        while 0 not in select.select([0, listener], [], [])[0]:
            with listener.accept()[0] as connection:
                if os.fork() == 0:
                    listener.close()
                    _run(connection)


def _reap(*_: object) -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _run(connection: socket.socket) -> NoReturn:
    """Runs one command in the forked process."""
    from cli.main import main  # noqa: PLC0415 - only the server needs the product

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    code = CRASHED
    try:
        _, streams, _, _ = socket.recv_fds(connection, 1, 3)
        arguments, environment, folder = json.load(connection.makefile("rb"))
        for stream, descriptor in enumerate(streams):
            os.dup2(descriptor, stream)
            os.close(descriptor)
        os.chdir(folder)
        os.environ.clear()
        os.environ.update(environment)
        time.tzset()
        sys.argv = ["medlock", *arguments]
        main(arguments)
    except SystemExit as ended:
        code = int(ended.code or 0)
    except BaseException:  # noqa: BLE001 - printed as the interpreter would print it
        traceback.print_exc()
    finally:
        with suppress(OSError):
            sys.stdout.flush()
            sys.stderr.flush()
        with suppress(OSError):
            connection.send(bytes([code]))
        os._exit(0)


if __name__ == "__main__":
    serve(sys.argv[1])
