"""`medlock fhir`: loads the records of another FHIR server."""

import hmac
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import apsw
import click

from chain.errors import InvalidMessage
from cli.error_mapping import explain
from cli.importing.export_times import parse_time
from cli.importing.files import data_files, unread_files
from cli.importing.sending import KEY_BYTES, Sender
from cli.importing.spool import Spool
from cli.output import Bar, one_line, print_document, print_progress, wants_json
from cli.session import Session, member_command
from client.errors import ApiError
from gateway.fhir.outcome import NEW_CARE
from node.operator.errors import ImportIncomplete, InvalidArgument, NoTemporarySpace

fhir = click.Group("fhir")


def _parse_as_of(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    time_ms = parse_time(text)
    if text is not None and time_ms is None:
        raise click.BadParameter("expected a time with its zone, such as 2026-06-01T02:00:00Z")
    return time_ms


@fhir.command("import")
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option(
    "--source",
    required=True,
    help="A name for the server that the data comes from. Use the same name every time.",
)
@click.option(
    "--as-of",
    "as_of_ms",
    metavar="TIME",
    callback=_parse_as_of,
    help="When the files were exported, such as 2026-06-01T02:00:00Z. It dates the lines without "
    "meta.lastUpdated, unless a manifest.json or log.ndjson has the time.",
)
@member_command
async def import_command(session: Session, path: Path, source: str, as_of_ms: int | None) -> None:
    """Import Bulk Data NDJSON files or Bundles of any size.

    PATH is a folder or a file, and files may be gzipped. Rejected resources are listed on stderr.
    After an interruption, run the same command again: it continues, and stores nothing twice.
    """
    if not data_files(path):
        raise InvalidArgument(f"{path} contains no .ndjson, .jsonl or .json files")

    def report(place: str, error: InvalidMessage) -> None:
        line = {"place": place, "code": error.code, "field": error.field, "cause": error.cause}
        print_progress(json.dumps(line) if wants_json() else one_line(f"{place}: {error}"))

    try:
        with closing(Spool(source, report)) as spool:
            with Bar("reading") as bar:
                spool.load(path, bar.advance, as_of_ms)
            await _send(session, spool, path)
            unresolved = spool.unresolved()
    except* apsw.FullError, apsw.IOError:
        raise NoTemporarySpace from None
    counts = {**spool.counts, "rejected": spool.counts["rejected"], "unresolved": unresolved}
    skipped = dict(sorted(spool.skipped.items()))
    print_document({**counts, "skipped": skipped, "unread": unread_files(path)})
    if not wants_json():
        for place in spool.kept:
            print_progress(f"{place} was not imported, because it could undo a later change.")
    if counts["erased"] and not wants_json():
        print_progress(f"Erased data was left out. If any of it is new, {NEW_CARE}.")
    if spool.denials and not wants_json():
        print_progress(
            f"Privacy Consents that deny: {spool.denials}. Each hides its patient from other "
            "hospitals' searches, but denies nothing else: patients must enter their choices again."
        )
    if unresolved and not wants_json():
        print_progress(
            "Some references were stored without their targets. To restore them, add the missing "
            "resources to these files and run the same command again, with --as-of if they have "
            "no dates."
        )
    if counts["rejected"]:
        raise ImportIncomplete(f"{counts['rejected']} lines, entries or files were rejected")


async def _send(session: Session, spool: Spool, path: Path) -> None:
    secret = hmac.digest(session.wallet.signing_seed, b"fhir import", "sha256")
    async with session.endpoint.connect() as (_, transport):
        policy = transport.retry_policy
        transport.retry_policy = replace(policy, attempt_s=policy.deadline_s)
        with (
            _journal(session, secret, path) as journal,
            Bar("importing", spool.count("state IN ('new', 'deleted')")) as bar,
        ):
            try:
                await Sender(spool, transport, secret, journal, bar.advance).run()
            except* ApiError as failures:
                error = explain(failures)
                error.fix += "; then run the same command again, which continues the import"
                raise error from None


@contextmanager
def _journal(session: Session, secret: bytes, path: Path) -> Iterator[BinaryIO]:
    """Yields the progress file of an import, which lists the transactions that are committed so
    far. The file is kept next to the wallet until the import ends.

    It starts with an HMAC, keyed with `secret`, of the sizes and modification times of the input
    files at `path`. If those files change, the progress file is emptied.
    """
    files = [
        (file, file.stat().st_size, file.stat().st_mtime_ns)
        for file in data_files(path)
        if file.exists()
    ]
    header = hmac.digest(secret, ascii((session.network.genesis_hash, files)).encode(), "sha256")
    wallet = session.endpoint.unlocked.path
    file = wallet.with_name(f".{wallet.name}.import")
    with file.open("a+b", buffering=0) as journal:
        journal.seek(0)
        if journal.read(KEY_BYTES) != header:
            journal.truncate(0)
            journal.write(header)
        yield journal
    file.unlink(missing_ok=True)
