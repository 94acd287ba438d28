"""The node plugin that runs the gateway."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Hashable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from datetime import tzinfo
from functools import partial
from typing import Concatenate, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import tzlocal
from aiohttp import web

from client.models.gateway import Remapped
from client.proxy import Proxy
from gateway.epcis.service.supply import EpcisSettings
from gateway.fhir.categories import CategoryRules
from gateway.fhir.supported import SUPPORTED
from gateway.gateway import Gateway
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.mllp import MllpServer
from gateway.hl7v2.remapping import remap
from gateway.http import app_keys
from gateway.http.routes import ERROR_FORMATS, GATEWAY_ROUTES
from gateway.replicas.settings import hash_settings
from gateway.repository.recalls.patients import recall_alerts, sales_gaps
from gateway.settings import GatewaySettings
from gateway.signin.oidc.provider import OidcSettings
from node.api.server.calls import Call
from node.api.server.dispatch import API
from node.api.server.listener import open_port
from node.api.server.routing import Extension, Respond
from node.backend import Busy
from node.clock import Clock
from node.health.warnings import NodeWarning
from node.lanes import Lanes, RequestLane
from node.node_backend import NodeBackend
from node.operator.config import NodeConfig, split_address
from node.operator.descriptors import mllp_connections, raise_limit
from node.operator.directory import Directory
from node.operator.errors import InvalidSetting
from node.operator.hl7_senders import Sender
from node.operator.keys import read_secret
from node.operator.proxy import outgoing_proxy
from node.process.reload import tls_files
from node.workers import always, using

_LOG: Final = logging.getLogger("medlock.daemon")


class GatewayPlugin:
    """Runs the gateway inside the node's process.

    The plugin has its own threads, so that a slow database delays neither transaction admission nor
    peers. Requests use a separate pool, so that searches never delay key grants.
    """

    def __init__(self, service: Gateway | None, threads: int) -> None:
        self.service = service
        takes_turns = always if service is None else service.takes_turns
        self._requests = Lanes(threads, takes_turns)
        self._background = Lanes(threads + 1, takes_turns)
        self._has_started = False
        self._mllp: MllpServer | None = None
        self.extension: Extension | None = None
        if service is not None:
            own = extension_of(service)
            routes = [replace(route, respond=self._for_http(route.respond)) for route in own.routes]
            self.extension = replace(own, routes=routes, reindex=self._for_operator(own.reindex))

    def _serving(self, caller: Hashable) -> AbstractContextManager[None]:
        """Gives one request of `caller` its threads. Raises `Busy` until the plugin has started.

        The plugin starts only once the member is admitted and the node has reached the checkpoint
        that its operator trusts. Until then, the staff and consents on its chain may be forged.
        """
        if not self._has_started:
            cause = "the gateway is waiting for this node's admission or checkpoint block"
            raise Busy("gateway.behind", cause)
        return using(RequestLane(self._requests, caller))

    def _for_http(self, respond: Respond) -> Respond:
        async def serve(call: Call) -> web.StreamResponse:
            with self._serving(call.caller and call.caller.principal):
                return await respond(call)

        return serve

    def _for_mllp[**P, T](
        self, work: Callable[Concatenate[Sender, P], Awaitable[T]]
    ) -> Callable[Concatenate[Sender, P], Awaitable[T]]:
        async def serve(sender: Sender, /, *arguments: P.args, **options: P.kwargs) -> T:
            with self._serving(sender.name):
                await self._catch_up()
                return await work(sender, *arguments, **options)

        return serve

    async def _catch_up(self) -> None:
        """Lets an HL7 v2 message see all that the member's other replicas have acknowledged."""
        gateway = self.service
        if gateway is not None and gateway.replicas.entrance.exist():
            await gateway.replicas.entrance.catch_up()
            await gateway.indexed()

    def _for_operator[**P, T](self, work: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        async def serve(*arguments: P.args, **options: P.kwargs) -> T:
            with self._serving("operator"):
                return await work(*arguments, **options)

        return serve

    def open_mllp(self, directory: Directory, config: NodeConfig) -> None:
        """Opens the HL7 v2 port, if one is configured. Raises `OperatorError` if the port cannot be
        opened or the senders' settings are unusable."""
        gateway, senders = self.service, config.hl7v2_senders.values()
        if gateway is None or config.hl7v2_listen is None:
            return
        tls = tls_files(config) if any(sender.certificate for sender in senders) else None
        self._mllp = MllpServer(
            credentials=Credentials(senders, directory.path, tls),
            socket=open_port(*split_address(config.hl7v2_listen)),
            accept=self._for_mllp(gateway.intake.accept),
            note_rejected=self._for_mllp(gateway.intake.note_rejected),
            workers=self._requests,
            clock=gateway.chain.clock,
            connections_max=max(1, mllp_connections(raise_limit())),
            development=config.development,
        )
        gateway.fence.on_loss.append(self._mllp.release_senders)
        gateway.hl7v2_traffic = self._mllp.traffic
        gateway.chain.registry.register(self._mllp.traffic)
        gateway.chain.tables.add(self._mllp.usage)

    async def run(self) -> None:
        self._has_started = True
        if self.service is not None:
            with using(self._background):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self.service.run())
                    if self._mllp is not None:
                        tasks.create_task(self._mllp.run())

    def close(self) -> None:
        """Waits for the plugin's threads to finish and closes its files."""
        self._requests.close()
        self._background.close()
        if self._mllp is not None:
            self._mllp.socket.close()
        if self.service is not None:
            self.service.close()


