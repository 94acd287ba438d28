"""Classifies each EPCIS business step by its effect on goods, for consensus and the supply view.

Steps and dispositions are those of CBV 2.0 (GS1 Core Business Vocabulary, 7.1 and 7.2), without URI
prefixes. The first matching row of `TABLE` applies; an event that matches none is an observation by
the custodian. `administering` is a Medlock extension. `installing` with a patient means the same.
"""

from typing import Final, Literal, NamedTuple

from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.schema.supply_fields import NO_PATIENT, EventAction, EventKind, Status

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
    "detach",
    "observe",
]
Who = Literal["manufacturer", "custodian", "dispenser", "receiver", "sender", "party"]
"""Who normally reports an event. `dispenser` is a custodian that is a hospital, clinic or pharmacy.
`party` is the custodian, the shipment's sender or receiver, a carrier or a regulator."""


class Rule(NamedTuple):
    """What an EPCIS event does, who normally reports it, and which `status` it gives its goods."""

    effect: Effect
    who: Who
    status: Status = "active"

    @property
    def disposes(self) -> bool:
        """True for a write-off or transformation, which ends goods without giving them out."""
        return self.status in {"destroyed", "decommissioned", "consumed"}

    @property
    def spends_goods(self) -> bool:
        """True if the event gives out, consumes or writes off its goods, or part of each."""
        return self.effect in {"finish", "use", "transform"}


class Row(NamedTuple):
    """A pattern of EPCIS events, and the `rule` for those that match. If `actions` is empty, the
    event must have no EPCIS action. If `steps` is empty, any business step matches. If there are
    `dispositions`, the event must have one of them, persistent or not. With `only_devices`, it must
    list measuring devices and no goods."""

    kinds: tuple[EventKind, ...]
    actions: tuple[EventAction, ...]
    steps: tuple[str, ...]
    rule: Rule
    dispositions: tuple[str, ...] = ()
    only_devices: bool = False


NESTING: Final[tuple[EventKind, ...]] = ("aggregation", "association")
_MOVED: Final[tuple[EventKind, ...]] = ("object", "aggregation", "transaction")
_SEEN: Final[tuple[EventAction, ...]] = ("OBSERVE", "ADD")
"""The values of the EPCIS `action` field in events about existing items. EPCIS transaction events
use `ADD`."""
_ENDED: Final[tuple[EventAction, ...]] = ("ADD", "OBSERVE", "DELETE")
"""The values that the EPCIS `action` field may have in an event that dispenses or destroys a pack.
Object events normally use `DELETE`, and transaction events (for a prescription, say) use `ADD`."""
ADMINISTERING: Final = "administering"
PARTIALLY_DISPENSED: Final = "partially_dispensed"
"""The EPCIS disposition (condition of goods) for a pack that stays in use for other patients."""
_OBSERVED: Final = Rule("observe", "custodian")
_DECOMMISSIONED: Final = Rule("finish", "custodian", status="decommissioned")

TABLE: Final[tuple[Row, ...]] = (
    Row(("object",), ("ADD",), (), Rule("commission", "manufacturer")),
    Row(NESTING, ("ADD",), (), Rule("pack", "custodian")),
    Row(NESTING, ("DELETE",), (), Rule("detach", "custodian"), only_devices=True),
    Row(NESTING, ("DELETE",), (), Rule("unpack", "custodian")),
    Row(
        ("transformation",),
        (),
        (),
        Rule("transform", "custodian", status="consumed"),
    ),
    # This only unlinks an order from items, and leaves the items unchanged.
    Row(("transaction",), ("DELETE",), (), _OBSERVED),
    Row(
        _MOVED,
        _SEEN,
        ("dispensing", "retail_selling"),
        Rule("use", "dispenser"),
        (PARTIALLY_DISPENSED,),
    ),
    Row(
        _MOVED,
        _SEEN,
        (ADMINISTERING,),
        Rule("use", "dispenser"),
        (PARTIALLY_DISPENSED,),
    ),
    Row(
        _MOVED,
        _ENDED,
        ("dispensing", "retail_selling"),
        Rule("finish", "dispenser", status="dispensed"),
    ),
    Row(
        _MOVED,
        _ENDED,
        (ADMINISTERING,),
        Rule("finish", "dispenser", status="administered"),
    ),
    Row(
        _MOVED,
        _ENDED,
        ("destroying",),
        Rule("finish", "custodian", status="destroyed"),
    ),
    Row(_MOVED, _ENDED, ("decommissioning",), _DECOMMISSIONED),
    Row(("object",), ("DELETE",), (), _DECOMMISSIONED),
    Row(_MOVED, _SEEN, ("shipping",), Rule("ship", "custodian")),
    Row(_MOVED, _SEEN, ("receiving",), Rule("receive", "receiver")),
    Row(_MOVED, _SEEN, ("accepting",), Rule("accept", "receiver")),
    Row(_MOVED, _SEEN, ("void_shipping",), Rule("void", "sender")),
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
        Rule("observe", "party"),
    ),
)

