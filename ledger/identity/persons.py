"""The conditions and effects of merges, joins and separations (invariant 17 of
docs/internals/ledger.md).

`ledger.identity.changes` decides when they happen, and `ledger.identity.links` what a link means.
Each of them forces new category keys for the ids whose readers can change.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import MILLISECONDS_MAX
from ledger.identity.links import Person, add_link, person_of, remove_link
from ledger.identity.proxies import check_registered
from ledger.records.scopes import check_not_erased, end_epochs
from ledger.request import Request
from ledger.schema.identity import PRINCIPAL
from ledger.schema.identity_change import UNDOING, IdentityChangeEntry
from ledger.schema.person import JOINED_IDS_MAX, PERSON_IDS_MAX, LinkKind, PatientLink
from ledger.schema.table import time_bytes
from ledger.state import EntryReader, EntryScanner
from ledger.succession import acting_for


def check_merge(state: EntryReader, entry: IdentityChangeEntry, at_ms: int) -> None:
    """Raises `Rejected` unless the merge that `entry` proposes is allowed. The first id in
    `entry.patients` is the duplicate, and the second is the id to keep."""
    patient, into = entry.patients[:2]
    source, other = person_of(state, patient), person_of(state, into)
    for person, named_id, field in ((source, patient, "change"), (other, into, "into")):
        if person.survivor(named_id) != named_id:
            raise Rejected("patient.merged_already", field)
    check_not_erased(state, into, "into")
    if has_keys(state, patient) and not has_keys(state, into):
        raise Rejected("patient.merge_loses_keys", "into")
    if has_keys(state, into) and has_unconfirmed_merge(state, patient, at_ms):
        raise Rejected("identity.unconfirmed", "change")
    _check_not_separated(source, patient, other, into)
    joins = source.join(patient), other.join(into)
    if (
        joins[0]
        and joins[1]
        and (
            joins[0].other != joins[1].other
            or source.has_lapsed(joins[0]) != source.has_lapsed(joins[1])
        )
    ):
        raise Rejected("patient.joined", "into")
    # The card would come to govern the other id, whose own keys have not signed the join.
    gained: tuple[bytes, ...] = ()
    if any(joins) and not all(joins):
        gained = other.ids if joins[0] else source.ids
    if any(has_keys(state, gained_id) for gained_id in gained):
        raise Rejected("patient.joined", "change" if joins[0] else "into")
    _check_size(source, other, gained)


def _check_not_separated(person: Person, patient: bytes, other: Person, into: bytes) -> None:
    # Linking the two directly corrects a wrong separation. An indirect link would hide that.
    for person_id in person.ids:
        for link in person.links(person_id, "separated"):
            if link.other in other.ids and (person_id, link.other) != (patient, into):
                raise Rejected("patient.separated_already", "into")


def _check_size(source: Person, other: Person, gained: tuple[bytes, ...]) -> None:
    """Rejects a link that gives a person too many ids. It would put `gained` under a card."""
    joined = {
        person_id
        for person in (source, other)
        for person_id in person.ids
        if person.join(person_id)
    }
    if len({*source.ids, *other.ids}) > PERSON_IDS_MAX or len({*joined, *gained}) > JOINED_IDS_MAX:
        raise Rejected("patient.too_many_links", "change")


def merge(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Applies the merge `entry`. An unconfirmed merge carries no authority until `confirm`."""
    link = _new_link(request, change, entry, "replaced-by")
    if entry.status == "unconfirmed":
        link = replace(link, from_ms=MILLISECONDS_MAX, settled_ms=MILLISECONDS_MAX)
    add_link(request, entry.patients[0], link)
    end_epochs(request, link.other, ())


def confirm(request: Request, entry: IdentityChangeEntry) -> None:
    """Lets an admission feed's merge carry authority from the end of its waiting period."""
    patient = entry.patients[0]
    (link,) = person_of(request.state, patient).links(patient, "replaced-by")
    add_link(request, patient, replace(link, from_ms=entry.due_ms, settled_ms=entry.due_ms))


def has_keys(state: EntryReader, patient: bytes) -> bool:
    return check_registered(state, patient, "change").encryption_key is not None


def has_unconfirmed_merge(state: EntryReader, patient: bytes, at_ms: int) -> bool:
    """Returns True if an admission feed merged another id with `patient` and that merge is not
    final: it still needs a privacy officer's confirmation, or is in its waiting period."""
    person = person_of(state, patient)
    links = (
        link for merged_id in person.merged(patient) for link in person.links(merged_id, "replaces")
    )
    return any(at_ms < link.from_ms for link in links)


