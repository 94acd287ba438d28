"""Collects the contents of a shipment file, the EPCIS XML that tells a customer what was shipped.

The supply view says which goods were shipped. The decrypted events add only what it lacks:
locations, the lengths of GS1 company prefixes, and the serial numbers that it has only as hashes.
"""

import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Final, Literal, cast

import msgspec

from chain.errors import InvalidMessage
from client.capture.parts import part_id
from gateway.core.chain import Chain
from gateway.epcis.model.documents import instant
from gateway.epcis.model.shipment_file import FileEvent, ShipmentFile
from gateway.epcis.problem import EpcisProblem, not_found
from gateway.epcis.service.event_documents import Opened
from gateway.epcis.service.events import Events
from gateway.epcis.service.product_keys import ProductKeys
from ledger.queries import members
from ledger.schema.goods import PRODUCT
from ledger.state import decoded
from ledger.supply.events.steps import rule_of
from ledger.supply.naming import gtin_of, product_name
from node.api.goods.responses import event_entry
from node.backend import ViewUnavailable
from supply.epcis.document import parse_document
from supply.epcis.events import Event, Quantity
from supply.epcis.facts import hidden_name
from supply.epcis.identifiers import Identifier, Kind, parse_identifier
from supply.view.answers.manifests import Load, Manifest, Origin, manifest_of
from supply.view.facts import ONE
from supply.view.facts import Quantity as LotQuantity
from supply.view.snapshot import Snapshot

_Attribute = Literal[
    "name", "streetAddressOne", "streetAddressTwo", "city", "state", "postalCode", "countryCode"
]
_ADDRESSES: Final = msgspec.json.Decoder(dict[str, dict[_Attribute, str]])


