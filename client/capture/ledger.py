"""What a capture needs from the chain and its view. The gateway and the command each provide it."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from chain.codec import Codec
from chain.genesis import Parameters
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey
from client.models.findings import CheckFinding, EventFindings
from client.wallets.wallet import Wallet
from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.schema.supply_fields import Amount
from supply.epcis.events import Event

Readers = tuple[str, ...]
"""The members that may read a private event, which is one with the visibility `parties`."""

VIEW_UNAVAILABLE: Final = "supply.view_unavailable"
"""The code of the error that `containers_of`, `exports` and `check` raise without a usable view."""


class Owners(NamedTuple):
    """The members that have registered some GLNs (`parties`) and GTINs (`manufacturers`)."""

    parties: Mapping[str, str]
    manufacturers: Mapping[str, str]


class Stored(NamedTuple):
    """An event on the chain. `document` is None if the caller cannot read it."""

    number: int
    entry: EventEntry
    document: bytes | None


class Ledger(Protocol):
    """The chain, as seen by the principal who captures events."""

    @property
    def wallet(self) -> Wallet: ...

    def builder(self) -> TransactionBuilder: ...

    async def in_thread[T](self, work: Callable[[], T]) -> T: ...

    async def value[T](self, key: bytes, codec: Codec[T]) -> T | None:
        """Returns an entry of the state."""

    async def parameters(self) -> Parameters: ...

    async def has_record(self, record: bytes) -> bool: ...

    async def owners(self, events: Sequence[Event]) -> Owners:
        """Looks up the GLNs and GTINs in `events`."""

    async def product_keys(self, events: Sequence[Event]) -> list[dict[str, bytes | None]]:
        """Returns, for each event, the keys that hide its serial numbers, by GTIN. A key that the
        wallet lacks is None."""

    async def find(self, event_id: str, names: Sequence[bytes], /) -> list[Stored]:
        """Returns the organization's events with this ID. They must include those that are stored
        under one of the ledger keys `names`."""

    async def keys(self, readers: Readers) -> list[CategoryKey]:
        """Returns the current and past keys of `readers` that the wallet can decrypt."""

    async def write_key(
        self, readers: Readers | None, builder: TransactionBuilder, /
    ) -> CategoryKey:
        """Returns the key for new events of `readers` (None for all members). It may add a new key
        to `builder`, but one that replaces a key for private events must already be committed."""

    async def commit(
        self, builder: TransactionBuilder, events: Sequence[tuple[bytes, bool]], /
    ) -> list[int]:
        """Commits `builder`, and returns the numbers of its `events`. Each is given as its ledger
        key and whether it is binding. Raises `Rejected` or `InvalidMessage` if it had no effect."""

    async def containers_of(self, names: Sequence[str]) -> list[str | None]:
        """Returns the container that each item is directly in, if any."""

    def exports(self, name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
        """See `client.capture.outsiders.Exports`."""

    async def check(self, actions: Sequence[SupplyCapture]) -> Sequence[CheckFinding]:
        """Returns the findings that `actions` would get. Raises `InvalidMessage` for their form."""

    async def findings(self, numbers: Sequence[int], wait_s: float) -> Sequence[EventFindings]:
        """Returns what the view says about each committed event, waiting up to `wait_s` for it."""
