"""A scenario with every kind of action outside the supply chain, accepted and rejected."""

from hashlib import sha256

from msgspec.structs import replace

from ledger.ids import access_id, organization_owner, restricted_category
from ledger.prepare import Prepared
from ledger.schema.care import (
    CarePlanRespond,
    CarePlanRevise,
    EmergencyClose,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    ErasureCancel,
    GoalReport,
    HoldLift,
)
from ledger.schema.consent import (
    AccessDecide,
    AccessDispute,
    AccessResolve,
    ProxyName,
    ProxyRevoke,
    ReaderIntroduce,
)
from ledger.schema.consortium import GatewayFence, GatewayMark, GatewayStore, StorageDeclare
from ledger.schema.custodians import CustodiansApprove, CustodiansName
from ledger.schema.discovery import DiscoveryClose, DiscoverySet
from ledger.schema.fields import StandingKey
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PrincipalBlock,
    PrincipalEnroll,
)
from ledger.schema.identity_change import (
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
    IdentityOverrule,
)
from ledger.schema.person import RecordMove
from ledger.schema.record import RecordAmend, RecordReseal, RecordRetract, SourceErase, SourcePut
from ledger.schema.recovery import (
    KeyReseal,
)
from ledger.schema.succession import HandoverAccept, HandoverOffer, KeyInherited
from tests.ledger.consent_harness import (
    HOSPITAL_A,
    access,
    answer,
    appointment,
    case_of,
    consent_of,
    emergency,
    erasure,
    grant,
    hide,
    hold,
    key_grant,
    key_split,
    plan,
    question,
    request,
    revoke,
    rotation,
    share_grant,
)
from tests.ledger.governance_harness import (
    admission,
    announcement,
    departure,
    ready,
    recount,
    removal,
    suspension,
    vote,
)
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    GENERAL,
    START_MS,
    Harness,
    digest,
    first_keys,
    join_proposal,
    key,
    merger,
    opening,
    person,
    put,
    record_of,
    recovery,
    registration,
    separation,
)
from tests.support.encryption import hybrid_key

CAROL_SIGNS = [("carol", key("carol"))]
FOR_B = consent_of("anna", "hospital-b")
RECORD = record_of("anna", "x-ray")


def care_scenario(harness: Harness) -> list[list[Prepared]]:
    """Returns blocks that use every kind of action, some of them rejected.

    Access ids depend on block time, so `harness` must not commit anything.
    """
    amend = RecordAmend(RECORD, 2, GENERAL, 0, digest("new"), digest("k"))
    enroll = PrincipalEnroll(person("doctor-new"), "clinician", key("x").public, ENCRYPTION)
    rotate = KeyRotate(person("nurse-a"), key("new").public, None, 5_000)
    blocks = [
        [
            harness.registering("anna", "gateway-a", put(RECORD)),
            harness.prepared("admin-a", enroll),
            harness.prepared("gateway-b", put(RECORD)),
        ],
        [
            harness.prepared("gateway-a", amend),
            harness.prepared("nurse-a", rotate, approvals=[("nurse-a", key("new"))]),
            harness.prepared("gateway-b", opening(person("anna"))),
            harness.prepared("gateway-b", put(record_of("anna", "b"), "b"), amend),
            harness.prepared("gateway-b", put(record_of("anna", "b"), "b")),
        ],
        [harness.prepared("gateway-a", RecordRetract(RECORD, 3))],
        *_consents_and_accesses(harness),
        *_lost_phone(harness),
        *_care_and_erasure(harness),
    ]
    return [*blocks, *_merges_and_moves(harness, len(blocks)), _restriction(harness)]


def _restriction(harness: Harness) -> list[Prepared]:
    record, restricted = record_of("carl", "x-ray"), restricted_category(person("carl"))
    return [
        harness.prepared(
            "gateway-a",
            replace(opening(person("carl"), restricted), seals=digest("restricted seals")),
            RecordAmend(record, 2, restricted, 0, digest("labeled"), digest("k")),
            RecordReseal(
                record, 1, restricted, 0, digest("sealed again"), digest("k"), digest("carl's")
            ),
            SourcePut(record_of("carl", "message"), (record,), digest("source"), digest("k")),
            SourceErase(record_of("carl", "message"), "hospital-a"),
        )
    ]


