"""Field types of the supply chain: names, amounts and measurements of goods.

An item is named by its GS1 Digital Link path, without a domain: `01/09521141012345/21/2017` is a
pack, `01/09521141012345/10/L7` a lot, `01/09521141012345` a product, `00/…` a logistic unit. An
item without such a path is named by its URI. A hidden serial number is replaced by a keyed tag,
which begins with `~` (not in GS1's character set 82); the rules treat it like any other.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import HEX, Hash, Milliseconds, PrincipalId

NAMES_MAX: Final = 2_000
"""Items that one event names individually. Such an event still fits into a transaction with the
default parameters, beside a few amounts or readings."""
GROUPS_MAX: Final = 256
QUANTITIES_MAX: Final = 64
READINGS_MAX: Final = 64
DEVICES_MAX: Final = 16
RECALLED_MAX: Final = 64
UNITS_MAX: Final = 64
"""Units of the amounts in one sum."""
MIXED_LOTS_MAX: Final = 64
"""Lots in one container."""
EVENT_LOTS_MAX: Final = 256
"""Lots among everything that one event moves."""
EVENT_CONTAINERS_MAX: Final = 256
"""Containers around the items that one event holds or releases."""
NESTED_LEVELS_MAX: Final = 8
"""Containers around one item."""
LOT_AMOUNT_MAX: Final = 10**9
"""Units of one lot that can be commissioned in total. In millionths that still fits the mantissa of
an `Amount`, as does every part of it."""
EXPONENT_MIN: Final = -6
"""The smallest amount is a millionth of its unit. Clients round what is finer."""

_PRINTABLE: Final = r"^[!-~]+\Z"

Item = Annotated[str, Meta(min_length=1, max_length=160, pattern=_PRINTABLE)]
"""The name of one pack, container or asset."""

ItemClass = Annotated[str, Meta(min_length=1, max_length=160, pattern=_PRINTABLE)]
"""A lot, or a product where no lot is known."""

Gtin = Annotated[str, Meta(pattern=r"^[0-9]{14}\Z")]
Gln = Annotated[str, Meta(pattern=r"^[0-9]{13}\Z")]

EventKey = Hash
"""Names an event: SHA-256 of its eventID, keyed if only its parties may recognise it."""

SupplyId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""A recall, a report or a verification: 16 random bytes."""

DispenseTag = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""A keyed tag that only the dispensing site can match to a patient."""

EventKind = Literal["object", "aggregation", "transaction", "transformation", "association"]
EventAction = Literal["ADD", "OBSERVE", "DELETE"]

MilliCelsius = Annotated[int, Meta(ge=-273_150, le=10_000_000)]
MilliCelsiusRange = tuple[MilliCelsius, MilliCelsius]


ENDS: Final = "-"
CONDITIONS_MAX: Final = 80
Condition = Annotated[str, Meta(max_length=64, pattern=r"^-?[A-Za-z_]+\Z")]
"""What an event says about the condition of its goods beside its disposition: a persistent
disposition that begins or, after `ENDS`, ends; or the alert of a sensor."""


class Amount(Record, frozen=True):
    """`mantissa` × 10^`exponent` of a unit of UN/CEFACT Recommendation 20; "" counts pieces.

    The mantissa has no trailing zero unless the exponent is 0, so each value has one encoding.
    """

    mantissa: Annotated[int, Meta(ge=1, le=10**15)]
    exponent: Annotated[int, Meta(ge=EXPONENT_MIN, le=0)]
    unit: Annotated[str, Meta(max_length=3, pattern=r"^[A-Z0-9]*\Z")]


Totals = Annotated[tuple[Amount, ...], Meta(max_length=UNITS_MAX)]
"""How much there is of several lots: one sum for each unit, sorted by unit; empty for nothing.
Packs with serial numbers are counted in pieces."""


class ItemGroup(Record, frozen=True):
    """Items whose names have the same beginning: `stem` "/" each of `names`, or the names alone if
    the stem is empty. Names are distinct and sorted."""

    stem: Annotated[str, Meta(max_length=64, pattern=r"^[!-~]*\Z")]
    names: Annotated[tuple[Item, ...], Meta(min_length=1, max_length=NAMES_MAX)]


class ClassQuantity(Record, frozen=True):
    """An amount of a lot, or of a product without lots."""

    item_class: ItemClass
    amount: Amount


class LotFacts(Record, frozen=True):
    """The lot of the items that an event commissions; `expires_ms` is the first moment at which
    they are expired (UTC milliseconds)."""

    lot: Annotated[str, Meta(min_length=1, max_length=20, pattern=_PRINTABLE)]
    expires_ms: Milliseconds | None


class Reading(Record, frozen=True):
    """The lowest and highest temperature that a device measured from `from_ms` to `to_ms`, in
    milli-degrees Celsius; without a `device`, that somebody read off."""

    device: PrincipalId | None
    from_ms: Milliseconds
    to_ms: Milliseconds
    min_mc: MilliCelsius
    max_mc: MilliCelsius


ItemGroups = Annotated[tuple[ItemGroup, ...], Meta(max_length=GROUPS_MAX)]
"""Sorted by stem, each stem once; at most `NAMES_MAX` names in total."""
ClassQuantities = Annotated[tuple[ClassQuantity, ...], Meta(max_length=QUANTITIES_MAX)]
"""Sorted by class, each once."""

Status = Literal[
    "active",
    "dispensed",
    "administered",
    "destroyed",
    "exported",
    "decommissioned",
    "consumed",
    "undone",
]
"""The status of an item. All but `active` are final. `consumed`: used in a transformation.
`undone`: commissioned by error, so the item counts as unknown."""

Hold = Literal["quarantined", "excursion", "suspect", "expired", "recalled"]
"""Why an item is held, from the least to the most serious."""

Right = Literal["custodian", "manufacturer", "regulator"]
"""The role in which an organization places a quarantine."""
QuarantineReason = Literal["damage", "documents", "quality", "temperature", "other"]
SuspectReason = Literal["counterfeit", "diverted", "stolen", "tampered", "other"]
RecallClass = Literal["I", "II", "III"]
"""21 CFR 7.3(m): I where use may kill or harm seriously, III where harm is unlikely."""
Verdict = Literal["genuine", "unknown", "suspect", "counterfeit"]
Disposal = Literal["release", "destroy"]
