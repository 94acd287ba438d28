"""A valid example of every kind of action, with the steps that set it up (see `SCENARIOS`).

All ids include `run`, so that one chain can run a scenario many times.
"""

from collections.abc import Callable, Generator
from typing import Final, TypeAlias

from msgspec.structs import replace

from chain.card import sign_card
from chain.readiness import SignedReadiness, sign_readiness
from chain.transport import sign_transport_owner, transport_certificate
from ledger import queries
from ledger.ids import (
    access_id,
    emergency_summary,
    organization_owner,
    restored_principal,
    restricted_category,
)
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
    ConsentGrant,
    ProxyName,
    ProxyRevoke,
    ReaderIntroduce,
)
from ledger.schema.consortium import (
    GatewayFence,
    GatewayMark,
    GatewayStore,
    NodeAnnounce,
    OrganizationPrefixes,
    OrganizationRemove,
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
    StorageDeclare,
)
from ledger.schema.custodians import CUSTODIAN_NAMING, CustodiansApprove, CustodiansName
from ledger.schema.discovery import DiscoveryClose, DiscoverySet
from ledger.schema.fields import Deferred, Period, StandingKey
from ledger.schema.goods import (
    ClaimDecide,
    EventStrike,
    LotAmend,
    PartyRegister,
    ProductLabel,
    ProductRegister,
    ProductShare,
    RegisterAssign,
    SupplyCapture,
)
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PrincipalBlock,
    PrincipalEnroll,
)
from ledger.schema.identity_change import (
    ChangeStep,
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
    IdentityOverrule,
    Signer,
)
from ledger.schema.person import RecordMove
from ledger.schema.quality import RecallMatch
from ledger.schema.record import RecordAmend, RecordReseal, RecordRetract, SourceErase, SourcePut
from ledger.schema.recovery import (
    KeyReseal,
    RecoveryOpen,
)
from ledger.schema.stock import NoticePost
from ledger.schema.succession import HandoverAccept, HandoverOffer, KeyInherited, KeyRange
from ledger.schema.supply_fields import Amount, LotFacts
from ledger.state import decoded
from ledger.supply.events.facts import facts_of
from tests.ledger.consent_harness import (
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
    unhide,
)
from tests.ledger.desk_harness import signed, transfer
from tests.ledger.edge_cases.harness import (
    COLD,
    FORMER,
    GTIN,
    HOUR_MS,
    LEAVING,
    NEWCOMER,
    OBSERVER,
    ROLES,
    SHORT_DELAY_MS,
    SUSPENDED,
    TO_SIGN,
    UNSIGNED,
    EdgeCaseHarness,
    Scenario,
    Step,
    by,
    example,
    node_of,
    readiness,
)
from tests.ledger.governance_harness import (
    activation,
    admission,
    cancellation,
    card_of,
    change,
    departure,
    joining,
    keys_of,
    ready,
    reinstatement,
    removal,
    restoration,
    suspension,
    votes_of,
)
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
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
from tests.ledger.supply.harness import groups, lot, pack, quantities, reading
from tests.ledger.supply.quality_harness import (
    acknowledgment,
    closing,
    disposal,
    quarantine,
    quarantine_lift,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.support.encryption import hybrid_key

VALIDATORS: Final = ("hospital-a", "hospital-b", "manufacturer", "wholesaler")
NURSE, OFFICER = "hospital-a-nurse", "hospital-a-auditor"
KEYS: Final = digest("keys of a clinic")


def founding(harness: EdgeCaseHarness) -> Scenario:
    """Sets up the state that all scenarios share."""
    yield from succession(harness)
    for name in ROLES:
        yield by(f"{name}-service", opening(organization_owner(name)))
    for gtin, range_mc in ((GTIN, None), (COLD, (2_000, 8_000))):
        product = ProductRegister(gtin, range_mc, 0, None, False, 10**12, digest("seals"))
        yield by("manufacturer-service", product)
    yield by(f"{OBSERVER}-admin", _announcement(harness, f"{OBSERVER} connects"))
    proposal = suspension("out", SUSPENDED)
    yield by("hospital-a-admin", proposal)
    for name in ("hospital-a", "hospital-b", "manufacturer", OBSERVER):
        yield by(f"{name}-admin", ProposalVote(proposal.proposal, "for"))
    yield example("wholesaler-admin", ProposalVote(proposal.proposal, "for"))


def votes_for(proposal: ProposalOpen) -> Scenario:
    for name in ROLES:
        if name != SUSPENDED:
            yield by(f"{name}-admin", ProposalVote(proposal.proposal, "for"))


def succession(harness: EdgeCaseHarness) -> Scenario:
    """Admits two clinics. One registers a patient and leaves with key grants outstanding."""
    for name in (FORMER, LEAVING):
        card = sign_card(replace(card_of(name).member, node=None), keys_of(name))
        yield by("hospital-a-admin", joining(name, card))
        yield from votes_for(joining(name, card))
    patient, consent = "orphan", consent_of("orphan", "hospital-a")
    yield with_keys(patient, f"{FORMER} service", f"{FORMER} admin", "regulator-auditor")
    changed_ms = yield by(patient, KeyRotate(person(patient), None, ENCRYPTION, 0))
    yield by(patient, grant(consent))
    author, reader = organization_owner(FORMER), "hospital-a-nurse"
    claim = access("read", actor=reader, patient=patient, author=author, cited=consent)
    read_ms = yield by(reader, claim)
    harness.inherited = (
        key_grant(access_id(claim.access, read_ms)),
        KeyReseal(person(patient), changed_ms, GENERAL, 0, digest("resealed")),
    )
    proposal = departure("closed", FORMER, "hospital-b")
    yield by("hospital-a-admin", proposal)
    yield from votes_for(proposal)
    yield by(f"{FORMER} admin", HandoverOffer(proposal.proposal, (ENCRYPTION.hash,), KEYS))
    yield by("hospital-b-service", HandoverAccept(proposal.proposal, KEYS))


# Identity and records.


def enroll(_: EdgeCaseHarness, run: str) -> Scenario:
    new = f"new {run}"
    enrolled = PrincipalEnroll(person(new), "clinician", key(new).public, ENCRYPTION)
    yield example("hospital-a-admin", enrolled)


def rekey(_: EdgeCaseHarness, __: str) -> Scenario:
    yield example("hospital-a-admin", OrganizationRekey(hybrid_key(b"f" * 32), 5_000))


def enrolled_service(run: str) -> tuple[str, Step]:
    """Returns a service and the step in which hospital A enrolls it."""
    service = f"service {run}"
    enrolled = PrincipalEnroll(
        person(service), "service", key(service).public, ENCRYPTION, ("TREAT",)
    )
    return service, by("hospital-a-admin", enrolled)


def enroll_service(_: EdgeCaseHarness, run: str) -> Scenario:
    _service, step = enrolled_service(run)
    yield example(step.sender, *step.actions)


def block_principal(_: EdgeCaseHarness, run: str) -> Scenario:
    service, step = enrolled_service(run)
    yield step
    yield example("hospital-a-admin", PrincipalBlock(person(service), blocked=True))


def delegate_leases(_: EdgeCaseHarness, run: str) -> Scenario:
    service, step = enrolled_service(run)
    yield step
    yield example("hospital-a-admin", LeaseDelegate(person(service), ("clinician",)))


def lease_key(_: EdgeCaseHarness, run: str) -> Scenario:
    service, step = enrolled_service(run)
    yield step
    yield by("hospital-a-admin", LeaseDelegate(person(service), ("clinician",)))
    new = f"new {run}"
    roles = (person(f"{new} as an auditor"),)
    yield example(service, KeyLease(person(new), "clinician", key(new).public, 5_000, roles))


def register(_: EdgeCaseHarness, run: str) -> Scenario:
    patient = f"anna {run}"
    yield example("hospital-a-service", registration(patient))


def with_keys(
    patient: str,
    sender: str = "hospital-a-service",
    actor: str = NURSE,
    officer: str = OFFICER,
) -> Step:
    """Returns a step that registers a patient and gives them their first keys."""
    keys = first_keys(patient, actor)
    actions = (registration(patient), keys, IdentityApprove(keys.change, person(officer)))
    return by(sender, *actions, change=key(patient), officer=key(officer))


def officer_approves(proposal: ChangeStep) -> Step:
    return by(OFFICER, IdentityApprove(proposal.change, person(OFFICER)))


def registered(run: str) -> tuple[str, Step]:
    """Returns a patient and the step in which hospital A registers them."""
    patient = f"anna {run}"
    return patient, with_keys(patient)


def rotate_encryption_key(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example(patient, KeyRotate(person(patient), None, ENCRYPTION, 0))


def rotate_keys(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    new = key(f"next {run}")
    yield example(patient, KeyRotate(person(patient), new.public, ENCRYPTION, 5_000), principal=new)


def activate_patient(_: EdgeCaseHarness, run: str) -> Scenario:
    patient = f"anna {run}"
    yield by("hospital-a-service", registration(patient))
    yield example(NURSE, first_keys(patient, NURSE), change=key(patient))


def open_recovery(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example(NURSE, recovery(patient, "new phone", NURSE), change=key("new phone"))


def proposed_recovery(run: str) -> Generator[Step, int, tuple[str, RecoveryOpen]]:
    """Registers a patient at hospital A, which then proposes keys for their new phone."""
    patient, step = registered(run)
    proposal = recovery(patient, "new phone", NURSE)
    yield step
    yield by(NURSE, proposal, change=key("new phone"))
    return patient, proposal


def approve_recovery(_: EdgeCaseHarness, run: str) -> Scenario:
    __, proposal = yield from proposed_recovery(run)
    yield officer_approves(proposal)._replace(is_example=True)


def cancel_recovery(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, proposal = yield from proposed_recovery(run)
    yield example(patient, IdentityCancel(proposal.change))


def overrule_objection(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, proposal = yield from proposed_recovery(run)
    yield by(patient, IdentityCancel(proposal.change))
    yield example("regulator-auditor", IdentityOverrule(proposal.change))


def complete_recovery(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, proposal = yield from proposed_recovery(run)
    yield officer_approves(proposal)
    yield example(patient, IdentityComplete(proposal.change))


def reseal_key(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    changed_ms = yield by(patient, KeyRotate(person(patient), None, ENCRYPTION, 0))
    resealed = KeyReseal(person(patient), changed_ms, GENERAL, 0, digest("resealed"))
    yield example("hospital-a-service", resealed)


def open_category(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example("hospital-b-service", opening(person(patient)))


def put_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    first = put(record_of(patient, "x-ray"), f"content {run}")
    yield example("hospital-a-service", replace(first, files=(record_of(patient, "image"),)))


def amend_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record = record_of(patient, "x-ray")
    yield step
    yield by("hospital-a-service", put(record))
    amended = RecordAmend(record, 2, GENERAL, 0, digest("new"), digest("commitment"))
    yield example("hospital-a-service", replace(amended, files=(record_of(patient, "image"),)))


def reseal_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record, restricted = record_of(patient, "x-ray"), restricted_category(person(patient))
    yield step
    first = put(record, f"unrestricted {run}")
    amended = RecordAmend(record, 2, restricted, 0, digest("new"), digest("commitment"))
    yield by("hospital-a-service", first, opening(person(patient), restricted), amended)
    resealed = (digest("resealed"), digest("commitment"), first.ciphertext)
    yield example("hospital-a-service", RecordReseal(record, 1, restricted, 0, *resealed))


def put_source(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record, source = record_of(patient, "x-ray"), record_of(patient, "message")
    yield step
    yield by("hospital-a-service", put(record))
    stored = SourcePut(source, (record,), digest(f"kept {run}"), digest("commitment"))
    yield example("hospital-a-service", stored)


def erase_source(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record, source = record_of(patient, "x-ray"), record_of(patient, "message")
    yield step
    stored = SourcePut(source, (record,), digest(f"misfiled {run}"), digest("commitment"))
    yield by("hospital-a-service", put(record), stored)
    yield example("hospital-a-service", SourceErase(source, "hospital-a"))


def retract_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record = record_of(patient, "x-ray")
    yield step
    yield by("hospital-a-service", put(record))
    yield example("hospital-a-service", RecordRetract(record, 2, person("hospital-a-nurse")))


def two_registered(run: str) -> Generator[Step, int, tuple[str, str]]:
    """Registers two patients at hospital A."""
    patient, step = registered(run)
    other = f"bert {run}"
    yield step
    yield with_keys(other)
    return patient, other


def merge_patients(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, other = yield from two_registered(run)
    yield example("hospital-a-service", merger(patient, other, NURSE))


def separate_patients(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, other = yield from two_registered(run)
    record = record_of(patient, "x-ray")
    yield by("hospital-a-service", put(record, f"old {run}"))
    yield example("hospital-a-service", separation(patient, other, record, actor=NURSE))


def join_patients(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    guest = f"guest {run}"
    yield step
    yield by("hospital-b-service", registration(guest))
    yield by(patient, grant(consent_of(patient, "hospital-b")))
    join = join_proposal(guest, patient, "hospital-b-nurse")
    yield example("hospital-b-service", replace(join, corrections=(Signer(join.actor, 1),)))


def move_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, other = yield from two_registered(run)
    record, to = record_of(patient, "x-ray"), record_of(other, "x-ray")
    yield by("hospital-a-service", put(record, f"old {run}"), put(to, f"new {run}"))
    proposal = separation(patient, other, record, actor=NURSE)
    yield by(NURSE, proposal)
    yield officer_approves(proposal)
    for each in (patient, other):
        yield by(each, IdentityComplete(proposal.change))
    read = access("move", record, actor=NURSE, patient=patient, basis="author")
    read_ms = yield by(NURSE, read)
    move = RecordMove(proposal.change, access_id(read.access, read_ms), record, 1, to)
    yield example("hospital-a-service", move)


def rotate_category(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example("hospital-a-service", rotation(1, person(patient)))


def reversals(run: str) -> tuple[Step, Step]:
    """Returns steps in which the scenario's patient grants and revokes a consent. This makes their
    hospital rotate its keys and seal them to all remaining readers."""
    patient = f"anna {run}"
    consent = consent_of(patient, "hospital-b", "in between")
    return by(patient, grant(consent)), by(patient, revoke(consent))


# Proxies, consents and accesses.


def appoint_proxy(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    proxy = f"carol {run}"
    yield step
    appointed = appointment(
        proxy,
        "care",
        categories=(GENERAL,),
        new=True,
        start_ms=harness.timestamp_ms + HOUR_MS,
        until_ms=harness.timestamp_ms + 2 * HOUR_MS,
    )
    yield example(patient, appointed, proxy=key(proxy))


def name_proxy(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    proxy = f"carol {run}"
    yield step
    yield by(patient, appointment(proxy, new=True), proxy=key(proxy))
    yield example(patient, ProxyName(person(proxy), digest(f"proxy's name {run}")))


def revoke_proxy(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    proxy = f"carol {run}"
    yield step
    yield by(patient, appointment(proxy, new=True), proxy=key(proxy))
    yield example(patient, ProxyRevoke(person(patient), person(proxy)))


def grant_consent(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    now_ms = harness.timestamp_ms
    standing = StandingKey(GENERAL, organization_owner("hospital-a"), 0, digest("standing"))
    yield example(
        patient,
        grant(
            consent_of(patient, "hospital-b"),
            purposes=("TREAT",),
            categories=(GENERAL,),
            data_period=Period(1, now_ms + HOUR_MS),
            start_ms=now_ms + HOUR_MS,
            until_ms=now_ms + 2 * HOUR_MS,
            standing=(standing,),
        ),
    )


def revoke_consent(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    consent = consent_of(patient, "hospital-b")
    yield step
    yield by(patient, grant(consent))
    yield example(patient, revoke(consent))


def request_access(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    until_ms = harness.timestamp_ms + HOUR_MS
    yield example("hospital-b-nurse", request("please", patient, (GENERAL,), until_ms))


def decide_request(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    consent = consent_of(patient, "hospital-b")
    yield step
    yield by("hospital-b-nurse", request("please", patient))
    answered = AccessDecide(case_of(patient, "please"), "permit", consent)
    yield example(patient, grant(consent), answered)


def request_signed(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient = f"otto {run}"
    yield by("hospital-a-service", registration(patient))
    yield example("hospital-b-nurse", signed("form", patient, harness.timestamp_ms + HOUR_MS))


def form_signed(harness: EdgeCaseHarness, run: str) -> Generator[Step, int, ConsentGrant]:
    """Lets a patient without keys sign a form at hospital B. Returns the consent for it."""
    patient, until_ms = f"otto {run}", harness.timestamp_ms + HOUR_MS
    yield by("hospital-a-service", registration(patient))
    yield by("hospital-b-nurse", signed("form", patient, until_ms))
    action = grant(consent_of(patient, "hospital-b"), purposes=("TREAT",), until_ms=until_ms)
    return replace(action, request=case_of(patient, "form"))


def approve_signed(harness: EdgeCaseHarness, run: str) -> Scenario:
    action = yield from form_signed(harness, run)
    yield example("hospital-a-auditor", action)


def decline_signed(harness: EdgeCaseHarness, run: str) -> Scenario:
    action = yield from form_signed(harness, run)
    yield example("hospital-a-auditor", AccessDecide(action.request, "deny", None))


def withdraw_signed(harness: EdgeCaseHarness, run: str) -> Scenario:
    action = yield from form_signed(harness, run)
    yield by("hospital-a-auditor", action)
    yield example("hospital-b-nurse", revoke(action.consent))


def transfer_patient(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    until_ms = harness.timestamp_ms + HOUR_MS
    yield example("hospital-a-nurse", transfer(f"transfer {run}", patient, until_ms=until_ms))


BY_STAFF: Final = (
    request_signed,
    approve_signed,
    decline_signed,
    withdraw_signed,
    transfer_patient,
)
"""Second examples of actions, for which other senders are accepted."""


def consented(run: str) -> Generator[Step, int, tuple[str, bytes, bytes]]:
    """Lets hospital B read a record of hospital A's patient. Returns (patient, record, consent)."""
    patient, step = registered(run)
    record, consent = record_of(patient, "x-ray"), consent_of(patient, "hospital-b")
    yield step
    yield by("hospital-a-service", put(record))
    yield by(patient, grant(consent))
    return patient, record, consent


def log_access_to_records(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, record, consent = yield from consented(run)
    yield example(
        "hospital-b-nurse",
        access("read", record, actor="hospital-b-nurse", patient=patient, cited=consent),
    )


def log_access_to_a_category(harness: EdgeCaseHarness, run: str) -> Scenario:
    """Logs a deferred access that continues the local log."""
    patient, step = registered(run)
    yield step
    claim = access("read", actor="hospital-a-nurse", patient=patient, basis="author")
    deferred = Deferred(1, harness.local_head, UNSIGNED[:32])
    yield example("hospital-a-service", replace(claim, deferred=deferred))


def accessed(run: str) -> Generator[Step, int, tuple[str, bytes]]:
    """Returns a patient of hospital A and the id of a logged access by hospital B."""
    patient, record, consent = yield from consented(run)
    claim = access("read", record, actor="hospital-b-nurse", patient=patient, cited=consent)
    at_ms = yield by("hospital-b-nurse", claim)
    return patient, access_id(claim.access, at_ms)


def grant_key(_: EdgeCaseHarness, run: str) -> Scenario:
    _, read = yield from accessed(run)
    yield example("hospital-a-service", key_grant(read))


CUSTODIANS: Final = CustodiansName(("hospital-b", "manufacturer"), "unrestricted")


def name_custodians(_: EdgeCaseHarness, __: str) -> Scenario:
    yield example("hospital-b-admin", CustodiansName(("hospital-a", "manufacturer"), "summaries"))


def approve_custodians(_: EdgeCaseHarness, __: str) -> Scenario:
    members = ("hospital-a", "manufacturer")
    yield by("hospital-b-admin", CustodiansName(members, "summaries"))
    yield example("hospital-b-auditor", CustodiansApprove(members, "summaries"))


def with_custodians(harness: EdgeCaseHarness) -> Scenario:
    yield by("hospital-a-admin", CUSTODIANS)
    if CUSTODIAN_NAMING.get(decoded(harness.state), "hospital-a") is not None:
        yield by(OFFICER, CustodiansApprove(CUSTODIANS.members, CUSTODIANS.coverage))


def split_key(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, _read = yield from accessed(run)
    yield from with_custodians(harness)
    yield example("hospital-a-service", key_split(patient, CUSTODIANS.members, run))


def grant_share(harness: EdgeCaseHarness, run: str) -> Scenario:
    patient, read = yield from accessed(run)
    yield from with_custodians(harness)
    yield by("hospital-a-service", key_split(patient, CUSTODIANS.members, run))
    yield example("hospital-b-service", share_grant(read, "hospital-b", run))


def introduce_reader(_: EdgeCaseHarness, run: str) -> Scenario:
    _, read = yield from accessed(run)
    yield example("hospital-b-service", ReaderIntroduce(read, digest(f"name {run}")))


def dispute_access(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, read = yield from accessed(run)
    yield example(patient, AccessDispute(read, digest("why")))


def resolve_dispute(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, read = yield from accessed(run)
    yield by(patient, AccessDispute(read, None))
    yield example("hospital-a-auditor", AccessResolve(read, "justified", digest("fine")))


# Emergencies, care plans, erasures and legal holds.


def open_emergency(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example(
        "hospital-b-nurse", emergency("crash", patient, (emergency_summary(person(patient)),))
    )


def close_emergency(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by("hospital-b-nurse", emergency("crash", patient))
    yield example("hospital-b-nurse", EmergencyClose(case_of(patient, "crash")))


def review_emergency(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    crash = case_of(patient, "crash")
    yield step
    yield by("hospital-b-nurse", emergency("crash", patient))
    yield by("hospital-b-nurse", EmergencyClose(crash))
    yield example("hospital-a-auditor", EmergencyReview(crash, "justified", digest("fine")))


def turn_discovery_on(_: EdgeCaseHarness, __: str) -> Scenario:
    yield example("hospital-a-admin", DiscoverySet(organization_owner("hospital-a"), True))


def hide_patient(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example(NURSE, hide(patient))


def unhide_patient(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by(NURSE, hide(patient))
    yield example(patient, unhide(patient))


def with_discovery() -> Scenario:
    for name in ("hospital-a", "hospital-b"):
        yield by(f"{name}-admin", DiscoverySet(organization_owner(name), True))


def ask_hospitals(_: EdgeCaseHarness, run: str) -> Scenario:
    yield from with_discovery()
    yield example("hospital-b-service", question(run, "hospital-b-nurse"))


def answer_question(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield from with_discovery()
    yield by("hospital-b-service", question(run, "hospital-b-nurse", "ETREAT"))
    yield example("hospital-a-service", answer(patient, name=run))


def close_question(_: EdgeCaseHarness, run: str) -> Scenario:
    yield from with_discovery()
    yield by("hospital-a-service", question(run, NURSE, members=("hospital-b",)))
    yield example("hospital-a-service", DiscoveryClose(person(run)))


def propose_plan(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example("hospital-a-nurse", plan("knee", patient))


def revise_plan(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by("hospital-a-nurse", plan("knee", patient))
    revised = CarePlanRevise(case_of(patient, "knee"), 2, digest("better"))
    yield example("hospital-a-nurse", revised)


def respond_to_plan(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by("hospital-a-nurse", plan("knee", patient))
    yield example(patient, CarePlanRespond(case_of(patient, "knee"), 1, "accept", digest("gladly")))


def report_on_goal(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    knee = case_of(patient, "knee")
    yield step
    yield by("hospital-a-nurse", plan("knee", patient))
    yield by(patient, CarePlanRespond(knee, 1, "accept", None))
    yield example(patient, GoalReport(knee, person("report"), digest("it bends")))


def request_erasure_of_a_record(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    record = record_of(patient, "x-ray")
    yield step
    yield by("hospital-a-service", put(record, f"content {run}"))
    yield example(patient, erasure(patient=patient, record=record))


def request_erasure_of_a_category(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example(patient, erasure(patient=patient, category=GENERAL))


def withdraw_erasure(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by(patient, erasure(patient=patient))
    yield example(patient, ErasureCancel(case_of(patient, "erasure"), None))


def approve_erasure(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by(patient, erasure(patient=patient))
    yield example("hospital-a-admin", ErasureApprove(case_of(patient, "erasure")))


def attest_erasure(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    gone = case_of(patient, "erasure")
    yield step
    yield by(patient, erasure(patient=patient))
    yield by("hospital-a-admin", ErasureApprove(gone))
    yield example("hospital-b-admin", ErasureAttest(gone))


def place_hold(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield example("hospital-a-admin", hold(patient=patient, category=GENERAL))


def lift_hold(_: EdgeCaseHarness, run: str) -> Scenario:
    patient, step = registered(run)
    yield step
    yield by("hospital-a-admin", hold(patient=patient))
    yield example("hospital-a-admin", HoldLift(case_of(patient, "hold")))


# Governance.


def propose_newcomer(_: EdgeCaseHarness, run: str) -> Scenario:
    card = replace(card_of(NEWCOMER), gs1_prefixes=("9521149",), signatures=TO_SIGN)
    yield example("hospital-a-admin", joining(f"newcomer {run}", card))


def propose_departure(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", departure(f"departure {run}", LEAVING))


def propose_successor(_: EdgeCaseHarness, run: str) -> Scenario:
    subject = OrganizationRemove(LEAVING, "hospital-b", "its first key", (KeyRange(1, 1),))
    yield example("hospital-a-admin", ProposalOpen(person(f"departure {run}"), subject))


def propose_restore(harness: EdgeCaseHarness, run: str) -> Scenario:
    card = replace(card_of(NEWCOMER, ROLES[SUSPENDED]), gs1_prefixes=("9521149",))
    staff = tuple(
        replace(each, id=restored_principal(harness.genesis_hash, each.signing_key))
        for each in card.principals
    )
    new_key = hybrid_key(b"r" * 32)
    card = replace(card, id=SUSPENDED, encryption_key=new_key, principals=staff, signatures=TO_SIGN)
    # Hospital A opens the other proposals, and each member can open only so many.
    yield example("hospital-b-admin", restoration(f"restore {run}", SUSPENDED, card))


def approval(proposal: ProposalOpen) -> Scenario:
    yield by("hospital-a-admin", proposal)
    for name in VALIDATORS:
        yield by(f"{name}-admin", ProposalVote(proposal.proposal, "for"))


def offer_handover(_: EdgeCaseHarness, run: str) -> Scenario:
    proposal = departure(f"departure {run}", LEAVING, "hospital-b")
    yield from approval(proposal)
    yield example(f"{LEAVING} admin", HandoverOffer(proposal.proposal, (ENCRYPTION.hash,), KEYS))


def accept_handover(_: EdgeCaseHarness, run: str) -> Scenario:
    proposal, sealed = departure(f"departure {run}", LEAVING, "hospital-b"), digest(f"keys {run}")
    yield from approval(proposal)
    yield by(f"{LEAVING} admin", HandoverOffer(proposal.proposal, (ENCRYPTION.hash,), sealed))
    yield example("hospital-b-service", HandoverAccept(proposal.proposal, sealed))


def grant_inherited_key(harness: EdgeCaseHarness, _: str) -> Scenario:
    yield example("hospital-b-service", KeyInherited(FORMER, harness.inherited[0]))


def reseal_inherited_key(harness: EdgeCaseHarness, _: str) -> Scenario:
    yield example("hospital-b-service", KeyInherited(FORMER, harness.inherited[1]))


def propose_parameters(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", change(f"parameters {run}", key_overlap_ms_max=HOUR_MS))


def propose_rules(harness: EdgeCaseHarness, run: str) -> Scenario:
    at_ms = harness.timestamp_ms + HOUR_MS
    yield example("hospital-a-admin", activation(f"rules {run}", 4, at_ms=at_ms))


def propose_suspension(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", suspension(f"proposal {run}", "wholesaler"))


def propose_prefixes(_: EdgeCaseHarness, run: str) -> Scenario:
    subject = OrganizationPrefixes("wholesaler", ("9521142",))
    yield example("hospital-a-admin", ProposalOpen(person(f"proposal {run}"), subject))


def propose_reinstatement(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", reinstatement(f"proposal {run}", SUSPENDED))


def propose_admission(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", admission(f"proposal {run}", OBSERVER))


def propose_removal(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", removal(f"proposal {run}", "wholesaler", forced=True))


def vote_on_admission(harness: EdgeCaseHarness, run: str) -> Scenario:
    proposal = admission(f"proposal {run}", OBSERVER)
    yield by("hospital-a-admin", proposal)
    yield example("hospital-b-admin", ProposalVote(proposal.proposal, "for", (readiness(harness),)))


def upgrades(harness: EdgeCaseHarness) -> tuple[SignedReadiness, ...]:
    """Returns each validator's statement that it supports version 2 of the rules."""
    return tuple(
        sign_readiness(
            ready(harness, name, rules=4).readiness, key(votes_of(name)), harness.genesis_hash
        )
        for name in VALIDATORS
    )


def recount_activation(harness: EdgeCaseHarness, run: str) -> Scenario:
    """Suspends a member that does not vote, after which four votes are enough."""
    proposal = activation(f"proposal {run}", 4, HOUR_MS)
    absent = suspension(f"absent {run}", LEAVING)
    yield by("hospital-a-admin", proposal, absent)
    for each in (proposal, absent):
        for name in VALIDATORS:
            yield by(f"{name}-admin", ProposalVote(each.proposal, "for"))
    yield example("hospital-b-admin", ProposalRecount(proposal.proposal, upgrades(harness)))


def propose_cancellation(harness: EdgeCaseHarness, run: str) -> Scenario:
    proposal = activation(f"rules {run}", 4, HOUR_MS)
    yield by("hospital-a-admin", proposal)
    upgraded = upgrades(harness)
    for name in (*VALIDATORS, OBSERVER):
        yield by(f"{name}-admin", ProposalVote(proposal.proposal, "for", upgraded))
    yield example("hospital-a-admin", cancellation(f"cancel {run}", 4))


def announce_node(harness: EdgeCaseHarness, run: str) -> Scenario:
    yield example(f"{OBSERVER}-admin", _announcement(harness, f"{OBSERVER} connects {run}"))


def declare_storage(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-admin", StorageDeclare(digest(f"bucket {run}")))


def mark_block(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("hospital-a-service", GatewayMark(digest(f"mark {run}")))


def replace_fencing_token(harness: EdgeCaseHarness, run: str) -> Scenario:
    token = queries.fencing_token(decoded(harness.state), "hospital-a")
    yield example("hospital-a-service", GatewayFence(token, digest(f"token {run}")))


def replace_stored_value(_: EdgeCaseHarness, run: str) -> Scenario:
    name, old, new = digest(f"key {run}")[:16], digest(f"old {run}"), digest(f"new {run}")
    yield by("hospital-a-service", GatewayStore(name, None, old))
    yield example("hospital-a-service", GatewayStore(name, old, new))


def _announcement(harness: EdgeCaseHarness, key_name: str) -> NodeAnnounce:
    transport = key(key_name)
    node = replace(node_of(OBSERVER), transport_certificate=transport_certificate(transport))
    signature = sign_transport_owner(transport, harness.genesis_hash, OBSERVER)
    return NodeAnnounce(node, readiness(harness), signature)


# Goods.


def numbered(run: str, digits: int) -> str:
    """Returns a distinct GTIN or GLN for each run."""
    return (run or "0").zfill(digits)


def register_party(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("manufacturer-service", PartyRegister(numbered(run, 13)))


def register_product(_: EdgeCaseHarness, run: str) -> Scenario:
    product = ProductRegister(
        numbered(run, 14), (2_000, 8_000), 1, 1, True, 10**12, digest("seals")
    )
    yield example("manufacturer-service", product)


def assign_product(_: EdgeCaseHarness, __: str) -> Scenario:
    yield example("manufacturer-admin", RegisterAssign(GTIN, "wholesaler"))


def amend_lot(harness: EdgeCaseHarness, run: str) -> Scenario:
    yield made(harness, run)[1]
    yield example("manufacturer-admin", LotAmend(lot(f"L{run}"), 10**13, "Shortage"))


def share_product(_: EdgeCaseHarness, __: str) -> Scenario:
    yield example("manufacturer-service", ProductShare(GTIN, "wholesaler", digest("sealed")))


def made(harness: EdgeCaseHarness, run: str, gtin: str = GTIN) -> tuple[str, Step]:
    """Returns a pack and the step that commissions it in its own lot."""
    item = pack(f"a{run}", gtin)
    facts = LotFacts(f"L{run}", None)
    event = harness.event("object", "ADD", "commissioning", [item], lot=facts)
    return item, by("manufacturer-service", event)


def commission(harness: EdgeCaseHarness, run: str) -> Scenario:
    facts = LotFacts(f"L{run}", harness.timestamp_ms + HOUR_MS)
    amounts = quantities((lot(f"L{run}"), 5, -1, "KGM"))
    event = harness.event(
        "object", "ADD", "commissioning", [pack(f"a{run}")], lot=facts, quantities=amounts,
        disposition="active", conditions=("completeness_verified",),
    )  # fmt: skip
    yield example("manufacturer-service", event)


def take_in(harness: EdgeCaseHarness, run: str) -> Scenario:
    gtin = "003" + numbered(run, 11)
    event = harness.event(
        "object", "ADD", "commissioning", [pack("a", gtin)], lot=LotFacts("L1", None),
        vouched=True, labels=(ProductLabel(gtin, "Saline 1 l", "0001-0123-45"),),
    )  # fmt: skip
    yield example("wholesaler-service", event)


def decide_claim(harness: EdgeCaseHarness, run: str) -> Scenario:
    item = pack("a", "004" + numbered(run, 11))
    event = harness.event("object", "ADD", "commissioning", [item], vouched=True)
    yield Step("manufacturer-service", (event,), {})
    event = harness.event("object", "ADD", "commissioning", [item], vouched=True)
    yield Step("wholesaler-service", (event,), {})
    yield example("regulator-admin", ClaimDecide("wholesaler", facts_of(event), True))


def strike_event(harness: EdgeCaseHarness, run: str) -> Scenario:
    yield made(harness, run)[1]
    yield example("regulator-admin", EventStrike(1))


def pack_goods(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    event = harness.event("aggregation", "ADD", "packing", [item], parent=f"00/{numbered(run, 18)}")
    yield example("manufacturer-service", event)


def ship_goods(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    event = harness.event("object", "OBSERVE", "shipping", [item], receiver="wholesaler")
    yield example("manufacturer-service", replace(event, due_ms=harness.timestamp_ms + HOUR_MS))


def transform_goods(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    event = harness.event(
        "transformation",
        None,
        "commissioning",
        [item],
        outputs=groups([pack(f"b{run}", COLD)]),
        output_quantities=quantities((lot(f"L{run}", COLD), 3, 0, "LTR")),
        transformation=digest(f"batch {run}"),
        lot=LotFacts(f"L{run}", None),
    )
    yield example("manufacturer-service", event)


def tracked(harness: EdgeCaseHarness, run: str) -> Generator[Step, int, tuple[str, str]]:
    """Sets up a refrigerated pack with an attached device. Returns (pack, device)."""
    item, step = made(harness, run, COLD)
    device = f"logger {run}"
    yield step
    public = key(device).public
    yield by("manufacturer-admin", PrincipalEnroll(person(device), "device", public, ENCRYPTION))
    yield by("manufacturer-service", attached(harness, item, device))
    return item, device


def attached(harness: EdgeCaseHarness, item: str, device: str) -> SupplyCapture:
    return harness.event("association", "ADD", "installing", parent=item, devices=(person(device),))


def attach_device(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run, COLD)
    device = f"logger {run}"
    yield step
    public = key(device).public
    yield by("manufacturer-admin", PrincipalEnroll(person(device), "device", public, ENCRYPTION))
    yield example("manufacturer-service", attached(harness, item, device))


def too_warm(harness: EdgeCaseHarness, item: str, device: str) -> SupplyCapture:
    now_ms = harness.timestamp_ms
    measured = reading(device, now_ms - SHORT_DELAY_MS, now_ms, 12_000, 12_000)
    return harness.event("object", "OBSERVE", "sensor_reporting", [item], readings=(measured,))


def report_temperature(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, device = yield from tracked(harness, run)
    yield example("manufacturer-service", too_warm(harness, item, device))


def dispense(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    yield by(
        "manufacturer-service",
        harness.event("object", "OBSERVE", "shipping", [item], receiver="hospital-a"),
    )
    yield by("hospital-a-service", harness.event("object", "OBSERVE", "receiving", [item]))
    event = harness.event("object", "OBSERVE", "dispensing", [item], tag=person(f"tag {run}"))
    yield example("hospital-a-service", event)


def reverse_event(harness: EdgeCaseHarness, run: str) -> Scenario:
    _, step = made(harness, run)
    yield step
    event = step.actions[0]
    yield example("manufacturer-service", replace(event, declaration=digest(f"error {run}")))


# Quality.


def open_recall(harness: EdgeCaseHarness, run: str) -> Scenario:
    _, step = made(harness, run)
    yield step
    name = f"recall {run}"
    opened = recall(lot(f"L{run}"), name=name, note=digest("why"))
    yield example("manufacturer-admin", opened)


def recalled(harness: EdgeCaseHarness, run: str) -> Generator[Step, int, str]:
    _, step = made(harness, run)
    yield step
    name = f"recall {run}"
    yield by("manufacturer-admin", recall(lot(f"L{run}"), name=name))
    return name


def acknowledge_recall(harness: EdgeCaseHarness, run: str) -> Scenario:
    name = yield from recalled(harness, run)
    yield example("hospital-a-nurse", acknowledgment(3, 2, 1, 1, name))


def match_recall(harness: EdgeCaseHarness, run: str) -> Scenario:
    name = yield from recalled(harness, run)
    yield example("hospital-a-service", RecallMatch(person(name)))


def close_recall(harness: EdgeCaseHarness, run: str) -> Scenario:
    name = yield from recalled(harness, run)
    yield example("manufacturer-admin", closing(name, lift=True))


def place_quarantine(_: EdgeCaseHarness, run: str) -> Scenario:
    yield example("manufacturer-admin", replace(quarantine(lot(f"L{run}")), note=digest("why")))


def lift_quarantine(_: EdgeCaseHarness, run: str) -> Scenario:
    yield by("manufacturer-admin", quarantine(lot(f"L{run}")))
    yield example("manufacturer-admin", quarantine_lift(lot(f"L{run}"), "manufacturer"))


def dispose_excursion(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, device = yield from tracked(harness, run)
    yield by("manufacturer-service", too_warm(harness, item, device))
    yield example("manufacturer-admin", replace(disposal(item), note=digest("why")))


def report_suspect(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    reported = replace(suspect_report(item, f"report {run}"), note=digest("why"))
    yield example("manufacturer-nurse", reported)


def request_verification(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    facts = LotFacts(f"L{run}", harness.timestamp_ms)
    yield example("wholesaler-service", verification_request(item, f"question {run}", facts))


def respond_to_verification(harness: EdgeCaseHarness, run: str) -> Scenario:
    item, step = made(harness, run)
    yield step
    yield by("wholesaler-service", verification_request(item, f"question {run}"))
    answered = replace(verification_response("genuine", f"question {run}"), note=digest("fine"))
    yield example("manufacturer-admin", answered)


def post_notice(harness: EdgeCaseHarness, run: str) -> Scenario:
    yield made(harness, run)[1]
    until_ms = harness.timestamp_ms + HOUR_MS
    offer = NoticePost("offer", lot(f"L{run}"), Amount(5, 0, ""), until_ms, "Call the pharmacy")
    yield example("manufacturer-service", offer)


ScenarioFactory: TypeAlias = Callable[[EdgeCaseHarness, str], Scenario]

UNREPEATABLE: Final = (
    propose_cancellation,
    recount_activation,
    accept_handover,
    approve_custodians,
)
"""Scenarios that cannot share a test network: they change the voters, schedule new rules, or give
an approval that it waives."""
SCENARIOS: Final[tuple[ScenarioFactory, ...]] = (
    enroll,
    enroll_service,
    rekey,
    block_principal,
    delegate_leases,
    lease_key,
    register,
    merge_patients,
    separate_patients,
    join_patients,
    move_record,
    rotate_encryption_key,
    rotate_keys,
    activate_patient,
    open_recovery,
    approve_recovery,
    cancel_recovery,
    overrule_objection,
    complete_recovery,
    reseal_key,
    open_category,
    put_record,
    amend_record,
    retract_record,
    reseal_record,
    put_source,
    erase_source,
    rotate_category,
    appoint_proxy,
    name_proxy,
    revoke_proxy,
    grant_consent,
    revoke_consent,
    request_access,
    decide_request,
    *BY_STAFF,
    log_access_to_records,
    log_access_to_a_category,
    grant_key,
    name_custodians,
    approve_custodians,
    split_key,
    grant_share,
    introduce_reader,
    dispute_access,
    resolve_dispute,
    open_emergency,
    close_emergency,
    review_emergency,
    turn_discovery_on,
    hide_patient,
    unhide_patient,
    ask_hospitals,
    answer_question,
    close_question,
    propose_plan,
    revise_plan,
    respond_to_plan,
    report_on_goal,
    request_erasure_of_a_record,
    request_erasure_of_a_category,
    withdraw_erasure,
    approve_erasure,
    attest_erasure,
    place_hold,
    lift_hold,
    propose_newcomer,
    propose_departure,
    propose_successor,
    propose_restore,
    offer_handover,
    grant_inherited_key,
    reseal_inherited_key,
    propose_parameters,
    propose_rules,
    propose_suspension,
    propose_prefixes,
    propose_reinstatement,
    propose_admission,
    propose_removal,
    vote_on_admission,
    *UNREPEATABLE,
    announce_node,
    declare_storage,
    mark_block,
    register_party,
    register_product,
    assign_product,
    amend_lot,
    share_product,
    commission,
    take_in,
    decide_claim,
    strike_event,
    pack_goods,
    ship_goods,
    transform_goods,
    attach_device,
    report_temperature,
    dispense,
    reverse_event,
    open_recall,
    acknowledge_recall,
    match_recall,
    close_recall,
    place_quarantine,
    lift_quarantine,
    dispose_excursion,
    report_suspect,
    request_verification,
    respond_to_verification,
    post_notice,
    replace_fencing_token,
    replace_stored_value,
)
