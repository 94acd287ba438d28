"""Queries about parameters, members, principals, categories and records."""

from chain.genesis import Parameters
from chain.validators import ValidatorSet
from ledger.ids import OWNER_BYTES, organization_owner
from ledger.request import is_blocked, valid_keys
from ledger.schema.consortium import (
    ACTIVATION,
    FENCE,
    HIGHEST_PARAMETERS,
    TOKEN_BYTES,
    ActivationEntry,
)
from ledger.schema.identity import (
    ORGANIZATION,
    OWNER,
    PRINCIPAL,
    STAFF,
    VALIDATOR_SET,
    OrganizationEntry,
    PrincipalEntry,
)
from ledger.schema.record import CATEGORY, RECORD, RECORD_VERSION, CategoryEntry, RecordEntry
from ledger.schema.succession import ADMISSION, FORMER_MEMBER, FormerMemberEntry
from ledger.schema.table import number_bytes
from ledger.state import EntryReader, Overlay, StateReader, decoded
from ledger.succession import acting_for
from ledger.switch import stored_parameters, switched


def parameters(state: StateReader) -> Parameters:
    """Returns the network parameters (limits, timeouts, rules version) for the next block."""
    return parameters_in(decoded(state))


def parameters_in(state: EntryReader) -> Parameters:
    """Returns the network parameters, including any uncommitted changes in `state`."""
    return switched(stored_parameters(state))


def highest_parameters_in(state: EntryReader) -> Parameters:
    """Returns each parameter's highest value so far. All past blocks fit these limits."""
    return HIGHEST_PARAMETERS.get(state) or parameters_in(state)


def latest_activation(state: EntryReader) -> ActivationEntry | None:
    """Returns the latest approved activation, or None if there is none or it was canceled."""
    return ACTIVATION.get(state)


def pending_activation(state: EntryReader) -> ActivationEntry | None:
    """Returns the rules version that is approved but not yet active, or None."""
    found = latest_activation(state)
    return found if found is not None and found.height is None else None


def validators(state: StateReader) -> ValidatorSet:
    """Returns the validator set for the next height."""
    raw = state.get(VALIDATOR_SET.key())
    assert raw is not None, "the validator set is missing from the state"
    return ValidatorSet.decode(raw)


def organizations(state: StateReader) -> tuple[OrganizationEntry, ...]:
    """Returns all current and former members, sorted by id."""
    return tuple(entry for _, entry in ORGANIZATION.scan(state))


def members(state: StateReader) -> tuple[OrganizationEntry, ...]:
    """Returns the current members, sorted by id."""
    former = {departure.organization for departure in former_members(state)}
    return tuple(member for member in organizations(state) if member.id not in former)


def members_since(state: StateReader, at_ms: int) -> tuple[OrganizationEntry, ...]:
    """Returns the current members that had already joined at block time `at_ms`, sorted by id."""
    view = decoded(state)

    def admitted_ms(member: str) -> int:
        entry = ADMISSION.get(view, organization_owner(member))
        return 0 if entry is None else entry.admitted_ms

    return tuple(member for member in members(state) if admitted_ms(member.id) <= at_ms)


def former_members(state: StateReader) -> tuple[FormerMemberEntry, ...]:
    """Returns the entries of all former members, sorted by id."""
    found = (entry for _, entry in FORMER_MEMBER.scan(state))
    return tuple(sorted(found, key=lambda departure: departure.organization))


def predecessors(state: StateReader, member: str | None) -> tuple[str, ...]:
    """Returns the former members whose successor is now `member`. Pass None to get the former
    members that no current member succeeds."""
    view = decoded(state)
    former = (departure.organization for departure in former_members(state))
    return tuple(predecessor for predecessor in former if acting_for(view, predecessor) == member)


def organization(state: StateReader, member: str) -> OrganizationEntry | None:
    """Returns the entry of a current or former member, or None if the id is unknown."""
    return ORGANIZATION.get(decoded(state), member)


