"""Looks up former members and their successors.

State entries keep referring to a former member, because there can be millions of them. To find the
member that is now responsible for such an entry, call `acting_for`.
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
    """Returns the member that now has the rights and obligations of `member`: itself or its latest
    successor. Returns None if it left and no current member succeeds it."""
    # A successor was still a member when its predecessor left, so there are no cycles.
    while (left := former_member(state, member)) is not None:
        if left.successor is None:
            return None
        member = left.successor
    return member
