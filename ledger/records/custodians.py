"""Rules for naming key custodians, and for splitting keys and granting their shares (ADR 0067)."""

from collections.abc import Sequence
from itertools import combinations

from chain.errors import Rejected
from ledger.authority import is_organization_suspended
from ledger.identity import key_changes
from ledger.identity.proxies import check_registered
from ledger.ids import owner_of
from ledger.notes import keep_note
from ledger.records.categories import authorize_grant
from ledger.records.scopes import check_open, set_tombstone
from ledger.request import Request
from ledger.schema.care import TOMBSTONE, TombstoneEntry
from ledger.schema.custodians import (
    CUSTODIAN_PAIR,
    CUSTODIANS,
    HEIRS_MAX,
    KEY_HEIRS,
    KEY_SPLIT,
    CustodiansEntry,
    CustodiansName,
    Heir,
    HeirsEntry,
    KeySplit,
    PairEntry,
    ShareGrant,
    Split,
    covers,
)
from ledger.schema.identity import ORGANIZATION, OWNER
from ledger.schema.record import CATEGORY, KEY_GRANT, SHARES, GrantedShare, KeyGrantEntry
from ledger.state import EntryReader
from ledger.succession import acting_for, check_not_former


def name_custodians(request: Request, action: CustodiansName) -> None:
    """Replaces the sender's custodians. Existing shares stay valid until a key is split again."""
    state, members = request.state, action.members
    if len(members) not in {0, SHARES}:
        raise Rejected("custodians.not_two", "members")
    for index, member in enumerate(members):
        field = f"members[{index}]"
        if member in (request.member, *members[:index]):
            raise Rejected("custodians.not_two", field)
        entry = ORGANIZATION.get(state, member)
        if entry is None:
            raise Rejected("organization.unknown", field)
        check_not_former(state, member, field)
        if entry.node is None or is_organization_suspended(state, member):
            raise Rejected("custodians.unusable", field)
    if members and any(set(members) <= held for held in _held_keys(_heirs(state))):
        raise Rejected("custodians.same_holder", "members")
    dismiss_custodians(request, request.member)
    _count(request, members, 1)
    CUSTODIANS.put(state, request.member, entry=CustodiansEntry(members, action.coverage))


def dismiss_custodians(request: Request, member: str) -> None:
    """Ends the naming of `member`'s custodians. They still serve the keys that are split."""
    if (named := CUSTODIANS.get(request.state, member)) is not None:
        _count(request, named.members, -1)
        CUSTODIANS.put(request.state, member, entry=CustodiansEntry((), named.coverage))


def split_key(request: Request, action: KeySplit) -> None:
    """Replaces or removes the shares of a category key."""
    state, patient = request.state, action.patient
    author = OWNER.get(state, action.author)
    if author is None or acting_for(state, author.organization) != request.member:
        raise Rejected("successor.other", "author")
    check_registered(state, patient, "patient")
    current = CATEGORY.get(state, patient, action.category, action.author)
    if current is None or action.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", "epoch")
    if action.split is not None:
        check_open(state, patient, (action.category,), "category")
        named = CUSTODIANS.get(state, request.member)
        if named is None or named.members != action.split.custodians:
            raise Rejected("custodians.changed", "split.shares")
        if not covers(named.coverage, patient, action.category):
            raise Rejected("custodians.changed", "category")
        _count(request, named.members, 1)
    state_key = KEY_SPLIT.key(patient, action.category, action.author, action.epoch)
    if (earlier := state.read(state_key, KEY_SPLIT)) is not None:
        _count(request, earlier.custodians, -1)
        _erase(request, patient, action.category, earlier.sealed)
    state.write(state_key, KEY_SPLIT, action.split)


def grant_share(request: Request, action: ShareGrant) -> None:
    """Adds a custodian's share to a reader's key grant, if the author could grant the key."""
    state, grant, patient = request.state, action.grant, owner_of(action.grant.access)
    split = KEY_SPLIT.get(state, patient, grant.category, action.author, grant.epoch)
    share = None if split is None else split.share_of(request.member)
    if split is None or share is None or share.commitment != action.commitment:
        raise Rejected("share.not_held", "commitment")
    try:
        state_key, reader = authorize_grant(request, grant, action.author)
    except Rejected as rejection:
        raise Rejected(rejection.code, f"grant.{rejection.field}") from None
    kept = granted_shares(state, state_key, reader, split)
    # A patient's own grant shows that the author has dealt with a change of the patient's keys.
    if reader == patient or any(each.custodian == request.member for each in kept):
        raise Rejected("key.granted_already", "grant.access")
    if (earlier := state.read(state_key, KEY_GRANT)) is not None:
        for each in earlier.shares:
            if each not in kept:
                _erase(request, patient, grant.category, each.sealed)
        keep_note(request, patient, earlier.sealed)
    shares = (*kept, GrantedShare(request.member, grant.sealed, share.commitment))
    entry = KeyGrantEntry(None, grant.access, None, request.block.timestamp_ms, shares)
    state.write(state_key, KEY_GRANT, entry)


def granted_shares(
    state: EntryReader, state_key: bytes, reader: bytes, split: Split
) -> list[GrantedShare]:
    """Returns the shares of `split` that the key grant at `state_key` seals to the current key of
    `reader`."""
    entry = state.read(state_key, KEY_GRANT)
    if entry is None or entry.granted_ms <= key_changes.changed_ms(state, reader):
        return []
    current = [(each.custodian, each.commitment) for each in split.shares]
    return [each for each in entry.shares if (each.custodian, each.commitment) in current]


def check_heir(state: EntryReader, heir: Heir, field: str) -> HeirsEntry:
    """Rejects a handover that would give any member both shares of a key. Returns all approved
    handovers, with this one added."""
    heirs = tuple(dict.fromkeys((*_heirs(state), heir)))
    if len(heirs) > HEIRS_MAX:
        raise Rejected("successor.unsuitable", field)
    for held in _held_keys(heirs):
        pairs = combinations(sorted(held), SHARES)
        if heir.member in held and any(CUSTODIAN_PAIR.get(state, *each) for each in pairs):
            raise Rejected("custodians.same_holder", field)
    return HeirsEntry(heirs)


def _heirs(state: EntryReader) -> tuple[Heir, ...]:
    entry = KEY_HEIRS.get(state)
    return () if entry is None else entry.heirs


def _held_keys(heirs: Sequence[Heir]) -> list[set[str]]:
    """Returns, for each successor, the members whose private keys it may have, including itself."""
    holdings = {each.successor: {each.successor} for each in heirs}
    for held in holdings.values():
        while more := {each.member for each in heirs if each.successor in held} - held:
            held.update(more)
    return list(holdings.values())


def _count(request: Request, custodians: Sequence[str], change: int) -> None:
    if custodians:
        state_key = CUSTODIAN_PAIR.key(min(custodians), max(custodians))
        uses = (request.state.read(state_key, CUSTODIAN_PAIR) or PairEntry(0)).uses + change
        request.state.write(state_key, CUSTODIAN_PAIR, PairEntry(uses) if uses else None)


def _erase(request: Request, patient: bytes, category: bytes, sealed: bytes) -> None:
    if TOMBSTONE.get(request.state, sealed) is None:
        set_tombstone(request, sealed, TombstoneEntry(patient + category))
