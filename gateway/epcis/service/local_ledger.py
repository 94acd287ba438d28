"""Gives `client.capture.capture` the chain of the gateway's node, with the organization's keys."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from typing import Self

from chain.codec import Codec
from chain.genesis import Parameters
from client.builder import TransactionBuilder
from client.capture.ledger import Owners, Readers, Stored
from client.committed_events import only_event
from client.crypto.category import CategoryKey, CategoryName
from client.errors import Tampered
from client.event_capture import readers_category
from client.models.findings import CheckFinding, EventFindings
from client.wallets.wallet import Wallet
from gateway.core.chain import Chain
from gateway.epcis.service.event_documents import Committed
from gateway.epcis.service.events import Events
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.product_keys import ProductKeys
from gateway.keys.keyring import Keyring
from gateway.records.writing import RecordWriter
from ledger.schema.goods import PRODUCT, SupplyCapture
from ledger.schema.record import CATEGORY, RECORD
from ledger.schema.supply_fields import Amount
from ledger.state import StateReader, decoded
from ledger.supply.lookups import organization_at
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.epcis.events import Event
from supply.epcis.facts import parties_named, products_named
from supply.view.answers.goods import container_of, exports_of
from supply.view.snapshot import Snapshot


class LocalLedger:
    """The `Ledger` of the gateway. Its methods also raise `Busy` and `NoQuorum`."""

    def __init__(
        self,
        chain: Chain,
        keyring: Keyring,
        writer: RecordWriter,
        products: ProductKeys,
        events: Events,
        indexer: EventIndexer,
        grace_ms: int,
    ) -> None:
        self._chain = chain
        self._keyring = keyring
        self._writer = writer
        self._products = products
        self._events = events
        self._indexer = indexer
        self._grace_ms = grace_ms
        self._seed: bytes | None = None
        self.in_thread = chain.in_thread

    @property
    def wallet(self) -> Wallet:
        return self._chain.wallet

    def with_seed(self, seed: bytes) -> Self:
        """Returns a copy whose builders use `seed`."""
        ledger = copy(self)
        ledger._seed = seed  # noqa: SLF001 - the same class
        return ledger

    def builder(self) -> TransactionBuilder:
        return self._chain.builder(self._seed)

    async def value[T](self, key: bytes, codec: Codec[T]) -> T | None:
        return await self.in_thread(lambda: decoded(self._chain.state).read(key, codec))

    async def parameters(self) -> Parameters:
        return self._chain.parameters()

    async def has_record(self, record: bytes) -> bool:
        return await self.value(RECORD.key(record), RECORD) is not None

    async def containers_of(self, names: Sequence[str]) -> list[str | None]:
        def read(snapshot: Snapshot, _: StateSnapshot) -> list[str | None]:
            if snapshot.is_behind:
                raise ViewUnavailable("this node's supply view may lack the latest packings")
            return [container_of(snapshot, name) for name in names]

        return await self._chain.read_goods(read)

    async def owners(self, events: Sequence[Event]) -> Owners:
        def look() -> Owners:
            state, manufacturers = decoded(self._chain.state), {}
            for gtin in {gtin for event in events for gtin in products_named(event)}:
                if (product := PRODUCT.get(state, gtin)) and product.manufacturer:
                    manufacturers[gtin] = product.manufacturer
            return Owners(parties_of(state, *events), manufacturers)

        return await self.in_thread(look) if events else Owners({}, {})

    async def product_keys(self, events: Sequence[Event]) -> list[dict[str, bytes | None]]:
        return await self.in_thread(lambda: list(map(self._products.hidden_in, events)))

    async def find(self, event_id: str, names: Sequence[bytes]) -> list[Stored]:
        found = [
            Stored(opened.number, opened.entry, opened.document)
            for opened in await self._events.existing(event_id, names)
            if opened.entry.organization == self._chain.member
        ]
        if found:  # A repeat is acknowledged, and its first attempt may have timed out unindexed.
            await self._indexer.add_numbers([stored.number for stored in found])
        return found

    async def exports(self, name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
        def read(snapshot: Snapshot, _: StateSnapshot) -> list[tuple[int, Amount | None]]:
            if snapshot.is_behind:
                raise ViewUnavailable("this node's supply view may lack the latest sales")
            return list(exports_of(snapshot, self._chain.member, name))

        for number, amount in await self._chain.read_goods(read):
            opened = await self._events.open([number])
            yield only_event(opened[0].document) if opened else None, amount

    async def keys(self, readers: Readers) -> list[CategoryKey]:
        place = (self._chain.owner, readers_category("parties", readers), self._chain.owner)
        current = await self.value(CATEGORY.key(*place), CATEGORY)
        if not current:
            return []
        keys = []
        for epoch in range(current.epoch + 1):
            with suppress(Tampered):
                keys.append(await self._keyring.find(CategoryName(*place, epoch)))
        return [key for key in keys if key is not None]

    async def write_key(self, readers: Readers | None, _builder: TransactionBuilder) -> CategoryKey:
        category = readers_category("parties" if readers else "consortium", readers or ())
        return await self._writer.key_for(self._chain.owner, category, readers)

    async def commit(
        self, builder: TransactionBuilder, events: Sequence[tuple[bytes, bool]]
    ) -> list[int]:
        await self._chain.commit(builder)
        sender = self.wallet.principal
        return await self._indexer.add([Committed(sender, *event) for event in events])

    async def check(self, actions: Sequence[SupplyCapture]) -> list[CheckFinding]:
        return await self._chain.check_events(self.wallet.principal, actions)

    async def findings(self, numbers: Sequence[int], wait_s: float) -> list[EventFindings]:
        now_ms = self._chain.next_block_ms()
        return await self._chain.findings_of(
            numbers, now_ms=now_ms, grace_ms=self._grace_ms, wait_s=wait_s
        )


def parties_of(state: StateReader, *events: Event) -> Mapping[str, str]:
    """Maps each GLN in `events` to the member that it is registered to. Omits unknown GLNs."""
    glns = {gln for event in events for gln in parties_named(event)}
    return {gln: member for gln in glns if (member := organization_at(state, gln))}
