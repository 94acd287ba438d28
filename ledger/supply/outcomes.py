"""Links each lot to its *outcomes*, the lots that transformation events made from it.

Recalls follow these links (`ledger.supply.quality.recalls`). The links are stored as linked lists,
because a range scan during execution would iterate over all of the block's changes. Products have
links of their own, so that a product recall need not visit every lot that ever existed.

An output without a GTIN, such as an infusion bag mixed by a pharmacy, gets a generated lot name,
`made/…`. A transformation that spans several events gets a placeholder lot, which links its inputs
to its outputs. If goods are packed into cases that have a lot of their own, the packed lots can
count as outcomes of the cases' lot, so that recalling the cases reaches their contents
(`ledger.supply.events.packing.link_packaging`).
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import OUTCOME, OutcomeEntry
from ledger.state import EntryReader, Overlay
from ledger.supply.histories import next_event
from ledger.supply.lineage import add_sources
from ledger.supply.naming import (
    MADE,
    PACKED,
    SOME_PACKS,
    gtin_of,
    is_class,
    product_name,
)

LINKS_MAX: Final = 256
"""The maximum number of links between lots that one call of `link` changes. More cause a
rejection."""
_END: Final = ""


def link(state: Overlay, sources: Iterable[str], outcomes: Iterable[str], change: int = 1) -> None:
    """Records that lots `outcomes` were made from `sources`. A `change` of -1 undoes that."""
    pairs = [(source, each) for source in with_products(sources) for each in outcomes]
    if len(pairs) > LINKS_MAX:
        raise Rejected("supply.too_many_lots", "outputs")
    for source, outcome in pairs:
        known = OUTCOME.get(state, source, outcome)
        if known is None:
            add_sources(state, outcome, [source])
            head = _head_of(state, source)
            OUTCOME.put(state, source, _END, entry=replace(head, next=outcome))
            known = OutcomeEntry(head.next, 0)
        if change > 0 and not known.events:
            head = replace(_head_of(state, outcome), linked=next_event(state))
            OUTCOME.put(state, outcome, _END, entry=head)
        # A link whose events were all reversed stays in the list, which is singly linked.
        events = max(known.events + change, 0)
        OUTCOME.put(state, source, outcome, entry=replace(known, events=events))


def _head_of(state: EntryReader, lot: str) -> OutcomeEntry:
    return OUTCOME.get(state, lot, _END) or OutcomeEntry(_END, 0)


def last_linked(state: EntryReader, lot: str) -> int:
    """Returns the number of the latest event that gave `lot` new ingredients or contents, or 0."""
    return _head_of(state, lot.removesuffix(SOME_PACKS)).linked


def next_outcome(state: EntryReader, source: str, after: str = _END) -> tuple[str, bool] | None:
    """Returns (lot, is_valid) for the lot that follows `after` in the list of lots made from
    `source`, or None at the end. `is_valid` is False if all events that made it were reversed."""
    entry = OUTCOME.get(state, source, after)
    if entry is None or entry.next == _END:
        return None
    found = OUTCOME.get(state, source, entry.next)
    assert found is not None, "a lot's list of derived lots has a missing entry"
    return entry.next, found.events > 0


def outcomes_of(state: EntryReader, source: str) -> Iterator[str]:
    """Yields the lots that were made directly from `source`."""
    found = next_outcome(state, source)
    while found is not None:
        outcome, is_made = found
        if is_made:
            yield outcome
        found = next_outcome(state, source, outcome)


def whole_product(gtin: str) -> str:
    """Returns a name that stands for all lots of a product. The state links this name to every lot
    that was made from the product."""
    return f"{product_name(gtin)}/"


def with_products(sources: Iterable[str]) -> list[str]:
    """Returns the names that `link` links from: `sources`, and the products of their lots."""
    found: dict[str, None] = {}
    for each in sources:
        found[each] = None
        if is_class(each):
            found[whole_product(gtin_of(each))] = None
    return list(found)


def own_lot(number: int) -> str:
    """Returns a lot name, `made/NUMBER`, for the outputs of transformation event `number` that have
    no GTIN. Recalls need this name to reach those outputs."""
    return f"{MADE}{number}"


def recorded_inputs(number: int) -> str:
    """Returns a name for whatever went into the recorded transformation `number`. Links from
    `ANY_GOODS` itself would make every recall search the outputs of unknown goods forever."""
    return f"{own_lot(number)}/inputs"


def packed_lot(lot: str) -> str:
    """Returns a name that is linked to the lots of the kits and cases that `lot` was packed into.
    Only queries follow these links, because other kits of such a lot may be unaffected."""
    return PACKED + lot


def shared_lot(organization: str, transformation: bytes) -> str:
    """Returns a placeholder lot that links the ingredients and products of a manufacturing step
    that is reported in several events, which share the ID `transformation`."""
    return f"{MADE}{organization}/{transformation.hex()}"
