"""Decides whether a reader may see data for a purpose, and why (invariant 3 of
docs/internals/ledger.md).

The decision is a pure function of the state. The grounds for access are tried in this order:
author, patient or proxy, consent, emergency. Among the active consents that apply, the most
specific wins, compared by grantee, category, purpose and data period; a denial wins a tie. A denial
also stops the author, unless the author has a duty to treat. Access is denied by default. Only the
consents that name the reader or their organization are loaded.

A permission by a proxy or from the desk does not apply where one of the patient's own denials does,
and a transfer does not apply where any denial does.
An app can read only under a consent that names the app itself.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Final, Literal

from chain.codec import Record, Value
from chain.types import PrincipalKind
from ledger.authority import is_organization_suspended, treats_patients
from ledger.identity.links import Person, counterpart, counterparts, person_of
from ledger.identity.proxies import appointments_over, covers, withholds
from ledger.ids import (
    are_built_in,
    grantee_of,
    organization_owner,
    owner_of,
    restricted_category,
)
from ledger.queries import parameters_in
from ledger.records.scopes import is_record_erased, scope_of
from ledger.request import is_blocked
from ledger.schema.care import EMERGENCY, EMERGENCY_LATEST, EmergencyEntry
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import RESEARCH, BasisKind, Categories, Cited, ConsentId, Effect, Purpose
from ledger.schema.identity import OWNER, PRINCIPAL, PROXY_KINDS
from ledger.schema.person import MOVED
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader

READER_KINDS: Final[tuple[PrincipalKind, ...]] = ("clinician", "service")
"""The kinds of staff that may read patient data."""

MOVES_FOLLOWED_MAX: Final = 8
"""How many separations a record is traced back through, to find when it was first written."""

EMERGENCY_PURPOSE: Final[Purpose] = "ETREAT"
APP_PURPOSE: Final[Purpose] = "PATRQT"
TREATMENT: Final[tuple[Purpose, ...]] = ("TREAT", EMERGENCY_PURPOSE)

Why = Literal[
    "author",
    "author.duty_to_treat",
    "consent.contradicted",
    "consent.denies",
    "consent.permits",
    "emergency",
    "identity.provisional",
    "nothing_permits",
    "patient",
    "proxy",
    "reader.not_permitted_kind",
    "reader.suspended",
    "reader.unknown",
    "reader.wrong_purpose",
    "scope.erased",
]
WHY: Final[Mapping[Why, str]] = frozendict(
    {
        "author": "The reader's organization wrote this data.",
        "author.duty_to_treat": (
            "The reader's organization wrote this data and has a duty to treat, which "
            "overrides the patient's denial for the organization."
        ),
        "consent.contradicted": (
            "Access denied: equally specific consents conflict, and the denial takes precedence."
        ),
        "consent.denies": "Access denied by the most specific active consent.",
        "consent.permits": "Access permitted by the most specific active consent.",
        "emergency": "The reader's organization has an active emergency for this patient.",
        "identity.provisional": (
            "Access denied: until their waiting period ends, a patient's first keys cover only "
            "the records of the hospital that issued them."
        ),
        "nothing_permits": "Access denied: no active consent covers this record.",
        "patient": "The reader is the patient.",
        "proxy": "The reader is the patient's proxy, and the appointment covers this access.",
        "reader.not_permitted_kind": (
            "Access denied: only clinicians, services and apps can read for an organization."
        ),
        "reader.suspended": "Access denied: the reader is blocked or their organization suspended.",
        "reader.unknown": (
            "Access denied: the reader is unknown or belongs to another organization."
        ),
        "reader.wrong_purpose": "Access denied: the service is not enrolled for this purpose.",
        "scope.erased": "Access denied: the content has been erased or is being erased.",
    }
)
"""A human-readable explanation for each reason that an access decision can give."""

Exemption = Literal["author.duty_to_treat", "emergency", "permission"]
EXEMPTIONS: Final[Mapping[Exemption, str]] = frozendict(
    {
        "author.duty_to_treat": (
            "The organization can still read the records it wrote in order to treat you, "
            "because it has a duty to treat. To block one of its clinicians, deny access to "
            "that person."
        ),
        "emergency": (
            "In an emergency, a clinician can still open your emergency summary. This is "
            "logged and reviewed."
        ),
        "permission": "A more specific permission still applies until you revoke it.",
    }
)
"""An explanation for each kind of access that a denial does not block."""


class Actor(Value, frozen=True):
    """A reader. `organization` is None for patients and proxies, who read on their own behalf."""

    principal: bytes
    organization: str | None


class Target(Value, frozen=True):
    """The data being read: one record or, if `record` is None, a whole category of one author.

    `author` is a patient id or an organization's owner id. `recorded_ms` is the block time of the
    record's current version. Without a `record`, the times describe any record of the category, and
    `created_ms` is the time of its first version, if that is another one.
    """

    patient: bytes
    category: bytes
    author: bytes
    record: bytes | None
    recorded_ms: int | None
    created_ms: int | None = None


class Specificity(Record, frozen=True, order=True):
    """How narrow a consent is: whether it names a clinician, category, purpose or data period. In a
    conflict, these are compared in order, and the narrower consent wins at the first difference."""

    clinician: bool
    category: bool
    purpose: bool
    data_period: bool


class Considered(Record, frozen=True):
    """An active consent that applies to a read: its id, whether it permits or denies, and how
    narrow it is."""

    consent: ConsentId
    effect: Effect
    specificity: Specificity


class Decision(Record, frozen=True):
    """An access decision. `considered` lists the applicable consents, most specific first. `cited`
    is the consent or emergency that permits the access."""

    permit: bool
    basis: BasisKind | None
    cited: Cited | None
    why: Why
    considered: tuple[Considered, ...]


def target_of(state: EntryReader, record: bytes) -> Target | None:
    """Returns a record's patient, category, author and time, or None if the record is unknown."""
    entry = state.read(RECORD.key(record), RECORD)
    if entry is None:
        return None
    content = entry.content
    if content is None:
        # A retraction has no category, so take it from the previous version.
        before = RECORD_VERSION.get(state, record, entry.version - 1)
        assert before is not None, "the version before a retraction is missing"
        content = before.content
    assert content is not None, "the version before a retraction must have content"
    patient = owner_of(record)
    return Target(patient, content.category, author_of(record, entry), record, entry.timestamp_ms)


