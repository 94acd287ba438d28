"""Counts the HL7 v2 messages of each sender for `medlock status` and the metrics."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

UNKNOWN: Final = "(unknown)"
"""The name under which all clients that are not a configured sender are counted."""
OUTCOMES: Final = {"AA": "accepted", "AE": "error", "AR": "rejected", "": "unanswered"}
REJECTIONS_MAX: Final = 20
CONTROL_ID_MAX: Final = 199
"""The longest message control ID (field MSH-10) that any version of HL7 v2 allows."""


class Traffic(Collector):
    """What each of the `senders` has sent since the node started. It keeps no clinical data."""

    def __init__(self, senders: Iterable[str]) -> None:
        self._counts: Counter[tuple[str, str]] = Counter()
        self._last_ms = dict.fromkeys((*senders, UNKNOWN), 0)
        self._rejections: dict[str, deque[dict[str, Any]]] = {
            name: deque(maxlen=REJECTIONS_MAX) for name in self._last_ms
        }

    def count(self, sender: str, outcome: str, code: str, control_id: str, now_ms: int) -> None:
        """Counts a message from `sender`. `outcome` is its acknowledgment code: AA (accepted), AE
        (error), AR (rejected), or "" if none was sent. `code` is the error code, if any."""
        self._counts[sender, outcome] += 1
        self._last_ms[sender] = now_ms
        if outcome != "AA":
            rejection = {"time_ms": now_ms, "control_id": control_id[:CONTROL_ID_MAX], "code": code}
            self._rejections[sender].append(rejection | {"outcome": OUTCOMES[outcome]})

    def document(self) -> dict[str, Any]:
        """Returns each sender's last message time, message counts and recent rejections as JSON."""
        return {
            name: {
                "last_message_ms": last_ms or None,
                "counts": {
                    label: self._counts[name, outcome] for outcome, label in OUTCOMES.items()
                },
                "rejections": list(self._rejections[name]),
            }
            for name, last_ms in self._last_ms.items()
        }

    def collect(self) -> Iterator[Metric]:
        messages = CounterMetricFamily(
            "medlock_hl7v2_messages", "HL7 v2 messages received", labels=["sender", "outcome"]
        )
        last = GaugeMetricFamily(
            "medlock_hl7v2_last_message_timestamp_seconds",
            "Time of a sender's last HL7 v2 message, or 0 if it has sent none since the start",
            labels=["sender"],
        )
        for name, last_ms in self._last_ms.items():
            last.add_metric([name], last_ms / 1_000)
            for outcome, label in OUTCOMES.items():
                messages.add_metric([name, label], self._counts[name, outcome])
        yield from (messages, last)
