"""Recall routes that need the organization's private keys, which only the gateway has."""

import dataclasses
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta
from msgspec.structs import replace

from chain.document import from_document
from chain.errors import InvalidMessage
from client.crypto.note import open_note
from client.errors import NotARecipient, Tampered
from client.models.paging import RecallPage
from client.models.recalls import Dispensing
from client.redacted import Redacted
from client.supply.dispensing import patients_of, tag_keys
from client.supply.recall_records import (
    RECALL_RECORDS,
    AffectedPatients,
    RecordGap,
)
from client.supply.recipients import Recipients, find_recipients, split_numbers
from gateway.http.app_keys import CHAIN, FAILURES, INHERITANCE, RESOURCES, SUPPLY
from gateway.http.fhir.context import treating_caller
from gateway.http.records import NoteDocument
from gateway.index.search.tables import CURSOR
from gateway.repository.context import Context
from gateway.repository.recalls.patients import Searched, affected_patients
from ledger.ids import organization_owner
from ledger.queries import predecessors, principal
from ledger.schema.goods import EventEntry
from ledger.supply import lookups
from node.api.auth.access import Scope, fhir, scoped
from node.api.routes.recalls import (
    AFTER_DISPENSING,
    RECALL_ID,
    dispensings_of,
    requested_progress,
    view_gaps,
)
from node.api.routes.supply_parameters import event_gaps
from node.api.server.bodies import in_utf8, parse_json, read_bounded
from node.api.server.calls import JSON, Call
from node.api.server.paging import or_404, read_state, with_product_names
from node.api.server.parameters import matching, named, number
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Media, Router, responds_with
from node.backend import Busy
from storage.errors import AttachmentErased
from storage.protocols import StateSnapshot
from supply.view.answers.progress import Progress
from supply.view.snapshot import Snapshot

_LOG: Final = logging.getLogger("medlock.gateway")
CANDIDATES_MAX: Final = 100_000
DISPENSINGS_MAX: Final = 500
PATIENTS_MAX: Final = 500
ROWS_MAX: Final = 20_000
"""The most dispensings of one member, and the most recorded patients, in one response."""
_BODY_BYTES_MAX: Final = 8 << 20
RECALL_ROUTES: Final = Router()


class Candidates(Redacted, frozen=True):
    """The patients to check in a recall, by the IDs that the pharmacy entered for them when it
    dispensed goods."""

    patients: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...],
        Meta(min_length=1, max_length=CANDIDATES_MAX),
    ]


class PatientList(Redacted, frozen=True):
    """The patient numbers to compare with the dispensing events, as in the file of
    `medlock supply recall patients`: one per line, or in any column of CSV."""

    patients: str = ""


class MatchDocument(Redacted, frozen=True):
    """A dispensing of recalled goods. `patient` is the recipient's ID, one of those that the caller
    sent. It is null if none of those IDs matches, or if this gateway cannot decrypt the event, in
    which case `readable` is false."""

    dispensing: Dispensing
    patient: str | None
    readable: bool


def _check_treats(call: Call) -> None:
    """Raises `Problem` (403) for a service that has only other purposes, such as billing."""
    entry = principal(call.request.app[CHAIN].state, call.authenticated.principal)
    if entry is None or not entry.has_purpose("TREAT"):
        cause = "only a service that is enrolled for TREAT may find a recall's patients"
        raise Problem(403, "service.wrong_purpose", cause)


