"""`medlock supply locate`, `trace`, `verify` and `alerts`: report on goods."""

import datetime as dt
from collections.abc import Awaitable, Iterator
from typing import Any, Final

import click
from msgspec.structs import replace

from chain.codec import Record
from chain.document import to_document
from cli.output import column_table, format_time, table
from cli.session import Session, member_command
from cli.supply.documents import add_documents, latest_location
from cli.supply.formatting import as_subject, format_amount, ledger_name, print_goods, revealed
from cli.supply.stock import group_text
from client import endpoints
from client.errors import ApiError
from client.models.supply import Finding, NextStep, Verdict
from client.supply.phrases import CHECK_SCANNER, HOLDS, format_amendment, format_expiry
from client.supply.scanned import Scanned, possibly_meant
from node.operator.errors import Exit, NotFound

ALERTS: Final = {
    "recall.held": "you have recalled goods",
    "recall.incoming": "recalled goods are in transit to you",
    "recall.outgoing": "recalled goods that you sent are in transit",
    "recall.dispensed": "you dispensed recalled goods: see medlock supply recall patients",
    "recall.exported": "outside customers have recalled goods: see medlock supply recall customers",
    "shipment.unannounced": "goods arrived, but their sender has not captured the shipping",
    "export.reported": "goods that you sold outside the consortium may be unusable: tell the buyer",
    "export.taken_in": "another member took in goods that you sold outside the consortium",
    "intake.contested": "the first member claims goods that the second took in: ask a regulator",
    "intake.upheld": "a regulator upheld the first member's claim: it must capture its file again",
    "recall.unclear": "the node cannot check all of this recall: check your stock and patients",
    "shipment.overdue": "the shipment was not received in time",
    "shipment.corrected": "a late event changed or held goods that you got or used; check them",
    "shipment.unbacked": "reports do not add up; ask for missing events, and check for copies",
    "shipment.incomplete": "the shipment was only partly received",
    "lot.expired": "you have stock of this lot, and it has expired",
    "lot.expires_within_30_days": "you have stock of this lot, and it expires within 30 days",
    "lot.expires_within_90_days": "you have stock of this lot, and it expires within 90 days",
    "quarantine": "the goods are in quarantine",
    "excursion": "a temperature excursion is awaiting the manufacturer's decision",
    "excursion.destroy": "the manufacturer has ordered the goods destroyed",
    "suspect": "the goods were reported as suspect",
    "suspect.not_held": "an item that you reported has reached you unblocked: report it again",
    "verification": "a member is asking you whether this pack is genuine",
    "stock.low": "your stock of this medicine lasts for less than 7 days",
    "stock.uncertain": "late or missing events may have made this stock wrong: count it again",
    "notice.shortage": "a shortage was announced for a medicine that you use",
    "notice.offer": "a member offers a medicine that you need",
    "notice.need": "a member needs a medicine that you will not use before it expires",
}
MILLI: Final = 1_000
ITEMS_SHOWN_MAX: Final = 3
"""The maximum number of items that `supply alerts` prints per rejected transaction. `--json` lists
them all."""
NOT_OPENED: Final = "this wallet cannot decrypt the document, or it was erased"
UNKNOWN_CODES: Final = frozenset({"item.unknown", "lot.unknown"})


@click.command()
@click.argument("subject", metavar="[ITEM_OR_LOT]", type=as_subject, required=False)
@click.option("--group", help="Show a group of interchangeable products, by its code, instead.")
@member_command
async def locate(session: Session, subject: Scanned | None, group: str | None) -> None:
    """Show where an item is, or who has a lot, a product or a group of interchangeable products.

    For an item, shows its custodian, containers and status. The custodian also sees the last
    location (bizLocation) that it recorded for the item.
    """
    if (subject is None) == (group is None):
        raise click.UsageError("pass either ITEM_OR_LOT or --group")
    if subject is None:
        stock = await session.api.get(endpoints.GROUP_STOCK, str(group))
        await print_goods(session, to_document(stock), group_text(stock))
        return
    if subject.identifier.is_class:
        result = await known(session.api.lot(subject.name), subject.name)
        await print_goods(session, result, _lot_text(result))
        return
    name = await ledger_name(session, subject)
    found = await known(session.api.get(endpoints.ITEM, name), subject.name)
    is_here = found["status"] == "active" and found["custodian"] == session.wallet.organization
    found["location"] = await latest_location(session, name) if is_here else None
    result = revealed(found, name, subject.name)
    await print_goods(session, result, _item_text(result))


