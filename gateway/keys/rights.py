"""Who may have which of our keys: what an access needs, and whether a release is still justified.

Pure reads of the state, by the rules that the ledger applies to a release. Blocks. Must not know
keys.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, get_args

from chain.errors import Rejected
from client.crypto.category import CategoryName
from ledger import queries
from ledger.access.accesses import rests_on
from ledger.access.decision import (
    Actor,
    Target,
    author_of,
    deciding,
    fitting_consents,
    is_suspended,
    permits,
    target_of,
)
from ledger.identity.key_changes import changed_ms, is_released
from ledger.identity.patients import FIRST_EPOCH
from ledger.ids import OWNER_BYTES, grantee_of, organization_owner, owner_of
from ledger.records.scopes import check_fresh, is_erased, scope_of
from ledger.schema.consent import ACCESS, CONSENT, AccessedContent, AccessEntry, ConsentEntry
from ledger.schema.fields import Purpose
from ledger.schema.record import CATEGORY, EPOCH, RELEASE, RecordEntry, ReleaseEntry
from ledger.state import DecodedState, decoded

PAGE: Final = 256
_EPOCH_BYTES: Final = 4


class ReleasedKey(NamedTuple):
    """A release of one of our keys: the epoch, its reader, and what it is based on."""

    epoch: int
    reader: bytes
    entry: ReleaseEntry


def reader_of(access: AccessEntry) -> bytes:
    """To whom a key is released: an organization's owner id, or a proxy's own id."""
    if access.organization is None:
        return access.actor
    return organization_owner(access.organization)


def needed_epochs(
    state: DecodedState, access_id: bytes, access: AccessEntry, content: AccessedContent, at_ms: int
) -> tuple[int, ...]:
    """The epochs of K(patient, category, author) that a committed access permits its reader to open
    now and that are not released to that reader yet, ascending.

    If the access names records, these are the epochs of all their versions, because whoever may
    read a record may read its history. For a whole category, the current epoch, and earlier ones
    that still have records.
    """
    patient = owner_of(access_id)
    current = CATEGORY.get(state, patient, content.category, content.author)
    if current is None:
        return ()
    reader = reader_of(access)
    missing = [
        epoch
        for epoch in range(current.epoch + 1)
        if not is_released(
            state, RELEASE.key(patient, content.category, content.author, epoch, reader), reader
        )
    ]
    if not missing:
        return ()
    actor = Actor(access.actor, access.organization)
    if access.records:
        needed = _epochs_of_records(state, access, content, actor, at_ms)
    else:
        target = Target(patient, content.category, content.author, None, None)
        if not rests_on(state, actor, target, access, at_ms):
            return ()
        needed = {current.epoch}
        if missing != [current.epoch]:
            needed |= epochs_in_use(state, patient, content)
    return tuple(epoch for epoch in missing if epoch in needed)


def _epochs_of_records(
    state: DecodedState, access: AccessEntry, content: AccessedContent, actor: Actor, at_ms: int
) -> set[int]:
    found: set[int] = set()
    for record in access.records:
        target = target_of(state, record)
        if target is None or (target.category, target.author) != (
            content.category,
            content.author,
        ):
            continue
        if rests_on(state, actor, target, access, at_ms):
            found |= {
                version.content.epoch
                for version in _versions(state, record)
                if version.content is not None and version.content.category == content.category
            }
    return found


def epochs_in_use(state: DecodedState, patient: bytes, content: AccessedContent) -> set[int]:
    """Epochs whose key seals a version of a record."""
    found: set[int] = set()
    after = b""
    while page := queries.records_of(state, patient, PAGE, after):
        for record, entry in page:
            if author_of(record, entry) != content.author:
                continue
            versions = (entry,) if entry.version == 1 else _versions(state, record)
            for version in versions:
                if version.content is not None and version.content.category == content.category:
                    found.add(version.content.epoch)
        after = page[-1][0]
    return found


def _versions(state: DecodedState, record: bytes) -> Iterator[RecordEntry]:
    after = 0
    while page := queries.record_versions(state, record, PAGE, after):
        yield from page
        after = page[-1].version


def is_past(state: DecodedState, name: CategoryName, at_ms: int) -> bool:
    """True if this epoch has ended: nothing may be written under it."""
    try:
        check_fresh(state, name.owner, name.category, name.author, name.epoch, at_ms)
    except Rejected as refusal:
        return refusal.code == "category.epoch_not_current"
    return False


def may_be_sealed_to_old_key(state: DecodedState, name: CategoryName) -> bool:
    """True for a first epoch whose transaction may have been signed before the patient's key
    changed, and was committed after that. A seal does not show which key it is for."""
    changed = changed_ms(state, name.owner) if name.epoch == FIRST_EPOCH else 0
    validity_ms = queries.highest_parameters_in(decoded(state)).validity_ms_max
    return 0 < changed < _opened_ms(state, name) <= changed + validity_ms


def is_closed(state: DecodedState, owner: bytes, category: bytes) -> bool:
    """True if the category is erased, or its erasure is pending."""
    return is_erased(scope_of(state, owner), category)


def current_name(
    state: DecodedState, owner: bytes, category: bytes, author: bytes
) -> CategoryName | None:
    """The current epoch of the key, even if nothing may be written under it."""
    entry = CATEGORY.get(state, owner, category, author)
    return None if entry is None else CategoryName(owner, category, author, entry.epoch)


def current_names(state: DecodedState, owner: bytes, author: bytes) -> list[CategoryName]:
    """The current epochs of all keys of `owner` with this author."""
    found: list[CategoryName] = []
    after: tuple[bytes, bytes] | None = None
    while page := queries.categories_of(state, owner, PAGE, after):
        found += [
            CategoryName(owner, category, who, entry.epoch)
            for category, who, entry in page
            if who == author
        ]
        after = page[-1][:2]
    return found


def released_keys(state: DecodedState, name: CategoryName) -> list[ReleasedKey]:
    """The releases of a key to others than its patient, whose right to it never ends."""
    return [each for each in all_releases(state, name) if each.reader != name.owner]


def all_releases(state: DecodedState, name: CategoryName) -> list[ReleasedKey]:
    """All releases of a key, of every epoch up to that of `name`."""
    prefix = RELEASE.prefix + name.owner + name.category + name.author
    end = len(prefix) + _EPOCH_BYTES
    return [
        ReleasedKey(int.from_bytes(key[len(prefix) : end], "big"), key[end:], RELEASE.decode(raw))
        for key, raw in state.scan(prefix)
    ]


def has_lapsed(state: DecodedState, name: CategoryName, at_ms: int) -> bool:
    """True if, as far as the chain shows, somebody has this epoch's key on a basis that no longer
    permits them to see anything under it. They must not be able to open what is written next.

    Only the basis on which the key was released counts. If another one would permit the same, the
    reader's next access cites that one, and gets the next epoch's key.
    """
    opened_ms = _opened_ms(state, name)
    for one in released_keys(state, name):
        if one.epoch == name.epoch and not _still_rests(state, name, one, at_ms):
            return True
        # The next epochs were sealed at once to whoever has a standing right.
        ended_ms = _standing_end_ms(state, one)
        if one.epoch < name.epoch and ended_ms is not None and opened_ms < ended_ms <= at_ms:
            return True
    return False


def standing_readers(state: DecodedState, name: CategoryName, at_ms: int) -> list[bytes]:
    """Readers who were given a standing key, of any epoch, with a consent that still permits it:
    they get the next epochs without asking."""
    found = dict.fromkeys(
        one.reader
        for one in released_keys(state, name)
        if one.entry.consent is not None
        and _stands(state, name, one.entry.consent, one.reader, at_ms)
    )
    return list(found)


def next_end_ms(state: DecodedState, name: CategoryName, at_ms: int) -> int | None:
    """When, in block time, the next of the consents expires on which somebody has the current key.
    Emergencies are not included: they end when they are reviewed."""
    ends = []
    for one in released_keys(state, name):
        if one.epoch == name.epoch or one.entry.consent is not None:
            consent = one.entry.consent or _cited_consent(state, one)
            ends.append(None if consent is None else _consent(state, consent).valid_until_ms)
    return min((each for each in ends if each is not None and each > at_ms), default=None)


def _still_rests(state: DecodedState, name: CategoryName, one: ReleasedKey, at_ms: int) -> bool:
    if one.entry.consent is not None:
        return _stands(state, name, one.entry.consent, one.reader, at_ms)
    assert one.entry.access is not None, "a release rests on an access or comes with a consent"
    access = _access(state, one.entry.access)
    actor = Actor(access.actor, access.organization)
    targets = [Target(name.owner, name.category, name.author, None, None)]
    if access.records:
        found = [target_of(state, record) for record in access.records]
        targets = [
            each
            for each in found
            if each is not None and (each.category, each.author) == (name.category, name.author)
        ]
    return any(rests_on(state, actor, target, access, at_ms) for target in targets)


def _stands(
    state: DecodedState, name: CategoryName, consent: bytes, reader: bytes, at_ms: int
) -> bool:
    """True if the consent that came with a standing key still permits its grantee to read the whole
    category, for some purpose."""
    member = queries.organization_of_owner(state, reader)
    entry = _consent(state, consent)
    if member is None or not entry.in_force(at_ms):
        return False
    grantee = grantee_of(consent)
    actor = Actor(bytes(OWNER_BYTES) if grantee == reader else grantee, member)
    if is_suspended(state, actor):
        return False
    target = Target(name.owner, name.category, name.author, None, None)
    for purpose in entry.purposes or get_args(Purpose):
        fitting = fitting_consents(state, actor, target, purpose, at_ms)
        if permits(fitting) and consent in [each.consent for each in deciding(fitting)]:
            return True
    return False


def _standing_end_ms(state: DecodedState, one: ReleasedKey) -> int | None:
    return None if one.entry.consent is None else _consent(state, one.entry.consent).valid_until_ms


def _cited_consent(state: DecodedState, one: ReleasedKey) -> bytes | None:
    assert one.entry.access is not None, "a release rests on an access or comes with a consent"
    access = _access(state, one.entry.access)
    return access.cited if access.basis == "consent" else None


def _opened_ms(state: DecodedState, name: CategoryName) -> int:
    entry = EPOCH.get(state, name.owner, name.category, name.author, name.epoch)
    return 0 if entry is None else entry.opened_ms


def _access(state: DecodedState, access_id: bytes) -> AccessEntry:
    access = ACCESS.get(state, access_id)
    assert access is not None, "accesses are never removed"
    return access


def _consent(state: DecodedState, consent: bytes) -> ConsentEntry:
    entry = CONSENT.get(state, consent)
    assert entry is not None, "consents are never removed"
    return entry
