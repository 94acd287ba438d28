"""The typed endpoints of a node's HTTP API.

Each endpoint's path and types are declared once, here. The server attaches a handler and an
access rule in `node.api.routes`, the OpenAPI document is generated from those routes, and
`Client.get`, `Client.items` and `Client.post` use the same types.
"""

from types import NoneType
from typing import Any, Final

from chain.genesis import Genesis, GenesisPrincipal
from chain.history import HistoryProof
from chain.keys import EncryptionKey
from client.models import (
    blocks,
    consortium,
    discovery,
    findings,
    gateway,
    node,
    patients,
    recalls,
    repairs,
    stock,
    supply,
    supply_alerts,
    traces,
)
from client.models.paging import GoodsPage, Page, RecallPage, listed, listed_task
from ledger.access.cases import Case
from ledger.schema.care import CarePlanEntry, EmergencyEntry, GoalReportEntry, HoldEntry
from ledger.schema.consent import RequestEntry
from ledger.schema.consortium import ProposalEntry
from ledger.schema.fields import ItemId, ProposalId
from ledger.schema.quality import RecallEntry, VerificationEntry
from ledger.schema.record import RecordEntry
from ledger.schema.supply_fields import SupplyId


class Endpoint[T]:
    """A path, with placeholders in braces, and the type that `GET` returns for it. `has_proof` is
    true if the response can contain a proof, which may be very large because it lists every change
    of the validator set."""

    def __init__(self, path: str, response: type[T], *, has_proof: bool = False) -> None:
        self.has_proof = has_proof
        self.path = path
        self.response = response


class Listing[T](Endpoint[Page[T]]):
    """An API endpoint that returns a paginated list of values of the type `item`."""

    def __init__(self, path: str, item: type[T], page: Any = Page) -> None:
        super().__init__(path, page[item])
        self.item = item


class Operation[B, R]:
    """A path, the type of the `body` that is posted to it, and the type of its `response`. The
    body is `NoneType` if the operation takes none."""

    def __init__(self, path: str, body: type[B], response: type[R]) -> None:
        self.path = path
        self.body = body
        self.response = response


# Transactions, blocks and state
TRANSACTION: Final = Endpoint("/v1/transactions/{id}", blocks.TransactionStatus)
RECEIPT: Final = Endpoint("/v1/receipts/{id}", blocks.TransactionReceipt, has_proof=True)
BLOCKS: Final = Listing("/v1/blocks", blocks.BlockSummary)
BLOCK: Final = Endpoint("/v1/blocks/{block}", blocks.BlockDetails)
HISTORY: Final = Endpoint("/v1/history/{height}", HistoryProof)
CHAIN_PATH: Final = "/v1/chain"
GENESIS: Final = Endpoint("/v1/genesis", Genesis)
STATE: Final = Endpoint("/v1/state/{key}", blocks.StateEntry, has_proof=True)

# Records and their keys
_PATIENT: Final = "/v1/patients/{owner}"
RECORDS: Final = Listing(f"{_PATIENT}/records", patients.RecordPreview)
RECORD: Final = Endpoint("/v1/records/{id}", patients.ListedRecord)
RECORD_VERSIONS: Final = Listing("/v1/records/{id}/versions", RecordEntry)
CATEGORIES: Final = Listing(f"{_PATIENT}/categories", patients.ListedCategory)
CATEGORY: Final = Endpoint(CATEGORIES.path + "/{category}/{author}", patients.ListedCategory)
KEY_GRANTS: Final = Listing(f"{_PATIENT}/key-grants", patients.ListedKeyGrant)

# Consent and access
CONSENTS: Final = Listing(f"{_PATIENT}/consents", patients.ListedConsent)
CONSENT: Final = Endpoint("/v1/consents/{id}", patients.ListedConsent)
ACCESSES: Final = Listing(f"{_PATIENT}/accesses", patients.ListedAccess)
RECORD_DECISION: Final = Endpoint(f"{RECORD.path}/decision", patients.ExplainedDecision)
CATEGORY_DECISION: Final = Endpoint(f"{CATEGORY.path}/decision", patients.ExplainedDecision)

