"""Decides which staff may know that the ledger has any data about a patient.

Anyone whom `ledger.access.decision` would let read something, for some purpose, may know of the
patient. Having written records counts only for the patient's own hospital, because any hospital can
write a record about any patient. Privacy officers read no records, but may know of their own
hospital's patients and of patients whose emergencies they have to review or whose consent their
organization's staff can withdraw.
"""

from collections.abc import Iterable, Iterator
from itertools import product
from typing import Final, get_args

from ledger import queries
from ledger.access.decision import (
    Actor,
    Target,
    applicable_consents,
    author_right,
    decide,
    is_suspended,
    latest_emergencies,
)
from ledger.authority import PRIVACY_OFFICER_KINDS, reviewer_of, treats_patients
from ledger.identity.links import person_of
from ledger.ids import (
    OWNER_BYTES,
    derived_categories,
    emergency_summary,
    grantee_of,
    organization_owner,
)
from ledger.records.scopes import scope_of
from ledger.schema.care import EMERGENCY
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import Purpose
from ledger.state import DecodedState, EntryReader, StateReader, decoded
from ledger.succession import acting_for

_PAGE: Final = 256
_PURPOSES: Final[tuple[Purpose, ...]] = get_args(Purpose)


def may_know_of(
    state: StateReader, reader: bytes, patient: bytes, at_ms: int, *, as_author: bool = False
) -> bool:
    """Returns True if the staff member `reader` may learn that `patient` exists, as of block time
    `at_ms`. Always returns True if `patient` is an organization's id. Having written records about
    the patient gives this right only to their own hospital, unless `as_author` is set."""
    view = decoded(state)
    if queries.organization_of_owner(view, patient) is not None:
        return True
    staff, person = queries.principal(view, reader), queries.principal(view, patient)
    if staff is None or person is None or person.kind != "patient":
        return False
    actor = Actor(reader, staff.organization)
    home = acting_for(view, person.organization)
    if staff.kind in PRIVACY_OFFICER_KINDS:
        # Any treating organization handles the erasures and disputes of patients with no hospital.
        substitutes = home is None and treats_patients(view, staff.organization)
        return not is_suspended(view, actor) and (
            staff.organization == home
            or substitutes
            or _must_review(view, staff.organization, patient)
            or any(
                entry.by_staff and entry.is_active(at_ms)
                for entry in _consents(view, actor, patient)
            )
        )
    if staff.kind == "administrator":
        # Administrators read no records, but approve their patients' erasures and identity changes.
        return staff.organization == home and not is_suspended(view, actor)
    if staff.kind == "clinician" and _has_open_emergency(view, actor, patient, at_ms):
        return True  # Even if `patient` is an erased card, whose emergency covers its other IDs.
    record_times = dict.fromkeys(_record_times(view, actor, patient, at_ms))
    ignored = {None} if as_author or staff.organization == home else {None, "author"}
    return any(
        decide(view, actor, Target(patient, *group, None, ms), purpose, at_ms).basis not in ignored
        for group in _groups(view, actor, patient, home or person.organization)
        for purpose, ms in product(_PURPOSES, record_times)
    )


def may_read_responses(state: EntryReader, actor: Actor, patient: bytes, at_ms: int) -> bool:
    """Returns True if `actor` may read what the patient has said about their organization's care
    plans. A response has no category, so a denial of any category for treatment withholds it."""
    unnamed = bytes(OWNER_BYTES)
    for category in (unnamed, *named_categories(state, actor, patient)):
        target = Target(patient, category, _own(actor), None, None)
        considered = applicable_consents(state, actor, target, "TREAT", at_ms)
        if author_right(state, actor, considered, "TREAT") is None:
            return False
    return True


def is_grantee(consent: bytes, reader: bytes, member: str) -> bool:
    """Returns True if the consent id `consent` names `reader` or their organization, `member`.
    Grantees may see even a denial, since access decisions already reveal it to them."""
    return grantee_of(consent) in {reader, organization_owner(member)}


