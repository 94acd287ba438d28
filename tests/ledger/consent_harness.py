"""Builders for consent, access, emergency and erasure actions."""

from collections.abc import Sequence

from ledger import queries
from ledger.access.accesses import Actor
from ledger.access.decision import Decision, Target, decide, target_of
from ledger.ids import (
    access_id,
    emergency_summary,
    new_consent_id,
    organization_owner,
)
from ledger.schema.care import CarePlanPropose, EmergencyOpen, ErasureRequest, HoldPlace
from ledger.schema.consent import (
    AccessLog,
    AccessRequest,
    ConsentGrant,
    ConsentRevoke,
    ProxyAppoint,
    ProxyKeys,
)
from ledger.schema.custodians import KeySplit, Share, ShareGrant, Split
from ledger.schema.discovery import DiscoveryAnswer, DiscoveryAsk, DiscoverySet, Hit
from ledger.schema.fields import (
    BasisKind,
    Deferred,
    Effect,
    Period,
    Permission,
    Purpose,
    StandingKey,
)
from ledger.schema.record import CategoryRotate, KeyGrant
from ledger.state import DecodedState
from tests.ledger.harness import ENCRYPTION, GENERAL, Harness, digest, key, person

HOSPITAL_A = organization_owner("hospital-a")
HOSPITAL_B = organization_owner("hospital-b")
IMAGING = b"imaging".ljust(16, b".")
ANNA = person("anna")
SUMMARY = emergency_summary(ANNA)


def case_of(patient: str, name: str) -> bytes:
    """Returns the id of a request, access, emergency, care plan, erasure or legal hold."""
    return person(patient) + person(name)


def consent_of(patient: str, grantee: str, name: str = "consent") -> bytes:
    """Returns a consent id. The grantee is a clinician or a hospital."""
    who = organization_owner(grantee) if grantee.startswith("hospital") else person(grantee)
    return new_consent_id(person(patient), who, person(name))


def grant(
    consent: bytes,
    effect: Effect = "permit",
    *,
    purposes: tuple[Purpose, ...] = (),
    categories: Sequence[bytes] = (),
    data_period: Period | None = None,
    start_ms: int | None = None,
    until_ms: int | None = None,
    standing: tuple[StandingKey, ...] = (),
) -> ConsentGrant:
    return ConsentGrant(
        consent,
        effect,
        tuple(sorted(purposes)),
        tuple(sorted(categories)),
        data_period,
        start_ms,
        until_ms,
        standing,
    )


def revoke(consent: bytes) -> ConsentRevoke:
    return ConsentRevoke(consent)


def appointment(
    proxy: str,
    *permissions: Permission,
    categories: Sequence[bytes] = (),
    new: bool = False,
    until_ms: int | None = None,
    start_ms: int | None = None,
) -> ProxyAppoint:
    keys = ProxyKeys(key(proxy).public, ENCRYPTION) if new else None
    named = permissions or ("care", "consent", "erasure", "read")
    scope = tuple(sorted(categories))
    return ProxyAppoint(
        person(proxy), keys, tuple(sorted(named)), scope, start_ms, until_ms, guardian=False
    )


def request(
    name: str, patient: str = "anna", categories: Sequence[bytes] = (), until_ms: int | None = None
) -> AccessRequest:
    scope = tuple(sorted(categories))
    return AccessRequest(case_of(patient, name), ("TREAT",), scope, until_ms, digest(name))


def access(
    name: str,
    *records: bytes,
    actor: str = "doctor-b",
    patient: str = "anna",
    category: bytes = GENERAL,
    author: bytes = HOSPITAL_A,
    purpose: Purpose = "TREAT",
    basis: BasisKind = "consent",
    cited: bytes | None = None,
    deferred: Deferred | None = None,
) -> AccessLog:
    """Builds an access to `records`, or to a whole `category` of `author`."""
    return AccessLog(
        case_of(patient, name),
        person(actor),
        None if records else category,
        None if records else author,
        tuple(sorted(records)),
        purpose,
        basis,
        cited,
        deferred,
    )