def first_written_ms(state: EntryReader, record: bytes) -> int:
    """Returns the block time of the first version of an existing record. A separation copies all
    versions at once, so the time of a moved record is that of its original."""
    for _ in range(MOVES_FOLLOWED_MAX):
        moved = MOVED.get(state, record)
        if moved is None:
            break
        record = moved.record
    first = RECORD_VERSION.get(state, record, 1) or RECORD.get(state, record)
    assert first is not None, "the first version of a record is missing"
    return first.timestamp_ms


def is_restricted(state: EntryReader, record: bytes) -> bool:
    """Returns True if `record` exists and is in its patient's restricted category."""
    target = target_of(state, record)
    return target is not None and target.category == restricted_category(target.patient)


def author_of(record: bytes, entry: RecordEntry) -> bytes:
    """Returns the 16-byte id of the organization or patient that wrote the record."""
    if entry.organization is None:
        return owner_of(record)
    return organization_owner(entry.organization)


def decide(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> Decision:
    """Decides whether `actor` may read `target` for `purpose` at block time `at_ms`."""
    reason = blocking_reason(state, actor, target, purpose)
    if reason is not None:
        return Decision(False, None, None, reason, ())
    if actor.organization is None:
        return _decide_for_person(state, actor, target, at_ms)
    return decide_for_staff(state, actor, target, purpose, at_ms)


def decide_for_staff(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> Decision:
    """Decides whether a staff member may read `target`. The caller must have checked with
    `blocking_reason` that no suspension or erasure forbids the read."""
    assert actor.organization is not None, "a staff member must belong to an organization"
    considered = applicable_consents(state, actor, target, purpose, at_ms)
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


def blocking_reason(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose
) -> Why | None:
    """Returns why the read is denied regardless of consent (such as an erasure), or None."""
    reason = reader_blocking_reason(state, actor, purpose)
    if reason is not None:
        return reason
    if target.record is None:
        if scope_of(state, target.patient).erased:
            return "scope.erased"
    elif is_record_erased(state, target.record):
        return "scope.erased"
    if actor.organization is None and _is_provisional(state, actor, target):
        return "identity.provisional"
    return None


def _is_provisional(state: EntryReader, actor: Actor, target: Target) -> bool:
    """Returns True if only provisional keys, which do not cover `target`, could let a patient or
    proxy read it."""
    return not keys_cover(state, target) and (
        actor.principal == target.patient or len(person_of(state, target.patient).ids) == 1
    )


def keys_cover(state: EntryReader, target: Target) -> bool:
    """Returns True if the patient's keys give access to the records in `target`. Final keys always
    do. Provisional keys cover only what the patient or their own hospital wrote.

    The same limit applies to the permissions and proxy appointments that were signed with those
    keys.
    """
    entry = PRINCIPAL.get(state, target.patient)
    if entry is None or not entry.provisional:
        return True
    authors = (organization_owner(entry.organization), target.patient)
    return bool(entry.signing_keys) and target.author in authors


def reader_blocking_reason(state: EntryReader, actor: Actor, purpose: Purpose) -> Why | None:
    """Returns the reason why this reader may not read anything for `purpose`, or None."""
    entry = PRINCIPAL.get(state, actor.principal)
    if entry is None or (entry.kind in PROXY_KINDS) != (actor.organization is None):
        return "reader.unknown"
    if actor.organization is not None and entry.organization != actor.organization:
        return "reader.unknown"
    if entry.kind not in (*READER_KINDS, *PROXY_KINDS, "app"):
        return "reader.not_permitted_kind"
    if not entry.has_purpose(purpose):
        return "reader.wrong_purpose"
    return "reader.suspended" if is_suspended(state, actor) else None


def is_app(state: EntryReader, principal: bytes) -> bool:
    """Returns True if `principal` is an app that patients connect to their records. An app has none
    of the rights of the organization that enrolled it."""
    entry = PRINCIPAL.get(state, principal)
    return entry is not None and entry.kind == "app"


def is_suspended(state: EntryReader, actor: Actor) -> bool:
    """Returns True if the principal is blocked or their organization is suspended."""
    entry = PRINCIPAL.get(state, actor.principal)
    if entry is not None and is_blocked(state, entry):
        return True
    return actor.organization is not None and is_organization_suspended(state, actor.organization)


def is_patient(state: EntryReader, actor: Actor, target: Target, at_ms: int) -> bool:
    """Returns True if `actor` is, at block time `at_ms`, an id that governs `target`."""
    patient = target.patient
    return actor.principal == patient or (
        actor.principal in person_of(state, patient).governors(patient, at_ms, target.author)
    )


def is_proxy(state: EntryReader, actor: Actor, target: Target, at_ms: int) -> bool:
    """Returns True if `actor` is, at block time `at_ms`, a proxy who may read `target`."""
    found = appointments_over(state, target.patient, actor.principal, at_ms, target.author)
    return any(
        covers(entry, "read", (target.category,))
        and not withholds(entry, target.patient, target.category)
        for governor, entry in found
        if governor != target.patient or keys_cover(state, target)
    )


def _decide_for_person(state: EntryReader, actor: Actor, target: Target, at_ms: int) -> Decision:
    if is_patient(state, actor, target, at_ms):
        return Decision(True, "patient", None, "patient", ())
    if is_proxy(state, actor, target, at_ms):
        return Decision(True, "proxy", None, "proxy", ())
    return Decision(False, None, None, "nothing_permits", ())


def applicable_consents(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> tuple[Considered, ...]:
    """Returns the active consents that apply when `actor` reads the records in `target`, sorted by
    most specific, then denials, then id. Includes those of linked ids, as far as they reach."""
    assert actor.organization is not None, "only an organization's staff can use a consent"
    fitting: list[tuple[Considered, ConsentEntry]] = []
    person = person_of(state, target.patient)
    governors = person.governors(target.patient, at_ms, target.author)
    grantees = [(actor.principal, True)]
    if not is_app(state, actor.principal):
        grantees.append((organization_owner(actor.organization), False))
    for patient, (grantee, clinician) in product(person.covering(target.patient), grantees):
        listed = ACTIVE_CONSENTS.get(state, patient, grantee)
        if listed is None:
            continue
        for consent in listed.consents:
            entry = CONSENT.get(state, consent)
            assert entry is not None, "an indexed consent is missing from the state"
            applies = entry.effect == "deny" or _has_authority(
                state, entry, patient, target, governors
            )
            if applies and entry.is_active(at_ms) and _fits(state, entry, patient, target, purpose):
                rank = specificity(entry, clinician=clinician)
                fitting.append((Considered(consent, entry.effect, rank), entry))
    denials = [entry for _, entry in fitting if entry.effect == "deny"]
    found = [
        considered
        for considered, entry in fitting
        if entry.effect == "deny" or not any(map(entry.yields_to, denials))
    ]
    # The second sort is stable, so denials stay ahead of equally specific permissions. `permits`
    # and `deciding` depend on that.
    found.sort(key=lambda match: (match.effect == "permit", match.consent))
    found.sort(key=lambda match: match.specificity, reverse=True)
    return tuple(found) if len(person.ids) == 1 else _strictest(person, target.patient, found)


def _has_authority(
    state: EntryReader,
    entry: ConsentEntry,
    giver: bytes,
    target: Target,
    governors: Sequence[bytes],
) -> bool:
    """Returns True if whoever gave the permission `entry`, under the id `giver`, can decide about
    `target`. `governors` are the ids that govern it."""
    if entry.by_staff is not None:
        return giver in governors and target.author == organization_owner(entry.by_staff.hospital)
    return keys_cover(state, target) if giver == target.patient else giver in governors


def _strictest(person: Person, patient: bytes, found: list[Considered]) -> tuple[Considered, ...]:
    """Weighs the sorted consents `found` on each side of a join separately. If only one side
    denies, returns that side's consents, so that no permission overrides the other's denial."""
    merged = person.merged(patient)
    own = [match for match in found if owner_of(match.consent) in merged]
    cards = [match for match in found if owner_of(match.consent) not in merged]
    denying = [side for side in (own, cards) if side and not permits(side)]
    return tuple(denying[0] if len(denying) == 1 else found)


def covers_category(
    effect: Effect, categories: Categories, patient: bytes, category: bytes
) -> bool:
    """Returns True if a consent for `categories` with this `effect` (permit or deny) covers
    `category`. An empty list means all, except that a permission must name the patient's restricted
    category."""
    if categories:
        return category in categories
    return effect == "deny" or category != restricted_category(patient)


def reaches_category(
    state: EntryReader, entry: ConsentEntry, giver: bytes, patient: bytes, category: bytes
) -> bool:
    """Returns True if a consent of the id `giver` covers `category` of `patient`, which is the same
    id or a linked one. Hospitals divide records differently, so a denial of a category that is not
    built in covers all such categories of a linked id."""
    if giver != patient and category not in entry.categories:
        is_unmatched = not are_built_in((category,), patient)
        if entry.effect == "deny" and is_unmatched and not are_built_in(entry.categories, giver):
            return True
        category = counterpart(state, category, patient, giver)
    return covers_category(entry.effect, entry.categories, giver, category)


def _fits(
    state: EntryReader, entry: ConsentEntry, patient: bytes, target: Target, purpose: Purpose
) -> bool:
    """Returns True if the consent `entry` covers reading `target` for `purpose`.

    `patient` gave the consent. It is the id that `target` belongs to, or an id linked to it.
    """
    if not reaches_category(state, entry, patient, target.patient, target.category):
        return False
    if purpose not in entry.covered_purposes:
        return False
    if entry.data_period is None:
        return True
    if target.recorded_ms is None:
        # For a whole category, a partial denial denies everything, and a partial permission is not
        # enough. The records can still be read individually.
        return entry.effect == "deny"
    start_ms, end_ms = entry.data_period.start_ms, entry.data_period.end_ms
    if entry.effect == "deny" and start_ms <= target.recorded_ms < end_ms:
        return True
    # An edit must not move a record into a permission's period, or out of a denial's.
    created_ms = target.recorded_ms if target.created_ms is None else target.created_ms
    if target.record is not None:
        created_ms = first_written_ms(state, target.record)
    return start_ms <= created_ms < end_ms


def specificity(entry: ConsentEntry, *, clinician: bool) -> Specificity:
    """Returns how narrow the consent `entry` is, for ranking it against conflicting consents.
    `clinician` is true if the consent names one person rather than an organization."""
    return Specificity(
        clinician, bool(entry.categories), bool(entry.purposes), entry.data_period is not None
    )


def permits(considered: Sequence[Considered]) -> bool:
    """Returns True if the first (most specific) consent in `considered` is a permission."""
    return bool(considered) and considered[0].effect == "permit"


def author_right(
    state: EntryReader, actor: Actor, considered: Sequence[Considered], purpose: Purpose
) -> Why | None:
    """Returns why staff may read a record that their organization wrote, or None if they may not.

    `considered` lists the consents that apply, most specific first. A denial that names the reader
    blocks every purpose. A denial for the whole organization does not block treatment if the
    organization has a duty to treat. Research needs a permission, unless the consortium has set
    `research_opt_out`.
    """
    assert actor.organization is not None, "a staff member must belong to an organization"
    if is_app(state, actor.principal):
        return None
    if not considered:
        return "author" if purpose != RESEARCH or parameters_in(state).research_opt_out else None
    if permits(considered):
        return "author"
    names_clinician = considered[0].specificity.clinician
    if (
        names_clinician
        or purpose not in TREATMENT
        or not has_duty_to_treat(state, actor.organization)
    ):
        return None
    return "author.duty_to_treat"


def has_duty_to_treat(state: EntryReader, member: str) -> bool:
    """Returns True if the consortium lets `member` read its own records about a patient in
    order to treat them, even if the patient denies it access."""
    return parameters_in(state).duty_to_treat == 1 and treats_patients(state, member)


def exemptions(state: EntryReader, consent: bytes, entry: ConsentEntry) -> tuple[Exemption, ...]:
    """Returns the kinds of access, such as break-glass, that remain possible despite the denial
    `entry`, whose id is `consent`. The result is empty if `entry` is a permission."""
    grantee = grantee_of(consent)
    principal = PRINCIPAL.get(state, grantee)
    owner = OWNER.get(state, grantee)
    member = principal.organization if principal is not None else None
    member = owner.organization if owner is not None else member
    assert member is not None, "a consent's grantee must belong to an organization"
    if entry.effect == "permit" or not treats_patients(state, member) or is_app(state, grantee):
        return ()
    found: list[Exemption] = []
    treats = any(treatment in entry.covered_purposes for treatment in TREATMENT)
    if owner is not None and treats and has_duty_to_treat(state, member):
        found.append("author.duty_to_treat")
    if EMERGENCY_PURPOSE in entry.covered_purposes:
        found.append("emergency")
    return tuple(found)


def deciding(considered: Sequence[Considered]) -> tuple[Considered, ...]:
    """Returns the consents that decide a read: those tied for most specific in `considered`, which
    lists the applicable consents, most specific first."""
    return tuple(match for match in considered if match.specificity == considered[0].specificity)


def _why_denied(considered: Sequence[Considered]) -> Why:
    if not considered:
        return "nothing_permits"
    if any(match.effect == "permit" for match in deciding(considered)):
        return "consent.contradicted"
    return "consent.denies"


def open_emergency(
    state: EntryReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> bytes | None:
    """Returns the id of an open emergency that lets `actor` read `target`, or None."""
    assert actor.organization is not None, "only an organization's staff can use an emergency"
    if purpose != EMERGENCY_PURPOSE or is_app(state, actor.principal):
        return None
    for case, entry in latest_emergencies(state, target.patient, actor.organization):
        if emergency_covers(state, case, entry, target, at_ms):
            return case
    return None


def latest_emergencies(
    state: EntryReader, patient: bytes, member: str
) -> Iterator[tuple[bytes, EmergencyEntry]]:
    """Yields (id, entry) of the latest emergency that `member` opened for `patient`, and likewise
    for each id that covers `patient`."""
    for covering_id in person_of(state, patient).covering(patient):
        if latest := EMERGENCY_LATEST.get(state, covering_id, organization_owner(member)):
            entry = EMERGENCY.get(state, latest.case)
            assert entry is not None, "an indexed emergency is missing from the state"
            yield latest.case, entry


def emergency_covers(
    state: EntryReader, case: bytes, entry: EmergencyEntry, target: Target, at_ms: int
) -> bool:
    """Returns True if the emergency `entry`, whose id is `case`, is open at `at_ms` and includes
    the category of `target`. It may have been opened under a linked id of the patient."""
    categories = counterparts(state, entry.categories, owner_of(case), target.patient)
    return entry.opened_ms <= at_ms < entry.ends_ms and target.category in categories
