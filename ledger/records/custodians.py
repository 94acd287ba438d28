"""Rules for naming key custodians, and for splitting keys and granting their shares (ADR 0067)."""

from collections.abc import Sequence
from itertools import combinations

from chain.errors import Rejected
from ledger.authority import is_organization_suspended, was_suspended_since
from ledger.identity import key_changes
from ledger.identity.changes import DECISION_MS_MAX, is_void
from ledger.identity.proxies import check_registered
from ledger.identity.rekeying import end_epochs_of
from ledger.ids import owner_of
from ledger.notes import keep_note
from ledger.records.categories import authorize_grant
from ledger.records.scopes import is_key_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import TOMBSTONE, TombstoneEntry
from ledger.schema.custodians import (
    CUSTODIAN_NAMING,
    CUSTODIAN_PAIR,
    CUSTODIANS,
    HEIRS_MAX,
    KEY_HEIRS,
    KEY_SPLIT,
    CustodiansApprove,
    CustodiansEntry,
    CustodiansName,
    Heir,
    HeirsEntry,
    KeySplit,
    NamingEntry,
    PairEntry,
    ShareGrant,
    Split,
    covers,
)
from ledger.schema.identity import ORGANIZATION, OWNER
from ledger.schema.identity_change import Signer
from ledger.schema.record import CATEGORY, KEY_GRANT, SHARES, GrantedShare, KeyGrantEntry
from ledger.state import EntryReader
from ledger.succession import acting_for, check_not_former


def name_custodians(request: Request, action: CustodiansName) -> None:
    """Proposes the custodians of the sender's organization, in place of any earlier proposal. A
    change that discloses nothing more takes effect at once."""
    state, named = request.state, CustodiansEntry(action.members, action.coverage)
    _check_members(request, named.members)
    is_waived = request.parameters.second_person_waived == 1
    if is_waived or not _discloses_more(named, CUSTODIANS.get(state, request.member)):
        _install(request, named)
    else:
        proposer = Signer(request.sender, request.block.timestamp_ms)
        CUSTODIAN_NAMING.put(state, request.member, entry=NamingEntry(named, proposer))


def approve_custodians(request: Request, action: CustodiansApprove) -> None:
    """Puts the proposed custodians in place, if the proposal still counts."""
    state, named = request.state, CustodiansEntry(action.members, action.coverage)
    naming = CUSTODIAN_NAMING.get(state, request.member)
    if (
        naming is None
        or naming.custodians != named
        or naming.proposer.signed_ms + DECISION_MS_MAX <= request.block.timestamp_ms
        or is_void(state, naming.proposer)
        or was_suspended_since(state, request.member, naming.proposer.signed_ms)
    ):
        raise Rejected("custodians.not_proposed", "members")
    _check_members(request, named.members)
    _install(request, named)


def _check_members(request: Request, members: Sequence[str]) -> None:
    state = request.state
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
    if have_one_holder(state, members):
        raise Rejected("custodians.same_holder", "members")


def _discloses_more(split: CustodiansEntry, other: CustodiansEntry | None) -> bool:
    """Returns True if `split` gives any member a share of a key that `other` does not."""
    if other is None or set(split.members) != set(other.members):
        return bool(split.members)
    return bool(split.members) and (split.coverage, other.coverage) == ("unrestricted", "summaries")


def _install(request: Request, named: CustodiansEntry) -> None:
    """Replaces the sender's custodians. Existing shares stay valid until a key is split again."""
    state, member = request.state, request.member
    earlier = CUSTODIANS.get(state, member)
    if earlier is not None and _discloses_more(earlier, named):
        end_epochs_of(request, [member])  # The former custodians may keep their shares.
    CUSTODIANS.put(state, member, entry=named)
    CUSTODIAN_NAMING.put(state, member, entry=None)


def split_key(request: Request, action: KeySplit) -> None:
    """Replaces or removes the shares of a category key."""
    state, patient = request.state, action.patient
    state_key = KEY_SPLIT.key(patient, action.category, action.author, action.epoch)
    earlier = state.read(state_key, KEY_SPLIT)
    # If only the author could erase these shares, it could veto a handover.
    delays_handover = earlier is not None and have_one_holder(state, earlier.custodians)
    if action.split is not None or not delays_handover:
        _check_split(request, action)
    if action.split is not None:
        _count(request, action.split.custodians, 1)
    if earlier is not None:
        _count(request, earlier.custodians, -1)
        _erase(request, patient, action.category, earlier.sealed)
    state.write(state_key, KEY_SPLIT, action.split)


