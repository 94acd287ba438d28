"""Looks up former members and their successors.

Entries and indexes keep a former member's id, because there can be millions of them. To find who
has a right or an obligation now, pass that id to `acting_for`.
"""

from chain.errors import Rejected
from ledger.ids import organization_owner
from ledger.schema.succession import FORMER_MEMBER, FormerMemberEntry
from ledger.state import EntryReader


def former_member(state: EntryReader, member: str) -> FormerMemberEntry | None:
    """Returns the entry of a former member, or None if the organization has not left."""
    return FORMER_MEMBER.get(state, organization_owner(member))


def check_not_former(state: EntryReader, member: str, field: str) -> None:
    """Raises `Rejected` if the organization is a former member."""
    if former_member(state, member) is not None:
        raise Rejected("organization.former", field)


def acting_for(state: EntryReader, member: str) -> str | None:
    """Returns the member that now has the rights and obligations of `member`: itself or its last
    successor. Returns None if the line of succession ended."""
    # A successor was still a member when its predecessor left, so there are no cycles.
    while (left := former_member(state, member)) is not None:
        if left.successor is None:
            return None
        member = left.successor
    return member
