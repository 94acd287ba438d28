"""Writes a shipment as EPCIS 1.2 XML, in the form that US trading partners exchange under the Drug
Supply Chain Security Act (DSCSA): a header with master data, then the events."""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from xml.etree import ElementTree as ET

from chain.errors import InvalidMessage
from gateway.epcis.model.documents import MEDLOCK_NAMESPACE, MEDLOCK_PREFIX, instant
from ledger.schema.goods import ProductEntry
from supply.epcis.events import Event, Quantity, Typed
from supply.epcis.identifiers import Identifier, as_digital_link, as_urn
from supply.epcis.vocabulary import (
    BIZ_STEPS,
    BIZ_TRANSACTION_TYPES,
    DISPOSITIONS,
    SOURCE_DESTINATION_TYPES,
    Vocabulary,
)
from supply.epcis.xml import MASTER_DATA

_ROOT: Final = {
    "xmlns:epcis": "urn:epcglobal:epcis:xsd:1",
    "xmlns:cbvmda": MASTER_DATA,
    "xmlns:sbdh": "http://www.unece.org/cefact/namespaces/StandardBusinessDocumentHeader",
    "xmlns:gs1ushc": "http://epcis.gs1us.org/hc/ns",
    "schemaVersion": "1.2",
}
_STEPS: Final = {
    "commissioning": ("ObjectEvent", "ADD", "active"),
    "packing": ("AggregationEvent", "ADD", "in_progress"),
    "shipping": ("ObjectEvent", "OBSERVE", "in_transit"),
}
_UNCERTAIN: Final = (
    "Events about this shipment do not add up, arrived out of order, or are still waiting. This "
    "file replaces any earlier one, but can be inexact. Check it against the goods."
)
_NOTICE: Final = "Seller has complied with each applicable subsection of FDCA Sec. 581(27)(A)-(G)."
_NDC: Final = re.compile(r"([0-9]{4,5}-[0-9]{3,4}-[0-9]{1,2}|[0-9]{10,11})\Z")


@dataclass(frozen=True, slots=True)
class FileEvent:
    """One event of a shipment file. `original` is the corresponding event on the chain, or None if
    this organization cannot decrypt it. `expiry` is an ISO date. `vouched` is true for goods that a
    member took in from outside the consortium."""

    id: str
    step: str
    time_ms: int
    original: Event | None
    items: Sequence[Identifier]
    quantities: Sequence[Quantity]
    parent: Identifier | None = None
    lot: str = ""
    expiry: str = ""
    vouched: bool = False


