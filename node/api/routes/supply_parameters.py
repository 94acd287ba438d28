"""Parameters and helpers that the supply chain routes share."""

import datetime as dt
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final, Literal, TypeAlias

from chain.errors import InvalidMessage
from chain.transaction import BODY, SIGNED
from chain.types import MEMBER_ID_PATTERN
from client.supply.scanned import scan
from ledger import queries
from ledger.actions import decode_action
from ledger.schema.goods import SupplyCapture
from ledger.supply.naming import is_class
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_state
from node.api.server.parameters import matching, named
from storage.protocols import Store

ActionAt: TypeAlias = Callable[[bytes, int], SupplyCapture | None]
"""Finds the action that captured an event, given a transaction ID and the action's index."""

_BLOCKS_CACHED: Final = 64


def parse_name(text: str, *, of_class: bool | None = None) -> str:
    """Converts a typed or scanned identifier to the form used on the ledger.

    `of_class` requires a lot or product (True) or a single item (False). The wrong kind is a 400
    error, because a 404 would wrongly suggest that the goods do not exist.
    """
    try:
        name = scan(text, dt.datetime.now(dt.UTC).year).name
    except InvalidMessage:
        raise ValueError from None
    if of_class not in {None, is_class(name)}:
        raise ValueError
    return name


FORMS: Final = "a path (01/…/21/…), EPC URN, Digital Link or barcode, percent-encoded"
CLASS: Final = named(
    "class", partial(parse_name, of_class=True), f"a lot or product: {FORMS}", "path"
)
GOODS: Final = named("class", parse_name, f"any goods: {FORMS}", "path")
MEMBER: Final = matching(MEMBER_ID_PATTERN)
ORGANIZATION: Final = named("organization", MEMBER, "an organization; defaults to the caller's")


async def requested_organization(call: Call) -> str:
    """Returns the ID of the organization in the query string, by default the caller's. Raises a 404
    `Problem` if it is unknown."""
    member: str = call.arguments["organization"] or call.authenticated.member
    entry = await read_state(call, lambda state: queries.organization(state, member))
    return or_404(entry, "organization", "query.organization").id


def event_gaps(call: Call, member: str) -> tuple[Literal["behind"], ...]:
    """Returns why an answer may miss events of `member`. Call it before reading the state, so that
    a capture job which ends in between cannot go unnoticed."""
    if call.api.is_capturing(member) or call.freshness != "current":
        return ("behind",)
    return ()


def actions_of(store: Store) -> ActionAt:
    """Returns a function that finds the action that captured a supply chain event, given a
    transaction ID and the action's index. The function caches blocks, because one response often
    needs many actions from the same block."""

    @lru_cache(maxsize=_BLOCKS_CACHED)
    def transactions_at(height: int) -> tuple[bytes, ...]:
        block = store.block(height)
        return () if block is None else tuple(block.transactions)

    def action_at(transaction: bytes, index: int) -> SupplyCapture | None:
        position = store.find_transaction(transaction)
        if position is None:
            return None
        raw = transactions_at(position[0])[position[1]]
        actions = BODY.decode(SIGNED.decode(raw).body).actions
        try:
            action = decode_action(actions[index], f"actions[{index}]")
        except InvalidMessage:
            return None
        return action if isinstance(action, SupplyCapture) else None

    return action_at
