"""Options and output that the members' commands share: dates, purposes, categories, notes.

A note is never a command-line argument, which other processes can see and shells keep in their
history. It comes from a file or a prompt, and is sealed.
"""

import datetime as dt
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar, cast, get_args

import click

from cli.records.bundle_submission import now_ms
from cli.records.category import category_word, find_category
from cli.session import Session
from client.crypto.note import NOTE_BYTES_MAX, open_note
from client.errors import ApiError, NotARecipient, Tampered
from client.files import read_bounded
from client.wallets.wallet import Wallet
from ledger.schema.fields import Outcome, Purpose
from node.operator.errors import InvalidArgument

Command = TypeVar("Command", bound=Callable[..., Any])
DAY_MS: Final = 86_400_000
DAYS_MAX: Final = 36_500
_LAST_SECOND: Final = 253_402_300_799
"""Of the year 9999, with which the calendar of Python ends."""
PURPOSES: Final[dict[Purpose, str]] = {
    "TREAT": "treatment",
    "ETREAT": "emergency treatment",
    "HPAYMT": "payment",
    "HOPERAT": "operations",
    "HRESCH": "research",
    "PUBHLTH": "public health",
    "PATRQT": "the patient's own request",
}


def patient_option(command: Command) -> Command:
    """`--patient`."""
    return click.option("--patient", help="The patient's pseudonym (default: the wallet's owner).")(
        command
    )


def note_option(command: Command) -> Command:
    """`--note-file`."""
    return click.option(
        "--note-file",
        type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
        help="A file with a note, which is sealed to those concerned; - reads it from stdin.",
    )(command)


def purpose_option(command: Command) -> Command:
    """`--purpose`, any number of times, as `purposes`."""
    return click.option(
        "--purpose",
        "purposes",
        multiple=True,
        type=click.Choice(get_args(Purpose)),
        help="HL7 v3 PurposeOfUse; may be repeated.",
    )(command)


def category_option(command: Command) -> Command:
    """`--category`, any number of times, as `categories`."""
    return click.option(
        "--category",
        "categories",
        multiple=True,
        help="general, emergency-summary, or a category's id; may be repeated.",
    )(command)


def until_options(command: Command) -> Command:
    """`--until` and `--days`."""
    days = click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Duration in days.")
    until = click.option("--until", help="End: a date, included (2026-12-31, UTC), or a time.")
    return until(days(command))


def outcome_option(command: Command) -> Command:
    """`--outcome` of a review or a dispute."""
    choice = click.Choice(get_args(Outcome))
    return click.option(
        "--outcome", type=choice, required=True, help="Whether the access was justified."
    )(command)


def as_purposes(given: Sequence[str]) -> tuple[Purpose, ...]:
    """Click has checked them."""
    return cast("tuple[Purpose, ...]", tuple(given))


def end_ms(until: str | None, days: int | None) -> int | None:
    """UTC milliseconds of `--until` or `--days`; None where neither is given."""
    if until is not None and days is not None:
        raise InvalidArgument("--until and --days exclude each other")
    if days is not None:
        return now_ms() + days * DAY_MS
    return None if until is None else time_ms(until, "--until", end_of_day=True)


def time_ms(text: str, option: str, *, end_of_day: bool = False) -> int:
    """UTC milliseconds of an ISO date or time; a time without a zone is UTC."""
    try:
        moment = dt.datetime.fromisoformat(text)
    except ValueError:
        raise InvalidArgument(
            f"{option} must be a date such as 2026-12-31, or an ISO 8601 time"
        ) from None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=dt.UTC)
    milliseconds = int(moment.timestamp() * 1_000)
    if not 0 <= milliseconds < 1 << 53:
        raise InvalidArgument(f"{option} must be between 1970 and the year 9999")
    return milliseconds + DAY_MS if end_of_day and len(text) == len("2026-12-31") else milliseconds


def moment(timestamp_ms: int | None) -> str:
    """UTC, to the second; "-" for none, and the end of the year 9999 for all later times."""
    if timestamp_ms is None:
        return "-"
    seconds = min(timestamp_ms // 1_000, _LAST_SECOND)
    return dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat(timespec="seconds")


def purpose_words(purposes: Iterable[Purpose]) -> str:
    """As text; no purpose means any."""
    return ", ".join(f"{PURPOSES[each]} ({each})" for each in purposes) or "any purpose"


async def named_categories(
    session: Session, patient: bytes, given: Sequence[str]
) -> tuple[bytes, ...]:
    """The ids of categories that are given by name or id."""
    return tuple([await named_category(session, patient, each) for each in given])


async def named_category(session: Session, patient: bytes, text: str) -> bytes:
    """The id of one category."""
    return await find_category(session.api, session.wallet, patient, text)


def category_words(categories: Sequence[bytes], patient: bytes, wallet: Wallet) -> str:
    """As text; no category means all."""
    return ", ".join(category_word(each, patient, wallet) for each in categories) or (
        "every category"
    )


def read_note(path: Path | None, question: str | None = None) -> str | None:
    """The note in `path`. Without a path, asks `question` at the terminal, if there is one."""
    if path is None:
        if question is None:
            return None
        if not sys.stdin.isatty():
            raise InvalidArgument("a reason is required", fix="give --note-file FILE")
        return str(click.prompt(question, err=True))
    if str(path) == "-":
        raw = sys.stdin.buffer.read(NOTE_BYTES_MAX + 1)
    else:
        raw = read_bounded(path, NOTE_BYTES_MAX)
    try:
        words = raw.decode().strip()
    except UnicodeDecodeError:
        raise InvalidArgument("--note-file must be UTF-8 text") from None
    if not words or len(raw) > NOTE_BYTES_MAX:
        raise InvalidArgument(f"--note-file must be 1 to {NOTE_BYTES_MAX} bytes long")
    return words


def one_line(words: str | None) -> str:
    """Untrusted text on one line, without control characters, which could manipulate the
    terminal."""
    if words is None:
        return "-"
    return "".join(each if each.isprintable() else " " for each in words)


async def opened_note(session: Session, patient: bytes, note: bytes | None) -> str | None:
    """The text of a note that is sealed to this wallet; None for others, and for an erased one."""
    if note is None:
        return None
    try:
        if session.wallet.kind == "auditor":
            return await session.api.note_text(patient, note)
        raw = await session.api.attachment(note)
        return open_note(raw, session.network.chain_id, patient, session.wallet.keyring())
    except (NotARecipient, Tampered):
        return None
    except ApiError as error:
        if error.status in {404, 410}:
            return None
        raise