@dataclasses.dataclass(frozen=True, slots=True)
class _LocalSources:
    """The `Sources` of the recall in a request's URL, from this node's own disk."""

    call: Call

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self.call.backend.in_thread(work)

    async def tag_keys(self) -> Mapping[str | None, Sequence[bytes]]:
        chain, inheritance = self.call.request.app[CHAIN], self.call.request.app[INHERITANCE]
        keys: dict[str | None, Sequence[bytes]] = {None: tag_keys(chain.wallet)}
        for member in await read_state(self.call, lambda state: predecessors(state, chain.member)):
            try:
                handed_over = await self.in_thread(partial(inheritance.keys_of, member))
            except Busy:  # The join reports a gap, and still lists the other patients.
                handed_over = ()
            keys[member] = tag_keys(replace(chain.wallet, organization_keys=handed_over))
        return keys

    async def dispensings(self, predecessor: str | None) -> AsyncIterator[RecallPage[Dispensing]]:
        member = predecessor or self.call.request.app[CHAIN].member
        page = await dispensings_of(self._for_page(None, ROWS_MAX), member)
        if page.next is not None:
            raise _too_many()
        yield page

    async def event_ids(
        self, predecessor: str | None, entries: Mapping[int, EventEntry]
    ) -> AsyncIterator[tuple[int, str]]:
        app, numbers, find_key = self.call.request.app, list(entries), None
        if predecessor is not None:
            find_key = partial(app[INHERITANCE].find, member=predecessor)
        for start in range(0, len(numbers), DISPENSINGS_MAX):
            self.call.held_response.check_wanted()
            batch = numbers[start : start + DISPENSINGS_MAX]
            for opened in await app[SUPPLY].events.open(batch, find_key=find_key):
                yield opened.number, str(opened.event.get("eventID"))

    async def records(self) -> AsyncIterator[AffectedPatients]:
        after = None
        for _ in range(0, ROWS_MAX, PATIENTS_MAX):
            self.call.held_response.check_wanted()
            page = await find_recall_records(self._for_page(after, PATIENTS_MAX))
            yield page
            after = page.next
            if after is None:
                return
        raise _too_many()

    def _for_page(self, after: str | None, limit: int) -> Call:
        arguments = {**self.call.arguments, "after": after, "limit": limit}
        return dataclasses.replace(self.call, arguments=arguments)


def _too_many() -> Problem:
    cause = f"the list has more than {ROWS_MAX:,} rows, which do not fit in one response"
    return Problem(413, "recall.too_many", cause, fix="run `medlock supply recall patients`")


async def _tags(call: Call, numbers: list[int]) -> dict[int, tuple[bytes, str]]:
    """Returns the patient tag and ID of each readable event among `numbers`."""
    events = call.request.app[SUPPLY].events
    return {
        opened.number: (opened.entry.tag, str(opened.event.get("eventID")))
        for start in range(0, len(numbers), DISPENSINGS_MAX)
        for opened in await events.open(numbers[start : start + DISPENSINGS_MAX])
        if opened.entry.tag
    }


# The response identifies patients, so the supply chain query scope is not enough.
@RECALL_ROUTES.route(
    "POST /v1/recalls/{id}/recipients",
    fhir("rs", "Patient"),
    responds_with(Recipients),
    RECALL_ID,
    body=(Media(JSON, PatientList),),
    problems=(413, 503),
)
async def find_recall_recipients(call: Call) -> web.Response:
    """Finds who got recalled goods, in this organization's events, medical records and inbox.

    The events of the members that it took over are searched too. Each listed record is logged as a
    read for treatment. The patient numbers in the request are not stored.
    """
    _check_treats(call)
    body = await read_bounded(call.request, (JSON,), _BODY_BYTES_MAX)

    def parse() -> tuple[str, ...]:
        document = parse_json(in_utf8(call.request, body))
        return split_numbers(from_document(PatientList, document).patients)

    numbers = await call.backend.in_thread(parse)
    _log_comparison(call, numbers)
    found = await with_product_names(call, await find_recipients(_LocalSources(call), numbers))
    return await call.backend.in_thread(partial(call.reply, found))


def _log_comparison(call: Call, numbers: Sequence[str]) -> None:
    caller, recall = call.authenticated.principal.hex(), call.arguments["id"].hex()
    _LOG.info("%s checked %d patient IDs against recall %s", caller, len(numbers), recall)


