"""Rules for creating, rotating and granting category keys. A key is granted to a reader only after
their access has been logged (invariant 4 of docs/internals/ledger.md)."""

from chain.errors import Rejected
from ledger.access.accesses import basis_permits
from ledger.access.decision import Actor, Target, target_of
from ledger.identity import key_changes
from ledger.identity.patients import FIRST_EPOCH, check_owner
from ledger.ids import organization_owner, owner_of
from ledger.records.scopes import check_not_erased, is_key_erased, note_opening
from ledger.records.writers import check_permitted
from ledger.request import Request
from ledger.schema.consent import ACCESS, AccessedContent, AccessEntry
from ledger.schema.record import (
    CATEGORY,
    EPOCH,
    KEY_GRANT,
    CategoryEntry,
    CategoryOpen,
    CategoryRotate,
    EpochEntry,
    KeyGrant,
    KeyGrantEntry,
)


def open_category(request: Request, action: CategoryOpen) -> None:
    """Registers an author's first key (epoch 0) for a category, so that it can write records."""
    _check_opener(request, action.owner)
    check_owner(request, action.owner, "owner")
    check_permitted(request, request.sender, action.owner, action.category, "owner")
    check_not_erased(request.state, action.owner, "category")
    key = CATEGORY.key(action.owner, action.category, request.author)
    if request.state.read(key, CATEGORY) is not None:
        raise Rejected("category.already_open", "category")
    request.state.write(key, CATEGORY, CategoryEntry(FIRST_EPOCH, action.seals, request.sender))
    note_opening(request, action.owner, action.category, action.seals)


def _check_opener(request: Request, owner: bytes) -> None:
    """Rejects a new category key for a patient's records unless a gateway or the patient sends it.
    The sender knows the key, so a staff member could use it to decrypt the patient's records."""
    sender = request.principal
    if owner != request.author and not sender.gateway and sender.kind != "patient":
        raise Rejected("category.not_service", "owner")


def rotate(request: Request, action: CategoryRotate) -> None:
    """Starts a category key's next epoch. The old key cannot decrypt later records."""
    _check_opener(request, action.owner)
    check_not_erased(request.state, action.owner, "category")
    key = CATEGORY.key(action.owner, action.category, request.author)
    current = request.state.read(key, CATEGORY)
    if current is None:
        raise Rejected("category.not_open", "category")
    if action.epoch != current.epoch + 1:
        raise Rejected("category.epoch_out_of_order", "epoch")
    if current.epoch == FIRST_EPOCH:
        _keep_first(request, action, current)
    request.state.write(key, CATEGORY, CategoryEntry(action.epoch, action.seals, request.sender))
    entry = EpochEntry(request.block.timestamp_ms, action.seals, request.sender)
    state_key = EPOCH.key(action.owner, action.category, request.author, action.epoch)
    request.state.write(state_key, EPOCH, entry)


def _keep_first(request: Request, action: CategoryRotate, current: CategoryEntry) -> None:
    """Saves a category's first sealed key (epoch 0) in the table of epochs, before a rotation
    overwrites it in the category's own entry."""
    state_key = EPOCH.key(action.owner, action.category, request.author, FIRST_EPOCH)
    if request.state.read(state_key, EPOCH) is None:
        request.state.write(state_key, EPOCH, EpochEntry(0, current.seals, current.opened_by))


def grant_key(request: Request, action: KeyGrant, predecessor: bytes | None = None) -> None:
    """Grants a category key to the reader of a logged access, if that access is still permitted. If
    the sender acts as a former member's successor, `predecessor` is that member's owner id."""
    state_key, _ = authorize_grant(request, action, predecessor or request.author)
    entry = KeyGrantEntry(action.sealed, action.access, None, request.block.timestamp_ms)
    key_changes.write_key_grant(request, owner_of(action.access), state_key, entry)


def authorize_grant(request: Request, action: KeyGrant, author: bytes) -> tuple[bytes, bytes]:
    """Checks that the reader may get a key of `author`, or a share of it, and records a proxy as
    its holder. Returns the state key of the grant and the reader's id."""
    access = ACCESS.get(request.state, action.access)
    if access is None:
        raise Rejected("access.unknown", "access")
    patient = owner_of(action.access)
    if is_key_erased(request.state, patient, action.category, author, action.epoch):
        raise Rejected("scope.erased", "category")
    if AccessedContent(action.category, author) not in access.contents:
        raise Rejected("key.not_logged", "category")
    current = CATEGORY.get(request.state, patient, action.category, author)
    if current is None or action.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", "epoch")
    if access.flagged or not _basis_still_permits(request, action, author, access):
        raise Rejected("access.basis_not_active", "access")
    reader = access.actor
    if access.organization is not None:
        reader = organization_owner(access.organization)
    state_key = KEY_GRANT.key(patient, action.category, author, action.epoch, reader)
    if key_changes.is_granted(request.state, state_key, reader):
        raise Rejected("key.granted_already", "access")
    if access.basis == "proxy":
        key_changes.record_holder(request, reader, patient)
    return state_key, reader


def _basis_still_permits(
    request: Request, action: KeyGrant, author: bytes, access: AccessEntry
) -> bool:
    """Returns True if the grounds of the logged read `access`, such as a consent, still permit
    reading at least one of the logged records in the category whose key `action` grants."""
    targets = [Target(owner_of(action.access), action.category, author, None, None)]
    if access.records:
        found = [target_of(request.state, record) for record in access.records]
        targets = [
            target
            for target in found
            if target is not None and (target.category, target.author) == (action.category, author)
        ]
    return any(
        basis_permits(
            request.state,
            Actor(access.actor, access.organization),
            target,
            access,
            request.block.timestamp_ms,
        )
        for target in targets
    )