def check_joinable(state: EntryReader, patient: bytes, into: bytes, at_ms: int) -> None:
    """Raises `Rejected` if the links of `patient` or of the card `into` rule out their join."""
    person, card = person_of(state, patient), person_of(state, into)
    join = person.join(patient)
    is_repeated = join is not None and join.other == into and person.has_lapsed(join)
    if person.survivor(patient) != patient:
        raise Rejected("patient.merged_already", "change")
    if not is_repeated and card.survivor(into) != into:
        raise Rejected("patient.merged_already", "into")
    if not is_repeated and len(person.ids) > len(person.merged(patient)):
        raise Rejected("patient.joined", "change")
    if card.join(into) is not None:
        raise Rejected("patient.joined", "into")
    if has_unconfirmed_merge(state, patient, at_ms):
        raise Rejected("identity.unconfirmed", "change")
    _check_not_separated(person, patient, card, into)
    _check_size(person, card, person.merged(patient))


def join(request: Request, change: bytes, entry: IdentityChangeEntry) -> None:
    """Applies the join `entry`, in place of any that has lapsed."""
    undo_join(request, entry.patients[0])
    add_link(request, entry.patients[0], _new_link(request, change, entry, "joined"))


def undo_join(request: Request, patient: bytes) -> None:
    """Removes the links to a card from `patient` and the ids merged with it, and retires their
    keys. It stores no link, so no limit can prevent it."""
    person = person_of(request.state, patient)
    for merged_id in person.merged(patient):
        for link in person.links(merged_id, "joined"):
            remove_link(request, merged_id, link.other)
    end_epochs(request, patient, ())


def is_joined_to(state: EntryReader, patient: bytes, card: bytes) -> bool:
    """Returns True if `patient` is joined to `card`, or to an id that is merged with `card`."""
    person = person_of(state, patient)
    join = person.join(patient)
    return join is not None and card in person.merged(join.other)


def is_undo_proposed(state: EntryScanner, patient: bytes, at_ms: int) -> bool:
    """Returns True if a proposal to undo the join of `patient` is open at `at_ms`."""
    prefixes = map(UNDOING.prefix_for, person_of(state, patient).merged(patient))
    return any(
        any(state.scan(prefix, UNDOING, prefix + time_bytes(at_ms + 1))) for prefix in prefixes
    )


def check_separation(state: EntryReader, entry: IdentityChangeEntry) -> None:
    """Raises `Rejected` unless the two patients of the separation `entry` can be separated."""
    patient, other = entry.patients[:2]
    person = person_of(state, patient)
    if entry.undoes_join:
        if not is_joined_to(state, other, patient):
            raise Rejected("patient.separated_already", "other")
        if entry.records:
            raise Rejected("patient.joined", "records")
    elif are_separated(state, patient, other) and not entry.records:
        raise Rejected("patient.separated_already", "other")
    elif other in person.merged(patient):
        if person.survivor(patient) not in {patient, other}:
            raise Rejected("patient.merged_already", "other")
    elif other in person.ids:
        raise Rejected("patient.joined", "other")


def separate(request: Request, change: bytes, entry: IdentityChangeEntry) -> list[bytes]:
    """Records that the two patients of the separation `entry` are different people. If they were
    merged, the duplicate leaves with the ids that were merged into it. Returns the identity change
    of the merge that this undoes, if there is one."""
    patient, other = entry.patients[:2]
    person = person_of(request.state, patient)
    undone = []
    for unlinked_id in (patient, other):
        end_epochs(request, unlinked_id, ())
        if other not in person.ids:
            continue
        for link in person.links(unlinked_id, "replaced-by"):
            remove_link(request, unlinked_id, link.other)
            undone.append(link.change)
    add_link(request, patient, _new_link(request, change, entry, "separated"))
    return undone


def are_separated(state: EntryReader, patient: bytes, other: bytes) -> bool:
    """Returns True if a hospital has recorded that these are different people."""
    return any(
        link.other == other for link in person_of(state, patient).links(patient, "separated")
    )


def _new_link(
    request: Request, change: bytes, entry: IdentityChangeEntry, kind: LinkKind
) -> PatientLink:
    """Returns the link from the first patient of an identity change to the second."""
    patient, other = entry.patients[:2]
    hospital = check_registered(request.state, patient, "change").organization
    now_ms = request.block.timestamp_ms
    settled_ms = now_ms + request.parameters.recovery_wait_ms
    return PatientLink(other, kind, hospital, change, now_ms, now_ms, settled_ms)


def survivor(state: EntryReader, patient: bytes) -> bytes:
    """Returns the id that `patient` was merged into, or `patient` itself."""
    return person_of(state, patient).survivor(patient)


def id_in_use(state: EntryReader, patient: bytes, member: str | None) -> bytes:
    """Returns the one id under which the staff of `member` see the person who has the id `patient`:
    their hospital's own if there is one, or else the card's. It is never one that was merged."""
    person = person_of(state, patient)
    if len(person.ids) == 1:
        return patient
    own = (linked for linked in person.ids if hospital_of(state, linked) == member)
    return person.survivor(next(own, person.ids[0]))


def hospital_of(state: EntryReader, patient: bytes) -> str | None:
    """Returns the member that registered `patient`, or its successor. None if the id is unknown."""
    entry = PRINCIPAL.get(state, patient)
    if entry is None:
        return None
    return acting_for(state, entry.organization) or entry.organization
