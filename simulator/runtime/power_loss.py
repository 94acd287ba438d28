"""Simulates power loss. Every side effect of a process passes through here, so any can crash it."""

from collections.abc import Callable


class PowerCut(BaseException):
    """The process lost power at this side effect. Node code must never catch this."""


class Power:
    """The power supply of one process. Once it is off, every side effect raises `PowerCut`."""

    def __init__(self, ended: Callable[[], None]) -> None:
        """`ended` is called when an armed crash fires, just before `PowerCut` is raised."""
        self.on = True
        self._ended = ended
        self._left: int | None = None
        self._kind: str | None = None

    def crash_after(self, effects: int, kind: str | None = None) -> None:
        """Arms a crash that fires after `effects` more side effects (0: before the next one).

        `kind` counts only "send", "write", "sync" or "work" effects.
        """
        self._left, self._kind = effects, kind

    def disarm(self) -> None:
        """Cancels the armed crash."""
        self._left = None

    def spend(self, kind: str) -> None:
        """Counts a side effect that is about to happen. Raises `PowerCut` if the power is off."""
        if not self.on:
            raise PowerCut
        if self._left is not None and (self._kind is None or self._kind == kind):
            if self._left == 0:
                self.on = False
                self._ended()
                raise PowerCut
            self._left -= 1
