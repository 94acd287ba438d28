"""`medlock supply capture`: puts EPCIS events on the chain, sealed, in one transaction.

As with bundles (`cli.records.bundle_submission`), a transaction is saved to disk before it is sent, and an
unfinished capture is finished first: capturing the same file again continues with the same
transaction.
"""

import asyncio
import contextlib
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, get_args

import click
import msgspec

from chain.errors import InvalidMessage
from cli.connection import ConnectionOptions, Endpoint, connection_options, resolve_member
from cli.output import json_option, print_document, table
from cli.records.bundle_submission import EPOCH_CODES, BundleSubmitter, validity_end_ms
from client import endpoints
from client.api import Client
from client.builder import Network, TransactionBuilder
from client.committed_events import Recapture, difference, find_corrected, find_event
from client.crypto.category import CategoryKey
from client.crypto.hidden_serials import ProductKeys
from client.dispensing import tags_of
from client.epcis.document import DOCUMENT_BYTES_MAX, parse_document
from client.epcis.events import Event
from client.epcis.facts import NO_KEYS, capture_of, parties_named, products_named
from client.epcis.faults import InvalidDocument
from client.epcis.identity import event_identity, is_same
from client.errors import ApiError, NotARecipient
from client.event_capture import (
    EVENTS_MAX,
    CapturedEvent,
    CaptureSubmission,
    EventToCapture,
    Visibility,
    add_event,
    event_names,
    readers_category,
    readers_of,
    standalone,
)
from client.files import read_bounded
from client.intent import IntentFile, capture_intent
from client.reading import RecordReader
from client.wallets.wallet import Wallet, load_wallet
from client.writing import event_target
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.identity import OrganizationEntry
from node.operator.errors import InvalidArgument, MalformedFile, OperatorError, TransactionRejected

EXISTS: Final = "supply.event_exists"
_ERRORS_SHOWN: Final = 8
_ACTION: Final = re.compile(r"actions\[(\d+)\]")
_NOBODY: Final = frozenset({"party.unknown", "product.unknown"})


@dataclass(frozen=True, slots=True)
class CaptureOptions:
    """`binding` events change custody, others are only recorded. `patient` is the site's own name
    for the patient to whom packs are dispensed."""

    binding: bool = True
    visibility: Visibility = "consortium"
    patient: str | None = None


@dataclass(frozen=True, slots=True)
class LedgerContext:
    """What building a capture needs from the ledger: the owners of GLNs, the manufacturers of
    products, and the keys of products whose serial numbers are hidden."""

    parties: dict[str, str]
    makers: dict[str, str]
    members: tuple[OrganizationEntry, ...]
    hidden: Mapping[str, bytes]


@click.command()
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option(
    "--recording", is_flag=True, help="Only record the events, without changing custody or status."
)
@click.option(
    "--visibility",
    type=click.Choice(get_args(Visibility)),
    default="consortium",
    show_default=True,
    help="Who can read the documents: all members, or only sender, receiver and manufacturer.",
)
@click.option(
    "--patient",
    help="Your own name for the patient to whom packs are dispensed. Never leaves this machine.",
)
@connection_options
@json_option
def capture(
    *,
    options: ConnectionOptions,
    file: Path,
    recording: bool,
    visibility: Visibility,
    patient: str | None,
) -> None:
    """Capture an EPCIS 2.0 document, or a single event, in one transaction."""
    endpoint = resolve_member(options)
    raw = read_bounded(file, DOCUMENT_BYTES_MAX)
    capture_options = CaptureOptions(not recording, visibility, patient)
    done = asyncio.run(capture_file(endpoint, raw, capture_options))
    print_document(done, _text(done))


def _text(done: dict[str, Any]) -> str:
    events = done["events"]
    rows = [
        (each["id"], "captured" if each["captured"] else "already on the chain") for each in events
    ]
    if done["transaction"] is None:
        head = "nothing to capture: all events are on the chain already"
    else:
        head = f"transaction {done['transaction']} at height {done['height']}"
    if all(each["captured"] for each in events):
        return f"{head}\n{table(('event',), [row[:1] for row in rows])}"
    return f"{head}\n{table(('event', 'outcome'), rows)}"