def _merges_and_moves(harness: Harness, blocks_before: int) -> list[list[Prepared]]:
    old, new = record_of("bert", "x-ray"), record_of("carl", "x-ray")
    read = access("move", old, actor="doctor-a", patient="bert", basis="author")
    read_at = access_id(read.access, START_MS + (blocks_before + 2) * BLOCK_MS)
    changes = (merger("bert", "carl"), separation("bert", "carl", old))
    move = RecordMove(changes[1].change, read_at, old, 1, new)
    signers = [(each, key(each)) for each in ("auditor-a", "bert", "carl")]
    join, undo = join_proposal("guest", "bert", "doctor-a"), separation("bert", "guest")
    approval = IdentityApprove(join.change, person("auditor-a"))
    merge, separate = (
        harness.prepared(
            "gateway-a", each, IdentityApprove(each.change, person("auditor-a")), approvals=signers
        )
        for each in changes
    )
    return [
        [harness.registering(name, "gateway-a") for name in ("bert", "carl")],
        [
            harness.prepared("gateway-a", put(old, "bert's"), put(new, "carl's")),
            merge,
            harness.prepared("gateway-a", read, move),
            separate,
            harness.prepared("gateway-a", read, move),
            harness.prepared("gateway-a", registration("guest")),
            harness.prepared("bert", grant(consent_of("bert", "hospital-a"))),
            harness.prepared("gateway-a", join, approval, undo, approvals=signers),
        ],
    ]


def _lost_phone(harness: Harness) -> list[list[Prepared]]:
    dora, first, lost = person("dora"), first_keys("dora"), recovery("dora", "new phone")
    return [
        [
            harness.prepared("gateway-a", registration("dora")),
            harness.prepared("doctor-a", first, approvals=[("dora", key("dora"))]),
            harness.prepared("auditor-a", IdentityApprove(first.change, person("auditor-a"))),
            harness.prepared("doctor-a", lost, approvals=[("dora", key("new phone"))]),
            harness.prepared("auditor-a", IdentityApprove(lost.change, person("auditor-a"))),
        ],
        [
            harness.prepared(
                "gateway-a", KeyReseal(dora, START_MS + 8 * BLOCK_MS, GENERAL, 0, digest("again"))
            ),
            harness.prepared("dora", IdentityCancel(lost.change)),
            harness.prepared("auditor-r", IdentityOverrule(lost.change)),
            harness.prepared("gateway-a", IdentityComplete(lost.change)),
            harness.prepared("dora", IdentityComplete(lost.change)),
        ],
    ]


def _consents_and_accesses(harness: Harness) -> list[list[Prepared]]:
    custodians = ("hospital-b", "wholesaler")
    by_carol = consent_of("anna", "doctor-b")
    standing = StandingKey(GENERAL, HOSPITAL_A, 0, digest("standing"))
    claim = access("read", RECORD, actor="doctor-b", cited=FOR_B)
    read_at = access_id(claim.access, START_MS + 6 * BLOCK_MS)
    return [
        [
            harness.prepared("anna", appointment("carol", new=True), approvals=CAROL_SIGNS),
        ],
        [
            harness.prepared("carol", grant(by_carol, purposes=("HRESCH",), standing=(standing,))),
            harness.prepared("doctor-b", request("please")),
            harness.prepared(
                "anna", grant(FOR_B), AccessDecide(case_of("anna", "please"), "permit", FOR_B)
            ),
            harness.prepared(
                "anna",
                ProxyName(person("carol"), digest("Aunt Carol")),
                ProxyRevoke(person("anna"), person("carol")),
            ),
            harness.prepared("carol", revoke(FOR_B)),
        ],
        [
            harness.prepared("doctor-b", claim),
            harness.prepared("admin-a", CustodiansName(custodians, "unrestricted")),
            harness.prepared("auditor-a", CustodiansApprove(custodians, "unrestricted")),
            harness.prepared("gateway-a", key_split("anna", custodians)),
            harness.prepared("gateway-w", share_grant(read_at, "wholesaler")),
        ],
        [
            harness.prepared("gateway-a", rotation(1), key_grant(read_at, epoch=1)),
            harness.prepared("gateway-b", ReaderIntroduce(read_at, digest("Dr B"))),
            harness.prepared("anna", revoke(FOR_B), AccessDispute(read_at, None)),
            harness.prepared("auditor-a", AccessResolve(read_at, "justified", digest("fine"))),
        ],
    ]


