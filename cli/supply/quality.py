"""The `medlock supply` commands for recalls, quarantines, excursions and suspect packs."""

import os
from pathlib import Path
from typing import Any, Final, get_args

import click
from msgspec.structs import replace

from chain.document import to_document
from cli.arguments import identifier
from cli.options import moment, note_option, one_line, read_note
from cli.output import print_document, print_progress, table, wants_json
from cli.session import Invocation, Session, administrator_command, member_command
from cli.supply.formatting import (
    as_class,
    as_item,
    as_pack,
    as_subject,
    as_totals,
    expiry_ms,
    ledger_name,
    opened_words,
    sealed_words,
    totals_words,
)
from client import endpoints
from client.errors import ApiError
from ledger.ids import RANDOM_BYTES
from ledger.schema.quality import (
    ExcursionDispose,
    QuarantinePlace,
    QuarantineRelease,
    RecallAcknowledge,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
from ledger.schema.supply_fields import (
    Disposal,
    LotFacts,
    QuarantineReason,
    RecallClass,
    SuspectReason,
    Verdict,
)
from node.operator.errors import InvalidArgument

ID_BYTES: Final = 16
_COUNT: Final = click.IntRange(0, 10**12)
_PROGRESS: Final = (
    *("organization", "holds", "dispensed", "times given"),
    *("acknowledged", "held", "dispensed", "notified"),
)
"""The columns of a recall's progress: first the ledger's counts, then the organization's report."""


@click.group()
def recall() -> None:
    """Open, acknowledge and track recalls."""


@recall.command("open")
@click.argument("scope", nargs=-1, required=True, metavar="LOT_OR_PRODUCT…")
@click.option(
    "--class",
    "recall_class",
    type=click.Choice(get_args(RecallClass)),
    required=True,
    help="I: use may cause death or serious harm; II: temporary harm; III: harm is unlikely.",
)
@click.option(
    "--outcomes/--no-outcomes",
    default=None,
    help="Whether to also recall lots made from these goods (default: list them and prompt).",
)
@note_option
@administrator_command
def open_command(
    invocation: Invocation,
    scope: tuple[str, ...],
    recall_class: RecallClass,
    outcomes: bool | None,  # noqa: FBT001 - click's
    note_file: Path | None,
) -> None:
    """Recall lots or whole products, as their manufacturer or a regulator.

    The recall can include lots made from these goods by any member.
    """
    wanted = tuple(sorted({as_class(each) for each in scope}))
    words = read_note(note_file)
    if outcomes is None:
        outcomes = _ask_for_outcomes(*invocation.run(lambda session: _made_from(session, wanted)))

    async def act(session: Session) -> dict[str, Any]:
        opened = os.urandom(RANDOM_BYTES)
        made = {"recall": opened.hex(), "class": recall_class, "scope": list(wanted)}
        builder = session.builder()
        note = await sealed_words(session, builder, words, everybody=True)
        action = RecallOpen(opened, wanted, outcomes, recall_class, note)
        builder.add(action)
        done = await session.enact(builder, made)
        # A transaction covers a limited number of lots; repeating the action covers the rest.
        while (await session.api.get(endpoints.RECALL, opened)).recall.ahead is not None:
            builder = session.builder()
            builder.add(replace(action, note=None))
            await session.enact(builder, made)
        return done

    made = invocation.run(act)
    print_document(made, f"recall {made['recall']}\nin force from height {made['height']} on")


async def _made_from(session: Session, scope: tuple[str, ...]) -> tuple[list[dict[str, Any]], bool]:
    """Returns the distinct lots made from the goods in `scope`, and whether there are more."""
    found: dict[str, dict[str, Any]] = {}
    cut = False
    for each in scope:
        try:
            told = to_document(await session.api.get(endpoints.OUTCOMES, each))
        except ApiError as error:
            if error.status != 404:
                raise
            continue  # the product is not registered, which the ledger will report
        found.update({outcome["id"]: outcome for outcome in told["outcomes"]})
        cut = cut or told["cut"]
    return [each for name, each in found.items() if name not in scope], cut


def _ask_for_outcomes(found: list[dict[str, Any]], cut: bool) -> bool:  # noqa: FBT001 - a pair
    """Asks the user whether the recall should include the derived lots in `found`."""
    if not found:
        return True
    if wants_json():
        raise InvalidArgument(
            f"{len(found)} lots were made from these goods, and --json cannot prompt about them",
            fix="add --outcomes to recall them as well, or --no-outcomes",
        )
    rows = [(each["id"], each["manufacturer"] or "-", each["source"]) for each in found]
    print_progress(
        table(("lot", "manufacturer", "made from"), rows) + ("\nand more" if cut else "")
    )
    return click.confirm("Recall these lots as well?", default=True, err=True)


@recall.command()
@click.argument("recall_id", metavar="RECALL")
@click.option(
    "--held", default="0", help="The amount you have: a number of packs, or '98, 12.5 KGM'."
)
@click.option("--dispensed", default="0", help="The amount you have dispensed, in the same form.")
@click.option(
    "--resolved", type=_COUNT, default=0, help="Number of patients that you have identified."
)
@click.option(
    "--notified", type=_COUNT, default=0, help="Number of patients that you have notified."
)
@member_command
def acknowledge(
    *,
    invocation: Invocation,
    recall_id: str,
    held: str,
    dispensed: str,
    resolved: int,
    notified: int,
) -> None:
    """Report how much of the recalled goods you have and have dispensed.

    A later report replaces an earlier one.
    """
    wanted = identifier(recall_id, ID_BYTES, "RECALL")
    totals = as_totals(held, "--held"), as_totals(dispensed, "--dispensed")
    made = invocation.enact(
        RecallAcknowledge(wanted, *totals, resolved, notified),
        {
            "recall": recall_id,
            "held": held,
            "dispensed": dispensed,
            "resolved": resolved,
            "notified": notified,
        },
    )
    print_document(made, f"acknowledged at height {made['height']}")


@recall.command()
@click.argument("recall_id", metavar="RECALL")
@click.option(
    "--lift", is_flag=True, help="Declare that the recall was a mistake, which unblocks the goods."
)
@administrator_command
def close(invocation: Invocation, recall_id: str, lift: bool) -> None:  # noqa: FBT001 - click's
    """Close a recall, as the organization that opened it or a regulator.

    The goods stay blocked unless you pass --lift.
    """
    wanted = identifier(recall_id, ID_BYTES, "RECALL")
    made = invocation.enact(RecallClose(wanted, lift), {"recall": recall_id, "lifted": lift})
    print_document(made, f"{'lifted' if lift else 'closed'} at height {made['height']}")


@recall.command()
@click.argument("recall_id", metavar="RECALL")
@member_command
def show(invocation: Invocation, recall_id: str) -> None:
    """Show who has the recalled goods and who has acknowledged the recall."""
    wanted = identifier(recall_id, ID_BYTES, "RECALL")

    async def act(session: Session) -> dict[str, Any]:
        found = to_document(await session.api.get(endpoints.RECALL, wanted))
        return found | {"words": await opened_words(session, found["recall"])}

    found = invocation.run(act)
    entry = found["recall"]
    head = (
        f"recall {found['id']}: class {entry['recall_class']}, by {entry['organization']}, "
        f"since {moment(entry['opened_ms'])}, {_state(entry)}\n"
        f"scope  {', '.join(entry['scope'])}\n"
    )
    if found["outcomes"]:
        head += f"and    {', '.join(each['id'] for each in found['outcomes'])}, made from it\n"
    head += f"note   {one_line(found['words'])}\n"
    rows = [_progress_row(each) for each in found["progress"]]
    text = head + table(_PROGRESS, rows, none="no member has any of the goods")
    if found["cut"]:
        text += "\nthe recall covers too many lots to count them all, so these figures are too low"
    print_document(found, text)


@recall.command("list")
@member_command
def list_command(invocation: Invocation) -> None:
    """List all recalls."""

    async def act(session: Session) -> list[dict[str, Any]]:
        return [to_document(each) async for each in session.api.items(endpoints.RECALLS)]

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["recall"]["recall_class"],
            each["recall"]["organization"],
            moment(each["recall"]["opened_ms"]),
            _state(each["recall"]),
            ", ".join(each["recall"]["scope"]),
        )
        for each in found
    ]
    titles = ("recall", "class", "organization", "opened", "state", "scope")
    print_document({"recalls": found}, table(titles, rows, none="no recalls"))


