"""The effects of merging duplicate patients and separating mixed-up ones (invariant 17 of
docs/ledger.md). `ledger.identity.changes` decides when they happen.

After a merge, each id keeps its records, consents and proxies, and denials apply to all merged ids.
The ids become each other's proxies, so that the patient can read the records of all of them. Merges
and separations both force new category keys.
"""

from typing import get_args

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.identity.proxies import check_registered, store_appointment
from ledger.ids import organization_owner
from ledger.records.scopes import check_open, end_epochs
from ledger.request import Request
from ledger.schema.consent import APPOINTMENT, AppointmentEntry
from ledger.schema.fields import CATEGORIES_MAX, Permission
from ledger.schema.identity_change import IDENTITY_CHANGE, IdentityChangeEntry
from ledger.schema.person import LINKS_MAX, PATIENT_LINKS, LinkKind, PatientLink, PatientLinksEntry
from ledger.schema.record import CATEGORY
from ledger.state import EntryReader


def check_merge(state: EntryReader, entry: IdentityChangeEntry, at_ms: int) -> None:
    """Raises `Rejected` unless the merge that `entry` proposes is allowed. The first id in
    `entry.patients` is the duplicate, and the second is the id to keep."""
    patient, into = entry.patients[:2]
    for each, field in ((patient, "change"), (into, "into")):
        if survivor(state, each) != each:
            raise Rejected("patient.merged_already", field)
        check_not_joined(state, each, field)
    check_open(state, into, (), "into")
    if has_keys(state, patient) and not has_keys(state, into):
        raise Rejected("patient.merge_loses_keys", "into")
    if has_keys(state, into) and has_unconfirmed_merge(state, patient, at_ms):
        raise Rejected("identity.unconfirmed", "change")
    # Merging the two directly corrects a wrong separation. An indirect merge would hide that.
    joined = same_person(state, into)
    for each in same_person(state, patient):
        for link in links_of(state, each):
            corrected = each == patient and link.other == into
            if link.kind == "separated" and link.other in joined and not corrected:
                raise Rejected("patient.separated_already", "into")