@click.command()
@click.argument("subject", metavar="ITEM_OR_LOT", type=as_subject)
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
async def trace(session: Session, *, subject: Scanned, documents: bool, after: int) -> None:
    """Show the history of an item or a lot.

    Includes changes of custody, packing, transformations and temperatures. Each step has a
    transaction ID; pass it to `medlock receipt get` for a proof.
    """
    name = await ledger_name(session, subject)
    found = await known(session.api.get(endpoints.TRACE, name, after=after), subject.name)
    if documents:
        await add_documents(session, found["trace"])
    result = revealed(found, name, subject.name)
    await print_goods(session, result, "\n".join(_trace_lines(result["trace"], 0, "")))


@click.command()
@click.option(
    "--since",
    type=click.IntRange(min=0),
    help="Show rejected attempts and unannounced goods from this height on (default: 30 days ago).",
)
@click.option("--of", "organization", help="Show this organization's alerts (default: your own).")
@member_command
async def alerts(session: Session, since: int | None, organization: str | None) -> None:
    """Show your organization's alerts and all members' rejected supply chain transactions.

    Alerts cover recalls, overdue shipments, expiry, temperature excursions, suspect goods and
    unanswered requests to verify a pack.
    """
    if organization is not None:
        await session.api.organization_id(organization, former_too=True)
    result = to_document(await session.api.supply_alerts(since, organization))
    await print_goods(session, result, "\n".join(_alert_lines(result)))


@click.command()
@click.argument("item", type=as_subject)
@member_command
async def verify(session: Session, item: Scanned) -> int:
    """Check whether a pack, or unserialized goods from a lot, may be dispensed.

    Exits with code 1 if not.
    """
    name = await ledger_name(session, item)
    verdict = await _verdict(session, name, item)
    if name != item.name and [finding.code for finding in verdict.findings] == ["unknown"]:
        verdict = await _with_scanner_hint(session, item, verdict)
    result = revealed(to_document(verdict), name, item.name)
    lines = [f"{result['item']} {'may' if result['dispensable'] else 'must NOT'} be dispensed"]
    lines += [f"  {finding['message']} ({finding['code']})" for finding in result["findings"]]
    if verdict.amendment is not None and verdict.expires_ms is not None:
        lines.append(f"  {format_amendment(verdict.amendment, verdict.expires_ms)}")
    lines += [f"  {_vouched(voucher)}" for voucher in result["vouched_by"]]
    if not result["dispensable"]:
        lines.append(f"  next: {result['next_step']['message']}")
    elif result["not_compared"]:
        missing = " and ".join(result["not_compared"])
        lines.append(f"  not compared with the label: {missing}; scan the full barcode to compare")
    if result["dispensable"] and result["unmeasured"]:
        lines.append("  the goods have a temperature range, but no temperature reading is recorded")
    if result["partly_held"]:
        lines.append("  some of this lot is on hold here; check that these goods are not among it")
    await print_goods(session, result, "\n".join(lines))
    return Exit.OK if result["dispensable"] else Exit.CHECK_FAILED


async def _verdict(session: Session, name: str, label: Scanned) -> Verdict:
    return await session.api.get(
        endpoints.VERDICT, code=name, lot=label.lot, expires_ms=label.expires_ms
    )


