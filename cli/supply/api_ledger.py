"""Gives `client.capture.capture` the chain through any member's node, with the keys of a wallet."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import product
from textwrap import wrap

from chain.errors import InvalidMessage, Kind, Rejected
from cli.session import Session
from client import endpoints
from client.api import Argument, Submitted
from client.builder import TransactionBuilder
from client.capture.ledger import Owners, Readers, Stored
from client.committed_events import download_document, read_event
from client.crypto.category import CategoryKey, CategoryName
from client.errors import ApiError, NotARecipient, Tampered
from client.event_capture import readers_category
from client.models.findings import CheckFinding, EventFindings
from client.transport import unusable
from client.writing import event_target
from ledger.schema.goods import EVENT, EVENT_NUMBER, SupplyCapture
from ledger.schema.supply_fields import Amount
from node.api.server.limits import QUERY_TEXT_MAX
from node.operator.errors import TransactionRejected
from supply.epcis.events import Event
from supply.epcis.facts import parties_named, products_named


class ApiLedger:
    """The `Ledger` of a command. `committed` is its latest transaction of events."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._api = session.api
        self._chain_id = session.network.chain_id
        self._reader = session.api.reader()
        self._products = session.products()
        self.wallet = session.wallet
        self.builder = session.api.builder
        self.value = session.api.value
        self.parameters = session.api.parameters
        self.committed: Submitted | None = None

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return work()  # A command has nothing else to do in the meantime.

    async def has_record(self, record: bytes) -> bool:
        return await self._get(endpoints.RECORD, record) is not None

    async def containers_of(self, names: Sequence[str]) -> list[str | None]:
        found = list[str | None]()
        for line in wrap(" ".join(names), QUERY_TEXT_MAX, break_on_hyphens=False):
            found += (await self._api.get(endpoints.CONTAINERS, items=line)).containers
        return found

    async def owners(self, events: Sequence[Event]) -> Owners:
        parties, manufacturers = {}, {}
        for gln in {gln for event in events for gln in parties_named(event)}:
            if party := await self._get(endpoints.PARTY, gln):
                parties[gln] = party.organization
        for gtin in {gtin for event in events for gtin in products_named(event)}:
            if (found := await self._get(endpoints.PRODUCT, gtin)) and found.product.manufacturer:
                manufacturers[gtin] = found.product.manufacturer
        return Owners(parties, manufacturers)

    async def product_keys(self, events: Sequence[Event]) -> list[dict[str, bytes | None]]:
        return [await self._products.readable(event) for event in events]

    async def find(self, _event_id: str, names: Sequence[bytes]) -> list[Stored]:
        found = []
        for name, binding in product(names, (False, True)):
            key = EVENT_NUMBER.key(name, self.wallet.author, binding)
            number = await self.value(key, EVENT_NUMBER)
            if number and (entry := await self.value(EVENT.key(number.number), EVENT)):
                document = await download_document(self._reader, self._api, self._chain_id, entry)
                found.append(Stored(number.number, entry, document))
        return found

    async def exports(self, name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
        async for export in self._api.items(endpoints.EXPORTS, name):
            yield (
                await read_event(self._reader, self._api, self._chain_id, export.event),
                export.amount,
            )

    async def keys(self, readers: Readers) -> list[CategoryKey]:
        place = (self.wallet.author, readers_category("parties", readers), self.wallet.author)
        current = await self._get(endpoints.CATEGORY, *place)
        if not current:
            return []
        keys = []
        for epoch in range(current.entry.epoch + 1):
            with suppress(NotARecipient, Tampered, InvalidMessage):
                keys.append(await self._reader.category_key(CategoryName(*place, epoch)))
        return keys

    async def write_key(self, readers: Readers | None, builder: TransactionBuilder) -> CategoryKey:
        members = [
            member
            for member in await self._api.members()
            if readers is None or member.id in readers
        ]
        category = readers_category("parties" if readers else "consortium", readers or ())
        target = await event_target(self._api, self._reader, category, members)
        if readers is None or target.current is None or target.key is not None:
            return target.write_key(builder)
        rotation = self.builder()
        key = target.write_key(rotation)
        await self._send(rotation)
        return key

    async def commit(
        self, builder: TransactionBuilder, events: Sequence[tuple[bytes, bool]]
    ) -> list[int]:
        self.committed = await self._send(builder)
        return [await self._number(key, binding=binding) for key, binding in events]

    async def _number(self, key: bytes, *, binding: bool) -> int:
        # A binding event that lacks a right is stored as a recording.
        for is_binding in dict.fromkeys((binding, False)):
            place = EVENT_NUMBER.key(key, self.wallet.author, is_binding)
            if found := await self.value(place, EVENT_NUMBER):
                return found.number
        raise unusable("the node has committed an event, but does not know its number")

    async def check(self, actions: Sequence[SupplyCapture]) -> Sequence[CheckFinding]:
        with _as_invalid_message():
            return await self._api.check_events(actions)

    async def findings(self, numbers: Sequence[int], wait_s: float) -> list[EventFindings]:
        return await self._api.event_findings(numbers, wait_s)

    async def _send(self, builder: TransactionBuilder) -> Submitted:
        try:
            with _as_invalid_message():
                return await self._session.commit(builder)
        except TransactionRejected as error:
            raise Rejected(error.code, error.field, error.why) from None

    async def _get[T](self, endpoint: endpoints.Endpoint[T], *path: Argument) -> T | None:
        try:
            return await self._api.get(endpoint, *path)
        except ApiError as error:
            if error.kind is not Kind.MISSING:
                raise
            return None


@contextmanager
def _as_invalid_message() -> Iterator[None]:
    """Gives the node's objection to the form of an action the type that the gateway sees."""
    try:
        yield
    except ApiError as error:
        if error.kind in {Kind.INVALID, Kind.TOO_LARGE}:
            raise InvalidMessage(error.code, error.field, error.cause) from None
        raise
