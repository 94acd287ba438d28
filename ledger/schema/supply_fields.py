"""Supply chain field types: names, amounts and measurements.

An item is named by its GS1 Digital Link path, without a domain: `01/09521141012345/21/2017` is a
pack, `01/09521141012345/10/L7` a lot, `01/09521141012345` a product and `00/…` a logistic unit.
Other items are named by their URI. A hidden serial number is replaced by a keyed tag that begins
with `~`, a character that GS1 does not allow in serial numbers. The rules treat the tag like any
other serial number.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import HEX, Hash, Milliseconds, PrincipalId

NAMES_MAX: Final = 2_000
"""The maximum number of items named in one event. With default parameters, such an event still fits
in a transaction, along with a few amounts or readings."""
GROUPS_MAX: Final = 256
QUANTITIES_MAX: Final = 64
READINGS_MAX: Final = 64
DEVICES_MAX: Final = 16
RECALLED_MAX: Final = 25
"""The most names in one recall action. It then fits the smallest permitted transaction."""
RECALLS_MAX: Final = 64
"""The maximum number of unlifted recalls of one whole product."""
UNITS_MAX: Final = 64
"""The maximum number of different units of measure in a total across lots."""
NESTED_LEVELS_MAX: Final = 8
"""The maximum number of nested containers around one item."""
LOT_NUMBER_CHARACTERS_MAX: Final = 60
"""The maximum length of a lot number in a name: GS1's 20 characters, each percent-encoded."""
LOT_AMOUNT_MAX: Final = 10**9
"""The maximum quantity of a lot in one event. It fits an `Amount` even with six decimal places."""
MANTISSA_MAX: Final = 10**15
EXPONENT_MIN: Final = -6
"""Amounts have a resolution of one millionth of a unit. Clients round finer values."""

_PRINTABLE: Final = r"^[!-~]+\Z"

Item = Annotated[str, Meta(min_length=1, max_length=160, pattern=_PRINTABLE)]
"""The ledger's identifier for a pack, container or asset, such as `01/GTIN/21/SERIAL`."""

ItemClass = Annotated[str, Meta(min_length=1, max_length=160, pattern=_PRINTABLE)]
"""The identifier of a lot (`01/GTIN/10/LOT`), or of a product (`01/GTIN`) if no lot is known."""

LOT_NAME_MAX: Final = len("01/09521141012345/10/") + LOT_NUMBER_CHARACTERS_MAX
LotName = Annotated[str, Meta(min_length=1, max_length=LOT_NAME_MAX, pattern=_PRINTABLE)]
"""The identifier of a lot (`01/GTIN/10/LOT`), or of a product that has no lots (`01/GTIN`)."""

ItemOrEmpty = Annotated[str, Meta(max_length=160, pattern=r"^[!-~]*\Z")]
Unit = Annotated[str, Meta(max_length=3, pattern=r"^[A-Z0-9]*\Z")]

Gtin = Annotated[str, Meta(pattern=r"^[0-9]{14}\Z")]
Gln = Annotated[str, Meta(pattern=r"^[0-9]{13}\Z")]

PRODUCT_NAME_MAX: Final = 120
ProductName = Annotated[str, Meta(max_length=PRODUCT_NAME_MAX)]
"""A product's name, with its strength and form. Empty if it has not been given."""
ProductCode = Annotated[str, Meta(max_length=32, pattern=r"^([0-9A-Za-z][0-9A-Za-z.:_-]*)?\Z")]
"""A code from a list of medicines, such as an NDC, a PZN or an RxNorm concept. May be empty."""
AmendmentReason = Annotated[str, Meta(min_length=1, max_length=200)]
"""The reason that a lot's expiry date was changed. All members can read it."""
Doses = Annotated[int, Meta(ge=1, le=1_000_000)]

EventKey = Hash
"""The SHA-256 hash of an EPCIS eventID. A keyed hash is used if the id must stay private."""

SupplyId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""The id of a recall, report or verification: 16 owner-tagged bytes."""

DispenseTag = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""An opaque tag on a dispensing event. Only the dispensing site can match it to a patient."""
NO_PATIENT: Final = bytes(16)
"""The `DispenseTag` of goods dispensed to no particular patient, such as stock for a ward."""

