"""Decides whether a reader may see something for a purpose, and explains why (invariant 3 of
docs/ledger.md).

A pure function of the state. The bases of an access are checked in this order: the reader is the
author, the patient or a proxy, has a consent, or has an emergency. Among the consents in force that
fit, the more specific wins, compared by grantee, category, purpose and data period; among equals, a
denial wins. A denial stops the author too, except where it has a duty to treat. What nothing
permits is denied. Only the consents for this reader are read, however many the patient has given to
others.
"""

from collections.abc import Mapping, Sequence
from itertools import product
from types import MappingProxyType
from typing import Final, Literal

from chain.codec import Record, Value
from chain.types import PrincipalKind
from ledger.authority import treats_patients
from ledger.identity.persons import same_person
from ledger.identity.proxies import PROXY_KINDS, covers, in_force
from ledger.ids import emergency_summary, grantee_of, organization_owner, owner_of
from ledger.records.scopes import is_erased, is_record_erased, scope_of
from ledger.schema.care import EMERGENCY, EMERGENCY_LATEST
from ledger.schema.consent import ACTIVE_CONSENTS, APPOINTMENT, CONSENT, ConsentEntry
from ledger.schema.fields import BasisKind, Cited, ConsentId, Effect, Purpose
from ledger.schema.identity import OWNER, PRINCIPAL, SUSPENSION
from ledger.schema.policies import policies
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader

READER_KINDS: Final[tuple[PrincipalKind, ...]] = ("clinician", "service")
"""The kinds of staff that read about patients."""

EMERGENCY_PURPOSE: Final[Purpose] = "ETREAT"
TREATMENT: Final[tuple[Purpose, ...]] = ("TREAT", EMERGENCY_PURPOSE)

Why = Literal[
    "author",
    "author.duty_to_treat",
    "consent.contradicted",
    "consent.denies",
    "consent.permits",
    "emergency",
    "nothing_permits",
    "patient",
    "proxy",
    "reader.not_permitted_kind",
    "reader.suspended",
    "reader.unknown",
    "scope.erased",
]
WHY: Final[Mapping[Why, str]] = MappingProxyType(
    {
        "author": "The reader's organization is the author.",
        "author.duty_to_treat": "The reader's organization is the author and has a duty to treat, "
        "which the patient's denial for the organization does not stop.",
        "consent.contradicted": "Equally specific consents contradict each other, and the denial "
        "wins.",
        "consent.denies": "The most specific consent in force denies the access.",
        "consent.permits": "The most specific consent in force permits the access.",
        "emergency": "The reader's organization has opened an emergency that is still in force.",
        "nothing_permits": "No consent in force fits, and what nothing permits is denied.",
        "patient": "The reader is the patient.",
        "proxy": "The reader is a proxy of the patient, and the appointment covers the access.",
        "reader.not_permitted_kind": "Only clinicians and services read for their organization; "
        "patients and proxies read for themselves.",
        "reader.suspended": "The reader, or the reader's organization, is suspended.",
        "reader.unknown": "No principal has this id, or it belongs to another organization.",
        "scope.erased": "The content is erased, or about to be erased.",
    }
)
"""Explanations for people; the ledger returns the codes."""

Exemption = Literal["author.duty_to_treat", "emergency"]
EXEMPTIONS: Final[Mapping[Exemption, str]] = MappingProxyType(
    {
        "author.duty_to_treat": "The organization may still read for treatment what it wrote "
        "itself, because it has a duty to treat. To stop one of its clinicians, deny access to "
        "them in person.",
        "emergency": "A clinician can still open emergency access to the emergency summary, which "
        "is logged and reviewed.",
    }
)
"""What a denial does not stop."""


class Actor(Value, frozen=True):
    """A reader: a principal of an organization; None for patients and proxies, who read for
    themselves."""

    principal: bytes
    organization: str | None


class Target(Value, frozen=True):
    """What is read: a record or, without one, everything of a category and author.

    `author` is a patient or an organization's owner id. `recorded_ms` is the block time of the
    record's current version, which a consent's data period refers to.
    """

    patient: bytes
    category: bytes
    author: bytes
    record: bytes | None
    recorded_ms: int | None


class Specificity(Record, frozen=True, order=True):
    """How specific a consent is. The order of the fields is that of the comparison."""

    clinician: bool
    category: bool
    purpose: bool
    data_period: bool


class Considered(Record, frozen=True):
    """A consent in force that applies to the access."""

    consent: ConsentId
    effect: Effect
    specificity: Specificity