async def capture_file(
    endpoint: Endpoint, raw: bytes, capture_options: CaptureOptions
) -> dict[str, Any]:
    """Captures the document `raw` and waits for the commit. Returns what `supply capture` prints.
    Identical events that are on the chain already are left out, which `captured` shows."""
    events = read_events(raw)
    async with endpoint.connect() as (api, _):
        submitter = await BundleSubmitter.open(endpoint, api)
        digest = _digest(events, capture_options)
        done = await submitter.finish_earlier(digest)
        for last in (False, True):
            try:
                return await _capture(submitter, events, capture_options, digest, done)
            except OperatorError as error:
                # A colleague may have opened the category meanwhile, or its next epoch.
                if last or not any(each in error.cause for each in (EPOCH_CODES, _OPENED)):
                    raise
    raise AssertionError("the second attempt returns or raises")


_OPENED: Final = "category.already_open"


def read_events(raw: bytes) -> tuple[Event, ...]:
    """The events of a document. E018 lists the errors with their positions."""
    try:
        events = parse_document(raw).events
    except InvalidDocument as refusal:
        result = [f"{each.pointer or '/'}: {each.code}: {each.cause}" for each in refusal.faults]
        more = len(result) - _ERRORS_SHOWN
        if more > 0:
            result[_ERRORS_SHOWN:] = [f"and {more} more"]
        why = _NOT_JSON if refusal.code.startswith("json.") else _NOT_EPCIS
        raise MalformedFile(_listed(result), why=why, fix=_CORRECT) from None
    if not 1 <= len(events) <= EVENTS_MAX:
        raise MalformedFile(
            f"{len(events)} events; a transaction takes 1 to {EVENTS_MAX}",
            why="a file is captured in one transaction",
            fix="split the document" if events else "add an event to epcisBody.eventList",
        )
    return _each_once(events)


_NOT_JSON: Final = "an EPCIS 2.0 document must be JSON (RFC 8259)"
_NOT_EPCIS: Final = "the document is not valid EPCIS 2.0"
_CORRECT: Final = "correct the file at each position (a JSON Pointer), and capture it again"


def _listed(result: Sequence[str]) -> str:
    """Lists one error per line."""
    if len(result) == 1:
        return result[0]
    return "\n".join(["the document has errors", *(f"  {each}" for each in result)])


def _each_once(events: Sequence[Event]) -> tuple[Event, ...]:
    """Removes duplicates, however they are written; E018 if two different events have the same
    id."""
    found: dict[tuple[bytes, ...], tuple[Event, bytes]] = {}
    for index, event in enumerate(events):
        document = standalone(event)[1]
        _, known = found.setdefault(event_names(event, ()), (event, document))
        if not is_same(known, document):
            raise MalformedFile(
                f"/epcisBody/eventList/{index}/eventID: epcis.repeated_event_id: another event of "
                "the document has the same id",
                why="an event id must be unique",
                fix="give one of them another eventID, or none",
            )
    return tuple(event for event, _ in found.values())


async def _capture(
    submitter: BundleSubmitter,
    events: Sequence[Event],
    capture_options: CaptureOptions,
    digest: bytes,
    done: dict[str, Any] | None,
) -> dict[str, Any]:
    """Captures those of `events` that are not on the chain. `done` is the result of an earlier
    capture of the same file that has now been finished."""
    wallet = load_wallet(submitter.path, submitter.endpoint.unlocked.passphrase)
    context = await load_context(submitter.api, events)
    products = ProductKeys(submitter.api, wallet, submitter.network.chain_id)
    hidden = {gtin: key for event in events for gtin, key in (await products.of(event)).items()}
    context = replace(context, hidden=hidden)
    keys = EventKeys(submitter.api, wallet, submitter.network, capture_options.visibility, context)
    there = await _find_captured(submitter, keys, events, capture_options)
    new = set() if done is None else {each["key"] for each in done["events"]}
    rows = {
        index: {"id": standalone(events[index])[0], "key": key, "captured": key in new}
        for index, key in there.items()
    }
    new_events = {index: event for index, event in enumerate(events) if index not in there}
    if new_events:
        done = await _write(submitter, keys, new_events, capture_options, digest)
        for index, each in zip(new_events, done["events"], strict=True):
            rows[index] = {**each, "captured": True}
    stands = {"transaction": None, "height": None} if done is None else done
    return {**stands, "events": [rows[index] for index in sorted(rows)]}


