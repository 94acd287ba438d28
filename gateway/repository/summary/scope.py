"""Words whose records a summary has searched, if the reader's access does not cover everyone's."""

from collections.abc import Sequence

from gateway.records.permissions import Group, Permissions
from ledger import queries
from ledger.ids import restricted_category


def searched_scope(permissions: Permissions, persons: Sequence[bytes], own: bytes) -> str | None:
    """Returns the note for a summary of the pseudonyms `persons`, or None if it needs none. `own`
    is the owner ID of the reader's organization. Blocking."""
    if all(map(permissions.covers_whole_record, persons)):
        return None
    groups = [group for patient in persons for group in permissions.groups(patient)]
    authors = {group.author for group in groups if group.permit or group.per_record}
    names = " and ".join(sorted({_name_of(permissions, author) for author in authors}))
    if authors == {own} and all(_is_searched(group) for group in groups if group.author == own):
        return f"only {names}'s records were searched"
    if not authors:
        return "only the records that the reader may see were searched"
    return f"only the records by {names} that the reader may see were searched"


def _is_searched(group: Group) -> bool:
    # The note must not reveal that restricted records exist.
    return group.permit or group.category == restricted_category(group.owner)


def _name_of(permissions: Permissions, author: bytes) -> str:
    member = queries.organization_of_owner(permissions.state, author)
    if member is None:
        return "the patient"
    entry = queries.organization(permissions.state, member)
    return member if entry is None else entry.name
