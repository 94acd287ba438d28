"""`medlock supply capture`: encrypts EPCIS events and commits them.

The transaction is saved to disk before it is sent (`cli.records.bundle_submission`), so capturing
the same file again resumes an unfinished capture instead of duplicating it.
"""

import asyncio
import contextlib
import os
import re
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, get_args

import click
import msgspec

from chain.errors import InvalidMessage
from cli.arguments import EXISTING_FILE
from cli.connection import ConnectionOptions, Endpoint, connection_options, resolve_member
from cli.error_mapping import explain
from cli.options import end_timestamp
from cli.output import json_option, print_document, table
from cli.records.bundle_submission import EPOCH_CODES, BundleSubmitter, validity_end_ms
from client import endpoints
from client.api import Client
from client.builder import Network, TransactionBuilder
from client.committed_events import difference, find_corrected, find_event, read_event
from client.crypto.category import CategoryKey
from client.crypto.hidden_serials import ProductKeys
from client.dispensing import tag_keys
from client.epcis.document import DOCUMENT_BYTES_MAX, parse_document
from client.epcis.events import Event
from client.epcis.facts import NO_KEYS, parties_named, products_named
from client.epcis.faults import InvalidDocument
from client.epcis.outsiders import addressed, as_intake, check_return, is_return, with_file
from client.epcis.planning import (
    PLAN_BYTES_MAX,
    CaptureOptions,
    PlannedEvent,
    PlanTooLarge,
    plan,
    recordings,
    transactions,
)
from client.errors import ApiError, NotARecipient, Tampered
from client.event_capture import (
    EVENTS_MAX,
    NO_CONTENT,
    CapturedEvent,
    CaptureSubmission,
    EventToCapture,
    Visibility,
    add_event,
    readers_category,
    readers_of,
)
from client.files import read_bounded
from client.intent import IntentFile, capture_intent
from client.reading import RecordReader
from client.wallets.key_replacement import without_pending_organization_keys
from client.wallets.wallet import Wallet, load_wallet
from client.writing import event_target
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.identity import ORGANIZATION_KEY, OrganizationEntry
from ledger.schema.supply_fields import Amount
from node.operator.errors import InvalidArgument, MalformedFile, OperatorError, TransactionRejected

EXISTS: Final = "supply.event_exists"
_ERRORS_SHOWN: Final = 8
_ACTION: Final = re.compile(r"actions\[(\d+)\]")
_REJECTIONS: Final = (TransactionRejected, MalformedFile, NotARecipient)
_CODE: Final = re.compile(r"(?:^| )([a-z]+\.[a-z_]+)(?=[: ]|$)")
"""Matches a ledger rejection code, such as `party.unknown`, in an error message."""
_UNREGISTERED: Final = frozenset({"party.unknown", "product.unknown"})


@dataclass(frozen=True, slots=True)
class LedgerContext:
    """The ledger data needed to capture EPCIS events. `parties` maps GLNs to the members that own
    them, and `manufacturers` maps GTINs to members. `hidden` maps GTINs to product keys, the
    secrets with which serial numbers are hashed before they reach the chain."""

    parties: dict[str, str]
    manufacturers: dict[str, str]
    members: tuple[OrganizationEntry, ...]
    hidden: Mapping[str, bytes]


@click.command()
@click.argument("file", type=EXISTING_FILE)
@click.option(
    "--recording", is_flag=True, help="Only record the events, without changing custody or status."
)
@click.option(
    "--visibility",
    type=click.Choice(get_args(Visibility)),
    default="consortium",
    show_default=True,
    help="Who can decrypt the events: all members, or only the sender, receiver and manufacturer.",
)
@click.option(
    "--patient",
    help="Your own identifier for the patient who receives the packs. Never leaves this machine.",
)
@click.option(
    "--no-patient", is_flag=True, help="The goods go to a ward, for no patient in particular."
)
@click.option(
    "--intake",
    is_flag=True,
    help="Take in the file of a supplier outside the consortium, and vouch for its goods.",
)
@click.option(
    "--due",
    type=end_timestamp,
    metavar="TIME",
    help="The date or time by which the shipments should arrive. Usually seven days from now.",
)
@connection_options
@json_option
def capture(  # noqa: PLR0913 - one for each option
    *,
    options: ConnectionOptions,
    file: Path,
    recording: bool,
    visibility: Visibility,
    patient: str | None,
    no_patient: bool,
    intake: bool,
    due: int | None,
) -> None:
    """Capture an EPCIS document (JSON or XML), or a single event.

    The events take effect in the order of their eventTime. If the ledger rejects a dispensing
    event, it is still recorded without changing custody, so that recalls find the patient.
    """
    if no_patient and patient is not None:
        raise click.UsageError("--patient and --no-patient cannot be used together")
    endpoint = resolve_member(options)
    raw = read_bounded(file, DOCUMENT_BYTES_MAX)
    capture_options = CaptureOptions(not recording, visibility, patient, no_patient, intake, due)
    done = asyncio.run(capture_file(endpoint, raw, capture_options))
    print_document(done, _text(done))


