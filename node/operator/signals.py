"""The signals that stop a node or reload its configuration.

Service managers, log rotation and terminals send signals other than SIGTERM, and the default action
for nearly all of them would kill the process without a clean shutdown.
"""

import asyncio
import signal
from collections.abc import Callable
from typing import Final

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
    """Makes the running event loop call `stop` or `reload` on the corresponding signals."""
    loop = asyncio.get_running_loop()
    for numbers, react in ((STOP, stop), (RELOAD, reload)):
        for number in numbers:
            loop.add_signal_handler(number, react)