EventKind = Literal["object", "aggregation", "transaction", "transformation", "association"]
EventAction = Literal["ADD", "OBSERVE", "DELETE"]

MilliCelsius = Annotated[int, Meta(ge=-273_150, le=10_000_000)]
MilliCelsiusRange = tuple[MilliCelsius, MilliCelsius]


ENDS: Final = "-"
CONDITIONS_MAX: Final = 80
Condition = Annotated[str, Meta(max_length=64, pattern=r"^-?[A-Za-z_]+\Z")]
"""An EPCIS persistent disposition, a sensor alert or `ward_stock`. A leading "-" unsets the
disposition."""


class Amount(Record, frozen=True):
    """A quantity of `mantissa` × 10^`exponent`. `unit` is a UN/CEFACT code, or "" for pieces.

    The mantissa has no trailing zero unless the exponent is 0, so each value has one encoding.
    """

    mantissa: Annotated[int, Meta(ge=1, le=MANTISSA_MAX)]
    exponent: Annotated[int, Meta(ge=EXPONENT_MIN, le=0)]
    unit: Unit


Totals = Annotated[tuple[Amount, ...], Meta(max_length=UNITS_MAX)]
"""A quantity across lots, with one sum per unit, sorted by unit. Serialized packs count as
pieces."""


class ItemGroup(Record, frozen=True):
    """Item identifiers that share a prefix, which is stored once. Each identifier is `stem`/`name`,
    or just the name if `stem` is empty. `names` is sorted and has no duplicates."""

    stem: Annotated[str, Meta(max_length=64, pattern=r"^[!-~]*\Z")]
    names: Annotated[tuple[Item, ...], Meta(min_length=1, max_length=NAMES_MAX)]


class ClassQuantity(Record, frozen=True):
    """An amount of a lot, or of a product without lots."""

    item_class: ItemClass
    amount: Amount


class LotFacts(Record, frozen=True):
    """A lot number and the time (UTC) from which the lot's items count as expired.

    A slash in `lot` must be percent-encoded, or no recall could refer to the lot.
    """

    lot: Annotated[
        str, Meta(min_length=1, max_length=LOT_NUMBER_CHARACTERS_MAX, pattern=r"^[!-.0-~]+\Z")
    ]
    expires_ms: Milliseconds | None


class Reading(Record, frozen=True):
    """The temperature range, in millidegrees Celsius, that a device measured from `from_ms` to
    `to_ms`. A manual reading has no `device`."""

    device: PrincipalId | None
    from_ms: Milliseconds
    to_ms: Milliseconds
    min_mc: MilliCelsius
    max_mc: MilliCelsius


ItemGroups = Annotated[tuple[ItemGroup, ...], Meta(max_length=GROUPS_MAX)]
"""An event's item identifiers, at most 2,000 in total, grouped and sorted by prefix."""
ClassQuantities = Annotated[tuple[ClassQuantity, ...], Meta(max_length=QUANTITIES_MAX)]
"""Amounts of lots or products, sorted by identifier, with each one listed only once."""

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
"""The status of an item. All but `active` are final. `consumed` means used in a transformation.
`undone` means commissioned in error, so the item counts as unknown."""

Hold = Literal["quarantined", "excursion", "suspect", "expired", "recalled"]
"""The kind of a quality hold, from least to most serious."""

Right = Literal["custodian", "manufacturer", "regulator"]
"""The role in which an organization places a quarantine: custodian, manufacturer or regulator."""
QuarantineReason = Literal["damage", "documents", "quality", "temperature", "other"]
SuspectReason = Literal["counterfeit", "diverted", "stolen", "tampered", "other"]
RecallClass = Literal["I", "II", "III"]
"""A recall class per 21 CFR 7.3(m), from I (risk of death or serious harm) to III (harm
unlikely)."""
Verdict = Literal["genuine", "unknown", "suspect", "counterfeit"]
Disposal = Literal["release", "destroy"]
