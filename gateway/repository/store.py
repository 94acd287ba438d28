"""The components that the repositories of all callers share."""

from dataclasses import dataclass, field
from datetime import tzinfo

from gateway.core.chain import Chain
from gateway.core.fair_executor import FairExecutor
from gateway.core.fence import Fence
from gateway.core.index_status import IndexStatus
from gateway.core.turns import Claims, Turns
from gateway.fhir.categories import CategoryRules
from gateway.index.record_index import RecordIndex
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.patients.known_patients import KnownPatients
from gateway.patients.persons import Persons
from gateway.records.reading import AuditedReader
from gateway.records.writing import RecordWriter


@dataclass(slots=True, kw_only=True, repr=False)
class ResourceStore:
    """What it takes to find, read and write an organization's FHIR resources."""

    chain: Chain
    fence: Fence
    vault: Vault
    keyring: Keyring
    reader: AuditedReader
    writer: RecordWriter
    persons: Persons
    known_patients: KnownPatients
    record_index: RecordIndex
    index_status: IndexStatus
    search_executor: FairExecutor
    time_zone: tzinfo
    category_rules: CategoryRules
    conditional: Turns = field(default_factory=Turns)
    """The lock that makes conditional writes run one at a time, to prevent duplicates."""
    names: Claims = field(default_factory=Claims)
    """The locks on the client-assigned ids that are being created."""