def extension_of(gateway: Gateway) -> Extension:
    """Returns the API extension with all routes of `gateway`."""

    async def ask_anew(_request: web.Request, _response: web.StreamResponse) -> None:
        gateway.chain.forget_confirmation()  # A download must notice a later revocation.

    def attach(app: web.Application) -> None:
        app.on_response_prepare.append(ask_anew)
        app[app_keys.CHAIN] = gateway.chain
        app[app_keys.RESOURCES] = gateway.resources
        app[app_keys.FAILURES] = gateway.failures
        app[app_keys.EXPORTS] = gateway.exports
        app[app_keys.SUBSCRIPTIONS] = gateway.subscriptions
        app[app_keys.REPAIRS] = gateway.repairs
        app[app_keys.IDENTITY_FEEDS] = gateway.identity_feeds
        app[app_keys.SOURCES] = gateway.intake.sources
        remapper: Callable[[bytes], Awaitable[Remapped]] = partial(remap, gateway.intake)
        app[app_keys.REMAP] = remapper
        app[app_keys.RETRY] = gateway.intake.retry
        app[app_keys.SUPPLY] = gateway.supply
        app[app_keys.EVENT_INDEX_STATUS] = gateway.event_index_status
        app[app_keys.SERVICE_KEYS] = gateway.service_keys
        app[app_keys.INHERITANCE] = gateway.inheritance
        app[app_keys.CONNECTIONS] = gateway.connections
        app[app_keys.STAFF_NAMES] = gateway.staff_names
        app[app_keys.STAFF_SESSIONS] = gateway.staff_sessions
        app[app_keys.REPLICAS] = gateway.replicas
        app[API].replicas = gateway.replicas.entrance
        app[API].apps = gateway.connections
        app[API].serial_key = gateway.supply.products.key
        app[API].recorded_goods[gateway.chain.member] = partial(
            recall_alerts, gateway.resources, gateway.supply.products.key
        )
        app[API].sales_gaps[gateway.chain.member] = partial(sales_gaps, gateway.resources)
        app[API].grace_ms = gateway.supply.grace_ms
        app[API].is_capturing = gateway.supply.is_capturing

    return Extension(GATEWAY_ROUTES, ERROR_FORMATS, attach, gateway.rebuild.reindex)


