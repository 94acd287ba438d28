"""`medlock supply locate`, `trace` and `alerts`: query the location, history and state of goods."""

from collections.abc import Awaitable, Iterator
from typing import Any, Final

import click

from chain.codec import Record
from chain.document import to_document
from cli.options import moment
from cli.output import print_document, table
from cli.session import Invocation, Session, member_command
from cli.supply.documents import opened_steps
from cli.supply.formatting import amount_words, ledger_name, revealed, scanned
from client import endpoints
from client.errors import ApiError
from client.supply_text import HOLDS, format_expiry
from node.operator.errors import NotFound

ALERTS: Final = {
    "recall.held": "you have recalled goods",
    "recall.incoming": "recalled goods are in transit to you",
    "recall.outgoing": "recalled goods that you sent are in transit",
    "recall.dispensed": "you dispensed recalled goods: see medlock supply recall patients",
    "recall.unclear": "the recall is too large to check here: check your own stock",
    "shipment.overdue": "the shipment was not received in time",
    "shipment.incomplete": "the shipment was only partly received",
    "lot.expired": "you have stock of this lot, and it has expired",
    "lot.expires_within_30_days": "you have stock of this lot, and it expires within 30 days",
    "lot.expires_within_90_days": "you have stock of this lot, and it expires within 90 days",
    "quarantine": "the goods are in quarantine",
    "excursion": "a temperature excursion is awaiting the manufacturer's decision",
    "excursion.destroy": "the manufacturer has ordered the goods destroyed",
    "suspect": "the goods were reported as suspect",
    "verification": "a member is asking you whether this pack is genuine",
}
"""The description of each kind of alert."""
MILLI: Final = 1_000
THINGS_SHOWN_MAX: Final = 3
"""The number of items printed per attempt. The JSON output has all of them."""
NOT_OPENED: Final = "this wallet cannot decrypt the document, or it was erased"
NOT_THERE: Final = frozenset({"item.unknown", "lot.unknown"})


@click.command()
@click.argument("item_or_lot")
@member_command
def locate(invocation: Invocation, item_or_lot: str) -> None:
    """Show where an item is, or who has a lot or a product.

    For an item, shows its custodian, containers and status.
    """
    found = scanned(item_or_lot, "ITEM_OR_LOT")

    async def act(session: Session) -> dict[str, Any]:
        if found.identifier.is_class:
            return await known(session.api.lot(found.name), found.name)
        name = await ledger_name(session, found)
        return revealed(
            await known(session.api.get(endpoints.ITEM, name), found.name), name, found.name
        )

    result = invocation.run(act)
    print_document(result, _lot_text(result) if found.identifier.is_class else _item_text(result))


@click.command()
@click.argument("item_or_lot")
@click.option(
    "--documents", is_flag=True, help="Include the event documents that the wallet can decrypt."
)
@click.option(
    "--after",
    type=click.IntRange(min=0),
    default=0,
    help="Continue after the event with this number.",
)
@member_command
def trace(invocation: Invocation, item_or_lot: str, documents: bool, after: int) -> None:  # noqa: FBT001 - click's
    """Show the history of an item or a lot.

    Includes handovers, packing, transformations and temperatures. Each step has a transaction ID;
    pass it to `medlock receipt get` for a proof.
    """
    thing = scanned(item_or_lot, "ITEM_OR_LOT")

    async def act(session: Session) -> dict[str, Any]:
        name = await ledger_name(session, thing)
        found = await known(session.api.get(endpoints.TRACE, name, after=after), thing.name)
        if documents:
            await opened_steps(session, found["trace"])
        return revealed(found, name, thing.name)

    result = invocation.run(act)
    print_document(result, "\n".join(_trace_lines(result["trace"], 0, "")))


@click.command()
@click.option(
    "--since", type=click.IntRange(min=0), help="Show rejected attempts starting at this height."
)
@click.option("--of", "organization", help="Show this organization's alerts (default: your own).")
@member_command
def alerts(invocation: Invocation, since: int | None, organization: str | None) -> None:
    """Show your organization's alerts and all members' rejected attempts.

    Alerts cover recalls, overdue shipments, expiry, temperature excursions, suspect goods and open
    verification requests.
    """

    async def act(session: Session) -> dict[str, Any]:
        if organization is not None:
            await session.organization(organization, former_too=True)
        return to_document(await session.api.supply_alerts(since, organization))

    result = invocation.run(act)
    print_document(result, "\n".join(_alert_lines(result)))


async def known(query: Awaitable[Record], name: str) -> dict[str, Any]:
    """Awaits `query`. Raises `NotFound` if `name` is not on the ledger."""
    try:
        return dict(to_document(await query))
    except ApiError as error:
        if error.code not in NOT_THERE:
            raise
        raise NotFound(
            f"{error.code}: {name} is not on the ledger",
            why="its manufacturer has not commissioned it, or this node has not caught up",
            fix="check the identifier, and check the node's height with medlock status",
        ) from None


def _item_text(found: dict[str, Any]) -> str:
    rows = [("item", found["id"])]
    if found["lot"]:
        rows.append(("lot", f"{found['lot']}, {format_expiry(found['expires_ms'])}"))
    if found["shipment"] is None:
        rows.append(("custodian", found["custodian"]))
    else:
        sent = found["shipment"]["shipment"]
        rows.append(
            (
                "in transit",
                f"{sent['sender']} to {sent['receiver']}, due {moment(sent['due_ms'])}",
            )
        )
    rows += [("inside of", each) for each in found["containers"]]
    times = f", partially dispensed {found['uses']} times" if found["uses"] else ""
    rows.append(("status", found["status"] + times))
    rows += [("held", _reason_words(each)) for each in found["reasons"]]
    rows += [("contains", _content_words(each)) for each in found["contents"]]
    rows += [("event", _event_words(each)) for each in found["events"]]
    return "\n".join(f"{name:<10}  {value}" for name, value in rows)