IN_STOCK: Final = ("picking", "stocking", "storing")
"""The business steps of observations that imply that the goods have been received."""
RETURNED: Final = "returned"
"""The EPCIS disposition (condition of goods) for returns, which may ship despite a quality hold."""

LOST: Final = ("stolen", "unknown")
"""The dispositions of a write-off that does not say which goods of a lot are missing."""

SURPLUS: Final = "mismatch_quantity"
"""The persistent disposition with which a return takes back goods that were found again."""
WARD: Final = "ward_stock"
"""The condition of an event whose goods are on a ward. In EPCIS, it is a custom source type,
because any standard term also occurs in events about the pharmacy's stock."""


def rule_of(event: SupplyCapture | EventEntry) -> Rule:
    """Returns the event's effect and who reports it, from the first matching row of `TABLE`."""
    terms = (event.disposition, *event.conditions)
    is_implant = event.step == "installing" and names_patient(event)
    step = ADMINISTERING if is_implant else event.step
    for row in TABLE:
        if (
            event.kind in row.kinds
            and (event.action in row.actions if row.actions else event.action is None)
            and (not row.steps or step in row.steps)
            and (not row.dispositions or any(term in row.dispositions for term in terms))
            and (not row.only_devices or event.only_devices)
        ):
            return row.rule
    return _OBSERVED


def spares_held(step: str, disposition: str | None) -> bool:
    """Returns True if a write-off of a quantity takes usable goods before those on hold. A loss
    or a sample does not say which goods are gone, so assume that those on hold are still here."""
    return disposition in LOST or step == "sampling"


def names_patient(event: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event has the tag of a particular patient."""
    return event.tag is not None and event.tag != NO_PATIENT


def is_given(event: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event gives its goods, or part of them, to a patient or a ward."""
    return rule_of(event).who == "dispenser"


def can_be_on_ward(event: SupplyCapture) -> bool:
    """Returns True for a write-off, a transformation, or a receipt other than a return."""
    rule = rule_of(event)
    is_receipt = rule.who == "receiver" and event.disposition != RETURNED
    return not event.vouched and (is_receipt or rule.disposes)


def is_on_ward(event: SupplyCapture) -> bool:
    """Returns True if an event says that it concerns dispensed goods instead of the stock."""
    return WARD in event.conditions and can_be_on_ward(event)


def is_packing(event: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event adds goods to a container, by aggregation or association."""
    return rule_of(event).effect == "pack" and not event.only_devices


def fits_intake(event: SupplyCapture) -> bool:
    """Returns True for the kinds of event, besides returns, that take effect in a file from a
    supplier outside the consortium."""
    effect = rule_of(event).effect
    if event.kind == "association":
        return effect == "observe"  # The supplier's sensors are not enrolled.
    return effect in {"commission", "pack", "unpack", "observe", "ship"}


def is_movement(action: SupplyCapture) -> bool:
    """Returns True if an event changes its goods or reports a step of their transport."""
    return rule_of(action).effect != "observe" or is_transport(action)


def is_transport(action: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event reports a step of its goods' transport, such as `arriving`."""
    return rule_of(action).who == "party" and action.step != "sensor_reporting"


def keeps_packed(effect: Effect, status: Status) -> bool:
    """Returns True if an event leaves an item inside a container that it lists too."""
    # Only an empty container can be decommissioned.
    return effect not in {"commission", "unpack", "use", "observe"} and status != "decommissioned"


def is_export(event: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event ships goods to a company outside the consortium."""
    return event.receiver is None and not event.vouched and rule_of(event).effect == "ship"


def is_ending(event: SupplyCapture | EventEntry) -> bool:
    """Returns True if an event gives its goods a final status, such as `dispensed`."""
    return rule_of(event).status != "active" or is_export(event)


def is_count(event: SupplyCapture) -> bool:
    """Returns True if an event states a member's whole stock of some lots. With the action
    `DELETE`, it states that none is left."""
    is_plain = not (event.items or event.conditions or event.readings or event.vouched)
    is_complete = (event.step, event.disposition) == ("stock_taking", "completeness_verified")
    return is_complete and is_plain and event.kind == "object" and event.action != "ADD"
