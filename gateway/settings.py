"""What the operator has configured for the gateway."""

from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from pathlib import Path
from typing import Final

from client.proxy import DIRECT, Proxy
from gateway.epcis.service.supply import DEFAULTS, EpcisSettings
from gateway.fhir.categories import CategoryRules
from gateway.repository.recalls.watch import CHECK_S
from gateway.signin.oidc.provider import OidcSettings
from node.operator.database_url import DatabaseUrl


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """The operator's gateway settings. `patient_wallets` is the folder for demo wallets on a test
    network, `patient_systems` lists the identifier systems that identify patients, and
    `patient_webhook` is the URL to notify of activity on a patient's record."""

    patient_wallets: Path | None = None
    patient_systems: tuple[str, ...] = ()
    epcis: EpcisSettings = DEFAULTS
    patient_webhook: str | None = None
    oidc: OidcSettings | None = None
    database: DatabaseUrl | None = None
    time_zone: tzinfo = UTC
    """The time zone assumed for FHIR dates that do not specify one."""
    category_rules: CategoryRules = field(default_factory=CategoryRules)
    identity_feeds: tuple[bytes, ...] = ()
    """The services whose merges of patients without keys take effect at once."""
    recall_check_s: int = CHECK_S
    """How often the open recalls are compared with the organization's records."""
    subscription_hosts: tuple[str, ...] = ()
    """The hosts that FHIR subscriptions may notify."""
    proxy: Proxy = DIRECT
    """The proxy for webhooks and subscriptions."""
    common_hash: str = ""
    """The hash of the settings that all of the member's replicas must have."""


DEFAULT_SETTINGS: Final = GatewaySettings()
