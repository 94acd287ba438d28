"""The search parameters of each type (FHIR R4 §3.1.1), from the generated definitions.

Types that the gateway does not support are found by the parameters of `COMMON` alone.

Two kinds of search need values that belong together: `:of-type` and composites. The index has no
structure for them. One value becomes part of the name of a derived parameter, under which the other
is indexed and searched like any value.
"""

import json
from collections.abc import Mapping
from typing import Final
from zlib import crc32

from gateway.fhir.model.r4 import R4, TEXT
from gateway.fhir.model.r4 import Kind as Kind  # noqa: PLC0414 - exported
from gateway.fhir.model.r4 import Parameter as Parameter  # noqa: PLC0414 - exported

_EXTRACTION: Final = 2
"""Raise it with every change of how values are extracted."""
TABLE_EDITION: Final = crc32(TEXT, _EXTRACTION)
"""Changes with the definitions and with `_EXTRACTION`: entries of another edition are extracted
anew."""

ID: Final = Parameter("_id", "token")
LAST_UPDATED: Final = Parameter("_lastUpdated", "date")
"""These two are of the record and its version, not of the resource."""

COMMON: Final[Mapping[str, Parameter]] = {each.name: each for each in R4.common}
"""What every resource is found by, apart from `ID` and `LAST_UPDATED`."""
_TABLE: Final = {
    name: {each.name: each for each in (*R4.common, *defined.parameters)}
    for name, defined in R4.resources.items()
    if defined.parameters
}

TYPES: Final = tuple(sorted(_TABLE))
"""The types that have parameters of their own."""


def parameters_of(resource_type: str) -> Mapping[str, Parameter]:
    """What resources of this type are found by, without `ID` and `LAST_UPDATED`."""
    return _TABLE.get(resource_type, COMMON)


def find_parameter(resource_type: str, name: str) -> Parameter | None:
    """The parameter `name` of a type; None where there is none."""
    if name == ID.name:
        return ID
    return LAST_UPDATED if name == LAST_UPDATED.name else parameters_of(resource_type).get(name)


def reference_types(parameter: Parameter) -> tuple[str, ...]:
    """The types of the table to which a reference may lead."""
    if not parameter.targets:
        return TYPES
    return tuple(each for each in parameter.targets if each in _TABLE)


def qualified(parameter: Parameter, system: str | None, code: str) -> Parameter:
    """The derived parameter for those values of `parameter` that go with a code: an identifier's
    type, or the code of a component. `system` None is any; `code` is folded."""
    name = f"{parameter.name}${json.dumps([system, code])}"
    return Parameter(name, parameter.kind, targets=parameter.targets)


def unqualified(name: str) -> str:
    """The name of the parameter from which `name` is derived; `name` if it is not derived."""
    return name.partition("$")[0]


def code_first(parameter: Parameter) -> bool:
    """Sorts the two parameters of a composite: first the one whose code qualifies the other."""
    return parameter.kind != "token"
