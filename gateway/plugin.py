"""What runs beside a member's node: the gateway, or only the deletion of erased data."""

import logging
import os
from collections.abc import Mapping
from dataclasses import replace
from datetime import tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import tzlocal
from aiohttp import web

from gateway.epcis.service.supply import EpcisSettings
from gateway.gateway import ErasureService, Gateway, GatewaySettings
from gateway.http.extension import extension_of
from gateway.oidc.provider import OidcSettings
from node.api.server.calls import Call
from node.api.server.routing import Extension, Route
from node.clock import Clock
from node.node_backend import NodeBackend
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidSetting
from node.operator.keys import read_secret
from node.workers import ThreadWorkers, Workers, using

_LOG: Final = logging.getLogger("medlock.daemon")


class GatewayPlugin:
    """The companion that `node.daemon` expects.

    Has threads of its own, so that a slow database holds up neither the admission of transactions
    nor what peers fetch; and separate ones for requests, so that searches delay no key release.
    """

    def __init__(self, runs: Gateway | ErasureService, threads: int) -> None:
        self.runs = runs
        self._requests, self._background = ThreadWorkers(threads), ThreadWorkers(threads + 1)
        self.extension: Extension | None = None
        if isinstance(runs, Gateway):
            self.extension = _served_by(self._requests, extension_of(runs))

    async def run(self) -> None:
        """Until cancelled."""
        with using(self._background):
            await self.runs.run()

    def close(self) -> None:
        """Waits for the threads, and releases the files."""
        self._requests.close()
        self._background.close()
        self.runs.close()


def _served_by(workers: Workers, extension: Extension) -> Extension:
    def moved(route: Route) -> Route:
        async def respond(call: Call) -> web.StreamResponse:
            with using(workers):
                return await route.respond(call)

        return replace(route, respond=respond)

    async def reindex() -> Mapping[str, int]:
        with using(workers):
            return await extension.reindex()

    return replace(extension, routes=tuple(map(moved, extension.routes)), reindex=reindex)


def open_plugin(
    directory: Directory, passphrase: bytes, config: NodeConfig, backend: NodeBackend, clock: Clock
) -> GatewayPlugin:
    """Opens the gateway. A node without the organization's service wallet, or with the gateway
    disabled in its configuration, only deletes what the chain has erased."""
    gateway = None
    if config.gateway_enabled:
        gateway = Gateway.open(
            directory.path,
            passphrase,
            backend,
            clock,
            os.urandom,
            GatewaySettings(
                config.gateway_patient_wallets,
                config.gateway_patient_systems,
                EpcisSettings(
                    config.gateway_epcis_policy == "binding",
                    config.gateway_epcis_hosts,
                    "parties" if config.gateway_epcis_visibility == "parties" else "consortium",
                ),
                patient_webhook=config.gateway_patient_webhook,
                oidc=_oidc(config),
                database=config.gateway_database,
                time_zone=time_zone_of(config),
            ),
        )
    if gateway is not None:
        backend.gateway = gateway.document
        return GatewayPlugin(gateway, config.workers)
    why = "keys/ holds no service wallet" if config.gateway_enabled else "gateway.enabled is false"
    _LOG.warning(
        "no gateway: %s. Erased data is deleted, but the deletion is not attested",
        why,
    )
    erasing = ErasureService(directory.path, backend)
    backend.gateway = erasing.document
    return GatewayPlugin(erasing, config.workers)


def time_zone_of(config: NodeConfig) -> tzinfo:
    """The configured time zone, or else the system's. Raises `OperatorError` (E004)."""
    if config.time_zone is not None:
        return ZoneInfo(config.time_zone)
    try:
        return tzlocal.reload_localzone()
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise InvalidSetting(
            "time_zone is not set, and the system's time zone cannot be determined",
            fix='set it in node.toml, for example time_zone = "Europe/Berlin"',
        ) from None


def _oidc(config: NodeConfig) -> OidcSettings | None:
    if config.oidc_issuer is None or config.oidc_client_id is None:
        return None
    secret_file = config.oidc_client_secret_file
    return OidcSettings(
        config.oidc_issuer,
        config.oidc_client_id,
        None if secret_file is None else read_secret(secret_file).decode(errors="replace"),
        config.oidc_scopes,
        config.oidc_name_claim,
        config.oidc_roles_claim,
        {
            "clinician": config.oidc_clinician_roles,
            "auditor": config.oidc_auditor_roles,
            "administrator": config.oidc_administrator_roles,
        },
    )