@dataclass(frozen=True, slots=True)
class ShipmentFile:
    """The contents of a shipment file. `addresses` has the name and address fields of each GLN.
    `prefixes` has the known GS1 company prefixes, which are needed to write URNs. If `affirms`, the
    file includes the statement of compliance that US law (DSCSA) requires."""

    shipping: Event
    events: Sequence[FileEvent]
    products: Mapping[Identifier, ProductEntry]
    addresses: Mapping[str, Mapping[str, str]]
    prefixes: Collection[str]
    affirms: bool
    is_uncertain: bool = False
    """Whether the shipping or its packings have findings, are parked, or were changed later."""

    def xml(self, now_ms: int) -> bytes:
        root = ET.Element("epcis:EPCISDocument", _ROOT, creationDate=instant(now_ms))
        header = _add(root, "EPCISHeader")
        self._envelope(_add(header, "sbdh:StandardBusinessDocumentHeader"), now_ms)
        self._master_data(_add(header, "extension/EPCISMasterData/VocabularyList"))
        _add(header, "gs1ushc:guidelineVersion", "GS1 US DSCSA R1.3")
        if self.affirms:
            statement = _add(header, "gs1ushc:dscsaTransactionStatement")
            _add(statement, "gs1ushc:affirmTransactionStatement", "true")
            _add(statement, "gs1ushc:legalNotice", _NOTICE)
        if self.is_uncertain:
            root.append(ET.Comment(_UNCERTAIN))
        listed = _add(root, "EPCISBody/EventList")
        for event in self.events:
            element = _add(listed, _STEPS[event.step][0])
            self._event(element, event)
            if event.vouched:
                declaration = {f"xmlns:{MEDLOCK_PREFIX}": MEDLOCK_NAMESPACE}
                _add(element, f"{MEDLOCK_PREFIX}:vouched", "true", **declaration)
        ET.indent(root)
        return bytes(ET.tostring(root, "utf-8", xml_declaration=True))

    def _envelope(self, parent: ET.Element, now_ms: int) -> None:
        _add(parent, "sbdh:HeaderVersion", "1.0")
        shipping = self.shipping
        for role, named in (("Sender", shipping.sources), ("Receiver", shipping.destinations)):
            for party in sorted(named, key=lambda party: party.type != "owning_party")[:1]:
                _add(parent, f"sbdh:{role}/sbdh:Identifier", self._uri(party.id), Authority="GS1")
        identification = _add(parent, "sbdh:DocumentIdentification")
        for name, text in (
            ("Standard", "EPCglobal"),
            ("TypeVersion", "1.0"),
            ("InstanceIdentifier", shipping.event_id),
            ("Type", "Events"),
            ("CreationDateAndTime", instant(now_ms)),
        ):
            _add(identification, f"sbdh:{name}", text)

    def _master_data(self, parent: ET.Element) -> None:
        products = {
            name: {
                "additionalTradeItemIdentification": product.code,
                "additionalTradeItemIdentificationTypeCode": (
                    "US_FDA_NDC" if _NDC.match(product.code) else ""
                ),
                "regulatedProductName": product.name,
            }
            for name, product in self.products.items()
        }
        named = dict.fromkeys(
            party.id for party in (*self.shipping.sources, *self.shipping.destinations)
        )
        for gln in sorted({place.gln for place in named if place.gln} - self.addresses.keys()):
            parent.append(ET.Comment(f"No name and address for GLN {gln} in gateway.parties_file"))
        parties = {
            place: self.addresses[place.gln] for place in named if place.gln in self.addresses
        }
        for kind, described in (("EPCClass", products), ("Location", parties)):
            if not described:
                continue
            vocabulary = _add(parent, "Vocabulary", type=f"urn:epcglobal:epcis:vtype:{kind}")
            listed = _add(vocabulary, "VocabularyElementList")
            for name, attributes in described.items():
                element = _add(listed, "VocabularyElement", id=self._uri(name))
                for attribute, text in attributes.items():
                    if text:
                        _add(element, "attribute", text, id=f"{MASTER_DATA}#{attribute}")

    def _event(self, element: ET.Element, event: FileEvent) -> None:
        """Writes the fields of `event` into the XML `element`, in the schema's order."""
        _, action, disposition = _STEPS[event.step]
        original, shipping = event.original, self.shipping if event.step == "shipping" else None
        _add(element, "eventTime", instant(event.time_ms))
        offset = original.raw["eventTimeZoneOffset"] if original else "+00:00"
        _add(element, "eventTimeZoneOffset", str(offset))
        _add(element, "baseExtension/eventID", event.id)
        if event.parent:
            _add(element, "parentID", self._uri(event.parent))
        listed = _add(element, "childEPCs" if event.parent else "epcList")
        for item in event.items:
            _add(listed, "epc", self._uri(item))
        _add(element, "action", action)
        _add(element, "bizStep", BIZ_STEPS.urn + event.step)
        _add(element, "disposition", DISPOSITIONS.urn + disposition)
        if original and original.read_point:
            _add(element, "readPoint/id", self._uri(original.read_point))
        if original and original.biz_location:
            _add(element, "bizLocation/id", self._uri(original.biz_location))
        if shipping:
            self._typed(element, "bizTransaction", shipping.biz_transactions, BIZ_TRANSACTION_TYPES)
        extension = ET.Element("extension")
        self._quantities(extension, event)
        if shipping:
            self._typed(extension, "source", shipping.sources, SOURCE_DESTINATION_TYPES)
            self._typed(extension, "destination", shipping.destinations, SOURCE_DESTINATION_TYPES)
        if event.lot:
            ilmd = _add(extension, "ilmd")
            _add(ilmd, "cbvmda:lotNumber", event.lot)
            if event.expiry:
                _add(ilmd, "cbvmda:itemExpirationDate", event.expiry)
        if len(extension):
            element.append(extension)

    def _quantities(self, parent: ET.Element, event: FileEvent) -> None:
        if not event.quantities:
            return
        listed = _add(parent, "childQuantityList" if event.parent else "quantityList")
        for quantity in event.quantities:
            element = _add(listed, "quantityElement")
            _add(element, "epcClass", self._uri(quantity.epc_class))
            _add(element, "quantity", f"{quantity.quantity:f}")
            if quantity.uom:
                _add(element, "uom", quantity.uom)

    def _typed(
        self, parent: ET.Element, name: str, entries: Sequence[Typed], types: Vocabulary
    ) -> None:
        if not entries:
            return
        listed = _add(parent, f"{name}List")
        for entry in entries:
            element = _add(listed, name, self._uri(entry.id))
            if entry.type:
                element.set(
                    "type", types.urn + entry.type if entry.type in types.words else entry.type
                )

    def _uri(self, identifier: Identifier) -> str:
        """Returns an EPC URN, or a Digital Link if the company prefix is unknown."""
        with suppress(InvalidMessage):
            return as_urn(identifier, 0, self.prefixes)
        return as_digital_link(identifier)


def _add(parent: ET.Element, path: str, text: str = "", **attributes: str) -> ET.Element:
    """Adds nested XML elements to `parent` for a `path` like `a/b`, and returns the innermost."""
    for name in path.split("/"):
        parent = ET.SubElement(parent, name)
    # XML cannot represent most control characters, even as references.
    parent.text = "".join(filter(str.isprintable, text))
    parent.attrib.update(attributes)
    return parent