async def _with_scanner_hint(session: Session, label: Scanned, unknown: Verdict) -> Verdict:
    """The node sees only the hash of a hidden serial number, so it cannot tell whether that has run
    into the next field of the barcode."""
    for meant in possibly_meant(label, dt.datetime.now(dt.UTC).year):
        verdict = await _verdict(session, await ledger_name(session, meant), meant)
        differs = any(finding.code.endswith("_differs") for finding in verdict.findings)
        if verdict.id is not None and not differs:
            message = (
                f"the ledger does not know this pack, but {meant.name}: a separator is missing "
                "after the serial number: check the scanner's settings"
            )
            hint = Finding("unknown", message, scanner="separator")
            step = NextStep("check_scanner", CHECK_SCANNER)
            return replace(unknown, findings=(hint,), next_step=step)
    return unknown


async def known(query: Awaitable[Record], name: str) -> dict[str, Any]:
    """Awaits the API request `query` about the item or lot `name`, and returns its result as JSON.
    Raises `NotFound` if that item or lot is not on the ledger."""
    try:
        return dict(to_document(await query))
    except ApiError as error:
        if error.code not in UNKNOWN_CODES:
            raise
        raise NotFound(
            f"{error.code}: {name} is not on the ledger",
            why="the manufacturer has not commissioned the goods, or this node has not caught up",
            fix="check the identifier, and check the node's height with medlock status",
            origin=error,
        ) from None


def _vouched(member: str) -> str:
    return (
        f"vouched for by {member}, which took it in from outside; not verified by its manufacturer"
    )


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
                f"{sent['sender']} to {sent['receiver']}, due {format_time(sent['due_ms'])}",
            )
        )
    if found["location"]:
        rows.append(("location", found["location"]))
    if found["vouched_by"]:
        rows.append(("origin", _vouched(found["vouched_by"])))
    rows += [("inside", container) for container in found["containers"]]
    times = f", partially dispensed {found['uses']} times" if found["uses"] else ""
    rows.append(("status", found["status"] + times))
    rows += [("blocked", _format_reason(reason)) for reason in found["reasons"]]
    rows += [("contains", _format_content(content)) for content in found["contents"]]
    rows += [("event", _format_event(event)) for event in found["events"]]
    return "\n".join(f"{name:<10}  {value}" for name, value in rows)


def _format_reason(reason: dict[str, Any]) -> str:
    text = f"{HOLDS[reason['hold']]}: {reason['subject']}"
    if reason["source"]:
        text += f", made from {reason['source']}"
    if reason["reason"]:
        text += f" ({reason['reason']})"
    if reason["organization"]:
        text += f", by {reason['organization']}"
    if reason["since_ms"] is not None:
        text += f", since {format_time(reason['since_ms'])}"
    return text + (f", recall {reason['recall']}" if reason["recall"] else "")


def _format_event(listed: dict[str, Any]) -> str:
    event = listed["event"]
    to = f" to {event['receiver']}" if event["receiver"] else ""
    when = format_time(event["event_time_ms"])
    by = "from outside, vouched for by" if event["vouched"] else "by"
    return f"{when}  {_format_step(event)} {by} {event['organization']}{to}"


def _format_step(event: dict[str, Any]) -> str:
    text = event["step"] if event["step"] != "other" else event["kind"]
    if event["declares_error"]:
        text += " reversed"
    elif event["error"] is not None:
        text += " (reversed later)"
    return str(text if event["binding"] else f"{text} (recorded only)")


def _lot_text(found: dict[str, Any]) -> str:
    lot = found["lot"]
    head = found["id"]
    if lot is not None:
        head += f": GTIN {lot['gtin']}, {format_expiry(lot['expires_ms'])}"
    if found["holds"]:
        head += "\nblocked: " + ", ".join(HOLDS[hold] for hold in found["holds"])
    head += "".join(f"\nsome of it is {_vouched(voucher)}" for voucher in found["vouched_by"])
    if lot is not None and lot["packaging"] and not found["holders"]:
        return f"{head}\nthis lot is packaging, which does not count as stock"
    if not found["holders"]:
        return f"{head}\nno member has any stock"
    if lot is not None:
        rows = [_holder_cells(holder) for holder in found["holders"]]
        return f"{head}\n{table(('who', 'state', 'pieces', 'amount'), rows)}"
    rows = [
        (*_holder_cells(holder), format_expiry(holder["expires_ms"]), _format_holds(holder))
        for holder in found["holders"]
    ]
    columns = ("who", "state", "pieces", "amount", "expiry", "held")
    return f"{head}, all lots together\n{table(columns, rows)}"


