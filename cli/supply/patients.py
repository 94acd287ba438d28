"""`medlock supply recall patients`: finds the patients who got recalled goods, at the site that
dispensed them.

The chain has a tag for each dispensing. Only the organization's keys can compute it, from the
event's id and the site's own name for the patient. So the names stay on this machine, and no
request to the node reveals them.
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
from cli.arguments import EXISTING_FILE, identifier
from cli.options import moment, one_line
from cli.output import print_document, table
from cli.session import Invocation, Session, member_command
from cli.supply.formatting import amount_words, totals_words
from cli.supply.quality import ID_BYTES
from client import endpoints
from client.crypto.hidden_serials import ProductKeys
from client.dispensing import patient_of, tag_keys
from client.epcis.document import parse_document
from client.epcis.facts import hidden_name
from client.epcis_reading import document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.files import read_bounded
from client.reading import RecordReader
from ledger.schema.goods import EventEntry
from ledger.supply.events.steps import ADMINISTERING, PARTIALLY_DISPENSED
from node.operator.errors import InvalidArgument, MalformedFile

PATIENTS_BYTES_MAX: Final = 1 << 26
_NONE_OF_THEM: Final = "patients.none_fits"
_GONE: Final = frozenset({404, 410})


@click.command()
@click.argument("recall_id", metavar="RECALL")
@click.option(
    "--patients",
    "file",
    type=EXISTING_FILE,
    required=True,
    help="A file with your own names for your patients, one per line, as given to "
    "--patient. Never leaves this machine.",
)
@member_command
def patients(invocation: Invocation, recall_id: str, file: Path) -> None:
    """Find the patients who got recalled goods from your site, and the counts to acknowledge."""
    wanted = identifier(recall_id, ID_BYTES, "RECALL")
    names = read_patients(file)

    async def act(session: Session) -> dict[str, Any]:
        member = session.wallet.organization
        keys = tag_keys(session.wallet)
        if member is None or not keys:
            raise InvalidArgument(
                "patients can only be found with the wallet of an organization's service",
                fix="give --as the service wallet that captured the dispensing events",
            )
        search = _Search(session, session.reader(), keys, names, session.products())
        given = [
            await search.result(to_document(each))
            async for each in session.api.items(endpoints.DISPENSINGS, wanted, organization=member)
        ]
        progress = (to_document(await session.api.get(endpoints.RECALL, wanted)))["progress"]
        own = [each for each in progress if each["organization"] == member]
        counts = {
            "held": own[0]["held"] if own else [],
            "dispensed": own[0]["dispensed"] if own else [],
            "resolved": len({each["patient"] for each in given} - {None}),
        }
        return {"recall": recall_id, "organization": member, "given": given, "counts": counts}

    result = invocation.run(act)
    print_document(result, _text(result))


def read_patients(file: Path) -> tuple[str, ...]:
    """The distinct names in a file; E018 if it has none or is not text."""
    raw = read_bounded(file, PATIENTS_BYTES_MAX)
    if len(raw) > PATIENTS_BYTES_MAX:
        raise MalformedFile(
            f"--patients: more than {PATIENTS_BYTES_MAX >> 20} MiB",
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
            why="the names in the file, one per line, are compared with the tags on the chain",
            fix="give a file with one name per line, spelled as in --patient when the packs were "
            "dispensed",
        )
    return tuple(names)


@dataclass(slots=True)
class _Search:
    """Finds the patients of tags; opens an event once, however many lots it has."""

    session: Session
    reader: RecordReader
    keys: Sequence[bytes]
    names: Sequence[str]
    products: ProductKeys
    shown: dict[str, str] = field(default_factory=dict)
    """The names on the labels of items whose serial numbers are hidden on the ledger."""
    known: dict[int, tuple[str | None, str | None]] = field(default_factory=dict)

    async def result(self, given: dict[str, Any]) -> dict[str, Any]:
        """A dispensing with its patient, or the reason why the patient is unknown."""
        number, event = int(given["number"]), given["event"]
        if number not in self.known:
            self.known[number] = await self._patient(event)
        patient, why = self.known[number]
        return {
            "event": number,
            "lot": given["lot"],
            "items": [self.shown.get(each, each) for each in given["items"]],
            "amount": given["amount"],
            "how": _how(event),
            "given_ms": event["event_time_ms"],
            "patient": patient,
            "why": None if patient is not None else why or _NONE_OF_THEM,
        }

    async def _patient(self, result: dict[str, Any]) -> tuple[str | None, str | None]:
        """The patient, or the code that says why the patient is unknown."""
        entry: EventEntry = from_document(EventEntry, result, "event")
        assert entry.tag is not None, "nothing is dispensed without a tag"
        try:
            key = await self.reader.category_key(document_name(entry))
            attachment = await self.session.api.attachment(entry.content.ciphertext)
            raw = open_document(attachment, entry, key, self.session.network.chain_id)
            (event,) = parse_document(raw).events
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
    held, dispensed = totals_words(counts["held"]), totals_words(counts["dispensed"])
    if not given:
        head = f"{result['organization']} has given nothing of it to patients"
    else:
        rows = [
            (what, each["how"], moment(each["given_ms"]), _who(each))
            for each in given
            for what in _goods(each)
        ]
        head = table(("goods", "status", "when", "patient"), rows)
    unknown = len({each["event"] for each in given if each["patient"] is None})
    lost = f"; the patients of {unknown} events are unknown" if unknown else ""
    return (
        f"{head}\n{held} held, {dispensed} dispensed, {counts['resolved']} resolved{lost}\n"
        "notify these patients, then report how many you reached as N:\n"
        f"medlock supply recall acknowledge {result['recall']} --held {quote(held)} "
        f"--dispensed {quote(dispensed)} --resolved {counts['resolved']} --notified N"
    )


def _goods(given: dict[str, Any]) -> list[str]:
    """What a patient got: each item, and the amount without serial numbers."""
    if given["amount"] is None:
        return list(given["items"])
    return [*given["items"], f"{amount_words(given['amount'])} of {given['lot']}"]


def _how(event: dict[str, Any]) -> str:
    if PARTIALLY_DISPENSED in (event["disposition"], *event["conditions"]):
        return "partially dispensed"
    return "administered" if event["step"] == ADMINISTERING else "dispensed"


def _who(given: dict[str, Any]) -> str:
    if given["patient"] is not None:
        return one_line(given["patient"])
    return "unknown" if given["why"] == _NONE_OF_THEM else f"unknown ({given['why']})"
