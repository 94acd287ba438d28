"""The key prefixes of the tables that only rules version 1 had.

A chain that began with that version keeps their entries, because its state root covers them.
Nothing reads them, and a new table must not overlap any of them.
"""

from typing import Final

from msgspec import Struct

from chain.codec import Codec
from ledger.schema.table import ENTRY_BYTES_MAX

RETIRED_PREFIXES: Final = (
    b"blocked/",
    b"bulk/",
    b"card/",
    b"claim-on/",
    b"claim/",
    b"claimed/",
    b"container/",
    b"contradiction/",
    b"corrected/",
    b"counted/",
    b"debt-party/",
    b"debts/",
    b"delivery-log/",
    b"departure/",
    b"device/",
    b"dispensing/",
    b"drawn/",
    b"emptied/",
    b"excursion/",
    b"export-return/",
    b"export/",
    b"filing/",
    b"filled/",
    b"fillings/",
    b"found/",
    b"history/",
    b"hold-log/",
    b"holding/",
    b"implied/",
    b"indexed/",
    b"inquiry/",
    b"item/",
    b"lifts/",
    b"lineage/",
    b"lot-report/",
    b"lot/",
    b"made-label/",
    b"outcome/",
    b"own-expiry/",
    b"packed-in/",
    b"packed-items/",
    b"part/",
    b"recall-gap/",
    b"recall-overflow/",
    b"recalled-pack/",
    b"recorded-links/",
    b"recorded-output/",
    b"recorded-pack/",
    b"recount/",
    b"registered/",
    b"remark/",
    b"route-log/",
    b"settled/",
    b"shipment-from/",
    b"shipment-loose/",
    b"shipment-to/",
    b"shipment/",
    b"stand-in/",
    b"stocked/",
    b"suppliers/",
    b"suspect-early/",
    b"suspect-hold/",
    b"suspect-watched/",
    b"unconfirmed/",
    b"unmatched/",
    b"unnamed/",
    b"vouched/",
)


class _Card(Struct, array_like=True):
    opening: tuple[int, int, int, int, int, int | None]


RELEASED_CARD: Final = Codec[_Card](_Card, name="card", bytes_max=ENTRY_BYTES_MAX, open_ended=True)
"""The start of a `card/` entry as 0.1.0rc1 writes it. Earlier builds with that version number
differ only in retired tables, and their stock cards give them away."""
