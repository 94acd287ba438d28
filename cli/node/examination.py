"""What the checks of a node's directory have found."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from chain.genesis import Member
from ledger.schema.identity import OrganizationEntry
from node.health.warnings import NodeWarning
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import OperatorError
from node.operator.keys import SERVICE_WALLET


@dataclass(slots=True)
class Examination:
    """The results of the checks, and what earlier checks have learned for later ones."""

    directory: Directory
    config: NodeConfig
    is_running: bool
    errors: list[OperatorError] = field(default_factory=list)
    warnings: list[NodeWarning] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    """What could stop the node or its users, but cannot be checked from here."""
    database_problem: OperatorError | None = None
    """Why the gateway's database is unusable. The node starts without it, but is not ready."""
    me: str = ""
    members: Sequence[Member | OrganizationEntry] = ()
    has_provided_staff: bool = False
    """Whether the chain is known to have staff who signed in through an identity provider."""
    certificate_expires_s: float | None = None

    def all_warnings(self) -> list[NodeWarning | OperatorError]:
        """Returns the problems with which the node can start."""
        if self.database_problem is None:
            return [*self.warnings]
        return [*self.warnings, self.database_problem]

    @property
    def has_gateway(self) -> bool:
        has_wallet = (self.directory.keys_path / SERVICE_WALLET).exists()
        return self.config.gateway_enabled and has_wallet and self.directory.has_node()
