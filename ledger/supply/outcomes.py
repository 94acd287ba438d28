"""What goods were made into: a link from each lot to every lot that a transformation made from it.

A recall follows these links (`ledger.supply.quality.recalls`). The links of one lot are a list, in which
each entry names the next: a rule reads single entries, because a scan inside of a block goes
through all changes of that block. Links from a whole product are kept beside those from its lots,
so that a recall of the product does not have to look at every lot that there ever was.

What is made without being a product, such as a bag that a pharmacy mixed, gets a lot of its own,
`made/…`. So does a transformation that several events describe: inputs lead to it, and it to the
outputs.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import OUTCOME, OutcomeEntry
from ledger.state import EntryReader, Overlay
from ledger.supply.naming import gtin_of, is_product, product_name

LINKS_MAX: Final = 256
"""Links that one event adds or removes."""
_END: Final = ""


def link(state: Overlay, sources: Iterable[str], outcomes: Iterable[str], change: int = 1) -> None:
    """Adds the links of an event that made `outcomes` from `sources`, both lots. With a `change` of
    -1 that event is taken back."""
    pairs = [(source, each) for source in _with_products(sources) for each in outcomes]
    if len(pairs) > LINKS_MAX:
        raise Rejected("supply.too_many_lots", "outputs")
    for source, outcome in pairs:
        known = OUTCOME.get(state, source, outcome)
        if known is None:
            first = OUTCOME.get(state, source, _END) or OutcomeEntry(_END, 0)
            OUTCOME.put(state, source, _END, entry=OutcomeEntry(outcome, 0))
            known = OutcomeEntry(first.next, 0)
        # A link of which no event is left stays in the list, which only leads forwards.
        OUTCOME.put(state, source, outcome, entry=replace(known, events=known.events + change))


def next_outcome(state: EntryReader, source: str, after: str = _END) -> tuple[str, bool] | None:
    """The link after `after` in the list of `source`: the lot to which it leads, and whether any
    event is left that made it. None at the end."""
    entry = OUTCOME.get(state, source, after)
    if entry is None or entry.next == _END:
        return None
    found = OUTCOME.get(state, source, entry.next)
    assert found is not None, "the list names entries that exist"
    return entry.next, found.events > 0


def outcomes_of(state: EntryReader, source: str) -> Iterator[str]:
    """The lots that were made from `source` directly."""
    found = next_outcome(state, source)
    while found is not None:
        outcome, is_made = found
        if is_made:
            yield outcome
        found = next_outcome(state, source, outcome)


def all_outcomes(state: EntryReader, item_class: str, limit: int) -> tuple[list[str], bool]:
    """Up to `limit` lots that were made from a lot or a product, directly or in several steps, and
    whether there are more. For readers: a recall has to stop in between (`recalls`)."""
    gtin = gtin_of(item_class)
    first = whole_product(gtin) if gtin is not None and is_product(item_class) else item_class
    found, waiting = dict.fromkeys([item_class]), deque([first])
    while waiting:
        for outcome in outcomes_of(state, waiting.popleft()):
            if outcome not in found:
                if len(found) > limit:
                    return list(found)[1:], True
                found[outcome] = None
                waiting.append(outcome)
    return list(found)[1:], False


def whole_product(gtin: str) -> str:
    """The source of everything that was made from any lot of a product."""
    return f"{product_name(gtin)}/"


def _with_products(sources: Iterable[str]) -> list[str]:
    found: dict[str, None] = {}
    for each in sources:
        found[each] = None
        gtin = gtin_of(each)
        if gtin is not None:
            found[whole_product(gtin)] = None
    return list(found)


def own_lot(number: int) -> str:
    """The lot of what event `number` made that is no product."""
    return f"made/{number}"


def shared_lot(organization: str, transformation: bytes) -> str:
    """The lot that stands for a transformation which several events of an organization describe."""
    return f"made/{organization}/{transformation.hex()}"
