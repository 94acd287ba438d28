"""Prometheus metrics of the HTTP server."""

from prometheus_client import CollectorRegistry, Counter, Histogram


class ApiMetrics:
    """Request counts and durations, labeled by declared route and never by the requested path."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._requests = Counter(
            "medlock_http_requests",
            "HTTP requests completed",
            ("method", "route", "status"),
            registry=registry,
        )
        self._seconds = Histogram(
            "medlock_http_request_seconds",
            "Time from a request's headers to the end of its response",
            ("method", "route"),
            registry=registry,
            buckets=(0.001, 0.005, 0.02, 0.05, 0.2, 1.0, 5.0, 30.0),
        )

    def record(self, method: str, route: str, status: int, seconds: float) -> None:
        self._requests.labels(method, route, str(status)).inc()
        self._seconds.labels(method, route).observe(seconds)
