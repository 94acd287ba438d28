"""Timeouts, timers and exponential backoff.

All times are seconds on the engine's monotonic clock, and none appears in a message. Rule numbers
refer to docs/internals/consensus.md.
"""

from dataclasses import dataclass

_DOUBLINGS_MAX = 32


@dataclass(frozen=True, slots=True)
class Timing:
    """A replica's timeouts and intervals, in seconds.

    The view timeout starts at `base_s` and doubles with each view, up to `cap_s`. `idle_s` is how
    long an idle primary may be silent. `retransmit_s` is the retransmission interval (rule 11) and
    the initial backoff, which grows to `backoff_s_max`. `response_s` is the minimum time before the
    same decided block is sent to a peer again (rule 10). The primary sends a Status every
    `primary_status_s` and the others every `status_s`. After a new connection, the next Status
    follows within `links_status_s`, so that peers soon stop relaying messages between the two
    nodes.
    """

    base_s: float = 1.0
    cap_s: float = 30.0
    idle_s: float = 5.0
    retransmit_s: float = 1.0
    backoff_s_max: float = 8.0
    response_s: float = 1.0
    primary_status_s: float = 1.0
    status_s: float = 3.0
    links_status_s: float = 0.2

    def view_timeout_s(self, view: int) -> float:
        """Returns `base_s`, doubled for each view after 0 and capped at `cap_s` (PBFT §4.5.2)."""
        return float(min(self.cap_s, self.base_s * 2 ** min(view, _DOUBLINGS_MAX)))


@dataclass(slots=True)
class Timers:
    """A replica's deadlines, each None if not running: `view` for the view timeout, `idle` for
    giving up on a silent primary, `resend` for retransmission and `status` for its heartbeat."""

    view: float | None = None
    idle: float | None = None
    resend: float | None = None
    status: float | None = None

    def first(self, *others: float | None) -> float | None:
        """Returns the earliest of these timers and any deadlines passed in, or None if unset."""
        earliest = None
        for at in (self.view, self.idle, self.resend, self.status, *others):
            if at is not None and (earliest is None or at < earliest):
                earliest = at
        return earliest


@dataclass(slots=True)
class Backoff:
    """A retry schedule whose interval doubles after each attempt."""

    next_at: float
    interval_s: float

    def passed(self, now: float, interval_s_max: float) -> bool:
        """Returns whether a retry is due and, if so, schedules the next one."""
        if now < self.next_at:
            return False
        self.interval_s = min(self.interval_s * 2, interval_s_max)
        self.next_at = now + self.interval_s
        return True


def is_due(at: float | None, now: float) -> bool:
    """Returns whether the deadline `at` is set and has been reached."""
    return at is not None and now >= at
