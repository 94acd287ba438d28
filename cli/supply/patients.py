"""`medlock supply recall patients`: finds the patients who received recalled goods.

Each dispensing event has a patient tag, computed from the dispenser's key, the event ID and the
dispenser's own patient identifier. The command matches the tags locally, so the identifiers never
leave this machine. The organization's gateway adds the patients whose records name the goods.
"""

import asyncio
import codecs
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote
from typing import Any, Final

import click
from msgspec.structs import replace

from chain.document import to_document
from chain.errors import InvalidMessage
from cli.arguments import EXISTING_FILE, hex_id
from cli.output import format_time, one_line, table
from cli.session import Session, member_command
from cli.supply.formatting import format_amount, format_totals, print_goods
from client import endpoints
from client.api import PAGE_SIZE
from client.committed_events import only_event
from client.crypto.handover import open_handover
from client.crypto.hidden_serials import ProductKeys
from client.epcis.facts import hidden_name
from client.epcis_reading import document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.files import read_bounded
from client.models.recalls import Dispensing
from client.reading import RecordReader
from client.supply.dispensing import patients_of, tag_keys
from client.supply.recall_records import RECALL_RECORDS, REJECTED_MAX, RejectedMessage
from client.wallets.wallet import Wallet
from ledger.schema.goods import EventEntry
from ledger.supply.events.steps import ADMINISTERING, PARTIALLY_DISPENSED
from ledger.supply.naming import ANY_GOODS, MADE
from node.operator.errors import InvalidArgument, MalformedFile

PATIENTS_BYTES_MAX: Final = 1 << 26
_CELL: Final = re.compile(r'"([^"]*)"|([^,;\t]+)')
_NO_MATCH: Final = "patients.no_match"
_CAUTIONS: Final = {
    "refused": "does not add up (verify it)",
    "lot_unknown": "possibly affected",
    "product_unknown": "possibly affected (no GTIN)",
    "serial_unknown": "possibly affected (serial number unknown)",
    "partly_indexed": "possibly affected (too many goods to index)",
    "former_number": "possibly affected (dispensed under a former number)",
    "no_patient": "ask the ward",
}
_STEPS: Final = {
    "dispensing": "dispensed",
    "retail_selling": "sold",
    ADMINISTERING: "administered",
    "installing": "implanted",
    "removing": "removed",
}
GAPS: Final = {
    "behind": "this node is cut off, or has yet to capture or judge some events; try again later",
    "changed": "the matching records changed during the search; try again",
    "inherited": "a former member also dispensed the goods; run `medlock supply recall patients`",
    "predecessor": "a former member's records were not searched; search the systems you took over",
    "product_key": "serial numbers were not compared; ask the manufacturer for the product's key",
    "rejected": "messages that were not stored may name the goods; see `medlock inbox show`",
    "undecrypted": "some records cannot be decrypted; search the systems that sent them",
    "unindexed": "some records failed to be indexed; see `medlock status`",
}
_GONE: Final = frozenset({404, 410})