def logged(harness: Harness, log: AccessLog) -> bytes:
    """Returns the id under which the last block committed `log`."""
    return access_id(log.access, harness.timestamp_ms)


def key_grant(
    access: bytes, category: bytes = GENERAL, epoch: int = 0, sealed: str = "sealed to reader"
) -> KeyGrant:
    return KeyGrant(access, category, epoch, digest(sealed))


def rotation(epoch: int, owner: bytes = ANNA, category: bytes = GENERAL) -> CategoryRotate:
    return CategoryRotate(owner, category, epoch, digest(f"seals of epoch {epoch}"))


def emergency(name: str, patient: str = "anna", categories: Sequence[bytes] = ()) -> EmergencyOpen:
    return EmergencyOpen(case_of(patient, name), tuple(sorted(categories)), digest(f"why {name}"))


def question(
    name: str = "question",
    actor: str = "doctor-b",
    purpose: Purpose = "TREAT",
    members: tuple[str, ...] = ("hospital-a",),
    user: bytes | None = None,
) -> DiscoveryAsk:
    note = digest(f"who is {name}")
    return DiscoveryAsk(person(name), person(actor), purpose, members, note, user)


def answer(*patients: str, name: str = "question") -> DiscoveryAnswer:
    grade = "certain" if len(patients) == 1 else "possible"
    hits = tuple(Hit(patient, grade) for patient in sorted(map(person, patients)))
    return DiscoveryAnswer(person(name), hits)


def hide(patient: str) -> DiscoverySet:
    return DiscoverySet(person(patient), False)


def unhide(patient: str) -> DiscoverySet:
    return DiscoverySet(person(patient), True)


def plan(name: str, patient: str = "anna") -> CarePlanPropose:
    return CarePlanPropose(case_of(patient, name), digest(f"plan {name}"))


def erasure(
    name: str = "erasure",
    patient: str = "anna",
    category: bytes | None = None,
    record: bytes | None = None,
) -> ErasureRequest:
    return ErasureRequest(case_of(patient, name), category, (record,) if record else ())


def hold(name: str = "hold", patient: str = "anna", category: bytes | None = None) -> HoldPlace:
    return HoldPlace(case_of(patient, name), category, digest(f"court order {patient} {name}"))


def everything(
    patient: str = "anna", category: bytes = GENERAL, author: bytes = HOSPITAL_A
) -> Target:
    return Target(person(patient), category, author, None, None)


def actor(harness: Harness, name: str) -> Actor:
    """Returns the named reader, with their organization from the state."""
    entry = queries.principal(harness.state, person(name))
    assert entry is not None
    own_account = entry.kind in {"patient", "proxy"}
    return Actor(person(name), None if own_account else entry.organization)


def decision(
    harness: Harness, reader: str, target: Target | bytes, purpose: Purpose = "TREAT"
) -> Decision:
    """Returns the ledger's access decision as of the next block."""
    state = DecodedState(harness.state)
    wanted = target_of(state, target) if isinstance(target, bytes) else target
    assert wanted is not None
    at_ms = harness.next_block.timestamp_ms
    return decide(state, actor(harness, reader), wanted, purpose, at_ms)


def key_split(patient: str, custodians: tuple[str, ...], name: str = "split") -> KeySplit:
    """Splits hospital A's first general key for `patient`."""
    shares = tuple(Share(each, digest(each), digest(f"{name} {each}")) for each in custodians)
    return KeySplit(
        person(patient), GENERAL, HOSPITAL_A, 0, Split(digest(f"shares {name}"), shares)
    )


def share_grant(read: bytes, custodian: str, name: str = "split") -> ShareGrant:
    """Grants a share of the `key_split` with the same `name`."""
    granted = KeyGrant(read, GENERAL, 0, digest(f"{name} from {custodian}"))
    return ShareGrant(HOSPITAL_A, digest(f"{name} {custodian}"), granted)
