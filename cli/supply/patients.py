"""`medlock supply recall patients`: finds the patients who received recalled goods.

It prints the answer of `client.supply.recipients`, which runs in this process, so the patient
identifiers never leave this machine.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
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
from client.committed_events import read_event
from client.errors import ApiError, Tampered
from client.files import read_bounded
from client.models.paging import RecallPage
from client.models.recalls import Dispensing
from client.reading import RecordReader
from client.supply.dispensing import tag_keys
from client.supply.hidden_serials import ProductKeys
from client.supply.recall_records import RECALL_RECORDS, REJECTED_MAX, AffectedPatients
from client.supply.recipients import NO_MATCH, Dose, Recipients, find_recipients, split_numbers
from client.wallets.handover import open_handover
from client.wallets.wallet import Wallet
from ledger.schema.goods import EventEntry
from ledger.supply.events.steps import ADMINISTERING, PARTIALLY_DISPENSED
from ledger.supply.naming import ANY_GOODS, MADE
from node.operator.errors import InvalidArgument, MalformedFile
from supply.epcis.facts import hidden_name

PATIENTS_BYTES_MAX: Final = 1 << 26
_CAUTIONS: Final = {
    "refused": "does not add up (verify it)",
    "lot_unknown": "possibly affected",
    "product_unknown": "possibly affected (no GTIN)",
    "serial_unknown": "possibly affected (serial number unknown)",
    "partly_indexed": "possibly affected (too many goods to index)",
    "former_number": "possibly affected (dispensed under a former number)",
    "goods_erased": "possibly affected (the drug or device is erased or unreadable)",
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
    "behind": (
        "this node is cut off, a replica is down, or some events have yet to be captured or "
        "judged; try again later"
    ),
    "changed": "the matching records changed during the search; try again",
    "events": "your dispensing events were not read in full ({cause}); try again",
    "handover": "a former member's keys are unavailable, so its events were not read; search its "
    "systems",
    "predecessor": "a former member's records were not searched; search the systems you took over",
    "product_key": "serial numbers were not compared; ask the manufacturer for the product's key",
    "records": "your medical records were not searched in full ({cause}); if you keep any here, "
    "run this command again at the node with your gateway",
    "rejected": "messages that were not stored or need a check may name the goods; see "
    "`medlock inbox show`",
    "undecrypted": "some records cannot be decrypted; search the systems that sent them",
    "unindexed": "some records failed to be indexed; see `medlock status`",
}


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
    member = session.wallet.organization
    if member is None or not session.wallet.organization_keys:
        raise InvalidArgument(
            "finding patients requires an organization's service wallet",
            fix="use --as with the service wallet that captured the dispensing events",
        )
    sources = _ApiSources(session, recall)
    found = await find_recipients(sources, names)
    progress = to_document(await session.api.get(endpoints.RECALL, recall))["progress"]
    own = [row for row in progress if row["organization"] == member]
    counts = {
        "held": own[0]["held"] if own else [],
        "dispensed": own[0]["dispensed"] if own else [],
        "resolved": found.patients,
    }
    result = {
        "recall": recall.hex(),
        "organization": member,
        "complete": found.complete,
        "given": [_dose_document(dose, sources.shown) for dose in found.given],
        "recorded": [to_document(patient) for patient in found.recorded],
        "rejected": [to_document(entry) for entry in found.rejected],
        "gaps": _gap_sentences(found),
        "gap_codes": list(found.gaps),
        "unknown": found.unknown,
        "unread": found.unread,
        "counts": counts,
    }
    await print_goods(session, result, _text(result))


class _ApiSources:
    """The `Sources` of one recall, through a node's API. The node needs no gateway."""

    def __init__(self, session: Session, recall: bytes) -> None:
        self._session = session
        self._recall = recall
        self._former: dict[str, Wallet] = {}
        self.shown: dict[str, str] = {}
        """Maps the ledger's hashed identifier of each pack to the one printed on the pack."""

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return work()

    async def tag_keys(self) -> Mapping[str | None, Sequence[bytes]]:
        self._former, unavailable = await former_wallets(self._session)
        keys: dict[str | None, Sequence[bytes]] = {None: tag_keys(self._session.wallet)}
        for member, wallet in self._former.items():
            keys[member] = tag_keys(wallet)
        for member in unavailable:
            keys[member] = ()
        return keys

    def dispensings(self, predecessor: str | None) -> AsyncIterator[RecallPage[Dispensing]]:
        return dispensing_pages(self._session, self._recall, "patients", predecessor)

    async def event_ids(
        self, predecessor: str | None, entries: Mapping[int, EventEntry]
    ) -> AsyncIterator[tuple[int, str]]:
        api, chain_id = self._session.api, self._session.network.chain_id
        wallet = self._session.wallet
        if predecessor is not None:
            wallet = self._former[predecessor]
        reader, products = RecordReader(api, wallet, chain_id), ProductKeys(api, wallet, chain_id)
        for number, entry in entries.items():
            event = await read_event(reader, api, chain_id, entry)
            if event is None:
                continue
            secrets = await products.readable(event)
            for epc in event.epcs:
                if epc.serial and (secret := secrets.get(epc.gtin)):
                    self.shown[hidden_name(epc, secret, "item")] = epc.text
            yield number, event.event_id

    def records(self) -> AsyncIterator[AffectedPatients]:
        return self._session.api.pages(RECALL_RECORDS, "after", self._recall)


