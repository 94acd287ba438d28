"""Who is a former member, and who acts in its place. Reads only.

Entries and indexes keep the id of a former member, because there can be millions of them. Whoever
asks who has a right or a duty now passes that id through `acting_for`.
"""

from chain.errors import Rejected
from ledger.ids import organization_owner
from ledger.schema.succession import FORMER_MEMBER, FormerMemberEntry
from ledger.state import EntryReader


def former_member(state: EntryReader, member: str) -> FormerMemberEntry | None:
    """How an organization has left; None if it has not."""
    return FORMER_MEMBER.get(state, organization_owner(member))


def check_not_former(state: EntryReader, member: str, field: str) -> None:
    """Refuses a former member."""
    if former_member(state, member) is not None:
        raise Rejected("organization.former", field)


def acting_for(state: EntryReader, member: str) -> str | None:
    """The member that has the rights and duties of `member` now: itself, or the last of its
    successors. None if one of them left without a successor."""
    # A successor was a member when its predecessor left, so this cannot go round in a circle.
    while (left := former_member(state, member)) is not None:
        if left.successor is None:
            return None
        member = left.successor
    return member