def _has_open_emergency(state: DecodedState, actor: Actor, patient: bytes, at_ms: int) -> bool:
    assert actor.organization is not None, "a staff member must belong to an organization"
    emergencies = latest_emergencies(state, patient, actor.organization)
    is_open = any(entry.opened_ms <= at_ms < entry.ends_ms for _, entry in emergencies)
    return is_open and scope_of(state, patient).erased and not is_suspended(state, actor)


def _groups(
    state: DecodedState, actor: Actor, patient: bytes, home: str
) -> Iterator[tuple[bytes, bytes]]:
    """Yields enough (category, author) pairs to decide whether `actor` may read any record.

    A patient can have any number of categories, so pairs that must get the same decision are
    represented by one. The emergency summary by the patient's hospital, `home`, always comes first,
    even if it is still empty.
    """
    yield emergency_summary(patient), organization_owner(home)
    named, authors = named_categories(state, actor, patient), {_own(actor)}
    for linked in person_of(state, patient).covering(patient):
        authors |= named_authors(_consents(state, actor, linked))
    seen: set[tuple[bytes | None, bytes | None]] = set()
    after: tuple[bytes, bytes] | None = None
    while page := queries.categories_of(state, patient, _PAGE, after):
        for category, author, _ in page:
            group = category if category in named else None, author if author in authors else None
            if group not in seen:
                seen.add(group)
                yield category, author
        after = page[-1][:2]


def named_authors(consents: Iterable[ConsentEntry]) -> set[bytes]:
    """Returns the owner ids of the hospitals to whose records one of `consents` is limited."""
    return {organization_owner(entry.by_staff.hospital) for entry in consents if entry.by_staff}


def named_categories(state: EntryReader, actor: Actor, patient: bytes) -> set[bytes]:
    """Returns the patient's categories that may get a different access decision for `actor` than
    all the rest: built-in ones, and those named by a consent, revocation, erasure or emergency."""
    named = set(derived_categories(patient).values())
    named.update(scope.category for scope in scope_of(state, patient).categories)
    for covering_id in person_of(state, patient).covering(patient):
        for consent in _consents(state, actor, covering_id):
            named.update(consent.categories)
    assert actor.organization is not None, "a staff member must belong to an organization"
    emergencies = latest_emergencies(state, patient, actor.organization)
    return named.union(*(emergency.categories for _, emergency in emergencies))


def _record_times(
    state: EntryReader, actor: Actor, patient: bytes, at_ms: int
) -> Iterator[int | None]:
    """Yields sample record times for testing whether `actor` may read any of a patient's records.

    A consent can be limited to records written in a data period, so this yields None (any time),
    then 0 and the start and end of each such period. Block time `at_ms` replaces a later end.
    """
    yield None
    for covering_id in person_of(state, patient).covering(patient):
        for period in filter(
            None, (consent.data_period for consent in _consents(state, actor, covering_id))
        ):
            yield from (0, period.start_ms, min(period.end_ms, at_ms))


def _consents(state: EntryReader, actor: Actor, patient: bytes) -> Iterator[ConsentEntry]:
    """Yields the patient's consents that name `actor` or their organization."""
    for grantee in (actor.principal, _own(actor)):
        listed = ACTIVE_CONSENTS.get(state, patient, grantee)
        if listed is None:
            continue
        for consent in listed.consents:
            entry = CONSENT.get(state, consent)
            assert entry is not None, "an indexed consent is missing from the state"
            yield entry


def _own(actor: Actor) -> bytes:
    assert actor.organization is not None, "a staff member must belong to an organization"
    return organization_owner(actor.organization)


def _must_review(state: StateReader, member: str, patient: bytes) -> bool:
    """Returns True if `member` is a regulator or may review one of the patient's emergencies."""
    view = decoded(state)
    organization = queries.organization(view, member)
    is_regulator = organization is not None and organization.role == "regulator"
    return is_regulator or any(
        entry.outcome is None
        and reviewer_of(view, entry.reviewer, entry.organization) in {None, member}
        and acting_for(view, entry.organization) != member
        and treats_patients(view, member)
        for _, entry in EMERGENCY.scan(view, patient)
    )
