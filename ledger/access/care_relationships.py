"""Who of an organization's staff may know that there is anything about a patient.

Follows from `ledger.access.decision`: whoever could read something for some purpose may know of the
patient. Privacy officers read no records; they know of the patients whose hospital they work for,
and of those about whom they have to judge something.
"""

from collections.abc import Iterator
from itertools import product
from typing import Final, get_args

from ledger import queries
from ledger.access.decision import Actor, Target, decide, is_suspended
from ledger.access.patient_queries import emergencies_of
from ledger.authority import PRIVACY_OFFICER_KINDS, judge_of, treats_patients
from ledger.governance.succession import acting_for
from ledger.identity.persons import same_person
from ledger.ids import emergency_summary, grantee_of, organization_owner
from ledger.records.scopes import scope_of
from ledger.schema.care import EMERGENCY, EMERGENCY_LATEST
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import Purpose
from ledger.state import DecodedState, EntryReader, StateReader, decoded

_PAGE: Final = 256
_PURPOSES: Final[tuple[Purpose, ...]] = get_args(Purpose)


def may_know_of(state: StateReader, reader: bytes, patient: bytes, at_ms: int) -> bool:
    """True if `reader`, a member of staff, may know at block time `at_ms` that there is anything
    about `patient`. Everybody may know what belongs to an organization."""
    view = decoded(state)
    if queries.organization_of_owner(view, patient) is not None:
        return True
    staff, person = queries.principal(view, reader), queries.principal(view, patient)
    if staff is None or person is None or person.kind != "patient":
        return False
    actor = Actor(reader, staff.organization)
    home = acting_for(view, person.organization)
    if staff.kind in PRIVACY_OFFICER_KINDS:
        # Who treats patients decides about erasures and disputes of those who have no hospital.
        stands_in = home is None and treats_patients(view, staff.organization)
        return not is_suspended(view, actor) and (
            staff.organization == home
            or stands_in
            or _has_to_judge(view, staff.organization, patient)
        )
    moments = tuple(_moments(view, actor, patient))
    return any(
        decide(view, actor, Target(patient, *group, None, moment), purpose, at_ms).permit
        for group in _groups(view, actor, patient, home or person.organization)
        for purpose, moment in product(_PURPOSES, moments)
    )


def is_grantee(consent: bytes, reader: bytes, member: str) -> bool:
    """True if `consent` names `reader` or the organization they work for. They may see it whatever
    it says: a refusal names the consents behind it."""
    return grantee_of(consent) in {reader, organization_owner(member)}


def _groups(
    state: DecodedState, actor: Actor, patient: bytes, home: str
) -> Iterator[tuple[bytes, bytes]]:
    """Categories and authors of a patient. One stands for all that get the same decision, because
    every member can open any number of categories. First the emergency summary by the patient's own
    hospital, which treats them before it has written anything."""
    yield emergency_summary(patient), organization_owner(home)
    named, own = _named_categories(state, actor, patient), _own(actor)
    seen: set[tuple[bytes | None, bool]] = set()
    after: tuple[bytes, bytes] | None = None
    while page := queries.categories_of(state, patient, _PAGE, after):
        for category, author, _ in page:
            alike = category if category in named else None, author == own
            if alike not in seen:
                seen.add(alike)
                yield category, author
        after = page[-1][:2]


def _named_categories(state: DecodedState, actor: Actor, patient: bytes) -> set[bytes]:
    """The categories about which the state says something in particular, as far as it concerns the
    reader."""
    named = {emergency_summary(patient)}
    named.update(each.category for each in scope_of(state, patient).categories)
    for each in same_person(state, patient):
        for consent in _consents(state, actor, each):
            named.update(consent.categories)
    latest = EMERGENCY_LATEST.get(state, patient, _own(actor))
    emergency = None if latest is None else EMERGENCY.get(state, latest.case)
    return named if emergency is None else named.union(emergency.categories)


def _moments(state: EntryReader, actor: Actor, patient: bytes) -> Iterator[int | None]:
    """Times for which to ask: None for everything at once, and one in each data period that a
    consent names."""
    yield None
    for consent in _consents(state, actor, patient):
        if consent.data_period is not None:
            yield consent.data_period.start_ms


def _consents(state: EntryReader, actor: Actor, patient: bytes) -> Iterator[ConsentEntry]:
    """The consents of a patient that name the reader or their organization."""
    for grantee in (actor.principal, _own(actor)):
        listed = ACTIVE_CONSENTS.get(state, patient, grantee)
        for consent in listed.consents if listed is not None else ():
            entry = CONSENT.get(state, consent)
            assert entry is not None, "listed consents are in the state"
            yield entry


def _own(actor: Actor) -> bytes:
    assert actor.organization is not None, "staff works for an organization"
    return organization_owner(actor.organization)


def _has_to_judge(state: StateReader, member: str, patient: bytes) -> bool:
    """True if an emergency of the patient waits for a review that an auditor of `member` can do
    (`ledger.authority.may_judge`)."""
    view = decoded(state)
    organization = queries.organization(view, member)
    is_regulator = organization is not None and organization.role == "regulator"
    return is_regulator or any(
        entry.outcome is None
        and judge_of(view, entry.reviewer, entry.organization) is None
        and acting_for(view, entry.organization) != member
        and treats_patients(view, member)
        for _, entry in emergencies_of(view, patient, _PAGE)
    )