async def _find_captured(
    submitter: BundleSubmitter,
    keys: "EventKeys",
    events: Sequence[Event],
    capture_options: CaptureOptions,
) -> dict[int, str]:
    """Those of `events` that are on the chain, with the keys under which they are. E033 if a
    different event has the same id there."""
    found = {}
    for index, event in enumerate(events):
        binding, patient = capture_options.binding, capture_options.patient
        known = await keys.known_for(event)
        entry = await find_event(submitter.api, event, known, keys.wallet.author, binding=binding)
        if entry is None:
            continue
        event_id, document = standalone(event)
        tags = None if patient is None else tags_of(keys.wallet, patient, event_id)
        again = Recapture(event_identity(document), binding, tags)
        differs = await difference(
            keys.reader, submitter.api, submitter.network.chain_id, again, entry
        )
        if differs:
            raise TransactionRejected(
                f"rejected: {EXISTS} at events[{index}].eventID: {differs}",
                why="an event id is permanent, and the content of its event never changes",
                fix="leave the event out; if it is a different event, give it another eventID, or "
                "none; to correct an error, capture the same event with an errorDeclaration",
            )
        found[index] = entry.event.hex()
    return found


async def _write(
    submitter: BundleSubmitter,
    keys: "EventKeys",
    events: Mapping[int, Event],
    capture_options: CaptureOptions,
    digest: bytes,
) -> dict[str, Any]:
    """Captures all `events`, keyed by their positions in the file, in one transaction."""
    builder = TransactionBuilder(submitter.network, keys.wallet, os.urandom)
    captured, positions = [], {}
    for index, event in events.items():
        key = await keys.key_for(builder, event)
        positions[builder.size] = index
        corrects = await find_corrected(
            submitter.api,
            event,
            await keys.known_for(event),
            keys.before.author,
            binding=capture_options.binding,
        )
        try:
            captured.append(
                add_capture(builder, event, key, capture_options, keys.context, corrects)
            )
        except InvalidMessage as refusal:
            field = f"events[{index}].{refusal.field}"
            cause = f"{field}: {refusal.code}: {refusal.cause}"
            raise MalformedFile(cause, why=_UNSAID, fix=_MEND_EVENT) from None
    built = builder.sign(await validity_end_ms(submitter.api))
    submission = CaptureSubmission(built, tuple(captured), keys.wallet)
    file = IntentFile.for_transaction(
        submitter.path, submitter.endpoint.unlocked.passphrase, built.id
    )
    intent = capture_intent(submission, digest, keys.before)
    file.save(intent, os.urandom)
    try:
        return await submitter.finish(file, intent, sent_before=False)
    except OperatorError as error:
        raise _with_positions(error, positions) from None


_UNSAID: Final = "the ledger cannot represent this event"
_MEND_EVENT: Final = (
    "correct this field of the event (events are counted from 0), and capture the file again"
)


def _with_positions(error: OperatorError, positions: Mapping[int, int]) -> OperatorError:
    """The same error with positions in the file instead of the transaction."""

    def place(found: re.Match[str]) -> str:
        index = positions.get(int(found[1]))
        return found[0] if index is None else f"events[{index}]"

    return type(error)(_ACTION.sub(place, error.cause), why=error.why, fix=error.fix)


def add_capture(
    builder: TransactionBuilder,
    event: Event,
    key: CategoryKey,
    capture_options: CaptureOptions,
    context: LedgerContext,
    corrects: bytes | None = None,
) -> CapturedEvent:
    """Adds the capture of one event to the transaction of `builder`."""
    event_id, document = standalone(event)
    tag = None
    if capture_options.patient is not None:
        tags = tags_of(builder.sender, capture_options.patient, event_id)
        if not tags:
            raise InvalidArgument("--patient needs the wallet of an organization's service")
        tag = tags[0]

    def facts(named: bytes, content: EventContent) -> SupplyCapture:
        return capture_of(
            event,
            named,
            content,
            context.parties,
            binding=capture_options.binding,
            tag=tag,
            hidden=context.hidden,
        )

    return add_event(builder, EventToCapture(event_id, document, facts, corrects), key)


