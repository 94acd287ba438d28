"""The gateway's part for goods: creates its components and runs their background tasks."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chain.errors import InvalidMessage
from client.category import CategoryKey
from client.epcis.document import parse_document
from client.epcis_reading import compare
from client.event_capture import Visibility
from gateway.keys.encrypted_map import EncryptedMap
from gateway.keys.keyring import Keyring
from gateway.keys.sealed_file import FileKeys
from gateway.keys.vault import Vault
from gateway.records.writing import RecordWriter
from gateway.submitter import Submitter
from gateway.supply.captures import Captures
from gateway.supply.composing import Composer, parties_of
from gateway.supply.events import Events
from gateway.supply.indexing import EventIndexer
from gateway.supply.product_keys import ProductKeys
from gateway.supply.queries import Queries
from gateway.supply.subscriptions import Subscriptions
from ledger.schema.goods import EventEntry
from limits.occupancy import Occupancy
from storage.protocols import Disk

FOLDER: Final = "epcis"
"""In DIR/gateway."""
_FILES_KEY: Final = b"epcis files"
_TOKENS_KEY: Final = b"epcis tokens"


@dataclass(frozen=True, slots=True)
class EpcisSettings:
    """The operator's settings. `binding`: captured events change custody, instead of only being
    recorded; `hosts`: where subscriptions may send events to;
    `visibility`: who can open captured events, unless a client asks for something else."""

    binding: bool = True
    hosts: tuple[str, ...] = ()
    visibility: Visibility = "consortium"


DEFAULTS: Final = EpcisSettings()


class Supply:
    """One per gateway."""

    def __init__(
        self,
        submitter: Submitter,
        vault: Vault,
        keyring: Keyring,
        writer: RecordWriter,
        *,
        folder: Path,
        disk: Disk,
        settings: EpcisSettings,
    ) -> None:
        """Reads the files in `folder`. Blocks."""
        keys = FileKeys(vault.derive(_FILES_KEY))
        self._submitter = submitter
        self.products = ProductKeys(submitter)
        self.visibility = settings.visibility
        self.token_key = vault.derive(_TOKENS_KEY)
        self.events = Events(submitter, keyring, disk, folder, keys, self._differs)
        self.indexer = EventIndexer(self.events)
        if self.events.load():
            header = submitter.backend.store.header(vault.cursor(EventIndexer.name))
            # Without its chain a node has to sync first; until then nothing is sent to subscribers.
            if header is not None:
                self.events.settle_until(header.timestamp_ms)
        else:
            vault.rewind(EventIndexer.name)
        composer = Composer(
            submitter, self.products, binding=settings.binding
        )  # The suffix of these files is part of the disk format.
        jobs = EncryptedMap(disk, folder / "jobs.shelf", keys, submitter.random)
        self.captures = Captures(submitter, writer, self.events, composer, jobs)
        self.queries = Queries(
            submitter, EncryptedMap(disk, folder / "queries.shelf", keys, submitter.random)
        )
        self.subscriptions = Subscriptions(
            submitter,
            self.events,
            self.queries,
            EncryptedMap(disk, folder / "subscriptions.shelf", keys, submitter.random),
            hosts=settings.hosts,
        )

    async def run(self) -> None:
        """Runs the background tasks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.captures.run(), name="capture jobs")
            tasks.create_task(self.subscriptions.run(), name="subscriptions")

    def occupancy(self) -> Iterator[Occupancy]:
        """How full the tables are that callers can fill."""
        for table in (self.captures, self.queries, self.subscriptions):
            yield table.occupancy()

    def document(self) -> dict[str, Any]:
        """For `status`."""
        return {
            "events": len(self.events),
            "subscriptions": len(self.subscriptions),
            "failing_subscriptions": self.subscriptions.failing(),
        }

    def _differs(self, document: bytes, entry: EventEntry, key: CategoryKey) -> bool:
        """True also if the document is not an event at all."""
        try:
            (event,) = parse_document(document).events
            parties = parties_of(self._submitter.backend.store.state, event)
            hidden = self.products.readable(event)
            return bool(compare(document, entry, key, parties, hidden).differs)
        except (InvalidMessage, ValueError):
            return True
