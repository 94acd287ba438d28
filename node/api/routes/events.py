"""The route that streams committed transactions, blocks and alerts as server-sent events.

For each height, every transaction has an event (ID `height.index`), preceded by its alerts (no ID),
and then the block has one (ID `height`). A client that reconnects with Last-Event-ID resumes
without a gap, because events are read from the chain and not stored per client. A client that
disconnects between an alert and its transaction receives the alert again.

Patients and proxies receive only heights and the alerts about patients whom they may see. Staff
receive alerts about goods; callers with `ledger.read` also receive those about all patients.
"""

import asyncio
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec
from aiohttp import web

from chain.block import Header
from chain.document import to_document
from client.models.blocks import GoodsAlertEvent, PatientAlertEvent, TransactionPosition
from ledger.schema.identity import PROXY_KINDS
from ledger.state import StateReader
from node.api.auth.access import PATIENT_DATA, Scope
from node.api.auth.visibility import acts_for
from node.api.goods.judged_alerts import judged_alerts
from node.api.routes.alerts import Alert, GoodsAlert, PatientAlert, alerts_of
from node.api.routes.blocks import tip_header
from node.api.server.calls import Call
from node.api.server.limits import CHUNK_S_MAX, EVENT_BEAT_S, EVENT_STREAMS_CALLER_MAX
from node.api.server.paging import product_names
from node.api.server.parameters import number
from node.api.server.problems import Problem
from node.api.server.routing import TEXT, Router, responds_as
from storage.protocols import StateSnapshot, Store

ROUTES: Final = Router()
EVENT_STREAM: Final = "text/event-stream"
_EVENT_ID: Final = re.compile(r"(0|[1-9][0-9]{0,17})(?:\.(0|[1-9][0-9]{0,5}))?\Z")
_TRANSACTIONS_PER_WRITE: Final = 256


@dataclass(frozen=True, slots=True)
class Position:
    """The last server-sent event that a client has received: a block or a transaction in one."""

    height: int
    index: int | None

    @property
    def before(self) -> int:
        """The last height for which the client has received all server-sent events."""
        return self.height if self.index is None else self.height - 1

    def first_index(self, height: int) -> int:
        """Returns the index of the first transaction at `height` not yet streamed to the client."""
        return self.index + 1 if self.index is not None and height == self.height else 0


def position_of(event_id: str) -> Position:
    """Returns the block or transaction that a client's Last-Event-ID header points to."""
    match = _EVENT_ID.match(event_id)
    if match is None:
        raise _invalid_event_id("the Last-Event-ID header is malformed")
    height, index = match.groups()
    if index is not None and height == "0":
        raise _invalid_event_id("the event ID names a transaction in block 0, which has none")
    return Position(int(height), None if index is None else int(index))


@ROUTES.route(
    "GET /v1/events",
    PATIENT_DATA,
    responds_as(EVENT_STREAM, TEXT, "An endless stream of server-sent events"),
    number("after", 0, 2**63 - 1, "start after this height instead of at the latest block"),
    problems=(409,),
)
async def stream_events(call: Call) -> web.StreamResponse:
    """Streams transactions, blocks and alerts. Send Last-Event-ID to resume without a gap.

    The event types are `transaction`, `block` and `alert`, whose data is a PatientAlertEvent or a
    GoodsAlertEvent. The stream ends when the node stops or the token expires. Browsers must use
    `fetch`, because `EventSource` cannot send the Authorization header.
    """
    # Patients share one quota, so that their browser tabs cannot use up the staff's streams.
    group = PROXY_KINDS if call.authenticated.kind in PROXY_KINDS else None
    with call.api.streams.taken(call.authenticated.party, EVENT_STREAMS_CALLER_MAX, group):
        position = await _start(call)
        stream = _Stream(call)
        await stream.open()
        pump = asyncio.ensure_future(_pump(call, stream, position))
        closing = asyncio.ensure_future(call.api.closing.wait())
        try:
            while not pump.done() and not closing.done():
                await asyncio.wait(
                    (pump, closing), timeout=EVENT_BEAT_S, return_when=asyncio.FIRST_COMPLETED
                )
                if not pump.done() and not closing.done():
                    await call.recheck_access()
                    await stream.write(b": \n\n")
            if pump.done():
                pump.result()
        except Problem:
            # Access has ended. Close the stream; the client learns the reason when it reconnects.
            pass
        finally:
            for task in (pump, closing):
                task.cancel()
            await asyncio.gather(pump, closing, return_exceptions=True)
        return stream.response


@dataclass(frozen=True, slots=True)
class _Subscription:
    """Selects the alerts that one client of the event stream receives.

    A client gets the alerts about the IDs that `principal` governs, in person or as a
    proxy. If `patients` is set, it gets the alerts about all patients, and if `goods` is set, those
    about goods.
    """

    principal: bytes
    patients: bool
    goods: bool
    now_ms: Callable[[Header], int]

    def is_for(self, alert: Alert, state: StateSnapshot) -> bool:
        if isinstance(alert, PatientAlert):
            return self.patients or acts_for(
                state, self.principal, alert.patient, self.now_ms(state.header), "consent"
            )
        return self.goods


