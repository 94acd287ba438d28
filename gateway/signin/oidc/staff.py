"""Finds the staff on the ledger who sign in through an identity provider."""

from collections.abc import Iterator
from typing import Final

from ledger import queries
from ledger.schema.identity import PrincipalEntry
from ledger.state import StateReader

_PAGE: Final = 500


def leased_staff(state: StateReader, member: str) -> Iterator[tuple[bytes, PrincipalEntry]]:
    """Yields the ID and entry of each principal of `member` whose keys are leased. Blocking."""
    after = b""
    while page := queries.staff_of(state, member, _PAGE, after):
        after = page[-1]
        for principal in page:
            entry = queries.principal(state, principal)
            if entry is not None and entry.leased:
                yield principal, entry
