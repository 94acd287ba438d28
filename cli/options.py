"""Options and formatting shared by the record commands: dates, purposes, categories and notes.

A note is read from a file or a prompt, never from an argument, because arguments are visible to
other processes and end up in the shell history.
"""

import datetime as dt
import functools
import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, get_args

import click

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.types import DAY_MS
from cli.arguments import FILE_OR_STDIN, PRINCIPAL_ID
from cli.session import Session
from client.crypto.note import NOTE_BYTES_MAX, open_note
from client.errors import ApiError, NotARecipient, Tampered
from client.files import read_bounded
from ledger.schema.fields import Outcome, Purpose
from node.operator.errors import InvalidArgument

DAYS_MAX: Final = 36_500
PURPOSES: Final[dict[Purpose, str]] = {
    "TREAT": "treatment",
    "ETREAT": "emergency treatment",
    "HPAYMT": "payment",
    "HOPERAT": "operations",
    "HRESCH": "research",
    "PUBHLTH": "public health",
    "PATRQT": "the patient's own request",
}


def timestamp(text: str) -> int:
    """Parses an ISO 8601 date or time to UTC milliseconds. A time without a zone is UTC."""
    try:
        parsed = dt.datetime.fromisoformat(text)
    except ValueError:
        raise click.BadParameter(
            "expected a date such as 2026-12-31, or an ISO 8601 time"
        ) from None
    milliseconds = int(parsed.replace(tzinfo=parsed.tzinfo or dt.UTC).timestamp() * 1_000)
    if not 0 <= milliseconds < 1 << 53:
        raise click.BadParameter("expected a time between 1970 and the year 9999")
    return milliseconds


def end_timestamp(text: str) -> int:
    """Parses an ISO 8601 date or time to UTC milliseconds. A date means the end of that day."""
    try:
        dt.date.fromisoformat(text)
    except ValueError:
        return timestamp(text)
    return timestamp(text) + DAY_MS


patient_option = click.option(
    "--patient", type=PRINCIPAL_ID, help="The patient's pseudonym (default: the wallet's owner)."
)
required_patient_option = click.option(
    "--patient", type=PRINCIPAL_ID, required=True, help="The patient's pseudonym."
)
purpose_option = click.option(
    "--purpose",
    "purposes",
    multiple=True,
    type=click.Choice(get_args(Purpose)),
    help="An HL7 v3 PurposeOfUse code. Repeatable.",
)
read_purpose_option = click.option(
    "--purpose",
    type=click.Choice(get_args(Purpose)),
    default="TREAT",
    show_default=True,
    help="The purpose of the read (HL7 v3 PurposeOfUse). ETREAT reads under an open emergency.",
)
category_option = click.option(
    "--category",
    "categories",
    multiple=True,
    help="general, emergency-summary, restricted, or a category ID. Repeatable.",
)
outcome_option = click.option(
    "--outcome",
    type=click.Choice(get_args(Outcome)),
    required=True,
    help="Whether the access was justified.",
)
standing_option = click.option(
    "--standing",
    is_flag=True,
    help="Give the reader the decryption keys now, so that records stay readable while the "
    "author's node is down.",
)


def note_option[R](command: Callable[..., R], prompt: str | None = None) -> Callable[..., R]:
    """Adds `--note-file` and passes the file's text to the command as `note`. If `prompt` is set,
    the note is required, and the user is prompted for it when there is no file."""

    @click.option(
        "--note-file",
        type=FILE_OR_STDIN,
        help="A file with a note, encrypted for the people involved. Use - for stdin.",
    )
    @functools.wraps(command)
    def wrapped(*, note_file: Path | None, **given: Any) -> R:
        return command(note=_read_note(note_file, prompt), **given)

    return wrapped


@dataclass(frozen=True, slots=True)
class Expiry:
    """An end that the user gave as a time, as a number of days, or not at all."""

    until_ms: int | None
    days: int | None

    async def resolve(self, session: Session) -> int | None:
        """Returns the end in UTC milliseconds. Days count from block time if that is ahead."""
        if self.days is None:
            return self.until_ms
        return await session.signing_ms() + self.days * DAY_MS


def until_options[R](command: Callable[..., R]) -> Callable[..., R]:
    """Adds `--until` and `--days`, two ways to give an expiry. `command` gets it as `expiry`."""

    @click.option("--until", type=end_timestamp, help="The last day (2026-12-31, UTC) or end time.")
    @click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Duration in days.")
    @functools.wraps(command)
    def wrapped(*, until: int | None, days: int | None, **given: Any) -> R:
        if until is not None and days is not None:
            raise InvalidArgument("--until and --days cannot be used together")
        return command(expiry=Expiry(until, days), **given)

    return wrapped


def entry_document(listed: Any, /, **fields: object) -> dict[str, Any]:
    """Converts `listed`, one result of an API list endpoint, to a JSON object that has its ID, the
    fields of its ledger entry, and any keyword arguments."""
    return {"id": listed.id.hex(), **to_document(listed.entry), **fields}


def format_purposes(purposes: Iterable[Purpose], *, deny: bool = False) -> str:
    unnamed = "any purpose" if deny else "any purpose except research"
    return ", ".join(f"{PURPOSES[purpose]} ({purpose})" for purpose in purposes) or unnamed


async def format_categories(
    categories: Sequence[bytes], patient: bytes, session: Session, *, permits: bool = False
) -> str:
    names = [await session.category_name(patient, category) for category in categories]
    return ", ".join(names) or ("all but restricted" if permits else "every category")


def _read_note(path: Path | None, prompt: str | None) -> str | None:
    if path is None:
        if prompt is None:
            return None
        if not sys.stdin.isatty():
            raise InvalidArgument("a written reason is required", fix="pass --note-file FILE")
        return str(click.prompt(prompt, err=True))
    raw = read_input(path, NOTE_BYTES_MAX)
    try:
        text = raw.decode().strip()
    except UnicodeDecodeError:
        raise InvalidArgument("--note-file must be UTF-8 text") from None
    if not text or len(raw) > NOTE_BYTES_MAX:
        raise InvalidArgument(f"--note-file must be 1 to {NOTE_BYTES_MAX} bytes long")
    return text


def read_input(path: Path, bytes_max: int) -> bytes:
    """Reads a file, or stdin if `path` is "-". Stops one byte after `bytes_max`, so that the caller
    can detect input that is too long."""
    if str(path) == "-":
        return sys.stdin.buffer.read(bytes_max + 1)
    return read_bounded(path, bytes_max)


async def decrypt_note(session: Session, patient: bytes, note: bytes | None) -> str | None:
    """Returns a note's text, or None if the wallet cannot decrypt it or it was erased."""
    if note is not None and session.wallet.kind == "auditor":
        return await _if_readable(session.api.note_text(patient, note))
    return await decrypt_with_wallet(session, patient, note)


async def decrypt_with_wallet(session: Session, owner: bytes, note: bytes | None) -> str | None:
    """Decrypts a note about the patient or organization `owner`, using only the wallet's keys.
    `note` is its attachment hash. Returns None if that is None or the note is unreadable or
    erased."""

    async def read(digest: bytes) -> str:
        raw = await session.api.attachment(digest, of=owner)
        return open_note(raw, session.network.chain_id, owner, session.wallet.keyring())

    return None if note is None else await _if_readable(read(note))


async def _if_readable(note: Awaitable[str]) -> str | None:
    try:
        return await note
    except NotARecipient, Tampered, InvalidMessage:
        return None
    except ApiError as error:
        if error.status in {404, 410}:
            return None
        raise