def _state(entry: dict[str, Any]) -> str:
    if entry["closed_ms"] is None:
        return "open"
    return "lifted" if entry["lifted"] else "closed"


def _progress_row(each: dict[str, Any]) -> tuple[object, ...]:
    known = (
        each["organization"],
        totals_words(each["held"]),
        totals_words(each["dispensed"]),
        each["dispensings"],
    )
    said = each["acknowledgement"]
    if said is None:
        return (*known, "not yet", "-", "-", "-")
    return (
        *known,
        moment(said["acknowledged_ms"]),
        totals_words(said["held"]),
        totals_words(said["dispensed"]),
        said["notified"],
    )


@click.group()
def quarantine() -> None:
    """Place goods in quarantine and release them."""


@quarantine.command()
@click.argument("subject", metavar="ITEM_LOT_OR_PRODUCT")
@click.option(
    "--reason",
    type=click.Choice(get_args(QuarantineReason)),
    required=True,
    help="The reason for the quarantine.",
)
@note_option
@member_command
def place(
    invocation: Invocation, subject: str, reason: QuarantineReason, note_file: Path | None
) -> None:
    """Quarantine an item in your custody.

    Manufacturers and regulators can also quarantine a lot or a product.
    """
    wanted, words = as_subject(subject), read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        note = await sealed_words(session, builder, words)
        builder.add(QuarantinePlace(await ledger_name(session, wanted), reason, note))
        return await session.enact(builder, {"subject": wanted.name, "reason": reason})

    made = invocation.run(act)
    print_document(made, f"{made['subject']} is in quarantine from height {made['height']} on")