@dataclass(frozen=True, slots=True)
class Shipments:
    """Writes the EPCIS XML files that describe shipments to customers. `parties_file` has the names
    and addresses of the trading partners. `affirms` adds the statement of compliance that US law
    (DSCSA) requires."""

    chain: Chain
    events: Events
    products: ProductKeys
    parties_file: Path | None
    affirms: bool

    async def file(self, event_id: str) -> bytes:
        """Returns the EPCIS XML file that describes one of this organization's shipping events.

        Raises `EpcisProblem`: 404 if there is no such event or it was declared an error, and 409 if
        `parties_file` cannot be read or a serial number is known only as a hash. Raises `Busy`
        until this node has downloaded the events that the file is built from, and judged them.
        """
        chain = self.chain
        parts = await self._shippings(event_id)
        if not parts:
            raise not_found("shipment", "path.eventID")

        def read(snapshot: Snapshot, _: object) -> Manifest | None:
            return None if snapshot.is_behind else manifest_of(snapshot, parts)

        manifest = await chain.read_goods(read)
        if manifest is None:
            raise ViewUnavailable("this node's supply view has yet to work through recent events")
        numbers = {origin.event for origin in manifest.origins.values()}
        for load in manifest.loads:
            numbers.update(load.events)
        opened = await self.events.open(sorted(numbers), complete=True)
        file = await chain.in_thread(lambda: self._file(event_id, manifest, opened))
        return await chain.in_thread(lambda: file.xml(chain.clock.wall_ms()))

    async def _shippings(self, event_id: str) -> list[int]:
        """Returns the number of a shipping event, or those of its parts if it was divided."""
        found = await self.events.existing(event_id)
        if whole := next(filter(self._is_ours, found), None):
            return [whole.number]
        numbers, part = list[int](), 1
        while found := await self.events.existing(part_id(event_id, part)):
            numbers += [event.number for event in found if self._is_ours(event)]
            part += 1
        return numbers

    def _is_ours(self, opened: Opened) -> bool:
        entry = opened.entry
        stands = entry.binding and entry.error is None and not entry.declares_error
        is_shipping = stands and rule_of(entry).effect == "ship"
        # A shipping event in an intake describes the supplier's shipment, not ours.
        return is_shipping and not entry.vouched and entry.organization == self.chain.member

    def _file(self, event_id: str, manifest: Manifest, opened: Sequence[Opened]) -> ShipmentFile:
        state, loads = decoded(self.chain.state), manifest.loads
        documents = _Documents(opened, self.products)
        shipping = replace(documents.events[loads[0].events[0]], event_id=event_id)

        # Receivers apply events in the order of their times, so none may be later than the next.
        due_ms, moves = {"": shipping.event_time_ms}, list[FileEvent]()
        for load in loads:
            time_ms = min(event_entry(state, load.events[0]).event_time_ms, due_ms[load.container])
            due_ms |= {name: min(time_ms, due_ms.get(name, time_ms)) for name in load.names}
            moves.append(documents.event(load, time_ms))

        made = list[FileEvent]()
        for origin, load in _commissionings(manifest):
            entry = event_entry(state, origin.event)
            time_ms = min(entry.event_time_ms, *(due_ms[name] for name in load.names))
            made.append(
                replace(
                    documents.event(load, time_ms),
                    step="commissioning",
                    vouched=origin.is_vouched or entry.vouched,
                    lot=parse_identifier(origin.lot).lot if gtin_of(origin.lot) else "",
                    expiry=instant(origin.expires_ms - 1)[:10] if origin.expires_ms else "",
                )
            )

        # Derived IDs keep equal amounts in two shipments from looking like one event sent twice.
        events = [
            replace(event, id=uuid.uuid5(uuid.NAMESPACE_URL, f"{shipping.event_id} {index}").urn)
            for index, event in enumerate([*made, *reversed(moves[1:])])
        ]
        events.append(replace(moves[0], id=shipping.event_id, step="shipping"))
        products = {
            parse_identifier(product_name(gtin)): product
            for gtin in sorted({documents.identifier(name).gtin for name in manifest.origins})
            if (product := PRODUCT.get(state, gtin)) is not None
        }
        prefixes = documents.prefixes.union(*(member.gs1_prefixes for member in members(state)))
        return ShipmentFile(
            shipping,
            events,
            products,
            self._addresses(),
            prefixes,
            self.affirms,
            manifest.is_uncertain,
        )

    def _addresses(self) -> Mapping[str, Mapping[str, str]]:
        try:
            raw = self.parties_file.read_bytes() if self.parties_file else b"{}"
            return cast("Mapping[str, Mapping[str, str]]", _ADDRESSES.decode(raw))
        except (OSError, ValueError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            cause, fix = f"cannot read gateway.parties_file: {why}", "correct the file on the node"
            raise EpcisProblem(
                409, "ImplementationException", "epcis.parties_file", cause, fix=fix
            ) from None


def _commissionings(manifest: Manifest) -> list[tuple[Origin, Load]]:
    """Groups the shipped goods by their origin. Items and quantities are listed separately."""
    items: dict[Origin, list[str]] = {}
    quantities: dict[Origin, list[LotQuantity]] = {}
    for load in manifest.loads:
        for name in load.items:
            items.setdefault(manifest.origins[name], []).append(name)
        for quantity in load.quantities:
            quantities.setdefault(manifest.origins[quantity.lot], []).append(quantity)
    groups = []
    for origin, names in items.items():
        groups.append((origin, Load("", tuple(names), (), (origin.event,))))
    for origin, amounts in quantities.items():
        groups.append((origin, Load("", (), tuple(amounts), (origin.event,))))
    return sorted(groups, key=lambda group: group[0])


class _Documents:
    """The decrypted events from which a shipment file is built. `events` has them by event number,
    and `prefixes` has the GS1 company prefixes found in their EPC URNs."""

    def __init__(self, opened: Sequence[Opened], products: ProductKeys) -> None:
        self.events = dict[int, Event]()
        self.prefixes = set[str]()
        self._hidden = dict[str, Identifier]()
        for recorded in opened:
            with suppress(InvalidMessage, ValueError):  # Another member's event may be malformed.
                (self.events[recorded.number],) = parse_document(recorded.document).events
        for event in self.events.values():
            keys = products.readable(event)
            named = [*event.epcs, *event.children, *event.outputs, *filter(None, [event.parent])]
            for item in (*named, *(quantity.epc_class for quantity in event.quantities)):
                if item.company_prefix_length and (item.gtin or item.kind is Kind.SSCC):
                    self.prefixes.add(item.key[1 : 1 + item.company_prefix_length])
                if item.kind is Kind.SGTIN and (key := keys.get(item.gtin)):
                    self._hidden[hidden_name(item, key, "items")] = item

    def identifier(self, name: str) -> Identifier:
        try:
            return self._hidden.get(name) or parse_identifier(name)
        except InvalidMessage:
            raise EpcisProblem(
                409,
                "ValidationException",
                "epcis.hidden_serials",
                "the shipment has packs whose serial numbers this organization cannot read",
                fix="ask the manufacturer to share the product key and its packing events",
            ) from None

    def event(self, load: Load, time_ms: int) -> FileEvent:
        """Returns the shipment file's packing event for `load`, which is one container with the
        items and quantities in it. The event has the time `time_ms`, and no ID yet."""
        items = [self.identifier(name) for name in load.items]
        quantities = [
            Quantity(self.identifier(quantity.lot), Decimal(quantity.amount) / ONE, quantity.unit)
            for quantity in load.quantities
        ]
        parent = self.identifier(load.container) if load.container else None
        original = self.events.get(load.events[0])
        return FileEvent("", "packing", time_ms, original, items, quantities, parent)
