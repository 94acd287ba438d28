"""The signals that stop a node or reload its configuration, and its messages to systemd.

Service managers, log rotation and terminals send signals other than SIGTERM, and the default action
for nearly all of them would kill the process without a clean shutdown.
"""

import asyncio
import logging
import os
import signal
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from node.operator.errors import StopTimeout
from node.operator.logs import stderr_queue

_LOG: Final = logging.getLogger("medlock.daemon")
STOP_S: Final = 9.0
"""How long a clean stop may take. Container runtimes kill a process after ten seconds."""
LOG_S: Final = 0.5
"""How long a forced stop waits for its log entry to be written."""
STOP: Final = tuple(
    getattr(signal, name)
    for name in ("SIGTERM", "SIGINT", "SIGQUIT", "SIGPWR")
    if hasattr(signal, name)
)
"""The signals that stop a node: from service managers, Ctrl-C, Ctrl-\\, or a power failure."""
RELOAD: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""The signals that reload the configuration, sent by `systemctl reload` or by log rotation."""


def ignore_reload() -> None:
    """Ignores reload signals during startup, when the configuration is being read anyway."""
    for number in RELOAD:
        signal.signal(number, signal.SIG_IGN)


def handle(stop: Callable[[], object], reload: Callable[[], object]) -> None:
    """Makes the running event loop call `stop` on signals such as SIGTERM, and `reload` on those
    such as SIGHUP. Call this before starting any thread, since threads inherit the signal mask."""
    loop = asyncio.get_running_loop()
    for number in RELOAD:
        loop.add_signal_handler(number, reload)

    def await_stop() -> None:
        signal.sigwait(STOP)
        limit_stop()
        with suppress(RuntimeError):  # The loop has already ended.
            loop.call_soon_threadsafe(stop)

    # A thread receives these signals, because the event loop itself may be what hangs.
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP)
    threading.Thread(target=await_stop, daemon=True).start()


def notify(state: str) -> None:
    """Sends `state`, such as `READY=1`, to systemd if it asked for notifications (sd_notify(3))."""
    if not (address := os.environ.get("NOTIFY_SOCKET")):
        return
    if address.startswith("@"):  # A name in the abstract namespace.
        address = f"\0{address[1:]}"
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(state.encode(), socket.MSG_DONTWAIT, address)
    except OSError as error:
        _LOG.warning("cannot notify the service manager at NOTIFY_SOCKET: %s", error)


def limit_stop() -> None:
    """Ends the process if it is still running after `STOP_S`. This is as safe as a power failure:
    everything that the node has acknowledged is already on disk."""

    def end() -> None:
        signal.setitimer(signal.ITIMER_REAL, LOG_S)  # Kills the process if the log blocks.
        _LOG.error(
            "the node did not stop within %g s and is exiting now; check its disk and database",
            STOP_S,
            extra={"code": StopTimeout.code, "number": StopTimeout.number},
        )
        stderr_queue().drain(LOG_S / 2)
        os._exit(StopTimeout.kind.exit_code)

    timer = threading.Timer(STOP_S, end)
    timer.daemon = True
    timer.start()
