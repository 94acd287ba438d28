"""Determines which category keys an access needs and whether earlier key grants are still valid.

These blocking functions only read the state, using the rules that the ledger applies to
`key.grant`. They never handle key material.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, get_args

from chain.errors import Rejected
from client.crypto.category import CategoryName
from gateway.core.follower import FollowedBlock
from ledger import queries
from ledger.access.accesses import basis_permits
from ledger.access.decision import (
    Actor,
    Target,
    applicable_consents,
    author_of,
    deciding,
    is_suspended,
    permits,
    target_of,
)
from ledger.actions import Action
from ledger.identity.key_changes import changed_ms, is_granted
from ledger.identity.patients import FIRST_EPOCH
from ledger.ids import OWNER_BYTES, grantee_of, organization_owner, owner_of
from ledger.records.scopes import check_fresh, is_key_erased
from ledger.schema.consent import ACCESS, CONSENT, AccessedContent, AccessEntry, ConsentEntry
from ledger.schema.identity_change import IDENTITY_CHANGE, ChangeStep, IdentityChangeEntry
from ledger.schema.record import CATEGORY, EPOCH, KEY_GRANT, RECORD, KeyGrantEntry, RecordEntry
from ledger.state import DecodedState, decoded

PAGE: Final = 256
IDENTITY_ACTIONS: Final[frozenset[type[Action]]] = frozenset(get_args(ChangeStep))
_EPOCH_BYTES: Final = 4


class GrantedKey(NamedTuple):
    """A grant of one epoch of a category key to `reader`. `entry` says which consent or access
    justified it."""

    epoch: int
    reader: bytes
    entry: KeyGrantEntry


def changes_in(state: DecodedState, block: FollowedBlock) -> dict[bytes, IdentityChangeEntry]:
    """Returns the identity changes that `block` proposes or advances, as they are in `state`."""
    ids = (
        followed.action.change
        for followed in block.actions
        if isinstance(followed.action, ChangeStep)
    )
    return {change: entry for change in ids if (entry := IDENTITY_CHANGE.get(state, change))}


def reader_of(access: AccessEntry) -> bytes:
    """Returns the ID to which the keys for the logged read `access` are granted: the reader's
    organization, or the reader personally if they belong to none."""
    if access.organization is None:
        return access.actor
    return organization_owner(access.organization)


def needed_epochs(
    state: DecodedState, access_id: bytes, access: AccessEntry, content: AccessedContent, at_ms: int
) -> tuple[int, ...]:
    """Returns the epochs, in order, whose keys must still be granted for the logged `access`.
    `content` is one (category, author) pair that the access read.

    An access to specific records needs the epochs of all their versions in that category, because
    reading a record includes its history. An access to a whole category needs the current epoch and
    every earlier one that still has records.
    """
    patient = owner_of(access_id)
    current = CATEGORY.get(state, patient, content.category, content.author)
    if current is None or access.flagged:
        return ()
    reader = reader_of(access)
    missing = [
        epoch
        for epoch in range(current.epoch + 1)
        if not is_granted(
            state, KEY_GRANT.key(patient, content.category, content.author, epoch, reader), reader
        )
        and not is_key_erased(state, patient, content.category, content.author, epoch)
    ]
    if not missing:
        return ()
    actor = Actor(access.actor, access.organization)
    if access.records:
        needed = _epochs_of_records(state, access, content, actor, at_ms)
    else:
        target = Target(patient, content.category, content.author, None, None)
        if not basis_permits(state, actor, target, access, at_ms):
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
        if target is None or (target.category, target.author) != (content.category, content.author):
            continue
        if basis_permits(state, actor, target, access, at_ms):
            found |= {
                version.content.epoch
                for version in _versions(state, record)
                if version.content is not None and version.content.category == content.category
            }
    return found


def epochs_in_use(state: DecodedState, patient: bytes, content: AccessedContent) -> set[int]:
    """Returns the key epochs that still encrypt at least one record version of `patient`. Only
    records with the category and author given in `content` count."""
    found: set[int] = set()
    after = b""
    while page := RECORD.page(state, patient, PAGE, after):
        for record, entry in page:
            if author_of(record, entry) != content.author:
                continue
            versions = (entry,) if entry.version == 1 else _versions(state, record)
            for version in versions:
                if version.content is not None and version.content.category == content.category:
                    found.add(version.content.epoch)
        after = page[-1][0]
    key = (patient, content.category, content.author)
    return {epoch for epoch in found if not is_key_erased(state, *key, epoch)}


def _versions(state: DecodedState, record: bytes) -> Iterator[RecordEntry]:
    after = 0
    while page := queries.record_versions(state, record, PAGE, after):
        yield from page
        after = page[-1].version


def has_epoch_ended(state: DecodedState, name: CategoryName, at_ms: int) -> bool:
    """Returns whether the category key `name` may no longer encrypt new records at `at_ms`."""
    try:
        check_fresh(state, name.owner, name.category, name.author, name.epoch, at_ms)
    except Rejected as error:
        return error.code == "category.epoch_not_current"
    return False


def is_opened_by(state: DecodedState, name: CategoryName, principal: bytes) -> bool:
    """Returns whether `principal` generated the newest key for the owner, category and author in
    the key name `name`."""
    entry = CATEGORY.get(state, name.owner, name.category, name.author)
    return entry is not None and entry.opened_by == principal


def may_be_sealed_to_old_key(state: DecodedState, name: CategoryName) -> bool:
    """Returns whether a category was created so soon after its patient got new keys that its
    category key may be sealed to the patient's old key. The ciphertext does not show which key was
    used."""
    changed = changed_ms(state, name.owner) if name.epoch == FIRST_EPOCH else 0
    validity_ms = queries.highest_parameters_in(decoded(state)).validity_ms_max
    return 0 < changed < _opened_ms(state, name) <= changed + validity_ms


def current_name(
    state: DecodedState, owner: bytes, category: bytes, author: bytes
) -> CategoryName | None:
    """Returns the key name for the latest epoch of a category key, even if that epoch has ended."""
    entry = CATEGORY.get(state, owner, category, author)
    return None if entry is None else CategoryName(owner, category, author, entry.epoch)


def current_names(state: DecodedState, owner: bytes, author: bytes) -> list[CategoryName]:
    """Returns the key name of the newest key of `author` in each category of `owner`."""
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


def reader_grants(state: DecodedState, name: CategoryName) -> list[GrantedKey]:
    """Returns the grants of all epochs of the category key `name` to anyone but its owner."""
    return [grant for grant in all_grants(state, name) if grant.reader != name.owner]


def all_grants(state: DecodedState, name: CategoryName) -> list[GrantedKey]:
    """Returns the grants of the category key `name` and of all of its other epochs."""
    prefix = KEY_GRANT.prefix + name.owner + name.category + name.author
    end = len(prefix) + _EPOCH_BYTES
    return [
        GrantedKey(int.from_bytes(key[len(prefix) : end], "big"), key[end:], KEY_GRANT.decode(raw))
        for key, raw in state.scan(prefix)
    ]


def has_lapsed(state: DecodedState, name: CategoryName, at_ms: int) -> bool:
    """Returns whether a reader who received the category key `name` has since lost access, so that
    the key must be rotated before the next write.

    Only the consent or emergency behind the original grant counts. A reader who is still permitted
    for another reason receives the new key with their next access.
    """
    opened_ms = _opened_ms(state, name)
    for grant in reader_grants(state, name):
        if grant.epoch == name.epoch and not _is_basis_valid(state, name, grant, at_ms):
            return True
        # Later epochs were sealed directly to readers with a standing key, without a new grant.
        ended_ms = _standing_end_ms(state, grant)
        if grant.epoch < name.epoch and ended_ms is not None and opened_ms < ended_ms <= at_ms:
            return True
    return False


def standing_readers(state: DecodedState, name: CategoryName, at_ms: int) -> list[bytes]:
    """Returns the readers with a standing key: an active consent entitles them to each new epoch of
    the category key `name`."""
    found = dict.fromkeys(
        grant.reader
        for grant in reader_grants(state, name)
        if grant.entry.consent is not None
        and _is_standing_consent_valid(state, name, grant.entry.consent, grant.reader, at_ms)
    )
    return list(found)


def next_end_ms(state: DecodedState, name: CategoryName, at_ms: int) -> int | None:
    """Returns the next time after `at_ms` at which a reader who was granted the category key `name`
    loses access because a consent expires, or None. The end of an emergency does not count."""
    ends = []
    for grant in reader_grants(state, name):
        if grant.epoch == name.epoch or grant.entry.consent is not None:
            consent = grant.entry.consent or _cited_consent(state, grant)
            ends.append(None if consent is None else _consent(state, consent).valid_until_ms)
    return min((end_ms for end_ms in ends if end_ms is not None and end_ms > at_ms), default=None)


def _is_basis_valid(state: DecodedState, name: CategoryName, grant: GrantedKey, at_ms: int) -> bool:
    if grant.entry.consent is not None:
        return _is_standing_consent_valid(state, name, grant.entry.consent, grant.reader, at_ms)
    assert grant.entry.access is not None, "a key grant must cite an access or a consent"
    access = _access(state, grant.entry.access)
    actor = Actor(access.actor, access.organization)
    targets = [Target(name.owner, name.category, name.author, None, None)]
    if access.records:
        found = [target_of(state, record) for record in access.records]
        targets = [
            target
            for target in found
            if target is not None
            and (target.category, target.author) == (name.category, name.author)
        ]
    return any(basis_permits(state, actor, target, access, at_ms) for target in targets)


def _is_standing_consent_valid(
    state: DecodedState, name: CategoryName, consent: bytes, reader: bytes, at_ms: int
) -> bool:
    """Returns whether `consent`, which gave `reader` a standing key, still permits reading the
    whole category for at least one purpose."""
    member = queries.organization_of_owner(state, reader)
    entry = _consent(state, consent)
    if member is None or not entry.is_active(at_ms):
        return False
    grantee = grantee_of(consent)
    actor = Actor(bytes(OWNER_BYTES) if grantee == reader else grantee, member)
    if is_suspended(state, actor):
        return False
    target = Target(name.owner, name.category, name.author, None, None)
    for purpose in entry.covered_purposes:
        fitting = applicable_consents(state, actor, target, purpose, at_ms)
        if permits(fitting) and consent in [considered.consent for considered in deciding(fitting)]:
            return True
    return False


def _standing_end_ms(state: DecodedState, grant: GrantedKey) -> int | None:
    return (
        None if grant.entry.consent is None else _consent(state, grant.entry.consent).valid_until_ms
    )


def _cited_consent(state: DecodedState, grant: GrantedKey) -> bytes | None:
    assert grant.entry.access is not None, "a key grant must cite an access or a consent"
    access = _access(state, grant.entry.access)
    return access.cited if access.basis == "consent" else None


def _opened_ms(state: DecodedState, name: CategoryName) -> int:
    entry = EPOCH.get(state, name.owner, name.category, name.author, name.epoch)
    return 0 if entry is None else entry.opened_ms


def _access(state: DecodedState, access_id: bytes) -> AccessEntry:
    access = ACCESS.get(state, access_id)
    assert access is not None, "the access that a key grant cites is missing"
    return access


def _consent(state: DecodedState, consent: bytes) -> ConsentEntry:
    entry = CONSENT.get(state, consent)
    assert entry is not None, "the consent behind a key grant is missing"
    return entry