# Other lists about a patient
REQUESTS: Final = Listing(f"{_PATIENT}/requests", listed("request", RequestEntry))
EMERGENCIES: Final = Listing(f"{_PATIENT}/emergencies", listed("emergency", EmergencyEntry))
EMERGENCY_ACCESSES: Final = Listing("/v1/emergencies/{id}/accesses", patients.ListedAccess)
CARE_PLANS: Final = Listing(f"{_PATIENT}/careplans", listed("plan", CarePlanEntry))
HOLDS: Final = Listing(f"{_PATIENT}/holds", listed("hold", HoldEntry))
ERASURES: Final = Listing(f"{_PATIENT}/erasures", patients.ListedErasure)
IDENTITY: Final = Endpoint(f"{_PATIENT}/identity", patients.IdentityStatus)
IDENTITY_CHANGES: Final = Listing(f"{_PATIENT}/identity-changes", patients.ListedChange)
IDENTITY_CHANGE: Final = Endpoint("/v1/identity-changes/{id}", patients.ListedChange)
PROXIES: Final = Listing(f"{_PATIENT}/proxies", patients.ListedAppointment)
APPOINTMENTS: Final = Listing("/v1/principals/{id}/appointments", patients.Appointment)
PLAN_VERSIONS: Final = Listing("/v1/careplans/{id}/versions", CarePlanEntry)
GOAL_REPORTS: Final = Listing("/v1/careplans/{id}/goals", listed("report", GoalReportEntry, ItemId))

# Finding patients at other hospitals
FINDABLE: Final = Endpoint(f"{_PATIENT}/findable", discovery.Findable)
DISCOVERY_MEMBERS: Final = Endpoint("/v1/discovery/members", discovery.DiscoveryMembers)
QUESTIONS: Final = Listing("/v1/discovery/questions", discovery.ListedQuestion)

# Lists for an organization's privacy officers
_MEMBER: Final = "/v1/organizations/{member}"
REVIEWS_DUE: Final = Listing(f"{_MEMBER}/reviews", listed_task("emergency", EmergencyEntry))
UNREVIEWED: Final = Listing(f"{_MEMBER}/emergencies", REVIEWS_DUE.item)
OPEN_DISPUTES: Final = Listing(f"{_MEMBER}/disputes", patients.ListedAccess)
STAFF_ACCESSES: Final = Listing(f"{_MEMBER}/accesses", patients.ListedAccess)
ACCESS_COUNTS: Final = Endpoint(f"{_MEMBER}/access-counts", patients.AccessCountPage)
SIGNED_REQUESTS: Final = Listing(f"{_MEMBER}/signed-requests", listed_task("request", RequestEntry))
TRANSFERS: Final = Listing(f"{_MEMBER}/transfers", patients.ListedConsent)
INCOMING_TRANSFERS: Final = Listing(f"{_MEMBER}/incoming-transfers", patients.ListedConsent)
CASES: Final = Listing(f"{_MEMBER}/cases", Case)
PENDING_ERASURES: Final = Listing(f"{_MEMBER}/erasures", patients.PendingErasure)
OPEN_CHANGES: Final = Listing(f"{_MEMBER}/open-identity-changes", patients.ListedChange)
ACTIVE_HOLDS: Final = Listing(f"{_MEMBER}/holds", listed_task("hold", HoldEntry))

# The consortium
ORGANIZATIONS: Final = Endpoint("/v1/organizations", consortium.OrganizationList)
MEMBERS: Final = Endpoint("/v1/members", consortium.Consortium)
STAFF: Final = Listing(f"{_MEMBER}/staff", consortium.StaffMember)
PRINCIPAL: Final = Endpoint("/v1/principals/{id}", consortium.PrincipalDetails)
PROPOSALS: Final = Listing("/v1/proposals", listed("proposal", ProposalEntry, ProposalId))
PROPOSAL: Final = Endpoint("/v1/proposals/{id}", consortium.CountedProposal)