def _check_split(request: Request, action: KeySplit) -> None:
    state, patient = request.state, action.patient
    author = OWNER.get(state, action.author)
    if author is None or acting_for(state, author.organization) != request.member:
        raise Rejected("successor.other", "author")
    check_registered(state, patient, "patient")
    current = CATEGORY.get(state, patient, action.category, action.author)
    if current is None or action.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", "epoch")
    if action.split is not None:
        if is_key_erased(state, patient, action.category, action.author, action.epoch):
            raise Rejected("scope.erased", "category")
        named = CUSTODIANS.get(state, request.member)
        if named is None or named.members != action.split.custodians:
            raise Rejected("custodians.changed", "split.shares")
        if not covers(named.coverage, patient, action.category):
            raise Rejected("custodians.changed", "category")
        if have_one_holder(state, named.members):
            raise Rejected("custodians.changed", "split.shares")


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
    if reader == patient or any(share.custodian == request.member for share in kept):
        raise Rejected("key.granted_already", "grant.access")
    if (earlier := state.read(state_key, KEY_GRANT)) is not None:
        for earlier_share in earlier.shares:
            if earlier_share not in kept:
                _erase(request, patient, grant.category, earlier_share.sealed)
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
    current = [(share.custodian, share.commitment) for share in split.shares]
    return [share for share in entry.shares if (share.custodian, share.commitment) in current]


def check_heir(state: EntryReader, heir: Heir, field: str) -> HeirsEntry:
    """Returns all approved handovers with this one added, or rejects it if there are too many."""
    heirs = tuple(dict.fromkeys((*_heirs(state), heir)))
    if len(heirs) > HEIRS_MAX:
        raise Rejected("successor.unsuitable", field)
    return HeirsEntry(heirs)


def record_heir(request: Request, member: str, successor: str) -> None:
    """Records an approved handover, and retires the keys whose custodians it joins. From now on,
    `successor` may have the keys of `member`, because even a rejected offer discloses them."""
    state = request.state
    entry = check_heir(state, Heir(member, successor), "proposal")
    KEY_HEIRS.put(state, entry=entry)
    pairs = joined_pairs(entry.heirs, member)
    if authors := [
        key.removeprefix(CUSTODIANS.prefix).decode()
        for key, named in state.scan(CUSTODIANS.prefix, CUSTODIANS)
        if tuple(sorted(named.members)) in pairs
    ]:
        end_epochs_of(request, authors)


def have_one_holder(state: EntryReader, custodians: Sequence[str]) -> bool:
    """Returns True if approved handovers let one member have the keys of both `custodians`."""
    return bool(custodians) and any(set(custodians) <= held for held in _held_keys(_heirs(state)))


def joined_pairs(heirs: Sequence[Heir], member: str) -> set[tuple[str, str]]:
    """Returns the pairs of members, each in alphabetical order, whose keys one successor may have
    along with those of `member`."""
    holdings = [sorted(held) for held in _held_keys(heirs) if member in held]
    return {pair for held in holdings for pair in combinations(held, 2)}


def delaying_pairs(state: EntryReader, member: str) -> list[tuple[str, str]]:
    """Returns the custodians whose shares must be erased before a handover from or to `member`."""
    pairs = sorted(joined_pairs(_heirs(state), member))
    return [pair for pair in pairs if CUSTODIAN_PAIR.get(state, *pair) is not None]


def _heirs(state: EntryReader) -> tuple[Heir, ...]:
    entry = KEY_HEIRS.get(state)
    return () if entry is None else entry.heirs


def _held_keys(heirs: Sequence[Heir]) -> list[set[str]]:
    """Returns, for each successor, the members whose private keys it may have, including itself."""
    holdings = {heir.successor: {heir.successor} for heir in heirs}
    for held in holdings.values():
        while more := {heir.member for heir in heirs if heir.successor in held} - held:
            held.update(more)
    return list(holdings.values())


def _count(request: Request, custodians: Sequence[str], change: int) -> None:
    state_key = CUSTODIAN_PAIR.key(min(custodians), max(custodians))
    uses = (request.state.read(state_key, CUSTODIAN_PAIR) or PairEntry(0)).uses + change
    request.state.write(state_key, CUSTODIAN_PAIR, PairEntry(uses) if uses else None)


def _erase(request: Request, patient: bytes, category: bytes, sealed: bytes) -> None:
    if TOMBSTONE.get(request.state, sealed) is None:
        set_tombstone(request, sealed, TombstoneEntry(patient + category))