@quarantine.command()
@click.argument("subject", metavar="ITEM_LOT_OR_PRODUCT")
@click.option(
    "--of",
    "organization",
    help="For regulators: the organization that placed the quarantine (default: your own).",
)
@administrator_command
def release(invocation: Invocation, subject: str, organization: str | None) -> None:
    """Release goods from a quarantine that you placed, or from any as a regulator."""
    wanted = as_subject(subject)

    async def act(session: Session) -> dict[str, Any]:
        placed_by = organization or session.wallet.organization or ""
        await session.organization(placed_by, former_too=True)
        builder = session.builder()
        builder.add(QuarantineRelease(await ledger_name(session, wanted), placed_by))
        return await session.enact(builder, {"subject": wanted.name, "organization": placed_by})

    made = invocation.run(act)
    print_document(
        made, f"{made['subject']} is released from quarantine at height {made['height']}"
    )


@click.group()
def excursion() -> None:
    """Decide what happens to goods after a temperature excursion."""


@excursion.command()
@click.argument("item")
@click.argument("disposal", type=click.Choice(get_args(Disposal)))
@note_option
@administrator_command
def dispose(invocation: Invocation, item: str, disposal: Disposal, note_file: Path | None) -> None:
    """Release or destroy goods that were out of their temperature range or unmonitored.

    Only the manufacturer's quality unit can decide this.
    """
    wanted, words = as_item(item), read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        note = await sealed_words(session, builder, words)
        builder.add(ExcursionDispose(await ledger_name(session, wanted), disposal, note))
        return await session.enact(builder, {"item": wanted.name, "disposal": disposal})

    made = invocation.run(act)
    print_document(made, f"{made['item']}: {disposal}, decided at height {made['height']}")