def _care_and_erasure(harness: Harness) -> list[list[Prepared]]:
    crash, knee = case_of("anna", "crash"), case_of("anna", "knee")
    gone = case_of("anna", "erasure")
    rekeyed = hybrid_key(b"f" * 32)
    resealed = KeyReseal(person("anna"), 1, GENERAL, 0, digest("resealed too late"))
    return [
        [
            harness.prepared("doctor-b", emergency("crash")),
            harness.prepared("nurse-b", EmergencyClose(crash)),
            harness.prepared("auditor-a", EmergencyReview(crash, "justified", None)),
            harness.prepared("doctor-a", plan("knee"), CarePlanRevise(knee, 2, digest("better"))),
            harness.prepared(
                "anna",
                CarePlanRespond(knee, 2, "accept", digest("gladly")),
                GoalReport(knee, person("report"), digest("it bends")),
            ),
            harness.prepared("admin-a", DiscoverySet(organization_owner("hospital-a"), True)),
            harness.prepared("admin-b", DiscoverySet(organization_owner("hospital-b"), True)),
            harness.prepared("gateway-b", question(), question("unanswered")),
            harness.prepared("gateway-a", answer("anna")),
            harness.prepared("gateway-b", DiscoveryClose(person("question"))),
            harness.prepared("anna", hide("anna")),
        ],
        [
            harness.prepared(
                "anna", erasure("hasty"), ErasureCancel(case_of("anna", "hasty"), None)
            ),
            harness.prepared("admin-r", hold()),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-r", HoldLift(case_of("anna", "hold"))),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-a", ErasureApprove(gone)),
            harness.prepared(
                "gateway-b",
                ErasureAttest(gone),
                GatewayMark(digest("message")),
                GatewayFence(bytes(32), digest("token")),
                GatewayStore(bytes(16), None, digest("subscription")),
            ),
            harness.prepared("gateway-b", StorageDeclare(digest("bucket"))),
            harness.prepared("gateway-b", StorageDeclare(None)),
            harness.prepared("admin-b", StorageDeclare(digest("new bucket"))),
        ],
        [
            harness.prepared("admin-a", suspension("out", "wholesaler"), vote("out")),
            harness.prepared("admin-w", vote("out")),
            harness.prepared("admin-b", vote("out")),
            harness.prepared("admin-r", vote("out")),
        ],
        [
            harness.prepared("admin-r", announcement(harness, "regulator")),
            harness.prepared("admin-a", admission("in", "regulator"), vote("in")),
            harness.prepared("admin-b", vote("in")),
            harness.prepared("admin-r", vote("in")),
            harness.prepared("admin-r", vote("in", "for", ready(harness, "regulator"))),
            harness.prepared("admin-b", recount("in")),
        ],
        [
            harness.prepared("admin-b", OrganizationRekey(rekeyed, 0)),
            harness.prepared("admin-b", LeaseDelegate(person("gateway-b"), ("clinician",))),
            harness.prepared(
                "gateway-b", KeyLease(person("ada"), "clinician", key("ada").public, 0)
            ),
            harness.prepared("admin-b", PrincipalBlock(person("ada"), blocked=True)),
        ],
        [
            harness.prepared(
                "admin-a", removal("validator", "hospital-b", forced=True), vote("validator")
            ),
            harness.prepared("admin-b", vote("validator")),
            harness.prepared("admin-r", vote("validator")),
            harness.prepared(
                "admin-a", departure("gone", "hospital-b", "hospital-a"), vote("gone")
            ),
            harness.prepared("admin-b", vote("gone")),
            harness.prepared("admin-r", vote("gone")),
            harness.prepared(
                "gateway-b",
                HandoverOffer(person("gone"), (ENCRYPTION.hash, rekeyed.hash), digest("keys")),
            ),
            harness.prepared("gateway-a", HandoverAccept(person("gone"), digest("keys"))),
            harness.prepared("gateway-a", KeyInherited("hospital-b", resealed)),
        ],
    ]


def scenario_digest() -> str:
    """Returns a digest of all results and writes, in order."""
    harness = Harness()
    digest_of_all = sha256()
    for block in care_scenario(Harness()):
        execution = harness.commit(*block)
        digest_of_all.update(repr(execution.results).encode())
        for name, value in execution.writes.items():
            digest_of_all.update(repr((name, value)).encode())
    return digest_of_all.hexdigest()
