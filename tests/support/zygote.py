"""Runs `medlock` commands and nodes in forks of a process that has already imported the product.

Starting an interpreter takes over a second per command, and a fork a hundredth of that. A fork is a
process of its own, with the caller's environment, working directory and streams. It skips only the
interpreter's startup and shutdown, so tests of those start `sys.executable` instead.
"""

import atexit
import ctypes
import gc
import importlib
import marshal
import os
import pkgutil
import runpy
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

from tests.support.waiting import TIMEOUT_S

ROOT = Path(__file__).parents[2]
PACKAGES = ("cli", "client", "node", "gateway", "testnet")
HASH_SEEDS = ("1", "2")
"""One server runs per seed, so that nodes disagree if a result depends on the order of a set."""
PR_SET_CHILD_SUBREAPER = 36
CRASHED = 98
IMPORTED_LATE = ("cryptography.hazmat.backends.openssl", "encodings.idna", "uvloop")
"""Modules that every node would otherwise import after the fork."""
PRELUDE = "ZYGOTE_PRELUDE"
"""The environment variable that names a script for the fork to run before its command."""
_NUMBER = struct.Struct("i")
"""A server replies with two numbers: the fork's PID, and later its exit code."""
_PROGRAM = """#!{python} -IS
import _socket, _struct, marshal, os, sys
zygote = _socket.socket(_socket.AF_UNIX)
zygote.connect({path!r})
zygote.sendmsg([b"0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, _struct.pack("iii", 0, 1, 2))])
zygote.sendall(marshal.dumps([sys.argv[1:], dict(os.environ), os.getcwd(), False]))
zygote.shutdown(_socket.SHUT_WR)
with open(zygote.detach(), "rb") as reply:
    os._exit(_struct.unpack("ii", reply.read(8))[1])
"""
"""Uses only built-in modules. Importing `json` and `socket` would triple its cost."""
_INSTALLED_PROGRAM = """#!/bin/sh
[ -e '{folder}/used'"$1" ] && exec '{forked}' "$@"
: >'{folder}/used'"$1"
exec '{real}' "$@"
"""


def program(patches: str = "") -> Path:
    """Returns the path of an executable named `medlock`, which does not forward signals.

    The first call starts the servers. `patches` names a module whose `installed` context manager
    changes the product in them.
    """
    return _checkout_program(patches)


@cache
def _checkout_program(patches: str) -> Path:
    return _start_servers(Path(sys.executable), ROOT, dict(os.environ), "", patches)


@cache
def installed_program(real: Path) -> Path:
    """Works like `program`, but runs the wheel whose `medlock` executable is `real`.

    The first use of each top-level command runs `real` itself, to test what that command imports.
    """
    folder = temporary_folder()
    (folder / "tests").symlink_to(ROOT / "tests")  # The rest of the checkout must stay hidden.
    environ = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    forked = _start_servers(real.with_name("python"), folder, environ, "medlock.", "")
    text = _INSTALLED_PROGRAM.format(folder=folder, forked=forked, real=real)
    return _write_program(folder, text)


def launcher(script: Path) -> str:
    """Returns a `--launcher` that runs `script` in each node, after the product is imported."""
    return f"env {PRELUDE}={script}"


def _start_servers(python: Path, cwd: Path, environ: dict[str, str], *arguments: str) -> Path:
    """Starts one server per hash seed, and returns the program that sends commands to them."""
    folder = temporary_folder()
    # One at a time, so that only the first has to compile the modules.
    for seed in HASH_SEEDS:
        server = subprocess.Popen(
            [python, "-m", __name__, folder / seed, *arguments],
            cwd=cwd,
            env=environ | {"PYTHONHASHSEED": seed},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            # A signal to the tests' process group must leave the server alive to kill the nodes.
            start_new_session=True,
        )
        atexit.register(server.communicate)
        assert server.stdout is not None
        assert server.stdout.readline() == b"ready\n"
    text = _PROGRAM.format(python=sys.executable, path=str(folder / HASH_SEEDS[0]))
    return _write_program(folder, text)


def temporary_folder() -> Path:
    """Returns a new folder that is deleted when this process exits."""
    folder = Path(tempfile.mkdtemp(prefix="medlock-zygote-"))
    atexit.register(shutil.rmtree, folder)
    return folder


def _write_program(folder: Path, text: str) -> Path:
    path = folder / "medlock"
    path.write_text(text)
    path.chmod(0o755)
    return path


class Fork:
    """A running `medlock` command, with the parts of `subprocess.Popen` that the tests use.

    `streams` are the descriptors of its stdin, stdout and stderr. `servers` is the folder of
    `program`.
    """

    def __init__(
        self,
        arguments: Sequence[object],
        streams: Sequence[int] = (0, 1, 2),
        *,
        environ: Mapping[str, str] = os.environ,
        servers: Path | None = None,
        new_session: bool = False,
    ) -> None:
        words = list(map(str, arguments))
        directory = Path(words[words.index("--dir") + 1]).name if "--dir" in words[:-1] else ""
        seed = HASH_SEEDS[sum(os.fsencode(directory)) % len(HASH_SEEDS)]
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(str((servers or program().parent) / seed))
        socket.send_fds(self._socket, [b"\0"], streams)
        request = [words, dict(environ), str(Path.cwd()), new_session]
        self._socket.sendall(marshal.dumps(request))
        self._socket.shutdown(socket.SHUT_WR)
        self.pid = self._receive()
        self.returncode: int | None = None

    def _receive(self) -> int:
        return _NUMBER.unpack(self._socket.recv(_NUMBER.size, socket.MSG_WAITALL))[0]

    def poll(self, timeout_s: float = 0) -> int | None:
        """Returns the exit code, or None if the command still runs after `timeout_s`."""
        if self.returncode is None:
            self._socket.settimeout(timeout_s)
            with suppress(BlockingIOError, TimeoutError):
                self.returncode = self._receive()
                self._socket.close()
        return self.returncode

    def wait(self, timeout_s: float = 2 * TIMEOUT_S) -> int:
        """Returns the exit code, which is negative if a signal ended the command."""
        if (code := self.poll(timeout_s)) is None:
            self.kill()
            raise TimeoutError(f"process {self.pid} did not exit")
        return code

    def send_signal(self, number: signal.Signals) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def detach(self) -> None:
        """Leaves the command running, and gives up its exit code."""
        self._socket.close()

    def kill(self) -> None:
        """Kills the command and waits for it to exit."""
        self.send_signal(signal.SIGKILL)
        self.poll(TIMEOUT_S)