@click.command()
@click.argument("recall", type=hex_id(16))
@click.option(
    "--patients",
    "names",
    callback=lambda _context, _option, file: read_patients(file) if file else (),
    type=EXISTING_FILE,
    help=(
        "A file with your patient identifiers, as passed to capture --patient: one per line, "
        "or in any column of a CSV file. Never leaves this machine."
    ),
)
@member_command
async def patients(session: Session, recall: bytes, names: tuple[str, ...]) -> None:
    """Find the patients who received recalled goods from your organization.

    Searches your dispensing events, which needs --patients, and your FHIR and HL7 v2 records.
    The events of a member that you took over are searched too, so include its identifiers.
    Also prints the quantities held and dispensed and the number of patients found, which you can
    report with `medlock supply recall acknowledge`.
    """
    member, keys = session.wallet.organization, tag_keys(session.wallet)
    if member is None or not keys:
        raise InvalidArgument(
            "finding patients requires an organization's service wallet",
            fix="use --as with the service wallet that captured the dispensing events",
        )
    search = _Search(session, session.api.reader(), session.products())
    # Each page of records waits for a block that logs its reads, so read the events meanwhile.
    (recorded, rejected, record_gaps), (dispensings, gaps) = await asyncio.gather(
        _recorded(session, recall), search.read(recall)
    )
    aliases = {it for each in recorded for it in each["aliases"]}
    # A list of current patients lacks the numbers that they had before a merge.
    found = patients_of(keys, search.tags, [*names, *aliases])
    given = [search.row(to_document(each), found.get(each.number)) for each in dispensings]
    inherited, inherited_gaps = await _inherited(session, recall, names)
    # Two members can use one number for different people.
    others = {(each["predecessor"], each["patient"]) for each in inherited if each["patient"]}
    resolved = len(recorded) + len({each["patient"] for each in given} - aliases - {None})
    progress = to_document(await session.api.get(endpoints.RECALL, recall))["progress"]
    own = [each for each in progress if each["organization"] == member]
    counts = {
        "held": own[0]["held"] if own else [],
        "dispensed": own[0]["dispensed"] if own else [],
        "resolved": resolved + len(others),
    }
    result = {
        "recall": recall.hex(),
        "organization": member,
        "given": given + inherited,
        "recorded": recorded,
        "rejected": rejected,
        "gaps": list(dict.fromkeys(gaps + inherited_gaps + record_gaps)),
        "counts": counts,
    }
    await print_goods(session, result, _text(result))


async def _inherited(
    session: Session, recall: bytes, names: tuple[str, ...]
) -> tuple[list[dict[str, Any]], list[str]]:
    """Returns the rows for the dispensings of the members that the organization took over, and
    their gaps."""
    api, chain_id, rows = session.api, session.network.chain_id, list[dict[str, Any]]()
    wallets, gaps = await former_wallets(session)
    for member, wallet in wallets.items():
        reader, products = RecordReader(api, wallet, chain_id), ProductKeys(api, wallet, chain_id)
        search = _Search(session, reader, products, member)
        dispensings, more = await search.read(recall)
        found = patients_of(tag_keys(wallet), search.tags, names)
        rows += [search.row(to_document(each), found.get(each.number)) for each in dispensings]
        gaps += more
    return rows, gaps


async def former_wallets(session: Session) -> tuple[dict[str, Wallet], list[str]]:
    """Returns a wallet for each member that the organization took over, and a gap for each whose
    keys are unavailable. The keys that they handed over stay in memory."""
    api, chain_id = session.api, session.network.chain_id
    former = (await api.get(endpoints.MEMBERS)).former
    found, gaps, heirs = dict[str, Wallet](), list[str](), [session.wallet]
    while heirs:
        heir = heirs.pop()
        for left in (it for it in former if it.successor == heir.organization):
            assert left.handover is not None, "a member with a successor has handed over its keys"
            try:
                sealed = await api.attachment(left.handover)
                keys = open_handover(sealed, chain_id, left.organization, heir.organization_keys)
            except (ApiError, InvalidMessage, Tampered) as error:
                gaps.append(
                    f"the keys of {left.organization} are unavailable ({error.code}), so its "
                    "events were not searched; search its systems"
                )
                continue
            heirs.append(replace(heir, organization=left.organization, organization_keys=keys))
            found[left.organization] = heirs[-1]
    return found, gaps


async def list_dispensings(
    session: Session, recall: bytes, to: str, organization: str | None = None
) -> tuple[list[Dispensing], list[str]]:
    """Returns the dispensings or sales of recalled goods, and the list's gaps. `organization`
    defaults to the caller's."""
    found, gaps = list[Dispensing](), set[str]()
    pages = session.api.pages(
        endpoints.DISPENSINGS, "after", recall, to=to, organization=organization, limit=PAGE_SIZE
    )
    async for page in pages:
        found += page.items
        gaps.update(GAPS[each] for each in page.gaps)
    return found, sorted(gaps)


def format_gaps(gaps: Iterable[str]) -> str:
    return "".join(f"\nthe list may be incomplete: {each}" for each in gaps)


