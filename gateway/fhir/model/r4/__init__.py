"""What HL7 defines for the types of the gateway: FHIR R4 (4.0.1), as data.

`scripts/definitions` generates `definitions.json` in the shapes below (ADR 0046). A backbone
element's type is named by its path without dots: "Patient.contact" is PatientContact.
"""

from importlib.resources import files
from typing import Any, Final, Literal, TypeAlias

from msgspec import Struct, json

Kind: TypeAlias = Literal[
    "token", "date", "reference", "string", "number", "quantity", "uri", "composite"
]
Expression: TypeAlias = list[Any]
"""Parsed FHIRPath: an operation's name, then its operands. See `gateway.fhir.model.fhirpath`."""


class Path(Struct, frozen=True, omit_defaults=True):
    """Where values stand: names of JSON members from the resource down, through arrays.

    `where` keeps only the objects with this (member, value), and `then` goes on from them. With
    `presence`, all that counts is whether anything is there.
    """

    elements: tuple[str, ...]
    where: tuple[str, str] | None = None
    then: tuple[str, ...] = ()
    presence: bool = False


class Pair(Struct, frozen=True, omit_defaults=True):
    """The two parameters that a composite one joins, in the order of their values in a query.
    Both must match in the same repetition of the element `within`; "" is the resource."""

    names: tuple[str, str]
    within: str = ""


class Parameter(Struct, frozen=True, omit_defaults=True):
    """One search parameter of one type.

    `targets` are the types that a reference may lead to, () for any. `value_set` gives a bare code
    its system. `compartment` marks the references that say whose record this is: they also lead to
    the patient who owns it. `identifier` marks the tokens of that datatype. A composite parameter
    matches if one of its `pairs` does.
    """

    name: str
    kind: Kind
    paths: tuple[Path, ...] = ()
    targets: tuple[str, ...] = ()
    value_set: str = ""
    compartment: bool = False
    identifier: bool = False
    phonetic: bool = False
    pairs: tuple[Pair, ...] = ()


class ResourceType(Struct, frozen=True):
    """`mandatory` and `summary` (Σ) are JSON members; `choices` maps those of a choice of types to
    its name. `compartment` names the parameters that put a resource in a patient's compartment."""

    mandatory: frozenset[str]
    summary: frozenset[str]
    choices: dict[str, str]
    compartment: tuple[str, ...]
    parameters: tuple[Parameter, ...]


class Invariant(Struct, frozen=True, omit_defaults=True):
    """A constraint of severity "error". `element` is the one at fault; "" for the whole object."""

    key: str
    text: str
    expression: Expression
    element: str = ""


class Definitions(Struct, frozen=True):
    """`common` are the parameters of every type. `bindings` has the required value set by type and
    element; `value_sets` the codes by system, none where HL7 does not maintain the system."""

    source: str
    common: tuple[Parameter, ...]
    resources: dict[str, ResourceType]
    bindings: dict[str, dict[str, str]]
    value_sets: dict[str, dict[str, frozenset[str]]]
    invariants: dict[str, tuple[Invariant, ...]]


TEXT: Final = files(__name__).joinpath("definitions.json").read_bytes()
R4: Final = json.decode(TEXT, type=Definitions)