def organization_of_owner(state: StateReader, owner: bytes) -> str | None:
    """Returns the id of the member whose 16-byte id in state keys is `owner`, or None."""
    found = OWNER.get(decoded(state), owner)
    return None if found is None else found.organization


def prefixes_of_others(state: Overlay, member: str) -> tuple[str, ...]:
    """Returns the GS1 company prefixes of all current members except `member`."""
    return tuple(
        [
            prefix
            for _, other in state.scan(ORGANIZATION.prefix, ORGANIZATION)
            if other.id != member and FORMER_MEMBER.get(state, organization_owner(other.id)) is None
            for prefix in other.gs1_prefixes
        ]
    )


def principal(state: StateReader, principal: bytes) -> PrincipalEntry | None:
    return PRINCIPAL.get(decoded(state), principal)


def staff_of(state: StateReader, member: str, limit: int, after: bytes = b"") -> list[bytes]:
    """Returns up to `limit` sorted ids of the staff of `member`, starting after the id `after`."""
    return [
        principal for principal, _ in STAFF.page(state, organization_owner(member), limit, after)
    ]


def term_of(state: StateReader, holder: bytes) -> int:
    """Returns the term to store with a new credential of the principal `holder`."""
    entry = principal(state, holder)
    return 0 if entry is None else entry.term


def is_active(state: StateReader, holder: bytes, term: int) -> bool:
    """Returns True if the principal `holder` exists and has not been blocked in or since `term`."""
    entry = principal(state, holder)
    return entry is not None and entry.term == term and not is_blocked(decoded(state), entry)


def sender_keys(state: StateReader, sender: bytes, at_ms: int) -> tuple[bytes, ...]:
    """Returns the sender's valid signing keys at block time `at_ms`. An unknown sender has none."""
    view = decoded(state)
    entry = view.read(PRINCIPAL.key(sender), PRINCIPAL)
    return () if entry is None else valid_keys(view, entry, at_ms)


def category(
    state: StateReader, owner: bytes, category: bytes, author: bytes
) -> CategoryEntry | None:
    """Returns the current epoch of this owner, category and author's key, or None if it has no key.

    `author` is the 16-byte id of the organization or patient that writes the records.
    """
    return CATEGORY.get(decoded(state), owner, category, author)


def categories_of(
    state: StateReader, owner: bytes, limit: int, after: tuple[bytes, bytes] | None = None
) -> tuple[tuple[bytes, bytes, CategoryEntry], ...]:
    """Returns up to `limit` categories of `owner` as sorted (category, author, entry) tuples. To
    get the next page, pass the last (category, author) pair as `after`."""
    page = CATEGORY.page(state, owner, limit, b"".join(after or ()))
    return tuple((key[:OWNER_BYTES], key[OWNER_BYTES:], entry) for key, entry in page)


def record(state: StateReader, record: bytes) -> RecordEntry | None:
    return RECORD.get(decoded(state), record)


def record_version(state: StateReader, record: bytes, version: int) -> RecordEntry | None:
    """Returns a current or earlier version of a record, or None."""
    current = RECORD.get(decoded(state), record)
    if current is None or not 1 <= version <= current.version:
        return None
    if version == current.version:
        return current
    return RECORD_VERSION.get(decoded(state), record, version)


def record_versions(
    state: StateReader, record: bytes, limit: int, after: int = 0
) -> tuple[RecordEntry, ...]:
    """Returns up to `limit` versions of a record after version `after`, oldest first."""
    earlier = RECORD_VERSION.page(state, record, limit, number_bytes(after) if after else b"")
    versions = [entry for _, entry in earlier]
    current = RECORD.get(decoded(state), record)
    if current is not None and len(versions) < limit and current.version > after:
        versions.append(current)
    return tuple(versions)


def fencing_token(state: EntryReader, member: str) -> bytes:
    """Returns the fencing token of `member`, which is all zeros until its gateway sets one."""
    entry = FENCE.get(state, member)
    return bytes(TOKEN_BYTES) if entry is None else entry.token