async def _recorded(
    session: Session, recall: bytes
) -> tuple[list[dict[str, Any]], list[dict[str, Any]], list[str]]:
    """Returns the patients whose records name recalled goods, the rejected messages that may name
    them, and why any patients may be missing."""
    found, unread, gaps, rejected = [], 0, list[str](), list[RejectedMessage]()
    try:
        async for page in session.api.pages(RECALL_RECORDS, "after", recall):
            found += [to_document(each) for each in page.items]
            unread += page.unread
            gaps += [GAPS[each] for each in page.gaps]
            rejected += page.rejected
    except ApiError as error:  # The patients of the dispensing events must still be listed.
        gaps.append(
            f"your medical records were not searched in full ({error.code}); if you keep any here, "
            "run this command again at the node with your gateway"
        )
    if unread:
        gaps.append(
            f"{unread} matching record(s) are denied to this wallet or cannot be read now; try "
            "again, or ask a clinician to search in the web app"
        )
    if len(rejected) == REJECTED_MAX:
        gaps.append("only the newest rejected messages are listed; see `medlock inbox list`")
    return found, [to_document(each) for each in rejected], gaps


def read_patients(file: Path) -> tuple[str, ...]:
    """Returns each line of a file and each of its CSV cells, since any could be a patient's
    identifier. Raises `MalformedFile` if the file is empty or not UTF-8."""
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
        # Only the identifier that was dispensed to matches a tag, so other cells do no harm.
        for quoted, bare in _CELL.findall(name):
            if cell := (quoted or bare).strip():
                names[cell] = None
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
    """Finds the patient who received the goods in each dispensing event."""

    session: Session
    reader: RecordReader
    products: ProductKeys
    predecessor: str | None = None
    """The former member whose events are searched, or None for the organization's own."""
    shown: dict[str, str] = field(default_factory=dict)
    """Maps the ledger's hashed identifier of each pack to the identifier printed on the pack."""
    tags: dict[int, tuple[bytes, str]] = field(default_factory=dict)
    """The patient tag and event ID of each event that was read, by number."""
    errors: dict[int, str | None] = field(default_factory=dict)

    async def read(self, recall: bytes) -> tuple[list[Dispensing], list[str]]:
        """Reads the dispensings of a recall's goods, and returns them with the list's gaps."""
        dispensings, gaps = await list_dispensings(
            self.session, recall, "patients", self.predecessor
        )
        entries = {each.number: each.event for each in dispensings}
        try:
            for number, entry in entries.items():
                self.errors[number] = await self._read(number, entry)
        except ApiError as error:
            # The patients found so far must be listed, and each further read could time out too.
            self.errors = dict.fromkeys(entries, error.code) | self.errors
            gaps.append(f"your dispensing events were not read in full ({error.code}); try again")
        return dispensings, gaps

    def row(self, given: dict[str, Any], patient: str | None) -> dict[str, Any]:
        """Describes a dispensing that was read, with its `patient` or why that is unknown."""
        number, event = int(given["number"]), given["event"]
        return {
            "event": number,
            "lot": given["lot"],
            "items": [self.shown.get(each, each) for each in given["items"]],
            "pieces": given["pieces"],
            "amount": given["amount"],
            "how": _dispensing_kind(event),
            "given_ms": event["event_time_ms"],
            "patient": patient,
            "predecessor": self.predecessor,
            "cautions": given["cautions"],
            "why": None if patient is not None else self.errors[number] or _NO_MATCH,
        }

    async def _read(self, number: int, entry: EventEntry) -> str | None:
        """Notes an event's tag and hidden serial numbers. Returns an error code if it cannot."""
        assert entry.tag is not None, "a dispensing event must have a patient tag"
        try:
            key = await self.reader.category_key(document_name(entry))
            attachment = await self.session.api.attachment(entry.content.ciphertext)
            raw = open_document(attachment, entry, key, self.session.network.chain_id)
            event = only_event(raw)
        except (NotARecipient, Tampered, InvalidMessage) as error:
            return error.code
        except ApiError as error:
            if error.status in _GONE:
                return error.code
            raise
        for gtin, secret in (await self.products.readable(event)).items():
            if secret is not None:
                named = [each for each in event.epcs if each.gtin == gtin and each.serial]
                self.shown |= {hidden_name(each, secret, "item"): each.text for each in named}
        self.tags[number] = entry.tag, event.event_id
        return None


