"""The routes about goods: items, lots, products, recalls, alerts."""

import datetime as dt
import re
from typing import Final

from chain.errors import InvalidMessage
from client.scanned import scan
from ledger.supply.naming import is_class
from node.api.auth.access import Scope, scoped
from node.api.routes import supply_reads
from node.api.routes.supply_documents import (
    AlertsDocument,
    DispensingsPage,
    HoldersDocument,
    ItemDocument,
    OutcomesDocument,
    PartyDocument,
    ProductDocument,
    RecallPage,
    RecallProgressDocument,
    ShipmentPage,
    TraceDocument,
    VerdictDocument,
    VerificationPage,
)
from node.api.server.limits import RECORDS_PAGE_MAX
from node.api.server.parameters import Parameter, choice, cursor, identifier, named, number
from node.api.server.routing import Route, responds_with

_READ: Final = scoped(Scope.LEDGER_COMMON)
_LIMIT: Final = number("limit", 1, RECORDS_PAGE_MAX, "entries on a page", 50)
_GTIN: Final = re.compile(r"[0-9]{14}\Z")
_GLN: Final = re.compile(r"[0-9]{13}\Z")
_LOT: Final = re.compile(r"[!-~]{1,20}\Z")
_MEMBER: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,63}\Z")
_STOCK: Final = re.compile(r"[0-9a-f]{16} [!-~]{1,160} [a-z+]* [A-Z0-9]*\Z")
_DISPENSING: Final = re.compile(r"[0-9a-f]{8} [!-~]{1,160} [0-9a-f]{16}\Z")


def _thing(text: str) -> str:
    """The ledger's form of an identifier as a person types or a scanner reads it."""
    try:
        return scan(text, dt.datetime.now(dt.UTC).year).name
    except InvalidMessage:
        raise ValueError from None


def _code(text: str) -> str:
    """A code as it was scanned. `InvalidMessage` says why it is none: a scanner may be at fault."""
    scan(text, dt.datetime.now(dt.UTC).year, "query.code")
    return text


def _item(text: str) -> str:
    """That of a single item. A class is refused: "there is none" would be a wrong answer."""
    name = _thing(text)
    if is_class(name):
        raise ValueError
    return name


def _class(text: str) -> str:
    """That of a lot or a product; a single item is refused."""
    name = _thing(text)
    if not is_class(name):
        raise ValueError
    return name


def _matching(pattern: re.Pattern[str], text: str) -> str:
    if pattern.match(text) is None:
        raise ValueError
    return text


_ANY_SPELLING: Final = "a path (01/…/21/…), EPC URN, Digital Link or barcode, percent-encoded"
_ITEM: Final = named("epc", _item, f"a single item: {_ANY_SPELLING}", "path")
_TRACED: Final = named("epc", _thing, f"an item or a lot: {_ANY_SPELLING}", "path")
_CLASS: Final = named("class", _class, f"a lot or a product: {_ANY_SPELLING}", "path")
_BY_ID: Final = cursor("after", 16, "the last id of the previous page")


def _after_name(pattern: re.Pattern[str]) -> Parameter:
    return named(
        "after",
        lambda text: _matching(pattern, text),
        "`next` of the previous page",
        "query",
    )


RECALL_ID: Final = identifier("id", 16, "the recall's id")
AFTER_DISPENSING: Final = _after_name(_DISPENSING)

