"""`medlock supply stock`, `count` and `notice`: days of supply, stock counts, needs and offers."""

import datetime as dt
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, get_args

import click
import msgspec

from chain.document import to_document
from chain.types import DAY_MS
from cli.error_mapping import rejection_error
from cli.output import (
    column_table,
    format_time,
    print_content,
    print_document,
    print_progress,
    table,
    wants_json,
)
from cli.session import Session, member_command
from cli.supply.capture import capture_file, default_options
from cli.supply.formatting import NOT_CURRENT, as_class, as_totals, print_goods, print_named
from client import endpoints
from client.models.stock import GroupStock, Notice, StockRow
from client.models.supply import Holder, LotHolders
from client.supply.stock_table import (
    CSV_ENCODING,
    FIGURES,
    TITLES,
    figures_of,
    number_text,
    stock_lines,
    to_csv,
)
from ledger.schema.stock import NOTICE_DAYS_MAX, NOTICE_TEXT_MAX, NoticeKind, NoticePost
from ledger.supply.amounts import amount_of, millionths
from node.operator.errors import InvalidArgument
from supply.view.facts import ONE

_LOTS: Final = ("lot", "name", "unit", "expires", "in hand", "usable", "will expire unused")


def _expiry(expires_ms: int | None) -> str:
    """Formats an expiry as on the label: the last good day, unless it has a time of day."""
    if expires_ms is None or expires_ms % DAY_MS:
        return format_time(expires_ms)
    return format_time(expires_ms - DAY_MS).partition("T")[0]


def _lot_lines(rows: Sequence[StockRow]) -> Iterator[tuple[str, ...]]:
    for row in rows:
        name, unit, *_ = figures_of(row)
        for lot in row.lots:
            figures = map(number_text, (lot.in_hand, lot.usable, round(lot.will_expire, 1)))
            yield lot.id, name, unit, _expiry(lot.expires_ms), *figures


@click.command()
@click.option(
    "--expiring",
    type=click.IntRange(0, 36_500),
    metavar="DAYS",
    help="List the lots that expire within this many days instead.",
)
@click.option(
    "--lot", metavar="TEXT", help="List the lots whose number contains this text instead."
)
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV for a spreadsheet.")
@member_command
async def stock(session: Session, *, expiring: int | None, lot: str | None, as_csv: bool) -> None:
    """Show your stock by product and by group of interchangeable products, scarcest first.

    Daily use is averaged over the last 28 days, skipping days without usable stock. Days of supply
    assume that lots are used in order of expiry, and are empty if there was no use.
    """
    found = await session.api.get(endpoints.STOCK, expiring=expiring, lot=lot)
    titles, rows = TITLES, stock_lines(found.rows)
    if expiring is not None or lot:
        titles, rows = _LOTS, list(_lot_lines(found.rows))
    if not as_csv or wants_json():
        print_document(to_document(found), table(titles, rows, empty="no such stock"))
    elif sys.stdout.isatty():
        print_document(to_document(found), to_csv([titles, *rows]).rstrip("\n"))
    else:
        print_content(to_csv([titles, *rows]).encode(CSV_ENCODING))
    if not (found.current or wants_json()):
        print_progress(NOT_CURRENT)  # Standard output may be CSV.


def group_text(found: GroupStock) -> str:
    """Formats the API response `found` as text: each member's stock of a group of interchangeable
    products, then the needs, offers and shortages that members have posted for them."""
    rows = [
        (row.organization, row.id, *figures_of(row)) for row in found.rows if row.id != row.group
    ]
    holders = table(("who", "product", *FIGURES), rows, empty="no member has any stock")
    return f"{holders}\n{_notices_text(found.notices)}"


def _quantity(text: str) -> tuple[int, str]:
    """Parses a quantity into (millionths, unit of measure): "12.5 KGM" gives (12500000, "KGM"). The
    unit is "" for a count of items, such as "93"."""
    totals = as_totals(text, "QUANTITY")
    if len(totals) > 1:
        raise InvalidArgument("invalid QUANTITY: it has several units", fix="pass one quantity")
    return (millionths(totals[0]), totals[0].unit) if totals else (0, "")