def _reason_words(reason: dict[str, Any]) -> str:
    words = f"{HOLDS[reason['hold']]}: {reason['subject']}"
    if reason["source"]:
        words += f", made from {reason['source']}"
    if reason["reason"]:
        words += f" ({reason['reason']})"
    if reason["organization"]:
        words += f", by {reason['organization']}"
    if reason["since_ms"] is not None:
        words += f", since {moment(reason['since_ms'])}"
    return words + (f", recall {reason['recall']}" if reason["recall"] else "")


def _event_words(each: dict[str, Any]) -> str:
    event = each["event"]
    to = f" to {event['receiver']}" if event["receiver"] else ""
    return f"{moment(event['event_time_ms'])}  {_step_word(event)} by {event['organization']}{to}"


def _step_word(event: dict[str, Any]) -> str:
    words = event["step"] if event["step"] != "other" else event["kind"]
    if event["declares_error"]:
        words += " reversed"
    elif event["error"] is not None:
        words += " (reversed later)"
    return str(words if event["binding"] else f"{words} (recorded only)")


def _lot_text(found: dict[str, Any]) -> str:
    lot = found["lot"]
    head = found["id"]
    if lot is not None:
        head += f": GTIN {lot['gtin']}, {format_expiry(lot['expires_ms'])}"
    if found["holds"]:
        head += "\nblocked: " + ", ".join(HOLDS[each] for each in found["holds"])
    if not found["holders"]:
        return f"{head}\nno member has any of it"
    if lot is not None:
        rows = [_holder_cells(each) for each in found["holders"]]
        return f"{head}\n{table(('who', 'state', 'pieces', 'amount'), rows)}"
    rows = [
        (*_holder_cells(each), format_expiry(each["expires_ms"]), _held_words(each))
        for each in found["holders"]
    ]
    columns = ("who", "state", "pieces", "amount", "expiry", "held")
    return f"{head}, all lots together\n{table(columns, rows)}"


def _holder_cells(each: dict[str, Any]) -> tuple[str, ...]:
    who = f"{each['organization']} to {each['receiver']}" if each["receiver"] else None
    amount = amount_words(each["amount"])
    if each["held"]:
        amount += f", {amount_words(each['held'])} held"
    return who or each["organization"], each["fate"], str(each["pieces"]), amount


def _held_words(each: dict[str, Any]) -> str:
    return ", ".join(each["holds"]) or "-"


def _content_words(each: dict[str, Any]) -> str:
    found = [f"{each['pieces']} pieces"] if each["pieces"] else []
    if each["amount"] is not None:
        found.append(amount_words(each["amount"]))
    return f"{' and '.join(found)} of {each['item_class']}"


def _trace_lines(found: dict[str, Any], number: int, indent: str) -> Iterator[str]:
    """Yields one item's history, with its ingredients before it and its products after it."""
    leg = found["legs"][number]
    yield f"{indent}{leg['thing']}"
    yield from _hanging(found, number, "origin", f"{indent}├ made of", indent)
    for step in leg["steps"]:
        yield from _step_lines(step, indent)
    yield from _hanging(found, number, "outcome", f"{indent}├ went into", indent)
    if leg["cut"]:
        more = found["after"] if number == 0 else None
        yield f"{indent}└ truncated" + ("" if more is None else f"; continue with --after {more}")


def _hanging(
    found: dict[str, Any], number: int, way: str, title: str, indent: str
) -> Iterator[str]:
    for index, leg in enumerate(found["legs"]):
        if index > 0 and (leg["of"], leg["way"]) == (number, way):
            yield title
            yield from _trace_lines(found, index, f"{indent}│   ")


def _step_lines(step: dict[str, Any], indent: str) -> Iterator[str]:
    event = step["event"]
    inside = "" if step["level"] == 0 else f"  [{step['thing']}]"
    yield f"{indent}├ {step['number']:>4}  {_event_words(step)}{_measured(event)}{inside}"
    yield f"{indent}│       receipt {event['transaction']}"
    if "document" in step:
        for line in step["document"]["lines"] if step["document"] else (NOT_OPENED,):
            yield f"{indent}│       {line}"


def _measured(event: dict[str, Any]) -> str:
    if event["min_mc"] is None:
        return ""
    return f", {event['min_mc'] / MILLI:.1f} to {event['max_mc'] / MILLI:.1f} °C"


def _alert_lines(result: dict[str, Any]) -> Iterator[str]:
    since = f"since height {result['from_height']}"
    if result["attempts"]:
        yield f"rejected attempts {since}:"
        rows = [
            (
                each["kind"],
                each["code"],
                each["organization"],
                moment(each["timestamp_ms"]),
                _things_words(each["things"]),
            )
            for each in result["attempts"]
        ]
        yield table(("attempt", "rule", "by", "when", "about"), rows)
    else:
        yield f"no rejected attempts {since}"
    if result["alerts"]:
        yield f"alerts for {result['organization']}:"
        alerts = [
            (
                each["kind"],
                ALERTS[each["kind"]],
                each["subject"],
                moment(each["since_ms"]),
                ", ".join(each["details"]) or "-",
            )
            for each in result["alerts"]
        ]
        yield table(("alert", "what", "about", "when", "details"), alerts)
    else:
        yield f"no alerts for {result['organization']}"
    if result["cut"]:
        yield "the list of alerts is truncated"


def _things_words(things: list[str]) -> str:
    shown = ", ".join(things[:THINGS_SHOWN_MAX]) or "-"
    more = len(things) - THINGS_SHOWN_MAX
    return f"{shown} and {more} more" if more > 0 else shown