def _text(done: dict[str, Any]) -> str:
    events = done["events"]
    rows = [
        (each["id"], "captured" if each["captured"] else "already on the chain") for each in events
    ]
    if done["transaction"] is None:
        head = "nothing to capture: all events are already on the chain"
    else:
        head = f"transaction {done['transaction']} at height {done['height']}"
    if exported := sum("exported" in each for each in events):
        head += f"\nshipments sold outside the consortium (no member has the GLN): {exported}"
    if "record" in done:
        head += (
            f"\nyou vouch for these goods; the supplier's file is kept as record {done['record']}"
        )
    if all(each["captured"] for each in events):
        return f"{head}\n{table(('event',), [row[:1] for row in rows])}"
    return f"{head}\n{table(('event', 'outcome'), rows)}"


async def capture_file(
    endpoint: Endpoint, raw: bytes, capture_options: CaptureOptions
) -> dict[str, Any]:
    """Captures the EPCIS document `raw`, waits for the commit, and returns the command's output.

    Events that are already on the chain are skipped and reported with `captured` set to false.
    """
    wallet = endpoint.unlocked.wallet
    member = wallet.organization or ""
    done: dict[str, Any] = {"events": []}
    async with endpoint.connect() as (api, _):
        keys = (ORGANIZATION_KEY.key(member, each.public.hash) for each in wallet.organization_keys)
        entries = [await api.value(each, ORGANIZATION_KEY) for each in keys]
        events = _planned(raw, capture_options, without_pending_organization_keys(wallet, entries))
        submitter = await BundleSubmitter.open(endpoint, api)
        parties = (await load_context(api, [each.parsed() for each in events])).parties
        with _file_errors():
            events = addressed(events, member, lambda _: parties)
        for each in transactions(events):
            try:
                step = await _commit(submitter, with_file(events, each))
            except _REJECTIONS as rejection:
                error = explain(rejection)
                if await _record(submitter, events[len(done["events"]) :], _code_of(error)):
                    error.why += "; dispensings, sales and reports of damage were still recorded"
                    error.details = {"recorded": True}
                raise error from None
            latest = done if done.get("transaction") and not step["transaction"] else step
            done = {**latest, "events": done["events"] + step["events"]}
        if events[0].record is not None and await _is_kept(api, events[0].record):
            done["record"] = events[0].record.hex()
    for event, row in zip(events, done["events"], strict=True):
        if event.is_export:
            row["exported"] = True
    return done


async def _is_kept(api: Client, record: bytes) -> bool:
    try:
        await api.get(endpoints.RECORD, record)
    except ApiError as error:
        if error.code != "record.unknown":
            raise
        return False
    return True


async def _commit(submitter: BundleSubmitter, events: Sequence[PlannedEvent]) -> dict[str, Any]:
    """Captures `events` in one transaction, and returns the command's output."""
    digest = sha256(msgspec.msgpack.encode(events)).digest()
    done = await submitter.finish_earlier(digest)
    for last in (False, True):
        try:
            return await _capture(submitter, events, digest, done)
        except OperatorError as error:
            # Another wallet may have just opened the category or its next epoch.
            if last or not any(each in error.cause for each in (EPOCH_CODES, _OPENED)):
                raise
    raise AssertionError("unreachable: the second attempt must return or raise")


