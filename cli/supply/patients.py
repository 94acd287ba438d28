"""`medlock supply recall patients`: finds the patients who received recalled goods.

Each dispensing event has a patient tag, computed from the dispenser's key, the event ID and the
dispenser's own patient identifier. The command recomputes the tags locally, so the identifiers
never leave this machine.
"""

import codecs
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote
from typing import Any, Final

import click

from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from cli.arguments import EXISTING_FILE, hex_id
from cli.output import format_time, one_line, table
from cli.session import Session, member_command
from cli.supply.formatting import format_amount, format_totals, print_goods
from client import endpoints
from client.committed_events import only_event
from client.crypto.hidden_serials import ProductKeys
from client.dispensing import patient_of, tag_keys
from client.epcis.facts import hidden_name
from client.epcis_reading import document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.files import read_bounded
from client.reading import RecordReader
from ledger.schema.goods import EventEntry
from ledger.supply.events.steps import ADMINISTERING, PARTIALLY_DISPENSED
from node.operator.errors import InvalidArgument, MalformedFile

PATIENTS_BYTES_MAX: Final = 1 << 26
_NO_MATCH: Final = "patients.no_match"
_CAUTIONS: Final = {
    "refused": "rejected by the ledger (verify it)",
    "lot_unknown": "possibly affected",
    "no_patient": "ask the ward",
}
_GONE: Final = frozenset({404, 410})


@click.command()
@click.argument("recall", type=hex_id(16))
@click.option(
    "--patients",
    "names",
    callback=lambda _context, _option, file: read_patients(file),
    type=EXISTING_FILE,
    required=True,
    help=(
        "A file with your patient identifiers, one per line, as passed to capture --patient. "
        "Never leaves this machine."
    ),
)
@member_command
async def patients(session: Session, recall: bytes, names: tuple[str, ...]) -> None:
    """Find the patients who received recalled goods from your organization.

    Also prints the quantities held and dispensed and the number of patients found, which you can
    report with `medlock supply recall acknowledge`.
    """
    member, keys = session.wallet.organization, tag_keys(session.wallet)
    if member is None or not keys:
        raise InvalidArgument(
            "finding patients requires an organization's service wallet",
            fix="use --as with the service wallet that captured the dispensing events",
        )
    search = _Search(session, session.api.reader(), keys, names, session.products())
    given = [
        await search.result(to_document(each))
        async for each in session.api.items(endpoints.DISPENSINGS, recall, organization=member)
    ]
    progress = to_document(await session.api.get(endpoints.RECALL, recall))["progress"]
    own = [each for each in progress if each["organization"] == member]
    counts = {
        "held": own[0]["held"] if own else [],
        "dispensed": own[0]["dispensed"] if own else [],
        "resolved": len({each["patient"] for each in given} - {None}),
    }
    result = {"recall": recall.hex(), "organization": member, "given": given, "counts": counts}
    await print_goods(session, result, _text(result))


def read_patients(file: Path) -> tuple[str, ...]:
    """Reads patient identifiers, one per line. Raises `MalformedFile` if empty or not UTF-8."""
    raw = read_bounded(file, PATIENTS_BYTES_MAX)
    if len(raw) > PATIENTS_BYTES_MAX:
        raise MalformedFile(
            f"--patients: the file is larger than {PATIENTS_BYTES_MAX >> 20} MiB",
            fix="split the file, and run the command for each part",
        )
    names: dict[str, None] = {}
    for number, line in enumerate(raw.removeprefix(codecs.BOM_UTF8).split(b"\n"), 1):
        try:
            name = line.removesuffix(b"\r").decode("utf-8")
        except UnicodeDecodeError:
            raise MalformedFile(
                f"--patients, line {number}: not UTF-8", fix="save the file as UTF-8"
            ) from None
        if name.strip():
            names[name] = None
    if not names:
        raise MalformedFile(
            "--patients: the file has no names",
            why="patients are found by matching each name in the file against the hashed names in "
            "the dispensing events",
            fix=(
                "list one name per line, exactly as passed to --patient when the packs were "
                "dispensed"
            ),
        )
    return tuple(names)


