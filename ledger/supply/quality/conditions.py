"""What events say about the condition of goods: the tables of words.

They decide for every business step and disposition of CBV 2.0 (sections 7.1 and 7.2) and for every
sensor alert. `ledger.supply.quality.verdicts` has the rule.
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, Literal

from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.schema.supply_fields import ENDS

Verdict = Literal["hold", "release"]
"""The goods must not be sold or used; or they may."""

STEPS: Final[Mapping[str, Verdict | None]] = MappingProxyType(
    {
        "accepting": None,
        "arriving": None,
        "assembling": None,
        "collecting": None,
        "commissioning": None,
        "consigning": None,
        "creating_class_instance": None,
        "cycle_counting": None,
        # Most events with this step end their items (`ledger.supply.events.steps`). Where one does not,
        # the items are held at least. The same is true of `destroying`.
        "decommissioning": "hold",
        "departing": None,
        "destroying": "hold",
        "disassembling": None,
        "dispensing": None,
        "encoding": None,
        "entering_exiting": None,
        # Set aside for a review.
        "holding": "hold",
        "inspecting": None,
        "installing": None,
        # The end of a tag, not of the goods.
        "killing": None,
        "loading": None,
        "other": None,
        "packing": None,
        "picking": None,
        "receiving": None,
        "removing": None,
        "repackaging": None,
        "repairing": None,
        "replacing": None,
        "reserving": None,
        "retail_selling": None,
        "sampling": None,
        "sensor_reporting": None,
        "shipping": None,
        "staging_outbound": None,
        "stock_taking": None,
        "stocking": None,
        "storing": None,
        "transporting": None,
        "unloading": None,
        "unpacking": None,
        "void_shipping": None,
    }
)

DISPOSITIONS: Final[Mapping[str, Verdict | None]] = MappingProxyType(
    {
        # It begins the life of an item, whatever holds its lot; so it releases nothing.
        "active": None,
        "available": "release",
        "completeness_inferred": None,
        "completeness_verified": None,
        "conformant": "release",
        "container_closed": None,
        "container_open": None,
        "damaged": "hold",
        "destroyed": "hold",
        # Such events mostly end their items. Where one does not, the items are held at least. The
        # same is true of `retail_sold`.
        "dispensed": "hold",
        "disposed": "hold",
        "encoded": None,
        "expired": "hold",
        # Systems send these two with every step, so they say nothing about a hold.
        "in_progress": None,
        "in_transit": None,
        "inactive": "hold",
        # These are other goods than the documents say.
        "mismatch_class": "hold",
        "mismatch_instance": "hold",
        # More or fewer, but the right goods.
        "mismatch_quantity": None,
        "needs_replacement": "hold",
        "no_pedigree_match": "hold",
        "non_conformant": "hold",
        "non_sellable_other": "hold",
        "partially_dispensed": None,
        "recalled": "hold",
        "reserved": None,
        "retail_sold": "hold",
        # The standard leaves open whether they can be sold.
        "returned": None,
        "sellable_accessible": "release",
        "sellable_not_accessible": "release",
        "stolen": "hold",
        "unavailable": "hold",
        "unknown": "hold",
    }
)

ALERTS: Final[Mapping[str, Verdict | None]] = MappingProxyType(
    {
        "ALARM_CONDITION": "hold",
        # The sensor failed. `ledger.supply.quality.cold_chain` judges goods that were not measured.
        "ERROR_CONDITION": None,
    }
)

_OPPOSITE: Final[Mapping[Verdict | None, Verdict | None]] = MappingProxyType(
    {"hold": "release", "release": "hold", None: None}
)


def verdict_of(event: SupplyCapture | EventEntry) -> Verdict | None:
    """What an event says about its goods: one word against them outweighs all others."""
    found = dict(_words(event)).values()
    return "hold" if "hold" in found else "release" if "release" in found else None


def word_against(event: EventEntry) -> str | None:
    """The word with which an event says that its goods must not be sold or used, if it does."""
    return next((word for word, verdict in _words(event) if verdict == "hold"), None)


def _words(event: SupplyCapture | EventEntry) -> Iterator[tuple[str, Verdict | None]]:
    if event.disposition is not None:
        yield event.disposition, DISPOSITIONS.get(event.disposition)
    for word in event.conditions:
        if word.startswith(ENDS):
            yield word, _OPPOSITE[DISPOSITIONS.get(word.removeprefix(ENDS))]
        else:
            yield word, ALERTS.get(word) or DISPOSITIONS.get(word)
    yield event.step, STEPS.get(event.step)
    if event.kind == "object" and event.action == "DELETE":
        # EPCIS 2.0, 7.4.2: whatever its step, such an event decommissions its objects.
        yield "decommissioning", STEPS["decommissioning"]
