"""Classifies business steps, dispositions and alerts by whether the goods may still be used.

The tables cover every business step and disposition of CBV 2.0 (sections 7.1 and 7.2) and every
sensor alert. The supply view applies the result.
"""

from collections.abc import Iterator, Mapping
from typing import Final, Literal

from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.schema.supply_fields import ENDS

Verdict = Literal["hold", "release"]
"""An event's effect on goods: `hold` blocks their sale and use, and `release` allows them."""

STEPS: Final[Mapping[str, Verdict | None]] = frozendict(
    {
        "accepting": None,
        "arriving": None,
        "assembling": None,
        "collecting": None,
        "commissioning": None,
        "consigning": None,
        "creating_class_instance": None,
        "cycle_counting": None,
        # Most events with this step or `destroying` finalize their items. If one does not, the
        # items are at least put on hold.
        "decommissioning": "hold",
        "departing": None,
        "destroying": "hold",
        "disassembling": None,
        "dispensing": None,
        "encoding": None,
        "entering_exiting": None,
        # The goods are set aside for review.
        "holding": "hold",
        "inspecting": None,
        "installing": None,
        # This disables a tag, and does not affect the goods.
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

DISPOSITIONS: Final[Mapping[str, Verdict | None]] = frozendict(
    {
        # This is an item's initial disposition even if its lot is held, so it lifts nothing.
        "active": None,
        "available": "release",
        "completeness_inferred": None,
        "completeness_verified": None,
        "conformant": "release",
        "container_closed": None,
        "container_open": None,
        "damaged": "hold",
        "destroyed": "hold",
        # Most events with this disposition or `retail_sold` finalize their items. If one does not,
        # the items are at least put on hold.
        "dispensed": "hold",
        "disposed": "hold",
        "encoded": None,
        "expired": "hold",
        # Systems send these two with every step, so they imply nothing about a hold.
        "in_progress": None,
        "in_transit": None,
        "inactive": "hold",
        # The goods do not match their documents.
        "mismatch_class": "hold",
        "mismatch_instance": "hold",
        # The quantity is wrong, but the goods are right.
        "mismatch_quantity": None,
        "needs_replacement": "hold",
        "no_pedigree_match": "hold",
        "non_conformant": "hold",
        "non_sellable_other": "hold",
        "partially_dispensed": None,
        "recalled": "hold",
        "reserved": None,
        "retail_sold": "hold",
        # The standard does not specify whether returned goods can be sold.
        "returned": None,
        "sellable_accessible": "release",
        "sellable_not_accessible": "release",
        "stolen": "hold",
        "unavailable": "hold",
        "unknown": "hold",
    }
)

ALERTS: Final[Mapping[str, Verdict | None]] = frozendict(
    {
        "ALARM_CONDITION": "hold",
        # The sensor failed. Goods that go unmeasured for too long are held anyway.
        "ERROR_CONDITION": None,
    }
)

_DECIDING: Final = ("inspecting", "repairing")
"""The business steps that are a decision about quality. A custom one could be a mere put-away."""
_OPPOSITE: Final[Mapping[Verdict | None, Verdict | None]] = frozendict(
    {"hold": "release", "release": "hold", None: None}
)


def verdict_of(event: SupplyCapture | EventEntry) -> Verdict | None:
    """Returns "hold" or "release" if an event places or lifts a quality hold, or else None."""
    found = dict(_terms(event))
    verdicts = found.values()
    if "hold" in verdicts:
        return "hold"
    if "release" not in verdicts or event.from_device:
        return None
    # Many systems call goods sellable in every receipt or pick, without knowing of any hold.
    is_ended = any(term.startswith(ENDS) for term, verdict in found.items() if verdict)
    return "release" if is_ended or "conformant" in found or event.step in _DECIDING else None


def adverse_term(event: SupplyCapture | EventEntry) -> str | None:
    """Returns the first EPCIS value in an event, such as `damaged`, that puts its goods on quality
    hold, or None."""
    return next((term for term, verdict in _terms(event) if verdict == "hold"), None)


def terms_of(
    step: str, disposition: str | None, conditions: tuple[str, ...]
) -> Iterator[tuple[str, Verdict | None]]:
    """Yields (term, effect) for an event's disposition, its persistent dispositions and sensor
    alerts (`conditions`), and its business step. The effect is "hold", "release" or None."""
    if disposition is not None:
        yield disposition, DISPOSITIONS.get(disposition)
    for term in conditions:
        if term.startswith(ENDS):
            yield term, _OPPOSITE[DISPOSITIONS.get(term.removeprefix(ENDS))]
        else:
            yield term, ALERTS.get(term) or DISPOSITIONS.get(term)
    yield step, STEPS.get(step)


def _terms(event: SupplyCapture | EventEntry) -> Iterator[tuple[str, Verdict | None]]:
    yield from terms_of(event.step, event.disposition, event.conditions)
    if event.kind == "object" and event.action == "DELETE":
        # EPCIS 2.0, 7.4.2: such an event decommissions its objects, whatever its step.
        yield "decommissioning", STEPS["decommissioning"]