@RECALL_ROUTES.route(
    "POST /v1/recalls/{id}/patients",
    fhir("rs", "Patient"),
    responds_with(RecallPage[MatchDocument]),
    RECALL_ID,
    AFTER_DISPENSING,
    number(
        "limit",
        1,
        DISPENSINGS_MAX,
        "maximum number of dispensings per page",
        DISPENSINGS_MAX,
    ),
    body=(Media(JSON, Candidates),),
    problems=(503,),
)
async def find_recall_patients(call: Call) -> web.Response:
    """Matches a page of this organization's own dispensing events with the given patients.

    `POST /v1/recalls/{id}/recipients` has the whole list. The patient IDs are not stored.
    """
    _check_treats(call)
    body = await read_bounded(call.request, (JSON,), _BODY_BYTES_MAX)
    names = await call.backend.in_thread(
        lambda: from_document(Candidates, parse_json(in_utf8(call.request, body))).patients
    )
    page = await dispensings_of(call, call.request.app[CHAIN].member, warns_of_inherited=True)
    keys = tag_keys(call.request.app[CHAIN].wallet)
    tags = await _tags(call, [dispensing.number for dispensing in page.items])
    found = await call.backend.in_thread(lambda: patients_of(keys, tags, names))
    _log_comparison(call, names)
    matches = tuple(
        MatchDocument(dispensing, found.get(dispensing.number), dispensing.number in tags)
        for dispensing in page.items
    )
    return call.reply(
        await with_product_names(call, RecallPage(matches, page.next, gaps=page.gaps))
    )


@RECALL_ROUTES.get(
    RECALL_RECORDS,
    fhir("rs", "Patient"),
    RECALL_ID,
    named("after", matching("[0-9a-f]{64}"), "the `next` value of the previous page"),
    number("limit", 1, PATIENTS_MAX, "maximum number of patients per page", PATIENTS_MAX),
    problems=(503,),
)
async def find_recall_records(call: Call) -> AffectedPatients:
    """Lists the patients who received recalled goods according to this organization's FHIR records.

    Each listed record is logged as a read for treatment. A page can be empty without being the
    last.
    """
    app, known, recall = call.request.app, call.authenticated, call.arguments["id"]
    _check_treats(call)
    member = app[CHAIN].member
    await app[SUPPLY].load()  # Until then, any capture job could be running.
    capture_gaps = event_gaps(call, member)

    def read(snapshot: Snapshot, state: StateSnapshot) -> tuple[Progress, list[RecordGap]]:
        progress = requested_progress(call, snapshot, state)
        return progress, [*(capture_gaps or view_gaps(snapshot, progress, member))]

    progress, gaps = await app[CHAIN].read_goods(read)
    _LOG.info("%s searched the records for recall %s", known.principal.hex(), recall.hex())
    page = await affected_patients(
        Context(app[RESOURCES], treating_caller(call)),
        Searched(recall, progress, app[SUPPLY].products.key),
        partial(_tags, call),
        call.arguments["limit"],
        call.arguments["after"] or "",
    )
    if page.rejected:
        gaps.append("rejected")
    if app[FAILURES].next(CURSOR):
        gaps.append("unindexed")
    if await call.backend.in_thread(app[RESOURCES].record_index.has_undecrypted):
        gaps.append("undecrypted")
    if await read_state(call, lambda state: predecessors(state, known.member)):
        gaps.append("predecessor")
    return replace(page, gaps=(*gaps, *page.gaps))


@RECALL_ROUTES.route(
    "GET /v1/recalls/{id}/note", scoped(Scope.EPCIS_QUERY), responds_with(NoteDocument), RECALL_ID
)
async def read_recall_note(call: Call) -> web.Response:
    """Decrypts the note attached to a recall."""
    chain = call.request.app[CHAIN]

    recall = await read_state(call, lambda state: lookups.recall(state, call.arguments["id"]))
    if recall is None or (note := recall.note) is None:
        raise not_found("note", "path.id")
    contents = await chain.obtain([note])

    def opened() -> str | None:
        author = organization_owner(recall.organization)
        try:
            raw = contents.raw(note)
            return open_note(raw, chain.network.chain_id, author, chain.wallet.keyring())
        except AttachmentErased, NotARecipient, Tampered, InvalidMessage:
            return None

    return call.reply(NoteDocument(or_404(await call.backend.in_thread(opened), "note", "path.id")))
