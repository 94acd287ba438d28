"""A token bucket for rate limiting."""


class Bucket:
    """Allows `per_s` units per second on average, with a burst of one second's worth."""

    def __init__(self, per_s: float, now_s: float) -> None:
        self._per_s = per_s
        self._level = per_s
        self._at_s = now_s

    def take(self, amount: float, now_s: float) -> float:
        """Takes `amount` tokens, even on credit. Returns the seconds until any debt is repaid."""
        refilled = self._level + (now_s - self._at_s) * self._per_s
        self._level = min(self._per_s, refilled) - amount
        self._at_s = now_s
        return max(0.0, -self._level / self._per_s)
