"""The encrypted values through which the gateways of one member share their state."""

from typing import Final

from chain.errors import Rejected
from ledger.records.scopes import set_tombstone
from ledger.request import Request
from ledger.schema.care import TOMBSTONE, TombstoneEntry
from ledger.schema.consortium import (
    STORE_USAGE,
    STORED_VALUE,
    GatewayStore,
    StoredValueEntry,
    StoreUsageEntry,
)

ENTRIES_MAX: Final = 500_000
BYTES_MAX: Final = 2 << 30
"""The limits for each member. The bytes are twice what an inbox keeps."""
_UNUSED: Final = StoreUsageEntry(0, 0)


def store(request: Request, action: GatewayStore) -> None:
    """Replaces or removes a value, and makes every node erase the one that it had."""
    state, owner = request.state, request.author
    old = STORED_VALUE.get(state, owner, action.key)
    if action.replaces != (None if old is None else old.value):
        raise Rejected("gateway.store_changed", "replaces")
    if action.value == action.replaces:
        raise Rejected("gateway.store_unchanged", "value")
    new = None
    if action.value is not None:
        new = StoredValueEntry(action.value, request.attachment_size(action.value))
    _count(request, old, new)
    STORED_VALUE.put(state, owner, action.key, entry=new)
    if old is not None and TOMBSTONE.get(state, old.value) is None:
        set_tombstone(request, old.value, TombstoneEntry(owner + action.key))


def _count(request: Request, old: StoredValueEntry | None, new: StoredValueEntry | None) -> None:
    usage = STORE_USAGE.get(request.state, request.author) or _UNUSED
    entries, size = usage.entries, usage.size
    if old is not None:
        entries -= 1
        size -= old.size
    if new is not None:
        entries += 1
        size += new.size
    if entries > ENTRIES_MAX or size > BYTES_MAX:
        raise Rejected("gateway.store_full", "value")
    entry = StoreUsageEntry(entries, size) if entries else None
    STORE_USAGE.put(request.state, request.author, entry=entry)
