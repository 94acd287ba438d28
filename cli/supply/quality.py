"""The `medlock supply` commands for recalls, quarantines, excursions and suspect packs."""

from functools import partial
from typing import Any, Final, get_args
from urllib.parse import quote

import click

from chain.document import to_document
from cli.arguments import hex_id, require
from cli.options import decrypt_with_wallet, note_option
from cli.output import (
    column_table,
    format_time,
    one_line,
    print_document,
    print_progress,
    table,
    wants_json,
)
from cli.session import Invocation, Session, administrator_command, member_command
from cli.supply.formatting import (
    as_item,
    as_subject,
    as_totals,
    expiry_ms,
    format_amount,
    format_totals,
    ledger_name,
    print_goods,
    scanned_product,
    seal_note,
)
from cli.supply.patients import GAPS, format_gaps
from client import endpoints
from client.errors import ApiError
from client.models.supply import GoodsHolds, HoldKind
from client.supply.recalls import complete_recall, scope_of
from client.supply.scanned import Scanned
from ledger.ids import organization_owner
from ledger.schema.goods import ClaimDecide, EventStrike
from ledger.schema.quality import (
    ExcursionDispose,
    QuarantineLift,
    QuarantinePlace,
    RecallAcknowledge,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
from ledger.schema.supply_fields import (
    RECALLED_MAX,
    Disposal,
    LotFacts,
    QuarantineReason,
    RecallClass,
    SuspectReason,
    Verdict,
)
from ledger.supply.naming import gtin_of
from node.operator.errors import InvalidArgument, NotFound

_COUNT: Final = click.IntRange(0, 10**12)
_PROGRESS: Final = (
    *("organization", "in stock", "dispensed", "dispensings"),
    *("acknowledged", "held", "dispensed", "notified"),
)
"""The table columns for a recall's progress: figures from the ledger, then figures that each member
reported when it acknowledged the recall."""


def _as_goods(text: str) -> Scanned:
    return scanned_product(text, "GOODS")


@click.group()
def recall() -> None:
    """Open, acknowledge and track recalls."""


@recall.command("open")
@click.argument("goods", nargs=-1, required=True, type=_as_goods)
@click.option(
    "--class",
    "recall_class",
    type=click.Choice(get_args(RecallClass)),
    required=True,
    help="The recall's severity. I: use may cause death or serious harm; II: temporary harm; III: "
    "harm is unlikely.",
)
@click.option(
    "--outcomes/--no-outcomes",
    default=None,
    help="Whether to also recall lots made from these goods (default: list them and prompt).",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation if no goods are affected.")
@note_option
@administrator_command
async def open_command(
    session: Session,
    *,
    goods: tuple[Scanned, ...],
    recall_class: RecallClass,
    outcomes: bool | None,
    yes: bool,
    note: str | None,
) -> None:
    """Recall packs, lots or whole products, as their manufacturer or a regulator.

    The recall can include lots made from these goods by any member. If their manufacturer is not a
    member, you can recall the goods that you received from suppliers outside the consortium.
    """
    scope = await scope_of(session.products(), goods)
    outcomes = await _confirm_reach(session, scope, outcomes=outcomes, yes=yes)
    builder = session.api.builder()
    opened = builder.new_id()
    sealed = await seal_note(session, builder, note, everybody=True)
    builder.add(RecallOpen(opened, scope[:RECALLED_MAX], outcomes, recall_class, sealed))
    made = await session.submit(builder, recall=opened, scope=scope) | {"class": recall_class}
    if len(scope) > RECALLED_MAX:
        print_progress(f"if interrupted, run `medlock supply recall resume {opened.hex()} GOODS`")
    await complete_recall(session.api, session.api.builder, opened, scope[RECALLED_MAX:])
    await print_goods(session, made, f"recall {made['recall']}\nopened at height {made['height']}")


@recall.command()
@click.argument("recall", type=hex_id(16))
@click.argument("goods", nargs=-1, type=_as_goods)
@administrator_command
async def resume(session: Session, recall: bytes, goods: tuple[Scanned, ...]) -> None:
    """Add GOODS to a recall, such as those that an interrupted `recall open` left out.

    Lots that are made from recalled goods are covered without this command.
    """
    entry = (await session.api.get(endpoints.RECALL, recall)).recall
    if entry.organization != session.wallet.organization:
        raise InvalidArgument(
            f"only {entry.organization}, which opened the recall, can resume it",
            fix="ask its administrator to run this command",
        )
    scope = await scope_of(session.products(), goods) if goods else ()
    await complete_recall(session.api, session.api.builder, recall, scope)
    print_document({"recall": recall.hex()}, "the recall covers all of these goods")


async def _confirm_reach(
    session: Session, scope: tuple[str, ...], *, outcomes: bool | None, yes: bool
) -> bool:
    """Shows the lots and products that are about to be recalled (`scope`), and returns whether to
    also recall the lots made from them. `outcomes` gives the answer, or is None to ask the user. If
    the recall would affect no goods, asks for confirmation unless `yes` is true."""
    named, derived, truncated = [], dict[str, dict[str, Any]](), False
    for name in scope:
        try:
            found = to_document(await session.api.get(endpoints.OUTCOMES, name))
        except ApiError as error:
            if error.status != 404:
                raise
            raise _unregistered(name) from None
        named.append(found | {"source": "-", "manufacturer": "-"})
        if outcomes is not False:
            derived |= {lot["id"]: lot for lot in found["outcomes"] if lot["id"] not in scope}
            truncated = truncated or found["cut"]
    lots = column_table(
        [*named, *derived.values()],
        goods="id",
        quantity=lambda row: format_totals(row["quantity"]),
        derived_from="source",
        made_by="manufacturer",
    )
    print_progress(lots + ("\nand more" if truncated else ""))
    if derived and outcomes is None:
        outcomes = _ask(
            "Recall the derived lots as well?",
            f"{len(derived)} lots were made from these goods or packed in them",
            "add --outcomes to recall them as well, or --no-outcomes",
            default=True,
        )
    reached = [*named, *(derived.values() if outcomes else ())]
    if not yes and not any(row["quantity"] for row in reached):
        cause = "the recall reaches no goods, only packaging or goods that were never commissioned"
        fix = "check the lot numbers, or add --yes to open the recall anyway"
        if not _ask(f"{cause.capitalize()}. Open it anyway?", cause, fix, default=False):
            raise click.Abort
    return outcomes is not False


def _unregistered(name: str) -> NotFound:
    """Returns the error for goods that the ledger cannot recall, although records may name them."""
    identifier, value = name.split("/")[-2:]
    parameter = {"10": "lot", "21": "serial"}.get(identifier)
    search = f"{parameter}={value}" if parameter else f"gtin={gtin_of(name)}"
    return NotFound(
        f"no recall was opened, because the product of {name} is not registered",
        why="the ledger knows only the products of members, and those from an intake",
        fix=(
            "check the GTIN, and have its manufacturer register it or capture your supplier's file "
            "as an intake. To find the patients in your records without a recall, use the FHIR "
            f"search `Device?{search}&_include=Device:patient`, and repeat it for "
            "Immunization, Observation and the other types that may name the goods"
        ),
    )


def _ask(question: str, cause: str, fix: str, *, default: bool) -> bool:
    if wants_json():
        raise InvalidArgument(f"{cause}, and confirmation is not possible with --json", fix=fix)
    return click.confirm(question, default=default, err=True)


@recall.command()
@click.argument("recall", type=hex_id(16))
@click.option(
    "--held", default="0", help="The amount you have: a number of packs, or '98, 12.5 KGM'."
)
@click.option(
    "--dispensed", default="0", help="The amount you have dispensed, in the same form as --held."
)
@click.option(
    "--resolved", type=_COUNT, default=0, help="Number of patients that you have identified."
)
@click.option(
    "--notified", type=_COUNT, default=0, help="Number of patients that you have notified."
)
@click.option(
    "--incomplete",
    is_flag=True,
    help="Say that some patients may still be unknown, so that the recall keeps waiting for you.",
)
@member_command
def acknowledge(invocation: Invocation, recall: bytes, **report: Any) -> None:
    """Report how much of the recalled goods you still hold, and how much you have dispensed.

    A later report replaces an earlier one.
    """
    totals = as_totals(report["held"], "--held"), as_totals(report["dispensed"], "--dispensed")
    patients = report["resolved"], report["notified"]
    action = RecallAcknowledge(recall, *totals, *patients, incomplete=report["incomplete"])
    made = invocation.run(lambda session: session.submit(action, recall=recall, **report))
    print_document(made, f"recall acknowledged at height {made['height']}")


@recall.command()
@click.argument("recall", type=hex_id(16))
@click.option(
    "--lift", is_flag=True, help="Declare that the recall was a mistake, which unblocks the goods."
)
@administrator_command
async def close(session: Session, *, recall: bytes, lift: bool) -> None:
    """Close a recall, as the organization that opened it or a regulator.

    The goods stay blocked unless you pass --lift.
    """
    made = await session.submit(RecallClose(recall, lift), recall=recall, lifted=lift)
    print_document(made, f"recall {'lifted' if lift else 'closed'} at height {made['height']}")


@recall.command()
@click.argument("recall", type=hex_id(16))
@member_command
async def show(session: Session, recall: bytes) -> None:
    """Show who has the recalled goods, who has answered, and whom the recall waits for."""
    details = await session.api.get(endpoints.RECALL, recall)
    author = organization_owner(details.recall.organization)
    found = to_document(details) | {
        "note": await decrypt_with_wallet(session, author, details.recall.note)
    }
    entry = found["recall"]
    head = (
        f"recall {found['id']}: class {entry['recall_class']}, by {entry['organization']}, "
        f"since {format_time(entry['opened_ms'])}, {_state(entry)}\n"
        f"scope  {', '.join(found['scope'])}\n"
    )
    if found["outcomes"]:
        head += (
            f"and    {', '.join(outcome['id'] for outcome in found['outcomes'])}, made from it\n"
        )
    head += f"note   {one_line(found['note'])}\n"
    rows = [_progress_row(progress) for progress in found["progress"]]
    text = head + table(_PROGRESS, rows, empty="no member has any of the goods")
    if awaited := [row.organization for row in details.progress if row.awaited]:
        text += f"\nwaiting for an answer from {', '.join(awaited)}"
    for share in found["distribution"]:
        if share["place"] == "exported":
            text += f"\nsold outside: {format_amount(share['amount'])}"
    text += format_gaps(GAPS[gap] for gap in details.gaps)
    if found["cut"]:
        text += "\nthe recall is too large to count exactly, so these figures may be wrong"
    await print_goods(session, found, text)


@recall.command("list")
@member_command
async def list_command(session: Session) -> None:
    """List all recalls."""
    pages = [to_document(page) async for page in session.api.pages(endpoints.RECALLS, "after")]
    found = [recall for page in pages for recall in page["items"]]
    gaps = sorted({GAPS[gap] for page in pages for gap in page["gaps"]})
    text = column_table(
        [recall | recall["recall"] for recall in found],
        "no recalls",
        recall="id",
        class_="recall_class",
        organization="organization",
        opened="opened_ms",
        state=_state,
        scope=lambda row: (
            ", ".join(row["scope"]) + " and more" * (row["named"] > len(row["scope"]))
        ),
    )
    await print_goods(session, {"recalls": found, "gaps": gaps}, text + format_gaps(gaps))


def _state(entry: dict[str, Any]) -> str:
    if entry["closed_ms"] is None:
        return "open"
    return "lifted" if entry["lifted"] else "closed"


def _progress_row(progress: dict[str, Any]) -> tuple[object, ...]:
    known = (
        progress["organization"],
        format_totals(progress["held"]),
        format_totals(progress["dispensed"]),
        progress["dispensings"],
    )
    reported = progress["acknowledgment"]
    if reported is None:
        return (*known, "not yet", "-", "-", "-")
    acknowledged = format_time(reported["acknowledged_ms"])
    if reported["incomplete"]:
        acknowledged += " (incomplete)"
    elif progress["awaited"]:
        acknowledged += " (outdated)"
    return (
        *known,
        acknowledged,
        format_totals(reported["held"]),
        format_totals(reported["dispensed"]),
        reported["notified"],
    )


_HOLDS: Final[dict[HoldKind | None, str]] = {
    "quarantine": "a quarantine",
    "disputed": "a dispute over who has the goods",
    "stop": "a stop of the whole lot",
    "reported": "a reported problem, such as damage",
    "bad_input": "a problem with what the goods were made from",
    "recall": "a recall",
    "suspect": "a report that the goods may be falsified",
    "excursion": "a temperature excursion",
    "unbacked": "a receipt of more than was shipped",
    "container": "a hold on a container that the goods are or were in",
    "part": "a hold on some of the packs, lots or contents",
}


@click.group()
def quarantine() -> None:
    """Manage quarantines, which block the use of goods."""


@quarantine.command()
@click.argument("subject", metavar="ITEM_LOT_OR_PRODUCT", type=as_subject)
@click.option(
    "--reason",
    type=click.Choice(get_args(QuarantineReason)),
    required=True,
    help="The reason for the quarantine.",
)
@note_option
@member_command
async def place(
    session: Session, subject: Scanned, reason: QuarantineReason, note: str | None
) -> None:
    """Quarantine an item, or your stock of a lot or product, including goods in transit to you.

    A manufacturer or regulator quarantines a lot or product for all members.
    """
    builder = session.api.builder()
    sealed = await seal_note(session, builder, note)
    builder.add(QuarantinePlace(await ledger_name(session, subject), reason, sealed))
    made = await session.submit(builder, subject=subject.name, reason=reason)
    await print_goods(session, made, f"quarantined {subject.name} at height {made['height']}")


@quarantine.command()
@click.argument("subject", metavar="ITEM_LOT_OR_PRODUCT", type=as_subject)
@click.option(
    "--of",
    "organization",
    help="For regulators: lift only this organization's hold.",
)
@administrator_command
async def lift(session: Session, subject: Scanned, organization: str | None) -> None:
    """Lift one hold, and list those that remain.

    A lift ends the first of these: your quarantine, a dispute (for regulators), a stop of the lot,
    or your reports of a problem, such as damage. A regulator can lift any member's holds.
    """
    placed_by = organization or session.wallet.organization or ""
    await session.api.organization_id(placed_by, former_too=True)
    name = await ledger_name(session, subject)
    read_holds = partial(
        session.api.get, endpoints.GOODS_HOLDS, subject=name, organization=placed_by
    )
    before = await read_holds()
    action = QuarantineLift(name, placed_by)
    made = await session.submit(action, subject=subject.name, organization=placed_by)
    # A view that is behind may not know the hold yet.
    lifted = before.liftable[0] if before.liftable and before.current else None
    text = f"lifted {_HOLDS.get(lifted, 'a hold')} on {subject.name} at height {made['height']}\n"
    try:
        remaining = await read_holds()
    except ApiError as error:  # The command must not fail, because a second lift is not harmless.
        result = made | {"lifted": lifted, "remaining": None}
        text += f"other holds may remain, but the node did not list them: {error.code}"
    else:
        result = made | {"lifted": lifted, "remaining": to_document(remaining)}
        result["current"] = remaining.current
        text += _remaining_text(remaining)
    await print_goods(session, result, text)


def _remaining_text(holds: GoodsHolds) -> str:
    lines = [f"still held by {_HOLDS[kind]}, which another lift ends" for kind in holds.liftable]
    for hold in holds.others:
        author = f" ({hold.organization})" if hold.organization else ""
        lines.append(f"still held by {_HOLDS[hold.kind]}{author}, which this lift cannot end")
    return "\n".join(lines) or "no hold remains"


@click.group()
def excursion() -> None:
    """Decide what happens to goods after a temperature excursion."""


@excursion.command()
@click.argument("item", type=as_item)
@click.argument("disposal", type=click.Choice(get_args(Disposal)))
@note_option
@administrator_command
async def dispose(session: Session, item: Scanned, disposal: Disposal, note: str | None) -> None:
    """Release or destroy goods that were out of their temperature range or unmonitored.

    Only the manufacturer's quality unit (its administrators and auditors) can decide this.
    """
    builder = session.api.builder()
    sealed = await seal_note(session, builder, note)
    builder.add(ExcursionDispose(await ledger_name(session, item), disposal, sealed))
    made = await session.submit(builder, item=item.name, disposal=disposal)
    await print_goods(session, made, f"{item.name}: {disposal}, decided at height {made['height']}")


@click.group()
def suspect() -> None:
    """Report packs that may be falsified."""


@suspect.command()
@click.argument("item", metavar="ITEM_OR_LOT", type=as_subject)
@click.option(
    "--reason",
    type=click.Choice(get_args(SuspectReason)),
    required=True,
    help="The reason for the report.",
)
@note_option
@member_command
async def report(session: Session, item: Scanned, reason: SuspectReason, note: str | None) -> None:
    """Report a suspect pack, whether or not it is on the ledger.

    The pack is blocked at once if you are its manufacturer or a regulator, or if you have it or
    are to receive it. Your own scanner refuses it in any case. Identify goods without serial
    numbers by their lot.
    """
    builder = session.api.builder()
    reported = builder.new_id()
    sealed = await seal_note(session, builder, note)
    builder.add(SuspectReport(reported, await ledger_name(session, item), reason, sealed))
    made = await session.submit(builder, report=reported, item=item.name, reason=reason)
    await print_goods(
        session, made, f"report {made['report']}\nrecorded at height {made['height']}"
    )


@click.group()
def verification() -> None:
    """Ask a manufacturer whether a pack is genuine, or answer such a request."""


@verification.command()
@click.argument("item", metavar="ITEM_OR_LOT", type=as_subject)
@click.option("--lot", help="The lot on the label, if the barcode does not contain it.")
@click.option(
    "--expiry",
    type=expiry_ms,
    metavar="DATE",
    help="The expiry date on the label, if the barcode does not contain it.",
)
@require(
    lambda given: (
        given["lot"] or given["item"].lot or not (given["expiry"] or given["item"].expires_ms)
    ),
    "an expiry date requires a lot",
    "pass --lot as well",
)
@member_command
async def request(session: Session, item: Scanned, lot: str | None, expiry: int | None) -> None:
    """Ask the manufacturer whether a pack is genuine.

    A full barcode includes the lot and expiry date. Identify goods without serial numbers by their
    lot.
    """
    lot, requested = lot or item.lot, session.api.builder().new_id()
    expires_ms = item.expires_ms if expiry is None else expiry
    facts = None if lot is None else LotFacts(quote(lot, safe=""), expires_ms)
    action = VerificationRequest(requested, await ledger_name(session, item), facts)
    made = await session.submit(action, verification=requested, item=item.name, lot=lot)
    await print_goods(
        session, made, f"verification {requested.hex()}\nrequested at height {made['height']}"
    )


@verification.command()
@click.argument("verification", type=hex_id(16))
@click.argument("verdict", type=click.Choice(get_args(Verdict)))
@note_option
@administrator_command
async def respond(
    session: Session, verification: bytes, verdict: Verdict, note: str | None
) -> None:
    """Answer a request to verify that a pack is genuine, as its manufacturer.

    `suspect` and `counterfeit` block the pack; `genuine` unblocks it.
    """
    builder = session.api.builder()
    builder.add(VerificationRespond(verification, verdict, await seal_note(session, builder, note)))
    made = await session.submit(builder, verification=verification, verdict=verdict)
    print_document(made, f"{verdict}, recorded at height {made['height']}")


@verification.command("list")
@member_command
async def verifications_command(session: Session) -> None:
    """List the requests to verify that a pack is genuine, with the manufacturers' verdicts."""
    found = [to_document(request) async for request in session.api.items(endpoints.VERIFICATIONS)]
    text = column_table(
        [request | request["verification"] for request in found],
        "no verifications",
        verification="id",
        item="item",
        requested_by="organization",
        manufacturer="manufacturer",
        requested="requested_ms",
        verdict=lambda row: row["verdict"] or "pending",
    )
    await print_goods(session, {"verifications": found}, text)


@click.command()
@click.argument("decision", type=click.Choice(("uphold", "dismiss")))
@click.argument("member")
@click.argument("claims", nargs=-1, required=True, type=hex_id(32))
@administrator_command
async def claim(session: Session, decision: str, member: str, claims: tuple[bytes, ...]) -> None:
    """Decide MEMBER's claims to goods that another member took in first, as a regulator.

    `medlock supply alerts` lists the claims. Upholding one strikes the other member's intake, so
    that MEMBER has the goods.
    """
    builder = session.api.builder()
    for claim in dict.fromkeys(claims):
        builder.add(ClaimDecide(member, claim, decision == "uphold"))
    made = await session.submit(builder, decision=decision)
    print_document(made, f"decision recorded at height {made['height']}")


@click.command()
@click.argument("event", type=click.IntRange(1, 2**53 - 1))
@administrator_command
async def strike(session: Session, event: int) -> None:
    """Strike another member's EVENT, as a regulator, so that it counts as never sent.

    EVENT is its number, which `medlock supply trace --json` shows. It stays on the chain, and
    recalls still list its patient. A strike cannot be undone.
    """
    made = await session.submit(EventStrike(event), event=event)
    print_document(made, f"event {event} struck at height {made['height']}")