async def _record(submitter: BundleSubmitter, events: Sequence[PlannedEvent], code: str) -> bool:
    """Commits a substitute event for each rejected event that a recall must still find, such as one
    that gave goods to a patient. `code` is the ledger's error for `events`. Returns whether any
    substitute was committed."""
    recorded = False
    context = await load_context(submitter.api, [each.parsed() for each in events])
    for event in events:
        candidates = recordings(event, code, context.parties, time.time_ns() // 1_000_000)
        with contextlib.suppress(*_REJECTIONS):  # A different event may have the same ID.
            if not candidates or (event.binding and await _is_captured(submitter, event)):
                continue
        for recording in candidates:
            # If no recording is accepted, the command reports the first rejection.
            try:
                await _commit(submitter, [recording])
            except _REJECTIONS as error:
                recorded |= recording is candidates[-1] and _code_of(explain(error)) == EXISTS
            else:
                recorded = True
                break
    return recorded


def _code_of(error: OperatorError) -> str:
    found = _CODE.search(error.cause)
    return "" if found is None else found[1]


_OPENED: Final = "category.already_open"


def _planned(raw: bytes, options: CaptureOptions, wallet: Wallet) -> tuple[PlannedEvent, ...]:
    """Parses the EPCIS document `raw`, applies the command's `options`, and returns the events in
    the order of capture. Raises `MalformedFile` with the position of each error."""
    if options.patient is not None and not tag_keys(wallet):
        raise InvalidArgument("--patient requires an organization's service wallet")
    if options.intake and not tag_keys(wallet):
        raise InvalidArgument("--intake requires an organization's service wallet")
    with _file_errors():
        document = parse_document(raw)
        events = plan(document.events, options, wallet)
        if options.intake:
            events = as_intake(events, raw, document.products, wallet)
    if not 1 <= len(transactions(events)[0]) <= EVENTS_MAX:
        raise MalformedFile(
            f"the document has {len(events)} events; a transaction takes 1 to {EVENTS_MAX}",
            why="a file is captured in one transaction",
            fix="split the document" if events else "add an event to epcisBody.eventList",
        )
    return events


@contextlib.contextmanager
def _file_errors() -> Iterator[None]:
    """Converts the exceptions for an invalid or oversized EPCIS document to `MalformedFile`."""
    try:
        yield
    except InvalidDocument as error:
        result = [f"{each.pointer or '/'}: {each.code}: {each.cause}" for each in error.faults]
        more = len(result) - _ERRORS_SHOWN
        if more > 0:
            result[_ERRORS_SHOWN:] = [f"and {more} more"]
        why = _NOT_JSON if error.code.startswith("json.") else _NOT_EPCIS
        if error.code.startswith("intake."):
            why = "an intake must describe one consistent delivery to your organization"
        raise MalformedFile(_listed(result), why=why, fix=_CORRECT) from None
    except PlanTooLarge:
        raise MalformedFile(
            f"the events exceed {PLAN_BYTES_MAX >> 20} MiB",
            why="each event is stored with the document's @context",
            fix="split the document, or use a smaller @context",
        ) from None


_NOT_JSON: Final = "an EPCIS document must be JSON (RFC 8259) or XML"
_NOT_EPCIS: Final = "the document is not valid EPCIS"
_CORRECT: Final = "correct the file at each listed position, and capture it again"


def _listed(result: Sequence[str]) -> str:
    if len(result) == 1:
        return result[0]
    return "\n".join(["the document has errors", *(f"  {each}" for each in result)])


async def _keys_for(submitter: BundleSubmitter, planned: Sequence[PlannedEvent]) -> "EventKeys":
    events = [each.parsed() for each in planned]
    wallet = load_wallet(submitter.path, submitter.endpoint.unlocked.passphrase)
    context = await load_context(submitter.api, events)
    products = ProductKeys(submitter.api, wallet, submitter.network.chain_id)
    hidden = {gtin: key for event in events for gtin, key in (await products.of(event)).items()}
    context = replace(context, hidden=hidden)
    return EventKeys(submitter.api, wallet, submitter.network, context)


async def _capture(
    submitter: BundleSubmitter,
    events: Sequence[PlannedEvent],
    digest: bytes,
    done: dict[str, Any] | None,
) -> dict[str, Any]:
    """Captures the events that are not on the chain yet, and returns the command's output. `digest`
    is the hash of the command's input. `done` is the output of an interrupted capture of the same
    input that this command has just resumed, or None."""
    keys = await _keys_for(submitter, events)
    existing = await _find_captured(submitter, keys, events)
    new = set() if done is None else {each["key"] for each in done["events"]}
    rows = {
        each: {"id": each.id, "key": key, "captured": key in new} for each, key in existing.items()
    }
    new_events = [each for each in events if each not in existing]
    if new_events:
        done = await _write(submitter, keys, new_events, digest)
        for each, row in zip(new_events, done["events"], strict=True):
            rows[each] = {**row, "captured": True}
    committed = {"transaction": None, "height": None} if done is None else done
    return {**committed, "events": [rows[each] for each in events]}


async def _is_captured(submitter: BundleSubmitter, event: PlannedEvent) -> bool:
    return bool(await _find_captured(submitter, await _keys_for(submitter, [event]), [event]))


async def _find_captured(
    submitter: BundleSubmitter, keys: "EventKeys", events: Sequence[PlannedEvent]
) -> dict[PlannedEvent, str]:
    """Maps each of the `events` that is already on the chain to the hash under which the ledger
    stores it. `keys` supplies the encryption keys needed to find and decrypt the events.

    Raises `TransactionRejected` if a different event on the chain has the same ID.
    """
    found, api = {}, submitter.api
    for each in events:
        event = each.parsed()
        known = await keys.known_for(event)
        entry = await find_event(api, event, known, keys.wallet.author, binding=each.binding)
        if entry is None:
            continue
        differs = await difference(keys.reader, api, submitter.network.chain_id, each, entry)
        if differs:
            raise TransactionRejected(
                f"rejected: {EXISTS} at {each.label}.eventID: {differs}",
                why="an event ID is permanent, and its event can never change",
                fix=(
                    "omit the event; if it is a different event, change or remove its "
                    "eventID; to correct an error, capture the same event with an "
                    "errorDeclaration"
                ),
            )
        found[each] = entry.event.hex()
    return found


async def _write(
    submitter: BundleSubmitter,
    keys: "EventKeys",
    events: Sequence[PlannedEvent],
    digest: bytes,
) -> dict[str, Any]:
    builder = TransactionBuilder(submitter.network, keys.wallet, os.urandom)
    captured, positions = [], {}
    for each in events:
        event = each.parsed()
        key = await keys.key_for(builder, event, each.visibility)
        positions[builder.size] = each.label
        corrects = await find_corrected(
            submitter.api,
            event,
            await keys.known_for(event),
            keys.before.author,
            binding=each.binding,
        )
        try:
            captured.append(add_capture(builder, each, key, keys.context, corrects))
            if is_return(each):
                await _check_return(submitter, keys, each)
        except InvalidMessage as error:
            field = f"{each.label}.{error.field}"
            cause = f"{field}: {error.code}: {error.cause}"
            why = _NOT_BOUGHT if error.code.startswith("return.") else _UNREPRESENTABLE
            raise MalformedFile(cause, why=why, fix=_CORRECT_EVENT) from None
        if each.record is not None and not await _is_kept(submitter.api, each.record):
            builder.put(each.file, await keys.key_for(builder, None, "parties"), each.record)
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


async def _check_return(submitter: BundleSubmitter, keys: "EventKeys", each: PlannedEvent) -> None:
    api, event, context = submitter.api, each.parsed(), keys.context

    async def exports(name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
        async for it in api.items(endpoints.EXPORTS, name):
            yield (
                await read_event(keys.reader, api, submitter.network.chain_id, it.event),
                it.amount,
            )

    action = each.action(event, bytes(32), NO_CONTENT, context.parties, context.hidden)
    await check_return(event, action, exports)


_NOT_BOUGHT: Final = "a return must match your own shipment to that company"
_UNREPRESENTABLE: Final = "the ledger cannot represent this event"
_CORRECT_EVENT: Final = (
    "correct this field (events are numbered from 0), and capture the file again"
)


def _with_positions(error: OperatorError, positions: Mapping[int, str]) -> OperatorError:
    """Rewrites `error` to refer to events in the user's EPCIS file instead of actions in the
    transaction. `positions` maps each action's index to the position of its event in the file."""

    def reposition(found: re.Match[str]) -> str:
        return positions.get(int(found[1]), found[0])

    return type(error)(_ACTION.sub(reposition, error.cause), why=error.why, fix=error.fix)


def add_capture(
    builder: TransactionBuilder,
    event: PlannedEvent,
    key: CategoryKey,
    context: LedgerContext,
    corrects: bytes | None = None,
) -> CapturedEvent:
    """Adds an action to `builder` that captures `event`, encrypted under `key`. If `event` declares
    an earlier event wrong, `corrects` is the hash under which the ledger stores the earlier one."""

    def facts(named: bytes, content: EventContent) -> SupplyCapture:
        return event.action(event.parsed(), named, content, context.parties, context.hidden)

    return add_event(builder, EventToCapture(event.id, event.document, facts, corrects), key)


class EventKeys:
    """Finds and caches the category keys with which a wallet encrypts EPCIS events. There is one
    key for each set of members that may read an event."""

    def __init__(
        self,
        api: Client,
        wallet: Wallet,
        network: Network,
        context: LedgerContext,
    ) -> None:
        self.before = wallet
        """The wallet as it was loaded, before this object added any keys."""
        self.context = context
        self.reader = RecordReader(api, wallet, network.chain_id)
        self._api = api
        self._keys: dict[bytes, CategoryKey] = {}
        self._looked: set[bytes] = set()

    @property
    def wallet(self) -> Wallet:
        """A copy of the wallet with every event encryption key that was found or created so far."""
        found = self.reader.wallet
        for key in self._keys.values():
            found = found.with_category_key(key)
        return found

    async def key_for(
        self, builder: TransactionBuilder, event: Event | None, visibility: Visibility
    ) -> CategoryKey:
        """Returns the key to encrypt `event` with. If `event` is None, returns a key that only the
        wallet's organization has.

        `visibility` says whether all members may read the event, or only those involved in it. If
        these readers do not all share a key yet, adds a new one to the transaction in `builder`.
        """
        readers = self._readers(event, visibility)
        category = readers_category(visibility, [each.id for each in readers])
        if category not in self._keys:
            target = await event_target(self._api, self.reader, category, readers)
            self._keys[category] = target.write_key(builder)
        return self._keys[category]

    async def known_for(self, event: Event) -> tuple[CategoryKey, ...]:
        """Returns the current and past encryption keys that this organization shares with exactly
        the members involved in `event`. An earlier capture of `event` may have used any of them."""
        readers = self._readers(event, "parties")
        category = readers_category("parties", [each.id for each in readers])
        if category not in self._looked:
            current = (await event_target(self._api, self.reader, category, readers)).current
            if current is not None:
                for epoch in range(current.epoch):
                    earlier = msgspec.structs.replace(current, epoch=epoch)
                    with contextlib.suppress(NotARecipient, Tampered, InvalidMessage):
                        await self.reader.category_key(earlier)
            self._looked.add(category)
        wallet = self.reader.wallet
        return tuple(
            each
            for each in wallet.category_keys
            if (each.name.author, each.name.category) == (wallet.author, category)
        )

    async def shared_key(self, builder: TransactionBuilder) -> tuple[CategoryKey, bool]:
        """Returns the encryption key for events that all members can read, and whether the key had
        to be created. A new key is added to the transaction in `builder`."""
        category = readers_category("consortium", ())
        target = await event_target(self._api, self.reader, category, self.context.members)
        return target.write_key(builder), target.key is None

    def _readers(
        self, event: Event | None, visibility: Visibility
    ) -> tuple[OrganizationEntry, ...]:
        if visibility == "consortium":
            return self.context.members
        author = self.reader.wallet.organization or ""
        parties, manufacturers = self.context.parties, self.context.manufacturers
        wanted = (author,) if event is None else readers_of(event, author, parties, manufacturers)
        return tuple(each for each in self.context.members if each.id in wanted)


async def load_context(api: Client, events: Sequence[Event]) -> LedgerContext:
    """Returns the ledger data needed to capture `events`: the list of members, and the owners of
    the GLNs and GTINs in the events. The caller must add any product keys."""
    parties: dict[str, str] = {}
    manufacturers: dict[str, str] = {}
    for gln in sorted({each for event in events for each in parties_named(event)}):
        try:
            parties[gln] = (await api.get(endpoints.PARTY, gln)).organization
        except ApiError as error:
            if error.code not in _UNREGISTERED:
                raise
    for gtin in sorted({each for event in events for each in products_named(event)}):
        try:
            if manufacturer := (await api.get(endpoints.PRODUCT, gtin)).product.manufacturer:
                manufacturers[gtin] = manufacturer
        except ApiError as error:
            if error.code not in _UNREGISTERED:
                raise
    return LedgerContext(parties, manufacturers, await api.members(), NO_KEYS)
