"""The search parameters of each type (FHIR R4 §3.1.1), from the generated definitions.

Unsupported types have only the parameters that all types share. `:of-type` and composite searches
match pairs, such as a code and a quantity, but the index stores single values. The quantity is
therefore indexed under a parameter name that includes the code.
"""

import json
from collections.abc import Mapping
from typing import Final

from gateway.fhir.r4 import R4, Path
from gateway.fhir.r4 import Kind as Kind  # noqa: PLC0414 - exported
from gateway.fhir.r4 import Parameter as Parameter  # noqa: PLC0414 - exported
from gateway.fhir.supported import GOODS_TYPES

ID: Final = Parameter("_id", "token")
LAST_UPDATED: Final = Parameter("_lastUpdated", "date")
"""The `_lastUpdated` search parameter. Like `_id`, it comes from the ledger, not the content."""

COMMON: Final[Mapping[str, Parameter]] = {parameter.name: parameter for parameter in R4.common}
"""The search parameters that all resource types have, in addition to `_id` and `_lastUpdated`."""
GOODS: Final = tuple(Parameter(name, "token") for name in ("gtin", "lot", "serial"))
"""The search parameters for the goods that a resource states. R4 has none for most elements."""
RECALLED: Final = "recalled$"
"""The prefix of the names under which goods are indexed for recalls, whatever the resource type."""
ANY_GTIN: Final = f"{RECALLED}gtin"
ANY_SERIAL: Final = f"{RECALLED}serial"
HAS_GOODS: Final = f"{RECALLED}goods"
"""The name under which the code `some` is indexed, and also `cut` if there are too many goods."""
CONTAINS_USE: Final = f"{RECALLED}contains-use"
"""The name under which the code `true` is indexed if only a contained resource, such as a dose in
an Encounter, can say that goods were used."""
LOT_PIECE: Final = f"{RECALLED}lot-piece"
"""The name under which the `pieces` of a stated lot are indexed."""
WITHOUT_LOT: Final = f"{RECALLED}gtin-without-lot"
"""The name under which a GTIN is also indexed if the resource does not state the lot."""
WITHOUT_GTIN: Final = f"{RECALLED}serial-without-gtin"
"""The name under which the code `true` is indexed for a serial number of an unknown product."""
MATCH_ANY: Final = ((HAS_GOODS, "cut"), (WITHOUT_GTIN, "true"))
"""The terms of goods that any recall may concern."""
FORMER_NUMBER: Final = f"{RECALLED}former-number"
"""The name under which a Patient's old numbers are indexed, each as a system of the code `true`."""
USED_IDENTIFIER: Final = "goods$identifier"
"""The name under which the identifiers in references to drugs and devices are indexed."""
_DEVICE_PATHS: Final = (Path(("focalDevice", "manipulated")), Path(("usedReference",)))
_STATUS: Final = Parameter("status", "token", (Path(("status",)),))
_ADDED: Final = dict.fromkeys(GOODS_TYPES, GOODS) | {
    "ChargeItem": (*GOODS, _STATUS),
    "DeviceUseStatement": (*GOODS, _STATUS),
    "Procedure": (*GOODS, Parameter("device", "reference", _DEVICE_PATHS, ("Device",))),
}
_TABLE: Final = {
    name: {
        parameter.name: parameter
        for parameter in (*R4.common, *defined.parameters, *_ADDED.get(name, ()))
    }
    for name, defined in R4.resources.items()
    if defined.parameters
}

TYPES: Final = tuple(sorted(_TABLE))
"""The resource types that have search parameters besides those that all types share."""


def parameters_of(resource_type: str) -> Mapping[str, Parameter]:
    """Returns a resource type's search parameters, excluding `_id` and `_lastUpdated`."""
    return _TABLE.get(resource_type, COMMON)


def find_parameter(resource_type: str, name: str) -> Parameter | None:
    if name == ID.name:
        return ID
    return LAST_UPDATED if name == LAST_UPDATED.name else parameters_of(resource_type).get(name)


def reference_types(parameter: Parameter) -> tuple[str, ...]:
    """Returns the searchable types that a reference parameter can point to."""
    if not parameter.targets:
        return TYPES
    return tuple(target for target in parameter.targets if target in _TABLE)


def qualified(parameter: Parameter, system: str | None, code: str) -> Parameter:
    """Returns a copy of `parameter` whose name includes `system` and `code`. Values that occur
    together with that code, such as the identifiers of one type, are indexed under this name. A
    `system` of None matches any system."""
    name = f"{parameter.name}${json.dumps([system, code])}"
    return Parameter(name, parameter.kind, targets=parameter.targets)


def unqualified(name: str) -> str:
    """Returns a search parameter's `name` without the `$` suffix that the index adds to it for
    composite and `:of-type` searches."""
    return name.partition("$")[0]


def code_first(parameter: Parameter) -> bool:
    """Returns a sort key that puts the code of a composite search parameter before its value."""
    return parameter.kind != "token"
