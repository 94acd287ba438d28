"""What the gateway reports about itself to its node."""

from collections.abc import Iterator
from typing import Any

from chain.document import to_document
from gateway.core.fence import SUPERSEDED
from gateway.database.errors import DAMAGED_ROW_FIX
from gateway.database.sqlite import DATABASE_FILE
from gateway.keys.vault import GATEWAY_FOLDER
from gateway.patients.webhook import PatientWebhook
from gateway.services import Services
from limits.usage import Usage
from node.health.warnings import NodeWarning


def usage(services: Services) -> Iterator[Usage]:
    """Yields the usage and limit of each queue, log and table that API clients can fill."""
    yield services.reader.access_logger.usage()
    yield services.local_log.usage()
    yield services.failures.usage()
    yield services.subscriptions.usage()
    if services.staff_sessions is not None:
        yield services.staff_sessions.usage()
    yield from services.supply.usage()


def document(services: Services) -> dict[str, Any]:
    """Returns the `gateway` section of the node status: consumer progress and problems."""
    problem = services.local_log.problem
    return {
        "consumers": _all_heights(services) | services.subscriptions.heights(),
        "custodians": services.splitter.document(),
        "database": services.database.status(),
        "deferred": services.deferred.document(),
        "epcis": services.supply.document(),
        "failures": services.failures.document(),
        "hl7v2": None if services.hl7v2_traffic is None else services.hl7v2_traffic.document(),
        "keys": to_document(services.service_keys.document()),
        "local_log": None if problem is None else str(problem),
        "patient_webhook": services.webhook_problem,
        "rebuild": services.rebuild.document(),
        "replica": services.chain.siblings.number,
    }


def warnings(services: Services) -> Iterator[NodeWarning]:
    """Yields a warning for each gateway problem that needs the operator's attention but does
    not stop the node from being ready."""
    if services.fence.is_superseded():
        yield SUPERSEDED
    yield from services.replicas.overview.warnings()
    yield from services.share_granter.warnings()
    yield from services.overdue_entries.warnings()
    if len(services.failures):
        cause = "the gateway has failed to process some actions on the chain and keeps retrying"
        yield NodeWarning("gateway.failures", cause, "see gateway.failures in medlock status")
    if problem := services.local_log.problem or services.deferred.document()["problem"]:
        fix = 'see "Repair the local log" in docs/reference/gateway.md'
        yield NodeWarning("gateway.local_log", str(problem), fix)
    # Until the node has caught up, the ledger may not know a key that is newer than its tip.
    if (
        services.followers.running
        and services.chain.siblings.number == 0  # A replica is not ready then, and says why.
        and services.chain.can_commit()
        and not services.service_keys.document().has_service_key
    ):
        cause = "the ledger rejects the gateway's service key"
        fix = "run medlock principal rotate-key --gateway"
        yield NodeWarning("gateway.service_key", cause, fix)
    if services.webhook_problem is not None:
        cause = f"patients are not notified: {services.webhook_problem}"
        fix = "check the service at gateway.patient_webhook"
        yield NodeWarning("gateway.webhook", cause, fix)
    if services.supply.subscriptions.failing() or services.subscriptions.is_failing():
        cause = "events cannot be delivered to some EPCIS or FHIR subscriptions"
        fix = "check the services that these subscriptions send events to"
        yield NodeWarning("gateway.subscriptions", cause, fix)
    if damaged := ", ".join(sorted(services.database.damaged_tables)):
        cause = f"the gateway cannot decode a row in these tables: {damaged}"
        yield NodeWarning("gateway.damaged_row", cause, DAMAGED_ROW_FIX)
    if services.has_former_database():
        cause = (
            "the gateway's former SQLite database has patient data that no erasure reaches, so "
            "this member attests no erasures"
        )
        fix = f"destroy it with shred -u DIR/{GATEWAY_FOLDER}/{DATABASE_FILE}*"
        yield NodeWarning("gateway.old_database", cause, fix)


def heights(services: Services) -> dict[str, int]:
    """Returns the last processed block height of each block consumer that must keep up for the
    node to report itself healthy."""
    # The webhook's receiver is another system, whose outage must not take this node offline.
    return {name: at for name, at in _all_heights(services).items() if name != PatientWebhook.name}


def _all_heights(services: Services) -> dict[str, int]:
    if not services.followers.running:
        return {}
    visibility = services.record_index.visibility
    return services.followers.heights() | {visibility.name: visibility.height}