@click.command()
@click.argument("lot", type=as_class)
@click.argument("quantity", type=_quantity)
@member_command
async def count(session: Session, lot: str, quantity: tuple[int, str]) -> None:
    """Correct your stock of a lot to the QUANTITY that you counted, such as 93 or '12.5 KGM'.

    Count all that you have of the lot, including packed and blocked goods. If you count less than
    the ledger shows, the difference is written off. If you count more, the surplus first undoes
    earlier counts' losses. The rest is unverified: you can use it, but not ship it. A count never
    receives a delivery, so record any receipt first.
    """
    (counted, unit), options = quantity, await default_options(session)
    before = await session.api.lot(lot)
    if before.lot is None:
        raise InvalidArgument(f"cannot count {lot}: it is not a lot", fix="name the lot")
    if counted and unit != (before.lot.unit or ""):
        raise InvalidArgument(f"invalid QUANTITY: {lot} is counted in {before.lot.unit or 'packs'}")
    goods: dict[str, Any] = {"epcClass": f"https://id.gs1.org/{before.id}"}
    if counted:
        goods["quantity"] = counted / ONE
        if unit:
            goods["uom"] = unit
    # Block time can be ahead of this machine's clock, and a count must follow earlier events.
    counted_at = dt.datetime.fromtimestamp(await session.signing_ms() / 1_000, dt.UTC)
    event = {
        "@context": ["https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"],
        "type": "ObjectEvent",
        "eventTime": counted_at.isoformat(timespec="milliseconds"),
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE" if counted else "DELETE",
        "bizStep": "stock_taking",
        "disposition": "completeness_verified",
        "quantityList": [goods],
    }
    member = session.wallet.organization
    on_the_way = _on_the_way(before, member) / ONE
    done = await capture_file(session, msgspec.json.encode(event), replace(options, final=True))
    result = {"lot": lot, "on_the_way": on_the_way, **done}
    if options.binding:
        after = await session.api.lot(lot)
        in_hand = _in_hand(after, member) / ONE
        difference = (_in_hand(after, member) - _in_hand(before, member)) / ONE
        result |= {"in_hand": in_hand, "current": after.current}
        text = f"{_change_text(difference)} at height {done['height']}"
        text += f"; the stock is {number_text(in_hand)}"
    else:
        difference = (counted - _in_hand(before, member)) / ONE
        text = (
            f"only recorded a difference of {number_text(abs(difference))} (gateway.epcis_policy)"
        )
        text += f" at height {done['height']}"
    if on_the_way:
        text += (
            f"\n{number_text(on_the_way)} are on the way to you. If you have counted these, record "
            "their receipt first, and then count again."
        )
    print_named(result | {"difference": difference}, f"{lot}: {text}", dict(before.product_names))


def _change_text(difference: float) -> str:
    if difference < 0:
        return f"wrote off {number_text(-difference)}"
    return f"added {number_text(difference)}" if difference else "changed nothing"


def _in_hand(found: LotHolders, member: str | None) -> int:
    in_hand = [holder for holder in found.holders if holder.outcome == "in hand"]
    return _total(found, [holder for holder in in_hand if holder.organization == member])


def _on_the_way(found: LotHolders, member: str | None) -> int:
    return _total(found, [holder for holder in found.holders if holder.receiver == member])


def _total(found: LotHolders, holders: Sequence[Holder]) -> int:
    """Adds up some of a lot's holders, in millionths of the lot's unit."""
    packs = 0 if found.lot and found.lot.unit else sum(holder.pieces for holder in holders)
    return packs * ONE + sum(millionths(holder.amount) for holder in holders if holder.amount)


@click.group()
def notice() -> None:
    """Post and list needs, offers and shortages."""


@notice.command()
@click.argument("kind", type=click.Choice(get_args(NoticeKind)))
@click.argument("goods", metavar="LOT_OR_PRODUCT", type=as_class)
@click.argument("quantity", type=_quantity, default="0")
@click.option(
    "--days",
    type=click.IntRange(0, NOTICE_DAYS_MAX),
    default=14,
    show_default=True,
    help="How long the notice lasts. 0 ends it.",
)
@click.option(
    "--text", default="", help=f"A contact or a cause, in up to {NOTICE_TEXT_MAX} characters."
)
@member_command
async def post(
    session: Session,
    *,
    kind: NoticeKind,
    goods: str,
    quantity: tuple[int, str],
    days: int,
    text: str,
) -> None:
    """Tell all members that you need or offer goods, or that they are in short supply.

    The notice replaces your previous one of this kind for these goods. Only the manufacturer or a
    regulator can post a shortage, which needs no QUANTITY.
    """
    group = await session.api.get(endpoints.GROUP_STOCK, goods)
    amount, unit = quantity
    is_offer = kind == "offer" and days > 0 and amount > 0
    if is_offer and group.current and not _has_usable(group, session, goods, unit):
        raise rejection_error("notice.nothing_usable", "subject")
    # The node's clock decides whether the notice is too long.
    until_ms = group.at_ms + days * DAY_MS if days else None
    action = NoticePost(kind, goods, amount_of(amount, unit), until_ms, text)
    made = await session.submit(action, kind=kind, subject=goods, until_ms=until_ms)
    outcome = f"{'posted' if days else 'ended'} at height {made['height']}"
    await print_goods(session, made, f"{kind} of {goods} {outcome}")


def _has_usable(group: GroupStock, session: Session, goods: str, unit: str) -> bool:
    """Returns whether the wallet's organization can use any of a lot or product in `unit`."""
    for row in group.rows:
        if (row.organization, row.unit) != (session.wallet.organization, unit):
            continue
        if any(lot.usable and goods in {lot.id, row.id} for lot in row.lots):
            return True
    return False


@notice.command("list")
@member_command
async def list_notices(session: Session) -> None:
    """List all members' needs, offers and shortages."""
    found = [notice async for notice in session.api.items(endpoints.NOTICES)]
    print_document({"notices": [to_document(notice) for notice in found]}, _notices_text(found))


def _notices_text(notices: Sequence[Notice]) -> str:
    return column_table(
        map(to_document, notices),
        "no notices",
        notice="kind",
        by="organization",
        goods="subject",
        name="name",
        quantity=lambda row: f"{number_text(row['quantity'])} {row['unit']}".strip(),
        until="until_ms",
        text="text",
    )