@dataclass(slots=True)
class _Search:
    """Finds the patient who received the goods in each dispensing event. An event has only a keyed
    hash of the patient's identifier (its patient tag), so the search hashes each identifier in
    `names` until one matches."""

    session: Session
    reader: RecordReader
    keys: Sequence[bytes]
    names: Sequence[str]
    products: ProductKeys
    shown: dict[str, str] = field(default_factory=dict)
    """Maps the ledger's hashed identifier of each pack to the identifier printed on the pack."""
    known: dict[int, tuple[str | None, str | None]] = field(default_factory=dict)

    async def result(self, given: dict[str, Any]) -> dict[str, Any]:
        """Returns the output row for `given`, an event that gave recalled goods to a patient. The
        row names the patient, or says why the patient is unknown."""
        number, event = int(given["number"]), given["event"]
        if number not in self.known:
            self.known[number] = await self._patient(event)
        patient, why = self.known[number]
        return {
            "event": number,
            "lot": given["lot"],
            "items": [self.shown.get(each, each) for each in given["items"]],
            "amount": given["amount"],
            "how": _dispensing_kind(event),
            "given_ms": event["event_time_ms"],
            "patient": patient,
            "cautions": given["cautions"],
            "why": None if patient is not None else why or _NO_MATCH,
        }

    async def _patient(self, result: dict[str, Any]) -> tuple[str | None, str | None]:
        """Returns (patient identifier, error code) for the dispensing event in `result`. The
        identifier is None if none of the identifiers being searched matches the keyed hash in the
        event (its patient tag). The code is set only if the event cannot be read."""
        entry: EventEntry = from_document(EventEntry, result, "event")
        assert entry.tag is not None, "a dispensing event must have a patient tag"
        try:
            key = await self.reader.category_key(document_name(entry))
            attachment = await self.session.api.attachment(entry.content.ciphertext)
            raw = open_document(attachment, entry, key, self.session.network.chain_id)
            event = only_event(raw)
        except (NotARecipient, Tampered, InvalidMessage) as error:
            return None, error.code
        except ApiError as error:
            if error.status in _GONE:
                return None, error.code
            raise
        for gtin, secret in (await self.products.readable(event)).items():
            if secret is not None:
                named = [each for each in event.epcs if each.gtin == gtin and each.serial]
                self.shown |= {hidden_name(each, secret, "item"): each.text for each in named}
        return patient_of(self.keys, entry.tag, event.event_id, self.names), None


def _text(result: dict[str, Any]) -> str:
    counts, given = result["counts"], result["given"]
    held, dispensed = format_totals(counts["held"]), format_totals(counts["dispensed"])
    if not given:
        head = f"{result['organization']} has not dispensed any of the recalled goods"
    else:
        rows = [
            (what, each["how"], format_time(each["given_ms"]), _format_patient(each))
            for each in given
            for what in _goods(each)
        ]
        head = table(("goods", "status", "when", "patient"), rows)
    unknown = len({each["event"] for each in given if each["patient"] is None})
    lost = f"; the patients of {unknown} events are unknown" if unknown else ""
    return (
        f"{head}\n{held} held, {dispensed} dispensed, {counts['resolved']} resolved{lost}\nnotify "
        "these patients, then run this with N set to the number you reached:\nmedlock supply "
        f"recall acknowledge {result['recall']} --held {quote(held)} --dispensed "
        f"{quote(dispensed)} --resolved {counts['resolved']} --notified N"
    )


def _goods(given: dict[str, Any]) -> list[str]:
    """Lists the serialized items and any amount of a lot in a dispensing event (`given`)."""
    if given["amount"] is None:
        return list(given["items"])
    return [*given["items"], f"{format_amount(given['amount'])} of {given['lot']}"]


def _dispensing_kind(event: dict[str, Any]) -> str:
    if PARTIALLY_DISPENSED in (event["disposition"], *event["conditions"]):
        return "partially dispensed"
    return "administered" if event["step"] == ADMINISTERING else "dispensed"


def _format_patient(given: dict[str, Any]) -> str:
    if given["patient"] is not None:
        name = one_line(given["patient"])
    else:
        name = "unknown" if given["why"] == _NO_MATCH else f"unknown ({given['why']})"
    return "; ".join([name, *(_CAUTIONS[each] for each in given["cautions"])])
