"""`medlock supply recall customers`: finds the outside companies that bought recalled goods."""

from typing import Any

import click

from chain.document import to_document
from cli.arguments import hex_id
from cli.output import column_table, print_document
from cli.session import Session, member_command
from cli.supply.formatting import format_amount
from cli.supply.patients import GAPS, dispensing_pages, format_gaps, former_wallets
from client.capture.outsiders import glns_of
from client.committed_events import read_event
from client.models.recalls import Dispensing
from client.reading import RecordReader

_NOTES = {"refused": "does not add up (verify it)", "lot_unknown": "possibly affected"}


@click.command()
@click.argument("recall", type=hex_id(16))
@member_command
async def customers(session: Session, recall: bytes) -> None:
    """List your sales of recalled goods to companies outside the consortium.

    The customers and orders come from the encrypted EPCIS events that you captured, or a former
    member that you took over.
    """
    wallets, unavailable = await former_wallets(session)
    codes = {"handover"} if unavailable else set()
    sales, rows, chain_id = list[Dispensing](), list[dict[str, Any]](), session.network.chain_id
    for member in (None, *wallets):
        async for page in dispensing_pages(session, recall, "outside", member):
            sales += page.items
            codes.update(page.gaps)
    gaps = [GAPS[code] for code in sorted(codes)]
    readers = {
        name: RecordReader(session.api, wallet, chain_id) for name, wallet in wallets.items()
    }
    own = session.api.reader()
    for sale in sales:
        reader = readers.get(sale.event.organization, own)
        event = await read_event(reader, session.api, chain_id, sale.event)
        rows.append(
            {
                "event": sale.number,
                "glns": None if event is None else glns_of(event.destinations),
                "orders": []
                if event is None
                else [order.id.text for order in event.biz_transactions],
                "lot": sale.lot,
                "pieces": sale.pieces,
                "amount": to_document(sale)["amount"],
                "shipped_ms": sale.event.event_time_ms,
                "cautions": list(sale.cautions),
            }
        )
    text = column_table(
        rows,
        "no sale of the recalled goods outside the consortium was found",
        customer=lambda row: ", ".join(row["glns"] or ["unknown: the document is unreadable"]),
        order="orders",
        lot="lot",
        pieces="pieces",
        amount=lambda row: format_amount(row["amount"]),
        shipped="shipped_ms",
        note=lambda row: "; ".join(_NOTES[caution] for caution in row["cautions"]),
    )
    print_document(
        {"recall": recall.hex(), "customers": rows, "gaps": gaps}, text + format_gaps(gaps)
    )
