"""The table of business steps: the effect of each kind of event, and who may capture it.

Steps and dispositions are those of CBV 2.0 (GS1 Core Business Vocabulary, 7.1 and 7.2) in their
bare form. The first matching row applies, so their order matters; an event that matches none is an
observation by the custodian. `administering` and the disposition `exported` are extensions, because
CBV has no terms for them.
"""

from typing import Final, Literal, NamedTuple

from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.schema.supply_fields import EventAction, EventKind, Status

Effect = Literal[
    "commission",
    "pack",
    "unpack",
    "ship",
    "receive",
    "accept",
    "void",
    "finish",
    "use",
    "transform",
    "attach",
    "detach",
    "observe",
]
Who = Literal["maker", "custodian", "dispenser", "receiver", "sender", "party"]
"""Who may capture the event: the manufacturer of the product; the custodian; a custodian that is a
hospital, clinic or pharmacy; the receiver of the shipment; its sender; for `party` the custodian,
either side of the shipment, a carrier or a regulator."""


class Rule(NamedTuple):
    """The effect of an event. `held`: also permitted for held items. `status`: the new status of
    the items. `before`: the statuses that they may have had."""

    effect: Effect
    who: Who
    held: bool
    status: Status = "active"
    before: tuple[Status, ...] = ("active",)


class Row(NamedTuple):
    """The events to which a rule applies. Empty `actions` match events without an action; empty
    `steps` match every step. An event has one of `dispositions`, if there are any, as its own or
    among its persistent ones."""

    kinds: tuple[EventKind, ...]
    actions: tuple[EventAction, ...]
    steps: tuple[str, ...]
    rule: Rule
    dispositions: tuple[str, ...] = ()


_MOVED: Final[tuple[EventKind, ...]] = ("object", "aggregation", "transaction")
_SEEN: Final[tuple[EventAction, ...]] = ("OBSERVE", "ADD")
"""ADD gets this far only for transaction events, by which a shipment can add its orders to
items."""
_ENDED: Final[tuple[EventAction, ...]] = ("ADD", "OBSERVE", "DELETE")
"""A pack is given to a patient, or destroyed, whatever type of event says so. Only object events
get this far with DELETE, and only transaction events with ADD: a prescription, for example."""
ADMINISTERING: Final = "administering"
PARTIALLY_DISPENSED: Final = "partially_dispensed"
"""The disposition of a pack that stays in use for other patients."""
_OBSERVED: Final = Rule("observe", "custodian", held=True)

TABLE: Final[tuple[Row, ...]] = (
    Row(("object",), ("ADD",), (), Rule("commission", "maker", held=True)),
    Row(("aggregation",), ("ADD",), (), Rule("pack", "custodian", held=True)),
    Row(("aggregation",), ("DELETE",), (), Rule("unpack", "custodian", held=True)),
    Row(("association",), ("ADD",), (), Rule("attach", "custodian", held=True)),
    Row(("association",), ("DELETE",), (), Rule("detach", "custodian", held=True)),
    Row(("transformation",), (), (), Rule("transform", "custodian", held=False, status="consumed")),
    # It takes an order off items, and says nothing of the items.
    Row(("transaction",), ("DELETE",), (), _OBSERVED),
    Row(
        _MOVED,
        _SEEN,
        (ADMINISTERING, "dispensing", "retail_selling"),
        Rule("use", "dispenser", held=False),
        (PARTIALLY_DISPENSED,),
    ),
    Row(
        _MOVED,
        _ENDED,
        ("dispensing", "retail_selling"),
        Rule("finish", "dispenser", held=False, status="dispensed"),
    ),
    Row(
        _MOVED,
        _ENDED,
        (ADMINISTERING,),
        Rule(
            "finish",
            "dispenser",
            held=False,
            status="administered",
            before=("active", "dispensed"),
        ),
    ),
    Row(
        _MOVED,
        _ENDED,
        ("destroying",),
        Rule("finish", "custodian", held=True, status="destroyed"),
    ),
    Row(
        _MOVED,
        _ENDED,
        ("decommissioning",),
        Rule("finish", "custodian", held=True, status="decommissioned"),
    ),
    Row(
        ("object",),
        ("DELETE",),
        (),
        Rule("finish", "custodian", held=True, status="decommissioned"),
    ),
    Row(_MOVED, _SEEN, ("shipping",), Rule("ship", "custodian", held=False)),
    Row(_MOVED, _SEEN, ("receiving",), Rule("receive", "receiver", held=True)),
    Row(_MOVED, _SEEN, ("accepting",), Rule("accept", "receiver", held=True)),
    Row(_MOVED, _SEEN, ("void_shipping",), Rule("void", "sender", held=True)),
    Row(
        _MOVED,
        _SEEN,
        (
            "arriving",
            "departing",
            "loading",
            "sensor_reporting",
            "staging_outbound",
            "transporting",
            "unloading",
        ),
        Rule("observe", "party", held=True),
    ),
)

EXPORTED: Final = "exported"
"""The disposition of a shipment that leaves the consortium, which is final."""

RETURNED: Final = "returned"
"""The disposition with which held items may be shipped, beside all that say something against
them (`ledger.supply.quality.conditions`)."""


def rule_of(event: SupplyCapture | EventEntry) -> Rule:
    """The rule for an event: it follows from its kind, action, step and dispositions."""
    said = (event.disposition, *event.conditions)
    for row in TABLE:
        if (
            event.kind in row.kinds
            and (event.action in row.actions if row.actions else event.action is None)
            and (not row.steps or event.step in row.steps)
            and (not row.dispositions or any(each in row.dispositions for each in said))
        ):
            return row.rule
    return _OBSERVED
