"""Reads members' needs, offers and shortages. An offer is limited to what its member can use."""

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias, get_args

from client.models.stock import Notice
from ledger.schema.stock import NOTICE, NOTICE_END, NoticeKind
from ledger.state import StateReader, decoded
from ledger.supply import lookups
from ledger.supply.amounts import millionths
from ledger.supply.naming import gtin_of, product_name
from supply.view.answers.stock import Shelves
from supply.view.facts import ONE
from supply.view.snapshot import Snapshot

_GTIN_LENGTH: Final = 14
_KINDS: Final[dict[str, NoticeKind]] = {kind: kind for kind in get_args(NoticeKind)}

GroupLookup: TypeAlias = Callable[[str], tuple[str, ...]]
"""Returns the sorted GTINs in a group of interchangeable products."""


def group_of(state: StateReader, name: str, gtins_in: GroupLookup) -> tuple[str, ...]:
    """Returns the GTINs in a group of interchangeable products. `name` is the group, or a lot or
    product in it. A product without a group gives only its own GTIN, and an unknown name none."""
    gtin = gtin_of(name)
    if not gtin:
        return gtins_in(name)
    product = lookups.product(state, gtin)
    if product is None:
        return ()
    if not product.group:
        return (gtin,)
    return gtins_in(product.group)


class NoticeBoard:
    """The notices that the member `reader` sees at the time `now_ms`. An offer of which nothing is
    usable is shown only to its own member, who can then end it."""

    def __init__(self, snapshot: Snapshot, state: StateReader, reader: str, now_ms: int) -> None:
        self._snapshot = snapshot
        self._state = state
        self._reader = reader
        self._now_ms = now_ms

    def of_product(self, gtin: str) -> list[Notice]:
        """Returns the notices about a product and its lots."""
        return [notice for _, notice in self.scan(gtin) if notice is not None]

    def scan(self, gtin: str = "", after: bytes = b"") -> Iterator[tuple[bytes, Notice | None]]:
        """Yields each notice with its state key, starting `after` one. Notices that are skipped
        yield None, so that they count toward a page's size."""
        prefix = NOTICE_END.prefix_for(gtin)
        while row := next(iter(self._state.scan(prefix, after)), None):
            key = row[0]
            product = key.removeprefix(NOTICE_END.prefix)[:_GTIN_LENGTH].decode()
            first_active = NOTICE_END.prefix_for(product, self._now_ms + 1)
            if key > first_active:
                after = key
                yield after, self._notice(*key[len(first_active) :].decode().split("\0"))
            else:
                after = first_active
                yield after, None

    def _notice(self, member: str, kind: str, subject: str) -> Notice | None:
        entry = NOTICE.get(decoded(self._state), member, kind, subject)
        assert entry is not None, "an indexed notice is missing from the state"
        product = lookups.product(self._state, gtin_of(subject))
        assert product is not None, "a notice's product is missing from the state"
        quantity, unit = None, ""
        if entry.quantity is not None:
            amount, unit = millionths(entry.quantity), entry.quantity.unit
            if kind == "offer":
                amount = min(amount, self._usable(member, subject, unit))
            if not amount and member != self._reader:
                return None
            quantity = amount / ONE
        return Notice(
            kind=_KINDS[kind],
            subject=subject,
            name=product.name,
            group=product.group,
            organization=member,
            quantity=quantity,
            unit=unit,
            posted_ms=entry.posted_ms,
            until_ms=entry.until_ms,
            text=entry.text,
        )

    def _usable(self, member: str, subject: str, unit: str) -> int:
        product = product_name(gtin_of(subject))
        usable = 0
        for stock in Shelves(self._snapshot, member, self._now_ms).lots(product):
            if stock.unit == unit and subject in {product, stock.lot}:
                usable += stock.usable
        return usable
