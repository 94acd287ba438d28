"""Defines node warnings: problems that need an operator's attention even if the node is ready.

The node's status, its log and the `medlock_warnings` metric all show the same warnings. To add one,
add its code here, to `node.health.meanings` and to the web app's `network.warnings` texts, and
append a function that yields it to `Health.warning_sources`.
"""

from typing import Final, Literal, get_args

from chain.codec import Value

WarningCode = Literal[
    "software.too_old",
    "peer.other_genesis",
    "peer.other_version",
    "chain.other_history",
    "chain.ahead",
    "quorum.at_risk",
    "validator.equivocated",
    "validator.missing_key",
    "validator.own_content",
    "checkpoint.unsaved",
    "proposal.open",
    "proposals.not_accepted",
    "node.address",
    "api.certificate",
    "keys.passphrase_stored",
    "keys.readable",
    "keys.administrator_wallet",
    "backup.missing",
    "backup.outdated",
    "disk.scarce",
    "disk.low",
    "objects.failing",
    "supply.view_rebuilding",
    "supply.view_failing",
    "emergency.review_overdue",
    "erasure.withheld",
    "gateway.failures",
    "gateway.inbox",
    "gateway.local_log",
    "gateway.service_key",
    "gateway.webhook",
    "gateway.subscriptions",
    "gateway.damaged_row",
    "gateway.old_database",
    "gateway.custodians",
    "gateway.key_shares",
    "gateway.superseded",
    "gateway.time_zone",
    "gateway.patient_systems",
    "replica.down",
    "replica.duplicate",
    "replica.differs",
    "replica.contended",
]
WARNING_CODES: Final[tuple[WarningCode, ...]] = get_args(WarningCode)


class NodeWarning(Value, frozen=True):
    """A problem that needs an operator's attention. It is logged again whenever its text changes,
    so `cause` must not contain a running count or age."""

    code: WarningCode
    cause: str
    fix: str