class Decision(Record, frozen=True):
    """The answer. `considered` are the consents that apply, the most specific first; `cited` is the
    consent or the emergency that permits the access."""

    permit: bool
    basis: BasisKind | None
    cited: Cited | None
    why: Why
    considered: tuple[Considered, ...]


def target_of(state: EntryReader, record: bytes) -> Target | None:
    """The target of an access to `record`; None if the record is unknown."""
    entry = state.read(RECORD.key(record), RECORD)
    if entry is None:
        return None
    content = entry.content
    if content is None:
        # Retracted: the version before it names the category.
        before = RECORD_VERSION.get(state, record, entry.version - 1)
        assert before is not None, "a retraction has a version before it"
        content = before.content
    assert content is not None, "a retraction is the last version"
    patient = owner_of(record)
    return Target(patient, content.category, author_of(record, entry), record, entry.timestamp_ms)


def author_of(record: bytes, entry: RecordEntry) -> bytes:
    """The 16 bytes that name the author of a record in keys."""
    if entry.organization is None:
        return owner_of(record)
    return organization_owner(entry.organization)


def decide(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> Decision:
    """Whether `actor` may read `target` for `purpose` at block time `at_ms`, on which basis, and
    why."""
    refusal = refused(state, actor, target)
    if refusal is not None:
        return Decision(False, None, None, refusal, ())
    if actor.organization is None:
        return _decide_own_account(state, actor, target, at_ms)
    return decide_for_staff(state, actor, target, purpose, at_ms)


def decide_for_staff(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> Decision:
    """`decide` for somebody of an organization, if neither they nor the target are `refused`."""
    assert actor.organization is not None, "staff reads for an organization"
    considered = fitting_consents(state, actor, target, purpose, at_ms)
    if organization_owner(actor.organization) == target.author:
        why = author_right(state, actor, considered, purpose)
        if why is not None:
            return Decision(True, "author", None, why, considered)
    if considered and permits(considered):
        cited = considered[0].consent
        return Decision(True, "consent", cited, "consent.permits", considered)
    emergency = open_emergency(state, actor, target, purpose, at_ms)
    if emergency is not None:
        return Decision(True, "emergency", emergency, "emergency", considered)
    return Decision(False, None, None, _why_denied(considered), considered)


def refused(state: EntryReader, actor: Actor, target: Target) -> Why | None:
    """Why no basis can permit this reader or this target; None if one can."""
    refusal = refused_reader(state, actor)
    if refusal is not None:
        return refusal
    if is_erased(scope_of(state, target.patient), target.category):
        return "scope.erased"
    if target.record is not None and is_record_erased(state, target.record):
        return "scope.erased"
    return None


def refused_reader(state: EntryReader, actor: Actor) -> Why | None:
    """Why this reader may read nothing at all; None if they may read something."""
    entry = PRINCIPAL.get(state, actor.principal)
    if entry is None or (entry.kind in PROXY_KINDS) != (actor.organization is None):
        return "reader.unknown"
    if actor.organization is not None and entry.organization != actor.organization:
        return "reader.unknown"
    if entry.kind not in READER_KINDS + PROXY_KINDS:
        return "reader.not_permitted_kind"
    return "reader.suspended" if is_suspended(state, actor) else None


def is_suspended(state: EntryReader, actor: Actor) -> bool:
    """True if the principal, or the organization for which it acts, is suspended."""
    if SUSPENSION.get(state, actor.principal) is not None:
        return True
    if actor.organization is None:
        return False
    owner = organization_owner(actor.organization)
    return SUSPENSION.get(state, owner) is not None


def is_proxy(state: EntryReader, actor: Actor, target: Target, at_ms: int) -> bool:
    """True if the reader's appointment as a proxy covers the target."""
    entry = APPOINTMENT.get(state, target.patient, actor.principal)
    return (
        entry is not None and in_force(entry, at_ms) and covers(entry, "read", (target.category,))
    )


def _decide_own_account(state: EntryReader, actor: Actor, target: Target, at_ms: int) -> Decision:
    if actor.principal == target.patient:
        return Decision(True, "patient", None, "patient", ())
    if is_proxy(state, actor, target, at_ms):
        return Decision(True, "proxy", None, "proxy", ())
    return Decision(False, None, None, "nothing_permits", ())


def fitting_consents(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> tuple[Considered, ...]:
    """The consents in force that apply, most specific first; among equals denials before
    permissions, then by id. A denial counts for every id of the person."""
    assert actor.organization is not None, "consents are for organizations and their clinicians"
    found: list[Considered] = []
    for patient, (grantee, clinician) in product(
        same_person(state, target.patient),
        ((actor.principal, True), (organization_owner(actor.organization), False)),
    ):
        listed = ACTIVE_CONSENTS.get(state, patient, grantee)
        for consent in listed.consents if listed is not None else ():
            entry = CONSENT.get(state, consent)
            assert entry is not None, "listed consents are in the state"
            applies = patient == target.patient or entry.effect == "deny"
            if applies and entry.in_force(at_ms) and _fits(entry, target, purpose):
                found.append(Considered(consent, entry.effect, _specificity(entry, clinician)))
    # Sorts are stable: the second one keeps denials before permissions among equals, which
    # `permits` and `deciding` rely on.
    found.sort(key=lambda each: (each.effect == "permit", each.consent))
    found.sort(key=lambda each: each.specificity, reverse=True)
    return tuple(found)


def _fits(entry: ConsentEntry, target: Target, purpose: Purpose) -> bool:
    if entry.categories and target.category not in entry.categories:
        return False
    if entry.purposes and purpose not in entry.purposes:
        return False
    if entry.data_period is None:
        return True
    if target.recorded_ms is None:
        # Everything of a category at once: denying a part of it denies the whole, permitting a part
        # does not permit the whole. The records can still be read one by one.
        return entry.effect == "deny"
    return entry.data_period.start_ms <= target.recorded_ms < entry.data_period.end_ms


def _specificity(entry: ConsentEntry, clinician: bool) -> Specificity:  # noqa: FBT001
    return Specificity(
        clinician, bool(entry.categories), bool(entry.purposes), entry.data_period is not None
    )


def permits(considered: Sequence[Considered]) -> bool:
    """True if the most specific of `considered`, sorted by `fitting_consents`, permit the
    access."""
    return bool(considered) and considered[0].effect == "permit"


def author_right(
    state: EntryReader, actor: Actor, considered: Sequence[Considered], purpose: Purpose
) -> Why | None:
    """Why the staff of the author may read what it wrote; None if a denial stops them.

    A denial for the reader in person stops every purpose. One for the whole organization does not
    stop treatment, where the organization has a duty to treat.
    """
    assert actor.organization is not None, "patients are authors in person"
    if not considered or permits(considered):
        return "author"
    in_person = considered[0].specificity.clinician
    if in_person or purpose not in TREATMENT or not has_duty_to_treat(state, actor.organization):
        return None
    return "author.duty_to_treat"


def has_duty_to_treat(state: EntryReader, member: str) -> bool:
    """True if a denial for the whole organization does not stop it from treating the patient."""
    return policies(state).duty_to_treat and treats_patients(state, member)


def exemptions(state: EntryReader, consent: bytes, entry: ConsentEntry) -> tuple[Exemption, ...]:
    """For what reasons those whom a denial names can read nevertheless; empty for a permission."""
    grantee = grantee_of(consent)
    principal = PRINCIPAL.get(state, grantee)
    owner = OWNER.get(state, grantee)
    member = principal.organization if principal is not None else None
    member = owner.organization if owner is not None else member
    assert member is not None, "a consent names a clinician or an organization"
    if entry.effect == "permit" or not treats_patients(state, member):
        return ()
    found: list[Exemption] = []
    treats = not entry.purposes or any(each in entry.purposes for each in TREATMENT)
    if owner is not None and treats and has_duty_to_treat(state, member):
        found.append("author.duty_to_treat")
    if not entry.purposes or EMERGENCY_PURPOSE in entry.purposes:
        found.append("emergency")
    return tuple(found)


def deciding(considered: Sequence[Considered]) -> tuple[Considered, ...]:
    """The consents that are as specific as the first, and so decide together."""
    return tuple(each for each in considered if each.specificity == considered[0].specificity)


def _why_denied(considered: Sequence[Considered]) -> Why:
    if not considered:
        return "nothing_permits"
    if any(each.effect == "permit" for each in deciding(considered)):
        return "consent.contradicted"
    return "consent.denies"


def open_emergency(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> bytes | None:
    """The emergency in force of the reader's organization that covers the target, if there is
    one."""
    assert actor.organization is not None, "emergencies are for organizations"
    if purpose != EMERGENCY_PURPOSE:
        return None
    owner = organization_owner(actor.organization)
    latest = EMERGENCY_LATEST.get(state, target.patient, owner)
    if latest is None:
        return None
    entry = EMERGENCY.get(state, latest.case)
    assert entry is not None, "the index names emergencies that exist"
    categories = entry.categories or (emergency_summary(target.patient),)
    opened = entry.opened_ms <= at_ms < entry.ends_ms
    return latest.case if opened and target.category in categories else None
