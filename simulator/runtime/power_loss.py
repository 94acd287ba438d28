"""Simulates power loss, which can interrupt a process at any send, write, sync or worker job."""

from collections.abc import Callable


class PowerCut(BaseException):
    """Raised at a write, send or similar call once power is lost. Node code must not catch it."""


class Power:
    """The power supply of one process. Once it is off, every side effect raises `PowerCut`."""

    def __init__(self, ended: Callable[[], None]) -> None:
        """Creates a power supply that is on. `ended` is called when a scheduled crash occurs, just
        before `PowerCut` is raised."""
        self.on = True
        self._ended = ended
        self._left: int | None = None
        self._kind: str | None = None

    def crash_after(self, effects: int, kind: str | None = None) -> None:
        """Schedules a crash after `effects` more I/O operations (0: just before the next one).

        If `kind` is given (`send`, `write`, `sync` or `work`), only operations of that kind count.
        """
        self._left, self._kind = effects, kind

    def disarm(self) -> None:
        """Cancels the crash that `crash_after` scheduled."""
        self._left = None

    def spend(self, kind: str) -> None:
        """Counts one operation of `kind` (`send`, `write`, `sync` or `work`) toward a scheduled
        crash. Raises `PowerCut` if the power is off."""
        if not self.on:
            raise PowerCut
        if self._left is not None and (self._kind is None or self._kind == kind):
            if self._left == 0:
                self.on = False
                self._ended()
                raise PowerCut
            self._left -= 1
