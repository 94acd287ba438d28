"""Reads product names from the master data in a document's header (CBV 2.0 section 9.2).

The events do not depend on master data, so anything that is unusable is skipped.
"""

import re
from typing import Final, NamedTuple

from chain.errors import InvalidMessage
from chain.exact_json import Value
from chain.text import cleaned
from ledger.schema.supply_fields import PRODUCT_NAME_MAX
from supply.epcis.identifiers import parse_identifier

_CODE: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z.:_-]{0,31}\Z")
_TERM: Final = re.compile(
    r"(?:urn:epcglobal:cbv:mda[#:]|cbvmda:|https://ref\.gs1\.org/cbv/)(\w+)\Z"
)


class ProductData(NamedTuple):
    """A product's `name`, including strength and dosage form, and its national drug `code`. Each is
    short enough to store on the ledger, and is empty if the document does not give it."""

    name: str
    code: str


def read_products(header: Value) -> dict[str, ProductData]:
    """Returns the products that an `epcisHeader` describes, by GTIN."""
    products = dict[str, ProductData]()
    master_data = header.get("epcisMasterData") if isinstance(header, dict) else None
    for vocabulary in _objects(master_data, "vocabularyList"):
        for element in _objects(vocabulary, "vocabularyElementList"):
            try:
                gtin = parse_identifier(_text(element.get("id"))).gtin
            except InvalidMessage:
                continue
            product = _product(element)
            if gtin and any(product):
                products.setdefault(gtin, product)
    return products


def _product(element: Value) -> ProductData:
    given = {
        term[1]: _text(attribute.get("attribute"))
        for attribute in _objects(element, "attributes")
        if (term := _TERM.match(_text(attribute.get("id"))))
    }
    name = given.get("regulatedProductName") or given.get("descriptionShort")
    parts = (name, given.get("strengthDescription"), given.get("dosageFormType"))
    code = given.get("additionalTradeItemIdentification", "")
    whole = _text(" ".join(filter(None, parts))).strip() if name else ""
    return ProductData(whole, code if _CODE.match(code) else "")


def _objects(parent: Value, name: str) -> list[dict[str, Value]]:
    listed = parent.get(name) if isinstance(parent, dict) else None
    return (
        [element for element in listed if isinstance(element, dict)]
        if isinstance(listed, list)
        else []
    )


def _text(value: Value) -> str:
    # Cut first, because normalizing is slow for long texts, and again, because it can lengthen one.
    text = " ".join(value.split())[:PRODUCT_NAME_MAX] if isinstance(value, str) else ""
    return cleaned(text)[:PRODUCT_NAME_MAX]