SUPPLY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/supply/verdict",
        "getVerdict",
        "Whether the caller's organization may dispense a pack, why not, and what to do next",
        supply_reads.verdict,
        _READ,
        responds_with(VerdictDocument),
        (
            named("code", _code, f"required; a pack or a lot: {_ANY_SPELLING}", "query"),
            named(
                "lot",
                lambda text: _matching(_LOT, text),
                "the lot on the label, if `code` does not contain it",
                "query",
            ),
            number(
                "expires_ms",
                0,
                2**53 - 1,
                "the end (UTC) of the expiry date on the label, if `code` does not contain it",
            ),
        ),
        problems=(503,),
    ),
    Route(
        "GET",
        "/v1/items/{epc}",
        "getItem",
        "Where an item is, who has it, and whether it may move on or why not",
        supply_reads.item,
        _READ,
        responds_with(ItemDocument),
        (_ITEM,),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/items/{epc}/trace",
        "traceItem",
        "The history of an item or a lot: handovers, packing, transformation, temperatures",
        supply_reads.item_trace,
        _READ,
        responds_with(TraceDocument),
        (_TRACED, number("after", 0, 2**53 - 1, "continue after the event with this number", 0)),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/lots/{class}/holders",
        "listHolders",
        "Who holds what of a lot or a product, has it in transit, or has used it up",
        supply_reads.holders,
        _READ,
        responds_with(HoldersDocument),
        (_CLASS, _after_name(_STOCK), _LIMIT),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/lots/{class}/outcomes",
        "listOutcomes",
        "What was made from a lot or a product, in however many steps",
        supply_reads.outcomes,
        _READ,
        responds_with(OutcomesDocument),
        (_CLASS,),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/products/{gtin}",
        "getProduct",
        "A product: its manufacturer, limits and recalls, who has the key for hidden serials",
        supply_reads.product,
        _READ,
        responds_with(ProductDocument),
        (named("gtin", lambda text: _matching(_GTIN, text), "a GTIN of 14 digits", "path"),),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/parties/{gln}",
        "getParty",
        "The organization that a Global Location Number belongs to",
        supply_reads.party,
        _READ,
        responds_with(PartyDocument),
        (named("gln", lambda text: _matching(_GLN, text), "a GLN of 13 digits", "path"),),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/shipments",
        "listShipments",
        "Shipments that are not received yet, earliest due date first",
        supply_reads.shipments,
        _READ,
        responds_with(ShipmentPage),
        (
            choice(
                "state", ("open", "overdue"), "open", "all open shipments, or only overdue ones"
            ),
            cursor("after", 16, "`next` of the previous page"),
            _LIMIT,
        ),
    ),
    Route(
        "GET",
        "/v1/recalls",
        "listRecalls",
        "Recalls, by id, including closed ones",
        supply_reads.recalls,
        _READ,
        responds_with(RecallPage),
        (_BY_ID, _LIMIT),
    ),
    Route(
        "GET",
        "/v1/recalls/{id}",
        "getRecall",
        "A recall, who holds how much of it, and who has reported what",
        supply_reads.recall,
        _READ,
        responds_with(RecallProgressDocument),
        (RECALL_ID,),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/recalls/{id}/dispensings",
        "listDispensings",
        "The events by which an organization gave recalled goods to patients",
        supply_reads.dispensings,
        _READ,
        responds_with(DispensingsPage),
        (
            RECALL_ID,
            named(
                "organization",
                lambda text: _matching(_MEMBER, text),
                "the organization; by default the caller's",
                "query",
            ),
            AFTER_DISPENSING,
            _LIMIT,
        ),
        problems=(404,),
    ),
    Route(
        "GET",
        "/v1/verifications",
        "listVerifications",
        "Verification requests to manufacturers, and their answers",
        supply_reads.verifications,
        _READ,
        responds_with(VerificationPage),
        (_BY_ID, _LIMIT),
    ),
    Route(
        "GET",
        "/v1/supply/alerts",
        "listSupplyAlerts",
        "Rejected attempts, and what an organization should attend to now",
        supply_reads.alerts,
        _READ,
        responds_with(AlertsDocument),
        (
            number("from", 0, 2**63 - 1, "the first height to search for attempts", 0),
            named(
                "organization",
                lambda text: _matching(_MEMBER, text),
                "whose alerts; the caller's organization where left out",
                "query",
            ),
        ),
    ),
)