def merge(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Applies the merge `entry`: merges the duplicate patient id, and any ids already merged into
    the duplicate, into the id that stays in use."""
    patient, into = entry.patients[:2]
    # Earlier merges keep their own identity change, which an officer may still have to confirm.
    earlier = [each for each in links_of(request.state, patient) if each.kind == "replaces"]
    for each, cause in ((patient, change), *((link.other, link.change) for link in earlier)):
        _link(request, each, into, "replaced-by", cause)
        _link(request, into, each, "replaces", cause)
    for link in earlier:
        _unlink(request, patient, link.other)
        _unlink(request, link.other, patient)
    for each in same_person(request.state, into):
        end_epochs(request, each, ())
    share_records(request, into, waited=())


def share_records(request: Request, patient: bytes, *, waited: tuple[bytes, ...]) -> None:
    """Lets a patient read the records under all of their merged ids with one set of keys.

    To do so, it appoints the id that is still in use as a proxy of each duplicate id, and vice
    versa. Only ids with final keys are appointed. If an id has no keys, and has records from others
    than its hospital, the appointment for it starts after a waiting period. `waited` lists the ids
    that skip this period because they have just completed one.
    """
    state, now_ms = request.state, request.block.timestamp_ms
    used, *merged = same_person(state, patient)
    for owner, proxy in [pair for each in merged for pair in ((each, used), (used, each))]:
        entry = check_registered(state, proxy, "change")
        if not entry.signing_keys or entry.provisional:
            continue
        # As with first keys, other authors' records about a keyless id need a waiting period.
        waits = (
            owner not in waited
            and not has_keys(state, owner)
            and _has_other_authors(request, owner)
        )
        from_ms = now_ms + (request.parameters.recovery_wait_ms if waits else 0)
        appointed = AppointmentEntry(get_args(Permission), (), from_ms, None, False, now_ms, None)
        store_appointment(request, owner, proxy, appointed)


def _has_other_authors(request: Request, patient: bytes) -> bool:
    """Returns True if anyone but the patient's hospital has a category key for the patient's
    records, or if there are too many categories to check."""
    home = organization_owner(check_registered(request.state, patient, "change").organization)
    found = enumerate(request.state.scan(CATEGORY.prefix_for(patient), CATEGORY))
    return any(not key.endswith(home) or at == CATEGORIES_MAX for at, (key, _) in found)


def has_keys(state: EntryReader, patient: bytes) -> bool:
    return check_registered(state, patient, "change").encryption_key is not None


def has_unconfirmed_merge(state: EntryReader, patient: bytes, at_ms: int) -> bool:
    """Returns True if an admission feed merged another id into `patient` and that merge is not
    final: it still needs a privacy officer's confirmation, or is in its waiting period."""
    links = (each for each in links_of(state, patient) if each.kind == "replaces")
    changes = (IDENTITY_CHANGE.get(state, each.change) for each in links)
    return any(each is not None and at_ms < each.due_ms for each in changes)


def check_separation(state: EntryReader, entry: IdentityChangeEntry) -> None:
    """Raises `Rejected` unless the two patients of the separation `entry` can be separated."""
    patient, other = entry.patients[:2]
    if are_separated(state, patient, other) and not entry.records:
        raise Rejected("patient.separated_already", "other")
    if survivor(state, patient) == survivor(state, other) not in {patient, other}:
        raise Rejected("patient.merged_already", "other")
    if joined_to(state, other) != patient or survivor(state, other) != other:
        check_not_joined(state, other, "other")


def separate(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Applies the separation `entry` by recording that its two patients are different people,
    whether they were merged or shared an id."""
    first, second = entry.patients[:2]
    for one, other in ((first, second), (second, first)):
        _link(request, one, other, "separated", change)
        end_epochs(request, one, ())


def join(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Applies the join `entry` by linking the hospital's id for the patient to the id on their
    card.

    The card's id gets no link back, because that would give the hospital rights over its records.
    """
    patient, into = entry.patients[:2]
    _link(request, patient, into, "joined", change)
    _unlink(request, into, patient)  # An earlier join may have been undone.


def join_of(state: EntryReader, patient: bytes) -> PatientLink | None:
    """Returns the link from `patient` to the id on their card, or None if there was no join. If
    `patient` was merged into another id, looks at that id's links instead."""
    links = links_of(state, survivor(state, patient))
    return next((each for each in links if each.kind == "joined"), None)


def joined_to(state: EntryReader, patient: bytes) -> bytes | None:
    """Returns the id to which a join moves the records of `patient`, or None without a join."""
    link = join_of(state, patient)
    return None if link is None else link.other


def check_not_joined(state: EntryReader, patient: bytes, field: str) -> None:
    if join_of(state, patient) is not None:
        raise Rejected("patient.joined", field)


def links_of(state: EntryReader, patient: bytes) -> tuple[PatientLink, ...]:
    """Returns the links that record the patient's merges, separations and joins."""
    entry = PATIENT_LINKS.get(state, patient)
    return () if entry is None else entry.links


def survivor(state: EntryReader, patient: bytes) -> bytes:
    """Returns the id that `patient` was merged into, or `patient` itself."""
    links = links_of(state, patient)
    return next((each.other for each in links if each.kind == "replaced-by"), patient)


def same_person(state: EntryReader, patient: bytes) -> tuple[bytes, ...]:
    """Returns `patient` and all ids merged with it. The id that is still in use comes first."""
    used = survivor(state, patient)
    return (used, *(each.other for each in links_of(state, used) if each.kind == "replaces"))


def are_separated(state: EntryReader, one: bytes, other: bytes) -> bool:
    """Returns True if a hospital has recorded that these are different people."""
    return any(each.other == other and each.kind == "separated" for each in links_of(state, one))


def _link(request: Request, patient: bytes, other: bytes, kind: LinkKind, change: bytes) -> None:
    """Links `patient` to `other` as merged, joined or separated (`kind`) by the identity change
    with the id `change`. Replaces any earlier link between them."""
    _unlink(request, patient, other)
    links = links_of(request.state, patient)
    if len(links) == LINKS_MAX:
        raise Rejected("patient.too_many_links", "change")
    hospital = check_registered(request.state, patient, "change").organization
    added = PatientLink(other, kind, hospital, change, request.block.timestamp_ms)
    _write(request, patient, [*links, added])


def _unlink(request: Request, patient: bytes, other: bytes) -> None:
    """Removes any link from `patient` to the patient `other`. If the two were merged, also ends the
    proxy appointment that let `other` read the records of `patient`."""
    links = links_of(request.state, patient)
    appointment = APPOINTMENT.get(request.state, patient, other)
    was_merged = any(each.other == other and each.kind.startswith("replace") for each in links)
    if was_merged and appointment is not None and appointment.revoked_ms is None:
        ended = replace(appointment, revoked_ms=request.block.timestamp_ms)
        APPOINTMENT.put(request.state, patient, other, entry=ended)
    _write(request, patient, [each for each in links if each.other != other])


def _write(request: Request, patient: bytes, links: list[PatientLink]) -> None:
    entry = PatientLinksEntry(tuple(sorted(links, key=lambda each: each.other)))
    PATIENT_LINKS.put(request.state, patient, entry=entry)