def _text(result: dict[str, Any]) -> str:
    counts, given = result["counts"], result["given"]
    held, dispensed = format_totals(counts["held"]), format_totals(counts["dispensed"])
    rows = [
        (what, each["how"], format_time(each["given_ms"]), _format_patient(each))
        for each in given
        for what in _goods(each)
    ]
    rows += [_record_row(each, it) for each in result["recorded"] for it in each["records"]]
    if rows:
        head = table(("goods", "status", "when", "patient"), rows)
    elif result["gaps"]:
        head = f"no dispensing event of {result['organization']} names the recalled goods"
    else:
        head = f"{result['organization']} has not dispensed any of the recalled goods"
    head += format_gaps(result["gaps"])
    for each in result["rejected"]:
        name = (
            one_line(f"{each['label']} from {each['sender']}")
            if each["sender"]
            else "of an unknown sender"
        )
        head += f"\n  {each['id']}: message {name}, received at {format_time(each['time_ms'])}"
    unknown = len({each["event"] for each in given if each["patient"] is None})
    lost = f"; the patients of {unknown} events are unknown" if unknown else ""
    if any(each["why"] == _NO_MATCH and "no_patient" not in each["cautions"] for each in given):
        lost += "\nlist all identifiers in --patients, also those that were used before a merge"
    command = (
        f"medlock supply recall acknowledge {result['recall']} --held {quote(held)} --dispensed "
        f"{quote(dispensed)} --resolved {counts['resolved']}"
    )
    advice = "to acknowledge the recall, run:"
    if rows:
        advice = "notify these patients, then run this with N set to the number you reached:"
        command += " --notified N"
    totals = f"{held} held, {dispensed} dispensed, {counts['resolved']} resolved{lost}"
    return f"{head}\n{totals}\n{advice}\n{command}"


def _record_row(patient: dict[str, Any], record: dict[str, Any]) -> tuple[str, str, str, str]:
    goods = ", ".join(f"{it} {record[it]}" for it in ("gtin", "lot", "serial") if record[it])
    name = ", ".join(filter(None, (patient["name"], *patient["numbers"]))) or patient["patient"]
    notes = [_CAUTIONS[each] for each in record["cautions"]]
    if record["is_new"]:
        notes.append("new since your acknowledgment")
    status = f"recorded ({record['reference'].partition('/')[0]})"
    who = "; ".join([one_line(name), *notes])
    return one_line(goods), status, format_time(record["written_ms"]), who


def _goods(given: dict[str, Any]) -> list[str]:
    """Lists the serialized items and any amount of a lot in a dispensing event (`given`)."""
    goods, lot = list(given["items"]), given["lot"]
    if lot == ANY_GOODS:
        lot = "unknown goods"
    elif lot.startswith(MADE):
        lot = f"a compounded or repackaged product ({lot})"
    if given["amount"] is not None:
        goods.append(f"{format_amount(given['amount'])} of {lot}")
    # Unknown items and refilled containers are not named, but their patient still needs a row.
    return goods or [f"{given['pieces']} of {lot}"]


def _dispensing_kind(event: dict[str, Any]) -> str:
    if PARTIALLY_DISPENSED in (event["disposition"], *event["conditions"]):
        return "partially dispensed"
    return _STEPS.get(event["step"], f"recorded ({event['step']})")


def _format_patient(given: dict[str, Any]) -> str:
    if given["patient"] is not None:
        name = one_line(given["patient"])
    else:
        name = "unknown" if given["why"] == _NO_MATCH else f"unknown ({given['why']})"
    former = [f"a patient of {given['predecessor']}"] if given["predecessor"] else []
    return "; ".join([name, *former, *(_CAUTIONS[each] for each in given["cautions"])])
