"""The keys under which a handler finds each service that it needs, in `request.app`."""

from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web

from client.inbox import InboxEntry, Retried
from client.models.gateway import Remapped
from gateway.core.chain import Chain
from gateway.core.failures import Failures
from gateway.core.index_status import IndexStatus
from gateway.epcis.service.supply import Supply
from gateway.keys.inheritance import Inheritance
from gateway.keys.service_keys import ServiceKeys
from gateway.patients.repairs import PatientRepairs
from gateway.records.sources import Sources
from gateway.replicas.service import Replicas
from gateway.repository.export.jobs import Exports
from gateway.repository.store import ResourceStore
from gateway.repository.subscriptions.service import FhirSubscriptions
from gateway.signin.apps.connections import Connections
from gateway.signin.oidc.sessions import StaffSessions
from gateway.signin.staff_names import StaffNames

CHAIN: Final = web.AppKey[Chain]("chain")
RESOURCES: Final = web.AppKey[ResourceStore]("resources")
FAILURES: Final = web.AppKey[Failures]("failures")
EXPORTS: Final = web.AppKey[Exports]("exports")
SUBSCRIPTIONS: Final = web.AppKey[FhirSubscriptions]("subscriptions")
REPAIRS: Final = web.AppKey[PatientRepairs]("repairs")
IDENTITY_FEEDS: Final = web.AppKey[set[bytes]]("identity_feeds")
SOURCES: Final = web.AppKey[Sources]("sources")
REMAP: Final = web.AppKey[Callable[[bytes], Awaitable[Remapped]]]("remap")
RETRY: Final = web.AppKey[Callable[[InboxEntry, bytes, bytes | None], Awaitable[Retried]]]("retry")
SUPPLY: Final = web.AppKey[Supply]("supply")
EVENT_INDEX_STATUS: Final = web.AppKey[IndexStatus]("event_index_status")
SERVICE_KEYS: Final = web.AppKey[ServiceKeys]("service_keys")
INHERITANCE: Final = web.AppKey[Inheritance]("inheritance")
CONNECTIONS: Final = web.AppKey[Connections]("connections")
STAFF_NAMES: Final = web.AppKey[StaffNames]("staff_names")
STAFF_SESSIONS: Final = web.AppKey[StaffSessions | None]("staff_sessions")
REPLICAS: Final = web.AppKey[Replicas]("replicas")
