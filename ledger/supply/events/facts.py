"""Hashes an event's content, so that an error declaration or a copy can be matched with it."""

from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from chain.codec import Codec
from chain.transaction import ACTION_BYTES_MAX
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.supply.events.steps import rule_of

_CAPTURE: Final = Codec[SupplyCapture](SupplyCapture, name="capture", bytes_max=ACTION_BYTES_MAX)
_NO_KEY: Final = bytes(32)
_NO_CONTENT: Final = EventContent(bytes(16), 0, bytes(32), bytes(32))


def facts_of(action: SupplyCapture) -> bytes:
    """Returns the hash of an event's content, which its error declaration must match. The hash
    omits the ids, the encrypted document, the product names, the shipment's due time, and the
    flags that say how the event was submitted."""
    # This hash is stored with the event. Changing the fields or encoding of `SupplyCapture` would
    # keep all earlier events from being withdrawn.
    bare = replace(
        action, event=_NO_KEY, declaration=None, content=_NO_CONTENT, labels=(), due_ms=None
    )
    bare = replace(bare, binding=True, may_wait=False, awaits_sale=False, heavy=False)
    bare = replace(bare, despite_hold=False, disputes=False, was_refused=False, stands_for=None)
    return sha256(
        _CAPTURE.encode(replace(bare, part_of=None, from_device=False, replaces=None))
    ).digest()


def whole_of(action: SupplyCapture, member: str) -> bytes | None:
    """Returns the hash that the parts of a divided event share, or None for any other event. Parts
    can differ only in their goods, so no one can join another member's event or another step."""
    if action.part_of is None:
        return None
    if action.kind == "transformation" and action.transformation is None:
        return None  # Only that ID leads a recall from one part's inputs to another's outputs.
    bare = replace(action, items=(), quantities=(), outputs=(), output_quantities=(), devices=())
    shared = facts_of(replace(bare, tag=None, shipper=None, lot=None))
    return sha256(action.part_of + shared + f"{rule_of(action).effect} {member}".encode()).digest()
