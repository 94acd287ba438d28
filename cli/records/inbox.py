"""`medlock inbox`: settles the writes that a gateway did not store, or that need a check."""

import click

from chain.document import to_document
from cli.arguments import PRINCIPAL_ID, hex_id
from cli.output import format_time, lines, print_document, print_list, table
from cli.session import Session, member_command, personal_command
from client.inbox import RESTORED, STORED_CODES, Details, OpenedEntry
from client.supply.recall_records import MESSAGE_ID_BYTES
from node.operator.errors import Exit

_ENTRY_ID = hex_id(MESSAGE_ID_BYTES)

inbox = click.Group("inbox")


@inbox.command("list")
@member_command
async def list_command(session: Session) -> None:
    """List the open entries, newest first. The list names no patients, and is not logged."""
    entries = [to_document(entry) async for entry in session.api.inbox()]
    print_list(
        "entries",
        entries,
        "the inbox is empty",
        entry="id",
        received="time_ms",
        sender="sender",
        code="code",
        content="content",
    )


@inbox.command()
@click.argument("entry", type=_ENTRY_ID)
@personal_command
async def show(session: Session, entry: bytes) -> None:
    """Show what an entry contains, and why it was not stored or needs a check.

    Requires a clinician of this hospital. The read is logged for each patient that the entry names.
    With --json, `data` has the exact bytes in Base64.
    """
    opened = await session.api.open_inbox_entry(entry)
    sections = (_summary(opened), _people(opened), _content(opened))
    print_document(to_document(opened), "\n\n".join(filter(None, sections)))


@inbox.command()
@click.argument("entry", type=_ENTRY_ID)
@click.option(
    "--confirm-patient",
    "patient",
    type=PRINCIPAL_ID,
    help="Confirm that the message is about this patient, whose ID `medlock inbox show` prints, "
    "even though its details differ. Requires a clinician.",
)
@member_command
async def retry(session: Session, entry: bytes, patient: bytes | None) -> Exit:
    """Try again to store an HL7 v2 message. Exits with 1 if it stays in the inbox."""
    retried = await session.api.retry_inbox_entry(entry, patient=patient)
    if not retried.is_closed:
        text = f"the message stays in the inbox ({retried.code}); `medlock inbox show` says why"
        if retried.code in STORED_CODES:
            text += "\nit is already stored, so check the record and then dismiss the entry"
        print_document(to_document(retried), text)
        return Exit.CHECK_FAILED
    warnings = [f"warning: {code}" for code in retried.warnings]
    if STORED_CODES.intersection(retried.warnings):
        warnings.append("it needs a check, so `medlock inbox list` has a new entry for it")
    print_document(to_document(retried), "\n".join(["stored the message", *warnings]))
    return Exit.OK


@click.command()
@click.argument("entries", type=_ENTRY_ID, nargs=-1, required=True)
@member_command
async def dismiss(session: Session, entries: tuple[bytes, ...]) -> None:
    """Remove entries from the inbox, so that charts and recalls no longer warn of them.

    ENTRIES are IDs that `medlock inbox list` or `medlock supply recall patients` prints. Dismiss an
    entry only if its correction has been stored, if you have checked a stored message against the
    record, or if nobody needs what it says.
    """
    dismissed = []
    for entry in dict.fromkeys(entries):
        await session.api.dismiss_inbox_entry(entry)
        dismissed.append(entry.hex())
    print_document({"dismissed": dismissed}, f"dismissed {len(dismissed)} message(s)")


inbox.add_command(dismiss)


def _state(code: str) -> str:
    if code == RESTORED:
        return "every chart warns until this is dismissed"
    return "stored, but it needs a check" if code in STORED_CODES else "not stored"


def _summary(opened: OpenedEntry) -> str:
    return lines(
        {
            "received": format_time(opened.entry.time_ms),
            "sender": opened.entry.sender,
            "label": opened.label,
            "code": opened.entry.code,
            "state": _state(opened.entry.code),
            "error": opened.error,
        }
    )


def _people(opened: OpenedEntry) -> str:
    """Formats the details in the message above those of the patients whom it names."""
    rows = [_person("the message", details) for details in opened.written]
    for patient, details in zip(opened.patients, opened.registered, strict=True):
        rows.append(_person(f"patient {patient.hex()}", details))
    return table(("details of", "family", "given", "born", "sex", "numbers"), rows, empty="")


def _person(source: str, details: Details) -> list[str]:
    numbers = ", ".join(details.numbers)
    values = (details.family, details.given, details.birth_date, details.sex, numbers)
    return [source, *(value or "-" for value in values)]


def _content(opened: OpenedEntry) -> str:
    if opened.text is None:
        return "the content cannot be decoded; --json prints its bytes"
    # The margin keeps a sender's text from passing for the command's own output.
    return "\n".join(f"> {line}" for line in opened.text.splitlines())