# The supply chain
VERDICT: Final = Endpoint("/v1/supply/verdict", supply.Verdict)
ITEM: Final = Endpoint("/v1/items/{epc}", supply.ItemDetails)
GOODS_HOLDS: Final = Endpoint("/v1/supply/holds", supply.GoodsHolds)
CONTAINERS: Final = Endpoint("/v1/supply/containers", supply.ItemContainers)
TRACE: Final = Endpoint("/v1/items/{epc}/trace", traces.ItemTrace)
EXPORTS: Final = Listing("/v1/items/{epc}/exports", supply.Export)
HOLDERS: Final = Endpoint("/v1/lots/{class}/holders", supply.LotHolders)
OUTCOMES: Final = Endpoint("/v1/lots/{class}/outcomes", recalls.DerivedLots)
PRODUCT: Final = Endpoint("/v1/products/{gtin}", supply.ProductDetails)
PARTY: Final = Endpoint("/v1/parties/{gln}", supply.LocationOwner)
SHIPMENTS: Final = Listing("/v1/shipments", supply.Shipment, GoodsPage)
RECALLS: Final = Listing("/v1/recalls", listed("recall", RecallEntry, SupplyId), RecallPage)
RECALL: Final = Endpoint("/v1/recalls/{id}", recalls.RecallDetails)
DISPENSINGS: Final = Endpoint("/v1/recalls/{id}/dispensings", RecallPage[recalls.Dispensing])
VERIFICATIONS: Final = Listing(
    "/v1/verifications", listed("verification", VerificationEntry, SupplyId), GoodsPage
)
STOCK: Final = Endpoint("/v1/stock", stock.StockList)
STOCK_CSV_PATH: Final = "/v1/stock.csv"
GROUP_STOCK: Final = Endpoint("/v1/stock/{group}", stock.GroupStock)
NOTICES: Final = Listing("/v1/notices", stock.Notice)
FINDINGS: Final = Endpoint("/v1/supply/findings", findings.FindingsOfEvents)
CHECK_PATH: Final = "/v1/supply/check"
WAITING: Final = Listing("/v1/supply/waiting", supply.WaitingEvent, GoodsPage)
"""Only a node with a gateway serves this endpoint."""
SUPPLY_ALERTS: Final = Endpoint("/v1/supply/alerts", supply_alerts.SupplyAlerts)

# The node
NETWORK: Final = Endpoint("/v1/network", node.NetworkInfo)
TIME: Final = Endpoint("/v1/time", node.ChainTime)
TIME_PROOF: Final = Endpoint("/v1/time/proof", node.TimeProof, has_proof=True)
COSIGNING_TIME: Final = Endpoint("/v1/cosignings/{code}/time", node.TimeProof, has_proof=True)
READINESS: Final = Endpoint("/v1/readiness", node.ReadinessStatements)
EVIDENCE: Final = Endpoint("/v1/evidence", node.EvidenceList)
STATUS: Final = Endpoint("/v1/status", node.NodeStatus)
STATUS_AS_SENT: Final = Endpoint(STATUS.path, dict[str, Any])
"""The status of a node of any release, with whichever fields that has."""
ACTIVITY: Final = Endpoint("/v1/activity", node.Activity)
REPLICAS: Final = Endpoint("/v1/replicas", node.ReplicaList)
PEERS: Final = Endpoint("/v1/peers", node.PeerList)
CONSENSUS: Final = Endpoint("/v1/consensus", dict[str, Any])
ADD_REPLICA: Final = Operation(REPLICAS.path, node.NewReplica, node.ReplicaList)
REMOVE_REPLICA: Final = Operation("/v1/replicas/remove", node.RemovedReplica, node.ReplicaList)
ADVANCE_CLOCK: Final = Operation("/v1/dev/clock", node.AdvanceClock, node.AdvanceClock)

# A gateway's patients
_OWN_PATIENTS: Final = "/v1/gateway/patients"
DUPLICATES: Final = Endpoint(f"{_OWN_PATIENTS}/duplicates", repairs.Duplicates)
MERGE: Final = Operation(f"{_OWN_PATIENTS}/merge", repairs.Merge, repairs.ProposedMerge)
JOIN: Final = Operation(f"{_OWN_PATIENTS}/join", repairs.Merge, repairs.ProposedMerge)
SEPARATE: Final = Operation(
    f"{_OWN_PATIENTS}/separate", repairs.Separate, repairs.ProposedSeparation
)
DOUBTFUL: Final = Endpoint(_OWN_PATIENTS + "/{patient}/doubtful/{other}", repairs.DoubtfulRecords)
MESSAGES: Final = Endpoint(_OWN_PATIENTS + "/{owner}/messages", gateway.StoredMessages)
REMAP: Final = Operation(_OWN_PATIENTS + "/{owner}/remap", NoneType, gateway.Remapped)
APPROVE_APP: Final = Operation(
    "/v1/app-requests/{request}/approval", gateway.ApproveApp, gateway.ApprovedApp
)

# A gateway's upkeep
GATEWAY_KEYS: Final = Endpoint("/v1/gateway/keys", gateway.KeysDocument)
NEW_SERVICE_KEYS: Final = Operation("/v1/gateway/keys/service", NoneType, GenesisPrincipal)
NEW_ORGANIZATION_KEY: Final = Operation("/v1/gateway/keys/organization", NoneType, EncryptionKey)
STAFF_NAMES: Final = Endpoint("/v1/gateway/staff-names", gateway.StaffNameList)
REINDEX: Final = Operation("/v1/gateway/reindex", NoneType, dict[str, Any])