class _Stream:
    """An open stream of server-sent events. Drops a client that stops reading."""

    def __init__(self, call: Call) -> None:
        self._request = call.request
        self._turn = asyncio.Lock()
        self.response = web.StreamResponse(headers={"Content-Type": EVENT_STREAM})

    async def open(self) -> None:
        await self.response.prepare(self._request)
        await self.write(b"retry: 1000\n\n")

    async def write(self, raw: bytes) -> None:
        try:
            async with asyncio.timeout(CHUNK_S_MAX), self._turn:
                await self.response.write(raw)
        except TimeoutError:
            raise ConnectionResetError("the client is not reading the stream") from None


async def _start(call: Call) -> Position:
    tip_height = await call.backend.in_thread(lambda: tip_header(call.backend.store).height)
    event_id = call.request.headers.get("Last-Event-ID")
    if event_id is not None:
        position = position_of(event_id)
    elif call.arguments["after"] is not None:
        position = Position(call.arguments["after"], None)
    else:
        return Position(tip_height, None)
    if position.height > tip_height:
        raise Problem(
            409,
            "events.ahead",
            "this node has not reached the block in Last-Event-ID or in the parameter `after`",
            field="query.after" if event_id is None else "header.last-event-id",
            fix="retry when the node has caught up, or use another node",
        )
    return position


async def _pump(call: Call, stream: _Stream, position: Position) -> None:
    store = call.backend.store
    subscription = _Subscription(
        call.authenticated.principal,
        call.may(Scope.LEDGER_READ),
        call.may(Scope.LEDGER_COMMON),
        call.api.next_block_ms,
    )
    async for height in call.backend.heights(position.before):
        await call.recheck_access()
        first = position.first_index(height)
        judged = await judged_alerts(call, height) if subscription.goods else {}
        lines = await call.backend.in_thread(
            partial(_events_of, store, height, first, subscription, judged)
        )
        for start in range(0, len(lines), _TRANSACTIONS_PER_WRITE):
            await stream.write(b"".join(lines[start : start + _TRANSACTIONS_PER_WRITE]))


def _events_of(
    store: Store,
    height: int,
    first: int,
    subscription: _Subscription,
    judged: Mapping[int, list[GoodsAlert]],
) -> list[bytes]:
    """Returns the server-sent events for the block at `height`, starting with its transaction at
    index `first`. `subscription` selects the alerts that the client receives. `judged` has the
    supply view's alerts, by the index of their transaction."""
    block, results = store.block(height), store.results(height)
    assert block is not None, "a committed block is missing from the store"
    header, lines = block.header, []
    ids = store.transaction_ids(height)
    with store.snapshot() as state:
        for index, (raw, result) in enumerate(zip(block.transactions, results or (), strict=True)):
            if index < first:
                continue
            location = TransactionPosition(ids[index], height, index)
            alerts = [*alerts_of(raw, result, header.timestamp_ms, state), *judged.get(index, ())]
            lines += [
                _event("alert", None, to_document(_alert(alert, location, state)))
                for alert in alerts
                if subscription.is_for(alert, state)
            ]
            if subscription.goods:
                data = {
                    **to_document(location),
                    "result": {"code": result.code, "field": result.field},
                }
                lines.append(_event("transaction", f"{height}.{index}", data))
    document: dict[str, Any] = {"height": height}
    if subscription.goods:
        document |= {
            "hash": header.hash.hex(),
            "timestamp_ms": header.timestamp_ms,
            "proposer": header.proposer,
            "state_root": header.state_root.hex(),
            "transactions": len(ids),
        }
    return [*lines, _event("block", str(height), document)]


def _alert(
    alert: Alert, location: TransactionPosition, state: StateReader
) -> PatientAlertEvent | GoodsAlertEvent:
    match alert:
        case PatientAlert():
            return PatientAlertEvent(alert.kind, alert.patient, alert.subject, location)
        case GoodsAlert():
            return GoodsAlertEvent(
                alert.kind,
                alert.code,
                alert.subject,
                alert.things,
                alert.organization,
                alert.sender,
                location,
                product_names=product_names(state, alert.things),
            )


def _event(kind: str, event_id: str | None, document: dict[str, Any]) -> bytes:
    head = b"" if event_id is None else b"id: %s\n" % event_id.encode()
    return head + b"event: %s\ndata: %s\n\n" % (kind.encode(), msgspec.json.encode(document))


def _invalid_event_id(expected: str) -> Problem:
    return Problem(
        400,
        "events.wrong_id",
        expected,
        field="header.last-event-id",
        fix="send the ID of the last event received, or omit the header",
    )
