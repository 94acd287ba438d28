"""Collects process and disk metrics, and serves the node's metrics on a port apart from the API.

A scraper cannot renew the API's short-lived tokens, and should not have a principal's rights.
"""

import hmac
import math
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, Final, cast

from aiohttp import hdrs, web
from prometheus_client import CONTENT_TYPE_LATEST, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ledger.queries import members
from node.api.server.connection_limits import LimitedConnection
from node.api.server.listener import Runner
from node.health.warnings import NodeWarning
from node.node_backend import NodeBackend
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidSetting
from node.operator.keys import read_secret
from node.operator.last_backup import last_backup
from node.operator.logs import stderr_queue
from node.operator.safety import Installation, safety_warnings
from node.process.disk_space import disk_capacity

CONNECTIONS_MAX: Final = 8
TOKEN_BYTES_MIN: Final = 16


class MachineCollector(Collector):
    """A Prometheus collector, run in a thread, for disk space, TLS expiry, backups and the log."""

    def __init__(self, directory: Directory, config: NodeConfig, api: Runner) -> None:
        self._directory = directory
        self._quota_bytes = config.storage_quota_bytes
        self._api = api

    def collect(self) -> Iterator[Metric]:
        total, free = disk_capacity(self._directory.path, self._quota_bytes)
        yield GaugeMetricFamily("medlock_disk_size_bytes", "Size of the node's disk", total)
        yield GaugeMetricFamily("medlock_disk_free_bytes", "Free space on the node's disk", free)
        certificate, backup = self._api.certificate, last_backup(self._directory)
        yield GaugeMetricFamily(
            "medlock_api_certificate_expiry_timestamp_seconds",
            "Time at which the API's TLS certificate expires, or +Inf if there is none",
            math.inf if certificate is None else certificate.expires_s,
        )
        yield GaugeMetricFamily(
            "medlock_last_backup_timestamp_seconds",
            "Time of the last backup, or 0 if there is none",
            0 if backup is None else backup.time_ms / 1_000,
        )
        yield CounterMetricFamily(
            "medlock_log_dropped_lines_total",
            "Log lines that were lost because nothing read them from stderr",
            stderr_queue().dropped,
        )


def monitor(
    backend: NodeBackend, directory: Directory, config: NodeConfig, api: Runner
) -> list[Coroutine[Any, Any, None]]:
    """Registers process and disk metrics and the warnings about the installation, and adds the
    metrics port, if any, to the HTTP server `api`. Returns coroutines that serve the port. Raises
    `OperatorError` if the token file is unusable or the port cannot be opened."""

    def warnings() -> Iterator[NodeWarning]:
        expires_s = None if api.certificate is None else api.certificate.expires_s
        tls_key = None if api.certificate is None else api.certificate.key_path
        known = members(backend.store.state)
        return safety_warnings(
            Installation(directory, config, backend.me, known, expires_s, tls_key, time.time())
        )

    if not config.development:  # A test network is disposable.
        backend.health.warning_sources.append(warnings)
    ProcessCollector(registry=backend.registry)
    backend.registry.register(MachineCollector(directory, config, api))
    if config.metrics_listen is None:
        return []
    is_allowed = metrics_authorizer(config.metrics_token_file)

    async def respond(request: web.BaseRequest) -> web.Response:
        slot = cast("LimitedConnection", request.protocol).slot
        if not is_allowed(request.headers.get(hdrs.AUTHORIZATION, "")):
            await slot.throttle(slot.party)
            text = "send the token in metrics.token_file as a bearer token\n"
            return web.Response(status=401, text=text, headers={hdrs.WWW_AUTHENTICATE: "Bearer"})
        if (request.method, request.path) != (hdrs.METH_GET, "/metrics"):
            return web.Response(status=404, text="this port serves only GET /metrics\n")
        slot.admit(slot.party)  # A scrape beyond its share is served too, but can be evicted.
        body = await backend.in_thread(lambda: generate_latest(backend.registry))
        return web.Response(body=body, headers={hdrs.CONTENT_TYPE: CONTENT_TYPE_LATEST})

    return [api.add_port(config.metrics_listen, respond, CONNECTIONS_MAX)]


def metrics_authorizer(token_file: Path | None) -> Callable[[str], bool]:
    """Returns a function that checks whether a metrics request's Authorization header has the
    bearer token in `token_file`. Without a file, the function accepts every request."""
    if token_file is None:
        return lambda _: True
    token = read_secret(token_file, "metrics.token_file").strip()
    if len(token) < TOKEN_BYTES_MIN or len(token.split()) > 1:
        raise InvalidSetting(
            f"metrics.token_file must contain one word of at least {TOKEN_BYTES_MIN} characters",
            fix=f"run openssl rand -hex 32 > {token_file}",
        )
    return lambda header: hmac.compare_digest(
        header.encode(errors="surrogateescape"), b"Bearer " + token
    )