def _holder_cells(holder: dict[str, Any]) -> tuple[str, ...]:
    who = f"{holder['organization']} to {holder['receiver']}" if holder["receiver"] else None
    amount = format_amount(holder["amount"])
    if holder["held"]:
        amount += f", {format_amount(holder['held'])} held"
    if holder["unverified"]:
        amount += f", {format_amount(holder['unverified'])} unverified"
    return who or holder["organization"], holder["outcome"], str(holder["pieces"]), amount


def _format_holds(holder: dict[str, Any]) -> str:
    return ", ".join(holder["holds"]) or "-"


def _format_content(content: dict[str, Any]) -> str:
    found = [f"{content['pieces']} pieces"] if content["pieces"] else []
    if content["amount"] is not None:
        found.append(format_amount(content["amount"]))
    return f"{' and '.join(found)} of {content['item_class']}"


def _trace_lines(found: dict[str, Any], number: int, indent: str) -> Iterator[str]:
    """Yields text lines for one item or lot: what it was made of, its own history, and the goods
    made from it. `found` is a trace in JSON, and `number` is the item's or lot's index in it."""
    leg = found["legs"][number]
    yield f"{indent}{leg['subject']}"
    yield from _branch_lines(found, number, "origin", f"{indent}├ made of", indent)
    for step in leg["steps"]:
        yield from _step_lines(step, indent)
    yield from _branch_lines(found, number, "outcome", f"{indent}├ went into", indent)
    if leg["cut"]:
        more = found["after"] if number == 0 else None
        yield f"{indent}└ truncated" + ("" if more is None else f"; continue with --after {more}")


def _branch_lines(
    found: dict[str, Any], number: int, way: str, title: str, indent: str
) -> Iterator[str]:
    for index, leg in enumerate(found["legs"]):
        if index > 0 and (leg["of"], leg["way"]) == (number, way):
            yield title
            yield from _trace_lines(found, index, f"{indent}│   ")


def _step_lines(step: dict[str, Any], indent: str) -> Iterator[str]:
    event = step["event"]
    inside = "" if step["level"] == 0 else f"  [{step['subject']}]"
    yield f"{indent}├ {step['number']:>4}  {_format_event(step)}{_measured(event)}{inside}"
    yield f"{indent}│       receipt {event['transaction']}"
    if step["findings"]:
        yield f"{indent}│       does not add up: {', '.join(step['findings'])}"
    if "document" in step:
        document_lines = step["document"]["lines"] if step["document"] else (NOT_OPENED,)
        for line in document_lines:
            yield f"{indent}│       {line}"


def _measured(event: dict[str, Any]) -> str:
    if event["min_mc"] is None:
        return ""
    return f", {event['min_mc'] / MILLI:.1f} to {event['max_mc'] / MILLI:.1f} °C"


def _alert_lines(result: dict[str, Any]) -> Iterator[str]:
    attempts = f"rejected attempts since height {result['from_height']}"
    if result["attempts"]:
        yield f"{attempts}:"
    yield column_table(
        result["attempts"],
        f"no {attempts}",
        attempt="kind",
        rule="code",
        by="organization",
        when="timestamp_ms",
        about=lambda row: _format_items(row["things"]),
    )
    if result["alerts"]:
        yield f"alerts for {result['organization']}:"
    yield column_table(
        result["alerts"],
        f"no alerts for {result['organization']}",
        alert="kind",
        what=lambda row: ALERTS[row["kind"]],
        about="subject",
        when="since_ms",
        details="details",
    )
    if result["truncated"]:
        yield (
            "earlier attempts and unannounced goods are not shown, because there are too many "
            "rejections; pass a lower height as --since"
        )


def _format_items(items: list[str]) -> str:
    shown = ", ".join(items[:ITEMS_SHOWN_MAX]) or "-"
    more = len(items) - ITEMS_SHOWN_MAX
    return f"{shown} and {more} more" if more > 0 else shown
