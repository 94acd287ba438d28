"""What routes that read have in common: queries against the state of one height, "not found", and
pages with a cursor.

Must not know any route. `node.api.auth.visibility` decides who may see what.
"""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from node.api.server.calls import Call
from node.api.server.problems import not_found
from storage.protocols import StateSnapshot

T = TypeVar("T")
PageQuery = Callable[[StateSnapshot, int, bytes], Sequence[tuple[Any, ...]]]
"""Returns up to the given number of rows (id, value, …), in order of their ids, after a given
id."""


async def read_state(call: Call, question: Callable[[StateSnapshot], T]) -> T:
    """Runs a query against the state of one height, off the event loop."""
    store = call.backend.store

    def answer() -> T:
        with store.snapshot() as state:
            return question(state)

    return await call.backend.in_thread(answer)


def or_404(found: T | None, what: str, field: str) -> T:
    """`found`; raises `Problem` (404, `not_found`) if it is None."""
    if found is None:
        raise not_found(what, field)
    return found


async def page(
    call: Call, query: PageQuery, document: Callable[..., T]
) -> tuple[tuple[T, ...], str | None]:
    """One page of the results of `query`, each converted by `document`, starting after the id
    `after` and with at most `limit` rows; and the next value for `after` (an id, in hex), None on
    the last page."""
    limit: int = call.arguments["limit"]
    after: bytes = call.arguments["after"]
    found = await read_state(call, lambda state: query(state, limit + 1, after))
    following = found[limit - 1][0].hex() if len(found) > limit else None
    return tuple(document(*each) for each in found[:limit]), following
