"""Opens recalls of any size, in as many transactions as they need."""

from collections.abc import Callable, Iterable, Sequence

from client import endpoints
from client.api import Client
from client.builder import TransactionBuilder
from client.errors import CommitRejected, UsageError
from client.supply.hidden_serials import ProductKeys
from client.supply.scanned import Scanned
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import RECALLED_MAX
from ledger.supply.naming import gtin_of
from ledger.supply.recalls import NAMED_MAX


async def scope_of(keys: ProductKeys, goods: Iterable[Scanned]) -> tuple[str, ...]:
    """Returns the sorted ledger names of `goods`. Raises `UsageError` unless they fit one recall,
    or `NotARecipient` if a product's serial numbers are hidden from the wallet."""
    scope = tuple(sorted({await keys.ledger_name(identifier) for identifier in goods}))
    if not 0 < len(scope) <= NAMED_MAX:
        raise UsageError(
            "recall.scope_size",
            f"a recall names 1 to {NAMED_MAX:,} packs, lots or products, not {len(scope):,}",
            "list the goods, and divide a longer list among several recalls",
        )
    if other := next((name for name in scope if not gtin_of(name)), None):
        raise UsageError(
            "recall.no_gtin", f"{other} has no GTIN", "name the packs or lots that it contains"
        )
    return scope


async def complete_recall(
    api: Client, builder: Callable[[], TransactionBuilder], recall: bytes, scope: Sequence[str]
) -> None:
    """Adds the missing names in `scope` to an existing recall. `builder` returns an empty
    transaction of its author. The call is safe to repeat."""
    if not scope:
        return
    details = await api.get(endpoints.RECALL, recall)
    entry = details.recall
    missing = sorted(set(scope) - set(details.scope))
    for start in range(0, len(missing), RECALLED_MAX):
        part = tuple(missing[start : start + RECALLED_MAX])
        transaction = builder()
        transaction.add(RecallOpen(recall, part, entry.outcomes, entry.recall_class, None))
        try:
            await api.commit(transaction)
        except CommitRejected as error:
            # The view may be behind, and so lack names that the recall already has.
            if error.code != "recall.unchanged":
                state = f"recall {recall.hex()} is open, but lacks the goods from {part[0]} on"
                raise CommitRejected(
                    error.code,
                    f"{state}: {error.cause}",
                    f"fix the list and run `medlock supply recall resume {recall.hex()} GOODS`",
                ) from None