def open_plugin(
    directory: Directory, passphrase: bytes, config: NodeConfig, backend: NodeBackend, clock: Clock
) -> GatewayPlugin:
    """Opens the gateway plugin. If the gateway is disabled or the node has no service wallet, the
    plugin does nothing."""
    gateway = None
    if config.gateway_enabled:
        proxy = outgoing_proxy(config)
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
                    config.gateway_parties_file,
                    config.gateway_dscsa_statement,
                    config.gateway_epcis_grace_s * 1_000,
                ),
                patient_webhook=config.gateway_patient_webhook,
                oidc=oidc_settings_of(config, proxy),
                database=config.gateway_database,
                time_zone=time_zone_of(config),
                category_rules=category_rules_of(config),
                identity_feeds=tuple(map(bytes.fromhex, config.gateway_identity_feeds)),
                recall_check_s=config.gateway_recall_check_s,
                subscription_hosts=config.gateway_subscription_hosts,
                proxy=proxy,
                common_hash=hash_settings(directory, config),
            ),
        )
    if gateway is not None:
        gateway.intake.senders = config.hl7v2_senders
        backend.health.gateway = gateway
        backend.health.warning_sources.append(gateway.warnings)
        backend.health.warning_sources.append(
            lambda: gateway.splitter.warnings(in_production=not config.development)
        )
        backend.health.warning_sources.append(partial(_time_zone_warnings, config))
        plugin = GatewayPlugin(gateway, config.workers)
        with ExitStack() as opened:
            opened.callback(plugin.close)
            plugin.open_mllp(directory, config)
            opened.pop_all()
        return plugin
    check_needs_no_gateway(config)
    why = "keys/ has no service wallet" if config.gateway_enabled else "gateway.enabled is false"
    _LOG.warning(
        "running without a gateway (%s): erased data is deleted, but deletions are not attested",
        why,
    )
    if config.hl7v2_listen is not None:
        _LOG.warning("the HL7 v2 port stays closed, because only a gateway can store messages")
    return GatewayPlugin(None, config.workers)


def check_needs_no_gateway(config: NodeConfig) -> None:
    """Raises `OperatorError` if a node with these settings cannot run without a gateway."""
    if config.replica_number:
        raise InvalidSetting(
            "this node is a replica, but runs no gateway",
            why="its member would wait for it with every erasure",
            fix="remove gateway.enabled from node.toml, and repeat medlock replica install",
        )


def _time_zone_warnings(config: NodeConfig) -> list[NodeWarning]:
    names = [name for name, sender in config.hl7v2_senders.items() if sender.time_zone is None]
    if not names:
        return []
    cause = f"HL7 v2 times without a UTC offset are rejected from {', '.join(names)}"
    fix = "set time_zone in node.toml, for the node or for each sender, and restart the node"
    return [NodeWarning("gateway.time_zone", cause, fix)]


def time_zone_of(config: NodeConfig) -> tzinfo:
    """Returns the configured or system time zone. Raises `OperatorError` if neither is known."""
    if config.time_zone is not None:
        return ZoneInfo(config.time_zone)
    try:
        return tzlocal.reload_localzone()
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidSetting(
            "time_zone is not set, and the system time zone cannot be determined",
            fix='set it in node.toml, for example time_zone = "Europe/Berlin"',
        ) from None


def category_rules_of(config: NodeConfig) -> CategoryRules:
    """Returns the settings that decide in which category a FHIR resource is stored. Raises
    `OperatorError` if they name an unsupported resource type."""
    if unknown := sorted(set(config.gateway_emergency_types) - SUPPORTED.keys()):
        raise InvalidSetting(
            f"gateway.emergency_types has unsupported resource types: {', '.join(unknown)}",
            fix='use FHIR type names, such as "AllergyIntolerance"',
        )
    return CategoryRules(
        config.gateway_emergency_types,
        config.gateway_sensitive_drugs,
        config.gateway_restricted_labels,
    )


def oidc_settings_of(config: NodeConfig, proxy: Proxy) -> OidcSettings | None:
    """Returns the identity provider's settings, if there is one. Raises `OperatorError` if the file
    with the client's secret is unusable."""
    if config.oidc_issuer is None or config.oidc_client_id is None:
        return None
    secret = None
    if (secret_file := config.oidc_client_secret_file) is not None:
        secret = read_secret(secret_file, "oidc.client_secret_file").decode(errors="replace")
    return OidcSettings(
        config.oidc_issuer,
        config.oidc_client_id,
        secret,
        config.oidc_scopes,
        config.oidc_name_claim,
        config.oidc_roles_claim,
        {
            "clinician": config.oidc_clinician_roles,
            "auditor": config.oidc_auditor_roles,
            "administrator": config.oidc_administrator_roles,
        },
        config.oidc_acr_values,
        config.oidc_subject_claim,
        proxy,
    )