async def former_wallets(session: Session) -> tuple[dict[str, Wallet], list[str]]:
    """Returns a wallet for each member that the organization took over, and the members whose
    keys are unavailable. The keys that they handed over stay in memory."""
    api, chain_id = session.api, session.network.chain_id
    former = (await api.get(endpoints.MEMBERS)).former
    found, unavailable, heirs = dict[str, Wallet](), list[str](), [session.wallet]
    while heirs:
        heir = heirs.pop()
        predecessors = (left for left in former if left.successor == heir.organization)
        for left in predecessors:
            assert left.handover is not None, "a member with a successor has handed over its keys"
            try:
                sealed = await api.attachment(left.handover)
                keys = open_handover(sealed, chain_id, left.organization, heir.organization_keys)
            except ApiError, InvalidMessage, Tampered:
                unavailable.append(left.organization)
                continue
            heirs.append(replace(heir, organization=left.organization, organization_keys=keys))
            found[left.organization] = heirs[-1]
    return found, unavailable


def dispensing_pages(
    session: Session, recall: bytes, to: str, organization: str | None
) -> AsyncIterator[RecallPage[Dispensing]]:
    """Yields the dispensings or sales of recalled goods by `organization`, or the caller's."""
    return session.api.pages(
        endpoints.DISPENSINGS, "after", recall, to=to, organization=organization, limit=PAGE_SIZE
    )


def format_gaps(gaps: Iterable[str]) -> str:
    return "".join(f"\nthe list may be incomplete: {gap}" for gap in gaps)


def _gap_sentences(found: Recipients) -> list[str]:
    sentences = [GAPS[gap].format(cause=found.causes.get(gap)) for gap in found.gaps]
    if found.unread:
        sentences.append(
            f"{found.unread} matching record(s) are denied to this wallet or cannot be read now; "
            "try again, or ask a clinician to search in the web app"
        )
    if len(found.rejected) == REJECTED_MAX:
        sentences.append("only the newest rejected messages are listed; see `medlock inbox list`")
    return sentences


def read_patients(file: Path) -> tuple[str, ...]:
    """Returns the possible patient identifiers in a file. Raises `MalformedFile` if the file is
    empty or not UTF-8."""
    raw = read_bounded(file, PATIENTS_BYTES_MAX)
    if len(raw) > PATIENTS_BYTES_MAX:
        raise MalformedFile(
            f"--patients: the file is larger than {PATIENTS_BYTES_MAX >> 20} MiB",
            fix="split the file, and run the command for each part",
        )
    try:
        names = split_numbers(raw.decode("utf-8"))
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise MalformedFile(
            f"--patients, line {line}: not UTF-8", fix="save the file as UTF-8"
        ) from None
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
    return names


def _dose_document(dose: Dose, shown: Mapping[str, str]) -> dict[str, Any]:
    given = to_document(dose.dispensing)
    return {
        "event": given["number"],
        "lot": given["lot"],
        "items": [shown.get(item, item) for item in given["items"]],
        "pieces": given["pieces"],
        "amount": given["amount"],
        "how": _dispensing_kind(given["event"]),
        "given_ms": given["event"]["event_time_ms"],
        "patient": dose.patient,
        "predecessor": dose.predecessor,
        "cautions": given["cautions"],
        "why": dose.why,
    }


def _text(result: dict[str, Any]) -> str:
    counts, given = result["counts"], result["given"]
    held, dispensed = format_totals(counts["held"]), format_totals(counts["dispensed"])
    rows = [
        (what, dose["how"], format_time(dose["given_ms"]), _format_patient(dose))
        for dose in given
        for what in _goods(dose)
    ]
    rows += [
        _record_row(patient, record)
        for patient in result["recorded"]
        for record in patient["records"]
    ]
    if rows:
        head = table(("goods", "status", "when", "patient"), rows)
    elif not result["complete"]:
        head = f"no dispensing event of {result['organization']} names the recalled goods"
    else:
        head = f"{result['organization']} has not dispensed any of the recalled goods"
    head += format_gaps(result["gaps"])
    for rejection in result["rejected"]:
        name = (
            one_line(f"{rejection['label']} from {rejection['sender']}")
            if rejection["sender"]
            else "of an unknown sender"
        )
        received = format_time(rejection["time_ms"])
        head += f"\n  {rejection['id']}: message {name}, received at {received}"
    unknown = result["unknown"]
    lost = f"; the patients of {unknown} events are unknown" if unknown else ""
    if any(dose["why"] == NO_MATCH and "no_patient" not in dose["cautions"] for dose in given):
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
    goods = ", ".join(
        f"{field} {record[field]}" for field in ("gtin", "lot", "serial") if record[field]
    )
    name = ", ".join(filter(None, (patient["name"], *patient["numbers"]))) or patient["patient"]
    notes = [_CAUTIONS[caution] for caution in record["cautions"]]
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
        name = "unknown" if given["why"] == NO_MATCH else f"unknown ({given['why']})"
    former = [f"a patient of {given['predecessor']}"] if given["predecessor"] else []
    return "; ".join([name, *former, *(_CAUTIONS[caution] for caution in given["cautions"])])
