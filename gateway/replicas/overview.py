"""Describes a member's replicas to the operator, as a list, as warnings and as metrics."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from client.models.node import ReplicaStatus
from gateway.core.fence import Fence
from gateway.core.siblings import Siblings
from gateway.replicas.listing import Listing
from node.clock import Clock
from node.health.warnings import NodeWarning
from p2p.wire import ReplicaReport

CONTENDED_LOSSES: Final = 5
CONTENDED_S: Final = 60.0
"""A replica that loses the fencing token so often in this time is not the only one written to."""


class Overview(Collector):
    """The replicas as one of them sees them. `own_report()` returns what that one reports."""

    def __init__(
        self,
        siblings: Siblings,
        listing: Listing,
        fence: Fence,
        own_report: Callable[[], ReplicaReport],
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._losses_s: deque[float] = deque(maxlen=CONTENDED_LOSSES)
        fence.on_loss.append(lambda: self._losses_s.append(clock.monotonic_s()))
        self._siblings = siblings
        self._listing = listing
        self._fence = fence
        self._own_report = own_report
        self._measured: dict[int, tuple[bool, bool]] = {}

    def statuses(self) -> list[ReplicaStatus]:
        """Returns the member's own node and each of its listed replicas."""
        own, holder = self._own_report(), self._fence.holder()
        reports = self._siblings.running() | {self._siblings.number: own}
        statuses: list[ReplicaStatus] = []
        for number in sorted(self._siblings.others() | {self._siblings.number}):
            report = reports.get(number)
            status: ReplicaStatus = {
                "number": number,
                "address": self._listing.addresses.get(number),
                "state": "down" if report is None else report.problem or "ready",
                "height": None if report is None else report.height,
                "software": None if report is None else report.software,
                "writes": number == holder,
                "differs": [] if report is None else _differences(own, report),
            }
            statuses.append(status)
        return statuses

    def warnings(self) -> Iterator[NodeWarning]:
        if not self._siblings.others():
            return
        for number in self._siblings.down():
            removal = f"; or destroy it, and run medlock replica remove {number} --destroyed"
            yield NodeWarning(
                "replica.down",
                f"replica {number} does not report, so this member attests no erasures",
                f"start it, or check its link to this node{removal if number else ''}",
            )
        for number in self._siblings.duplicated():
            yield NodeWarning(
                "replica.duplicate",
                f"two machines run as replica {number}, so this member attests no erasures",
                "stop one of them, and destroy its directory",
            )
        since_s = self._clock.monotonic_s() - CONTENDED_S
        if len(self._losses_s) == CONTENDED_LOSSES and self._losses_s[0] > since_s:
            yield NodeWarning(
                "replica.contended",
                "writes or sign-ins arrive at several replicas at once, which makes them slow",
                "have the load balancer send them to the ready replica with the lowest number",
            )
        for number, report in sorted(self._siblings.running().items()):
            if names := _differences(self._own_report(), report):
                yield NodeWarning(
                    "replica.differs",
                    f"replica {number} may answer differently, because it has another "
                    f"{' and '.join(names)}",
                    "make the same change on every replica; node.toml also needs a restart",
                )

    def measure(self) -> None:
        """Updates the metrics, which another thread collects."""
        statuses = self.statuses() if self._siblings.others() else []
        self._measured = {
            status["number"]: (status["state"] == "ready", status["writes"]) for status in statuses
        }

    def collect(self) -> Iterator[Metric]:
        ready = GaugeMetricFamily(
            "medlock_replica_ready",
            "1 if a replica of this member reports that it is ready",
            labels=["replica"],
        )
        writes = GaugeMetricFamily(
            "medlock_replica_writes",
            "1 for the replica that holds this member's fencing token",
            labels=["replica"],
        )
        for number, (is_ready, is_writer) in self._measured.items():
            ready.add_metric([str(number)], is_ready)
            writes.add_metric([str(number)], is_writer)
        yield from (ready, writes)


def _differences(own: ReplicaReport, other: ReplicaReport) -> list[str]:
    if own.software != other.software:  # Each release has its own settings and defaults.
        return []
    common = own.files.keys() & other.files.keys()
    return sorted(name for name in common if own.files[name] != other.files[name])
