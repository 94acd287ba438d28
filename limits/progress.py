"""The time limit of a transfer, which does not run out while it makes progress (ADR 0069)."""

from typing import Final

BYTES_PER_S_MIN: Final = 2 << 10
"""The lowest rate that counts as progress. If any byte counted, the other side could drag a
transfer out forever."""


class Progress:
    """A transfer's remaining time, `left_s`. Waiting uses it up, and bytes earn it back.

    It never exceeds `pause_s_max`, so a fast start does not pay for a long stall.
    """

    def __init__(self, pause_s_max: float) -> None:
        self.left_s = self._pause_s_max = pause_s_max

    def record(self, size: int, waited_s: float) -> None:
        """Records that `size` more bytes were transferred in `waited_s` seconds."""
        self.left_s = min(self.left_s - waited_s + size / BYTES_PER_S_MIN, self._pause_s_max)