@click.group()
def suspect() -> None:
    """Report packs that may be falsified."""


@suspect.command()
@click.argument("item", metavar="ITEM_OR_LOT")
@click.option(
    "--reason",
    type=click.Choice(get_args(SuspectReason)),
    required=True,
    help="The reason for the report.",
)
@note_option
@member_command
def report(
    invocation: Invocation, item: str, reason: SuspectReason, note_file: Path | None
) -> None:
    """Report a suspect pack, whether or not it is on the ledger.

    The pack is blocked if you are its custodian or manufacturer. Identify goods without serial
    numbers by their lot.
    """
    wanted, words = as_subject(item), read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        builder, reported = session.builder(), os.urandom(RANDOM_BYTES)
        note = await sealed_words(session, builder, words)
        builder.add(SuspectReport(reported, await ledger_name(session, wanted), reason, note))
        made = {"report": reported.hex(), "item": wanted.name, "reason": reason}
        return await session.enact(builder, made)

    made = invocation.run(act)
    print_document(made, f"report {made['report']}\nstands at height {made['height']}")


@click.group()
def verification() -> None:
    """Ask a manufacturer whether a pack is genuine, or respond."""


@verification.command()
@click.argument("item", metavar="ITEM_OR_LOT")
@click.option("--lot", help="The lot on the label, if the barcode does not contain it.")
@click.option("--expiry", help="The expiry date on the label, if the barcode does not contain it.")
@member_command
def request(invocation: Invocation, item: str, lot: str | None, expiry: str | None) -> None:
    """Ask the manufacturer whether a pack is genuine.

    A full barcode includes the lot and expiry date. Identify goods without serial numbers by their
    lot.
    """
    pack = as_pack(item)
    named = lot or pack.lot
    expires_ms = pack.expires_ms if expiry is None else expiry_ms(expiry)
    if named is None and expires_ms is not None:
        raise InvalidArgument("an expiry date requires a lot", fix="pass --lot as well")
    facts = None if named is None else LotFacts(named, expires_ms)

    async def act(session: Session) -> dict[str, Any]:
        builder, request_id = session.builder(), os.urandom(RANDOM_BYTES)
        item = await ledger_name(session, pack.scanned)
        builder.add(VerificationRequest(request_id, item, facts))
        made = {"verification": request_id.hex(), "item": pack.item, "lot": named}
        return await session.enact(builder, made)

    made = invocation.run(act)
    print_document(
        made, f"verification {made['verification']}\nrequested at height {made['height']}"
    )


@verification.command()
@click.argument("verification_id", metavar="VERIFICATION")
@click.argument("verdict", type=click.Choice(get_args(Verdict)))
@note_option
@administrator_command
def respond(
    invocation: Invocation, verification_id: str, verdict: Verdict, note_file: Path | None
) -> None:
    """Respond to a verification request, as the manufacturer.

    `suspect` and `counterfeit` block the pack; `genuine` unblocks it.
    """
    wanted = identifier(verification_id, ID_BYTES, "VERIFICATION")
    words = read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        note = await sealed_words(session, builder, words)
        builder.add(VerificationRespond(wanted, verdict, note))
        return await session.enact(builder, {"verification": verification_id, "verdict": verdict})

    made = invocation.run(act)
    print_document(made, f"{verdict}, recorded at height {made['height']}")


@verification.command("list")
@member_command
def verifications_command(invocation: Invocation) -> None:
    """List verification requests and their verdicts."""

    async def act(session: Session) -> list[dict[str, Any]]:
        return [to_document(each) async for each in session.api.items(endpoints.VERIFICATIONS)]

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["verification"]["item"],
            each["verification"]["organization"],
            each["verification"]["manufacturer"],
            moment(each["verification"]["requested_ms"]),
            each["verification"]["verdict"] or "not answered",
        )
        for each in found
    ]
    titles = ("verification", "item", "asked by", "manufacturer", "asked", "verdict")
    print_document({"verifications": found}, table(titles, rows, none="no verifications"))