class EventKeys:
    """The keys with which a wallet seals events: one for each set of readers, looked up once."""

    def __init__(
        self,
        api: Client,
        wallet: Wallet,
        network: Network,
        visibility: Visibility,
        context: LedgerContext,
    ) -> None:
        self.before = wallet
        """As it was kept."""
        self.context = context
        self.reader = RecordReader(api, wallet, network.chain_id)
        self._api = api
        self._visibility = visibility
        self._keys: dict[bytes, CategoryKey] = {}
        self._looked: set[bytes] = set()

    @property
    def wallet(self) -> Wallet:
        """The wallet with every key that was found or created."""
        found = self.reader.wallet
        for key in self._keys.values():
            found = found.with_category_key(key)
        return found

    async def key_for(self, builder: TransactionBuilder, event: Event) -> CategoryKey:
        """The key for an event. Opens its category in the transaction of `builder` if it is new, or
        not yet sealed to all who should read it."""
        readers = self._readers(event, self._visibility)
        category = readers_category(self._visibility, [each.id for each in readers])
        if category not in self._keys:
            place = await event_target(self._api, self.reader, category, readers)
            self._keys[category] = place.write_key(builder)
        return self._keys[category]

    async def known_for(self, event: Event) -> tuple[CategoryKey, ...]:
        """The keys under which the event may be on the chain for its parties only."""
        readers = self._readers(event, "parties")
        category = readers_category("parties", [each.id for each in readers])
        if category not in self._looked:
            current = (await event_target(self._api, self.reader, category, readers)).current
            if current is not None:
                for epoch in range(current.epoch):
                    earlier = msgspec.structs.replace(current, epoch=epoch)
                    with contextlib.suppress(NotARecipient):
                        await self.reader.category_key(earlier)
            self._looked.add(category)
        wallet = self.reader.wallet
        return tuple(
            each
            for each in wallet.category_keys
            if (each.name.author, each.name.category) == (wallet.author, category)
        )

    async def shared_key(self, builder: TransactionBuilder) -> tuple[CategoryKey, bool]:
        """The key of the consortium's category; True where `builder` has to open it."""
        category = readers_category("consortium", ())
        place = await event_target(self._api, self.reader, category, self.context.members)
        return place.write_key(builder), place.key is None

    def _readers(self, event: Event, visibility: Visibility) -> tuple[OrganizationEntry, ...]:
        if visibility == "consortium":
            return self.context.members
        author = self.reader.wallet.organization or ""
        wanted = readers_of(event, author, self.context.parties, self.context.makers)
        return tuple(each for each in self.context.members if each.id in wanted)


async def load_context(api: Client, events: Sequence[Event]) -> LedgerContext:
    """The parties and products that `events` refer to, as far as the ledger knows them; without
    keys."""
    parties: dict[str, str] = {}
    makers: dict[str, str] = {}
    for gln in sorted({each for event in events for each in parties_named(event)}):
        try:
            parties[gln] = (await api.get(endpoints.PARTY, gln)).organization
        except ApiError as error:
            if error.code not in _NOBODY:
                raise
    for gtin in sorted({each for event in events for each in products_named(event)}):
        try:
            makers[gtin] = (await api.get(endpoints.PRODUCT, gtin)).product.manufacturer
        except ApiError as error:
            if error.code not in _NOBODY:
                raise
    return LedgerContext(parties, makers, await api.members(), NO_KEYS)


def _digest(events: Sequence[Event], capture_options: CaptureOptions) -> bytes:
    """Identifies a capture by content and options, so that a repeated command continues it."""
    seen = sha256(
        f"{capture_options.binding} {capture_options.visibility} {capture_options.patient}".encode()
    )
    for event in events:
        seen.update(sha256(standalone(event)[1]).digest())
    return seen.digest()