def serve(address: Path, prefix: str) -> None:
    """Runs commands until standard input closes, which happens even if the tests are killed.
    Then kills the commands and nodes that are still running.

    `prefix` precedes the names of the product's packages.
    """
    for name in (*(prefix + each for each in PACKAGES), "biip"):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            with suppress(ImportError):  # An optional dependency may be missing.
                importlib.import_module(module.name)
    _warm_up(prefix)
    vars(sys.modules[f"{prefix}testnet.processes"])["subprocess"] = forking(address.parent)
    # Tests take networks down and up again, and another test could take the default ports between.
    creation = vars(sys.modules[f"{prefix}testnet.creation"])
    creation["default_ports"] = lambda _: creation["free_ports"](3)
    gc.freeze()
    gc.enable()
    if sys.platform == "linux":
        # Adopt detached nodes, so that their CPU time is attributed to the tests.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    callers: dict[int, socket.socket] = {}
    exited, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    with exited, wakeup, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(address))
        listener.listen()
        os.write(1, b"ready\n")
        while 0 not in (ready := select.select([0, listener, exited], [], [])[0]):
            if exited in ready:
                exited.recv(4096)
                _reap(callers)
                continue
            caller = listener.accept()[0]
            if (pid := os.fork()) == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                for inherited in (exited, wakeup, listener, *callers.values()):
                    inherited.close()
                _run(caller, sys.modules[f"{prefix}cli.main"].main)
            callers[pid] = caller
            _reply(caller, pid)
    for pid in callers:
        os.kill(pid, signal.SIGKILL)


def _warm_up(prefix: str) -> None:
    """Does some of the work that is the same in every node, once for all of them."""
    for name in IMPORTED_LATE:
        importlib.import_module(name)
    # Compiling the routes' regular expressions, which `re` caches, is a sixth of a node's startup.
    route = sys.modules[f"{prefix}node.api.server.routing"].Route
    router = sys.modules["aiohttp.web"].UrlDispatcher()
    for each in gc.get_objects():
        if type(each) is route:
            for pattern in (each.pattern, *each.aliases):
                router.add_resource(pattern)


def forking(servers: Path) -> SimpleNamespace:
    """Returns a stand-in for the `subprocess` module that starts nodes as forks of `servers`."""
    return SimpleNamespace(**vars(subprocess) | {"Popen": partial(_start_node, servers)})


def _start_node(servers: Path, command: list[str], **options: Any) -> Any:
    """Replaces `Popen` where a test network starts a node. Only our `launcher` can fork."""
    variable, _, script = command[1].partition("=")
    if variable == PRELUDE:
        options["env"][PRELUDE] = script
    elif command[0] != sys.executable:
        return subprocess.Popen(command, **options)
    with Path(os.devnull).open("rb") as nothing:
        return Fork(
            command[command.index("medlock") + 1 :],
            (nothing.fileno(), options["stdout"], options["stderr"]),
            environ=options["env"],
            servers=servers,
            new_session=options["start_new_session"],
        )


def _reap(callers: dict[int, socket.socket]) -> None:
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if caller := callers.pop(ended[0], None):
                with caller:
                    _reply(caller, os.waitstatus_to_exitcode(ended[1]))


def _reply(caller: socket.socket, number: int) -> None:
    with suppress(ConnectionError):  # A node outlives the command that started it.
        caller.send(_NUMBER.pack(number))


def _run(caller: socket.socket, main: Callable[[list[str]], object]) -> NoReturn:
    """Runs one command in the forked process."""
    code = CRASHED
    try:
        with caller, caller.makefile("rb") as request:
            _, streams, _, _ = socket.recv_fds(caller, 1, 3)
            arguments, environment, folder, new_session = marshal.load(request)
        if new_session:
            os.setsid()
        for stream, descriptor in enumerate(streams):
            os.dup2(descriptor, stream)
            os.close(descriptor)
        os.chdir(folder)
        os.environ.clear()
        os.environ.update(environment)
        time.tzset()
        sys.argv = ["medlock", *arguments]
        if PRELUDE in os.environ:
            runpy.run_path(os.environ[PRELUDE])
        main(arguments)
    except SystemExit as ended:
        code = int(ended.code or 0)
    except BaseException:  # noqa: BLE001 - printed as the interpreter would print it
        traceback.print_exc()
    finally:
        with suppress(OSError):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    gc.disable()  # Nearly everything that importing allocates stays alive.
    with importlib.import_module(sys.argv[3]).installed() if sys.argv[3] else nullcontext():
        serve(Path(sys.argv[1]), sys.argv[2])
