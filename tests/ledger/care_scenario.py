"""A scenario with every kind of action outside the supply chain, accepted and rejected."""

from hashlib import sha256

from chain.keys import EncryptionKey
from ledger.ids import access_id, restricted_category
from ledger.prepare import Prepared
from ledger.schema.care import (
    CarePlanRespond,
    CarePlanRevise,
    EmergencyClose,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    GoalReport,
    HoldRelease,
)
from ledger.schema.consent import (
    AccessDecide,
    AccessDispute,
    AccessResolve,
    ProxyRevoke,
    ReaderIntroduce,
)
from ledger.schema.fields import StandingKey
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PatientRegister,
    PrincipalEnroll,
)
from ledger.schema.person import PatientMerge, PatientSeparate, RecordMove
from ledger.schema.record import RecordAmend, RecordReseal, RecordRetract
from ledger.schema.recovery import (
    KeyReseal,
    PatientActivate,
    RecoveryCancel,
    RecoveryComplete,
    RecoveryOpen,
    RecoveryOverrule,
)
from ledger.schema.succession import HandoverAccept, HandoverOffer, KeyInherited
from tests.ledger.consent_harness import (
    HOSPITAL_A,
    access,
    appointment,
    case_of,
    consent_of,
    emergency,
    erasure,
    grant,
    hold,
    plan,
    release,
    request,
    revoke,
    rotation,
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
    key,
    opening,
    person,
    put,
    record_by,
    record_of,
    registration,
)

ANNA_SIGNS = [("anna", key("anna"))]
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
    return [
        [
            harness.prepared("doctor-a", registration("anna"), put(RECORD), approvals=ANNA_SIGNS),
            harness.prepared("admin-a", enroll),
            harness.prepared("doctor-b", put(RECORD)),
        ],
        [
            harness.prepared("nurse-a", amend),
            harness.prepared("nurse-a", rotate, approvals=[("nurse-a", key("new"))]),
            harness.prepared("doctor-b", opening(person("anna"))),
            harness.prepared("doctor-b", put(record_of("anna", "b"), "b"), amend),
            harness.prepared("doctor-b", put(record_of("anna", "b"), "b")),
        ],
        [harness.prepared("doctor-a", RecordRetract(RECORD, 3))],
        *_consents_and_accesses(harness),
        *_lost_phone(harness),
        *_care_and_erasure(harness),
        *_merges_and_moves(harness),
        _restriction(harness),
    ]


def _restriction(harness: Harness) -> list[Prepared]:
    record, restricted = record_of("carl", "x-ray"), restricted_category(person("carl"))
    return [
        harness.prepared(
            "gateway-a",
            opening(person("carl"), restricted),
            RecordAmend(record, 2, restricted, 0, digest("labeled"), digest("k")),
            RecordReseal(record, 1, restricted, 0, digest("again"), digest("k"), digest("carl's")),
        )
    ]


def _merges_and_moves(harness: Harness) -> list[list[Prepared]]:
    bert, carl, doctor = person("bert"), person("carl"), person("doctor-a")
    old, new = record_of("bert", "x-ray"), record_of("carl", "x-ray")
    return [
        [
            harness.prepared("doctor-a", registration(name), approvals=[(name, key(name))])
            for name in ("bert", "carl")
        ],
        [
            harness.prepared("doctor-a", put(old, "bert's"), put(new, "carl's")),
            harness.prepared("gateway-a", PatientMerge(bert, carl, doctor)),
            harness.prepared("doctor-a", RecordMove(old, 1, new)),
            harness.prepared("gateway-a", PatientSeparate(bert, carl, doctor)),
            harness.prepared("doctor-a", RecordMove(old, 1, new)),
        ],
    ]


def _lost_phone(harness: Harness) -> list[list[Prepared]]:
    dora, old, new = person("dora"), key("dora"), key("dora's new phone")
    return [
        [
            harness.prepared(
                "doctor-a", PatientRegister(dora, None, None, GENERAL, digest("dora"))
            ),
            harness.prepared(
                "doctor-a", PatientActivate(dora, old.public, ENCRYPTION), approvals=[("dora", old)]
            ),
            harness.prepared(
                "doctor-a", RecoveryOpen(dora, new.public, ENCRYPTION), approvals=[("dora", new)]
            ),
        ],
        [
            harness.prepared(
                "gateway-a", KeyReseal(dora, START_MS + 8 * BLOCK_MS, GENERAL, 0, digest("again"))
            ),
            harness.prepared("dora", RecoveryCancel(dora)),
            harness.prepared("auditor-r", RecoveryOverrule(dora, new.public)),
            harness.prepared("gateway-a", RecoveryComplete(dora, new.public)),
            harness.prepared("dora", RecoveryComplete(dora, new.public)),
        ],
    ]


def _consents_and_accesses(harness: Harness) -> list[list[Prepared]]:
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
            harness.prepared("anna", ProxyRevoke(person("anna"), person("carol"))),
            harness.prepared("carol", revoke(FOR_B)),
        ],
        [harness.prepared("doctor-b", claim)],
        [
            harness.prepared("gateway-a", rotation(1), release(read_at, epoch=1)),
            harness.prepared("gateway-b", ReaderIntroduce(read_at, digest("Dr B"))),
            harness.prepared("anna", revoke(FOR_B), AccessDispute(read_at, None)),
            harness.prepared("auditor-a", AccessResolve(read_at, "justified", digest("fine"))),
        ],
    ]


def _care_and_erasure(harness: Harness) -> list[list[Prepared]]:
    crash, knee = case_of("anna", "crash"), case_of("anna", "knee")
    gone = case_of("anna", "erasure")
    rekeyed = EncryptionKey(1, b"f" * 32)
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
        ],
        [
            harness.prepared("admin-r", hold()),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-r", HoldRelease(case_of("anna", "hold"))),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-a", ErasureApprove(gone)),
            harness.prepared("gateway-b", ErasureAttest(gone)),
        ],
        [
            harness.prepared("admin-a", suspension("out", "wholesaler"), vote("out")),
            harness.prepared("admin-w", vote("out")),
            harness.prepared("admin-b", vote("out")),
            harness.prepared("admin-r", vote("out")),
            harness.prepared("gateway-w", put(record_by("wholesaler", "late"))),
        ],
        [
            harness.prepared("admin-r", announcement(harness, "regulator")),
            harness.prepared("admin-a", admission("in", "regulator"), vote("in")),
            harness.prepared("admin-b", vote("in")),
            harness.prepared("admin-b", vote("in", "for", ready(harness, "regulator"))),
            harness.prepared("admin-w", announcement(harness, "wholesaler", 1)),
            harness.prepared("admin-b", recount("in")),
        ],
        [
            harness.prepared("admin-b", OrganizationRekey(rekeyed, 0)),
            harness.prepared("admin-b", LeaseDelegate(person("gateway-b"), ("clinician",))),
            harness.prepared(
                "gateway-b", KeyLease(person("ada"), "clinician", key("ada").public, 0)
            ),
        ],
        [
            harness.prepared(
                "admin-a", removal("validator", "hospital-b", forced=True), vote("validator")
            ),
            harness.prepared("admin-r", vote("validator")),
            harness.prepared(
                "admin-a", departure("gone", "hospital-b", "hospital-a"), vote("gone")
            ),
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
